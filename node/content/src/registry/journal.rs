//! Append-only journal of a hub's repositories, with one line of JSON per change.
//!
//! The journal is replayed at startup, and compacted when most lines are obsolete or one is corrupt. A client's write
//! is acknowledged only once its line is durable. Changes lost to disk failure are restored by replication from other
//! hubs.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use driftless_core::store::atomic_file;
use driftless_core::store::atomic_file::sync_directory_of;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::blobs::create_dir;

/// File name of the journal in the blob directory. It cannot collide with a namespace.
const FILE: &str = "repositories.jsonl";

/// Handle to the journal file of repository changes.
#[derive(Debug)]
pub(super) struct RepositoryJournal {
    dir: PathBuf,
    /// Whether a write failed, so that the file may end with a partial line.
    is_torn: bool,
}

/// Result of replaying the journal: the number of corrupt lines.
#[derive(Debug, Default)]
pub(super) struct JournalReplayStats {
    pub(super) damaged: usize,
}

impl RepositoryJournal {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), is_torn: false }
    }

    /// Passes each complete, parseable line to `take`, which returns false if the entry is invalid.
    pub(super) fn read<T: DeserializeOwned>(
        &self,
        mut take: impl FnMut(T) -> bool,
    ) -> io::Result<JournalReplayStats> {
        let mut file = match File::open(self.dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(JournalReplayStats::default()),
            file => BufReader::new(file?),
        };
        let (mut found, mut line) = (JournalReplayStats::default(), vec![]);
        while file.read_until(b'\n', &mut line)? > 0 {
            let is_taken = line.ends_with(b"\n") && serde_json::from_slice(&line).is_ok_and(&mut take);
            found.damaged += usize::from(!is_taken && line != b"\n");
            line.clear();
        }
        Ok(found)
    }

    /// Appends entries to the journal. They are durable on return.
    pub(super) fn append<T: Serialize>(&mut self, lines: &[T]) -> io::Result<()> {
        create_dir(&self.dir)?;
        let path = self.dir.join(FILE);
        let mut file = File::options().create(true).append(true).open(&path)?;
        if file.metadata()?.len() == 0 {
            sync_directory_of(&path)?;
        }
        if std::mem::replace(&mut self.is_torn, true) {
            // A compaction that failed after its rename may have left the file's name unsynced.
            sync_directory_of(&path)?;
            file.write_all(b"\n")?;
        }
        write_lines(&file, lines.iter())?;
        self.is_torn = false;
        Ok(())
    }

    /// Atomically replaces the journal with these entries.
    pub(super) fn rewrite<T: Serialize>(&self, lines: impl Iterator<Item = T>) -> io::Result<()> {
        atomic_file::replace(&self.dir.join(FILE), atomic_file::SHARED, |file| write_lines(file, lines))
    }

    /// Marks the journal as possibly torn, so that the next append starts on a new line.
    pub(super) fn note_torn(&mut self) {
        self.is_torn = true;
    }
}

fn write_lines<T: Serialize>(file: &File, lines: impl Iterator<Item = T>) -> io::Result<()> {
    let mut writer = BufWriter::new(file);
    for line in lines {
        serde_json::to_writer(&mut writer, &line)?;
        writer.write_all(b"\n")?;
    }
    writer.flush()?;
    file.sync_data()
}
