//! The records of the entries of embedded stores.
//!
//! A collection can have millions of entries, so neither the catalog nor the scope's record lists them. The record
//! in the store is the source of truth. Memory holds the records that changed since they were written, and bounded
//! caches. All records and indexes here are projections of the log.

mod catch_up;
mod positions;
mod record;
mod scan;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use crate::log::delete_range;
use crate::name::{Document, Kind, Scope};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::{ENTRY_RECORD_VERSION, INVALID_SCOPE_RECORD};
use crate::store::keys::{self, ScopeTable};
use crate::store::{BATCH_KEYS_MAX, Store, StoreError, VALUE_BYTES_MAX, WriteBatch};
use catch_up::CatchUpCaches;
use positions::GroupCache;
use record::{ChainNumbers, IndexTerm};

pub(in crate::replica) use record::EntryRecord;
pub(in crate::replica) use scan::NameRange;

/// Maximum number of clean records in memory. The cache is emptied at this limit or at `CACHED_BYTES_MAX`.
const CACHED_RECORDS_MAX: usize = 256;
/// Maximum stored size in bytes of the clean records in memory.
const CACHED_BYTES_MAX: usize = 1 << 20;
/// Size in bytes at which a batch of records is applied to the store.
const BATCH_BYTES: usize = 1 << 20;
/// The value of a record that is too large for the store. Reading it rebuilds the entry from the log.
const OVERSIZED_RECORD: [u8; 1] = [ENTRY_RECORD_VERSION];

/// The in-memory state of entries: dirty records and caches.
#[derive(Debug, Default)]
pub(in crate::replica) struct EntryTable {
    dirty: BTreeMap<Document, DirtyEntry>,
    clean: RefCell<RecordCache>,
    groups: RefCell<GroupCache>,
    chains: BTreeMap<Scope, ChainNumbers>,
    pub(in crate::replica) catch_ups: CatchUpCaches,
}

/// An entry that is newer than its stored record.
#[derive(Debug)]
struct DirtyEntry {
    record: Arc<EntryRecord>,
    /// The position of the first event that the stored record lacks, or 0 if the next flush must write it.
    since: u64,
    /// The index terms of the stored record.
    stored_terms: Vec<IndexTerm>,
    /// Whether the stored overflow records of positions are obsolete.
    is_reindexed: bool,
}

/// A cache of stored entry records. `None` caches the absence of a record.
#[derive(Debug, Default)]
struct RecordCache {
    records: BTreeMap<Document, Option<Arc<EntryRecord>>>,
    bytes: usize,
}

impl RecordCache {
    fn insert(&mut self, document: Document, record: Option<Arc<EntryRecord>>, bytes: usize) {
        if self.records.len() >= CACHED_RECORDS_MAX || self.bytes >= CACHED_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.records.insert(document, record);
    }
}

impl EntryTable {
    /// Returns the number of entries that are newer than their stored records.
    pub(in crate::replica) fn dirty_len(&self) -> usize {
        self.dirty.len()
    }

    /// Evicts the cached records and events, which can be read from the store again.
    pub(in crate::replica) fn drop_caches(&mut self) {
        self.clean.take();
        self.groups.take();
    }

    /// Drops all in-memory state of a scope's entries.
    pub(super) fn forget(&mut self, scope: &Scope) {
        if scope.is_entries() {
            self.dirty.retain(|document, _| document.scope() != *scope);
            self.chains.remove(scope);
            self.catch_ups = CatchUpCaches::default();
            self.drop_caches();
        }
    }

    fn in_memory(&self, document: &Document) -> Option<Option<Arc<EntryRecord>>> {
        match self.dirty.get(document) {
            Some(dirty) => Some(dirty.record()),
            None => self.clean.borrow().records.get(document).cloned(),
        }
    }

    fn decode(&self, scope: &Scope, bytes: &[u8]) -> Result<Arc<EntryRecord>, StoreError> {
        EntryRecord::decode(bytes, self.chains.get(scope)).map(Arc::new)
    }
}

impl ReplicaStorage {
    /// Reads what is needed to decode the records of entries.
    pub(super) fn open_entries(&mut self) -> Result<(), StoreError> {
        for (scope, _) in self.catalog.scopes().filter(|(scope, _)| scope.is_entries()) {
            self.entries.chains.insert(scope.clone(), ChainNumbers::read(self.log.store(), scope)?);
        }
        Ok(())
    }

