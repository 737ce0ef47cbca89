//! Rebuilds an entry from the events that a trim has left: its latest snapshots, and the events that these have not seen.
//!
//! A writer that was offline during the trim builds on events that are gone. Two rules replace what these events
//! would have said:
//!
//! - An event has seen those of the snapshot's values from dropped events that its [`EXTENSION_OVERWRITES`] names.
//!   Without that extension, one with a missing dependency has seen all that have a smaller Lamport time.
//! - An event has effect only if it descends from the creation of its incarnation, or from a snapshot of it. So an edit
//!   of an entry that was deleted and dropped resurrects nothing.
//!
//! Without snapshots and missing dependencies the result equals [`DocumentState::rebuild`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::snapshot;
use crate::document::ancestry::Clocks;
use crate::document::causal_order::{History, Step};
use crate::document::role::{Role, writes_spec};
use crate::document::{DocumentState, Effect, Past, RebuildError, Referred, Stamp, Stamped};
use crate::event::record::group::GROUP_EVENTS_MAX;
use crate::event::{EXTENSION_OVERWRITES, Event, Operation};
use crate::ids::EventId;

/// The causal graph of the remaining events.
struct Graph<'h, 'e> {
    steps: &'h [Step<'e>],
    /// The steps of the latest snapshots, and the states in them. Only a restored authority leaves several.
    snapshots: Vec<(usize, DocumentState)>,
    /// Their merged state.
    base: Option<DocumentState>,
    clocks: Clocks,
    /// For each step, the greatest Lamport time of the dropped events that it has seen without a snapshot.
    seen_dropped: Vec<u64>,
    /// For each step, the incarnation that it belongs to, or 0 if that was dropped.
    incarnations: Vec<u32>,
}

/// A value or removal that no later write has superseded.
struct Write {
    stamp: Stamp,
    /// `None` if the event was dropped.
    step: Option<usize>,
    value: Option<Arc<str>>,
}

impl DocumentState {
    /// Rebuilds an entry of a trimmed scope. Also returns whether each event belongs to the incarnation that it names.
    pub(crate) fn rebuild_trimmed<'a>(
        events: impl IntoIterator<Item = (&'a Event, Effect)>,
    ) -> Result<(Self, bool), RebuildError> {
        let history = History::new(events, Past::Trimmed)?;
        let graph = Graph::new(&history);
        let mut state = graph.state();
        state.heads = history.heads();
        for Step { event, role, .. } in &history.steps {
            state.count(event, role);
        }
        Ok((state, (0..history.steps.len()).all(|step| graph.is_as_named(step))))
    }
}

impl<'h, 'e> Graph<'h, 'e> {
    fn new(history: &'h History<'e>) -> Self {
        let (steps, snapshots) = (&history.steps[..], snapshot::latest(history));
        let base =
            snapshots.iter().map(|(_, state)| state.clone()).reduce(|all, next| all.merged_with(&next));
        let clocks = Clocks::default();
        let mut graph = Self { steps, snapshots, base, clocks, seen_dropped: vec![], incarnations: vec![] };
        for (index, step) in steps.iter().enumerate() {
            graph.clocks.add(&step.dependencies, usize::MAX).expect("the lanes have no limit");
            let (seen_dropped, incarnation) = match graph.snapshots.iter().find(|(at, _)| *at == index) {
                Some((_, state)) => (0, state.incarnation),
                None => {
                    let own =
                        if has_dropped_dependency(step) { step.stamp.lamport.saturating_sub(1) } else { 0 };
                    let inherited = step.dependencies.iter().map(|step| graph.seen_dropped[*step]);
                    (inherited.fold(own, u64::max), graph.incarnation_of(step))
                }
            };
            graph.seen_dropped.push(seen_dropped);
            graph.incarnations.push(incarnation);
        }
        graph
    }

    /// Returns the incarnation of a step whose dependencies have theirs.
    ///
    /// A replica that has dropped an entry creates it with the number 1 again, and one that still knows the deletion
    /// uses a higher number. Counting only the creations that remain makes these two concurrent.
    fn incarnation_of(&self, step: &Step<'_>) -> u32 {
        let named = step.event.header().incarnation;
        let is_cut_off = has_dropped_dependency(step);
        let dependencies = step.dependencies.iter().copied();
        if !is_cut_off && dependencies.clone().all(|step| self.is_as_named(step)) {
            return named;
        }
        let is_higher = |other: usize| named > self.steps[other].event.header().incarnation;
        let creates = step.event.is_creation() || (!is_cut_off && dependencies.clone().all(is_higher));
        let of_dropped = match &self.base {
            // The deletion before a creation precedes the snapshot's incarnation, unless that is deleted too.
            Some(state) if is_cut_off && creates => state.incarnation - u32::from(state.is_live()),
            Some(state) if is_cut_off && named == state.incarnation => named,
            _ => 0,
        };
        let inherited = dependencies.map(|step| self.incarnations[step]).fold(of_dropped, u32::max);
        named.min(inherited.saturating_add(u32::from(creates)))
    }

    fn is_as_named(&self, step: usize) -> bool {
        self.incarnations[step] == self.steps[step].event.header().incarnation
    }

