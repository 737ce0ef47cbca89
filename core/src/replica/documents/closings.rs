//! Applies epoch fences to the document layer, and finds the documents that would lose writes to one.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::document::DocumentState;
use crate::event::record::boot_retirement::Closing;
use crate::event::version_vector::Vector;
use crate::ids::Author;
use crate::name::{Document, Scope};
use crate::replica::documents::Documents;
use crate::replica::held::catalog::is_closed_by;
use crate::store::StoreError;

/// A document, with its state, that has uncompacted events from writer epochs that are about to be fenced.
pub(in crate::replica) type Uncovered = (Document, Arc<DocumentState>);

impl Documents {
    /// Returns the documents with uncompacted events from an author's writer epochs before `before_ms`.
    ///
    /// If the author has such an epoch, this loads all site-written documents of the scope.
    pub(in crate::replica) fn uncovered_by(
        &self,
        scope: &Scope,
        author: &Author,
        before_ms: u64,
    ) -> Result<Vec<Uncovered>, StoreError> {
        let Some(state) = self.held.catalog.scope(scope) else { return Ok(vec![]) };
        if !state.vector.iter().any(|(chain, _)| is_closed_by(&chain, author, before_ms)) {
            return Ok(vec![]);
        }
        let mut uncovered = vec![];
        for (document, _) in state.listed(scope).filter(|(document, _)| document.is_site_written()) {
            match self.load(&document) {
                Ok(Some(found)) if found.uncovered_before(author, before_ms).is_some() => {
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
    pub(in crate::replica) fn learn_closing(
        &mut self,
        closing: &Closing,
        bytes: &Arc<[u8]>,
    ) -> Result<(), StoreError> {
        let scope = closing.scope();
        let author = closing.chain().author;
        let before_ms = closing.before_ms();
        let loses = !self.uncovered_by(scope, &author, before_ms)?.is_empty();
        let closed = self.held.catalog.close(closing, bytes);
        if closed.is_empty() {
            return Ok(());
        }
        closed.iter().for_each(|chain| self.held.authority.forget_fork(scope, chain));
        self.held.missing.drop_faults(scope, |chain| is_closed_by(chain, &author, before_ms));
        if self.held.recount_coverage(scope)? || loses {
            self.held.missing.suspect(scope);
            self.rebuild_scope(scope);
        }
        Ok(())
    }

    /// Appends again the epoch fences that a scrub did not find in a scope's log.
    ///
    /// `vector` is the version vector that the scrub checked, and `met` the authors whose fences it found.
    pub(in crate::replica) fn restore_closings(
        &mut self,
        scope: &Scope,
        vector: &Vector,
        met: &BTreeSet<Author>,
    ) {
        let Some(state) = self.held.catalog.scope(scope) else { return };
        let is_lost = |author: &Author| {
            !met.contains(author) && vector.closed_before(author) == state.vector.closed_before(author)
        };
        let lost = state.closings.iter().filter(|(author, _)| is_lost(author));
        let lost: Vec<_> = lost.map(|(_, bytes)| Arc::clone(bytes)).collect();
        if !lost.is_empty() {
            self.held.close_group();
        }
        for bytes in lost {
            tracing::error!(%scope, "an epoch fence is missing from the log; restoring it");
            self.stage(scope, 1, bytes);
        }
    }
}
