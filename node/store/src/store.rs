//! The store as programs see it: blocking calls, each durable when it returns.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use async_channel::bounded;
use driftless_core::name::Document;
use driftless_core::owner::{Handle, Owner};
use driftless_core::replica::{ChangeRequest, View, as_of, whole_writes};
use driftless_core::store::{
    DiskOptions, DiskStore, MemoryStore, Order, PowerLossRisk, Store as Disk, StoreError,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::Error;
use crate::exchange::Party;
use crate::history::{Conflict, Revision, Side};
use crate::home::entries::{GROUP_WRITES_MAX, Origin, group_error, is_outrun};
use crate::home::{Home, Names, Thread};
use crate::identity::{Identity, Invitation, random};
use crate::member::Member;
use crate::merged::encoding_for;
use crate::value::{plain, to_json};

/// The namespace of all entries of a store that has a replica of its own.
const NAMESPACE: &str = "default";

/// A store: entries under names such as `tills/17`, with their history.
///
/// The part before the slash names the *collection*. Handles are cheap to clone and may be used from any thread. All
/// calls block: reads for microseconds, writes for about one flush of the disk. Writes that wait together share a flush.
/// Async code calls a store by way of [`Store::tasks`].
///
/// The last handle closes the store, and waits for that.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
    by: Arc<str>,
}

/// What all handles share.
struct Shared {
    /// Owns the replica.
    thread: Box<dyn Thread>,
    /// What only a store with a replica of its own has, and no running node.
    own: Option<Own>,
    names: Names,
    name: String,
    /// The name under which counters count what this run adds.
    run: String,
    rules: RwLock<BTreeMap<String, Rule>>,
}

/// A replica with a thread of its own, which ends with the store.
struct Own {
    /// `None` only while the last handle is being dropped.
    handle: Option<Handle<Member>>,
    owner: Mutex<Option<Owner>>,
    identity: Identity,
}

/// What the thread of a store does for a caller.
pub(crate) trait Task<R>: FnOnce(&mut dyn Home) -> Result<R, Error> + Send + 'static {}

impl<R, F: FnOnce(&mut dyn Home) -> Result<R, Error> + Send + 'static> Task<R> for F {}

/// Returns why a value is refused.
type Rule = Arc<dyn Fn(&Value) -> Result<(), String> + Send + Sync>;

