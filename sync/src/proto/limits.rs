//! Resource limits and timeouts of the sync engine.

#[doc(hidden)]
pub use crate::compat::proto_limits::*;

/// Resource limits and timeouts of a sync engine. Each field's name includes its unit.
#[derive(Debug, Clone, Copy)]
pub struct EngineLimits {
    /// Maximum number of concurrent sessions. Further ones are refused.
    pub sessions_max: usize,
    /// Maximum send window: unacknowledged bytes of events to one peer. One frame may exceed it.
    pub window_bytes: usize,
    /// Initial send window of a session, in bytes.
    pub window_bytes_first: usize,
    /// Minimum to which the send window shrinks on a slow link, in bytes.
    pub window_bytes_min: usize,
    /// Maximum average send rate to one peer; `None` for no limit. All frames count towards it, but only events are
    /// delayed.
    pub rate_bytes_per_second: Option<u64>,
    /// Maximum number of unacknowledged event frames to one peer.
    pub window_frames: usize,
    /// Approximate maximum number of log bytes read for one frame.
    pub chunk_bytes: usize,
    /// Maximum number of log bytes that one call of [`super::Engine::handle`] reads for sending.
    pub work_bytes_max: usize,
    /// Timeout for a peer's handshake.
    pub greeting_ms: u64,
    /// Time for which changes are batched before a hub announces them to other hubs.
    pub announce_ms: u64,
    /// Time to wait for announced events to arrive by another path before fetching them.
    pub fetch_ms: u64,
    /// Maximum time without any response while one is outstanding, after which the session ends.
    pub stalled_ms: u64,
    /// Time for which sessions with two writer epochs of one key must overlap before they count as a duplicate node. It
    /// must exceed the transport's idle timeout.
    pub twins_ms: u64,
    /// Maximum number of scope retransmissions (log scans) that one peer may request per minute.
    pub restarts_per_minute: u32,
    /// Maximum number of disconnected peers whose status is kept.
    pub gone_max: usize,
    /// Burst size of the write quota of a site's node: the bytes of events accepted from it at once.
    pub site_bytes_max: u64,
    /// Rate at which the write quota of a site's node refills.
    pub site_bytes_per_second: u64,
    /// Time for which presence changes are batched before they are sent to other hubs.
    pub presence_ms: u64,
    /// Maximum number of disconnected sites in this node's own presence table, and of sites reported by other hubs.
    pub presence_sites_max: usize,
    /// Maximum number of other hubs whose presence is kept.
    pub presence_hubs_max: usize,
}

impl Default for EngineLimits {
    fn default() -> Self {
        Self {
            sessions_max: 12_000,
            window_bytes: 256 << 10,
            window_bytes_first: 8 << 10,
            window_bytes_min: 4 << 10,
            rate_bytes_per_second: None,
            window_frames: 128,
            chunk_bytes: 64 << 10,
            work_bytes_max: 4 << 20,
            greeting_ms: 10_000,
            announce_ms: 250,
            fetch_ms: 500,
            stalled_ms: 120_000,
            twins_ms: 15_000,
            restarts_per_minute: 600,
            gone_max: 20_000,
            site_bytes_max: 64 << 20,
            site_bytes_per_second: 1 << 10,
            presence_ms: 500,
            presence_sites_max: 100_000,
            presence_hubs_max: 1_024,
        }
    }
}

/// Time after which a session with a hub is assumed to have delivered all events of this node's site, in milliseconds.
pub(super) const CAUGHT_UP_MS: u64 = 10_000;
