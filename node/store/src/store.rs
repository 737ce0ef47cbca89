//! The handle to a store: how it is opened, and how a call reaches the replica.

pub(crate) mod draft;
mod entries;
pub(crate) mod entry;
mod fleet;
pub(crate) mod items;
mod options;
pub(crate) mod range;
pub(crate) mod tasks;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use async_channel::bounded;
use driftless_core::ids::hex;
use driftless_core::owner::{DirectReader, Handle, WriterThread};
use driftless_core::store::{MemoryStore, PowerLossRisk, Store as Disk};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::entries::Group;
use self::entry::EntryCodec;
pub use self::options::OpenOptions;
use crate::Error;
use crate::home::{Home, HomeThread, KeyMapping};
use crate::member::StoreMember;
use crate::member::cache::ValueCache;
use crate::member::identity::{Identity, Invitation, random};
use crate::origin::{WriteOrigin, now_ms};
use crate::value::counter::STORE_CHARS;

/// The namespace of all entries of a store that has a replica of its own.
pub(crate) const NAMESPACE: &str = "default";

/// A replicated store of entries and logs, with their history.
///
/// [`Store::space`] leads to tables, logs and transactions. The calls on the store itself address single entries by
/// their full key, such as `tills/17`, whose first part names the space.
///
/// Handles are cheap to clone and may be used from any thread. Reads take microseconds and writes about one fsync,
/// which concurrent writes share. Dropping the last handle closes the store, and waits for that.
#[derive(Clone)]
pub struct Store {
    shared: Arc<SharedStoreState>,
    by: Arc<str>,
}

/// State shared by all handles to one store.
struct SharedStoreState {
    /// The writer thread, which owns the replica.
    thread: Box<dyn HomeThread>,
    /// State of a standalone store. `None` for a store that is hosted by a running node.
    standalone: Option<StandaloneStore>,
    codec: Arc<EntryCodec>,
    name: String,
    rules: RwLock<BTreeMap<String, ValidationRule>>,
}

/// The parts of a standalone store: its replica's writer thread, which ends with the store, its cache and its identity.
struct StandaloneStore {
    /// `None` only while the last handle is being dropped.
    handle: Option<Handle<StoreMember>>,
    /// Direct access to the replica from the caller's thread, bypassing the writer thread's queue.
    direct: DirectReader<StoreMember>,
    cache: Arc<ValueCache>,
    /// Number of blocking writes in progress.
    writers: AtomicUsize,
    owner: Mutex<Option<WriterThread>>,
    identity: Identity,
    /// Options for the replicas that this store creates.
    options: OpenOptions,
}

/// Whether a call blocks or is async. Each call is implemented once as a future, which never yields in blocking mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallMode {
    Blocking,
    Async,
}

/// A program's validation rule, which returns an error message if it rejects a value.
type ValidationRule = Arc<dyn Fn(&Value) -> Result<(), String> + Send + Sync>;

