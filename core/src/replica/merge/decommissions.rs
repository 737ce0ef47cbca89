//! Applies site tombstones: drops the scope of a decommissioned site, and reports changes that are lost with it.

use std::ops::ControlFlow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::authority::site_tombstone::Decommission;
use crate::event::record::LogRecord;
use crate::event::{Event, Header};
use crate::ids::EventId;
use crate::name::{Document, Scope};
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::context::MergeContext;
use crate::replica::merge::{
    MergeError, MergeState, MissingPrerequisite, ProtocolViolation, ReplicaMergeOutcome,
};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::DocumentChange;
use crate::replica::storage::catalog::scope::{DurableScopeState, decode_record, encode_record};
use crate::store::{ScanOrder, Store, StoreError, WriteBatch, keys, scan_around};

/// Maximum number of lost changes listed per site. Further ones are only counted.
const DISCARDED_LISTED_MAX: usize = 64;
/// Version of the stored encoding of a decommission marker.
const MARK_VERSION: u8 = 1;

/// User changes that were dropped with a decommissioned site, and that the decommissioning node had not seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedChanges {
    /// When the site was decommissioned, by the clock of the author, in milliseconds since 1970.
    pub time_ms: u64,
    /// Total number of such changes.
    pub count: u64,
    /// The newest of these changes, at most 64.
    pub changes: Vec<DiscardedChange>,
}

/// One user change to a decommissioned site that the decommissioning node had not seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedChange {
    /// The changed document, as `Kind/namespace/name`.
    pub document: String,
    /// The id of the change's event.
    pub id: EventId,
    /// The user or service account that made the change.
    pub by: String,
    /// The reason that the user gave.
    pub reason: String,
    /// Time of the change by its author's clock, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The stored marker that makes dropping a site's scope crash-safe. It is kept afterwards if changes were discarded.
#[derive(Default, Serialize, Deserialize)]
struct DecommissionMarker {
    /// The encoded tombstone record, or empty once that is durable in the log.
    record: Vec<u8>,
    unknown: Option<DiscardedChanges>,
}

impl MergeState {
    /// Resumes the decommissionings that a shutdown interrupted. Returns whether the next commit must finish any.
    pub(in crate::replica) fn resume_decommissions(
        &mut self,
        documents: &mut DocumentLayer,
    ) -> Result<bool, StoreError> {
        let open =
            marks(documents.storage.log.store())?.into_iter().filter(|(_, mark)| !mark.record.is_empty());
        let open: Vec<(Scope, DecommissionMarker)> = open.collect();
        let is_any = !open.is_empty();
        for (scope, mark) in open {
            match self.merge_one(documents, &mark.record) {
                Ok(_) => self.decommissioned.insert(scope),
                Err(MergeError::Store(error)) => return Err(error),
                Err(MergeError::Violation(error)) => {
                    return Err(StoreError::Damaged {
                        key: Some(keys::DECOMMISSIONED.key(&scope)),
                        reason: error.to_string(),
                    });
                }
            };
        }
        Ok(is_any)
    }

    /// Returns whether a record belongs to its scope's current era and should be merged.
    ///
    /// Records of earlier eras are discarded. A tombstone that starts a later era first drops the scope's current
    /// content.
    pub(super) fn is_of_era(
        &mut self,
        documents: &mut DocumentLayer,
        record: &LogRecord,
        bytes: &[u8],
        merged: &mut ReplicaMergeOutcome,
        known: &mut MergeContext,
    ) -> Result<bool, MergeError> {
        let scope = record.scope();
        let chain = record.chain();
        let current_era = documents.storage.catalog.era(scope);
        let found = documents.storage.era_of(scope, current_era, &chain);
        if found <= current_era {
            merged.past += u64::from(found < current_era);
            return Ok(found == current_era);
        }
        let LogRecord::Group(group) = record else { return Ok(false) };
        let event = group.events().next().filter(|_| group.items().len() == 1);
        let Some((event, record)) =
            event.and_then(|event| Some((event, documents.storage.authority.decommission(event)?)))
        else {
            // A peer that has this record also has the tombstone that starts its era.
            let scope = scope.clone();
            let to_seq = group.first_seq();
            merged.wanted.push(MissingPrerequisite::Chain { scope, chain, from_seq: 1, to_seq });
            return Ok(false);
        };
        group.verify().map_err(ProtocolViolation::from)?;
        if documents.storage.catalog.scope(scope).is_some_and(|state| !state.vector.is_empty()) {
            self.drop_site(documents, event, &record, bytes)?;
            known.forget(scope);
        }
        Ok(true)
    }

