//! The log: every record of every scope, in the order in which this replica received them.
//!
//! A commit writes a few keys of one *tail* under the replica's own position, whatever scopes it touches. A
//! flush therefore costs one record. Later, the replica *settles* a scope's part of the tail. It appends that
//! part to the scope's *runs*: records of at most [`RUN_BYTES_MAX`] bytes, keyed by scope and position. Sync
//! and history read one scope in log order, from its runs and the tail. The log has no index by event id. A
//! replica finds an event by its place in a chain, walking backwards.
//!
//! Positions grow by one per event and have a meaning only in this replica. The order of a scope's log is a
//! causal order, so a replica can send it unchanged.
//!
//! The key of a tail record is `t <last position>`. The key of a run is `r <scope> 0 <last position>`. Values
//! are entries, each `first position, places in the chain, record`. Every place has its own position. A tail
//! record begins with the last position of the record before it, or 0. This link reveals a lost record.
//!
//! A replica skips an unreadable run and notes its scope in `Log::suspects`. One damaged record must not stop
//! a node. The lost entries leave holes in chains, which [`crate::replica::Replica::scrub`] finds.

mod entry;
mod find_by_digest;
mod quarantine;
mod rewrite;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Deref, DerefMut};

use crate::event::ChainId;
use crate::event::codec::{DecodeError, Reader, Writer};
use crate::event::record::group::{GROUP_EVENTS_MAX, lacks_first};
use crate::event::version_vector::Vector;
use crate::name::Scope;
use crate::store::{Batch, Order, Store, StoreError, keys, scan_around};

pub use entry::Entry;
pub use find_by_digest::Earlier;
pub(crate) use quarantine::{lost_runs, park_again, park_runs, park_tail, parked, parked_at, tail_records};
pub(crate) use rewrite::{Placed, delete_range, is_beyond, last_position};

/// Largest run, in bytes, unless a single record is larger.
///
/// One run is one record of the store. With its key it fits into a 4 KiB page of redb. Sled would allow 4,800
/// bytes.
pub const RUN_BYTES_MAX: usize = 4_000;
/// Bytes of the tail above which each commit settles a part.
pub const TAIL_BYTES_KEPT: usize = 512 * 1024;
/// Events of the tail above which each commit settles a part.
pub const TAIL_EVENTS_KEPT: u64 = 1_024;
/// Both limits for each scope or changed document, if that is more. A record costs as much for one event as for several.
const TAIL_KEPT_PER_RECORD: Size = Size { events: 8, bytes: 4 << 10 };
/// Upper bound of both limits for any number of scopes, because opening a replica reads the whole tail.
const TAIL_KEPT_MAX: Size = Size { events: 16_384, bytes: 8 << 20 };
/// Most bytes of a scope's tail that one batch settles, unless a single entry is larger.
///
/// Any two neighbouring runs exceed the limit of one. These bytes therefore make some 260 runs, which fit in
/// a batch.
const SETTLE_BYTES_MAX: usize = 512 * 1024;
/// Most runs that one batch rewrites.
const REWRITE_RUNS: usize = 100;

/// A part of one scope's log.
#[derive(Debug, Clone, Default)]
pub struct LogRead {
    /// The entries, in log order.
    pub entries: Vec<Entry>,
    /// The position to continue from: pass it as `after`.
    pub next: u64,
    /// Whether the read reached the end of the scope's log.
    pub end: bool,
}

/// An amount of log: events and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Size {
    pub(crate) events: u64,
    pub(crate) bytes: usize,
}

impl Size {
    /// Returns an entry's size. A gap counts at most as many events as a full group.
    fn of(entry: &Entry) -> Self {
        let events = (entry.last - entry.first + 1).min(GROUP_EVENTS_MAX as u64);
        Self { events, bytes: entry.bytes.len() }
    }

    /// Returns whether either measure is at least as large as in `other`.
    pub(crate) fn reaches(self, other: Self) -> bool {
        self.events >= other.events || self.bytes >= other.bytes
    }
}

impl std::ops::AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.bytes += other.bytes;
    }
}

