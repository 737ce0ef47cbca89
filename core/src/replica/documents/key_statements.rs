//! Processes events that change the validity of other events: enrolments, revocations, forks and checkpoints.
//!
//! The replica asks [`Authority`] for an event's effect whenever it needs it, and caches effects only in document
//! states. A change to a key therefore affects only the documents written by that key or by keys that it enrolled.
//! Those are replayed in the background: see [`super::reexecution`].

use crate::authority::{Authority, Claim, Enrolment, Statement};
use crate::event::{ChainId, Event};
use crate::name::{Document, Scope};
use crate::replica::documents::Documents;
use crate::store::StoreError;

impl Documents {
    /// Adds the size of a document's history to its scope's prunable bytes, when a checkpoint of it arrives.
    pub(in crate::replica) fn weigh_covered(&mut self, document: &Document) -> Result<(), StoreError> {
        let kept = match self.load(document) {
            Ok(state) => state.map_or(0, |state| state.kept().bytes),
            // The count is only an estimate, which the next pruning corrects.
            Err(StoreError::Damaged { .. }) => 0,
            Err(error) => return Err(error),
        };
        self.held.catalog.weigh_covered(&document.scope(), kept);
        Ok(())
    }

    /// Records a fork. Marks for replay the scope's documents, and those written by keys that the chain enrolled or
    /// revoked.
    pub(in crate::replica) fn learn_fork(
        &mut self,
        scope: &Scope,
        chain: ChainId,
        place: u64,
        position: u64,
    ) -> Result<(), StoreError> {
        self.held.authority.note_fork(scope, chain, place);
        for key in self.held.catalog.keys_named_in(scope, &chain) {
            self.projection.outdate_written_by(&self.held.authority, key, position);
            self.named.look_at_forks(&self.held, true, |_, chain| chain.author == key);
        }
        self.named.look_at_forks(&self.held, true, |of, parted| of == scope && *parted == chain);
        self.projection.outdate_scope(scope, position);
        if self.held.recount_coverage(scope)? {
            self.held.missing.suspect(scope);
        }
        Ok(())
    }

    /// Records the enrolments, revocations and compaction that the event at `position` declares, whether or not it
    /// takes effect.
    pub(in crate::replica) fn learn(&mut self, event: &Event, position: u64) -> Result<(), StoreError> {
        self.learn_of_keys(event, position)?;
        if self.held.learn_coverage(event) {
            self.weigh_covered(&event.header().document)?;
        }
        Ok(())
    }

    /// Records the enrolments and revocations that an event makes, and marks the affected documents for replay.
    pub(in crate::replica) fn learn_of_keys(
        &mut self,
        event: &Event,
        position: u64,
    ) -> Result<(), StoreError> {
        let scope = event.header().document.scope();
        let said = self.held.authority.statements(event);
        said.into_iter().try_for_each(|statement| self.learn_statement(&scope, statement, position))
    }

    fn learn_statement(
        &mut self,
        scope: &Scope,
        statement: Statement,
        position: u64,
    ) -> Result<(), StoreError> {
        let key = statement.key;
        // The key's roles: all that it ever had, and those currently in force.
        let standing = |authority: &Authority| -> (Vec<Enrolment>, Vec<Enrolment>) {
            (authority.enrolments(&key).cloned().collect(), authority.counted(&key).cloned().collect())
        };
        let before = standing(&self.held.authority);
        if !self.held.authority.add(&statement) {
            return Ok(());
        }
        if matches!(statement.claim, Claim::Revoked(_)) {
            self.named.look_at_forks(&self.held, true, |_, chain| chain.author == key);
        }
        let is_changed = match &statement.claim {
            // Events of an unknown key are rejected, so the replica can store events of this key only from before it
            // lost its enrolment.
            Claim::Enrolled(_) => {
                let may_have_written = !before.0.is_empty() || self.projection.was_unknown(&key);
                may_have_written && standing(&self.held.authority) != before
            }
            // One part of a multi-part revocation changes nothing by itself.
            Claim::Revoked(_) => self.held.authority.is_revoked(&key),
        };
        let is_hub = matches!(statement.claim, Claim::Enrolled(Enrolment::Hub { .. }));
        self.held.catalog.add_statement(scope, statement);
        if is_changed {
            if is_hub {
                // The key was known only as a site's node, so the enrolments that it issued take effect only now.
                let said = self.held.members_named_by(&key)?;
                said.iter().try_for_each(|event| self.learn_of_keys(event, position))?;
            }
            self.projection.outdate_written_by(&self.held.authority, key, position);
        }
        Ok(())
    }
}
