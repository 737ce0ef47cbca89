//! Merges gaps from peers, accepting those that another record proves.

use crate::document::checkpoint::Checkpoint;
use crate::event::record::LogRecord;
use crate::event::record::fork::Fork;
use crate::event::record::gap::Gap;
use crate::event::record::group::EventGroup;
use crate::event::version_vector::ChainHead;
use crate::name::ScopeKind;
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::{
    MergeError, MergeState, MissingPrerequisite, ProtocolViolation, ReplicaMergeOutcome,
};

impl MergeState {
    /// Handles a gap received from a peer.
    ///
    /// It is buffered only in a site's scope and for an author that could write there, because checkpoints compact
    /// nothing else, and a peer could otherwise invent any number of scopes.
    pub(super) fn merge_gap(
        &mut self,
        documents: &mut DocumentLayer,
        gap: Gap,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), MergeError> {
        let scope = gap.scope.clone();
        let author = gap.chain.author;
        if scope.is_entries() {
            self.merge_trimmed_gap(documents, &gap, merged);
            return Ok(());
        }
        if !matches!(scope.kind(), ScopeKind::Site { .. }) {
            return Err(ProtocolViolation::Gap(scope).into());
        }
        if documents.storage.authority.could_write_in(&author, &scope) {
            self.receive_gap(documents, gap)
        } else {
            merged.wanted.push(MissingPrerequisite::Enrolment { scope, author })
        }
        Ok(())
    }

    /// Advances a chain of entries to its trim horizon, because a peer has dropped events of it.
    ///
    /// The signed trim statement identifies the last event, so nothing in the gap itself has to be trusted.
    fn merge_trimmed_gap(
        &mut self,
        documents: &mut DocumentLayer,
        gap: &Gap,
        merged: &mut ReplicaMergeOutcome,
    ) {
        let (scope, chain) = (gap.scope.clone(), gap.chain);
        let held = &documents.storage;
        let Some(last) = held.trims.horizon(&scope).head(&chain).filter(|last| gap.last.seq <= last.seq)
        else {
            // The trim statement is in the fleet scope, so request it like an enrolment.
            return merged.wanted.push(MissingPrerequisite::Enrolment { scope, author: held.fleet.into() });
        };
        let head = held.catalog.head(&scope, &chain);
        let (first_seq, previous) = (head.map_or(0, |head| head.seq) + 1, head.map(|head| head.id));
        self.accept_gap(documents, &Gap { chain, scope, first_seq, previous, last });
    }

    /// Accepts a gap if a known checkpoint proves it, and otherwise buffers it until a record does.
    pub(super) fn receive_gap(&mut self, documents: &mut DocumentLayer, gap: Gap) {
        if let Some(gap) = documents.storage.catalog.receive_gap(gap) {
            self.accept_gap(documents, &gap);
        }
    }

    /// Appends a gap to the log in place of its pruned events, and advances the chain's head.
    pub(in crate::replica) fn accept_gap(&mut self, documents: &mut DocumentLayer, gap: &Gap) {
        let places = gap.last.seq - gap.first_seq + 1;
        let entry = documents.stage(&gap.scope, places, LogRecord::Gap(gap.clone()).encode().into());
        documents.storage.trims.note_gap(&gap.scope, entry.last);
        documents.storage.catalog.advance(&gap.scope, gap.chain, gap.last);
        self.quarantine.waiting.on_chain_advanced(&gap.scope, gap.chain, gap.last.seq);
    }

    /// Accepts the buffered gaps that a group's checkpoints prove, before the group itself.
    ///
    /// The gaps thus precede the checkpoints in this log too.
    pub(super) fn accept_compacted_gaps(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        stored_seq: u64,
    ) {
        let checkpoints = group.events().filter(|event| event.header().author_seq > stored_seq);
        for (chain, seq) in checkpoints
            .filter_map(|event| Checkpoint::in_event(event))
            .flat_map(|checkpoint| checkpoint.covered().to_vec())
        {
            let covered = |gap: &Gap| gap.last.seq <= seq;
            if let Some(gap) = documents.storage.catalog.take_gap(group.scope(), &chain, covered) {
                self.accept_gap(documents, &gap);
            }
        }
    }

    /// Accepts the buffered gap that leads up to a fork, if there is one. Returns the chain's resulting head.
    pub(super) fn accept_gap_before(
        &mut self,
        documents: &mut DocumentLayer,
        fork: &Fork,
        head: Option<ChainHead>,
    ) -> Option<ChainHead> {
        let leads = |gap: &Gap| gap.last.seq + 1 >= fork.place();
        if let Some(gap) = documents.storage.catalog.take_gap(fork.scope(), &fork.chain(), leads) {
            self.accept_gap(documents, &gap);
            return Some(gap.last);
        }
        head
    }
}
