//! Prunes compacted events from the log, while keeping it replicable to an empty peer in one pass.
//!
//! A peer can accept an event that depends on pruned ones once it has a checkpoint that compacts them. But the nodes of
//! a site write concurrently, so the log can contain events before a checkpoint that are concurrent with it. Their
//! dependencies are retained until a later checkpoint compacts those events too. Gaps have a similar constraint: a peer
//! accepts a checkpoint only after receiving events or gaps for everything that it compacts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::document::checkpoint::Checkpoint;
use crate::event::record::LogRecord;
use crate::event::record::gap::Gap;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::event::{ChainId, Event, Header};
use crate::ids::{Author, EventId};
use crate::log::LogEntry;
use crate::name::{Document, Scope};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::CompactedByDocument;
use crate::replica::storage::catalog::small_map::SmallMap;
use crate::store::StoreError;

/// A scope is pruned once compacted events make up at least 1/N of its log.
///
/// Pruning rewrites the rest of the log, so this limits the write amplification to three bytes per byte dropped.
const PRUNE_SHARE: u64 = 4;
/// The stricter 1/N threshold while the scope has unflushed entries, which pruning cannot drop.
const PRUNE_SHARE_BUSY: u64 = 2;

impl ReplicaStorage {
    /// Returns whether enough of a scope's log is compacted to justify rewriting the rest.
    pub(super) fn is_worth_pruning(&self, scope: &Scope) -> bool {
        let Some(state) = self.catalog.scope(scope) else { return false };
        let share = if self.log.has_unflushed(scope) { PRUNE_SHARE_BUSY } else { PRUNE_SHARE };
        let covered = state.weight.covered_bytes;
        covered > 0 && covered.saturating_mul(share) >= state.weight.log_bytes
    }

    /// Rewrites a scope's log without its compacted events and fenced writer epochs. Costs the size of the log.
    pub(super) fn prune(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let Some(state) = self.catalog.scope(scope) else { return Ok(()) };
        let covered = state.compacted.clone();
        let settled = state.flushed;
        let fleet = self.fleet;
        let mut closed = FencedEpochFilter::new(state.vector.clone(), state.fences.clone());
        let needed = self.still_needed_events(scope, &covered, settled)?;
        let mut ends = BTreeMap::new();
        let is_droppable =
            |event: &Event| is_compacted(&covered, event.header()) && !needed.contains(&event.id());
        self.log.drop_index(scope)?;
        let log_bytes = self.log.rewrite(scope, |entries| {
            let open = entries.into_iter().filter_map(|entry| closed.pass(entry));
            let read = open
                .map(|entry| DecodedLogEntry { record: LogRecord::decode(fleet, &entry.bytes).ok(), entry });
            let thinned = read.filter_map(|read| drop_events(read, &is_droppable));
            join_gaps(thinned.filter_map(|read| trim_overlapping_gap(read, &mut ends)).collect())
        })?;
        self.catalog.note_pruned(scope, log_bytes);
        self.write_scope(scope, settled)?;
        self.index_log(scope)
    }

    /// Returns the compacted events that must be retained, because a later event depends on them and no checkpoint
    /// between the two in the log compacts them.
    ///
    /// Unflushed events are retained anyway. Scans the scope's log.
    fn still_needed_events(
        &self,
        scope: &Scope,
        covered: &CompactedByDocument,
        settled: u64,
    ) -> Result<BTreeSet<EventId>, StoreError> {
        let mut needed = BTreeSet::new();
        let mut behind = BTreeMap::<Document, LaterEvents>::new();
        self.log.visit_back(scope, &mut |entry| {
            let Ok(LogRecord::Group(group)) = LogRecord::decode(self.fleet, &entry.bytes) else {
                return ControlFlow::Continue(());
            };
            let events: Vec<_> =
                group.events().filter(|event| event.header().document.is_site_written()).collect();
            for event in events.into_iter().rev() {
                let header = event.header();
                let behind = behind.entry(header.document.clone()).or_default();
                if entry.last <= settled && is_compacted(covered, header) {
                    if !behind.needs(event) {
                        continue;
                    }
                    needed.insert(event.id());
                }
                match Checkpoint::in_event(event) {
                    None => behind.build_on(&header.dependencies),
                    Some(checkpoint) if self.authority.effect_of(event).covers() => {
                        behind.checkpoints.push(checkpoint)
                    }
                    Some(_) => {}
                }
            }
            ControlFlow::Continue(())
        })?;
        Ok(needed)
    }

