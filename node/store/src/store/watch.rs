//! Watches on entries, as an iterator or as a stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::marker::PhantomData;
use std::ops::Bound;
use std::pin::Pin;
use std::task::{Context, Poll};

use async_channel::Receiver;
use driftless_core::store::ScanOrder;
use futures_core::Stream;
use serde::de::DeserializeOwned;

use super::CallMode;
use super::entry::EntrySnapshot;
use super::range::with_prefix;
use crate::home::{Home, KeyMapping};
use crate::{Error, Store};

/// Maximum number of changes or entries per read of the replica.
const CHANGES_MAX: usize = 1_024;

/// An entry that changed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<T> {
    /// The entry.
    pub key: String,
    /// Its value now, or `None` if it was deleted.
    pub value: Option<T>,
}

/// A poll of the replica for changes that is in progress.
type WatchPollFuture = Pin<Box<dyn Future<Output = Result<WatchDelta, Error>> + Send>>;

/// The changes of the entries whose names begin with a prefix: see [`Store::watch`].
///
/// As an iterator it blocks until the next change; [`Watch::stream`] is for async code. Changes in quick succession may
/// be coalesced into one, with the last value. A watch that falls far behind gets the difference to the current state.
/// It ends only after a disk error.
pub struct Watch<T> {
    store: Store,
    signal: Pin<Box<Receiver<()>>>,
    filter: WatchFilter,
    /// Log position up to which all changes have been read.
    position: u64,
    /// The existing entries as last reported to the program, each with a digest of its registers.
    known: BTreeMap<String, u64>,
    ready: VecDeque<(String, Option<EntrySnapshot>)>,
    pending: Option<WatchPollFuture>,
    is_over: bool,
    of: PhantomData<fn() -> T>,
}

impl Store {
    /// Returns the entries whose names begin with a prefix, and a watch on what changes after that.
    ///
    /// Nothing is lost between the two.
    #[expect(clippy::type_complexity, reason = "an alias would hide the entries")]
    pub fn watch<T: DeserializeOwned>(&self, prefix: &str) -> Result<(Vec<(String, T)>, Watch<T>), Error> {
        Watch::begin(self, prefix)
    }
}

/// The changes that one poll of the replica found.
struct WatchDelta {
    position: u64,
    changes: BTreeMap<String, Option<EntrySnapshot>>,
    /// Keys of all existing entries. Set after a full scan, which cannot see deletions directly.
    existing: Option<BTreeSet<String>>,
}

impl<T: DeserializeOwned> Watch<T> {
    pub(crate) fn begin(store: &Store, prefix: &str) -> Result<(Vec<(String, T)>, Self), Error> {
        // Subscribe before listing, so that no change is lost between the list and the watch.
        store.names().check_readable(prefix)?;
        let signal = store.write(|home| home.watchers().add())?;
        let filter = WatchFilter { names: store.names().clone(), prefix: prefix.to_owned() };
        let of = filter.clone();
        let delta = store.read(move |home| of.changed_after(home, 0))??;
        let found = Vec::from_iter(delta.changes.into_iter().filter_map(|(key, entry)| Some((key, entry?))));
        let known = found.iter().map(|(key, entry)| (key.clone(), digest(entry))).collect();
        let entries: Vec<(String, T)> = found
            .into_iter()
            .map(|(key, entry)| Ok((key, store.live_value(&entry)?)))
            .collect::<Result<_, Error>>()?;
        let watch = Self {
            store: store.clone(),
            signal: Box::pin(signal),
            filter,
            position: delta.position,
            known,
            ready: VecDeque::new(),
            pending: None,
            is_over: false,
            of: PhantomData,
        };
        Ok((entries, watch))
    }

    /// Converts the watch into a stream, for async code.
    pub fn stream(self) -> WatchStream<T> {
        WatchStream(self)
    }

    fn take(&mut self, mut delta: WatchDelta) {
        self.position = delta.position;
        if let Some(existing) = &delta.existing {
            delta.changes.extend(
                self.known.keys().filter(|key| !existing.contains(*key)).map(|key| (key.clone(), None)),
            );
        }
        delta.changes.retain(|key, entry| match entry {
            Some(entry) => self.known.insert(key.clone(), digest(entry)) != Some(digest(entry)),
            None => self.known.remove(key).is_some(),
        });
        self.ready.extend(delta.changes);
    }

    fn next_ready(&mut self) -> Option<Result<Change<T>, Error>> {
        let (key, entry) = self.ready.pop_front()?;
        Some(entry.map(|entry| self.store.live_value(&entry)).transpose().map(|value| Change { key, value }))
    }

    /// Returns a closure that reads the next changes from the replica.
    fn poll_fn(&self) -> impl FnOnce(&dyn Home) -> Result<WatchDelta, Error> + Send + 'static {
        let filter = self.filter.clone();
        let position = self.position;
        move |home| filter.delta_since(home, position)
    }
}

