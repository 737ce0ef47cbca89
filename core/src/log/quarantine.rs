//! Quarantine: entries that were moved out of the log because an earlier record is lost.
//!
//! Entries after a lost shared log record may depend on its events. The replica moves all of them out of the log
//! unchanged, and then merges them again as if a peer had sent them. Entries that depend on no lost event return at
//! once.
//!
//! Quarantined entries are stored in the format of shared log records.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::{LogEntry, SEGMENT_BYTES_MAX, decode_segment, decode_shared_record, write_segments};
use crate::event::codec::BinaryWriter;
use crate::name::Scope;
use crate::store::{ScanOrder, Store, StoreError, WriteBatch, keys, scan_around};

/// Maximum number of records that one batch moves to quarantine.
const MOVED_PER_BATCH: usize = 64;

/// Summary of one stored record of the shared log, for detecting damage.
#[derive(Debug)]
pub(crate) struct SharedLogRecord {
    pub(crate) key: Vec<u8>,
    pub(crate) is_readable: bool,
    /// Whether the preceding shared log record is missing.
    pub(crate) follows_lost_record: bool,
    /// Scopes of its entries.
    pub(crate) scopes: BTreeSet<Scope>,
    /// The last positions of the entries.
    pub(crate) positions: Vec<u64>,
}

/// Reads and summarises every record of the shared log, including unreadable ones.
pub(crate) fn shared_log_records(store: &dyn Store) -> Result<Vec<SharedLogRecord>, StoreError> {
    let mut records = vec![];
    let mut last = None;
    let _last = scan_around(store, keys::shared_log(), ScanOrder::Ascending, &mut |key, value| {
        let (before, entries) = value.and_then(|value| decode_shared_record(value).ok()).unzip();
        let entries = entries.unwrap_or_default();
        records.push(SharedLogRecord {
            key: key.to_vec(),
            is_readable: before.is_some(),
            positions: entries.iter().map(|(_, entry)| entry.last).collect(),
            scopes: entries.into_iter().map(|(scope, _)| scope).collect(),
            follows_lost_record: last.zip(before).is_some_and(|(last, before)| last != before),
        });
        last = Some(keys::position(key));
        ControlFlow::Continue(())
    })?;
    Ok(records)
}

/// Moves these shared log records to quarantine. Unreadable ones are deleted.
pub(crate) fn quarantine_shared_records(
    store: &mut dyn Store,
    records: &[SharedLogRecord],
) -> Result<(), StoreError> {
    for part in records.chunks(MOVED_PER_BATCH) {
        let mut batch = WriteBatch::default();
        for record in part.iter().filter(|record| record.is_readable) {
            if let Some(value) = store.get(&record.key)? {
                batch.put(keys::quarantined(keys::position(&record.key)), value);
            }
        }
        store.apply(batch)?;
    }
    // Deletion runs backwards. If it is interrupted, the remaining records still reveal the loss.
    for record in records.iter().rev() {
        let mut batch = WriteBatch::default();
        batch.delete(record.key.clone());
        store.apply(batch)?;
    }
    Ok(())
}

/// Quarantines a scope's segment entries after a position, and deletes the unreadable segments.
///
/// Entries that are also in the shared log are left to [`quarantine_shared_records`], so that no two quarantined
/// records get the same key.
pub(crate) fn quarantine_segments(
    store: &mut dyn Store,
    scope: &Scope,
    after: u64,
    in_tail: &BTreeSet<u64>,
) -> Result<(), StoreError> {
    let mut start = keys::segment(scope, after.saturating_add(1));
    loop {
        let mut found = None;
        let range = (start.clone(), keys::segments_in(scope).1);
        let _first = scan_around(store, range, ScanOrder::Ascending, &mut |key, value| {
            found =
                Some((key.to_vec(), value.and_then(|value| decode_segment(value).ok()).unwrap_or_default()));
            ControlFlow::Break(())
        })?;
        let Some((key, entries)) = found else { return Ok(()) };
        let (kept, mut parked): (Vec<LogEntry>, Vec<LogEntry>) =
            entries.into_iter().partition(|entry| entry.last <= after);
        parked.retain(|entry| !in_tail.contains(&entry.last));
        let mut batch = WriteBatch::default();
        batch.delete(key.clone());
        write_segments(scope, vec![], kept.iter(), &mut batch).map_err(super::damaged)?;
        quarantine_entries(scope, &parked, &mut batch);
        store.apply(batch)?;
        start = [key.as_slice(), &[0]].concat();
    }
}