    /// Recomputes what a scope's checkpoints compact, ignoring those after a fork or in fenced writer epochs, which
    /// replicas need not store.
    ///
    /// Returns whether less is compacted than before. The already pruned events then count as missing, until a peer
    /// sends them or another checkpoint compacts them.
    pub(in crate::replica) fn recompute_compaction(&mut self, scope: &Scope) -> Result<bool, StoreError> {
        let before = self.catalog.take_compacted(scope);
        if before.is_empty() {
            return Ok(false);
        }
        let mut checkpoints: Vec<Arc<Event>> = vec![];
        self.visit_records(scope, &mut |entry, record| {
            if let LogRecord::Group(group) = record
                && !self.catalog.is_fenced(scope, &entry.chain)
            {
                checkpoints
                    .extend(group.events().filter(|event| Checkpoint::in_event(event).is_some()).cloned());
            }
        })?;
        for event in &checkpoints {
            self.record_checkpoint(event);
        }
        let Some(state) = self.catalog.scope(scope) else { return Ok(false) };
        let is_covered = |key, (chain, seq): &(ChainId, u64)| {
            state.vector.is_closed(chain)
                || state.compacted.get(key).is_some_and(|covered| covered.reaches(chain, *seq))
        };
        Ok(before.iter().any(|(key, rows)| !rows.entries().iter().all(|row| is_covered(key, row))))
    }

    /// Records which events a checkpoint compacts. Returns false if the event is not a checkpoint that compacts any.
    ///
    /// Compacted events stay compacted even if the checkpoint's author is later revoked.
    pub(in crate::replica) fn record_checkpoint(&mut self, event: &Event) -> bool {
        let header = event.header();
        let document = &header.document;
        if !document.is_site_written() || !self.authority.effect_of(event).covers() {
            return false;
        }
        let Some(checkpoint) = Checkpoint::in_event(event) else { return false };
        self.catalog.mark_compacted(document, checkpoint.covered());
        true
    }
}

/// Filters the entries of fenced writer epochs out of a scope's log while it is rewritten.
pub(in crate::replica) struct FencedEpochFilter {
    vector: VersionVector,
    fences: SmallMap<Author, Arc<[u8]>>,
    placed: BTreeSet<Author>,
}

impl FencedEpochFilter {
    pub(in crate::replica) fn new(vector: VersionVector, closings: SmallMap<Author, Arc<[u8]>>) -> Self {
        Self { vector, fences: closings, placed: BTreeSet::new() }
    }

    /// Returns the entry to keep, if any. An author's first dropped entry is replaced by its epoch fence.
    ///
    /// A peer that reads the log from the start thus gets the fence before checkpoints that refer to it. The fence also
    /// stays at its original position, for peers that are already past the start.
    fn pass(&mut self, entry: LogEntry) -> Option<LogEntry> {
        let author = entry.chain.author;
        let is_older = entry.chain.is_closing() && entry.last_seq < self.vector.closed_before(&author);
        if !is_older && !self.vector.is_closed(&entry.chain) {
            if entry.chain.is_closing() {
                self.placed.insert(author);
            }
            return Some(entry);
        }
        let closing = self.fences.get(&author).filter(|_| !self.placed.contains(&author))?;
        self.placed.insert(author);
        LogEntry::new(entry.last, 1, Arc::clone(closing))
    }
}

/// What the retained later events of a document need, accumulated while scanning the log backwards.
#[derive(Default)]
struct LaterEvents {
    /// The later checkpoints, newest first.
    checkpoints: Vec<Checkpoint>,
    /// Each dependency of a later event, with the number of checkpoints that follow the earliest such event.
    built_on: BTreeMap<EventId, usize>,
}

impl LaterEvents {
    fn build_on(&mut self, dependencies: &[EventId]) {
        self.built_on.extend(dependencies.iter().map(|id| (*id, self.checkpoints.len())));
    }

    fn needs(&self, event: &Event) -> bool {
        let Some(behind) = self.built_on.get(&event.id()) else { return false };
        let Header { chain, author_seq, .. } = event.header();
        let covers = |checkpoint: &Checkpoint| {
            checkpoint.covered().iter().any(|(covered, seq)| covered == chain && seq >= author_seq)
        };
        !self.checkpoints[*behind..].iter().any(covers)
    }
}

pub(in crate::replica) fn is_compacted(covered: &CompactedByDocument, header: &Header) -> bool {
    covered.get(&header.document).is_some_and(|covered| covered.reaches(&header.chain, header.author_seq))
}

/// A log entry with its decoded record, or `None` if it cannot be decoded.
#[derive(Debug, Clone, PartialEq)]
struct DecodedLogEntry {
    entry: LogEntry,
    record: Option<LogRecord>,
}

impl DecodedLogEntry {
    /// Creates an entry for a gap that ends at log position `last`. It spans one position per event, as far as they
    /// exist.
    fn gap(gap: Gap, last: u64) -> Option<Self> {
        let places = gap.last.seq - gap.first_seq + 1;
        let first = (last + 1).saturating_sub(places).max(1);
        Self::new(first, last + 1 - first, LogRecord::Gap(gap))
    }

    fn new(first: u64, places: u64, record: LogRecord) -> Option<Self> {
        Some(Self { entry: LogEntry::new(first, places, record.encode().into())?, record: Some(record) })
    }
}

