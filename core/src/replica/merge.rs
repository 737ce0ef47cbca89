//! Merges events from peers and bundles into the replica.
//!
//! Every event passes the same checks, whatever its source. It must be well-formed and of this fleet, signed by a key
//! that was at some time allowed to write it, and next in its chain, and its dependencies must be present. Missing
//! prerequisites are requested from the sender, and invalid events are rejected with a reason. Such events are not
//! queued: the sender sends them again.

pub(super) mod admission;
mod closings;
pub(super) mod context;
pub(super) mod decommissions;
pub(super) mod forks;
mod gaps;
pub(super) mod quarantine;
mod strays;

use crate::event::ChainId;
use crate::event::codec::DecodeError;
use crate::event::pack::Unpacked;
use crate::event::record::Record;
use crate::event::record::gap::Gap;
use crate::event::record::group::{CheckedSignatures, Group};
use crate::event::version_vector::Head;
use crate::ids::{Author, EventId};
use crate::log::Entry;
use crate::name::{Document, Scope};
use crate::replica::Replica;
use crate::replica::documents::Documents;
use crate::replica::merge::context::{Check, Known};
use crate::replica::merge::forks::{ForkFound, Suspects};
use crate::replica::merge::quarantine::Aside;
use crate::replica::merge::strays::Strays;
use crate::store::StoreError;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The merge state that outlives one call, because it waits for peers to send more.
///
/// It holds the chains suspected of forking, events after forks that others may depend on, and the quarantined records.
#[derive(Debug, Default)]
pub(super) struct Admission {
    suspects: Suspects,
    strays: Strays,
    aside: Aside,
    /// Scopes of sites that were decommissioned and dropped since the last commit.
    decommissioned: BTreeSet<Scope>,
    /// Signatures that other replicas in this process have already verified.
    checked: Option<CheckedSignatures>,
}

/// The result of a merge. Accepted events are staged, and durable after [`Replica::commit`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Merged {
    /// Number of events that were newly added to the replica.
    pub accepted: u64,
    /// Number of events that the replica already stored.
    pub duplicates: u64,
    /// Number of accepted events that are invalidated and have no effect.
    pub void: u64,
    /// Prerequisites that the sender must send before the skipped events can be accepted.
    pub wanted: Vec<Want>,
    /// Events that were rejected through a fault of their author, not of the sender.
    pub refused: Vec<Refusal>,
    /// Number of records that were discarded because they belong to a decommissioned site.
    pub past: u64,
    /// Forks that were detected. Their proofs count among the accepted records.
    pub forks: Vec<ForkFound>,
}

/// A missing prerequisite that must arrive before an event can be accepted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// A range of events of a chain.
    Chain {
        /// The scope of the chain.
        scope: Scope,
        /// The chain whose events are missing.
        chain: ChainId,
        /// Sequence number of the first missing event.
        from_seq: u64,
        /// Sequence number of the last missing event.
        to_seq: u64,
    },
    /// An event that a received event depends on.
    Event {
        /// The scope of the dependency.
        scope: Scope,
        /// The id of the dependency.
        id: EventId,
    },
    /// The enrolment of an author.
    Enrolment {
        /// The scope of the author's event.
        scope: Scope,
        /// The author whose enrolment is missing.
        author: Author,
    },
}

/// An event that was rejected because its author should not have written it, with the reason. It is not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The scope of the event.
    pub scope: Scope,
    /// Author and writer epoch of the event.
    pub chain: ChainId,
    /// Sequence number of the event in its chain.
    pub seq: u64,
    /// The id of the event.
    pub id: EventId,
    /// The event's document, unless the received copy of the group omits the event.
    pub document: Option<Document>,
    /// Why the event was rejected.
    pub reason: RefusalReason,
}

/// Why a received event was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusalReason {
    /// As far as this replica knows, the author was never enrolled with permission to write the document.
    #[error("its author was never enrolled with permission to write it")]
    NotAllowed,
    /// Another event has the same author, writer epoch and sequence number, but the events needed to prove the fork are
    /// gone.
    #[error(
        "it conflicts with another event of its author, and the events that would prove the fork are gone"
    )]
    Fork,
    /// The event does not link to the previous event of its chain.
    #[error("it does not name the previous event of its chain as its predecessor")]
    Unlinked,
    /// The event's Lamport time is not one more than the greatest among its dependencies.
    #[error("its Lamport time is inconsistent with the events that it depends on")]
    Lamport,
    /// The event's incarnation exceeds its Lamport time, although each incarnation takes at least one event.
    #[error("its incarnation is later than its Lamport time allows")]
    Incarnation,
}

