//! One generation of a store, in its own directory: an engine, its journal and its acknowledgement mark.
//!
//! A store has one generation, and a second one only during compaction: see `disk/compact.rs`.
//!
//! Changes go to the write-ahead journal first. A *checkpoint* moves them into the engine once the journal is full. A
//! crash during a checkpoint is harmless: either the engine has its old flush count and the journal is replayed, or it
//! has the new count, which is written after the journal's changes and invalidates the journal.
//!
//! Redb applies a batch atomically, so changes that do not fit bypass the journal until the next flush. Sled gets its
//! changes one by one, so each batch must be durable in the journal before sled sees any part of it.

use std::fs;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use super::DiskOptions;
use super::durable_watermark::{AcknowledgementMark, MARK_FILE};
use super::engine::{self, EngineChange, EngineEntry, OpenEngine, StoreEngine, damaged};
use super::file_system::is_volatile;
use super::files::{io_error, sync_dir};
use super::journal::{Journal, JournalRange};
use super::record::{self, RecordHead};
use crate::store::{PendingFlush, PowerLossRisk, ScanOrder, StoreError};

/// Name of the record that counts flushes. Since format 2 it also holds the live bytes.
const COUNT_NAME: &[u8] = b"flushes";
const COUNT_BYTES: usize = 8;
/// Journal size that forces a checkpoint without waiting for a flush, to bound memory use.
const UNFLUSHED_BYTES_MAX: usize = 1 << 20;
const MARK_MISSING: &str = "its acknowledgement mark is missing or unreadable";

/// An engine, its journal and its mark.
#[derive(Debug)]
pub(super) struct Generation {
    engine: OpenEngine,
    journal: Journal,
    /// Total size of all keys and values. A crash may leave the last batch uncounted; compaction recomputes the total.
    pub(super) live_bytes: u64,
    /// Flushes since this generation was created. A count lost in a crash is not restored.
    flushes: u64,
    /// How many of them are on the device. The others are journal records that await their fsync.
    synced: u64,
    unflushed: Unflushed,
    mark: AcknowledgementMark,
    risk: Option<PowerLossRisk>,
    dir: PathBuf,
}

/// The result of a read-only inspection of a generation.
#[derive(Debug)]
pub(super) struct GenerationReport {
    /// A description of the acknowledged data that the generation has lost, if any.
    pub(super) loss: Option<String>,
    /// Ranges of the engine's file that the engine cannot read, and may overwrite when it opens.
    pub(super) unreadable: Vec<Range<u64>>,
}

/// Where the changes since the last flush are buffered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unflushed {
    None,
    InJournal,
    InEngine,
}

impl Generation {
    /// Creates an empty generation for [`Generation::open`], and removes any unfinished one in its place.
    pub(super) fn create(dir: &Path) -> Result<(), StoreError> {
        if dir.exists() {
            fs::remove_dir_all(dir).map_err(io_error("removing an unfinished generation", dir))?;
        }
        fs::create_dir(dir).map_err(io_error("creating the directory", dir))?;
        let created = AcknowledgementMark::create(dir).map(drop);
        created.map_err(io_error("creating the acknowledgement mark", &dir.join(MARK_FILE)))?;
        sync_dir(dir)
    }