impl<T: DeserializeOwned> Iterator for Watch<T> {
    type Item = Result<Change<T>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.is_over {
            if let Some(change) = self.next_ready() {
                return Some(change);
            }
            match self.store.read(self.poll_fn()).flatten() {
                Ok(delta) => {
                    let is_quiet = delta.position == self.position;
                    self.take(delta);
                    self.is_over = is_quiet && self.signal.recv_blocking().is_err();
                }
                Err(error) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}

/// A [`Watch`] for async code, on any runtime.
pub struct WatchStream<T>(Watch<T>);

impl<T: DeserializeOwned> Stream for WatchStream<T> {
    type Item = Result<Change<T>, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let watch = &mut self.get_mut().0;
        while !watch.is_over {
            if let Some(change) = watch.next_ready() {
                return Poll::Ready(Some(change));
            }
            let pending = match &mut watch.pending {
                Some(pending) => pending,
                None => {
                    let next = next(
                        watch.store.clone(),
                        (*watch.signal).clone(),
                        watch.filter.clone(),
                        watch.position,
                    );
                    watch.pending.insert(Box::pin(next))
                }
            };
            let Poll::Ready(outcome) = pending.as_mut().poll(context) else { return Poll::Pending };
            watch.pending = None;
            match outcome {
                Ok(delta) => watch.take(delta),
                Err(error) => {
                    watch.is_over = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
        Poll::Ready(None)
    }
}

/// Waits until there are changes after `position`, and returns them.
async fn next(
    store: Store,
    signal: Receiver<()>,
    filter: WatchFilter,
    mut position: u64,
) -> Result<WatchDelta, Error> {
    loop {
        let filter = filter.clone();
        let found = store.read_in(CallMode::Async, move |home| filter.delta_since(home, position)).await?;
        if !found.changes.is_empty() || found.existing.is_some() {
            return Ok(found);
        }
        if std::mem::replace(&mut position, found.position) == found.position {
            signal.recv().await.map_err(|_| Error::Closed)?;
        }
    }
}

/// Selects the entries that a watch follows.
#[derive(Clone)]
struct WatchFilter {
    names: KeyMapping,
    prefix: String,
}

impl WatchFilter {
    /// Returns the changes after a log position, falling back to a scan if the replica's change list no longer reaches
    /// back that far.
    fn delta_since(&self, home: &dyn Home, position: u64) -> Result<WatchDelta, Error> {
        let replica = home.replica();
        let Ok(changed) = replica.changes(position, CHANGES_MAX) else {
            return self.changed_after(home, position);
        };
        let mut changes = BTreeMap::new();
        // Fewer changes than the limit means that all durable ones were read.
        let seen = if changed.len() < CHANGES_MAX { Some(replica.position()) } else { None };
        let position = seen.or(changed.last().map(|change| change.position)).unwrap_or(position);
        for document in changed.into_iter().map(|change| change.document) {
            let key = self.names.key(&document).filter(|key| key.starts_with(&self.prefix));
            if let Some(key) = key.filter(|key| !changes.contains_key(*key)) {
                let entry = EntrySnapshot::load(replica, document.clone())?;
                changes.insert(key.to_owned(), entry.state.is_live().then_some(entry));
            }
        }
        Ok(WatchDelta { position, changes, existing: None })
    }

    /// Finds the changes after a log position by scanning all matching entries.
    fn changed_after(&self, home: &dyn Home, position: u64) -> Result<WatchDelta, Error> {
        let (mut range, mut changes, mut existing) =
            (with_prefix(&self.names, &self.prefix), BTreeMap::new(), BTreeSet::new());
        loop {
            let page = home.replica().entries(&range, ScanOrder::Ascending, CHANGES_MAX)?;
            let next = page.get(CHANGES_MAX - 1).map(|(last, _)| last.name().to_owned());
            for entry in page.into_iter().map(EntrySnapshot::of) {
                let key = self.names.key_of(&entry.document);
                changes.extend((entry.position > position).then(|| (key.clone(), Some(entry))));
                existing.insert(key);
            }
            match next {
                Some(last) => range.start = Bound::Excluded(last),
                None => {
                    return Ok(WatchDelta {
                        position: home.replica().position(),
                        changes,
                        existing: Some(existing),
                    });
                }
            }
        }
    }
}

/// Returns a digest of an entry's registers, which a snapshot or a write of equal values leaves as it is.
fn digest(entry: &EntrySnapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (path, values) in entry.state.registers() {
        (path, entry.state.removals(path).len()).hash(&mut hasher);
        values.iter().for_each(|stamped| stamped.value.hash(&mut hasher));
    }
    hasher.finish()
}
