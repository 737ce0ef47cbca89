//! Compaction: flushes the shared log to segments, and prunes compacted events and fenced writer epochs.

pub(super) mod boot_retirement;
pub(super) mod policy;

use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::storage::flush::FLUSH_BATCH_SIZE;
use crate::store::{CompactionStatus, StoreError};

impl Replica {
    /// Flushes the whole shared log to segments, unless changes are staged. A node calls this on a clean shutdown.
    ///
    /// The cost is proportional to the unflushed entries.
    pub fn flush_to_segments(&mut self) -> Result<(), StoreError> {
        let settled = self.documents.flush_to_segments();
        self.poison_on_error(settled)
    }

    /// Flushes the shared log and prunes every compacted event, however little space that frees.
    ///
    /// Rewrites the log of each scope that has such events.
    pub fn compact(&mut self) -> Result<(), StoreError> {
        self.flush_to_segments()?;
        let scopes: Vec<Scope> =
            self.documents.storage.catalog.scopes().map(|(scope, _)| scope.clone()).collect();
        scopes.iter().try_for_each(|scope| self.compact_scope(scope))
    }

    /// Prunes the compacted events from a scope's segments. Those still in the shared log stay until later.
    pub fn compact_scope(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let dropped = self.documents.storage.compact_scope(scope);
        self.poison_on_error(dropped)
    }

    /// Flushes one bounded batch to segments if entries up to `position` are still unflushed. Returns false if none
    /// are.
    pub fn flush_segments_until(&mut self, position: u64) -> Result<bool, StoreError> {
        let is_left = self.documents.storage.log.tail().any(|(_, entry)| entry.last <= position);
        if is_left { self.flush_oldest() } else { Ok(false) }
    }

    /// Runs one step of compacting the underlying store: see [`Store::rewrite`](crate::store::Store::rewrite).
    pub fn rewrite_store(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        self.documents.storage.log.store_mut().rewrite(is_wanted)
    }

    /// Does idle-time work: flushes one bounded batch if the shared log is that large, and otherwise drops document
    /// caches.
    ///
    /// Returns whether it flushed. A small shared log stays, because flushing it would also write its scopes' and
    /// documents' records, about a hundred times as much data, and the next start replays it quickly.
    pub fn flush_when_idle(&mut self) -> Result<bool, StoreError> {
        if self.documents.storage.log.shared_log_size().reaches(FLUSH_BATCH_SIZE) {
            return self.flush_oldest();
        }
        self.documents.storage.catalog.drop_written_states();
        self.documents.storage.entries.drop_caches();
        Ok(false)
    }

    /// Flushes the oldest bounded batch of the shared log to segments, as a commit does when the shared log is long.
    ///
    /// Returns false, and drops cached documents, if there was nothing to flush.
    pub fn flush_oldest(&mut self) -> Result<bool, StoreError> {
        let settled = self.documents.flush_oldest(FLUSH_BATCH_SIZE);
        let settled = self.poison_on_error(settled)?;
        if !settled {
            self.documents.storage.catalog.drop_written_states();
        }
        Ok(settled)
    }
}
