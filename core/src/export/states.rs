//! The sequence of states through which a document's writes lead, in one causal order.

use std::collections::{BTreeMap, BTreeSet};

use super::ExportError;
use crate::document::{DocumentState, Past, Stamp};
use crate::event::{EXTENSION_CHECKPOINT, Header};
use crate::ids::EventId;
use crate::replica::HistoryEntry;

/// Events that rebuilds may execute in any replay. This covers about 400 writes that are all concurrent.
const REBUILD_BUDGET_EVENTS: usize = 80_000;
/// Events that each write adds to the budget, so that the cost stays linear in the length of the history.
const REBUILD_BUDGET_EVENTS_PER_WRITE: usize = 32;

/// Calls `visit` with the header of each effective write and the state after it, in a causal order.
///
/// `history` holds the events of one document, as [`Replica::history`](crate::replica::Replica::history) returns them.
/// The order depends only on the set of events. A write of several events is visited once. If compaction has pruned
/// events, the replay starts at the checkpoint that covers them.
///
/// A concurrent write costs a rebuild from all events before it. Rebuilds have a budget, and while that is exhausted,
/// consecutive writes are visited together: with the header of the last one, whose reason then counts the others. Every
/// visited state is exact, and the last one has the values that the replica shows.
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
    let mut state = Some(DocumentState::new());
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
            // A checkpoint that disagrees with the events it covers changes values too.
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

/// Groups the events by write, and sorts the writes by stamp, because a cause has a smaller stamp than its effect.
///
/// In a pruned history, covered events are left out and checkpoints come first, since other events build on their values.
fn ordered_writes(history: &[HistoryEntry], is_pruned: bool) -> Result<Vec<Vec<&HistoryEntry>>, ExportError> {
    let mut events: Vec<&HistoryEntry> = history.iter().collect();
    if is_pruned {
        let last = rebuild(history)?;
        events.retain(|entry| !last.covers(&entry.event.header().chain, entry.event.header().author_seq));
    }
    events.sort_by_key(|entry| (!(is_pruned && is_checkpoint(entry)), Stamp::of(&entry.event)));
    let mut writes: Vec<Vec<&HistoryEntry>> = Vec::new();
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

fn is_checkpoint(entry: &HistoryEntry) -> bool {
    entry.event.header().extensions.contains_key(&EXTENSION_CHECKPOINT)
}

fn rebuild<'a>(events: impl IntoIterator<Item = &'a HistoryEntry>) -> Result<DocumentState, ExportError> {
    let events = events.into_iter().map(|entry| (&*entry.event, entry.effect));
    Ok(DocumentState::rebuild_from(Past::Closed, events)?)
}
