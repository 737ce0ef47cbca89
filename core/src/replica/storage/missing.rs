//! Tracks the events that are missing from the log, and buffers those recovered from peers until a scope can be
//! repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::checkpoint::Checkpoint;
use crate::event::record::LogRecord;
use crate::event::record::gap::Gap;
use crate::event::record::group::GroupItem;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::event::{ChainId, Event};
use crate::ids::{EventId, FleetId};
use crate::name::Scope;
use crate::replica::storage::catalog::ScopeCatalog;
use crate::replica::storage::record_check::{compacted_to, id_at, verified_record};

/// Maximum number of missing ranges tracked per scope. The next scrub finds the rest.
pub(in crate::replica) const FAULTS_MAX: usize = 4_096;
/// Maximum size in bytes of the recovered records buffered for one scope until all its missing events have arrived.
///
/// If a store lost more than that, the operator should replace it with an empty one.
const RECOVERED_BYTES_MAX: usize = 64 << 20;

/// A range of a chain's events that the store lacks and that no checkpoint has compacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingRange {
    /// The chain that the events are missing from.
    pub chain: ChainId,
    /// Sequence number of the first missing event.
    pub from_seq: u64,
    /// Sequence number of the last missing event.
    pub to_seq: u64,
    /// Ids of the event before the range and of the last event in it, where known.
    previous: Option<EventId>,
    last: Option<EventId>,
    /// Log position of the entry that precedes the range.
    after: u64,
    /// The records recovered from peers so far, in chain order starting at `from_seq`.
    recovered: Vec<LogRecord>,
    recovered_to: Option<ChainHead>,
    recovered_bytes: usize,
    is_dropped_elsewhere: bool,
    is_left_out: bool,
}

impl MissingRange {
    /// Creates a range from its first sequence number with the id before it, and its last sequence number with its id.
    pub(in crate::replica) fn new(
        chain: ChainId,
        (from_seq, previous): (u64, Option<EventId>),
        (to_seq, last): (u64, Option<EventId>),
        after: u64,
    ) -> Self {
        let got = vec![];
        let got_to = None;
        let got_bytes = 0;
        let is_dropped_elsewhere = false;
        let is_left_out = false;
        Self {
            chain,
            from_seq,
            to_seq,
            previous,
            last,
            after,
            recovered: got,
            recovered_to: got_to,
            recovered_bytes: got_bytes,
            is_dropped_elsewhere,
            is_left_out,
        }
    }

    /// Marks the range as omitted by a record in the log, rather than lost from the disk.
    pub(in crate::replica) fn left_out(self) -> Self {
        Self { is_left_out: true, ..self }
    }

    pub(in crate::replica) fn extend(&mut self, to_seq: u64, last: Option<EventId>) {
        (self.to_seq, self.last) = (to_seq, last);
    }

    /// Splits the range around the event `seq`, which turned out to be present.
    pub(in crate::replica) fn without(self, seq: u64) -> Vec<Self> {
        let before = (self.from_seq < seq).then(|| Self { to_seq: seq - 1, last: None, ..self.clone() });
        let behind = (seq < self.to_seq).then(|| Self { from_seq: seq + 1, previous: None, ..self.clone() });
        before.into_iter().chain(behind).collect()
    }

    /// Truncates the range at a chain's head, beyond which the replica does not claim to store anything.
    pub(in crate::replica) fn up_to(self, head: ChainHead) -> Option<Self> {
        if self.to_seq > head.seq {
            (self.from_seq <= head.seq).then_some(Self { to_seq: head.seq, last: Some(head.id), ..self })
        } else {
            Some(self)
        }
    }

    /// Returns the part of the range after `seq`, if any.
    pub(in crate::replica) fn beyond(self, seq: u64) -> Option<Self> {
        if self.from_seq <= seq {
            (self.to_seq > seq).then_some(Self { from_seq: seq + 1, previous: None, ..self })
        } else {
            Some(self)
        }
    }

