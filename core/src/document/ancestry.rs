//! Computes each register's surviving writes with vector clocks over a document's history.
//!
//! The result equals automerge's at a fraction of the cost, which a property test checks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::automerge::MergedRegisters;
use super::causal_order::{CausalHistory, CausalStep};
use super::{EventRole, Stamped};
use crate::event::RegisterOperation;

/// Maximum number of lanes (vector clock components). A history needs about one per concurrent branch.
pub(super) const LANES_MAX: usize = 64;

/// Returns each register's writes that no later write supersedes, considering only steps that pass `is_visible`.
///
/// Returns `None` for a history with a checkpoint or too many branches. Costs O(steps × lanes).
pub(super) fn surviving_writes(
    history: &CausalHistory<'_>,
    is_visible: impl Fn(&CausalStep<'_>) -> bool,
) -> Option<MergedRegisters> {
    let mut clocks = LaneClocks::default();
    let mut unseen: BTreeMap<&str, Vec<(usize, &RegisterOperation)>> = BTreeMap::new();
    for (index, step) in history.steps.iter().enumerate() {
        clocks.add(&step.dependencies, LANES_MAX)?;
        match step.role {
            _ if !is_visible(step) => continue,
            EventRole::Checkpoint(_) => return None,
            _ => {}
        }
        for operation in step.role.operations(step.event) {
            let writes = unseen.entry(operation.path()).or_default();
            writes.retain(|(earlier, _)| !clocks.has_seen(index, *earlier));
            writes.push((index, operation));
        }
    }
    let mut standing = MergedRegisters::default();
    for (path, mut writes) in unseen {
        writes.sort_unstable_by_key(|(index, _)| Reverse(history.steps[*index].stamp));
        let (mut values, mut removals) = (vec![], vec![]);
        for (index, operation) in writes {
            let stamp = history.steps[index].stamp;
            match operation {
                RegisterOperation::Put { value, .. } => values.push(Stamped { value: value.clone(), stamp }),
                RegisterOperation::Delete { .. } => removals.push(stamp),
                RegisterOperation::Unknown { .. } => {}
            }
        }
        if values.is_empty() {
            continue;
        }
        if !removals.is_empty() {
            standing.removals.insert(path.into(), removals);
        }
        standing.values.insert(path.into(), values);
    }
    Some(standing)
}

/// Vector clocks for the steps of a history, which is partitioned into lanes: causally ordered sequences of steps.
#[derive(Debug, Default)]
pub(super) struct LaneClocks {
    /// The number of steps in each lane.
    lengths: Vec<usize>,
    /// For each step: its lane, and how many steps of each lane it has seen, itself included.
    steps: Vec<(usize, Vec<usize>)>,
}

impl LaneClocks {
    /// Appends the next step to the first lane whose steps all precede it. Returns `None` if it would exceed
    /// `lanes_max`.
    pub(super) fn add(&mut self, dependencies: &[usize], lanes_max: usize) -> Option<()> {
        let mut clock = vec![0; self.lengths.len()];
        for dependency in dependencies {
            let seen = clock.iter_mut().zip(&self.steps[*dependency].1);
            seen.for_each(|(own, other)| *own = *other.max(own));
        }
        let lane = match clock.iter().zip(&self.lengths).position(|(seen, length)| seen == length) {
            Some(lane) => lane,
            None if clock.len() == lanes_max => return None,
            None => {
                clock.push(0);
                self.lengths.push(0);
                clock.len() - 1
            }
        };
        clock[lane] += 1;
        self.lengths[lane] += 1;
        self.steps.push((lane, clock));
        Some(())
    }

    /// Returns whether step `earlier` happened before step `later`, or is the same step.
    pub(super) fn has_seen(&self, later: usize, earlier: usize) -> bool {
        let (lane, clock) = &self.steps[earlier];
        self.steps[later].1.get(*lane).is_some_and(|seen| *seen >= clock[*lane])
    }
}
