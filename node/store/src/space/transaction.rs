//! Transactions with optimistic concurrency control.
//!
//! The program's closure runs on the caller's thread against a private draft. The commit checks on the writer thread
//! that nothing which the closure read has changed, and otherwise the closure runs again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;

use driftless_core::json::pointer;
use driftless_core::name::Document;
use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};

use crate::store::CallMode;
use crate::store::draft::{PendingEntry, TransactionDraft, WithoutOrder};
use crate::store::entry::EntrySnapshot;
use crate::value::change::Nesting;
use crate::value::context::Location;
use crate::value::counter;
use crate::value::encode::Encoded;
use crate::value::{Children, ObjectKind, ValueNode};
use crate::{Error, Log, Receipt, Space, Store, Table, Version};

/// Maximum number of attempts of a transaction. Each failed one has lost to another write, so the store as a whole
/// still makes progress.
const ATTEMPTS_MAX: u32 = 10_000;

/// The result of a transaction that is durable at this store.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Committed<R> {
    /// What the transaction's closure returned.
    pub value: R,
    /// Names the writes, for [`Store::wait_for`].
    pub receipt: Receipt,
}

/// The reads and writes of one attempt of [`Space::transact`]. Reads see the transaction's own writes.
pub struct Transaction<'a> {
    store: &'a Store,
    space: Option<&'a Space>,
    mode: CallMode,
    draft: TransactionDraft,
    /// The entries that earlier attempts of an async transaction have waited for.
    awaited: &'a BTreeMap<Document, EntrySnapshot>,
    /// The entry that this attempt has to wait for.
    missing: Option<Document>,
}

