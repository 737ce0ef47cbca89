//! The storage engines of a generation, sled and redb, behind one interface.
//!
//! Readers see applied changes at once, and a completed flush makes them durable. Neither engine guarantees that by
//! itself, and both may panic on damaged files. Each engine's submodule adds what is missing.

mod redb;
mod sled;

use std::ops::{ControlFlow, Range};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::str::FromStr;
use std::{fmt, io};

use serde::Deserialize;

use self::redb::Redb;
use self::sled::Sled;
use super::DiskOptions;
use super::files::io_error;
use crate::store::{PowerLossRisk, ScanOrder, StoreError};

pub use self::sled::BACKGROUND_MS;

/// A change of one entry: its key and its new value. `None` removes the entry.
pub(super) type EngineChange = (Vec<u8>, Option<Vec<u8>>);

/// A key-value pair in the engine.
pub(super) type EngineEntry = (Vec<u8>, Vec<u8>);

/// Visitor of the byte ranges that an engine would recover and that may contain the flush counter. It breaks to stop
/// the inspection.
pub(super) type VisitRecoverable<'a> = dyn FnMut(&[u8]) -> ControlFlow<()> + 'a;

/// The damage that an engine's file shows before the engine opens it.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    /// Whether recovery would end before the point that an earlier recovery reached.
    pub(super) is_truncated: bool,
    /// Ranges of the file that recovery would skip, and may then overwrite.
    pub(super) unreadable: Vec<Range<u64>>,
}

/// The embedded database that backs a disk store.
///
/// Sled writes little, which suits edges on flash memory and applications with many small writes. Redb needs less disk
/// space and memory, and is actively maintained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreEngine {
    /// sled 0.34.
    #[default]
    Sled,
    /// redb 5.
    Redb,
}

impl StoreEngine {
    /// All engines.
    pub const ALL: [StoreEngine; 2] = [StoreEngine::Sled, StoreEngine::Redb];

    /// Returns the name of the engine in settings and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            StoreEngine::Sled => "sled",
            StoreEngine::Redb => "redb",
        }
    }

    /// Returns the on-disk format number of a store with this engine.
    ///
    /// Sled uses format 2, which predates redb support. An older release can therefore read it, and rejects redb's
    /// format.
    pub(super) fn format(self) -> u32 {
        match self {
            StoreEngine::Sled => 2,
            StoreEngine::Redb => 3,
        }
    }

    /// Returns the name of the file that holds the engine's data.
    pub(super) fn file(self) -> &'static str {
        match self {
            StoreEngine::Sled => sled::LOG_FILE,
            StoreEngine::Redb => redb::FILE,
        }
    }
}

impl fmt::Display for StoreEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Error for an engine name other than `sled` or `redb`.
#[derive(Debug, thiserror::Error)]
#[error("the store engine must be sled or redb")]
pub struct UnknownEngine;

impl FromStr for StoreEngine {
    type Err = UnknownEngine;

    fn from_str(name: &str) -> Result<StoreEngine, UnknownEngine> {
        StoreEngine::ALL.into_iter().find(|engine| engine.name() == name).ok_or(UnknownEngine)
    }
}

/// An open database.
#[derive(Debug)]
pub(super) enum OpenEngine {
    Sled(Sled),
    Redb(Redb),
}

impl OpenEngine {
    /// Inspects an existing database without changing it, and calls `visit` with the bytes from which the counter
    /// `count_name` would be recovered.
    pub(super) fn inspect(
        engine: StoreEngine,
        dir: &Path,
        options: &DiskOptions,
        count_name: &[u8],
        visit: &mut VisitRecoverable<'_>,
    ) -> Result<Inspection, StoreError> {
        match engine {
            StoreEngine::Sled => sled::inspect(dir, visit).map_err(io_error("inspecting the log", dir)),
            StoreEngine::Redb => {
                // For redb, the counter's value can be read directly.
                let _ = visit(&Redb::recoverable_count(dir, options, count_name)?.unwrap_or_default());
                Ok(Inspection::default())
            }
        }
    }

    /// Opens the database in a directory, or creates an empty one.
    ///
    /// Everything readable on return is durable, except for the directory entries.
    pub(super) fn open(
        engine: StoreEngine,
        dir: &Path,
        options: &DiskOptions,
    ) -> Result<OpenEngine, StoreError> {
        match engine {
            StoreEngine::Sled => Sled::open(dir, options).map(OpenEngine::Sled),
            StoreEngine::Redb => Redb::open(dir, options).map(OpenEngine::Redb),
        }
    }

