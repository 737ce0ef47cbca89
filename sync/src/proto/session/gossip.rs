//! Gossip between hubs: scheduled announcements, and fetches of announced events that arrive by no other path.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Scope;

/// Scheduled announcements and fetches of a session between hubs.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    /// Scopes whose heads go into the next announcement.
    announce: BTreeSet<Scope>,
    announce_at_ms: Option<u64>,
    /// Scopes in which the peer announced events that this node lacks, each with the time at which to fetch them if
    /// still missing.
    fetch: BTreeMap<Scope, u64>,
    /// Lower bound of the earliest time in `fetch`.
    fetch_at_ms: Option<u64>,
}

impl Gossip {
    /// Returns the deadlines of the next announcement and the next fetch.
    pub(crate) fn timers_ms(&self) -> impl Iterator<Item = u64> + use<> {
        self.announce_at_ms.into_iter().chain(self.fetch_at_ms)
    }

    /// Adds a scope to the next announcement, which is scheduled for `at_ms` unless it is already scheduled.
    pub(crate) fn announce(&mut self, scope: Scope, at_ms: u64) {
        self.announce.insert(scope);
        self.announce_at_ms.get_or_insert(at_ms);
    }

    /// Removes and returns the scopes to announce, if the announcement is due.
    pub(crate) fn announcements(&mut self, now_ms: u64) -> Option<BTreeSet<Scope>> {
        self.announce_at_ms.take_if(|at_ms| *at_ms <= now_ms)?;
        Some(std::mem::take(&mut self.announce))
    }

    /// Schedules a fetch of `scope` for `at_ms`, unless one is already scheduled. Returns the number of scopes to
    /// fetch.
    pub(crate) fn fetch(&mut self, scope: Scope, at_ms: u64) -> usize {
        self.fetch.entry(scope).or_insert(at_ms);
        self.fetch_at_ms.get_or_insert(at_ms);
        self.fetch.len()
    }

    /// Removes and returns the scopes whose fetch is due.
    pub(crate) fn fetches(&mut self, now_ms: u64) -> Vec<Scope> {
        if self.fetch_at_ms.is_none_or(|at_ms| at_ms > now_ms) {
            return vec![];
        }
        let due = self.fetch.iter().filter(|(_, at_ms)| **at_ms <= now_ms);
        let due: Vec<Scope> = due.map(|(scope, _)| scope.clone()).collect();
        self.fetch.retain(|_, at_ms| *at_ms > now_ms);
        self.fetch_at_ms = self.fetch.values().min().copied();
        due
    }

    /// Cancels the fetch of a scope, because the peer has reported its version vector.
    pub(crate) fn cancel_fetch(&mut self, scope: &Scope) {
        self.fetch.remove(scope);
    }

    /// Drops a scope that one side no longer wants.
    pub(crate) fn forget(&mut self, scope: &Scope) {
        self.announce.remove(scope);
        self.fetch.remove(scope);
    }
}
