//! The replica keeps its documents equal to what their events come to.
//!
//! This layer stands on [`Held`]. It executes events, and executes documents again once other events count.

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

/// The replica executes at most this many documents from one scan of their scope's log.
pub(super) const REBUILT_TOGETHER: usize = 256;

/// The replica keeps here its documents, and tells watches of their changes.
#[derive(Debug)]
pub(super) struct Documents<S: ?Sized = dyn Store> {
    /// The replica has to execute these documents from all their events.
    projection: Projection,
    /// The replica looks for these events beyond forks.
    pub(super) named: NamedBranches,
    pub(super) feed: ChangeFeed,
    /// The last field, so that `S` may be unsized.
    pub(super) held: Held<S>,
}

impl<S: Store> Documents<S> {
    /// The replica goes on with the walks that its store tells of.
    pub(super) fn new(walks: Walks, held: Held<S>) -> Self {
        let feed = ChangeFeed::new(held.log.position());
        Self { projection: Projection::new(walks), named: NamedBranches::default(), feed, held }
    }
}

impl Documents {
    /// The replica tells watches of no change that it made while it opened.
    pub(super) fn forget_changes(&mut self) {
        self.feed.forget(self.held.log.position());
    }

    /// A document's view with what the replica knows by now. `None` if the document does not exist or is deleted.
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
        // By scope, the next one last.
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

    /// The replica settles everything that it committed, unless something is staged.
    pub(super) fn settle(&mut self) -> Result<(), StoreError> {
        let all = Size { events: u64::MAX, bytes: usize::MAX };
        loop {
            if !self.settle_part(all)? {
                return Ok(());
            }
        }
    }

    /// The replica keeps the tail short after a commit of `committed`.
    ///
    /// It settles at least [`SETTLE_SIZE`], and twice what it committed. So the tail shrinks.
    pub(super) fn settle_after(&mut self, committed: Size) -> Result<(), StoreError> {
        if self.held.log.is_tail_long(self.held.catalog.dirty_documents() + self.held.entries.dirty_len()) {
            let _step = tracing::trace_span!("log").entered();
            let events = SETTLE_SIZE.events.max(committed.events.saturating_mul(2));
            let bytes = SETTLE_SIZE.bytes.max(committed.bytes.saturating_mul(2));
            self.settle_part(Size { events, bytes })?;
        }
        Ok(())
    }

    /// The replica settles the scopes of the oldest entries of the tail. False if it had nothing to write.
    pub(super) fn settle_part(&mut self, size: Size) -> Result<bool, StoreError> {
        // Memory is ahead of the log by what is staged, and records must not be.
        if self.held.has_staged() {
            return Ok(false);
        }
        // Before any record that says that it knows what began the walks.
        self.store_walks(Walks::store_new)?;
        let is_settled = self.held.settle_oldest(size)?;
        // After every document that changed on the way.
        self.store_walks(Walks::store_moved)?;
        self.held.log.trim_tail()?;
        self.held.catalog.trim_states();
        Ok(is_settled)
    }

    /// The replica adds a record to its log. The next commit shows that the scope grew.
    pub(super) fn stage(&mut self, scope: &Scope, places: u64, bytes: Arc<[u8]>) -> Entry {
        let entry = Entry::new(self.held.log.assign(places), places, bytes);
        let entry = entry.expect("a record that was just encoded has a chain and a place");
        self.held.log.stage(scope.clone(), entry.clone());
        self.feed.stage_scope(scope);
        entry
    }

    /// The replica has to execute a document from all its events, because of what happened at `position`.
    pub(super) fn rebuild(&mut self, document: &Document, position: u64) {
        self.held.entries.catch_ups.remove(document);
        self.projection.rebuild(document.clone(), position);
    }

    /// The state of a document with what the replica knows by now.
    pub(super) fn load(&self, document: &Document) -> Result<Option<Arc<DocumentState>>, StoreError> {
        if self.is_outdated(document) {
            self.held.load_anew(document).map(Some)
        } else {
            self.held.load_executed(document)
        }
    }

    /// The replica has yet to execute so many documents with what it knows of those who wrote them.
    pub(super) fn outdated(&self) -> usize {
        self.projection.walks.outdated(&self.held.catalog) + usize::from(self.is_trimming())
    }

    /// The replica has not executed a document yet with what it knows of those who wrote it.
    pub(super) fn is_outdated(&self, document: &Document) -> bool {
        self.projection.is_outdated(&self.held, document)
    }

    /// The replica shows peers and watches what it staged. Returns the scopes that grew.
    pub(super) fn publish(&mut self) -> BTreeSet<Scope> {
        let catalog = &mut self.held.catalog;
        self.feed.publish(|scope| catalog.commit(scope))
    }
}
