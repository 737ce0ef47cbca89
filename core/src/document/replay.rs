//! Rebuilds a document's state by replaying all its events in causal order.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use automerge::AutomergeError;

use super::automerge::{ACTOR_BYTES, AutomergeMerger, AutomergeWrite, MergedRegisters};
use super::causal_order::{CausalHistory, CausalStep};
use super::checkpoint::Checkpoint;
use super::{
    DocumentState, Effect, EventRole, HistoryCompleteness, HistorySize, RefCountedOrigin, Stamp, Stamped,
    ancestry, lattice, writes_spec,
};
use crate::event::{ChainId, Event, RegisterOperation};
use crate::ids::EventId;

/// Why a document's state cannot be rebuilt from its events.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The history is incomplete: a dependency is missing, and no checkpoint has compacted it.
    #[error("event {event} depends on {dependency}, which is missing")]
    MissingDependency {
        /// The event whose dependency is missing.
        event: EventId,
        /// The missing dependency.
        dependency: EventId,
    },
    /// Automerge rejected a change.
    #[error("the merge engine refused a change")]
    Engine(#[from] AutomergeError),
    /// Automerge panicked, and its state was discarded.
    #[error("the merge engine panicked")]
    Panicked,
}

pub(super) fn rebuild<'a>(
    events: impl IntoIterator<Item = (&'a Event, Effect)>,
    past: HistoryCompleteness,
) -> Result<DocumentState, RebuildError> {
    let history = CausalHistory::new(events, past)?;
    let projection = IncarnationProjection::new(&history);
    let on_automerge = || catch_unwind(AssertUnwindSafe(|| projection.merge_with_automerge()));
    let mut merged =
        match ancestry::surviving_writes(&history, |step| is_visible_step(step, projection.incarnation)) {
            Some(merged) => {
                // In this crate's tests, every rebuild cross-checks the vector clock result against automerge.
                #[cfg(test)]
                assert_eq!(Some(&merged), on_automerge().ok().and_then(Result::ok).as_ref());
                merged
            }
            None => on_automerge().map_err(|_| RebuildError::Panicked)??,
        };
    if let Some(step) = history.steps.first() {
        lattice::apply_joins(step.event.header().document.kind(), &mut merged);
    }
    Ok(projection.state(merged))
}

/// The visible part of a history: its highest incarnation.
struct IncarnationProjection<'h, 'a> {
    history: &'h CausalHistory<'a>,
    incarnation: u32,
}

impl<'h, 'a> IncarnationProjection<'h, 'a> {
    fn new(history: &'h CausalHistory<'a>) -> Self {
        let executed = history.steps.iter().filter(|step| step.role.is_applied());
        let incarnation = executed.map(|step| step.event.header().incarnation).max().unwrap_or(0);
        Self { history, incarnation }
    }

    /// Iterates over the steps that apply to the visible incarnation. All others serve only as causal dependencies.
    fn visible_steps(&self) -> impl Iterator<Item = &'h CausalStep<'a>> + Clone {
        let steps = &self.history.steps;
        let incarnation = self.incarnation;
        steps.iter().filter(move |step| is_visible_step(step, incarnation))
    }

    /// Returns the checkpoints of the incarnation.
    fn checkpoints(&self) -> impl Iterator<Item = &'h Checkpoint> {
        self.visible_steps().filter_map(|step| match &step.role {
            EventRole::Checkpoint(checkpoint) => Some(checkpoint.as_ref()),
            _ => None,
        })
    }

    fn merge_with_automerge(&self) -> Result<MergedRegisters, AutomergeError> {
        let mut engine = AutomergeMerger::new();
        let mut actors = ActorAssignment::default();
        let kept = self.checkpoints().flat_map(|checkpoint| self.surviving_values(checkpoint));
        let seeds = CheckpointSeeds::load(&mut engine, kept)?;
        let mut changes: BTreeMap<usize, usize> = BTreeMap::new();
        for index in self.history.by_runs() {
            let step = &self.history.steps[index];
            let mut dependencies: Vec<usize> = step.dependencies.iter().map(|step| changes[step]).collect();
            let mut writes = Vec::new();
            match &step.role {
                _ if !is_visible_step(step, self.incarnation) => {}
                EventRole::Checkpoint(checkpoint) => {
                    dependencies.extend(seeds.of(checkpoint));
                }
                role => writes = writes_of(role.operations(step.event), step.stamp),
            }
            let actor = actors.of_step(self.history, index);
            changes.insert(index, engine.add(actor, &dependencies, &writes)?);
        }
        engine.merged_registers()
    }

    /// Iterates over the values of a checkpoint that no other checkpoint supersedes.
    ///
    /// Another checkpoint supersedes a value if it compacts the value's event but does not contain the value.
    fn surviving_values<'c>(
        &'c self,
        checkpoint: &'c Checkpoint,
    ) -> impl Iterator<Item = (&'c str, &'c Stamped)> {
        let values = checkpoint
            .registers
            .iter()
            .flat_map(|(path, values)| values.iter().map(move |stamped| (path.as_ref(), stamped)));
        values.filter(move |(path, stamped)| {
            let origin = &checkpoint.origins[&stamped.stamp.id];
            self.checkpoints().all(|other| {
                !other.covered.reaches(&origin.chain, origin.author_seq)
                    || other.registers.get(*path).is_some_and(|values| values.contains(stamped))
            })
        })
    }

    fn state(&self, merged: MergedRegisters) -> DocumentState {
        let history = self.history;
        let executed = self.visible_steps().map(|step| step.stamp);
        let first = executed.clone().chain(self.checkpoints().map(|checkpoint| checkpoint.first)).min();
        let later_changes =
            self.visible_steps().filter(|step| Some(step.stamp) != first && writes_spec(step.event));
        let before = self.checkpoints().map(|checkpoint| checkpoint.spec_changes).max().unwrap_or(0);
        let mut state = DocumentState {
            heads: history.heads(),
            lamport: history.steps.iter().map(|step| step.stamp.lamport).max().unwrap_or(0),
            seen: history.compacted.clone(),
            compacted: history.compacted.clone(),
            retained: HistorySize::default(),
            needs_version: None,
            incarnation: self.incarnation,
            first,
            last: executed.max(),
            spec_changes: before.saturating_add(later_changes.count() as u64),
            registers: merged.values,
            removals: merged.removals,
            origins: BTreeMap::new(),
        };
        for CausalStep { event, role, .. } in &history.steps {
            state.seen.raise(event.header().chain, event.header().author_seq);
            state.retained.add(event);
            if let EventRole::Unknown { version } = role {
                state.needs_version = state.needs_version.max(Some(*version));
            }
        }
        state.origins = self.origins(&state);
        state.sort_by_precedence();
        state
    }

    fn origins(&self, state: &DocumentState) -> BTreeMap<EventId, Box<RefCountedOrigin>> {
        let values = state.references();
        let mut origins = BTreeMap::new();
        let mut keep = |id: &EventId, referred: &dyn Fn() -> Box<RefCountedOrigin>| {
            if let Some(values) = values.get(id) {
                origins.insert(*id, Box::new(RefCountedOrigin { values: *values, ..*referred() }));
            }
        };
        for checkpoint in self.checkpoints() {
            for (id, origin) in &checkpoint.origins {
                keep(id, &|| Box::new(RefCountedOrigin { origin: origin.clone(), values: 0, mark: None }));
            }
        }
        self.visible_steps().for_each(|step| keep(&step.stamp.id, &|| RefCountedOrigin::of(step.event)));
        origins
    }
}

