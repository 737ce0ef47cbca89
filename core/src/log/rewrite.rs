//! Reads segments that may be damaged, and inserts recovered records into the log.
//!
//! A recovered record must precede the records that depend on it. The replica therefore rewrites the scope's log from
//! that point on, under new positions, and then deletes the old segments. A marker in the store records the progress,
//! so that reopening the log finishes or rolls back an interrupted rewrite.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use super::{
    EventLog, FLUSH_BYTES_MAX, LogEntry, REWRITE_SEGMENTS_MAX, damaged, decode_segment, write_segments,
};
use crate::event::codec::{BinaryReader, BinaryWriter};
use crate::name::Scope;
use crate::store::{BATCH_KEYS_MAX, ScanOrder, Store, StoreError, WriteBatch, keys, scan_around};

/// One page of a scope's stored log, together with the unreadable segments in it.
#[derive(Debug, Default)]
pub(crate) struct InspectedPage {
    /// The entries, in log order.
    pub(crate) entries: Vec<LogEntry>,
    /// Store keys of the unreadable segments.
    pub(crate) unreadable: Vec<Vec<u8>>,
    /// Number of bytes of segments and entries that were read.
    pub(crate) bytes: usize,
    /// The position to continue from.
    pub(crate) next: u64,
    /// Whether the read reached the end of the scope's log.
    pub(crate) end: bool,
}

/// Consecutive readable segments of a scope, few enough to be replaced in one batch.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    keys: Vec<Vec<u8>>,
    /// The entries, in log order.
    pub(crate) entries: Vec<LogEntry>,
    /// The position to continue from, or `None` after the last segment.
    pub(crate) next: Option<u64>,
}

impl Segments {
    /// Adds to `batch` the writes that replace these segments with `entries`, which must reuse their positions.
    pub(crate) fn replace(
        &self,
        scope: &Scope,
        entries: &[LogEntry],
        batch: &mut WriteBatch,
    ) -> Result<(), StoreError> {
        self.keys.iter().for_each(|key| batch.delete(key.clone()));
        write_segments(scope, vec![], entries.iter(), batch).map_err(damaged)
    }
}

/// Encoded records that replace one entry or follow the last one, each with the number of positions that it occupies.
pub(crate) type ReplacementRecords = Vec<(Arc<[u8]>, u64)>;

/// Callback that receives a segment's key and, if the segment is readable, its bytes and entries.
pub(super) type SegmentVisitor<'a> = dyn FnMut(&[u8], Option<(&[u8], Vec<LogEntry>)>) -> ControlFlow<()> + 'a;

/// The store key of a scope's metadata record, and a function that encodes that record for a given flushed position.
pub(crate) type ScopeRecordEncoder<'a> = (&'a [u8], &'a dyn Fn(u64) -> Result<Vec<u8>, StoreError>);

impl EventLog {
    /// Returns and clears the set of scopes in which reads have skipped an unreadable segment.
    pub(crate) fn take_suspects(&mut self) -> BTreeSet<Scope> {
        std::mem::take(self.suspects.get_mut())
    }

    /// Returns whether a read has skipped an unreadable segment of a scope since the last `take_suspects`.
    pub(crate) fn is_suspect(&self, scope: &Scope) -> bool {
        self.suspects.borrow().contains(scope)
    }

