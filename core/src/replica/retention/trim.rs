//! Trims the history and the deleted entries of a scope, as log compaction does in Raft.
//!
//! The authority chooses a prefix of its log, writes a snapshot of each entry that has to outlast it, and then
//! announces the trim. Until then the snapshots have no effect, so an interrupted trim is harmless.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::document::entry::SNAPSHOT_BYTES_MAX;
use crate::document::view::difference;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::event::{ChainId, EXTENSION_SNAPSHOT, Event};
use crate::log::LogEntry;
use crate::name::{Document, Scope};
use crate::replica::Replica;
use crate::replica::storage::entries::{EntryRecord, NameRange};
use crate::replica::storage::record_check::id_at;
use crate::replica::storage::trims::TrimStatement;
use crate::replica::write::draft::{ChangeDraft, continuation, too_large};
use crate::replica::write::{ChangeRequest, DocumentWrite, WriteError};
use crate::store::{ScanOrder, StoreError};

/// Budget of one trim step, both for log bytes read and for value bytes snapshotted.
const STEP_BYTES: usize = 1 << 20;
/// Maximum number of entries that one trim step examines.
const STEP_ENTRIES: usize = 256;

/// A trim in progress at the authority. Dropping it abandons the trim.
#[derive(Debug)]
pub struct Trim {
    scope: Scope,
    through_position: u64,
    /// How often the scope's log had been rewritten when the trim began. A further rewrite restarts the trim.
    rewrites: Option<u64>,
    /// Last log position of the prefix read so far.
    cut: u64,
    horizon: VersionVector,
    phase: TrimPhase,
}

#[derive(Debug)]
enum TrimPhase {
    /// Reads the prefix of the log.
    Horizon,
    /// Writes snapshots of the entries after this one.
    Snapshots(Option<Document>),
    Done,
}

impl Replica {
    /// Begins to trim the events of a scope of entries up to a position, and the entries that they delete.
    ///
    /// A group of events that ends after the position stays whole. The replica must hold the key of the fleet's
    /// authority, and the caller must know that every replica has
    /// [`Capability::Retention`](crate::capability::Capability::Retention). Writes nothing.
    ///
    /// # Panics
    /// If the scope is not one of entries.
    pub fn begin_trim(&mut self, scope: &Scope, through_position: u64) -> Result<Trim, WriteError> {
        assert!(scope.is_entries(), "only entries are trimmed");
        self.check_writable()?;
        self.signer_index(Some(self.fleet().into()))?;
        let through_position = through_position.min(self.position());
        let (scope, horizon) = (scope.clone(), VersionVector::default());
        Ok(Trim { scope, through_position, rewrites: None, cut: 0, horizon, phase: TrimPhase::Horizon })
    }

    /// Performs one bounded step of a trim, which the caller commits. Other writes and merges may run between steps.
    ///
    /// Returns true once the trim statement is staged. Each replica then drops the events in
    /// [`Replica::execute_outdated`]. It also returns true, without a statement, if earlier trims have left nothing to
    /// trim, or if an earlier one is [pending](Replica::is_trim_pending). Fails if events or records of the scope are
    /// damaged.
    pub fn trim_step(&mut self, trim: &mut Trim, by: &str, time_ms: u64) -> Result<bool, WriteError> {
        self.check_writable()?;
        if matches!(trim.phase, TrimPhase::Done) {
            return Ok(true);
        }
        // Finish pending replays first: a snapshot must not preserve values that a revocation or an earlier trim
        // removes.
        if self.outdated() > 0 {
            self.execute_outdated()?;
            return Ok(false);
        }
        if self.is_trim_pending(&trim.scope) {
            trim.phase = TrimPhase::Done;
            return Ok(true);
        }
        if self.storage().has_holes(&trim.scope) {
            let reason =
                format!("events of {} are missing; trim it after a peer has restored them", trim.scope);
            return Err(StoreError::Damaged { key: None, reason }.into());
        }
        let rewrites = self.storage().catalog.scope(&trim.scope).map(|state| state.rewrites);
        if trim.rewrites != rewrites {
            *trim = Trim { rewrites, ..self.begin_trim(&trim.scope, trim.through_position)? };
        }
        let origin = |document: Document| DocumentWrite::new(document, ChangeRequest::Delete, by, time_ms);
        match &trim.phase {
            TrimPhase::Horizon => self.extend_horizon(trim)?,
            TrimPhase::Snapshots(after) => {
                trim.phase = match self.write_snapshots(trim, after.as_ref(), &origin)? {
                    Some(last) => TrimPhase::Snapshots(Some(last)),
                    None => self.write_statement(trim, &origin).map(|()| TrimPhase::Done)?,
                };
            }
            TrimPhase::Done => {}
        }
        Ok(matches!(trim.phase, TrimPhase::Done))
    }

    /// Returns the greatest position whose event a trim has dropped here or replaced by a gap, or 0 if there is none.
    ///
    /// A reader of [`Replica::events`] whose cursor is smaller has missed events.
    pub fn trimmed_through(&self, scope: &Scope) -> u64 {
        self.storage().trims.trimmed_through(scope)
    }

    /// Returns the number of the last trim of a scope that has taken effect here, or 0.
    pub fn trim_epoch(&self, scope: &Scope) -> u64 {
        self.storage().trims.epoch(scope)
    }

    /// Returns whether a trim of a scope is announced, and some of its snapshots have yet to arrive.
    pub fn is_trim_pending(&self, scope: &Scope) -> bool {
        self.storage().trims.is_pending(scope)
    }

    /// Iterates over the scopes for which the authority has announced a trim.
    pub fn trimmed_scopes(&self) -> impl Iterator<Item = &Scope> {
        self.storage().trims.scopes()
    }

