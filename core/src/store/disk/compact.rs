//! Online compaction: copies the live entries into a new generation to reclaim disk space.
//!
//! Sled reuses the space of replaced entries but returns little of it to the file system. Compaction copies the entries
//! in steps, in key order, possibly into another engine. Meanwhile the old generation serves all reads, writes and
//! flushes, and changes to entries already copied are mirrored to the new one. After the last step, the new generation
//! is flushed and the format record is atomically replaced to name it. At any interruption, that record names a
//! generation with every acknowledged batch. The next start removes the other generation.

use super::directory::StoreDirectory;
use super::engine::{EngineChange, StoreEngine};
use super::generation::{Generation, SizeChange};
use super::{DiskOptions, record};
use crate::store::{ScanOrder, StoreError};

/// Bytes that one step copies and flushes, unless a single entry is larger. A step takes some milliseconds.
const STEP_BYTES: usize = 256 << 10;
/// Minimum size of a value whose key is pre-inserted into sled. Each such value costs an extra read when its page is
/// loaded.
const RESERVED_BYTES_MIN: usize = 1 << 10;

/// A compaction in progress: the new generation and the copy position.
#[derive(Debug)]
pub(super) struct GenerationCopy {
    to: Generation,
    engine: StoreEngine,
    /// Key of the first entry that is not copied yet.
    next: Vec<u8>,
}

impl GenerationCopy {
    pub(super) fn begin(
        directory: &StoreDirectory,
        engine: StoreEngine,
        options: &DiskOptions,
    ) -> Result<GenerationCopy, StoreError> {
        let dir = directory.next();
        Generation::create(&dir)?;
        Ok(GenerationCopy {
            to: Generation::open(&dir, engine, options)?,
            engine,
            next: record::head_key(b""),
        })
    }

    /// Returns the live bytes of the copied records.
    pub(super) fn copied_bytes(&self) -> u64 {
        self.to.live_bytes
    }

    /// Applies to the new generation those changes that affect entries already copied.
    pub(super) fn mirror(
        &mut self,
        changes: &[EngineChange],
        sizes: &[SizeChange],
    ) -> Result<(), StoreError> {
        let is_copied = |entry_key: &[u8]| entry_key < self.next.as_slice();
        let changes: Vec<EngineChange> =
            changes.iter().filter(|(entry_key, _)| is_copied(entry_key)).cloned().collect();
        let sizes: Vec<SizeChange> =
            sizes.iter().filter(|sizes| is_copied(&sizes.head_key)).cloned().collect();
        if changes.is_empty() { Ok(()) } else { self.to.fill(&changes, &sizes) }
    }

    /// Copies the next part and makes it durable. Returns true once every entry is copied.
    pub(super) fn copy(&mut self, from: &Generation) -> Result<bool, StoreError> {
        let mut entries = from.entries(self.next.clone()..vec![u8::MAX], ScanOrder::Ascending)?;
        let mut part = vec![];
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let Some((entry_key, value)) = entries.next()? else {
                self.next = vec![u8::MAX];
                self.apply(part)?;
                return Ok(true);
            };
            bytes += entry_key.len() + value.len();
            self.next = [&entry_key[..], &[0]].concat();
            part.push((entry_key, Some(value)));
        }
        self.apply(part)?;
        Ok(false)
    }

    /// Returns the new generation, complete and durable.
    pub(super) fn finish(mut self) -> Result<Generation, StoreError> {
        self.to.close()?;
        Ok(self.to)
    }

    /// Makes every later flush fail, like a device that cannot sync.
    #[cfg(test)]
    pub(super) fn fail(&mut self) {
        self.to.fail_to_sync();
    }

    fn apply(&mut self, part: Vec<EngineChange>) -> Result<(), StoreError> {
        let sizes = part.iter().filter_map(|(entry_key, head)| {
            let after = record::live_bytes(record::key_of_head(entry_key)?, head.as_ref()?);
            Some(SizeChange { head_key: entry_key.clone(), before: 0, after })
        });
        let sizes: Vec<SizeChange> = sizes.collect();
        // Pre-insert the keys: sled rewrites each page that it splits, and would otherwise write each value twice.
        if self.engine == StoreEngine::Sled {
            let large = part
                .iter()
                .filter(|(_, value)| value.as_ref().is_some_and(|it| it.len() >= RESERVED_BYTES_MIN));
            let reserved: Vec<EngineChange> =
                large.map(|(entry_key, _)| (entry_key.clone(), Some(vec![]))).collect();
            self.to.fill(&reserved, &[])?;
        }
        self.to.fill(&part, &sizes)?;
        self.to.flush()
    }
}