/// Removes the droppable events from an entry's group, leaving a gap if none remains.
fn drop_events(read: DecodedLogEntry, is_droppable: &impl Fn(&Event) -> bool) -> Option<DecodedLogEntry> {
    match &read.record {
        Some(LogRecord::Group(group)) if group.events().any(|event| is_droppable(event)) => {
            let LogEntry { first, last, .. } = read.entry;
            DecodedLogEntry::new(first, last - first + 1, group.retain(|event| !is_droppable(event)))
        }
        _ => Some(read),
    }
}

/// Shortens or drops a gap that overlaps earlier entries of its chain, as happens when copies of groups overlapped.
///
/// Otherwise a peer that cannot accept one of those events yet would accept the gap, and consider the event pruned.
fn trim_overlapping_gap(
    read: DecodedLogEntry,
    ends: &mut BTreeMap<ChainId, ChainHead>,
) -> Option<DecodedLogEntry> {
    let Some(record @ (LogRecord::Group(_) | LogRecord::Gap(_))) = &read.record else { return Some(read) };
    let end = ends.get(&read.entry.chain).copied();
    let last = record.last();
    if end.is_none_or(|end| end.seq < last.seq) {
        ends.insert(read.entry.chain, last);
    }
    match (record, end) {
        (LogRecord::Gap(_), Some(end)) if last.seq <= end.seq => None,
        (LogRecord::Gap(gap), Some(end)) if gap.first_seq <= end.seq => {
            let gap = Gap { first_seq: end.seq + 1, previous: Some(end.id), ..gap.clone() };
            DecodedLogEntry::gap(gap, read.entry.last)
        }
        _ => Some(read),
    }
}

/// Merges consecutive gaps of a chain into one, at the position of the later gap, so that pruned events take constant
/// space.
///
/// A gap never moves past a checkpoint that compacts part of it, because a new peer must receive the gap first.
fn join_gaps(entries: Vec<DecodedLogEntry>) -> Vec<LogEntry> {
    let mut kept: Vec<Option<LogEntry>> = Vec::with_capacity(entries.len());
    let mut open: BTreeMap<ChainId, (usize, Gap)> = BTreeMap::new();
    for DecodedLogEntry { entry, record } in entries {
        let chain = entry.chain;
        let gap = match record {
            Some(LogRecord::Gap(gap)) => gap,
            other => {
                open.remove(&chain);
                if let Some(LogRecord::Group(group)) = other {
                    let checkpoints = group.events().filter_map(|event| Checkpoint::in_event(event));
                    for (chain, seq) in checkpoints.flat_map(|checkpoint| checkpoint.covered().to_vec()) {
                        if open.get(&chain).is_some_and(|(_, gap)| gap.first_seq <= seq) {
                            open.remove(&chain);
                        }
                    }
                }
                kept.push(Some(entry));
                continue;
            }
        };
        let joined = open.get(&chain).and_then(|(place, earlier)| Some((*place, earlier.join(&gap)?)));
        let Some((place, joined)) = joined else {
            open.insert(chain, (kept.len(), gap));
            kept.push(Some(entry));
            continue;
        };
        kept[place] = None;
        kept.push(DecodedLogEntry::gap(joined.clone(), entry.last).map(|read| read.entry));
        open.insert(chain, (kept.len() - 1, joined));
    }
    kept.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::name::Kind;
    use serde_json::json;

    use super::*;
    use crate::replica::tests::{document, fleet};
    use crate::testing::put;

    #[test]
    fn gap_does_not_overlap_earlier_entries() {
        let (_, _, mut edge) = fleet();
        (1..4).for_each(|round| {
            put(
                &mut edge,
                Kind::Machine,
                "acme",
                "store-17.m1",
                json!({"spec": {"model": round.to_string()}}),
            );
        });
        edge.commit().unwrap();
        let scope = document(Kind::Machine, "store-17.m1").scope();
        let group = edge.log(&scope, 0, usize::MAX).unwrap().entries.pop().unwrap();
        let fleet = crate::testing::fleet();
        let LogRecord::Group(events) = LogRecord::decode(fleet, &group.bytes).unwrap() else {
            panic!("a group")
        };
        let LogRecord::Gap(all) = events.retain(|_| false) else { panic!("nothing is left") };
        let longer = Gap { last: ChainHead { seq: 5, id: EventId([5; 32]) }, ..all.clone() };
        let mut ends = BTreeMap::new();
        let held = LogRecord::Group(events.clone()).last();
        let group = DecodedLogEntry { entry: group, record: Some(LogRecord::Group(events)) };
        assert_eq!(
            trim_overlapping_gap(group.clone(), &mut ends),
            Some(group),
            "runs with events stay unchanged"
        );
        assert_eq!(trim_overlapping_gap(DecodedLogEntry::gap(all, 20).unwrap(), &mut ends), None);
        let rest =
            trim_overlapping_gap(DecodedLogEntry::gap(longer.clone(), 30).unwrap(), &mut ends).unwrap();
        let Ok(LogRecord::Gap(rest)) = LogRecord::decode(fleet, &rest.entry.bytes) else { panic!("a gap") };
        assert_eq!((rest.first_seq, rest.previous, rest.last), (4, Some(held.id), longer.last));
    }
}
