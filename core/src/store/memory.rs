//! A store in memory for tests and simulation, with crashes and copied disks.
//!
//! Stores share keys and values, so thousands of stores and their copies fit into one process. A store keeps
//! one map with the visible state, and the information to undo unflushed batches.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::{ScanOrder, Store, StoreError, StoreUsage, Visit, WriteBatch};

/// Keeps records in memory. A crash drops unflushed batches.
#[derive(Debug, Default)]
pub struct MemoryStore {
    visible: RecordMap,
    /// The replaced values of each batch since the last flush, oldest batch first.
    undo: Vec<Vec<(SharedBytes, Option<SharedBytes>)>>,
    flushes: u64,
    reads: Cell<MemoryReads>,
}

/// Records and bytes that a store has read since its creation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryReads {
    /// Records that a call found or visited.
    pub records: u64,
    /// Bytes of their values.
    pub bytes: u64,
}

pub(crate) type SharedBytes = Arc<[u8]>;
type RecordMap = BTreeMap<SharedBytes, SharedBytes>;

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Simulates a power loss: drops every batch that was not flushed.
    pub fn crash(&mut self) {
        self.crash_keeping(0);
    }

    /// Simulates a power loss after the first `batches` unflushed batches reached the disk.
    ///
    /// A real engine writes in the background, so any number of the oldest batches may survive.
    pub fn crash_keeping(&mut self, batches: usize) {
        while self.undo.len() > batches {
            let replaced = self.undo.pop().expect("the loop condition leaves at least one");
            restore(&mut self.visible, &replaced);
        }
        self.undo.clear();
    }

    /// Copies the durable state, like an image of the disk taken while the power is off.
    pub fn fork(&self) -> MemoryStore {
        self.fork_keeping(0)
    }

    /// Copies the durable state and the first `batches` unflushed batches, as if those had reached the disk.
    pub fn fork_keeping(&self, batches: usize) -> MemoryStore {
        let mut visible = self.visible.clone();
        for replaced in self.undo.iter().skip(batches).rev() {
            restore(&mut visible, replaced);
        }
        MemoryStore { visible, flushes: self.flushes, ..MemoryStore::default() }
    }

    /// Copies every applied batch, as if all of them had reached the disk.
    pub fn fork_applied(&self) -> MemoryStore {
        self.fork_keeping(usize::MAX)
    }

    /// Returns the number of visible records.
    pub(super) fn len(&self) -> usize {
        self.visible.len()
    }

    /// Returns the visible records in key order.
    pub(crate) fn records(&self) -> impl Iterator<Item = (&SharedBytes, &SharedBytes)> {
        self.visible.iter()
    }

    /// Returns the stored value of a key without copying it.
    pub(super) fn value(&self, key: &[u8]) -> Option<&SharedBytes> {
        self.visible.get(key)
    }

    /// Returns the number of flushes.
    pub fn flushes(&self) -> u64 {
        self.flushes
    }

    /// Returns the reads so far. Tests use this to measure the cost of an operation.
    pub fn reads(&self) -> MemoryReads {
        self.reads.get()
    }

    fn note_read(&self, value: &SharedBytes) {
        let MemoryReads { records, bytes } = self.reads.get();
        self.reads.set(MemoryReads { records: records + 1, bytes: bytes + value.len() as u64 });
    }

    /// Returns the number of batches that a crash would drop.
    pub fn unflushed(&self) -> usize {
        self.undo.len()
    }
}

