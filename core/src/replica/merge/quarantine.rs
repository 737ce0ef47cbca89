//! Quarantines log entries that may depend on lost events, until peers restore those.
//!
//! The log must be in causal order, so that it can be sent to a new peer in one pass, and so it cannot contain an entry
//! whose dependencies are missing. If a shared log record is lost, the next start quarantines everything after it and
//! rebuilds every scope from its log. The version vectors are then lower than before, so peers resend the lost events
//! through normal replication.
//!
//! Quarantined records are merged like a peer's: at once, and again whenever a prerequisite arrives, which
//! [`dependencies`] tracks.
//!
//! The replica also quarantines a scope's entries after events that no peer has (see [`Replica::give_up`]), and after
//! an unreadable segment if it rebuilds its scopes for another reason.
//!
//! Store keys: `xa` marks a rebuild of all scopes in progress. `xl <scope>` holds the scope's previous version vector,
//! until the replica has all those events again or evicts the scope. See [`crate::log`] for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter};
use crate::event::version_vector::VersionVector;
use crate::log::{
    LogEntry, lost_segments, quarantine_segments, quarantine_shared_records, quarantined_positions,
    read_quarantined, rewrite_quarantined, shared_log_records,
};
use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::quarantine::dependencies::QuarantineWaitList;
use crate::replica::merge::{MergeError, MergeState};
use crate::replica::storage::catalog::ScopeCatalog;
use crate::replica::storage::catalog::scope::read_scope;
use crate::replica::storage::damage::{Damage, RecoveryOutcome, has_scope_to_rebuild};
use crate::replica::storage::keep_position;
use crate::store::{BATCH_KEYS_MAX, ScanOrder, Store, StoreError, WriteBatch, keys, scan_around};

/// A range of a chain's events that this store is known to have had, and has lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LostRange {
    /// The scope of the lost events.
    pub scope: Scope,
    /// The chain of the lost events.
    pub chain: ChainId,
    /// Sequence number of the first lost event.
    pub from_seq: u64,
    /// Sequence number of the last event that is known to be lost.
    pub to_seq: u64,
}

/// Before the log is opened, quarantines the entries that follow lost or abandoned records.
pub(in crate::replica) fn quarantine_after_losses(
    store: &mut dyn Store,
    position: u64,
    damage: &mut Damage,
) -> Result<RecoveryOutcome, StoreError> {
    let mut given_up = given_up(store)?;
    let mut tail = shared_log_records(store)?;
    let last = tail.last().and_then(|record| record.key.last_chunk().copied()).map_or(0, u64::from_be_bytes);
    for record in &tail {
        if !record.is_readable {
            damage.note(&record.key, "a record of the log's unflushed end");
        } else if record.follows_lost_record {
            damage.note(&record.key, "the unflushed part of the log before this record");
        }
    }
    let in_tail = tail.iter().flat_map(|record| record.scopes.iter().cloned()).collect();
    let first = tail.iter().position(|record| !record.is_readable || record.follows_lost_record);
    if first.is_some() || !given_up.is_empty() || has_scope_to_rebuild(store)? {
        // A version vector rebuilt from the log would hide a lost segment, and that later entries depend on it.
        for run in lost_segments(store)? {
            damage.note(&run.key, "a segment of the log");
            let after = given_up.entry(run.scope).or_insert(run.after);
            *after = run.after.min(*after);
        }
    }
    if given_up.is_empty() {
        tail.drain(..first.unwrap_or(tail.len()));
    }
    if tail.is_empty() && given_up.is_empty() {
        let is_unfinished = match store.get(keys::REBUILD) {
            Err(StoreError::Damaged { .. }) => true,
            mark => mark?.is_some(),
        };
        return Ok(RecoveryOutcome { rebuilds_all: is_unfinished, position, in_shared_log: in_tail });
    }
    let position = position.max(last);
    save_previous_vectors(store)?;
    change_marks(store, &given_up, |batch, scope, after| {
        batch.put(keys::QUARANTINE.key(scope), after.to_be_bytes())
    })?;
    let mut batch = WriteBatch::default();
    batch.put(keys::REBUILD.to_vec(), vec![]);
    keep_position(&mut batch, position);
    store.apply(batch)?;
    let positions = tail.iter().flat_map(|record| record.positions.iter().copied()).collect();
    for (scope, after) in &given_up {
        quarantine_segments(store, scope, *after, &positions)?;
    }
    quarantine_shared_records(store, &tail)?;
    change_marks(store, &given_up, |batch, scope, _| batch.delete(keys::QUARANTINE.key(scope)))?;
    store.flush()?;
    Ok(RecoveryOutcome { rebuilds_all: true, position, in_shared_log: in_tail })
}

