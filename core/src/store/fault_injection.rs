//! A store with injected disk faults, for simulation. Its faults are deterministic, and it counts each kind.
//!
//! The disk is a [`MemoryStore`] behind a simulated device with these faults:
//!
//! - Reads and writes fail at random. A failed write may still have reached the device.
//! - The device is full until the test frees it.
//! - Single records suffer bit rot: they fail their checksum until they are rewritten.
//! - A power loss persists each unflushed batch fully, partly or not at all, independently of the others. This
//!   simulates torn and reordered writes.
//!
//! Recovery then rolls back every batch from the first incomplete one on, as [`Store`] requires of an engine.
//!
//! [`FaultyStore::after_power_loss`] reopens the disk. [`FaultyStore::image`] returns the contents of a backup.

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use super::memory::SharedBytes;
use super::{MemoryReads, MemoryStore, ScanOrder, Store, StoreError, StoreUsage, Visit, WriteBatch};

/// A kind of injected disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreFault {
    /// Applying a batch failed. The batch may or may not have reached the device.
    FailedWrite,
    /// A flush failed. The batches that it covered do not count as durable.
    FailedFlush,
    /// A write found the device full.
    FullDisk,
    /// A read failed.
    ReadError,
    /// A read or scan found a record that does not match its checksum.
    Rot,
    /// The power failed, and some unflushed batches were lost.
    LostWrite,
    /// The power failed, and the first lost batch had reached the device in part.
    TornWrite,
    /// The power failed, and a batch after the first lost one had reached the device whole. The engine undid
    /// it.
    ReorderedWrite,
}

impl StoreFault {
    /// All kinds of failure.
    pub const ALL: [Self; 8] = [
        Self::FailedWrite,
        Self::FailedFlush,
        Self::FullDisk,
        Self::ReadError,
        Self::Rot,
        Self::LostWrite,
        Self::TornWrite,
        Self::ReorderedWrite,
    ];
}

impl fmt::Display for StoreFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FailedWrite => "failed writes",
            Self::FailedFlush => "failed flushes",
            Self::FullDisk => "writes to a full disk",
            Self::ReadError => "read errors",
            Self::Rot => "rotten records",
            Self::LostWrite => "lost writes",
            Self::TornWrite => "torn writes",
            Self::ReorderedWrite => "reordered writes",
        })
    }
}

/// Number of failures of each kind. All stores with clones of this value share the counts.
#[derive(Debug, Clone, Default)]
pub struct FaultCounts(Arc<[AtomicU64; StoreFault::ALL.len()]>);

impl FaultCounts {
    /// Returns the number of failures of one kind.
    pub fn of(&self, fault: StoreFault) -> u64 {
        self.0[fault as usize].load(Ordering::Relaxed)
    }

    fn count(&self, fault: StoreFault) {
        self.0[fault as usize].fetch_add(1, Ordering::Relaxed);
    }
}

/// Failure rates, in failures per million calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailureRates {
    /// Failing calls of [`Store::apply`].
    pub writes: u64,
    /// Failing calls of [`Store::flush`] that have something to flush.
    pub flushes: u64,
    /// Failing calls of [`Store::get`] and [`Store::scan`].
    pub reads: u64,
}

/// A store on a failing disk. Without rates, a full disk or rot it behaves like a [`MemoryStore`].
#[derive(Debug, Default)]
pub struct FaultyStore {
    disk: MemoryStore,
    rates: Cell<FailureRates>,
    /// State of the random number generator. It is a cell because reads also advance it.
    rng_state: Cell<u64>,
    is_full: Cell<bool>,
    /// Values that rotted, identified by their address in memory. A rewritten record is sound, even with
    /// equal bytes.
    ///
    /// The list only grows, because a loss of power may bring a rotten value back.
    rotten: RefCell<Vec<SharedBytes>>,
    counts: FaultCounts,
    poisoned: bool,
}

impl FaultyStore {
    /// Creates a store on this disk. The seed determines its failures.
    pub fn new(disk: MemoryStore, seed: u64, counts: FaultCounts) -> Self {
        Self { disk, rng_state: Cell::new(seed), counts, ..Self::default() }
    }

