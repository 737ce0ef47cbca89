//! The on-disk store, backed by sled (the default) or redb: see [`StoreEngine`].
//!
//! This module adds the guarantees that the engines lack:
//!
//! - **Durability.** A flush returns once all data is on the device, and engine panics become errors (`disk/engine.rs`,
//!   with one submodule per engine). Where the file system cannot guarantee durability, the store reports a
//!   [`PowerLossRisk`] (`disk/file_system.rs`).
//! - **Safe recovery.** Opening a damaged store leaves it unchanged, or backs it up first (`disk/recovery.rs`).
//! - **Cheap flushes.** A small flush is one write and one fsync of a write-ahead journal (`disk/journal.rs`).
//! - **Integrity.** Every record carries a checksum over its key and value (`disk/record.rs`).
//! - **Large values.** Sled moves large pages into separate files that syncing its log does not cover, so large values
//!   are split (`disk/record.rs`).
//! - **Failed writes.** On opening, the store reads from the device, never from the page cache (`disk/device.rs`).
//! - **Loss detection.** An acknowledgement mark outside the engine reveals a truncated log
//!   (`disk/durable_watermark.rs`, `disk/generation.rs`).
//! - **Exclusive access.** A format record and a lock protect the directory (`disk/directory.rs`).
//! - **Disk space.** Compaction copies the live records once most of the store is garbage (`disk/compact.rs`).
//! - **Migration.** A store can be converted from an older format or the other engine (`disk/migrate.rs`).
//!
//! This module does not detect damage that makes an engine miss single pages, which a flipped bit can cause. Such
//! records read as absent or stale. The hash chains of events and anti-entropy with peers reveal those losses.

mod compact;
mod device;
mod directory;
mod durable_watermark;
mod engine;
mod file_system;
mod files;
mod generation;
mod journal;
mod migrate;
mod record;
mod recovery;

use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use self::compact::GenerationCopy;
use self::directory::StoreDirectory;
use self::engine::EngineChange;
use self::generation::{Generation, SizeChange};
use self::record::RecordHead;
use super::{
    CompactionStatus, PendingFlush, PowerLossRisk, ScanOrder, Store, StoreError, StoreUsage, Visit,
    WriteBatch,
};

pub use self::directory::STORE_FORMAT;
pub use self::engine::{BACKGROUND_MS, StoreEngine, UnknownEngine};

/// Options for opening a [`DiskStore`].
#[derive(Debug, Clone)]
pub struct DiskOptions {
    /// The storage engine. `None` selects the engine of an existing store, and sled for a new one.
    ///
    /// Opening fails if the existing store uses another engine.
    pub engine: Option<StoreEngine>,
    /// Size of the engine's page cache in bytes. A hard limit for redb, and best effort for sled.
    pub cache_bytes: u64,
    /// Opens a store that lost acknowledged flushes, and accepts its remaining records as complete.
    ///
    /// A node may use this only if it fetches the lost events from its peers before it writes. The store is
    /// backed up first, which needs disk space for a copy.
    pub accept_loss: bool,
    /// Has no effect, because sled runs without its background thread. Retained for API compatibility.
    pub background_ms: u64,
}

impl Default for DiskOptions {
    fn default() -> DiskOptions {
        DiskOptions { engine: None, cache_bytes: 16 << 20, accept_loss: false, background_ms: BACKGROUND_MS }
    }
}

/// Upper bound on a new generation's size as a multiple of the live bytes, excluding a few segments of overhead.
const NEW_GENERATION_FACTOR: u64 = 2;
/// Compaction starts once the disk holds more than this multiple of the live bytes, plus [`GARBAGE_BYTES`].
///
/// Sled's own garbage collection leaves a store at two to four times its live bytes.
const GARBAGE_FACTOR: u64 = 3;
const GARBAGE_BYTES: u64 = 8 << 20;
/// Minimum amount written between two automatic compactions, as a multiple of the live bytes.
///
/// This keeps the write amplification of compaction small compared with sled's own.
const WRITTEN_FACTOR: u64 = 4;