/// The log over a store. Readers see staged entries only after their commit.
///
/// Only the constructor knows the type of the store. All other code works on `Log<dyn Store>`, to which a
/// reference converts by itself, and is compiled once.
#[derive(Debug)]
pub struct Log<S: ?Sized = dyn Store> {
    /// Committed entries that are not settled, by scope and position.
    tail: BTreeMap<Scope, BTreeMap<u64, Entry>>,
    /// Scopes of the unsettled entries, by position.
    tail_order: BTreeMap<u64, Scope>,
    tail_size: Size,
    /// Last position of the tail's last record, settled or not. 0 if the tail was empty at the start.
    tail_last: u64,
    staged: Vec<(Scope, Entry)>,
    /// Last durable position.
    durable: u64,
    /// Last assigned position.
    assigned: u64,
    /// Scopes with unreadable runs. Reads add to it, so it is a cell.
    suspects: RefCell<BTreeSet<Scope>>,
    /// The last field, so that `S` may be unsized.
    store: S,
}

impl<S: Store> Deref for Log<S> {
    type Target = Log;

    fn deref(&self) -> &Log {
        self
    }
}

impl<S: Store> DerefMut for Log<S> {
    fn deref_mut(&mut self) -> &mut Log {
        self
    }
}

impl<S: Store> Log<S> {
    /// Opens the log and reads only its tail. [`Log::tail`] then returns the unsettled entries.
    ///
    /// `settled` holds the position up to which each scope is settled. `position` is the highest position
    /// that was durably assigned.
    ///
    /// A damaged tail record fails with [`StoreError::Damaged`], because later entries may build on its
    /// events. The caller must quarantine those entries first.
    pub fn open(mut store: S, settled: &BTreeMap<Scope, u64>, position: u64) -> Result<Self, StoreError> {
        rewrite::finish_insertions(&mut store, settled)?;
        let mut records = Vec::<Vec<u8>>::new();
        let mut tail_last = 0;
        let (start, end) = keys::whole_tail();
        store.scan(&start, &end, Order::Ascending, &mut |key, value| {
            tail_last = keys::position(key);
            records.push(value.to_vec());
            ControlFlow::Continue(())
        })?;
        let durable = settled.values().copied().max().unwrap_or(0).max(position);
        let mut log = Self {
            tail: BTreeMap::new(),
            tail_order: BTreeMap::new(),
            tail_size: Size::default(),
            tail_last,
            staged: vec![],
            durable,
            assigned: durable,
            suspects: RefCell::default(),
            store,
        };
        for record in records {
            for (scope, entry) in decode_tail(&record).map_err(damaged)?.1 {
                log.durable = log.durable.max(entry.last);
                if settled.get(&scope).is_none_or(|settled| entry.last > *settled) {
                    log.keep(scope, entry);
                }
            }
        }
        log.assigned = log.durable;
        Ok(log)
    }
}

impl<S: Store + ?Sized> Log<S> {
    /// Returns the store below.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the store below, for records outside of the log.
    pub fn store_mut(&mut self) -> &mut S {
        &mut self.store
    }
}

impl Log {
    /// Returns the last durable position.
    pub fn position(&self) -> u64 {
        self.durable
    }

    /// Assigns the next `count` positions and returns the first.
    pub fn assign(&mut self, count: u64) -> u64 {
        self.assigned += count;
        self.assigned - count + 1
    }

    /// Returns the last assigned position.
    pub fn assigned(&self) -> u64 {
        self.assigned
    }

    /// Stages an entry for the next commit.
    pub fn stage(&mut self, scope: Scope, entry: Entry) {
        self.staged.push((scope, entry));
    }

    /// Returns the staged entries.
    pub fn staged(&self) -> &[(Scope, Entry)] {
        &self.staged
    }

    /// Returns the committed entries that are not settled.
    pub fn tail(&self) -> impl Iterator<Item = (&Scope, &Entry)> {
        self.tail.iter().flat_map(|(scope, entries)| entries.values().map(move |entry| (scope, entry)))
    }

    /// Makes all staged entries durable with a single flush.
    pub fn commit(&mut self) -> Result<(), StoreError> {
        self.commit_then(Batch::default())
    }