impl Store {
    /// Opens the store in a directory, or creates one in an absent or empty directory.
    ///
    /// A new store is the first of its own fleet, and is named after the directory. One process at a time can open it.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, Error> {
        let dir = dir.as_ref();
        let disk = claim(dir)?;
        let identity = match Identity::read(dir)? {
            Some(identity) => identity,
            None if is_empty(&disk)? => {
                let identity = Identity::first(name_of(dir))?;
                identity.keep(dir)?;
                identity
            }
            None => {
                let reason =
                    "is missing: restore it from a backup, or copy another store of the fleet".to_owned();
                return Err(Error::Malformed { path: dir.join("identity.json"), reason });
            }
        };
        Self::start(Box::new(disk), identity)
    }

    /// Creates a store without a directory, for tests. It is gone with its last handle.
    pub fn in_memory(name: &str) -> Result<Self, Error> {
        Self::start(Box::new(MemoryStore::new()), Identity::first(name)?)
    }

    /// Creates a further store of the fleet in an empty directory, from the invitation of the first one.
    ///
    /// It is empty until it is in contact with another one.
    pub fn join(dir: impl AsRef<Path>, invitation: &Invitation) -> Result<Self, Error> {
        let dir = dir.as_ref();
        let disk = claim(dir)?;
        if !is_empty(&disk)? || Identity::read(dir)?.is_some() {
            return Err(Error::Occupied(dir.to_owned()));
        }
        invitation.0.keep(dir)?;
        Self::start(Box::new(disk), invitation.0.clone())
    }

    /// Creates a further store of the fleet in an empty directory, with everything that this one holds.
    ///
    /// Both are writable, also while they are apart. Only the first store of a fleet can do this.
    pub fn replica(&self, dir: impl AsRef<Path>) -> Result<Self, Error> {
        let invitation = self.invite(name_of(dir.as_ref()))?;
        let copy = Self::join(dir, &invitation)?;
        self.sync(&copy)?;
        Ok(copy)
    }

    /// Enrols a further store of the fleet, for [`Store::join`] on any machine. Only the first store can do this.
    pub fn invite(&self, name: &str) -> Result<Invitation, Error> {
        let mut identity = self.identity()?.further(name)?;
        let newcomer = identity.clone();
        let time_ms = now_ms();
        identity.enrolment = self.member()?.write(move |member| member.enrol(&newcomer, time_ms))??;
        Ok(Invitation(identity))
    }

    /// Returns the names of all stores of the fleet, as far as this one knows.
    pub fn members(&self) -> Result<Vec<String>, Error> {
        let members = self.member()?.read(|member| member.members())??;
        Ok(members.into_iter().map(|(_, name)| name).collect())
    }

    /// Removes the stores with a name from the fleet, such as one on a stolen device.
    ///
    /// What this store has received from them stays. What they write from now on counts nowhere, once the others have
    /// heard of the removal. Only the first store can do this.
    pub fn remove(&self, name: &str, reason: &str) -> Result<(), Error> {
        let name = name.to_owned();
        let origin = self.origin(reason);
        self.member()?.write(move |member| member.remove(&name, &origin))?
    }

    fn start(disk: Box<dyn Disk>, mut identity: Identity) -> Result<Self, Error> {
        let member = Member::open(disk, &mut identity)?;
        let (handle, owner) = Handle::spawn("store", move || Ok::<_, Error>(member))?;
        let thread = Box::new(handle.downgrade());
        let name = identity.name.clone();
        let own = Own { handle: Some(handle), owner: Mutex::new(Some(owner)), identity };
        let names = Names { namespace: NAMESPACE.to_owned(), prefix: String::new() };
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
        let names = Names { namespace: namespace.to_owned(), prefix: format!("{collection}/") };
        Self::new(Box::new(node.downgrade()), None, names, name.to_owned())
    }

    fn new(thread: Box<dyn Thread>, own: Option<Own>, names: Names, name: String) -> Result<Self, Error> {
        let by = name.as_str().into();
        let run = driftless_core::ids::hex(&random::<8>()?);
        let rules = RwLock::default();
        Ok(Self { shared: Arc::new(Shared { thread, own, names, name, run, rules }), by })
    }

    /// Returns a handle that writes on behalf of a person or program. Histories show the name.
    pub fn on_behalf_of(&self, name: &str) -> Self {
        Self { shared: self.shared.clone(), by: name.into() }
    }

    /// Returns the name of the store, which its directory had when it was created. At a running node, it is the node's.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns why a power loss could take writes that have returned, or `None` if the file system keeps them.
    ///
    /// The message names the remedy. A store [in memory](Store::in_memory) has no file system, and returns `None`.
    pub fn power_loss_risk(&self) -> Result<Option<PowerLossRisk>, Error> {
        self.read(|home| home.replica().store().power_loss_risk())
    }

    /// Sets a rule for the values of a collection. Writes through this store that break it fail.
    ///
    /// The rule holds until the store is closed. What other stores write is taken as it is.
    pub fn set_rule<T: DeserializeOwned>(
        &self,
        collection: &str,
        rule: impl Fn(&T) -> Result<(), String> + Send + Sync + 'static,
    ) {
        let rule: Rule = Arc::new(move |value| {
            let value = serde_json::from_value(value.clone()).map_err(|error| error.to_string())?;
            rule(&value)
        });
        self.shared.rules.write().unwrap_or_else(PoisonError::into_inner).insert(collection.to_owned(), rule);
    }

    /// Sets an entry to a value. The entry is durable when the call returns.
    ///
    /// Fields that already have the value are not written, so concurrent changes of other fields stay. The reason is
    /// for people, and may be empty.
    pub fn put<T: Serialize + ?Sized>(&self, key: &str, value: &T, reason: &str) -> Result<(), Error> {
        self.write(self.to_put(key, value, reason)?)?
    }

    /// Returns what the thread of the store does to put a value.
    pub(crate) fn to_put<T: Serialize + ?Sized>(
        &self,
        key: &str,
        value: &T,
        reason: &str,
    ) -> Result<impl Task<()> + use<T>, Error> {
        let document = self.names().document(key)?;
        let value = self.encode(key, value)?;
        let origin = self.origin(reason);
        Ok(move |home: &mut dyn Home| home.put(&document, value, None, &origin))
    }

    /// Changes an entry. No change of another thread gets lost in between.
    ///
    /// The store calls `change` again if another write came first.
    pub fn update<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        reason: &str,
        mut change: impl FnMut(&mut T),
    ) -> Result<(), Error> {
        loop {
            let view = self.view(key)?;
            match self.write(self.to_update(key, view, reason, &mut change)?)? {
                Err(error) if is_outrun(&error) => {}
                outcome => return outcome,
            }
        }
    }

    /// Returns what the thread of the store does to change an entry that looks like this.
    pub(crate) fn to_update<T: Serialize + DeserializeOwned, F: FnMut(&mut T)>(
        &self,
        key: &str,
        view: Option<View>,
        reason: &str,
        change: &mut F,
    ) -> Result<impl Task<()> + use<T, F>, Error> {
        let view = view.ok_or_else(|| Error::NotFound(key.to_owned()))?;
        let (_, mut value) = self.names().decode::<T>(&view)?;
        change(&mut value);
        let value = self.encode(key, &value)?;
        let origin = self.origin(reason);
        Ok(move |home: &mut dyn Home| home.put(&view.document, value, Some(view.version), &origin))
    }

    /// Deletes an entry. Its history stays.
    pub fn delete(&self, key: &str, reason: &str) -> Result<(), Error> {
        self.change(key, ChangeRequest::Delete, reason)
    }

    /// Sets or removes labels of an entry, by which [`Store::list_labelled`] finds it.
    pub fn label(&self, key: &str, labels: &[(&str, Option<&str>)], reason: &str) -> Result<(), Error> {
        let labels: BTreeMap<&str, Option<&str>> = labels.iter().copied().collect();
        self.change(key, ChangeRequest::MergePatch(json!({"metadata": {"labels": labels}})), reason)
    }

    fn change(&self, key: &str, change: ChangeRequest, reason: &str) -> Result<(), Error> {
        self.write(self.to_change(key, change, reason)?)?
    }

    pub(crate) fn to_change(
        &self,
        key: &str,
        change: ChangeRequest,
        reason: &str,
    ) -> Result<impl Task<()> + use<>, Error> {
        let names = self.names().clone();
        let document = names.document(key)?;
        let origin = self.origin(reason);
        Ok(move |home: &mut dyn Home| {
            home.change(&document, change, &origin).map_err(|error| names.told(error))
        })
    }

    /// Makes several writes in one collection, all or none.
    ///
    /// Every store of the fleet shows all of them or none, before and after a crash. Concurrent writes of others merge
    /// with them field by field.
    pub fn group(
        &self,
        reason: &str,
        fill: impl FnOnce(&mut Group) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.write(self.to_group(reason, fill)?)?
    }

    pub(crate) fn to_group<F: FnOnce(&mut Group) -> Result<(), Error>>(
        &self,
        reason: &str,
        fill: F,
    ) -> Result<impl Task<()> + use<F>, Error> {
        let mut group = Group { store: self, writes: BTreeMap::new() };
        fill(&mut group)?;
        let writes = group.writes;
        let collections = writes.keys().map(Document::owner).collect::<std::collections::BTreeSet<_>>().len();
        if writes.len() > GROUP_WRITES_MAX {
            return Err(group_error(format!("{} writes", writes.len())));
        }
        if collections > 1 {
            return Err(group_error(format!("{collections} collections")));
        }
        let origin = self.origin(reason);
        let names = self.names().clone();
        Ok(move |home: &mut dyn Home| {
            home.group(writes.into_iter().collect(), &origin).map_err(|error| names.told(error))
        })
    }

    /// Returns the value of an entry, or `None` if there is none.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        self.value(self.view(key)?)
    }

    /// Returns the entries whose names begin with a prefix, by name.
    pub fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>, Error> {
        self.list_labelled(prefix, &[])
    }

    /// Returns the entries whose names begin with a prefix and which carry all labels, by name.
    pub fn list_labelled<T: DeserializeOwned>(
        &self,
        prefix: &str,
        labels: &[(&str, &str)],
    ) -> Result<Vec<(String, T)>, Error> {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let views = self.read(self.to_list(prefix, labels))??;
        views.iter().map(|view| self.names().decode(view)).collect()
    }

    pub(crate) fn to_list(
        &self,
        prefix: &str,
        labels: BTreeMap<String, String>,
    ) -> impl FnOnce(&dyn Home) -> Result<Vec<View>, Error> + Send + 'static {
        let names = self.names().clone();
        let prefix = prefix.to_owned();
        move |home| home.list(&names, &prefix, &labels)
    }

    /// Returns every change of an entry, oldest first: who made it, when, why, and what it changed.
    pub fn history(&self, key: &str) -> Result<Vec<Revision>, Error> {
        let document = self.names().document(key)?;
        let history = self.read(move |home| home.replica().history(&document))??;
        Ok(whole_writes(history).iter().map(Revision::of).collect())
    }

    /// Returns the value that an entry had at a time, or `None` if it did not exist.
    pub fn get_at<T: DeserializeOwned>(&self, key: &str, time: SystemTime) -> Result<Option<T>, Error> {
        let document = self.names().document(key)?;
        let of = document.clone();
        let history = self.read(move |home| home.replica().history(&of))??;
        let past = as_of(&history, since_1970(time))?;
        self.value(past.and_then(|past| past.view(&document)))
    }

    /// Returns where concurrent writes of one field differ, for entries whose names begin with a prefix.
    ///
    /// The store shows one value of each, the same at every replica. [`Store::settle`] ends a conflict.
    pub fn conflicts(&self, prefix: &str) -> Result<Vec<Conflict>, Error> {
        let names = self.names().clone();
        let prefix = prefix.to_owned();
        self.read(move |home| {
            let mut conflicts = vec![];
            for document in home.replica().conflicted() {
                if let Some(key) = names.key(&document).filter(|key| key.starts_with(&prefix))
                    && let Some(state) = home.replica().state(&document)?
                {
                    conflicts.extend(Conflict::of(key, &state));
                }
            }
            Ok(conflicts)
        })?
    }

    /// Ends a conflict: the field gets the value of one side.
    pub fn settle(&self, conflict: &Conflict, side: &Side, reason: &str) -> Result<(), Error> {
        let change = if side.stored == conflict.shown.stored {
            ChangeRequest::Acknowledge(vec![conflict.pointer.clone()])
        } else {
            ChangeRequest::MergePatch(conflict.patch(side))
        };
        self.change(&conflict.key, change, reason)
    }

    pub(crate) fn party(&self) -> Result<Party, Error> {
        let identity = self.identity()?;
        Ok(Party { key: identity.author(), name: identity.member() })
    }

    pub(crate) fn identity(&self) -> Result<&Identity, Error> {
        self.shared.own.as_ref().map(|own| &own.identity).ok_or(Error::OfNode)
    }

    /// Returns the thread of the store's own replica, for what a running node does by itself.
    pub(crate) fn member(&self) -> Result<&Handle<Member>, Error> {
        let own = self.shared.own.as_ref().ok_or(Error::OfNode)?;
        own.handle.as_ref().ok_or(Error::Closed)
    }

    /// Returns whether both are handles to one store.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    pub(crate) fn names(&self) -> &Names {
        &self.shared.names
    }

    pub(crate) fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Home) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (sender, result) = bounded(1);
        self.shared.thread.read(Box::new(move |home| drop(sender.try_send(read(home)))))?;
        result.try_recv().map_err(|_| Error::Closed)
    }

    pub(crate) fn write<R: Send + 'static>(
        &self,
        write: impl FnOnce(&mut dyn Home) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (sender, result) = bounded(1);
        self.shared.thread.write(Box::new(move |home| drop(sender.try_send(write(home)))))?;
        result.try_recv().map_err(|_| Error::Closed)
    }

    pub(crate) async fn read_async<R: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Home) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (sender, result) = bounded(1);
        let done = self.shared.thread.read_async(Box::new(move |home| drop(sender.try_send(read(home)))));
        done.await?;
        result.try_recv().map_err(|_| Error::Closed)
    }

    pub(crate) async fn write_async<R: Send + 'static>(
        &self,
        write: impl FnOnce(&mut dyn Home) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (sender, result) = bounded(1);
        let done = self.shared.thread.write_async(Box::new(move |home| drop(sender.try_send(write(home)))));
        done.await?;
        result.try_recv().map_err(|_| Error::Closed)
    }

    fn view(&self, key: &str) -> Result<Option<View>, Error> {
        let document = self.names().document(key)?;
        Ok(self.read(move |home| home.replica().get(&document))??)
    }

    pub(crate) fn value<T: DeserializeOwned>(&self, view: Option<View>) -> Result<Option<T>, Error> {
        view.map(|view| Ok(self.names().decode(&view)?.1)).transpose()
    }

    fn origin(&self, reason: &str) -> Origin {
        Origin { by: self.by.to_string(), reason: reason.to_owned(), time_ms: now_ms() }
    }

    /// Converts a value that the collection's rule accepts.
    fn encode<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<Value, Error> {
        let json = encoding_for(&self.shared.run, || to_json(value));
        let json = json.map_err(|source| Error::Encode { key: key.to_owned(), source })?;
        let rules = self.shared.rules.read().unwrap_or_else(PoisonError::into_inner);
        let collection = key.split('/').next().unwrap_or_default();
        if let Some(rule) = rules.get(collection) {
            rule(&plain(json.clone())).map_err(|reason| Error::Refused { key: key.to_owned(), reason })?;
        }
        Ok(json)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.shared.name).finish()
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        // The thread ends once no handle is left. It reports a failed disk to the callers that waited for it.
        drop(self.handle.take());
        let owner = self.owner.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        let _ = owner.map(Owner::join);
    }
}

