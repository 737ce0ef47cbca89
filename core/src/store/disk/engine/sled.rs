//! The sled engine, with three guarantees that sled lacks: durable writes, no deadlock, and a bounded time to close.
//!
//! **Durability.** Sled reuses segments as soon as it has written their replacements, so each write must be durable
//! when it returns. The log therefore has the sync attribute (`disk/file_system.rs`). A flush also fsyncs the log
//! through our own handle, for file systems without the attribute.
//!
//! **Deadlock.** All databases of a process share a pool of seven threads, which may fail to grow. Each full segment is
//! a task in that pool, and ends by taking its database's segment lock. A writer that needs a new segment holds that
//! lock while it waits for a truncation, which is a task in the same pool. Seven unwritten segments can thus block the
//! process forever. Three rules keep the pool from filling:
//!
//! - Sled gets one entry at a time, and must write a full segment before it gets the next. An entry rewrites a few
//!   pages of at most a quarter segment each. This rules out sled's batches, which cannot be flushed halfway, so the
//!   journal provides atomicity (`disk/generation.rs`).
//! - Only one database of the process writes an entry at a time.
//! - Sled's background thread is off, because it moves any number of pages without waiting. Sled still collects garbage
//!   as it writes, and compaction does the rest.

mod files;
mod log;

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use rustix::fs::Dir;

use self::files::{BLOBS_DIR, CONF_FILE, repair_interrupted_start};
use super::{EngineChange, EngineEntry, EngineFailure, guarded};
use crate::store::disk::file_system::make_synchronous;
use crate::store::disk::files::io_error;
use crate::store::disk::{DiskOptions, record};
use crate::store::{PowerLossRisk, ScanOrder, StoreError};

pub(super) use self::log::inspect;

/// Sled's log. It holds all data as long as `blobs/` stays empty.
pub(super) const LOG_FILE: &str = "db";

/// Name of the separate tree for the flush counter, which changes with every flush.
///
/// Sled rewrites a page, with all its entries, after ten changes to it. Stored among the records, the counter accounts
/// for a fifth of all bytes that an edge writes.
const COUNTS_TREE: &[u8] = b"counts";

/// Serialises writes across all sled databases. It is global because sled's thread pool is.
static WRITER: Mutex<()> = Mutex::new(());

/// Reads between two checks for a full segment. A read writes if it comes across a sparse page, which sled merges.
const READS_PER_CHECK: u32 = 4;

/// Text of sled's error for a locked log, and the longest wait for that lock.
const LOCKED: &str = "could not acquire lock";
const LOCK_WAIT_MAX: Duration = Duration::from_secs(5);

/// An open sled database and our own handle of its log.
#[derive(Debug)]
pub(in super::super) struct Sled {
    /// `None` only after [`Drop`] has taken it.
    db: Option<sled::Db>,
    /// The tree of counters, opened at the first change. Opening it creates it, and format 1 has none.
    counts: Option<sled::Tree>,
    log: File,
    /// The directory of the files that sled moves out of its log.
    blobs: Dir,
    dir: PathBuf,
    /// Why writes to the log are not synchronous, if they are not.
    unsynchronous: Option<String>,
    reads: AtomicU32,
}

/// Opens sled in a directory that this process has locked.
///
/// Any other holder of sled's own lock is about to release it, such as a child process spawned while this process
/// closed the store. The function therefore waits up to [`LOCK_WAIT_MAX`] and retries once.
fn open_locked(dir: &Path, config: &sled::Config) -> Result<sled::Db, StoreError> {
    let open = || guarded(dir, "opening", None, || config.open());
    match open() {
        Err(StoreError::Io { source, .. }) if source.to_string().contains(LOCKED) => {
            let (log, (free, wait)) = (dir.join(LOG_FILE), sync_channel::<()>(0));
            thread::spawn(move || {
                // Dropped last, which ends the wait below. If locking fails, the second attempt to open
                // reports the reason.
                let _free = free;
                File::open(log).and_then(|log| log.lock()).ok();
            });
            wait.recv_timeout(LOCK_WAIT_MAX).ok();
            open()
        }
        opened => opened,
    }
}

