//! The `SelfSubjectAccessReview` of `authorization.k8s.io/v1`, with which `auth can-i` checks a permission.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// `POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews`: asks whether the caller may perform an action.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub enum CanIRequest {
    /// An action on resources.
    #[serde(rename = "resourceAttributes")]
    Resource {
        /// The Kubernetes verb, such as `list`.
        verb: String,
        /// The API group; empty for the core group.
        group: String,
        /// The plural name of the kind.
        resource: String,
        /// The namespace; empty for fleet-wide kinds.
        namespace: String,
        /// The name of one resource; empty for any resource of the kind.
        name: String,
    },
    /// A request to another route.
    #[serde(rename = "nonResourceAttributes")]
    Path {
        /// The HTTP method in lower case.
        verb: String,
        /// The path of the route.
        path: String,
    },
}

impl ApiRequest for CanIRequest {
    type Response = CanIResponse;

    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")
    }

    fn body(&self) -> Option<Value> {
        Some(
            json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": self}),
        )
    }
}

/// The review, as the node returns it.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct CanIResponse {
    /// The node's decision.
    pub status: CanIDecision,
    /// Further fields, such as `kind` and `spec`.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The decision of an access review.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CanIDecision {
    /// Whether the action is allowed; `None` only in a malformed response.
    pub allowed: Option<bool>,
    /// The explanation of a denial; may be empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
