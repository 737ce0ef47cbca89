//! The second phase of a verification: replays documents from their events and compares the result with their stored
//! state.
//!
//! The scope's log is read once per batch of documents, so that at most [`BATCH_BYTES_MAX`] of it is in memory, unless
//! a single history is larger. A document that is written to meanwhile is retried later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Phase;
use crate::document::{DocumentState, Past};
use crate::event::EXTENSION_CHECKPOINT;
use crate::event::record::Record;
use crate::ids::EventId;
use crate::name::{Document, Kind};
use crate::replica::documents::Documents;
use crate::replica::held::catalog::document_in;
use crate::replica::held::catalog::scope::DocumentEntry;
use crate::replica::held::history::HistoryEntry;
use crate::replica::integrity::audit::Examination;
use crate::replica::integrity::audit::finding::{Finding, FindingKind};
use crate::store::StoreError;

/// Maximum total size in bytes of the histories in one batch of documents.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of documents in one batch.
const BATCH_DOCUMENTS_MAX: usize = 64;
/// Maximum number of retries for a document that is written to during its verification.
const TRIES_MAX: u32 = 3;

/// A batch of documents whose histories are being read, replayed and compared.
#[derive(Debug)]
pub(super) struct Batch {
    histories: BTreeMap<(Kind, String), History>,
    /// The replay results, once the log has been read.
    executed: Option<BTreeMap<(Kind, String), Executed>>,
    after: u64,
    until: u64,
    is_read: bool,
    /// The authority version when the batch began. If it has changed, so may the effects of events.
    authority_version: u64,
}

#[derive(Debug)]
struct History {
    past: Past,
    rows: Vec<HistoryEntry>,
}

#[derive(Debug)]
struct Executed {
    /// The rebuilt state, or `None` if the rebuild failed.
    state: Option<DocumentState>,
    /// Findings for events that are inconsistent with their dependencies.
    wrong: Vec<Finding>,
}

impl Examination {
    /// Starts the next batch of documents, or returns `Done` if none is left.
    pub(super) fn next_batch(&mut self, documents: &Documents) -> Phase {
        let mut histories = BTreeMap::new();
        let mut bytes = 0;
        while let Some(next) = self.documents.first_entry() {
            bytes += next.get().bytes;
            if !histories.is_empty() && (bytes > BATCH_BYTES_MAX || histories.len() == BATCH_DOCUMENTS_MAX) {
                break;
            }
            let (key, weight) = next.remove_entry();
            self.tries.insert(key.clone(), weight);
            let document = document_in(&self.found.scope, key.0, &key.1);
            let past = document.map_or(Past::Whole, |document| documents.held.catalog.past(&document));
            histories.insert(key, History { past, rows: vec![] });
        }
        if histories.is_empty() {
            return Phase::Done;
        }
        Phase::Documents(Box::new(Batch {
            histories,
            executed: None,
            after: 0,
            until: documents.held.log.position(),
            is_read: false,
            authority_version: documents.held.authority.version(),
        }))
    }

    /// Reads more of the log for a batch or, once it has been replayed, compares the results with the stored states.
    pub(super) fn read_batch(
        &mut self,
        documents: &Documents,
        mut batch: Box<Batch>,
        bytes_max: usize,
    ) -> Result<Phase, StoreError> {
        if let Some(executed) = batch.executed.take() {
            for (key, executed) in executed {
                self.compare(documents, &batch, key, executed)?;
            }
            return Ok(self.next_batch(documents));
        }
        if self.found.scope.is_entries() {
            return self.compare_entries(documents, &batch);
        }
        let read = documents.held.log.inspect(&self.found.scope, batch.after, bytes_max)?;
        for entry in read.entries.iter().filter(|entry| entry.last <= batch.until) {
            if documents.held.catalog.is_closed(&self.found.scope, &entry.chain) {
                continue;
            }
            // Undecodable entries were already reported in the first phase.
            let Ok(Record::Group(group)) = Record::decode(documents.held.fleet, &entry.bytes) else {
                continue;
            };
            for event in group.events() {
                let header = event.header();
                let key = (header.document.kind(), header.document.name().to_owned());
                let Some(history) = batch.histories.get_mut(&key) else { continue };
                let effect = documents.held.authority.effect_of(event);
                let position = entry.position(header.author_seq);
                history.rows.push(HistoryEntry { event: Arc::clone(event), effect, position });
            }
        }
        (batch.after, batch.is_read) = (read.next, read.end || read.next >= batch.until);
        Ok(Phase::Documents(batch))
    }

