//! The second phase of a verification: replays documents from their events and compares the result with their stored
//! state.
//!
//! The scope's log is read once per batch of documents, so that at most [`BATCH_BYTES_MAX`] of it is in memory, unless
//! a single history is larger. A document that is written to meanwhile is retried later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::VerificationPhase;
use crate::document::{DocumentState, HistoryCompleteness};
use crate::event::EXTENSION_CHECKPOINT;
use crate::event::record::LogRecord;
use crate::ids::EventId;
use crate::name::{Document, Kind};
use crate::replica::documents::DocumentLayer;
use crate::replica::integrity::audit::ScopeVerification;
use crate::replica::integrity::audit::finding::{FindingKind, VerificationFinding};
use crate::replica::storage::catalog::document_in;
use crate::replica::storage::catalog::scope::DocumentEntry;
use crate::replica::storage::history::HistoryEntry;
use crate::store::StoreError;

/// Maximum total size in bytes of the histories in one batch of documents.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of documents in one batch.
const BATCH_DOCUMENTS_MAX: usize = 64;
/// Maximum number of retries for a document that is written to during its verification.
const TRIES_MAX: u32 = 3;

/// A batch of documents whose histories are being read, replayed and compared.
#[derive(Debug)]
pub(super) struct VerificationBatch {
    histories: BTreeMap<(Kind, String), CollectedHistory>,
    /// The replay results, once the log has been read.
    replayed: Option<BTreeMap<(Kind, String), ReplayedDocument>>,
    after: u64,
    until: u64,
    is_read: bool,
    /// The authority version when the batch began. If it has changed, so may the effects of events.
    authority_version: u64,
}

#[derive(Debug)]
struct CollectedHistory {
    past: HistoryCompleteness,
    rows: Vec<HistoryEntry>,
}

#[derive(Debug)]
struct ReplayedDocument {
    /// The rebuilt state, or `None` if the rebuild failed.
    state: Option<DocumentState>,
    /// Findings for events that are inconsistent with their dependencies.
    wrong: Vec<VerificationFinding>,
}

impl ScopeVerification {
    /// Starts the next batch of documents, or returns `Done` if none is left.
    pub(super) fn next_batch(&mut self, documents: &DocumentLayer) -> VerificationPhase {
        let mut histories = BTreeMap::new();
        let mut bytes = 0;
        while let Some(next) = self.documents.first_entry() {
            bytes += next.get().bytes;
            if !histories.is_empty() && (bytes > BATCH_BYTES_MAX || histories.len() == BATCH_DOCUMENTS_MAX) {
                break;
            }
            let (key, weight) = next.remove_entry();
            self.in_batch.insert(key.clone(), weight);
            let document = document_in(&self.report.scope, key.0, &key.1);
            let past = document.map_or(HistoryCompleteness::Whole, |document| {
                documents.storage.catalog.history_completeness(&document)
            });
            histories.insert(key, CollectedHistory { past, rows: vec![] });
        }
        if histories.is_empty() {
            return VerificationPhase::Done;
        }
        VerificationPhase::Documents(Box::new(VerificationBatch {
            histories,
            replayed: None,
            after: 0,
            until: documents.storage.log.position(),
            is_read: false,
            authority_version: documents.storage.authority.version(),
        }))
    }

    /// Reads more of the log for a batch or, once it has been replayed, compares the results with the stored states.
    pub(super) fn read_batch(
        &mut self,
        documents: &DocumentLayer,
        mut batch: Box<VerificationBatch>,
        bytes_max: usize,
    ) -> Result<VerificationPhase, StoreError> {
        if let Some(executed) = batch.replayed.take() {
            for (key, executed) in executed {
                self.compare(documents, &batch, key, executed)?;
            }
            return Ok(self.next_batch(documents));
        }
        if self.report.scope.is_entries() {
            return self.compare_entries(documents, &batch);
        }
        let read = documents.storage.log.inspect(&self.report.scope, batch.after, bytes_max)?;
        for entry in read.entries.iter().filter(|entry| entry.last <= batch.until) {
            if documents.storage.catalog.is_fenced(&self.report.scope, &entry.chain) {
                continue;
            }
            // Undecodable entries were already reported in the first phase.
            let Ok(LogRecord::Group(group)) = LogRecord::decode(documents.storage.fleet, &entry.bytes) else {
                continue;
            };
            for event in group.events() {
                let header = event.header();
                let key = (header.document.kind(), header.document.name().to_owned());
                let Some(history) = batch.histories.get_mut(&key) else { continue };
                let effect = documents.storage.authority.effect_of(event);
                let position = entry.position(header.author_seq);
                history.rows.push(HistoryEntry { event: Arc::clone(event), effect, position });
            }
        }
        (batch.after, batch.is_read) = (read.next, read.end || read.next >= batch.until);
        Ok(VerificationPhase::Documents(batch))
    }

    /// Compares entries with their events in one step, since their position index avoids a log scan.
    fn compare_entries(
        &mut self,
        documents: &DocumentLayer,
        batch: &VerificationBatch,
    ) -> Result<VerificationPhase, StoreError> {
        for key in batch.histories.keys() {
            self.in_batch.remove(key);
            let Ok(document) = document_in(&self.report.scope, key.0, &key.1) else { continue };
            self.report.counts.documents += 1;
            let history = documents.storage.history(&document)?;
            let past = documents.storage.past(&document);
            check_causality(past, &history).into_iter().for_each(|finding| self.note(finding));
            if !documents.is_entry_sound(&document)? {
                self.note(VerificationFinding {
                    document: Some(document),
                    ..VerificationFinding::at(FindingKind::Document, None)
                });
            }
        }
        Ok(self.next_batch(documents))
    }

