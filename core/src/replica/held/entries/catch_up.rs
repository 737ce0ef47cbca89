//! What memory keeps of an entry's recent history while concurrent events arrive.
//!
//! Without it, each batch of a long catch-up would read all events that are concurrent with it. It takes some 200 bytes
//! for each of these, and is evicted only once the catch-up has stopped using it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::document::entry::Window;
use crate::event::Event;
use crate::ids::EventId;
use crate::name::Document;
use crate::replica::held::Held;
use crate::store::StoreError;

/// Fewest events of a window or a table that is worth keeping. A smaller one is read again at little cost.
const EVENTS_MIN: usize = 8;
/// Events that a table may gain beyond twice the size that its last search gave it.
const GROWTH_EVENTS: usize = 256;
/// Fewest events between two evictions.
const PERIOD_MIN: usize = 1 << 14;

/// Windows and Lamport times by entry.
#[derive(Debug, Default)]
pub(in crate::replica) struct CatchUps {
    windows: Generations<Window>,
    lamports: RefCell<Generations<Lamports>>,
    /// Events until the next eviction.
    events_left: usize,
    /// The version of the authority that decided which events of the windows have effect.
    authority_version: u64,
}

/// The Lamport times of all events of an entry from a position on.
#[derive(Debug)]
struct Lamports {
    by_id: BTreeMap<EventId, u64>,
    from: u64,
    len_max: usize,
}

/// Values by entry, separated by whether they were used since the last eviction.
#[derive(Debug)]
struct Generations<T> {
    used: BTreeMap<Document, T>,
    unused: BTreeMap<Document, T>,
}

impl<T> Default for Generations<T> {
    fn default() -> Self {
        Self { used: BTreeMap::new(), unused: BTreeMap::new() }
    }
}

impl<T> Generations<T> {
    fn remove(&mut self, document: &Document) -> Option<T> {
        self.used.remove(document).or_else(|| self.unused.remove(document))
    }

    /// Evicts the unused values, and returns the total length of the others.
    fn evict(&mut self, len: impl Fn(&T) -> usize) -> usize {
        self.unused = std::mem::take(&mut self.used);
        self.unused.values().map(len).sum()
    }
}

impl CatchUps {
    /// Takes an entry's window out, unless the effect of its events may have changed.
    pub(in crate::replica) fn take_window(
        &mut self,
        document: &Document,
        authority_version: u64,
    ) -> Option<Window> {
        if std::mem::replace(&mut self.authority_version, authority_version) != authority_version {
            self.windows = Generations::default();
        }
        self.windows.remove(document)
    }

    /// Keeps the window of an entry that has none here.
    pub(in crate::replica) fn keep_window(&mut self, document: &Document, window: Window) {
        if window.len() >= EVENTS_MIN {
            self.windows.used.insert(document.clone(), window);
        }
    }

    /// Notes an event that was added to its entry's index.
    pub(in crate::replica) fn note(&mut self, event: &Event) {
        let (document, tables) = (&event.header().document, self.lamports.get_mut());
        if let Some(table) = tables.used.get_mut(document).or(tables.unused.get_mut(document)) {
            table.by_id.insert(event.id(), event.header().lamport);
            if table.by_id.len() > table.len_max {
                tables.remove(document);
            }
        }
        // With this period, the searches that evictions cause read no more events than arrived in the meantime.
        if self.events_left == 0 {
            let kept = self.windows.evict(Window::len) + tables.evict(|table| table.by_id.len());
            self.events_left = kept.max(PERIOD_MIN);
        }
        self.events_left -= 1;
    }

    pub(super) fn remove(&mut self, document: &Document) {
        self.windows.remove(document);
        self.lamports.get_mut().remove(document);
    }
}

impl Held {
    /// Looks up the Lamport times of an entry's events, newest first. Also returns false if the index is wrong.
    pub(in crate::replica) fn entry_lamports(
        &self,
        document: &Document,
        ids: &[EventId],
    ) -> Result<(Vec<Option<u64>>, bool), StoreError> {
        let tables = &self.entries.catch_ups.lamports;
        let kept = tables.borrow_mut().remove(document);
        let mut table = kept.unwrap_or(Lamports { by_id: BTreeMap::new(), from: u64::MAX, len_max: 0 });
        let mut wanted: BTreeSet<&EventId> = ids.iter().filter(|id| !table.by_id.contains_key(id)).collect();
        let is_indexed = wanted.is_empty()
            || self.visit_entry_back(document, table.from, &mut |event, position| {
                table.by_id.insert(event.id(), event.header().lamport);
                (table.from, table.len_max) = (position, 2 * table.by_id.len() + GROWTH_EVENTS);
                wanted.remove(&event.id());
                if wanted.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        let found = ids.iter().map(|id| table.by_id.get(id).copied()).collect();
        if is_indexed && table.by_id.len() >= EVENTS_MIN {
            tables.borrow_mut().used.insert(document.clone(), table);
        }
        Ok((found, is_indexed))
    }

    /// Returns whether an entry has events with all these ids.
    pub(in crate::replica) fn has_entry_events(
        &self,
        document: &Document,
        ids: &[EventId],
    ) -> Result<bool, StoreError> {
        let record = self.entry_record(document)?;
        let heads = record.as_ref().map_or(&[][..], |record| record.state.heads());
        let wanted: Vec<EventId> = ids.iter().filter(|id| !heads.contains(id)).copied().collect();
        Ok(self.entry_lamports(document, &wanted)?.0.iter().all(Option::is_some))
    }
}
