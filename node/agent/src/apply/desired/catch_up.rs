//! Tracks whether the node is catching up, for the applier's rounds and the site's report.

use std::time::Duration;

use driftless_core::replica::Replica;
use driftless_fleet::site_reports::CATCHING_UP;
use tokio::time::Instant;

use crate::status::EdgeCondition;

/// Duration of a catch-up before the site reports it. Every report is an event, and most catch-ups take a round trip.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// Catch-up state of the replica as of the applier's last round.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::apply) struct CatchUp {
    confirmations: u64,
    since: Option<Instant>,
    is_reported: bool,
}

impl CatchUp {
    /// Reads the replica's state. Returns whether the complete state has advanced since the last call.
    pub(in crate::apply) fn follow(&mut self, replica: &Replica) -> bool {
        self.since = replica.is_catching_up().then(|| self.since.unwrap_or_else(Instant::now));
        self.is_reported = self.since.is_some_and(|since| since.elapsed() >= REPORT_AFTER);
        std::mem::replace(&mut self.confirmations, replica.confirmations()) != self.confirmations
    }

    pub(in crate::apply) fn is_running(&self) -> bool {
        self.since.is_some()
    }

    /// Returns the time until the catch-up has to be reported, unless it already is.
    pub(in crate::apply) fn until_reported(&self) -> Option<Duration> {
        self.since.filter(|_| !self.is_reported).map(|since| REPORT_AFTER.saturating_sub(since.elapsed()))
    }

    pub(in crate::apply) fn condition(&self) -> Option<EdgeCondition> {
        let message = "the node has received part of a backlog, and runs the last complete state until the rest arrives";
        self.is_reported.then(|| EdgeCondition::new(CATCHING_UP, "True", "PartialBacklog", message))
    }
}
