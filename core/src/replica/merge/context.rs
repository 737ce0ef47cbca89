//! The replica checks events while it merges them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::document::Past;
use crate::document::checkpoint::Checkpoint;
use crate::event::{Event, Header, LAMPORT_MAX};
use crate::ids::EventId;
use crate::name::{Document, Kind, Scope};
use crate::replica::documents::REBUILT_TOGETHER;
use crate::replica::held::Held;
use crate::replica::merge::{RefusalReason, Want};
use crate::store::StoreError;

/// One call knows this of documents.
///
/// The replica checks events against these facts, and keeps them up to date as it takes events. An event may build on
/// one that is neither a head nor referred to any more. Then the call knows the Lamport time of every event.
pub(in crate::replica) struct Known {
    /// Documents that are yet to come in this call, by scope.
    to_come: BTreeMap<Scope, BTreeSet<Document>>,
    facts: BTreeMap<Document, Facts>,
    lamports: BTreeMap<Document, BTreeMap<EventId, u64>>,
    /// Events found good in this call, which may not be in the log yet.
    recent: BTreeMap<Document, BTreeMap<EventId, u64>>,
    /// What was noted of the group that is being checked: its events, and the facts before each.
    noted: Vec<(Document, EventId, Option<Facts>)>,
    /// Whether the call has left out a record because something before it is missing.
    pub(super) has_wants: bool,
}

#[derive(Clone)]
pub(in crate::replica) struct Facts {
    pub(in crate::replica) heads: Vec<EventId>,
    pub(in crate::replica) next_lamport: u64,
    pub(in crate::replica) checkpointed: bool,
}

