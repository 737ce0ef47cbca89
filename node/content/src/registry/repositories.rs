//! The repositories to which clients push, replicated between hubs as a CRDT.
//!
//! Each key is a last-writer-wins register. A write's timestamp exceeds every one that its hub has seen for the key,
//! regardless of clock skew, so wall clocks only decide between concurrent writes. A deletion is a permanent tombstone.
//! Hubs therefore converge in any order of delivery.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

use driftless_core::name::is_label;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::journal::RepositoryJournal;
use super::{AnyDigest, Repository, RepositoryKey, RepositoryLink};
use crate::BlobId;
use crate::blobs::{BlobError, BlobStore};
use crate::oci::{MANIFESTS, is_repository, is_tag};

/// Maximum number of entries, across all repositories, that a hub accepts from clients, divided equally among
/// namespaces. Each entry takes about 700 bytes of memory.
const ENTRIES_MAX: usize = 1_000_000;
/// Number of a manifest's references that count as one entry, because they take as much memory.
const CHILDREN_PER_ENTRY: usize = 20;
/// Number of obsolete journal entries below which compaction is not worthwhile.
const OUTDATED_ENTRIES_MIN: usize = 1_000;

/// The name of a repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryName {
    /// The namespace.
    pub namespace: String,
    /// Repository path within the namespace.
    pub path: String,
}

/// A write to one repository key, as stored in the journal and replicated between hubs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryChange {
    #[serde(flatten)]
    name: RepositoryName,
    key: RepositoryKey,
    /// `None` deletes the key.
    link: Option<RepositoryLink>,
    /// Time of the write, in milliseconds since 1970.
    time: u64,
    hub: String,
}

/// All repositories of a hub.
#[derive(Debug)]
pub struct Repositories {
    blobs: Arc<BlobStore>,
    /// Also serialises writers, which hold this lock from reading the state until they have updated it.
    journal: Mutex<RepositoryJournal>,
    state: RwLock<RepositoriesState>,
    /// Sequence number of the latest change.
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct RepositoriesState {
    /// For each repository key, the sequence number of its winning change.
    repositories: BTreeMap<RepositoryName, BTreeMap<RepositoryKey, u64>>,
    /// The winning changes, by sequence number. Numbering restarts with each process.
    changes: BTreeMap<u64, Arc<RepositoryChange>>,
    last: u64,
    /// Number of entries that `changes` counts against each namespace's limit.
    entries: BTreeMap<String, usize>,
    /// Number of entries in the journal, including obsolete ones.
    journal_entries: usize,
}

/// Read-only view of one repository to which clients have pushed.
struct PushedRepository(Arc<Repositories>, RepositoryName);

impl Repositories {
    /// Replays the journal in the blob directory, and registers the referenced blobs with the store so that they are
    /// retained.
    pub(crate) fn open(blobs: Arc<BlobStore>) -> io::Result<Self> {
        let mut journal = RepositoryJournal::new(blobs.dir());
        let mut state = RepositoriesState::default();
        let found = journal.read(|change: RepositoryChange| {
            let is_valid = change.is_valid();
            state.journal_entries += change.entries();
            if is_valid && state.supersedes_current(&change) {
                state.apply(change, &blobs);
            }
            is_valid
        })?;
        if found.damaged > 0 {
            tracing::warn!(
                lines = found.damaged,
                "the journal of repositories has damaged lines; the hub drops them"
            );
        }
        if found.damaged > 0 || state.is_journal_outdated() {
            compact(&mut journal, state.snapshot());
        }
        let last = watch::Sender::new(state.last);
        Ok(Self { blobs, journal: Mutex::new(journal), state: RwLock::new(state), last })
    }

    /// Returns a repository, if a client has ever written to it.
    pub fn find(self: &Arc<Self>, name: &RepositoryName) -> Option<Arc<dyn Repository>> {
        let is_known = self.state().repositories.contains_key(name);
        is_known.then(|| Arc::new(PushedRepository(Arc::clone(self), name.clone())) as Arc<dyn Repository>)
    }

    /// Looks up a key in a repository. A tag resolves only while its manifest exists.
    pub fn link(&self, name: &RepositoryName, key: &RepositoryKey) -> Option<RepositoryLink> {
        self.state().link(name, key).cloned()
    }

    /// Returns the link of a key in any repository of a namespace.
    pub fn link_in(&self, namespace: &str, key: &RepositoryKey) -> Option<RepositoryLink> {
        let state = self.state();
        let all = state
            .repositories
            .range(RepositoryName { namespace: namespace.to_owned(), path: String::new() }..);
        all.take_while(|(name, _)| name.namespace == namespace)
            .find_map(|(name, _)| state.link(name, key))
            .cloned()
    }