    /// Iterates over the events recovered from peers so far.
    pub(in crate::replica) fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        let groups = self.recovered.iter().filter_map(|record| match record {
            LogRecord::Group(group) => Some(group),
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => None,
        });
        groups.flat_map(|group| group.events())
    }

    /// Returns the records recovered from peers so far, in chain order.
    pub(in crate::replica) fn recovered(&self) -> &[LogRecord] {
        &self.recovered
    }

    /// Returns the log position of the entry that precedes the range.
    pub(in crate::replica) fn after(&self) -> u64 {
        self.after
    }

    /// Returns the number of events in the range.
    pub fn places(&self) -> u64 {
        self.to_seq - self.from_seq + 1
    }

    /// Returns whether a peer has pruned the missing events, although this replica knows no checkpoint that compacts
    /// them.
    pub fn is_dropped_elsewhere(&self) -> bool {
        self.is_dropped_elsewhere
    }

    /// Returns whether the log never had these events, only a record that omits them as compacted.
    ///
    /// In that case no disk lost them, and a new store would lack them too.
    pub fn is_left_out(&self) -> bool {
        self.is_left_out
    }

    /// Returns the sequence number of the first event that has not been recovered yet.
    fn next_seq(&self) -> u64 {
        self.recovered_to.map_or(self.from_seq, |head| head.seq + 1)
    }

    fn is_complete(&self) -> bool {
        self.next_seq() > self.to_seq
    }

    /// Buffers a record if it links to what was recovered so far and omits only events up to `compacted_to`.
    fn recover_from(&mut self, record: &LogRecord, bytes: usize, covered_to: u64) {
        let next_seq = self.next_seq();
        let id_before = self.recovered_to.map(|head| head.id).or(self.previous);
        let first_seq = record.first_seq();
        let last = record.last();
        if first_seq > next_seq || last.seq < next_seq || self.is_complete() {
            return;
        }
        let is_linked = |seq, id: Option<EventId>| match (id_at(record, seq), id) {
            (Some(found), Some(known)) => found == known,
            _ => true,
        };
        let before = if next_seq == 1 { None } else { id_before };
        if !is_linked(next_seq - 1, before) || (last.seq >= self.to_seq && !is_linked(self.to_seq, self.last))
        {
            tracing::error!(chain = ?self.chain, "a peer sent a different event than the one that is missing here");
            return;
        }
        let to_seq = last.seq.min(self.to_seq);
        let is_left_out = |seq| (next_seq.max(covered_to + 1)..=to_seq).contains(&seq);
        let (kept, id) = match record {
            LogRecord::Group(group) => {
                let mut items = group.items().iter().zip(first_seq..);
                if items.any(|(item, seq)| matches!(item, GroupItem::Missing(_)) && is_left_out(seq)) {
                    self.is_dropped_elsewhere = true;
                    return;
                }
                let is_wanted = |event: &Event| (next_seq..=to_seq).contains(&event.header().author_seq);
                (group.retain(is_wanted), id_at(record, to_seq))
            }
            LogRecord::Fork(_) | LogRecord::Closing(_) => return,
            LogRecord::Gap(_) if to_seq > covered_to => {
                self.is_dropped_elsewhere = true;
                return;
            }
            LogRecord::Gap(_) => (record.clone(), id_at(record, to_seq).or(self.last)),
        };
        let Some(id) = id else { return };
        let kept = match kept {
            LogRecord::Group(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => kept,
            // Cut the gap down to the missing range, linked to the known ids on both sides.
            LogRecord::Gap(gap) => {
                let previous = id_at(record, next_seq - 1).or(id_before);
                if next_seq > 1 && previous.is_none() {
                    return;
                }
                LogRecord::Gap(Gap {
                    first_seq: next_seq,
                    previous,
                    last: ChainHead { seq: to_seq, id },
                    ..gap
                })
            }
        };
        self.recovered_to = Some(ChainHead { seq: to_seq, id });
        self.recovered.push(kept);
        self.recovered_bytes += bytes;
    }
}

/// The events missing from the log, by scope, together with those recovered from peers so far.
#[derive(Debug, Default)]
pub(in crate::replica) struct MissingEvents {
    /// The missing ranges of each scope.
    ranges: BTreeMap<Scope, Vec<MissingRange>>,
    /// Scopes whose missing events have all been recovered. The next commit inserts them into the log.
    repairable: BTreeSet<Scope>,
    /// Scopes that may have undetected missing events, and are scrubbed first.
    suspected: BTreeSet<Scope>,
    /// Number of events found missing since the replica was opened.
    events_missing: u64,
}

