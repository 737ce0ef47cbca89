//! The document layer: keeps document states consistent with their events.
//!
//! It sits on top of [`ReplicaStorage`]. It applies new events, and replays documents when a revocation, enrolment or
//! fork changes which events take effect.

pub(super) mod change_feed;
pub(super) mod closings;
mod entries;
mod execution;
mod key_statements;
pub(super) mod named_branches;
mod projection;
pub(super) mod reexecution;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::DocumentState;
use crate::log::{Entry, Size};
use crate::name::{Document, Scope};
use crate::replica::documents::change_feed::ChangeFeed;
use crate::replica::documents::named_branches::NamedBranches;
use crate::replica::documents::projection::Projection;
use crate::replica::documents::reexecution::Walks;
use crate::replica::held::Held;
use crate::replica::held::settling::SETTLE_SIZE;
use crate::replica::held::states::View;
use crate::store::{Store, StoreError};

/// Maximum number of documents that are rebuilt from one scan of their scope's log.
pub(super) const REBUILT_TOGETHER: usize = 256;

/// The replica's document layer, which applies events to documents and feeds their changes to watches.
#[derive(Debug)]
pub(super) struct Documents<S: ?Sized = dyn Store> {
    /// The documents that must be rebuilt from their full history.
    projection: Projection,
    /// The search for events after a fork that a revocation pins as valid.
    pub(super) named: NamedBranches,
    pub(super) feed: ChangeFeed,
    /// The last field, so that `S` may be unsized.
    pub(super) held: Held<S>,
}

impl<S: Store> Documents<S> {
    /// Creates the document layer, resuming the replay passes that were persisted in the store.
    pub(super) fn new(walks: Walks, held: Held<S>) -> Self {
        let feed = ChangeFeed::new(held.log.position());
        Self { projection: Projection::new(walks), named: NamedBranches::default(), feed, held }
    }
}

impl Documents {
    /// Clears the change feed, so that watches do not see the changes made while opening the replica.
    pub(super) fn forget_changes(&mut self) {
        self.feed.forget(self.held.log.position());
    }

    /// Returns a document's current view, replaying it if it is outdated. `None` if it does not exist or is deleted.
    pub(super) fn get(&self, document: &Document) -> Result<Option<View>, StoreError> {
        if self.is_outdated(document) {
            Ok(View::if_exists(document, &*self.held.load_anew(document)?, self.held.version_of(document)?))
        } else {
            self.held.get_executed(document)
        }
    }

    /// Visits the views of several documents, in their order.
    pub(super) fn get_each(
        &self,
        documents: &[Document],
        visit: &mut dyn FnMut(View) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        // The outdated documents by scope, in reverse order so that the next one is last.
        let mut outdated: BTreeMap<Scope, Vec<&Document>> = BTreeMap::new();
        for document in documents.iter().rev().filter(|document| self.is_outdated(document)) {
            outdated.entry(document.scope()).or_default().push(document);
        }
        let mut histories = BTreeMap::new();
        for document in documents {
            let view = if self.is_outdated(document) {
                let scope = document.scope();
                if let Some(next) = outdated.get_mut(&scope).filter(|next| next.last() == Some(&document)) {
                    let part = next.split_off(next.len().saturating_sub(REBUILT_TOGETHER));
                    histories.extend(self.held.histories(&scope, &part.into_iter().collect())?);
                }
                let history = histories.remove(document).unwrap_or_default();
                let state = self.held.executed_anew(document, &history)?;
                View::if_exists(document, &state, self.held.version_of(document)?)
            } else {
                self.held.get_executed(document)?
            };
            view.map_or(Ok(()), &mut *visit)?;
        }
        Ok(())
    }

    /// Flushes the whole shared log to segments, unless changes are staged.
    pub(super) fn settle(&mut self) -> Result<(), StoreError> {
        let all = Size { events: u64::MAX, bytes: usize::MAX };
        loop {
            if !self.settle_part(all)? {
                return Ok(());
            }
        }
    }

    /// Flushes part of the shared log to segments if it is too long after a commit of size `committed`.
    ///
    /// It flushes at least [`FLUSH_BATCH_SIZE`] and at least twice what was committed, so that the shared log shrinks.
    pub(super) fn settle_after(&mut self, committed: Size) -> Result<(), StoreError> {
        if self.held.log.is_tail_long(self.held.catalog.dirty_documents() + self.held.entries.dirty_len()) {
            let _step = tracing::trace_span!("log").entered();
            let events = SETTLE_SIZE.events.max(committed.events.saturating_mul(2));
            let bytes = SETTLE_SIZE.bytes.max(committed.bytes.saturating_mul(2));
            self.settle_part(Size { events, bytes })?;
        }
        Ok(())
    }

    /// Flushes the scopes of the oldest shared log entries, about `size` in all. Returns false if it wrote nothing.
    pub(super) fn settle_part(&mut self, size: Size) -> Result<bool, StoreError> {
        // In-memory state includes staged changes, and stored records must not be ahead of the log.
        if self.held.has_staged() {
            return Ok(false);
        }
        // Persist new replay passes before any record that reflects the event that started them.
        self.store_walks(Walks::store_new)?;
        let is_settled = self.held.settle_oldest(size)?;
        // Persist the passes' progress only after the documents that they changed.
        self.store_walks(Walks::store_moved)?;
        self.held.log.trim_tail()?;
        self.held.catalog.trim_states();
        Ok(is_settled)
    }

    /// Stages a record that occupies `count` positions in a scope's log, and marks the scope as changed.
    pub(super) fn stage(&mut self, scope: &Scope, places: u64, bytes: Arc<[u8]>) -> Entry {
        let entry = Entry::new(self.held.log.assign(places), places, bytes);
        let entry = entry.expect("a freshly encoded record has a chain and a sequence number");
        self.held.log.stage(scope.clone(), entry.clone());
        self.feed.stage_scope(scope);
        entry
    }

    /// Queues a rebuild of a document from its full history, caused by the event at `position`.
    pub(super) fn rebuild(&mut self, document: &Document, position: u64) {
        self.held.entries.catch_ups.remove(document);
        self.projection.rebuild(document.clone(), position);
    }

    /// Returns a document's current state, replaying its history if the stored state is outdated.
    pub(super) fn load(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, StoreError> {
        if self.is_outdated(document) {
            self.held.load_anew(document).map(Some)
        } else {
            self.held.load_executed(document)
        }
    }

    /// Returns the number of documents that still await replay after a change in their authors' validity, plus one for
    /// a pending trim.
    pub(super) fn outdated(&self) -> usize {
        self.projection.walks.outdated(&self.held.catalog) + usize::from(self.is_trimming())
    }

    /// Returns whether a document's stored state predates a change in the validity of its events, and so needs a
    /// replay.
    pub(super) fn is_outdated(&self, document: &Document) -> bool {
        self.projection.is_outdated(&self.held, document)
    }

    /// Publishes the committed changes to peers and watches. Returns the scopes that gained records.
    pub(super) fn publish(&mut self) -> BTreeSet<Scope> {
        let catalog = &mut self.held.catalog;
        self.feed.publish(|scope| catalog.commit(scope))
    }
}
