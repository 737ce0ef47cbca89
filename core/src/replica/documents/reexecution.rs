//! The replica executes documents again when events turn out to count, or not to count any more.
//!
//! A revocation, an enrolment or a fork changes the effect of events. It may change any document of the scopes in which
//! the keys wrote that it concerns. These can be most documents of a hub. So the commit that learns of it executes a
//! few documents, and notes the rest as a *walk* through the scopes. The walk goes on in small steps between other
//! work: see [`Replica::execute_outdated`](crate::replica::Replica::execute_outdated). Vectors, digests and
//! acknowledgements say which events the replica holds, and do not wait for it.
//!
//! A document that a walk has not reached is *outdated*. A read of one document executes it for the occasion. A merge
//! or a write executes it first, so that the replica decides nothing by its old state. Lists and labels show it as it
//! was until its turn comes.
//!
//! Key: `e`, the walks under way. The replica stores a walk before the event that began it leaves the tail. It stores
//! how far the walk came after the documents up to there. A crash in between repeats some of them, which gives the
//! same.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::authority::Authority;
use crate::document::DocumentState;
use crate::ids::Author;
use crate::log::Size;
use crate::name::{Document, Kind, Scope};
use crate::replica::documents::{Documents, REBUILT_TOGETHER};
use crate::replica::held::Held;
use crate::replica::held::catalog::scope::{DocumentEntry, ScopeState, decode_record, encode_record};
use crate::replica::held::catalog::{Catalog, document_in};
use crate::replica::held::damage::Damage;
use crate::replica::held::entries::{EntryRecord, NameRange};
use crate::store::{Batch, Order, Store, StoreError, keys};

/// Most documents that the commit executes which learns of something; the others wait for their turn.
pub(in crate::replica) const DOCUMENTS_AT_ONCE: usize = 64;
/// Most documents that one step executes.
const DOCUMENTS_PER_STEP: usize = 64;
/// Records of unaffected entries that a walk reads for the cost of executing one document.
const SKIPPED_PER_DOCUMENT: usize = 16;

/// Version of the encoding of walks. The order of scopes is part of it: how far a walk has come is said in it.
const WALKS_VERSION: u8 = 1;

/// What changed, and so which scopes are concerned.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::replica) enum Cause {
    /// What is known of a key: the scopes in which it wrote, or one whose standing rests on it.
    Key(Author),
    /// A chain of a scope parts.
    Fork(String),
    /// The record of the walks was lost.
    Unknown,
}

/// Where a document stands in the order of a walk.
type Place = (Scope, (Kind, String));

/// The next documents of a walk, all of one scope.
struct Part {
    documents: Vec<Document>,
    /// The last document that the walk has looked at.
    last: Place,
    /// The work, counted in documents.
    cost: usize,
}

/// The documents that one cause makes outdated, as far as they are not done.
#[derive(Debug)]
struct Walk {
    /// A document listed at a later version was executed since.
    below: u64,
    /// The keys whose writings are concerned.
    authors: BTreeSet<Author>,
    /// The last document that is done, and the last that is known to be done when the store is opened.
    done: Option<Place>,
    done_stored: Option<Place>,
    is_over: bool,
}

/// All walks under way.
#[derive(Debug, Default)]
pub(in crate::replica) struct Walks {
    walks: BTreeMap<Cause, Walk>,
    /// Whether one began since they were last stored, and whether one has come further.
    has_new: bool,
    has_moved: bool,
    /// Whether the commit under way has learnt of something.
    is_learning: bool,
}

/// The stored form of a walk: cause, `below`, and the last document that is done.
type WalkRecord = (Cause, u64, Option<(String, Kind, String)>);

impl Walk {
    fn new(below: u64, authors: BTreeSet<Author>) -> Self {
        Self { below, authors, done: None, done_stored: None, is_over: false }
    }

    fn concerns(&self, cause: &Cause, scope: &Scope, state: &ScopeState) -> bool {
        match cause {
            Cause::Key(_) => state.vector.iter().any(|(chain, _)| self.authors.contains(&chain.author)),
            Cause::Fork(name) => scope.as_str() == name,
            Cause::Unknown => true,
        }
    }

    /// Whether a document is still to be done, if its scope is concerned.
    fn awaits(&self, scope: &Scope, key: &(Kind, String), version: u64) -> bool {
        let is_ahead = self.done.as_ref().is_none_or(|(done, last)| (done, last) < (scope, key));
        !self.is_over && version < self.below && is_ahead
    }

