//! Free space on a disk, and the reserve that a node never writes into.

use std::path::Path;

/// The reserve in bytes, and the largest part of the disk that it may take: one eighth.
const RESERVE_BYTES: u64 = 16 << 20;
const RESERVE_SHARE: u64 = 8;

/// Free space on the disk of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeDiskSpace {
    /// Bytes that are free.
    pub free_bytes: u64,
    /// Bytes that the node leaves free, so that operators can still clean up.
    pub reserve_bytes: u64,
}

impl FreeDiskSpace {
    /// Measures the free space. Returns `None` if the system does not report it.
    pub fn of(dir: &Path) -> Option<FreeDiskSpace> {
        let disk = rustix::fs::statvfs(dir).ok()?;
        let [free_bytes, total_bytes] =
            [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Some(FreeDiskSpace { free_bytes, reserve_bytes: reserve(total_bytes) })
    }
}

fn reserve(total_bytes: u64) -> u64 {
    RESERVE_BYTES.min(total_bytes / RESERVE_SHARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_of_a_small_disk_is_one_eighth() {
        assert_eq!((reserve(1 << 30), reserve(8 << 20)), (RESERVE_BYTES, 1 << 20));
    }
}