    /// Checks whether engine and journal still hold every acknowledged flush. Changes no file.
    pub(super) fn inspect(
        dir: &Path,
        engine: StoreEngine,
        options: &DiskOptions,
    ) -> Result<GenerationReport, StoreError> {
        let mark =
            AcknowledgementMark::open(dir).map_err(io_error("reading the mark", &dir.join(MARK_FILE)))?;
        let acknowledged = mark.as_ref().map_or(0, AcknowledgementMark::flushes);
        let mut loss = mark.is_none().then(|| MARK_MISSING.to_owned());
        if !dir.join(engine.file()).exists() {
            let missing = (acknowledged > 0).then(|| format!("its file `{}` is missing", engine.file()));
            return Ok(GenerationReport { loss: loss.or(missing), unreadable: vec![] });
        }
        let with_journal = |count: u64| Ok(count.saturating_add(Journal::open(dir, count)?.0.records()));
        let mut found: Result<u64, StoreError> = with_journal(0);
        let inspection = OpenEngine::inspect(engine, dir, options, COUNT_NAME, &mut |bytes| {
            for count in counts_in(bytes) {
                if let Ok(highest) = found {
                    found = with_journal(count).map(|flushes| flushes.max(highest));
                }
            }
            let is_short = found.as_ref().is_ok_and(|found| *found < acknowledged);
            if is_short { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let missing = acknowledged.saturating_sub(found?);
        if missing > 0 {
            loss = Some(format!("{missing} acknowledged flushes are missing"));
        } else if inspection.is_truncated {
            loss = Some(format!("a part of `{}` that was durable is unreadable", engine.file()));
        }
        Ok(GenerationReport { loss, unreadable: inspection.unreadable })
    }

    /// Opens a generation. Everything readable on return is durable.
    ///
    /// The engine changes its files, so an existing generation needs [`Generation::inspect`] first.
    pub(super) fn open(
        dir: &Path,
        engine: StoreEngine,
        options: &DiskOptions,
    ) -> Result<Generation, StoreError> {
        let mark =
            AcknowledgementMark::open(dir).map_err(io_error("reading the mark", &dir.join(MARK_FILE)))?;
        let mut engine = OpenEngine::open(engine, dir, options)?;
        sync_dir(dir)?;
        let counted = read_count(dir, &engine)?.unwrap_or_default();
        // A killed process may have left this count only in the page cache. Make it durable before the journal records
        // that it supersedes are overwritten.
        if mark.as_ref().is_some_and(|mark| mark.flushes() < counted.flushes) {
            engine.flush()?;
        }
        let (journal, live_bytes) = Journal::open(dir, counted.flushes)?;
        let found = counted.flushes + journal.records();
        let (mark, flushes) = verify_mark(dir, mark, found, options.accept_loss)?;
        let live_bytes = live_bytes.unwrap_or(counted.live_bytes);
        let volatile = is_volatile(dir).then(|| PowerLossRisk::VolatileFileSystem { dir: dir.to_path_buf() });
        let risk = volatile.or_else(|| engine.power_loss_risk());
        let (unflushed, dir) = (Unflushed::None, dir.to_path_buf());
        let mut generation =
            Generation { engine, journal, live_bytes, flushes, synced: flushes, unflushed, mark, risk, dir };
        if found != flushes {
            tracing::warn!(dir = %generation.dir.display(), flushes, "accepted a loss of acknowledged flushes");
            generation.fill(&[], &[])?;
            generation.flush()?;
        }
        Ok(generation)
    }

    /// Returns why a flush may not survive a power loss.
    pub(super) fn power_loss_risk(&self) -> Option<&PowerLossRisk> {
        self.risk.as_ref()
    }

    /// Reads one entry. A failure names `key`, the record that the entry belongs to.
    pub(super) fn get(&self, entry: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.journal.get(entry) {
            Some(value) => Ok(value.clone()),
            None => self.engine.get(entry, Some(key)),
        }
    }

    /// Returns the entries of a range, which must not end before its start.
    pub(super) fn entries(
        &self,
        range: Range<Vec<u8>>,
        order: ScanOrder,
    ) -> Result<GenerationIter<'_>, StoreError> {
        let changed = self.journal.range(range.clone());
        Ok(GenerationIter { stored: self.engine.entries(range)?, next_stored: None, changed, order })
    }

    /// Applies changes, all or nothing. `sizes` holds the sizes of the changed records.
    pub(super) fn apply(&mut self, changes: &[EngineChange], sizes: &[SizeChange]) -> Result<(), StoreError> {
        let is_in_engine = self.unflushed == Unflushed::InEngine;
        if self.engine.is_atomic() && (is_in_engine || !self.journal.fits(changes)) {
            return self.fill(changes, sizes);
        }
        assert!(!is_in_engine, "a generation must be flushed after `fill` before it accepts batches");
        self.journal.add(changes);
        self.unflushed = Unflushed::InJournal;
        self.count_bytes(sizes);
        if self.journal.bytes() >= UNFLUSHED_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    /// Applies changes directly to the engine, bypassing the journal. With sled, this is not crash-atomic.
    ///
    /// That suffices for compaction, whose generation is used only once it is complete.
    pub(super) fn fill(&mut self, changes: &[EngineChange], sizes: &[SizeChange]) -> Result<(), StoreError> {
        if self.unflushed != Unflushed::InEngine {
            self.drain_journal()?;
        }
        self.count_bytes(sizes);
        self.apply_to_engine(changes)
    }

    fn count_bytes(&mut self, sizes: &[SizeChange]) {
        for SizeChange { before, after, .. } in sizes {
            self.live_bytes = (self.live_bytes + after).saturating_sub(*before);
        }
    }

    /// Moves the journal's changes into the engine, which also receives all further changes until the next flush.
    fn drain_journal(&mut self) -> Result<(), StoreError> {
        // Sync the journal first, or after a crash its older values would overwrite some of these changes.
        if self.unflushed != Unflushed::InEngine {
            self.sync_unflushed()?;
        }
        self.unflushed = Unflushed::InEngine;
        let changes = self.journal.take();
        // The engine needs the count even if the journal's records have no changes.
        if self.journal.records() == 0 { Ok(()) } else { self.apply_to_engine(&changes) }
    }

    /// Applies changes to the engine, together with the flush count that the next flush will reach.
    fn apply_to_engine(&mut self, changes: &[EngineChange]) -> Result<(), StoreError> {
        let count = [(self.flushes + 1).to_be_bytes(), self.live_bytes.to_be_bytes()].concat();
        self.engine.apply(changes, &(COUNT_NAME.to_vec(), record::encode(COUNT_NAME, &count).0))
    }

    /// Returns once every applied batch is on the device. Returns at once if there is nothing to flush.
    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        self.sync_unflushed()?;
        if self.journal.fits(&[]) { Ok(()) } else { self.checkpoint() }
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.journal.is_nearly_full()
    }

    /// Moves the journal's changes into the engine, and makes them durable there.
    pub(super) fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.drain_journal()?;
        self.sync_unflushed()
    }

    /// Fsyncs the journal or the engine, whichever has the unflushed changes, and raises the mark.
    fn sync_unflushed(&mut self) -> Result<(), StoreError> {
        self.start_flush()?.wait()?;
        self.finish_flush()
    }

    /// Appends the unflushed changes to the journal, and returns its fsync. Changes that have bypassed the journal are
    /// flushed at once, because an engine cannot detach its fsync.
    pub(super) fn start_flush(&mut self) -> Result<PendingFlush, StoreError> {
        match std::mem::replace(&mut self.unflushed, Unflushed::None) {
            Unflushed::None => {}
            Unflushed::InJournal => {
                self.journal.append(self.live_bytes)?;
                self.flushes += 1;
            }
            Unflushed::InEngine => {
                self.engine.flush()?;
                self.flushes += 1;
                self.journal.restart(self.flushes)?;
                self.raise_mark(self.flushes)?;
            }
        }
        Ok(if self.synced < self.flushes {
            self.journal.fsync(self.flushes)
        } else {
            PendingFlush::default()
        })
    }

    /// Raises the mark to the last journal record that is on the device.
    pub(super) fn finish_flush(&mut self) -> Result<(), StoreError> {
        let synced = self.journal.synced()?;
        if synced <= self.synced {
            return Ok(());
        }
        // The first release does not read journals. A durable mark above the engine's count makes it reject the store.
        let is_first_record = self.mark.flushes() <= self.flushes - self.journal.records();
        self.raise_mark(synced)?;
        if is_first_record { self.sync_mark() } else { Ok(()) }
    }

    fn raise_mark(&mut self, synced: u64) -> Result<(), StoreError> {
        self.synced = synced;
        let written = self.mark.write(synced);
        written.map_err(|error| io_error("writing the mark", &self.dir.join(MARK_FILE))(error))
    }

    /// Checkpoints the journal and fsyncs the mark, so that releases without journal support can read the generation.
    pub(super) fn close(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        if self.journal.records() > 0 {
            self.checkpoint()?;
        }
        self.sync_mark()
    }

    /// Makes the mark durable. Most flushes leave that to the operating system.
    fn sync_mark(&self) -> Result<(), StoreError> {
        self.mark.sync().map_err(io_error("syncing the mark", &self.dir.join(MARK_FILE)))
    }

    /// Makes every later flush fail, like a device that cannot sync.
    #[cfg(test)]
    pub(super) fn fail_to_sync(&mut self) {
        self.engine.fail_to_sync();
        self.journal.fail_to_sync();
    }

    /// Makes every later checkpoint fail, while the journal still works.
    #[cfg(test)]
    pub(super) fn fail_engine_to_sync(&mut self) {
        self.engine.fail_to_sync();
    }

    /// Closes the engine and removes the directory.
    pub(super) fn remove(self) -> Result<(), StoreError> {
        let Generation { engine, dir, .. } = self;
        drop(engine);
        fs::remove_dir_all(&dir).map_err(io_error("removing the old generation", &dir))
    }
}

/// A merging iterator over a range: the engine's entries, overlaid with the journal's changes.
pub(super) struct GenerationIter<'a> {
    stored: engine::EngineIter<'a>,
    /// Lookahead: an engine entry that was read but sorts after the next journal change.
    next_stored: Option<EngineEntry>,
    changed: JournalRange<'a>,
    order: ScanOrder,
}

