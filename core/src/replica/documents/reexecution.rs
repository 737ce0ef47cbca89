//! Replays documents in the background when events become valid or invalid.
//!
//! A revocation, enrolment or fork changes the effect of events. That may change any document in the scopes where the
//! affected keys wrote, which can be most documents of a hub. The commit that learns of it therefore replays only a
//! few, and leaves the rest to a *replay pass* over the scopes, which advances in small steps between other work: see
//! [`Replica::execute_outdated`](crate::replica::Replica::execute_outdated). Version vectors, digests and
//! acknowledgements describe stored events, and do not wait for it.
//!
//! A document that a pass has not reached is *outdated*. Reading it alone replays it on demand. A merge or a write
//! replays it first, so that no decision rests on its old state. Lists and label selectors show the old state until the
//! pass reaches it.
//!
//! The passes in progress are stored under the key `e`. A pass is persisted before the event that started it leaves the
//! shared log, and its progress only after the documents that it has replayed. A crash in between repeats some replays,
//! which is harmless.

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

/// Maximum number of documents replayed in the commit that starts a replay pass. The rest follow in the background.
pub(in crate::replica) const DOCUMENTS_AT_ONCE: usize = 64;
/// Maximum number of documents that one background step replays.
const DOCUMENTS_PER_STEP: usize = 64;
/// Number of unaffected entry records that a pass can skip for the cost of replaying one document.
const SKIPPED_PER_DOCUMENT: usize = 16;

/// Version of the stored encoding of replay passes. It includes the order of scopes, in which progress is recorded.
const WALKS_VERSION: u8 = 1;

/// The change that started a replay pass, which determines the scopes that it affects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::replica) enum Cause {
    /// A key's validity changed. Affects the scopes written by that key or by keys that depend on it.
    Key(Author),
    /// A chain of the named scope forked, or the scope needs a replay for another reason.
    Fork(String),
    /// The stored record of the passes was lost, so every scope is affected.
    Unknown,
}

/// A document's position in the order of a replay pass: scope, kind and name.
type Place = (Scope, (Kind, String));

/// The next documents of a replay pass, all of one scope.
struct Part {
    documents: Vec<Document>,
    /// The last document that the pass has examined.
    last: Place,
    /// The work, counted in documents.
    cost: usize,
}

/// A background pass that replays the documents outdated by one cause, and its progress.
#[derive(Debug)]
struct Walk {
    /// The log position of the cause. Documents with this version or a later one are already up to date.
    below: u64,
    /// The keys whose events are affected.
    authors: BTreeSet<Author>,
    /// The last replayed document, and the last one whose progress has been persisted.
    done: Option<Place>,
    done_stored: Option<Place>,
    is_over: bool,
}

/// All replay passes in progress, by cause.
#[derive(Debug, Default)]
pub(in crate::replica) struct Walks {
    walks: BTreeMap<Cause, Walk>,
    /// Whether a pass has started, and whether one has advanced, since the passes were last persisted.
    has_new: bool,
    has_moved: bool,
    /// Whether a pass was started during the current commit.
    is_learning: bool,
}

/// The stored form of a replay pass: its cause, `below`, and the last replayed document.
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

    /// Returns whether the pass has yet to replay a document, assuming that its scope is affected.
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
    /// Loads the replay passes that were in progress when the store was closed.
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
                damage.note(keys::REEXECUTION, "the record of pending document replays");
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

    /// Returns the number of documents that await replay. A scope of entries counts as one.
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

    /// Returns whether a replay pass has yet to reach a document that it affects.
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

    /// Starts a replay pass over the documents of `authors`, for a cause that was learnt at `position`.
    pub(in crate::replica) fn begin(&mut self, cause: Cause, position: u64, authors: BTreeSet<Author>) {
        // After a restart, replaying the shared log can repeat a cause whose pass was already persisted.
        if let Some(walk) = self.walks.get_mut(&cause).filter(|walk| walk.below >= position) {
            walk.authors = authors;
            return;
        }
        self.walks.insert(cause, Walk::new(position, authors));
        (self.has_new, self.is_learning) = (true, true);
    }

    /// Recomputes the affected authors of the passes that were loaded from the store.
    pub(in crate::replica) fn resume(&mut self, authority: &Authority) {
        for (cause, walk) in &mut self.walks {
            if let Cause::Key(key) = cause {
                walk.authors = authority.resting_on(key);
            }
        }
    }

    /// Returns the cause of the first unfinished pass.
    fn under_way(&self) -> Option<Cause> {
        self.walks.iter().find(|(_, walk)| !walk.is_over).map(|(cause, _)| cause.clone())
    }

    /// Returns the next batch of outdated documents of a pass, all of one scope, or `None` if the pass is finished.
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

    /// Moves a pass's cursor to `done`, or marks the pass as finished for `None`.
    fn advance(&mut self, cause: &Cause, done: Option<Place>) {
        if let Some(walk) = self.walks.get_mut(cause) {
            walk.is_over = done.is_none();
            walk.done = done;
        }
        self.has_moved = true;
    }

    /// Returns the batch that persists the passes, if any has started since the last call.
    pub(super) fn store_new(&mut self) -> Result<Option<Batch>, StoreError> {
        if !std::mem::take(&mut self.has_new) {
            return Ok(None);
        }
        let mut batch = Batch::default();
        batch.put(keys::REEXECUTION.to_vec(), self.encode()?);
        Ok(Some(batch))
    }

    /// Returns the batch that persists the passes' progress, if any has advanced since the last call.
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
    /// Returns whether a replay pass or a trim has work left.
    pub(in crate::replica) fn has_outdated(&self) -> bool {
        !self.projection.walks.is_empty() || self.is_trimming()
    }

    /// Runs one background step: replays the next outdated documents, or advances a trim.
    pub(in crate::replica) fn execute_outdated(&mut self) -> Result<(), StoreError> {
        // First write out what the last step changed, so that memory holds at most one step's documents.
        self.settle_part(Size::default())?;
        // A trim's replay pass is cheaper once the events have been dropped.
        if self.is_trimming() { self.trim() } else { self.walk(DOCUMENTS_PER_STEP) }
    }

    /// Checks the scheduled forked chains for pinned branches, and starts replay passes where the valid events changed.
    pub(super) fn look_up_named(&mut self) -> Result<(), StoreError> {
        if self.named.due.is_empty() {
            return Ok(());
        }
        // Sign the open group, so that the search finds its events in the log.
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

    /// Replays the first few outdated documents at once, if a pass was started since the last call.
    pub(super) fn begin_walks(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.projection.walks.is_learning) {
            self.walk(DOCUMENTS_AT_ONCE)
        } else {
            Ok(())
        }
    }

    /// Rebuilds those of `documents` that are outdated, before a merge or write relies on their state.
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

    /// Advances the replay passes, one after another, by up to `documents_max` documents.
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

    /// Replays documents of one scope from their full history, and records only those that changed.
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
                    tracing::error!(%document, %error, "cannot rebuild a document; keeping its previous state");
                    continue;
                }
            };
            let before = match self.held.load_executed(document) {
                Ok(before) => before,
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            // A crash may have happened between writing a document's record and its scope's.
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

    /// Applies the batch, if any, with which `changed` persists new passes or their progress.
    pub(super) fn store_walks(
        &mut self,
        changed: impl FnOnce(&mut Walks) -> Result<Option<Batch>, StoreError>,
    ) -> Result<(), StoreError> {
        changed(&mut self.projection.walks)?.map_or(Ok(()), |batch| self.held.log.store_mut().apply(batch))
    }
}

#[cfg(test)]
mod tests;
