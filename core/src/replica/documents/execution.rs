//! The replica executes events: each one as it enters the set, or all of a document again.

use std::sync::Arc;

use crate::document::DocumentState;
use crate::event::Event;
use crate::event::version_vector::Head;
use crate::ids::EventId;
use crate::name::{Document, Kind, Scope};
use crate::replica::documents::Documents;
use crate::replica::held::history::HistoryEntry;
use crate::store::StoreError;

impl Documents {
    /// The replica has to execute every document of a scope from all its events.
    pub(super) fn rebuild_scope(&mut self, scope: &Scope) {
        let position = self.held.log.assigned();
        if scope.is_entries() {
            return self.projection.outdate_scope(scope, position);
        }
        let Some(state) = self.held.catalog.scope(scope) else { return };
        self.projection.rebuild_each(state.listed(scope).map(|(document, _)| (document, position)));
    }

    /// The replica executes an event that entered the set at `position`.
    ///
    /// It leaves some documents to [`Documents::rebuild_documents`].
    pub(in crate::replica) fn execute(
        &mut self,
        event: &Arc<Event>,
        position: u64,
    ) -> Result<(), StoreError> {
        let document = &event.header().document;
        if document.kind() == Kind::Entry {
            return self.execute_entry(event, position);
        }
        self.learn(event, position)?;
        let effect = self.held.authority.effect_of(event);
        self.projection.note_author(&self.held.authority, &event.header().chain.author);
        if self.held.catalog.entry(document).is_some_and(|entry| entry.version >= position) {
            return Ok(());
        }
        if self.projection.is_rebuilt(document) || self.is_outdated(document) {
            self.projection.rebuild(document.clone(), position);
            return Ok(());
        }
        // The event changes the state in place, as nothing else shares it.
        let mut state = match self.held.catalog.take_state(document) {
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
                self.held.catalog.keep_state(document, state);
                self.projection.rebuild(document.clone(), position);
            }
        }
        Ok(())
    }

    /// The replica adds a write of its own to the set. Its events share a group. Returns the first one's id.
    pub(in crate::replica) fn append(
        &mut self,
        author: usize,
        events: &[Arc<Event>],
    ) -> Result<EventId, StoreError> {
        let last = &events[events.len() - 1];
        let header = last.header();
        let scope = header.document.scope();
        let position = self.held.stage_own(author, &scope, events);
        self.held.catalog.advance(&scope, header.chain, Head { seq: header.author_seq, id: last.id() });
        self.feed.stage_scope(&scope);
        for (event, position) in events.iter().zip(position..) {
            self.execute(event, position)?;
        }
        self.rebuild_documents()?;
        Ok(events[0].id())
    }

    /// The replica executes documents from all their events: those that need it at once, and some outdated
    /// ones.
    ///
    /// A document that the replica cannot execute stays as it was. The replica logs an error and goes on.
    pub(in crate::replica) fn rebuild_documents(&mut self) -> Result<(), StoreError> {
        self.look_up_named()?;
        while let Some((scope, queued)) = self.projection.next_rebuilds() {
            let mut part = vec![];
            for (document, position) in queued {
                if !scope.is_entries() || !self.rebuild_from_replay(&document, position)? {
                    part.push((document, position));
                }
            }
            let wanted = part.iter().map(|(document, _)| document).collect();
            let mut histories = self.held.histories(&scope, &wanted)?;
            for (document, position) in part {
                let history = histories.remove(&document).unwrap_or_default();
                if scope.is_entries() {
                    self.rebuild_entry(&document, &history, position)?;
                } else {
                    self.rebuild_document(&document, &history, position)?;
                }
            }
        }
        self.begin_walks()
    }

    fn rebuild_document(
        &mut self,
        document: &Document,
        history: &[HistoryEntry],
        position: u64,
    ) -> Result<(), StoreError> {
        let events = history.iter().map(|entry| (&*entry.event, entry.effect));
        match DocumentState::rebuild_from(self.held.catalog.past(document), events) {
            Ok(state) => self.project_rebuilt(document, Arc::new(state), position),
            Err(error) => {
                tracing::error!(%document, %error, "a document cannot be executed; it stays as it was");
                match self.held.load_executed(document) {
                    Ok(state) => self.project_rebuilt(document, state.unwrap_or_default(), position),
                    Err(StoreError::Damaged { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// The replica drops every projection and executes all documents from their events, which gives the same.
    pub(in crate::replica) fn rebuild_all(&mut self) -> Result<(), StoreError> {
        for (scope, state) in self.held.catalog.scopes() {
            let listed = state.listed(scope).map(|(document, entry)| (document, entry.version));
            self.projection.rebuild_each(listed);
        }
        self.held.catalog.drop_states();
        self.rebuild_documents()?;
        self.rebuild_all_entries()
    }

    /// The replica shows a document as an event at `position` changed it.
    fn project(&mut self, event: &Event, state: Arc<DocumentState>, position: u64) {
        self.held.trims.learn(&event.header().document, &state);
        let change = self.held.catalog.project(&event.header().document, state, position);
        if event.continues_write() {
            self.feed.stage_more(change);
        } else {
            self.feed.stage(change);
        }
    }

    /// The replica shows a document that it executed from all its events.
    pub(in crate::replica) fn project_rebuilt(
        &mut self,
        document: &Document,
        state: Arc<DocumentState>,
        position: u64,
    ) {
        self.held.trims.learn(document, &state);
        self.feed.stage(self.held.catalog.project_rebuilt(document, state, position));
    }
}
