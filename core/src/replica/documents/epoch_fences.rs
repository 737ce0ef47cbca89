//! Applies epoch fences to the document layer, and finds the documents that would lose writes to one.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::document::DocumentState;
use crate::event::record::boot_retirement::EpochFence;
use crate::event::version_vector::VersionVector;
use crate::ids::Author;
use crate::name::{Document, Scope};
use crate::replica::documents::DocumentLayer;
use crate::replica::storage::catalog::is_fenced_by;
use crate::store::StoreError;

/// A document, with its state, that has uncompacted events from writer epochs that are about to be fenced.
pub(in crate::replica) type UncompactedDocument = (Document, Arc<DocumentState>);

impl DocumentLayer {
    /// Returns the documents with uncompacted events from an author's writer epochs before `before_ms`.
    ///
    /// If the author has such an epoch, this loads all site-written documents of the scope.
    pub(in crate::replica) fn uncompacted_documents(
        &self,
        scope: &Scope,
        author: &Author,
        before_ms: u64,
    ) -> Result<Vec<UncompactedDocument>, StoreError> {
        let Some(state) = self.storage.catalog.scope(scope) else { return Ok(vec![]) };
        if !state.vector.iter().any(|(chain, _)| is_fenced_by(&chain, author, before_ms)) {
            return Ok(vec![]);
        }
        let mut uncovered = vec![];
        for (document, _) in state.listed().filter(|(document, _)| document.is_site_written()) {
            match self.load(&document) {
                Ok(Some(found)) if found.oldest_uncompacted_epoch(author, before_ms).is_some() => {
                    uncovered.push((document, found));
                }
                // A damaged document is rebuilt later from the events that remain.
                Ok(_) | Err(StoreError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(uncovered)
    }

    /// Applies an epoch fence: drops the fenced chains, and rebuilds the scope's documents if any are affected.
    pub(in crate::replica) fn apply_epoch_fence(
        &mut self,
        closing: &EpochFence,
        bytes: &Arc<[u8]>,
    ) -> Result<(), StoreError> {
        let scope = closing.scope();
        let author = closing.chain().author;
        let before_ms = closing.before_ms();
        let loses = !self.uncompacted_documents(scope, &author, before_ms)?.is_empty();
        let closed = self.storage.catalog.apply_fence(closing, bytes);
        if closed.is_empty() {
            return Ok(());
        }
        closed.iter().for_each(|chain| self.storage.authority.forget_fork(scope, chain));
        self.storage.missing.drop_ranges(scope, |chain| is_fenced_by(chain, &author, before_ms));
        if self.storage.recompute_compaction(scope)? || loses {
            self.storage.missing.suspect(scope);
            self.rebuild_scope(scope);
        }
        Ok(())
    }

    /// Appends again the epoch fences that a scrub did not find in a scope's log.
    ///
    /// `vector` is the version vector that the scrub checked, and `met` the authors whose fences it found.
    pub(in crate::replica) fn restore_epoch_fences(
        &mut self,
        scope: &Scope,
        vector: &VersionVector,
        met: &BTreeSet<Author>,
    ) {
        let Some(state) = self.storage.catalog.scope(scope) else { return };
        let is_lost = |author: &Author| {
            !met.contains(author) && vector.closed_before(author) == state.vector.closed_before(author)
        };
        let lost = state.fences.iter().filter(|(author, _)| is_lost(author));
        let lost: Vec<_> = lost.map(|(_, bytes)| Arc::clone(bytes)).collect();
        if !lost.is_empty() {
            self.storage.close_group();
        }
        for bytes in lost {
            tracing::error!(%scope, "an epoch fence is missing from the log; restoring it");
            self.stage(scope, 1, bytes);
        }
    }
}