    /// Drops a site's whole scope, after storing a marker with the tombstone for crash recovery.
    fn drop_site(
        &mut self,
        documents: &mut DocumentLayer,
        event: &Event,
        record: &Decommission,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let header = event.header();
        let scope = header.document.scope();
        tracing::warn!(%scope, by = header.by, reason = header.reason, "a site was decommissioned; dropping its stored data");
        documents.rebuild_documents()?;
        if !documents.storage.log.staged().is_empty() {
            documents.storage.commit_log_early()?;
        }
        documents.storage.provisional.forget(&scope);
        documents.flush_to_segments()?;
        let unknown = discarded_changes_in(&documents.storage, &scope, record, header.time_ms)?;
        for change in unknown.iter().flat_map(|unknown| &unknown.changes) {
            tracing::error!(
                document = change.document, by = change.by, reason = change.reason, event = %change.id,
                "a change was dropped with a decommissioned site; it was unknown where the site was \
                 decommissioned"
            );
        }
        let mark = encode_record(MARK_VERSION, &DecommissionMarker { record: bytes.to_vec(), unknown })?;
        let mut batch = WriteBatch::default();
        batch.put(keys::DECOMMISSIONED.key(&scope), mark);
        // The store applies batches in order, so nothing is dropped before the marker is stored.
        documents.storage.log.store_mut().apply(batch)?;
        let Some(state) = documents.storage.catalog.scope(&scope) else { return Ok(()) };
        let before = DurableScopeState { vector: state.durable.clone(), digest: state.digest };
        let rewrites = state.rewrites + 1;
        let listed = state.listed().filter(|(_, entry)| !entry.deleted);
        let gone: Vec<Document> = listed.map(|(document, _)| document).collect();
        self.forget(documents, &scope)?;
        documents.storage.catalog.pending_fences_mut().forget(&scope);
        // The next commit reports the durable state that it replaces.
        documents.storage.catalog.begin_era(&scope, before, rewrites);
        let first = documents.storage.log.assign(gone.len() as u64);
        for (document, position) in gone.into_iter().zip(first..) {
            documents.feed.stage(DocumentChange { position, document, deleted: true, created: false });
        }
        self.decommissioned.insert(scope);
        Ok(())
    }

    /// Clears the markers of dropped scopes once their tombstones are durable, keeping only the lists of discarded
    /// changes.
    pub(in crate::replica) fn conclude_decommissions(
        &mut self,
        documents: &mut DocumentLayer,
    ) -> Result<(), StoreError> {
        for scope in std::mem::take(&mut self.decommissioned) {
            let key = keys::DECOMMISSIONED.key(&scope);
            let mark = match documents.storage.log.store().get(&key) {
                Ok(bytes) => {
                    bytes.and_then(|bytes| decode_record::<DecommissionMarker>(MARK_VERSION, &bytes).ok())
                }
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            let unknown = mark.and_then(|mark| mark.unknown);
            let mut batch = WriteBatch::default();
            match unknown {
                Some(_) => batch
                    .put(key, encode_record(MARK_VERSION, &DecommissionMarker { record: vec![], unknown })?),
                None => batch.delete(key),
            }
            documents.storage.log.store_mut().apply(batch)?;
        }
        Ok(())
    }
}

/// Finds the user changes in a site's scope that its tombstone does not include. Scans the scope's log.
fn discarded_changes_in(
    held: &ReplicaStorage,
    scope: &Scope,
    record: &Decommission,
    time_ms: u64,
) -> Result<Option<DiscardedChanges>, StoreError> {
    let mut changes = vec![];
    held.log.visit(scope, 0, &mut |entry| {
        match held.decode(&entry.bytes) {
            Ok(LogRecord::Group(group)) => {
                let is_unknown = |event: &&Arc<Event>| {
                    let Header { document, chain, author_seq, .. } = event.header();
                    let is_user_change = !document.is_site_written() || document.is_local_override();
                    is_user_change && !record.held.covers(chain, *author_seq)
                };
                changes.extend(group.events().filter(is_unknown).cloned());
            }
            Ok(LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_)) => {}
            Err(error) => tracing::error!(%scope, %error, "dropping an undecodable record of a decommissioned site without reporting its changes"),
        }
        ControlFlow::Continue(())
    })?;
    let newest = changes.iter().rev().take(DISCARDED_LISTED_MAX).map(|event| DiscardedChange {
        document: event.header().document.to_string(),
        id: event.id(),
        by: event.header().by.clone(),
        reason: event.header().reason.clone(),
        time_ms: event.header().time_ms,
    });
    let unknown = DiscardedChanges { time_ms, count: changes.len() as u64, changes: newest.collect() };
    Ok((unknown.count > 0).then_some(unknown))
}

/// Reads all decommission markers. An unreadable one is skipped, since peers have the tombstone.
fn marks(store: &dyn Store) -> Result<Vec<(Scope, DecommissionMarker)>, StoreError> {
    let mut marks = vec![];
    let _last = scan_around(store, keys::DECOMMISSIONED.all(), ScanOrder::Ascending, &mut |key, value| {
        let scope = keys::DECOMMISSIONED.scope(key);
        let mark = value.and_then(|value| decode_record(MARK_VERSION, value).ok());
        marks.extend(scope.zip(mark));
        ControlFlow::Continue(())
    })?;
    Ok(marks)
}

/// Returns, for each decommissioned site, the user changes that the decommissioning node had not seen.
pub(in crate::replica) fn discarded_changes(
    store: &dyn Store,
) -> Result<Vec<(Scope, DiscardedChanges)>, StoreError> {
    Ok(marks(store)?.into_iter().filter_map(|(scope, mark)| Some((scope, mark.unknown?))).collect())
}
