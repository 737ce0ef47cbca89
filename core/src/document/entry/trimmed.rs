//! Rebuilds an entry after a trim, from its latest snapshots and the events that they do not include.
//!
//! A writer that was offline during the trim depends on events that are gone. Two rules replace the lost causal
//! information:
//!
//! - Among snapshot values from dropped events, an event supersedes those that its [`EXTENSION_OVERWRITES`] lists.
//!   Without that extension, an event with a missing dependency supersedes all with a smaller Lamport time.
//! - An event takes effect only if it descends from the creation of its incarnation, or from a snapshot of it, so that
//!   an edit cannot resurrect an entry that was deleted and dropped.
//!
//! Without snapshots and missing dependencies the result equals [`DocumentState::rebuild`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::snapshot;
use crate::document::ancestry::LaneClocks;
use crate::document::causal_order::CausalHistory;
use crate::document::role::{EventRole, writes_spec};
use crate::document::{
    ChainSeqs, DocumentState, Effect, HistoryCompleteness, RebuildError, RefCountedOrigin, Stamp, Stamped,
};
use crate::event::{EXTENSION_OVERWRITES, Event, RegisterOperation};
use crate::ids::EventId;

/// The replayed state of an entry in a trimmed scope. Further events can be added incrementally.
#[derive(Debug, Default)]
pub(crate) struct TrimmedReplay {
    indices: BTreeMap<EventId, usize>,
    steps: Vec<TrimmedStep>,
    clocks: LaneClocks,
    /// The dependencies that are not among the steps.
    missing: BTreeSet<EventId>,
    /// Step index and causal context of each latest snapshot. There are several only after an authority was restored.
    snapshots: Vec<(usize, ChainSeqs)>,
    /// The incarnation of the merged snapshots, and whether the entry is live in them.
    base: Option<(u32, bool)>,
    /// A state that holds only the causal metadata of all steps: heads, Lamport clock and chain positions.
    metadata: DocumentState,
    content: IncarnationContent,
    is_irregular: bool,
}

/// The metadata of a replayed event that is needed to apply its descendants.
#[derive(Debug)]
struct TrimmedStep {
    /// The incarnation that the event's header declares.
    declared: u32,
    /// The incarnation that the event actually belongs to, or 0 if a trim dropped that incarnation.
    incarnation: u32,
    /// The greatest Lamport time of the dropped events that this event follows other than through a snapshot.
    seen_dropped: u64,
    /// The [`EXTENSION_OVERWRITES`] of the event's write. In a split write, the first event carries it.
    overwrites: Option<Arc<[u8]>>,
}

/// The registers and counters of the highest incarnation replayed so far.
#[derive(Debug, Default)]
struct IncarnationContent {
    incarnation: u32,
    /// The first event, and whether `spec_writes` counts it.
    first: Option<(StampedOrigin, bool)>,
    last: Option<StampedOrigin>,
    spec_writes: u64,
    writes: BTreeMap<Arc<str>, Vec<SurvivingWrite>>,
}

/// The stamp and provenance of an event that the replayed state may refer to.
#[derive(Debug, Clone)]
struct StampedOrigin {
    stamp: Stamp,
    referred: Arc<RefCountedOrigin>,
}

/// A value or removal that no later write has superseded.
#[derive(Debug)]
struct SurvivingWrite {
    source: StampedOrigin,
    /// Step index of the writing event, or `None` if a trim dropped it.
    step: Option<usize>,
    value: Option<Arc<str>>,
}

impl TrimmedReplay {
    /// Replays the events of an entry in a trimmed scope, given in any order.
    pub(crate) fn of<'a>(
        events: impl IntoIterator<Item = (&'a Event, Effect)>,
    ) -> Result<Self, RebuildError> {
        let history = CausalHistory::new(events, HistoryCompleteness::Trimmed)?;
        let snapshots = snapshot::latest(&history);
        let base =
            snapshots.iter().map(|(_, state)| state.clone()).reduce(|all, next| all.merged_with(&next));
        let mut replay =
            Self { base: base.as_ref().map(|base| (base.incarnation, base.is_live())), ..Self::default() };
        let base = base.unwrap_or_default();
        (replay.metadata.seen, replay.metadata.heads) = (base.inherited_context(), history.heads());
        for (index, step) in history.steps.iter().enumerate() {
            let snapshot = snapshots.iter().find(|(at, _)| *at == index);
            replay.link(step.event, &step.role, snapshot.map(|(_, state)| state.incarnation));
        }
        replay.snapshots = snapshots.into_iter().map(|(at, state)| (at, state.seen)).collect();
        replay.content = IncarnationContent::of(&base, &replay.indices);
        for (index, step) in history.steps.iter().enumerate() {
            if !replay.snapshots.iter().any(|(at, _)| replay.clocks.has_seen(*at, index)) {
                replay.apply_operations(index, step.event, &step.role);
            }
        }
        Ok(replay)
    }

