//! The index from an entry to the log positions of its events.
//!
//! The entry's record holds the newest positions, and overflow records hold the others. The index is advisory:
//! a reader checks that it leads to the expected events, and otherwise scans the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::document::Effect;
use crate::event::Event;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::record::LogRecord;
use crate::event::record::group::{EventGroup, GroupItem};
use crate::ids::EventId;
use crate::log::LogEntry;
use crate::name::{Document, Scope};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::{ENTRY_RECORD_VERSION, body};
use crate::replica::storage::history::HistoryEntry;
use crate::store::keys::{KeyRange, ScopeTable};
use crate::store::{ScanOrder, StoreError, scan_around};

/// Maximum number of positions in an entry's record, and the exact number in each overflow record.
const POSITIONS_PER_RECORD: usize = 128;
/// Maximum number of cached decoded events, about 700 bytes each. The cache is emptied here or at `CACHED_BYTES_MAX`.
const CACHED_EVENTS_MAX: usize = 12 << 10;
/// Maximum stored size in bytes of the cached events.
const CACHED_BYTES_MAX: usize = 3 << 20;

/// Receives an event of an entry with its position.
type VisitEvent<'a> = dyn FnMut(&Arc<Event>, u64) -> ControlFlow<()> + 'a;

/// The log positions of an entry's events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::replica) struct Positions {
    /// The newest positions in ascending order. Empty only if there are none at all.
    recent: Vec<u64>,
    /// The number of older positions, which overflow records hold.
    spilled: u64,
    /// The lowest position in the overflow records.
    first_spilled: u64,
}

impl Positions {
    /// Returns the least position, or 0.
    pub(in crate::replica) fn first(&self) -> u64 {
        if self.has_overflow() { self.first_spilled } else { self.recent.first().copied().unwrap_or(0) }
    }

    pub(in crate::replica) fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// Returns the greatest position, or 0.
    pub(in crate::replica) fn last(&self) -> u64 {
        self.recent.last().copied().unwrap_or(0)
    }

    /// Adds a position that is greater than all others.
    pub(in crate::replica) fn push(&mut self, position: u64) {
        assert!(position > self.last(), "events are indexed in log order");
        self.recent.push(position);
    }

    pub(super) fn has_overflow(&self) -> bool {
        self.spilled > 0
    }

    /// Returns whether a position is indexed, or lies in the range of the overflow records.
    fn may_contain(&self, position: u64) -> bool {
        match self.recent.binary_search(&position) {
            Err(0) => self.has_overflow() && position >= self.first_spilled,
            found => found.is_ok(),
        }
    }

    /// Moves the oldest positions out until the rest fits into the entry's record. Returns the overflow records.
    pub(super) fn spill(&mut self, scope: &Scope, name: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let count = self.recent.len().saturating_sub(1) / POSITIONS_PER_RECORD * POSITIONS_PER_RECORD;
        if count > 0 && !self.has_overflow() {
            self.first_spilled = self.recent[0];
        }
        self.spilled += count as u64;
        let spilled: Vec<u64> = self.recent.drain(..count).collect();
        let record = |positions: &[u64]| {
            let mut writer = BinaryWriter { bytes: vec![ENTRY_RECORD_VERSION] };
            encode_ascending(&mut writer, positions);
            (overflow_key(scope, name, positions[positions.len() - 1]), writer.bytes)
        };
        spilled.chunks(POSITIONS_PER_RECORD).map(record).collect()
    }

    pub(super) fn encode(&self, writer: &mut BinaryWriter) {
        encode_ascending(writer, &self.recent);
        writer.varint(self.spilled);
        if self.has_overflow() {
            writer.varint(self.first_spilled);
        }
    }

    pub(super) fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let recent = decode_ascending(reader)?;
        let spilled = reader.varint("older positions")?;
        let first_spilled = if spilled > 0 { reader.varint("first position")? } else { 0 };
        Ok(Self { recent, spilled, first_spilled })
    }
}

