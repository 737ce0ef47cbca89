//! The replica merges events from elsewhere into its set.
//!
//! It checks every event in the same way, however the event came. The event is well-formed and of this fleet.
//! A key signed it that was ever enrolled so that it could write this. It is the next of its chain, and its
//! dependencies are here. The replica asks for what is missing. It refuses and names what is wrong. Nothing
//! waits in a queue.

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

/// The replica keeps here what waits until peers send more.
///
/// It remembers which chains may part, which events a member may need later, and what it set aside.
#[derive(Debug, Default)]
pub(super) struct Admission {
    suspects: Suspects,
    strays: Strays,
    aside: Aside,
    /// The replica dropped these sites' scopes since the last commit.
    decommissioned: BTreeSet<Scope>,
    /// Other replicas have found these signatures good.
    checked: Option<CheckedSignatures>,
}

/// What merging did. The events are staged, and durable after [`Replica::commit`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Merged {
    /// Events that are members now and were not before.
    pub accepted: u64,
    /// Events that were held already.
    pub duplicates: u64,
    /// Of the accepted, those without effect.
    pub void: u64,
    /// What the sender has to send first.
    pub wanted: Vec<Want>,
    /// What is wrong with its author, not with the sender.
    pub refused: Vec<Refusal>,
    /// Records that were dropped for good with the site that they belonged to.
    pub past: u64,
    /// Chains that turned out to part; what proves it is among the accepted.
    pub forks: Vec<ForkFound>,
}

/// Something that has to be here before an event can be taken.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Want {
    /// Places of a chain.
    Chain {
        /// The scope.
        scope: Scope,
        /// The chain.
        chain: ChainId,
        /// First place wanted.
        from_seq: u64,
        /// Last place wanted.
        to_seq: u64,
    },
    /// A dependency.
    Event {
        /// The scope.
        scope: Scope,
        /// Its id.
        id: EventId,
    },
    /// The enrolment of an author.
    Enrolment {
        /// The scope of the author's event.
        scope: Scope,
        /// The author.
        author: Author,
    },
}

/// An event that its author should not have written, and why. It is no member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The scope.
    pub scope: Scope,
    /// Author and boot.
    pub chain: ChainId,
    /// Place in the chain.
    pub seq: u64,
    /// The event.
    pub id: EventId,
    /// Its document, unless this copy leaves the event out.
    pub document: Option<Document>,
    /// What is wrong with it.
    pub reason: RefusalReason,
}

/// What is wrong with an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusalReason {
    /// As far as is known here, its author was never enrolled so that it could write the document.
    #[error("its author was never enrolled so that it could write this")]
    NotAllowed,
    /// Another event of the same author and boot stands at the same place, and what would prove it, the event
    /// where the chain parts, is gone.
    #[error("another event of its author stands at its place, and what would prove that is gone")]
    Fork,
    /// It does not name the event before it.
    #[error("it does not name the event before it")]
    Unlinked,
    /// Its Lamport time is not one more than the largest of its dependencies.
    #[error("its Lamport time does not follow from what it depends on")]
    Lamport,
    /// It depends on fewer events than there are incarnations before its own.
    #[error("its incarnation is later than its Lamport time allows")]
    Incarnation,
}

/// The sender broke the protocol: its session ends, and nothing was taken from this call's group.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolViolation {
    /// Not the encoding of a record.
    #[error("a record is malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// The signature is not the author's.
    #[error(transparent)]
    Signature(#[from] crate::event::record::BadSignature),
    /// Events are said to be covered and gone where no checkpoint ever covers any.
    #[error("a gap in {0}, of which everything is kept")]
    Gap(Scope),
}

/// Why merging ended early.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The sender's fault. Groups before the faulty one were staged.
    #[error(transparent)]
    Violation(#[from] ProtocolViolation),
    /// Our disk's fault. What was staged in this call is not to be relied on.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Replica {
    /// Takes encoded records of a sender into the set.
    ///
    /// Repeated events are ignored; an event that lacks something is left out and what it lacks is
    /// wanted, so any order does no harm, though only a causal order makes progress. Costs one
    /// signature check per group that holds anything new, and for an event that is concurrent with
    /// others of its document, the execution of that document's history.
    pub fn merge(&mut self, records: &[impl AsRef<[u8]>]) -> Result<Merged, MergeError> {
        let fleet = self.documents.held.fleet;
        self.merge_each(records.iter().map(|bytes| {
            let bytes = bytes.as_ref();
            Ok(Unpacked { bytes: bytes.into(), record: Record::decode(fleet, bytes)? })
        }))
    }

    /// The same for records that came in a pack and are decoded.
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
    /// The replica takes the records of a sender into its set, up to the first that breaks the protocol.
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

    /// The replica deletes all that it holds of a scope. The next flush makes that durable.
    ///
    /// Nothing of the scope may be staged or in the tail of the log.
    pub(super) fn forget(&mut self, documents: &mut Documents, scope: &Scope) -> Result<(), StoreError> {
        if documents.held.catalog.scope(scope).is_none() {
            return Ok(());
        }
        self.aside.forget(documents.held.log.store_mut(), scope)?;
        documents.named.forget(scope);
        documents.held.forget(scope)
    }

    /// The replica merges a record that it kept itself.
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
            // A replica that was started since has forgotten the gap that it was told of with these events.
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

    /// The replica checks the signature of a group. True if its author was ever enrolled so that it could write there.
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

    /// The replica checks that a group continues its chain, over a gap if peers told of one.
    ///
    /// Returns the place up to which it then holds the chain.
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

    /// The replica checks all events of a group beyond `held`. Returns the last one.
    ///
    /// `None` if it cannot take one of them yet, or at all.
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

/// Stages a group's entry of the log, and executes its events beyond the place `held`.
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

/// The places at the end of a group whose events are not part of this copy.
fn trailing_gap(group: &Group, last: Head) -> Gap {
    Gap {
        chain: group.chain(),
        scope: group.scope().clone(),
        first_seq: last.seq + 1,
        previous: Some(last.id),
        last: Head { seq: group.last_seq(), id: group.items()[group.items().len() - 1].id() },
    }
}

/// Whether a group has another event where our chain has its head.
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
