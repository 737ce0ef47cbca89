//! The storage abstraction: an ordered key-value store with atomic batches and an explicit durable flush (fsync).
//!
//! A replica reaches its disk only through [`Store`]. The implementations are:
//!
//! - [`DiskStore`] stores records in files.
//! - [`MemoryStore`] stores records in memory, for tests and simulation.
//! - [`RecordingStore`] wraps another store, records every call and injects scripted failures.
//! - [`FaultyStore`] injects the random failures of real disks.
//! - [`OverlayStore`] buffers changes in memory and leaves the underlying store untouched.
//!
//! [`conformance`] is the test suite that every implementation must pass.
//!
//! A store is used by a single writer thread, which applies a batch, flushes once, and then acknowledges. A store knows
//! nothing about events, documents or peers.

pub mod atomic_file;
pub mod conformance;
mod disk;
mod durability;
mod error;
mod fault_injection;
mod free_space;
pub(crate) mod keys;
mod memory;
mod overlay;
mod pending_flush;
mod recording;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

pub use disk::{BACKGROUND_MS, DiskOptions, DiskStore, STORE_FORMAT, StoreEngine, UnknownEngine};
pub use durability::PowerLossRisk;
pub use error::{LowDiskSpace, StoreError};
pub use fault_injection::{FailureRates, FaultCounts, FaultyStore, StoreFault};
pub use free_space::FreeDiskSpace;
pub use memory::{MemoryReads, MemoryStore};
pub use overlay::OverlayStore;
pub(crate) use pending_flush::Fsync;
pub use pending_flush::PendingFlush;
pub use recording::{OperationLog, RecordingStore, ScriptedFailures, StoreOperation};

#[doc(hidden)]
pub use crate::compat::store::*;

/// Maximum length of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;

/// Maximum size of a value, in bytes (8 MiB).
///
/// Values of up to 5,000 bytes including their key are cheapest. An implementation may split larger ones.
pub const VALUE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of keys in one batch.
pub const BATCH_KEYS_MAX: usize = 400;

/// Maximum total size of the keys and values in one batch (16 MiB), which bounds its memory use.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// An ordered key-value store with atomic batches and an explicit durable flush.
///
/// A store is synchronous and has a single owner. Every call finishes its work before it returns, and calls never
/// overlap. Batches reach the disk atomically and in the order of their application. An implementation may write in the
/// background, so an unflushed batch may survive a crash. In that case every earlier batch survives too.
///
/// Two kinds of failure leave the store unchanged and usable:
///
/// - an exceeded limit, such as [`StoreError::KeyTooLong`]
/// - damage in a record that a batch was about to replace
///
/// Any other failure of [`apply`](Store::apply) or [`flush`](Store::flush) poisons the store, because memory and disk
/// may then differ. Every later call fails with [`StoreError::Poisoned`] until the store is reopened.
pub trait Store: Send + 'static {
    /// Returns the value of a key, or `None` if there is none.
    ///
    /// Fails with [`StoreError::Damaged`], which names the key, if the record does not match its checksum.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Visits the entries with `start <= key < end` in the given order until the visitor breaks.
    ///
    /// A range whose start is not below its end is empty. The scan sees every applied batch. It stops at the
    /// first damaged record with [`StoreError::Damaged`]. Entries visited before that were correct.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError>;

    /// Applies a batch, all or nothing. Readers see it at once, but it is not durable yet.
    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError>;

    /// Returns once every applied batch would survive a loss of power.
    ///
    /// Costs next to nothing if the owner applied nothing since the last flush. The guarantee depends on the file
    /// system: see [`power_loss_risk`](Store::power_loss_risk).
    fn flush(&mut self) -> Result<(), StoreError>;

    /// Hands every applied batch to the operating system, so that it survives a crash of the process, and returns the
    /// fsync that makes it survive a loss of power.
    ///
    /// The fsync needs no access to the store, which stays usable meanwhile. The batches are durable once
    /// [`PendingFlush::wait`] and then [`finish_flush`](Store::finish_flush) have succeeded. A flush that is dropped
    /// instead is covered by the next. The default implementation flushes at once.
    fn start_flush(&mut self) -> Result<PendingFlush, StoreError> {
        self.flush().map(|()| PendingFlush::default())
    }

    /// Completes the flushes that have been waited for, or fails if their fsync did.
    fn finish_flush(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns whether a write-ahead log is nearly full. [`start_flush`](Store::start_flush) leaves its checkpoint to a
    /// time when no client waits.
    fn is_checkpoint_due(&self) -> bool {
        false
    }

    /// Checkpoints the write-ahead log if that [is due](Store::is_checkpoint_due).
    fn checkpoint_if_due(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns why flushed batches may not survive a power loss on this file system.
    ///
    /// The default implementation, for adapters without files, returns `None`.
    fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        None
    }

    /// Returns the live bytes of the store and its size on disk. Both are 0 for stores in memory.
    fn space(&self) -> StoreUsage;

    /// Performs one step of compaction, which copies the live records to reclaim disk space.
    ///
    /// A step takes a few milliseconds. Compaction starts if `is_wanted`, or if garbage exceeds the implementation's
    /// limit. The store stays usable between steps. A failure ends the attempt and leaves the store unchanged and,
    /// unless the error says otherwise, usable. The default implementation does nothing.
    fn rewrite(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        let _ = is_wanted;
        Ok(CompactionStatus::Idle)
    }
}

