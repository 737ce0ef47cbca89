//! Orders a scope's log when it is rewritten with recovered records.
//!
//! A recovered record goes before the first entry that needs it. Where a peer has pruned compacted events, it sends
//! only a gap. Events before the checkpoint in this log may depend on those, and a new peer could not accept them, so
//! they are moved after the checkpoint, together with their dependents.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::authority::Claim;
use crate::document::checkpoint::Checkpoint;
use crate::event::record::Record;
use crate::event::record::group::Group;
use crate::event::version_vector::Vector;
use crate::event::{ChainId, Event};
use crate::ids::{Author, EventId, FleetId};
use crate::log::{Entry, Placed};
use crate::name::{Document, Kind};
use crate::replica::held::catalog::scope::{Covered, ScopeState};
use crate::replica::held::missing::Fault;
use crate::replica::held::prune::is_covered;
use crate::replica::held::record_check::sound;

/// Merges recovered records into a log, each before the first entry that needs it.
pub(in crate::replica) struct Arrangement {
    fleet: FleetId,
    /// The recovered records that have not been inserted yet, in chain order.
    chains: BTreeMap<ChainId, VecDeque<Record>>,
    /// The chain of each recovered event that has not been inserted yet.
    events: BTreeMap<EventId, ChainId>,
    /// The missing ranges, in which existing entries may be damaged and must be verified.
    ranges: Vec<(ChainId, u64, u64)>,
    order: Order,
}

impl Arrangement {
    /// Creates a merger for the records recovered in a scope's missing ranges.
    pub(in crate::replica) fn new(fleet: FleetId, faults: &[Fault], state: &ScopeState) -> Self {
        let (mut chains, mut events): (BTreeMap<_, VecDeque<Record>>, _) = (BTreeMap::new(), BTreeMap::new());
        for record in faults.iter().flat_map(Fault::got) {
            if let Record::Group(group) = record {
                events.extend(group.events().map(|event| (event.id(), group.chain())));
            }
            chains.entry(record.chain()).or_default().push_back(record.clone());
        }
        for records in chains.values_mut() {
            records.make_contiguous().sort_by_key(Record::first_seq);
        }
        let ranges = faults.iter().map(|fault| (fault.chain, fault.from_seq, fault.to_seq)).collect();
        let mut order =
            Order { vector: state.vector.clone(), covered: state.covered.clone(), ..Order::default() };
        for said in state.statements.iter().filter(|said| matches!(said.claim, Claim::Enrolled(_))) {
            order.enrolments.entry(said.key).or_default().push((said.chain, said.seq));
        }
        Self { fleet, chains, events, ranges, order }
    }

    /// Returns the records that replace an entry in the rewritten log or, for `None`, all that remain at the end.
    pub(in crate::replica) fn place(&mut self, entry: Option<Entry>) -> Placed {
        let Some(entry) = entry else {
            let chains: Vec<ChainId> = self.chains.keys().copied().collect();
            chains.into_iter().for_each(|chain| self.place_chain(chain, u64::MAX));
            return self.order.end();
        };
        let overlaps = |(chain, from_seq, to_seq): &(ChainId, u64, u64)| {
            *chain == entry.chain && entry.first_seq <= *to_seq && entry.last_seq >= *from_seq
        };
        let may_be_damaged = self.ranges.iter().any(overlaps);
        let record = if may_be_damaged {
            sound(self.fleet, &entry.bytes)
        } else {
            Record::decode(self.fleet, &entry.bytes).ok()
        };
        if let Some(record) = record {
            self.place_needed(&record);
            self.order.add(record, Arc::clone(&entry.bytes), entry.last - entry.first + 1);
        }
        self.order.take()
    }

    /// Emits the recovered records that must precede a record: its chain predecessors and its events' dependencies.
    fn place_needed(&mut self, record: &Record) {
        self.place_chain(record.chain(), record.first_seq() - 1);
        if let Record::Group(group) = record {
            let needed: Vec<EventId> =
                group.events().flat_map(|event| event.header().dependencies.clone()).collect();
            for id in needed {
                if let Some(chain) = self.events.get(&id).copied() {
                    self.place_until(chain, id);
                }
            }
        }
    }

    fn place_chain(&mut self, chain: ChainId, to_seq: u64) {
        while self.front(chain).is_some_and(|record| record.first_seq() <= to_seq) {
            self.place_front(chain);
        }
    }

    fn place_until(&mut self, chain: ChainId, id: EventId) {
        while self.events.contains_key(&id) && self.front(chain).is_some() {
            self.place_front(chain);
        }
    }

