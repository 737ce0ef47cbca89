//! Compaction: flushes the shared log to segments, and prunes compacted events and fenced writer epochs.

pub(super) mod boot_retirement;
pub(super) mod policy;

use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::held::settling::SETTLE_SIZE;
use crate::store::{Rewriting, StoreError};

impl Replica {
    /// Flushes the whole shared log to segments, unless changes are staged. A node calls this on a clean shutdown.
    ///
    /// The cost is proportional to the unflushed entries.
    pub fn settle(&mut self) -> Result<(), StoreError> {
        let settled = self.documents.settle();
        self.poisoned_by(settled)
    }

    /// Flushes the shared log and prunes every compacted event, however little space that frees.
    ///
    /// Rewrites the log of each scope that has such events.
    pub fn compact(&mut self) -> Result<(), StoreError> {
        self.settle()?;
        let scopes: Vec<Scope> =
            self.documents.held.catalog.scopes().map(|(scope, _)| scope.clone()).collect();
        scopes.iter().try_for_each(|scope| self.compact_scope(scope))
    }

    /// Prunes the compacted events from a scope's segments. Those still in the shared log stay until later.
    pub fn compact_scope(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let dropped = self.documents.held.compact_scope(scope);
        self.poisoned_by(dropped)
    }

    /// Flushes one bounded batch to segments if entries up to `position` are still unflushed. Returns false if none
    /// are.
    pub fn settle_until(&mut self, position: u64) -> Result<bool, StoreError> {
        let is_left = self.documents.held.log.tail().any(|(_, entry)| entry.last <= position);
        if is_left { self.settle_some() } else { Ok(false) }
    }

    /// Runs one step of compacting the underlying store: see [`Store::rewrite`](crate::store::Store::rewrite).
    pub fn rewrite_store(&mut self, is_wanted: bool) -> Result<Rewriting, StoreError> {
        self.documents.held.log.store_mut().rewrite(is_wanted)
    }

    /// Does idle-time work: flushes one bounded batch if the shared log is that large, and otherwise drops document
    /// caches.
    ///
    /// Returns whether it flushed. A small shared log stays, because flushing it would also write its scopes' and
    /// documents' records, about a hundred times as much data, and the next start replays it quickly.
    pub fn settle_idle(&mut self) -> Result<bool, StoreError> {
        if self.documents.held.log.tail_size().reaches(SETTLE_SIZE) {
            return self.settle_some();
        }
        self.documents.held.catalog.drop_written_states();
        self.documents.held.entries.drop_caches();
        Ok(false)
    }

    /// Flushes the oldest bounded batch of the shared log to segments, as a commit does when the shared log is long.
    ///
    /// Returns false, and drops cached documents, if there was nothing to flush.
    pub fn settle_some(&mut self) -> Result<bool, StoreError> {
        let settled = self.documents.settle_part(SETTLE_SIZE);
        let settled = self.poisoned_by(settled)?;
        if !settled {
            self.documents.held.catalog.drop_written_states();
        }
        Ok(settled)
    }
}