    /// Returns the registers, origins, incarnation and inherited causal context, without heads and counts.
    fn state(&self) -> DocumentState {
        let is_covered = |step: usize| self.snapshots.iter().any(|(at, _)| self.clocks.has_seen(*at, step));
        let executed = (0..self.steps.len())
            .filter(|step| self.steps[*step].role == Role::Operations && !is_covered(*step));
        let empty = DocumentState::default();
        let base = self.base.as_ref().unwrap_or(&empty);
        let seen = base.inherited_context();
        let incarnation =
            executed.clone().map(|step| self.incarnations[step]).fold(base.incarnation, u32::max);
        let base = if base.incarnation == incarnation { base } else { &empty };
        let shown: Vec<usize> =
            executed.filter(|step| incarnation > 0 && self.incarnations[*step] == incarnation).collect();
        let stamps = shown.iter().map(|step| self.steps[*step].stamp);
        let first = stamps.clone().chain(base.first).min();
        let later = shown.iter().map(|step| &self.steps[*step]).filter(|step| Some(step.stamp) != first);
        let mut state = DocumentState {
            seen,
            incarnation,
            first,
            last: stamps.chain(base.last).max(),
            spec_changes: base
                .spec_changes
                .saturating_add(later.filter(|step| writes_spec(step.event)).count() as u64),
            ..DocumentState::default()
        };
        for (path, mut writes) in self.writes(base, &shown) {
            writes.sort_unstable_by_key(|write| Reverse(write.stamp));
            let stamped = |write: &Write| Some(Stamped { value: write.value.clone()?, stamp: write.stamp });
            let values: Vec<Stamped> = writes.iter().filter_map(stamped).collect();
            let removals: Vec<Stamp> =
                writes.iter().filter(|write| write.value.is_none()).map(|write| write.stamp).collect();
            if !values.is_empty() {
                state.removals.extend((!removals.is_empty()).then(|| (path.into(), removals)));
                state.registers.insert(path.into(), values);
            }
        }
        state.origins = self.origins(&state, base, &shown);
        state.sort_by_precedence();
        state
    }

    /// Returns the writes that remain in each register after the shown steps.
    fn writes<'s>(&'s self, base: &'s DocumentState, shown: &[usize]) -> BTreeMap<&'s str, Vec<Write>> {
        let steps: BTreeMap<EventId, usize> = self.steps.iter().map(|step| step.stamp.id).zip(0..).collect();
        let write = |stamp: Stamp, value| Write { stamp, step: steps.get(&stamp.id).copied(), value };
        let mut writes: BTreeMap<&str, Vec<Write>> = BTreeMap::new();
        for (path, values) in base.registers() {
            let values = values.iter().map(|stamped| write(stamped.stamp, Some(Arc::clone(&stamped.value))));
            writes.insert(
                path,
                values.chain(base.removals(path).iter().map(|stamp| write(*stamp, None))).collect(),
            );
        }
        for index in shown.iter().copied() {
            let named = self.overwritten_by(index);
            let is_in_snapshot = |write: &Write| {
                let mut seen = self.snapshots.iter().filter(|(at, _)| self.clocks.has_seen(index, *at));
                base.origin(&write.stamp.id)
                    .is_some_and(|origin| seen.any(|(_, state)| state.includes(origin)))
            };
            let has_seen = |write: &Write| match (write.step, named) {
                (Some(earlier), _) => self.clocks.has_seen(index, earlier),
                (None, _) if is_in_snapshot(write) => true,
                (None, Some(ids)) => ids.chunks(4).any(|id| *id == write.stamp.id.0[..4]),
                (None, None) => write.stamp.lamport <= self.seen_dropped[index],
            };
            for operation in self.steps[index].event.operations() {
                let value =
                    if let Operation::Put { value, .. } = operation { Some(Arc::clone(value)) } else { None };
                let writes = writes.entry(operation.path()).or_default();
                writes.retain(|write| !has_seen(write));
                writes.push(Write { stamp: self.steps[index].stamp, step: Some(index), value });
            }
        }
        writes
    }

    /// Returns the [`EXTENSION_OVERWRITES`] of a step's write, which the first of its events carries.
    fn overwritten_by(&self, step: usize) -> Option<&[u8]> {
        let earlier = |step: &&Step<'_>| {
            step.dependencies
                .first()
                .filter(|_| step.event.continues_write())
                .map(|earlier| &self.steps[*earlier])
        };
        let parts = std::iter::successors(Some(&self.steps[step]), earlier);
        let first = parts.take(GROUP_EVENTS_MAX).last()?;
        first.event.header().extensions.get(&EXTENSION_OVERWRITES).map(Vec::as_slice)
    }

    fn origins(
        &self,
        state: &DocumentState,
        base: &DocumentState,
        shown: &[usize],
    ) -> BTreeMap<EventId, Box<Referred>> {
        let references = state.references();
        let mut origins = base.origins.clone();
        let steps = shown
            .iter()
            .map(|step| &self.steps[*step])
            .filter(|step| references.contains_key(&step.stamp.id));
        origins.extend(steps.map(|step| (step.stamp.id, Referred::of(step.event))));
        origins
            .retain(|id, referred| references.get(id).inspect(|values| referred.values = **values).is_some());
        origins
    }
}

fn has_dropped_dependency(step: &Step<'_>) -> bool {
    step.dependencies.len() < step.event.header().dependencies.len()
}
