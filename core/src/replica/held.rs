//! The replica keeps here the events that it holds, and what they say of scopes, documents and keys.
//!
//! This is the lowest layer of a replica. It reads documents as the replica last executed them, and executes none.

pub(super) mod catalog;
pub(super) mod damage;
pub(super) mod entries;
pub(super) mod evict;
pub(super) mod history;
pub(super) mod missing;
pub(super) mod provisional;
pub(super) mod prune;
pub(super) mod record_check;
pub(super) mod settling;
pub(super) mod signer;
pub(super) mod states;
pub(super) mod trims;

use std::sync::Arc;

use crate::authority::site_tombstone::marked_era;
use crate::authority::{Authority, site_tombstone};
use crate::event::record::Record;
use crate::event::{ChainId, Event};
use crate::ids::{Author, Boot, FleetId};
use crate::log::Log;
use crate::name::Scope;
use crate::replica::held::catalog::Catalog;
use crate::replica::held::entries::EntryTable;
use crate::replica::held::missing::Missing;
use crate::replica::held::provisional::Provisional;
use crate::replica::held::signer::{OWN, Signer};
use crate::replica::held::trims::Trims;
use crate::store::{Batch, Store, StoreError, keys};

/// The replica holds these events, and reads all else off them.
#[derive(Debug)]
pub(super) struct Held<S: ?Sized = dyn Store> {
    pub(super) fleet: FleetId,
    /// Enrolled keys and revocations.
    pub(super) authority: Authority,
    /// Scopes and documents.
    pub(super) catalog: Catalog,
    /// The entries of embedded stores, which the catalog does not list.
    pub(super) entries: EntryTable,
    pub(super) trims: Trims,
    /// The replica misses these events.
    pub(super) missing: Missing,
    /// Events that are not yet known to belong to a complete state.
    pub(super) provisional: Provisional,
    /// The replica signs its own events before they enter the log.
    pub(super) signer: Signer,
    /// The last field, so that `S` may be unsized.
    pub(super) log: Log<S>,
}

impl Held {
    /// The replica learns from the records of scopes who may write, and lists their documents by label.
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
        self.catalog
            .index_labels()
            .map_err(|error| StoreError::Damaged { key: None, reason: error.to_string() })?;
        self.open_trims()
    }

    /// The replica adds the events of a write to the open group. It first closes a group that has no room for all of
    /// them.
    ///
    /// Returns the position of the first event.
    pub(super) fn stage_own(&mut self, author: usize, scope: &Scope, events: &[Arc<Event>]) -> u64 {
        if !self.signer.has_room_for(scope, events) {
            self.close_group();
        }
        let first = events[0].header();
        let last_seq = first.author_seq + events.len() as u64 - 1;
        self.provisional.note_write(scope, first.chain, (first.author_seq, last_seq));
        let position = self.log.assign(events.len() as u64);
        self.signer.add_events(author, scope, events, position);
        position
    }

    /// The replica signs the open group and stages it.
    pub(super) fn close_group(&mut self) {
        if let Some((scope, entry)) = self.signer.close_group() {
            self.log.stage(scope, entry);
        }
    }

    /// A chain of a scope was dropped with the site that it belonged to.
    pub(super) fn is_past(&self, scope: &Scope, chain: &ChainId) -> bool {
        let held = self.catalog.era(scope);
        held > 0 && self.era_of(scope, held, chain) < held
    }

    /// The era of a scope that a chain belongs to. The replica holds the era `held`.
    pub(super) fn era_of(&self, scope: &Scope, held: u16, chain: &ChainId) -> u16 {
        let marked = marked_era(scope, &chain.boot);
        // In a later era only nodes of the site write without a mark, with keys that came with it.
        let is_new = || {
            !self.authority.outlives_sites(&chain.author) && !self.authority.is_ended(&chain.author, scope)
        };
        if marked == 0 && held > 0 && is_new() { held } else { marked }
    }

    /// The replica writes in a scope under this boot.
    pub(super) fn boot_in(&self, scope: &Scope, author: &Author, boot: &Boot) -> Boot {
        if self.authority.outlives_sites(author) {
            site_tombstone::boot_in(scope, self.catalog.era(scope), boot)
        } else {
            *boot
        }
    }

    /// The node writes in a boot later than all that the replica knows of it, even if its clock went back.
    pub(super) fn begin_last(&mut self) {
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

    /// The replica gives out a position for documents that change because of what it knows by now.
    ///
    /// Watches go by positions, and so hear of the change.
    pub(super) fn position_without_event(&mut self) -> Result<u64, StoreError> {
        // The events of a group have consecutive positions.
        self.close_group();
        let position = self.log.assign(1);
        let mut batch = Batch::default();
        keep_position(&mut batch, position);
        self.log.store_mut().apply(batch)?;
        Ok(position)
    }

    /// The replica keeps what a peer sent, if it stands where the replica misses something.
    pub(super) fn keep_missing(&mut self, record: &Record, bytes: &[u8]) {
        if self.missing.has_faults(record.scope()) || !record.scope().is_entries() {
            let trimmed_to = self.trims.horizon(record.scope()).seq(&record.chain());
            self.missing.keep(self.fleet, &self.catalog, record, bytes, trimmed_to);
        }
    }

    /// Decodes a record of the log, which was checked when it was taken.
    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Record, StoreError> {
        Record::decode(self.fleet, bytes).map_err(|error| StoreError::Damaged {
            key: None,
            reason: format!("a record of the log: {error}"),
        })
    }
}

/// The replica never gives out this position or an earlier one again, not even after a restart.
pub(super) fn keep_position(batch: &mut Batch, position: u64) {
    batch.put(keys::POSITION.to_vec(), position.to_be_bytes().to_vec());
}
