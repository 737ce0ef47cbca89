//! Enumeration of a document's past states, independent of the order in which its events arrived.
//!
//! The states follow the causal graph: the state after each event, and the merged state before each event with several
//! dependencies. They are a function of the event set, so a content hash identifies the same revision on every replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::{DocumentState, RebuildError, Stamp};
use crate::ids::EventId;
use crate::replica::held::history::HistoryEntry;

/// Maximum number of intermediate states cached so that their successors need no replay from the start.
const STATES_KEPT_MAX: usize = 64;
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
    let places: BTreeMap<EventId, usize> =
        events.iter().enumerate().map(|(place, entry)| (entry.event.id(), place)).collect();
    let causes: Vec<Vec<usize>> = events
        .iter()
        .map(|entry| {
            entry.event.header().dependencies.iter().filter_map(|id| places.get(id)).copied().collect()
        })
        .collect();
    // The intermediate states of a multi-event write were never visible.
    let continued: BTreeSet<EventId> = history
        .iter()
        .filter(|entry| entry.event.continues_write())
        .filter_map(|entry| entry.event.header().previous)
        .collect();
    let mut walk = Walk { awaited: vec![0; events.len()], events, causes, kept: BTreeMap::new(), rebuilt: 0 };
    for causes in &walk.causes {
        if let [one] = causes[..] {
            walk.awaited[one] += 1;
        }
    }
    for place in 0..walk.events.len() {
        let Some(mut state) = walk.before(place)? else { continue };
        if walk.causes[place].len() > 1 {
            visit(&state);
        }
        let entry = walk.events[place];
        if state.apply(&entry.event, entry.effect).is_err() {
            let Some(rebuilt) = walk.rebuild(&[place])? else { continue };
            state = rebuilt;
        }
        if !continued.contains(&entry.event.id()) {
            visit(&state);
        }
        walk.keep(place, state);
    }
    Ok(())
}

struct Walk<'h> {
    /// The events, sorted by stamp.
    events: Vec<&'h HistoryEntry>,
    /// For each event, the indexes of its dependencies in `events`.
    causes: Vec<Vec<usize>>,
    /// For each event, the number of unvisited events that have it as their only dependency.
    awaited: Vec<usize>,
    /// Cached state after each event that has pending successors, by index.
    kept: BTreeMap<usize, DocumentState>,
    rebuilt: usize,
}

impl Walk<'_> {
    /// Returns the state on which the event at `index` was written, or `None` if the replay budget is exhausted.
    fn before(&mut self, place: usize) -> Result<Option<DocumentState>, RebuildError> {
        let [one] = self.causes[place][..] else {
            let causes = self.causes[place].clone();
            return self.rebuild(&causes);
        };
        self.awaited[one] -= 1;
        match (self.awaited[one], self.kept.get(&one)) {
            (0, Some(_)) => Ok(self.kept.remove(&one)),
            (_, Some(state)) => Ok(Some(state.clone())),
            (_, None) => self.rebuild(&[one]),
        }
    }

    fn keep(&mut self, place: usize, state: DocumentState) {
        if self.awaited[place] > 0 {
            self.kept.insert(place, state);
        }
        if self.kept.len() > STATES_KEPT_MAX {
            self.kept.pop_first();
        }
    }

    /// Replays the given events and all their ancestors. Returns `None` if the replay budget is exhausted.
    fn rebuild(&mut self, places: &[usize]) -> Result<Option<DocumentState>, RebuildError> {
        let mut open = places.to_vec();
        let mut seen = BTreeSet::new();
        while let Some(place) = open.pop() {
            if seen.insert(place) {
                open.extend_from_slice(&self.causes[place]);
            }
        }
        self.rebuilt = self.rebuilt.saturating_add(seen.len());
        if self.rebuilt > EVENTS_REBUILT_MAX {
            return Ok(None);
        }
        let events = seen.into_iter().map(|place| self.events[place]);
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
    use crate::replica::{ChangeRequest, Replica, Write};
    use crate::testing::carry;

    fn set(node: &mut Replica, key: &str, value: u64) {
        let document = document(Kind::Profile, "store-base");
        let change = match node.get(&document).unwrap() {
            Some(_) => ChangeRequest::MergePatch(json!({"spec": {"values": {key: value}}})),
            None => ChangeRequest::Put(json!({"spec": {"priority": 1, "selector": {"matchAll": true},
                "values": {key: value}}})),
        };
        node.write(Write::new(document, change, "mia", 1)).unwrap();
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
    fn a_walk_keeps_the_newest_states_up_to_its_limit() {
        let places = STATES_KEPT_MAX + 10;
        let mut walk = Walk {
            events: vec![],
            causes: vec![],
            awaited: vec![1; places],
            kept: BTreeMap::new(),
            rebuilt: 0,
        };
        (0..places).for_each(|place| walk.keep(place, DocumentState::default()));
        assert!(walk.kept.keys().copied().eq(10..places));
    }
}
