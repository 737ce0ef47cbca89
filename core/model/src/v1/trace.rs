//! `GET /v1/trace`: the propagation of one change hop by hop, with the reason wherever it stopped.

use serde::{Deserialize, Serialize};

use super::change_state::{ChangeObstacle, ChangeState, ChangeStateCounts};
use super::progress::{ChangeReference, PropagationCounts, flattened};
use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};

/// `GET /v1/trace/{change}`.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeTraceRequest {
    /// The change to trace.
    pub change: ChangeReference,
    /// The sites to include.
    pub query: ChangeTraceQuery,
}

/// The query string of a [`ChangeTraceRequest`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChangeTraceQuery {
    /// The name of the only site to include; all affected sites if unset.
    pub site: Option<String>,
    /// The namespace of `site`; that of the change if unset.
    pub namespace: Option<String>,
}

impl ApiRequest for ChangeTraceRequest {
    type Response = ChangeTrace;

    fn path(&self) -> RequestPath {
        self.change
            .path_under("/v1/trace")
            .with_some("site", self.query.site.as_deref())
            .with_some("namespace", self.query.namespace.as_deref())
    }
}

/// The state of one change at each hub and each affected site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ChangeTrace {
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
    /// The replication scope of the changed resource.
    pub scope: String,
    /// The node that signed the event.
    pub author: String,
    /// Whether the event counts towards the state of its resource.
    pub effect: TracedEffect,
    /// The reason why the event is void, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub void: Option<TraceVoidReason>,
    /// The schema version that the event requires, if the responding node cannot apply it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs_version: Option<u32>,
    /// The name of the responding node.
    pub node: String,
    /// The time of the response, in RFC 3339.
    pub as_of: String,
    /// The responding node, followed by the other hubs.
    pub hubs: Vec<TracedHub>,
    /// At most 256 sites, starting with those furthest from applying the change.
    pub sites: Vec<TracedSite>,
    /// The counts over all sites, including those left out.
    pub counts: PropagationCounts,
    /// The affected sites by their state with respect to the change.
    pub states: ChangeStateCounts,
    /// What keeps the change from completing, whatever the sites report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<ChangeObstacle>,
    /// The counts over all sites by stage and reason.
    pub reasons: Vec<TraceReasonCount>,
    /// The number of sites that are missing from `sites`.
    pub left_out: usize,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The reason why an event has no effect.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TraceVoidReason {
    /// The cause as one word in camel case, such as `VoidRevoked`.
    pub reason: String,
    /// The cause as a sentence.
    pub message: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The state of a change at one hub, or at the responding node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TracedHub {
    /// The name of the node.
    pub name: String,
    /// The region of the node; empty if it is not known.
    pub region: String,
    /// The state of the change there.
    #[serde(flatten, deserialize_with = "flattened")]
    pub status: HopStatus,
}

/// The state of a change at one site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TracedSite {
    /// The namespace of the site.
    pub namespace: String,
    /// The name of the site.
    pub site: String,
    /// The region of the site; empty if it is not known.
    pub region: String,
    /// The name of the hub that reported the state.
    pub hub: Option<String>,
    /// The state of the site with respect to the change; `None` if the change does not affect it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_state: Option<ChangeState>,
    /// The state of the change there.
    #[serde(flatten, deserialize_with = "flattened")]
    pub status: HopStatus,
}

/// The state of a change at a hub or site, with its cause.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HopStatus {
    /// The stage that the change has reached.
    pub state: PropagationState,
    /// The cause as one word in camel case, such as `NotAcknowledged`.
    pub reason: String,
    /// The cause as a sentence.
    pub message: String,
    /// The latest time at which the state can have begun, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The number of events that are queued ahead of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_events: Option<u64>,
    /// The size of those events in bytes. A node sends `Some(None)`, which is null, if it knows only their number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub behind_bytes: Option<Option<u64>>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The number of sites with one state and reason.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TraceReasonCount {
    /// The stage that the change has reached at these sites.
    pub state: PropagationState,
    /// The cause as one word in camel case.
    pub reason: String,
    /// The number of sites.
    pub sites: usize,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The stage that a change has reached at a hub or site.
    pub enum PropagationState {
        /// No reachable hub knows the state.
        Unknown,
        /// There is no session, and the peer lacked the change when the last one ended.
        NotConnected,
        /// The change is queued behind others, or until the peers have compared their version vectors.
        Waiting,
        /// The change was sent, but not acknowledged.
        InFlight,
        /// The peer has stored the change durably, but does not run it.
        Durable,
        /// The peer has stored the change, and the site reports a configuration that contains it.
        Applied,
        /// The peer does not replicate the change's scope.
        OutsideInterest,
    }
}

open_enum! {
    /// Whether a traced event counts towards the state of its resource.
    pub enum TracedEffect {
        /// The event counts, although later changes may have overwritten it.
        Effective,
        /// The event is ignored.
        Void,
    }
}
