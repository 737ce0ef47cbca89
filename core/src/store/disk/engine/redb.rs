//! The redb engine: a copy-on-write B-tree in one file.
//!
//! Each batch is a non-durable commit, which readers see at once. A flush is an empty durable commit, which persists
//! all earlier ones with one `fdatasync`. A page that several batches changed is written only once.
//!
//! After a crash, redb reads the whole file once and rolls back any commit that did not fully reach the device. It
//! trusts a cleanly closed file; our checksums detect damage there when a record is read.

mod dry_run;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use redb::{
    Builder, Database, Durability, OwnedRange, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _,
    TableDefinition,
};

use self::dry_run::DryRun;
use super::{EngineChange, EngineEntry, EngineFailure, guarded};
use crate::store::disk::DiskOptions;
use crate::store::disk::files::io_error;
use crate::store::{ScanOrder, StoreError};

/// The file with all of redb's data.
pub(super) const FILE: &str = "records.redb";
/// Temporary name of the file until it is a complete database.
const UNFINISHED_FILE: &str = "records.redb.new";

/// Unflushed bytes at which a commit becomes durable without a flush.
///
/// Redb can reuse replaced pages only after a durable commit, so the file grows until then. Without this
/// limit, the file of a site grew from 1.6 to 2.3 MiB.
const UNFLUSHED_BYTES_MAX: usize = 128 << 10;

const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("records");
const COUNTS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("counts");

type RedbTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// An open redb database.
pub(in super::super) struct Redb {
    /// Read snapshot of the records after the last change. `None` during a change, because redb cannot reuse pages
    /// while a reader is open.
    records: Option<RedbTable>,
    /// Bytes of the changes since the last durable commit.
    unflushed_bytes: usize,
    /// `None` only after [`Drop`] has taken it.
    db: Option<Database>,
    dir: PathBuf,
}

impl Redb {
    pub(super) fn open(dir: &Path, options: &DiskOptions) -> Result<Redb, StoreError> {
        let builder = builder(options);
        if !dir.join(FILE).exists() {
            create(&builder, dir)?;
        }
        let db = guarded(dir, "opening", None, || builder.open(dir.join(FILE)).map_err(redb::Error::from))?;
        let mut redb = Redb { records: None, unflushed_bytes: 0, db: Some(db), dir: dir.to_path_buf() };
        redb.records = Some(guarded(dir, "opening", None, || redb.table(RECORDS))?);
        Ok(redb)
    }

    /// Returns the counter that [`Redb::open`] would find, without changing the file.
    ///
    /// Redb falls back to an older commit if the newest is damaged, and then overwrites the newer pages.
    pub(super) fn recoverable_count(
        dir: &Path,
        options: &DiskOptions,
        name: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let file = DryRun::open(&dir.join(FILE)).map_err(io_error("opening", dir))?;
        guarded(dir, "opening", None, || {
            let db = builder(options).create_with_backend(file)?;
            let count = db.begin_read()?.open_table(COUNTS)?.get(name)?.map(|count| count.value().to_vec());
            Ok::<_, redb::Error>(count)
        })
    }

    pub(super) fn get(&self, entry: &[u8], key: Option<&[u8]>) -> Result<Option<Vec<u8>>, StoreError> {
        guarded(&self.dir, "reading", key, || {
            Ok::<_, redb::Error>(self.records().get(entry)?.map(|value| value.value().to_vec()))
        })
    }