/// A durable [`Store`] in a dedicated directory.
///
/// It is optimised for small batches. With sled, a batch takes about four times its size in memory while it is in the
/// journal.
///
/// Dropping the store closes it and logs any error. Call [`close`](DiskStore::close) to get the error instead.
#[derive(Debug)]
pub struct DiskStore {
    /// The generation that serves reads and writes.
    current: Generation,
    /// The running compaction, if any. Its generation replaces `current` when it finishes.
    compaction: Option<GenerationCopy>,
    /// The thread that closes and removes the previous generation.
    cleanup_thread: Option<JoinHandle<()>>,
    options: DiskOptions,
    /// Bytes of keys and values put since the last compaction. `None` if the store was not compacted since it
    /// opened.
    put_bytes: Option<u64>,
    poisoned: bool,
    /// Declared last, so that the lock outlives the engines.
    directory: StoreDirectory,
}

impl DiskStore {
    /// Opens the store in a directory, or creates it in an absent or empty one.
    ///
    /// Everything readable on return is durable. A damaged directory fails with [`StoreError::Damaged`],
    /// whose reason says how to recover. A store of an older format migrates to the present one, which copies
    /// the whole store once. The old files stay as a backup: see [`DiskStore::backups`].
    pub fn open(dir: &Path, options: DiskOptions) -> Result<DiskStore, StoreError> {
        let mut directory = StoreDirectory::claim(dir, options.engine.unwrap_or_default())?;
        let engine = directory.engine();
        if let Some(wanted) = options.engine.filter(|wanted| *wanted != engine) {
            return Err(StoreError::OtherEngine { dir: dir.to_path_buf(), found: engine, wanted });
        }
        if directory.is_outdated() {
            let backup = migrate::migrate(&mut directory, engine, &options)?;
            tracing::warn!(
                backup = %backup.display(),
                "the store was migrated to a new format; the old store is kept as a backup, for a return to the earlier version"
            );
        }
        let held = recovery::open_current(&directory, &options)?;
        directory.sync()?;
        if let Some(risk) = held.power_loss_risk() {
            tracing::warn!("{risk}");
        }
        Ok(DiskStore {
            current: held,
            compaction: None,
            cleanup_thread: None,
            options,
            put_bytes: None,
            poisoned: false,
            directory,
        })
    }

    /// Migrates the store in a directory to another engine, and returns the path of the backup.
    ///
    /// Returns `None` if it already uses that engine. Migration copies the whole store once, and no process may have it
    /// open. An interrupted migration leaves the store unchanged.
    pub fn migrate(dir: &Path, to: StoreEngine) -> Result<Option<PathBuf>, StoreError> {
        let mut directory = StoreDirectory::claim(dir, to)?;
        if directory.engine() == to {
            return Ok(None);
        }
        let backup = migrate::migrate(&mut directory, to, &DiskOptions::default())?;
        directory.remove_others()?;
        Ok(Some(backup))
    }

    /// Lists the backups that migrations and damage recovery have left in a directory.
    ///
    /// A migration's backup is a complete store, readable by the version that wrote it. Operators may remove backups
    /// that they do not need.
    pub fn backups(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
        migrate::backups(dir)
    }

    /// Returns the store's engine.
    pub fn engine(&self) -> StoreEngine {
        self.directory.engine()
    }

    /// Returns the directory of the store.
    pub fn dir(&self) -> &Path {
        &self.directory.path
    }

    /// Closes the store: checkpoints the journal into the engine, and fsyncs the acknowledgement mark.
    ///
    /// Flushed batches survive even if this fails.
    pub fn close(mut self) -> Result<(), StoreError> {
        self.close_once()
    }

    fn close_once(&mut self) -> Result<(), StoreError> {
        if std::mem::replace(&mut self.poisoned, true) { Ok(()) } else { self.current.close() }
    }

    fn check_open(&self) -> Result<(), StoreError> {
        if self.poisoned { Err(StoreError::Poisoned) } else { Ok(()) }
    }