    /// Returns whether the cause can change an entry. No change of a key's rights changes the state of a log.
    fn affects(&self, cause: &Cause, record: &EntryRecord) -> bool {
        let is_written = || record.state.seen().iter().any(|(chain, _)| self.authors.contains(&chain.author));
        record.version < self.below && (!matches!(cause, Cause::Key(_)) || (!record.is_log && is_written()))
    }

    /// Returns the next outdated documents of a scope that the catalog lists.
    fn next_listed(&self, scope: &Scope, state: &ScopeState, documents_max: usize) -> Option<Part> {
        let waiting = state.documents.iter().filter(|(key, entry)| self.awaits(scope, key, entry.version));
        let part: Vec<&(Kind, String)> = waiting.map(|(key, _)| key).take(documents_max).collect();
        let last = (scope.clone(), (*part.last()?).clone());
        let documents = part.iter().filter_map(|(kind, name)| document_in(scope, *kind, name).ok());
        Some(Part { documents: documents.collect(), last, cost: part.len() })
    }

    /// Returns the next outdated entries of a scope, among a bounded number of records.
    fn next_entries(
        &self,
        cause: &Cause,
        held: &Held,
        scope: &Scope,
        documents_max: usize,
    ) -> Result<Option<Part>, StoreError> {
        let done = self.done.as_ref().filter(|(done, _)| done == scope).map(|(_, (_, name))| name.as_str());
        let (mut documents, mut last, mut read) = (vec![], None, 0);
        let cost = |documents: &Vec<Document>, read: usize| documents.len().max(read / SKIPPED_PER_DOCUMENT);
        held.scan_entries(scope, &NameRange::after(done), Order::Ascending, &mut |document, record| {
            if record.is_none_or(|record| self.affects(cause, &record)) {
                documents.push(document.clone());
            }
            (last, read) = (Some(document), read + 1);
            if cost(&documents, read) < documents_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok(last.map(|last| Part {
            cost: cost(&documents, read),
            documents,
            last: (scope.clone(), (Kind::Entry, last.name().to_owned())),
        }))
    }
}

impl Walks {
    /// Reads the walks that were under way when the store was closed.
    pub(in crate::replica) fn read(store: &dyn Store, damage: &mut Damage) -> Result<Self, StoreError> {
        let stored = match store.get(keys::REEXECUTION) {
            Ok(None) => return Ok(Self::default()),
            Ok(Some(bytes)) => decode_record::<Vec<WalkRecord>>(WALKS_VERSION, &bytes),
            Err(error) => Err(error),
        };
        let mut walks = Self::default();
        match stored {
            Ok(records) => {
                for (cause, below, done) in records {
                    let done = done.and_then(|(scope, kind, name)| Some((scope.parse().ok()?, (kind, name))));
                    let walk =
                        Walk { done: done.clone(), done_stored: done, ..Walk::new(below, BTreeSet::new()) };
                    walks.walks.insert(cause, walk);
                }
            }
            Err(StoreError::Damaged { .. }) => {
                damage.note(keys::REEXECUTION, "which documents are to be executed anew");
                walks.walks.insert(Cause::Unknown, Walk::new(u64::MAX, BTreeSet::new()));
                walks.has_new = true;
            }
            Err(error) => return Err(error),
        }
        Ok(walks)
    }

    fn is_empty(&self) -> bool {
        self.walks.is_empty()
    }

    /// The replica has yet to execute so many documents. A scope of entries counts as one.
    pub(in crate::replica) fn outdated(&self, catalog: &Catalog) -> usize {
        if self.walks.values().all(|walk| walk.is_over) {
            return 0;
        }
        let scopes = catalog.scopes().map(|(scope, state)| {
            let concerned = self.walks.iter().filter(|(cause, walk)| walk.concerns(cause, scope, state));
            let walks: Vec<&Walk> = concerned.map(|(_, walk)| walk).collect();
            let is_outdated = |(key, version): (&(Kind, String), u64)| {
                walks.iter().any(|walk| walk.awaits(scope, key, version))
            };
            if walks.is_empty() {
                0
            } else if scope.is_entries() {
                let is_ahead = |walk: &&Walk| walk.done.as_ref().is_none_or(|(done, _)| done <= scope);
                usize::from(walks.iter().any(|walk| !walk.is_over && is_ahead(walk)))
            } else {
                let listed = state.documents.iter().map(|(key, entry)| (key, entry.version));
                listed.filter(|listed| is_outdated(*listed)).count()
            }
        });
        scopes.sum()
    }

    /// A walk has yet to come to a document.
    pub(in crate::replica) fn is_outdated(&self, held: &Held, document: &Document) -> bool {
        if self.is_empty() {
            return false;
        }
        let scope = document.scope();
        let key = (document.kind(), document.name().to_owned());
        let Some(state) = held.catalog.scope(&scope) else { return false };
        if scope.is_entries() {
            let mut walks = self.walks.iter();
            return walks.any(|(cause, walk)| {
                // An unreadable record is rebuilt from the log, which is right for an outdated entry too.
                let is_affected = || {
                    let record = held.entry_record(document);
                    record.map_or(true, |record| record.is_some_and(|record| walk.affects(cause, &record)))
                };
                walk.awaits(&scope, &key, 0) && walk.concerns(cause, &scope, state) && is_affected()
            });
        }
        let Some(version) = state.documents.get(&key).map(|entry| entry.version) else { return false };
        let mut walks = self.walks.iter();
        walks.any(|(cause, walk)| walk.awaits(&scope, &key, version) && walk.concerns(cause, &scope, state))
    }

    /// The replica begins a walk through what these authors wrote, because of what it learnt at `position`.
    pub(in crate::replica) fn begin(&mut self, cause: Cause, position: u64, authors: BTreeSet<Author>) {
        // The replica may have learnt before it was closed what it replays from the tail.
        if let Some(walk) = self.walks.get_mut(&cause).filter(|walk| walk.below >= position) {
            walk.authors = authors;
            return;
        }
        self.walks.insert(cause, Walk::new(position, authors));
        (self.has_new, self.is_learning) = (true, true);
    }

    /// The replica looks up whose writings the walks concern that its store told of.
    pub(in crate::replica) fn resume(&mut self, authority: &Authority) {
        for (cause, walk) in &mut self.walks {
            if let Cause::Key(key) = cause {
                walk.authors = authority.resting_on(key);
            }
        }
    }

    /// The cause of the first walk that is not over.
    fn under_way(&self) -> Option<Cause> {
        self.walks.iter().find(|(_, walk)| !walk.is_over).map(|(cause, _)| cause.clone())
    }

    /// The next outdated documents of a walk, all of one scope, and the last that it has then come to.
    fn next_part(
        &self,
        held: &Held,
        cause: &Cause,
        documents_max: usize,
    ) -> Result<Option<Part>, StoreError> {
        let Some(walk) = self.walks.get(cause) else { return Ok(None) };
        let from = walk.done.as_ref().map_or(Bound::Unbounded, |(scope, _)| Bound::Included(scope));
        let scopes = held.catalog.scopes_from(from);
        for (scope, state) in scopes.filter(|(scope, state)| walk.concerns(cause, scope, state)) {
            let part = if scope.is_entries() {
                walk.next_entries(cause, held, scope, documents_max)?
            } else {
                walk.next_listed(scope, state, documents_max)
            };
            if part.is_some() {
                return Ok(part);
            }
        }
        Ok(None)
    }

    /// A walk has come to a place, or is over.
    fn advance(&mut self, cause: &Cause, done: Option<Place>) {
        if let Some(walk) = self.walks.get_mut(cause) {
            walk.is_over = done.is_none();
            walk.done = done;
        }
        self.has_moved = true;
    }

    /// What the store takes if walks began since the last call.
    pub(super) fn store_new(&mut self) -> Result<Option<Batch>, StoreError> {
        if !std::mem::take(&mut self.has_new) {
            return Ok(None);
        }
        let mut batch = Batch::default();
        batch.put(keys::REEXECUTION.to_vec(), self.encode()?);
        Ok(Some(batch))
    }

    /// What the store takes if walks have come further since the last call.
    pub(super) fn store_moved(&mut self) -> Result<Option<Batch>, StoreError> {
        if !std::mem::take(&mut self.has_moved) {
            return Ok(None);
        }
        self.walks.retain(|_, walk| !walk.is_over);
        self.walks.values_mut().for_each(|walk| walk.done_stored.clone_from(&walk.done));
        let mut batch = Batch::default();
        if self.is_empty() {
            batch.delete(keys::REEXECUTION.to_vec())
        } else {
            batch.put(keys::REEXECUTION.to_vec(), self.encode()?)
        }
        Ok(Some(batch))
    }

    fn encode(&self) -> Result<Vec<u8>, StoreError> {
        let record = |(cause, walk): (&Cause, &Walk)| -> WalkRecord {
            let done = walk.done_stored.clone().map(|(scope, (kind, name))| (scope.to_string(), kind, name));
            (cause.clone(), walk.below, done)
        };
        encode_record(WALKS_VERSION, &self.walks.iter().map(record).collect::<Vec<_>>())
    }
}

impl Documents {
    /// The replica has yet to execute some documents with what it knows of those who wrote them.
    pub(in crate::replica) fn has_outdated(&self) -> bool {
        !self.projection.walks.is_empty() || self.is_trimming()
    }

    /// The replica executes the next outdated documents.
    pub(in crate::replica) fn execute_outdated(&mut self) -> Result<(), StoreError> {
        // The replica first writes what the last step changed. So memory holds no more than one step's
        // documents.
        self.settle_part(Size::default())?;
        // The walk of a trim is cheaper once the events are gone.
        if self.is_trimming() { self.trim() } else { self.walk(DOCUMENTS_PER_STEP) }
    }

    /// Looks at the chains that were marked, and has documents executed again where other events stand now.
    pub(super) fn look_up_named(&mut self) -> Result<(), StoreError> {
        if self.named.due.is_empty() {
            return Ok(());
        }
        // Its events are to be found in the log.
        self.held.close_group();
        while let Some(((scope, chain), is_news)) = self.named.due.pop_first() {
            let branch = self.named.find_branch(&self.held, &scope, chain)?;
            let Some(keys) = self.held.authority.name_branch(&scope, chain, branch).filter(|_| is_news)
            else {
                continue;
            };
            let position = self.held.position_without_event()?;
            keys.into_iter()
                .for_each(|key| self.projection.outdate_written_by(&self.held.authority, key, position));
            self.projection.outdate_scope(&scope, position);
        }
        Ok(())
    }

    /// The replica executes at once some of the documents that became outdated since the last call.
    pub(super) fn begin_walks(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.projection.walks.is_learning) {
            self.walk(DOCUMENTS_AT_ONCE)
        } else {
            Ok(())
        }
    }

    /// The replica executes the outdated ones of some documents, before it decides anything by what they
    /// hold.
    pub(in crate::replica) fn refresh<'d>(
        &mut self,
        documents: impl Iterator<Item = &'d Document>,
    ) -> Result<(), StoreError> {
        if self.projection.walks.is_empty() {
            return Ok(());
        }
        let outdated: BTreeSet<&Document> = documents.filter(|document| self.is_outdated(document)).collect();
        if outdated.is_empty() {
            return Ok(());
        }
        let position = self.held.position_without_event()?;
        self.projection.rebuild_each(outdated.into_iter().map(|document| (document.clone(), position)));
        self.rebuild_documents()
    }

