//! A storage backend that keeps writes in memory, so that redb can recover a file without changing it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

#[derive(Debug)]
pub(super) struct DryRun {
    file: File,
    changes: Mutex<BufferedWrites>,
}

#[derive(Debug)]
struct BufferedWrites {
    /// The length that redb sees.
    bytes: u64,
    /// Bytes of the file that no truncation has hidden.
    file_bytes: u64,
    /// Offsets and contents, oldest first. Recovery writes only headers and the allocator's state.
    writes: Vec<(u64, Vec<u8>)>,
}

impl DryRun {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { file, changes: Mutex::new(BufferedWrites { bytes, file_bytes: bytes, writes: vec![] }) })
    }

    fn changes(&self) -> MutexGuard<'_, BufferedWrites> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StorageBackend for DryRun {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes().bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let changes = self.changes();
        let end = offset.saturating_add(out.len() as u64);
        if end > changes.bytes {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let (stored, beyond) = out.split_at_mut((changes.file_bytes.clamp(offset, end) - offset) as usize);
        self.file.read_exact_at(stored, offset)?;
        beyond.fill(0);
        for (at, written) in &changes.writes {
            let (from, to) = (offset.max(*at), end.min(at + written.len() as u64));
            if from < to {
                out[(from - offset) as usize..(to - offset) as usize]
                    .copy_from_slice(&written[(from - at) as usize..(to - at) as usize]);
            }
        }
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        let mut changes = self.changes();
        (changes.bytes, changes.file_bytes) = (bytes, changes.file_bytes.min(bytes));
        for (at, written) in &mut changes.writes {
            written.truncate(usize::try_from(bytes.saturating_sub(*at)).unwrap_or(usize::MAX));
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, written: &[u8]) -> Result<(), BackendError> {
        let mut changes = self.changes();
        changes.bytes = changes.bytes.max(offset + written.len() as u64);
        changes.writes.push((offset, written.to_vec()));
        Ok(())
    }
}
