//! Merges a document's history with automerge, building one automerge change per event.
//!
//! An automerge transaction derives its start counter from the whole document, so it cannot replay an event as its
//! author wrote it. This module therefore sets the actor, sequence number, start counter, dependencies and predecessors
//! itself, which makes the result independent of the order of events. Automerge's bytes and hashes stay within this
//! module: replicas neither send nor store them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use automerge::legacy::{Key, ObjectId, Op, OpId, OpType};
use automerge::{
    ActorId, Automerge, AutomergeError, Change, ChangeHash, ExpandedChange, ObjId, ReadDoc, ScalarValue,
    Value,
};

use super::{Stamp, Stamped};
use crate::ids::EventId;

/// One register write (put or delete) within an automerge change.
pub(super) enum AutomergeWrite<'a> {
    Put { path: &'a str, value: &'a str, stamp: Stamp },
    Delete { path: &'a str, stamp: Stamp },
}

/// The result of a merge: for each register, the values and removals that no later write supersedes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct MergedRegisters {
    /// Values by path, winner first. No list is empty.
    pub(super) values: BTreeMap<Arc<str>, Vec<Stamped>>,
    /// Removals that are concurrent with a surviving value, by path, greatest stamp first. No list is empty.
    pub(super) removals: BTreeMap<Arc<str>, Vec<Stamp>>,
}

/// An automerge document whose root map holds the registers.
///
/// Changes are applied in batches, one per linear run: a sequence of changes that each depend only on the previous one.
/// A change sees the state at the start of its run, plus the run's earlier writes.
pub(super) struct AutomergeMerger {
    document: Automerge,
    changes: Vec<AddedChange>,
    /// Number of changes of each actor.
    actors: BTreeMap<[u8; ACTOR_BYTES], u64>,
    /// Changes that have been built but not yet applied to `document`.
    pending: Vec<Change>,
    run: LinearRun,
}

/// The linear run of changes that is currently being extended.
#[derive(Default)]
struct LinearRun {
    /// Dependencies of the run's first change. All of them have been applied to the automerge document.
    base: Vec<ChangeHash>,
    /// The registers that the run wrote, each with its latest operation.
    written: BTreeMap<String, OpId>,
}

/// The hash and operation counter of an automerge change that has been added.
struct AddedChange {
    hash: ChangeHash,
    /// Greatest operation counter among this change and its ancestors.
    counter: u64,
}

/// Length of an automerge actor id in bytes.
pub(super) const ACTOR_BYTES: usize = 16;
const STAMP_BYTES: usize = 8 + EventId::BYTES;
/// The value that encodes a removal, so that losing removals can be reported. No JSON text is empty.
const REMOVED: &str = "";

impl AutomergeMerger {
    pub(super) fn new() -> Self {
        Self {
            document: Automerge::new(),
            changes: Vec::new(),
            actors: BTreeMap::new(),
            pending: Vec::new(),
            run: LinearRun::default(),
        }
    }

