//! Topologically sorts the events of one document, in an order that is independent of their arrival.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::{ChainSeqs, Effect, EventRole, HistoryCompleteness, RebuildError, Stamp};
use crate::event::Event;
use crate::ids::EventId;

/// One event of a causally sorted history, with its dependencies resolved to indices.
pub(super) struct CausalStep<'a> {
    pub(super) event: &'a Event,
    pub(super) role: EventRole,
    pub(super) stamp: Stamp,
    /// Indices of the steps that this event directly depends on. Each is lower than the step's own index.
    ///
    /// Compacted dependencies are omitted. Descendants of the checkpoint follow them through the checkpoint.
    pub(super) dependencies: Vec<usize>,
}

/// The uncompacted events of one document in topological order, with ties broken by ascending stamp.
pub(super) struct CausalHistory<'a> {
    pub(super) steps: Vec<CausalStep<'a>>,
    /// For each chain, the sequence number up to which the checkpoints in the set compact its events.
    pub(super) compacted: ChainSeqs,
}

impl<'a> CausalHistory<'a> {
    pub(super) fn new(
        events: impl IntoIterator<Item = (&'a Event, Effect)>,
        past: HistoryCompleteness,
    ) -> Result<Self, RebuildError> {
        let mut members: BTreeMap<EventId, (&'a Event, Effect)> = BTreeMap::new();
        for (event, effect) in events {
            members.entry(event.id()).or_insert((event, effect));
        }
        drop_forked_events(&mut members);
        let roles =
            members.into_iter().map(|(id, (event, effect))| (id, (event, EventRole::of(event, effect))));
        let mut members: BTreeMap<EventId, (&'a Event, EventRole)> = roles.collect();
        let covered = compacted_by(&members);
        members.retain(|_, (event, _)| !covered.reaches(&event.header().chain, event.header().author_seq));
        if covered.entries().is_empty() && past == HistoryCompleteness::Whole {
            require_dependencies(&members)?;
        }
        Ok(Self { steps: sort(members), compacted: covered })
    }

    /// Returns the events without dependents.
    pub(super) fn heads(&self) -> Vec<EventId> {
        let depended: BTreeSet<usize> =
            self.steps.iter().flat_map(|step| step.dependencies.iter().copied()).collect();
        let heads = self.steps.iter().enumerate().filter(|(index, _)| !depended.contains(index));
        let mut heads: Vec<EventId> = heads.map(|(_, step)| step.stamp.id).collect();
        heads.sort_unstable();
        heads
    }

    /// Iterates over the step indices in a topological order that keeps each linear run contiguous.
    ///
    /// A linear run continues while each step depends only on the previous one.
    pub(super) fn by_runs(&self) -> impl Iterator<Item = usize> {
        // A run starts after all dependencies of its first step. Its other steps depend only on steps of the
        // run.
        let mut runs: Vec<Vec<usize>> = Vec::new();
        let mut run_ending_in: BTreeMap<usize, usize> = BTreeMap::new();
        for (index, step) in self.steps.iter().enumerate() {
            let before = match step.dependencies[..] {
                [before] => run_ending_in.remove(&before),
                _ => None,
            };
            let run = before.unwrap_or_else(|| {
                runs.push(Vec::new());
                runs.len() - 1
            });
            runs[run].push(index);
            run_ending_in.insert(index, run);
        }
        runs.into_iter().flatten()
    }

    /// Returns whether step `earlier` is a causal ancestor of step `later`. Searches the steps between them.
    pub(super) fn descends(&self, later: usize, earlier: usize) -> bool {
        let mut open = vec![later];
        let mut met = BTreeSet::new();
        while let Some(step) = open.pop() {
            for dependency in &self.steps[step].dependencies {
                if *dependency == earlier {
                    return true;
                }
                // A step with a lower index cannot descend from `earlier`.
                if *dependency > earlier && met.insert(*dependency) {
                    open.push(*dependency);
                }
            }
        }
        false
    }
}

/// Removes the events at or after a fork of their chain, unless an unforked event depends on them.
fn drop_forked_events(members: &mut BTreeMap<EventId, (&Event, Effect)>) {
    if members.values().all(|(_, effect)| *effect != Effect::Forked) {
        return;
    }
    let others = members.values().filter(|(_, effect)| *effect != Effect::Forked);
    let mut open: Vec<EventId> = others.flat_map(|(event, _)| event.header().dependencies.clone()).collect();
    let mut needed = BTreeSet::new();
    while let Some(id) = open.pop() {
        if let Some((event, Effect::Forked)) = members.get(&id)
            && needed.insert(id)
        {
            open.extend_from_slice(&event.header().dependencies);
        }
    }
    members.retain(|id, (_, effect)| *effect != Effect::Forked || needed.contains(id));
}

/// Returns the union of what the checkpoints compact, including checkpoints that are themselves compacted.
///
/// Replicas prune all of these events, so none may take effect, whatever happens to the checkpoint itself.
fn compacted_by(members: &BTreeMap<EventId, (&Event, EventRole)>) -> ChainSeqs {
    let checkpoints = members.values().filter_map(|(_, role)| match role {
        EventRole::Checkpoint(checkpoint) | EventRole::WithdrawnCheckpoint(checkpoint) => Some(checkpoint),
        _ => None,
    });
    let mut covered = ChainSeqs::default();
    for checkpoint in checkpoints {
        checkpoint.covered().iter().for_each(|(chain, seq)| covered.raise(*chain, *seq));
    }
    covered
}

fn require_dependencies(members: &BTreeMap<EventId, (&Event, EventRole)>) -> Result<(), RebuildError> {
    for (event, _) in members.values() {
        for dependency in &event.header().dependencies {
            if !members.contains_key(dependency) {
                return Err(RebuildError::MissingDependency { event: event.id(), dependency: *dependency });
            }
        }
    }
    Ok(())
}

fn sort<'a>(members: BTreeMap<EventId, (&'a Event, EventRole)>) -> Vec<CausalStep<'a>> {
    let mut dependents: BTreeMap<EventId, Vec<EventId>> = BTreeMap::new();
    let mut waiting: BTreeMap<EventId, usize> = BTreeMap::new();
    let mut ready: BinaryHeap<Reverse<Stamp>> = BinaryHeap::new();
    for (id, (event, _)) in &members {
        let present: BTreeSet<&EventId> =
            event.header().dependencies.iter().filter(|id| members.contains_key(id)).collect();
        match present.len() {
            0 => ready.push(Reverse(Stamp::of(event))),
            count => drop(waiting.insert(*id, count)),
        }
        present.into_iter().for_each(|dependency| dependents.entry(*dependency).or_default().push(*id));
    }
    let total = members.len();
    let mut members = members;
    let mut indices: BTreeMap<EventId, usize> = BTreeMap::new();
    let mut steps = Vec::with_capacity(total);
    while let Some(Reverse(stamp)) = ready.pop() {
        let Some((event, role)) = members.remove(&stamp.id) else { continue };
        let mut dependencies: Vec<usize> =
            event.header().dependencies.iter().filter_map(|id| indices.get(id).copied()).collect();
        dependencies.sort_unstable();
        dependencies.dedup();
        indices.insert(stamp.id, steps.len());
        steps.push(CausalStep { event, role, stamp, dependencies });
        for dependent in dependents.remove(&stamp.id).unwrap_or_default() {
            let left = waiting.get_mut(&dependent).expect("a dependent waits for each of its dependencies");
            *left -= 1;
            if *left == 0 {
                ready.push(Reverse(Stamp::of(members[&dependent].0)));
            }
        }
    }
    assert_eq!(steps.len(), total, "ids are hashes over the dependencies, so there is no cycle");
    steps
}
