//! Migration of a store to another format or engine. The old store is retained as a backup.
//!
//! Migration copies the entries into a new generation, and hard-links the old files into `before-format-N`, where N is
//! the new format. Finally it switches the format record to the new generation. An interruption before that step leaves
//! the store unchanged; a store of an older format then migrates at its next start. A format that changes records must
//! convert them in [`migrate`], between the two generations.
//!
//! | format | layout |
//! | --- | --- |
//! | 1 | sled's files and the mark are next to the format record; the flush count is among the records |
//! | 2 | generations, with sled |
//! | 3 | generations, with redb |

use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};

use super::DiskOptions;
use super::compact::GenerationCopy;
use super::directory::{LOCK_FILE, StoreDirectory};
use super::engine::StoreEngine;
use super::files::{io_error, sync_dir};
use super::recovery;
use crate::store::StoreError;

const BACKUP_PREFIX: &str = "before-format-";
const BACKUP_UNFINISHED: &str = "before-format-new";

/// Moves a store to an engine and its format, and returns the path of the backup.
pub(super) fn migrate(
    directory: &mut StoreDirectory,
    to: StoreEngine,
    options: &DiskOptions,
) -> Result<PathBuf, StoreError> {
    // Opening also removes the files of an interrupted attempt, which frees disk space for this one.
    let mut former = recovery::open_current(directory, options)?;
    let bytes = directory.bytes().map_err(io_error("measuring the store", &directory.path))?;
    directory.check_free_space(bytes)?;
    let mut rewrite = GenerationCopy::begin(directory, to, options)?;
    while !rewrite.copy(&former)? {}
    drop(rewrite.finish()?);
    // Closing the old engine makes the backup complete.
    former.close()?;
    drop(former);
    let backup = back_up(directory, to)?;
    directory.switch(to)?;
    Ok(backup)
}

/// Hard-links the files of a store into a backup directory, replacing an earlier backup of that name.
///
/// A release that reads the old format accepts that directory as a store. Links are safe and take no space, because the
/// old files are never written after the migration. File systems without hard links get copies.
fn back_up(directory: &StoreDirectory, to: StoreEngine) -> Result<PathBuf, StoreError> {
    let dir = &directory.path;
    let unfinished = dir.join(BACKUP_UNFINISHED);
    let backup = dir.join(format!("{BACKUP_PREFIX}{}", to.format()));
    for stale in [&unfinished, &backup].into_iter().filter(|stale| stale.exists()) {
        fs::remove_dir_all(stale).map_err(io_error("removing an unfinished backup", stale))?;
    }
    link(dir, &unfinished, &directory.next())
        .map_err(io_error("keeping the store as it was", &unfinished))?;
    fs::rename(&unfinished, &backup).map_err(io_error("naming the backup", &backup))?;
    sync_dir(dir)?;
    Ok(backup)
}

fn link(from: &Path, to: &Path, without: &Path) -> io::Result<()> {
    let entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    fs::create_dir(to)?;
    for entry in entries {
        let name = entry.file_name();
        let path = entry.path();
        if name == LOCK_FILE || path == without || is_backup(&name.to_string_lossy()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            link(&path, &to.join(name), without)?;
        } else if fs::hard_link(&path, to.join(&name)).is_err() {
            fs::copy(&path, to.join(&name))?;
            File::open(to.join(name))?.sync_all()?;
        }
    }
    File::open(to)?.sync_all()
}

/// Returns the backups in a store's directory.
pub(super) fn backups(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries
        .iter()
        .filter(|entry| is_backup(&entry.file_name().to_string_lossy()))
        .map(DirEntry::path)
        .collect())
}

fn is_backup(name: &str) -> bool {
    name.starts_with(BACKUP_PREFIX) || name.starts_with(recovery::BACKUP_PREFIX)
}