impl Transaction<'_> {
    /// Returns the value of an entry, or `None` if there is none.
    pub fn get<T: DeserializeOwned>(&mut self, table: &Table<T>, key: &str) -> Result<Option<T>, Error> {
        let (store, pending) = (self.store, self.entry(table, key)?);
        pending.exists.then(|| value_of(store, pending)).transpose()
    }

    /// Returns the version that an entry had before the transaction, or `None` if it did not exist.
    pub fn version<T>(&mut self, table: &Table<T>, key: &str) -> Result<Option<Version>, Error> {
        Ok(self.entry(table, key)?.read.version())
    }

    /// Fails with [`Error::VersionMismatch`] unless an entry was at a version before the transaction.
    ///
    /// `None` expects that it did not exist. The check is made at this store, and other stores may still write the
    /// entry concurrently.
    pub fn expect<T>(
        &mut self,
        table: &Table<T>,
        key: &str,
        version: impl Into<Option<Version>>,
    ) -> Result<(), Error> {
        let is_expected = self.version(table, key)? == version.into();
        if is_expected { Ok(()) } else { Err(Error::VersionMismatch(table.full_key(key))) }
    }

    /// Creates an entry, or fails with [`Error::AlreadyExists`].
    ///
    /// Two stores that create one entry concurrently get one merged entry, in which equal values count once.
    pub fn create<T: Serialize + DeserializeOwned>(
        &mut self,
        table: &Table<T>,
        key: &str,
        value: &T,
    ) -> Result<(), Error> {
        if self.entry(table, key)?.exists {
            return Err(Error::AlreadyExists(table.full_key(key)));
        }
        self.put(table, key, value)
    }

    /// Sets an entry to a value. Only fields that differ are written, and fields that `T` does not declare stay.
    pub fn put<T: Serialize + DeserializeOwned>(
        &mut self,
        table: &Table<T>,
        key: &str,
        value: &T,
    ) -> Result<(), Error> {
        let (store, pending) = (self.store, self.entry(table, key)?);
        // A value of another type is replaced as a whole.
        let stored = pending.exists.then(|| value_of::<T>(store, pending).ok()).flatten();
        let before = stored.map(|stored| store.encode(&pending.read.document, &stored)).transpose()?;
        write(store, pending, before.as_ref(), value)
    }

    /// Changes an entry and writes only what `change` changed, or fails with [`Error::NotFound`].
    pub fn update<T: Serialize + DeserializeOwned, R>(
        &mut self,
        table: &Table<T>,
        key: &str,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Error> {
        self.check_space(&table.space)?;
        self.update_document(&table.document(key)?, change)
    }

    /// Changes an entry as [`Transaction::update`] does, starting from `T::default()` if it does not exist.
    pub fn upsert<T: Serialize + DeserializeOwned + Default, R>(
        &mut self,
        table: &Table<T>,
        key: &str,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Error> {
        if self.entry(table, key)?.exists {
            return self.update(table, key, change);
        }
        let mut value = T::default();
        let result = change(&mut value);
        self.put(table, key, &value).map(|()| result)
    }

    /// Adds to the counter at a JSON pointer, for programs that have no Rust type for the entry.
    ///
    /// An integer there becomes a counter, and a missing field or entry starts at 0.
    pub fn add<T>(&mut self, table: &Table<T>, key: &str, pointer: &str, number: i64) -> Result<(), Error> {
        let (store, pending) = (self.store, self.entry(table, key)?);
        let keys: Vec<String> = pointer::keys(pointer).map(|key| key.into_owned()).collect();
        let is_pointer = pointer.is_empty() || pointer.starts_with('/');
        let added = added(pending.value.as_ref(), &keys, (number, &store.codec().writer), Nesting::Field);
        let value = added.filter(|_| is_pointer).ok_or_else(|| Error::Decode {
            key: table.full_key(key),
            source: serde_json::Error::custom(format!(
                "the JSON pointer {pointer:?} does not refer to an integer"
            )),
        })?;
        store.check_rule(&table.full_key(key), || value.plain())?;
        pending.set((value, vec![]));
        Ok(())
    }

    /// Deletes an entry, or fails with [`Error::NotFound`].
    pub fn delete<T>(&mut self, table: &Table<T>, key: &str) -> Result<(), Error> {
        let names = self.store.names();
        self.entry(table, key)?.delete(names)
    }

    /// Appends an event of up to 32 KiB of JSON to a log.
    pub fn append<T: Serialize>(&mut self, log: &Log<T>, event: &T) -> Result<(), Error> {
        self.check_space(&log.space)?;
        let document = log.document()?;
        let json = self.store.encode(&document, &crate::Whole(event))?.to_node().to_json();
        self.draft.appends.entry(document).or_default().push(json);
        Ok(())
    }

    pub(crate) fn update_document<T: Serialize + DeserializeOwned, R>(
        &mut self,
        document: &Document,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Error> {
        let (store, pending) = (self.store, self.pending(document.clone())?);
        if !pending.exists {
            return Err(Error::NotFound(store.names().key_of(document)));
        }
        let mut value = value_of(store, pending)?;
        let before = store.encode(document, &value)?;
        let result = change(&mut value);
        write(store, pending, Some(&before), &value).map(|()| result)
    }

    fn check_space(&self, space: &Space) -> Result<(), Error> {
        if self.store.is_same(&space.store) && self.space.is_some_and(|own| own.name == space.name) {
            return Ok(());
        }
        let (name, store) = (&space.name, space.store.name());
        Err(Error::Aborted(format!("the transaction is not in the space {name} of the store {store}")))
    }

    fn entry<T>(&mut self, table: &Table<T>, key: &str) -> Result<&mut PendingEntry, Error> {
        self.check_space(&table.space)?;
        self.pending(table.document(key)?)
    }

    fn pending(&mut self, document: Document) -> Result<&mut PendingEntry, Error> {
        let vacant = match self.draft.entries.entry(document) {
            MapEntry::Occupied(pending) => return Ok(pending.into_mut()),
            MapEntry::Vacant(vacant) => vacant,
        };
        let document = vacant.key().clone();
        let entry = match (self.mode, self.awaited.get(&document)) {
            (CallMode::Blocking, _) => {
                self.store.read(move |home| EntrySnapshot::load(home.replica(), document))?
            }
            (CallMode::Async, Some(entry)) => Ok(entry.clone()),
            (CallMode::Async, None) => self
                .store
                .try_read(|home| EntrySnapshot::load(home.replica(), document.clone()))
                .unwrap_or_else(|| {
                    self.missing.get_or_insert(document);
                    Err(Error::Pending)
                }),
        };
        Ok(vacant.insert(PendingEntry::new(entry?)))
    }
}

fn value_of<T: DeserializeOwned>(store: &Store, pending: &mut PendingEntry) -> Result<T, Error> {
    if pending.is_written {
        let codec = store.codec();
        return codec.decode(&pending.read.document, pending.value.as_ref(), codec.location(&pending.read));
    }
    let (value, side) = store.checked_value(&pending.read, pending.shown.root.as_ref())?;
    pending.value = side.or(pending.value.take());
    Ok(value)
}

fn write<T: Serialize + DeserializeOwned>(
    store: &Store,
    pending: &mut PendingEntry,
    before: Option<&Encoded>,
    value: &T,
) -> Result<(), Error> {
    let (codec, document) = (store.codec(), &pending.read.document);
    let after = store.encode(document, value)?;
    let mut changed = pending.changed(codec, before, &after);
    // A stored field that seemed unknown may be an alias of one that was just written.
    if before.is_some() && codec.decode::<T>(document, Some(&changed.0), Location::NOWHERE).is_err() {
        changed = pending.changed(codec, None, &after);
    }
    store.check_rule(&codec.names.key_of(document), || changed.0.plain())?;
    pending.set(changed);
    Ok(())
}

/// Returns a value with a number added to the counter at a path, or `None` if something else is in the way.
fn added(
    node: Option<&ValueNode>,
    keys: &[String],
    (number, writer): (i64, &str),
    nesting: Nesting,
) -> Option<ValueNode> {
    let Some((key, rest)) = keys.split_first() else {
        return counter::add(node, number, writer, nesting == Nesting::Register);
    };
    let (kind, mut children) = match node {
        None => (ObjectKind::Split, Children::new()),
        Some(ValueNode::Object(kind, children)) if kind.is_plain() => (*kind, Children::clone(children)),
        Some(_) => return None,
    };
    let nesting = if kind.is_one_register() { Nesting::Register } else { nesting };
    children.insert(key.clone(), added(children.get(key), rest, (number, writer), nesting)?);
    Some(ValueNode::object(kind, children))
}

impl Store {
    /// Runs a transaction. Without a space it may only use [`Transaction::update_document`], and has an empty receipt.
    pub(crate) async fn transact_in<R>(
        &self,
        mode: CallMode,
        space: Option<&Space>,
        reason: &str,
        mut body: impl FnMut(&mut Transaction<'_>) -> Result<R, Error>,
    ) -> Result<Committed<R>, Error> {
        let scope = space.map(Space::scope).transpose()?;
        let (mut awaited, mut attempts) = (BTreeMap::new(), 0);
        while attempts < ATTEMPTS_MAX {
            let mut tx = Transaction {
                store: self,
                space,
                mode,
                draft: TransactionDraft::default(),
                awaited: &awaited,
                missing: None,
            };
            let outcome = body(&mut tx);
            let Transaction { draft, missing, .. } = tx;
            if let Some(document) = missing {
                drop(draft);
                let entry =
                    self.read_in(mode, move |home| EntrySnapshot::load(home.replica(), document)).await?;
                awaited.insert(entry.document.clone(), entry);
                continue;
            }
            match outcome {
                Ok(value) => {
                    let (codec, origin, scope) = (self.codec().clone(), self.origin(reason), scope.clone());
                    let committed = self.write_in(mode, move |home| {
                        if !draft.is_current(home)? {
                            return Ok(None);
                        }
                        let commit = draft.commit(home, &codec.names, origin, WithoutOrder::Refuse)?;
                        Ok(Some(
                            commit.map_or_else(|| Receipt::of_scopes(home.replica(), &scope), Receipt::of),
                        ))
                    });
                    if let Some(receipt) = committed.await? {
                        return Ok(Committed { value, receipt });
                    }
                }
                // The closure may have failed because it read an inconsistent state, so return its error only if its
                // reads are still current.
                Err(error) if self.read_in(mode, move |home| draft.is_current(home)).await? => {
                    return Err(error);
                }
                Err(_) => {}
            }
            awaited.clear();
            attempts += 1;
        }
        Err(Error::Contended)
    }
}