    /// Returns the tags of a repository whose current value was pushed to `hub`.
    pub fn tags_taken_by(&self, name: &RepositoryName, hub: &str) -> Vec<(String, RepositoryLink)> {
        let state = self.state();
        let own = state
            .links(name)
            .filter(|(key, _)| state.change(name, key).is_some_and(|change| change.hub == hub));
        own.map_while(|(key, link)| {
            if let RepositoryKey::Tag(tag) = key { Some((tag.clone(), link.clone())) } else { None }
        })
        .collect()
    }

    /// Sets keys of a repository, or deletes those whose link is `None`. Deleting a manifest also deletes its tags. The
    /// write is durable on return.
    pub fn write(
        &self,
        name: &RepositoryName,
        mut links: Vec<(RepositoryKey, Option<RepositoryLink>)>,
        (hub, now_ms): (&str, u64),
    ) -> Result<(), BlobError> {
        let mut journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        let share = ENTRIES_MAX / self.blobs.tenant_count(&name.namespace);
        let grows = |(key, link): &(RepositoryKey, Option<RepositoryLink>)| {
            state.change(name, key).map_or(0, RepositoryChange::entries) < entries_of(link.as_ref())
        };
        if state.entries.get(&name.namespace).is_some_and(|used| *used >= share) && links.iter().any(grows) {
            return Err(BlobError::NoRoom(format!(
                "namespace {} has used its share of {share} tags, manifests and blobs at this hub",
                name.namespace
            )));
        }
        if let [(RepositoryKey::Manifest(gone), None)] = &links[..] {
            let tags = state
                .links(name)
                .filter(|(key, link)| matches!(key, RepositoryKey::Tag(_)) && link.digest == *gone);
            let tags: Vec<_> = tags.map(|(key, _)| (key.clone(), None)).collect();
            links.extend(tags);
        }
        let change = |(key, link)| {
            let after = state.change(name, &key).map_or(0, |last| last.time.saturating_add(1));
            RepositoryChange { name: name.clone(), key, link, time: now_ms.max(after), hub: hub.to_owned() }
        };
        let changes: Vec<RepositoryChange> = links.into_iter().map(change).collect();
        drop(state);
        if !changes.iter().all(RepositoryChange::is_valid) {
            return Err(BlobError::Wrong("invalid name or media type".to_owned()));
        }
        Ok(self.commit(&mut journal, changes)?)
    }

    /// Merges changes replicated from another hub. They are durable on return.
    pub(super) fn merge(&self, mut changes: Vec<RepositoryChange>) -> io::Result<()> {
        if !changes.iter().all(RepositoryChange::is_valid) {
            return Err(crate::transfer::violation("change of a repository"));
        }
        let mut journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        changes.retain(|change| state.supersedes_current(change));
        drop(state);
        if changes.is_empty() { Ok(()) } else { self.commit(&mut journal, changes) }
    }

    /// Returns up to `count_max` changes after sequence number `after` that have not been superseded, and the sequence
    /// number of the last one.
    pub(super) fn since(&self, after: u64, count_max: usize) -> (Vec<Arc<RepositoryChange>>, u64) {
        let state = self.state();
        let next: Vec<_> = state.changes.range(after.saturating_add(1)..).take(count_max).collect();
        let last = next.last().map_or(after, |(number, _)| **number);
        (next.into_iter().map(|(_, change)| Arc::clone(change)).collect(), last)
    }

    /// Returns a watch channel with the sequence number of the latest change.
    pub fn last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    fn commit(&self, journal: &mut RepositoryJournal, changes: Vec<RepositoryChange>) -> io::Result<()> {
        journal.append(&changes)?;
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        for change in changes {
            state.journal_entries += change.entries();
            if !state.supersedes_current(&change) {
                continue;
            }
            if let (RepositoryKey::Blob(_), None) = (&change.key, &change.link) {
                let deleted = state.link(&change.name, &change.key);
                let deleted = deleted.and_then(|link| BlobId::new(&change.name.namespace, link.stored));
                deleted.iter().for_each(|id| self.blobs.discard(id));
            }
            state.apply(change, &self.blobs);
        }
        self.last.send_replace(state.last);
        // Otherwise a client that pushes one tag again and again would fill the disk of all namespaces.
        if state.is_journal_outdated() {
            let current = state.snapshot();
            drop(state);
            compact(journal, current);
        }
        Ok(())
    }

    fn state(&self) -> RwLockReadGuard<'_, RepositoriesState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Rewrites the journal with the current changes. A full disk must neither stop the node nor fail a durable write.
fn compact(journal: &mut RepositoryJournal, current: Vec<Arc<RepositoryChange>>) {
    if let Err(error) = journal.rewrite(current.into_iter()) {
        tracing::warn!(%error, "the journal of repositories could not be compacted");
        journal.note_torn();
    }
}

fn entries_of(link: Option<&RepositoryLink>) -> usize {
    1 + link.map_or(0, |link| link.children.len() / CHILDREN_PER_ENTRY)
}

impl RepositoriesState {
    fn is_journal_outdated(&self) -> bool {
        self.journal_entries > 2 * self.entries.values().sum::<usize>() + OUTDATED_ENTRIES_MIN
    }

