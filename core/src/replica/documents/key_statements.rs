//! Processes events that change the validity of other events: enrolments, revocations, forks and checkpoints.
//!
//! The replica asks [`Authority`] for an event's effect whenever it needs it, and caches effects only in document
//! states. A change to a key therefore affects only the documents written by that key or by keys that it enrolled.
//! Those are replayed in the background: see [`super::reexecution`].

use crate::authority::{Authority, Enrolment, KeyClaim, KeyStatement};
use crate::event::{ChainId, Event};
use crate::name::{Document, Scope};
use crate::replica::documents::DocumentLayer;
use crate::store::StoreError;

impl DocumentLayer {
    /// Adds the size of a document's history to its scope's prunable bytes, when a checkpoint of it arrives.
    pub(in crate::replica) fn account_compacted_bytes(
        &mut self,
        document: &Document,
    ) -> Result<(), StoreError> {
        let kept = match self.load(document) {
            Ok(state) => state.map_or(0, |state| state.kept().bytes),
            // The count is only an estimate, which the next pruning corrects.
            Err(StoreError::Damaged { .. }) => 0,
            Err(error) => return Err(error),
        };
        self.storage.catalog.add_compacted_bytes(&document.scope(), kept);
        Ok(())
    }

    /// Records a fork. Marks for replay the scope's documents, and those written by keys that the chain enrolled or
    /// revoked.
    pub(in crate::replica) fn record_fork(
        &mut self,
        scope: &Scope,
        chain: ChainId,
        seq: u64,
        position: u64,
    ) -> Result<(), StoreError> {
        self.storage.authority.note_fork(scope, chain, seq);
        for key in self.storage.catalog.keys_named_in(scope, &chain) {
            self.projection.outdate_written_by(&self.storage.authority, key, position);
            self.pinned.schedule_checks(&self.storage, true, |_, chain| chain.author == key);
        }
        self.pinned.schedule_checks(&self.storage, true, |of, parted| of == scope && *parted == chain);
        self.projection.outdate_scope(scope, position);
        if self.storage.recompute_compaction(scope)? {
            self.storage.missing.suspect(scope);
        }
        Ok(())
    }

    /// Records the enrolments, revocations and compaction that the event at `position` declares, whether or not it
    /// takes effect.
    pub(in crate::replica) fn record_declarations(
        &mut self,
        event: &Event,
        position: u64,
    ) -> Result<(), StoreError> {
        self.record_key_statements(event, position)?;
        if self.storage.record_checkpoint(event) {
            self.account_compacted_bytes(&event.header().document)?;
        }
        Ok(())
    }

    /// Records the enrolments and revocations that an event makes, and marks the affected documents for replay.
    pub(in crate::replica) fn record_key_statements(
        &mut self,
        event: &Event,
        position: u64,
    ) -> Result<(), StoreError> {
        let scope = event.header().document.scope();
        let said = self.storage.authority.statements(event);
        said.into_iter().try_for_each(|statement| self.record_key_statement(&scope, statement, position))
    }

    fn record_key_statement(
        &mut self,
        scope: &Scope,
        statement: KeyStatement,
        position: u64,
    ) -> Result<(), StoreError> {
        let key = statement.key;
        // The key's roles: all that it ever had, and those currently in force.
        let roles = |authority: &Authority| -> (Vec<Enrolment>, Vec<Enrolment>) {
            (authority.enrolments(&key).cloned().collect(), authority.counted(&key).cloned().collect())
        };
        let before = roles(&self.storage.authority);
        if !self.storage.authority.add(&statement) {
            return Ok(());
        }
        if matches!(statement.claim, KeyClaim::Revoked(_)) {
            self.pinned.schedule_checks(&self.storage, true, |_, chain| chain.author == key);
        }
        let is_changed = match &statement.claim {
            // Events of an unknown key are rejected, so the replica can store events of this key only from before it
            // lost its enrolment.
            KeyClaim::Enrolled(_) => {
                let may_have_written = !before.0.is_empty() || self.projection.was_unknown(&key);
                may_have_written && roles(&self.storage.authority) != before
            }
            // One part of a multi-part revocation changes nothing by itself.
            KeyClaim::Revoked(_) => self.storage.authority.is_revoked(&key),
        };
        let is_hub = matches!(statement.claim, KeyClaim::Enrolled(Enrolment::Hub { .. }));
        self.storage.catalog.add_statement(scope, statement);
        if is_changed {
            if is_hub {
                // The key was known only as a site's node, so the enrolments that it issued take effect only now.
                let said = self.storage.member_events_by(&key)?;
                said.iter().try_for_each(|event| self.record_key_statements(event, position))?;
            }
            self.projection.outdate_written_by(&self.storage.authority, key, position);
        }
        Ok(())
    }
}