    /// Returns an entry's record and caches it. Fails with [`StoreError::Damaged`] if the record is unreadable.
    pub(in crate::replica) fn entry_record(
        &self,
        document: &Document,
    ) -> Result<Option<Arc<EntryRecord>>, StoreError> {
        if let Some(record) = self.entries.in_memory(document) {
            return Ok(record);
        }
        let (record, bytes) = self.stored_entry(document)?;
        self.entries.clean.borrow_mut().insert(document.clone(), record.clone(), bytes);
        Ok(record)
    }

    /// Returns an entry's record as [`ReplicaStorage::entry_record`] does, without adding it to the cache.
    pub(in crate::replica) fn peek_entry(
        &self,
        document: &Document,
    ) -> Result<Option<Arc<EntryRecord>>, StoreError> {
        self.entries.in_memory(document).map_or_else(|| Ok(self.stored_entry(document)?.0), Ok)
    }

    /// Returns the record that a restart would find or write, bypassing the cache.
    pub(in crate::replica) fn durable_entry(
        &self,
        document: &Document,
    ) -> Result<Option<Arc<EntryRecord>>, StoreError> {
        if self.entries.dirty.contains_key(document) {
            self.peek_entry(document)
        } else {
            Ok(self.stored_entry(document)?.0)
        }
    }

    /// Returns an entry's record, rebuilding an unreadable one from the log unless the log has holes too.
    pub(in crate::replica) fn load_entry(
        &self,
        document: &Document,
    ) -> Result<Option<Arc<EntryRecord>>, StoreError> {
        let damage = match self.entry_record(document) {
            Err(damage @ StoreError::Damaged { .. }) => damage,
            read => return read,
        };
        let history = self.history(document)?;
        if self.has_holes(&document.scope()) {
            return Err(damage);
        }
        let state = self.replay_history(document, &history)?;
        Ok((!history.is_empty()).then(|| Arc::new(EntryRecord::of(&history, state, 0))))
    }

    /// Returns whether events of a scope's log are known to be unreadable or lost.
    pub(in crate::replica) fn has_holes(&self, scope: &Scope) -> bool {
        self.log.is_suspect(scope) || self.missing.has_missing(scope)
    }

    /// Returns an entry's record for a change by the event at `position`. An absent record starts empty.
    pub(in crate::replica) fn change_entry(
        &mut self,
        document: &Document,
        position: u64,
    ) -> Result<&mut EntryRecord, StoreError> {
        let EntryTable { dirty, clean, chains, .. } = &mut self.entries;
        let dirty = match dirty.entry(document.clone()) {
            Entry::Occupied(dirty) => dirty.into_mut(),
            Entry::Vacant(free) => {
                let record = match clean.get_mut().records.remove(document) {
                    Some(record) => record,
                    None => read_record(self.log.store(), chains, document)?.0,
                };
                let record = record.unwrap_or_default();
                free.insert(DirtyEntry {
                    stored_terms: record.terms(),
                    record,
                    since: position,
                    is_reindexed: false,
                })
            }
        };
        Ok(Arc::make_mut(&mut dirty.record))
    }

    /// Replaces an entry's record, readable or not, by one that was rebuilt. The next flush writes it.
    pub(in crate::replica) fn replace_entry(
        &mut self,
        document: &Document,
        record: EntryRecord,
    ) -> Result<(), StoreError> {
        let (stored_terms, has_overflow) = match self.peek_entry(document) {
            Ok(old) => old.map_or((vec![], false), |old| (old.terms(), old.positions.has_overflow())),
            Err(StoreError::Damaged { .. }) => (vec![], true),
            Err(error) => return Err(error),
        };
        let mut dirty =
            DirtyEntry { record: Arc::new(record), since: 0, stored_terms, is_reindexed: has_overflow };
        if let Some(earlier) = self.entries.dirty.remove(document) {
            dirty.stored_terms = earlier.stored_terms;
            dirty.is_reindexed |= earlier.is_reindexed;
        }
        self.entries.clean.get_mut().records.remove(document);
        self.entries.catch_ups.remove(document);
        self.entries.dirty.insert(document.clone(), dirty);
        Ok(())
    }

