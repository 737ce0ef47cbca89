//! The document CRDT: a map from JSON pointers to multi-value registers.
//!
//! A [`DocumentState`] is a function of a set of events, independent of their arrival order. Two algorithms compute it,
//! and a property test checks that they agree:
//!
//! - [`DocumentState::apply`] is the fast path, which updates the registers in place in microseconds. It requires an
//!   event that causally follows all others: its dependencies are exactly the current heads.
//! - [`DocumentState::rebuild`] handles every other case by replaying all events in causal order. It uses vector
//!   clocks, or automerge for histories with checkpoints or many concurrent branches.
//!
//! Entries of embedded stores also have an incremental algorithm for concurrent events, in `document/entry.rs`.
//!
//! A write supersedes the values of a register that its author had seen. Concurrent values and removals are all
//! retained. The value with the greatest stamp (Lamport time, event id) wins, and a value wins over a removal. A few
//! fields use a lattice join instead. The highest incarnation wins as a whole. Invalidated events, and events that this
//! release cannot apply, serve only as causal dependencies.
//!
//! This module uses no disk, clock or network. It does not decide which events a replica accepts.

mod ancestry;
mod attribution;
mod automerge;
mod causal_order;
pub mod checkpoint;
mod codec;
mod conflict;
mod coverage;
pub(crate) mod entry;
mod lattice;
mod precedence;
mod replay;
mod role;
#[cfg(test)]
pub(crate) mod tests;
pub mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::document::checkpoint::Checkpoint;
use crate::document::role::{EventRole, writes_spec};
use crate::event::transaction::TransactionMark;
use crate::event::{ChainId, Event, RegisterOperation};
use crate::ids::{Author, EventId};

pub use conflict::{ConflictKind, NODE_ANNOTATIONS, RegisterConflict, is_node_annotation};
pub(crate) use conflict::{is_empty_map, same_value};
pub(crate) use coverage::ChainSeqs;
pub use replay::RebuildError;

#[doc(hidden)]
pub use crate::compat::document::*;

/// Maximum size of a live document in bytes, counting the paths and values of its registers.
pub const DOCUMENT_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of registers in a live document. More would hardly fit in [`DOCUMENT_BYTES_MAX`].
pub const DOCUMENT_VALUES_MAX: usize = 16_384;
/// Path of the register for the whole document. A value there marks the document as deleted.
pub const DELETED_PATH: &str = "";

/// Whether an event may change documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Effect {
    /// The author was allowed to write the event.
    Effective,
    /// The author was never allowed to write the event. The event stays in the set and changes nothing.
    Void,
    /// The author was allowed to write the event, but a revocation invalidated it. The event changes nothing.
    ///
    /// A withdrawn checkpoint still compacts the events before it, because replicas may have pruned them.
    Withdrawn,
    /// The event is at or after a fork of its chain. It changes nothing and, as a checkpoint, compacts nothing.
    ///
    /// Replicas need to store it only if other events depend on it.
    Forked,
}

impl Effect {
    /// Returns whether the event may change documents.
    pub fn is_effective(self) -> bool {
        self == Self::Effective
    }

    /// Returns whether a checkpoint with this effect replaces the events that it compacts.
    pub fn covers(self) -> bool {
        matches!(self, Self::Effective | Self::Withdrawn)
    }
}

/// Whether a document's history is complete, or why events may be missing from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryCompleteness {
    /// Every event that is not compacted into a checkpoint is present. A missing one is an error.
    Whole,
    /// An author fenced old writer epochs. Their events are gone, even if no checkpoint compacted them.
    Closed,
    /// A trim dropped events of an entry. The latest effective snapshots replace them.
    Trimmed,
}

/// The logical timestamp that orders concurrent values: the greatest wins. It contains no wall-clock time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// Lamport time of the event that set the value.
    pub lamport: u64,
    /// Id of the event that set the value.
    pub id: EventId,
}

impl Stamp {
    /// Returns the stamp of the values that `event` sets.
    pub fn of(event: &Event) -> Self {
        Self { lamport: event.header().lamport, id: event.id() }
    }
}

/// A value of a register, with the stamp of the event that set it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped {
    /// The JSON text that the author signed.
    pub value: Arc<str>,
    /// Lamport time and id of the event that set the value.
    pub stamp: Stamp,
}

