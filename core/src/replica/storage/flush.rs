//! Flushes committed entries from the shared log to per-scope segments.
//!
//! Each flush takes the scopes of the oldest entries, each with all its unflushed entries, so that a scope's segment
//! and record are written once for many events. It first writes the records of the changed documents, then each scope's
//! segments and record, in one or more batches.
//!
//! A crash in between is harmless: a document's record holds the position that it has applied, and a scope's record the
//! position from which to replay the shared log. No fsync is needed, because the store applies batches in order.

use std::collections::BTreeSet;

use crate::log::LogSize;
use crate::name::{Document, Scope, ScopeKind};
use crate::replica::storage::ReplicaStorage;
use crate::store::{BATCH_KEYS_MAX, StoreError, VALUE_BYTES_MAX, WriteBatch, keys};

/// Amount of the shared log that one flush moves: a few milliseconds of work. The last scope may double it.
pub(in crate::replica) const FLUSH_BATCH_SIZE: LogSize = LogSize { events: 256, bytes: 128 << 10 };
/// Size in bytes at which a batch of document records is applied to the store.
const DOCUMENT_BATCH_BYTES: usize = 1 << 20;
/// Number of flushed bytes after which the document index is extended. A history scans at most this much of segments.
const INDEX_INTERVAL_BYTES: u64 = 32 << 10;
/// Size in bytes from which a log has a document index.
const INDEXED_LOG_BYTES_MIN: u64 = 64 << 10;
/// The same for a site's log. Pruning keeps most below it, so that a hub does not maintain an index for every site.
const INDEXED_SITE_LOG_BYTES_MIN: u64 = 256 << 10;

impl ReplicaStorage {
    /// Returns whether any events are staged and not yet committed.
    pub(in crate::replica) fn has_staged(&self) -> bool {
        self.signer.has_open_group() || !self.log.staged().is_empty()
    }

    /// Flushes the scopes of the oldest shared log entries to segments. Returns false if it had nothing to write.
    ///
    /// Enrolments and revocations can change documents in other scopes. Those are written first, because once the event
    /// has left the shared log, recovery would not replay them.
    pub(in crate::replica) fn flush_oldest(&mut self, size: LogSize) -> Result<bool, StoreError> {
        let parts = self.log.oldest(size);
        let mut documents = self.catalog.take_rebuilt();
        let mut others: BTreeSet<Scope> = documents.iter().map(Document::scope).collect();
        others.extend(self.catalog.take_damaged_listings());
        others.retain(|scope| !parts.contains_key(scope));
        for (scope, until) in &parts {
            documents.extend(self.catalog.take_dirty(scope, *until));
        }
        self.write_documents(&documents)?;
        let entries = self.write_entries(|scope| parts.get(scope).copied().unwrap_or(0))?;
        for scope in &others {
            let Some(state) = self.catalog.scope(scope) else { continue };
            let settled = state.flushed;
            self.write_scope(scope, settled)?;
        }
        for (scope, until) in &parts {
            let intervals = self.log_bytes(scope) / INDEX_INTERVAL_BYTES;
            self.flush_scope(scope, *until)?;
            if self.is_worth_pruning(scope) {
                self.prune(scope)?;
            } else if self.log_bytes(scope) / INDEX_INTERVAL_BYTES > intervals {
                self.index_log(scope)?;
            }
        }
        Ok(!parts.is_empty() || !others.is_empty() || entries > 0)
    }

    /// Writes the metadata record of a scope whose log is flushed up to a position.
    pub(in crate::replica) fn write_scope(&mut self, scope: &Scope, settled: u64) -> Result<(), StoreError> {
        self.catalog.write_scope(self.log.store_mut(), scope, settled, WriteBatch::default())
    }

    /// Makes the document index cover a scope's segments, if its log is long enough to have one.
    pub(in crate::replica) fn index_log(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let Some(state) = self.catalog.scope(scope).filter(|_| self.needs_index(scope)) else {
            return Ok(());
        };
        self.log.extend_index(scope, state.flushed)
    }

    /// Builds the document indexes that an older release did not write.
    ///
    /// Those of sites are left to flushes and scrubs, so that a hub's startup reads nothing more for each site.
    pub(in crate::replica) fn build_missing_indexes(&mut self) -> Result<(), StoreError> {
        let scopes = self.catalog.scopes().map(|(scope, _)| scope);
        let scopes: Vec<Scope> =
            scopes.filter(|scope| !is_site(scope) && self.needs_index(scope)).cloned().collect();
        scopes.iter().try_for_each(|scope| self.log.extend_index(scope, 0))
    }

    fn needs_index(&self, scope: &Scope) -> bool {
        let bytes_min = if is_site(scope) { INDEXED_SITE_LOG_BYTES_MIN } else { INDEXED_LOG_BYTES_MIN };
        // The record of an entry lists the positions of its events.
        !scope.is_entries() && self.log_bytes(scope) >= bytes_min
    }

    fn log_bytes(&self, scope: &Scope) -> u64 {
        self.catalog.scope(scope).map_or(0, |state| state.weight.log_bytes)
    }

    /// Prunes a scope's compacted events, if it has any checkpoint.
    pub(in crate::replica) fn compact_scope(&mut self, scope: &Scope) -> Result<(), StoreError> {
        if self.catalog.scope(scope).is_none_or(|state| state.compacted.is_empty()) {
            return Ok(());
        }
        self.prune(scope)
    }

    /// Writes the metadata records of all scopes.
    pub(in crate::replica) fn write_scopes(&mut self) -> Result<(), StoreError> {
        let scopes: Vec<_> =
            self.catalog.scopes().map(|(scope, state)| (scope.clone(), state.flushed)).collect();
        scopes.iter().try_for_each(|(scope, flushed)| self.write_scope(scope, *flushed))
    }

    fn write_documents(&mut self, documents: &[Document]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for document in documents {
            match self.catalog.take_record(document) {
                // No well-behaved node writes that much. Without a record, reads rebuild the document from its events.
                Some(record) if record.len() > VALUE_BYTES_MAX => batch.delete(keys::document(document)),
                Some(record) => batch.put(keys::document(document), record),
                None => {}
            }
            if batch.len() == BATCH_KEYS_MAX || batch.bytes() > DOCUMENT_BATCH_BYTES {
                self.log.store_mut().apply(std::mem::take(&mut batch))?;
            }
        }
        self.log.store_mut().apply(batch)
    }

    fn flush_scope(&mut self, scope: &Scope, until: u64) -> Result<(), StoreError> {
        loop {
            let mut batch = WriteBatch::default();
            let Some((position, bytes)) = self.log.settle(scope, until, &mut batch)? else { return Ok(()) };
            if self.catalog.scope(scope).is_none() {
                return Ok(());
            }
            self.catalog.note_flushed(scope, position, bytes);
            // The record may already reflect later entries. Recovery replays those on top of it, which is idempotent.
            self.catalog.write_scope(self.log.store_mut(), scope, position, batch)?;
            self.log.settled(scope, position);
        }
    }
}

fn is_site(scope: &Scope) -> bool {
    matches!(scope.kind(), ScopeKind::Site { .. })
}