/// A protocol violation by the sender. Its session ends, and nothing of the offending record is accepted.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolViolation {
    /// The bytes are not a valid record.
    #[error("a record is malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// The signature is not the author's.
    #[error(transparent)]
    Signature(#[from] crate::event::record::BadSignature),
    /// The sender claims that events were pruned in a scope that never has checkpoints.
    #[error("a gap in {0}, whose events are never pruned")]
    Gap(Scope),
}

/// Why a merge was aborted.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The sender violated the protocol. Records before the offending one have been staged.
    #[error(transparent)]
    Violation(#[from] ProtocolViolation),
    /// The local store failed. What this call staged must not be relied on.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Replica {
    /// Validates encoded records from a peer or bundle, and stages the new events.
    ///
    /// Duplicates are ignored. An event with a missing prerequisite is skipped and the prerequisite reported, so any
    /// order is safe, but only a causal order makes progress. Costs one signature check per group with new events and,
    /// for a concurrent event, a replay of its document's history.
    pub fn merge(&mut self, records: &[impl AsRef<[u8]>]) -> Result<Merged, MergeError> {
        let fleet = self.documents.held.fleet;
        self.merge_each(records.iter().map(|bytes| {
            let bytes = bytes.as_ref();
            Ok(Unpacked { bytes: bytes.into(), record: Record::decode(fleet, bytes)? })
        }))
    }

    /// Merges already decoded records from a pack, as [`Replica::merge`] does.
    pub fn merge_unpacked(&mut self, records: Vec<Unpacked>) -> Result<Merged, MergeError> {
        self.merge_each(records.into_iter().map(Ok))
    }

    fn merge_each(
        &mut self,
        records: impl Iterator<Item = Result<Unpacked, ProtocolViolation>>,
    ) -> Result<Merged, MergeError> {
        let _step = tracing::trace_span!("apply").entered();
        self.check_writable()?;
        let merged = self.admission.merge(&mut self.documents, records.collect());
        self.poisoned |= matches!(merged, Err(MergeError::Store(_)));
        merged
    }
}

impl Admission {
    /// Merges a sender's records in order, stopping at the first protocol violation.
    fn merge(
        &mut self,
        documents: &mut Documents,
        records: Vec<Result<Unpacked, ProtocolViolation>>,
    ) -> Result<Merged, MergeError> {
        documents.held.close_group();
        let groups = records.iter().flatten().filter_map(|unpacked| match &unpacked.record {
            Record::Group(group) => Some(group.events()),
            Record::Gap(_) | Record::Fork(_) | Record::Closing(_) => None,
        });
        documents.refresh(groups.clone().flatten().map(|event| &event.header().document))?;
        let mut merged = Merged::default();
        let mut known = Known::of(groups.flatten());
        let outcome = records.into_iter().try_for_each(|unpacked| -> Result<(), MergeError> {
            let Unpacked { bytes, record } = unpacked?;
            if !self.is_of_era(documents, &record, &bytes, &mut merged, &mut known)? {
                return Ok(());
            }
            if documents.held.catalog.is_closed(record.scope(), &record.chain()) {
                merged.duplicates += 1;
                return Ok(());
            }
            if let Record::Group(_) = &record {
                documents.held.keep_missing(&record, &bytes);
            }
            match record {
                Record::Group(group) => self.merge_group(documents, group, &bytes, &mut merged, &mut known),
                Record::Gap(_) if documents.held.catalog.holds(&record) => {
                    documents.held.keep_missing(&record, &bytes);
                    Ok(())
                }
                Record::Fork(fork) => self.merge_fork(documents, *fork, &mut merged),
                Record::Closing(closing) => self.merge_closing(documents, *closing, &bytes, &mut merged),
                Record::Gap(gap) => self.merge_gap(documents, gap, &mut merged),
            }
        });
        documents.rebuild_documents()?;
        self.take_closings(documents, &mut merged)?;
        outcome.map(|()| merged)
    }

    /// Evicts a scope, including its quarantined records. The next fsync makes that durable.
    ///
    /// The scope must have no staged entries and none in the shared log.
    pub(super) fn forget(&mut self, documents: &mut Documents, scope: &Scope) -> Result<(), StoreError> {
        if documents.held.catalog.scope(scope).is_none() {
            return Ok(());
        }
        self.aside.forget(documents.held.log.store_mut(), scope)?;
        documents.named.forget(scope);
        documents.held.forget(scope)
    }

