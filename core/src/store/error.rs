//! Errors between a replica and its disk.

use std::path::PathBuf;
use std::{fmt, io};

use super::{BATCH_BYTES_MAX, BATCH_KEYS_MAX, KEY_BYTES_MAX, StoreEngine, VALUE_BYTES_MAX};

/// The reason why a store refused a call or failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A key exceeds [`KEY_BYTES_MAX`]. The store is unchanged and usable.
    #[error("key of {bytes} bytes exceeds the limit of {KEY_BYTES_MAX}")]
    KeyTooLong {
        /// Length of the key.
        bytes: usize,
    },

    /// A value exceeds [`VALUE_BYTES_MAX`]. The store is unchanged and usable.
    #[error("value of {bytes} bytes under key {} exceeds the limit of {VALUE_BYTES_MAX}", DisplayKey(key))]
    ValueTooLarge {
        /// Key of the value.
        key: Vec<u8>,
        /// Length of the value.
        bytes: usize,
    },

    /// A batch exceeds [`BATCH_KEYS_MAX`] or [`BATCH_BYTES_MAX`]. The store is unchanged and usable.
    #[error(
        "batch of {keys} keys and {bytes} bytes exceeds the limit of {BATCH_KEYS_MAX} keys or {BATCH_BYTES_MAX} bytes"
    )]
    BatchTooLarge {
        /// Keys in the batch.
        keys: usize,
        /// Bytes of keys and values in the batch.
        bytes: usize,
    },

    /// Stored data does not match its checksum, its format, or the acknowledgement mark.
    ///
    /// The store changed nothing. If it is open, its other records stay readable.
    #[error("stored state is damaged{}: {reason}", KeyNote(key.as_deref()))]
    Damaged {
        /// The damaged record, `None` if the damage concerns the whole store.
        key: Option<Vec<u8>>,
        /// The damage, and advice on how to recover.
        reason: String,
    },

    /// The disk failed, for example because it is full.
    ///
    /// Acknowledged batches are kept. A failed `apply` or `flush` also poisons the store.
    #[error("{during} failed at {}", path.display())]
    Io {
        /// The action that failed.
        during: &'static str,
        /// File or directory.
        path: PathBuf,
        /// The failure as the operating system or the engine reported it.
        source: io::Error,
    },

    /// Free space on the disk has fallen below the reserve. The store changed nothing.
    #[error(transparent)]
    NoRoom(#[from] LowDiskSpace),

    /// The disk has no space for the second copy that compaction or migration writes. The store is unchanged.
    #[error(
        "compaction needs {needed_bytes} bytes on the disk of {}, and {free_bytes} are free above the \
         reserve; free some, or move the data directory to a larger disk",
        dir.display()
    )]
    NoRoomToRewrite {
        /// The store's directory.
        dir: PathBuf,
        /// Bytes that are free above the reserve.
        free_bytes: u64,
        /// Bytes that the new copy may take.
        needed_bytes: u64,
    },

    /// An earlier `apply` or `flush` failed.
    ///
    /// Batches acknowledged before that failure are safe on disk. Reopening the store makes it usable again.
    #[error("the store is closed because an earlier write failed; open it again")]
    Poisoned,

    /// Another process, or another store in this process, has the directory open. The call changed nothing.
    #[error(
        "{} is in use{}; is a daemon running there? Use that daemon's API, stop it, or choose another directory",
        dir.display(),
        HolderNote(*holder)
    )]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// Process id that the holder wrote into the lock file, if it was readable.
        holder: Option<u32>,
    },

    /// The configured engine differs from the one that the store uses. The call changed nothing.
    #[error(
        "the store in {} uses {found}, and the settings name {wanted}: name {found} or no engine, or stop \
         the node and run `driftless migrate-store --to {wanted}`",
        dir.display()
    )]
    OtherEngine {
        /// The directory.
        dir: PathBuf,
        /// The engine that the store uses.
        found: StoreEngine,
        /// The configured engine.
        wanted: StoreEngine,
    },

    /// A newer version wrote the directory. The call changed nothing.
    #[error(
        "store format {found} is newer than the newest supported one, {supported}; use the version that wrote it, or a later one"
    )]
    NewerFormat {
        /// Format of the directory.
        found: u32,
        /// Newest format that this version reads.
        supported: u32,
    },

    /// A record has another encoding version than this software reads. The call changed nothing.
    ///
    /// The replica rebuilds records of an older version from the log. A newer record needs a newer version of
    /// the software.
    #[error(
        "a record has version {found}, and this software reads version {supported}; use the version that wrote it, or a later one"
    )]
    RecordVersion {
        /// Version of the record.
        found: u8,
        /// The version that this software reads.
        supported: u8,
    },

    /// The directory is not empty, and no store wrote it. The call changed nothing.
    #[error(
        "{} is not a store: it contains {entry:?} and no format record; choose an empty directory",
        dir.display()
    )]
    ForeignDirectory {
        /// The directory.
        dir: PathBuf,
        /// One of the entries that do not belong to a store.
        entry: String,
    },
}

impl StoreError {
    /// Returns whether the only problem is a record that an older version wrote.
    pub fn is_older_record(&self) -> bool {
        matches!(self, StoreError::RecordVersion { found, supported } if found < supported)
    }
}

/// Error for a write while the free disk space is below the reserve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the disk of {} has {free_bytes} bytes left, and {reserve_bytes} are kept in reserve: the node refuses \
     writes until space is freed; free some, or move the data directory to a larger disk",
    dir.display()
)]
pub struct LowDiskSpace {
    /// A directory on that disk.
    pub dir: PathBuf,
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Bytes of the reserve.
    pub reserve_bytes: u64,
}

/// Formats a key for messages: escapes bytes that are not text, and bounds the length.
struct DisplayKey<'a>(&'a [u8]);

impl fmt::Display for DisplayKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES_MAX: usize = 80;
        let shown = &self.0[..self.0.len().min(SHOWN_BYTES_MAX)];
        let more = if shown.len() < self.0.len() { "…" } else { "" };
        write!(f, "\"{}{more}\"", shown.escape_ascii())
    }
}

struct KeyNote<'a>(Option<&'a [u8]>);

impl fmt::Display for KeyNote<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |key| write!(f, " at key {}", DisplayKey(key)))
    }
}

struct HolderNote(Option<u32>);

impl fmt::Display for HolderNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |process| write!(f, " by process {process}"))
    }
}
