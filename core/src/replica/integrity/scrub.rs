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

use crate::document::ChainSeqs;
use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::event::record::group::GroupItem;
use crate::event::version_vector::VersionVector;
use crate::ids::{Author, Digest, EventId};
use crate::log::{IndexCheck, InspectedPage, LogEntry};
use crate::name::{Document, Kind, Scope};
use crate::replica::Replica;
use crate::replica::documents::DocumentLayer;
use crate::replica::integrity::IntegrityState;
use crate::replica::integrity::set_hash::EventSetHash;
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::ScopeCatalog;
use crate::replica::storage::catalog::scope::{CompactedByDocument, ScopeScrubReport};
use crate::replica::storage::missing::{FAULTS_MAX, MissingRange};
use crate::replica::storage::record_check::{RecordFlaw, compacted_to, decode_and_verify, id_at};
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
    pub(in crate::replica) vector: VersionVector,
    pub(in crate::replica) until: u64,
    covered: CompactedByDocument,
    /// The trim horizon: the last event of each chain that a trim drops.
    horizon: VersionVector,
    /// The scope's rewrite count when the scrub began. If it changes, the scrub restarts.
    rewrites: u64,
    pub(in crate::replica) after: u64,
    chains: BTreeMap<ChainId, ChainScan>,
    set_hash: EventSetHash,
    /// For each document, the last sequence number of each chain that was found in the log.
    seen: BTreeMap<Document, ChainSeqs>,
    /// Entries whose records lack an event found in the log. Scopes of entries use this instead of `seen`.
    stale_entries: BTreeSet<Document>,
    /// The authors whose epoch fences were found in the log.
    fence_authors: BTreeSet<Author>,
    unreadable: Vec<Vec<u8>>,
    /// The comparison of the document index with the log, if there is an index.
    index: Option<IndexCheck>,
    report: ScopeScrubReport,
    /// The documents that remain to be checked, set once the log has been read.
    documents: Option<Vec<Document>>,
}

/// How far a scrub has followed one chain.
#[derive(Debug, Default)]
struct ChainScan {
    /// Sequence number of the last event that is present in full, or 0.
    last_present: u64,
    /// The last sequence number reached, or 0, and its event id.
    seq: u64,
    id: Option<EventId>,
    /// Log position of the entry in which `seq` was reached.
    position: u64,
    /// The ranges whose events have not been found so far, by first sequence number.
    absent: BTreeMap<u64, AbsentRange>,
}

/// A range of events that a scrub did not find: either lost, or explicitly omitted by a gap or a partial group.
#[derive(Debug)]
struct AbsentRange {
    fault: MissingRange,
    is_omitted: bool,
}

impl Replica {
    /// Runs one step of the background scrub, which cycles through all scopes, starting with suspect ones.
    ///
    /// Reads about `bytes_max` bytes of log, or the rest of the current scope. Returns a report whenever a scope is
    /// finished.
    pub fn scrub(&mut self, bytes_max: usize) -> Result<Option<ScopeScrubReport>, StoreError> {
        self.integrity.scrub(&mut self.documents, bytes_max)
    }

    /// Scrubs a whole scope at once, reading its entire log. Returns `None` if the replica does not store the scope.
    pub fn scrub_scope(&mut self, scope: &Scope) -> Result<Option<ScopeScrubReport>, StoreError> {
        self.integrity.scrub_scope(&mut self.documents, scope)
    }

    /// Returns the report of a scope's last scrub, if its version vector has not changed since.
    pub fn scrubbed(&self, scope: &Scope) -> Option<&ScopeScrubReport> {
        self.storage().catalog.scrubbed(scope)
    }

    /// Starts scrubbing a scope, without reading anything yet. Returns `None` if the replica does not store the scope.
    pub fn begin_scrub(&self, scope: &Scope) -> Option<Scrub> {
        Scrub::begin(self.storage(), scope)
    }

    /// Advances a scrub by reading about `bytes_max` bytes of log or checking some documents.
    ///
    /// Returns the report once it is finished. Starts over if the scope's log has been rewritten meanwhile.
    pub fn scrub_part(
        &mut self,
        scrub: &mut Scrub,
        bytes_max: usize,
    ) -> Result<Option<ScopeScrubReport>, StoreError> {
        self.integrity.scrub_part(&mut self.documents, scrub, bytes_max)
    }
}

