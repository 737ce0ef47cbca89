//! Tracks and rate-limits the propagation queries of one session.

use std::collections::BTreeSet;

/// Maximum number of queries from one hub that are processed per minute. Further ones get the response `Busy`.
pub const QUERIES_PER_MINUTE: u32 = 3_000;
/// Maximum number of outstanding queries to one hub.
pub const OPEN_QUERIES_MAX: usize = 64;

/// Outstanding queries to the peer, and the rate limit of queries from it.
#[derive(Debug)]
pub(crate) struct QueryTracker {
    next: u64,
    /// Numbers of the queries that await a response.
    open: BTreeSet<u64>,
    /// Number of queries from the peer that may still be processed in this minute.
    budget: u32,
}

impl Default for QueryTracker {
    fn default() -> Self {
        Self { next: 1, open: BTreeSet::new(), budget: QUERIES_PER_MINUTE }
    }
}

impl QueryTracker {
    /// Returns whether any query awaits the peer's response.
    pub(crate) fn awaits_response(&self) -> bool {
        !self.open.is_empty()
    }

    /// Allocates the number of a new query, or returns `None` if too many are outstanding.
    pub(crate) fn start(&mut self) -> Option<u64> {
        if self.open.len() >= OPEN_QUERIES_MAX {
            return None;
        }
        let number = self.next;
        self.next += 1;
        self.open.insert(number);
        Some(number)
    }

    /// Marks a query as answered. Returns false if it was not outstanding.
    pub(crate) fn answered(&mut self, number: u64) -> bool {
        self.open.remove(&number)
    }

    /// Charges a query from the peer to its budget, and returns whether it is within the limit.
    pub(crate) fn admit(&mut self) -> bool {
        let is_allowed = self.budget > 0;
        self.budget = self.budget.saturating_sub(1);
        is_allowed
    }

    /// Resets the peer's query budget. Called once a minute.
    pub(crate) fn reset_budget(&mut self) {
        self.budget = QUERIES_PER_MINUTE;
    }
}