    /// Sets the failure rates of all later calls.
    pub fn set_rates(&self, rates: FailureRates) {
        self.rates.set(rates);
    }

    /// Sets whether the device is full.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.set(is_full);
    }

    /// Corrupts the record at index `number` (in key order, modulo the number of records) if `may_rot` accepts its key,
    /// and returns the key.
    pub fn rot(&self, number: u64, may_rot: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let index = number.checked_rem(self.disk.len() as u64)?;
        let (key, value) = self.disk.records().nth(usize::try_from(index).ok()?)?;
        if !may_rot(key) {
            return None;
        }
        self.rotten.borrow_mut().push(Arc::clone(value));
        Some(key.to_vec())
    }

    /// Returns the keys of all records, damaged ones included.
    pub fn keys(&self) -> Vec<Vec<u8>> {
        self.disk.records().map(|(key, _)| key.to_vec()).collect()
    }

    /// Returns the store that a node finds on the device after a loss of power.
    pub fn after_power_loss(&self) -> Self {
        let mut kept = self.disk.unflushed();
        let mut torn = false;
        let mut reordered = false;
        for batch in 0..self.disk.unflushed() {
            let is_whole = self.below(2) == 0;
            let is_in_part = self.below(2) == 0;
            if kept < batch {
                reordered |= is_whole;
            } else if !is_whole {
                (kept, torn) = (batch, is_in_part);
            }
        }
        if kept < self.disk.unflushed() {
            self.counts.count(StoreFault::LostWrite);
        }
        for (is_so, fault) in [(torn, StoreFault::TornWrite), (reordered, StoreFault::ReorderedWrite)] {
            if is_so {
                self.counts.count(fault);
            }
        }
        self.with(self.disk.fork_keeping(kept))
    }

    /// Copies the durable state as a backup does, including its damage.
    pub fn image(&self) -> Self {
        self.with(self.disk.fork())
    }

    /// Returns the reads so far: see [`MemoryStore::reads`].
    pub fn reads(&self) -> MemoryReads {
        self.disk.reads()
    }

    fn with(&self, disk: MemoryStore) -> Self {
        Self {
            disk,
            rates: self.rates.clone(),
            // The new store needs other random numbers. Otherwise a failure at its start would repeat without
            // end.
            rng_state: Cell::new(self.draw()),
            is_full: self.is_full.clone(),
            rotten: self.rotten.clone(),
            counts: self.counts.clone(),
            poisoned: false,
        }
    }

    /// Draws the next number with SplitMix64 (Steele, Lea and Flood, 2014).
    fn draw(&self) -> u64 {
        let state = self.rng_state.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.rng_state.set(state);
        let mut mixed = state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&self, end: u64) -> u64 {
        self.draw() % end
    }

    /// Returns whether a call fails. A rate of 0 draws no number.
    fn fails(&self, per_million: u64) -> bool {
        per_million > 0 && self.below(1_000_000) < per_million
    }

    fn check_open(&self) -> Result<(), StoreError> {
        if self.poisoned { Err(StoreError::Poisoned) } else { Ok(()) }
    }

    fn failure(&self, fault: StoreFault, during: &'static str) -> StoreError {
        self.counts.count(fault);
        let source = match fault {
            StoreFault::FullDisk => io::ErrorKind::StorageFull.into(),
            _ => io::Error::other(fault.to_string()),
        };
        StoreError::Io { during, path: PathBuf::from("simulated disk"), source }
    }

    fn poison(&mut self, fault: StoreFault, during: &'static str) -> StoreError {
        self.poisoned = true;
        self.failure(fault, during)
    }

    /// Fails if the record has rotted.
    fn check_sound(&self, key: &[u8]) -> Result<(), StoreError> {
        let rotten = self.rotten.borrow();
        if rotten.is_empty() {
            return Ok(());
        }
        let value = self.disk.value(key);
        if value.is_some_and(|value| rotten.iter().any(|gone| Arc::ptr_eq(gone, value))) {
            self.counts.count(StoreFault::Rot);
            let reason = "the record does not match its checksum".to_owned();
            Err(StoreError::Damaged { key: Some(key.to_vec()), reason })
        } else {
            Ok(())
        }
    }
}

