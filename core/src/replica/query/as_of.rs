//! Point-in-time reads: the state of a document at a past time, or before or without an event.
//!
//! The state as of a time results from the events whose effective time is not later, so it is the same on every replica
//! that stores them, whatever their arrival order. An event's effective time is the maximum of its own timestamp and
//! those of its dependencies, so a slow clock cannot put an effect before its cause. An event whose clock was over a
//! year ahead takes the time of its first dependent. An event that is invalidated now is also invalidated in the past.
//! States compacted into a checkpoint are no longer available.
//!
//! Nothing here modifies the replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::document::checkpoint::Checkpoint;
use crate::document::{self, DELETED_PATH, DocumentState, Effect, RebuildError};
use crate::ids::EventId;
use crate::name::{Document, Kind};
use crate::replica::Replica;
use crate::replica::query::writes::write_ids;
use crate::replica::storage::history::HistoryEntry;
use crate::replica::storage::states::View;

/// A past state of a document.
#[derive(Debug, Clone, PartialEq)]
pub struct PastState {
    /// The CRDT state at that point.
    pub state: DocumentState,
    /// Position in this replica's log of the last event that contributed to the state.
    pub version: u64,
}

/// Why a past state of a document cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum PastError {
    /// The required history was compacted into a checkpoint or a trim's snapshot.
    #[error("its history is kept from {since_ms} ms on; earlier events were compacted into a checkpoint")]
    Forgotten {
        /// The time of the oldest state that can still be shown, in milliseconds since 1970.
        since_ms: u64,
    },
    /// The events cannot be replayed into a document state.
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
}

impl Replica {
    /// Returns the names of all known documents of a kind, including deleted ones, in one namespace or all.
    ///
    /// Iterates over every scope, in memory except for entries.
    pub fn names_ever(&self, kind: Kind, namespace: Option<&str>) -> Vec<Document> {
        if kind == Kind::Entry {
            let mut names = vec![];
            super::or_logged(
                self.storage().visit_entries(namespace, "", &mut |document, _| names.push(document)),
            );
            return names;
        }
        self.storage().catalog.names_ever(kind, namespace)
    }
}

impl PastState {
    /// Returns the resource view of this state, or `None` if the document did not exist or was deleted.
    pub fn view(&self, document: &Document) -> Option<View> {
        self.state.is_live().then(|| View {
            document: document.clone(),
            resource: document::view::resource(document, &self.state).into(),
            version: self.version,
        })
    }
}

/// Returns a document's state at `time_ms` (milliseconds since 1970), or `None` if it had no events yet.
///
/// `history` must contain all stored events of the document, in log order.
pub fn as_of(history: &[HistoryEntry], time_ms: u64) -> Result<Option<PastState>, PastError> {
    let times = effective_times(history);
    let included = |entry: &HistoryEntry| times[&entry.event.id()] <= time_ms;
    check_not_compacted(history, &times, &included, time_ms)?;
    replay_attributed(history, &included)
}

/// Returns the state on which `event` was written: the result of its transitive dependencies. `None` if it has none.
pub fn before(history: &[HistoryEntry], event: &EventId) -> Result<Option<PastState>, PastError> {
    let times = effective_times(history);
    let by_id: BTreeMap<EventId, &HistoryEntry> =
        history.iter().map(|entry| (entry.event.id(), entry)).collect();
    let dependencies =
        |id: &EventId| by_id.get(id).map_or(&[][..], |entry| entry.event.header().dependencies.as_slice());
    let mut open = dependencies(event).to_vec();
    let mut seen = BTreeSet::new();
    while let Some(id) = open.pop() {
        if seen.insert(id) {
            open.extend_from_slice(dependencies(&id));
        }
    }
    let time_ms = by_id.get(event).map_or(0, |entry| entry.event.header().time_ms);
    let included = |entry: &HistoryEntry| seen.contains(&entry.event.id());
    check_not_compacted(history, &times, &included, time_ms)?;
    // Without a snapshot, a missing cause belongs to an entry that a trim dropped as a whole.
    let has_snapshot = history.iter().any(|entry| entry.effect.is_effective() && entry.event.is_snapshot());
    if replay_mode(history) == document::HistoryCompleteness::Trimmed
        && !has_snapshot
        && seen.iter().any(|id| !by_id.contains_key(id))
    {
        return Err(PastError::Forgotten { since_ms: time_ms });
    }
    replay_attributed(history, &included)
}

