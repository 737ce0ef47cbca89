//! Caches of an entry's recent history, used while many concurrent events arrive.
//!
//! Without them, each batch of a long catch-up would reread all events that are concurrent with it. They take about 200
//! bytes per such event, and are evicted only once the catch-up stops using them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::document::Effect;
use crate::document::entry::{CausalWindow, TrimmedReplay};
use crate::event::Event;
use crate::ids::EventId;
use crate::name::Document;
use crate::replica::storage::ReplicaStorage;
use crate::store::StoreError;

/// Minimum number of events for a cached value to be worth keeping. A smaller one is cheap to reread.
const EVENTS_MIN: usize = 8;
/// Number of cached entries above which values with fewer than [`GROWTH_EVENTS`] events are evicted, to bound memory.
const CROWDED_ENTRIES: usize = 1_024;
/// Number of events by which a cached value may exceed twice its initial size. This amortises the cost of rereading it.
const GROWTH_EVENTS: usize = 256;
/// Minimum number of events between two evictions.
const PERIOD_MIN: usize = 1 << 14;

/// Per-entry caches for applying concurrent events: causal windows, replays and Lamport times.
#[derive(Debug, Default)]
pub(in crate::replica) struct CatchUpCaches {
    windows: TwoGenerationCache<CausalWindow>,
    /// Replays of trimmed entries, which cannot use a window, each with the length at which it is discarded.
    replays: TwoGenerationCache<(TrimmedReplay, usize)>,
    lamports: RefCell<TwoGenerationCache<Lamports>>,
    /// Number of events until the next eviction.
    events_left: usize,
    /// The authority version under which the effects of events in windows and replays were computed.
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
struct TwoGenerationCache<T> {
    used: BTreeMap<Document, T>,
    unused: BTreeMap<Document, T>,
}

impl<T> Default for TwoGenerationCache<T> {
    fn default() -> Self {
        Self { used: BTreeMap::new(), unused: BTreeMap::new() }
    }
}

impl<T> TwoGenerationCache<T> {
    fn remove(&mut self, document: &Document) -> Option<T> {
        self.used.remove(document).or_else(|| self.unused.remove(document))
    }

    /// Evicts small values if there are many. If `is_due`, also evicts the unused ones and returns the total length of
    /// the rest.
    fn evict(&mut self, is_due: bool, len: impl Fn(&T) -> usize) -> usize {
        if self.used.len() > CROWDED_ENTRIES {
            self.used.retain(|_, value| len(value) >= GROWTH_EVENTS);
        }
        if !is_due {
            return 0;
        }
        self.unused = std::mem::take(&mut self.used);
        self.unused.values().map(len).sum()
    }
}

impl CatchUpCaches {
    /// Discards all windows and replays if the authority version has changed, since event effects may then differ.
    pub(in crate::replica) fn follow_authority(&mut self, version: u64) {
        if std::mem::replace(&mut self.authority_version, version) != version {
            (self.windows, self.replays) = Default::default();
        }
    }

    /// Keeps the replay of all events of an entry.
    pub(in crate::replica) fn keep_replay(&mut self, document: &Document, replay: TrimmedReplay) {
        if replay.len() >= EVENTS_MIN {
            let len_max = 2 * replay.len() + GROWTH_EVENTS;
            self.replays.used.insert(document.clone(), (replay, len_max));
        }
    }

    /// Adds an event to the replay of its entry. Returns false if the entry has no replay afterwards.
    pub(in crate::replica) fn extend_replay(&mut self, event: &Event, effect: Effect) -> bool {
        let document = &event.header().document;
        let Some((mut replay, len_max)) = self.replays.remove(document) else { return false };
        let is_extended = replay.len() < len_max && replay.push(event, effect);
        self.replays.used.extend(is_extended.then(|| (document.clone(), (replay, len_max))));
        is_extended
    }

    /// Returns the replay of an entry, which has all its events.
    pub(in crate::replica) fn replay(&self, document: &Document) -> Option<&TrimmedReplay> {
        self.replays.used.get(document).or(self.replays.unused.get(document)).map(|(replay, _)| replay)
    }

    /// Removes and returns an entry's cached window, for applying its next event.
    pub(in crate::replica) fn take_window(&mut self, document: &Document) -> Option<CausalWindow> {
        self.windows.remove(document)
    }

    /// Caches an entry's window, if it is large enough to be worth keeping.
    pub(in crate::replica) fn keep_window(&mut self, document: &Document, window: CausalWindow) {
        if window.len() >= EVENTS_MIN {
            self.windows.used.insert(document.clone(), window);
        }
    }

    /// Notes an event that is added to its entry's index, and evicts what is due.
    pub(in crate::replica) fn note(&mut self, event: &Event) {
        let (document, tables) = (&event.header().document, self.lamports.get_mut());
        if let Some(table) = tables.used.get_mut(document).or(tables.unused.get_mut(document)) {
            table.by_id.insert(event.id(), event.header().lamport);
            if table.by_id.len() > table.len_max {
                tables.remove(document);
            }
        }
        if self.events_left.is_multiple_of(CROWDED_ENTRIES) {
            let is_due = self.events_left == 0;
            let kept = self.windows.evict(is_due, CausalWindow::len)
                + self.replays.evict(is_due, |(replay, _)| replay.len())
                + tables.evict(is_due, |table| table.by_id.len());
            // With this period, the searches that evictions cause read no more events than arrived in the meantime.
            self.events_left = if is_due { kept.max(PERIOD_MIN) } else { self.events_left };
        }
        self.events_left -= 1;
    }

    /// Discards an entry's caches, because its history may have changed other than by a new event.
    pub(in crate::replica) fn remove(&mut self, document: &Document) {
        self.windows.remove(document);
        self.replays.remove(document);
        self.lamports.get_mut().remove(document);
    }
}

impl ReplicaStorage {
    /// Looks up the Lamport times of an entry's events by id, scanning newest first. The flag is false if the index is
    /// wrong.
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