/// Saves the version vectors of all scope records, before a rebuild lowers them, so that losses can be reported.
fn save_previous_vectors(store: &mut dyn Store) -> Result<(), StoreError> {
    let mut previous = read_previous_vectors(store)?;
    let _last = scan_around(store, keys::SCOPE.all(), ScanOrder::Ascending, &mut |key, value| {
        // An unreadable record has no vector to save.
        if let Some(Ok((scope, state))) = value.map(|value| read_scope(key, value)) {
            previous.entry(scope).or_default().join(&state.vector);
        }
        ControlFlow::Continue(())
    })?;
    let previous: Vec<(Scope, VersionVector)> = previous.into_iter().collect();
    for part in previous.chunks(BATCH_KEYS_MAX) {
        let mut batch = WriteBatch::default();
        for (scope, vector) in part {
            let mut writer = BinaryWriter::default();
            vector.encode(&mut writer);
            batch.put(keys::VECTOR_BEFORE_QUARANTINE.key(scope), writer.bytes);
        }
        store.apply(batch)?;
    }
    Ok(())
}

/// Reads the version vectors that scopes had before they were rebuilt. Damaged records are skipped.
fn read_previous_vectors(store: &dyn Store) -> Result<BTreeMap<Scope, VersionVector>, StoreError> {
    let mut previous = BTreeMap::new();
    let _last =
        scan_around(store, keys::VECTOR_BEFORE_QUARANTINE.all(), ScanOrder::Ascending, &mut |key, value| {
            let scope = keys::VECTOR_BEFORE_QUARANTINE.scope(key);
            let vector = value.and_then(|value| VersionVector::decode(&mut BinaryReader::new(value)).ok());
            previous.extend(scope.zip(vector));
            ControlFlow::Continue(())
        })?;
    Ok(previous)
}

/// Reads the markers of scopes whose log must be quarantined after a position.
fn given_up(store: &dyn Store) -> Result<BTreeMap<Scope, u64>, StoreError> {
    let mut marks = BTreeMap::new();
    let _last = scan_around(store, keys::QUARANTINE.all(), ScanOrder::Ascending, &mut |key, value| {
        let scope = keys::QUARANTINE.scope(key);
        // If the position is unreadable, the whole log is quarantined.
        let after = value.and_then(|value| value.try_into().ok()).map_or(0, u64::from_be_bytes);
        marks.extend(scope.map(|scope| (scope, after)));
        ControlFlow::Continue(())
    })?;
    Ok(marks)
}

fn change_marks(
    store: &mut dyn Store,
    marks: &BTreeMap<Scope, u64>,
    change: impl Fn(&mut WriteBatch, &Scope, u64),
) -> Result<(), StoreError> {
    let marks: Vec<_> = marks.iter().collect();
    marks.chunks(BATCH_KEYS_MAX).try_for_each(|part| {
        let mut batch = WriteBatch::default();
        part.iter().for_each(|(scope, after)| change(&mut batch, scope, **after));
        store.apply(batch)
    })
}

impl Replica {
    /// Returns the events that this store has lost and no peer has restored yet.
    ///
    /// They are inferred from the previous version vectors and from the quarantined records.
    pub fn lost(&self) -> Vec<LostRange> {
        self.admission.quarantine.lost(&self.storage().catalog)
    }

    /// Returns the number of quarantined events in each scope.
    pub fn set_aside(&self) -> BTreeMap<Scope, u64> {
        self.admission.quarantine.events(&self.storage().catalog)
    }

    /// Abandons a scope's missing events on an operator's request, because no peer has them.
    ///
    /// The next start quarantines everything after them in the scope's log, which no peer could accept either. The
    /// marker is durable when this returns, and the replica rejects writes until it is reopened. Does nothing if
    /// nothing is missing.
    pub fn give_up(&mut self, scope: &Scope) -> Result<(), StoreError> {
        self.check_writable()?;
        self.commit()?;
        self.flush_to_segments()?;
        let Some(after) = self
            .documents
            .storage
            .missing
            .ranges(scope)
            .iter()
            .map(crate::replica::MissingRange::after)
            .min()
        else {
            return Ok(());
        };
        let mut batch = WriteBatch::default();
        batch.put(keys::QUARANTINE.key(scope), after.to_be_bytes().to_vec());
        let marked = self
            .documents
            .storage
            .log
            .store_mut()
            .apply(batch)
            .and_then(|()| self.documents.storage.log.store_mut().flush());
        self.poisoned = true;
        marked
    }
}