/// Replays the events of `history` that `included` selects and returns the state, or `None` if it selects none.
///
/// The selection must contain the dependencies of its events, as far as the history has them; any prefix of the history
/// does. Fails with [`PastError::Forgotten`] if it omits the snapshot of a trim. Values are attributed to individual
/// events, not to whole writes.
pub fn state_from(
    history: &[HistoryEntry],
    included: &dyn Fn(&HistoryEntry) -> bool,
) -> Result<Option<PastState>, PastError> {
    check_snapshot(history, included)?;
    let events = history.iter().filter(|entry| included(entry));
    let Some(version) = events.clone().map(|entry| entry.position).max() else { return Ok(None) };
    let state =
        DocumentState::rebuild_from(replay_mode(history), events.map(|entry| (&*entry.event, entry.effect)))?;
    Ok(Some(PastState { state, version }))
}

/// Returns the state that a document would have if `event` had no effect. The first event of a multi-event write
/// represents the whole write.
///
/// If the event deleted the document, all deletions of that incarnation are left out, along with the events that depend
/// on them.
pub fn without(history: &[HistoryEntry], event: &EventId) -> Result<DocumentState, RebuildError> {
    let undone = history.iter().find(|entry| entry.event.id() == *event);
    let incarnation = undone.map(|entry| entry.event.header().incarnation);
    let is_deletion =
        |entry: &&HistoryEntry| entry.event.operations().iter().any(|op| op.path() == DELETED_PATH);
    let names = write_ids(history);
    let parts = names.iter().filter(|(_, name)| *name == event).map(|(part, _)| *part);
    let mut without: BTreeSet<EventId> = parts.chain([*event]).collect();
    if undone.filter(is_deletion).is_some() {
        // One pass suffices, because log order puts dependencies first.
        for entry in history.iter().filter(|entry| Some(entry.event.header().incarnation) == incarnation) {
            if is_deletion(&entry) || entry.event.header().dependencies.iter().any(|id| without.contains(id))
            {
                without.insert(entry.event.id());
            }
        }
    }
    let effect =
        |entry: &HistoryEntry| if without.contains(&entry.event.id()) { Effect::Void } else { entry.effect };
    let state = DocumentState::rebuild_from(
        replay_mode(history),
        history.iter().map(|entry| (&*entry.event, effect(entry))),
    )?;
    Ok(state.with_mapped_ids(&names))
}

/// Returns an event's effective time in milliseconds since 1970, from which [`as_of`] includes it. `None` if it is not
/// in `history`.
pub fn counts_from(history: &[HistoryEntry], event: &EventId) -> Option<u64> {
    effective_times(history).get(event).copied()
}

/// Computes the effective time of each event, as defined in the module documentation.
fn effective_times(history: &[HistoryEntry]) -> BTreeMap<EventId, u64> {
    let own = |entry: &HistoryEntry| (entry.event.id(), entry.event.header().time_ms);
    let mut times: BTreeMap<EventId, u64> = history.iter().map(own).collect();
    for entry in history.iter().rev() {
        let time_ms = times[&entry.event.id()];
        for cause in &entry.event.header().dependencies {
            if let Some(cause_ms) = times.get_mut(cause).filter(|cause_ms| is_far_ahead(**cause_ms, time_ms))
            {
                *cause_ms = time_ms;
            }
        }
    }
    for entry in history {
        let seen = entry.event.header().dependencies.iter().filter_map(|id| times.get(id)).copied();
        let time_ms = seen.fold(times[&entry.event.id()], u64::max);
        times.insert(entry.event.id(), time_ms);
    }
    times
}

/// Returns whether a cause is over a year later than its effect. Its clock was then wrong, unless the effect's clock
/// was never set.
pub(crate) fn is_far_ahead(cause_ms: u64, effect_ms: u64) -> bool {
    const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1_000;
    const SET_FROM_MS: u64 = 50 * YEAR_MS;
    effect_ms >= SET_FROM_MS && cause_ms.saturating_sub(effect_ms) > YEAR_MS
}