impl IntegrityState {
    /// Runs one step of the background scrub over all scopes: see [`Replica::scrub`].
    pub(in crate::replica) fn scrub(
        &mut self,
        documents: &mut DocumentLayer,
        bytes_max: usize,
    ) -> Result<Option<ScopeScrubReport>, StoreError> {
        documents.storage.missing.suspect_each(documents.storage.log.take_suspects());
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
        documents: &mut DocumentLayer,
        scope: &Scope,
    ) -> Result<Option<ScopeScrubReport>, StoreError> {
        let Some(mut scrub) = Scrub::begin(&documents.storage, scope) else { return Ok(None) };
        loop {
            if let Some(found) = self.scrub_part(documents, &mut scrub, usize::MAX)? {
                return Ok(Some(found));
            }
        }
    }

    fn begin_next_scrub(&mut self, documents: &mut DocumentLayer) -> Result<Option<Scrub>, StoreError> {
        if let Some(first) = documents.storage.missing.next_suspected() {
            return Ok(Scrub::begin(&documents.storage, &first));
        }
        documents.recover_next_scope(self.scrubbed_last.clone().as_ref())?;
        let behind = |last: &Scope| documents.storage.catalog.scopes_from(Bound::Excluded(last)).next();
        let next = self.scrubbed_last.as_ref().and_then(behind);
        let Some((scope, _)) = next.or_else(|| documents.storage.catalog.scopes().next()) else {
            return Ok(None);
        };
        self.scrubbed_last = Some(scope.clone());
        Ok(Scrub::begin(&documents.storage, scope))
    }

