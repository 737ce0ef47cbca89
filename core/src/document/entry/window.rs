//! A window over the recent part of an entry's causal graph, and the merge-base search that builds it.
//!
//! A window holds all events above a *base*. An event that descends from the whole base follows every event outside the
//! window, so the window's vector clocks decide what it is concurrent with.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::ancestry::{LANES_MAX, LaneClocks};
use crate::document::role::EventRole;
use crate::document::{DocumentState, Effect, RefCountedOrigin, Stamp};
use crate::event::{Event, RegisterOperation};
use crate::ids::EventId;

/// Number of steps by which a window may exceed twice its initial size. This amortises the cost of a new search.
const GROWTH_STEPS: usize = 256;

/// Search flag: the event is an ancestor of the new event.
const OF_EVENT: u8 = 1;
/// Search flag: the event is in the previous window's base, or is an ancestor of it.
const OF_BASE: u8 = 2;
const COMMON: u8 = OF_EVENT | OF_BASE;
/// Search flag: the event is an ancestor of a common ancestor, and so not part of the base.
const BELOW_COMMON: u8 = 4;

/// Vector clocks of an entry's events above a merge base, and their removals that no later write has superseded.
#[derive(Debug)]
pub(crate) struct CausalWindow {
    /// The merge base, whose events are the window's first steps.
    base: Vec<EventId>,
    steps: BTreeMap<EventId, usize>,
    clocks: LaneClocks,
    removals: BTreeMap<String, Vec<(usize, Stamp, Box<RefCountedOrigin>)>>,
    incarnation: u32,
    steps_max: usize,
}

/// A search for the events that are concurrent with a new one, by painting ancestors as `git merge-base` does.
#[derive(Debug)]
pub(crate) struct MergeBase {
    /// The events yet to be visited, with their search flags.
    open: BTreeMap<EventId, u8>,
    /// Number of events in `open` that are not yet known to be common ancestors.
    undecided: usize,
    base: Vec<EventId>,
    /// The events above the base, newest first.
    above: Vec<(Arc<Event>, Effect)>,
    incarnation: u32,
}

impl MergeBase {
    /// Starts a search for a window that admits `event` and every event that the `previous` window admitted.
    ///
    /// Otherwise, interleaved events of two branches would each need a new window.
    pub(crate) fn new(state: &DocumentState, event: &Event, previous: Option<&CausalWindow>) -> Self {
        let incarnation = state.incarnation();
        let mut search =
            Self { open: BTreeMap::new(), undecided: 0, base: vec![], above: vec![], incarnation };
        let dependencies = &event.header().dependencies;
        search.paint(state.heads(), 0);
        search.paint(dependencies, OF_EVENT);
        search.paint(previous.map_or(dependencies, |window| &window.base), OF_BASE);
        search
    }

    /// Returns whether all remaining events lie below the base.
    pub(crate) fn is_done(&self) -> bool {
        self.undecided == 0
    }

    /// Visits the next event. Each event must come before its dependencies.
    pub(crate) fn visit(&mut self, event: &Arc<Event>, effect: Effect) {
        let Some(paint) = self.open.remove(&event.id()) else { return };
        if paint & COMMON == COMMON {
            self.base.extend((paint == COMMON).then(|| event.id()));
            self.paint(&event.header().dependencies, COMMON | BELOW_COMMON);
        } else {
            self.undecided -= 1;
            self.above.push((Arc::clone(event), effect));
            self.paint(&event.header().dependencies, paint);
        }
    }

    /// Iterates over the events found so far above the merge base.
    pub(crate) fn above(&self) -> impl Iterator<Item = &Event> {
        self.above.iter().map(|(event, _)| &**event)
    }

    /// Returns the window, or `None` if events are missing or it has too many concurrent branches.
    pub(crate) fn finish(mut self) -> Option<CausalWindow> {
        if !self.is_done() {
            return None;
        }
        self.base.extend(self.open.iter().filter(|(_, paint)| **paint == COMMON).map(|(id, _)| *id));
        let mut clocks = LaneClocks::default();
        self.base.iter().try_for_each(|_| clocks.add(&[], LANES_MAX))?;
        let mut window = CausalWindow {
            steps: self.base.iter().copied().zip(0..).collect(),
            steps_max: 2 * (self.base.len() + self.above.len()) + GROWTH_STEPS,
            base: self.base,
            clocks,
            removals: BTreeMap::new(),
            incarnation: self.incarnation,
        };
        for (event, effect) in self.above.iter().rev() {
            window.add(event, *effect)?;
        }
        Some(window)
    }

    fn paint(&mut self, ids: &[EventId], paint: u8) {
        for id in ids {
            let flags = self.open.entry(*id).or_insert_with(|| {
                self.undecided += 1;
                0
            });
            self.undecided -= usize::from(*flags & COMMON != COMMON && (*flags | paint) & COMMON == COMMON);
            *flags |= paint;
        }
    }
}

impl CausalWindow {
    /// Returns whether an event descends from the whole base.
    pub(crate) fn admits(&self, event: &Event) -> bool {
        let dependencies = self.dependencies(event);
        (0..self.base.len()).all(|base| dependencies.iter().any(|step| self.clocks.has_seen(*step, base)))
    }

    /// Returns whether the window can be reused: the incarnation is unchanged, and it has not outgrown its size limit.
    pub(crate) fn is_reusable_for(&self, state: &DocumentState) -> bool {
        self.incarnation == state.incarnation() && self.len() <= self.steps_max
    }

    /// Returns the number of events.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Adds an event after its dependencies, and returns its step. Returns `None` if there are too many branches.
    pub(super) fn add(&mut self, event: &Event, effect: Effect) -> Option<usize> {
        let step = self.steps.len();
        self.clocks.add(&self.dependencies(event), LANES_MAX)?;
        self.steps.insert(event.id(), step);
        if event.header().incarnation != self.incarnation {
            return Some(step);
        }
        for operation in EventRole::of(event, effect).operations(event) {
            if let Some(removals) = self.removals.get_mut(operation.path()) {
                removals.retain(|(earlier, ..)| !self.clocks.has_seen(step, *earlier));
            }
            if let RegisterOperation::Delete { path } = operation {
                let removal = (step, Stamp::of(event), RefCountedOrigin::of(event));
                self.removals.entry(path.clone()).or_default().push(removal);
            }
        }
        Some(step)
    }

    /// Returns whether an admitted step causally follows the event `id`. That is true of any event outside the window.
    pub(super) fn has_seen(&self, step: usize, id: &EventId) -> bool {
        self.steps.get(id).is_none_or(|earlier| self.clocks.has_seen(step, *earlier))
    }

    /// Returns the removals of a register that are concurrent with the last step, which wrote it.
    pub(super) fn removals(&self, path: &str, last: usize) -> Vec<(Stamp, Box<RefCountedOrigin>)> {
        let removals = self.removals.get(path).into_iter().flatten().filter(|(step, ..)| *step != last);
        removals.map(|(_, stamp, referred)| (*stamp, referred.clone())).collect()
    }

    fn dependencies(&self, event: &Event) -> Vec<usize> {
        event.header().dependencies.iter().filter_map(|id| self.steps.get(id).copied()).collect()
    }
}
