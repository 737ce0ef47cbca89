//! Status that the engine reports: the state and lag of peers, conditions and counters.

use driftless_core::ids::{Author, WriterEpoch};
use driftless_core::name::Scope;

use super::interest::{PeerInfo, SessionId};
use super::presence::Lease;

#[doc(hidden)]
pub use crate::compat::proto_status::*;

/// Maximum number of conditions that an engine keeps.
pub(super) const CONDITIONS_MAX: usize = 64;

/// An abnormal situation that the sync engine has detected and reports to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncCondition {
    /// A peer stores more of this node's own events than the local disk does. The disk was rolled back, and the events
    /// are being fetched.
    OwnHistoryRecovered {
        /// This node's key.
        author: Author,
        /// The writer epoch whose events were lost.
        boot: WriterEpoch,
        /// The scope.
        scope: Scope,
        /// Number of lost events.
        events: u64,
    },
    /// Two writer epochs of one key stay connected for longer than a dead connection can, which means that a data
    /// directory was copied. Clears when one of them disconnects.
    SameKeyTwice {
        /// The key.
        key: Author,
    },
}

/// The peers whose links an operator cuts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CutTarget {
    /// Every peer.
    All,
    /// The peers that match this name: see `PeerKind::answers_to`.
    Named(String),
}

/// Synchronisation state of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerState {
    /// Connected, and waiting for the peer's handshake.
    Greeting,
    /// The handshake is complete, and scopes are still being compared.
    Comparing {
        /// Number of scopes whose version vector is outstanding.
        scopes: usize,
    },
    /// Events are in flight to the peer, or queued behind its send window.
    Sending,
    /// The peer stores all of this node's events in its interest.
    InSync,
    /// Not connected.
    Gone {
        /// Time of the disconnection, on the engine's clock.
        since_ms: u64,
    },
}

/// Status of a connected or recently disconnected peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's identity.
    pub peer: PeerInfo,
    /// The session, if connected.
    pub session: Option<SessionId>,
    /// The peer's synchronisation state.
    pub state: PeerState,
    /// When the session began or ended.
    pub since_ms: u64,
    /// Whether the peer is connected, or when it was last seen.
    pub lease: Lease,
    /// Number of this node's events in the peer's interest that the peer has not acknowledged.
    pub lag_events: u64,
    /// Bytes of frames that are sent and not acknowledged.
    pub in_flight_bytes: usize,
    /// When the peer last acknowledged something in this session.
    pub last_acked_ms: Option<u64>,
    /// Bytes sent in this session.
    pub bytes_sent: u64,
    /// Bytes received in this session.
    pub bytes_received: u64,
    /// Why the last session ended.
    pub reason: Option<String>,
}

/// Cumulative counters since the engine was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EngineCounters {
    /// Sessions ended for a protocol violation.
    pub violations: u64,
    /// New events accepted from peers.
    pub events_accepted: u64,
    /// Received events that were already stored.
    pub events_duplicate: u64,
    /// Events that the replica refused individually.
    pub events_refused: u64,
    /// Frames of events sent.
    pub frames_sent: u64,
    /// Requests to retransmit a scope.
    pub restarts: u64,
    /// Bytes of log read for sending.
    pub log_bytes_read: u64,
    /// Log scans to find the position from which to send a scope.
    pub log_searches: u64,
    /// Requests to a peer for events that the local store lost.
    pub repairs: u64,
}