    /// The replica goes on with the walks, one after the other, until it has executed so many documents.
    fn walk(&mut self, documents_max: usize) -> Result<(), StoreError> {
        let mut left = documents_max;
        let mut position = None;
        while left > 0
            && let Some(cause) = self.projection.walks.under_way()
        {
            let part = self.projection.walks.next_part(&self.held, &cause, left.min(REBUILT_TOGETHER))?;
            if let Some(Part { documents, last: (scope, _), cost }) = &part {
                left -= cost;
                self.execute_part(scope, documents, &mut position)?;
            }
            self.projection.walks.advance(&cause, part.map(|part| part.last));
        }
        Ok(())
    }

    /// The replica executes documents of one scope from all their events. It writes only those that change.
    fn execute_part(
        &mut self,
        scope: &Scope,
        documents: &[Document],
        position: &mut Option<u64>,
    ) -> Result<(), StoreError> {
        let mut histories = self.held.histories(scope, &documents.iter().collect())?;
        for document in documents {
            let history = histories.remove(document).unwrap_or_default();
            if scope.is_entries() {
                self.reexecute_entry(document, &history, position)?;
                continue;
            }
            let events = history.iter().map(|row| (&*row.event, row.effect));
            let state = match DocumentState::rebuild_from(self.held.catalog.past(document), events) {
                Ok(state) => state,
                Err(error) => {
                    tracing::error!(%document, %error, "a document cannot be executed; it stays as it was");
                    continue;
                }
            };
            let before = match self.held.load_executed(document) {
                Ok(before) => before,
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            // A crash may have come between a document's record and that of its scope.
            let is_listed = self
                .held
                .catalog
                .entry(document)
                .is_some_and(|entry| *entry == DocumentEntry::of(&state, entry.version));
            if is_listed && before.is_some_and(|before| *before == state) {
                continue;
            }
            let position = match *position {
                Some(position) => position,
                None => *position.insert(self.held.position_without_event()?),
            };
            self.project_rebuilt(document, Arc::new(state), position);
        }
        Ok(())
    }

    /// The replica stores the walks that began, or how far they have come.
    pub(super) fn store_walks(
        &mut self,
        changed: impl FnOnce(&mut Walks) -> Result<Option<Batch>, StoreError>,
    ) -> Result<(), StoreError> {
        changed(&mut self.projection.walks)?.map_or(Ok(()), |batch| self.held.log.store_mut().apply(batch))
    }
}

#[cfg(test)]
mod tests;