    pub(super) fn entries(&self, range: Range<Vec<u8>>) -> Result<RedbIter<'_>, StoreError> {
        let range = range.start.as_slice()..range.end.as_slice();
        let iter = guarded(&self.dir, "scanning", None, || {
            self.records().range_owned(range).map_err(redb::Error::from)
        })?;
        Ok(RedbIter { iter, dir: &self.dir })
    }

    pub(super) fn apply(
        &mut self,
        changes: &[EngineChange],
        (name, count): &EngineEntry,
    ) -> Result<(), StoreError> {
        self.records = None;
        let bytes = |(key, value): &EngineChange| key.len() + value.as_ref().map_or(0, Vec::len);
        let bytes = self.unflushed_bytes + changes.iter().map(bytes).sum::<usize>();
        let is_durable = bytes >= UNFLUSHED_BYTES_MAX;
        self.unflushed_bytes = if is_durable { 0 } else { bytes };
        self.records = Some(guarded(&self.dir, "applying a batch", None, || {
            let mut write = self.db().begin_write()?;
            if !is_durable {
                write.set_durability(Durability::None)?;
            }
            {
                let mut records = write.open_table(RECORDS)?;
                for (entry, value) in changes {
                    match value {
                        Some(value) => drop(records.insert(entry.as_slice(), value.as_slice())?),
                        None => drop(records.remove(entry.as_slice())?),
                    }
                }
                write.open_table(COUNTS)?.insert(name.as_slice(), count.as_slice())?;
            }
            write.commit()?;
            self.table(RECORDS)
        })?);
        Ok(())
    }

    pub(super) fn count(&self, name: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        guarded(&self.dir, "reading a count", None, || {
            Ok::<_, redb::Error>(self.table(COUNTS)?.get(name)?.map(|count| count.value().to_vec()))
        })
    }

    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        self.records = None;
        self.records = Some(guarded(&self.dir, "flushing", None, || {
            self.db().begin_write()?.commit()?;
            self.table(RECORDS)
        })?);
        self.unflushed_bytes = 0;
        Ok(())
    }

    fn table(
        &self,
        name: TableDefinition<'_, &'static [u8], &'static [u8]>,
    ) -> Result<RedbTable, redb::Error> {
        Ok(self.db().begin_read()?.open_table(name)?)
    }

    fn records(&self) -> &RedbTable {
        self.records.as_ref().expect("the store is poisoned after a failed write")
    }

    fn db(&self) -> &Database {
        self.db.as_ref().expect("taken only when dropped")
    }
}

fn builder(options: &DiskOptions) -> Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(usize::try_from(options.cache_bytes).unwrap_or(usize::MAX));
    builder
}

/// Creates the file under a temporary name, because redb reports a half-written database as damage.
fn create(builder: &Builder, dir: &Path) -> Result<(), StoreError> {
    let unfinished = dir.join(UNFINISHED_FILE);
    let file = dir.join(FILE);
    if unfinished.exists() {
        fs::remove_file(&unfinished)
            .map_err(io_error("removing files of an interrupted start", &unfinished))?;
    }
    guarded(dir, "making a database", None, || {
        let db = builder.create(&unfinished)?;
        let write = db.begin_write()?;
        write.open_table(RECORDS)?;
        write.open_table(COUNTS)?;
        write.commit()?;
        Ok::<_, redb::Error>(db.close()?)
    })?;
    fs::rename(&unfinished, &file).map_err(io_error("naming the database", &file))
}

/// Closing makes unflushed changes durable. It also records the free pages, so the next start reads little.
impl Drop for Redb {
    fn drop(&mut self) {
        self.records = None;
        let Some(db) = self.db.take() else { return };
        if let Err(error) = guarded(&self.dir, "closing", None, || db.close().map_err(redb::Error::from)) {
            tracing::warn!(%error, "cannot close redb cleanly; the next start reads the whole store");
        }
    }
}

impl fmt::Debug for Redb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redb").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// A double-ended iterator over a range of redb's records.
pub(in super::super) struct RedbIter<'a> {
    iter: OwnedRange<&'static [u8], &'static [u8]>,
    dir: &'a Path,
}

impl RedbIter<'_> {
    pub(super) fn next(&mut self, order: ScanOrder) -> Result<Option<EngineEntry>, StoreError> {
        guarded(self.dir, "scanning", None, || {
            let next = match order {
                ScanOrder::Ascending => self.iter.next().transpose(),
                ScanOrder::Descending => self.iter.next_back().transpose(),
            };
            let entry = next?.map(|(entry, value)| (entry.value().to_vec(), value.value().to_vec()));
            Ok::<_, redb::Error>(entry)
        })
    }
}

impl From<redb::Error> for EngineFailure {
    fn from(error: redb::Error) -> EngineFailure {
        match error {
            // Redb reports these errors for a foreign file and for a truncated one.
            redb::Error::Io(source)
                if matches!(source.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
            {
                EngineFailure::Damage(source.to_string())
            }
            redb::Error::Io(source) => EngineFailure::Io(source),
            error @ redb::Error::PreviousIo => EngineFailure::Io(io::Error::other(error)),
            error => EngineFailure::Damage(error.to_string()),
        }
    }
}

#[cfg(test)]
mod unsynced;
