//! Responses of hubs to queries about how far events have propagated.

use driftless_sync::proto::PeerDelivery;

#[doc(hidden)]
pub use crate::compat::hub_answers::*;

/// Name and region of a hub.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HubName {
    /// Name of the hub.
    pub name: String,
    /// Region of the hub.
    pub region: String,
}

/// One hub's response to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubResponse<T> {
    /// The responding hub. In a list of responses, the local node comes first.
    pub hub: HubName,
    /// The response, or the reason why there is none.
    pub said: Result<T, HubUnavailable>,
}

/// Reason why a hub did not respond to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HubUnavailable {
    /// This node has no session with the hub.
    NotConnected {
        /// Time without a session, in milliseconds; `None` if there was none since this node started.
        for_ms: Option<u64>,
        /// Reason why the last session ended.
        reason: String,
        /// Whether an operator has cut the link at this node.
        cut: bool,
    },
    /// The hub did not respond in time, or the session ended first.
    Late,
    /// The hub has too many queries in progress.
    Busy,
}

/// Delivery status of one event across the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Deliveries {
    /// Whether the queried node stores the event.
    pub holds: bool,
    /// Deliveries between the queried node and the other hubs.
    pub hubs: Vec<PeerDelivery>,
    /// Deliveries to the nodes of sites, as each hub reports them.
    pub sites: Vec<HubResponse<Vec<PeerDelivery>>>,
}
