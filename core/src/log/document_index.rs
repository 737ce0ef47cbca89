//! The document index: an inverted index from documents to the log entries that contain their events.
//!
//! A document's hash selects one of [`BUCKETS`] append-only lists of postings, which are stored in pages. Extending the
//! index therefore writes a bounded number of keys in one atomic batch, however many documents have changed.
//!
//! The index is derived from the log alone and covers a prefix of it. A reader scans the rest, and scans everything
//! unless the index passes two checks:
//!
//! - Each bucket has the length and checksum that the head states, so no page is lost or stale.
//! - The last indexed entry is still at its position. Repair and quarantine move that entry, even in a release that
//!   does not know the index. Pruning leaves positions unchanged, so it can only make postings superfluous.
//!
//! ```text
//! head    = version byte | last position varint | checksum of that entry | (length varint | checksum) for each bucket
//! posting = 2 more bytes of the hash | last position of the entry varint
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use super::{EventLog, LogEntry, delete_range};
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::record::group::visit_document_names;
use crate::name::{Document, Kind, Scope};
use crate::store::keys::{self, ScopeTable};
use crate::store::{ScanOrder, StoreError, WriteBatch, scan_around};

/// Version of the encoding. An index of any other version is ignored and rebuilt.
const VERSION: u8 = 1;
/// Number of buckets. A lookup reads one, which grows by about 40 bytes per 1,000 events of the scope.
const BUCKETS: u8 = 128;
/// Size in bytes of each page of a bucket but the last, which an append rewrites.
const PAGE_BYTES: usize = 512;
/// Size in bytes of new postings at which a batch ends. With two partial pages per bucket, it has at most 360 keys.
const BATCH_POSTING_BYTES: usize = 48 << 10;
/// Maximum number of log bytes read for one batch.
const BATCH_LOG_BYTES: usize = 1 << 20;

impl EventLog {
    /// Visits in log order the committed entries of a scope that contain events of `documents`, and possibly others.
    pub(crate) fn visit_documents(
        &self,
        scope: &Scope,
        documents: &BTreeSet<&Document>,
        visit: &mut dyn FnMut(LogEntry) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let Some(head) = self.index_head(scope)? else { return self.visit(scope, 0, visit) };
        let Some(positions) = self.indexed_positions(scope, &head, documents)? else {
            return self.visit(scope, 0, visit);
        };
        let mut after = 0;
        while let Some(next) = positions.range(after + 1..).next() {
            let page = self.inspect(scope, next - 1, 1)?;
            after = page.next.max(*next);
            let mut entries = page.entries.into_iter().filter(|entry| positions.contains(&entry.last));
            if entries.try_for_each(&mut *visit).is_break() {
                return Ok(());
            }
        }
        self.visit(scope, head.through, visit)
    }

    /// Extends a scope's index over all committed entries, unless it already covers the position `needed`.
    ///
    /// A missing or unusable index is built from the start of the log. The index ends before an unreadable segment.
    pub(crate) fn extend_index(&mut self, scope: &Scope, needed: u64) -> Result<(), StoreError> {
        let is_extended = match self.index_head(scope)? {
            Some(head) => head.through >= needed || self.append_postings(scope, head)?,
            None => false,
        };
        if !is_extended {
            self.drop_index(scope)?;
            if !self.append_postings(scope, IndexHead::default())? {
                tracing::error!(%scope, "cannot read back the document index; histories scan the log");
            }
        }
        Ok(())
    }

    /// Deletes a scope's index, beginning with its head.
    pub(crate) fn drop_index(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let (start, end) = ScopeTable::DocumentIndex.all(scope);
        delete_range(&mut self.store, start, &end)
    }

    /// Reads a scope's index back and starts comparing it with the log. Returns `None` if readers use no index.
    pub(crate) fn check_index(&self, scope: &Scope) -> Result<Option<IndexCheck>, StoreError> {
        let Some(stored) = self.index_head(scope)? else { return Ok(None) };
        let mut is_readable = true;
        for bucket in 0..BUCKETS {
            is_readable &= self.read_bucket(scope, &stored, bucket)?.is_some();
        }
        Ok(Some(IndexCheck { stored, computed: IndexHead::default(), is_readable }))
    }