impl FromIterator<u64> for Positions {
    fn from_iter<I: IntoIterator<Item = u64>>(positions: I) -> Self {
        let mut recent: Vec<u64> = positions.into_iter().collect();
        recent.sort_unstable();
        recent.dedup();
        Self { recent, spilled: 0, first_spilled: 0 }
    }
}

/// Decoded groups by their first position. Decoding one event needs the ids of all before it in its group.
#[derive(Debug, Default)]
pub(super) struct GroupCache {
    groups: BTreeMap<u64, EventGroup>,
    events: usize,
    bytes: usize,
}

impl GroupCache {
    fn get(&self, position: u64) -> Option<Arc<Event>> {
        let (first, group) = self.groups.range(..=position).next_back()?;
        match group.items().get(usize::try_from(position - first).ok()?)? {
            GroupItem::Event(event) => Some(Arc::clone(event)),
            GroupItem::Missing(_) => None,
        }
    }

    fn insert(&mut self, entry: &LogEntry, group: EventGroup) {
        if self.events >= CACHED_EVENTS_MAX || self.bytes >= CACHED_BYTES_MAX {
            *self = Self::default();
        }
        self.events += group.items().len();
        self.bytes += entry.bytes.len();
        self.groups.insert(entry.first, group);
    }
}

impl ReplicaStorage {
    /// Visits an entry's events before a position, newest first, staged ones too. Returns false if the index is wrong.
    pub(in crate::replica) fn visit_entry_back(
        &self,
        document: &Document,
        end: u64,
        visit: &mut VisitEvent<'_>,
    ) -> Result<bool, StoreError> {
        let record = match self.entry_record(document) {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(true),
            Err(StoreError::Damaged { .. }) => return Ok(false),
            Err(error) => return Err(error),
        };
        let scope = document.scope();
        let (mut positions, mut left) = (&record.positions.recent, record.positions.spilled);
        let mut overflow;
        loop {
            for position in positions.iter().rev().filter(|position| **position < end) {
                if *position < self.trims.kept_from(&scope) {
                    return Ok(true);
                }
                let event = self.indexed_event(&scope, *position)?;
                match event.filter(|event| event.header().document == *document) {
                    Some(event) if self.trims.drops(&scope, &event) => {}
                    Some(event) if visit(&event, *position).is_break() => return Ok(true),
                    Some(_) => {}
                    None if *position <= self.trims.trimmed_through(&scope) => {}
                    None => return Ok(false),
                }
            }
            let Some(before) = positions.first().filter(|_| left > 0) else { return Ok(left == 0) };
            overflow = self.overflow_before(&scope, document.name(), *before)?;
            left = left.saturating_sub(overflow.len() as u64);
            positions = &overflow;
        }
    }

    /// Returns an entry's events in log order, or `None` if the index lacks a head or a dependency.
    pub(in crate::replica) fn indexed_history(
        &self,
        document: &Document,
    ) -> Result<Option<Vec<HistoryEntry>>, StoreError> {
        let mut history = vec![];
        let is_valid = self.visit_entry_back(document, u64::MAX, &mut |event, position| {
            let effect = self.authority.effect_of(event);
            history.push(HistoryEntry { event: Arc::clone(event), effect, position });
            ControlFlow::Continue(())
        })?;
        if !is_valid {
            return Ok(None);
        }
        history.reverse();
        let scope = document.scope();
        self.trims.filter(&scope, &mut history);
        if self.trims.is_trimmed(&scope) {
            return Ok(Some(history));
        }
        let ids: BTreeSet<EventId> = history.iter().map(|row| row.event.id()).collect();
        let record = self.entry_record(document)?;
        let heads = record.iter().flat_map(|record| record.state.heads());
        let mut needed = heads.chain(history.iter().flat_map(|row| &row.event.header().dependencies));
        let is_complete = needed.all(|id| ids.contains(id));
        Ok(is_complete.then_some(history))
    }

