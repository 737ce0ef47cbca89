//! `GET /v1/changes`: a long poll for the names of the documents that changed.

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A request for the documents that changed after a log position.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangesRequest {
    /// The `position` of an earlier response, or the `resourceVersion` of a list; empty for the present.
    pub since: String,
    /// The longest time to wait for a change, such as `60s`.
    pub wait: Option<String>,
    /// The maximum number of changes in the response.
    pub limit: Option<usize>,
}

impl ApiRequest for ChangesRequest {
    type Response = ChangesResponse;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/changes")
            .with_some("since", Some(&self.since))
            .with_some("wait", self.wait.as_deref())
            .with_some("limit", self.limit.map(|limit| limit.to_string()).as_deref())
    }
}

/// The documents that changed.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangesResponse {
    /// The changes; empty if the long poll timed out.
    pub changes: Vec<ChangedDocumentName>,
    /// The value of `since` for the next request.
    pub position: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The name of a document that changed.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangedDocumentName {
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the document.
    pub name: String,
    /// Whether the change deleted the document.
    pub deleted: bool,
    /// Whether the change created the document.
    pub created: bool,
    /// The position of the change in this node's log, as an opaque version.
    pub resource_version: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
