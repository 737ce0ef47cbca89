//! Opening the current generation without destroying what a damaged store still holds.
//!
//! Both engines change their files while they open. So a read-only inspection comes first:
//!
//! | finding | outcome |
//! | --- | --- |
//! | nothing, or a torn write at the end | the engine opens in place, and nothing is copied |
//! | acknowledged flushes are missing | the store is refused, and its files are unchanged |
//! | the same with `accept_loss` | the store is copied to `before-recovery-ID`, and the engine opens |
//! | unreadable segments before the end | the same; on a nearly full disk, only these segments are copied |
//!
//! An unreadable segment is no reason to refuse. A power loss leaves one if sled was just overwriting a free segment.
//! If the engine then fails to open, a full backup is written back, so the refused store is unchanged as well.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::DiskOptions;
use super::directory::{FORMAT_FILE, LOCK_FILE, StoreDirectory};
use super::engine::damaged;
use super::files::{io_error, sync_dir};
use super::generation::Generation;
use crate::ids::hex;
use crate::store::StoreError;

pub(super) const BACKUP_PREFIX: &str = "before-recovery-";
const BACKUP_UNFINISHED: &str = "before-recovery-new";
/// Maximum number of full backups. Further backups contain only the unreadable segments.
const FULL_BACKUPS_MAX: usize = 3;

/// Opens the generation that the format record names, and then removes all others.
///
/// The others stay if this one does not open, because they may be the only intact copy.
pub(super) fn open_current(
    directory: &StoreDirectory,
    options: &DiskOptions,
) -> Result<Generation, StoreError> {
    let (dir, engine) = (directory.files(), directory.engine());
    let findings = Generation::inspect(&dir, engine, options)?;
    let is_lossy = findings.loss.is_some();
    if let Some(loss) = findings.loss.filter(|_| !options.accept_loss) {
        return Err(damaged(&dir, &loss));
    }
    let generation = if is_lossy || !findings.unreadable.is_empty() {
        open_damaged(directory, options, &back_up(directory, is_lossy, &findings.unreadable)?)?
    } else {
        match Generation::open(&dir, engine, options) {
            // An interrupted compaction may hold the disk space that the engine needs.
            Err(StoreError::Io { source, .. }) if source.kind() == io::ErrorKind::StorageFull => {
                directory.remove_unfinished()?;
                Generation::open(&dir, engine, options)?
            }
            opened => opened?,
        }
    };
    directory.remove_others()?;
    Ok(generation)
}

/// The backup of a damaged generation.
struct Backup {
    path: PathBuf,
    /// Whether it equals the generation: it is complete, and not from an earlier start.
    is_exact: bool,
}

fn open_damaged(
    directory: &StoreDirectory,
    options: &DiskOptions,
    backup: &Backup,
) -> Result<Generation, StoreError> {
    match Generation::open(&directory.files(), directory.engine(), options) {
        Ok(generation) => {
            tracing::warn!(
                backup = %backup.path.display(),
                "parts of the store were unreadable because of a power loss or damage; they are preserved \
                 in the backup"
            );
            Ok(generation)
        }
        Err(error) if backup.is_exact => {
            restore(directory, &backup.path).map_err(io_error("writing back the backup", &backup.path))?;
            Err(error)
        }
        Err(StoreError::Damaged { key, reason }) => {
            let reason = format!("{reason}; {} keeps the unreadable parts", backup.path.display());
            Err(StoreError::Damaged { key, reason })
        }
        Err(error) => Err(error),
    }
}

/// Rolls the current generation back to a backup, and then removes the backup.
fn restore(directory: &StoreDirectory, backup: &Path) -> io::Result<()> {
    let (dir, saved) = (directory.files(), generation_in(directory, backup)?);
    for entry in fs::read_dir(&dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file()
            && entry.file_name() != LOCK_FILE
            && !saved.join(entry.file_name()).exists()
        {
            fs::remove_file(entry.path())?;
        }
    }
    copy_generation(&saved, &dir, None)?;
    fs::remove_dir_all(backup)
}