    /// Reads one entry. A failure names `key`, the record that the entry belongs to.
    pub(super) fn get(&self, entry: &[u8], key: Option<&[u8]>) -> Result<Option<Vec<u8>>, StoreError> {
        match self {
            OpenEngine::Sled(sled) => sled.get(entry, key),
            OpenEngine::Redb(redb) => redb.get(entry, key),
        }
    }

    /// Returns a double-ended iterator over the entries of a range.
    pub(super) fn entries(&self, range: Range<Vec<u8>>) -> Result<EngineIter<'_>, StoreError> {
        match self {
            OpenEngine::Sled(sled) => Ok(EngineIter::Sled(sled.entries(range))),
            OpenEngine::Redb(redb) => redb.entries(range).map(EngineIter::Redb),
        }
    }

    /// Returns whether one [`OpenEngine::apply`] is atomic with respect to crashes.
    pub(super) fn is_atomic(&self) -> bool {
        matches!(self, OpenEngine::Redb(_))
    }

    /// Returns why the engine's way of writing is unsafe on this file system.
    pub(super) fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        match self {
            OpenEngine::Sled(sled) => sled.power_loss_risk(),
            OpenEngine::Redb(_) => None,
        }
    }

    /// Applies changes and then the counter entry `count`. If the counter survives a crash, so do all these changes.
    pub(super) fn apply(&mut self, changes: &[EngineChange], count: &EngineEntry) -> Result<(), StoreError> {
        match self {
            OpenEngine::Sled(sled) => sled.apply(changes, count),
            OpenEngine::Redb(redb) => redb.apply(changes, count),
        }
    }

    /// Reads a counter entry, such as the flush count.
    pub(super) fn count(&self, name: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self {
            OpenEngine::Sled(sled) => sled.count(name),
            OpenEngine::Redb(redb) => redb.count(name),
        }
    }

    /// Returns once every applied change is on the device.
    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        match self {
            OpenEngine::Sled(sled) => sled.flush(),
            OpenEngine::Redb(redb) => redb.flush(),
        }
    }

    /// Makes every later flush fail, like a device that cannot sync.
    #[cfg(test)]
    pub(super) fn fail_to_sync(&mut self) {
        match self {
            OpenEngine::Sled(sled) => sled.fail_to_sync(),
            OpenEngine::Redb(redb) => redb.fail_to_sync(),
        }
    }
}

/// A double-ended iterator over a range of either engine.
pub(super) enum EngineIter<'a> {
    Sled(sled::SledIter<'a>),
    Redb(redb::RedbIter<'a>),
}

impl EngineIter<'_> {
    /// Returns the next entry from the end at which `order` begins.
    pub(super) fn next(&mut self, order: ScanOrder) -> Result<Option<EngineEntry>, StoreError> {
        match self {
            EngineIter::Sled(entries) => entries.next(order),
            EngineIter::Redb(entries) => entries.next(order),
        }
    }
}

/// The cause that an engine reports for a failure.
enum EngineFailure {
    /// The device or the operating system failed.
    Io(io::Error),
    /// The stored data is damaged.
    Damage(String),
}

/// Runs an engine call and turns its errors and panics into a [`StoreError`]. Engines panic on some damaged
/// files.
fn guarded<T, E: Into<EngineFailure>>(
    dir: &Path,
    during: &'static str,
    key: Option<&[u8]>,
    run: impl FnOnce() -> Result<T, E>,
) -> Result<T, StoreError> {
    let what = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(error)) => match error.into() {
            EngineFailure::Io(source) => return Err(io_error(during, dir)(source)),
            EngineFailure::Damage(what) => what,
        },
        Err(panic) => {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
            format!("an inconsistency ({})", message.unwrap_or("no message"))
        }
    };
    let reason = advice(dir, &format!("{during} found {what}"));
    Err(StoreError::Damaged { key: key.map(<[u8]>::to_vec), reason })
}

/// Returns an error that describes the damage in a directory and advises how to recover.
pub(super) fn damaged(dir: &Path, what: &str) -> StoreError {
    StoreError::Damaged { key: None, reason: advice(dir, what) }
}

fn advice(dir: &Path, what: &str) -> String {
    format!(
        "{what} in {}; keep a copy of it, then start with an empty directory, or accept the loss; let the \
         node fetch from peers before it takes writes",
        dir.display()
    )
}
