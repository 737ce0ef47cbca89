//! Scrubbing: checks that the store still has every event in the version vector.
//!
//! Chains are hash-linked, so a version vector commits to every event, but it is stored separately and does not notice
//! a lost page of the log. A scrub reads a scope's log back, recomputes ids, verifies signatures, and follows every
//! chain from its first event to its head. An absent event becomes a [`MissingRange`], unless a checkpoint has
//! compacted it.
//!
//! It also computes the scope's *set hash* over the uncompacted events that are actually present. If two replicas have
//! equal vectors but different set hashes, one of them lost events or never received them.
//!
//! A scrub runs in bounded steps alongside other work, over what was durable when it began. [`super::repair`] repairs
//! what it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::document::Chains;
use crate::event::ChainId;
use crate::event::record::Record;
use crate::event::record::group::Item;
use crate::event::version_vector::Vector;
use crate::ids::{Author, Digest, EventId};
use crate::log::Entry;
use crate::name::{Document, Kind, Scope};
use crate::replica::Replica;
use crate::replica::documents::Documents;
use crate::replica::held::Held;
use crate::replica::held::catalog::scope::Scrubbed;
use crate::replica::held::catalog::{Catalog, document_in};
use crate::replica::held::missing::{FAULTS_MAX, Fault};
use crate::replica::held::record_check::{Flaw, checked, covered_to, id_at};
use crate::replica::integrity::Integrity;
use crate::replica::integrity::set_hash::HeldHash;
use crate::store::StoreError;

/// Number of log bytes for one background scrub step: about 10 ms, mostly for signature checks.
pub const SCRUB_STEP_BYTES: usize = 64 << 10;
/// Maximum number of document records that one step checks.
const DOCUMENTS_PER_STEP: usize = 64;

/// A scrub of one scope in progress. The caller advances it with [`Replica::scrub_part`].
#[derive(Debug)]
pub struct Scrub {
    pub(in crate::replica) scope: Scope,
    /// The scope's durable version vector when the scrub began.
    pub(in crate::replica) vector: Vector,
    pub(in crate::replica) until: u64,
    covered: BTreeMap<(Kind, String), Chains>,
    /// The trim horizon: the last event of each chain that a trim drops.
    horizon: Vector,
    /// The scope's rewrite count when the scrub began. If it changes, the scrub restarts.
    rewrites: u64,
    pub(in crate::replica) after: u64,
    walks: BTreeMap<ChainId, Walk>,
    held: HeldHash,
    /// For each document, the last sequence number of each chain that was found in the log.
    met: BTreeMap<(Kind, String), Chains>,
    /// Entries whose records lack an event found in the log. Scopes of entries use this instead of `seen`.
    stale_entries: BTreeSet<Document>,
    /// The authors whose epoch fences were found in the log.
    closings: BTreeSet<Author>,
    unreadable: Vec<Vec<u8>>,
    found: Scrubbed,
    /// The documents that remain to be checked, set once the log has been read.
    documents: Option<Vec<Document>>,
}

/// How far a scrub has followed one chain.
#[derive(Debug, Default)]
struct Walk {
    /// Sequence number of the last event that is present in full, or 0.
    held: u64,
    /// The last sequence number reached, or 0, and its event id.
    seq: u64,
    id: Option<EventId>,
    /// Log position of the entry in which `seq` was reached.
    position: u64,
    /// The ranges whose events have not been found so far, by first sequence number.
    absent: BTreeMap<u64, Absent>,
}

/// A range of events that a scrub did not find: either lost, or explicitly omitted by a gap or a partial group.
#[derive(Debug)]
struct Absent {
    fault: Fault,
    is_told: bool,
}

impl Replica {
    /// Runs one step of the background scrub, which cycles through all scopes, starting with suspect ones.
    ///
    /// Reads about `bytes_max` bytes of log, or the rest of the current scope. Returns a report whenever a scope is
    /// finished.
    pub fn scrub(&mut self, bytes_max: usize) -> Result<Option<Scrubbed>, StoreError> {
        self.integrity.scrub(&mut self.documents, bytes_max)
    }

