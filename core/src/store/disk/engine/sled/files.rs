//! Sled's small files: its settings, and the snapshot of its page table that it writes at each start.
//!
//! Sled syncs neither its settings nor its directory. This module repairs what a crash can therefore leave.

use std::path::{Path, PathBuf};
use std::{fs, io};

use sled::Serialize as _;

pub(super) const CONF_FILE: &str = "conf";
pub(super) const BLOBS_DIR: &str = "blobs";
const SNAPSHOT_PREFIX: &str = "snap.";
/// Extension of a snapshot until sled has synced it.
const UNFINISHED: &str = "generating";

/// Returns the LSN from which sled will replay its log: that of the newest valid snapshot, or 0.
pub(super) fn snapshot_lsn(dir: &Path) -> io::Result<u64> {
    snapshots(dir)?.iter().try_fold(0, |newest, path| Ok(newest.max(read_snapshot_lsn(path)?.unwrap_or(0))))
}

/// Completes or removes the files of an interrupted start, which sled would report as damage.
pub(super) fn repair_interrupted_start(dir: &Path) -> io::Result<()> {
    for path in snapshots(dir)? {
        if path.extension().is_some_and(|extension| extension == UNFINISHED) {
            match read_snapshot_lsn(&path)? {
                // Only the rename was lost. Sled may already have zeroed segments that the older snapshot needs.
                Some(lsn) => fs::rename(&path, dir.join(format!("{SNAPSHOT_PREFIX}{lsn:016X}")))?,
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

/// Returns the LSN of a snapshot, or `None` if the file is incomplete or damaged.
fn read_snapshot_lsn(path: &Path) -> io::Result<Option<u64>> {
    let bytes = fs::read(path)?;
    // The contents begin with the LSN. Their length lies between them and the checksum.
    let contents =
        without_crc(&bytes, size_of::<u64>()).filter(|contents| contents.len() >= size_of::<i64>());
    Ok(contents.and_then(|mut contents| u64::try_from(Option::<i64>::deserialize(&mut contents).ok()??).ok()))
}

/// Returns the contents of a file that ends with `unchecked_bytes` and a matching CRC-32.
fn without_crc(bytes: &[u8], unchecked_bytes: usize) -> Option<&[u8]> {
    let (rest, crc) = bytes.split_last_chunk()?;
    let contents = &rest[..rest.len().checked_sub(unchecked_bytes)?];
    (crc32fast::hash(contents) == u32::from_le_bytes(*crc)).then_some(contents)
}
