//! Snapshots: events that carry the state of an entry, so that a trim can drop the events before them.
//!
//! A snapshot depends on all heads of its entry. Its values keep their stamps, origins and transaction marks. A large
//! state is split across consecutive events of one group. Only the fleet authority writes snapshots.
//!
//! An authority that was restored from a backup can write a snapshot that is concurrent with an earlier one. Each
//! snapshot therefore has a *causal context* (the last included event of each chain), and two snapshots merge like
//! dotted version vectors.
//!
//! ```text
//! extension = epoch varint | number of parts that follow, varint | a part of the packed state
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::causal_order::CausalHistory;
use crate::document::role::EventRole;
use crate::document::{ChainSeqs, DocumentState, HistorySize, Origin, Stamp};
use crate::event::codec::{BinaryReader, BinaryWriter};
use crate::event::{EXTENSION_CREATION, EXTENSION_SNAPSHOT, Event};
use crate::name::Kind;

/// Maximum number of bytes of packed state in one snapshot event.
const PART_BYTES: usize = 60 << 10;
/// Maximum size in bytes of a snapshot's packed state, which must fit in one group.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 8 * PART_BYTES;
/// Maximum number of chains that a snapshot inherits from the previous causal context. Each takes about 50 bytes.
const INHERITED_CHAINS_MAX: usize = 1_024;

/// The decoded header extension of one snapshot event: one chunk of the packed state.
struct SnapshotChunk<'e> {
    epoch: u64,
    following: u64,
    bytes: &'e [u8],
}

impl<'e> SnapshotChunk<'e> {
    fn of(event: &'e Event) -> Option<Self> {
        let header = event.header();
        let extension = header.extensions.get(&EXTENSION_SNAPSHOT)?;
        if header.document.kind() != Kind::Entry || header.chain.author.0 != header.fleet.0 {
            return None;
        }
        let mut reader = BinaryReader::new(extension);
        let (epoch, following) = (reader.varint("epoch").ok()?, reader.varint("parts").ok()?);
        Some(Self { epoch, following, bytes: &extension[reader.position()..] })
    }
}

impl Event {
    /// Returns whether the event is a snapshot of an entry, or a part of one. It has no operations, and changes no value.
    pub fn is_snapshot(&self) -> bool {
        SnapshotChunk::of(self).is_some()
    }

    /// Returns the number of the trim for which a snapshot was written.
    pub(crate) fn snapshot_epoch(&self) -> Option<u64> {
        SnapshotChunk::of(self).map(|part| part.epoch)
    }

    /// Returns whether the event alone, without looking at its dependencies, shows that it starts an incarnation.
    pub(crate) fn is_creation(&self) -> bool {
        self.header().dependencies.is_empty() || self.header().extensions.contains_key(&EXTENSION_CREATION)
    }
}

impl DocumentState {
    /// Encodes the state as one header extension per snapshot event. Fails with the packed size if that is too large.
    pub(crate) fn to_snapshot(&self, epoch: u64) -> Result<Vec<Vec<u8>>, usize> {
        // The heads are omitted, because they are recomputed from the events that survive the trim.
        let mut packed = BinaryWriter::default();
        Self { heads: vec![], retained: HistorySize::default(), lamport: 0, ..self.clone() }
            .pack(&mut packed);
        if packed.bytes.len() > SNAPSHOT_BYTES_MAX {
            return Err(packed.bytes.len());
        }
        let parts = packed.bytes.chunks(PART_BYTES);
        let following = (0..parts.len() as u64).rev();
        let extension = |(bytes, following)| {
            let mut writer = BinaryWriter::default();
            writer.varint(epoch);
            writer.varint(following);
            writer.fixed(bytes);
            writer.bytes
        };
        Ok(parts.zip(following).map(extension).collect())
    }

