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

use super::journal::Journal;
use super::{AnyDigest, Key, Link, Repository};
use crate::BlobId;
use crate::blobs::{BlobError, Blobs};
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
pub struct Name {
    /// The namespace.
    pub namespace: String,
    /// Repository path within the namespace.
    pub path: String,
}

/// A write to one repository key, as stored in the journal and replicated between hubs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    #[serde(flatten)]
    name: Name,
    key: Key,
    /// `None` deletes the key.
    link: Option<Link>,
    /// Time of the write, in milliseconds since 1970.
    time: u64,
    hub: String,
}

/// All repositories of a hub.
#[derive(Debug)]
pub struct Repositories {
    blobs: Arc<Blobs>,
    /// Also serialises writers, which hold this lock from reading the state until they have updated it.
    journal: Mutex<Journal>,
    state: RwLock<State>,
    /// Sequence number of the latest change.
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// For each repository key, the sequence number of its winning change.
    repositories: BTreeMap<Name, BTreeMap<Key, u64>>,
    /// The winning changes, by sequence number. Numbering restarts with each process.
    changes: BTreeMap<u64, Arc<Change>>,
    last: u64,
    /// Number of entries that `changes` counts against each namespace's limit.
    entries: BTreeMap<String, usize>,
    /// Number of entries in the journal, including obsolete ones.
    journal_entries: usize,
}

/// Read-only view of one repository to which clients have pushed.
struct Pushed(Arc<Repositories>, Name);

