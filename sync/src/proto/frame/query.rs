//! Queries between hubs about how far events have propagated, and their responses.

#[cfg(test)]
pub(in crate::proto) mod tests;
pub(in crate::proto) mod wire;

use driftless_core::event::ChainId;
use driftless_core::ids::Author;
use driftless_core::name::Scope;

use crate::proto::interest::PeerKind;

/// Maximum number of events in one query.
pub const QUERY_EVENTS_MAX: usize = 256;

/// Maximum number of peers or sites in one response.
pub const RESPONSE_ENTRIES_MAX: usize = 2_048;

/// A query from one hub to another about the propagation of events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PropagationQuery {
    /// Requests the delivery status of one event for the nodes of one site, or of every site.
    Deliveries {
        /// The event.
        place: EventLocator,
        /// Namespace and name of the site; `None` for all sites.
        site: Option<(String, String)>,
        /// Pagination cursor: only peers with a greater key are listed.
        after: Author,
    },
    /// Requests which sites store which of the given events.
    Reach {
        /// The events, at most [`QUERY_EVENTS_MAX`].
        places: Vec<EventLocator>,
        /// Pagination cursor: only sites after this namespace and name are listed.
        after: (String, String),
    },
}

/// A hub's response to a [`PropagationQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PropagationResponse {
    /// Response to [`PropagationQuery::Deliveries`].
    Deliveries {
        /// Peers in key order, at most [`RESPONSE_ENTRIES_MAX`].
        peers: Vec<PeerDelivery>,
        /// Whether another page follows.
        more: bool,
    },
    /// Response to [`PropagationQuery::Reach`].
    Reach {
        /// Sites in order of namespace and name, at most [`RESPONSE_ENTRIES_MAX`].
        sites: Vec<SiteReach>,
        /// Whether another page follows.
        more: bool,
    },
    /// The query was rejected by the rate limit, `QUERIES_PER_MINUTE`.
    Busy,
}

/// Which of the queried events one site is interested in, and which it stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteReach {
    /// Namespace and name of the site.
    pub site: (String, String),
    /// Whether a session with a node of the site is open.
    pub connected: bool,
    /// For each event, in query order: whether the site is interested in it and allowed to store it.
    pub wants: EventBits,
    /// For each event: whether it is durable at the site. With several connected nodes, it must be durable at each one
    /// that is interested.
    pub holds: EventBits,
}

/// Bit set with one bit for each event of a query, least significant bit first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventBits([u8; QUERY_EVENTS_MAX / 8]);

impl EventBits {
    /// Returns whether bit `at` is set; false from [`QUERY_EVENTS_MAX`] on.
    pub fn get(&self, at: usize) -> bool {
        self.0.get(at / 8).is_some_and(|byte| byte & (1 << (at % 8)) != 0)
    }

    /// Sets or clears bit `at`.
    ///
    /// # Panics
    /// If `at` is not below [`QUERY_EVENTS_MAX`].
    pub fn set(&mut self, at: usize, value: bool) {
        let bit = 1 << (at % 8);
        if value { self.0[at / 8] |= bit } else { self.0[at / 8] &= !bit }
    }

    /// Returns the bits that are set in either operand.
    #[must_use]
    pub fn union(mut self, other: &Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(byte, other)| *byte |= other);
        self
    }

    fn any(&self) -> bool {
        self.0.iter().any(|byte| *byte != 0)
    }
}

impl PropagationQuery {
    /// Returns the query for the next page, or `None` if `answer` was the last page.
    pub fn next(&self, answer: &PropagationResponse) -> Option<Self> {
        match (self, answer) {
            (Self::Deliveries { place, site, .. }, PropagationResponse::Deliveries { peers, more: true }) => {
                let after = peers.last()?.key;
                Some(Self::Deliveries { place: place.clone(), site: site.clone(), after })
            }
            (Self::Reach { places, .. }, PropagationResponse::Reach { sites, more: true }) => {
                let after = sites.last()?.site.clone();
                Some(Self::Reach { places: places.clone(), after })
            }
            _ => None,
        }
    }

    pub(in crate::proto) fn event_count(&self) -> usize {
        match self {
            Self::Deliveries { .. } => 1,
            Self::Reach { places, .. } => places.len(),
        }
    }
}

/// Locates an event by scope, chain and sequence number, so that a replica finds it without an index by id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventLocator {
    /// Scope of the event's document.
    pub scope: Scope,
    /// The event's author and writer epoch.
    pub chain: ChainId,
    /// Sequence number in the chain, starting at 1.
    pub seq: u64,
}

/// Delivery status of one event to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// The peer has acknowledged the event as durable.
    Durable,
    /// Sent, and not acknowledged yet.
    InFlight,
    /// Queued behind other events, because the link or the peer is slower than the write rate.
    Waiting {
        /// Number of events of the scope that the peer lacks: up to this event if `bytes` is set, otherwise all.
        events: u64,
        /// Size of their records in bytes. Not computed for queries about many peers.
        bytes: Option<u64>,
    },
    /// The responding node does not store the event itself.
    NotHere,
    /// The peer is not connected.
    NotConnected {
        /// Time since the peer disconnected, in milliseconds.
        for_ms: u64,
        /// Why the last session ended.
        reason: String,
    },
    /// The scope is not in the peer's interest, or the peer may not store it.
    OutsideInterest,
    /// The handshake or the comparison of this scope is not finished, so the status is unknown.
    Comparing,
}

/// A peer and the delivery status of one event to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerDelivery {
    /// The peer's key.
    pub key: Author,
    /// The peer's role and name.
    pub peer: PeerKind,
    /// Whether a session is open.
    pub connected: bool,
    /// Whether an operator has cut this link at the responding node, or a cut at either end closed the last session.
    pub cut: bool,
    /// Time since the peer's last acknowledgement or, without one, since the session began, in milliseconds. Events
    /// reported as durable were durable by then.
    pub heard_ms: u64,
    /// Delivery status of the event.
    pub delivery: Delivery,
}

/// Replication lag of a peer: the events that it has yet to receive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Number of events that the peer lacks.
    pub events: u64,
    /// Size of their signed, stored records, in bytes.
    pub bytes: u64,
    /// Write time of the oldest of these events by its author's clock, in Unix milliseconds.
    pub oldest_ms: Option<u64>,
    /// Whether counting stopped at `BACKLOG_BYTES_MAX`, so that the real backlog is larger.
    pub more: bool,
}