impl Sled {
    pub(super) fn open(dir: &Path, options: &DiskOptions) -> Result<Sled, StoreError> {
        repair_interrupted_start(dir).map_err(io_error("repairing files of an interrupted start", dir))?;
        let (log, blobs, unsynchronous) =
            create_synchronous(dir).map_err(io_error("opening the log", dir))?;
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(options.cache_bytes)
            .segment_size(SEGMENT_BYTES)
            .flush_every_ms(None);
        let db = Some(open_locked(dir, &config)?);
        let (dir, reads) = (dir.to_path_buf(), AtomicU32::new(0));
        let sled = Sled { db, counts: None, log, blobs, dir, unsynchronous, reads };
        let synced = File::open(sled.dir.join(CONF_FILE)).and_then(|conf| conf.sync_all());
        synced.and_then(|()| sled.log.sync_all()).map_err(io_error("syncing", &sled.dir))?;
        Ok(sled)
    }

    pub(super) fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        let cause = self.unsynchronous.clone()?;
        Some(PowerLossRisk::NoSynchronousWrites { dir: self.dir.clone(), cause })
    }

    pub(super) fn get(&self, entry: &[u8], key: Option<&[u8]>) -> Result<Option<Vec<u8>>, StoreError> {
        guarded(&self.dir, "reading", key, || {
            self.before_read()?;
            Ok::<_, sled::Error>(self.db().get(entry)?.map(|value| value.to_vec()))
        })
    }

    pub(super) fn entries(&self, range: Range<Vec<u8>>) -> SledIter<'_> {
        SledIter { iter: self.db().range(range), sled: self }
    }

    pub(super) fn apply(
        &mut self,
        changes: &[EngineChange],
        (name, count): &EngineEntry,
    ) -> Result<(), StoreError> {
        for (entry, value) in changes {
            self.write(|| match value {
                Some(value) => self.db().insert(entry, value.as_slice()),
                None => self.db().remove(entry),
            })?;
        }
        let counts = match &self.counts {
            Some(counts) => counts.clone(),
            None => self.write(|| self.db().open_tree(COUNTS_TREE))?,
        };
        // Sled recovers a prefix of its log, so a log that lacks a change also lacks the counter.
        self.write(|| counts.insert(name, count.as_slice()))?;
        self.counts = Some(counts);
        Ok(())
    }

    /// Runs one write of sled, and leaves no full segment in the thread pool.
    fn write<T>(&self, write: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
        let _writer = WRITER.lock().unwrap_or_else(PoisonError::into_inner);
        guarded(&self.dir, "applying a batch", None, || {
            let written = write()?;
            self.wait_for_full_segments().map(|()| written)
        })
    }

    fn before_read(&self) -> sled::Result<()> {
        let is_due = self.reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(READS_PER_CHECK);
        if is_due { self.wait_for_full_segments() } else { Ok(()) }
    }

    fn wait_for_full_segments(&self) -> sled::Result<()> {
        if self.unwritten_segments() > 1 { self.db().flush().map(drop) } else { Ok(()) }
    }

    /// Returns the number of segments that are not completely written, the open one included.
    ///
    /// Only sled knows how much an entry made it write. These items are public but undocumented, and 0.34.7 is final.
    fn unwritten_segments(&self) -> usize {
        let log = &self.db().context.pagecache.log;
        log.iter_from(log.stable_offset() + 1).segments.len()
    }

    /// Reads a counter entry. Format 1 stores counters among the records.
    pub(super) fn count(&self, name: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        guarded(&self.dir, "reading a count", None, || {
            let count = if self.db().tree_names().iter().any(|tree| tree == COUNTS_TREE) {
                self.db().open_tree(COUNTS_TREE)?.get(name)
            } else {
                self.db().get(record::format_1_count_key(name))
            };
            Ok::<_, sled::Error>(count?.map(|count| count.to_vec()))
        })
    }

    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        // The log points to the blobs, so they come first.
        if self.may_have_blobs() {
            self.sync_blobs()?;
        }
        guarded(&self.dir, "flushing", None, || self.db().flush())?;
        self.log.sync_data().map_err(|error| io_error("syncing the log", &self.dir.join(LOG_FILE))(error))
    }

    /// Returns whether sled may have moved a page out of its log. It opens no file.
    fn may_have_blobs(&mut self) -> bool {
        self.blobs.rewind();
        !self.blobs.all(|entry| entry.is_ok_and(|entry| [c".", c".."].contains(&entry.file_name())))
    }

    /// Fsyncs the files that sled moved out of its log.
    ///
    /// Entries are normally too small for sled to do that, but durability must not depend on it.
    fn sync_blobs(&self) -> Result<(), StoreError> {
        let dir = self.dir.join(BLOBS_DIR);
        let failed = |source| io_error("syncing", &dir)(source);
        let mut found = false;
        for entry in fs::read_dir(&dir).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            match File::open(&path).and_then(|file| file.sync_all()) {
                // Sled removes a file in the background once its page has moved.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                synced => synced.map_err(io_error("syncing", &path))?,
            }
            found = true;
        }
        if found { File::open(&dir).and_then(|dir| dir.sync_all()).map_err(failed) } else { Ok(()) }
    }

    fn db(&self) -> &sled::Db {
        self.db.as_ref().expect("taken only when dropped")
    }

    #[cfg(test)]
    pub(super) fn fail_to_sync(&mut self) {
        self.log = File::open("/dev/null").expect("the null device");
    }
}