fn is_visible_step(step: &CausalStep<'_>, incarnation: u32) -> bool {
    step.role.is_applied() && step.event.header().incarnation == incarnation
}

fn writes_of(operations: &[RegisterOperation], stamp: Stamp) -> Vec<AutomergeWrite<'_>> {
    let mut writes = Vec::with_capacity(operations.len());
    for operation in operations {
        match operation {
            RegisterOperation::Put { path, value } => writes.push(AutomergeWrite::Put { path, value, stamp }),
            RegisterOperation::Delete { path } => writes.push(AutomergeWrite::Delete { path, stamp }),
            RegisterOperation::Unknown { .. } => {}
        }
    }
    writes
}

/// The automerge changes that load the checkpoints' values, one per event that set them.
///
/// A value that two checkpoints carry is therefore loaded only once.
struct CheckpointSeeds {
    changes: BTreeMap<EventId, usize>,
}

impl CheckpointSeeds {
    fn load<'c>(
        engine: &mut AutomergeMerger,
        values: impl Iterator<Item = (&'c str, &'c Stamped)>,
    ) -> Result<Self, AutomergeError> {
        let mut by_event: BTreeMap<EventId, BTreeMap<&str, &Stamped>> = BTreeMap::new();
        for (path, stamped) in values {
            by_event.entry(stamped.stamp.id).or_default().insert(path, stamped);
        }
        let mut changes = BTreeMap::new();
        for (id, values) in by_event {
            let put = |(path, stamped): (&'c str, &'c Stamped)| AutomergeWrite::Put {
                path,
                value: &stamped.value,
                stamp: stamped.stamp,
            };
            let writes: Vec<AutomergeWrite<'_>> = values.into_iter().map(put).collect();
            let mut hasher = blake3::Hasher::new_derive_key("driftless merge actor of a kept value v1");
            hasher.update(&id.0);
            changes.insert(id, engine.add(truncated(&hasher), &[], &writes)?);
        }
        Ok(Self { changes })
    }

    /// Returns the changes that must precede the change of `checkpoint`.
    fn of(&self, checkpoint: &Checkpoint) -> impl Iterator<Item = usize> {
        checkpoint.origins.keys().filter_map(|id| self.changes.get(id).copied())
    }
}

/// Assigns automerge actor ids, normally one per author and writer epoch.
///
/// Automerge requires each change of an actor to descend from its previous one. A chain that violates this gets a new
/// actor.
#[derive(Default)]
struct ActorAssignment {
    branches: BTreeMap<ChainId, ChainActor>,
}

struct ChainActor {
    number: u64,
    last: usize,
}

impl ActorAssignment {
    fn of_step(&mut self, history: &CausalHistory<'_>, step: usize) -> [u8; ACTOR_BYTES] {
        let chain = history.steps[step].event.header().chain;
        let number = match self.branches.get(&chain) {
            None => 0,
            Some(branch) if history.descends(step, branch.last) => branch.number,
            Some(branch) => branch.number + 1,
        };
        self.branches.insert(chain, ChainActor { number, last: step });
        let mut hasher = blake3::Hasher::new_derive_key("driftless merge actor v1");
        hasher.update(&chain.author.0).update(&chain.boot.0).update(&number.to_be_bytes());
        truncated(&hasher)
    }
}

fn truncated(hasher: &blake3::Hasher) -> [u8; ACTOR_BYTES] {
    let mut actor = [0; ACTOR_BYTES];
    actor.copy_from_slice(&hasher.finalize().as_bytes()[..ACTOR_BYTES]);
    actor
}
