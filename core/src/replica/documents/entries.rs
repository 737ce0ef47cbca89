//! Applies events to the entries of embedded stores, at a cost that depends only on what is concurrent with them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::document::DocumentState;
use crate::document::entry::{CausalWindow, MergeBase, TrimmedReplay};
use crate::event::Event;
use crate::ids::EventId;
use crate::name::{Document, Scope};
use crate::replica::documents::reexecution::ReplayPasses;
use crate::replica::documents::{DocumentLayer, REBUILDS_PER_SCAN};
use crate::replica::storage::catalog::DocumentChange;
use crate::replica::storage::entries::{EntryRecord, NameRange};
use crate::replica::storage::history::HistoryEntry;
use crate::store::{ScanOrder, StoreError};

/// Maximum number of dirty entries in memory during a replay of a whole scope.
const REPLAYED_DIRTY_MAX: usize = 2_048;

impl DocumentLayer {
    /// Indexes and applies the event at `position`, which is in the log, or queues a rebuild of its entry.
    pub(super) fn apply_entry_event(&mut self, event: &Arc<Event>, position: u64) -> Result<(), StoreError> {
        let header = event.header();
        let document = &header.document;
        self.projection.note_author(&self.storage.authority, &header.chain.author);
        let scope = document.scope();
        if self.storage.trims.drops(&scope, event) {
            return Ok(());
        }
        let is_waiting = self.projection.is_queued(document) || self.is_outdated(document);
        let was_live = match self.storage.change_entry(document, position) {
            Ok(record) if position <= record.positions.last() => return Ok(()),
            Ok(record) => record.state.is_live(),
            Err(StoreError::Damaged { .. }) => {
                self.rebuild(document, position);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let catch_ups = &mut self.storage.entries.catch_ups;
        catch_ups.follow_authority(self.storage.authority.version());
        // The queued rebuild takes the state from the replay, once for all events that arrive together.
        let is_replayed = catch_ups.extend_replay(event, self.storage.authority.effect_of(event));
        let is_applied = !is_waiting && !is_replayed && self.apply_to_entry(&scope, event, position)?;
        self.storage.entries.catch_ups.note(event);
        let record = self.storage.change_entry(document, position)?;
        record.is_log = event.is_append() && (record.is_log || record.positions.is_empty());
        record.positions.push(position);
        if !is_applied {
            self.projection.rebuild(document.clone(), position);
            return Ok(());
        }
        if event.is_snapshot() {
            return Ok(());
        }
        record.version = record.version.max(position);
        let change = change_of(document, was_live, record);
        if event.continues_write() {
            self.feed.stage_continuation(change);
        } else {
            self.feed.stage(change);
        }
        Ok(())
    }

    /// Applies an event that is not indexed yet. Returns false, with the state unchanged, if it needs a rebuild.
    fn apply_to_entry(&mut self, scope: &Scope, event: &Event, position: u64) -> Result<bool, StoreError> {
        let header = event.header();
        let document = &header.document;
        let effect = self.storage.authority.effect_of(event);
        let is_trimmed = self.storage.trims.is_trimmed(scope);
        // An event can build on forked events, which the state leaves out.
        let has_forks = self.storage.authority.has_forks(scope);
        if self.storage.trims.is_active_snapshot(scope, event) {
            return Ok(false);
        }
        let window = self.storage.entries.catch_ups.take_window(document);
        let record = self.storage.change_entry(document, position)?;
        let is_log = record.is_log && event.is_append();
        let is_regular = is_log || !record.is_irregular;
        // Nothing below checks that the dependencies of an append are present.
        record.is_irregular |= is_trimmed && is_log;
        let state = Arc::make_mut(&mut record.state);
        let may_apply = window.is_none() && (is_regular || header.incarnation == state.incarnation());
        if may_apply && state.apply(event, effect).is_ok() {
            return Ok(true);
        }
        // An entry without heads has lost its record, or the events on which this one depends.
        if has_forks || !is_regular || state.heads().is_empty() || state.needs_rebuild_for(event, effect) {
            return Ok(false);
        }
        // After a trim, only the search shows whether the event is concurrent with a snapshot.
        if window.is_none() && (is_log || !is_trimmed) && state.apply_concurrent(event, effect).is_ok() {
            return Ok(true);
        }
        if is_trimmed && !self.storage.has_entry_events(document, &header.dependencies)? {
            return Ok(false);
        }
        let window = match window {
            Some(window) if window.admits(event) => Some(window),
            previous => self.find_window(scope, event, previous.as_ref())?,
        };
        let Some(mut window) = window else { return Ok(false) };
        let state = Arc::make_mut(&mut self.storage.change_entry(document, position)?.state);
        let is_applied = state.apply_within(&mut window, event, effect).is_ok();
        if is_applied && window.is_reusable_for(state) {
            self.storage.entries.catch_ups.keep_window(document, window);
        }
        Ok(is_applied)
    }

    /// Scans an entry's events backwards to build a causal window over all that are concurrent with `event`.
    fn find_window(
        &self,
        scope: &Scope,
        event: &Event,
        previous: Option<&CausalWindow>,
    ) -> Result<Option<CausalWindow>, StoreError> {
        let document = &event.header().document;
        let record = self.storage.entry_record(document)?;
        let Some(record) = record.filter(|record| !record.state.heads().is_empty()) else { return Ok(None) };
        let mut search = MergeBase::new(&record.state, event, previous);
        self.storage.visit_entry_back(document, u64::MAX, &mut |earlier, _| {
            search.visit(earlier, self.storage.authority.effect_of(earlier));
            if search.is_done() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let is_before_snapshot =
            search.above().any(|event| self.storage.trims.is_active_snapshot(scope, event));
        Ok(if is_before_snapshot { None } else { search.finish() })
    }

    /// Refreshes an entry's state from its cached replay, as a change at `position`. Returns false if no replay is
    /// usable.
    pub(super) fn rebuild_from_replay(
        &mut self,
        document: &Document,
        position: u64,
    ) -> Result<bool, StoreError> {
        let catch_ups = &mut self.storage.entries.catch_ups;
        catch_ups.follow_authority(self.storage.authority.version());
        let Some(replay) = catch_ups.replay(document) else { return Ok(false) };
        if self.storage.authority.has_forks(&document.scope()) {
            return Ok(false);
        }
        let (state, is_irregular) = (Arc::new(replay.state()), replay.is_irregular());
        let record = self.storage.change_entry(document, position)?;
        let was_live = std::mem::replace(&mut record.state, state).is_live();
        record.is_irregular |= is_irregular;
        record.version = record.version.max(position);
        self.feed.stage(change_of(document, was_live, record));
        Ok(true)
    }

    /// Rebuilds an entry from its history, and reports the change to watches at `position`.
    pub(super) fn rebuild_entry(
        &mut self,
        document: &Document,
        history: &[HistoryEntry],
        position: u64,
    ) -> Result<(), StoreError> {
        let before = self.readable_entry(document)?;
        let Some((mut record, replay)) = self.replayed_entry(document, history, before.as_deref()) else {
            // The entry stays as it was, and must not count as outdated any more.
            if before.is_some() {
                let record = self.storage.change_entry(document, position)?;
                record.version = record.version.max(position);
            }
            return Ok(());
        };
        let before = before.unwrap_or_default();
        // A snapshot changes no visible value, and so keeps the entry's version.
        let mut new = history.iter().filter(|row| row.position > before.version).peekable();
        if new.peek().is_some()
            && new.all(|row| row.event.is_snapshot())
            && before.state.has_same_content(&record.state)
        {
            record.version = before.version;
        } else {
            record.version = record.version.max(position);
            self.feed.stage(change_of(document, before.state.is_live(), &record));
        }
        let is_log = record.is_log;
        self.storage.replace_entry(document, record)?;
        // Appends need no replay, and its growth would make them need a rebuild.
        if let Some(replay) = replay.filter(|_| !is_log) {
            self.storage.entries.catch_ups.keep_replay(document, replay);
        }
        Ok(())
    }

    /// Rebuilds an entry that may be unchanged. If its content differs, watches see that at `position`, allocated on
    /// demand.
    pub(super) fn replay_outdated_entry(
        &mut self,
        document: &Document,
        history: &[HistoryEntry],
        position: &mut Option<u64>,
    ) -> Result<(), StoreError> {
        let before = self.readable_entry(document)?;
        let Some((mut record, _)) = self.replayed_entry(document, history, before.as_deref()) else {
            return Ok(());
        };
        match before {
            Some(before) if before.state.has_same_content(&record.state) => record.version = before.version,
            before => {
                record.version = match *position {
                    Some(position) => position,
                    None => *position.insert(self.storage.position_without_event()?),
                };
                self.feed.stage(change_of(
                    document,
                    before.is_some_and(|before| before.state.is_live()),
                    &record,
                ));
            }
        }
        self.storage.replace_entry(document, record)
    }

    /// Rebuilds entries with stale or lost records from a log scan, which also resets their index. Returns their
    /// number.
    pub(in crate::replica) fn repair_entries(
        &mut self,
        scope: &Scope,
        stale: &[Document],
    ) -> Result<u64, StoreError> {
        if stale.is_empty() {
            return Ok(0);
        }
        let mut histories = self.storage.scan_histories(scope, &stale.iter().collect())?;
        let mut position = None;
        for document in stale {
            tracing::error!(%document, "an entry is rebuilt from the log, because its record is lost or stale");
            self.replay_outdated_entry(
                document,
                &histories.remove(document).unwrap_or_default(),
                &mut position,
            )?;
        }
        Ok(stale.len() as u64)
    }

    /// Returns whether a trim has pending work, other than its replay pass over the entries.
    pub(super) fn is_trimming(&self) -> bool {
        self.storage.trim_to_activate().or(self.storage.trim_to_continue()).is_some()
    }

    /// Activates a trim or drops the next part of its events. Does nothing while something is staged.
    pub(super) fn trim(&mut self) -> Result<(), StoreError> {
        if self.storage.has_staged() {
            return Ok(());
        }
        let Some(scope) = self.storage.trim_to_activate().cloned() else {
            return self
                .storage
                .trim_to_continue()
                .cloned()
                .map_or(Ok(()), |scope| self.storage.continue_trim(&scope));
        };
        self.flush_to_segments()?;
        let position = self.storage.position_without_event()?;
        self.projection.outdate_scope(&scope, position);
        // Persist the replay pass first, because nothing would restart it once the trim is active.
        self.persist_replay_passes(ReplayPasses::persist_started)?;
        // The next commit then makes the position and the activation durable.
        self.feed.stage_scope(&scope);
        self.storage.activate_trim(&scope)
    }

    /// Rebuilds every entry from its events, a bounded number at a time.
    pub(super) fn rebuild_all_entries(&mut self) -> Result<(), StoreError> {
        let mut position = None;
        for scope in self.storage.entry_scopes(None, "") {
            let mut part: Vec<Document> = vec![];
            loop {
                let range = NameRange::after(part.last().map(Document::name));
                part.clear();
                self.storage.scan_entries(&scope, &range, ScanOrder::Ascending, &mut |document, _| {
                    part.push(document);
                    if part.len() < REBUILDS_PER_SCAN {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                })?;
                if part.is_empty() {
                    break;
                }
                for (document, history) in self.storage.histories(&scope, &part.iter().collect())? {
                    self.replay_outdated_entry(&document, &history, &mut position)?;
                }
                self.limit_dirty_entries(&scope)?;
            }
        }
        Ok(())
    }

    /// Returns whether an entry's stored record matches a replay of its events, or is already marked as outdated.
    pub(in crate::replica) fn is_entry_sound(&self, document: &Document) -> Result<bool, StoreError> {
        if self.is_outdated(document) {
            return Ok(true);
        }
        let both = self
            .storage
            .durable_entry(document)
            .and_then(|record| Ok((record, self.storage.load_by_replay(document)?)));
        match both {
            Ok((record, state)) => Ok(record.unwrap_or_default().state == state),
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
        if self.storage.entries.dirty_len() < REPLAYED_DIRTY_MAX || self.storage.has_staged() {
            return Ok(());
        }
        self.flush_entries(scope)
    }

    /// Finishes the queued rebuilds, and writes all changed entries of a scope. Nothing may be staged.
    pub(super) fn flush_entries(&mut self, scope: &Scope) -> Result<(), StoreError> {
        self.rebuild_documents()?;
        self.persist_replay_passes(ReplayPasses::persist_started)?;
        self.storage.write_entries(|other| if other == scope { u64::MAX } else { 0 }).map(drop)
    }

    fn readable_entry(&self, document: &Document) -> Result<Option<Arc<EntryRecord>>, StoreError> {
        match self.storage.entry_record(document) {
            Err(StoreError::Damaged { .. }) => Ok(None),
            record => record,
        }
    }

    /// Builds an entry's record from its history, with the replay state if the scope is trimmed. On failure, logs and
    /// returns `None`.
    fn replayed_entry(
        &self,
        document: &Document,
        history: &[HistoryEntry],
        before: Option<&EntryRecord>,
    ) -> Option<(EntryRecord, Option<TrimmedReplay>)> {
        let has_heads = |before: &EntryRecord| {
            before.state.heads().iter().all(|head| history.iter().any(|row| row.event.id() == *head))
        };
        if self.storage.has_holes(&document.scope()) && !before.is_some_and(has_heads) {
            tracing::error!(%document, "the latest events of an entry may be lost; keeping its previous state");
            return None;
        }
        let events = history.iter().map(|row| (&*row.event, row.effect));
        let rebuilt = if self.storage.trims.is_trimmed(&document.scope()) {
            TrimmedReplay::of(events).map(|replay| (replay.state(), Some(replay)))
        } else {
            DocumentState::rebuild(events).map(|state| (state, None))
        };
        match rebuilt {
            Ok((state, replay)) => {
                let record =
                    EntryRecord::of(history, Arc::new(state), before.map_or(0, |before| before.version));
                let is_irregular =
                    replay.as_ref().is_some_and(|replay| replay.is_irregular() || !is_causal(history));
                Some((EntryRecord { is_irregular, ..record }, replay))
            }
            Err(error) => {
                tracing::error!(%document, %error, "cannot rebuild an entry; keeping its previous state");
                None
            }
        }
    }
}

fn change_of(document: &Document, was_live: bool, record: &EntryRecord) -> DocumentChange {
    let is_live = record.state.is_live();
    DocumentChange {
        position: record.version,
        document: document.clone(),
        deleted: !is_live,
        created: is_live && !was_live,
    }
}

/// Returns whether a history is in causal order: no event precedes one of its dependencies.
fn is_causal(history: &[HistoryEntry]) -> bool {
    let mut needed: BTreeSet<&EventId> = BTreeSet::new();
    history.iter().all(|row| {
        needed.extend(&row.event.header().dependencies);
        !needed.contains(&row.event.id())
    })
}