impl MergeState {
    /// Finishes the recovery that [`quarantine_after_losses`] began, and merges the quarantined records. Returns the
    /// keys of unreadable ones.
    pub(in crate::replica) fn finish_quarantine_recovery(
        &mut self,
        documents: &mut DocumentLayer,
        rebuilds_all: bool,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut unreadable = vec![];
        self.quarantine.previous_vectors = read_previous_vectors(documents.storage.log.store())?;
        for position in quarantined_positions(documents.storage.log.store())? {
            match read_quarantined(documents.storage.log.store(), position)? {
                Some(entries) => self.quarantine.waiting.add(position, &entries),
                None => unreadable.push(keys::quarantined(position)),
            }
        }
        if rebuilds_all {
            documents.flush_to_segments()?;
            documents.storage.write_scopes()?;
            let mut batch = WriteBatch::default();
            batch.delete(keys::REBUILD.to_vec());
            documents.storage.log.store_mut().apply(batch)?;
            documents.storage.log.store_mut().flush()?;
        }
        self.merge_quarantined(documents)?;
        documents.publish();
        documents.forget_changes();
        self.drop_previous_vectors(documents)?;
        for LostRange { scope, chain, from_seq, to_seq } in self.quarantine.lost(&documents.storage.catalog) {
            tracing::error!(
                %scope, author = %chain.author, boot = %chain.boot, from = from_seq, to = to_seq,
                "events that this replica had stored are lost, unless a peer has them"
            );
        }
        Ok(unreadable)
    }

    /// Deletes the previous version vectors of scopes that are complete again or have been evicted.
    fn drop_previous_vectors(&mut self, documents: &mut DocumentLayer) -> Result<(), StoreError> {
        let lost: BTreeSet<Scope> =
            self.quarantine.lost(&documents.storage.catalog).into_iter().map(|lost| lost.scope).collect();
        let is_over =
            |scope: &Scope| !lost.contains(scope) || documents.storage.catalog.scope(scope).is_none();
        let over: Vec<Scope> =
            self.quarantine.previous_vectors.keys().filter(|scope| is_over(scope)).cloned().collect();
        for part in over.chunks(BATCH_KEYS_MAX) {
            let mut batch = WriteBatch::default();
            part.iter().for_each(|scope| batch.delete(keys::VECTOR_BEFORE_QUARANTINE.key(scope)));
            documents.storage.log.store_mut().apply(batch)?;
        }
        self.quarantine.previous_vectors.retain(|scope, _| !over.contains(scope));
        Ok(())
    }

    /// Merges the quarantined records whose prerequisites have arrived, and makes the accepted ones durable.
    ///
    /// Those may in turn unblock other quarantined records.
    pub(in crate::replica) fn merge_quarantined(
        &mut self,
        documents: &mut DocumentLayer,
    ) -> Result<(), StoreError> {
        documents
            .storage
            .catalog
            .take_newly_fenced()
            .iter()
            .for_each(|scope| self.quarantine.waiting.on_fence(scope));
        self.quarantine.waiting.on_enrolments(|author| documents.storage.authority.is_enrolled(author));
        if self.quarantine.waiting.needs_full_retry() {
            self.quarantine.waiting.try_all(quarantined_positions(documents.storage.log.store())?);
        }
        let mut done = vec![];
        while let Some(position) = self.quarantine.waiting.next() {
            let entries = read_quarantined(documents.storage.log.store(), position)?.unwrap_or_default();
            let mut is_done = !entries.is_empty();
            for (scope, entry) in entries {
                if !self.is_resolved(documents, &scope, &entry) {
                    self.merge_entry(documents, position, &entry.bytes)?;
                    is_done &= self.is_resolved(documents, &scope, &entry);
                }
            }
            if is_done {
                done.push(keys::quarantined(position));
            }
        }
        if !documents.storage.log.staged().is_empty() {
            documents.storage.log.commit()?;
        }
        for keys in done.chunks(BATCH_KEYS_MAX) {
            let mut batch = WriteBatch::default();
            keys.iter().for_each(|key| batch.delete(key.clone()));
            documents.storage.log.store_mut().apply(batch)?;
        }
        Ok(())
    }