    /// Returns the current changes for a compaction, and starts the count towards the next one.
    fn snapshot(&mut self) -> Vec<Arc<RepositoryChange>> {
        self.journal_entries = self.entries.values().sum();
        self.changes.values().cloned().collect()
    }

    fn change(&self, name: &RepositoryName, key: &RepositoryKey) -> Option<&RepositoryChange> {
        self.changes.get(self.repositories.get(name)?.get(key)?).map(Arc::as_ref)
    }

    fn link(&self, name: &RepositoryName, key: &RepositoryKey) -> Option<&RepositoryLink> {
        let link = self.change(name, key)?.link.as_ref()?;
        let is_tag = matches!(key, RepositoryKey::Tag(_));
        (!is_tag || self.link(name, &RepositoryKey::Manifest(link.digest.clone())).is_some()).then_some(link)
    }

    fn links<'a>(
        &'a self,
        name: &'a RepositoryName,
    ) -> impl Iterator<Item = (&'a RepositoryKey, &'a RepositoryLink)> {
        let keys = self.repositories.get(name).into_iter().flat_map(BTreeMap::keys);
        keys.filter_map(|key| Some((key, self.link(name, key)?)))
    }

    fn supersedes_current(&self, change: &RepositoryChange) -> bool {
        self.change(&change.name, &change.key).is_none_or(|last| last.rank() < change.rank())
    }

    fn apply(&mut self, change: RepositoryChange, blobs: &BlobStore) {
        change.referenced_blobs().for_each(|id| blobs.add_registry_ref(id));
        self.last += 1;
        let before =
            self.repositories.entry(change.name.clone()).or_default().insert(change.key.clone(), self.last);
        let entries = self.entries.entry(change.name.namespace.clone()).or_default();
        *entries += change.entries();
        self.changes.insert(self.last, Arc::new(change));
        if let Some(before) = before.and_then(|number| self.changes.remove(&number)) {
            *entries -= before.entries();
            before.referenced_blobs().for_each(|id| blobs.remove_registry_ref(id));
        }
    }
}

impl RepositoryChange {
    fn entries(&self) -> usize {
        entries_of(self.link.as_ref())
    }

    /// Returns the last-writer-wins ordering key. The link breaks ties between a hub and a copy of it with the same
    /// name.
    fn rank(&self) -> (u64, &str, Option<(&AnyDigest, &Option<String>)>) {
        (self.time, &self.hub, self.link.as_ref().map(|link| (&link.digest, &link.media_type)))
    }

    /// Lists the blobs to retain for this change: for a manifest, itself and the blobs that it references.
    fn referenced_blobs(&self) -> impl Iterator<Item = BlobId> {
        let manifest = self.link.iter().filter(|_| matches!(self.key, RepositoryKey::Manifest(_)));
        let digests = manifest.flat_map(|link| link.children.iter().chain([&link.stored]));
        digests.filter_map(|digest| BlobId::new(&self.name.namespace, *digest))
    }

    fn is_valid(&self) -> bool {
        let is_manifest = |link: &RepositoryLink| {
            link.media_type.as_deref().is_some_and(|given| MANIFESTS.contains(&given))
        };
        let is_stored =
            |link: &RepositoryLink| link.digest.sha256().is_none_or(|digest| digest == link.stored);
        let fits = match (&self.key, &self.link) {
            (RepositoryKey::Tag(tag), link) => is_tag(tag) && link.as_ref().is_none_or(is_manifest),
            (RepositoryKey::Manifest(digest), Some(link)) => link.digest == *digest && is_manifest(link),
            (RepositoryKey::Blob(digest), Some(link)) => link.digest == *digest,
            (RepositoryKey::Manifest(_) | RepositoryKey::Blob(_), None) => true,
        };
        fits && self.link.as_ref().is_none_or(is_stored)
            && is_label(&self.name.namespace)
            && is_repository(&self.name.path)
    }
}

impl Repository for PushedRepository {
    fn link(&self, key: &RepositoryKey) -> Option<RepositoryLink> {
        self.0.link(&self.1, key)
    }

    fn tags(&self) -> Vec<String> {
        let tag = |(key, _): (&RepositoryKey, _)| {
            if let RepositoryKey::Tag(tag) = key { Some(tag.clone()) } else { None }
        };
        self.0.state().links(&self.1).map_while(tag).collect()
    }

    fn referrers(&self, subject: &AnyDigest) -> Vec<RepositoryLink> {
        let refers = |(_, link): &(&RepositoryKey, &RepositoryLink)| link.subject.as_ref() == Some(subject);
        self.0.state().links(&self.1).filter(refers).map(|(_, link)| link.clone()).collect()
    }
}
