//! Merges events from peers and bundles into the replica.
//!
//! Every event passes the same checks, whatever its source. It must be well-formed and of this fleet, signed by a key
//! that was at some time allowed to write it, and next in its chain, and its dependencies must be present. Missing
//! prerequisites are requested from the sender, and invalid events are rejected with a reason. Such events are not
//! queued: the sender sends them again.

pub(super) mod admission;
pub(super) mod context;
pub(super) mod decommissions;
mod epoch_fences;
pub(super) mod forks;
mod gaps;
pub(super) mod quarantine;
mod strays;

use crate::event::ChainId;
use crate::event::codec::DecodeError;
use crate::event::pack::Unpacked;
use crate::event::record::LogRecord;
use crate::event::record::gap::Gap;
use crate::event::record::group::{CheckedSignatures, EventGroup};
use crate::event::version_vector::ChainHead;
use crate::ids::{Author, EventId};
use crate::log::LogEntry;
use crate::name::{Document, Scope};
use crate::replica::Replica;
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::context::{EventVerdict, MergeContext};
use crate::replica::merge::forks::{ForkFound, SuspectedForks};
use crate::replica::merge::quarantine::QuarantineState;
use crate::replica::merge::strays::StrayBuffer;
use crate::store::StoreError;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The merge state that outlives one call, because it waits for peers to send more.
///
/// It holds the chains suspected of forking, events after forks that others may depend on, and the quarantined records.
#[derive(Debug, Default)]
pub(super) struct MergeState {
    suspects: SuspectedForks,
    strays: StrayBuffer,
    quarantine: QuarantineState,
    /// Scopes of sites that were decommissioned and dropped since the last commit.
    decommissioned: BTreeSet<Scope>,
    /// Signatures that other replicas in this process have already verified.
    checked: Option<CheckedSignatures>,
}

/// The result of a merge. Accepted events are staged, and durable after [`Replica::commit`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaMergeOutcome {
    /// Number of events that were newly added to the replica.
    pub accepted: u64,
    /// Number of events that the replica already stored.
    pub duplicates: u64,
    /// Number of accepted events that are invalidated and have no effect.
    pub void: u64,
    /// Prerequisites that the sender must send before the skipped events can be accepted.
    pub wanted: Vec<MissingPrerequisite>,
    /// Events that were rejected through a fault of their author, not of the sender.
    pub refused: Vec<RejectedEvent>,
    /// Number of records that were discarded because they belong to a decommissioned site.
    pub past: u64,
    /// Forks that were detected. Their proofs count among the accepted records.
    pub forks: Vec<ForkFound>,
}

/// A missing prerequisite that must arrive before an event can be accepted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum MissingPrerequisite {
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
pub struct RejectedEvent {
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
        "it conflicts with another event of its author, and the events that would prove the fork were compacted"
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
    pub fn merge(&mut self, records: &[impl AsRef<[u8]>]) -> Result<ReplicaMergeOutcome, MergeError> {
        let fleet = self.documents.storage.fleet;
        self.merge_each(records.iter().map(|bytes| {
            let bytes = bytes.as_ref();
            Ok(Unpacked { bytes: bytes.into(), record: LogRecord::decode(fleet, bytes)? })
        }))
    }

    /// Merges already decoded records from a pack, as [`Replica::merge`] does.
    pub fn merge_unpacked(&mut self, records: Vec<Unpacked>) -> Result<ReplicaMergeOutcome, MergeError> {
        self.merge_each(records.into_iter().map(Ok))
    }

    fn merge_each(
        &mut self,
        records: impl Iterator<Item = Result<Unpacked, ProtocolViolation>>,
    ) -> Result<ReplicaMergeOutcome, MergeError> {
        let _step = tracing::trace_span!("apply").entered();
        self.check_writable()?;
        let merged = self.admission.merge(&mut self.documents, records.collect());
        self.poisoned |= matches!(merged, Err(MergeError::Store(_)));
        merged
    }
}