    /// Adds a change that depends on the changes with the indices `dependencies`, and returns its index.
    ///
    /// Every change of an actor must descend from the actor's previous one. Adding the changes of a linear run
    /// consecutively is cheapest.
    pub(super) fn add(
        &mut self,
        actor: [u8; ACTOR_BYTES],
        dependencies: &[usize],
        writes: &[AutomergeWrite<'_>],
    ) -> Result<usize, AutomergeError> {
        let index = self.changes.len();
        let continues = index > 0 && dependencies == [index - 1];
        let mut hashes: Vec<ChangeHash> = dependencies.iter().map(|seen| self.changes[*seen].hash).collect();
        hashes.sort_unstable();
        hashes.dedup();
        if !continues {
            if !hashes.is_empty() {
                self.flush()?;
            }
            self.run = LinearRun { base: hashes.clone(), written: BTreeMap::new() };
        }
        let seen = dependencies.iter().map(|index| self.changes[*index].counter).max().unwrap_or(0);
        let actor_id = ActorId::from(actor);
        let operations = self.operations(writes, seen, &actor_id)?;
        let counter = seen + operations.len() as u64;
        let seq = self.actors.entry(actor).or_default();
        *seq += 1;
        let change = Change::from(ExpandedChange {
            operations,
            actor_id,
            hash: None,
            seq: *seq,
            start_op: NonZeroU64::MIN.saturating_add(seen),
            time: 0,
            message: None,
            deps: hashes,
            extra_bytes: Vec::new(),
            author: None,
        });
        self.changes.push(AddedChange { hash: change.hash(), counter });
        self.pending.push(change);
        Ok(index)
    }

    /// Returns the contents of every register with at least one value. Registers with only removals are
    /// absent.
    pub(super) fn merged_registers(&mut self) -> Result<MergedRegisters, AutomergeError> {
        self.flush()?;
        let mut standing = MergedRegisters::default();
        for path in self.document.keys(automerge::ROOT) {
            let found = self.document.get_all(automerge::ROOT, path.as_str())?;
            let found = found.iter().map(|(value, _)| decode_value(value));
            let (removals, mut values): (Vec<Stamped>, Vec<Stamped>) =
                found.partition(|stamped| *stamped.value == *REMOVED);
            if values.is_empty() {
                continue;
            }
            let path: Arc<str> = path.into();
            values.sort_unstable_by_key(|stamped| Reverse(stamped.stamp));
            standing.values.insert(Arc::clone(&path), values);
            let mut removals: Vec<Stamp> = removals.into_iter().map(|removal| removal.stamp).collect();
            removals.sort_unstable_by_key(|stamp| Reverse(*stamp));
            if !removals.is_empty() {
                standing.removals.insert(path, removals);
            }
        }
        Ok(standing)
    }

    fn flush(&mut self) -> Result<(), AutomergeError> {
        if self.pending.is_empty() {
            Ok(())
        } else {
            self.document.apply_changes(std::mem::take(&mut self.pending))
        }
    }

    /// Builds the automerge operations of the next change in the current run, with counters starting after `seen`.
    fn operations(
        &mut self,
        writes: &[AutomergeWrite<'_>],
        seen: u64,
        actor: &ActorId,
    ) -> Result<Vec<Op>, AutomergeError> {
        let mut operations = Vec::with_capacity(writes.len());
        for write in writes {
            let (path, value, stamp) = match write {
                AutomergeWrite::Put { path, value, stamp } => (*path, *value, stamp),
                AutomergeWrite::Delete { path, stamp } => (*path, REMOVED, stamp),
            };
            // The write supersedes every value of this register that its author saw.
            let pred = self.visible(path)?.into();
            let action = OpType::Put(encode_value(value, stamp));
            operations.push(Op {
                action,
                obj: ObjectId::Root,
                key: Key::Map(path.into()),
                pred,
                insert: false,
            });
            let own = OpId(seen + operations.len() as u64, actor.clone());
            self.run.written.insert(path.to_owned(), own);
        }
        Ok(operations)
    }

    /// Returns the operations that the run's next change supersedes if it writes the register at `path`.
    fn visible(&self, path: &str) -> Result<Vec<OpId>, AutomergeError> {
        if let Some(own) = self.run.written.get(path) {
            return Ok(vec![own.clone()]);
        }
        match self.run.base.as_slice() {
            [] => Ok(Vec::new()),
            base => {
                let visible = self.document.get_all_at(automerge::ROOT, path, base)?;
                Ok(visible.into_iter().filter_map(|(_, id)| op_id(id)).collect())
            }
        }
    }
}

fn op_id(id: ObjId) -> Option<OpId> {
    match id {
        ObjId::Id(counter, actor, _) => Some(OpId(counter, actor)),
        ObjId::Root => None,
    }
}

/// Encodes a value: its stamp, followed by the JSON text. Every value thus carries its provenance.
fn encode_value(value: &str, stamp: &Stamp) -> ScalarValue {
    let mut bytes = Vec::with_capacity(STAMP_BYTES + value.len());
    bytes.extend_from_slice(&stamp.lamport.to_be_bytes());
    bytes.extend_from_slice(&stamp.id.0);
    bytes.extend_from_slice(value.as_bytes());
    ScalarValue::Bytes(bytes)
}

fn decode_value(value: &Value<'_>) -> Stamped {
    let parts = value.as_bytes().and_then(|bytes| {
        let (lamport, rest) = bytes.split_first_chunk::<8>()?;
        let (id, text) = rest.split_first_chunk::<{ EventId::BYTES }>()?;
        let stamp = Stamp { lamport: u64::from_be_bytes(*lamport), id: EventId(*id) };
        Some(Stamped { value: std::str::from_utf8(text).ok()?.into(), stamp })
    });
    parts.expect("every value in the document was written by encode_value")
}