/// Live bytes of a store, and its size on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreUsage {
    /// Bytes of all keys and values.
    pub live_bytes: u64,
    /// Bytes on disk. During compaction, the new copy does not count.
    pub disk_bytes: u64,
}

/// Progress of a store's compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionStatus {
    /// The store has nothing to compact.
    Idle,
    /// Compaction is in progress and needs further steps.
    UnderWay,
    /// This step completed the compaction.
    Done,
}

impl<S: Store + ?Sized> Store for Box<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        (**self).get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        (**self).scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        (**self).apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        (**self).flush()
    }

    fn start_flush(&mut self) -> Result<PendingFlush, StoreError> {
        (**self).start_flush()
    }

    fn finish_flush(&mut self) -> Result<(), StoreError> {
        (**self).finish_flush()
    }

    fn is_checkpoint_due(&self) -> bool {
        (**self).is_checkpoint_due()
    }

    fn checkpoint_if_due(&mut self) -> Result<(), StoreError> {
        (**self).checkpoint_if_due()
    }

    fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        (**self).power_loss_risk()
    }

    fn space(&self) -> StoreUsage {
        (**self).space()
    }

    fn rewrite(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        (**self).rewrite(is_wanted)
    }
}

/// Receives the key and value of one scanned entry, and decides whether the scan goes on.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Receives one entry of a scan that continues past damage. The value of a damaged record is `None`.
pub type VisitAround<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()> + 'a;

/// The direction of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanOrder {
    /// From the lowest key up.
    Ascending,
    /// From the highest key down.
    Descending,
}

/// A set of puts and deletes that a store applies atomically.
///
/// A later change of a key replaces an earlier one. Limits are checked by [`Store::apply`], not while the batch is
/// built.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct WriteBatch {
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
}

impl WriteBatch {
    /// Sets the value of a key.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.change(key.into(), Some(value.into()));
    }

    /// Removes a key. Removing an absent key changes nothing.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.change(key.into(), None);
    }

    /// Returns the number of keys that the batch changes.
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns whether the batch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns the bytes of all keys and values in the batch.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns each changed key with its new value, `None` for a deletion, in key order.
    pub fn changes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.changes.iter().map(|(key, value)| (key.as_slice(), value.as_deref()))
    }

    /// Checks every limit. Adapters call this before they change anything.
    pub fn check_limits(&self) -> Result<(), StoreError> {
        if self.len() > BATCH_KEYS_MAX || self.bytes > BATCH_BYTES_MAX {
            return Err(StoreError::BatchTooLarge { keys: self.len(), bytes: self.bytes });
        }
        for (key, value) in &self.changes {
            if key.len() > KEY_BYTES_MAX {
                return Err(StoreError::KeyTooLong { bytes: key.len() });
            }
            let bytes = value.as_ref().map_or(0, Vec::len);
            if bytes > VALUE_BYTES_MAX {
                return Err(StoreError::ValueTooLarge { key: key.clone(), bytes });
            }
        }
        Ok(())
    }

    fn change(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let key_bytes = key.len();
        self.bytes += key_bytes + value.as_ref().map_or(0, Vec::len);
        if let Some(replaced) = self.changes.insert(key, value) {
            self.bytes -= key_bytes + replaced.map_or(0, |value| value.len());
        }
    }
}

/// Visits a range as [`Store::scan`] does, but continues past damaged records.
///
/// The visitor receives `None` as the value of a damaged record. Returns whether the visitor stopped the scan.
pub fn scan_around<S: Store + ?Sized>(
    store: &S,
    (mut start, mut end): (Vec<u8>, Vec<u8>),
    order: ScanOrder,
    visit: &mut VisitAround<'_>,
) -> Result<ControlFlow<()>, StoreError> {
    loop {
        let mut flow = ControlFlow::Continue(());
        let outcome = store.scan(&start, &end, order, &mut |key, value| {
            flow = visit(key, Some(value));
            flow
        });
        match outcome {
            Ok(()) => return Ok(flow),
            Err(StoreError::Damaged { key: Some(key), .. }) if start <= key && key < end => {
                if visit(&key, None).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                match order {
                    ScanOrder::Ascending => start = [key.as_slice(), &[0]].concat(),
                    ScanOrder::Descending => end = key,
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the end of the range of all keys that start with `prefix`, for [`Store::scan`].
///
/// Returns `None` if the range has no end: the prefix is empty, or all its bytes are 255.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests;