/// Fails if a checkpoint outside the selection has compacted events that the requested state needs.
fn check_not_compacted(
    history: &[HistoryEntry],
    times: &BTreeMap<EventId, u64>,
    included: &dyn Fn(&HistoryEntry) -> bool,
    time_ms: u64,
) -> Result<(), PastError> {
    let later = history.iter().filter(|entry| entry.effect.is_effective() && !included(entry));
    let mut since_ms: Option<u64> = None;
    for (entry, checkpoint) in later.filter_map(|entry| Some((entry, Checkpoint::in_event(&entry.event)?))) {
        let created = checkpoint.origins.get(&checkpoint.first.id).map_or(0, |origin| origin.time_ms);
        // The document was first created after the requested time, so no events are missing.
        if checkpoint.incarnation == 1 && created > time_ms {
            continue;
        }
        let time_ms = times[&entry.event.id()];
        since_ms = Some(since_ms.map_or(time_ms, |since_ms| since_ms.min(time_ms)));
    }
    match since_ms {
        Some(since_ms) => Err(PastError::Forgotten { since_ms }),
        None => Ok(()),
    }
}

/// Replays the included events, and attributes each value to the first event of its write.
fn replay_attributed(
    history: &[HistoryEntry],
    included: &dyn Fn(&HistoryEntry) -> bool,
) -> Result<Option<PastState>, PastError> {
    let past = state_from(history, included)?;
    Ok(past.map(|past| PastState { state: past.state.with_mapped_ids(&write_ids(history)), ..past }))
}

/// Fails if the selection omits the newest snapshot, because its trim dropped the earlier events.
fn check_snapshot(
    history: &[HistoryEntry],
    included: &dyn Fn(&HistoryEntry) -> bool,
) -> Result<(), PastError> {
    let snapshots = history.iter().filter(|entry| entry.effect.is_effective() && entry.event.is_snapshot());
    match snapshots.max_by_key(|entry| (entry.event.snapshot_epoch(), entry.event.header().lamport)) {
        Some(newest) if !included(newest) => {
            Err(PastError::Forgotten { since_ms: effective_times(history)[&newest.event.id()] })
        }
        _ => Ok(()),
    }
}

