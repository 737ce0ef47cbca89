//! The lines of a Kubernetes watch.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;

/// One line of a watch on resources.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceWatchEvent {
    /// The resource or its table, or a `Status` for an error.
    pub object: Value,
    /// What happened.
    pub r#type: ResourceWatchEventType,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl ResourceWatchEvent {
    /// Formats an event as one line of JSON, with its newline.
    pub fn line(r#type: ResourceWatchEventType, object: Value) -> String {
        format!("{}\n", crate::encode(&Self { object, r#type, unknown: UnknownFields::new() }))
    }
}

/// The fields of the `Status` in an `ERROR` event that a client acts on.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WatchErrorStatus {
    /// The HTTP status code; 410 if the client must list again.
    pub code: u16,
    /// The cause as a sentence.
    pub message: Option<String>,
}

open_enum! {
    /// The type of a watch event.
    pub enum ResourceWatchEventType {
        /// The resource entered the selection.
        Added = "ADDED",
        /// The resource changed.
        Modified = "MODIFIED",
        /// The resource left the selection.
        Deleted = "DELETED",
        /// Nothing changed, and the watch can resume from the object's version.
        Bookmark = "BOOKMARK",
        /// The watch has failed and ends.
        Error = "ERROR",
    }
}