    /// Scrubs a whole scope at once, reading its entire log. Returns `None` if the replica does not store the scope.
    pub fn scrub_scope(&mut self, scope: &Scope) -> Result<Option<Scrubbed>, StoreError> {
        self.integrity.scrub_scope(&mut self.documents, scope)
    }

    /// Returns the report of a scope's last scrub, if its version vector has not changed since.
    pub fn scrubbed(&self, scope: &Scope) -> Option<&Scrubbed> {
        self.held().catalog.scrubbed(scope)
    }

    /// Starts scrubbing a scope, without reading anything yet. Returns `None` if the replica does not store the scope.
    pub fn begin_scrub(&self, scope: &Scope) -> Option<Scrub> {
        Scrub::begin(self.held(), scope)
    }

    /// Advances a scrub by reading about `bytes_max` bytes of log or checking some documents.
    ///
    /// Returns the report once it is finished. Starts over if the scope's log has been rewritten meanwhile.
    pub fn scrub_part(
        &mut self,
        scrub: &mut Scrub,
        bytes_max: usize,
    ) -> Result<Option<Scrubbed>, StoreError> {
        self.integrity.scrub_part(&mut self.documents, scrub, bytes_max)
    }
}

impl Integrity {
    /// Runs one step of the background scrub over all scopes: see [`Replica::scrub`].
    pub(in crate::replica) fn scrub(
        &mut self,
        documents: &mut Documents,
        bytes_max: usize,
    ) -> Result<Option<Scrubbed>, StoreError> {
        documents.held.missing.suspect_each(documents.held.log.take_suspects());
        let scrub = match self.scrub.take() {
            None => self.begin_next_scrub(documents)?,
            scrub => scrub,
        };
        let Some(mut scrub) = scrub else { return Ok(None) };
        let found = self.scrub_part(documents, &mut scrub, bytes_max)?;
        self.scrub = found.is_none().then_some(scrub);
        Ok(found)
    }

    /// Scrubs a whole scope at once: see [`Replica::scrub_scope`].
    pub(in crate::replica) fn scrub_scope(
        &mut self,
        documents: &mut Documents,
        scope: &Scope,
    ) -> Result<Option<Scrubbed>, StoreError> {
        let Some(mut scrub) = Scrub::begin(&documents.held, scope) else { return Ok(None) };
        loop {
            if let Some(found) = self.scrub_part(documents, &mut scrub, usize::MAX)? {
                return Ok(Some(found));
            }
        }
    }

    fn begin_next_scrub(&mut self, documents: &mut Documents) -> Result<Option<Scrub>, StoreError> {
        if let Some(first) = documents.held.missing.next_suspected() {
            return Ok(Scrub::begin(&documents.held, &first));
        }
        documents.list_scope_behind(self.scrubbed_last.clone().as_ref())?;
        let behind = |last: &Scope| documents.held.catalog.scopes_from(Bound::Excluded(last)).next();
        let next = self.scrubbed_last.as_ref().and_then(behind);
        let Some((scope, _)) = next.or_else(|| documents.held.catalog.scopes().next()) else {
            return Ok(None);
        };
        self.scrubbed_last = Some(scope.clone());
        Ok(Scrub::begin(&documents.held, scope))
    }