/// Writes that [`Store::group`] makes together.
pub struct Group<'a> {
    store: &'a Store,
    writes: BTreeMap<Document, Option<Value>>,
}

impl Group<'_> {
    /// Sets an entry to a value.
    pub fn put<T: Serialize + ?Sized>(&mut self, key: &str, value: &T) -> Result<(), Error> {
        let document = self.store.names().document(key)?;
        let value = self.store.encode(key, value)?;
        self.writes.insert(document, Some(value));
        Ok(())
    }

    /// Deletes an entry.
    pub fn delete(&mut self, key: &str) -> Result<(), Error> {
        self.writes.insert(self.store.names().document(key)?, None);
        Ok(())
    }
}

fn claim(dir: &Path) -> Result<DiskStore, Error> {
    std::fs::create_dir_all(dir).map_err(Error::file(dir))?;
    Ok(DiskStore::open(&dir.join("store"), DiskOptions::default())?)
}

fn is_empty(disk: &DiskStore) -> Result<bool, StoreError> {
    let mut is_empty = true;
    disk.scan(&[], &[u8::MAX], Order::Ascending, &mut |_, _| {
        is_empty = false;
        std::ops::ControlFlow::Break(())
    })?;
    Ok(is_empty)
}

fn name_of(dir: &Path) -> &str {
    dir.file_name().and_then(|name| name.to_str()).unwrap_or("store")
}

fn since_1970(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[expect(clippy::disallowed_methods, reason = "shell: writes carry the time of the program's clock")]
fn now_ms() -> u64 {
    since_1970(SystemTime::now())
}