/// The author, time and reason of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// Author and writer epoch of the event.
    pub chain: ChainId,
    /// Sequence number of the event in its chain.
    pub author_seq: u64,
    /// The author's wall-clock time in milliseconds since 1970, for display.
    pub time_ms: u64,
    /// The user or service account on whose behalf the author wrote the event.
    pub by: Arc<str>,
    /// The free-text reason that the user gave for the change.
    pub reason: Arc<str>,
    /// Lamport time of the event.
    pub lamport: u64,
}

impl Origin {
    fn of(event: &Event) -> Self {
        let header = event.header();
        Self {
            chain: header.chain,
            author_seq: header.author_seq,
            time_ms: header.time_ms,
            by: header.by.as_str().into(),
            // The default shares one allocation among all empty strings.
            reason: if header.reason.is_empty() { Arc::default() } else { header.reason.as_str().into() },
            lamport: header.lamport,
        }
    }
}

/// How applying one event changed a document.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DocumentApplyOutcome {
    /// Registers, incarnation or deletion may have changed.
    pub changed: bool,
    /// The document did not exist before and exists now.
    pub created: bool,
    /// The document existed before and is deleted now.
    pub deleted: bool,
}

/// The size of a document's retained history: the events that no checkpoint has compacted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistorySize {
    /// Number of events, including the newest checkpoint.
    pub events: u64,
    /// Total size of these events, as measured by [`Event::bytes`].
    pub bytes: u64,
}

impl HistorySize {
    fn add(&mut self, event: &Event) {
        self.events += 1;
        self.bytes = self.bytes.saturating_add(event.bytes() as u64);
    }
}

/// Error of [`DocumentState::apply`]: the event is concurrent with earlier ones, so it cannot be applied in place.
///
/// The caller must rebuild the state from all events. The state is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the event is concurrent with the document's state and needs a rebuild")]
pub struct NeedsHistory;

/// The CRDT state of one document: its registers with all concurrent values, its causal heads, and provenance.
///
/// Equal sets of events give equal states, even after a round trip through storage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DocumentState {
    /// Ids of the events that no other event depends on, in ascending order, including invalidated ones.
    heads: Vec<EventId>,
    /// Greatest Lamport time of all events.
    lamport: u64,
    /// Greatest `author_seq` of each chain in this document, sorted by chain.
    seen: ChainSeqs,
    /// For each chain, the sequence number up to which checkpoints have compacted its events.
    compacted: ChainSeqs,
    /// Size of the events that no checkpoint has compacted.
    retained: HistorySize,
    needs_version: Option<u32>,
    incarnation: u32,
    /// Least and greatest stamp among the applied events of this incarnation.
    first: Option<Stamp>,
    last: Option<Stamp>,
    /// Number of applied events of this incarnation, except `first`, that wrote under `/spec`.
    spec_changes: u64,
    /// Values by path, winner first. No list is empty.
    registers: BTreeMap<Arc<str>, Vec<Stamped>>,
    /// Removals that lost to a concurrent value, by path, greatest stamp first. No list is empty.
    removals: BTreeMap<Arc<str>, Vec<Stamp>>,
    /// Provenance of the events that values, removals, `first` and `last` refer to. Boxed because most documents have
    /// few, and a B-tree node of unboxed ones would take 2 KB.
    origins: BTreeMap<EventId, Box<RefCountedOrigin>>,
}

/// An origin, and the number of values and removals that refer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RefCountedOrigin {
    origin: Origin,
    values: u32,
    /// The event's transaction, if that has a rank.
    mark: Option<TransactionMark>,
}

impl RefCountedOrigin {
    fn of(event: &Event) -> Box<Self> {
        let mark = event.header().transaction().filter(|mark| mark.rank > 0);
        Box::new(Self { origin: Origin::of(event), values: 0, mark })
    }
}

impl DocumentState {
    /// Returns the state of a document that has no events.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether any of the document's events have been compacted into a checkpoint.
    pub(crate) fn has_compacted_events(&self) -> bool {
        !self.compacted.entries().is_empty()
    }

    /// Returns the dependencies of the next local event, in ascending order.
    pub fn heads(&self) -> &[EventId] {
        &self.heads
    }

    /// Returns the current incarnation, or 0 before the first effective event.
    pub fn incarnation(&self) -> u32 {
        self.incarnation
    }

