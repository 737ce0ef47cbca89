//! Replays a document's history in one causal order, yielding the state after each write.

use std::collections::{BTreeMap, BTreeSet};

use super::ExportError;
use crate::document::{DocumentState, HistoryCompleteness, Stamp};
use crate::event::{EXTENSION_CHECKPOINT, Header};
use crate::ids::EventId;
use crate::name::Kind;
use crate::replica::HistoryEntry;

/// Initial budget of events that rebuilds may replay during one export: about 400 mutually concurrent writes.
const REBUILD_BUDGET_EVENTS: usize = 80_000;
/// Events that each write adds to the budget, so that the cost stays linear in the length of the history.
const REBUILD_BUDGET_EVENTS_PER_WRITE: usize = 32;

/// Calls `visit` with the header of each effective write and the state after it, in a causal order.
///
/// `history` holds the events of one document, as [`Replica::history`](crate::replica::Replica::history) returns them.
/// The order depends only on the set of events. A write that was split into several events is visited once. If
/// compaction has pruned events, the replay starts at their checkpoint, and after a trim at the entry's snapshot.
///
/// A concurrent write costs a rebuild from all events before it. While the rebuild budget is exhausted, consecutive
/// writes are visited together, under the last one's header with a count of the others added to its reason. Every
/// visited state is exact, and the last one equals the replica's.
pub fn replay(
    history: &[HistoryEntry],
    visit: &mut dyn FnMut(&Header, &DocumentState) -> Result<(), ExportError>,
) -> Result<(), ExportError> {
    replay_within(REBUILD_BUDGET_EVENTS, history, visit)
}

pub(super) fn replay_within(
    mut budget_events: usize,
    history: &[HistoryEntry],
    visit: &mut dyn FnMut(&Header, &DocumentState) -> Result<(), ExportError>,
) -> Result<(), ExportError> {
    let ids: BTreeSet<EventId> = history.iter().map(|entry| entry.event.id()).collect();
    let is_pruned =
        history.iter().flat_map(|entry| &entry.event.header().dependencies).any(|id| !ids.contains(id));
    let writes = ordered_writes(history, is_pruned)?;
    let mut executed: Vec<&HistoryEntry> = Vec::with_capacity(history.len());
    // The state is `None` while it waits for a rebuild.
    let mut state = writes.first().is_none_or(|write| !write[0].event.is_snapshot()).then(DocumentState::new);
    let mut unvisited: Vec<&Header> = Vec::new();
    for (index, write) in writes.iter().enumerate() {
        budget_events += REBUILD_BUDGET_EVENTS_PER_WRITE;
        executed.extend(write);
        let before =
            state.take_if(|state| write.iter().any(|entry| state.apply(&entry.event, entry.effect).is_err()));
        if write[0].effect.is_effective() && (is_pruned || !is_checkpoint(write[0])) {
            unvisited.push(write[0].event.header());
        }
        if state.is_none() && (executed.len() <= budget_events || index + 1 == writes.len()) {
            budget_events = budget_events.saturating_sub(executed.len());
            let rebuilt = state.insert(rebuild(executed.iter().copied())?);
            // A checkpoint that differs from the events that it compacts also changes values.
            if unvisited.is_empty() && before.is_none_or(|before| !before.registers().eq(rebuilt.registers()))
            {
                unvisited.push(write[0].event.header());
            }
        }
        let (Some(state), Some((last, others))) = (&state, unvisited.split_last()) else { continue };
        match others.len() {
            0 => visit(last, state)?,
            count => {
                let reason = format!("{} (includes {count} earlier writes)", last.reason);
                visit(&Header { reason: reason.trim_start().to_owned(), ..(*last).clone() }, state)?;
            }
        }
        unvisited.clear();
    }
    Ok(())
}

/// Groups the events by write, and sorts the writes by stamp, which is a causal order.
///
/// In a pruned history, compacted events are omitted and checkpoints come first, since other events build on their
/// values.
fn ordered_writes(history: &[HistoryEntry], is_pruned: bool) -> Result<Vec<Vec<&HistoryEntry>>, ExportError> {
    let (snapshot, mut events) = split_at_snapshot(history);
    if is_pruned && snapshot.is_empty() {
        let last = rebuild(history)?;
        events.retain(|entry| !last.covers(&entry.event.header().chain, entry.event.header().author_seq));
    }
    events.sort_by_key(|entry| (!(is_pruned && is_checkpoint(entry)), Stamp::of(&entry.event)));
    let mut writes = Vec::from_iter((!snapshot.is_empty()).then_some(snapshot));
    let mut write_of: BTreeMap<EventId, usize> = BTreeMap::new();
    for entry in events {
        let previous = entry.event.header().previous.filter(|_| entry.event.continues_write());
        let index = previous.and_then(|id| write_of.get(&id).copied()).unwrap_or_else(|| {
            writes.push(Vec::new());
            writes.len() - 1
        });
        writes[index].push(entry);
        write_of.insert(entry.event.id(), index);
    }
    Ok(writes)
}

/// Splits a history into the newest snapshot with its causal ancestors, and all other events.
fn split_at_snapshot(history: &[HistoryEntry]) -> (Vec<&HistoryEntry>, Vec<&HistoryEntry>) {
    let newest = history.iter().rfind(|entry| entry.effect.is_effective() && entry.event.is_snapshot());
    let mut wanted = BTreeSet::from_iter(newest.map(|entry| entry.event.id()));
    // The history is in causal order, so each event is met before its dependencies.
    let (seen, mut others): (Vec<_>, Vec<_>) = history.iter().rev().partition(|entry| {
        let is_seen = wanted.remove(&entry.event.id());
        wanted.extend(entry.event.header().dependencies.iter().filter(|_| is_seen));
        is_seen
    });
    others.reverse();
    (seen, others)
}

fn is_checkpoint(entry: &HistoryEntry) -> bool {
    entry.event.header().extensions.contains_key(&EXTENSION_CHECKPOINT)
}

fn rebuild<'a>(events: impl IntoIterator<Item = &'a HistoryEntry>) -> Result<DocumentState, ExportError> {
    let mut events = events.into_iter().map(|entry| (&*entry.event, entry.effect)).peekable();
    let is_entry = events.peek().is_some_and(|(event, _)| event.header().document.kind() == Kind::Entry);
    let past = if is_entry { HistoryCompleteness::Trimmed } else { HistoryCompleteness::Closed };
    DocumentState::rebuild_from(past, events).map_err(|error| ExportError::Replay(Box::new(error)))
}
