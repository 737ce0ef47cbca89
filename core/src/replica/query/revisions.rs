//! Enumeration of a document's past states, independent of the order in which its events arrived.
//!
//! The states follow the causal graph: the state after each event, and the merged state before each event with several
//! dependencies. They are a function of the event set, so a content hash identifies the same revision on every replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::{DocumentState, RebuildError, Stamp};
use crate::ids::EventId;
use crate::replica::storage::history::HistoryEntry;

/// Maximum number of intermediate states cached so that their successors need no replay from the start.
const CACHED_STATES_MAX: usize = 64;
/// Maximum number of events replayed from the start, summed over all states. Beyond it, states that need a full replay
/// are skipped. Only a document with years of concurrent writes reaches it.
const EVENTS_REBUILT_MAX: usize = 16_384;

/// Calls `visit` with every state of a document that some writer saw, in stamp order of the events that produced them.
///
/// `history` must contain all events of a document that has no checkpoints. Costs about 10 µs per event, plus a full
/// replay where branches diverge or merge.
pub fn each_state(
    history: &[HistoryEntry],
    visit: &mut dyn FnMut(&DocumentState),
) -> Result<(), RebuildError> {
    let mut events: Vec<&HistoryEntry> = history.iter().collect();
    // Stamp order is a topological order: a dependency has the smaller stamp.
    events.sort_by_key(|entry| Stamp::of(&entry.event));
    let indexes: BTreeMap<EventId, usize> =
        events.iter().enumerate().map(|(index, entry)| (entry.event.id(), index)).collect();
    let causes: Vec<Vec<usize>> = events
        .iter()
        .map(|entry| {
            entry.event.header().dependencies.iter().filter_map(|id| indexes.get(id)).copied().collect()
        })
        .collect();
    // The intermediate states of a multi-event write were never visible.
    let continued: BTreeSet<EventId> = history
        .iter()
        .filter(|entry| entry.event.continues_write())
        .filter_map(|entry| entry.event.header().previous)
        .collect();
    let mut walk = RevisionWalk {
        pending_successors: vec![0; events.len()],
        events,
        causes,
        cached: BTreeMap::new(),
        rebuilt: 0,
    };
    for causes in &walk.causes {
        if let [one] = causes[..] {
            walk.pending_successors[one] += 1;
        }
    }
    for index in 0..walk.events.len() {
        let Some(mut state) = walk.before(index)? else { continue };
        if walk.causes[index].len() > 1 {
            visit(&state);
        }
        let entry = walk.events[index];
        if state.apply(&entry.event, entry.effect).is_err() {
            let Some(rebuilt) = walk.rebuild(&[index])? else { continue };
            state = rebuilt;
        }
        if !continued.contains(&entry.event.id()) {
            visit(&state);
        }
        walk.cache(index, state);
    }
    Ok(())
}

struct RevisionWalk<'h> {
    /// The events, sorted by stamp.
    events: Vec<&'h HistoryEntry>,
    /// For each event, the indexes of its dependencies in `events`.
    causes: Vec<Vec<usize>>,
    /// For each event, the number of unvisited events that have it as their only dependency.
    pending_successors: Vec<usize>,
    /// Cached state after each event that has pending successors, by index.
    cached: BTreeMap<usize, DocumentState>,
    rebuilt: usize,
}

impl RevisionWalk<'_> {
    /// Returns the state on which the event at `index` was written, or `None` if the replay budget is exhausted.
    fn before(&mut self, index: usize) -> Result<Option<DocumentState>, RebuildError> {
        let [one] = self.causes[index][..] else {
            let causes = self.causes[index].clone();
            return self.rebuild(&causes);
        };
        self.pending_successors[one] -= 1;
        match (self.pending_successors[one], self.cached.get(&one)) {
            (0, Some(_)) => Ok(self.cached.remove(&one)),
            (_, Some(state)) => Ok(Some(state.clone())),
            (_, None) => self.rebuild(&[one]),
        }
    }

    fn cache(&mut self, index: usize, state: DocumentState) {
        if self.pending_successors[index] > 0 {
            self.cached.insert(index, state);
        }
        if self.cached.len() > CACHED_STATES_MAX {
            self.cached.pop_first();
        }
    }

    /// Replays the given events and all their ancestors. Returns `None` if the replay budget is exhausted.
    fn rebuild(&mut self, indexes: &[usize]) -> Result<Option<DocumentState>, RebuildError> {
        let mut open = indexes.to_vec();
        let mut seen = BTreeSet::new();
        while let Some(index) = open.pop() {
            if seen.insert(index) {
                open.extend_from_slice(&self.causes[index]);
            }
        }
        self.rebuilt = self.rebuilt.saturating_add(seen.len());
        if self.rebuilt > EVENTS_REBUILT_MAX {
            return Ok(None);
        }
        let events = seen.into_iter().map(|index| self.events[index]);
        DocumentState::rebuild(events.map(|entry| (&*entry.event, entry.effect))).map(Some)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::name::Kind;
    use crate::replica::tests::{document, fleet};
    use crate::replica::{ChangeRequest, DocumentWrite, Replica};
    use crate::testing::carry;

    fn set(node: &mut Replica, key: &str, value: u64) {
        let document = document(Kind::Profile, "store-base");
        let change = match node.get(&document).unwrap() {
            Some(_) => ChangeRequest::MergePatch(json!({"spec": {"values": {key: value}}})),
            None => ChangeRequest::Put(json!({"spec": {"priority": 1, "selector": {"matchAll": true},
                "values": {key: value}}})),
        };
        node.write(DocumentWrite::new(document, change, "mia", 1)).unwrap();
        node.commit().unwrap();
    }

    fn states(node: &Replica) -> Vec<Value> {
        let base = document(Kind::Profile, "store-base");
        let mut states = vec![];
        let history = node.history(&base).unwrap();
        each_state(&history, &mut |state| {
            states.push(crate::document::view::resource(&base, state)["spec"]["values"].clone());
        })
        .unwrap();
        states
    }

    #[test]
    fn past_states_are_equal_on_all_replicas_and_each_was_once_current() {
        let (mut a, mut b, _) = fleet();
        set(&mut a, "x", 1);
        carry(&a, &mut b);
        // Both hubs write concurrently, then one writes on top of both branches.
        for round in 2..4 {
            set(&mut a, "x", round);
            set(&mut b, "y", round);
        }
        carry(&a, &mut b);
        carry(&b, &mut a);
        set(&mut a, "z", 9);
        carry(&a, &mut b);
        let states_of_a = states(&a);
        assert_eq!(states(&b), states_of_a);
        let has = |state: Value| states_of_a.contains(&state);
        assert!(has(json!({"x": 1})) && has(json!({"x": 3})) && has(json!({"x": 1, "y": 2})));
        assert!(has(json!({"x": 3, "y": 3})), "events from before the last write");
        assert_eq!(states_of_a.last(), Some(&json!({"x": 3, "y": 3, "z": 9})));
        assert!(!has(json!({"x": 2, "y": 3})), "no replica had it, in any order of arrival");
        assert_eq!(states_of_a.len(), 7);
    }

    #[test]
    fn walk_caches_the_newest_states_up_to_its_limit() {
        let indexes = CACHED_STATES_MAX + 10;
        let mut walk = RevisionWalk {
            events: vec![],
            causes: vec![],
            pending_successors: vec![1; indexes],
            cached: BTreeMap::new(),
            rebuilt: 0,
        };
        (0..indexes).for_each(|index| walk.cache(index, DocumentState::default()));
        assert!(walk.cached.keys().copied().eq(10..indexes));
    }
}