    /// Commits, and applies `last_batch` after the entries and before the flush.
    pub(crate) fn commit_then(&mut self, last_batch: Batch) -> Result<(), StoreError> {
        let _step = tracing::trace_span!("log").entered();
        let mut batch = Batch::default();
        let mut record = Writer::default();
        let mut last = self.tail_last;
        for (scope, entry) in &self.staged {
            if !record.bytes.is_empty() && record.bytes.len() + entry.bytes.len() > RUN_BYTES_MAX {
                batch.put(keys::tail(last), std::mem::take(&mut record).bytes);
            }
            if record.bytes.is_empty() {
                record.varint(last);
            }
            record.text(scope.as_str());
            entry.encode(&mut record);
            last = entry.last;
            if batch.len() >= crate::store::BATCH_KEYS_MAX - 1 || batch.bytes() > 4 << 20 {
                self.store.apply(std::mem::take(&mut batch))?;
            }
        }
        if !record.bytes.is_empty() {
            batch.put(keys::tail(last), record.bytes);
        }
        self.store.apply(batch)?;
        if !last_batch.is_empty() {
            self.store.apply(last_batch)?;
        }
        tracing::trace_span!("flush").in_scope(|| self.store.flush())?;
        self.tail_last = last;
        for (scope, entry) in std::mem::take(&mut self.staged) {
            self.keep(scope, entry);
        }
        self.durable = self.assigned;
        Ok(())
    }

    fn keep(&mut self, scope: Scope, entry: Entry) {
        self.tail_size += Size::of(&entry);
        self.tail_order.insert(entry.last, scope.clone());
        self.tail.entry(scope).or_default().insert(entry.last, entry);
    }

    /// Returns whether the tail has exceeded its limits and needs settling.
    ///
    /// `documents` counts those whose records settling would write. Many of them take memory, and raise no limit.
    pub(crate) fn is_tail_long(&self, documents: usize) -> bool {
        let more = TAIL_KEPT_PER_RECORD;
        let most = TAIL_KEPT_MAX;
        let is_few = more.events * documents as u64 <= most.events;
        let records = self.tail.len().max(if is_few { documents } else { 0 });
        let events = TAIL_EVENTS_KEPT.max(more.events * records as u64).min(most.events);
        let bytes = TAIL_BYTES_KEPT.max(more.bytes * records).min(most.bytes);
        self.tail_size.reaches(Size { events, bytes })
    }

    /// Returns the size of the tail.
    pub(crate) fn tail_size(&self) -> Size {
        self.tail_size
    }

    /// Returns the size of the staged entries.
    pub(crate) fn staged_size(&self) -> Size {
        let mut size = Size::default();
        self.staged.iter().for_each(|(_, entry)| size += Size::of(entry));
        size
    }

    /// Selects the oldest part of the tail, at least as large as `size`, for settling.
    ///
    /// Returns the last position to settle for each scope. Usually that covers all of the scope's tail. A
    /// scope whose tail alone exceeds `size` contributes only its oldest part.
    pub(crate) fn oldest(&self, size: Size) -> BTreeMap<Scope, u64> {
        let mut parts = BTreeMap::new();
        let mut seen = Size::default();
        for scope in self.tail_order.values() {
            if seen.reaches(size) {
                break;
            }
            if parts.contains_key(scope) {
                continue;
            }
            let mut until = 0;
            let mut part = Size::default();
            for (position, entry) in self.tail.get(scope).into_iter().flatten() {
                if until > 0 && part.reaches(size) {
                    break;
                }
                part += Size::of(entry);
                until = *position;
            }
            seen += part;
            parts.insert(scope.clone(), until);
        }
        parts
    }

    /// Returns whether a scope has entries in the tail.
    pub(crate) fn has_tail(&self, scope: &Scope) -> bool {
        self.tail.contains_key(scope)
    }

