//! Applies events to documents: incrementally as they arrive, or by rebuilding from the full history.

use std::sync::Arc;

use crate::document::DocumentState;
use crate::event::Event;
use crate::event::version_vector::ChainHead;
use crate::ids::EventId;
use crate::name::{Document, Kind, Scope};
use crate::replica::documents::DocumentLayer;
use crate::replica::storage::history::HistoryEntry;
use crate::store::StoreError;

impl DocumentLayer {
    /// Queues a rebuild of every document in a scope.
    pub(super) fn rebuild_scope(&mut self, scope: &Scope) {
        let position = self.storage.log.assigned();
        if scope.is_entries() {
            return self.projection.outdate_scope(scope, position);
        }
        let Some(state) = self.storage.catalog.scope(scope) else { return };
        self.projection.rebuild_each(state.listed().map(|(document, _)| (document, position)));
    }

    /// Applies an event that entered the log at `position` to its document.
    ///
    /// If it cannot be applied in place, the document is queued for [`DocumentLayer::rebuild_documents`].
    pub(in crate::replica) fn apply_event(
        &mut self,
        event: &Arc<Event>,
        position: u64,
    ) -> Result<(), StoreError> {
        let document = &event.header().document;
        if document.kind() == Kind::Entry {
            return self.apply_entry_event(event, position);
        }
        self.record_declarations(event, position)?;
        let effect = self.storage.authority.effect_of(event);
        self.projection.note_author(&self.storage.authority, &event.header().chain.author);
        if self.storage.catalog.entry(document).is_some_and(|entry| entry.version >= position) {
            return Ok(());
        }
        if self.projection.is_queued(document) || self.is_outdated(document) {
            self.projection.rebuild(document.clone(), position);
            return Ok(());
        }
        // Taking the state out of the cache leaves it unshared, so the event is applied without a copy.
        let mut state = match self.storage.catalog.take_state(document) {
            Some(state) => state,
            None => match self.load(document) {
                Ok(state) => state.unwrap_or_default(),
                Err(StoreError::Damaged { .. }) => {
                    self.projection.rebuild(document.clone(), position);
                    return Ok(());
                }
                Err(error) => return Err(error),
            },
        };
        match Arc::make_mut(&mut state).apply(event, effect) {
            Ok(_) => self.project(event, state, position),
            Err(_) => {
                self.storage.catalog.keep_state(document, state);
                self.projection.rebuild(document.clone(), position);
            }
        }
        Ok(())
    }

    /// Stages and applies the events of one local write, which share a group. Returns the first event's id.
    pub(in crate::replica) fn append(
        &mut self,
        author: usize,
        events: &[Arc<Event>],
    ) -> Result<EventId, StoreError> {
        let last = &events[events.len() - 1];
        let header = last.header();
        let scope = header.document.scope();
        let position = self.storage.stage_own(author, &scope, events);
        self.storage.catalog.advance(
            &scope,
            header.chain,
            ChainHead { seq: header.author_seq, id: last.id() },
        );
        self.feed.stage_scope(&scope);
        for (event, position) in events.iter().zip(position..) {
            self.apply_event(event, position)?;
        }
        self.rebuild_documents()?;
        Ok(events[0].id())
    }

    /// Runs all queued rebuilds, then starts replaying outdated documents.
    ///
    /// A document that cannot be rebuilt keeps its previous state, and the error is logged.
    pub(in crate::replica) fn rebuild_documents(&mut self) -> Result<(), StoreError> {
        self.check_pinned_branches()?;
        while let Some((scope, queued)) = self.projection.next_rebuilds() {
            let mut part = vec![];
            for (document, position) in queued {
                if !scope.is_entries() || !self.rebuild_from_replay(&document, position)? {
                    part.push((document, position));
                }
            }
            let wanted = part.iter().map(|(document, _)| document).collect();
            let mut histories = self.storage.histories(&scope, &wanted)?;
            for (document, position) in part {
                let history = histories.remove(&document).unwrap_or_default();
                if scope.is_entries() {
                    self.rebuild_entry(&document, &history, position)?;
                } else {
                    self.rebuild_document(&document, &history, position)?;
                }
            }
        }
        self.start_replay_passes()
    }

    fn rebuild_document(
        &mut self,
        document: &Document,
        history: &[HistoryEntry],
        position: u64,
    ) -> Result<(), StoreError> {
        let events = history.iter().map(|entry| (&*entry.event, entry.effect));
        match DocumentState::rebuild_from(self.storage.catalog.history_completeness(document), events) {
            Ok(state) => self.project_rebuilt(document, Arc::new(state), position),
            Err(error) => {
                tracing::error!(%document, %error, "cannot rebuild a document; keeping its previous state");
                match self.storage.load_applied(document) {
                    Ok(state) => self.project_rebuilt(document, state.unwrap_or_default(), position),
                    Err(StoreError::Damaged { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Discards all document states and rebuilds them from their events, which must give the same result.
    pub(in crate::replica) fn rebuild_all(&mut self) -> Result<(), StoreError> {
        for (_, state) in self.storage.catalog.scopes() {
            let listed = state.listed().map(|(document, entry)| (document, entry.version));
            self.projection.rebuild_each(listed);
        }
        self.storage.catalog.drop_states();
        self.rebuild_documents()?;
        self.rebuild_all_entries()
    }

    /// Records a document's state after the event at `position`, and stages the change for watches.
    fn project(&mut self, event: &Event, state: Arc<DocumentState>, position: u64) {
        self.storage.trims.learn(&event.header().document, &state);
        let change = self.storage.catalog.project(&event.header().document, state, position);
        if event.continues_write() {
            self.feed.stage_continuation(change);
        } else {
            self.feed.stage(change);
        }
    }

    /// Records a document's state after a rebuild, and stages the change for watches.
    pub(in crate::replica) fn project_rebuilt(
        &mut self,
        document: &Document,
        state: Arc<DocumentState>,
        position: u64,
    ) {
        self.storage.trims.learn(document, &state);
        self.feed.stage(self.storage.catalog.project_rebuilt(document, state, position));
    }
}
