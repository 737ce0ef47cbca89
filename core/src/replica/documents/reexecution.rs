//! Replays documents in the background when events become valid or invalid.
//!
//! A revocation, enrolment or fork changes the effect of events. That may change any document in the scopes where the
//! affected keys wrote, which can be most documents of a hub. The commit that learns of it therefore replays only a
//! few, and leaves the rest to a *replay pass* over the scopes, which advances in small steps between other work: see
//! [`Replica::replay_outdated`](crate::replica::Replica::replay_outdated). Version vectors, digests and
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
use crate::log::LogSize;
use crate::name::{Document, Kind, Scope};
use crate::replica::documents::{DocumentLayer, REBUILDS_PER_SCAN};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::{DocumentEntry, ScopeState, decode_record, encode_record};
use crate::replica::storage::catalog::{ScopeCatalog, document_in};
use crate::replica::storage::damage::Damage;
use crate::replica::storage::entries::{EntryRecord, NameRange};
use crate::store::{ScanOrder, Store, StoreError, WriteBatch, keys};

/// Maximum number of documents replayed in the commit that starts a replay pass. The rest follow in the background.
pub(in crate::replica) const DOCUMENTS_AT_ONCE: usize = 64;
/// Maximum number of documents that one background step replays.
const DOCUMENTS_PER_STEP: usize = 64;
/// Number of unaffected entry records that a pass can skip for the cost of replaying one document.
const SKIPPED_PER_DOCUMENT: usize = 16;

/// Version of the stored encoding of replay passes. It includes the order of scopes, in which progress is recorded.
const REPLAY_PASSES_VERSION: u8 = 1;

/// The change that started a replay pass, which determines the scopes that it affects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::replica) enum ReplayCause {
    /// A key's validity changed. Affects the scopes written by that key or by keys that depend on it.
    Key(Author),
    /// A chain of the named scope forked, or the scope needs a replay for another reason.
    Fork(String),
    /// The stored record of the passes was lost, so every scope is affected.
    Unknown,
}

/// A document's position in the order of a replay pass: scope, kind and name.
type ReplayCursor = (Scope, (Kind, String));

/// The next documents of a replay pass, all of one scope.
struct ReplayBatch {
    documents: Vec<Document>,
    /// The last document that the pass has examined.
    last: ReplayCursor,
    /// The work, counted in documents.
    cost: usize,
}

/// A background pass that replays the documents outdated by one cause, and its progress.
#[derive(Debug)]
struct ReplayPass {
    /// The log position of the cause. Documents with this version or a later one are already up to date.
    below: u64,
    /// The keys whose events are affected.
    authors: BTreeSet<Author>,
    /// The last replayed document, and the last one whose progress has been persisted.
    done: Option<ReplayCursor>,
    done_stored: Option<ReplayCursor>,
    is_over: bool,
}

/// All replay passes in progress, by cause.
#[derive(Debug, Default)]
pub(in crate::replica) struct ReplayPasses {
    passes: BTreeMap<ReplayCause, ReplayPass>,
    /// Whether a pass has started, and whether one has advanced, since the passes were last persisted.
    has_new: bool,
    has_moved: bool,
    /// Whether a pass was started during the current commit.
    has_just_started: bool,
}

/// The stored form of a replay pass: its cause, `below`, and the last replayed document.
type ReplayPassRecord = (ReplayCause, u64, Option<(String, Kind, String)>);

impl ReplayPass {
    fn new(below: u64, authors: BTreeSet<Author>) -> Self {
        Self { below, authors, done: None, done_stored: None, is_over: false }
    }

    fn concerns(&self, cause: &ReplayCause, scope: &Scope, state: &ScopeState) -> bool {
        match cause {
            ReplayCause::Key(_) => state.vector.iter().any(|(chain, _)| self.authors.contains(&chain.author)),
            ReplayCause::Fork(name) => scope.as_str() == name,
            ReplayCause::Unknown => true,
        }
    }

    /// Returns whether the pass has yet to replay a document, assuming that its scope is affected.
    fn awaits(&self, scope: &Scope, document: &Document, version: u64) -> bool {
        let key = (scope, document.kind(), document.name());
        let is_ahead =
            self.done.as_ref().is_none_or(|(done, (kind, name))| (done, *kind, name.as_str()) < key);
        !self.is_over && version < self.below && is_ahead
    }

    /// Returns whether the cause can change an entry. No change of a key's rights changes the state of a log.
    fn affects(&self, cause: &ReplayCause, record: &EntryRecord) -> bool {
        let is_written = || record.state.seen().iter().any(|(chain, _)| self.authors.contains(&chain.author));
        record.version < self.below
            && (!matches!(cause, ReplayCause::Key(_)) || (!record.is_log && is_written()))
    }

