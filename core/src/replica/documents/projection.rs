//! Tracks which documents must be rebuilt to stay consistent with their events.

use std::collections::{BTreeMap, BTreeSet};

use crate::authority::Authority;
use crate::ids::Author;
use crate::name::{Document, Scope};
use crate::replica::documents::REBUILDS_PER_SCAN;
use crate::replica::documents::reexecution::{ReplayCause, ReplayPasses};
use crate::replica::storage::ReplicaStorage;

/// The documents that await a rebuild from their full history, either at once or in the background.
#[derive(Debug)]
pub(super) struct RebuildQueue {
    /// Documents to rebuild at once, each with the log position that caused the rebuild.
    rebuilds: BTreeMap<Document, u64>,
    /// Background passes that replay outdated documents.
    pub(super) passes: ReplayPasses,
    /// Authors that had no known enrolment when the replica saw their stored events.
    unknown: BTreeSet<Author>,
}

impl RebuildQueue {
    /// Creates an empty queue that resumes the replay passes persisted in the store.
    pub(in crate::replica) fn new(walks: ReplayPasses) -> Self {
        Self { rebuilds: BTreeMap::new(), passes: walks, unknown: BTreeSet::new() }
    }

    /// Queues a rebuild of a document from its full history, caused by the event at `position`.
    pub(in crate::replica) fn rebuild(&mut self, document: Document, position: u64) {
        self.rebuilds.insert(document, position);
    }

    /// Queues rebuilds of several documents, each with the position that caused it.
    pub(super) fn rebuild_each(&mut self, documents: impl IntoIterator<Item = (Document, u64)>) {
        self.rebuilds.extend(documents);
    }

    /// Returns whether a document is queued for an immediate rebuild.
    pub(super) fn is_queued(&self, document: &Document) -> bool {
        self.rebuilds.contains_key(document)
    }

    /// Removes and returns the next batch of queued documents, all of one scope.
    pub(super) fn next_rebuilds(&mut self) -> Option<(Scope, Vec<(Document, u64)>)> {
        let scope = self.rebuilds.first_key_value()?.0.scope();
        let mut part = vec![];
        while part.len() < REBUILDS_PER_SCAN
            && let Some(next) = self.rebuilds.first_entry().filter(|next| next.key().scope() == scope)
        {
            part.push(next.remove_entry());
        }
        Some((scope, part))
    }

    /// Returns whether a document still awaits replay after a change in the validity of its events.
    pub(in crate::replica) fn is_outdated(&self, storage: &ReplicaStorage, document: &Document) -> bool {
        self.passes.is_outdated(storage, document)
    }

    /// Starts a replay pass over everything written by `key` or its dependent keys, whose validity changed at
    /// `position`.
    pub(super) fn outdate_written_by(&mut self, authority: &Authority, key: Author, position: u64) {
        self.passes.begin(ReplayCause::Key(key), position, authority.resting_on(&key));
    }

    /// Starts a replay pass over a scope whose events may have changed validity at `position`, as after a fork.
    pub(super) fn outdate_scope(&mut self, scope: &Scope, position: u64) {
        self.passes.begin(ReplayCause::Fork(scope.to_string()), position, BTreeSet::new());
    }

    /// Notes an author of stored events, and remembers it if it has no known enrolment.
    pub(super) fn note_author(&mut self, authority: &Authority, author: &Author) {
        if !authority.is_enrolled(author) {
            self.unknown.insert(*author);
        }
    }

    /// Returns whether the replica stored events of an author while that author had no known enrolment.
    pub(super) fn was_unknown(&self, author: &Author) -> bool {
        self.unknown.contains(author)
    }

    /// Restores in-memory state after opening: the authors that each persisted replay pass affects, and the authors of
    /// stored events that have no known enrolment.
    pub(in crate::replica) fn resume(&mut self, storage: &ReplicaStorage) {
        self.passes.resume(&storage.authority);
        let written = storage.catalog.scopes().flat_map(|(_, state)| state.vector.iter());
        let authors: BTreeSet<Author> = written.map(|(chain, _)| chain.author).collect();
        authors.iter().for_each(|author| self.note_author(&storage.authority, author));
    }
}