    /// Applies one more event of a scope without forks. Returns false, changing nothing, if a full replay is needed.
    pub(crate) fn push(&mut self, event: &Event, effect: Effect) -> bool {
        let header = event.header();
        let is_earlier =
            self.missing.contains(&event.id()) || self.metadata.has_applied(&header.chain, header.author_seq);
        if is_earlier || event.is_snapshot() {
            return false;
        }
        let role = EventRole::of(event, effect);
        self.link(event, &role, None);
        self.apply_operations(self.steps.len() - 1, event, &role);
        self.metadata.heads.retain(|head| !header.dependencies.contains(head));
        self.metadata.heads.push(event.id());
        self.metadata.heads.sort_unstable();
        true
    }

    /// Returns the number of events.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns whether any event was assigned to a different incarnation than its header declares.
    pub(crate) fn is_irregular(&self) -> bool {
        self.is_irregular
    }

    /// Builds the document state that results from the replayed events.
    pub(crate) fn state(&self) -> DocumentState {
        let IncarnationContent { incarnation, first, last, spec_writes, writes } = &self.content;
        let mut state = DocumentState {
            incarnation: *incarnation,
            first: first.as_ref().map(|(first, _)| first.stamp),
            last: last.as_ref().map(|last| last.stamp),
            spec_changes: spec_writes - u64::from(first.as_ref().is_some_and(|(_, is_counted)| *is_counted)),
            ..self.metadata.clone()
        };
        let mut refer = |StampedOrigin { stamp, referred }: &StampedOrigin, values: u32| {
            let unreferred = || Box::new(RefCountedOrigin { values: 0, ..RefCountedOrigin::clone(referred) });
            state.origins.entry(stamp.id).or_insert_with(unreferred).values += values;
        };
        first.iter().map(|(first, _)| first).chain(last).for_each(|end| refer(end, 0));
        for (path, writes) in writes.iter().filter(|(_, writes)| writes.iter().any(|it| it.value.is_some())) {
            let (mut values, mut removals) = (vec![], vec![]);
            for SurvivingWrite { source, value, .. } in writes {
                refer(source, 1);
                match value {
                    Some(value) => values.push(Stamped { value: Arc::clone(value), stamp: source.stamp }),
                    None => removals.push(source.stamp),
                }
            }
            values.sort_unstable_by_key(|value| Reverse(value.stamp));
            removals.sort_unstable_by_key(|stamp| Reverse(*stamp));
            state.removals.extend((!removals.is_empty()).then(|| (Arc::clone(path), removals)));
            state.registers.insert(Arc::clone(path), values);
        }
        state.sort_by_precedence();
        state
    }

    /// Adds an event to the causal graph, after its dependencies. `of_snapshot` is the incarnation of a snapshot's
    /// state.
    fn link(&mut self, event: &Event, role: &EventRole, of_snapshot: Option<u32>) {
        let header = event.header();
        let dependencies: Vec<usize> =
            header.dependencies.iter().filter_map(|id| self.indices.get(id).copied()).collect();
        self.missing.extend(header.dependencies.iter().filter(|id| !self.indices.contains_key(id)));
        let earlier: Vec<&TrimmedStep> = dependencies.iter().map(|step| &self.steps[*step]).collect();
        let is_cut_off = earlier.len() < header.dependencies.len();
        let own = if is_cut_off { header.lamport.saturating_sub(1) } else { 0 };
        let (incarnation, seen_dropped) = match of_snapshot {
            Some(incarnation) => (incarnation, 0),
            None => (
                self.incarnation_of(event, &earlier, is_cut_off),
                earlier.iter().map(|step| step.seen_dropped).fold(own, u64::max),
            ),
        };
        let overwrites = match earlier.first().filter(|_| event.continues_write()) {
            Some(earlier) => earlier.overwrites.clone(),
            None => header.extensions.get(&EXTENSION_OVERWRITES).map(|ids| ids.as_slice().into()),
        };
        self.clocks.add(&dependencies, usize::MAX).expect("the lanes have no limit");
        self.indices.insert(event.id(), self.steps.len());
        self.steps.push(TrimmedStep { declared: header.incarnation, incarnation, seen_dropped, overwrites });
        self.is_irregular |= incarnation != header.incarnation;
        self.metadata.record_event(event, role);
    }

