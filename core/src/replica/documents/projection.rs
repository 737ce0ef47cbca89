//! The replica keeps documents equal to what their events come to.

use std::collections::{BTreeMap, BTreeSet};

use crate::authority::Authority;
use crate::ids::Author;
use crate::name::{Document, Scope};
use crate::replica::documents::REBUILT_TOGETHER;
use crate::replica::documents::reexecution::{Cause, Walks};
use crate::replica::held::Held;

/// The replica keeps here which documents it has to execute from all their events.
#[derive(Debug)]
pub(super) struct Projection {
    /// The replica executes these at once. Each has the position that asked for it.
    rebuilds: BTreeMap<Document, u64>,
    /// The replica executes others in their turn.
    pub(super) walks: Walks,
    /// The replica holds events of these authors, and knew of no enrolment when it took note of them.
    unknown: BTreeSet<Author>,
}

impl Projection {
    /// The replica goes on with the walks that its store tells of.
    pub(in crate::replica) fn new(walks: Walks) -> Self {
        Self { rebuilds: BTreeMap::new(), walks, unknown: BTreeSet::new() }
    }

    /// The replica has to execute a document from all its events, because of what happened at `position`.
    pub(in crate::replica) fn rebuild(&mut self, document: Document, position: u64) {
        self.rebuilds.insert(document, position);
    }

    /// The replica has to execute several documents from all their events, each because of a position.
    pub(super) fn rebuild_each(&mut self, documents: impl IntoIterator<Item = (Document, u64)>) {
        self.rebuilds.extend(documents);
    }

    /// The replica is about to execute a document from all its events.
    pub(super) fn is_rebuilt(&self, document: &Document) -> bool {
        self.rebuilds.contains_key(document)
    }

    /// The replica takes the next documents to execute from all their events. They are of one scope.
    pub(super) fn next_rebuilds(&mut self) -> Option<(Scope, Vec<(Document, u64)>)> {
        let scope = self.rebuilds.first_key_value()?.0.scope();
        let mut part = vec![];
        while part.len() < REBUILT_TOGETHER
            && let Some(next) = self.rebuilds.first_entry().filter(|next| next.key().scope() == scope)
        {
            part.push(next.remove_entry());
        }
        Some((scope, part))
    }

    /// The replica has not executed a document yet with what it knows of those who wrote it.
    pub(in crate::replica) fn is_outdated(&self, held: &Held, document: &Document) -> bool {
        self.walks.is_outdated(held, document)
    }

    /// A key counts otherwise since `position`. So may all that it wrote, or others whose standing rests on
    /// it.
    pub(super) fn outdate_written_by(&mut self, authority: &Authority, key: Author, position: u64) {
        self.walks.begin(Cause::Key(key), position, authority.resting_on(&key));
    }

    /// The events of a scope may count otherwise since `position`, because a chain parts.
    pub(super) fn outdate_scope(&mut self, scope: &Scope, position: u64) {
        self.walks.begin(Cause::Fork(scope.to_string()), position, BTreeSet::new());
    }

    /// The replica holds something of an author. It remembers the author if it knows of no enrolment.
    pub(super) fn note_author(&mut self, authority: &Authority, author: &Author) {
        if !authority.is_enrolled(author) {
            self.unknown.insert(*author);
        }
    }

    /// The replica held something of an author when it knew of no enrolment.
    pub(super) fn was_unknown(&self, author: &Author) -> bool {
        self.unknown.contains(author)
    }

    /// The replica looks up whose writings the walks concern that its store told of.
    ///
    /// It remembers the authors of whom it holds events and knows no enrolment. Their events have had no effect.
    pub(in crate::replica) fn resume(&mut self, held: &Held) {
        self.walks.resume(&held.authority);
        let written = held.catalog.scopes().flat_map(|(_, state)| state.vector.iter());
        let authors: BTreeSet<Author> = written.map(|(chain, _)| chain.author).collect();
        authors.iter().for_each(|author| self.note_author(&held.authority, author));
    }
}
