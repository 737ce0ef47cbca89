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
use crate::name::{Document, Scope};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::encode_document;
use crate::store::{BATCH_KEYS_MAX, StoreError, VALUE_BYTES_MAX, WriteBatch, keys};

/// Amount of the shared log that one flush moves: a few milliseconds of work. The last scope may double it.
pub(in crate::replica) const FLUSH_BATCH_SIZE: LogSize = LogSize { events: 256, bytes: 128 << 10 };
/// Size in bytes at which a batch of document records is applied to the store.
const DOCUMENT_BATCH_BYTES: usize = 1 << 20;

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
            self.flush_scope(scope, *until)?;
            if self.is_worth_pruning(scope) {
                self.prune(scope)?;
            }
        }
        Ok(!parts.is_empty() || !documents.is_empty() || entries > 0)
    }

    /// Writes the metadata record of a scope whose log is flushed up to a position.
    pub(in crate::replica) fn write_scope(&mut self, scope: &Scope, settled: u64) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        batch.put(keys::SCOPE.key(scope), self.catalog.encode_scope(scope, settled)?);
        self.log.store_mut().apply(batch)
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
        for (scope, state) in self.catalog.scopes() {
            let mut batch = WriteBatch::default();
            batch.put(keys::SCOPE.key(scope), self.catalog.encode_scope(scope, state.flushed)?);
            self.log.store_mut().apply(batch)?;
        }
        Ok(())
    }

    fn write_documents(&mut self, documents: &[Document]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for document in documents {
            if let (Some(state), Some(entry)) = (self.catalog.state(document), self.catalog.entry(document)) {
                match encode_document(entry.version, state) {
                    // No well-behaved node writes that much. Without a record, reads rebuild the document from its
                    // events.
                    record if record.len() > VALUE_BYTES_MAX => batch.delete(keys::document(document)),
                    record => batch.put(keys::document(document), record),
                }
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
            batch.put(keys::SCOPE.key(scope), self.catalog.encode_scope(scope, position)?);
            self.log.store_mut().apply(batch)?;
            self.log.settled(scope, position);
        }
    }
}
