//! The replica settles its log: it moves what it committed from the tail to where it stays.
//!
//! It settles a part of the tail at a time: the scopes of its oldest entries, each with all that the tail holds of it.
//! So it writes a scope's run and record once for many events. It first writes the records of the documents that
//! changed. Then it writes the runs and the record of each scope, in one batch or several.
//!
//! A crash in between is harmless. A document's record says which position it has executed, and a scope's record says
//! from where the tail still counts. Nothing here needs a flush, as the store keeps batches in order.

use std::collections::BTreeSet;

use crate::log::Size;
use crate::name::{Document, Scope};
use crate::replica::held::Held;
use crate::replica::held::catalog::scope::encode_document;
use crate::store::{BATCH_KEYS_MAX, Batch, StoreError, VALUE_BYTES_MAX, keys};

/// The replica settles this much at a time, some milliseconds' work. The last scope may make it twice that.
pub(in crate::replica) const SETTLE_SIZE: Size = Size { events: 256, bytes: 128 << 10 };
/// A batch of documents' records is applied when it has grown to this many bytes.
const DOCUMENT_BATCH_BYTES: usize = 1 << 20;

impl Held {
    /// The replica has staged something that its next commit makes durable.
    pub(in crate::replica) fn has_staged(&self) -> bool {
        self.signer.has_open_group() || !self.log.staged().is_empty()
    }

    /// The replica settles the scopes of the oldest entries of the tail. False if it had nothing to write.
    ///
    /// An event changes only documents of its own scope, except enrolments and revocations. The replica writes the
    /// documents that these changed before it settles anything. Once the event has left the tail, no record tells of
    /// them.
    pub(in crate::replica) fn settle_oldest(&mut self, size: Size) -> Result<bool, StoreError> {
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
            let settled = state.settled;
            self.write_scope(scope, settled)?;
        }
        for (scope, until) in &parts {
            self.settle_scope(scope, *until)?;
            if self.is_worth_dropping(scope) {
                self.drop_covered(scope)?;
            }
        }
        Ok(!parts.is_empty() || !documents.is_empty() || entries > 0)
    }

    /// The replica writes the record of a scope whose log is settled up to a position.
    pub(in crate::replica) fn write_scope(&mut self, scope: &Scope, settled: u64) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        batch.put(keys::SCOPE.key(scope), self.catalog.encode_scope(scope, settled)?);
        self.log.store_mut().apply(batch)
    }

    /// The replica drops the covered events that a scope's log holds.
    pub(in crate::replica) fn compact_scope(&mut self, scope: &Scope) -> Result<(), StoreError> {
        if self.catalog.scope(scope).is_none_or(|state| state.covered.is_empty()) {
            return Ok(());
        }
        self.drop_covered(scope)
    }

    /// The replica writes the records of all scopes.
    pub(in crate::replica) fn write_scopes(&mut self) -> Result<(), StoreError> {
        for (scope, state) in self.catalog.scopes() {
            let mut batch = Batch::default();
            batch.put(keys::SCOPE.key(scope), self.catalog.encode_scope(scope, state.settled)?);
            self.log.store_mut().apply(batch)?;
        }
        Ok(())
    }

    fn write_documents(&mut self, documents: &[Document]) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        for document in documents {
            if let (Some(state), Some(entry)) = (self.catalog.state(document), self.catalog.entry(document)) {
                match encode_document(entry.version, state) {
                    // No honest node writes that much. The replica executes the events when it reads the
                    // document.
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

    fn settle_scope(&mut self, scope: &Scope, until: u64) -> Result<(), StoreError> {
        loop {
            let mut batch = Batch::default();
            let Some((position, bytes)) = self.log.settle(scope, until, &mut batch)? else { return Ok(()) };
            if self.catalog.scope(scope).is_none() {
                return Ok(());
            }
            self.catalog.note_settled(scope, position, bytes);
            // The record may know more than is settled by then. The replica replays what follows over it.
            batch.put(keys::SCOPE.key(scope), self.catalog.encode_scope(scope, position)?);
            self.log.store_mut().apply(batch)?;
            self.log.settled(scope, position);
        }
    }
}
