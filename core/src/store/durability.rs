//! Conditions under which a power loss can destroy acknowledged writes, although every flush succeeded.

use std::path::PathBuf;

/// The reason why a store cannot promise that its flushes survive a power loss.
///
/// The store works normally, and survives a crash of its process. The message names the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PowerLossRisk {
    /// The file system makes nothing durable, with either engine: tmpfs, ramfs, or a `volatile` overlay.
    #[error(
        "the store in {} is not durable: its file system is in memory or ignores fsync, so a power loss or a \
         reboot loses acknowledged writes; move the data directory to a disk",
        dir.display()
    )]
    VolatileFileSystem {
        /// The directory of the engine's files.
        dir: PathBuf,
    },

    /// Sled needs synchronous writes to its log, and the file system does not provide them.
    #[error(
        "the store in {} is not durable: sled needs synchronous writes (`chattr +S`), and {cause}, so a power \
         loss can damage the store and lose acknowledged writes; switch to redb (`driftless migrate-store --to \
         redb`), or move the data directory to ext4, XFS, Btrfs or F2FS and make the node's user its owner",
        dir.display()
    )]
    NoSynchronousWrites {
        /// The directory of the engine's files.
        dir: PathBuf,
        /// Why synchronous writes are unavailable.
        cause: String,
    },
}