    /// Writes the records that have been dirty since the position that `until` gives for their scope. Returns their
    /// number.
    ///
    /// Nothing may be staged, because no record may be ahead of the log.
    pub(in crate::replica) fn write_entries(
        &mut self,
        until: impl Fn(&Scope) -> u64,
    ) -> Result<usize, StoreError> {
        let mut scopes: Vec<Scope> = vec![];
        let mut first = self.entries.dirty.keys().next();
        while let Some(document) = first {
            let scope = document.scope();
            first =
                scan::bounds_of(&scope).and_then(|(_, end)| Some(self.entries.dirty.range(end..).next()?.0));
            scopes.push(scope);
        }
        let (mut batches, mut written) =
            (BatchWriter { store: self.log.store_mut(), batch: WriteBatch::default() }, 0);
        for scope in &scopes {
            let Some((start, end)) = scan::bounds_of(scope) else { continue };
            let (until, chains) = (until(scope), self.entries.chains.entry(scope.clone()).or_default());
            let due = self.entries.dirty.range(start..end).filter(|(_, dirty)| dirty.since <= until);
            for document in due.map(|(document, _)| document.clone()).collect::<Vec<_>>() {
                let dirty = self.entries.dirty.remove(&document).expect("the entry was just found");
                dirty.write(&document, scope, chains, &mut batches)?;
                written += 1;
            }
        }
        batches.apply()?;
        self.write_trims()?;
        Ok(written)
    }

    /// Deletes the records and indexes of a scope's entries, after marking the scope for a rebuild from its log.
    pub(in crate::replica) fn clear_entries(&mut self, scope: &Scope) -> Result<(), StoreError> {
        self.entries.forget(scope);
        let mut batch = WriteBatch::default();
        batch.put(keys::SCOPE.key(scope), INVALID_SCOPE_RECORD);
        self.log.store_mut().apply(batch)?;
        delete_range(self.log.store_mut(), keys::documents_in(scope).0, &ScopeTable::Chains.all(scope).1)
    }

    /// Reads an entry's record from the store, with its size.
    fn stored_entry(&self, document: &Document) -> Result<(Option<Arc<EntryRecord>>, usize), StoreError> {
        read_record(self.log.store(), &self.entries.chains, document)
    }
}

fn read_record(
    store: &dyn Store,
    chains: &BTreeMap<Scope, ChainNumbers>,
    document: &Document,
) -> Result<(Option<Arc<EntryRecord>>, usize), StoreError> {
    let scope = document.scope();
    match store.get(&keys::document_in(&scope, Kind::Entry, document.name()))? {
        Some(bytes) => Ok((Some(Arc::new(EntryRecord::decode(&bytes, chains.get(&scope))?)), bytes.len())),
        None => Ok((None, 0)),
    }
}

impl DirtyEntry {
    /// Returns the record, unless the entry has no events any more.
    fn record(&self) -> Option<Arc<EntryRecord>> {
        (!self.record.positions.is_empty()).then(|| Arc::clone(&self.record))
    }

    /// Writes the record after the index records that it needs, and before deleting its old index terms.
    ///
    /// They usually share a batch. If a crash separates them, an index is left only with keys that readers ignore.
    fn write(
        mut self,
        document: &Document,
        scope: &Scope,
        chains: &mut ChainNumbers,
        batches: &mut BatchWriter<'_>,
    ) -> Result<(), StoreError> {
        let name = document.name();
        if self.is_reindexed {
            batches.apply()?;
            let (start, end) = positions::overflow_range(scope, name);
            delete_range(batches.store, start, &end)?;
        }
        let record = Arc::make_mut(&mut self.record);
        for (key, value) in record.positions.spill(scope, name) {
            batches.change(key, Some(value))?;
        }
        let terms = record.terms();
        for term in terms.iter().filter(|term| self.stored_terms.binary_search(term).is_err()) {
            batches.change(term.key(scope, name), Some(vec![ENTRY_RECORD_VERSION]))?;
        }
        let bytes = record.encode(chains);
        for (key, value) in chains.take_unwritten(scope) {
            batches.change(key, Some(value))?;
        }
        let bytes = if bytes.len() > VALUE_BYTES_MAX { OVERSIZED_RECORD.to_vec() } else { bytes };
        batches.change(
            keys::document_in(scope, Kind::Entry, name),
            (!record.positions.is_empty()).then_some(bytes),
        )?;
        let mut old = self.stored_terms.iter().filter(|term| terms.binary_search(term).is_err());
        old.try_for_each(|term| batches.change(term.key(scope, name), None))
    }
}

/// Applies changes to the store in order, in as few batches as its limits allow.
struct BatchWriter<'s> {
    store: &'s mut dyn Store,
    batch: WriteBatch,
}

impl BatchWriter<'_> {
    fn change(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), StoreError> {
        match value {
            Some(value) => self.batch.put(key, value),
            None => self.batch.delete(key),
        }
        if self.batch.len() == BATCH_KEYS_MAX || self.batch.bytes() > BATCH_BYTES {
            self.apply()
        } else {
            Ok(())
        }
    }

    fn apply(&mut self) -> Result<(), StoreError> {
        if self.batch.is_empty() { Ok(()) } else { self.store.apply(std::mem::take(&mut self.batch)) }
    }
}
