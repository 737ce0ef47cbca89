//! A store wrapper for tests, which records every call and injects scripted failures.
//!
//! Tests share its [`OperationLog`] with the code that acknowledges writes. The recorded order proves that each
//! acknowledgement follows the flush that makes its write durable.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use super::{PowerLossRisk, ScanOrder, Store, StoreError, StoreUsage, Visit, WriteBatch};

/// One entry of an [`OperationLog`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreOperation {
    /// A batch was applied.
    Apply {
        /// Keys in the batch.
        keys: usize,
        /// Bytes of keys and values in the batch.
        bytes: usize,
    },
    /// A flush succeeded, so every earlier batch is durable.
    Flush,
    /// An apply or a flush failed.
    Failed,
    /// The test added a note between two operations, such as an acknowledgement.
    Note(String),
}

/// An ordered record of operations. Clones share it.
///
/// It grows without limit, so only tests should use it.
#[derive(Debug, Default, Clone)]
pub struct OperationLog(Arc<Mutex<Vec<StoreOperation>>>);

impl OperationLog {
    /// Records an event outside of the store, for example an acknowledgement.
    pub fn note(&self, what: impl Into<String>) {
        self.push(StoreOperation::Note(what.into()));
    }

    /// Returns all entries so far, oldest first.
    pub fn operations(&self) -> Vec<StoreOperation> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn push(&self, operation: StoreOperation) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }
}

/// Which calls of a [`RecordingStore`] fail, by their number counted from 1.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ScriptedFailures {
    /// Number of the `apply` call that fails, without applying any of its batch.
    pub apply: Option<u64>,
    /// Number of the `flush` call that fails, without making anything durable.
    pub flush: Option<u64>,
}

/// Wraps a store, records its operations in order and injects failures.
///
/// An injected failure poisons the store, as a real failure does.
#[derive(Debug)]
pub struct RecordingStore<S> {
    inner: S,
    log: OperationLog,
    faults: ScriptedFailures,
    applies: u64,
    flushes: u64,
    poisoned: bool,
}

impl<S: Store> RecordingStore<S> {
    /// Wraps `inner` and records its operations in `log`.
    pub fn new(inner: S, log: OperationLog) -> RecordingStore<S> {
        RecordingStore::with_faults(inner, log, ScriptedFailures::default())
    }

    /// Wraps `inner`. The operations in `faults` fail with [`StoreError::Io`].
    pub fn with_faults(inner: S, log: OperationLog, faults: ScriptedFailures) -> RecordingStore<S> {
        RecordingStore { inner, log, faults, applies: 0, flushes: 0, poisoned: false }
    }

    /// Returns the log that this store writes to.
    pub fn log(&self) -> &OperationLog {
        &self.log
    }

    /// Returns the wrapped store.
    pub fn inner(&self) -> &S {
        &self.inner
    }

    /// Unwraps the store, for example to crash it.
    pub fn into_inner(self) -> S {
        self.inner
    }

    fn check_open(&self) -> Result<(), StoreError> {
        if self.poisoned { Err(StoreError::Poisoned) } else { Ok(()) }
    }

    fn record(
        &mut self,
        operation: StoreOperation,
        result: Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.log.push(if result.is_ok() { operation } else { StoreOperation::Failed });
        result
    }

    fn injected(&mut self, during: &'static str) -> StoreError {
        self.poisoned = true;
        StoreError::Io {
            during,
            path: PathBuf::from("recording store"),
            source: std::io::Error::other("injected failure"),
        }
    }
}

impl<S: Store> Store for RecordingStore<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_open()?;
        self.inner.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.check_open()?;
        self.inner.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.check_open()?;
        self.applies += 1;
        let operation = StoreOperation::Apply { keys: batch.len(), bytes: batch.bytes() };
        let result = if self.faults.apply == Some(self.applies) {
            Err(self.injected("apply"))
        } else {
            self.inner.apply(batch)
        };
        self.record(operation, result)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.check_open()?;
        self.flushes += 1;
        let result = if self.faults.flush == Some(self.flushes) {
            Err(self.injected("flush"))
        } else {
            self.inner.flush()
        };
        self.record(StoreOperation::Flush, result)
    }

    fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        self.inner.power_loss_risk()
    }

    fn space(&self) -> StoreUsage {
        self.inner.space()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::store::{MemoryStore, conformance};

    #[test]
    fn recording_store_passes_the_conformance_suite() {
        let make = || RecordingStore::new(MemoryStore::new(), OperationLog::default());
        conformance::run(make, |store| {
            let mut disk = store.into_inner();
            disk.crash();
            RecordingStore::new(disk, OperationLog::default())
        });
    }

    #[test]
    fn the_log_shows_whether_the_flush_precedes_the_acknowledgement() {
        let log = OperationLog::default();
        let mut store = RecordingStore::new(MemoryStore::new(), log.clone());

        store.apply(price("4.20")).unwrap();
        store.flush().unwrap();
        log.note("acknowledged");

        let expected = [
            StoreOperation::Apply { keys: 1, bytes: 9 },
            StoreOperation::Flush,
            StoreOperation::Note("acknowledged".into()),
        ];
        assert_eq!(store.log().operations(), expected);
    }

    #[test]
    fn an_injected_apply_failure_changes_nothing_on_disk() {
        let faults = ScriptedFailures { apply: Some(2), ..ScriptedFailures::default() };
        let mut store = RecordingStore::with_faults(MemoryStore::new(), OperationLog::default(), faults);
        store.apply(price("1.00")).unwrap();
        store.flush().unwrap();

        assert!(matches!(store.apply(price("2.00")), Err(StoreError::Io { .. })));

        assert!(matches!(store.get(b"price"), Err(StoreError::Poisoned)));
        let disk = store.into_inner();
        assert_eq!(disk.get(b"price").unwrap().unwrap(), b"1.00");
    }

    #[test]
    fn an_injected_flush_failure_poisons() {
        let faults = ScriptedFailures { flush: Some(1), ..ScriptedFailures::default() };
        let log = OperationLog::default();
        let store = RecordingStore::with_faults(MemoryStore::new(), log.clone(), faults);

        let mut disk = conformance::poisoned_after_a_failed_flush(store).into_inner();

        disk.crash();
        assert_eq!(disk.get(b"price").unwrap(), None);
        assert!(!log.operations().contains(&StoreOperation::Flush));
    }

    fn price(amount: &str) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put("price", amount);
        batch
    }
}
