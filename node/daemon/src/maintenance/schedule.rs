//! Schedule of the store's maintenance.

use std::time::Duration;

use super::{
    EVENTS_PER_STEP, FULL_FLUSH_INTERVAL, IDLE, REPAIR_RETRY_INTERVAL, STEP_MAX, STEP_MIN, milliseconds,
};

/// Schedule of scrubbing, repair and flushing. Times are milliseconds of the engine's clock.
#[derive(Debug)]
pub(crate) struct MaintenanceSchedule {
    /// Target period of a full scrub, as far as [`STEP_MIN`] allows.
    round: Duration,
    scrub_at_ms: u64,
    repair_at_ms: u64,
    /// Log position at the last round; `idle_since_ms` is when it last changed.
    position: u64,
    idle_since_ms: u64,
    full_flush_at_ms: u64,
}

impl MaintenanceSchedule {
    pub(crate) fn new(round: Duration) -> Self {
        Self { round, scrub_at_ms: 0, repair_at_ms: 0, position: 0, idle_since_ms: 0, full_flush_at_ms: 0 }
    }

    /// Returns the tasks that are due now.
    pub(crate) fn due(&mut self, now_ms: u64, position: u64, scopes: usize) -> DueMaintenance {
        if self.position != position {
            (self.position, self.idle_since_ms) = (position, now_ms);
        }
        let due = DueMaintenance {
            scrub: now_ms >= self.scrub_at_ms,
            repair: now_ms >= self.repair_at_ms,
            flush: now_ms >= self.idle_since_ms + milliseconds(IDLE),
            flush_all: now_ms >= self.full_flush_at_ms,
        };
        if due.scrub {
            // Each scope takes one step for its log and one for its documents, and more if it is large.
            let steps = scopes as u64 * 2 + position / EVENTS_PER_STEP + 1;
            let steps = u32::try_from(steps).unwrap_or(u32::MAX);
            self.scrub_at_ms = now_ms + milliseconds((self.round / steps).clamp(STEP_MIN, STEP_MAX));
        }
        due
    }

    /// Records that the shared log is fully flushed, and schedules the next full flush.
    pub(crate) fn record_flush(&mut self, now_ms: u64) {
        self.full_flush_at_ms = now_ms + milliseconds(FULL_FLUSH_INTERVAL);
    }

    /// Records that missing events were requested from peers, and schedules the next request.
    pub(crate) fn record_repair_request(&mut self, now_ms: u64) {
        self.repair_at_ms = now_ms + milliseconds(REPAIR_RETRY_INTERVAL);
    }
}

/// The maintenance tasks that are due in one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DueMaintenance {
    pub(crate) scrub: bool,
    pub(crate) repair: bool,
    /// Whether the node is idle, so that part of a long shared log may be flushed to segments.
    pub(crate) flush: bool,
    /// Whether an idle node should flush the shared log even if it is short.
    pub(crate) flush_all: bool,
}

/// Count of completed store rewrites since the node started, and the backoff after a failed one.
#[derive(Debug, Default)]
pub(crate) struct Rewrites {
    pub(super) done: u64,
    /// Earliest engine time for an automatic rewrite; postponed after a failure.
    pub(super) due_at_ms: u64,
}
