//! `GET /v1/history`: every stored change of one document.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::provenance::keep_null;
use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A request for the history of a document.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct HistoryRequest {
    /// The kind, singular or plural.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the document.
    pub name: String,
}

impl ApiRequest for HistoryRequest {
    type Response = HistoryResponse;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/history").document(&self.kind, &self.namespace, &self.name)
    }
}

/// The history of a document.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HistoryResponse {
    /// The name of the kind, such as `Profile`.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the document.
    pub name: String,
    /// The changes, oldest first, in the order in which this node stored them.
    pub entries: Vec<HistoryRecord>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One write to a document. A large write is one record, even though it spans several events.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HistoryRecord {
    /// The id of the event, in hex.
    pub event: String,
    /// The position of the event in this node's log, as an opaque version.
    pub resource_version: String,
    /// The time by the author's clock, in RFC 3339 with whole seconds.
    pub time: String,
    /// The same time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The user or service account that made the change.
    pub by: String,
    /// The reason that the user gave; empty if they gave none.
    pub reason: String,
    /// The name of the node that wrote the event.
    pub node: String,
    /// The public key that signed the event.
    pub author: String,
    /// The writer epoch in which the author wrote the event.
    pub boot: String,
    /// The sequence number of the event in its author's chain.
    pub author_seq: u64,
    /// The Lamport timestamp, which orders concurrent writes.
    pub lamport: u64,
    /// The incarnation of the document, which grows when it is deleted and created again.
    pub incarnation: u32,
    /// The ids of the document's latest events that the author had seen.
    pub dependencies: Vec<String>,
    /// Whether the event takes effect.
    pub effect: RecordEffect,
    /// The reason why the event is void, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Whether this node's release is too old to interpret the event.
    pub needs_newer_version: bool,
    /// The changed paths, without those that nodes maintain.
    pub operations: Vec<RecordedOperation>,
    /// The paths at which a concurrent write won. `audit` does not report them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<LostPath>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// Whether an event takes effect.
    pub enum RecordEffect {
        /// The event is part of the document's state.
        Effective,
        /// The event is invalid, for example because its author was revoked.
        Void,
        /// The event is valid, but a profile enforces a path that it writes. Only `audit` reports this.
        Denied,
    }
}

/// The change of one path by an event.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RecordedOperation {
    /// The type of the change.
    pub op: RecordedOperationType,
    /// The JSON pointer. A put at the empty pointer deletes the document.
    pub path: String,
    /// The value of a put.
    #[serde(deserialize_with = "keep_null", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// The opcode of an operation that the node does not know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<u8>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The type of a [`RecordedOperation`].
    pub enum RecordedOperationType {
        /// Sets a value.
        Put = "put",
        /// Removes a value.
        Delete = "delete",
        /// An operation that the responding node's release does not know.
        Unknown = "unknown",
    }
}

/// A path at which an event lost a conflict.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LostPath {
    /// The JSON pointer.
    pub path: String,
    /// The id of the event that won.
    pub to: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