impl MergeState {
    /// Merges a sender's records in order, stopping at the first protocol violation.
    fn merge(
        &mut self,
        documents: &mut DocumentLayer,
        records: Vec<Result<Unpacked, ProtocolViolation>>,
    ) -> Result<ReplicaMergeOutcome, MergeError> {
        documents.storage.close_group();
        let groups = records.iter().flatten().filter_map(|unpacked| match &unpacked.record {
            LogRecord::Group(group) => Some(group.events()),
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => None,
        });
        documents.refresh(groups.clone().flatten().map(|event| &event.header().document))?;
        let mut merged = ReplicaMergeOutcome::default();
        let mut context = MergeContext::of(groups.flatten());
        let outcome = records.into_iter().try_for_each(|unpacked| -> Result<(), MergeError> {
            let Unpacked { bytes, record } = unpacked?;
            if !self.is_of_era(documents, &record, &bytes, &mut merged, &mut context)? {
                return Ok(());
            }
            if documents.storage.catalog.is_fenced(record.scope(), &record.chain()) {
                merged.duplicates += 1;
                return Ok(());
            }
            if let LogRecord::Group(_) = &record {
                documents.storage.keep_missing(&record, &bytes);
            }
            match record {
                LogRecord::Group(group) => {
                    self.merge_group(documents, group, &bytes, &mut merged, &mut context)
                }
                LogRecord::Gap(_) if documents.storage.catalog.contains_record(&record) => {
                    documents.storage.keep_missing(&record, &bytes);
                    Ok(())
                }
                LogRecord::Fork(fork) => self.merge_fork(documents, *fork, &mut merged),
                LogRecord::Closing(closing) => self.merge_fence(documents, *closing, &bytes, &mut merged),
                LogRecord::Gap(gap) => self.merge_gap(documents, gap, &mut merged),
            }
        });
        documents.rebuild_documents()?;
        self.apply_pending_fences(documents, &mut merged)?;
        outcome.map(|()| merged)
    }

    /// Evicts a scope, including its quarantined records. The next fsync makes that durable.
    ///
    /// The scope must have no staged entries and none in the shared log.
    pub(super) fn forget(&mut self, documents: &mut DocumentLayer, scope: &Scope) -> Result<(), StoreError> {
        if documents.storage.catalog.scope(scope).is_none() {
            return Ok(());
        }
        self.quarantine.forget(documents.storage.log.store_mut(), scope)?;
        documents.pinned.forget(scope);
        documents.storage.forget(scope)
    }

    /// Merges a single record that this replica stored itself, such as a quarantined one.
    fn merge_one(
        &mut self,
        documents: &mut DocumentLayer,
        bytes: &[u8],
    ) -> Result<ReplicaMergeOutcome, MergeError> {
        let record = LogRecord::decode(documents.storage.fleet, bytes).map_err(ProtocolViolation::from);
        self.merge(documents, vec![record.map(|record| Unpacked { bytes: bytes.into(), record })])
    }