impl Repositories {
    /// Replays the journal in the blob directory, and registers the referenced blobs with the store so that they are
    /// retained.
    pub(crate) fn open(blobs: Arc<Blobs>) -> io::Result<Self> {
        let mut journal = Journal::new(blobs.dir());
        let mut state = State::default();
        let found = journal.read(|change: Change| {
            let is_valid = change.is_valid();
            state.journal_entries += change.entries();
            if is_valid && state.is_news(&change) {
                state.take(change, &blobs);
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
    pub fn find(self: &Arc<Self>, name: &Name) -> Option<Arc<dyn Repository>> {
        let is_known = self.state().repositories.contains_key(name);
        is_known.then(|| Arc::new(Pushed(Arc::clone(self), name.clone())) as Arc<dyn Repository>)
    }

    /// Looks up a key in a repository. A tag resolves only while its manifest exists.
    pub fn link(&self, name: &Name, key: &Key) -> Option<Link> {
        self.state().link(name, key).cloned()
    }

    /// Returns the link of a key in any repository of a namespace.
    pub fn link_in(&self, namespace: &str, key: &Key) -> Option<Link> {
        let state = self.state();
        let all = state.repositories.range(Name { namespace: namespace.to_owned(), path: String::new() }..);
        all.take_while(|(name, _)| name.namespace == namespace)
            .find_map(|(name, _)| state.link(name, key))
            .cloned()
    }

    /// Returns the tags of a repository whose current value was pushed to `hub`.
    pub fn tags_taken_by(&self, name: &Name, hub: &str) -> Vec<(String, Link)> {
        let state = self.state();
        let own = state
            .links(name)
            .filter(|(key, _)| state.change(name, key).is_some_and(|change| change.hub == hub));
        own.map_while(
            |(key, link)| if let Key::Tag(tag) = key { Some((tag.clone(), link.clone())) } else { None },
        )
        .collect()
    }

    /// Sets keys of a repository, or deletes those whose link is `None`. Deleting a manifest also deletes its tags. The
    /// write is durable on return.
    pub fn write(
        &self,
        name: &Name,
        mut links: Vec<(Key, Option<Link>)>,
        (hub, now_ms): (&str, u64),
    ) -> Result<(), BlobError> {
        let mut journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        let share = ENTRIES_MAX / self.blobs.tenant_count(&name.namespace);
        let grows = |(key, link): &(Key, Option<Link>)| {
            state.change(name, key).map_or(0, Change::entries) < entries_of(link.as_ref())
        };
        if state.entries.get(&name.namespace).is_some_and(|used| *used >= share) && links.iter().any(grows) {
            return Err(BlobError::NoRoom(format!(
                "namespace {} has used its share of {share} tags, manifests and blobs at this hub",
                name.namespace
            )));
        }
        if let [(Key::Manifest(gone), None)] = &links[..] {
            let tags =
                state.links(name).filter(|(key, link)| matches!(key, Key::Tag(_)) && link.digest == *gone);
            let tags: Vec<_> = tags.map(|(key, _)| (key.clone(), None)).collect();
            links.extend(tags);
        }
        let change = |(key, link)| {
            let after = state.change(name, &key).map_or(0, |last| last.time.saturating_add(1));
            Change { name: name.clone(), key, link, time: now_ms.max(after), hub: hub.to_owned() }
        };
        let changes: Vec<Change> = links.into_iter().map(change).collect();
        drop(state);
        if !changes.iter().all(Change::is_valid) {
            return Err(BlobError::Wrong("invalid name or media type".to_owned()));
        }
        Ok(self.commit(&mut journal, changes)?)
    }

    /// Merges changes replicated from another hub. They are durable on return.
    pub(super) fn merge(&self, mut changes: Vec<Change>) -> io::Result<()> {
        if !changes.iter().all(Change::is_valid) {
            return Err(crate::transfer::violation("change of a repository"));
        }
        let mut journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        changes.retain(|change| state.is_news(change));
        drop(state);
        if changes.is_empty() { Ok(()) } else { self.commit(&mut journal, changes) }
    }

    /// Returns up to `count_max` changes after sequence number `after` that have not been superseded, and the sequence
    /// number of the last one.
    pub(super) fn since(&self, after: u64, count_max: usize) -> (Vec<Arc<Change>>, u64) {
        let state = self.state();
        let next: Vec<_> = state.changes.range(after.saturating_add(1)..).take(count_max).collect();
        let last = next.last().map_or(after, |(number, _)| **number);
        (next.into_iter().map(|(_, change)| Arc::clone(change)).collect(), last)
    }

    /// Returns a watch channel with the sequence number of the latest change.
    pub fn last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    fn commit(&self, journal: &mut Journal, changes: Vec<Change>) -> io::Result<()> {
        journal.append(&changes)?;
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        for change in changes {
            state.journal_entries += change.entries();
            if !state.is_news(&change) {
                continue;
            }
            if let (Key::Blob(_), None) = (&change.key, &change.link) {
                let deleted = state.link(&change.name, &change.key);
                let deleted = deleted.and_then(|link| BlobId::new(&change.name.namespace, link.stored));
                deleted.iter().for_each(|id| self.blobs.discard(id));
            }
            state.take(change, &self.blobs);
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

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Rewrites the journal with the current changes. A full disk must neither stop the node nor fail a durable write.
fn compact(journal: &mut Journal, current: Vec<Arc<Change>>) {
    if let Err(error) = journal.rewrite(current.into_iter()) {
        tracing::warn!(%error, "the journal of repositories could not be compacted");
        journal.note_torn();
    }
}

fn entries_of(link: Option<&Link>) -> usize {
    1 + link.map_or(0, |link| link.children.len() / CHILDREN_PER_ENTRY)
}

impl State {
    fn is_journal_outdated(&self) -> bool {
        self.journal_entries > 2 * self.entries.values().sum::<usize>() + OUTDATED_ENTRIES_MIN
    }

    /// Returns the current changes for a compaction, and starts the count towards the next one.
    fn snapshot(&mut self) -> Vec<Arc<Change>> {
        self.journal_entries = self.entries.values().sum();
        self.changes.values().cloned().collect()
    }

    fn change(&self, name: &Name, key: &Key) -> Option<&Change> {
        self.changes.get(self.repositories.get(name)?.get(key)?).map(Arc::as_ref)
    }

    fn link(&self, name: &Name, key: &Key) -> Option<&Link> {
        let link = self.change(name, key)?.link.as_ref()?;
        let is_tag = matches!(key, Key::Tag(_));
        (!is_tag || self.link(name, &Key::Manifest(link.digest.clone())).is_some()).then_some(link)
    }

    fn links<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Key, &'a Link)> {
        let keys = self.repositories.get(name).into_iter().flat_map(BTreeMap::keys);
        keys.filter_map(|key| Some((key, self.link(name, key)?)))
    }

    fn is_news(&self, change: &Change) -> bool {
        self.change(&change.name, &change.key).is_none_or(|last| last.rank() < change.rank())
    }

    fn take(&mut self, change: Change, blobs: &Blobs) {
        change.held().for_each(|id| blobs.hold(id));
        self.last += 1;
        let before =
            self.repositories.entry(change.name.clone()).or_default().insert(change.key.clone(), self.last);
        let entries = self.entries.entry(change.name.namespace.clone()).or_default();
        *entries += change.entries();
        self.changes.insert(self.last, Arc::new(change));
        if let Some(before) = before.and_then(|number| self.changes.remove(&number)) {
            *entries -= before.entries();
            before.held().for_each(|id| blobs.release(id));
        }
    }
}

impl Change {
    fn entries(&self) -> usize {
        entries_of(self.link.as_ref())
    }

    /// Returns the last-writer-wins ordering key. The link breaks ties between a hub and a copy of it with the same
    /// name.
    fn rank(&self) -> (u64, &str, Option<(&AnyDigest, &Option<String>)>) {
        (self.time, &self.hub, self.link.as_ref().map(|link| (&link.digest, &link.media_type)))
    }

    /// Lists the blobs to retain for this change: for a manifest, itself and the blobs that it references.
    fn held(&self) -> impl Iterator<Item = BlobId> {
        let manifest = self.link.iter().filter(|_| matches!(self.key, Key::Manifest(_)));
        let digests = manifest.flat_map(|link| link.children.iter().chain([&link.stored]));
        digests.filter_map(|digest| BlobId::new(&self.name.namespace, *digest))
    }

    fn is_valid(&self) -> bool {
        let is_manifest =
            |link: &Link| link.media_type.as_deref().is_some_and(|given| MANIFESTS.contains(&given));
        let is_stored = |link: &Link| link.digest.sha256().is_none_or(|digest| digest == link.stored);
        let fits = match (&self.key, &self.link) {
            (Key::Tag(tag), link) => is_tag(tag) && link.as_ref().is_none_or(is_manifest),
            (Key::Manifest(digest), Some(link)) => link.digest == *digest && is_manifest(link),
            (Key::Blob(digest), Some(link)) => link.digest == *digest,
            (Key::Manifest(_) | Key::Blob(_), None) => true,
        };
        fits && self.link.as_ref().is_none_or(is_stored)
            && is_label(&self.name.namespace)
            && is_repository(&self.name.path)
    }
}

impl Repository for Pushed {
    fn link(&self, key: &Key) -> Option<Link> {
        self.0.link(&self.1, key)
    }

    fn tags(&self) -> Vec<String> {
        let tag = |(key, _): (&Key, _)| if let Key::Tag(tag) = key { Some(tag.clone()) } else { None };
        self.0.state().links(&self.1).map_while(tag).collect()
    }

    fn referrers(&self, subject: &AnyDigest) -> Vec<Link> {
        let refers = |(_, link): &(&Key, &Link)| link.subject.as_ref() == Some(subject);
        self.0.state().links(&self.1).filter(refers).map(|(_, link)| link.clone()).collect()
    }
}