impl MissingEvents {
    /// Returns the missing ranges of a scope.
    pub(in crate::replica) fn ranges(&self, scope: &Scope) -> &[MissingRange] {
        self.ranges.get(scope).map_or(&[], Vec::as_slice)
    }

    /// Iterates over the scopes that have missing ranges, with those ranges.
    pub(in crate::replica) fn all_ranges(&self) -> impl Iterator<Item = (&Scope, &[MissingRange])> {
        self.ranges.iter().map(|(scope, faults)| (scope, faults.as_slice()))
    }

    /// Returns whether any events of a scope are known to be missing.
    pub(in crate::replica) fn has_missing(&self, scope: &Scope) -> bool {
        self.ranges.contains_key(scope)
    }

    /// Discards the missing ranges of a scope that is being evicted.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) {
        self.ranges.remove(scope);
    }

    /// Returns whether the next commit has a scope to repair.
    pub(in crate::replica) fn has_repairable(&self) -> bool {
        !self.repairable.is_empty()
    }

    /// Returns and clears the scopes whose missing events have all been recovered.
    pub(in crate::replica) fn take_repairable(&mut self) -> BTreeSet<Scope> {
        std::mem::take(&mut self.repairable)
    }

    /// Schedules a scope to be scrubbed first, because it may have missing events.
    pub(in crate::replica) fn suspect(&mut self, scope: &Scope) {
        self.suspected.insert(scope.clone());
    }

    /// Schedules several scopes to be scrubbed first.
    pub(in crate::replica) fn suspect_each(&mut self, mut scopes: BTreeSet<Scope>) {
        self.suspected.append(&mut scopes);
    }

    /// Removes and returns the next scope that is scheduled to be scrubbed first.
    pub(in crate::replica) fn next_suspected(&mut self) -> Option<Scope> {
        self.suspected.pop_first()
    }

    /// Returns the number of events found missing since the replica was opened.
    pub(in crate::replica) fn events_missing(&self) -> u64 {
        self.events_missing
    }

    /// Builds a scope's version vector from `heads`, lowering each chain to just before its first missing event.
    pub(in crate::replica) fn without_missing(
        &self,
        scope: &Scope,
        heads: impl Iterator<Item = (ChainId, ChainHead)>,
    ) -> VersionVector {
        let faults = self.ranges(scope);
        let lowered = |(chain, head): (ChainId, ChainHead)| {
            let first =
                faults.iter().filter(|fault| fault.chain == chain).min_by_key(|fault| fault.next_seq());
            match first {
                None => Some((chain, head)),
                Some(fault) if fault.next_seq() == 1 => None,
                Some(fault) => {
                    let id = fault.recovered_to.map(|head| head.id).or(fault.previous).unwrap_or_default();
                    Some((chain, ChainHead { seq: fault.next_seq() - 1, id }))
                }
            }
        };
        heads.filter_map(lowered).collect()
    }

    /// Replaces a scope's missing ranges with those that a scrub found, keeping what was recovered for unchanged ones.
    pub(in crate::replica) fn set_ranges(
        &mut self,
        catalog: &ScopeCatalog,
        scope: &Scope,
        mut faults: Vec<MissingRange>,
    ) {
        faults.retain(|fault| !catalog.is_fenced(scope, &fault.chain));
        let before = self.ranges.remove(scope).unwrap_or_default();
        for fault in &mut faults {
            let same = |known: &&MissingRange| {
                (known.chain, known.from_seq, known.to_seq) == (fault.chain, fault.from_seq, fault.to_seq)
            };
            match before.iter().find(same) {
                Some(known) => *fault = known.clone(),
                None => {
                    self.events_missing += fault.places();
                    tracing::error!(
                        %scope, author = %fault.chain.author, boot = %fault.chain.boot, from = fault.from_seq, to = fault.to_seq,
                        "events are missing from the store; peers are asked for them"
                    );
                }
            }
        }
        if !faults.is_empty() {
            self.ranges.insert(scope.clone(), faults);
            self.note_complete(scope);
        }
    }

    /// Discards a scope's missing ranges in the chains that satisfy `is_dropped`.
    pub(in crate::replica) fn drop_ranges(&mut self, scope: &Scope, is_dropped: impl Fn(&ChainId) -> bool) {
        let Some(faults) = self.ranges.get_mut(scope) else { return };
        faults.retain(|fault| !is_dropped(&fault.chain));
        if faults.is_empty() {
            self.ranges.remove(scope);
        } else {
            self.note_complete(scope)
        }
    }

    /// Schedules a scope for repair in the next commit, if all its missing events have been recovered.
    fn note_complete(&mut self, scope: &Scope) {
        if self.ranges(scope).iter().all(MissingRange::is_complete) {
            self.repairable.insert(scope.clone());
        }
    }

    /// Verifies and buffers a record received from a peer, if it overlaps a missing range.
    pub(in crate::replica) fn recover_from(
        &mut self,
        fleet: FleetId,
        catalog: &ScopeCatalog,
        record: &LogRecord,
        bytes: &[u8],
        trimmed_to: u64,
    ) {
        let Some(faults) = self.ranges.get_mut(record.scope()) else { return };
        let Some(state) = catalog.scope(record.scope()) else { return };
        let overlaps = |fault: &MissingRange| {
            fault.chain == record.chain()
                && record.first_seq() <= fault.to_seq
                && record.last().seq >= fault.from_seq
        };
        if !faults.iter().any(overlaps) || verified_record(fleet, bytes).is_none() {
            return;
        }
        let kept_bytes: usize = faults.iter().map(|fault| fault.recovered_bytes).sum();
        if kept_bytes + bytes.len() > RECOVERED_BYTES_MAX {
            tracing::error!(scope = %record.scope(), "too much of a scope is missing to repair it; start it with an empty store");
            return;
        }
        let mut covered_to = compacted_to(&state.compacted, &record.chain()).max(trimmed_to);
        if covered_to < record.last().seq {
            // The checkpoint that compacts these events may itself be among the recovered ones, and unknown to the
            // catalog.
            let got =
                faults.iter().flat_map(MissingRange::events).filter_map(|event| Checkpoint::in_event(event));
            let rows = got.flat_map(|checkpoint| checkpoint.covered().to_vec());
            let of_chain = rows.filter(|(chain, _)| *chain == record.chain()).map(|(_, seq)| seq);
            covered_to = of_chain.max().unwrap_or(0).max(covered_to);
        }
        faults.iter_mut().filter(|fault| overlaps(fault)).for_each(|fault| {
            fault.recover_from(record, bytes.len(), covered_to);
        });
        self.note_complete(record.scope());
    }

    /// Removes and returns a scope's missing ranges, if all of them have been recovered.
    pub(in crate::replica) fn take_complete(&mut self, scope: &Scope) -> Option<Vec<MissingRange>> {
        self.ranges.get(scope).filter(|faults| faults.iter().all(MissingRange::is_complete))?;
        self.ranges.remove(scope)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::ids::WriterEpoch;
    use crate::name::Kind;
    use crate::replica::tests::{document, fleet};
    use crate::testing::put;

    #[test]
    fn repair_does_not_wait_for_fenced_epoch() {
        let (_, _, mut edge) = fleet();
        put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": "x"}}));
        edge.commit().unwrap();
        let scope = document(Kind::Machine, "store-17.m1").scope();
        let entry = edge.log(&scope, 0, usize::MAX).unwrap().entries.pop().unwrap();
        let closed = ChainId { boot: WriterEpoch([9; 16]), ..entry.chain };
        let fault = |chain| MissingRange::new(chain, (entry.first_seq, None), (entry.last_seq, None), 0);
        let held = edge.storage();
        let mut missing = MissingEvents::default();
        missing.set_ranges(&held.catalog, &scope, vec![fault(entry.chain), fault(closed)]);
        missing.recover_from(held.fleet, &held.catalog, &held.decode(&entry.bytes).unwrap(), &entry.bytes, 0);
        assert!(!missing.has_repairable(), "one chain is missing still");
        let places = missing.events_missing();
        missing.drop_ranges(&scope, |chain| *chain == closed);
        assert_eq!((missing.has_repairable(), missing.events_missing()), (true, places));
        missing.drop_ranges(&scope, |_| true);
        assert!(!missing.has_missing(&scope));
    }
}
