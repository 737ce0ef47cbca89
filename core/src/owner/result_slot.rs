//! The cell through which one thread returns a result to another.

use std::sync::{Arc, Mutex, PoisonError};

/// Cell through which another thread returns a result.
///
/// The thread and the task that waits for it do not depend on the type of the result, so they are compiled once
/// instead of once for each type.
pub struct ResultSlot<T>(Arc<Mutex<Option<T>>>);

impl<T> ResultSlot<T> {
    /// Sets the result.
    pub fn fill(&self, result: T) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
    }

    /// Returns the result, unless the other thread ended without one.
    pub fn take(&self) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl<T> Default for ResultSlot<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for ResultSlot<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