    fn merge_group(
        &mut self,
        documents: &mut DocumentLayer,
        group: EventGroup,
        bytes: &Arc<[u8]>,
        merged: &mut ReplicaMergeOutcome,
        context: &mut MergeContext,
    ) -> Result<(), MergeError> {
        let chain = group.chain();
        let scope = group.scope().clone();
        let head = documents.storage.catalog.head(&scope, &chain);
        let stored_seq = head.map_or(0, |head| head.seq);
        if let Some(place) = head.and_then(|head| head.fork_place()) {
            return self.receive_forked_group(documents, &group, place, merged, context);
        }
        let is_suspect = self.is_suspect(&group) || is_fork(&group, head);
        if stored_seq >= group.last_seq() && !is_suspect {
            merged.duplicates += group.events().count() as u64;
            return Ok(());
        }
        if !self.authorise_group(documents, &group, stored_seq, merged, context)? {
            return Ok(());
        }
        let is_next = group.first_seq() == stored_seq + 1 && stored_seq > 0;
        let is_unlinked = is_next && group.previous() != head.map(|head| head.id);
        if (is_suspect || is_unlinked) && !self.compare_branches(documents, &group, merged)? {
            return Ok(());
        }
        if stored_seq >= group.last_seq() {
            merged.duplicates += group.events().count() as u64;
            return Ok(());
        }
        let Some(held) = self.link_group(documents, &group, head, merged) else { return Ok(()) };
        if group.events().all(|event| event.header().author_seq <= held) {
            // After a restart, the replica has forgotten the trailing gap that came with these events.
            merged.duplicates += group.events().count() as u64;
            head.into_iter().for_each(|head| self.receive_gap(documents, trailing_gap(&group, head)));
            return Ok(());
        }
        let Some(last) = self.check_events(documents, &group, held, merged, context)? else { return Ok(()) };
        self.accept_compacted_gaps(documents, &group, held);
        let stored = if held < group.first_seq() {
            Arc::clone(bytes)
        } else {
            group.retain(|event| event.header().author_seq > held).encode().into()
        };
        let places = group.last_seq() - group.first_seq() + 1;
        let first = documents.storage.log.assign(places);
        let entry = LogEntry::new(first, places, stored).expect("a record that was just decoded has a chain");
        documents.storage.catalog.advance(&scope, chain, last);
        stage_events(documents, &group, entry, held, merged)?;
        self.strays.clear_request(&scope);
        self.quarantine.waiting.on_chain_advanced(&scope, chain, last.seq);
        group.items().iter().for_each(|item| self.quarantine.waiting.on_event(&item.id()));
        if last.seq < group.last_seq() {
            self.receive_gap(documents, trailing_gap(&group, last));
        }
        Ok(())
    }

    /// Verifies a group's signature, and returns whether its author was ever allowed to write in its scope.
    fn authorise_group(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        stored_seq: u64,
        merged: &mut ReplicaMergeOutcome,
        context: &mut MergeContext,
    ) -> Result<bool, MergeError> {
        let scope = group.scope();
        let author = group.chain().author;
        let enrolment = if documents.storage.authority.could_write_in(&author, scope) {
            None
        } else {
            self.stray_enrolling(documents, scope, &author)
        };
        if enrolment.is_none() && !documents.storage.authority.is_enrolled(&author) {
            merged.wanted.push(MissingPrerequisite::Enrolment { scope: scope.clone(), author });
            return Ok(false);
        }
        self.verify(group).map_err(ProtocolViolation::from)?;
        if let Some(id) = enrolment {
            self.admit_stray(documents, scope, id, context, merged)?;
            context.finish_group(true);
        }
        let could_write = documents.storage.authority.could_write_in(&author, scope);
        if !could_write {
            merged.refused.push(refusal(group, stored_seq, RefusalReason::NotAllowed));
        }
        Ok(could_write)
    }

    /// Checks that a group continues its chain, directly or through a buffered gap, which is then accepted.
    ///
    /// Returns the sequence number up to which the chain is stored, or `None` if the group does not link.
    fn link_group(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        head: Option<ChainHead>,
        merged: &mut ReplicaMergeOutcome,
    ) -> Option<u64> {
        let chain = group.chain();
        let scope = group.scope();
        let stored_seq = head.map_or(0, |head| head.seq);
        if group.first_seq() <= stored_seq {
            return Some(stored_seq);
        }
        let leads =
            |gap: &Gap| gap.last.seq + 1 == group.first_seq() && Some(gap.last.id) == group.previous();
        if let Some(gap) = documents.storage.catalog.take_gap(scope, &chain, leads) {
            self.accept_gap(documents, &gap);
            return Some(gap.last.seq);
        }
        if group.first_seq() > stored_seq + 1 {
            let from_seq = stored_seq + 1;
            let to_seq = group.first_seq() - 1;
            merged.wanted.push(MissingPrerequisite::Chain { scope: scope.clone(), chain, from_seq, to_seq });
            return None;
        }
        if stored_seq > 0 && group.previous() != head.map(|head| head.id) {
            merged.refused.push(refusal(group, stored_seq, RefusalReason::Unlinked));
            return None;
        }
        Some(stored_seq)
    }

