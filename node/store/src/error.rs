//! The one error type of the store.

use std::io;
use std::path::PathBuf;

use driftless_core::name::NameError;
use driftless_core::owner::Stopped;
use driftless_core::replica::{OpenError, PastError, WriteError};
use driftless_core::store::StoreError;
use driftless_sync::bundle::{BundleError, ImportError};

/// Why a call failed. A failed write has changed nothing, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The text names no entry.
    #[error(transparent)]
    Name(#[from] NameError),
    /// There is no such entry.
    #[error("{0} does not exist")]
    NotFound(String),
    /// JSON cannot express the value.
    #[error("{key} cannot be stored: {source}")]
    Encode {
        /// The entry.
        key: String,
        /// What cannot be expressed.
        source: serde_json::Error,
    },
    /// The entry is no value of the type that the program asks for.
    #[error("{key} is no value of this type: {source}")]
    Decode {
        /// The entry.
        key: String,
        /// What differs.
        source: serde_json::Error,
    },
    /// A rule of the program refuses the value: see [`Store::set_rule`](crate::Store::set_rule).
    #[error("{key} is refused: {reason}")]
    Refused {
        /// The entry.
        key: String,
        /// What the rule said.
        reason: String,
    },
    /// The collection has as many entries as it can have, deleted ones included.
    #[error("the collection {collection} has {max} entries, deleted ones included: begin another one")]
    Full {
        /// The collection.
        collection: String,
        /// The limit.
        max: usize,
    },
    /// The writes do not fit into one atomic group.
    #[error("a group has at most {writes_max} writes and {bytes_max} bytes, all in one collection: {found}")]
    Group {
        /// Most writes.
        writes_max: usize,
        /// Most bytes.
        bytes_max: usize,
        /// What was found.
        found: String,
    },
    /// The replica refuses the write.
    #[error(transparent)]
    Write(WriteError),
    /// The state at that time cannot be shown.
    #[error(transparent)]
    Past(#[from] PastError),
    /// The disk failed. After a failed write the store is closed: open it again, and look whether the write is there.
    #[error(transparent)]
    Disk(#[from] StoreError),
    /// The directory cannot be opened as a store.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A file of the store cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// The file is not what the store expects.
    #[error("{}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The directory holds a store already.
    #[error("{} holds a store already: choose an empty directory", .0.display())]
    Occupied(PathBuf),
    /// This store cannot admit others.
    #[error("only the first store of a fleet admits others: call this there")]
    NotTheFirst,
    /// The other side belongs to another fleet, or was removed from this one.
    #[error("{0}")]
    Stranger(String),
    /// The exchange with another store ended early. Both keep what they have received.
    #[error("the exchange ended early: {0}")]
    Exchange(String),
    /// The bundle cannot be read further. What was read before is kept.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The bundle was not taken. What was read before is kept.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The call is for a store of its own. A running node admits others and exchanges data by itself.
    #[error("this store belongs to a running node, which admits others and exchanges data by itself")]
    OfNode,
    /// The running node takes no writes of entries now.
    #[error("{0}")]
    NotYet(String),
    /// The named hubs, separated by commas, would end their sessions over entries.
    #[error("the capability entries is missing at hub {0}: upgrade each, or revoke it if it is gone")]
    OldHub(String),
    /// The store is closed, because its disk failed or its node has stopped.
    #[error("the store is closed, because its disk failed or its node has stopped: open it again")]
    Closed,
}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::Closed
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotFound(document) => Self::NotFound(document.name().to_owned()),
            WriteError::Store(error) => Self::Disk(error),
            error => Self::Write(error),
        }
    }
}

impl Error {
    /// Returns a function that adds the path of a file to an error of the system.
    pub(crate) fn file(path: &std::path::Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        |source| Self::File { path, source }
    }
}
