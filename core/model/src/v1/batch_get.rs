//! `/v1/resources`: many resources by name in one request, without their computed statuses.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::request::{ApiRequest, Method, RequestPath};

/// `POST /v1/resources`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BatchGetRequest {
    /// The resources to read.
    pub resources: Vec<BatchGetItem>,
}

impl ApiRequest for BatchGetRequest {
    type Response = BatchGetResponse;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/resources")
    }

    fn body(&self) -> Option<Value> {
        Some(crate::encode(self))
    }
}

/// The name of one resource in a [`BatchGetRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BatchGetItem {
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The namespace, which fleet-wide kinds ignore.
    #[serde(default)]
    pub namespace: String,
    /// The name within kind and namespace.
    pub name: String,
}

/// The response to a [`BatchGetRequest`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchGetResponse {
    /// The resources in the order of the request, each `None` if it does not exist.
    pub resources: Vec<Option<Value>>,
}
