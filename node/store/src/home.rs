//! The host of a store's replica: the store's own writer thread, or that of a running node.

use std::collections::BTreeSet;
use std::future::ready;
use std::pin::Pin;

use async_channel::{Receiver, Sender, TrySendError, bounded};
use driftless_core::capability::Capability;
use driftless_core::name::{Document, Kind, NameError, Scope};
use driftless_core::owner::{Commit, WeakHandle, WriterStopped};
use driftless_core::replica::{CommitId, Replica};

use crate::{Access, Error};

/// The state of a writer thread that hosts the replica with a store's entries.
///
/// A running node implements this to offer a store to programs: see [`Store::at`](crate::Store::at).
pub trait Home: Commit + Send + 'static {
    /// Returns the replica.
    fn replica(&self) -> &Replica;

    /// Returns the replica for a write.
    fn replica_mut(&mut self) -> &mut Replica;

    /// Returns the watchers, which the implementation must wake after each commit that changed something.
    fn watchers(&mut self) -> &mut Watchers;

    /// Prepares a write of entries, or returns why entries cannot be written now.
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

/// Subscribers that wait for changes of a replica.
#[derive(Debug, Default)]
pub struct Watchers(Vec<Sender<()>>);

impl Watchers {
    /// Wakes all watchers, and drops those whose receiver is closed.
    pub fn wake(&mut self) {
        self.0.retain(|watcher| !matches!(watcher.try_send(()), Err(TrySendError::Closed(()))));
    }

    /// Returns a channel that gets a signal after each change.
    pub(crate) fn add(&mut self) -> Receiver<()> {
        // A capacity of one coalesces signals: a pending one covers all later changes.
        let (sender, receiver) = bounded(1);
        self.0.push(sender);
        receiver
    }
}

pub(crate) type HomeRead = Box<dyn FnOnce(&dyn Home) + Send>;
pub(crate) type HomeWrite = Box<dyn FnOnce(&mut dyn Home) + Send>;
pub(crate) type HomeCallFuture = Pin<Box<dyn Future<Output = Result<(), WriterStopped>> + Send>>;

/// Type-erased handle to the writer thread of a [`Home`], on which it runs reads and writes.
pub(crate) trait HomeThread: Send + Sync {
    fn read(&self, read: HomeRead) -> Result<(), WriterStopped>;
    fn write(&self, write: HomeWrite) -> Result<(), WriterStopped>;
    fn read_async(&self, read: HomeRead) -> HomeCallFuture;
    fn write_async(&self, write: HomeWrite) -> HomeCallFuture;
}

impl<T: Home> HomeThread for WeakHandle<T> {
    fn read(&self, read: HomeRead) -> Result<(), WriterStopped> {
        self.upgrade()?.read(move |home| read(home))
    }

    fn write(&self, write: HomeWrite) -> Result<(), WriterStopped> {
        self.upgrade()?.write(move |home| write(home))
    }

    fn read_async(&self, read: HomeRead) -> HomeCallFuture {
        match self.upgrade() {
            Ok(handle) => Box::pin(handle.read_async(move |home| read(home))),
            Err(stopped) => Box::pin(ready(Err(stopped))),
        }
    }

    fn write_async(&self, write: HomeWrite) -> HomeCallFuture {
        match self.upgrade() {
            Ok(handle) => Box::pin(handle.write_async(move |home| write(home))),
            Err(stopped) => Box::pin(ready(Err(stopped))),
        }
    }
}

/// The mapping between a store's keys and the documents of its replica.
#[derive(Debug, Clone)]
pub(crate) struct KeyMapping {
    pub(crate) namespace: String,
    /// Prefix that turns a key into its document's name.
    pub(crate) prefix: String,
    /// The spaces that the store replicates, if its invitation limits them.
    pub(crate) readable: Option<BTreeSet<String>>,
}

impl KeyMapping {
    pub(crate) fn document(&self, key: &str) -> Result<Document, Error> {
        let document = Document::new(Kind::Entry, &self.namespace, key)?;
        self.check_readable(key)?;
        if self.prefix.is_empty() {
            return Ok(document);
        }
        Ok(Document::new(Kind::Entry, &self.namespace, &format!("{}{key}", self.prefix))?)
    }

    /// Returns the scope that contains a space. All spaces of a site share one scope.
    pub(crate) fn scope(&self, space: &str) -> Result<Scope, Error> {
        if !driftless_core::name::is_label(space) {
            return Err(NameError::Label(space.chars().take(80).collect()).into());
        }
        Ok(self.document(&format!("{space}/_"))?.scope())
    }

    /// Fails if a key or prefix names a space that this store does not replicate, which would otherwise look empty.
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
