//! Orders a scope's log when it is rewritten with recovered records.
//!
//! A recovered record goes before the first entry that needs it. Where a peer has pruned compacted events, it sends
//! only a gap. Events before the checkpoint in this log may depend on those, and a new peer could not accept them, so
//! they are moved after the checkpoint, together with their dependents.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::authority::KeyClaim;
use crate::document::checkpoint::Checkpoint;
use crate::event::record::LogRecord;
use crate::event::record::group::EventGroup;
use crate::event::version_vector::VersionVector;
use crate::event::{ChainId, Event};
use crate::ids::{Author, EventId, FleetId};
use crate::log::{LogEntry, ReplacementRecords};
use crate::name::{Document, Kind};
use crate::replica::storage::catalog::scope::{CompactedByDocument, ScopeState};
use crate::replica::storage::missing::MissingRange;
use crate::replica::storage::prune::is_compacted;
use crate::replica::storage::record_check::verified_record;

/// Merges recovered records into a log, each before the first entry that needs it.
pub(in crate::replica) struct RecoveredRecordMerger {
    fleet: FleetId,
    /// The recovered records that have not been inserted yet, in chain order.
    chains: BTreeMap<ChainId, VecDeque<LogRecord>>,
    /// The chain of each recovered event that has not been inserted yet.
    events: BTreeMap<EventId, ChainId>,
    /// The missing ranges, in which existing entries may be damaged and must be verified.
    ranges: Vec<(ChainId, u64, u64)>,
    order: CausalReorderBuffer,
}

impl RecoveredRecordMerger {
    /// Creates a merger for the records recovered in a scope's missing ranges.
    pub(in crate::replica) fn new(fleet: FleetId, faults: &[MissingRange], state: &ScopeState) -> Self {
        let (mut chains, mut events): (BTreeMap<_, VecDeque<LogRecord>>, _) =
            (BTreeMap::new(), BTreeMap::new());
        for record in faults.iter().flat_map(MissingRange::recovered) {
            if let LogRecord::Group(group) = record {
                events.extend(group.events().map(|event| (event.id(), group.chain())));
            }
            chains.entry(record.chain()).or_default().push_back(record.clone());
        }
        for records in chains.values_mut() {
            records.make_contiguous().sort_by_key(LogRecord::first_seq);
        }
        let ranges = faults.iter().map(|fault| (fault.chain, fault.from_seq, fault.to_seq)).collect();
        let mut order = CausalReorderBuffer {
            vector: state.vector.clone(),
            covered: state.compacted.clone(),
            ..CausalReorderBuffer::default()
        };
        for said in state.statements.iter().filter(|said| matches!(said.claim, KeyClaim::Enrolled(_))) {
            order.enrolments.entry(said.key).or_default().push((said.chain, said.seq));
        }
        Self { fleet, chains, events, ranges, order }
    }

    /// Returns the records that replace an entry in the rewritten log or, for `None`, all that remain at the end.
    pub(in crate::replica) fn arrange(&mut self, entry: Option<LogEntry>) -> ReplacementRecords {
        let Some(entry) = entry else {
            let chains: Vec<ChainId> = self.chains.keys().copied().collect();
            chains.into_iter().for_each(|chain| self.emit_chain(chain, u64::MAX));
            return self.order.end();
        };
        let overlaps = |(chain, from_seq, to_seq): &(ChainId, u64, u64)| {
            *chain == entry.chain && entry.first_seq <= *to_seq && entry.last_seq >= *from_seq
        };
        let may_be_damaged = self.ranges.iter().any(overlaps);
        let record = if may_be_damaged {
            verified_record(self.fleet, &entry.bytes)
        } else {
            LogRecord::decode(self.fleet, &entry.bytes).ok()
        };
        if let Some(record) = record {
            self.emit_prerequisites(&record);
            self.order.add(record, Arc::clone(&entry.bytes), entry.last - entry.first + 1);
        }
        self.order.take()
    }

    /// Emits the recovered records that must precede a record: its chain predecessors and its events' dependencies.
    fn emit_prerequisites(&mut self, record: &LogRecord) {
        self.emit_chain(record.chain(), record.first_seq() - 1);
        if let LogRecord::Group(group) = record {
            let needed: Vec<EventId> =
                group.events().flat_map(|event| event.header().dependencies.clone()).collect();
            for id in needed {
                if let Some(chain) = self.events.get(&id).copied() {
                    self.emit_until(chain, id);
                }
            }
        }
    }

    fn emit_chain(&mut self, chain: ChainId, to_seq: u64) {
        while self.front(chain).is_some_and(|record| record.first_seq() <= to_seq) {
            self.emit_front(chain);
        }
    }

    fn emit_until(&mut self, chain: ChainId, id: EventId) {
        while self.events.contains_key(&id) && self.front(chain).is_some() {
            self.emit_front(chain);
        }
    }

    fn front(&self, chain: ChainId) -> Option<&LogRecord> {
        self.chains.get(&chain)?.front()
    }

    /// Emits a chain's first remaining recovered record, after its prerequisites.
    ///
    /// Dependencies are a partial order and chains are emitted from the front, so the recursion depth is at most the
    /// number of chains.
    fn emit_front(&mut self, chain: ChainId) {
        let Some(record) = self.chains.get_mut(&chain).and_then(VecDeque::pop_front) else { return };
        if let LogRecord::Group(group) = &record {
            group.events().for_each(|event| {
                self.events.remove(&event.id());
            });
        }
        self.emit_prerequisites(&record);
        let places = record.last().seq - record.first_seq() + 1;
        let bytes = record.encode().into();
        self.order.add(record, bytes, places);
    }
}