    /// Merges a single record that this replica stored itself, such as a quarantined one.
    fn merge_one(&mut self, documents: &mut Documents, bytes: &[u8]) -> Result<Merged, MergeError> {
        let record = Record::decode(documents.held.fleet, bytes).map_err(ProtocolViolation::from);
        self.merge(documents, vec![record.map(|record| Unpacked { bytes: bytes.into(), record })])
    }

    fn merge_group(
        &mut self,
        documents: &mut Documents,
        group: Group,
        bytes: &Arc<[u8]>,
        merged: &mut Merged,
        known: &mut Known,
    ) -> Result<(), MergeError> {
        let chain = group.chain();
        let scope = group.scope().clone();
        let head = documents.held.catalog.head(&scope, &chain);
        let held = head.map_or(0, |head| head.seq);
        if let Some(place) = head.and_then(|head| head.fork_place()) {
            return self.pass_by(documents, &group, place, merged, known);
        }
        let is_suspect = self.is_suspect(&group) || is_fork(&group, head);
        if held >= group.last_seq() && !is_suspect {
            merged.duplicates += group.events().count() as u64;
            return Ok(());
        }
        if !self.could_write(documents, &group, held, merged, known)? {
            return Ok(());
        }
        let is_next = group.first_seq() == held + 1 && held > 0;
        let is_unlinked = is_next && group.previous() != head.map(|head| head.id);
        if (is_suspect || is_unlinked) && !self.compare_branches(documents, &group, merged)? {
            return Ok(());
        }
        if held >= group.last_seq() {
            merged.duplicates += group.events().count() as u64;
            return Ok(());
        }
        let Some(held) = self.link_group(documents, &group, head, merged) else { return Ok(()) };
        if group.events().all(|event| event.header().author_seq <= held) {
            // After a restart, the replica has forgotten the trailing gap that came with these events.
            merged.duplicates += group.events().count() as u64;
            head.into_iter().for_each(|head| self.meet_gap(documents, trailing_gap(&group, head)));
            return Ok(());
        }
        let Some(last) = self.check_events(documents, &group, held, merged, known)? else { return Ok(()) };
        self.take_covered_gaps(documents, &group, held);
        let stored = if held < group.first_seq() {
            Arc::clone(bytes)
        } else {
            group.retain(|event| event.header().author_seq > held).encode().into()
        };
        let places = group.last_seq() - group.first_seq() + 1;
        let first = documents.held.log.assign(places);
        let entry = Entry::new(first, places, stored).expect("a record that was just decoded has a chain");
        documents.held.catalog.advance(&scope, chain, last);
        stage_events(documents, &group, entry, held, merged)?;
        self.strays.served(&scope);
        self.aside.waiting.meet_place(&scope, chain, last.seq);
        group.items().iter().for_each(|item| self.aside.waiting.meet_event(&item.id()));
        if last.seq < group.last_seq() {
            self.meet_gap(documents, trailing_gap(&group, last));
        }
        Ok(())
    }

    /// Verifies a group's signature, and returns whether its author was ever allowed to write in its scope.
    fn could_write(
        &mut self,
        documents: &mut Documents,
        group: &Group,
        held: u64,
        merged: &mut Merged,
        known: &mut Known,
    ) -> Result<bool, MergeError> {
        let scope = group.scope();
        let author = group.chain().author;
        let enrolment = if documents.held.authority.could_write_in(&author, scope) {
            None
        } else {
            self.stray_enrolling(documents, scope, &author)
        };
        if enrolment.is_none() && !documents.held.authority.is_enrolled(&author) {
            merged.wanted.push(Want::Enrolment { scope: scope.clone(), author });
            return Ok(false);
        }
        self.verify(group).map_err(ProtocolViolation::from)?;
        if let Some(id) = enrolment {
            self.take_stray(documents, scope, id, known, merged)?;
            known.conclude(true);
        }
        let could_write = documents.held.authority.could_write_in(&author, scope);
        if !could_write {
            merged.refused.push(refusal(group, held, RefusalReason::NotAllowed));
        }
        Ok(could_write)
    }

