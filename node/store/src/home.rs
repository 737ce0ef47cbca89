//! Where the replica of a store lives: on a thread of the store's own, or on that of a running node.

use std::collections::BTreeSet;
use std::future::ready;
use std::pin::Pin;

use async_channel::{Receiver, Sender, TrySendError, bounded};
use driftless_core::capability::Capability;
use driftless_core::name::{Document, Kind, NameError, Scope};
use driftless_core::owner::{Commit, Stopped, WeakHandle};
use driftless_core::replica::{CommitId, Replica};

use crate::{Access, Error};

/// What a thread owns, with the replica that keeps the entries of a store.
///
/// A running node implements this to offer a store to programs: see [`Store::at`](crate::Store::at).
pub trait Home: Commit + Send + 'static {
    /// Returns the replica.
    fn replica(&self) -> &Replica;

    /// Returns the replica for a write.
    fn replica_mut(&mut self) -> &mut Replica;

    /// Returns who waits for changes. The home wakes them after each commit that changed something.
    fn watchers(&mut self) -> &mut Watchers;

    /// Prepares a write of entries. An error says why there can be none now.
    fn prepare(&mut self) -> Result<(), Error>;

    /// Returns the names of the peers that are known to have a commit on disk.
    fn acknowledged_by(&self, commit: &CommitId) -> Vec<String> {
        let _ = commit;
        vec![]
    }

    /// Returns the names of the other replicas of these entries that are known to lack a capability.
    fn lacking(&self, capability: Capability) -> Vec<String> {
        let _ = capability;
        vec![]
    }
}

/// Those who wait for changes of a replica.
#[derive(Debug, Default)]
pub struct Watchers(Vec<Sender<()>>);

impl Watchers {
    /// Wakes all of them.
    pub fn wake(&mut self) {
        self.0.retain(|watcher| !matches!(watcher.try_send(()), Err(TrySendError::Closed(()))));
    }

    /// Returns a channel that gets a signal after each change.
    pub(crate) fn add(&mut self) -> Receiver<()> {
        // One signal that waits stands for all changes since.
        let (sender, receiver) = bounded(1);
        self.0.push(sender);
        receiver
    }
}

pub(crate) type Reading = Box<dyn FnOnce(&dyn Home) + Send>;
pub(crate) type Writing = Box<dyn FnOnce(&mut dyn Home) + Send>;
pub(crate) type Pending = Pin<Box<dyn Future<Output = Result<(), Stopped>> + Send>>;

/// The thread of a home, whatever else that owns.
pub(crate) trait Thread: Send + Sync {
    fn read(&self, read: Reading) -> Result<(), Stopped>;
    fn write(&self, write: Writing) -> Result<(), Stopped>;
    fn read_async(&self, read: Reading) -> Pending;
    fn write_async(&self, write: Writing) -> Pending;
}

impl<T: Home> Thread for WeakHandle<T> {
    fn read(&self, read: Reading) -> Result<(), Stopped> {
        self.upgrade()?.read(move |home| read(home))
    }

    fn write(&self, write: Writing) -> Result<(), Stopped> {
        self.upgrade()?.write(move |home| write(home))
    }

    fn read_async(&self, read: Reading) -> Pending {
        match self.upgrade() {
            Ok(handle) => Box::pin(handle.read_async(move |home| read(home))),
            Err(stopped) => Box::pin(ready(Err(stopped))),
        }
    }

    fn write_async(&self, write: Writing) -> Pending {
        match self.upgrade() {
            Ok(handle) => Box::pin(handle.write_async(move |home| write(home))),
            Err(stopped) => Box::pin(ready(Err(stopped))),
        }
    }
}

/// The mapping between a store's keys and the documents of its replica.
#[derive(Debug, Clone)]
pub(crate) struct Names {
    pub(crate) namespace: String,
    /// What a document's name has before the key.
    pub(crate) prefix: String,
    /// The only spaces that the store holds, if its invitation limits them.
    pub(crate) readable: Option<BTreeSet<String>>,
}

impl Names {
    pub(crate) fn document(&self, key: &str) -> Result<Document, Error> {
        let document = Document::new(Kind::Entry, &self.namespace, key)?;
        self.check_readable(key)?;
        if self.prefix.is_empty() {
            return Ok(document);
        }
        Ok(Document::new(Kind::Entry, &self.namespace, &format!("{}{key}", self.prefix))?)
    }

    /// Returns the scope that holds a space. The spaces of a site share one.
    pub(crate) fn scope(&self, space: &str) -> Result<Scope, Error> {
        if !driftless_core::name::is_label(space) {
            return Err(NameError::Label(space.chars().take(80).collect()).into());
        }
        Ok(self.document(&format!("{space}/_"))?.scope())
    }

    /// Fails if a key or prefix names a space that this store does not hold, which would otherwise look empty.
    pub(crate) fn check_readable(&self, prefix: &str) -> Result<(), Error> {
        match (&self.readable, prefix.split_once('/')) {
            (Some(readable), Some((space, _))) if !readable.contains(space) => {
                Err(Error::Forbidden { space: space.to_owned(), access: Access::Read })
            }
            _ => Ok(()),
        }
    }

    /// Returns the key of a document, or `None` if it is no entry of this store.
    pub(crate) fn key<'a>(&self, document: &'a Document) -> Option<&'a str> {
        let is_entry = document.kind() == Kind::Entry && document.namespace() == self.namespace;
        document.name().strip_prefix(&self.prefix).filter(|_| is_entry)
    }

    /// Returns the key of one of this store's documents.
    pub(crate) fn key_of(&self, document: &Document) -> String {
        self.key(document).unwrap_or(document.name()).to_owned()
    }
}
