//! Provisional events: hub events that are stored, but not yet known to belong to a complete state.
//!
//! Events arrive in chain order, so the provisional events of a chain are a suffix of it, and one sequence number
//! for each affected chain describes them all. A replica that is not catching up lists no chain and stores no record.
//!
//! While it is catching up, a local record holds a log position and the chains that were listed at that position.
//! Every hub event after the position is provisional too, so a long transfer writes the record only at its start and
//! whenever a watermark is confirmed.
//!
//! ```text
//! record = position varint | watermark
//! ```

use std::ops::ControlFlow;

use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::watermark::Watermark;
use crate::name::Scope;
use crate::replica::storage::ReplicaStorage;
use crate::store::{Fsync, StoreError, VALUE_BYTES_MAX, WriteBatch, keys};

/// Name of the node-local store record that persists the provisional state.
const RECORD: &str = "provisional";
/// Maximum staged size in bytes that the log is sure to commit in one atomic batch.
const ONE_BATCH_BYTES: usize = 256 << 10;

/// Tracks which stored hub events are not yet known to belong to a complete state.
#[derive(Debug, Default)]
pub(in crate::replica) struct Provisional {
    /// For each chain with provisional events, the last sequence number that is complete.
    pub(in crate::replica) boundary: Watermark,
    /// Confirmations that take effect with the next commit.
    pub(in crate::replica) confirmed: Watermark,
    /// Local writes of this writer epoch that were deferred, because they may depend on provisional events.
    pub(in crate::replica) deferred: Watermark,
    pub(in crate::replica) defers_writes: bool,
    /// Number of commits since the replica was opened that confirmed events.
    pub(in crate::replica) version: u64,
    /// Whether the store has the record, and whether the next commit must replace it.
    is_stored: bool,
    is_outdated: bool,
}

impl Provisional {
    /// Returns whether the next commit has something to write.
    pub(in crate::replica) fn has_staged(&self) -> bool {
        !self.confirmed.is_empty() || self.is_outdated
    }

    /// Marks the events of a chain after `complete_seq` as provisional, unless earlier ones already are.
    pub(in crate::replica) fn mark(&mut self, scope: &Scope, chain: ChainId, complete_seq: u64) {
        if self.boundary.get(scope, &chain).is_none() {
            self.boundary.raise(scope, chain, complete_seq);
        }
    }

    /// Notes a local write with the sequence numbers `first_seq..=last_seq`.
    pub(super) fn note_write(&mut self, scope: &Scope, chain: ChainId, (first_seq, last_seq): (u64, u64)) {
        if !Watermark::tracks_scope(scope) || !Watermark::tracks_chain(&chain) {
            return;
        }
        if self.defers_writes && self.boundary.has_scope(scope) {
            self.mark(scope, chain, first_seq - 1);
        }
        if self.boundary.get(scope, &chain).is_some() {
            self.deferred.raise(scope, chain, last_seq);
        }
        // The write lands after the recorded position, where a restart would mistake it for a provisional event.
        self.is_outdated |= !self.boundary.is_empty();
    }

    /// Drops the chains of a scope that was evicted or decommissioned.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) {
        self.is_outdated |= self.boundary.remove_scope(scope);
        self.deferred.remove_scope(scope);
        self.confirmed.remove_scope(scope);
    }
}

impl ReplicaStorage {
    /// Returns whether a chain carries the writes of a hub, and can therefore be provisional.
    pub(in crate::replica) fn is_tracked(&self, scope: &Scope, chain: &ChainId) -> bool {
        Watermark::tracks_scope(scope)
            && Watermark::tracks_chain(chain)
            && self.authority.outlives_sites(&chain.author)
    }

    /// Returns the last staged or durable sequence number of a chain, or 0. A forked chain ends before its fork.
    pub(in crate::replica) fn last_seq(&self, scope: &Scope, chain: &ChainId) -> u64 {
        self.catalog.head(scope, chain).map_or(0, |head| head.last_place())
    }