impl Known {
    /// Nothing yet; `events` are those that will be asked about.
    pub(in crate::replica) fn of<'e>(events: impl Iterator<Item = &'e Arc<Event>>) -> Self {
        let mut to_come: BTreeMap<Scope, BTreeSet<Document>> = BTreeMap::new();
        // Entries have an index in place of shared scans.
        for event in events.filter(|event| event.header().document.kind() != Kind::Entry) {
            let document = &event.header().document;
            to_come.entry(document.scope()).or_default().insert(document.clone());
        }
        let facts = BTreeMap::new();
        let lamports = BTreeMap::new();
        let recent = BTreeMap::new();
        Self { to_come, facts, lamports, recent, noted: vec![], has_wants: false }
    }

    /// The replica dropped a scope. The call forgets its documents.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) {
        self.facts.retain(|document, _| document.scope() != *scope);
        self.lamports.retain(|document, _| document.scope() != *scope);
        self.recent.retain(|document, _| document.scope() != *scope);
    }

    fn facts(&mut self, document: &Document, held: &Held) -> Result<&Facts, StoreError> {
        if !self.facts.contains_key(document) {
            let state = match held.load_executed(document) {
                Ok(state) => state.unwrap_or_default(),
                // Nothing can be checked against it until it is mended.
                Err(StoreError::Damaged { .. }) => Arc::default(),
                Err(error) => return Err(error),
            };
            let facts = Facts {
                heads: state.heads().to_vec(),
                next_lamport: state.next_lamport(),
                checkpointed: held.catalog.is_checkpointed(document),
            };
            self.facts.insert(document.clone(), facts);
        }
        Ok(&self.facts[document])
    }

    /// The Lamport times of events of a document, `None` for those that are not here.
    ///
    /// Costs nothing if all are of this call, or the document's values refer to them. Otherwise it costs a scan of the
    /// scope's log, which serves many of the documents that are yet to come.
    ///
    /// A checkpoint's values refer to events that it covers, and peers may not know these. So `checkpointed` asks the
    /// log.
    pub(in crate::replica) fn lamports(
        &mut self,
        document: &Document,
        events: &[EventId],
        checkpointed: bool,
        held: &Held,
    ) -> Result<Vec<Option<u64>>, StoreError> {
        if !self.lamports.contains_key(document) {
            let near = if checkpointed { None } else { self.near(document, events, held)? };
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

    fn near(
        &self,
        document: &Document,
        events: &[EventId],
        held: &Held,
    ) -> Result<Option<Vec<Option<u64>>>, StoreError> {
        let state = match held.load_executed(document) {
            Ok(state) => state.unwrap_or_default(),
            // What cannot be read is for the log to tell.
            Err(StoreError::Damaged { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        // As of a checkpoint without effect beyond a fork, until the replica executes the document again.
        if state.is_covering() {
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
        held: &Held,
    ) -> Result<Option<Vec<Option<u64>>>, StoreError> {
        let recent = |id: &EventId| self.recent.get(document)?.get(id).copied();
        let wanted: Vec<EventId> = events.iter().filter(|id| recent(id).is_none()).copied().collect();
        let (found, is_indexed) = held.entry_lamports(document, &wanted)?;
        let is_final =
            found.iter().all(Option::is_some) || (is_indexed && held.past(document) == Past::Trimmed);
        let mut found = found.into_iter();
        Ok(is_final.then(|| events.iter().map(|id| recent(id).or_else(|| found.next()?)).collect()))
    }

    fn scan(&mut self, document: &Document, held: &Held) -> Result<(), StoreError> {
        let scope = document.scope();
        let to_come = self.to_come.entry(scope.clone()).or_default();
        to_come.remove(document);
        let mut part = vec![document.clone()];
        while part.len() < REBUILT_TOGETHER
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

    /// The replica can take an event. Later events may build on it.
    pub(in crate::replica) fn add(&mut self, event: &Event, held: &Held) {
        let header = event.header();
        let before = self.facts.get(&header.document).cloned();
        self.noted.push((header.document.clone(), event.id(), before));
        if let Some(facts) = self.facts.get_mut(&header.document) {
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

    /// The replica took all of a group, or nothing of it.
    ///
    /// If it took nothing, the call forgets the group's events. What builds on them has to wait too.
    pub(in crate::replica) fn conclude(&mut self, taken: bool) {
        while let Some((document, id, before)) = self.noted.pop()
            && !taken
        {
            if let Some(lamports) = self.lamports.get_mut(&document) {
                lamports.remove(&id);
            }
            if let Some(recent) = self.recent.get_mut(&document) {
                recent.remove(&id);
            }
            match before {
                Some(facts) => self.facts.insert(document, facts),
                None => self.facts.remove(&document),
            };
        }
        self.noted.clear();
    }

    /// The replica can take an event if its author could write it and its dependencies are here.
    ///
    /// Its Lamport time and incarnation have to follow from these.
    pub(super) fn check(&mut self, held: &Held, event: &Event) -> Result<Check, StoreError> {
        let header = event.header();
        let document = &header.document;
        if !held.authority.could_write(&header.chain.author, document) {
            return Ok(Check::Refuse(RefusalReason::NotAllowed));
        }
        // What a checkpoint covers may be gone; then its Lamport time is the author's word, within
        // bounds, and the document is the author's own.
        let checkpoint = document.is_site_written().then(|| Checkpoint::in_event(event)).flatten();
        if let Some(want) = checkpoint.as_ref().and_then(|checkpoint| uncovered(held, header, checkpoint)) {
            return Ok(Check::Want(want));
        }
        // Each begins with an event of its own. What the state shows tells less: others may show other incarnations
        // of the same events, as they know otherwise who could write them.
        if u64::from(header.incarnation) > header.lamport {
            return Ok(Check::Refuse(RefusalReason::Incarnation));
        }
        let facts = self.facts(document, held)?;
        if header.dependencies == facts.heads {
            return Ok(if header.lamport == facts.next_lamport {
                Check::Ok
            } else {
                Check::Refuse(RefusalReason::Lamport)
            });
        }
        let checkpointed = facts.checkpointed || checkpoint.is_some();
        // The same holds for what was built on a boot that is closed.
        let is_free = checkpoint.is_some() || held.catalog.past(document) == Past::Closed;
        let next_lamport = if is_free { LAMPORT_MAX } else { facts.next_lamport };
        let lamports = self.lamports(document, &header.dependencies, checkpointed, held)?;
        let mut lamport = 0;
        let mut absent = None;
        for (id, found) in header.dependencies.iter().zip(lamports) {
            match found {
                Some(other) => lamport = lamport.max(other),
                None => absent = Some(Want::Event { scope: document.scope(), id: *id }),
            }
        }
        let is_next = header.lamport == lamport + 1;
        Ok(match absent {
            None if is_next => Check::Ok,
            // A trim may have dropped it. That is less likely than a loss if the sender has to repeat something.
            Some(want) if held.past(document) == Past::Trimmed && header.lamport > lamport => {
                if self.has_wants { Check::Want(want) } else { Check::Ok }
            }
            // It may be covered, unless the event is later than that could explain.
            Some(_) if checkpointed && header.lamport > lamport && header.lamport <= next_lamport => {
                Check::Ok
            }
            Some(want) if !checkpointed || header.lamport > next_lamport => Check::Want(want),
            _ => Check::Refuse(RefusalReason::Lamport),
        })
    }
}

/// The replica has to hold this before it takes a checkpoint that covers it, at least as a gap.
///
/// An honest author has seen everything that its checkpoint covers, and so has each peer that sends the checkpoint.
/// A checkpoint covers only authors who could write the document. So what operators write about a site stays.
fn uncovered(held: &Held, header: &Header, checkpoint: &Checkpoint) -> Option<Want> {
    let scope = header.document.scope();
    let state = held.catalog.scope(&scope);
    checkpoint.covered().iter().find_map(|(chain, seq)| {
        if !held.authority.could_write(&chain.author, &header.document) {
            return Some(Want::Enrolment { scope: scope.clone(), author: chain.author });
        }
        let taken = state.map_or(0, |state| state.vector.seq(chain));
        let head = state.and_then(|state| state.vector.head(chain));
        let told = state.map_or(0, |state| state.told_gaps.last_place(chain, head));
        let own = if *chain == header.chain { header.author_seq - 1 } else { 0 };
        let known = taken.max(told).max(own);
        (known < *seq && !held.catalog.told_closings().tell_closed(&scope, chain, *seq))
            .then(|| Want::Chain { scope: scope.clone(), chain: *chain, from_seq: known + 1, to_seq: *seq })
    })
}

/// Whether the replica can take an event.
pub(super) enum Check {
    Ok,
    Want(Want),
    Refuse(RefusalReason),
}
