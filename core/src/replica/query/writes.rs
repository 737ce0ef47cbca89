//! Presents a write that spans several events as one change.
//!
//! A write that is too large for one event becomes several events of one group. The first event's id identifies the
//! write, and the others have the extension [`EXTENSION_CONTINUATION`](crate::event::EXTENSION_CONTINUATION). They are
//! joined only for display: replicas apply, prune and send individual events.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::document::DocumentState;
use crate::event::Event;
use crate::ids::EventId;
use crate::name::{Document, Scope};
use crate::replica::Replica;
use crate::replica::storage::history::HistoryEntry;
use crate::store::StoreError;

impl Replica {
    /// Returns the whole write that contains the event at a position of a scope's log: see [`whole_writes`].
    ///
    /// Returns `None` if there is no such event or it was pruned. Costs one read.
    pub fn write_at(&self, scope: &Scope, position: u64) -> Result<Option<HistoryEntry>, StoreError> {
        let record = self.storage().record_at(scope, position)?;
        if !record.iter().any(|entry| entry.position == position) {
            return Ok(None);
        }
        Ok(whole_writes(record).into_iter().find(|write| write.position >= position))
    }

    /// Returns a document's CRDT state with each value attributed to its write: see [`attributed`].
    ///
    /// Scans the scope's log if two values may come from different events of one write.
    pub fn attributed_state(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, StoreError> {
        let Some(state) = self.state(document)? else { return Ok(None) };
        if !state.may_share_writes() {
            return Ok(Some(state));
        }
        Ok(Some(attributed(state, &self.history(document)?)))
    }
}

/// Joins the events of each multi-event write, so that every returned entry is one change. `entries` must be in log
/// order.
///
/// A joined event has the id and header of the first event, the operations of all, and the position of the last. The
/// result is for display only: compute states from the original events.
pub fn whole_writes(entries: Vec<HistoryEntry>) -> Vec<HistoryEntry> {
    if !entries.iter().any(|entry| entry.event.continues_write()) {
        return entries;
    }
    let mut writes: Vec<Vec<HistoryEntry>> = vec![];
    for entry in entries {
        match writes.last_mut() {
            Some(write) if continues(&write[write.len() - 1].event, &entry.event) => write.push(entry),
            _ => writes.push(vec![entry]),
        }
    }
    writes.into_iter().map(joined).collect()
}

/// Returns `state` with each value attributed to the first event of its write.
///
/// `history` must contain the document's events in log order. The result is for display only: do not apply further
/// events to it.
pub fn attributed(state: Arc<DocumentState>, history: &[HistoryEntry]) -> Arc<DocumentState> {
    let names = write_ids(history);
    if names.is_empty() { state } else { Arc::new(Arc::unwrap_or_clone(state).with_mapped_ids(&names)) }
}

/// Maps each continuation event to the first event of its write.
pub(super) fn write_ids(history: &[HistoryEntry]) -> BTreeMap<EventId, EventId> {
    let mut names = BTreeMap::new();
    for pair in history.windows(2) {
        let before = pair[0].event.id();
        if continues(&pair[0].event, &pair[1].event) {
            let name = names.get(&before).copied().unwrap_or(before);
            names.insert(pair[1].event.id(), name);
        }
    }
    names
}

fn continues(before: &Event, event: &Event) -> bool {
    event.continues_write()
        && event.header().previous == Some(before.id())
        && event.header().document == before.header().document
}

fn joined(write: Vec<HistoryEntry>) -> HistoryEntry {
    let effect = write[0].effect;
    let position = write[write.len() - 1].position;
    let events: Vec<Arc<Event>> = write.into_iter().map(|entry| entry.event).collect();
    let event = if events.len() == 1 { Arc::clone(&events[0]) } else { Arc::new(Event::joined(&events)) };
    HistoryEntry { event, effect, position }
}