    fn compare(
        &mut self,
        documents: &DocumentLayer,
        batch: &VerificationBatch,
        key: (Kind, String),
        executed: ReplayedDocument,
    ) -> Result<(), StoreError> {
        let weight = self.in_batch.remove(&key).unwrap_or_default();
        let Ok(document) = document_in(&self.report.scope, key.0, &key.1) else { return Ok(()) };
        let entry = documents.storage.catalog.entry(&document);
        let is_newer = entry.is_some_and(|entry| entry.version > batch.until);
        if is_newer || documents.storage.authority.version() != batch.authority_version {
            if weight.tries < TRIES_MAX {
                self.documents.insert(key, super::PendingComparison { tries: weight.tries + 1, ..weight });
            } else {
                self.report.counts.documents_left += 1
            }
            return Ok(());
        }
        self.report.counts.documents += 1;
        executed.wrong.into_iter().for_each(|finding| self.note(finding));
        let is_same = match &executed.state {
            Some(state) => matches_stored_state(documents, &document, state)?,
            None => false,
        };
        if !is_same {
            let finding = VerificationFinding::at(FindingKind::Document, entry.map(|entry| entry.version));
            self.note(VerificationFinding { document: Some(document), ..finding });
        }
        Ok(())
    }
}

/// Returns whether a document's cached state, catalog entry and stored record all agree with `state`.
///
/// A stale record is ignored, and so is a document that awaits replay.
fn matches_stored_state(
    documents: &DocumentLayer,
    document: &Document,
    state: &DocumentState,
) -> Result<bool, StoreError> {
    let Some(entry) = documents.storage.catalog.entry(document) else { return Ok(false) };
    if documents.is_outdated(document) {
        return Ok(true);
    }
    let in_memory = documents.storage.catalog.state(document);
    let stored = match documents.storage.stored(document) {
        // A dirty document's record is about to be overwritten from memory.
        Ok(stored) => stored.filter(|(version, _)| {
            *version >= entry.version && !documents.storage.catalog.is_dirty(document)
        }),
        // A scrub repairs the record.
        Err(StoreError::Damaged { .. }) => None,
        Err(error) => return Err(error),
    };
    // If the record is lost or stale, the catalog keeps its old entry until the document is rebuilt.
    let is_listed =
        (in_memory.is_none() && stored.is_none()) || *entry == DocumentEntry::of(state, entry.version);
    Ok(is_listed
        && in_memory.is_none_or(|held| *held == *state)
        && stored.is_none_or(|(_, stored)| stored == *state))
}

impl VerificationBatch {
    /// Replays the documents once their histories have been read.
    pub(in crate::replica) fn replay(&mut self) {
        if self.is_read && self.replayed.is_none() {
            let histories = std::mem::take(&mut self.histories);
            let executed = histories.into_iter().map(|(key, history)| (key, ReplayedDocument::of(&history)));
            self.replayed = Some(executed.collect());
        }
    }
}

impl ReplayedDocument {
    fn of(CollectedHistory { past, rows }: &CollectedHistory) -> Self {
        let events = rows.iter().map(|entry| (&*entry.event, entry.effect));
        let state = DocumentState::rebuild_from(*past, events).ok();
        Self { state, wrong: check_causality(*past, rows) }
    }
}

/// Reports the events whose dependencies are missing, or whose Lamport time or incarnation is inconsistent with them.
///
/// Where a checkpoint or epoch fence has pruned events, only a lower bound is checked. The order of events is ignored,
/// because a repair may have left duplicates.
fn check_causality(past: HistoryCompleteness, history: &[HistoryEntry]) -> Vec<VerificationFinding> {
    let is_checkpoint = |entry: &HistoryEntry| {
        entry.event.header().extensions.contains_key(&EXTENSION_CHECKPOINT) && entry.effect.covers()
    };
    let is_checkpointed = past != HistoryCompleteness::Whole || history.iter().any(is_checkpoint);
    let lamports: BTreeMap<EventId, u64> =
        history.iter().map(|entry| (entry.event.id(), entry.event.header().lamport)).collect();
    let incarnations: BTreeSet<u32> = history.iter().map(|entry| entry.event.header().incarnation).collect();
    let mut wrong = BTreeMap::new();
    for entry in history {
        let header = entry.event.header();
        let causes: Vec<Option<u64>> =
            header.dependencies.iter().map(|id| lamports.get(id).copied()).collect();
        let greatest = causes.iter().flatten().copied().max().unwrap_or(0);
        let is_whole = causes.iter().all(Option::is_some);
        let is_begun = header.incarnation == 1 || incarnations.contains(&(header.incarnation - 1));
        let follows = is_whole && header.lamport == greatest + 1 && is_begun;
        let is_bounded = is_checkpointed && header.lamport > greatest;
        if !(follows || is_bounded) {
            wrong.insert(
                entry.event.id(),
                VerificationFinding::of(FindingKind::Causes, &entry.event, entry.position),
            );
        }
    }
    wrong.into_values().collect()
}
