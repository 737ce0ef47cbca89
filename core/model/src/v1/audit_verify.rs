//! `GET /v1/audit/verify`: checks the events that a node stores for tampering.
//!
//! The response is a stream of JSON lines, each an [`AuditVerifyLine`].

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::request::RequestPath;

/// A request to verify a node's log. It is no `ApiRequest`, because its response is a stream.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditVerifyRequest {
    /// The prefix of the scopes to verify, such as `sites/acme/`; empty for all scopes.
    pub prefix: String,
}

impl AuditVerifyRequest {
    /// Returns the path and the query string.
    pub fn path(&self) -> RequestPath {
        RequestPath::new("/v1/audit/verify").with_some("prefix", Some(&self.prefix))
    }
}

/// One line of the response.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditVerifyLine {
    /// The type of `object`.
    pub r#type: AuditVerifyLineType,
    /// The content of the line.
    pub object: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The type of an [`AuditVerifyLine`].
    pub enum AuditVerifyLineType {
        /// The [`AuditVerifyTotals`] so far, once a second.
        Progress = "PROGRESS",
        /// An [`AuditVerifyFinding`].
        Finding = "FINDING",
        /// The final [`AuditVerifyTotals`], which end the stream.
        Done = "DONE",
        /// An [`AuditVerifyFailure`], which ends the stream.
        Error = "ERROR",
    }
}

/// The amount that a node has verified.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditVerifyTotals {
    /// The name of the node.
    pub node: String,
    /// The number of scopes that are finished.
    pub scopes: u64,
    /// The number of scopes that match the prefix.
    pub scopes_total: u64,
    /// The amount of log that was read, in bytes.
    pub bytes: u64,
    /// The number of log records that were read.
    pub records: u64,
    /// The number of signatures that were checked.
    pub signatures: u64,
    /// The number of events in those records.
    pub events: u64,
    /// The number of events that have no effect.
    pub void: u64,
    /// The number of authors' chains that were followed.
    pub chains: u64,
    /// The number of statements about keys that were checked.
    pub statements: u64,
    /// The number of documents that were compared with a replay of their events.
    pub documents: u64,
    /// The number of documents that were not compared, because events are missing or they kept changing.
    pub documents_left: u64,
    /// The number of problems, including those that have no line. Only `Some(0)` means that nothing is wrong.
    pub findings: Option<u64>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A problem in a node's log.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditVerifyFinding {
    /// The problem as one word in camel case, for programs.
    pub kind: String,
    /// The problem as a sentence, for users.
    pub message: String,
    /// The scope whose log has the problem.
    pub scope: String,
    /// The affected document.
    pub document: Option<String>,
    /// The name of the node that the affected records name as their author.
    pub author: Option<String>,
    /// The public key of that node.
    pub key: Option<String>,
    /// The writer epoch of the affected chain.
    pub boot: Option<String>,
    /// The first affected sequence number of that chain.
    pub from: Option<u64>,
    /// The last affected sequence number, inclusive.
    pub to: Option<u64>,
    /// The position of the affected record in the log.
    pub position: Option<u64>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The Kubernetes `Status` of an error that aborted the verification.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AuditVerifyFailure {
    /// The cause as a sentence, for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
