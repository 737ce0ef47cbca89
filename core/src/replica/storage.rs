//! The storage layer: the stored events, and the metadata on scopes, documents and keys that is derived from them.
//!
//! This is the lowest layer of a replica. It returns documents as they were last applied, and applies no events itself.

pub(super) mod catalog;
pub(super) mod damage;
pub(super) mod entries;
pub(super) mod evict;
pub(super) mod flush;
pub(super) mod history;
pub(super) mod missing;
pub(super) mod provisional;
pub(super) mod prune;
pub(super) mod record_check;
pub(super) mod signer;
pub(super) mod states;
pub(super) mod trims;

use std::sync::Arc;

use crate::authority::site_tombstone::marked_era;
use crate::authority::{Authority, site_tombstone};
use crate::event::record::LogRecord;
use crate::event::{ChainId, Event};
use crate::ids::{Author, FleetId, WriterEpoch};
use crate::log::EventLog;
use crate::name::Scope;
use crate::replica::storage::catalog::ScopeCatalog;
use crate::replica::storage::entries::EntryTable;
use crate::replica::storage::missing::MissingEvents;
use crate::replica::storage::provisional::Provisional;
use crate::replica::storage::signer::{OWN, Signer};
use crate::replica::storage::trims::Trims;
use crate::store::{Store, StoreError, WriteBatch, keys};

/// The lowest layer of a replica: the event log and the metadata derived from it.
#[derive(Debug)]
pub(super) struct ReplicaStorage<S: ?Sized = dyn Store> {
    pub(super) fleet: FleetId,
    /// Enrolled keys and revocations.
    pub(super) authority: Authority,
    /// Scopes and documents.
    pub(super) catalog: ScopeCatalog,
    /// The entries of embedded stores, which the catalog does not list.
    pub(super) entries: EntryTable,
    pub(super) trims: Trims,
    /// Events that should be in the log but are lost or damaged.
    pub(super) missing: MissingEvents,
    /// Events that are not yet known to belong to a complete state.
    pub(super) provisional: Provisional,
    /// Signs local events before they enter the log.
    pub(super) signer: Signer,
    /// The last field, so that `S` may be unsized.
    pub(super) log: EventLog<S>,
}

impl ReplicaStorage {
    /// Builds the in-memory indexes from the stored scope records: keys, forks, entries, labels and trims.
    pub(super) fn index(&mut self) -> Result<(), StoreError> {
        for (scope, state) in self.catalog.scopes() {
            for statement in &state.statements {
                self.authority.add(statement);
            }
            for (chain, head) in state.vector.iter() {
                if let Some(place) = head.fork_place() {
                    self.authority.note_fork(scope, chain, place);
                }
            }
        }
        self.open_entries()?;
        self.catalog.index_labels();
        self.open_trims()
    }

    /// Adds the events of a local write to the open group, first signing that group if they would not all fit.
    ///
    /// Returns the position of the first event.
    pub(super) fn stage_own(&mut self, author: usize, scope: &Scope, events: &[Arc<Event>]) -> u64 {
        if !self.signer.can_append(scope, events) {
            self.close_group();
        }
        let first = events[0].header();
        let last_seq = first.author_seq + events.len() as u64 - 1;
        self.provisional.note_write(scope, first.chain, (first.author_seq, last_seq));
        let position = self.log.assign(events.len() as u64);
        self.signer.add_events(author, scope, events, position);
        position
    }

    /// Signs the open group of local events, if any, and stages it in the log.
    pub(super) fn close_group(&mut self) {
        if let Some((scope, entry)) = self.signer.close_group() {
            self.log.stage(scope, entry);
        }
    }

    /// Returns whether a chain belongs to an earlier era of a scope, and so was dropped when its site was
    /// decommissioned.
    pub(super) fn is_of_earlier_era(&self, scope: &Scope, chain: &ChainId) -> bool {
        let current_era = self.catalog.era(scope);
        current_era > 0 && self.era_of(scope, current_era, chain) < current_era
    }

    /// Returns the era that a chain belongs to, given that the scope's current era is `current_era`.
    pub(super) fn era_of(&self, scope: &Scope, current_era: u16, chain: &ChainId) -> u16 {
        let marked = marked_era(scope, &chain.boot);
        // In a later era, only the site's own nodes write without an era prefix, using keys enrolled in that era.
        let is_new = || {
            !self.authority.outlives_sites(&chain.author) && !self.authority.is_ended(&chain.author, scope)
        };
        if marked == 0 && current_era > 0 && is_new() { current_era } else { marked }
    }

    /// Returns the writer epoch that an author uses in a scope, which for hubs and the authority depends on its era.
    pub(super) fn epoch_in(&self, scope: &Scope, author: &Author, boot: &WriterEpoch) -> WriterEpoch {
        if self.authority.outlives_sites(author) {
            site_tombstone::epoch_in_era(scope, self.catalog.era(scope), boot)
        } else {
            *boot
        }
    }

    /// Moves this node's writer epoch after all its known epochs and fences, in case its clock went backwards.
    pub(super) fn ensure_newest_epoch(&mut self) {
        let author = self.signer.author(OWN);
        let known = self.catalog.scopes().map(|(_, state)| state).flat_map(|state| {
            let own = state.vector.iter().filter(move |(chain, _)| chain.author == author);
            let after = |chain: &ChainId| chain.boot.started_ms().map(|started_ms| started_ms + 1);
            own.filter_map(move |(chain, head)| after(&chain).or(chain.is_closing().then_some(head.seq)))
        });
        if let Some(started_ms) = known.max() {
            self.signer.begin_no_earlier(OWN, started_ms);
        }
    }

    /// Assigns a log position without an event, for document changes that are caused by a replay.
    ///
    /// Watches follow positions, so they need a new one to see such a change.
    pub(super) fn position_without_event(&mut self) -> Result<u64, StoreError> {
        // The events of a group have consecutive positions.
        self.close_group();
        let position = self.log.assign(1);
        let mut batch = WriteBatch::default();
        keep_position(&mut batch, position);
        self.log.store_mut().apply(batch)?;
        Ok(position)
    }

    /// Keeps a record received from a peer if it fills a range that is missing from the log.
    pub(super) fn keep_missing(&mut self, record: &LogRecord, bytes: &[u8]) {
        if self.missing.has_missing(record.scope()) || !record.scope().is_entries() {
            let trimmed_to = self.trims.horizon(record.scope()).seq(&record.chain());
            self.missing.recover_from(self.fleet, &self.catalog, record, bytes, trimmed_to);
        }
    }

    /// Decodes a record of the log, which was validated when it was accepted.
    pub(super) fn decode(&self, bytes: &[u8]) -> Result<LogRecord, StoreError> {
        LogRecord::decode(self.fleet, bytes).map_err(|error| StoreError::Damaged {
            key: None,
            reason: format!("a record of the log: {error}"),
        })
    }
}

/// Adds to `batch` the high-water mark of positions, so that none up to `position` is reused after a restart.
pub(super) fn keep_position(batch: &mut WriteBatch, position: u64) {
    batch.put(keys::POSITION.to_vec(), position.to_be_bytes().to_vec());
}
