//! Reads events and document histories from the log, including staged and recovered events that are not in it yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::authority::{Heads, RevocationCutoffs, RevocationList, StatementPosition};
use crate::document::Effect;
use crate::event::record::LogRecord;
use crate::event::record::group::visit_document_names;
use crate::event::{ChainId, Event};
use crate::ids::{Author, EventId};
use crate::log::LogEntry;
use crate::name::{Document, Kind, Scope};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::ScopeState;
use crate::store::StoreError;

/// One event of a document's history.
#[derive(Debug, Clone)]
pub struct HistoryEntry {
    /// The event.
    pub event: Arc<Event>,
    /// Whether the event takes effect or is invalidated.
    pub effect: Effect,
    /// Its position in this replica's log.
    pub position: u64,
}

/// One page of a scope's events.
#[derive(Debug, Clone, Default)]
pub struct EventsRead {
    /// The events in this replica's log order, which is a causal order.
    pub entries: Vec<HistoryEntry>,
    /// The position to continue from: pass it as `after`.
    pub next: u64,
    /// Whether the read reached the end of the scope's log.
    pub end: bool,
}

/// Whether a read of histories may skip log entries by the document index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica) enum LogAccess {
    Indexed,
    FullScan,
}

impl ReplicaStorage {
    /// Returns a document's events in log order, including staged ones.
    pub(in crate::replica) fn history(&self, document: &Document) -> Result<Vec<HistoryEntry>, StoreError> {
        let mut histories = self.histories(&document.scope(), &BTreeSet::from([document]))?;
        Ok(histories.remove(document).unwrap_or_default())
    }

    /// Returns the histories of several documents of one scope.
    pub(in crate::replica) fn histories(
        &self,
        scope: &Scope,
        wanted: &BTreeSet<&Document>,
    ) -> Result<BTreeMap<Document, Vec<HistoryEntry>>, StoreError> {
        if !scope.is_entries() {
            return self.scan_histories(scope, wanted);
        }
        let (mut histories, mut unindexed) = (BTreeMap::new(), BTreeSet::new());
        for document in wanted {
            match self.indexed_history(document)? {
                Some(history) => drop(histories.insert((*document).clone(), history)),
                None => drop(unindexed.insert(*document)),
            }
        }
        if !unindexed.is_empty() {
            histories.extend(self.scan_histories(scope, &unindexed)?);
        }
        Ok(histories)
    }

    /// Reads the histories of several documents in one pass over their scope's log, ignoring the records of entries.
    pub(in crate::replica) fn scan_histories(
        &self,
        scope: &Scope,
        wanted: &BTreeSet<&Document>,
    ) -> Result<BTreeMap<Document, Vec<HistoryEntry>>, StoreError> {
        self.read_histories(scope, wanted, LogAccess::Indexed)
    }

