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
use crate::replica::documents::Documents;
use crate::replica::held::catalog::scope::INVALID_SCOPE_RECORD;
use crate::replica::held::missing::Fault;
use crate::replica::integrity::Integrity;
use crate::replica::integrity::repair::reorder::Arrangement;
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
    pub fn faults(&self) -> impl Iterator<Item = (&Scope, &[Fault])> {
        let named = self.documents.named.faults().filter(|(scope, _)| !self.held().missing.has_faults(scope));
        self.held().missing.all_faults().chain(named)
    }

    /// Returns whether any events of a scope are known to be missing.
    pub fn is_faulty(&self, scope: &Scope) -> bool {
        self.held().missing.has_faults(scope) || self.documents.named.is_searched(scope)
    }

    /// Returns the scrub and repair statistics since the replica was opened.
    pub fn scrub_counts(&self) -> ScrubCounts {
        ScrubCounts { places_missing: self.held().missing.places_missing(), ..self.integrity.counts }
    }
}

impl Integrity {
    /// Inserts a scope's recovered events into its log, if all missing ones have been recovered. Nothing may be staged.
    pub(in crate::replica) fn mend(
        &mut self,
        documents: &mut Documents,
        scope: &Scope,
    ) -> Result<(), StoreError> {
        documents.settle()?;
        // A scrub may have found more missing events in the meantime.
        let Some(faults) = documents.held.missing.take_complete(scope) else { return Ok(()) };
        let Some(state) = documents.held.catalog.scope(scope) else { return Ok(()) };
        let mut arrangement = Arrangement::new(documents.held.fleet, &faults, state);
        // Make sure that their documents are rebuilt even if the node crashes during the rewrite.
        let returned = faults.iter().flat_map(Fault::events).map(|event| &event.header().document);
        documents.held.catalog.outdate(returned, documents.held.log.assigned() + 1);
        // All positions change, and the records of entries refer to them.
        let record = |settled| match scope.is_entries() {
            true => Ok(INVALID_SCOPE_RECORD.to_vec()),
            false => documents.held.catalog.encode_scope(scope, settled),
        };
        let key = keys::SCOPE.key(scope);
        let settled = documents.held.log.write_anew(
            scope,
            0,
            &mut |entry| arrangement.place(entry),
            (&key, &record),
        )?;
        documents.held.catalog.note_mended(scope, settled);
        if scope.is_entries() {
            documents.held.clear_entries(scope)?;
            documents.relearn_entries(scope)?;
        }
        for fault in faults {
            self.counts.places_mended += fault.places();
            tracing::warn!(
                %scope, author = %fault.chain.author, boot = %fault.chain.boot, from = fault.from_seq, to = fault.to_seq,
                "missing events were restored from a peer"
            );
            for event in fault.events().filter(|_| !scope.is_entries()) {
                documents.learn(event, settled)?;
                documents.rebuild(&event.header().document, settled);
            }
        }
        documents.rebuild_documents()?;
        documents.held.missing.suspect(scope);
        documents.feed.stage_scope(scope);
        Ok(())
    }
}
