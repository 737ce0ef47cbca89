//! `GET /v1/conflicts` and `POST /v1/conflicts/ack`: the values that lost to concurrent writes.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::provenance::AttributedWrite;
use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// A request for one page of the documents that have conflicts. A filter that is `None` matches all documents.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConflictsRequest {
    /// The namespace of the documents.
    pub namespace: Option<String>,
    /// The name of their kind, such as `Profile`.
    pub kind: Option<String>,
    /// Their name.
    pub name: Option<String>,
    /// The token of the previous page.
    #[serde(rename = "continue")]
    pub continue_token: Option<String>,
}

impl ApiRequest for ConflictsRequest {
    type Response = ConflictsResponse;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/conflicts")
            .with_some("kind", self.kind.as_deref())
            .with_parameter(self.name.as_deref().map(|name| ("name", name)))
            .with_some("namespace", self.namespace.as_deref())
            .with_some("continue", self.continue_token.as_deref())
    }
}

/// One page of the documents that have conflicts. With `Item = Value`, the documents stay as the node sent them.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConflictsResponse<Item = ConflictedDocument> {
    /// The documents, by kind, namespace and name.
    pub items: Vec<Item>,
    /// Whether there are further pages.
    pub truncated: bool,
    /// The token that requests the next page; `None` on the last one.
    #[serde(rename = "continue")]
    pub continue_token: Option<String>,
    /// The central values that local overrides hide. Only the first page has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub masked: Vec<MaskedSiteValue>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A document with its unacknowledged conflicts.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConflictedDocument {
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the document.
    pub name: String,
    /// The conflicts; never empty.
    pub conflicts: Vec<AttributedConflict>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The writes that compete at one path.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AttributedConflict {
    /// The JSON pointer at which the losers wrote.
    pub path: String,
    /// The reason for the loss.
    pub kind: AttributedConflictKind,
    /// The write that all nodes show: at this path, at a deeper one, or the deletion.
    pub winner: AttributedWrite,
    /// The losing values, followed by the losing removals.
    pub losers: Vec<AttributedWrite>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The reason why a write lost.
    pub enum AttributedConflictKind {
        /// A concurrent write at the same path won.
        Concurrent,
        /// A concurrent write at a deeper path hides the value.
        Shadowed,
        /// The document was deleted concurrently.
        DeletedUnder,
        /// Sites ran the value until a concurrent pin, rollout or recreation at another hub withheld it from them.
        HeldBack,
    }
}

/// A centrally configured value that a site's local override hides.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MaskedSiteValue {
    /// The namespace of the site.
    pub namespace: String,
    /// The name of the site.
    pub site: String,
    /// The path in the site's values, such as `pos.replicas`.
    pub path: String,
    /// The value of the local override; null if it removes the path.
    pub local: Value,
    /// The value that the site would have without the local override.
    pub hidden: Value,
    /// The profile or override that sets the hidden value, as `kind/name`.
    pub object: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A request to resolve a document's conflicts by confirming the winning values.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(expecting = "struct Acknowledgement")]
pub struct AcknowledgeConflictsRequest {
    /// The kind, singular or plural.
    pub kind: String,
    /// The namespace; `None` for fleet-wide kinds.
    pub namespace: Option<String>,
    /// The name of the document.
    pub name: String,
    /// The JSON pointers of the conflicts; empty for all conflicts of the document.
    #[serde(default)]
    pub paths: Vec<String>,
    /// The reason, for the history.
    #[serde(default)]
    pub reason: String,
}

impl ApiRequest for AcknowledgeConflictsRequest {
    type Response = AcknowledgeConflictsResponse;
    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/conflicts/ack")
    }

    fn body(&self) -> Option<Value> {
        Some(crate::encode(self))
    }
}

/// The result of an acknowledgement.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AcknowledgeConflictsResponse {
    /// The id of the acknowledging event; `None` if nothing had to be written.
    pub event: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
