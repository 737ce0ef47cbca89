//! Peers tell the replica of gaps, and it takes those that a record proves.

use crate::document::checkpoint::Checkpoint;
use crate::event::record::Record;
use crate::event::record::fork::Fork;
use crate::event::record::gap::Gap;
use crate::event::record::group::Group;
use crate::event::version_vector::Head;
use crate::name::ScopeKind;
use crate::replica::documents::Documents;
use crate::replica::merge::{Admission, MergeError, Merged, ProtocolViolation, Want};

impl Admission {
    /// A peer told of a gap.
    ///
    /// The replica remembers it only in the scope of a site, and of an author who could write there. Checkpoints cover
    /// nothing else, and a peer could make up any number of scopes.
    pub(super) fn merge_gap(
        &mut self,
        documents: &mut Documents,
        gap: Gap,
        merged: &mut Merged,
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
        if documents.held.authority.could_write_in(&author, &scope) {
            self.meet_gap(documents, gap)
        } else {
            merged.wanted.push(Want::Enrolment { scope, author })
        }
        Ok(())
    }

    /// Skips a chain of entries to the horizon of its trim, because a peer has dropped events of it.
    ///
    /// The signed statement names the last event, so nothing that the gap itself says has to be trusted.
    fn merge_trimmed_gap(&mut self, documents: &mut Documents, gap: &Gap, merged: &mut Merged) {
        let (scope, chain) = (gap.scope.clone(), gap.chain);
        let held = &documents.held;
        let Some(last) = held.trims.horizon(&scope).head(&chain).filter(|last| gap.last.seq <= last.seq)
        else {
            // The authority's statement is in the fleet's scope, as an enrolment would be.
            return merged.wanted.push(Want::Enrolment { scope, author: held.fleet.into() });
        };
        let head = held.catalog.head(&scope, &chain);
        let (first_seq, previous) = (head.map_or(0, |head| head.seq) + 1, head.map(|head| head.id));
        self.take_gap(documents, &Gap { chain, scope, first_seq, previous, last });
    }

    /// The replica takes a gap that an earlier checkpoint proves. Another gap waits for the record that proves it.
    pub(super) fn meet_gap(&mut self, documents: &mut Documents, gap: Gap) {
        if let Some(gap) = documents.held.catalog.tell_gap(gap) {
            self.take_gap(documents, &gap);
        }
    }

    /// The replica takes a gap into its log, in place of the events that it stands for.
    pub(in crate::replica) fn take_gap(&mut self, documents: &mut Documents, gap: &Gap) {
        let places = gap.last.seq - gap.first_seq + 1;
        let entry = documents.stage(&gap.scope, places, Record::Gap(gap.clone()).encode().into());
        documents.held.trims.note_gap(&gap.scope, entry.last);
        documents.held.catalog.advance(&gap.scope, gap.chain, gap.last);
        self.aside.waiting.meet_place(&gap.scope, gap.chain, gap.last.seq);
    }

    /// The replica takes the gaps that the checkpoints of a group prove, before it takes the group.
    ///
    /// So this log, too, tells of the gaps before the checkpoints.
    pub(super) fn take_covered_gaps(&mut self, documents: &mut Documents, group: &Group, held: u64) {
        let checkpoints = group.events().filter(|event| event.header().author_seq > held);
        for (chain, seq) in checkpoints
            .filter_map(|event| Checkpoint::in_event(event))
            .flat_map(|checkpoint| checkpoint.covered().to_vec())
        {
            let covered = |gap: &Gap| gap.last.seq <= seq;
            if let Some(gap) = documents.held.catalog.take_gap(group.scope(), &chain, covered) {
                self.take_gap(documents, &gap);
            }
        }
    }

    /// The replica takes the gap that leads up to a fork, if peers told of one. Returns the chain's head then.
    pub(super) fn take_gap_before(
        &mut self,
        documents: &mut Documents,
        fork: &Fork,
        head: Option<Head>,
    ) -> Option<Head> {
        let leads = |gap: &Gap| gap.last.seq + 1 >= fork.place();
        if let Some(gap) = documents.held.catalog.take_gap(fork.scope(), &fork.chain(), leads) {
            self.take_gap(documents, &gap);
            return Some(gap.last);
        }
        head
    }
}