    /// Reads the next batch of segments that end after a position. It stops at an unreadable segment, and skips it.
    pub(crate) fn segments(&self, scope: &Scope, after: u64) -> Result<Segments, StoreError> {
        let (mut read, mut bytes) = (Segments::default(), 0);
        let range = (keys::segment(scope, after.saturating_add(1)), keys::segments_in(scope).1);
        let flow = self.scan_segments(scope, range, ScanOrder::Ascending, &mut |key, found| {
            read.next = Some(keys::position(key));
            let Some((value, entries)) = found else { return ControlFlow::Break(()) };
            bytes += value.len();
            read.keys.push(key.to_vec());
            read.entries.extend(entries);
            let is_full = read.keys.len() == REWRITE_SEGMENTS_MAX || bytes > FLUSH_BYTES_MAX / 2;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(Segments { next: read.next.filter(|_| flow.is_break()), ..read })
    }

    /// Returns the first scope after `last`, in key order, that has segments.
    pub(crate) fn next_scope_with_segments(&self, last: Option<&Scope>) -> Result<Option<Scope>, StoreError> {
        let start = last.map_or_else(|| keys::all_segments().0, |last| keys::segments_in(last).1);
        let mut found = None;
        let _first = scan_around(
            &self.store,
            (start, keys::all_segments().1),
            ScanOrder::Ascending,
            &mut |key, _| {
                found = keys::scope_of_segment(key);
                ControlFlow::Break(())
            },
        )?;
        Ok(found)
    }

    /// Visits the segments in a key range. An unreadable one is passed without entries, and marks its scope as suspect.
    pub(super) fn scan_segments(
        &self,
        scope: &Scope,
        range: (Vec<u8>, Vec<u8>),
        order: ScanOrder,
        visit: &mut SegmentVisitor<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        scan_around(&self.store, range, order, &mut |key, value| {
            let run = value.and_then(|value| Some((value, decode_segment(value).ok()?)));
            if run.is_none() && self.suspects.borrow_mut().insert(scope.clone()) {
                tracing::error!(%scope, position = keys::position(key), "a segment of the log is unreadable and was skipped");
            }
            visit(key, run)
        })
    }

    /// Reads about `bytes_max` bytes of a scope's stored log after a position, and at least one segment or entry.
    ///
    /// Unflushed entries come from memory.
    pub(crate) fn inspect(
        &self,
        scope: &Scope,
        after: u64,
        bytes_max: usize,
    ) -> Result<InspectedPage, StoreError> {
        self.read_segments(scope, after, after, bytes_max)
    }

    /// Reads up to about `bytes_max` from the segments that end after `after`, keeping their entries after `beyond`.
    fn read_segments(
        &self,
        scope: &Scope,
        after: u64,
        beyond: u64,
        bytes_max: usize,
    ) -> Result<InspectedPage, StoreError> {
        let mut read = InspectedPage { next: after, ..InspectedPage::default() };
        let range = (keys::segment(scope, after.saturating_add(1)), keys::segments_in(scope).1);
        let flow = self.scan_segments(scope, range, ScanOrder::Ascending, &mut |key, found| {
            read.next = keys::position(key);
            match found {
                Some((value, entries)) => {
                    read.bytes += value.len();
                    read.entries.extend(entries.into_iter().filter(|entry| entry.last > beyond));
                }
                None => read.unreadable.push(key.to_vec()),
            }
            if read.bytes >= bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if flow.is_break() {
            return Ok(read);
        }
        for entry in self.unflushed(scope, read.next) {
            if read.bytes >= bytes_max {
                return Ok(read);
            }
            read.bytes += entry.bytes.len();
            read.next = entry.last;
            read.entries.push(entry.clone());
        }
        read.end = true;
        Ok(read)
    }

    /// Retries reading these segments, deletes those that are still unreadable, and returns their number.
    pub(crate) fn drop_unreadable(&mut self, keys: &[Vec<u8>]) -> Result<u64, StoreError> {
        let mut dropped = 0;
        for key in keys {
            let readable = match self.store.get(key) {
                Ok(value) => value.is_none_or(|value| decode_segment(&value).is_ok()),
                Err(StoreError::Damaged { .. }) => false,
                Err(error) => return Err(error),
            };
            if !readable {
                let mut batch = WriteBatch::default();
                batch.delete(key.clone());
                self.store.apply(batch)?;
                dropped += 1;
            }
        }
        Ok(dropped)
    }

    /// Durably rewrites a scope's log under new positions, from the first segment that ends after `after`.
    ///
    /// `arrange` returns the records that replace an entry, and is finally called with `None` for records to append.
    /// `scope_record` encodes the scope's metadata for the new flushed position, which is returned. The scope must have
    /// no unflushed entries, and the log no staged ones.
    pub(crate) fn rewrite_from(
        &mut self,
        scope: &Scope,
        after: u64,
        arrange: &mut dyn FnMut(Option<LogEntry>) -> ReplacementRecords,
        scope_record: ScopeRecordEncoder<'_>,
    ) -> Result<u64, StoreError> {
        assert!(
            self.staged.is_empty() && !self.shared.contains_key(scope),
            "the scope is flushed to segments and nothing is staged"
        );
        let last_old = self.assigned;
        let mark = |is_written| RewriteMarker { after, last_old, is_written }.encode();
        let mut batch = WriteBatch::default();
        batch.put(keys::REWRITE.key(scope), mark(false));
        self.store.apply(batch)?;
        let mut next = after;
        let mut kept = vec![];
        let mut bytes = 0;
        loop {
            let read = self.read_segments(scope, next, 0, FLUSH_BYTES_MAX)?;
            // New segments follow all old ones, so the read may already see them.
            let old = read.entries.into_iter().filter(|entry| entry.last <= last_old).map(Some);
            let end = read.end || read.next >= last_old;
            for entry in old.chain(end.then_some(None)) {
                for (record, places) in arrange(entry) {
                    bytes += record.len();
                    let first = self.assign(places);
                    kept.extend(LogEntry::new(first, places, record));
                }
            }
            if end || bytes > FLUSH_BYTES_MAX {
                bytes = 0;
                let mut batch = WriteBatch::default();
                write_segments(scope, vec![], std::mem::take(&mut kept).iter(), &mut batch)
                    .map_err(damaged)?;
                self.store.apply(batch)?;
            }
            if end {
                break;
            }
            next = read.next;
        }
        let settled = self.assigned;
        let mut batch = WriteBatch::default();
        batch.put(keys::REWRITE.key(scope), mark(true));
        batch.put(scope_record.0, scope_record.1(settled)?);
        self.store.apply(batch)?;
        finish_rewrites(&mut self.store, &BTreeMap::new())?;
        self.store.flush()?;
        self.durable = settled;
        Ok(settled)
    }
}

/// Completes an interrupted [`EventLog::rewrite_from`]: deletes the old segments if the new ones are complete, else the
/// new ones.
///
/// If the marker is damaged, the flushed position distinguishes the two cases, but not where the old segments begin.
/// They are then kept, and their entries are read twice, which is harmless.
pub(super) fn finish_rewrites(
    store: &mut dyn Store,
    settled: &BTreeMap<Scope, u64>,
) -> Result<(), StoreError> {
    let mut marks = vec![];
    let range = keys::REWRITE.all();
    let _last = scan_around(store, range, ScanOrder::Ascending, &mut |key, value| {
        marks.push((key.to_vec(), value.and_then(RewriteMarker::decode)));
        ControlFlow::Continue(())
    })?;
    for (key, mark) in marks {
        let broken = || StoreError::Damaged {
            key: Some(key.clone()),
            reason: "invalid rewrite marker in the log".to_owned(),
        };
        let scope = keys::REWRITE.scope(&key).ok_or_else(broken)?;
        let (start, end) = match mark {
            Some(RewriteMarker { is_written: true, after, last_old }) => {
                (keys::segment(&scope, after.saturating_add(1)), keys::segment(&scope, last_old + 1))
            }
            Some(mark) => (keys::segment(&scope, mark.last_old + 1), keys::segments_in(&scope).1),
            None => {
                let settled = settled.get(&scope).ok_or_else(broken)?;
                (keys::segment(&scope, settled.saturating_add(1)), keys::segments_in(&scope).1)
            }
        };
        delete_range(store, start, &end)?;
        let mut batch = WriteBatch::default();
        batch.delete(key);
        store.apply(batch)?;
    }
    Ok(())
}

/// Returns the last position in a scope's segments, readable or not.
pub(crate) fn last_position(store: &dyn Store, scope: &Scope) -> Result<u64, StoreError> {
    let mut last = 0;
    let _first = scan_around(store, keys::segments_in(scope), ScanOrder::Descending, &mut |key, _| {
        last = keys::position(key);
        ControlFlow::Break(())
    })?;
    Ok(last)
}

/// Returns whether a scope's segments extend beyond its flushed position although no rewrite is in progress.
///
/// That means that the scope's metadata record is stale or lost.
pub(crate) fn has_segments_beyond(
    store: &dyn Store,
    scope: &Scope,
    settled: u64,
) -> Result<bool, StoreError> {
    let is_being_written = !matches!(store.get(&keys::REWRITE.key(scope)), Ok(None));
    Ok(!is_being_written && last_position(store, scope)? > settled)
}

/// Deletes all records between two keys, readable or not.
pub(crate) fn delete_range(store: &mut dyn Store, mut start: Vec<u8>, end: &[u8]) -> Result<(), StoreError> {
    loop {
        let mut batch = WriteBatch::default();
        let outcome = store.scan(&start, end, ScanOrder::Ascending, &mut |key, _| {
            batch.delete(key);
            if batch.len() < BATCH_KEYS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        match outcome {
            Ok(()) if batch.is_empty() => return Ok(()),
            Ok(()) => {}
            Err(StoreError::Damaged { key: Some(key), .. }) if start <= key && key.as_slice() < end => {
                // If the batch is full, the next scan stops at this key again.
                if batch.len() < BATCH_KEYS_MAX {
                    start = [key.as_slice(), &[0]].concat();
                    batch.delete(key);
                }
            }
            Err(error) => return Err(error),
        }
        store.apply(batch)?;
    }
}

/// The stored progress of a log rewrite, for crash recovery.
struct RewriteMarker {
    after: u64,
    last_old: u64,
    is_written: bool,
}

impl RewriteMarker {
    fn encode(&self) -> Vec<u8> {
        let mut writer = BinaryWriter::default();
        writer.byte(u8::from(self.is_written));
        writer.varint(self.after);
        writer.varint(self.last_old);
        writer.bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = BinaryReader::new(bytes);
        let is_written = reader.byte("mark").ok()? == 1;
        let after = reader.varint("mark").ok()?;
        let last_old = reader.varint("mark").ok()?;
        reader.end("mark").ok()?;
        Some(Self { after, last_old, is_written })
    }
}