/// Returns the replay mode for a history. Entries always use the mode for trimmed histories, which gives the same state
/// if nothing was trimmed.
fn replay_mode(history: &[HistoryEntry]) -> document::HistoryCompleteness {
    let is_entry = history.first().is_some_and(|entry| entry.event.header().document.kind() == Kind::Entry);
    if is_entry { document::HistoryCompleteness::Trimmed } else { document::HistoryCompleteness::Whole }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::replica::tests::{document, fleet};
    use crate::replica::{ChangeRequest, DocumentWrite};
    use crate::testing::carry;

    fn profile(replicas: u64) -> Value {
        json!({"apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "store-base"},
               "spec": {"priority": 100, "selector": {"matchAll": true}, "values": {"replicas": replicas}}})
    }

    fn put(node: &mut Replica, replicas: u64, time_ms: u64) -> EventId {
        let change = ChangeRequest::Put(profile(replicas));
        let write = DocumentWrite::new(document(Kind::Profile, "store-base"), change, "mia", time_ms);
        let event = node.write(write).unwrap().event.unwrap();
        node.commit().unwrap();
        event
    }

    fn history(node: &Replica) -> Vec<HistoryEntry> {
        node.history(&document(Kind::Profile, "store-base")).unwrap()
    }

    /// Returns the value of `replicas` in a past state.
    fn replicas(past: Result<Option<PastState>, PastError>) -> Option<Value> {
        let view = past.unwrap()?.view(&document(Kind::Profile, "store-base"))?;
        view.resource.pointer("/spec/values/replicas").cloned()
    }

    #[test]
    fn effective_time_corrects_clocks_far_ahead_and_far_behind() {
        let (mut a, ..) = fleet();
        let (now, in_2099) = (1_790_000_000_000, 4_070_000_000_000);
        for (replicas, time_ms) in [(1, now), (2, in_2099), (3, now + 2_000), (4, 5), (5, now + 4_000)] {
            put(&mut a, replicas, time_ms);
        }
        let history = history(&a);
        let times: Vec<u64> = history.iter().map(|entry| entry.event.header().time_ms).collect();
        assert_eq!(times, [now, in_2099, now + 2_000, now + 2_000, now + 4_000]);
        for (time_ms, shown) in [(now + 1_000, 1), (now + 3_000, 4), (now + 5_000, 5)] {
            assert_eq!(replicas(as_of(&history, time_ms)), Some(json!(shown)));
        }
    }

    #[test]
    fn state_as_of_a_time_is_equal_on_all_replicas() {
        let (mut a, mut b, _) = fleet();
        put(&mut a, 2, 1_000);
        carry(&a, &mut b);
        // Both hubs write concurrently. The one with the slow clock receives the other's event last.
        put(&mut a, 3, 5_000);
        put(&mut b, 4, 3_000);
        carry(&a, &mut b);
        carry(&b, &mut a);
        put(&mut a, 5, 9_000);
        carry(&a, &mut b);
        for node in [&a, &b] {
            let at = |time_ms| replicas(as_of(&history(node), time_ms));
            assert_eq!(at(999), None);
            assert_eq!(at(1_000), Some(json!(2)));
            assert_eq!(at(2_999), Some(json!(2)));
            assert_eq!(at(3_000), Some(json!(4)));
            assert_eq!(at(8_999), Some(node_winner(&a)));
            assert_eq!(at(9_000), Some(json!(5)));
        }
    }

    /// Returns the value that won while there were two concurrent ones.
    fn node_winner(node: &Replica) -> Value {
        let history = history(node);
        let last = history.last().unwrap().event.id();
        replicas(before(&history, &last)).unwrap()
    }

    #[test]
    fn an_effect_is_never_shown_without_its_cause() {
        let (mut a, mut b, _) = fleet();
        put(&mut a, 2, 7_000);
        carry(&a, &mut b);
        // This hub's clock is behind, so its event takes the time of its dependency.
        let late = put(&mut b, 3, 1_000);
        assert_eq!(counts_from(&history(&b), &late), Some(7_000));
        assert_eq!(replicas(as_of(&history(&b), 6_999)), None);
        assert_eq!(replicas(as_of(&history(&b), 7_000)), Some(json!(3)));
    }

    #[test]
    fn state_before_an_event_results_from_its_dependencies() {
        let (mut a, mut b, _) = fleet();
        let first = put(&mut a, 2, 1_000);
        carry(&a, &mut b);
        put(&mut a, 3, 2_000);
        let apart = put(&mut b, 4, 3_000);
        carry(&a, &mut b);
        assert_eq!(replicas(before(&history(&b), &first)), None);
        assert_eq!(replicas(before(&history(&b), &apart)), Some(json!(2)));
    }

    #[test]
    fn checkpoint_limits_past_reads_and_reports_the_earliest_time() {
        let (_, _, mut edge) = fleet();
        let machine = document(Kind::Machine, "store-17.till-1");
        let mut write = |cpu: &str, time_ms| {
            let resource = json!({"apiVersion": "driftless.dev/v1", "kind": "Machine",
                "metadata": {"name": "store-17.till-1"}, "spec": {"capacity": {"cpu": cpu}}});
            edge.write(DocumentWrite::new(machine.clone(), ChangeRequest::Put(resource), "node", time_ms))
                .unwrap();
            edge.commit().unwrap();
        };
        write("1", 1_000);
        write("2", 2_000);
        edge.checkpoint(&machine, 3_000).unwrap().unwrap();
        edge.commit().unwrap();
        let history = edge.history(&machine).unwrap();
        let cpu = |time_ms| {
            let view = as_of(&history, time_ms).unwrap()?.view(&machine)?;
            view.resource.pointer("/spec/capacity/cpu").cloned()
        };
        assert_eq!(cpu(3_000), Some(json!("2")));
        assert_eq!(cpu(999), None, "it did not exist");
        let error = as_of(&history, 2_500).unwrap_err();
        assert!(matches!(error, PastError::Forgotten { since_ms: 3_000 }), "{error}");
    }

    #[test]
    fn events_are_read_page_by_page_and_deleted_documents_are_named() {
        let (mut a, ..) = fleet();
        for replicas in 0..20 {
            put(&mut a, replicas, 1_000 + replicas);
        }
        let base = document(Kind::Profile, "store-base");
        a.write(DocumentWrite::new(base.clone(), ChangeRequest::Delete, "mia", 2_000)).unwrap();
        a.commit().unwrap();
        let mut after = 0;
        let mut pages = 0;
        let mut positions = vec![];
        loop {
            let read = a.events(&base.scope(), after, 512).unwrap();
            positions.extend(read.entries.iter().map(|entry| entry.position));
            (after, pages) = (read.next, pages + 1);
            if read.end {
                break;
            }
        }
        assert!(pages > 2, "{pages}");
        assert_eq!(positions, history(&a).iter().map(|entry| entry.position).collect::<Vec<_>>());
        assert_eq!(a.names_ever(Kind::Profile, Some("acme")), [base]);
        assert_eq!(a.names_ever(Kind::Profile, Some("other")), []);
    }
}