    /// Reads the next part of the log prefix, and advances the trim's horizon over it.
    fn extend_horizon(&self, trim: &mut Trim) -> Result<(), StoreError> {
        let held = self.storage();
        let read = held.log.read(&trim.scope, trim.cut, STEP_BYTES)?;
        // Stop before a fork, because replicas store different events beyond it.
        let limit =
            |chain: &ChainId| held.authority.fork(&trim.scope, chain).map_or(u64::MAX, |place| place - 1);
        let mut last: BTreeMap<ChainId, &LogEntry> = BTreeMap::new();
        for entry in read.entries.iter().take_while(|entry| entry.last <= trim.through_position) {
            trim.cut = entry.last;
            let is_further = last.get(&entry.chain).is_none_or(|last| last.last_seq < entry.last_seq);
            if is_further && !entry.chain.is_closing() && entry.first_seq <= limit(&entry.chain) {
                last.insert(entry.chain, entry);
            }
        }
        for (chain, entry) in last {
            let seq = entry.last_seq.min(limit(&chain));
            if let Some(id) = id_at(&held.decode(&entry.bytes)?, seq) {
                trim.horizon.advance(chain, ChainHead { seq, id });
            }
        }
        if read.end || trim.cut < read.next {
            let earlier = held.trims.horizon(&trim.scope);
            trim.horizon.join(&earlier);
            trim.phase = if trim.horizon == earlier { TrimPhase::Done } else { TrimPhase::Snapshots(None) };
        }
        Ok(())
    }

    /// Snapshots the next batch of entries. Returns the last entry examined, or `None` at the end of the scope.
    fn write_snapshots(
        &mut self,
        trim: &Trim,
        after: Option<&Document>,
        origin: &dyn Fn(Document) -> DocumentWrite,
    ) -> Result<Option<Document>, WriteError> {
        let (mut part, mut bytes) = (vec![], 0);
        let range = NameRange::after(after.map(Document::name));
        self.storage().scan_entries(&trim.scope, &range, ScanOrder::Ascending, &mut |document, record| {
            bytes += record.as_ref().map_or(0, |record| record.state.bytes() as usize);
            part.push((document, record));
            if part.len() < STEP_ENTRIES && bytes < STEP_BYTES {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        let last = part.last().map(|(document, _)| document.clone());
        for (document, record) in part {
            let record = if record.is_some() { record } else { self.storage().load_entry(&document)? };
            if let Some(record) = record.filter(|record| needs_snapshot(record, trim.cut)) {
                self.write_snapshot(&trim.scope, record, &origin(document))?;
            }
        }
        Ok(last)
    }

    fn write_snapshot(
        &mut self,
        scope: &Scope,
        record: Arc<EntryRecord>,
        origin: &DocumentWrite,
    ) -> Result<(), WriteError> {
        let author = self.signer_index(Some(self.fleet().into()))?;
        let state = Arc::unwrap_or_clone(record).state;
        let parts = state.to_snapshot(self.next_epoch(scope));
        let mut parts =
            parts.map_err(|bytes| too_large("bytes in one entry", SNAPSHOT_BYTES_MAX, bytes))?.into_iter();
        let extensions = parts.next().map(|part| (EXTENSION_SNAPSHOT, part)).into_iter().collect();
        let draft = ChangeDraft { incarnation: state.incarnation(), operations: vec![], extensions };
        let mut events = draft.events(self.storage(), author, origin, state)?;
        for part in parts {
            let mut header = continuation(&events[events.len() - 1], vec![]).header().clone();
            header.extensions.insert(EXTENSION_SNAPSHOT, part);
            events.push(Arc::new(Event::new(header, vec![])));
        }
        let appended = self.documents.append(author, &events);
        Ok(self.poison_on_error(appended).map(drop)?)
    }

    fn write_statement(
        &mut self,
        trim: &Trim,
        origin: &dyn Fn(Document) -> DocumentWrite,
    ) -> Result<(), WriteError> {
        let author = self.signer_index(Some(self.fleet().into()))?;
        let document = TrimStatement::document(&trim.scope).expect("a scope of entries has valid names");
        let held =
            self.storage().catalog.scope(&trim.scope).into_iter().flat_map(|state| state.vector.iter());
        let end =
            held.filter(|(chain, _)| !chain.is_closing()).map(|(chain, head)| (chain, head.last_place()));
        // A restored authority may have learnt of an earlier trim since it chose the horizon.
        let mut horizon = self.storage().trims.horizon(&trim.scope);
        horizon.join(&trim.horizon);
        let statement = TrimStatement { epoch: self.next_epoch(&trim.scope), horizon, end: end.collect() };
        let state = self.documents.load(&document)?.unwrap_or_default();
        let incarnation = state.incarnation() + u32::from(!state.is_live());
        let draft = ChangeDraft {
            incarnation,
            operations: difference(&state, &statement.registers()),
            extensions: BTreeMap::new(),
        };
        let events = draft.events(self.storage(), author, &origin(document), state)?;
        let appended = self.documents.append(author, &events);
        Ok(self.poison_on_error(appended).map(drop)?)
    }

    fn next_epoch(&self, scope: &Scope) -> u64 {
        let trims = &self.storage().trims;
        trims.statement(scope).map_or(0, |statement| statement.epoch).max(trims.epoch(scope)) + 1
    }
}

/// Returns whether an entry has events at or before the position `cut`, and a state that must survive their removal.
///
/// A deleted entry with later events keeps its tombstone until a trim drops those too.
fn needs_snapshot(record: &EntryRecord, cut: u64) -> bool {
    let outlasts = record.state.is_live() || record.positions.last() > cut;
    record.positions.first() <= cut && record.state.incarnation() > 0 && outlasts
}