/// An unreadable segment.
#[derive(Debug)]
pub(crate) struct LostSegment {
    pub(crate) key: Vec<u8>,
    pub(crate) scope: Scope,
    /// Position of the last entry before it.
    pub(crate) after: u64,
}

/// Returns the first unreadable segment of each scope. Scans the whole log.
pub(crate) fn lost_segments(store: &dyn Store) -> Result<Vec<LostSegment>, StoreError> {
    let mut lost = Vec::<LostSegment>::new();
    let mut last = None;
    let _last = scan_around(store, keys::all_segments(), ScanOrder::Ascending, &mut |key, value| {
        let Some(scope) = keys::scope_of_segment(key) else { return ControlFlow::Continue(()) };
        let is_readable = value.is_some_and(|value| decode_segment(value).is_ok());
        if !is_readable && lost.last().is_none_or(|lost| lost.scope != scope) {
            let after = last.take().filter(|(of, _)| *of == scope).map_or(0, |(_, position)| position);
            lost.push(LostSegment { key: key.to_vec(), scope: scope.clone(), after });
        }
        last = Some((scope, keys::position(key)));
        ControlFlow::Continue(())
    })?;
    Ok(lost)
}

fn quarantine_entries(scope: &Scope, entries: &[LogEntry], batch: &mut WriteBatch) {
    let mut record = BinaryWriter::default();
    let mut last = 0;
    for entry in entries {
        if !record.bytes.is_empty() && record.bytes.len() + entry.bytes.len() > SEGMENT_BYTES_MAX {
            batch.put(keys::quarantined(last), std::mem::take(&mut record).bytes);
        }
        if record.bytes.is_empty() {
            record.varint(0);
        }
        record.text(scope.as_str());
        entry.encode(&mut record);
        last = entry.last;
    }
    if !record.bytes.is_empty() {
        batch.put(keys::quarantined(last), record.bytes);
    }
}

/// Returns the last position of each quarantined record, in order.
pub(crate) fn quarantined_positions(store: &dyn Store) -> Result<BTreeSet<u64>, StoreError> {
    let mut parked = BTreeSet::new();
    let _last = scan_around(store, keys::all_quarantined(), ScanOrder::Ascending, &mut |key, _| {
        parked.insert(keys::position(key));
        ControlFlow::Continue(())
    })?;
    Ok(parked)
}

/// Returns the entries of one quarantined record, or `None` if it is unreadable or absent.
pub(crate) fn read_quarantined(
    store: &dyn Store,
    last: u64,
) -> Result<Option<Vec<(Scope, LogEntry)>>, StoreError> {
    match store.get(&keys::quarantined(last)) {
        Ok(value) => {
            Ok(value.and_then(|value| decode_shared_record(&value).ok()).map(|(_, entries)| entries))
        }
        Err(StoreError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a quarantined record by its remaining entries, or deletes it if none remain.
pub(crate) fn rewrite_quarantined(last: u64, entries: &[(Scope, LogEntry)], batch: &mut WriteBatch) {
    let mut record = BinaryWriter::default();
    record.varint(0);
    for (scope, entry) in entries {
        record.text(scope.as_str());
        entry.encode(&mut record);
    }
    if entries.is_empty() {
        batch.delete(keys::quarantined(last))
    } else {
        batch.put(keys::quarantined(last), record.bytes)
    }
}
