//! The write-ahead journal: a small file in front of the engine, in which a flush costs one write and one fsync.
//!
//! An engine's flush costs several times as much. Sled wakes seven threads and waits for the device twice. Its file
//! also grows, which forces a file system journal commit. This file is preallocated, so it does not.
//!
//! The journal stores the changes since the engine's last flush, in the file and in memory. Once it is full, the
//! generation checkpoints them into the engine, and the journal restarts. With sled the last record may extend the
//! file, because the journal is also what makes a batch atomic.
//!
//! Each flush appends a record: checksum, length, live bytes of the store, changes. Each checksum also covers the
//! previous one, and the first covers the engine's flush count. Stale records from before a checkpoint are therefore
//! invalid, and a torn record ends the journal. The acknowledgement mark distinguishes a torn record from a lost one.

use std::collections::{BTreeMap, btree_map};
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use super::engine::EngineChange;
use super::files::{io_error, sync_dir};
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::store::{BATCH_KEYS_MAX, PendingFlush, StoreError};

/// Name of the file in the generation's directory.
pub(super) const JOURNAL_FILE: &str = "journal";
/// Preallocated size of the file, enough for about 200 single-event commits.
pub(super) const JOURNAL_BYTES: usize = 64 << 10;
/// Maximum size that the file retains after a large record. Overwriting is cheaper than growing again.
const KEPT_BYTES_MAX: usize = 256 << 10;

const PAGE_BYTES: usize = 4 << 10;
const CHECKSUM_BYTES: usize = 16;
/// Size of a record's header: checksum, length, live bytes.
const HEADER_BYTES: usize = CHECKSUM_BYTES + 4 + 8;

type Checksum = [u8; CHECKSUM_BYTES];

/// Changed entries in the order of their keys. `None` is a removal.
pub(super) type JournalRange<'a> = btree_map::Range<'a, Vec<u8>, Option<Vec<u8>>>;

/// The write-ahead journal: the changes that the engine does not have yet.
#[derive(Debug)]
pub(super) struct Journal {
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The encoded changes since the last record.
    unwritten: BinaryWriter,
    /// Number of records, their bytes, and the checksum of the last one.
    records: u64,
    written_bytes: usize,
    last: Checksum,
    /// The file, opened at the first write. A store that is only read never opens it for writing.
    file: Option<Arc<JournalFile>>,
    /// Length of the file, including growth by large records.
    file_bytes: usize,
    dir: PathBuf,
}

/// The open file, shared with the fsyncs that run outside the store.
#[derive(Debug)]
struct JournalFile {
    file: File,
    path: PathBuf,
    /// The flush count of the last record that is on the device, or `None` once an fsync has failed. Linux reports a
    /// failure only once, so fsyncs take turns under this lock, and later ones fail too.
    synced: Mutex<Option<u64>>,
}

impl JournalFile {
    fn new(file: File, dir: &Path) -> Arc<Self> {
        let path = dir.join(JOURNAL_FILE);
        Arc::new(Self { file, path, synced: Mutex::new(Some(0)) })
    }

    /// Makes the records up to the flush count `flushes` durable, and returns the count of the last durable record.
    fn sync(&self, flushes: u64) -> Result<u64, StoreError> {
        let mut synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        let before = synced.take().ok_or(StoreError::Poisoned)?;
        if before < flushes {
            self.file.sync_data().map_err(|error| io_error("writing the journal", &self.path)(error))?;
        }
        Ok(*synced.insert(before.max(flushes)))
    }
}