    /// Returns the Lamport time of the next local event.
    pub fn next_lamport(&self) -> u64 {
        self.lamport.saturating_add(1)
    }

    /// Returns whether this incarnation was deleted.
    pub fn is_deleted(&self) -> bool {
        self.registers.contains_key(DELETED_PATH)
    }

    /// Returns whether the document exists: it has an effective event and is not deleted.
    pub fn is_live(&self) -> bool {
        self.incarnation > 0 && !self.is_deleted()
    }

    /// Returns the schema version needed to apply all events, if this release is too old for some of them.
    pub fn needs_version(&self) -> Option<u32> {
        self.needs_version
    }

    /// Returns the generation of `/spec` in this incarnation: 1 at creation, and 1 more for each later event
    /// that writes it.
    pub fn generation(&self) -> u64 {
        self.spec_changes.saturating_add(1)
    }

    /// Returns the registers by ascending path, each with its values, winner first.
    pub fn registers(&self) -> impl Iterator<Item = (&str, &[Stamped])> {
        self.registers.iter().map(|(path, values)| (path.as_ref(), values.as_slice()))
    }

    /// Returns the registers whose paths begin with `prefix`, as [`Self::registers`] does.
    pub fn registers_from<'s>(&'s self, prefix: &'s str) -> impl Iterator<Item = (&'s str, &'s [Stamped])> {
        let rest = self.registers.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        rest.map(|(path, values)| (&**path, &**values)).take_while(move |(path, _)| path.starts_with(prefix))
    }

    /// Returns the values of one register, winner first. An unset register has none.
    pub fn values(&self, path: &str) -> &[Stamped] {
        self.registers.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns the removals of one register that lost to its values, greatest stamp first.
    pub fn removals(&self, path: &str) -> &[Stamp] {
        self.removals.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a write may have lost to a concurrent one, including the removal of a map that another write
    /// filled.
    ///
    /// Also true while a head may be an edit of an earlier incarnation, which leaves no trace in the registers.
    pub(crate) fn may_have_conflicts(&self) -> bool {
        (self.incarnation > 1 && self.heads.len() > 1)
            || !self.removals.is_empty()
            || !self.conflicts().is_empty()
    }

    /// Returns an event's provenance, if it is the first or last event, or wrote a current value or removal.
    pub fn origin(&self, id: &EventId) -> Option<&Origin> {
        self.origins.get(id).map(|referred| &referred.origin)
    }

    /// Returns the stamp of the event that created this incarnation. Among concurrent ones, the least stamp
    /// counts.
    pub fn first(&self) -> Option<Stamp> {
        self.first
    }

    /// Returns the greatest stamp among the events of this incarnation.
    pub fn last(&self) -> Option<Stamp> {
        self.last
    }

    /// Returns the latest wall-clock time, in milliseconds since 1970, among the events whose provenance is retained.
    pub fn latest_ms(&self) -> u64 {
        self.times_ms().max().unwrap_or(0)
    }

    /// Iterates over the wall-clock times of the events whose provenance is retained.
    pub(crate) fn times_ms(&self) -> impl Iterator<Item = u64> {
        self.origins.values().map(|referred| referred.origin.time_ms)
    }

    /// Returns the greatest `author_seq` of each chain in this document, sorted by chain.
    ///
    /// A checkpoint of the current state compacts the events up to these sequence numbers.
    pub fn seen(&self) -> &[(ChainId, u64)] {
        self.seen.entries()
    }

    /// Returns the number and size of the events that no checkpoint has compacted.
    pub fn kept(&self) -> HistorySize {
        self.retained
    }

    /// Returns the bytes of all paths and values, concurrent values included. Costs a walk over the
    /// registers.
    pub fn bytes(&self) -> u64 {
        let register = |(path, values): (&str, &[Stamped])| {
            values.iter().map(|stamped| path.len() + stamped.value.len()).sum::<usize>() as u64
        };
        self.registers().map(register).sum()
    }

    /// Returns whether a checkpoint has compacted this event. The replica must never accept such an event again.
    pub fn covers(&self, chain: &ChainId, author_seq: u64) -> bool {
        self.compacted.reaches(chain, author_seq)
    }

    /// Returns whether the state includes this event or a later one of its chain.
    pub(crate) fn has_applied(&self, chain: &ChainId, author_seq: u64) -> bool {
        self.seen.reaches(chain, author_seq)
    }

    /// Applies, in place, an event whose dependencies are exactly the current heads, or the document's first event.
    ///
    /// The cost is proportional to the size of the event, not of the state. The caller must pass each event once.
    /// Already compacted events are ignored. A checkpoint is accepted only if it equals the current state. On error the
    /// state is unchanged.
    pub fn apply(&mut self, event: &Event, effect: Effect) -> Result<DocumentApplyOutcome, NeedsHistory> {
        let header = event.header();
        if self.covers(&header.chain, header.author_seq) {
            return Ok(DocumentApplyOutcome::default());
        }
        let stamp = Stamp::of(event);
        let precedes_first = self.first.is_some_and(|first| stamp < first);
        let role = EventRole::of(event, effect);
        let is_general = matches!(role, EventRole::WithdrawnCheckpoint(_)) || effect == Effect::Forked;
        if header.dependencies != self.heads || precedes_first || is_general {
            return Err(NeedsHistory);
        }
        // A checkpoint that differs from the state overrides the events that it compacts, which needs a rebuild.
        if let EventRole::Checkpoint(checkpoint) = &role {
            let agrees = Checkpoint::of(self).is_ok_and(|own| own == **checkpoint);
            if !agrees || header.lamport <= self.lamport {
                return Err(NeedsHistory);
            }
            self.compacted = self.seen.clone();
            self.retained = HistorySize::default();
            // A checkpoint supersedes the losing removals and does not record them.
            let lost = std::mem::take(&mut self.removals);
            lost.into_values().flatten().for_each(|stamp| self.release(stamp));
        }
        let was_live = self.is_live();
        self.advance_head(event, &role);
        let changed = self.apply_operations(event, &role, stamp);
        let live = self.is_live();
        Ok(DocumentApplyOutcome {
            changed,
            created: live && !was_live,
            deleted: was_live && self.is_deleted(),
        })
    }

    /// Rebuilds the state from all events of one document, given in any order.
    ///
    /// Duplicates, and events that a checkpoint in the set has compacted, are ignored. Costs a few microseconds per
    /// event. With a checkpoint, each point where branches diverge or merge adds up to 0.5 ms, so callers should
    /// rebuild once per batch of events.
    pub fn rebuild<'a>(events: impl IntoIterator<Item = (&'a Event, Effect)>) -> Result<Self, RebuildError> {
        replay::rebuild(events, HistoryCompleteness::Whole)
    }

    /// Rebuilds the state from a history that may lack some dependencies: see [`HistoryCompleteness`].
    pub fn rebuild_from<'a>(
        past: HistoryCompleteness,
        events: impl IntoIterator<Item = (&'a Event, Effect)>,
    ) -> Result<Self, RebuildError> {
        match past {
            HistoryCompleteness::Whole | HistoryCompleteness::Closed => replay::rebuild(events, past),
            HistoryCompleteness::Trimmed => entry::TrimmedReplay::of(events).map(|replay| replay.state()),
        }
    }

    /// Returns the start time of the author's oldest writer epoch before `time_ms` that has uncompacted events here.
    pub(crate) fn oldest_uncompacted_epoch(&self, author: &Author, time_ms: u64) -> Option<u64> {
        let uncovered = self.seen.entries().iter().filter(|(chain, seq)| {
            chain.author == *author && chain.started_before(time_ms) && !self.compacted.reaches(chain, *seq)
        });
        uncovered.filter_map(|(chain, _)| chain.boot.started_ms()).min()
    }

    /// Returns a checkpoint of the current state, or `None` if no event has taken effect yet.
    pub(crate) fn to_checkpoint(&self) -> Option<Checkpoint> {
        let first = self.first?;
        let values = self.registers.values().flatten().map(|stamped| stamped.stamp.id);
        let kept: BTreeSet<EventId> = values.chain([first.id]).collect();
        let origins = self.origins.iter().filter(|(id, _)| kept.contains(id));
        Some(Checkpoint {
            incarnation: self.incarnation,
            covered: self.seen.clone(),
            first,
            spec_changes: self.spec_changes,
            registers: self.registers.clone(),
            origins: origins.map(|(id, referred)| (*id, referred.origin.clone())).collect(),
        })
    }

    /// Makes an event the only head, and updates the causal metadata for it.
    fn advance_head(&mut self, event: &Event, role: &EventRole) {
        self.heads.clear();
        self.heads.reserve_exact(1);
        self.heads.push(event.id());
        self.record_event(event, role);
    }

    /// Updates the Lamport clock, the per-chain sequence numbers and the history size for an event.
    fn record_event(&mut self, event: &Event, role: &EventRole) {
        let header = event.header();
        self.lamport = self.lamport.max(header.lamport);
        self.seen.raise(header.chain, header.author_seq);
        self.retained.add(event);
        if let EventRole::Unknown { version } = role {
            self.needs_version = self.needs_version.max(Some(*version));
        }
    }

    /// Returns the events whose provenance must be retained, each with the number of values and removals that refer to
    /// it.
    fn references(&self) -> BTreeMap<EventId, u32> {
        let ends = self.first.into_iter().chain(self.last);
        let mut values: BTreeMap<EventId, u32> = ends.map(|stamp| (stamp.id, 0)).collect();
        let set = self.registers.values().flatten().map(|stamped| stamped.stamp);
        for stamp in set.chain(self.removals.values().flatten().copied()) {
            *values.entry(stamp.id).or_default() += 1;
        }
        values
    }

    /// Applies the operations of an event that causally follows all others. Returns whether the registers may have
    /// changed.
    fn apply_operations(&mut self, event: &Event, role: &EventRole, stamp: Stamp) -> bool {
        let incarnation = event.header().incarnation;
        if !role.is_applied() || incarnation < self.incarnation {
            return false;
        }
        let starts = incarnation > self.incarnation;
        if starts {
            self.incarnation = incarnation;
            self.first = Some(stamp);
            self.last = None;
            self.spec_changes = 0;
            self.registers.clear();
            self.removals.clear();
            self.origins.clear();
        } else if writes_spec(event) {
            self.spec_changes += 1;
        }
        self.origins.insert(stamp.id, RefCountedOrigin::of(event));
        let mut values = 0;
        for operation in role.operations(event) {
            match operation {
                RegisterOperation::Put { path, value } => {
                    self.put(path, Stamped { value: value.clone(), stamp });
                    values += 1;
                }
                RegisterOperation::Delete { path } => self.delete(path),
                RegisterOperation::Unknown { .. } => {
                    unreachable!("an event with unknown operations is not executed")
                }
            }
        }
        if let Some(referred) = self.origins.get_mut(&stamp.id) {
            referred.values = values;
        }
        self.advance_last(stamp);
        starts || !event.operations().is_empty()
    }

    fn put(&mut self, path: &str, stamped: Stamped) {
        match self.registers.get_mut(path) {
            Some(values) => {
                let losers = values.split_off(1);
                let winner = std::mem::replace(&mut values[0], stamped);
                self.release(winner.stamp);
                self.release_all(path, losers);
            }
            None => {
                self.registers.insert(path.into(), vec![stamped]);
            }
        }
    }

    fn delete(&mut self, path: &str) {
        if let Some(superseded) = self.registers.remove(path) {
            self.release_all(path, superseded);
        }
    }

    /// Releases the origin references of a register's superseded values and losing removals.
    fn release_all(&mut self, path: &str, superseded: Vec<Stamped>) {
        let removals = self.removals.remove(path).unwrap_or_default();
        superseded.into_iter().for_each(|stamped| self.release(stamped.stamp));
        removals.into_iter().for_each(|stamp| self.release(stamp));
    }

    fn release(&mut self, stamp: Stamp) {
        if let Some(referred) = self.origins.get_mut(&stamp.id) {
            referred.values -= 1;
        }
        self.drop_unreferenced_origin(stamp);
    }

    fn drop_unreferenced_origin(&mut self, stamp: Stamp) {
        let unreferred = self.origins.get(&stamp.id).is_some_and(|referred| referred.values == 0);
        if unreferred && Some(stamp) != self.first && Some(stamp) != self.last {
            self.origins.remove(&stamp.id);
        }
    }

    /// Raises `last` to `stamp` if that is greater, and drops origins without references.
    fn advance_last(&mut self, stamp: Stamp) {
        let before = self.last;
        self.last = before.max(Some(stamp));
        before.into_iter().for_each(|before| self.drop_unreferenced_origin(before));
        self.drop_unreferenced_origin(stamp);
    }
}