    /// Checks that a group continues its chain, directly or through a buffered gap, which is then accepted.
    ///
    /// Returns the sequence number up to which the chain is stored, or `None` if the group does not link.
    fn link_group(
        &mut self,
        documents: &mut Documents,
        group: &Group,
        head: Option<Head>,
        merged: &mut Merged,
    ) -> Option<u64> {
        let chain = group.chain();
        let scope = group.scope();
        let held = head.map_or(0, |head| head.seq);
        if group.first_seq() <= held {
            return Some(held);
        }
        let leads =
            |gap: &Gap| gap.last.seq + 1 == group.first_seq() && Some(gap.last.id) == group.previous();
        if let Some(gap) = documents.held.catalog.take_gap(scope, &chain, leads) {
            self.take_gap(documents, &gap);
            return Some(gap.last.seq);
        }
        if group.first_seq() > held + 1 {
            let from_seq = held + 1;
            let to_seq = group.first_seq() - 1;
            merged.wanted.push(Want::Chain { scope: scope.clone(), chain, from_seq, to_seq });
            return None;
        }
        if held > 0 && group.previous() != head.map(|head| head.id) {
            merged.refused.push(refusal(group, held, RefusalReason::Unlinked));
            return None;
        }
        Some(held)
    }

    /// Validates a group's events after `stored_seq`, and returns the last one.
    ///
    /// Returns `None` if any of them is rejected or lacks a prerequisite.
    fn check_events(
        &mut self,
        documents: &mut Documents,
        group: &Group,
        held: u64,
        merged: &mut Merged,
        known: &mut Known,
    ) -> Result<Option<Head>, StoreError> {
        known.has_wants = !merged.wanted.is_empty();
        let last = self.check_each(documents, group, held, merged, known)?;
        known.conclude(last.is_some());
        Ok(last)
    }

    fn check_each(
        &mut self,
        documents: &mut Documents,
        group: &Group,
        held: u64,
        merged: &mut Merged,
        known: &mut Known,
    ) -> Result<Option<Head>, StoreError> {
        let mut last = None;
        for event in group.events() {
            let seq = event.header().author_seq;
            if seq <= held {
                merged.duplicates += 1;
                continue;
            }
            let mut check = known.check(&documents.held, event)?;
            while let Check::Want(Want::Event { id, scope }) = &check
                && self.take_stray(documents, scope, *id, known, merged)?
            {
                check = known.check(&documents.held, event)?;
            }
            match check {
                Check::Ok => known.add(event, &documents.held),
                Check::Want(want) => {
                    merged.wanted.push(want);
                    return Ok(None);
                }
                Check::Refuse(reason) => {
                    merged.refused.push(refusal(group, seq - 1, reason));
                    return Ok(None);
                }
            }
            last = Some(Head { seq, id: event.id() });
        }
        Ok(last)
    }
}

/// Stages a group's log entry, and applies its events after `stored_seq`.
fn stage_events(
    documents: &mut Documents,
    group: &Group,
    entry: Entry,
    held: u64,
    merged: &mut Merged,
) -> Result<(), StoreError> {
    let scope = group.scope();
    documents.feed.stage_scope(scope);
    // Applying a concurrent event of an entry reads the entry's earlier events, also those of this group.
    if scope.is_entries() {
        documents.held.log.stage(scope.clone(), entry.clone());
    }
    for event in group.events().filter(|event| event.header().author_seq > held) {
        merged.accepted += 1;
        merged.void += u64::from(!documents.held.authority.effect_of(event).is_effective());
        documents.execute(event, entry.position(event.header().author_seq))?;
    }
    if !scope.is_entries() {
        documents.held.log.stage(scope.clone(), entry);
    }
    Ok(())
}

/// Returns the gap for the events at the end of a group, after `last`, that this copy omits.
fn trailing_gap(group: &Group, last: Head) -> Gap {
    Gap {
        chain: group.chain(),
        scope: group.scope().clone(),
        first_seq: last.seq + 1,
        previous: Some(last.id),
        last: Head { seq: group.last_seq(), id: group.items()[group.items().len() - 1].id() },
    }
}

/// Returns whether a group has a different event at the sequence number of the local chain's head.
fn is_fork(group: &Group, head: Option<Head>) -> bool {
    let Some(head) = head else { return false };
    let place = head.seq.checked_sub(group.first_seq());
    let item = place.and_then(|place| group.items().get(usize::try_from(place).ok()?));
    item.is_some_and(|item| item.id() != head.id)
}

pub(super) fn refusal(group: &Group, held: u64, reason: RefusalReason) -> Refusal {
    let seq = (held + 1).max(group.first_seq());
    let place = usize::try_from(seq - group.first_seq()).unwrap_or(0).min(group.items().len() - 1);
    let id = group.items()[place].id();
    let event = group.events().find(|event| event.id() == id);
    let document = event.map(|event| event.header().document.clone());
    Refusal { scope: group.scope().clone(), chain: group.chain(), seq, id, document, reason }
}