    /// Returns the next outdated documents of a scope that the catalog lists.
    fn next_listed(&self, scope: &Scope, state: &ScopeState, documents_max: usize) -> Option<ReplayBatch> {
        let done = self.done.as_ref().filter(|(done, _)| done == scope);
        let done = done.and_then(|(_, (kind, name))| document_in(scope, *kind, name).ok());
        let rest = state.documents.iter_from(done.as_ref().map_or(Bound::Unbounded, Bound::Excluded));
        let waiting = rest.filter(|(document, entry)| self.awaits(scope, document, entry.version));
        let documents: Vec<Document> =
            waiting.map(|(document, _)| document.clone()).take(documents_max).collect();
        let last = documents.last().map(|last| (scope.clone(), (last.kind(), last.name().to_owned())))?;
        Some(ReplayBatch { cost: documents.len(), documents, last })
    }

    /// Returns the next outdated entries of a scope, among a bounded number of records.
    fn next_entries(
        &self,
        cause: &ReplayCause,
        storage: &ReplicaStorage,
        scope: &Scope,
        documents_max: usize,
    ) -> Result<Option<ReplayBatch>, StoreError> {
        let done = self.done.as_ref().filter(|(done, _)| done == scope).map(|(_, (_, name))| name.as_str());
        let (mut documents, mut last, mut read) = (vec![], None, 0);
        let cost = |documents: &Vec<Document>, read: usize| documents.len().max(read / SKIPPED_PER_DOCUMENT);
        storage.scan_entries(
            scope,
            &NameRange::after(done),
            ScanOrder::Ascending,
            &mut |document, record| {
                if record.is_none_or(|record| self.affects(cause, &record)) {
                    documents.push(document.clone());
                }
                (last, read) = (Some(document), read + 1);
                if cost(&documents, read) < documents_max {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;
        Ok(last.map(|last| ReplayBatch {
            cost: cost(&documents, read),
            documents,
            last: (scope.clone(), (Kind::Entry, last.name().to_owned())),
        }))
    }
}

impl ReplayPasses {
    /// Loads the replay passes that were in progress when the store was closed.
    pub(in crate::replica) fn read(store: &dyn Store, damage: &mut Damage) -> Result<Self, StoreError> {
        let stored = match store.get(keys::REEXECUTION) {
            Ok(None) => return Ok(Self::default()),
            Ok(Some(bytes)) => decode_record::<Vec<ReplayPassRecord>>(REPLAY_PASSES_VERSION, &bytes),
            Err(error) => Err(error),
        };
        let mut walks = Self::default();
        match stored {
            Ok(records) => {
                for (cause, below, done) in records {
                    let done = done.and_then(|(scope, kind, name)| Some((scope.parse().ok()?, (kind, name))));
                    let walk = ReplayPass {
                        done: done.clone(),
                        done_stored: done,
                        ..ReplayPass::new(below, BTreeSet::new())
                    };
                    walks.passes.insert(cause, walk);
                }
            }
            Err(StoreError::Damaged { .. }) => {
                damage.note(keys::REEXECUTION, "the record of pending document replays");
                walks.passes.insert(ReplayCause::Unknown, ReplayPass::new(u64::MAX, BTreeSet::new()));
                walks.has_new = true;
            }
            Err(error) => return Err(error),
        }
        Ok(walks)
    }

    fn is_empty(&self) -> bool {
        self.passes.is_empty()
    }

    /// Returns the number of documents that await replay. A scope of entries counts as one.
    pub(in crate::replica) fn outdated(&self, catalog: &ScopeCatalog) -> usize {
        if self.passes.values().all(|walk| walk.is_over) {
            return 0;
        }
        let scopes = catalog.scopes().map(|(scope, state)| {
            let concerned = self.passes.iter().filter(|(cause, walk)| walk.concerns(cause, scope, state));
            let walks: Vec<&ReplayPass> = concerned.map(|(_, walk)| walk).collect();
            let is_outdated =
                |(key, version): (&Document, u64)| walks.iter().any(|walk| walk.awaits(scope, key, version));
            if walks.is_empty() {
                0
            } else if scope.is_entries() {
                let is_ahead = |walk: &&ReplayPass| walk.done.as_ref().is_none_or(|(done, _)| done <= scope);
                usize::from(walks.iter().any(|walk| !walk.is_over && is_ahead(walk)))
            } else {
                let listed = state.documents.iter().map(|(key, entry)| (key, entry.version));
                listed.filter(|listed| is_outdated(*listed)).count()
            }
        });
        scopes.sum()
    }

    /// Returns whether a replay pass has yet to reach a document that it affects.
    pub(in crate::replica) fn is_outdated(&self, storage: &ReplicaStorage, document: &Document) -> bool {
        if self.is_empty() {
            return false;
        }
        let scope = document.scope();
        let Some(state) = storage.catalog.scope(&scope) else { return false };
        if scope.is_entries() {
            let mut walks = self.passes.iter();
            return walks.any(|(cause, walk)| {
                // An unreadable record is rebuilt from the log, which is right for an outdated entry too.
                let is_affected = || {
                    let record = storage.entry_record(document);
                    record.map_or(true, |record| record.is_some_and(|record| walk.affects(cause, &record)))
                };
                walk.awaits(&scope, document, 0) && walk.concerns(cause, &scope, state) && is_affected()
            });
        }
        let Some(version) = state.documents.get(document).map(|entry| entry.version) else { return false };
        let mut walks = self.passes.iter();
        walks.any(|(cause, walk)| {
            walk.awaits(&scope, document, version) && walk.concerns(cause, &scope, state)
        })
    }

    /// Starts a replay pass over the documents of `authors`, for a cause that was learnt at `position`.
    pub(in crate::replica) fn begin(&mut self, cause: ReplayCause, position: u64, authors: BTreeSet<Author>) {
        // After a restart, replaying the shared log can repeat a cause whose pass was already persisted.
        if let Some(walk) = self.passes.get_mut(&cause).filter(|walk| walk.below >= position) {
            walk.authors = authors;
            return;
        }
        self.passes.insert(cause, ReplayPass::new(position, authors));
        (self.has_new, self.has_just_started) = (true, true);
    }

    /// Recomputes the affected authors of the passes that were loaded from the store.
    pub(in crate::replica) fn resume(&mut self, authority: &Authority) {
        for (cause, walk) in &mut self.passes {
            if let ReplayCause::Key(key) = cause {
                walk.authors = authority.resting_on(key);
            }
        }
    }

    /// Returns the cause of the first unfinished pass.
    fn first_unfinished(&self) -> Option<ReplayCause> {
        self.passes.iter().find(|(_, walk)| !walk.is_over).map(|(cause, _)| cause.clone())
    }

    /// Returns the next batch of outdated documents of a pass, all of one scope, or `None` if the pass is finished.
    fn next_batch(
        &self,
        storage: &ReplicaStorage,
        cause: &ReplayCause,
        documents_max: usize,
    ) -> Result<Option<ReplayBatch>, StoreError> {
        let Some(walk) = self.passes.get(cause) else { return Ok(None) };
        let from = walk.done.as_ref().map_or(Bound::Unbounded, |(scope, _)| Bound::Included(scope));
        let scopes = storage.catalog.scopes_from(from);
        for (scope, state) in scopes.filter(|(scope, state)| walk.concerns(cause, scope, state)) {
            let part = if scope.is_entries() {
                walk.next_entries(cause, storage, scope, documents_max)?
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
    fn advance(&mut self, cause: &ReplayCause, done: Option<ReplayCursor>) {
        if let Some(walk) = self.passes.get_mut(cause) {
            walk.is_over = done.is_none();
            walk.done = done;
        }
        self.has_moved = true;
    }

    /// Returns the batch that persists the passes, if any has started since the last call.
    pub(super) fn persist_started(&mut self) -> Result<Option<WriteBatch>, StoreError> {
        if !std::mem::take(&mut self.has_new) {
            return Ok(None);
        }
        let mut batch = WriteBatch::default();
        batch.put(keys::REEXECUTION.to_vec(), self.encode()?);
        Ok(Some(batch))
    }

    /// Returns the batch that persists the passes' progress, if any has advanced since the last call.
    pub(super) fn persist_progress(&mut self) -> Result<Option<WriteBatch>, StoreError> {
        if !std::mem::take(&mut self.has_moved) {
            return Ok(None);
        }
        self.passes.retain(|_, walk| !walk.is_over);
        self.passes.values_mut().for_each(|walk| walk.done_stored.clone_from(&walk.done));
        let mut batch = WriteBatch::default();
        if self.is_empty() {
            batch.delete(keys::REEXECUTION.to_vec())
        } else {
            batch.put(keys::REEXECUTION.to_vec(), self.encode()?)
        }
        Ok(Some(batch))
    }

    fn encode(&self) -> Result<Vec<u8>, StoreError> {
        let record = |(cause, walk): (&ReplayCause, &ReplayPass)| -> ReplayPassRecord {
            let done = walk.done_stored.clone().map(|(scope, (kind, name))| (scope.to_string(), kind, name));
            (cause.clone(), walk.below, done)
        };
        encode_record(REPLAY_PASSES_VERSION, &self.passes.iter().map(record).collect::<Vec<_>>())
    }
}

impl DocumentLayer {
    /// Returns whether a replay pass or a trim has work left.
    pub(in crate::replica) fn has_outdated(&self) -> bool {
        !self.projection.passes.is_empty() || self.is_trimming()
    }

    /// Runs one background step: replays the next outdated documents, or advances a trim.
    pub(in crate::replica) fn replay_outdated(&mut self) -> Result<(), StoreError> {
        // First write out what the last step changed, so that memory holds at most one step's documents.
        self.flush_oldest(LogSize::default())?;
        // A trim's replay pass is cheaper once the events have been dropped.
        if self.is_trimming() { self.trim() } else { self.advance_replay_passes(DOCUMENTS_PER_STEP) }
    }

    /// Checks the scheduled forked chains for pinned branches, and starts replay passes where the valid events changed.
    pub(super) fn check_pinned_branches(&mut self) -> Result<(), StoreError> {
        if self.pinned.due.is_empty() {
            return Ok(());
        }
        // Sign the open group, so that the search finds its events in the log.
        self.storage.close_group();
        while let Some(((scope, chain), needs_replay)) = self.pinned.due.pop_first() {
            let branch = self.pinned.find_branch(&self.storage, &scope, chain)?;
            let Some(keys) =
                self.storage.authority.pin_branch(&scope, chain, branch).filter(|_| needs_replay)
            else {
                continue;
            };
            let position = self.storage.position_without_event()?;
            keys.into_iter()
                .for_each(|key| self.projection.outdate_written_by(&self.storage.authority, key, position));
            self.projection.outdate_scope(&scope, position);
        }
        Ok(())
    }

    /// Replays the first few outdated documents at once, if a pass was started since the last call.
    pub(super) fn start_replay_passes(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.projection.passes.has_just_started) {
            self.advance_replay_passes(DOCUMENTS_AT_ONCE)
        } else {
            Ok(())
        }
    }

    /// Rebuilds those of `documents` that are outdated, before a merge or write relies on their state.
    pub(in crate::replica) fn refresh<'d>(
        &mut self,
        documents: impl Iterator<Item = &'d Document>,
    ) -> Result<(), StoreError> {
        if self.projection.passes.is_empty() {
            return Ok(());
        }
        let outdated: BTreeSet<&Document> = documents.filter(|document| self.is_outdated(document)).collect();
        if outdated.is_empty() {
            return Ok(());
        }
        let position = self.storage.position_without_event()?;
        self.projection.rebuild_each(outdated.into_iter().map(|document| (document.clone(), position)));
        self.rebuild_documents()
    }

    /// Advances the replay passes, one after another, by up to `documents_max` documents.
    fn advance_replay_passes(&mut self, documents_max: usize) -> Result<(), StoreError> {
        let mut left = documents_max;
        let mut position = None;
        while left > 0
            && let Some(cause) = self.projection.passes.first_unfinished()
        {
            let part =
                self.projection.passes.next_batch(&self.storage, &cause, left.min(REBUILDS_PER_SCAN))?;
            if let Some(ReplayBatch { documents, last: (scope, _), cost }) = &part {
                left -= cost;
                self.replay_batch(scope, documents, &mut position)?;
            }
            self.projection.passes.advance(&cause, part.map(|part| part.last));
        }
        Ok(())
    }

    /// Replays documents of one scope from their full history, and records only those that changed.
    fn replay_batch(
        &mut self,
        scope: &Scope,
        documents: &[Document],
        position: &mut Option<u64>,
    ) -> Result<(), StoreError> {
        let mut histories = self.storage.histories(scope, &documents.iter().collect())?;
        for document in documents {
            let history = histories.remove(document).unwrap_or_default();
            if scope.is_entries() {
                self.replay_outdated_entry(document, &history, position)?;
                continue;
            }
            let events = history.iter().map(|row| (&*row.event, row.effect));
            let state = match DocumentState::rebuild_from(
                self.storage.catalog.history_completeness(document),
                events,
            ) {
                Ok(state) => state,
                Err(error) => {
                    tracing::error!(%document, %error, "cannot rebuild a document; keeping its previous state");
                    continue;
                }
            };
            let before = match self.storage.load_applied(document) {
                Ok(before) => before,
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            // A crash may have happened between writing a document's record and its scope's.
            let is_listed = self
                .storage
                .catalog
                .entry(document)
                .is_some_and(|entry| *entry == DocumentEntry::of(&state, entry.version));
            if is_listed && before.is_some_and(|before| *before == state) {
                continue;
            }
            let position = match *position {
                Some(position) => position,
                None => *position.insert(self.storage.position_without_event()?),
            };
            self.project_rebuilt(document, Arc::new(state), position);
        }
        Ok(())
    }

    /// Applies the batch, if any, with which `changed` persists new passes or their progress.
    pub(super) fn persist_replay_passes(
        &mut self,
        changed: impl FnOnce(&mut ReplayPasses) -> Result<Option<WriteBatch>, StoreError>,
    ) -> Result<(), StoreError> {
        changed(&mut self.projection.passes)?
            .map_or(Ok(()), |batch| self.storage.log.store_mut().apply(batch))
    }
}

#[cfg(test)]
mod tests;
