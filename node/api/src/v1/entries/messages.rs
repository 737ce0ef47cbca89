//! Requests and responses of the routes for entries, logs and change feeds.
//!
//! Keys are full keys: `SPACE/TABLE/KEY` or `SPACE/KEY` for an entry, and `SPACE/LOG` for a log. Times are in RFC 3339,
//! by the writer's clock.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An entry with its merged value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The full key.
    pub key: String,
    /// The value, with counters as numbers, sets and lists as arrays, and texts as strings.
    pub value: Value,
    /// The version, which is also the ETag. Lists, and keys outside of tables, have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// A page of entries, by ascending key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EntryPage {
    /// The entries.
    pub entries: Vec<KeyValue>,
    /// The `continue` parameter for the next page, unless this is the last.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A page of a log's events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogPage {
    /// The events, in causal order.
    pub events: Vec<LoggedEvent>,
    /// The cursor from which the next request continues.
    pub cursor: String,
    /// Whether events before `cursor` were withdrawn, because their node was revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
}

/// An event of a log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LoggedEvent {
    /// The event's id, which is the same at every node.
    pub id: String,
    /// The appended value.
    pub value: Value,
    /// User, service account or node that wrote the event.
    pub by: String,
    /// The reason of the transaction.
    pub reason: String,
    /// The time of the transaction.
    pub time: String,
    /// The cursor after this event.
    pub cursor: String,
}

/// A page of a space's change feed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeedPage {
    /// Whole commits, in causal order.
    pub commits: Vec<FeedCommit>,
    /// The cursor from which the next request continues.
    pub cursor: String,
}

/// A transaction or single write in a change feed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeedCommit {
    /// User, service account or node that made the commit.
    pub by: String,
    /// The writer's reason.
    pub reason: String,
    /// The time of the commit.
    pub time: String,
    /// Changes that the commit made.
    pub changes: Vec<FeedChange>,
    /// Whether this item is a notice that `changes` were withdrawn because their node was revoked, rather than a new
    /// commit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
    /// The cursor after this commit.
    pub cursor: String,
}

/// Change that a commit made to one entry or log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum FeedChange {
    /// The creation or change of an entry.
    Write {
        /// The entry.
        key: String,
        /// The fields that were written.
        fields: Vec<FeedField>,
    },
    /// The deletion of an entry.
    Delete {
        /// The entry.
        key: String,
    },
    /// An append to a log.
    Append {
        /// The log.
        key: String,
        /// The event.
        value: Value,
    },
}

/// A field that a commit wrote.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeedField {
    /// The name, with dots between nested names. The name of the whole value is empty.
    pub field: String,
    /// Operation that the commit performed on the field.
    #[serde(flatten)]
    pub write: FieldWrite,
}

/// Operation that a commit performed on a field. A concurrent write may have won, so read the entry for its current
/// value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", content = "value", rename_all = "lowercase")]
pub enum FieldWrite {
    /// The assignment of a value.
    Set(Value),
    /// The removal of the field.
    Remove,
    /// A change of a counter.
    Count,
    /// An edit of a text, or of another value that merges.
    Edit,
}

/// Operations on one space that commit atomically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransactionRequest {
    /// Reason for the transaction, shown in histories and feeds.
    #[serde(default)]
    pub reason: Option<String>,
    /// The operations. Each sees the writes of those before it.
    pub operations: Vec<TransactionOperation>,
}

/// One operation of a transaction, on a table entry or a log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum TransactionOperation {
    /// A check of the version that an entry had before the transaction.
    Expect {
        /// The entry.
        key: String,
        /// The version, or null for an entry that must not exist.
        #[serde(deserialize_with = "Option::deserialize")]
        version: Option<String>,
    },
    /// The creation of an entry that must not exist.
    Create {
        /// The entry.
        key: String,
        /// Its value.
        value: Value,
    },
    /// The creation or replacement of an entry. Only fields that differ are written.
    Put {
        /// The entry.
        key: String,
        /// Its value.
        value: Value,
    },
    /// A JSON merge patch (RFC 7396) of an entry that must exist.
    Patch {
        /// The entry.
        key: String,
        /// The patch.
        value: Value,
    },
    /// The deletion of an entry that must exist.
    Delete {
        /// The entry.
        key: String,
    },
    /// An addition to a counter. Concurrent additions at different nodes all count.
    Add {
        /// The entry, which is created if it does not exist.
        key: String,
        /// The JSON pointer of the counter, or empty for the whole value. A missing field starts at 0.
        #[serde(default)]
        path: String,
        /// The number to add, which may be negative.
        value: i64,
    },
    /// An append to a log.
    Append {
        /// The log.
        key: String,
        /// The event.
        value: Value,
    },
}

impl TransactionOperation {
    /// Returns the full key of the entry or log.
    pub fn key(&self) -> &str {
        match self {
            Self::Expect { key, .. }
            | Self::Create { key, .. }
            | Self::Put { key, .. }
            | Self::Patch { key, .. }
            | Self::Delete { key }
            | Self::Add { key, .. }
            | Self::Append { key, .. } => key,
        }
    }
}

/// Response to a write of entries or logs, sent once the write is durable on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryWriteResponse {
    /// Whether another node acknowledged the write within `waitForPeer`. It is false without that parameter.
    pub replicated: bool,
}