/// Copies the current generation, unless a backup of the same damage exists.
fn back_up(
    directory: &StoreDirectory,
    is_lossy: bool,
    unreadable: &[Range<u64>],
) -> Result<Backup, StoreError> {
    let root = &directory.path;
    let failed = |source| io_error("backing up the damaged store", root)(source);
    let log = directory.files().join(directory.engine().file());
    let backup =
        root.join(format!("{BACKUP_PREFIX}{}", damage_id(&log, is_lossy, unreadable).map_err(failed)?));
    if backup.exists() {
        return Ok(Backup { path: backup, is_exact: false });
    }
    let unfinished = root.join(BACKUP_UNFINISHED);
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished).map_err(failed)?;
    }
    let space = directory.check_free_space(directory.bytes().map_err(failed)?);
    let only = match space {
        Err(error) if is_lossy => return Err(error),
        Ok(()) if is_lossy || count_backups(root).map_err(failed)? < FULL_BACKUPS_MAX => None,
        _ => Some(unreadable),
    };
    if let Err(error) = copy_store(directory, &unfinished, only) {
        // If the removal fails too, the next attempt repeats it and reports the error.
        fs::remove_dir_all(&unfinished).ok();
        return Err(failed(error));
    }
    fs::rename(&unfinished, &backup).map_err(failed)?;
    sync_dir(root)?;
    Ok(Backup { path: backup, is_exact: only.is_none() })
}

/// Identifies damage by its bytes, so that a node in a restart loop makes one backup and not one for each start.
fn damage_id(log: &Path, is_lossy: bool, unreadable: &[Range<u64>]) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(log.parent().and_then(Path::file_name).unwrap_or_default().as_encoded_bytes());
    if is_lossy && log.exists() {
        hasher.update_reader(File::open(log)?)?;
    }
    for range in unreadable {
        hasher.update(&range.start.to_be_bytes()).update(&read(log, range)?);
    }
    Ok(hex(&hasher.finalize().as_bytes()[..8]))
}

fn count_backups(root: &Path) -> io::Result<usize> {
    let entries = fs::read_dir(root)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(BACKUP_PREFIX)).count())
}

/// Copies the format record and the current generation. With `only`, the engine's file gets just these ranges.
fn copy_store(directory: &StoreDirectory, to: &Path, only: Option<&[Range<u64>]>) -> io::Result<()> {
    let (from, generation) = (directory.files(), generation_in(directory, to)?);
    let log = directory.engine().file();
    copy_generation(&from, &generation, only.map(|_| log))?;
    if let Some(ranges) = only {
        let sparse = File::create(generation.join(log))?;
        for range in ranges {
            sparse.write_all_at(&read(&from.join(log), range)?, range.start)?;
        }
        sparse.sync_all()?;
    }
    copy_file(&directory.path.join(FORMAT_FILE), &to.join(FORMAT_FILE))?;
    [generation.as_path(), to].into_iter().try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Returns the path of the current generation within a backup.
fn generation_in(directory: &StoreDirectory, backup: &Path) -> io::Result<PathBuf> {
    Ok(backup.join(directory.files().strip_prefix(&directory.path).map_err(io::Error::other)?))
}

/// Copies the files of a generation and its `blobs/`. In format 1, the lock and other directories lie among them.
fn copy_generation(from: &Path, to: &Path, without: Option<&str>) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == "blobs" {
            copy_generation(&entry.path(), &to.join(name), None)?;
        } else if entry.file_type()?.is_file() && name != LOCK_FILE && name.to_str() != without {
            copy_file(&entry.path(), &to.join(name))?;
        }
    }
    File::open(to)?.sync_all()
}

/// Copies a file. An existing target is overwritten in place, so it keeps its owner and needs no further disk space.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let mut target = File::options().write(true).create(true).truncate(false).open(to)?;
    let bytes = io::copy(&mut File::open(from)?, &mut target)?;
    target.set_len(bytes)?;
    target.sync_all()
}

/// Reads a range of a file, as far as the file reaches.
fn read(path: &Path, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; range.end.min(file.metadata()?.len()).saturating_sub(range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}