    /// Returns the entries whose stored records are unreadable, or lack an event of this log record.
    pub(in crate::replica) fn stale_entries(
        &self,
        entry: &LogEntry,
        record: &LogRecord,
    ) -> Result<Vec<Document>, StoreError> {
        let mut stale = vec![];
        let LogRecord::Group(group) = record else { return Ok(stale) };
        for event in group
            .events()
            .filter(|event| group.scope().is_entries() && !self.trims.drops(group.scope(), event))
        {
            let header = event.header();
            let record = match self.durable_entry(&header.document) {
                Err(StoreError::Damaged { .. }) => None,
                record => record?,
            };
            let is_recorded = record.is_some_and(|record| {
                let is_executed = record.state.has_applied(&header.chain, header.author_seq);
                record.positions.may_contain(entry.position(header.author_seq))
                    && (is_executed || self.authority.effect_of(event) == Effect::Forked)
            });
            stale.extend((!is_recorded).then(|| header.document.clone()));
        }
        Ok(stale)
    }

    /// Returns the event at a position, whether it is committed, staged or not signed yet.
    fn indexed_event(&self, scope: &Scope, position: u64) -> Result<Option<Arc<Event>>, StoreError> {
        if let Some(event) = self.entries.groups.borrow().get(position) {
            return Ok(Some(event));
        }
        let mut found = None;
        if position > self.log.position() {
            if let Some((event, _)) = self.signer.open_events(scope).find(|(_, open)| *open == position) {
                return Ok(Some(Arc::clone(event)));
            }
            let staged = self.log.staged();
            let at = staged.partition_point(|(_, entry)| entry.last < position);
            found = staged.get(at).map(|(_, entry)| entry.clone());
        } else {
            self.log.visit(scope, position.saturating_sub(1), &mut |entry| {
                found = Some(entry);
                ControlFlow::Break(())
            })?;
        }
        let Some(entry) = found.filter(|entry| entry.first <= position) else { return Ok(None) };
        let Ok(LogRecord::Group(group)) = self.decode(&entry.bytes) else { return Ok(None) };
        let mut groups = self.entries.groups.borrow_mut();
        groups.insert(&entry, group);
        Ok(groups.get(position))
    }

    /// Returns the positions of the last overflow record before a position, or none if that is unreadable.
    fn overflow_before(&self, scope: &Scope, name: &str, before: u64) -> Result<Vec<u64>, StoreError> {
        let mut positions = None;
        let range = (overflow_key(scope, name, 0), overflow_key(scope, name, before));
        let _first = scan_around(self.log.store(), range, ScanOrder::Descending, &mut |_, value| {
            let body = value.and_then(|value| body(ENTRY_RECORD_VERSION, value).ok());
            positions = body.and_then(|body| decode_ascending(&mut BinaryReader::new(body)).ok());
            ControlFlow::Break(())
        })?;
        Ok(positions.unwrap_or_default())
    }
}

/// Returns the range of the keys of an entry's overflow records.
pub(super) fn overflow_range(scope: &Scope, name: &str) -> KeyRange {
    (overflow_key(scope, name, 0), overflow_key(scope, name, u64::MAX))
}

fn overflow_key(scope: &Scope, name: &str, last: u64) -> Vec<u8> {
    ScopeTable::Positions.key(scope, &[name.as_bytes(), &[0], &last.to_be_bytes()])
}

fn encode_ascending(writer: &mut BinaryWriter, positions: &[u64]) {
    writer.varint(positions.len() as u64);
    let mut before = 0;
    for position in positions {
        writer.varint(position - std::mem::replace(&mut before, *position));
    }
}

fn decode_ascending(reader: &mut BinaryReader<'_>) -> Result<Vec<u64>, DecodeError> {
    let count = reader.count(POSITIONS_PER_RECORD, "positions")?;
    let (mut positions, mut position) = (Vec::with_capacity(count), 0u64);
    for _ in 0..count {
        position = position.saturating_add(reader.varint("position")?);
        positions.push(position);
    }
    Ok(positions)
}