    /// Returns the part of a snapshot's causal context that later states retain.
    ///
    /// Above `INHERITED_CHAINS_MAX`, only the chains of the retained origins are kept. A concurrent snapshot can then
    /// resurrect overwritten values.
    pub(super) fn inherited_context(&self) -> ChainSeqs {
        if self.seen().len() <= INHERITED_CHAINS_MAX {
            return self.seen.clone();
        }
        self.origins.values().map(|referred| (referred.origin.chain, referred.origin.author_seq)).collect()
    }

    /// Returns whether an event is in the causal context.
    fn includes(&self, origin: &Origin) -> bool {
        self.has_applied(&origin.chain, origin.author_seq)
    }

    /// Merges the states of two concurrent snapshots. The result may have unreferenced origins and unsorted values.
    pub(super) fn merged_with(&self, other: &Self) -> Self {
        let seen = self.seen().iter().chain(other.seen()).copied().collect();
        if self.incarnation != other.incarnation {
            let higher = if self.incarnation > other.incarnation { self } else { other };
            return Self { seen, ..higher.clone() };
        }
        let sides = [self, other];
        Self {
            seen,
            incarnation: self.incarnation,
            first: self.first.into_iter().chain(other.first).min(),
            last: self.last.max(other.last),
            spec_changes: self.spec_changes.max(other.spec_changes),
            registers: merged_writes(sides, |state| &state.registers, |value| value.stamp),
            removals: merged_writes(sides, |state| &state.removals, |stamp| *stamp),
            origins: self.origins.clone().into_iter().chain(other.origins.clone()).collect(),
            ..Self::default()
        }
    }
}

/// Returns the writes that both sides have, and those of one side that the other has not seen.
fn merged_writes<W: Clone + PartialEq>(
    [one, other]: [&DocumentState; 2],
    writes_of: impl Fn(&DocumentState) -> &BTreeMap<Arc<str>, Vec<W>>,
    stamp_of: impl Fn(&W) -> Stamp,
) -> BTreeMap<Arc<str>, Vec<W>> {
    let mut merged: BTreeMap<Arc<str>, Vec<W>> = BTreeMap::new();
    for (own, other) in [(one, other), (other, one)] {
        for (path, write) in
            writes_of(own).iter().flat_map(|(path, all)| all.iter().map(move |it| (path, it)))
        {
            let is_in = |all: &BTreeMap<_, Vec<W>>| all.get(path).is_some_and(|all| all.contains(write));
            let is_seen = own.origin(&stamp_of(write).id).is_some_and(|origin| other.includes(origin));
            if (is_in(writes_of(other)) || !is_seen) && !is_in(&merged) {
                merged.entry(Arc::clone(path)).or_default().push(write.clone());
            }
        }
    }
    merged
}

/// Returns the complete, effective snapshots that no other includes, each as its last event's step and its state.
pub(super) fn latest(history: &CausalHistory<'_>) -> Vec<(usize, DocumentState)> {
    let mut latest: Vec<(usize, DocumentState)> = vec![];
    for (step, header) in history.steps.iter().map(|step| step.event.header()).enumerate().rev() {
        if !latest.iter().any(|(_, state)| state.has_applied(&header.chain, header.author_seq))
            && let Some(state) = snapshot_ending_at(history, step)
        {
            // A trim may have dropped the events that order an earlier snapshot before this one.
            latest.retain(|(other, _)| !state.includes(&Origin::of(history.steps[*other].event)));
            latest.push((step, state));
        }
    }
    latest
}

/// Reassembles the snapshot whose last event is at `step`. Returns `None` if it is incomplete or has no effect.
fn snapshot_ending_at(history: &CausalHistory<'_>, mut step: usize) -> Option<DocumentState> {
    let part = |step: usize| {
        SnapshotChunk::of(history.steps[step].event)
            .filter(|_| history.steps[step].role == EventRole::Snapshot)
    };
    let mut parts = vec![part(step).filter(|part| part.following == 0)?.bytes];
    while history.steps[step].event.continues_write() {
        step = *history.steps[step].dependencies.first()?;
        parts.push(part(step)?.bytes);
    }
    parts.reverse();
    DocumentState::unpack(&mut BinaryReader::new(&parts.concat())).ok()
}