impl Store for FaultyStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_open()?;
        if self.fails(self.rates.get().reads) {
            return Err(self.failure(StoreFault::ReadError, "reading"));
        }
        self.check_sound(key)?;
        self.disk.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        const SEEN_MAX: u64 = 4;
        self.check_open()?;
        // A failing scan stops at its start or after up to three entries.
        let mut left = self.fails(self.rates.get().reads).then(|| self.below(SEEN_MAX));
        let mut outcome = Ok(());
        self.disk.scan(start, end, order, &mut |key, value| {
            if left == Some(0) {
                outcome = Err(self.failure(StoreFault::ReadError, "scanning"));
            } else {
                outcome = self.check_sound(key);
            }
            left = left.map(|left| left.saturating_sub(1));
            if outcome.is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        outcome
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.check_open()?;
        batch.check_limits()?;
        if batch.is_empty() {
            return Ok(());
        }
        if self.is_full.get() {
            return Err(self.poison(StoreFault::FullDisk, "applying a batch"));
        }
        if self.fails(self.rates.get().writes) {
            if self.below(2) == 0 {
                self.disk.apply(batch)?;
            }
            return Err(self.poison(StoreFault::FailedWrite, "applying a batch"));
        }
        self.disk.apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.check_open()?;
        if self.disk.unflushed() == 0 {
            return Ok(());
        }
        if self.is_full.get() {
            return Err(self.poison(StoreFault::FullDisk, "flushing"));
        }
        if self.fails(self.rates.get().flushes) {
            return Err(self.poison(StoreFault::FailedFlush, "flushing"));
        }
        self.disk.flush()
    }

    fn start_flush(&mut self) -> Result<super::PendingFlush, StoreError> {
        self.check_open().map(|()| super::PendingFlush::default())
    }

    fn finish_flush(&mut self) -> Result<(), StoreError> {
        self.flush()
    }

    fn space(&self) -> StoreUsage {
        self.disk.space()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::store::conformance;

    #[test]
    fn a_disk_that_loses_power_passes_the_conformance_suite() {
        let mut seed = 0;
        let make = || {
            seed += 1;
            FaultyStore::new(MemoryStore::new(), seed, FaultCounts::default())
        };
        conformance::run(make, |store| store.after_power_loss());
    }

    #[test]
    fn failed_flush_poisons_and_may_lose_the_batch() {
        let mut kept = 0;
        let mut lost = 0;
        for seed in 0..64 {
            let store = FaultyStore::new(MemoryStore::new(), seed, FaultCounts::default());
            store.set_rates(FailureRates { flushes: 1_000_000, ..FailureRates::default() });
            let store = conformance::poisoned_after_a_failed_flush(store);
            assert_eq!(store.counts.of(StoreFault::FailedFlush), 1);
            match store.after_power_loss().get(b"price").unwrap() {
                Some(_) => kept += 1,
                None => lost += 1,
            }
        }
        assert!(kept > 0 && lost > 0, "{kept} {lost}");
    }

    #[test]
    fn failed_batch_is_either_absent_or_complete() {
        let mut there = 0;
        let mut absent = 0;
        for seed in 0..64 {
            let mut store = filled(seed);
            store.set_rates(FailureRates { writes: 1_000_000, ..FailureRates::default() });
            let mut batch = WriteBatch::default();
            batch.put("a", "new");
            batch.put("b", "new");
            assert!(matches!(store.apply(batch), Err(StoreError::Io { .. })));
            assert!(matches!(store.get(b"a"), Err(StoreError::Poisoned)));
            let found = store.after_power_loss();
            match (value(&found, "a").as_str(), value(&found, "b").as_str()) {
                ("new", "new") => there += 1,
                ("old", "old") => absent += 1,
                torn => panic!("{torn:?}"),
            }
        }
        assert!(there > 0 && absent > 0, "{there} {absent}");
    }

    #[test]
    fn power_loss_keeps_flushed_batches_and_a_prefix_of_the_rest() {
        let counts = FaultCounts::default();
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..256 {
            let mut store = FaultyStore::new(MemoryStore::new(), seed, counts.clone());
            put(&mut store, "a", "1");
            store.flush().unwrap();
            for next in ["2", "3", "4"] {
                put(&mut store, "a", next);
            }
            lengths.insert(value(&store.after_power_loss(), "a"));
        }
        assert_eq!(lengths, ["1", "2", "3", "4"].map(str::to_owned).into());
        for fault in [StoreFault::LostWrite, StoreFault::TornWrite, StoreFault::ReorderedWrite] {
            assert!(counts.of(fault) > 20, "{fault}: {}", counts.of(fault));
        }
    }

    #[test]
    fn full_disk_accepts_writes_after_it_is_freed_and_reopened() {
        let mut store = filled(1);
        store.set_full(true);
        let mut batch = WriteBatch::default();
        batch.put("a", "new");
        let refused = store.apply(batch);
        let kind = |error: StoreError| match error {
            StoreError::Io { source, .. } => Some(source.kind()),
            _ => None,
        };
        assert_eq!(refused.map_err(kind), Err(Some(io::ErrorKind::StorageFull)));

        let mut store = store.after_power_loss();
        assert_eq!(value(&store, "a"), "old", "reading goes on");
        store.set_full(false);
        put(&mut store, "a", "new");
        store.flush().unwrap();
    }

    #[test]
    fn corrupt_record_is_reported_until_it_is_rewritten() {
        let mut store = filled(1);
        assert_eq!(store.rot(7, |_| true).unwrap(), b"b");
        let named = |outcome: Result<_, StoreError>| match outcome {
            Err(StoreError::Damaged { key, .. }) => key,
            _ => None,
        };
        assert_eq!(named(store.get(b"b").map(drop)).unwrap(), b"b");
        let mut seen = vec![];
        let scanned = store.scan(b"", b"z", ScanOrder::Ascending, &mut |key, _| {
            seen.push(key.to_vec());
            ControlFlow::Continue(())
        });
        assert_eq!((named(scanned).unwrap(), seen), (b"b".to_vec(), vec![b"a".to_vec()]));
        assert!(named(store.image().get(b"b").map(drop)).is_some(), "copied with the disk");

        put(&mut store, "b", "old");
        assert_eq!(value(&store, "b"), "old");
        store.flush().unwrap();
        assert_eq!(value(&store.after_power_loss(), "b"), "old");
    }

    #[test]
    fn corruption_returns_if_the_overwrite_is_lost() {
        let rotten = (0..64).any(|seed| {
            let mut store = filled(seed);
            store.rot(0, |_| true).unwrap();
            put(&mut store, "a", "new");
            store.after_power_loss().get(b"a").is_err()
        });
        assert!(rotten);
    }

    #[test]
    fn read_failures_are_deterministic_per_seed() {
        let run = |seed| {
            let store = filled(seed);
            store.set_rates(FailureRates { reads: 300_000, ..FailureRates::default() });
            (0..100).map(|_| store.get(b"a").is_err()).collect::<Vec<_>>()
        };
        assert_eq!(run(3), run(3));
        assert_ne!(run(3), run(4));
        assert!((10..60).contains(&run(5).iter().filter(|failed| **failed).count()));
    }

    fn filled(seed: u64) -> FaultyStore {
        let mut store = FaultyStore::new(MemoryStore::new(), seed, FaultCounts::default());
        put(&mut store, "a", "old");
        put(&mut store, "b", "old");
        store.flush().unwrap();
        store
    }

    fn put(store: &mut FaultyStore, key: &str, value: &str) {
        let mut batch = WriteBatch::default();
        batch.put(key, value);
        store.apply(batch).unwrap();
    }

    fn value(store: &FaultyStore, key: &str) -> String {
        String::from_utf8(store.get(key.as_bytes()).unwrap().unwrap()).unwrap()
    }
}
