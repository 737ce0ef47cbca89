//! The repositories that clients push to.
//!
//! Each key of a repository is a register in which the last write wins. A write is later than all that its hub knew of
//! the key, whatever the clocks say. Between writes at two hubs that did not know of each other, the clocks decide. A
//! deletion is a write without a link, and stays for good. So hubs agree in any order of arrival.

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

/// Most entries of all repositories up to which a hub accepts new ones from clients. Namespaces get equal shares.
/// Each entry takes some 700 bytes of memory.
const ENTRIES_MAX: usize = 1_000_000;
/// Number of a manifest's references that take as much memory as one entry, and count as one.
const CHILDREN_PER_ENTRY: usize = 20;
/// Outdated entries of the journal that are not worth a rewrite.
const OUTDATED_ENTRIES_MIN: usize = 1_000;

/// The name of a repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// The namespace.
    pub namespace: String,
    /// The rest of the name.
    pub path: String,
}

/// One write, as the journal and the links between hubs carry it.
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
    /// Writers hold this lock from their look at the state until they have changed it.
    journal: Mutex<Journal>,
    state: RwLock<State>,
    /// The number of the last change.
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the change that decides each key.
    repositories: BTreeMap<Name, BTreeMap<Key, u64>>,
    /// These changes. Numbers count the changes of this run.
    changes: BTreeMap<u64, Arc<Change>>,
    last: u64,
    /// The entries that `changes` count for, by namespace.
    entries: BTreeMap<String, usize>,
    /// The entries that the journal has gained since it was last compacted, and those that it kept then.
    journal_entries: usize,
}

/// One repository.
struct Pushed(Arc<Repositories>, Name);

impl Repositories {
    /// Reads the journal in the directory of the blobs, and tells the store which blobs have to stay.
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

    /// Returns the link of a key. A tag counts only for as long as its manifest does.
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

    /// Returns the tags of a repository that one hub took from its clients.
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

    /// Sets or deletes keys of a repository. A manifest takes its tags along. All is on disk when this returns.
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
            return Err(BlobError::Wrong("a name or a media type breaks the rules".to_owned()));
        }
        Ok(self.commit(&mut journal, changes)?)
    }

    /// Takes the changes of another hub. They are on disk when this returns.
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

    /// Returns the next changes after a number that still count, and the number of the last one.
    pub(super) fn since(&self, after: u64, count_max: usize) -> (Vec<Arc<Change>>, u64) {
        let state = self.state();
        let next: Vec<_> = state.changes.range(after.saturating_add(1)..).take(count_max).collect();
        let last = next.last().map_or(after, |(number, _)| **number);
        (next.into_iter().map(|(_, change)| Arc::clone(change)).collect(), last)
    }

    /// Returns a watch on the number of the last change.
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

    /// Orders the writes of one key. The link decides between those of a hub and its copy.
    fn rank(&self) -> (u64, &str, Option<(&AnyDigest, &Option<String>)>) {
        (self.time, &self.hub, self.link.as_ref().map(|link| (&link.digest, &link.media_type)))
    }

    /// Lists the blobs that have to stay for this change: a manifest, and what it names.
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
