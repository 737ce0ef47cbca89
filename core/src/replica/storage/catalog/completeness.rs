//! What the catalog knows about missing history: checkpoints, epoch fences and earlier eras of a site.

use super::ScopeCatalog;
use crate::authority::site_tombstone;
use crate::document::HistoryCompleteness;
use crate::event::version_vector::VersionVector;
use crate::name::{Document, Scope};

impl ScopeCatalog {
    /// Returns whether a document's events may depend on pruned events, because of a checkpoint or an epoch fence.
    pub(in crate::replica) fn is_checkpointed(&self, document: &Document) -> bool {
        if self.history_completeness(document) == HistoryCompleteness::Closed {
            return true;
        }
        self.scope(&document.scope()).is_some_and(|state| state.compacted.contains_key(document))
    }

    /// Returns whether the replica stores any event of a site other than its tombstone.
    pub(in crate::replica) fn has_site_events(&self, scope: &Scope) -> bool {
        let events = self.scope(scope).map_or(0, |state| state.vector.events());
        events > u64::from(self.era(scope) > 0)
    }

    /// Returns the current era of a site's scope: how often a site of that name has been decommissioned.
    pub(in crate::replica) fn era(&self, scope: &Scope) -> u16 {
        self.scope(scope).map_or(0, |state| site_tombstone::era(scope, &state.vector))
    }

    /// Returns a peer's version vector of a scope, or an empty one if it belongs to an earlier era.
    pub(in crate::replica) fn ignore_earlier_era(
        &self,
        scope: &Scope,
        vector: VersionVector,
    ) -> VersionVector {
        let current_era = self.era(scope);
        if current_era > 0 && site_tombstone::era(scope, &vector) < current_era {
            VersionVector::default()
        } else {
            vector
        }
    }

    /// Returns whether a document's history is complete, or may lack events of fenced writer epochs.
    ///
    /// A pending fence counts too: it may be waiting for events that depend on the fenced epochs, which the sending
    /// peers have already dropped.
    pub(in crate::replica) fn history_completeness(&self, document: &Document) -> HistoryCompleteness {
        let scope = document.scope();
        let is_pending = || self.pending_fences.has_any_of(&scope);
        let is_applied = || self.scope(&scope).is_some_and(|state| !state.fences.is_empty());
        if document.is_site_written() && (is_applied() || is_pending()) {
            HistoryCompleteness::Closed
        } else {
            HistoryCompleteness::Whole
        }
    }
}