    fn front(&self, chain: ChainId) -> Option<&Record> {
        self.chains.get(&chain)?.front()
    }

    /// Emits a chain's first remaining recovered record, after its prerequisites.
    ///
    /// Dependencies are a partial order and chains are emitted from the front, so the recursion depth is at most the
    /// number of chains.
    fn place_front(&mut self, chain: ChainId) {
        let Some(record) = self.chains.get_mut(&chain).and_then(VecDeque::pop_front) else { return };
        if let Record::Group(group) = &record {
            group.events().for_each(|event| {
                self.events.remove(&event.id());
            });
        }
        self.place_needed(&record);
        let places = record.last().seq - record.first_seq() + 1;
        let bytes = record.encode().into();
        self.order.add(record, bytes, places);
    }
}

/// Delays records as necessary so that they come out in an order in which a new peer can accept them.
#[derive(Default)]
struct Order {
    /// The scope's version vector, which tells which writer epochs are fenced.
    vector: Vector,
    /// Chain and sequence number of the events that enrol each key in this scope.
    enrolments: BTreeMap<Author, Vec<(ChainId, u64)>>,
    covered: Covered,
    placed: Placed,
    /// The last sequence number emitted of each chain.
    places: BTreeMap<ChainId, u64>,
    documents: BTreeMap<Document, Seen>,
    waiting: Vec<(Record, Arc<[u8]>, u64)>,
}

/// Summary of a document's events that have been emitted so far.
#[derive(Default)]
struct Seen {
    events: BTreeSet<EventId>,
    next_lamport: u64,
    has_checkpoint: bool,
}

impl Order {
    /// Adds a record with its encoding and the number of log positions that it occupies.
    fn add(&mut self, record: Record, bytes: Arc<[u8]>, places: u64) {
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
    fn admit(&mut self, mut record: Record, mut bytes: Arc<[u8]>, places: u64) -> bool {
        let is_chain_waiting = self.waiting.iter().any(|(waiting, ..)| waiting.chain() == record.chain());
        while let Record::Group(group) = &record
            && !is_chain_waiting
            && group.events().any(|event| self.is_droppable(event, group))
        {
            record = group.retain(|event| !self.is_droppable(event, group));
            bytes = record.encode().into();
        }
        if is_chain_waiting || !self.can_be_taken(&record) {
            self.waiting.push((record, bytes, places));
            return false;
        }
        self.let_through(&record, bytes, places)
    }

    fn take(&mut self) -> Placed {
        std::mem::take(&mut self.placed)
    }

    /// Returns all remaining records, including those that are still delayed.
    fn end(&mut self) -> Placed {
        let mut before = usize::MAX;
        while self.waiting.len() < before {
            before = self.waiting.len();
            self.try_waiting();
        }
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        self.placed.extend(waiting.map(|(_, bytes, places)| (bytes, places)));
        self.take()
    }

    /// Emits a record. Returns whether it may unblock others, because it contains a checkpoint or may enrol a key.
    fn let_through(&mut self, record: &Record, bytes: Arc<[u8]>, places: u64) -> bool {
        self.placed.push((bytes, places));
        let place = self.places.entry(record.chain()).or_default();
        *place = record.last().seq.max(*place);
        let Record::Group(group) = record else { return false };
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

    fn can_be_taken(&self, record: &Record) -> bool {
        let is_told =
            |(chain, seq): &(ChainId, u64)| self.places.get(chain).is_some_and(|place| place >= seq);
        let enrolments = self.enrolments.get(&record.chain().author);
        if enrolments.is_some_and(|enrolments| !enrolments.iter().any(is_told)) {
            return false;
        }
        match record {
            Record::Group(group) => group.events().all(|event| self.can_build(event, group)),
            Record::Gap(_) | Record::Fork(_) | Record::Closing(_) => true,
        }
    }

    fn is_droppable(&self, event: &Event, group: &Group) -> bool {
        is_covered(&self.covered, event.header()) && !self.can_build(event, group)
    }

    fn can_build(&self, event: &Event, group: &Group) -> bool {
        let header = event.header();
        // No checkpoint covers an entry. Its dependencies were placed before it, unless a trim dropped them.
        if header.document.kind() == Kind::Entry {
            return true;
        }
        if let Some(checkpoint) = Checkpoint::in_event(event) {
            return checkpoint.covered().iter().all(|(chain, seq)| {
                let is_own = *chain == header.chain || chain.is_closing() || self.vector.is_closed(chain);
                is_own || self.places.get(chain).is_some_and(|place| place >= seq)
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
