//! The document layer: keeps document states consistent with their events.
//!
//! It sits on top of [`ReplicaStorage`]. It applies new events, and replays documents when a revocation, enrolment or
//! fork changes which events take effect.

pub(super) mod change_feed;
mod entries;
pub(super) mod epoch_fences;
mod execution;
mod key_statements;
pub(super) mod pinned_branches;
mod projection;
pub(super) mod reexecution;
mod replay;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::DocumentState;
use crate::log::{LogEntry, LogSize};
use crate::name::{Document, Scope};
use crate::replica::documents::change_feed::ChangeFeed;
use crate::replica::documents::pinned_branches::PinnedBranchTracker;
use crate::replica::documents::projection::RebuildQueue;
use crate::replica::documents::reexecution::ReplayPasses;
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::flush::FLUSH_BATCH_SIZE;
use crate::replica::storage::states::View;
use crate::store::{Store, StoreError};

/// Maximum number of documents that are rebuilt from one scan of their scope's log.
pub(super) const REBUILDS_PER_SCAN: usize = 256;

/// The replica's document layer, which applies events to documents and feeds their changes to watches.
#[derive(Debug)]
pub(super) struct DocumentLayer<S: ?Sized = dyn Store> {
    /// The documents that must be rebuilt from their full history.
    projection: RebuildQueue,
    /// The search for events after a fork that a revocation pins as valid.
    pub(super) pinned: PinnedBranchTracker,
    pub(super) feed: ChangeFeed,
    /// The last field, so that `S` may be unsized.
    pub(super) storage: ReplicaStorage<S>,
}

impl<S: Store> DocumentLayer<S> {
    /// Creates the document layer, resuming the replay passes that were persisted in the store.
    pub(super) fn new(walks: ReplayPasses, held: ReplicaStorage<S>) -> Self {
        let feed = ChangeFeed::new(held.log.position());
        Self {
            projection: RebuildQueue::new(walks),
            pinned: PinnedBranchTracker::default(),
            feed,
            storage: held,
        }
    }
}

impl DocumentLayer {
    /// Clears the change feed, so that watches do not see the changes made while opening the replica.
    pub(super) fn forget_changes(&mut self) {
        self.feed.forget(self.storage.log.position());
    }

    /// Returns a document's current view, replaying it if it is outdated. `None` if it does not exist or is deleted.
    pub(super) fn get(&self, document: &Document) -> Result<Option<View>, StoreError> {
        if self.is_outdated(document) {
            Ok(View::if_exists(
                document,
                &*self.storage.load_by_replay(document)?,
                self.storage.version_of(document)?,
            ))
        } else {
            self.storage.get_applied(document)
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
                    let part = next.split_off(next.len().saturating_sub(REBUILDS_PER_SCAN));
                    histories.extend(self.storage.histories(&scope, &part.into_iter().collect())?);
                }
                let history = histories.remove(document).unwrap_or_default();
                let state = self.storage.replay_history(document, &history)?;
                View::if_exists(document, &state, self.storage.version_of(document)?)
            } else {
                self.storage.get_applied(document)?
            };
            view.map_or(Ok(()), &mut *visit)?;
        }
        Ok(())
    }

    /// Flushes the whole shared log to segments, unless changes are staged.
    pub(super) fn flush_to_segments(&mut self) -> Result<(), StoreError> {
        let all = LogSize { events: u64::MAX, bytes: usize::MAX };
        loop {
            if !self.flush_oldest(all)? {
                return Ok(());
            }
        }
    }

    /// Flushes part of the shared log to segments if it is too long after a commit of size `committed`.
    ///
    /// It flushes at least [`FLUSH_BATCH_SIZE`] and at least twice what was committed, so that the shared log shrinks.
    pub(super) fn flush_after_commit(&mut self, committed: LogSize) -> Result<(), StoreError> {
        if self
            .storage
            .log
            .needs_flush(self.storage.catalog.dirty_documents() + self.storage.entries.dirty_len())
        {
            let _step = tracing::trace_span!("log").entered();
            let events = FLUSH_BATCH_SIZE.events.max(committed.events.saturating_mul(2));
            let bytes = FLUSH_BATCH_SIZE.bytes.max(committed.bytes.saturating_mul(2));
            self.flush_oldest(LogSize { events, bytes })?;
        }
        self.storage.catalog.trim_states();
        Ok(())
    }

    /// Flushes the scopes of the oldest shared log entries, about `size` in all. Returns false if it wrote nothing.
    pub(super) fn flush_oldest(&mut self, size: LogSize) -> Result<bool, StoreError> {
        // In-memory state includes staged changes, and stored records must not be ahead of the log.
        if self.storage.has_staged() {
            return Ok(false);
        }
        // Persist new replay passes before any record that reflects the event that started them.
        self.persist_replay_passes(ReplayPasses::persist_started)?;
        let is_settled = self.storage.flush_oldest(size)?;
        // Persist the passes' progress only after the documents that they changed.
        self.persist_replay_passes(ReplayPasses::persist_progress)?;
        self.storage.log.trim_tail()?;
        self.storage.catalog.trim_states();
        Ok(is_settled)
    }

    /// Stages a record that occupies `count` positions in a scope's log, and marks the scope as changed.
    pub(super) fn stage(&mut self, scope: &Scope, count: u64, bytes: Arc<[u8]>) -> LogEntry {
        let entry = LogEntry::new(self.storage.log.assign(count), count, bytes);
        let entry = entry.expect("a freshly encoded record has a chain and a sequence number");
        self.storage.log.stage(scope.clone(), entry.clone());
        self.feed.stage_scope(scope);
        entry
    }

    /// Queues a rebuild of a document from its full history, caused by the event at `position`.
    pub(super) fn rebuild(&mut self, document: &Document, position: u64) {
        self.storage.entries.catch_ups.remove(document);
        self.projection.rebuild(document.clone(), position);
    }

    /// Returns a document's current state, replaying its history if the stored state is outdated.
    pub(super) fn load(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, StoreError> {
        if self.is_outdated(document) {
            self.storage.load_by_replay(document).map(Some)
        } else {
            self.storage.load_applied(document)
        }
    }

    /// Returns the number of documents that still await replay after a change in their authors' validity, plus one for
    /// a pending trim.
    pub(super) fn outdated(&self) -> usize {
        self.projection.passes.outdated(&self.storage.catalog) + usize::from(self.is_trimming())
    }

    /// Returns whether a document's stored state predates a change in the validity of its events, and so needs a
    /// replay.
    pub(super) fn is_outdated(&self, document: &Document) -> bool {
        self.projection.is_outdated(&self.storage, document)
    }

    /// Publishes the committed changes to peers and watches. Returns the scopes that gained records.
    pub(super) fn publish(&mut self) -> BTreeSet<Scope> {
        let catalog = &mut self.storage.catalog;
        self.feed.publish(|scope| catalog.commit(scope))
    }
}