    fn merge_entry(
        &mut self,
        documents: &mut DocumentLayer,
        position: u64,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        match self.merge_one(documents, bytes) {
            Ok(merged) => self.quarantine.waiting.wait(position, merged.wanted),
            Err(MergeError::Violation(error)) => {
                tracing::error!(%error, "a quarantined record is invalid");
            }
            Err(MergeError::Store(error)) => return Err(error),
        }
        Ok(())
    }

    /// Returns whether a quarantined entry is no longer needed: it is back in the log, or its site was decommissioned.
    fn is_resolved(&self, documents: &DocumentLayer, scope: &Scope, entry: &LogEntry) -> bool {
        let state = documents.storage.catalog.scope(scope);
        state.is_some_and(|state| state.vector.covers(&entry.chain, entry.last_seq))
            || documents.storage.is_of_earlier_era(scope, &entry.chain)
    }
}

/// The quarantined records, and the version vectors that scopes had before they were rebuilt.
#[derive(Debug, Default)]
pub(in crate::replica) struct QuarantineState {
    pub(in crate::replica) waiting: QuarantineWaitList,
    previous_vectors: BTreeMap<Scope, VersionVector>,
}

impl QuarantineState {
    /// Deletes a scope's quarantined entries and forgets its previous version vector.
    ///
    /// If the scope has such entries, this reads all quarantined records.
    pub(in crate::replica) fn forget(
        &mut self,
        store: &mut dyn Store,
        scope: &Scope,
    ) -> Result<(), StoreError> {
        self.previous_vectors.remove(scope);
        if self.waiting.forget(scope) {
            for position in quarantined_positions(store)? {
                let mut entries = read_quarantined(store, position)?.unwrap_or_default();
                let before = entries.len();
                entries.retain(|(of, _)| of != scope);
                if entries.len() < before {
                    let mut batch = WriteBatch::default();
                    rewrite_quarantined(position, &entries, &mut batch);
                    store.apply(batch)?;
                }
            }
        }
        Ok(())
    }

    /// Computes the ranges of events that the store has lost and no peer has restored yet.
    fn lost(&self, catalog: &ScopeCatalog) -> Vec<LostRange> {
        let previous = self.previous_vectors.iter().flat_map(|(scope, vector)| {
            let chains = vector.iter().filter(|(chain, _)| !chain.is_closing());
            chains.map(move |(chain, head)| (scope.clone(), chain, head.last_place()))
        });
        let mut last: BTreeMap<(Scope, ChainId), u64> = BTreeMap::new();
        for (scope, chain, to_seq) in
            previous.chain(self.waiting.chains().filter(|(_, chain, _)| !chain.is_closing()))
        {
            let seq = last.entry((scope, chain)).or_default();
            *seq = to_seq.max(*seq);
        }
        let lost = last.into_iter().flat_map(|((scope, chain), to_seq)| {
            let mut from_seq = catalog.durable_to(&scope, &chain).saturating_add(1);
            let mut stretches = vec![];
            for (first_seq, last_seq) in self.waiting.ranges(&scope, &chain) {
                stretches.push((from_seq, to_seq.min(first_seq - 1)));
                from_seq = from_seq.max(last_seq + 1);
            }
            stretches.push((from_seq, to_seq));
            let stretches = stretches.into_iter().filter(|(from_seq, to_seq)| from_seq <= to_seq);
            stretches.map(move |(from_seq, to_seq)| LostRange {
                scope: scope.clone(),
                chain,
                from_seq,
                to_seq,
            })
        });
        lost.collect()
    }

    /// Counts the events that are still quarantined in each scope.
    fn events(&self, catalog: &ScopeCatalog) -> BTreeMap<Scope, u64> {
        let mut events = BTreeMap::new();
        for (scope, chain, first_seq, last_seq) in self.waiting.all_ranges() {
            let first_seq = first_seq.max(catalog.durable_to(scope, chain).saturating_add(1));
            if first_seq <= last_seq {
                *events.entry(scope.clone()).or_default() += last_seq - first_seq + 1;
            }
        }
        events
    }
}

pub(in crate::replica) mod dependencies;
#[cfg(test)]
mod tests;
