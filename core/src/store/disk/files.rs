//! Helpers for files of the store.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::store::StoreError;

/// Returns a function that wraps an I/O error with the failed action and its path.
pub(super) fn io_error(during: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |source| StoreError::Io { during, path: path.to_path_buf(), source }
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error("syncing the directory", dir))
}