impl Store for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let value = self.visible.get(key).inspect(|value| self.note_read(value));
        Ok(value.map(|value| value.to_vec()))
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if start >= end {
            return Ok(());
        }
        let entries = self.visible.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        let mut visit = |(key, value): (&SharedBytes, &SharedBytes)| {
            self.note_read(value);
            visit(key, value)
        };
        // A visitor may stop the scan, which is no failure.
        let _stopped = match order {
            ScanOrder::Ascending => entries.into_iter().try_for_each(&mut visit),
            ScanOrder::Descending => entries.into_iter().rev().try_for_each(&mut visit),
        };
        Ok(())
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        batch.check_limits()?;
        if batch.is_empty() {
            return Ok(());
        }
        let mut replaced = Vec::with_capacity(batch.len());
        for (key, value) in batch.changes() {
            let key: SharedBytes = key.into();
            let old = match value {
                Some(value) => self.visible.insert(Arc::clone(&key), value.into()),
                None => self.visible.remove(&key),
            };
            replaced.push((key, old));
        }
        self.undo.push(replaced);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.undo.clear();
        self.flushes += 1;
        Ok(())
    }

    fn space(&self) -> StoreUsage {
        StoreUsage::default()
    }
}

/// Undoes one batch. A batch changes a key at most once, so the order does not matter.
fn restore(map: &mut RecordMap, replaced: &[(SharedBytes, Option<SharedBytes>)]) {
    for (key, old) in replaced {
        match old {
            Some(value) => map.insert(Arc::clone(key), Arc::clone(value)),
            None => map.remove(key),
        };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::store::conformance;

    #[test]
    fn memory_passes_the_conformance_suite() {
        conformance::run(MemoryStore::new, |mut store| {
            store.crash();
            store
        });
    }

    #[test]
    fn a_crash_drops_what_was_not_flushed() {
        let mut store = MemoryStore::new();
        put(&mut store, "till", "open");
        put(&mut store, "door", "open");
        store.flush().unwrap();
        put(&mut store, "till", "closed");
        put(&mut store, "till", "locked");
        let mut later = WriteBatch::default();
        later.delete("door");
        store.apply(later).unwrap();
        assert_eq!(store.unflushed(), 3);

        store.crash();

        assert_eq!(store.get(b"till").unwrap().unwrap(), b"open");
        assert_eq!(store.get(b"door").unwrap().unwrap(), b"open");
        assert_eq!((store.unflushed(), store.flushes()), (0, 1));
    }

    #[test]
    fn a_crash_may_keep_the_oldest_unflushed_batches() {
        let mut store = MemoryStore::new();
        for state in ["one", "two", "three"] {
            put(&mut store, "till", state);
        }

        store.crash_keeping(2);
        store.crash();

        assert_eq!(store.get(b"till").unwrap().unwrap(), b"two");
    }

    #[test]
    fn fork_copies_the_durable_state_and_is_independent() {
        let mut disk = MemoryStore::new();
        put(&mut disk, "till", "open");
        disk.flush().unwrap();
        put(&mut disk, "till", "closed");
        put(&mut disk, "lamp", "on");

        let mut copy = disk.fork();

        assert_eq!(copy.get(b"till").unwrap().unwrap(), b"open");
        assert_eq!(copy.get(b"lamp").unwrap(), None);
        assert_eq!(disk.get(b"till").unwrap().unwrap(), b"closed");
        put(&mut copy, "till", "stolen");
        copy.flush().unwrap();
        disk.crash();
        assert_eq!(disk.get(b"till").unwrap().unwrap(), b"open");
    }

    #[test]
    fn reads_are_counted() {
        let mut store = MemoryStore::new();
        for key in ["a", "b", "c"] {
            put(&mut store, key, "four");
        }
        let _ = store.get(b"a").unwrap();
        let _ = store.get(b"nothing").unwrap();
        store
            .scan(b"a", b"c", ScanOrder::Ascending, &mut |_, _| std::ops::ControlFlow::Continue(()))
            .unwrap();
        assert_eq!(store.reads(), MemoryReads { records: 3, bytes: 12 });
    }

    fn put(store: &mut MemoryStore, key: &str, value: &str) {
        let mut batch = WriteBatch::default();
        batch.put(key, value);
        store.apply(batch).unwrap();
    }
}