    /// Makes the staged events and confirmations durable with one fsync.
    ///
    /// A crash may keep any prefix of the batches. The record is therefore written before the first provisional event,
    /// and advanced only after the last event of the watermark that advances it.
    pub(in crate::replica) fn commit_log(&mut self, fsync: Fsync) -> Result<(), StoreError> {
        let had_provisional = !self.provisional.boundary.is_empty();
        let is_changed = self.apply_confirmations() | std::mem::take(&mut self.provisional.is_outdated);
        let is_complete = self.provisional.boundary.is_empty();
        let is_atomic = is_complete && self.log.staged_size().bytes <= ONE_BATCH_BYTES;
        if had_provisional && !is_atomic {
            self.begin_record()?;
        }
        let mut last = WriteBatch::default();
        if is_complete && std::mem::take(&mut self.provisional.is_stored) {
            last.delete(keys::local(RECORD));
        } else if !is_complete && is_changed {
            let record = encode(self.log.assigned(), &self.provisional.boundary);
            // Beyond some 250,000 chains the previous record stays, which describes an older complete state.
            if record.len() <= VALUE_BYTES_MAX {
                last.put(keys::local(RECORD), record);
            }
        }
        self.log.commit_then(last, fsync)
    }

    /// Writes the staged entries in the middle of a merge, whose events are not marked yet.
    pub(in crate::replica) fn commit_log_early(&mut self) -> Result<(), StoreError> {
        self.begin_record()?;
        self.provisional.is_outdated = true;
        self.log.commit()
    }

    /// Records that all hub events after the durable position are provisional, unless an earlier record says so.
    fn begin_record(&mut self) -> Result<(), StoreError> {
        if std::mem::replace(&mut self.provisional.is_stored, true) {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        batch.put(keys::local(RECORD), encode(self.log.position(), &Watermark::default()));
        self.log.store_mut().apply(batch)
    }

    /// Advances the boundary to the staged confirmations. Returns whether it moved.
    fn apply_confirmations(&mut self) -> bool {
        let confirmed = std::mem::take(&mut self.provisional.confirmed);
        let mut has_moved = false;
        for (scope, chain, seq) in confirmed.iter() {
            let Some(boundary) = self.provisional.boundary.get(scope, &chain) else { continue };
            if seq >= self.last_seq(scope, &chain) {
                self.provisional.boundary.remove(scope, &chain);
                self.provisional.deferred.remove(scope, &chain);
                has_moved = true;
            } else if seq > boundary {
                self.provisional.boundary.raise(scope, chain, seq);
                has_moved = true;
            }
        }
        self.provisional.version += u64::from(has_moved);
        has_moved
    }

    /// Stages the removal of chains whose provisional events are gone, such as those beyond a fork.
    pub(in crate::replica) fn drop_vanished_provisional(&mut self) {
        let boundary = self.provisional.boundary.iter();
        let gone: Watermark =
            boundary.filter(|(scope, chain, seq)| self.last_seq(scope, chain) <= *seq).collect();
        self.provisional.confirmed.join(&gone);
    }

    /// Restores the boundary from the record and the log after its position.
    ///
    /// An unreadable record makes every hub event provisional, so the node waits for its next watermark.
    pub(in crate::replica) fn load_provisional(&mut self) -> Result<(), StoreError> {
        let decoded = match self.log.store().get(&keys::local(RECORD)) {
            Ok(None) => return Ok(()),
            Ok(Some(record)) => decode(&record).ok(),
            Err(StoreError::Damaged { .. }) => None,
            Err(error) => return Err(error),
        };
        let (position, boundary) = decoded.unwrap_or_else(|| {
            tracing::error!(
                "the record of an unfinished catch-up is damaged; all hub events are provisional"
            );
            Default::default()
        });
        let mut provisional = Provisional { boundary, is_stored: true, ..Provisional::default() };
        for (scope, _) in self.catalog.scopes().filter(|(scope, _)| Watermark::tracks_scope(scope)) {
            self.log.visit(scope, position, &mut |entry| {
                if self.is_tracked(scope, &entry.chain) {
                    provisional.mark(scope, entry.chain, entry.first_seq.saturating_sub(1));
                }
                ControlFlow::Continue(())
            })?;
        }
        // An empty boundary needs no record, and one that names a lost position must not hide later events.
        provisional.is_outdated = provisional.boundary.is_empty() || position > self.log.position();
        self.provisional = provisional;
        self.drop_vanished_provisional();
        Ok(())
    }
}

fn encode(position: u64, boundary: &Watermark) -> Vec<u8> {
    let mut writer = BinaryWriter::default();
    writer.varint(position);
    boundary.encode(&mut writer);
    writer.bytes
}

fn decode(record: &[u8]) -> Result<(u64, Watermark), DecodeError> {
    let mut reader = BinaryReader::new(record);
    let decoded = (reader.varint("position")?, Watermark::decode(&mut reader)?);
    reader.end("provisional record").map(|()| decoded)
}