    /// Derives the incarnation that an event belongs to from those of its surviving dependencies.
    ///
    /// A replica that has dropped an entry recreates it as incarnation 1, while one that still stores the deletion uses
    /// a higher number. Counting only the surviving creations makes those two concurrent.
    fn incarnation_of(&self, event: &Event, earlier: &[&TrimmedStep], is_cut_off: bool) -> u32 {
        let named = event.header().incarnation;
        if !is_cut_off && earlier.iter().all(|step| step.incarnation == step.declared) {
            return named;
        }
        let creates =
            event.is_creation() || (!is_cut_off && earlier.iter().all(|step| named > step.declared));
        let of_dropped = match self.base.filter(|_| is_cut_off) {
            // If the snapshot is live, this event follows an earlier incarnation: either the deletion that preceded its
            // creation, or an incarnation from before the numbering restarted.
            Some((incarnation, is_live)) if creates || named > incarnation => {
                incarnation - u32::from(is_live)
            }
            Some(_) => named,
            None => 0,
        };
        let inherited = earlier.iter().map(|step| step.incarnation).fold(of_dropped, u32::max);
        named.min(inherited.saturating_add(u32::from(creates)))
    }

    /// Applies the operations of an event already in the graph, superseding the writes that it has seen.
    fn apply_operations(&mut self, index: usize, event: &Event, role: &EventRole) {
        let (step, content) = (&self.steps[index], &mut self.content);
        if *role != EventRole::Operations || step.incarnation < content.incarnation.max(1) {
            return;
        }
        if step.incarnation > content.incarnation {
            *content = IncarnationContent { incarnation: step.incarnation, ..IncarnationContent::default() };
        }
        let source = StampedOrigin { stamp: Stamp::of(event), referred: RefCountedOrigin::of(event).into() };
        content.count(&source, writes_spec(event));
        let is_in_seen_snapshot = |write: &SurvivingWrite| {
            let origin = &write.source.referred.origin;
            let mut seen = self.snapshots.iter().filter(|(at, _)| self.clocks.has_seen(index, *at));
            seen.any(|(_, context)| context.reaches(&origin.chain, origin.author_seq))
        };
        let has_seen = |write: &SurvivingWrite| match (write.step, &step.overwrites) {
            (Some(earlier), _) => self.clocks.has_seen(index, earlier),
            (None, _) if is_in_seen_snapshot(write) => true,
            (None, Some(ids)) => ids.chunks(4).any(|id| *id == write.source.stamp.id.0[..4]),
            (None, None) => write.source.stamp.lamport <= step.seen_dropped,
        };
        for operation in event.operations() {
            let value = if let RegisterOperation::Put { value, .. } = operation {
                Some(Arc::clone(value))
            } else {
                None
            };
            let writes = content.writes.entry(operation.path().into()).or_default();
            writes.retain(|write| !has_seen(write));
            writes.push(SurvivingWrite { source: source.clone(), step: Some(index), value });
        }
    }
}

impl IncarnationContent {
    /// Loads the registers of a snapshot's state. `indices` maps the surviving events to their steps.
    fn of(base: &DocumentState, indices: &BTreeMap<EventId, usize>) -> Self {
        let origins: BTreeMap<&EventId, Arc<RefCountedOrigin>> =
            base.origins.iter().map(|(id, referred)| (id, referred.clone().into())).collect();
        let source = |stamp: Stamp| StampedOrigin { stamp, referred: Arc::clone(&origins[&stamp.id]) };
        let write = |stamp: Stamp, value| SurvivingWrite {
            source: source(stamp),
            step: indices.get(&stamp.id).copied(),
            value,
        };
        let register = |(path, values): (&Arc<str>, &Vec<Stamped>)| {
            let values = values.iter().map(|stamped| write(stamped.stamp, Some(Arc::clone(&stamped.value))));
            let removals = base.removals(path).iter().map(|stamp| write(*stamp, None));
            (Arc::clone(path), values.chain(removals).collect())
        };
        Self {
            incarnation: base.incarnation,
            first: base.first.map(|stamp| (source(stamp), false)),
            last: base.last.map(source),
            spec_writes: base.spec_changes,
            writes: base.registers.iter().map(register).collect(),
        }
    }

    fn count(&mut self, source: &StampedOrigin, writes_spec: bool) {
        self.spec_writes = self.spec_writes.saturating_add(u64::from(writes_spec));
        if self.first.as_ref().is_none_or(|(first, _)| source.stamp < first.stamp) {
            self.first = Some((source.clone(), writes_spec));
        }
        if self.last.as_ref().is_none_or(|last| source.stamp > last.stamp) {
            self.last = Some(source.clone());
        }
    }
}