impl Journal {
    /// Replays the records written since the engine reached the flush count `flushes`. Also returns the store's live
    /// bytes as of the last record.
    pub(super) fn open(dir: &Path, flushes: u64) -> Result<(Self, Option<u64>), StoreError> {
        let path = dir.join(JOURNAL_FILE);
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => drop(read.map_err(io_error("reading the journal", &path))?),
        }
        let mut journal = Self {
            changes: BTreeMap::new(),
            unwritten: BinaryWriter::default(),
            records: 0,
            written_bytes: 0,
            last: first_link(flushes),
            file: None,
            file_bytes: bytes.len(),
            dir: dir.to_path_buf(),
        };
        let mut live_bytes = None;
        while let Some(record) = JournalRecord::read(&bytes[journal.written_bytes..], &journal.last) {
            journal.changes.extend(record.changes);
            journal.records += 1;
            journal.written_bytes += record.bytes;
            journal.last = record.checksum;
            live_bytes = Some(record.live_bytes);
        }
        Ok((journal, live_bytes))
    }

    /// Returns the number of flushes that the journal holds.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// Returns the journalled value of an entry: `None` if it is unchanged, and `Some(None)` if it was removed.
    pub(super) fn get(&self, entry: &[u8]) -> Option<&Option<Vec<u8>>> {
        self.changes.get(entry)
    }

    /// Returns the changes of a range, which must not end before its start.
    pub(super) fn range(&self, range: Range<Vec<u8>>) -> JournalRange<'_> {
        self.changes.range(range)
    }

    /// Returns the bytes of all records, and of the changes for the next one.
    pub(super) fn bytes(&self) -> usize {
        self.written_bytes + self.unwritten.bytes.len()
    }

    /// Returns whether the journal could take changes without becoming full.
    pub(super) fn fits(&self, changes: &[EngineChange]) -> bool {
        // Each change has a tag, and two lengths of at most three bytes.
        let bytes = |(entry, value): &EngineChange| 7 + entry.len() + value.as_ref().map_or(0, Vec::len);
        self.bytes() + HEADER_BYTES + changes.iter().map(bytes).sum::<usize>() < JOURNAL_BYTES
            && self.changes.len() + changes.len() <= BATCH_KEYS_MAX
    }

    /// Returns whether the next few commits would fill the journal.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.bytes() + PAGE_BYTES > JOURNAL_BYTES || self.changes.len() >= BATCH_KEYS_MAX
    }

    /// Buffers changes for the next record.
    pub(super) fn add(&mut self, changes: &[EngineChange]) {
        for (entry, value) in changes {
            self.unwritten.blob(entry);
            self.unwritten.byte(value.is_some().into());
            value.iter().for_each(|value| self.unwritten.blob(value));
        }
        self.changes.extend(changes.iter().cloned());
    }

    /// Writes the changes since the last record to the file, without an fsync.
    pub(super) fn append(&mut self, live_bytes: u64) -> Result<(), StoreError> {
        let changes = std::mem::take(&mut self.unwritten).bytes;
        let length = u32::try_from(changes.len()).expect("the limits of a batch bound a record");
        let mut record =
            [&[0; CHECKSUM_BYTES][..], &length.to_be_bytes(), &live_bytes.to_be_bytes(), &changes].concat();
        self.last = checksum(&self.last, &record[CHECKSUM_BYTES..]);
        record[..CHECKSUM_BYTES].copy_from_slice(&self.last);
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(JournalFile::new(allocate(&self.dir)?, &self.dir)),
        };
        let written = file.file.write_all_at(&record, self.written_bytes as u64);
        written.map_err(|error| io_error("writing the journal", &file.path)(error))?;
        self.records += 1;
        self.written_bytes += record.len();
        self.file_bytes = self.file_bytes.max(self.written_bytes);
        Ok(())
    }

    /// Returns the fsync of all appended records, the last of which has the flush count `flushes`.
    pub(super) fn fsync(&self, flushes: u64) -> PendingFlush {
        self.file
            .clone()
            .map(|file| PendingFlush::new(move || file.sync(flushes).map(drop)))
            .unwrap_or_default()
    }

    /// Returns the highest flush count that an fsync has covered, or fails if one has failed.
    pub(super) fn synced(&self) -> Result<u64, StoreError> {
        self.file.as_ref().map_or(Ok(0), |file| file.sync(0))
    }

    /// Removes and returns all changes, for a checkpoint. They stay in the file until the first record after
    /// [`Journal::restart`].
    pub(super) fn take(&mut self) -> Vec<EngineChange> {
        assert!(
            self.unwritten.bytes.is_empty(),
            "changes must be written to the journal before the engine gets them"
        );
        std::mem::take(&mut self.changes).into_iter().collect()
    }

    /// Resets the journal after the engine has been flushed with the count `flushes`.
    pub(super) fn restart(&mut self, flushes: u64) -> Result<(), StoreError> {
        assert!(self.changes.is_empty(), "the journal must be drained before it restarts");
        if self.file_bytes > KEPT_BYTES_MAX {
            let path = self.dir.join(JOURNAL_FILE);
            let file = OpenOptions::new().write(true).open(&path);
            let shortened = file.and_then(|file| file.set_len(JOURNAL_BYTES as u64));
            shortened.map_err(io_error("shortening the journal", &path))?;
            self.file_bytes = JOURNAL_BYTES;
        }
        (self.records, self.written_bytes, self.last) = (0, 0, first_link(flushes));
        Ok(())
    }

    /// Makes every later write fail, like a device that cannot sync.
    #[cfg(test)]
    pub(super) fn fail_to_sync(&mut self) {
        let null = OpenOptions::new().write(true).open("/dev/null").expect("the null device");
        self.file = Some(JournalFile::new(null, &self.dir));
    }
}

