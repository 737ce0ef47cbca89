//! The second half of an examination: documents, executed anew from their events.
//!
//! The log of the scope is read once for each part of the documents, so that no more of it is in memory than
//! [`BATCH_BYTES_MAX`], a single document's history aside. A document that is written to meanwhile is taken again
//! later.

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

/// Most bytes of events whose documents are executed together.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Most documents that are executed together.
const BATCH_DOCUMENTS_MAX: usize = 64;
/// How often a document is taken again because it was written to meanwhile.
const TRIES_MAX: u32 = 3;

/// Some documents of the scope, on their way.
#[derive(Debug)]
pub(super) struct Batch {
    histories: BTreeMap<(Kind, String), History>,
    /// What the histories come to, once the log is read.
    executed: Option<BTreeMap<(Kind, String), Executed>>,
    after: u64,
    until: u64,
    is_read: bool,
    /// Of the authority, when it began: what has effect may have changed since.
    authority_version: u64,
}

#[derive(Debug)]
struct History {
    past: Past,
    rows: Vec<HistoryEntry>,
}

#[derive(Debug)]
struct Executed {
    /// `None` if the events do not make a document.
    state: Option<DocumentState>,
    /// Events that do not follow from those before.
    wrong: Vec<Finding>,
}

impl Examination {
    /// The next part of the documents, if any is left.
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

    /// Reads on for a batch, or compares what it came to with what is kept.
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
            // What is no record was found before.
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

    /// Compares entries with their events at once, because the index spares the scan of the log.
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

/// Whether memory, the lists and the document's record all say what `state` says.
///
/// The record need not if it is older. None of them need while the document waits for the replica to
/// execute it again.
fn is_kept(documents: &Documents, document: &Document, state: &DocumentState) -> Result<bool, StoreError> {
    let Some(entry) = documents.held.catalog.entry(document) else { return Ok(false) };
    if documents.is_outdated(document) {
        return Ok(true);
    }
    let in_memory = documents.held.catalog.state(document);
    let stored = match documents.held.stored(document) {
        // The replica will write its newer state from memory over the record.
        Ok(stored) => stored
            .filter(|(version, _)| *version >= entry.version && !documents.held.catalog.is_dirty(document)),
        // A scrub mends the record.
        Err(StoreError::Damaged { .. }) => None,
        Err(error) => return Err(error),
    };
    // The replica lists a document as it was if its record is lost or outdated, until it executes the document again.
    let is_listed =
        (in_memory.is_none() && stored.is_none()) || *entry == DocumentEntry::of(state, entry.version);
    Ok(is_listed
        && in_memory.is_none_or(|held| **held == *state)
        && stored.is_none_or(|(_, stored)| stored == *state))
}

impl Batch {
    /// Executes the documents once their histories are read.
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

/// The events whose causes are not here, or whose Lamport time or incarnation does not follow from them. Where a
/// checkpoint or a closing took events away, what is left is a bound. In which order they stand does not matter: a
/// repair may have left some twice.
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