    /// Reads histories as [`Self::scan_histories`] does. The result is the same for either access.
    pub(in crate::replica) fn read_histories(
        &self,
        scope: &Scope,
        wanted: &BTreeSet<&Document>,
        access: LogAccess,
    ) -> Result<BTreeMap<Document, Vec<HistoryEntry>>, StoreError> {
        let names: BTreeSet<_> = wanted.iter().map(|document| (document.kind(), document.name())).collect();
        let mut histories = BTreeMap::<Document, Vec<HistoryEntry>>::new();
        let mut outcome = Ok(());
        let is_wanted = |event: &&Arc<Event>| wanted.contains(&event.header().document);
        let mut keep = |row: HistoryEntry| {
            histories.entry(row.event.header().document.clone()).or_default().push(row);
        };
        let row = |event: &Arc<Event>, position| HistoryEntry {
            effect: self.authority.effect_of(event),
            event: Arc::clone(event),
            position,
        };
        // Recovered events are not in the log yet, but other events may already depend on them.
        for fault in self.missing.ranges(scope) {
            fault.events().filter(is_wanted).for_each(|event| keep(row(event, fault.after())));
        }
        let mut take = |entry: &LogEntry| {
            let mut concerns = false;
            let header = visit_document_names(&entry.bytes, &mut |kind, name| {
                concerns |= names.contains(&(kind, name))
            });
            if (header.is_ok() && !concerns) || self.catalog.is_fenced(scope, &entry.chain) {
                return ControlFlow::Continue(());
            }
            match self.decode(&entry.bytes) {
                Ok(LogRecord::Group(group)) => {
                    let events = group.events().filter(is_wanted);
                    events.for_each(|event| keep(row(event, entry.position(event.header().author_seq))));
                    ControlFlow::Continue(())
                }
                Ok(LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_)) => {
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    outcome = Err(error);
                    ControlFlow::Break(())
                }
            }
        };
        match access {
            LogAccess::Indexed => self.log.visit_documents(scope, wanted, &mut |entry| take(&entry))?,
            LogAccess::FullScan => self.log.visit(scope, 0, &mut |entry| take(&entry))?,
        }
        let staged = self.log.staged().iter().filter(|(staged, _)| staged == scope);
        let _ = staged.map(|(_, entry)| entry).try_for_each(&mut take);
        outcome?;
        let open = self.signer.open_events(scope).filter(|(event, _)| is_wanted(event));
        open.for_each(|(event, position)| keep(row(event, position)));
        if scope.is_entries() {
            histories.values_mut().for_each(|history| self.trims.filter(scope, history));
        }
        Ok(histories)
    }

    /// Returns the event at a position of a scope's log, or `None` if there is none or it was pruned. Costs one read.
    pub(in crate::replica) fn event_at(
        &self,
        scope: &Scope,
        position: u64,
    ) -> Result<Option<HistoryEntry>, StoreError> {
        Ok(self.record_at(scope, position)?.into_iter().find(|entry| entry.position == position))
    }

    /// Returns the events of the group that contains a position of a scope's log. Costs one read.
    pub(in crate::replica) fn record_at(
        &self,
        scope: &Scope,
        position: u64,
    ) -> Result<Vec<HistoryEntry>, StoreError> {
        let read = self.log.read(scope, position.saturating_sub(1), 1)?;
        match read.entries.first().filter(|entry| entry.first <= position) {
            Some(entry) => self.events_of(entry),
            None => Ok(vec![]),
        }
    }

    /// Reads a scope's durable events after a position: about `bytes_max` bytes of log, and at least one record.
    pub(in crate::replica) fn events(
        &self,
        scope: &Scope,
        after: u64,
        bytes_max: usize,
    ) -> Result<EventsRead, StoreError> {
        let read = self.log.read(scope, after, bytes_max)?;
        let mut entries = Vec::new();
        for entry in &read.entries {
            entries.extend(self.events_of(entry)?);
        }
        Ok(EventsRead { entries, next: read.next, end: read.end })
    }

    /// Decodes the events of one log entry, each with its effect and position.
    fn events_of(&self, entry: &LogEntry) -> Result<Vec<HistoryEntry>, StoreError> {
        let LogRecord::Group(group) = self.decode(&entry.bytes)? else { return Ok(vec![]) };
        let event = |event: &Arc<Event>| HistoryEntry {
            effect: self.authority.effect_of(event),
            event: Arc::clone(event),
            position: entry.position(event.header().author_seq),
        };
        Ok(group.events().map(event).collect())
    }

    /// Visits every decodable record in a scope's log, including staged ones.
    pub(in crate::replica) fn visit_records(
        &self,
        scope: &Scope,
        visit: &mut dyn FnMut(&LogEntry, &LogRecord),
    ) -> Result<(), StoreError> {
        let mut show = |entry: &LogEntry| {
            if let Ok(record) = LogRecord::decode(self.fleet, &entry.bytes) {
                visit(entry, &record);
            }
        };
        self.log.visit(scope, 0, &mut |entry| {
            show(&entry);
            ControlFlow::Continue(())
        })?;
        let staged = self.log.staged().iter().filter(|(staged, _)| staged == scope);
        staged.for_each(|(_, entry)| show(entry));
        Ok(())
    }

    /// Returns the ids of a chain's stored events up to `to_seq`, by sequence number. Scans the scope's log.
    pub(in crate::replica) fn stored_ids(
        &self,
        scope: &Scope,
        chain: &ChainId,
        to_seq: u64,
    ) -> Result<BTreeMap<u64, EventId>, StoreError> {
        let mut ids = BTreeMap::new();
        self.visit_records(scope, &mut |entry, record| {
            if entry.chain != *chain || entry.first_seq > to_seq {
                return;
            }
            match record {
                LogRecord::Group(group) => {
                    let places = group.items().iter().zip(group.first_seq()..);
                    places.filter(|(_, seq)| *seq <= to_seq).for_each(|(item, seq)| {
                        // The first id wins: a later group from another branch of a fork may list different ids.
                        ids.entry(seq).or_insert(item.id());
                    });
                }
                LogRecord::Gap(gap) if gap.last.seq <= to_seq => {
                    ids.entry(gap.last.seq).or_insert(gap.last.id);
                }
                LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => {}
            }
        })?;
        Ok(ids)
    }

    /// Returns an author's `Member` events, which enrol nodes, including staged ones. Scans every scope in which it
    /// wrote.
    pub(in crate::replica) fn member_events_by(
        &self,
        author: &Author,
    ) -> Result<Vec<Arc<Event>>, StoreError> {
        let mut events = vec![];
        let fleet = self.fleet;
        let mut collect = |entry: &LogEntry| {
            if entry.chain.author == *author
                && let Ok(LogRecord::Group(group)) = LogRecord::decode(fleet, &entry.bytes)
            {
                let of_keys = |event: &&Arc<Event>| event.header().document.kind() == Kind::Member;
                events.extend(group.events().filter(of_keys).cloned());
            }
        };
        let written = |state: &ScopeState| state.vector.iter().any(|(chain, _)| chain.author == *author);
        for (scope, _) in self.catalog.scopes().filter(|(_, state)| written(state)) {
            self.log.visit(scope, 0, &mut |entry| {
                collect(&entry);
                ControlFlow::Continue(())
            })?;
        }
        self.log.staged().iter().for_each(|(_, entry)| collect(entry));
        Ok(events)
    }

    /// Returns the last durable sequence number of each of a key's chains, as cutoffs for revoking it.
    pub(in crate::replica) fn written_by(&self, key: &Author) -> RevocationCutoffs {
        let mut written = RevocationCutoffs::default();
        for (scope, state) in self.catalog.scopes() {
            let is_own = |chain: &ChainId| chain.author == *key && !chain.is_closing();
            for (chain, head) in state.durable.iter().filter(|(chain, _)| is_own(chain)) {
                let named = self.authority.branch(scope, &chain).map(|branch| branch.last);
                written.let_stand(scope, chain.boot, named.unwrap_or(head).last_place());
            }
        }
        written
    }

    /// Returns the encoded records that prove a key's revocation, reduced so that they reveal nothing else to the peer.
    pub(in crate::replica) fn proof_of_revocation(&self, key: &Author) -> Result<Vec<Vec<u8>>, StoreError> {
        let proofs = self.authority.proofs_of_revocation(key);
        if proofs.is_empty() {
            return Ok(vec![]);
        }
        let wanted: BTreeSet<StatementPosition> = proofs.iter().flatten().copied().collect();
        let mut found: BTreeMap<StatementPosition, Vec<u8>> = BTreeMap::new();
        self.log.visit(&Scope::fleet(), 0, &mut |entry| {
            let places = (entry.chain, entry.first_seq)..=(entry.chain, entry.last_seq);
            let mut places = wanted.range(places).peekable();
            if places.peek().is_some()
                && let Ok(LogRecord::Group(group)) = LogRecord::decode(self.fleet, &entry.bytes)
            {
                let alone = |seq| group.retain(|event| event.header().author_seq == seq).encode();
                found.extend(places.map(|place| (*place, alone(place.1))));
            }
            ControlFlow::Continue(())
        })?;
        let whole =
            |proof: &Vec<StatementPosition>| proof.iter().map(|place| found.get(place).cloned()).collect();
        Ok(proofs.iter().find_map(whole).unwrap_or_default())
    }

    /// Builds the pinned heads for revoking a hub's key with these cutoffs. Keys of sites get none.
    pub(in crate::replica) fn heads_to_pin(
        &self,
        key: &Author,
        list: &RevocationList,
    ) -> Result<Heads, StoreError> {
        if self.authority.outlives_sites(key) {
            list.heads(|scope, boot, seq| self.id_at(scope, &ChainId { author: *key, boot }, seq))
        } else {
            Ok(Heads::new())
        }
    }

    fn id_at(&self, scope: &Scope, chain: &ChainId, seq: u64) -> Result<Option<EventId>, StoreError> {
        let named = self.authority.branch(scope, chain).map(|branch| branch.last);
        let head = self.catalog.scope(scope).and_then(|state| state.durable.head(chain));
        match named.into_iter().chain(head).find(|head| head.seq == seq) {
            Some(head) => Ok(Some(head.id)),
            None if head.is_some_and(|head| head.last_place() >= seq) => {
                Ok(self.stored_ids(scope, chain, seq)?.remove(&seq))
            }
            None => Ok(None),
        }
    }
}