/// Delays records as necessary so that they come out in an order in which a new peer can accept them.
#[derive(Default)]
struct CausalReorderBuffer {
    /// The scope's version vector, which tells which writer epochs are fenced.
    vector: VersionVector,
    /// Chain and sequence number of the events that enrol each key in this scope.
    enrolments: BTreeMap<Author, Vec<(ChainId, u64)>>,
    covered: CompactedByDocument,
    emitted: ReplacementRecords,
    /// The last sequence number emitted of each chain.
    emitted_seqs: BTreeMap<ChainId, u64>,
    documents: BTreeMap<Document, EmittedEvents>,
    waiting: Vec<(LogRecord, Arc<[u8]>, u64)>,
}

/// Summary of a document's events that have been emitted so far.
#[derive(Default)]
struct EmittedEvents {
    events: BTreeSet<EventId>,
    next_lamport: u64,
    has_checkpoint: bool,
}

impl CausalReorderBuffer {
    /// Adds a record with its encoding and the number of log positions that it occupies.
    fn add(&mut self, record: LogRecord, bytes: Arc<[u8]>, places: u64) {
        let mut is_waited_for = self.admit(record, bytes, places);
        while is_waited_for && !self.waiting.is_empty() {
            is_waited_for = self.try_waiting();
        }
    }

    /// Retries every delayed record once. Returns whether any was emitted that may unblock others.
    fn try_waiting(&mut self) -> bool {
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        waiting.fold(false, |before, (record, bytes, places)| self.admit(record, bytes, places) || before)
    }

    /// Emits or delays a record, dropping compacted events whose dependencies are gone. Returns whether it may unblock
    /// others.
    fn admit(&mut self, mut record: LogRecord, mut bytes: Arc<[u8]>, places: u64) -> bool {
        let is_chain_waiting = self.waiting.iter().any(|(waiting, ..)| waiting.chain() == record.chain());
        while let LogRecord::Group(group) = &record
            && !is_chain_waiting
            && group.events().any(|event| self.is_droppable(event, group))
        {
            record = group.retain(|event| !self.is_droppable(event, group));
            bytes = record.encode().into();
        }
        if is_chain_waiting || !self.is_acceptable(&record) {
            self.waiting.push((record, bytes, places));
            return false;
        }
        self.emit(&record, bytes, places)
    }

    fn take(&mut self) -> ReplacementRecords {
        std::mem::take(&mut self.emitted)
    }

    /// Returns all remaining records, including those that are still delayed.
    fn end(&mut self) -> ReplacementRecords {
        let mut before = usize::MAX;
        while self.waiting.len() < before {
            before = self.waiting.len();
            self.try_waiting();
        }
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        self.emitted.extend(waiting.map(|(_, bytes, places)| (bytes, places)));
        self.take()
    }

    /// Emits a record. Returns whether it may unblock others, because it contains a checkpoint or may enrol a key.
    fn emit(&mut self, record: &LogRecord, bytes: Arc<[u8]>, places: u64) -> bool {
        self.emitted.push((bytes, places));
        let place = self.emitted_seqs.entry(record.chain()).or_default();
        *place = record.last().seq.max(*place);
        let LogRecord::Group(group) = record else { return false };
        let mut is_waited_for = self.enrolments.values().flatten().any(|(chain, _)| *chain == record.chain());
        for event in group.events().filter(|_| !group.scope().is_entries()) {
            let seen = self.documents.entry(event.header().document.clone()).or_default();
            seen.events.insert(event.id());
            seen.next_lamport = seen.next_lamport.max(event.header().lamport + 1);
            let is_checkpoint = Checkpoint::in_event(event).is_some();
            seen.has_checkpoint |= is_checkpoint;
            is_waited_for |= is_checkpoint;
        }
        is_waited_for
    }

    fn is_acceptable(&self, record: &LogRecord) -> bool {
        let is_told =
            |(chain, seq): &(ChainId, u64)| self.emitted_seqs.get(chain).is_some_and(|place| place >= seq);
        let enrolments = self.enrolments.get(&record.chain().author);
        if enrolments.is_some_and(|enrolments| !enrolments.iter().any(is_told)) {
            return false;
        }
        match record {
            LogRecord::Group(group) => group.events().all(|event| self.can_build(event, group)),
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => true,
        }
    }

    fn is_droppable(&self, event: &Event, group: &EventGroup) -> bool {
        is_compacted(&self.covered, event.header()) && !self.can_build(event, group)
    }

    fn can_build(&self, event: &Event, group: &EventGroup) -> bool {
        let header = event.header();
        // No checkpoint covers an entry. Its dependencies were placed before it, unless a trim dropped them.
        if header.document.kind() == Kind::Entry {
            return true;
        }
        if let Some(checkpoint) = Checkpoint::in_event(event) {
            return checkpoint.covered().iter().all(|(chain, seq)| {
                let is_own = *chain == header.chain || chain.is_closing() || self.vector.is_closed(chain);
                is_own || self.emitted_seqs.get(chain).is_some_and(|place| place >= seq)
            });
        }
        let seen = self.documents.get(&header.document);
        let is_covered = seen.is_some_and(|seen| seen.has_checkpoint && header.lamport <= seen.next_lamport);
        let is_there = |id: &EventId| {
            seen.is_some_and(|seen| seen.events.contains(id)) || group.events().any(|event| event.id() == *id)
        };
        is_covered || header.dependencies.iter().all(is_there)
    }
}
