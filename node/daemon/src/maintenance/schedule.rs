//! Schedule of the store's maintenance.

use std::time::Duration;

use super::{ASK_AGAIN, EVENTS_PER_STEP, IDLE, SETTLE_AGAIN, STEP_MAX, STEP_MIN, milliseconds};

/// Schedule of scrubbing, repair and flushing. Times are milliseconds of the engine's clock.
#[derive(Debug)]
pub(crate) struct Upkeep {
    /// Target period of a full scrub, as far as [`STEP_MIN`] allows.
    round: Duration,
    scrub_at_ms: u64,
    ask_at_ms: u64,
    /// Log position at the last round; `idle_since_ms` is when it last changed.
    position: u64,
    idle_since_ms: u64,
    settle_all_at_ms: u64,
}

impl Upkeep {
    pub(crate) fn new(round: Duration) -> Self {
        Self { round, scrub_at_ms: 0, ask_at_ms: 0, position: 0, idle_since_ms: 0, settle_all_at_ms: 0 }
    }

    /// Returns the tasks that are due now.
    pub(crate) fn due(&mut self, now_ms: u64, position: u64, scopes: usize) -> Due {
        if self.position != position {
            (self.position, self.idle_since_ms) = (position, now_ms);
        }
        let due = Due {
            scrub: now_ms >= self.scrub_at_ms,
            ask: now_ms >= self.ask_at_ms,
            settle: now_ms >= self.idle_since_ms + milliseconds(IDLE),
            settle_all: now_ms >= self.settle_all_at_ms,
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
    pub(crate) fn settled(&mut self, now_ms: u64) {
        self.settle_all_at_ms = now_ms + milliseconds(SETTLE_AGAIN);
    }

    /// Records that missing events were requested from peers, and schedules the next request.
    pub(crate) fn asked(&mut self, now_ms: u64) {
        self.ask_at_ms = now_ms + milliseconds(ASK_AGAIN);
    }
}

/// The maintenance tasks that are due in one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) scrub: bool,
    pub(crate) ask: bool,
    /// Whether the node is idle, so that part of a long shared log may be flushed to segments.
    pub(crate) settle: bool,
    /// Whether an idle node should flush the shared log even if it is short.
    pub(crate) settle_all: bool,
}

/// Count of completed store rewrites since the node started, and the backoff after a failed one.
#[derive(Debug, Default)]
pub(crate) struct Rewrites {
    pub(super) done: u64,
    /// Earliest engine time for an automatic rewrite; postponed after a failure.
    pub(super) due_at_ms: u64,
}
