//! Atomic file writes: a file gets its final name only once it is complete and fsynced.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use driftless_core::store::atomic_file::{create_temporary, sync_directory_of};

use crate::cli::failure::CliError;

/// A file written under a temporary name and renamed by `finish`. Dropping it unfinished removes it.
pub(in crate::cli) struct AtomicOutputFile {
    file: File,
    temporary: PathBuf,
    path: PathBuf,
    finished: bool,
}

impl AtomicOutputFile {
    pub(in crate::cli) fn create(path: &Path, mode: u32) -> Result<Self, CliError> {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".part");
        let temporary = PathBuf::from(temporary);
        if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(CliError::Refused(format!(
                "{} is not a regular file; choose another path",
                path.display()
            )));
        }
        let file = create_temporary(&temporary, mode);
        let file = file.map_err(|source| CliError::io("write", temporary.display().to_string(), source))?;
        Ok(Self { file, temporary, path: path.to_owned(), finished: false })
    }

    pub(in crate::cli) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.file.write_all(bytes).map_err(|source| self.failed(source))
    }

    pub(in crate::cli) fn finish(mut self) -> Result<(), CliError> {
        let renamed = self.file.sync_all().and_then(|()| std::fs::rename(&self.temporary, &self.path));
        renamed.map_err(|source| self.failed(source))?;
        self.finished = true;
        sync_directory_of(&self.path).map_err(|source| self.failed(source))
    }

    fn failed(&self, source: std::io::Error) -> CliError {
        CliError::io("write", self.path.display().to_string(), source)
    }
}

impl Drop for AtomicOutputFile {
    fn drop(&mut self) {
        if !self.finished {
            // Ignore errors: the next attempt replaces the temporary file anyway.
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}
