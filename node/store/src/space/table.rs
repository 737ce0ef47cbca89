//! Tables: entries of one type under one prefix of a space.

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use driftless_core::name::Document;
use pollster::block_on;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::CallMode;
use crate::store::entry::EntrySnapshot;
use crate::{Error, Range, Receipt, Space, Version};

/// The entries of one type in a space, by key.
///
/// A key is any string without control characters, of up to 253 bytes together with the names of space and table. The
/// writing methods are transactions of one write.
pub struct Table<T> {
    pub(crate) space: Space,
    name: Arc<str>,
    of: PhantomData<fn(T) -> T>,
}

impl<T> Table<T> {
    pub(super) fn new(space: &Space, name: &str) -> Self {
        Self { space: space.clone(), name: name.into(), of: PhantomData }
    }

    /// Returns the full key of an entry, which [`Store::history`](crate::Store::history) and conflicts use.
    pub fn full_key(&self, key: &str) -> String {
        format!("{}/{}/{key}", self.space.name, self.name)
    }

    pub(crate) fn document(&self, key: &str) -> Result<Document, Error> {
        self.space.store.names().document(&(self.space.key_of(&self.name)? + "/" + key))
    }

    /// Deletes an entry, or fails with [`Error::NotFound`].
    pub fn delete(&self, key: &str, reason: &str) -> Result<Receipt, Error> {
        Ok(self.space.transact(reason, |tx| tx.delete(self, key))?.receipt)
    }
}

impl<T: DeserializeOwned> Table<T> {
    /// Returns the value of an entry, or `None` if there is none.
    pub fn get(&self, key: &str) -> Result<Option<T>, Error> {
        block_on(self.space.store.get_in(CallMode::Blocking, self.document(key)?))
    }

    /// Does what [`Table::get`] does without blocking.
    pub async fn get_async(&self, key: &str) -> Result<Option<T>, Error> {
        self.space.store.get_in(CallMode::Async, self.document(key)?).await
    }

    /// Returns the value of an entry with its version, which a later transaction can expect.
    pub fn get_versioned(&self, key: &str) -> Result<Option<(T, Version)>, Error> {
        block_on(self.get_versioned_in(CallMode::Blocking, key))
    }

    /// Does what [`Table::get_versioned`] does without blocking.
    pub async fn get_versioned_async(&self, key: &str) -> Result<Option<(T, Version)>, Error> {
        self.get_versioned_in(CallMode::Async, key).await
    }

    /// Iterates lazily over a range of keys, such as `..` or `"a".."c"`.
    pub fn range<'k>(&self, keys: impl RangeBounds<&'k str>) -> Range<T> {
        let table = self.full_key("");
        Range::new(&self.space.store, &table, &table, keys)
    }

    /// Iterates lazily over the keys that begin with a prefix.
    pub fn with_prefix(&self, prefix: &str) -> Range<T> {
        Range::new(&self.space.store, &self.full_key(prefix), &self.full_key(""), ..)
    }

    async fn get_versioned_in(&self, mode: CallMode, key: &str) -> Result<Option<(T, Version)>, Error> {
        let (store, document) = (&self.space.store, self.document(key)?);
        let entry = store.read_in(mode, move |home| EntrySnapshot::load(home.replica(), document)).await?;
        Ok(store.value(&entry)?.zip(entry.version()))
    }
}

impl<T: Serialize + DeserializeOwned> Table<T> {
    /// Sets an entry to a value: see [`Transaction::put`](crate::Transaction::put).
    pub fn put(&self, key: &str, value: &T, reason: &str) -> Result<Receipt, Error> {
        Ok(self.space.transact(reason, |tx| tx.put(self, key, value))?.receipt)
    }

    /// Changes an entry: see [`Transaction::update`](crate::Transaction::update).
    pub fn update(&self, key: &str, reason: &str, mut change: impl FnMut(&mut T)) -> Result<Receipt, Error> {
        Ok(self.space.transact(reason, |tx| tx.update(self, key, &mut change))?.receipt)
    }
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self { space: self.space.clone(), name: self.name.clone(), of: PhantomData }
    }
}

impl<T> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({}/{})", self.space.name, self.name)
    }
}
