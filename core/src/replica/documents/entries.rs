//! Applies events to the entries of embedded stores, at a cost that depends only on what is concurrent with them.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::document::entry::{MergeBase, Window};
use crate::document::{DocumentState, Effect};
use crate::event::Event;
use crate::name::{Document, Scope};
use crate::replica::documents::reexecution::Walks;
use crate::replica::documents::{Documents, REBUILT_TOGETHER};
use crate::replica::held::catalog::Change;
use crate::replica::held::entries::{EntryRecord, NameRange};
use crate::replica::held::history::HistoryEntry;
use crate::store::{Order, StoreError};

/// Most changed entries in memory during a replay of a whole scope.
const REPLAYED_DIRTY_MAX: usize = 2_048;

impl Documents {
    /// Indexes and applies the event at `position`, which is in the log, or queues a rebuild of its entry.
    pub(super) fn execute_entry(&mut self, event: &Arc<Event>, position: u64) -> Result<(), StoreError> {
        let header = event.header();
        let document = &header.document;
        self.projection.note_author(&self.held.authority, &header.chain.author);
        match self.held.entry_record(document) {
            Ok(Some(record)) if position <= record.positions.last() => return Ok(()),
            Ok(_) => {}
            Err(StoreError::Damaged { .. }) => {
                self.projection.rebuild(document.clone(), position);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        let is_waiting = self.projection.is_rebuilt(document) || self.is_outdated(document);
        let was_live = self.held.change_entry(document, position)?.state.is_live();
        let is_applied = !is_waiting && self.apply_to_entry(event, position)?;
        let record = self.held.change_entry(document, position)?;
        record.is_log = event.is_append() && (record.is_log || record.positions.last() == 0);
        record.positions.push(position);
        if !is_applied {
            self.projection.rebuild(document.clone(), position);
            return Ok(());
        }
        record.version = record.version.max(position);
        let change = change_of(document, was_live, record);
        if event.continues_write() {
            self.feed.stage_more(change);
        } else {
            self.feed.stage(change);
        }
        Ok(())
    }

    /// Applies an event that is not indexed yet. Returns false, with the state unchanged, if it needs a rebuild.
    fn apply_to_entry(&mut self, event: &Event, position: u64) -> Result<bool, StoreError> {
        let document = &event.header().document;
        let effect = self.held.authority.effect_of(event);
        let window = self.held.entries.windows.take(document, self.held.authority.version());
        let state = &mut self.held.change_entry(document, position)?.state;
        if window.is_none() && Arc::make_mut(state).apply(event, effect).is_ok() {
            return Ok(true);
        }
        // An event can build on forked events, which the state leaves out.
        if state.needs_rebuild_for(event, effect) || self.held.authority.has_forks(&document.scope()) {
            return Ok(false);
        }
        if window.is_none() && self.may_skip_search(event)? && self.apply_unaided(event, effect, position)? {
            return Ok(true);
        }
        let window = match window {
            Some(window) if window.admits(event) => Some(window),
            previous => self.find_window(event, previous.as_ref())?,
        };
        let Some(mut window) = window else { return Ok(false) };
        let state = Arc::make_mut(&mut self.held.change_entry(document, position)?.state);
        let is_applied = state.apply_within(&mut window, event, effect).is_ok();
        if is_applied && window.serves(state) {
            self.held.entries.windows.keep(document, window);
        }
        Ok(is_applied)
    }

    /// Returns whether an event may be applied without reading earlier ones.
    ///
    /// An entry without any has lost its record if the event has dependencies.
    fn may_skip_search(&self, event: &Event) -> Result<bool, StoreError> {
        let record = self.held.entry_record(&event.header().document)?;
        Ok(record.is_some_and(|record| !record.state.heads().is_empty()))
    }

    fn apply_unaided(&mut self, event: &Event, effect: Effect, position: u64) -> Result<bool, StoreError> {
        let state = &mut self.held.change_entry(&event.header().document, position)?.state;
        Ok(Arc::make_mut(state).apply_concurrent(event, effect).is_ok())
    }

    /// Walks an entry's events backwards until it has all that are concurrent with a new one.
    fn find_window(&self, event: &Event, previous: Option<&Window>) -> Result<Option<Window>, StoreError> {
        let document = &event.header().document;
        let record = self.held.entry_record(document)?;
        let Some(record) = record.filter(|record| !record.state.heads().is_empty()) else { return Ok(None) };
        let mut search = MergeBase::new(&record.state, event, previous);
        self.held.visit_entry_back(document, &mut |earlier, _| {
            search.visit(earlier, self.held.authority.effect_of(earlier));
            if search.is_done() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(search.finish())
    }

    /// Rebuilds an entry from its history, because of what happened at `position`.
    pub(super) fn rebuild_entry(
        &mut self,
        document: &Document,
        history: &[HistoryEntry],
        position: u64,
    ) -> Result<(), StoreError> {
        let before = self.readable_entry(document)?;
        let Some(mut record) = self.replayed_entry(document, history, before.as_deref()) else {
            // The entry stays as it was, and must not count as outdated any more.
            if before.is_some() {
                let record = self.held.change_entry(document, position)?;
                record.version = record.version.max(position);
            }
            return Ok(());
        };
        record.version = record.version.max(position);
        self.feed.stage(change_of(document, before.is_some_and(|before| before.state.is_live()), &record));
        self.held.replace_entry(document, record)
    }

    /// Rebuilds an entry that may not have changed. If it shows something else, watches see that at `position`.
    pub(super) fn reexecute_entry(
        &mut self,
        document: &Document,
        history: &[HistoryEntry],
        position: &mut Option<u64>,
    ) -> Result<(), StoreError> {
        let before = self.readable_entry(document)?;
        let Some(mut record) = self.replayed_entry(document, history, before.as_deref()) else {
            return Ok(());
        };
        match before {
            Some(before) if before.state.shows_same(&record.state) => record.version = before.version,
            before => {
                record.version = match *position {
                    Some(position) => position,
                    None => *position.insert(self.held.position_without_event()?),
                };
                self.feed.stage(change_of(
                    document,
                    before.is_some_and(|before| before.state.is_live()),
                    &record,
                ));
            }
        }
        self.held.replace_entry(document, record)
    }

    /// Rebuilds entries from a scan of the log, which also resets their index. Returns how many.
    pub(in crate::replica) fn mend_entries(
        &mut self,
        scope: &Scope,
        stale: &[Document],
    ) -> Result<u64, StoreError> {
        if stale.is_empty() {
            return Ok(0);
        }
        let mut histories = self.held.scan_histories(scope, &stale.iter().collect())?;
        let mut position = None;
        for document in stale {
            tracing::error!(%document, "an entry is rebuilt from the log, because its record is lost or stale");
            self.reexecute_entry(document, &histories.remove(document).unwrap_or_default(), &mut position)?;
        }
        Ok(stale.len() as u64)
    }

    /// Rebuilds every entry from its events, a bounded number at a time.
    pub(super) fn rebuild_all_entries(&mut self) -> Result<(), StoreError> {
        let mut position = None;
        for scope in self.held.entry_scopes(None, "") {
            let mut part: Vec<Document> = vec![];
            loop {
                let range = NameRange::after(part.last().map(Document::name));
                part.clear();
                self.held.scan_entries(&scope, &range, Order::Ascending, &mut |document, _| {
                    part.push(document);
                    if part.len() < REBUILT_TOGETHER {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                })?;
                if part.is_empty() {
                    break;
                }
                for (document, history) in self.held.histories(&scope, &part.iter().collect())? {
                    self.reexecute_entry(&document, &history, &mut position)?;
                }
                self.limit_dirty_entries(&scope)?;
            }
        }
        Ok(())
    }

    /// Returns whether an entry's record equals what its events make it, or is known to be outdated.
    pub(in crate::replica) fn is_entry_sound(&self, document: &Document) -> Result<bool, StoreError> {
        if self.is_outdated(document) {
            return Ok(true);
        }
        let both =
            self.held.durable_entry(document).and_then(|record| Ok((record, self.held.load_anew(document)?)));
        match both {
            Ok((record, state)) => Ok(record.is_some_and(|record| record.state == state)),
            Err(StoreError::Damaged { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Writes the changed entries of a scope if they are too many, unless something is staged.
    pub(super) fn limit_dirty_entries(&mut self, scope: &Scope) -> Result<(), StoreError> {
        if !scope.is_entries() {
            return Ok(());
        }
        self.feed.limit_staged();
        if self.held.entries.dirty_len() < REPLAYED_DIRTY_MAX || self.held.has_staged() {
            return Ok(());
        }
        self.flush_entries(scope)
    }

    /// Finishes the queued rebuilds, and writes all changed entries of a scope. Nothing may be staged.
    pub(super) fn flush_entries(&mut self, scope: &Scope) -> Result<(), StoreError> {
        self.rebuild_documents()?;
        self.store_walks(Walks::store_new)?;
        self.held.write_entries(|other| if other == scope { u64::MAX } else { 0 }).map(drop)
    }

    fn readable_entry(&self, document: &Document) -> Result<Option<Arc<EntryRecord>>, StoreError> {
        match self.held.entry_record(document) {
            Err(StoreError::Damaged { .. }) => Ok(None),
            record => record,
        }
    }

    /// Returns the record that a history makes, or logs why the entry has to stay as it was.
    fn replayed_entry(
        &self,
        document: &Document,
        history: &[HistoryEntry],
        before: Option<&EntryRecord>,
    ) -> Option<EntryRecord> {
        let has_heads = |before: &EntryRecord| {
            before.state.heads().iter().all(|head| history.iter().any(|row| row.event.id() == *head))
        };
        if self.held.has_holes(&document.scope()) && !before.is_some_and(has_heads) {
            tracing::error!(%document, "the last events of an entry may be lost; it stays as it was");
            return None;
        }
        match DocumentState::rebuild(history.iter().map(|row| (&*row.event, row.effect))) {
            Ok(state) => {
                Some(EntryRecord::of(history, Arc::new(state), before.map_or(0, |before| before.version)))
            }
            Err(error) => {
                tracing::error!(%document, %error, "an entry cannot be rebuilt; it stays as it was");
                None
            }
        }
    }
}

fn change_of(document: &Document, was_live: bool, record: &EntryRecord) -> Change {
    let is_live = record.state.is_live();
    Change {
        position: record.version,
        document: document.clone(),
        deleted: !is_live,
        created: is_live && !was_live,
    }
}