    /// Runs a write and poisons the store if it fails.
    fn poisoning<T>(
        &mut self,
        write: impl FnOnce(&mut DiskStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.check_open()?;
        // The flag stays set if the write fails or panics.
        self.poisoned = true;
        let written = write(self)?;
        self.poisoned = false;
        Ok(written)
    }

    /// Decodes a record's value from its head, reassembling split values and verifying the checksums.
    fn value(&self, key: &[u8], head: &[u8]) -> Result<Vec<u8>, StoreError> {
        let broken = |reason: &str| StoreError::Damaged {
            key: Some(key.to_vec()),
            reason: format!("{reason} in {}; fetch it from a peer", self.dir().display()),
        };
        match record::decode_head(key, head) {
            None => Err(broken("the record does not match its checksum")),
            Some(RecordHead::Whole(value)) => Ok(value.to_vec()),
            Some(RecordHead::Split { bytes, digest }) => {
                let mut value = Vec::with_capacity(bytes);
                for number in 0..record::pieces(bytes) {
                    let piece = self.read(key, &record::piece_key(key, number))?;
                    let piece = piece.ok_or_else(|| broken("a part of the record is missing"))?;
                    value.extend_from_slice(&piece);
                }
                if value.len() != bytes || *blake3::hash(&value).as_bytes() != digest {
                    return Err(broken("a part of the record does not match its checksum"));
                }
                Ok(value)
            }
        }
    }

    /// Reads one engine entry (head or piece) of the record `key`.
    fn read(&self, key: &[u8], entry_key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.current.get(entry_key, key)
    }

    /// Adds the change of one record to `changes`, pieces included, and removes the pieces of its old value.
    fn change(
        &self,
        changes: &mut Vec<EngineChange>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<SizeChange, StoreError> {
        let head_key = record::head_key(key);
        let old_head = self.read(key, &head_key)?;
        let mut sizes = SizeChange { head_key: head_key.clone(), before: 0, after: 0 };
        sizes.before = old_head.as_deref().map_or(0, |head| record::live_bytes(key, head));
        let mut number = 0;
        match value {
            None => changes.push((head_key, None)),
            Some(value) => {
                sizes.after = (key.len() + value.len()) as u64;
                let (head, pieces) = record::encode(key, value);
                changes.push((head_key, Some(head)));
                for piece in pieces {
                    changes.push((record::piece_key(key, number), Some(piece.into())));
                    number += 1;
                }
            }
        }
        let old_pieces = match old_head.as_deref().map(|head| record::decode_head(key, head)) {
            None | Some(Some(RecordHead::Whole(_))) => 0,
            Some(Some(RecordHead::Split { bytes, .. })) => record::pieces(bytes),
            // A damaged head gives no piece count, so the loop below probes each number in turn.
            Some(None) => u16::MAX,
        };
        while number < old_pieces {
            let piece_key = record::piece_key(key, number);
            if self.read(key, &piece_key)?.is_none() {
                break;
            }
            changes.push((piece_key, None));
            number += 1;
        }
        Ok(sizes)
    }

    /// Returns whether most of the store is garbage, so that compaction is worth its cost.
    fn needs_compaction(&self) -> bool {
        let StoreUsage { live_bytes, disk_bytes } = self.space();
        let is_early = self.put_bytes.is_some_and(|bytes| bytes < live_bytes.saturating_mul(WRITTEN_FACTOR));
        !is_early && disk_bytes > live_bytes.saturating_mul(GARBAGE_FACTOR).saturating_add(GARBAGE_BYTES)
    }

    fn compaction_step(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        if self.compaction.is_none() && !is_wanted && !self.needs_compaction() {
            return Ok(CompactionStatus::Idle);
        }
        let copied_bytes = self.compaction.as_ref().map_or(0, GenerationCopy::copied_bytes);
        let left_bytes = self.current.live_bytes.saturating_sub(copied_bytes);
        self.directory.check_free_space(left_bytes.saturating_mul(NEW_GENERATION_FACTOR))?;
        let mut rewrite = match self.compaction.take() {
            Some(rewrite) => rewrite,
            None => GenerationCopy::begin(&self.directory, self.engine(), &self.options)?,
        };
        if !rewrite.copy(&self.current)? {
            self.compaction = Some(rewrite);
            return Ok(CompactionStatus::UnderWay);
        }
        let new_generation = rewrite.finish()?;
        let engine = self.engine();
        self.poisoning(|store| store.directory.switch(engine))?;
        self.put_bytes = Some(0);
        self.replace_generation(new_generation);
        Ok(CompactionStatus::Done)
    }

    /// Replaces the current generation. A thread closes and removes the old one, because closing an engine
    /// takes a while.
    fn replace_generation(&mut self, new_generation: Generation) {
        self.join_cleanup_thread();
        let former = std::mem::replace(&mut self.current, new_generation);
        self.cleanup_thread = Some(thread::spawn(move || {
            if let Err(error) = former.remove() {
                tracing::warn!(%error, "cannot remove the store's old generation; it stays on disk until the next start");
            }
        }));
    }

    /// Aborts compaction and deletes its files. The current generation stays in use.
    fn abort_compaction(&mut self) {
        self.compaction = None;
        self.join_cleanup_thread();
        // After a failed switch, the format record may name either generation.
        if !self.poisoned
            && let Err(error) = self.directory.remove_others()
        {
            tracing::warn!(%error, "cannot remove the store's unfinished generation; it stays on disk until the next start");
        }
    }

    fn join_cleanup_thread(&mut self) {
        if let Some(Err(_)) = self.cleanup_thread.take().map(JoinHandle::join) {
            tracing::error!(dir = %self.dir().display(), "the old generation of the store was not removed; the next start removes it");
        }
    }
}

impl Store for DiskStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_open()?;
        let head = self.read(key, &record::head_key(key))?;
        head.map(|head| self.value(key, &head)).transpose()
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.check_open()?;
        if start >= end {
            return Ok(());
        }
        let mut heads = self.current.entries(record::head_key(start)..record::head_key(end), order)?;
        while let Some((entry_key, head)) = heads.next()? {
            let key = record::key_of_head(&entry_key).expect("the range holds heads alone");
            if visit(key, &self.value(key, &head)?).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.check_open()?;
        batch.check_limits()?;
        if batch.is_empty() {
            return Ok(());
        }
        let mut changes = vec![];
        let mut sizes = vec![];
        for (key, value) in batch.changes() {
            sizes.push(self.change(&mut changes, key, value)?);
        }
        drop(batch);
        if let Some(bytes) = &mut self.put_bytes {
            *bytes += sizes.iter().map(|sizes| sizes.after).sum::<u64>();
        }
        self.poisoning(|store| store.current.apply(&changes, &sizes))?;
        if let Some(Err(error)) = self.compaction.as_mut().map(|rewrite| rewrite.mirror(&changes, &sizes)) {
            tracing::error!(%error, "compaction of the store failed; the current generation stays in use");
            self.abort_compaction();
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.poisoning(|store| store.current.flush())
    }

    fn start_flush(&mut self) -> Result<PendingFlush, StoreError> {
        self.poisoning(|store| store.current.start_flush())
    }

    fn finish_flush(&mut self) -> Result<(), StoreError> {
        self.poisoning(|store| store.current.finish_flush())
    }

    fn is_checkpoint_due(&self) -> bool {
        self.current.is_checkpoint_due()
    }

    fn checkpoint_if_due(&mut self) -> Result<(), StoreError> {
        if self.is_checkpoint_due() { self.poisoning(|store| store.current.checkpoint()) } else { Ok(()) }
    }

    fn power_loss_risk(&self) -> Option<PowerLossRisk> {
        self.current.power_loss_risk().cloned()
    }

    fn space(&self) -> StoreUsage {
        let disk_bytes = self.directory.bytes().unwrap_or_else(|error| {
            tracing::warn!(dir = %self.dir().display(), %error, "cannot determine the store's size on disk");
            0
        });
        StoreUsage { live_bytes: self.current.live_bytes, disk_bytes }
    }

    fn rewrite(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        self.check_open()?;
        let outcome = self.compaction_step(is_wanted);
        if outcome.is_err() {
            self.abort_compaction();
        }
        outcome
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        if let Err(error) = self.close_once() {
            tracing::error!(%error, "the store did not close cleanly; the next start replays its journal");
        }
        self.join_cleanup_thread();
    }
}

#[cfg(test)]
mod tests;
