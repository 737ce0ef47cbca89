//! `GET /v1/progress` and `GET /v1/activity`: the numbers of sites that changes have reached.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::change_state::{ChangeObstacle, ChangeStateCounts};
use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// A change, as the paths of `/v1/progress` and `/v1/trace` name it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeReference {
    /// An event, by at least eight leading hex digits of its id.
    Event(String),
    /// The last change of a resource by an operator. For a profile or an app, that is its newest content.
    LastOf {
        /// The plural name of the kind, such as `profiles`.
        plural: String,
        /// The namespace; `None` for fleet-wide kinds.
        namespace: Option<String>,
        /// The name of the resource.
        name: String,
    },
}

impl ChangeReference {
    pub(super) fn path_under(&self, route: &str) -> RequestPath {
        let path = RequestPath::new(route);
        match self {
            Self::Event(event) => path.segment(event),
            Self::LastOf { plural, namespace: None, name } => path.segment(plural).segment(name),
            Self::LastOf { plural, namespace: Some(namespace), name } => {
                path.segment(plural).segment(namespace).segment(name)
            }
        }
    }
}

/// `GET /v1/progress/{change}`.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeProgressRequest {
    /// The change to report on.
    pub change: ChangeReference,
    /// The sites to count.
    pub query: ChangeProgressQuery,
}

/// The query string of a [`ChangeProgressRequest`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangeProgressQuery {
    /// The label selector for the sites to count; all affected sites if unset.
    pub label_selector: Option<String>,
    /// The versions to look for instead of an app's newest content, as `CHANNEL=VERSION` separated by commas.
    pub channels: Option<String>,
}

impl ApiRequest for ChangeProgressRequest {
    type Response = ChangeProgress;

    fn path(&self) -> RequestPath {
        self.change
            .path_under("/v1/progress")
            .with_some("labelSelector", self.query.label_selector.as_deref())
            .with_some("channels", self.query.channels.as_deref())
    }
}

/// The propagation progress of one change.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeProgress {
    /// The id of the event, in hex.
    pub event: String,
    /// The kind of the changed resource.
    pub kind: String,
    /// The namespace of the changed resource; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name of the changed resource.
    pub name: String,
    /// The user or service account that made the change.
    pub by: String,
    /// The reason that was given for the change; empty if there was none.
    pub reason: String,
    /// The time of the change by its author's clock, in RFC 3339.
    pub time: String,
    /// The time since the change, in milliseconds.
    pub age_ms: u64,
    /// The site counts by region.
    pub regions: BTreeMap<String, PropagationCounts>,
    /// The names of the hubs that did not respond.
    pub silent: Vec<String>,
    /// The affected sites by state.
    pub states: ChangeStateCounts,
    /// What keeps the change from completing, whatever the sites report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<ChangeObstacle>,
    /// For the newest content of a profile or an app, the names of the rollouts that began after its last edit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rollouts_since_edit: Vec<String>,
    /// The site counts over all regions, which also hold the fields of later releases.
    #[serde(flatten, deserialize_with = "flattened")]
    pub counts: PropagationCounts,
}

/// The numbers of sites at each stage of a change's propagation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PropagationCounts {
    /// Sites that the change affects.
    pub interested: usize,
    /// Sites that have stored the change durably.
    pub durable: usize,
    /// Sites whose reported configuration contains the change.
    pub applied: usize,
    /// Sites whose state no reachable hub knows.
    #[serde(rename = "unknown")]
    pub unknown_sites: usize,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `GET /v1/progress`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecentProgressRequest {
    /// The maximum number of changes; 10 if unset.
    pub limit: Option<usize>,
}

impl ApiRequest for RecentProgressRequest {
    type Response = RecentProgress;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/progress")
            .with_some("limit", self.limit.map(|limit| limit.to_string()).as_deref())
    }
}

/// The propagation progress of the newest changes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RecentProgress {
    /// The name of the responding node.
    pub node: String,
    /// The time of the response, in RFC 3339.
    pub as_of: String,
    /// The changes, newest first.
    pub changes: Vec<ChangeProgress>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `GET /v1/activity`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceActivityRequest {
    /// The namespace; the node's own if unset.
    pub namespace: Option<String>,
}

impl ApiRequest for NamespaceActivityRequest {
    type Response = NamespaceActivity;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/activity").with_some("namespace", self.namespace.as_deref())
    }
}

/// The rollouts and changes that are propagating in a namespace.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NamespaceActivity {
    /// The names of the first few unfinished rollouts.
    pub rollouts: Vec<String>,
    /// The newest changes by users, newest first.
    pub changes: Vec<ChangeProgress>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// Decodes a flattened struct tolerantly. Serde buffers flattened fields, and would read them strictly.
pub(super) fn flattened<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Value::deserialize(deserializer).map(|fields| crate::decode(&fields))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn flattened_counts_are_read_tolerantly() {
        let json = json!({"event": "ab", "interested": 3, "durable": "many", "unknown": 1, "later": true});
        let progress: ChangeProgress = decode(&json);
        let PropagationCounts { interested, durable, unknown_sites, .. } = progress.counts;
        assert_eq!((progress.event.as_str(), interested, durable, unknown_sites), ("ab", 3, 0, 1));
        assert_eq!(encode(&progress)["later"], true);
    }
}