impl Store {
    /// Opens the store in a directory, or creates one in an absent or empty directory.
    ///
    /// A new store is the first of its own fleet, and is named after the directory. One process at a time can open it.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, Error> {
        Self::options().open(dir)
    }

    /// Returns the default options for opening a store, to choose its storage engine.
    pub fn options() -> OpenOptions {
        OpenOptions::default()
    }

    /// Creates a store without a directory, for tests. It is gone with its last handle.
    pub fn in_memory(name: &str) -> Result<Self, Error> {
        Self::start(Box::new(MemoryStore::new()), Identity::first(name)?, Self::options())
    }

    /// Creates another store of the fleet in an empty directory, using an invitation from the first store.
    ///
    /// The new store is empty until it syncs with another one.
    pub fn join(dir: impl AsRef<Path>, invitation: &Invitation) -> Result<Self, Error> {
        Self::options().join(dir, invitation)
    }

    /// Joins a fleet at the first start of a program, and opens the same store at every later one.
    ///
    /// Fails with [`Error::Occupied`] if the directory contains a store other than the invited one.
    pub fn open_or_join(dir: impl AsRef<Path>, invitation: &Invitation) -> Result<Self, Error> {
        Self::options().open_or_join(dir, invitation)
    }

    fn start(disk: Box<dyn Disk>, mut identity: Identity, options: OpenOptions) -> Result<Self, Error> {
        let member = StoreMember::open(disk, &mut identity)?;
        let cache = member.cache.clone();
        let (handle, owner) = Handle::spawn("store", move || Ok::<_, Error>(member))?;
        let (thread, direct) = (Box::new(handle.downgrade()), pollster::block_on(handle.reader())?);
        let (name, owner) = (identity.name.clone(), Mutex::new(Some(owner)));
        let own = StandaloneStore {
            handle: Some(handle),
            direct,
            cache,
            writers: AtomicUsize::new(0),
            owner,
            identity,
            options,
        };
        let readable = own.identity.spaces.as_ref().map(|spaces| spaces.keys().cloned().collect());
        let names = KeyMapping { namespace: NAMESPACE.to_owned(), prefix: String::new(), readable };
        Self::new(thread, Some(own), names, name)
    }

    /// Returns a store whose entries are in one collection of a running node's replica.
    ///
    /// Crates that run nodes call this. The node synchronises the entries as it does all of its documents. The store
    /// writes under `name`, and works as long as the node runs.
    pub fn at(
        node: &Handle<impl Home>,
        namespace: &str,
        collection: &str,
        name: &str,
    ) -> Result<Self, Error> {
        let names =
            KeyMapping { namespace: namespace.to_owned(), prefix: format!("{collection}/"), readable: None };
        Self::new(Box::new(node.downgrade()), None, names, name.to_owned())
    }

    fn new(
        thread: Box<dyn HomeThread>,
        own: Option<StandaloneStore>,
        names: KeyMapping,
        name: String,
    ) -> Result<Self, Error> {
        let (fleet, store) = match &own {
            Some(own) => (own.identity.fleet.0, own.identity.author().0),
            None => ([0; 32], *blake3::hash(name.as_bytes()).as_bytes()),
        };
        let writer =
            format!("{}{:08x}{}", hex(&store[..STORE_CHARS / 2]), now_ms() / 1_000, hex(&random::<4>()?));
        let codec = Arc::new(EntryCodec::new(names, writer, &fleet));
        let by = name.as_str().into();
        Ok(Self {
            shared: Arc::new(SharedStoreState {
                thread,
                standalone: own,
                codec,
                name,
                rules: RwLock::default(),
            }),
            by,
        })
    }

    /// Returns a handle that writes on behalf of a user or program, whose name appears in histories.
    pub fn on_behalf_of(&self, name: &str) -> Self {
        Self { shared: self.shared.clone(), by: name.into() }
    }

    /// Returns the name of the store, which its directory had when it was created. At a running node, it is the node's.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns why a power loss could lose acknowledged writes, or `None` if the file system makes them durable.
    ///
    /// The message names the remedy. A store [in memory](Store::in_memory) has no file system, and returns `None`.
    pub fn power_loss_risk(&self) -> Result<Option<PowerLossRisk>, Error> {
        self.read(|home| home.replica().store().power_loss_risk())
    }

    /// Sets a validation rule for the entries of a space. Writes through this store that violate it fail.
    ///
    /// The rule applies until the store is closed. Writes replicated from other stores are not validated.
    pub fn set_rule<T: DeserializeOwned>(
        &self,
        space: &str,
        rule: impl Fn(&T) -> Result<(), String> + Send + Sync + 'static,
    ) {
        let rule: ValidationRule = Arc::new(move |value| {
            let value = serde_json::from_value(value.clone()).map_err(|error| error.to_string())?;
            rule(&value)
        });
        self.shared.rules.write().unwrap_or_else(PoisonError::into_inner).insert(space.to_owned(), rule);
    }

    /// Checks a value against the rule of its key's space. `value` is only called if there is one.
    pub(crate) fn check_rule(&self, key: &str, value: impl FnOnce() -> Value) -> Result<(), Error> {
        let space = key.split('/').next().unwrap_or_default();
        let rule = self.shared.rules.read().unwrap_or_else(PoisonError::into_inner).get(space).cloned();
        rule.map_or(Ok(()), |rule| rule(&value()))
            .map_err(|reason| Error::Refused { key: key.to_owned(), reason })
    }

    pub(crate) fn origin(&self, reason: &str) -> WriteOrigin {
        WriteOrigin { by: self.by.to_string(), reason: reason.to_owned(), time_ms: now_ms() }
    }

    pub(crate) fn identity(&self) -> Result<&Identity, Error> {
        self.shared.standalone.as_ref().map(|own| &own.identity).ok_or(Error::OfNode)
    }

    /// Returns the writer thread of a standalone store, for membership and sync. Fails for a store hosted by a node,
    /// which manages those itself.
    pub(crate) fn member(&self) -> Result<&Handle<StoreMember>, Error> {
        let own = self.shared.standalone.as_ref().ok_or(Error::OfNode)?;
        own.handle.as_ref().ok_or(Error::Closed)
    }

    /// Returns whether both are handles to one store.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    pub(crate) fn codec(&self) -> &Arc<EntryCodec> {
        &self.shared.codec
    }

    pub(crate) fn names(&self) -> &KeyMapping {
        &self.shared.codec.names
    }

    /// Reads the last committed state. A store with its own replica does so on the caller's thread.
    pub(crate) fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Home) -> R + Send + 'static,
    ) -> Result<R, Error> {
        if let Some(own) = &self.shared.standalone {
            return Ok(own.direct.read(|member| read(member))?);
        }
        let (sender, result) = bounded(1);
        self.shared.thread.read(Box::new(move |home| drop(sender.try_send(read(home)))))?;
        result.try_recv().map_err(|_| Error::Closed)
    }

    /// Reads the last committed state if that needs no waiting.
    pub(crate) fn try_read<R>(&self, read: impl FnOnce(&dyn Home) -> R) -> Option<R> {
        self.shared.standalone.as_ref()?.direct.try_read(|member| read(member))
    }

    /// Writes and commits. A lone writer does so on its own thread, and concurrent ones queue for a group commit.
    pub(crate) fn write<R: Send + 'static>(
        &self,
        write: impl FnOnce(&mut dyn Home) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let Some(own) = &self.shared.standalone else {
            let (sender, result) = bounded(1);
            self.shared.thread.write(Box::new(move |home| drop(sender.try_send(write(home)))))?;
            return result.try_recv().map_err(|_| Error::Closed);
        };
        let (handle, write) = (self.member()?, move |member: &mut StoreMember| write(member));
        let is_alone = own.writers.fetch_add(1, Ordering::Relaxed) == 0;
        let attempt = if is_alone { own.direct.try_write(write) } else { Err(write) };
        let outcome = attempt.unwrap_or_else(|write| handle.write(write));
        own.writers.fetch_sub(1, Ordering::Relaxed);
        Ok(outcome?)
    }

    pub(crate) async fn read_in<R: Send + 'static>(
        &self,
        mode: CallMode,
        read: impl FnOnce(&dyn Home) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Error> {
        if mode == CallMode::Blocking {
            return self.read(read)?;
        }
        let (sender, result) = bounded(1);
        self.shared.thread.read_async(Box::new(move |home| drop(sender.try_send(read(home))))).await?;
        result.try_recv().map_err(|_| Error::Closed)?
    }

    pub(crate) async fn write_in<R: Send + 'static>(
        &self,
        mode: CallMode,
        write: impl FnOnce(&mut dyn Home) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Error> {
        if mode == CallMode::Blocking {
            return self.write(write)?;
        }
        let (sender, result) = bounded(1);
        self.shared.thread.write_async(Box::new(move |home| drop(sender.try_send(write(home))))).await?;
        result.try_recv().map_err(|_| Error::Closed)?
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.shared.name).finish()
    }
}

impl Drop for StandaloneStore {
    fn drop(&mut self) {
        // The thread ends once no handle is left. It reports a failed disk to the callers that waited for it.
        drop(self.handle.take());
        let owner = self.owner.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        let _ = owner.map(WriterThread::join);
    }
}

pub(crate) fn name_of(dir: &Path) -> &str {
    dir.file_name().and_then(|name| name.to_str()).unwrap_or("store")
}