/// A decoded journal record, which holds the changes of one flush.
struct JournalRecord {
    checksum: Checksum,
    bytes: usize,
    live_bytes: u64,
    changes: Vec<EngineChange>,
}

impl JournalRecord {
    /// Decodes the record at the start of `bytes`, if it is complete and its checksum chains to `before`.
    fn read(bytes: &[u8], before: &Checksum) -> Option<Self> {
        let (stored, checked) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
        let (length, rest) = checked.split_first_chunk()?;
        let (live_bytes, rest) = rest.split_first_chunk()?;
        let changes = rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
        let size = HEADER_BYTES + changes.len();
        if checksum(before, &bytes[CHECKSUM_BYTES..size]) != *stored {
            return None;
        }
        let live_bytes = u64::from_be_bytes(*live_bytes);
        Some(Self { checksum: *stored, bytes: size, live_bytes, changes: decode(changes).ok()? })
    }
}

fn decode(bytes: &[u8]) -> Result<Vec<EngineChange>, DecodeError> {
    let mut reader = BinaryReader::new(bytes);
    let mut changes = vec![];
    while reader.remaining() > 0 {
        let entry = reader.blob(bytes.len(), "the key of an entry")?.to_vec();
        let is_put = reader.byte("a change")? != 0;
        let value = is_put.then(|| reader.blob(bytes.len(), "the value of an entry")).transpose()?;
        changes.push((entry, value.map(<[u8]>::to_vec)));
    }
    Ok(changes)
}

/// Opens the file and preallocates its blocks, so that later fsyncs need no metadata update.
fn allocate(dir: &Path) -> Result<File, StoreError> {
    let path = dir.join(JOURNAL_FILE);
    let open = || {
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        let mut length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
        // Write page by page: Linux would cache one large write as a unit, and count all of it as written for each
        // record.
        while length < JOURNAL_BYTES {
            let zeros = &[0; PAGE_BYTES][length % PAGE_BYTES..];
            file.write_all_at(zeros, length as u64)?;
            length += zeros.len();
        }
        file.sync_all().map(|()| file)
    };
    let file = open().map_err(io_error("creating the journal", &path))?;
    sync_dir(dir)?;
    Ok(file)
}

fn first_link(flushes: u64) -> Checksum {
    u128::from(flushes).to_be_bytes()
}

fn checksum(before: &Checksum, record: &[u8]) -> Checksum {
    let hash = blake3::Hasher::new().update(before).update(record).finalize();
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}
