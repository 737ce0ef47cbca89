//! The replica gets back what its store lost, or what it was never given.
//!
//! The documents were executed and the vector is right. So reads and writes go on while something is missing. The
//! replica asks peers with [`Replica::asking`], as if it had never held anything from the first missing place of each
//! chain on. [`Replica::merge`] keeps the records for the missing places, in chain order and only if they link. The
//! replica knows the ids on both sides.
//!
//! Missing events can depend on each other, so the replica can put them in order only together. The commit that
//! completes the last stretch of a scope puts them back where the log needs them. It then executes the documents again.
//!
//! What no peer has stays listed. The replica never gives it up by itself, and never hides it.

pub(in crate::replica) mod reorder;

use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::documents::Documents;
use crate::replica::held::catalog::scope::INVALID_SCOPE_RECORD;
use crate::replica::held::missing::Fault;
use crate::replica::integrity::Integrity;
use crate::replica::integrity::repair::reorder::Arrangement;
use crate::store::{StoreError, keys};

/// Counts since the replica was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubCounts {
    /// Scopes that were read back whole.
    pub scopes: u64,
    /// Events that were read back.
    pub events: u64,
    /// Runs that could not be read and were dropped.
    pub runs_dropped: u64,
    /// Documents that were executed again because their record was lost or stale.
    pub documents_mended: u64,
    /// Places of chains that were found missing.
    pub places_missing: u64,
    /// Places of chains that were got back.
    pub places_mended: u64,
}

impl Replica {
    /// What is known to be missing of each scope: lost, or beyond a fork and named by a revocation.
    pub fn faults(&self) -> impl Iterator<Item = (&Scope, &[Fault])> {
        let named = self.documents.named.faults().filter(|(scope, _)| !self.held().missing.has_faults(scope));
        self.held().missing.all_faults().chain(named)
    }

    /// Whether something is known to be missing of a scope.
    pub fn is_faulty(&self, scope: &Scope) -> bool {
        self.held().missing.has_faults(scope) || self.documents.named.is_searched(scope)
    }

    /// Counts of scrubbing and repair since the replica was opened.
    pub fn scrub_counts(&self) -> ScrubCounts {
        ScrubCounts { places_missing: self.held().missing.places_missing(), ..self.integrity.counts }
    }
}

impl Integrity {
    /// The replica puts back into a scope's log what was missing of it, if it got back all of that. Nothing may be
    /// staged.
    pub(in crate::replica) fn mend(
        &mut self,
        documents: &mut Documents,
        scope: &Scope,
    ) -> Result<(), StoreError> {
        documents.settle()?;
        // A scrub may have found more since.
        let Some(faults) = documents.held.missing.take_complete(scope) else { return Ok(()) };
        let Some(state) = documents.held.catalog.scope(scope) else { return Ok(()) };
        let mut arrangement = Arrangement::new(documents.held.fleet, &faults, state);
        // The replica executes them from all their events, even if it stops in between.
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
                "missing events were got back from a peer"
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