/// Opens or creates the log and `blobs/`, and makes them synchronous before sled writes its first byte.
///
/// Each start does this, because `cp` and `tar` drop the attribute. Also returns why it failed, if it did.
fn create_synchronous(dir: &Path) -> io::Result<(File, Dir, Option<String>)> {
    let log = File::options().write(true).create(true).truncate(false).open(dir.join(LOG_FILE))?;
    fs::create_dir_all(dir.join(BLOBS_DIR))?;
    let blobs = File::open(dir.join(BLOBS_DIR))?;
    let unsynchronous = make_synchronous(&log).and_then(|()| make_synchronous(&blobs)).err();
    Ok((log, Dir::new(blobs)?, unsynchronous))
}

/// Closes sled on a separate thread, with a timeout.
///
/// Sled waits for its last write, forever if damage made a thread of its pool panic. It panics if its last fsync fails.
impl Drop for Sled {
    fn drop(&mut self) {
        let db = (self.counts.take(), self.db.take());
        let (closed, wait) = sync_channel::<()>(0);
        thread::spawn(move || {
            // Dropped last, even if closing panics, which ends the wait below.
            let _closed = closed;
            drop(db);
        });
        if wait.recv_timeout(CLOSE_WAIT_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::error!(dir = %self.dir.display(), "timed out closing sled; it stays open until the process exits");
        }
    }
}

/// A double-ended iterator over a range of sled's records.
pub(in super::super) struct SledIter<'a> {
    iter: sled::Iter,
    sled: &'a Sled,
}

impl SledIter<'_> {
    pub(super) fn next(&mut self, order: ScanOrder) -> Result<Option<EngineEntry>, StoreError> {
        let next = guarded(&self.sled.dir, "scanning", None, || {
            self.sled.before_read()?;
            match order {
                ScanOrder::Ascending => self.iter.next().transpose(),
                ScanOrder::Descending => self.iter.next_back().transpose(),
            }
        });
        Ok(next?.map(|(entry, value)| (entry.to_vec(), value.to_vec())))
    }
}

impl From<sled::Error> for EngineFailure {
    fn from(error: sled::Error) -> EngineFailure {
        match error {
            sled::Error::Io(source) => EngineFailure::Io(source),
            sled::Error::Corruption { at, .. } => {
                EngineFailure::Damage(format!("corrupted entries at {at:?}"))
            }
            error => EngineFailure::Damage(error.to_string()),
        }
    }
}

/// Segment size of sled's log. By default, sled stores pages of up to a quarter of it inline in the log.
///
/// Sled rejects another size for an existing store, so changing this constant needs a new store format. With 1 MiB,
/// filling a store takes twice the memory. Half the present size would save a site one of its four MiB, but would halve
/// the size of the event log's segments and make filling a hub's store a seventh slower.
const SEGMENT_BYTES: usize = 512 << 10;

/// The default of [`DiskOptions::background_ms`], which has no effect.
pub const BACKGROUND_MS: u64 = 40_000;

const CLOSE_WAIT_MAX: Duration = Duration::from_secs(10);