    /// Advances the scrub of one scope by one step: see [`Replica::scrub_part`].
    fn scrub_part(
        &mut self,
        documents: &mut DocumentLayer,
        scrub: &mut Scrub,
        bytes_max: usize,
    ) -> Result<Option<ScopeScrubReport>, StoreError> {
        if !scrub.is_current(&documents.storage.catalog) {
            match Scrub::begin(&documents.storage, &scrub.scope) {
                Some(restarted) => *scrub = restarted,
                // The scope has been evicted.
                None => return Ok(Some(scrub.report.clone())),
            }
        }
        if let Some(listed) = &mut scrub.documents {
            let step = listed.split_off(listed.len().saturating_sub(DOCUMENTS_PER_STEP));
            let is_done = listed.is_empty();
            scrub.report.documents_mended += if scrub.scope.is_entries() {
                documents.repair_entries(&scrub.scope, &step)?
            } else {
                scrub.repair_documents(documents, step)?
            };
            return Ok(is_done.then(|| self.end_scrub(documents, scrub)));
        }
        let read = scrub.read_log(&documents.storage, bytes_max)?;
        scrub.unreadable.extend(read.unreadable);
        scrub.report.bytes += read.bytes as u64;
        let until = scrub.until;
        for entry in read.entries.iter().filter(|entry| entry.last <= until) {
            match scrub.follow(documents.storage.fleet, entry) {
                Ok(record) => scrub.stale_entries.extend(documents.storage.stale_entries(entry, &record)?),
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

    fn end_scrub(&mut self, documents: &mut DocumentLayer, scrub: &Scrub) -> ScopeScrubReport {
        let found = scrub.report.clone();
        let counts = &mut self.counts;
        counts.scopes += 1;
        counts.events += found.events;
        counts.runs_dropped += found.runs_dropped;
        counts.documents_mended += found.documents_mended;
        documents.storage.catalog.note_scrubbed(&found);
        // The lost events may include some of a pinned branch.
        documents.pinned.schedule_checks(&documents.storage, true, |scope, _| *scope == found.scope);
        found
    }
}

impl Scrub {
    /// Starts scrubbing a scope, without reading anything yet. Returns `None` if the replica does not store the scope.
    pub(in crate::replica) fn begin(held: &ReplicaStorage, scope: &Scope) -> Option<Self> {
        let state = held.catalog.scope(scope)?;
        let found = ScopeScrubReport {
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
            covered: state.compacted.clone(),
            horizon: held.trims.horizon(scope),
            rewrites: state.rewrites,
            after: 0,
            chains: BTreeMap::new(),
            set_hash: EventSetHash::default(),
            seen: BTreeMap::new(),
            stale_entries: BTreeSet::new(),
            fence_authors: BTreeSet::new(),
            unreadable: vec![],
            index: None,
            report: found,
            documents: None,
        })
    }

    /// Reads about `bytes_max` more bytes of the log, and compares the document index with them.
    pub(super) fn read_log(
        &mut self,
        storage: &ReplicaStorage,
        bytes_max: usize,
    ) -> Result<InspectedPage, StoreError> {
        if self.after == 0 {
            self.index = storage.log.check_index(&self.scope)?;
        }
        let read = storage.log.inspect(&self.scope, self.after, bytes_max)?;
        self.after = read.next;
        if let Some(index) = &mut self.index {
            index.follow(&read.entries);
        }
        Ok(read)
    }

    /// Returns whether the document index disagrees with the log, although neither a loss nor pruning explains that.
    ///
    /// An older release prunes a log without updating its index, which is harmless.
    pub(super) fn is_index_wrong(&self) -> bool {
        let may_be_pruned = !self.covered.is_empty() || !self.fence_authors.is_empty();
        self.report.missing == 0 && !may_be_pruned && self.index.as_ref().is_some_and(IndexCheck::differs)
    }

    /// Returns whether a page of the document index is damaged, stale or lost.
    pub(super) fn is_index_unreadable(&self) -> bool {
        self.index.as_ref().is_some_and(|index| !index.is_readable)
    }

    /// Rebuilds the document index unless it is sound, and has the next flush replace a damaged listing.
    fn repair_tables(&self, storage: &mut ReplicaStorage) -> Result<(), StoreError> {
        let scope = &self.scope;
        if self.index.as_ref().is_none_or(|index| !index.is_readable || index.differs()) {
            if self.index.is_some() {
                tracing::warn!(%scope, "rebuilding the document index, because it does not match the log");
            }
            storage.log.drop_index(scope)?;
            storage.index_log(scope)?;
        }
        if let Some(state) = storage.catalog.scope(scope)
            && state.has_damaged_pages(storage.log.store(), scope)?
        {
            tracing::error!(%scope, "rewriting the listing of a scope, because a page of it is damaged");
            storage.catalog.note_damaged_listing(scope);
        }
        Ok(())
    }

    /// Records the events that the log lacks, and returns the documents to check next.
    ///
    /// Returns none while events are missing, because the documents could not be rebuilt.
    fn conclude_log(&mut self, documents: &mut DocumentLayer) -> Result<Vec<Document>, StoreError> {
        self.report.runs_dropped = documents.storage.log.drop_unreadable(&self.unreadable)?;
        self.repair_tables(&mut documents.storage)?;
        let faults = self.conclude();
        let is_whole = faults.is_empty();
        documents.storage.missing.set_ranges(&documents.storage.catalog, &self.scope, faults);
        documents.restore_epoch_fences(&self.scope, &self.vector, &self.fence_authors);
        if self.report.unlisted > 0 {
            tracing::error!(scope = %self.scope, "replaying the log of a scope, because the record of the scope is stale");
            documents.replay_log(&self.scope)?;
        }
        if self.scope.is_entries() && is_whole {
            return Ok(std::mem::take(&mut self.stale_entries).into_iter().collect());
        }
        let listed = documents.storage.catalog.scope(&self.scope).filter(|_| is_whole);
        Ok(listed.into_iter().flat_map(|state| state.documents.keys()).cloned().collect())
    }

    /// Rebuilds those of the given documents whose stored records are wrong, and returns their number.
    ///
    /// A record is wrong if it disagrees with memory or the catalog, or lacks an event in the log that could not be
    /// applied while others were missing.
    fn repair_documents(
        &self,
        documents: &mut DocumentLayer,
        listed: Vec<Document>,
    ) -> Result<u64, StoreError> {
        let mut mended = 0;
        let mut change_position = None;
        for document in listed {
            let Some(version) = documents.storage.catalog.entry(&document).map(|entry| entry.version) else {
                continue;
            };
            let stored = match documents.storage.stored(&document) {
                Ok(stored) => stored.filter(|(stored, _)| *stored >= version).map(|(_, state)| state),
                Err(StoreError::Damaged { .. }) => None,
                Err(error) => return Err(error),
            };
            let held = documents.storage.catalog.state(&document);
            // For a dirty document, the state in memory is authoritative.
            let executed = if documents.storage.catalog.is_dirty(&document) {
                held.as_deref()
            } else {
                stored.as_ref().filter(|stored| held.as_ref().is_none_or(|held| **held == **stored))
            };
            let met = self.seen.get(&document);
            let met = met.into_iter().flat_map(ChainSeqs::entries);
            let is_whole =
                executed.is_some_and(|state| met.clone().all(|(chain, seq)| state.has_applied(chain, *seq)));
            if is_whole {
                continue;
            }
            tracing::error!(%document, "rebuilding a document, because its record is lost or stale");
            // If watches saw the document without an event, they must see the change at a new position.
            let position = match (executed.is_some(), change_position) {
                (false, _) => version,
                (true, Some(position)) => position,
                (true, None) => *change_position.insert(documents.storage.position_without_event()?),
            };
            documents.storage.catalog.take_state(&document);
            documents.rebuild(&document, position);
            mended += 1;
        }
        documents.rebuild_documents()?;
        Ok(mended)
    }

    /// Returns whether the scope still exists and its log has not been rewritten since the scrub began.
    pub(super) fn is_current(&self, catalog: &ScopeCatalog) -> bool {
        catalog.scope(&self.scope).is_some_and(|state| state.rewrites == self.rewrites)
    }

    /// Verifies a log entry and advances its chain. An entry that is invalid or does not link is treated as missing.
    pub(in crate::replica) fn follow(
        &mut self,
        fleet: crate::ids::FleetId,
        entry: &LogEntry,
    ) -> Result<LogRecord, RecordFlaw> {
        let record = decode_and_verify(fleet, &entry.bytes)?;
        if let LogRecord::Closing(closing) = &record {
            self.fence_authors.insert(closing.chain().author);
        }
        // Skip records that need not be complete: events after a fork are stored only if others depend on them, and
        // fenced ones only until the log is rewritten.
        let part = self.vector.head(&record.chain()).and_then(|head| head.fork_place());
        let is_fenced = self.vector.is_closed(&record.chain()) || record.chain().is_closing();
        let is_fork = matches!(record, LogRecord::Fork(_));
        if is_fenced || is_fork || part.is_some_and(|place| record.first_seq() >= place) {
            return Ok(record);
        }
        let last_place = part.map_or(u64::MAX, |place| place - 1);
        let walk = self.chains.entry(record.chain()).or_default();
        let first_seq = record.first_seq();
        let last = record.last();
        if first_seq > walk.seq + 1 {
            walk.mark_absent(record.chain(), first_seq - 1, record.previous(), false);
        } else if let Some(id) = walk.id
            && id_at(&record, walk.seq).is_some_and(|found| found != id)
        {
            return Err(RecordFlaw::Unlinked);
        }
        match &record {
            LogRecord::Group(group) => {
                let places = group.items().iter().zip(first_seq..);
                for (item, seq) in places.take_while(|(_, seq)| *seq <= last_place) {
                    self.visit_item(item, seq, group.chain(), entry.last);
                }
            }
            LogRecord::Gap(gap) if last.seq > walk.seq => {
                walk.mark_absent(gap.chain, last.seq, Some(last.id), true);
                walk.position = entry.last;
            }
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => {}
        }
        Ok(record)
    }

    fn visit_item(&mut self, item: &GroupItem, seq: u64, chain: ChainId, position: u64) {
        let walk = self.chains.entry(chain).or_default();
        let is_next = seq == walk.seq + 1;
        match item {
            // Skip a duplicate, unless an earlier copy of its group omitted this event.
            GroupItem::Event(_) if !is_next && !walk.mark_present(seq) => return,
            GroupItem::Event(event) => {
                self.report.events += 1;
                walk.last_present = walk.last_present.max(seq);
                let document = &event.header().document;
                if document.kind() != Kind::Entry {
                    self.seen.entry(document.clone()).or_default().raise(chain, seq);
                }
                let is_covered =
                    self.covered.get(document).is_some_and(|covered| covered.reaches(&chain, seq));
                if !is_covered && !self.horizon.covers(&chain, seq) {
                    self.set_hash.add(&event.id());
                }
            }
            GroupItem::Missing(id) if is_next => walk.mark_absent(chain, seq, Some(*id), true),
            GroupItem::Missing(_) => return,
        }
        if is_next {
            (walk.seq, walk.id, walk.position) = (seq, Some(item.id()), position);
        }
    }

    /// Iterates over the last sequence number and id that were reached in each chain.
    pub(in crate::replica) fn ends(&self) -> impl Iterator<Item = (ChainId, u64, Option<EventId>)> {
        self.chains.iter().map(|(chain, walk)| (*chain, walk.seq, walk.id))
    }

    /// Compares the ends of the chains with the version vector, and returns the missing ranges.
    ///
    /// Events that a record omits count as missing only beyond what checkpoints compact or a trim drops.
    pub(in crate::replica) fn conclude(&mut self) -> Vec<MissingRange> {
        let mut faults = vec![];
        for (chain, head) in self.vector.iter().filter(|(chain, _)| !chain.is_closing()) {
            let mut walk = self.chains.remove(&chain).unwrap_or_default();
            let (last_place, id) = match head.fork_place() {
                Some(_) => (head.last_place(), None),
                None => (head.seq, Some(head.id)),
            };
            self.report.unlisted += u64::from(head.fork_place().is_none() && walk.last_present > last_place);
            if walk.seq < last_place {
                walk.mark_absent(chain, last_place, id, false);
            }
            let covered_to = compacted_to(&self.covered, &chain).max(self.horizon.seq(&chain));
            for absent in walk.absent.into_values() {
                let fault = absent.fault.up_to(head);
                faults.extend(if absent.is_omitted {
                    fault.and_then(|fault| fault.beyond(covered_to)).map(MissingRange::left_out)
                } else {
                    fault
                });
            }
        }
        self.report.missing = faults.iter().map(MissingRange::places).sum();
        self.report.unlisted += self.chains.values().filter(|walk| walk.last_present > 0).count() as u64;
        self.report.held = self.set_hash.digest();
        faults.truncate(FAULTS_MAX);
        faults
    }
}

impl ChainScan {
    /// Records that the events from the next one up to `to_seq`, whose id is `last`, are absent.
    fn mark_absent(&mut self, chain: ChainId, to_seq: u64, last: Option<EventId>, is_omitted: bool) {
        match self.absent.last_entry() {
            Some(mut absent)
                if absent.get().fault.to_seq == self.seq && absent.get().is_omitted == is_omitted =>
            {
                absent.get_mut().fault.extend(to_seq, last);
            }
            _ => {
                let fault = MissingRange::new(chain, (self.seq + 1, self.id), (to_seq, last), self.position);
                self.absent.insert(self.seq + 1, AbsentRange { fault, is_omitted });
            }
        }
        (self.seq, self.id) = (to_seq, last);
    }

    /// Removes `seq` from the absent ranges. Returns whether it had been considered absent.
    fn mark_present(&mut self, seq: u64) -> bool {
        let before = self.absent.range(..=seq).next_back();
        let Some(from_seq) = before.filter(|(_, absent)| absent.fault.to_seq >= seq).map(|(from, _)| *from)
        else {
            return false;
        };
        if let Some(AbsentRange { fault, is_omitted: is_told }) = self.absent.remove(&from_seq) {
            let parts = fault.without(seq).into_iter();
            self.absent
                .extend(parts.map(|fault| (fault.from_seq, AbsentRange { fault, is_omitted: is_told })));
        }
        true
    }
}

#[cfg(test)]
pub(in crate::replica) mod tests;
