//! Repairs a log from peers, restoring events that the store lost or never received.
//!
//! The documents and the version vector already reflect the missing events, so reads and writes continue meanwhile. The
//! replica sends peers the vector from [`Replica::asking`], in which each chain ends before its first missing event.
//! [`Replica::merge`] buffers the records for the missing ranges, in chain order and only if they link to the known ids
//! on both sides.
//!
//! Missing events can depend on each other, so they can only be ordered together. The commit that completes a scope's
//! last range inserts them all into the log in causal order, and then rebuilds their documents.
//!
//! Events that no peer has stay listed as missing. The replica never abandons or hides them by itself.

pub(in crate::replica) mod reorder;

use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::documents::DocumentLayer;
use crate::replica::integrity::IntegrityState;
use crate::replica::integrity::repair::reorder::RecoveredRecordMerger;
use crate::replica::storage::catalog::scope::INVALID_SCOPE_RECORD;
use crate::replica::storage::missing::MissingRange;
use crate::store::{StoreError, keys};

/// Scrub and repair statistics since the replica was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubCounts {
    /// Number of completed scope scrubs.
    pub scopes: u64,
    /// Number of events read back.
    pub events: u64,
    /// Number of unreadable segments that were deleted.
    pub runs_dropped: u64,
    /// Number of documents that were rebuilt because their record was lost or stale.
    pub documents_mended: u64,
    /// Number of events found missing.
    pub places_missing: u64,
    /// Number of missing events restored from peers.
    pub places_mended: u64,
}

impl Replica {
    /// Iterates over each scope's missing ranges: lost events, or events after a fork that a revocation pins.
    pub fn faults(&self) -> impl Iterator<Item = (&Scope, &[MissingRange])> {
        let named =
            self.documents.pinned.faults().filter(|(scope, _)| !self.storage().missing.has_missing(scope));
        self.storage().missing.all_ranges().chain(named)
    }

    /// Returns whether any events of a scope are known to be missing.
    pub fn is_faulty(&self, scope: &Scope) -> bool {
        self.storage().missing.has_missing(scope) || self.documents.pinned.is_searched(scope)
    }

    /// Returns the scrub and repair statistics since the replica was opened.
    pub fn scrub_counts(&self) -> ScrubCounts {
        ScrubCounts { places_missing: self.storage().missing.events_missing(), ..self.integrity.counts }
    }
}

impl IntegrityState {
    /// Inserts a scope's recovered events into its log, if all missing ones have been recovered. Nothing may be staged.
    pub(in crate::replica) fn repair(
        &mut self,
        documents: &mut DocumentLayer,
        scope: &Scope,
    ) -> Result<(), StoreError> {
        documents.flush_to_segments()?;
        // A scrub may have found more missing events in the meantime.
        let Some(faults) = documents.storage.missing.take_complete(scope) else { return Ok(()) };
        let Some(state) = documents.storage.catalog.scope(scope) else { return Ok(()) };
        let mut arrangement = RecoveredRecordMerger::new(documents.storage.fleet, &faults, state);
        // Make sure that their documents are rebuilt even if the node crashes during the rewrite.
        let returned = faults.iter().flat_map(MissingRange::events).map(|event| &event.header().document);
        documents.storage.catalog.outdate(returned, documents.storage.log.assigned() + 1);
        // All positions change, and the records of entries refer to them.
        let record = |settled| match scope.is_entries() {
            true => Ok(INVALID_SCOPE_RECORD.to_vec()),
            false => documents.storage.catalog.encode_scope(scope, settled),
        };
        let key = keys::SCOPE.key(scope);
        let settled = documents.storage.log.rewrite_from(
            scope,
            0,
            &mut |entry| arrangement.arrange(entry),
            (&key, &record),
        )?;
        documents.storage.catalog.note_repaired(scope, settled);
        documents.storage.index_log(scope)?;
        if scope.is_entries() {
            documents.storage.clear_entries(scope)?;
            documents.rebuild_entry_scope(scope)?;
        }
        for fault in faults {
            self.counts.places_mended += fault.places();
            tracing::warn!(
                %scope, author = %fault.chain.author, boot = %fault.chain.boot, from = fault.from_seq, to = fault.to_seq,
                "missing events were restored from a peer"
            );
            for event in fault.events().filter(|_| !scope.is_entries()) {
                documents.record_declarations(event, settled)?;
                documents.rebuild(&event.header().document, settled);
            }
        }
        documents.rebuild_documents()?;
        documents.storage.missing.suspect(scope);
        documents.feed.stage_scope(scope);
        Ok(())
    }
}