    /// Compares entries with their events in one step, since their position index avoids a log scan.
    fn compare_entries(&mut self, documents: &Documents, batch: &Batch) -> Result<Phase, StoreError> {
        for key in batch.histories.keys() {
            self.tries.remove(key);
            let Ok(document) = document_in(&self.found.scope, key.0, &key.1) else { continue };
            self.found.counts.documents += 1;
            let history = documents.held.history(&document)?;
            let past = documents.held.past(&document);
            wrong_causes(past, &history).into_iter().for_each(|finding| self.note(finding));
            if !documents.is_entry_sound(&document)? {
                self.note(Finding { document: Some(document), ..Finding::at(FindingKind::Document, None) });
            }
        }
        Ok(self.next_batch(documents))
    }

    fn compare(
        &mut self,
        documents: &Documents,
        batch: &Batch,
        key: (Kind, String),
        executed: Executed,
    ) -> Result<(), StoreError> {
        let weight = self.tries.remove(&key).unwrap_or_default();
        let Ok(document) = document_in(&self.found.scope, key.0, &key.1) else { return Ok(()) };
        let entry = documents.held.catalog.entry(&document);
        let is_newer = entry.is_some_and(|entry| entry.version > batch.until);
        if is_newer || documents.held.authority.version() != batch.authority_version {
            if weight.tries < TRIES_MAX {
                self.documents.insert(key, super::Weight { tries: weight.tries + 1, ..weight });
            } else {
                self.found.counts.documents_left += 1
            }
            return Ok(());
        }
        self.found.counts.documents += 1;
        executed.wrong.into_iter().for_each(|finding| self.note(finding));
        let is_same = match &executed.state {
            Some(state) => is_kept(documents, &document, state)?,
            None => false,
        };
        if !is_same {
            let finding = Finding::at(FindingKind::Document, entry.map(|entry| entry.version));
            self.note(Finding { document: Some(document), ..finding });
        }
        Ok(())
    }
}

/// Returns whether a document's cached state, catalog entry and stored record all agree with `state`.
///
/// A stale record is ignored, and so is a document that awaits replay.
fn is_kept(documents: &Documents, document: &Document, state: &DocumentState) -> Result<bool, StoreError> {
    let Some(entry) = documents.held.catalog.entry(document) else { return Ok(false) };
    if documents.is_outdated(document) {
        return Ok(true);
    }
    let in_memory = documents.held.catalog.state(document);
    let stored = match documents.held.stored(document) {
        // A dirty document's record is about to be overwritten from memory.
        Ok(stored) => stored
            .filter(|(version, _)| *version >= entry.version && !documents.held.catalog.is_dirty(document)),
        // A scrub repairs the record.
        Err(StoreError::Damaged { .. }) => None,
        Err(error) => return Err(error),
    };
    // If the record is lost or stale, the catalog keeps its old entry until the document is rebuilt.
    let is_listed =
        (in_memory.is_none() && stored.is_none()) || *entry == DocumentEntry::of(state, entry.version);
    Ok(is_listed
        && in_memory.is_none_or(|held| **held == *state)
        && stored.is_none_or(|(_, stored)| stored == *state))
}

impl Batch {
    /// Replays the documents once their histories have been read.
    pub(in crate::replica) fn execute(&mut self) {
        if self.is_read && self.executed.is_none() {
            let histories = std::mem::take(&mut self.histories);
            let executed = histories.into_iter().map(|(key, history)| (key, Executed::of(&history)));
            self.executed = Some(executed.collect());
        }
    }
}

impl Executed {
    fn of(History { past, rows }: &History) -> Self {
        let events = rows.iter().map(|entry| (&*entry.event, entry.effect));
        let state = DocumentState::rebuild_from(*past, events).ok();
        Self { state, wrong: wrong_causes(*past, rows) }
    }
}

/// Reports the events whose dependencies are missing, or whose Lamport time or incarnation is inconsistent with them.
///
/// Where a checkpoint or epoch fence has pruned events, only a lower bound is checked. The order of events is ignored,
/// because a repair may have left duplicates.
fn wrong_causes(past: Past, history: &[HistoryEntry]) -> Vec<Finding> {
    let is_checkpoint = |entry: &HistoryEntry| {
        entry.event.header().extensions.contains_key(&EXTENSION_CHECKPOINT) && entry.effect.covers()
    };
    let is_checkpointed = past != Past::Whole || history.iter().any(is_checkpoint);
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
            wrong.insert(entry.event.id(), Finding::of(FindingKind::Causes, &entry.event, entry.position));
        }
    }
    wrong.into_values().collect()
}
