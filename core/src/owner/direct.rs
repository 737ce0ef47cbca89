//! The lock around a writer thread's state, and access to it from other threads, which saves two thread wake-ups.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::{Commit, WriterStopped};
use crate::store::StoreError;

/// Accesses the state on the caller's thread while the writer thread does not use it.
///
/// Its closures block the writer thread, so they must be short, and they may overtake queued requests. It does not keep
/// the writer thread alive.
#[derive(Debug)]
pub struct DirectReader<T>(Weak<StateSlot<T>>);

/// The result of [`DirectReader::try_stage`].
#[derive(Debug)]
#[must_use]
pub struct StagedDirectly<R> {
    /// What the closure returned.
    pub result: R,
    /// Whether the caller has to request a commit, which any write through a [`Handle`](super::Handle) does.
    pub needs_commit: bool,
}

impl<T> DirectReader<T> {
    pub(super) fn of(slot: &Arc<StateSlot<T>>) -> Self {
        Self(Arc::downgrade(slot))
    }

    /// Runs `read` on the state if it is durable. Returns `None` instead of blocking if it is not, or is in use or closed.
    pub fn try_read<R>(&self, read: impl FnOnce(&T) -> R) -> Option<R> {
        let slot = self.0.upgrade()?;
        let guard = slot.0.try_lock().ok()?;
        guard.state.as_deref().filter(|_| guard.is_durable).map(read)
    }

    /// Runs `read` like [`DirectReader::try_read`], even if the state has changes that are not durable.
    pub fn try_read_uncommitted<R>(&self, read: impl FnOnce(&T) -> R) -> Option<R> {
        let slot = self.0.upgrade()?;
        let guard = slot.0.try_lock().ok()?;
        guard.state.as_deref().map(read)
    }
}

impl<T: Commit> DirectReader<T> {
    /// Runs `read` on durable state, first waiting for any commit in progress.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> Result<R, WriterStopped> {
        let slot = self.0.upgrade().ok_or(WriterStopped)?;
        let mut guard = slot.0.lock().map_err(|_| WriterStopped)?;
        if !guard.is_durable {
            guard.write(|_| ())?;
        }
        guard.state.as_deref().map(read).ok_or(WriterStopped)
    }

    /// Runs `write` and commits it on the caller's thread, or returns `write` unused if the state is in use.
    ///
    /// The caller then queues it, so that concurrent writes still share a commit. A failed commit stops the writer
    /// thread.
    pub fn try_write<R, F: FnOnce(&mut T) -> R>(&self, write: F) -> Result<Result<R, WriterStopped>, F> {
        let Some(slot) = self.0.upgrade() else { return Ok(Err(WriterStopped)) };
        let Ok(mut guard) = slot.0.try_lock() else { return Err(write) };
        Ok(guard.write(write))
    }

    /// Runs `write` on the caller's thread without a commit, or returns it unused if the state is in use or closed, or
    /// reads are waiting for it to be durable.
    pub fn try_stage<R, F: FnOnce(&mut T) -> R>(&self, write: F) -> Result<StagedDirectly<R>, F> {
        let Some(slot) = self.0.upgrade() else { return Err(write) };
        let Ok(mut guard) = slot.0.try_lock() else { return Err(write) };
        let is_allowed = !guard.refuses_staging;
        let Some(mut state) = guard.state.take_if(|_| is_allowed) else { return Err(write) };
        let result = write(&mut state);
        let needs_commit = !state.may_defer_commit();
        guard.is_durable = !needs_commit && state.is_durable();
        guard.state = Some(state);
        Ok(StagedDirectly { result, needs_commit })
    }
}

/// The state behind its lock.
#[derive(Debug)]
pub(super) struct StateSlot<T>(Mutex<LockedState<T>>);

#[derive(Debug)]
struct LockedState<T> {
    /// Taken out during each change, so that nobody sees a state that an error or a panic left half written.
    state: Option<Box<T>>,
    is_durable: bool,
    refuses_staging: bool,
}

/// Guard that makes [`DirectReader::try_stage`] fail.
pub(super) struct StagingRefusal<'a, T>(&'a StateSlot<T>);

impl<T> Drop for StagingRefusal<'_, T> {
    fn drop(&mut self) {
        self.0.lock().refuses_staging = false;
    }
}

impl<T> StateSlot<T> {
    pub(super) fn new(state: T) -> Self {
        Self(Mutex::new(LockedState {
            state: Some(Box::new(state)),
            is_durable: true,
            refuses_staging: false,
        }))
    }

    pub(super) fn is_durable(&self) -> bool {
        self.lock().is_durable
    }

    pub(super) fn refuse_staging(&self) -> StagingRefusal<'_, T> {
        self.lock().refuses_staging = true;
        StagingRefusal(self)
    }

    pub(super) fn read(&self, read: impl FnOnce(&mut T)) -> Result<(), StoreError> {
        self.lock().state.as_deref_mut().map(read).ok_or(StoreError::Poisoned)
    }

    /// Changes the state, and drops it if that fails.
    pub(super) fn change<R>(
        &self,
        change: impl FnOnce(&mut T) -> Result<R, StoreError>,
    ) -> Result<R, StoreError>
    where
        T: Commit,
    {
        self.lock().change(change)
    }

    pub(super) fn take(&self) -> Result<Box<T>, StoreError> {
        self.lock().state.take().ok_or(StoreError::Poisoned)
    }

    fn lock(&self) -> MutexGuard<'_, LockedState<T>> {
        // A read that panicked has changed nothing.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Commit> LockedState<T> {
    fn change<R>(&mut self, change: impl FnOnce(&mut T) -> Result<R, StoreError>) -> Result<R, StoreError> {
        let mut state = self.state.take().ok_or(StoreError::Poisoned)?;
        let result = change(&mut state)?;
        self.is_durable = state.is_durable();
        self.state = Some(state);
        Ok(result)
    }

    fn write<R>(&mut self, write: impl FnOnce(&mut T) -> R) -> Result<R, WriterStopped> {
        let written = self.change(|state| {
            let result = write(state);
            let committed = state.commit().map(|()| result);
            committed
                .inspect_err(|error| tracing::error!(%error, "the commit failed, and the store is closed"))
        });
        written.map_err(|_| WriterStopped)
    }
}
