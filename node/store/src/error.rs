//! The one error type of the store.

use std::io;
use std::path::PathBuf;

use driftless_core::name::NameError;
use driftless_core::owner::WriterStopped;
use driftless_core::replica::{OpenError, PastError, WriteError};
use driftless_core::store::StoreError;
use driftless_sync::bundle::{BundleError, ImportError};

/// Error of a store operation. A failed write has changed nothing, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The key or name is not valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// There is no such entry.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The entry to create already exists.
    #[error("{0} exists already")]
    AlreadyExists(String),
    /// The entry is not at the version that a transaction expects.
    #[error("{0} has changed since it was read: read it again and repeat the change")]
    VersionMismatch(String),
    /// The transaction was aborted with this reason. A program returns it from its closure to write nothing.
    #[error("{0}")]
    Aborted(String),
    /// Other writers changed what a transaction reads before each of its attempts could commit.
    #[error("the transaction conflicted with concurrent writes of the same entries too often")]
    Contended,
    /// An attempt of an async transaction has to wait for an entry. Return it from the closure, which runs again.
    #[error("the transaction is waiting for an entry")]
    Pending,
    /// The conflict has been resolved, or has gained or lost a side, since it was listed.
    #[error("the conflict of {0} has changed since it was listed: list the conflicts again")]
    StaleConflict(String),
    /// A trim has dropped a part of this side of a conflict.
    #[error("a trim has dropped a part of this side of the conflict of {0}: write the wanted value instead")]
    PartialSide(String),
    /// The store's invitation does not grant this access.
    #[error("this store has no {access} access to the space {space}: its invitation does not grant it")]
    Forbidden {
        /// The space.
        space: String,
        /// The access that is missing.
        access: crate::Access,
    },
    /// Some replicas run a release that lacks a feature.
    #[error("the capability {capability} is missing at {}: upgrade each, or remove it if it is gone", stores.join(", "))]
    Unsupported {
        /// The feature.
        capability: &'static str,
        /// The stores or hubs that lack it.
        stores: Vec<String>,
    },
    /// Trimming has removed commits after the cursor.
    #[error(
        "the history of {0} was trimmed beyond this cursor: read the current state, and continue from a later cursor"
    )]
    CursorExpired(String),
    /// The cursor is from another store or space, or this store was restored from an earlier backup.
    #[error("this cursor is not from {0} at this store, or the store was restored from an earlier backup")]
    CursorUnknown(String),
    /// Events already read from a log have been invalidated, because the store that wrote them was removed from the
    /// fleet.
    #[error("events of {0} that were read earlier have been withdrawn, because their store was removed")]
    Withdrawn(String),
    /// No peer has acknowledged the writes in time. They are durable here, and still sync later.
    #[error("no peer has acknowledged the writes within {0:?}")]
    Unacknowledged(std::time::Duration),
    /// The text is not a cursor, a version, or the name of a table or log.
    #[error("{text:?} is not a {expected}")]
    Parse {
        /// The start of the text.
        text: String,
        /// The kind of value that was expected.
        expected: &'static str,
    },
    /// The history cannot be exported.
    #[error(transparent)]
    Export(#[from] driftless_core::export::ExportError),
    /// JSON cannot express the value.
    #[error("{key} cannot be stored: {source}")]
    Encode {
        /// The entry.
        key: String,
        /// The serialization error.
        source: serde_json::Error,
    },
    /// The stored entry does not deserialize as the requested type.
    #[error("{key} is not a valid value of this type: {source}")]
    Decode {
        /// The entry.
        key: String,
        /// The deserialization error.
        source: serde_json::Error,
    },
    /// A validation rule rejects the value: see [`Store::set_rule`](crate::Store::set_rule).
    #[error("{key} is refused: {reason}")]
    Refused {
        /// The entry.
        key: String,
        /// The rule's error message.
        reason: String,
    },
    /// No longer returned, because a space has no limit of keys.
    #[error("the collection {collection} has {max} entries, deleted ones included: begin another one")]
    Full {
        /// The collection.
        collection: String,
        /// The limit.
        max: usize,
    },
    /// The writes do not fit into one transaction or group.
    #[error("a transaction has at most {writes_max} writes and {bytes_max} bytes, all in one space: {found}")]
    Group {
        /// Maximum number of writes.
        writes_max: usize,
        /// Maximum number of bytes.
        bytes_max: usize,
        /// The actual amount that exceeds a limit.
        found: String,
    },
    /// The replica refuses the write.
    #[error(transparent)]
    Write(WriteError),
    /// The state at the requested time cannot be reconstructed.
    #[error(transparent)]
    Past(#[from] PastError),
    /// The disk failed. After a failed write the store is closed: reopen it and check whether the write was applied.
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
        /// The I/O error.
        source: io::Error,
    },
    /// A file of the store is missing or has invalid content.
    #[error("{}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The directory already contains a store.
    #[error("{} holds a store already: choose an empty directory", .0.display())]
    Occupied(PathBuf),
    /// The first store's directory may be a restored backup, which may not know of a later trim.
    #[error("this directory was copied or restored: sync it with a store that is up to date before you trim")]
    Restored,
    /// Only the first store of a fleet can invite or remove members, or trim.
    #[error("only the first store of a fleet can admit others and trim: call this there")]
    NotTheFirst,
    /// The other side belongs to another fleet, or was removed from this one.
    #[error("{0}")]
    Stranger(String),
    /// Synchronisation with another store ended early. Both keep what they have received.
    #[error("the exchange ended early: {0}")]
    Exchange(String),
    /// The bundle cannot be read further. What was read before is kept.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The bundle's import failed. What was imported before the failure is kept.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The call needs a standalone store. This one belongs to a running node, which manages membership and
    /// synchronisation itself.
    #[error("this store belongs to a running node, which admits others and exchanges data by itself")]
    OfNode,
    /// The running node does not accept writes of entries at the moment.
    #[error("{0}")]
    NotYet(String),
    /// The named hubs, separated by commas, run a release that does not support entries and would end sessions that
    /// carry them.
    #[error("the capability entries is missing at hub {0}: upgrade each, or revoke it if it is gone")]
    OldHub(String),
    /// The store is closed, because its disk failed or its node has stopped.
    #[error("the store is closed, because its disk failed or its node has stopped: open it again")]
    Closed,
}

impl From<WriterStopped> for Error {
    fn from(_: WriterStopped) -> Self {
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
    /// Returns a function that wraps an I/O error with the path of its file.
    pub(crate) fn file(path: &std::path::Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        |source| Self::File { path, source }
    }
}
