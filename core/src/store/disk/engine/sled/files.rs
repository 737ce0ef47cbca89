//! Sled's small files: its settings, and the snapshot of its page table that it writes at each start.
//!
//! Sled syncs neither its settings nor its directory. This module repairs what a crash can therefore leave.

use std::path::{Path, PathBuf};
use std::{fs, io};

use sled::{DiskPtr, Serialize as _};

pub(super) const CONF_FILE: &str = "conf";
pub(super) const BLOBS_DIR: &str = "blobs";
const SNAPSHOT_PREFIX: &str = "snap.";
/// Extension of a snapshot until sled has synced it.
const UNFINISHED: &str = "generating";

/// A snapshot of sled's page table.
#[derive(Debug, Default)]
pub(super) struct PageTableSnapshot {
    /// The LSN from which sled replays its log.
    pub(super) lsn: u64,
    /// For each page, the greatest offset in the log at which one of its fragments begins.
    pub(super) offsets: Vec<u64>,
}

impl PageTableSnapshot {
    /// Returns the newest valid snapshot in a directory, or an empty one.
    pub(super) fn newest(dir: &Path) -> io::Result<Self> {
        let all = snapshots(dir)?.iter().map(|path| Self::read(path)).collect::<io::Result<Vec<_>>>()?;
        Ok(all.into_iter().flatten().max_by_key(|snapshot| snapshot.lsn).unwrap_or_default())
    }

    /// Returns `None` if the file is incomplete or damaged.
    fn read(path: &Path) -> io::Result<Option<Self>> {
        // The length of the contents lies between them and the checksum.
        Ok(without_crc(&fs::read(path)?, size_of::<u64>()).and_then(Self::parse))
    }

    fn parse(mut contents: &[u8]) -> Option<Self> {
        if contents.len() < size_of::<i64>() {
            return None;
        }
        let bytes = &mut contents;
        let lsn = u64::try_from(Option::<i64>::deserialize(bytes).ok()??).ok()?;
        let _active_segment = Option::<u64>::deserialize(bytes).ok()?;
        let mut offsets = vec![];
        while !bytes.is_empty() {
            // A page begins with its number of fragments. A free one has 0, and a pointer without a size.
            let (fragments, mut offset) = (u8::deserialize(bytes).ok()?, 0);
            for _ in 0..fragments.max(1) {
                let (_lsn, DiskPtr::Inline(at) | DiskPtr::Blob(at, _)) =
                    <(i64, DiskPtr)>::deserialize(bytes).ok()?;
                if fragments > 0 {
                    let _size = u64::deserialize(bytes).ok()?;
                }
                offset = offset.max(at);
            }
            offsets.push(offset);
        }
        Some(Self { lsn, offsets })
    }
}

/// Completes or removes the files of an interrupted start, which sled would report as damage.
pub(super) fn repair_interrupted_start(dir: &Path) -> io::Result<()> {
    for path in snapshots(dir)? {
        if path.extension().is_some_and(|extension| extension == UNFINISHED) {
            match PageTableSnapshot::read(&path)? {
                // Only the rename was lost. Sled may already have zeroed segments that the older snapshot needs.
                Some(PageTableSnapshot { lsn, .. }) => {
                    fs::rename(&path, dir.join(format!("{SNAPSHOT_PREFIX}{lsn:016X}")))?
                }
                None => fs::remove_file(&path)?,
            }
        }
    }
    // The settings are constants, and sled writes them again.
    let conf = dir.join(CONF_FILE);
    match fs::read(&conf) {
        Ok(bytes) if bytes.len() <= 8 || without_crc(&bytes, 0).is_none() => fs::remove_file(&conf),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn snapshots(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    let found =
        entries.iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(SNAPSHOT_PREFIX));
    Ok(found.map(fs::DirEntry::path).collect())
}

/// Returns the contents of a file that ends with `unchecked_bytes` and a matching CRC-32.
fn without_crc(bytes: &[u8], unchecked_bytes: usize) -> Option<&[u8]> {
    let (rest, crc) = bytes.split_last_chunk()?;
    let contents = &rest[..rest.len().checked_sub(unchecked_bytes)?];
    (crc32fast::hash(contents) == u32::from_le_bytes(*crc)).then_some(contents)
}