    /// Returns the head of a scope's index, if it is readable and its last entry is still in place.
    fn index_head(&self, scope: &Scope) -> Result<Option<IndexHead>, StoreError> {
        let bytes = self.read_undamaged(&ScopeTable::DocumentIndex.key(scope, &[]))?;
        let Some(head) = bytes.and_then(|bytes| IndexHead::decode(&bytes).ok()) else { return Ok(None) };
        let mut is_in_place = false;
        self.visit(scope, head.through.saturating_sub(1), &mut |entry| {
            is_in_place = entry.last == head.through && crc32fast::hash(&entry.bytes) == head.last_checksum;
            ControlFlow::Break(())
        })?;
        Ok(is_in_place.then_some(head))
    }

    /// Returns the last positions of the entries that may contain `documents`, or `None` if a bucket is damaged.
    fn indexed_positions(
        &self,
        scope: &Scope,
        head: &IndexHead,
        documents: &BTreeSet<&Document>,
    ) -> Result<Option<BTreeSet<u64>>, StoreError> {
        let mut wanted = BTreeMap::<u8, Vec<[u8; 2]>>::new();
        for document in documents {
            let (bucket, tag) = hash(document.kind(), document.name());
            wanted.entry(bucket).or_default().push(tag);
        }
        let mut positions = BTreeSet::new();
        for (bucket, tags) in wanted {
            let Some(bytes) = self.read_bucket(scope, head, bucket)? else { return Ok(None) };
            let mut reader = BinaryReader::new(&bytes);
            while reader.remaining() > 0 {
                match (reader.fixed("tag"), reader.varint("position")) {
                    (Ok(tag), Ok(position)) if position <= head.through => {
                        positions.extend(tags.contains(&tag).then_some(position));
                    }
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some(positions))
    }

    /// Returns a bucket's postings, or `None` if they are not the ones that the head describes.
    fn read_bucket(
        &self,
        scope: &Scope,
        head: &IndexHead,
        bucket: u8,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let expected = head.buckets[usize::from(bucket)];
        let range =
            (page_key(scope, bucket, 0), page_key(scope, bucket, expected.bytes.div_ceil(PAGE_BYTES)));
        let mut bytes = vec![];
        let _all = scan_around(&self.store, range, ScanOrder::Ascending, &mut |_, page| {
            bytes.extend_from_slice(page.unwrap_or_default());
            ControlFlow::Continue(())
        })?;
        Ok((bytes.len() == expected.bytes && crc32fast::hash(&bytes) == expected.checksum).then_some(bytes))
    }

    /// Indexes the entries after the head's last one. Returns false if a page that it has to continue is damaged.
    fn append_postings(&mut self, scope: &Scope, mut head: IndexHead) -> Result<bool, StoreError> {
        loop {
            let read = self.inspect(scope, head.through, BATCH_LOG_BYTES)?;
            // The segment may be readable next time, and must not be missing from the index then.
            let end = read.unreadable.first().map_or(u64::MAX, |key| keys::position(key));
            let (before, mut added, mut bytes) = (head.through, BTreeMap::<u8, Vec<u8>>::new(), 0);
            for entry in read.entries.iter().take_while(|entry| entry.last < end) {
                head.add(entry, &mut |bucket, posting| {
                    bytes += posting.len();
                    added.entry(bucket).or_default().extend_from_slice(posting);
                });
                if bytes >= BATCH_POSTING_BYTES {
                    break;
                }
            }
            if head.through <= before {
                return Ok(true);
            }
            let mut batch = WriteBatch::default();
            for (bucket, postings) in added {
                let offset = head.buckets[usize::from(bucket)].bytes - postings.len();
                let (first_page, kept) = (offset / PAGE_BYTES, offset % PAGE_BYTES);
                let key = page_key(scope, bucket, first_page);
                let mut pages =
                    if kept > 0 { self.read_undamaged(&key)?.unwrap_or_default() } else { vec![] };
                if pages.len() != kept {
                    return Ok(false);
                }
                pages.extend(postings);
                for (page, number) in pages.chunks(PAGE_BYTES).zip(first_page..) {
                    batch.put(page_key(scope, bucket, number), page);
                }
            }
            batch.put(ScopeTable::DocumentIndex.key(scope, &[]), head.encode());
            self.store.apply(batch)?;
        }
    }

    fn read_undamaged(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.store.get(key) {
            Err(StoreError::Damaged { .. }) => Ok(None),
            read => read,
        }
    }
}

/// A comparison of a stored index with the log, in constant memory.
#[derive(Debug)]
pub(crate) struct IndexCheck {
    stored: IndexHead,
    computed: IndexHead,
    /// Whether all buckets match the head. Readers notice by themselves if they do not.
    pub(crate) is_readable: bool,
}

impl IndexCheck {
    /// Takes the next entries of the scope's log.
    pub(crate) fn follow(&mut self, entries: &[LogEntry]) {
        for entry in entries.iter().filter(|entry| entry.last <= self.stored.through) {
            self.computed.add(entry, &mut |_, _| {});
        }
    }

    /// Returns whether the log was followed to the end of the index, and yields other postings.
    pub(crate) fn differs(&self) -> bool {
        self.computed.through == self.stored.through && self.computed != self.stored
    }
}

/// The extent of an index, and the checksums of its content.
#[derive(Debug, PartialEq, Eq)]
struct IndexHead {
    /// The last position of the last indexed entry, and the checksum of its record.
    through: u64,
    last_checksum: u32,
    buckets: Vec<BucketSummary>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct BucketSummary {
    bytes: usize,
    checksum: u32,
}

impl Default for IndexHead {
    fn default() -> Self {
        Self { through: 0, last_checksum: 0, buckets: vec![BucketSummary::default(); usize::from(BUCKETS)] }
    }
}

impl IndexHead {
    /// Accounts for the next entry of the log, and passes each of its postings to `emit` with its bucket.
    fn add(&mut self, entry: &LogEntry, emit: &mut dyn FnMut(u8, &[u8])) {
        (self.through, self.last_checksum) = (entry.last, crc32fast::hash(&entry.bytes));
        let mut posting = BinaryWriter { bytes: vec![0; 2] };
        posting.varint(entry.last);
        // A malformed record yields no events. A scrub reports them as missing.
        let _malformed = visit_document_names(&entry.bytes, &mut |kind, name| {
            let (bucket, tag) = hash(kind, name);
            posting.bytes[..2].copy_from_slice(&tag);
            let summary = &mut self.buckets[usize::from(bucket)];
            let mut hasher = crc32fast::Hasher::new_with_initial(summary.checksum);
            hasher.update(&posting.bytes);
            *summary =
                BucketSummary { bytes: summary.bytes + posting.bytes.len(), checksum: hasher.finalize() };
            emit(bucket, &posting.bytes);
        });
    }

    fn encode(&self) -> Vec<u8> {
        let mut writer = BinaryWriter { bytes: vec![VERSION] };
        writer.varint(self.through);
        writer.fixed(&self.last_checksum.to_be_bytes());
        for bucket in &self.buckets {
            writer.varint(bucket.bytes as u64);
            writer.fixed(&bucket.checksum.to_be_bytes());
        }
        writer.bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = BinaryReader::new(bytes);
        if reader.byte("index version")? != VERSION {
            return Err(reader.fault("index version"));
        }
        let through = reader.varint("last position")?;
        let last_checksum = u32::from_be_bytes(reader.fixed("checksum")?);
        let mut head = Self { through, last_checksum, ..Self::default() };
        for bucket in &mut head.buckets {
            let bytes = u32::try_from(reader.varint("bucket length")?);
            bucket.bytes = bytes.map_err(|_| reader.fault("bucket length"))? as usize;
            bucket.checksum = u32::from_be_bytes(reader.fixed("checksum")?);
        }
        reader.end("index head")?;
        Ok(head)
    }
}

/// Returns a document's bucket, and its tag within the bucket. A collision only costs the read of another entry.
fn hash(kind: Kind, name: &str) -> (u8, [u8; 2]) {
    let mut hasher = crc32fast::Hasher::new_with_initial(kind as u32);
    hasher.update(name.as_bytes());
    // The multiplication spreads similar names, whose checksums differ linearly.
    let [bucket, first, second, _] = hasher.finalize().wrapping_mul(0x9e37_79b1).to_be_bytes();
    (bucket % BUCKETS, [first, second])
}

fn page_key(scope: &Scope, bucket: u8, page: usize) -> Vec<u8> {
    ScopeTable::DocumentIndex.key(scope, &[&[bucket], &(page as u64).to_be_bytes()])
}