    /// Validates a group's events after `stored_seq`, and returns the last one.
    ///
    /// Returns `None` if any of them is rejected or lacks a prerequisite.
    fn check_events(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        stored_seq: u64,
        merged: &mut ReplicaMergeOutcome,
        context: &mut MergeContext,
    ) -> Result<Option<ChainHead>, StoreError> {
        context.has_wants = !merged.wanted.is_empty();
        let last = self.check_each(documents, group, stored_seq, merged, context)?;
        context.finish_group(last.is_some());
        Ok(last)
    }

    fn check_each(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        stored_seq: u64,
        merged: &mut ReplicaMergeOutcome,
        context: &mut MergeContext,
    ) -> Result<Option<ChainHead>, StoreError> {
        let mut last = None;
        for event in group.events() {
            let seq = event.header().author_seq;
            if seq <= stored_seq {
                merged.duplicates += 1;
                continue;
            }
            let mut check = context.check(&documents.storage, event)?;
            while let EventVerdict::Want(MissingPrerequisite::Event { id, scope }) = &check
                && self.admit_stray(documents, scope, *id, context, merged)?
            {
                check = context.check(&documents.storage, event)?;
            }
            match check {
                EventVerdict::Ok => context.add(event, &documents.storage),
                EventVerdict::Want(want) => {
                    merged.wanted.push(want);
                    return Ok(None);
                }
                EventVerdict::Refuse(reason) => {
                    merged.refused.push(refusal(group, seq - 1, reason));
                    return Ok(None);
                }
            }
            last = Some(ChainHead { seq, id: event.id() });
        }
        Ok(last)
    }
}

/// Stages a group's log entry, and applies its events after `stored_seq`.
fn stage_events(
    documents: &mut DocumentLayer,
    group: &EventGroup,
    entry: LogEntry,
    stored_seq: u64,
    merged: &mut ReplicaMergeOutcome,
) -> Result<(), StoreError> {
    let scope = group.scope();
    documents.feed.stage_scope(scope);
    // Applying a concurrent event of an entry reads the entry's earlier events, also those of this group.
    if scope.is_entries() {
        documents.storage.log.stage(scope.clone(), entry.clone());
    }
    for event in group.events().filter(|event| event.header().author_seq > stored_seq) {
        merged.accepted += 1;
        merged.void += u64::from(!documents.storage.authority.effect_of(event).is_effective());
        documents.apply_event(event, entry.position(event.header().author_seq))?;
    }
    if !scope.is_entries() {
        documents.storage.log.stage(scope.clone(), entry);
    }
    Ok(())
}

/// Returns the gap for the events at the end of a group, after `last`, that this copy omits.
fn trailing_gap(group: &EventGroup, last: ChainHead) -> Gap {
    Gap {
        chain: group.chain(),
        scope: group.scope().clone(),
        first_seq: last.seq + 1,
        previous: Some(last.id),
        last: ChainHead { seq: group.last_seq(), id: group.items()[group.items().len() - 1].id() },
    }
}

/// Returns whether a group has a different event at the sequence number of the local chain's head.
fn is_fork(group: &EventGroup, head: Option<ChainHead>) -> bool {
    let Some(head) = head else { return false };
    let place = head.seq.checked_sub(group.first_seq());
    let item = place.and_then(|place| group.items().get(usize::try_from(place).ok()?));
    item.is_some_and(|item| item.id() != head.id)
}

pub(super) fn refusal(group: &EventGroup, stored_seq: u64, reason: RefusalReason) -> RejectedEvent {
    let seq = (stored_seq + 1).max(group.first_seq());
    let place = usize::try_from(seq - group.first_seq()).unwrap_or(0).min(group.items().len() - 1);
    let id = group.items()[place].id();
    let event = group.events().find(|event| event.id() == id);
    let document = event.map(|event| event.header().document.clone());
    RejectedEvent { scope: group.scope().clone(), chain: group.chain(), seq, id, document, reason }
}