    /// Appends the oldest part of a scope's tail, up to `until`, to its runs in `batch`.
    ///
    /// Returns the new settled position and the bytes of the appended records, or `None` if there is nothing
    /// to settle. One call adds as much as one batch can take. The caller applies the batch, calls
    /// [`Log::settled`] and repeats.
    pub fn settle(
        &self,
        scope: &Scope,
        until: u64,
        batch: &mut Batch,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        let mut entries = self.tail.get(scope).into_iter().flat_map(|tail| tail.range(..=until)).peekable();
        if entries.peek().is_none() {
            return Ok(None);
        }
        let mut run: Vec<u8> = vec![];
        let _last_only =
            self.scan_runs(scope, keys::runs_in(scope), Order::Descending, &mut |key, found| {
                if let Some((value, _)) = found
                    && value.len() < RUN_BYTES_MAX
                {
                    run = value.to_vec();
                    batch.delete(key);
                }
                ControlFlow::Break(())
            })?;
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += entry.bytes.len();
            is_first || bytes <= SETTLE_BYTES_MAX
        };
        let part: Vec<&Entry> = entries.map(|(_, entry)| entry).take_while(fits).collect();
        write_runs(scope, run, part.iter().copied(), batch).map_err(damaged)?;
        Ok(part.last().map(|entry| (entry.last, bytes_of(part.iter().copied()))))
    }

    /// Drops a scope's tail up to `position` from memory. The settled entries must be durable.
    pub fn settled(&mut self, scope: &Scope, position: u64) {
        let Some(entries) = self.tail.get_mut(scope) else { return };
        let later = entries.split_off(&(position + 1));
        for entry in entries.values() {
            let Size { events, bytes } = Size::of(entry);
            self.tail_size.events -= events;
            self.tail_size.bytes -= bytes;
            self.tail_order.remove(&entry.last);
        }
        *entries = later;
        if entries.is_empty() {
            self.tail.remove(scope);
        }
    }

    /// Deletes tail records whose entries are all settled.
    pub fn trim_tail(&mut self) -> Result<(), StoreError> {
        let oldest = self.tail_order.first_key_value();
        let end = keys::tail(oldest.map_or(self.durable + 1, |(position, _)| *position));
        let mut keys = vec![];
        let _last = scan_around(&self.store, (keys::tail(0), end), Order::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        })?;
        for keys in keys.chunks(crate::store::BATCH_KEYS_MAX) {
            let mut batch = Batch::default();
            keys.iter().for_each(|key| batch.delete(key.clone()));
            self.store.apply(batch)?;
        }
        Ok(())
    }

    /// Visits a scope's committed entries whose last position is greater than `after`.
    pub fn visit(
        &self,
        scope: &Scope,
        after: u64,
        visit: &mut dyn FnMut(Entry) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let (_, end) = keys::runs_in(scope);
        let range = (keys::run(scope, after.saturating_add(1)), end);
        let flow = self.scan_runs(scope, range, Order::Ascending, &mut |_, found| {
            let entries = found.map(|(_, entries)| entries).unwrap_or_default();
            entries.into_iter().filter(|entry| entry.last > after).try_for_each(&mut *visit)
        })?;
        if flow.is_continue() {
            let tail = self.tail.get(scope).into_iter();
            let _ = tail
                .flat_map(|tail| tail.range(after.saturating_add(1)..))
                .try_for_each(|(_, entry)| visit(entry.clone()));
        }
        Ok(())
    }

    /// Visits a scope's committed entries, newest first.
    pub(crate) fn visit_back(
        &self,
        scope: &Scope,
        visit: &mut dyn FnMut(Entry) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let tail = self.tail.get(scope).into_iter().flat_map(|tail| tail.values().rev());
        if tail.cloned().try_for_each(&mut *visit).is_break() {
            return Ok(());
        }
        let _stopped = self.scan_runs(scope, keys::runs_in(scope), Order::Descending, &mut |_, found| {
            let entries = found.map(|(_, entries)| entries).unwrap_or_default();
            entries.into_iter().rev().try_for_each(&mut *visit)
        })?;
        Ok(())
    }

    /// Reads a scope's log after a position, up to about `bytes_max` bytes, and at least one entry.
    pub fn read(&self, scope: &Scope, after: u64, bytes_max: usize) -> Result<LogRead, StoreError> {
        let mut read = LogRead { next: after, end: true, ..LogRead::default() };
        let mut bytes = 0;
        self.visit(scope, after, &mut |entry| {
            if bytes > 0 && bytes + entry.bytes.len() > bytes_max {
                read.end = false;
                return ControlFlow::Break(());
            }
            bytes += entry.bytes.len();
            read.next = entry.last;
            read.entries.push(entry);
            ControlFlow::Continue(())
        })?;
        Ok(read)
    }

    /// Returns the largest position after which the log holds everything that `ours` covers and `peer` lacks.
    ///
    /// The function walks backwards, so its cost grows with the missing part. For a fork it reads the whole
    /// log.
    pub fn start_for(&self, scope: &Scope, ours: &Vector, peer: &Vector) -> Result<u64, StoreError> {
        // The log may still hold events of retired boots, ahead of events that build on them. No vector lists
        // those events.
        if ours.iter().any(|(chain, head)| chain.is_closing() && !peer.covers(&chain, head.seq)) {
            return Ok(0);
        }
        let mut lacking: BTreeMap<ChainId, u64> = ours
            .iter()
            .filter(|(chain, head)| peer.seq(chain) < head.seq)
            .map(|(chain, _)| (chain, peer.seq(&chain)))
            .collect();
        let mut start = self.durable;
        if !lacking.is_empty() {
            self.visit_back(scope, &mut |entry| {
                if let Some(held) = lacking.get(&entry.chain).copied() {
                    if entry.last_seq > held {
                        start = start.min(entry.first - 1);
                    }
                    // After a fork, the places of a chain have no order.
                    let parts = ours.head(&entry.chain).is_some_and(|head| head.fork_place().is_some());
                    // An earlier entry may hold the events that this copy of the group lacks.
                    if entry.first_seq <= held + 1 && !parts && !lacks_first(&entry.bytes) {
                        lacking.remove(&entry.chain);
                    }
                }
                if lacking.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        Ok(start)
    }

    /// Rewrites a scope's runs through `change`, which returns the entries to keep.
    ///
    /// The scope's tail must be settled. Returns the bytes of the remaining records. Costs the size of the
    /// scope's log. Each batch of runs is replaced atomically, so `change` must be idempotent.
    pub fn rewrite(
        &mut self,
        scope: &Scope,
        mut change: impl FnMut(Vec<Entry>) -> Vec<Entry>,
    ) -> Result<u64, StoreError> {
        let ((mut start, end), mut left) = (keys::runs_in(scope), 0);
        loop {
            let mut batch = Batch::default();
            let mut kept = vec![];
            let mut next = vec![];
            let _full =
                self.scan_runs(scope, (start, end.clone()), Order::Ascending, &mut |key, found| {
                    batch.delete(key);
                    next = [key, &[0]].concat();
                    kept.extend(found.map(|(_, entries)| entries).unwrap_or_default());
                    if batch.len() < REWRITE_RUNS {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                })?;
            if batch.is_empty() {
                return Ok(left);
            }
            start = next;
            let kept = change(kept);
            left += bytes_of(kept.iter());
            write_runs(scope, vec![], kept.iter(), &mut batch).map_err(damaged)?;
            self.store.apply(batch)?;
        }
    }
}

fn bytes_of<'a>(entries: impl Iterator<Item = &'a Entry>) -> u64 {
    entries.map(|entry| entry.bytes.len() as u64).sum()
}

/// Appends `entries` to `run`, and starts new runs as each reaches its size limit.
fn write_runs<'a>(
    scope: &Scope,
    run: Vec<u8>,
    entries: impl Iterator<Item = &'a Entry>,
    batch: &mut Batch,
) -> Result<(), DecodeError> {
    let mut last = decode_run(&run)?.last().map_or(0, |entry| entry.last);
    let mut writer = Writer { bytes: run };
    for entry in entries {
        if !writer.bytes.is_empty() && writer.bytes.len() + entry.bytes.len() > RUN_BYTES_MAX {
            batch.put(keys::run(scope, last), std::mem::take(&mut writer).bytes);
        }
        entry.encode(&mut writer);
        last = entry.last;
    }
    if !writer.bytes.is_empty() {
        batch.put(keys::run(scope, last), writer.bytes);
    }
    Ok(())
}

fn decode_run(value: &[u8]) -> Result<Vec<Entry>, DecodeError> {
    let mut reader = Reader::new(value);
    let mut entries = vec![];
    while reader.remaining() > 0 {
        entries.push(Entry::decode(&mut reader)?);
    }
    Ok(entries)
}

/// Returns the last position of the previous tail record, and the entries.
fn decode_tail(value: &[u8]) -> Result<(u64, Vec<(Scope, Entry)>), DecodeError> {
    let mut reader = Reader::new(value);
    let mut entries = vec![];
    let before = reader.varint("tail record before")?;
    while reader.remaining() > 0 {
        let scope = reader.text(256, "tail scope")?.parse().map_err(|_| reader.fault("tail scope"))?;
        entries.push((scope, Entry::decode(&mut reader)?));
    }
    Ok((before, entries))
}

/// Returns an error for bytes that pass the store's checksum but have no valid encoding.
fn damaged(error: DecodeError) -> StoreError {
    StoreError::Damaged { key: None, reason: format!("log: {error}") }
}
