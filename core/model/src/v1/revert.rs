//! `POST /v1/revert/{event}`: undoes one event, or all writes of one command, by writing compensating events.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::provenance::{WriteAtPath, keep_null};
use crate::UnknownFields;
use crate::request::{ApiRequest, Method, RequestPath};

/// A request to revert one event.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RevertRequest {
    /// A prefix of the event's id, at least eight hex digits.
    pub event: String,
    /// The reason for the history. By default it names the reverted event.
    pub reason: Option<String>,
    /// Whether to report the effect without writing.
    pub dry_run: bool,
    /// Whether to overwrite later writes too.
    pub force: bool,
    /// The limit on affected sites: a number or a percentage.
    pub max_sites: Option<String>,
}

impl ApiRequest for RevertRequest {
    type Response = RevertResponse;
    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/revert")
            .segment(&self.event)
            .with_some("reason", self.reason.as_deref())
            .with_some("dryRun", self.dry_run.then_some("All"))
            .with_some("force", self.force.then_some("true"))
            .with_some("maxSites", self.max_sites.as_deref())
    }

    fn body(&self) -> Option<Value> {
        Some(Value::Null)
    }
}

/// The result of reverting one event, alone or as an item of a [`BatchRevertResponse`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevertResponse {
    /// The id of the reverted event.
    pub reverts: String,
    /// The kind of the event's document, such as `Profile`.
    pub kind: String,
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the document.
    pub name: String,
    /// The paths that the revert changes; empty if it writes nothing.
    pub changed: Vec<RevertedPath>,
    /// The later writes by other events, which only a forced revert overwrites.
    pub left: Vec<WriteAtPath>,
    /// Warnings about the result, such as that no hub stores the content of a release that it selects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The reason of the compensating event; `None` if the revert was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether this was a dry run; `None` if the revert was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// The resource before the revert, or null if it did not exist. A batch has it only in a dry run.
    #[serde(deserialize_with = "keep_null", skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The resource after the revert, or null if it is deleted. A batch has it only in a dry run.
    #[serde(deserialize_with = "keep_null", skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
    /// The id of the compensating event; `None` if nothing was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The losing values whose conflicts the revert resolved without making them visible; `None` if nothing was
    /// written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settled: Option<Vec<WriteAtPath>>,
    /// The number of sites whose configuration changes; `None` in a batch, which has a total.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sites: Option<usize>,
    /// Whether the event is part of a command with several writes; `None` in a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_batch: Option<bool>,
    /// The reason why the node refused this item of a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A path that a revert changes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RevertedPath {
    /// The JSON pointer; empty if the revert deletes or recreates the resource.
    pub path: String,
    /// The present value, or null if there is none. The string `created` if the revert undoes a creation.
    pub from: Value,
    /// The value after the revert, or null if there is none.
    pub to: Value,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A request to revert all writes of the command that produced an event.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct BatchRevertRequest {
    /// Any event of the command, and the options for each revert.
    pub revert: RevertRequest,
    /// The id that marks the compensating events as one command, so that they can be reverted together.
    pub batch: Option<String>,
}

impl ApiRequest for BatchRevertRequest {
    type Response = BatchRevertResponse;
    const METHOD: Method = Method::Post;

    fn path(&self) -> RequestPath {
        self.revert.path().with("all", "true").with_some("batch", self.batch.as_deref())
    }

    fn body(&self) -> Option<Value> {
        self.revert.body()
    }
}

/// The result of reverting a command.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BatchRevertResponse {
    /// The result for each write, newest first. `None` from an older node, which reverts only the named event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<RevertResponse>>,
    /// The number of sites whose configuration changes.
    pub sites: usize,
    /// Whether this was a dry run.
    pub dry_run: bool,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
