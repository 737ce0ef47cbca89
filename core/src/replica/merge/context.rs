//! Validates the dependencies, Lamport times and incarnations of events during a merge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::HistoryCompleteness;
use crate::document::checkpoint::Checkpoint;
use crate::event::{Event, Header, LAMPORT_MAX};
use crate::ids::EventId;
use crate::name::{Document, Kind, Scope};
use crate::replica::documents::REBUILDS_PER_SCAN;
use crate::replica::merge::{MissingPrerequisite, RefusalReason};
use crate::replica::storage::ReplicaStorage;
use crate::store::StoreError;

/// What one merge call knows about the documents that it touches.
///
/// Events are validated against it, and it is updated as they are accepted. If an event depends on one that is neither
/// a head nor referenced by the state, the Lamport times of all the document's events are loaded.
pub(in crate::replica) struct MergeContext {
    /// Documents with events in this call whose histories have not been scanned yet, by scope.
    unscanned: BTreeMap<Scope, BTreeSet<Document>>,
    frontiers: BTreeMap<Document, DocumentFrontier>,
    lamports: BTreeMap<Document, BTreeMap<EventId, u64>>,
    /// Lamport times of the events validated in this call, which may not be in the log yet.
    recent: BTreeMap<Document, BTreeMap<EventId, u64>>,
    /// Undo log for the group being validated: its events, each with the document's previous frontier.
    undo: Vec<(Document, EventId, Option<DocumentFrontier>)>,
    /// Whether this call has skipped a record because of a missing prerequisite.
    pub(super) has_wants: bool,
}

#[derive(Clone)]
pub(in crate::replica) struct DocumentFrontier {
    pub(in crate::replica) heads: Vec<EventId>,
    pub(in crate::replica) next_lamport: u64,
    pub(in crate::replica) checkpointed: bool,
}