    /// Advances the scrub of one scope by one step: see [`Replica::scrub_part`].
    fn scrub_part(
        &mut self,
        documents: &mut Documents,
        scrub: &mut Scrub,
        bytes_max: usize,
    ) -> Result<Option<Scrubbed>, StoreError> {
        if !scrub.is_current(&documents.held.catalog) {
            match Scrub::begin(&documents.held, &scrub.scope) {
                Some(restarted) => *scrub = restarted,
                // The scope has been evicted.
                None => return Ok(Some(scrub.found.clone())),
            }
        }
        if let Some(listed) = &mut scrub.documents {
            let step = listed.split_off(listed.len().saturating_sub(DOCUMENTS_PER_STEP));
            let is_done = listed.is_empty();
            scrub.found.documents_mended += if scrub.scope.is_entries() {
                documents.mend_entries(&scrub.scope, &step)?
            } else {
                scrub.mend_documents(documents, step)?
            };
            return Ok(is_done.then(|| self.end_scrub(documents, scrub)));
        }
        let read = documents.held.log.inspect(&scrub.scope, scrub.after, bytes_max)?;
        scrub.unreadable.extend(read.unreadable);
        scrub.found.bytes += read.bytes as u64;
        scrub.after = read.next;
        let until = scrub.until;
        for entry in read.entries.iter().filter(|entry| entry.last <= until) {
            match scrub.follow(documents.held.fleet, entry) {
                Ok(record) => scrub.stale_entries.extend(documents.held.stale_entries(entry, &record)?),
                Err(flaw) => {
                    tracing::error!(scope = %scrub.scope, position = entry.last, %flaw, "ignoring an invalid entry of the log");
                }
            }
        }
        if read.end || scrub.after >= scrub.until {
            scrub.documents = Some(scrub.conclude_log(documents)?);
        }
        Ok(None)
    }

    fn end_scrub(&mut self, documents: &mut Documents, scrub: &Scrub) -> Scrubbed {
        let found = scrub.found.clone();
        let counts = &mut self.counts;
        counts.scopes += 1;
        counts.events += found.events;
        counts.runs_dropped += found.runs_dropped;
        counts.documents_mended += found.documents_mended;
        documents.held.catalog.note_scrubbed(&found);
        // The lost events may include some of a pinned branch.
        documents.named.look_at_forks(&documents.held, true, |scope, _| *scope == found.scope);
        found
    }
}

impl Scrub {
    /// Starts scrubbing a scope, without reading anything yet. Returns `None` if the replica does not store the scope.
    pub(in crate::replica) fn begin(held: &Held, scope: &Scope) -> Option<Self> {
        let state = held.catalog.scope(scope)?;
        let found = Scrubbed {
            scope: scope.clone(),
            digest: state.digest,
            held: Digest::default(),
            events: 0,
            bytes: 0,
            runs_dropped: 0,
            documents_mended: 0,
            missing: 0,
            unlisted: 0,
        };
        Some(Self {
            scope: scope.clone(),
            vector: state.durable.clone(),
            until: held.log.position(),
            covered: state.covered.clone(),
            horizon: held.trims.horizon(scope),
            rewrites: state.rewrites,
            after: 0,
            walks: BTreeMap::new(),
            held: HeldHash::default(),
            met: BTreeMap::new(),
            stale_entries: BTreeSet::new(),
            closings: BTreeSet::new(),
            unreadable: vec![],
            found,
            documents: None,
        })
    }

    /// Records the events that the log lacks, and returns the documents to check next.
    ///
    /// Returns none while events are missing, because the documents could not be rebuilt.
    fn conclude_log(&mut self, documents: &mut Documents) -> Result<Vec<Document>, StoreError> {
        self.found.runs_dropped = documents.held.log.drop_unreadable(&self.unreadable)?;
        let faults = self.conclude();
        let is_whole = faults.is_empty();
        documents.held.missing.note_faults(&documents.held.catalog, &self.scope, faults);
        documents.restore_closings(&self.scope, &self.vector, &self.closings);
        if self.found.unlisted > 0 {
            tracing::error!(scope = %self.scope, "replaying the log of a scope, because the record of the scope is stale");
            documents.replay_log(&self.scope)?;
        }
        if self.scope.is_entries() && is_whole {
            return Ok(std::mem::take(&mut self.stale_entries).into_iter().collect());
        }
        let listed = documents.held.catalog.scope(&self.scope).filter(|_| is_whole);
        let listed = listed.into_iter().flat_map(|state| state.documents.keys());
        Ok(listed.filter_map(|(kind, name)| document_in(&self.scope, *kind, name).ok()).collect())
    }

