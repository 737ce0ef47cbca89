//! An fsync that is detached from its store, so that no lock on the store is held while the device works.

use std::fmt;

use super::{Store, StoreError};

/// The fsync that [`Store::start_flush`] has left to do. The default has nothing to do.
#[derive(Default)]
pub struct PendingFlush(Option<Box<WaitForDevice>>);

type WaitForDevice = dyn FnOnce() -> Result<(), StoreError> + Send;

impl PendingFlush {
    /// Wraps a function that returns once the store's writes are on the device.
    pub fn new(fsync: impl FnOnce() -> Result<(), StoreError> + Send + 'static) -> Self {
        Self(Some(Box::new(fsync)))
    }

    /// Runs the fsync on the calling thread.
    pub fn wait(self) -> Result<(), StoreError> {
        self.0.map_or(Ok(()), |fsync| fsync())
    }
}

impl fmt::Debug for PendingFlush {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PendingFlush").finish_non_exhaustive()
    }
}

/// Whether a write waits for the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fsync {
    Now,
    /// The write survives a crash of the process, and a later flush makes it durable.
    Later,
}

impl Fsync {
    pub(crate) fn flush(self, store: &mut dyn Store) -> Result<(), StoreError> {
        match self {
            Self::Now => tracing::trace_span!("flush").in_scope(|| store.flush()),
            Self::Later => store.start_flush().map(drop),
        }
    }
}