impl MergeContext {
    /// Creates an empty context for validating `events`.
    pub(in crate::replica) fn of<'e>(events: impl Iterator<Item = &'e Arc<Event>>) -> Self {
        let mut to_come: BTreeMap<Scope, BTreeSet<Document>> = BTreeMap::new();
        // Entries have a position index and need no log scans.
        for event in events.filter(|event| event.header().document.kind() != Kind::Entry) {
            let document = &event.header().document;
            to_come.entry(document.scope()).or_default().insert(document.clone());
        }
        let facts = BTreeMap::new();
        let lamports = BTreeMap::new();
        let recent = BTreeMap::new();
        Self { unscanned: to_come, frontiers: facts, lamports, recent, undo: vec![], has_wants: false }
    }

    /// Discards what is known about the documents of a scope that was dropped.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) {
        self.frontiers.retain(|document, _| document.scope() != *scope);
        self.lamports.retain(|document, _| document.scope() != *scope);
        self.recent.retain(|document, _| document.scope() != *scope);
    }

    fn frontier(
        &mut self,
        document: &Document,
        held: &ReplicaStorage,
    ) -> Result<&DocumentFrontier, StoreError> {
        if !self.frontiers.contains_key(document) {
            let state = match held.load_applied(document) {
                Ok(state) => state.unwrap_or_default(),
                // Nothing can be validated against the document until it is repaired.
                Err(StoreError::Damaged { .. }) => Arc::default(),
                Err(error) => return Err(error),
            };
            let facts = DocumentFrontier {
                heads: state.heads().to_vec(),
                next_lamport: state.next_lamport(),
                checkpointed: held.catalog.is_checkpointed(document),
            };
            self.frontiers.insert(document.clone(), facts);
        }
        Ok(&self.frontiers[document])
    }

    /// Returns the Lamport times of a document's events by id, with `None` for those that are not stored.
    ///
    /// This is cheap if all are from this call or referenced by the document's state. Otherwise it scans the scope's
    /// log, which also serves many of the call's other documents.
    ///
    /// A checkpoint's values refer to compacted events that peers may not have, so `checkpointed` forces the scan.
    pub(in crate::replica) fn lamports(
        &mut self,
        document: &Document,
        events: &[EventId],
        checkpointed: bool,
        held: &ReplicaStorage,
    ) -> Result<Vec<Option<u64>>, StoreError> {
        if !self.lamports.contains_key(document) {
            let near = if checkpointed { None } else { self.lamports_in_memory(document, events, held)? };
            let near = match near {
                None if document.kind() == Kind::Entry => self.indexed(document, events, held)?,
                near => near,
            };
            if let Some(near) = near {
                return Ok(near);
            }
            self.scan(document, held)?;
        }
        let lamports = &self.lamports[document];
        Ok(events.iter().map(|id| lamports.get(id).copied()).collect())
    }

    fn lamports_in_memory(
        &self,
        document: &Document,
        events: &[EventId],
        held: &ReplicaStorage,
    ) -> Result<Option<Vec<Option<u64>>>, StoreError> {
        let state = match held.load_applied(document) {
            Ok(state) => state.unwrap_or_default(),
            // If the record is unreadable, fall back to the log.
            Err(StoreError::Damaged { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        // The state may reflect a checkpoint that a fork invalidated, until the document is replayed.
        if state.has_compacted_events() {
            return Ok(None);
        }
        let recent = self.recent.get(document);
        let lamport = |id: &EventId| {
            let found = recent.and_then(|recent| recent.get(id).copied());
            found.or_else(|| state.origin(id).map(|origin| origin.lamport))
        };
        Ok(events.iter().map(|id| lamport(id).map(Some)).collect())
    }

    /// Looks up Lamport times in an entry's events, newest first. Returns `None` if a scan may find more.
    fn indexed(
        &self,
        document: &Document,
        events: &[EventId],
        held: &ReplicaStorage,
    ) -> Result<Option<Vec<Option<u64>>>, StoreError> {
        let recent = |id: &EventId| self.recent.get(document)?.get(id).copied();
        let wanted: Vec<EventId> = events.iter().filter(|id| recent(id).is_none()).copied().collect();
        let (found, is_indexed) = held.entry_lamports(document, &wanted)?;
        let is_final = found.iter().all(Option::is_some)
            || (is_indexed && held.past(document) == HistoryCompleteness::Trimmed);
        let mut found = found.into_iter();
        Ok(is_final.then(|| events.iter().map(|id| recent(id).or_else(|| found.next()?)).collect()))
    }

    fn scan(&mut self, document: &Document, held: &ReplicaStorage) -> Result<(), StoreError> {
        let scope = document.scope();
        let to_come = self.unscanned.entry(scope.clone()).or_default();
        to_come.remove(document);
        let mut part = vec![document.clone()];
        while part.len() < REBUILDS_PER_SCAN
            && let Some(next) = to_come.pop_first()
        {
            part.push(next);
        }
        let mut histories = held.scan_histories(&scope, &part.iter().collect())?;
        for document in part {
            let history = histories.remove(&document).unwrap_or_default();
            let rows = history.iter().map(|row| (row.event.id(), row.event.header().lamport));
            let recent =
                self.recent.get(&document).into_iter().flatten().map(|(id, lamport)| (*id, *lamport));
            let lamports = rows.chain(recent).collect();
            self.lamports.entry(document).or_insert(lamports);
        }
        Ok(())
    }

    /// Records a validated event, so that later events of this call can depend on it.
    pub(in crate::replica) fn add(&mut self, event: &Event, held: &ReplicaStorage) {
        let header = event.header();
        let before = self.frontiers.get(&header.document).cloned();
        self.undo.push((header.document.clone(), event.id(), before));
        if let Some(facts) = self.frontiers.get_mut(&header.document) {
            let seen: BTreeSet<&EventId> = header.dependencies.iter().collect();
            facts.heads.retain(|head| !seen.contains(head));
            facts.heads.push(event.id());
            facts.heads.sort();
            facts.next_lamport = facts.next_lamport.max(header.lamport + 1);
            facts.checkpointed |= header.extensions.contains_key(&crate::event::EXTENSION_CHECKPOINT)
                && held.authority.effect_of(event).covers();
        }
        match self.lamports.get_mut(&header.document) {
            Some(lamports) => {
                lamports.insert(event.id(), header.lamport);
            }
            None => {
                let recent = self.recent.entry(header.document.clone()).or_default();
                recent.insert(event.id(), header.lamport);
            }
        }
    }

    /// Ends the validation of a group, rolling back its events unless it was accepted.
    ///
    /// Events that depend on a rolled-back group then have to wait too.
    pub(in crate::replica) fn finish_group(&mut self, is_accepted: bool) {
        while let Some((document, id, before)) = self.undo.pop()
            && !is_accepted
        {
            if let Some(lamports) = self.lamports.get_mut(&document) {
                lamports.remove(&id);
            }
            if let Some(recent) = self.recent.get_mut(&document) {
                recent.remove(&id);
            }
            match before {
                Some(facts) => self.frontiers.insert(document, facts),
                None => self.frontiers.remove(&document),
            };
        }
        self.undo.clear();
    }

    /// Validates an event: its author must be authorised and its dependencies present, and its Lamport time and
    /// incarnation consistent with them.
    pub(super) fn check(&mut self, held: &ReplicaStorage, event: &Event) -> Result<EventVerdict, StoreError> {
        let header = event.header();
        let document = &header.document;
        if !held.authority.could_write(&header.chain.author, document) {
            return Ok(EventVerdict::Refuse(RefusalReason::NotAllowed));
        }
        // Compacted dependencies may be gone. The author's Lamport time is then trusted within bounds, which affects
        // only its own site's document.
        let checkpoint = document.is_site_written().then(|| Checkpoint::in_event(event)).flatten();
        if let Some(want) =
            checkpoint.as_ref().and_then(|checkpoint| checkpoint_prerequisite(held, header, checkpoint))
        {
            return Ok(EventVerdict::Want(want));
        }
        // Each incarnation starts with an event of its own. The state's incarnation is no valid bound, because replicas
        // that know different revocations can derive different ones.
        if u64::from(header.incarnation) > header.lamport {
            return Ok(EventVerdict::Refuse(RefusalReason::Incarnation));
        }
        let facts = self.frontier(document, held)?;
        if header.dependencies == facts.heads {
            return Ok(if header.lamport == facts.next_lamport {
                EventVerdict::Ok
            } else {
                EventVerdict::Refuse(RefusalReason::Lamport)
            });
        }
        let checkpointed = facts.checkpointed || checkpoint.is_some();
        // The Lamport time is likewise trusted for events that may depend on a fenced writer epoch.
        let is_free = checkpoint.is_some()
            || held.catalog.history_completeness(document) == HistoryCompleteness::Closed;
        let next_lamport = if is_free { LAMPORT_MAX } else { facts.next_lamport };
        let lamports = self.lamports(document, &header.dependencies, checkpointed, held)?;
        let mut lamport = 0;
        let mut absent = None;
        for (id, found) in header.dependencies.iter().zip(lamports) {
            match found {
                Some(other) => lamport = lamport.max(other),
                None => absent = Some(MissingPrerequisite::Event { scope: document.scope(), id: *id }),
            }
        }
        let is_next = header.lamport == lamport + 1;
        Ok(match absent {
            None if is_next => EventVerdict::Ok,
            // A trim may have dropped the dependency. But if this call already skipped a record, it more likely has yet
            // to arrive.
            Some(want) if held.past(document) == HistoryCompleteness::Trimmed && header.lamport > lamport => {
                if self.has_wants {
                    EventVerdict::Want(want)
                } else {
                    EventVerdict::Ok
                }
            }
            // The dependency may be compacted, unless the event's Lamport time is too high for that.
            Some(_) if checkpointed && header.lamport > lamport && header.lamport <= next_lamport => {
                EventVerdict::Ok
            }
            Some(want) if !checkpointed || header.lamport > next_lamport => EventVerdict::Want(want),
            _ => EventVerdict::Refuse(RefusalReason::Lamport),
        })
    }
}

/// Returns what must arrive, at least as a gap, before a checkpoint that compacts it can be accepted.
///
/// An honest author has seen everything that its checkpoint compacts, and so has each peer that sends it. A checkpoint
/// may list only authors that could write the document, so it cannot prune what operators wrote about a site.
fn checkpoint_prerequisite(
    held: &ReplicaStorage,
    header: &Header,
    checkpoint: &Checkpoint,
) -> Option<MissingPrerequisite> {
    let scope = header.document.scope();
    let state = held.catalog.scope(&scope);
    checkpoint.covered().iter().find_map(|(chain, seq)| {
        if !held.authority.could_write(&chain.author, &header.document) {
            return Some(MissingPrerequisite::Enrolment { scope: scope.clone(), author: chain.author });
        }
        let taken = state.map_or(0, |state| state.vector.seq(chain));
        let head = state.and_then(|state| state.vector.head(chain));
        let told = state.map_or(0, |state| state.unproven_gaps.last_seq(chain, head));
        let own = if *chain == header.chain { header.author_seq - 1 } else { 0 };
        let known = taken.max(told).max(own);
        (known < *seq && !held.catalog.pending_fences().would_fence(&scope, chain, *seq)).then(|| {
            MissingPrerequisite::Chain {
                scope: scope.clone(),
                chain: *chain,
                from_seq: known + 1,
                to_seq: *seq,
            }
        })
    })
}

/// The result of validating a received event: accept, wait for a prerequisite, or reject.
pub(super) enum EventVerdict {
    Ok,
    Want(MissingPrerequisite),
    Refuse(RefusalReason),
}