    /// Rebuilds those of the given documents whose stored records are wrong, and returns their number.
    ///
    /// A record is wrong if it disagrees with memory or the catalog, or lacks an event in the log that could not be
    /// applied while others were missing.
    fn mend_documents(&self, documents: &mut Documents, listed: Vec<Document>) -> Result<u64, StoreError> {
        let mut mended = 0;
        let mut news = None;
        for document in listed {
            let Some(version) = documents.held.catalog.entry(&document).map(|entry| entry.version) else {
                continue;
            };
            let stored = match documents.held.stored(&document) {
                Ok(stored) => stored.filter(|(stored, _)| *stored >= version).map(|(_, state)| state),
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            let held = documents.held.catalog.state(&document);
            // For a dirty document, the state in memory is authoritative.
            let executed = if documents.held.catalog.is_dirty(&document) {
                held.map(|held| &**held)
            } else {
                stored.as_ref().filter(|stored| held.is_none_or(|held| **held == **stored))
            };
            let met = self.met.get(&(document.kind(), document.name().to_owned()));
            let met = met.into_iter().flat_map(Chains::entries);
            let is_whole =
                executed.is_some_and(|state| met.clone().all(|(chain, seq)| state.has_executed(chain, *seq)));
            if is_whole {
                continue;
            }
            tracing::error!(%document, "rebuilding a document, because its record is lost or stale");
            // If watches saw the document without an event, they must see the change at a new position.
            let position = match (executed.is_some(), news) {
                (false, _) => version,
                (true, Some(position)) => position,
                (true, None) => *news.insert(documents.held.position_without_event()?),
            };
            documents.held.catalog.take_state(&document);
            documents.rebuild(&document, position);
            mended += 1;
        }
        documents.rebuild_documents()?;
        Ok(mended)
    }

    /// Returns whether the scope still exists and its log has not been rewritten since the scrub began.
    pub(super) fn is_current(&self, catalog: &Catalog) -> bool {
        catalog.scope(&self.scope).is_some_and(|state| state.rewrites == self.rewrites)
    }

    /// Verifies a log entry and advances its chain. An entry that is invalid or does not link is treated as missing.
    pub(in crate::replica) fn follow(
        &mut self,
        fleet: crate::ids::FleetId,
        entry: &Entry,
    ) -> Result<Record, Flaw> {
        let record = checked(fleet, &entry.bytes)?;
        if let Record::Closing(closing) = &record {
            self.closings.insert(closing.chain().author);
        }
        // Skip records that need not be complete: events after a fork are stored only if others depend on them, and
        // fenced ones only until the log is rewritten.
        let part = self.vector.head(&record.chain()).and_then(|head| head.fork_place());
        let is_aside = self.vector.is_closed(&record.chain()) || record.chain().is_closing();
        let is_fork = matches!(record, Record::Fork(_));
        if is_aside || is_fork || part.is_some_and(|place| record.first_seq() >= place) {
            return Ok(record);
        }
        let last_place = part.map_or(u64::MAX, |place| place - 1);
        let walk = self.walks.entry(record.chain()).or_default();
        let first_seq = record.first_seq();
        let last = record.last();
        if first_seq > walk.seq + 1 {
            walk.miss(record.chain(), first_seq - 1, record.previous(), false);
        } else if let Some(id) = walk.id
            && id_at(&record, walk.seq).is_some_and(|found| found != id)
        {
            return Err(Flaw::Unlinked);
        }
        match &record {
            Record::Group(group) => {
                let places = group.items().iter().zip(first_seq..);
                for (item, seq) in places.take_while(|(_, seq)| *seq <= last_place) {
                    self.meet(item, seq, group.chain(), entry.last);
                }
            }
            Record::Gap(gap) if last.seq > walk.seq => {
                walk.miss(gap.chain, last.seq, Some(last.id), true);
                walk.position = entry.last;
            }
            Record::Gap(_) | Record::Fork(_) | Record::Closing(_) => {}
        }
        Ok(record)
    }

    fn meet(&mut self, item: &Item, seq: u64, chain: ChainId, position: u64) {
        let walk = self.walks.entry(chain).or_default();
        let is_next = seq == walk.seq + 1;
        match item {
            // Skip a duplicate, unless an earlier copy of its group omitted this event.
            Item::Event(_) if !is_next && !walk.find(seq) => return,
            Item::Event(event) => {
                self.found.events += 1;
                walk.held = walk.held.max(seq);
                let key = (event.header().document.kind(), event.header().document.name().to_owned());
                if key.0 != Kind::Entry {
                    self.met.entry(key.clone()).or_default().raise(chain, seq);
                }
                let is_covered = self.covered.get(&key).is_some_and(|covered| covered.reaches(&chain, seq));
                if !is_covered && !self.horizon.covers(&chain, seq) {
                    self.held.add(&event.id());
                }
            }
            Item::Missing(id) if is_next => walk.miss(chain, seq, Some(*id), true),
            Item::Missing(_) => return,
        }
        if is_next {
            (walk.seq, walk.id, walk.position) = (seq, Some(item.id()), position);
        }
    }

    /// Iterates over the last sequence number and id that were reached in each chain.
    pub(in crate::replica) fn ends(&self) -> impl Iterator<Item = (ChainId, u64, Option<EventId>)> {
        self.walks.iter().map(|(chain, walk)| (*chain, walk.seq, walk.id))
    }

    /// Compares the ends of the chains with the version vector, and returns the missing ranges.
    ///
    /// Events that a record omits count as missing only beyond what checkpoints compact or a trim drops.
    pub(in crate::replica) fn conclude(&mut self) -> Vec<Fault> {
        let mut faults = vec![];
        for (chain, head) in self.vector.iter().filter(|(chain, _)| !chain.is_closing()) {
            let mut walk = self.walks.remove(&chain).unwrap_or_default();
            let (last_place, id) = match head.fork_place() {
                Some(_) => (head.last_place(), None),
                None => (head.seq, Some(head.id)),
            };
            self.found.unlisted += u64::from(head.fork_place().is_none() && walk.held > last_place);
            if walk.seq < last_place {
                walk.miss(chain, last_place, id, false);
            }
            let covered_to = covered_to(&self.covered, &chain).max(self.horizon.seq(&chain));
            for absent in walk.absent.into_values() {
                let fault = absent.fault.up_to(head);
                faults.extend(if absent.is_told {
                    fault.and_then(|fault| fault.beyond(covered_to)).map(Fault::left_out)
                } else {
                    fault
                });
            }
        }
        self.found.missing = faults.iter().map(Fault::places).sum();
        self.found.unlisted += self.walks.values().filter(|walk| walk.held > 0).count() as u64;
        self.found.held = self.held.digest();
        faults.truncate(FAULTS_MAX);
        faults
    }
}

impl Walk {
    /// Records that the events from the next one up to `to_seq`, whose id is `last`, are absent.
    fn miss(&mut self, chain: ChainId, to_seq: u64, last: Option<EventId>, is_told: bool) {
        match self.absent.last_entry() {
            Some(mut absent) if absent.get().fault.to_seq == self.seq && absent.get().is_told == is_told => {
                absent.get_mut().fault.extend(to_seq, last);
            }
            _ => {
                let fault = Fault::new(chain, (self.seq + 1, self.id), (to_seq, last), self.position);
                self.absent.insert(self.seq + 1, Absent { fault, is_told });
            }
        }
        (self.seq, self.id) = (to_seq, last);
    }

    /// Removes `seq` from the absent ranges. Returns whether it had been considered absent.
    fn find(&mut self, seq: u64) -> bool {
        let before = self.absent.range(..=seq).next_back();
        let Some(from_seq) = before.filter(|(_, absent)| absent.fault.to_seq >= seq).map(|(from, _)| *from)
        else {
            return false;
        };
        if let Some(Absent { fault, is_told }) = self.absent.remove(&from_seq) {
            let parts = fault.without(seq).into_iter();
            self.absent.extend(parts.map(|fault| (fault.from_seq, Absent { fault, is_told })));
        }
        true
    }
}

#[cfg(test)]
pub(in crate::replica) mod tests;
