//! The calls that address single entries by their full key, such as `tills/17`.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use driftless_core::name::Document;
use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_core::store::ScanOrder;
use pollster::block_on;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::draft::{PendingEntry, TransactionDraft, WithoutOrder, write_error};
use super::entry::EntrySnapshot;
use super::range::{Range, with_prefix};
use super::{CallMode, Store};
use crate::Error;
use crate::value::encode::{Encoded, encode};

impl Store {
    /// Sets an entry to a value, which is durable when the call returns. The reason is free text for the history, and
    /// may be empty.
    ///
    /// Only fields that differ are written, so concurrent changes of other fields stay. A counter, set, list or text
    /// that was read from this entry writes the changes made to it since. Fields that the value's struct does not
    /// declare are removed, unless this store has seen that struct ignore them in a read.
    pub fn put<T: Serialize + ?Sized>(&self, key: &str, value: &T, reason: &str) -> Result<(), Error> {
        self.group(reason, |group| group.put(key, value))
    }

    /// Changes an entry, and writes only what `change` changed.
    ///
    /// No write of another thread is lost in between: the store calls `change` again if one came first.
    pub fn update<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        reason: &str,
        mut change: impl FnMut(&mut T),
    ) -> Result<(), Error> {
        let document = self.names().document(key)?;
        block_on(
            self.transact_in(CallMode::Blocking, None, reason, |tx| {
                tx.update_document(&document, &mut change)
            }),
        )?;
        Ok(())
    }

    /// Deletes an entry. Its history stays.
    pub fn delete(&self, key: &str, reason: &str) -> Result<(), Error> {
        self.group(reason, |group| group.delete(key))
    }

    /// Sets or removes labels of an entry, by which [`Store::list_labelled`] finds it.
    pub fn label(&self, key: &str, labels: &[(&str, Option<&str>)], reason: &str) -> Result<(), Error> {
        let labels: BTreeMap<&str, Option<&str>> = labels.iter().copied().collect();
        let patch = ChangeRequest::MergePatch(json!({"metadata": {"labels": labels}}));
        let (origin, codec) = (self.origin(reason), self.codec().clone());
        let mut write = DocumentWrite::new(self.names().document(key)?, patch, &origin.by, origin.time_ms)
            .because(reason);
        self.write(move |home| {
            home.prepare()?;
            // Naming the node's key selects the writer epoch that is never fenced: see `Replica::add_author`.
            write.author = Some(home.replica().author());
            home.replica_mut().write(write).map(drop).map_err(|error| write_error(&codec.names, error))
        })?
    }

    /// Puts and deletes several entries of one space, all or none. [`Space::transact`](crate::Space::transact) also
    /// reads and updates them.
    pub fn group(
        &self,
        reason: &str,
        fill: impl FnOnce(&mut Group) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut group = Group::new(self);
        fill(&mut group)?;
        block_on(group.commit(CallMode::Blocking, reason))
    }

    /// Returns the value of an entry, or `None` if there is none.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        block_on(self.get_in(CallMode::Blocking, self.names().document(key)?))
    }

    /// Returns the entries whose keys begin with a prefix, by key, as of one moment.
    ///
    /// It fails if one of them is not a `T`. [`Store::range`] reads lazily, and reports such entries one by one.
    pub fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>, Error> {
        self.list_labelled(prefix, &[])
    }

    /// Returns the entries whose keys begin with a prefix and which carry all labels, by key.
    pub fn list_labelled<T: DeserializeOwned>(
        &self,
        prefix: &str,
        labels: &[(&str, &str)],
    ) -> Result<Vec<(String, T)>, Error> {
        block_on(self.list_in(CallMode::Blocking, prefix, labels))
    }

    /// Iterates lazily over the entries whose full keys begin with a prefix and lie within bounds.
    pub fn range<'k, T: DeserializeOwned>(&self, prefix: &str, keys: impl RangeBounds<&'k str>) -> Range<T> {
        Range::new(self, prefix, "", keys)
    }

    pub(crate) async fn list_in<T: DeserializeOwned>(
        &self,
        mode: CallMode,
        prefix: &str,
        labels: &[(&str, &str)],
    ) -> Result<Vec<(String, T)>, Error> {
        self.names().check_readable(prefix)?;
        let range = with_prefix(self.names(), prefix);
        let labels: BTreeMap<_, _> =
            labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let entries: Vec<EntrySnapshot> = self
            .read_in(mode, move |home| {
                let replica = home.replica();
                if labels.is_empty() {
                    return Ok(replica
                        .entries(&range, ScanOrder::Ascending, usize::MAX)?
                        .into_iter()
                        .map(EntrySnapshot::of)
                        .collect());
                }
                let labelled = replica.labelled_entries(&range.namespace, &range.prefix, &labels)?;
                labelled.into_iter().map(|document| EntrySnapshot::load(replica, document)).collect()
            })
            .await?;
        let live = entries.into_iter().filter(|entry| entry.state.is_live());
        live.map(|entry| Ok((self.names().key_of(&entry.document), self.live_value(&entry)?))).collect()
    }

    pub(crate) fn encode<T: Serialize + ?Sized>(
        &self,
        document: &Document,
        value: &T,
    ) -> Result<Encoded, Error> {
        encode(value).map_err(|source| Error::Encode { key: self.names().key_of(document), source })
    }
}

/// Writes that [`Store::group`] makes together.
pub struct Group<'a> {
    store: &'a Store,
    /// `None` deletes an entry.
    writes: BTreeMap<Document, Option<Encoded>>,
}

impl<'a> Group<'a> {
    pub(crate) fn new(store: &'a Store) -> Self {
        Self { store, writes: BTreeMap::new() }
    }

    /// Sets an entry to a value, as [`Store::put`] does.
    pub fn put<T: Serialize + ?Sized>(&mut self, key: &str, value: &T) -> Result<(), Error> {
        let document = self.store.names().document(key)?;
        let encoded = self.store.encode(&document, value)?;
        self.store.check_rule(key, || encoded.to_node().plain())?;
        self.writes.insert(document, Some(encoded));
        Ok(())
    }

    /// Deletes an entry.
    pub fn delete(&mut self, key: &str) -> Result<(), Error> {
        self.writes.insert(self.store.names().document(key)?, None);
        Ok(())
    }

    /// Applies the writes to the entries as they are at the commit, so no other write can make them fail.
    pub(crate) async fn commit(self, mode: CallMode, reason: &str) -> Result<(), Error> {
        let (writes, codec, origin) = (self.writes, self.store.codec().clone(), self.store.origin(reason));
        let commit = self.store.write_in(mode, move |home| {
            let mut draft = TransactionDraft::default();
            for (document, value) in writes {
                let mut pending = PendingEntry::new(EntrySnapshot::load(home.replica(), document.clone())?);
                match value {
                    Some(value) => pending.set(pending.changed(&codec, None, &value)),
                    None => pending.delete(&codec.names)?,
                }
                draft.entries.insert(document, pending);
            }
            draft.commit(home, &codec.names, origin, WithoutOrder::Commit)
        });
        commit.await.map(drop)
    }
}