impl GenerationIter<'_> {
    pub(super) fn next(&mut self) -> Result<Option<EngineEntry>, StoreError> {
        loop {
            let stored = match self.next_stored.take() {
                Some(stored) => Some(stored),
                None => self.stored.next(self.order)?,
            };
            let mut rest = self.changed.clone();
            let is_ascending = self.order == ScanOrder::Ascending;
            let changed = if is_ascending { rest.next() } else { rest.next_back() };
            let Some((key, value)) = changed else { return Ok(stored) };
            match stored {
                Some((replaced, _)) if replaced == *key => {}
                Some(stored) if (stored.0 < *key) == is_ascending => return Ok(Some(stored)),
                later => self.next_stored = later,
            }
            self.changed = rest;
            if let Some(value) = value {
                return Ok(Some((key.clone(), value.clone())));
            }
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct GenerationCounters {
    flushes: u64,
    live_bytes: u64,
}

fn read_count(dir: &Path, engine: &OpenEngine) -> Result<Option<GenerationCounters>, StoreError> {
    let Some(head) = engine.count(COUNT_NAME)? else { return Ok(None) };
    let Some(RecordHead::Whole(count)) = record::decode_head(COUNT_NAME, &head) else {
        return Err(damaged(dir, "its count of flushes does not match its checksum"));
    };
    let numbers: Vec<u64> = count
        .chunks(COUNT_BYTES)
        .filter_map(|number| Some(u64::from_be_bytes(number.try_into().ok()?)))
        .collect();
    match numbers[..] {
        [flushes, live_bytes] => Ok(Some(GenerationCounters { flushes, live_bytes })),
        // Format 1 counts only flushes.
        [flushes] => Ok(Some(GenerationCounters { flushes, live_bytes: 0 })),
        _ => Err(damaged(dir, "its count of flushes has a wrong length")),
    }
}

/// Scans `bytes` for flush counter records, identified by their checksum, and returns their flush counts.
fn counts_in(bytes: &[u8]) -> impl Iterator<Item = u64> {
    // Format 1 stores one number, and later formats store two.
    let heads = [1, 2]
        .into_iter()
        .flat_map(|numbers| bytes.windows(record::HEAD_PREFIX_BYTES + numbers * COUNT_BYTES));
    // No store reaches 2^40 flushes. Testing the leading zeros first saves nearly all checksums.
    let heads =
        heads.filter(|head| head[record::HEAD_PREFIX_BYTES..].starts_with(&[0; 3]) && head[..8] != [0; 8]);
    heads.filter_map(|head| match record::decode_head(COUNT_NAME, head)? {
        RecordHead::Whole(count) => count.first_chunk().copied().map(u64::from_be_bytes),
        RecordHead::Split { .. } => None,
    })
}

/// Checks the flush count of engine and journal against the mark, and fails on a loss unless `accept_loss` is set.
/// Returns the mark and the count to continue from.
fn verify_mark(
    dir: &Path,
    mark: Option<AcknowledgementMark>,
    count: u64,
    accept_loss: bool,
) -> Result<(AcknowledgementMark, u64), StoreError> {
    match mark {
        Some(mark) if mark.flushes() <= count => Ok((mark, count)),
        Some(mark) if accept_loss => {
            let flushes = mark.flushes();
            Ok((mark, flushes))
        }
        Some(mark) => {
            let missing = mark.flushes() - count;
            Err(damaged(dir, &format!("{missing} acknowledged flushes are missing")))
        }
        None if accept_loss => {
            let mut mark = AcknowledgementMark::create(dir)
                .map_err(io_error("creating the mark", &dir.join(MARK_FILE)))?;
            mark.write(count).map_err(io_error("writing the mark", &dir.join(MARK_FILE)))?;
            Ok((mark, count))
        }
        None => Err(damaged(dir, MARK_MISSING)),
    }
}

/// Bytes of a record's key and value before and after a change. An absent record has 0 bytes.
#[derive(Debug, Clone)]
pub(super) struct SizeChange {
    /// Key of the record's head.
    pub(super) head_key: Vec<u8>,
    pub(super) before: u64,
    pub(super) after: u64,
}
