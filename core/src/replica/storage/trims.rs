//! Tracks the trims of scopes of entries, and drops the trimmed events from the log.
//!
//! The fleet authority announces a trim with a *statement*, a `Setting` in the fleet scope. From then on a replica
//! accepts gaps up to the statement's *horizon*, and events whose dependencies are missing. Once it also stores the
//! snapshots, it *activates* the trim: the snapshots take effect, and all events up to the horizon are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::document::{DocumentState, Effect, HistoryCompleteness};
use crate::event::record::LogRecord;
use crate::event::record::gap::Gap;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::event::{ChainId, Event};
use crate::log::LogEntry;
use crate::name::{Document, FLEET_NAMESPACE, Kind, NameError, Scope, ScopeKind};
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::catalog::scope::{ENTRY_RECORD_VERSION, decode_record, encode_record};
use crate::replica::storage::history::HistoryEntry;
use crate::store::keys::ScopeTable;
use crate::store::{StoreError, WriteBatch};

/// Name prefix of a trim statement's `Setting`, followed by the namespace and the collection.
const NAME_PREFIX: &str = "trim.";
const EPOCH_PATH: &str = "/spec/epoch";
/// Path prefix of the per-chain registers in a trim statement, followed by `AUTHOR.EPOCH`.
const CHAINS_PATH: &str = "/spec/chains/";

/// The authority's announcement of a trim. It includes the earlier ones, and concurrent ones merge to their maximum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::replica) struct TrimStatement {
    pub(in crate::replica) epoch: u64,
    /// The trim horizon: the last dropped event of each chain.
    pub(in crate::replica) horizon: VersionVector,
    /// The last sequence number of each chain that the authority stored after its last snapshot.
    pub(in crate::replica) end: BTreeMap<ChainId, u64>,
}

impl TrimStatement {
    /// Returns the document of a scope's statement.
    pub(in crate::replica) fn document(scope: &Scope) -> Result<Document, NameError> {
        let ScopeKind::Entries { namespace, collection } = scope.kind() else {
            return Err(NameError::Scope(scope.to_string()));
        };
        Document::new(Kind::Setting, FLEET_NAMESPACE, &format!("{NAME_PREFIX}{namespace}.{collection}"))
    }

    /// Returns the registers of the document. A chain has `[end, horizon, id at the horizon or null]`.
    pub(in crate::replica) fn registers(&self) -> BTreeMap<String, Arc<str>> {
        let register = |(chain, end): (&ChainId, &u64)| {
            let id = self.horizon.head(chain).map(|head| head.id.to_string());
            let value = json!([end, self.horizon.seq(chain), id]).to_string();
            (format!("{CHAINS_PATH}{}.{}", chain.author, chain.boot), value.into())
        };
        self.end
            .iter()
            .map(register)
            .chain([(EPOCH_PATH.to_owned(), self.epoch.to_string().into())])
            .collect()
    }

    fn read(document: &Document, state: &DocumentState) -> Option<(Scope, Self)> {
        let (namespace, collection) = document.name().strip_prefix(NAME_PREFIX)?.split_once('.')?;
        let epochs = state.values(EPOCH_PATH).iter().filter_map(|epoch| epoch.value.parse().ok());
        let epoch = epochs.max().filter(|_| state.is_live())?;
        let mut statement = Self { epoch, horizon: VersionVector::default(), end: BTreeMap::new() };
        for (path, values) in state.registers_from(CHAINS_PATH) {
            let (author, boot) = path[CHAINS_PATH.len()..].split_once('.')?;
            let chain = ChainId { author: author.parse().ok()?, boot: boot.parse().ok()? };
            for value in values {
                let (end, seq, id): (u64, u64, Option<String>) = serde_json::from_str(&value.value).ok()?;
                let greatest = statement.end.entry(chain).or_default();
                *greatest = end.max(seq).max(*greatest);
                if let Some(id) = id {
                    statement.horizon.advance(chain, ChainHead { seq, id: id.parse().ok()? });
                }
            }
        }
        Some((Scope::entries(namespace, collection), statement))
    }
}

/// The trim statements of all scopes, and how far this replica has carried them out.
#[derive(Debug, Default)]
pub(in crate::replica) struct Trims {
    statements: BTreeMap<Scope, TrimStatement>,
    progress: BTreeMap<Scope, TrimProgress>,
    /// The scopes whose statement goes beyond their active trim.
    pending: BTreeSet<Scope>,
}

/// The local state of a scope's trim, which has a record of its own.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct TrimProgress {
    /// The epoch of the active trim, or 0.
    epoch: u64,
    /// The horizon of the active trim, sorted by chain.
    horizon: Vec<(ChainId, ChainHead)>,
    /// The greatest position of a dropped event or of a gap.
    trimmed_through: u64,
    /// The lowest log position at which the scope may still have an event.
    kept_from: u64,
    pass: Option<TrimPass>,
    #[serde(skip)]
    is_unwritten: bool,
}

/// An unfinished pass through the log, from `after` to `until`.
///
/// The first pass leaves a gap for each chain in each step, so that the log has no holes at any time. The final one
/// keeps only the last gap of each chain.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct TrimPass {
    after: u64,
    until: u64,
    is_final: bool,
}

impl TrimProgress {
    fn horizon_seq(&self, chain: &ChainId) -> u64 {
        let found = self.horizon.binary_search_by_key(chain, |(chain, _)| *chain);
        found.map_or(0, |found| self.horizon[found].1.seq)
    }

    fn put(&mut self, scope: &Scope, batch: &mut WriteBatch) -> Result<(), StoreError> {
        self.is_unwritten = false;
        batch.put(ScopeTable::Trim.key(scope, &[]), encode_record(ENTRY_RECORD_VERSION, self)?);
        Ok(())
    }
}

impl Trims {
    /// Records the trim statement in a document, if it contains one.
    pub(in crate::replica) fn learn(&mut self, document: &Document, state: &DocumentState) {
        if document.kind() == Kind::Setting
            && let Some((scope, statement)) = TrimStatement::read(document, state)
        {
            self.statements.insert(scope.clone(), statement);
            self.update_pending(&scope);
        }
    }

    /// Returns whether a scope's statement is not active yet, because some of its snapshots have yet to arrive.
    pub(in crate::replica) fn is_pending(&self, scope: &Scope) -> bool {
        self.pending.contains(scope)
    }

    fn update_pending(&mut self, scope: &Scope) {
        let Some(statement) = self.statements.get(scope) else { return };
        let is_active = self.progress.get(scope).is_some_and(|progress| {
            statement.epoch <= progress.epoch
                && statement.horizon.iter().all(|(chain, head)| head.seq <= progress.horizon_seq(&chain))
        });
        if is_active {
            self.pending.remove(scope);
        } else {
            self.pending.insert(scope.clone());
        }
    }

    /// Returns the newest statement about a scope.
    pub(in crate::replica) fn statement(&self, scope: &Scope) -> Option<&TrimStatement> {
        self.statements.get(scope)
    }

    /// Iterates over the scopes with a statement.
    pub(in crate::replica) fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.statements.keys()
    }

    /// Returns whether events of a scope may depend on events that are gone.
    pub(in crate::replica) fn is_trimmed(&self, scope: &Scope) -> bool {
        self.statements.contains_key(scope) || self.epoch(scope) > 0
    }

    /// Returns the epoch of a scope's active trim, or 0.
    pub(in crate::replica) fn epoch(&self, scope: &Scope) -> u64 {
        self.progress.get(scope).map_or(0, |progress| progress.epoch)
    }

    /// Returns the last events of a scope that any replica may have dropped.
    pub(in crate::replica) fn horizon(&self, scope: &Scope) -> VersionVector {
        let mut horizon =
            self.statement(scope).map_or_else(VersionVector::default, |statement| statement.horizon.clone());
        let active = self.progress.get(scope).into_iter().flat_map(|progress| &progress.horizon);
        active.for_each(|(chain, head)| horizon.advance(*chain, *head));
        horizon
    }

    /// Returns whether the active trim drops an event, whether the log still has it or not.
    pub(in crate::replica) fn drops(&self, scope: &Scope, event: &Event) -> bool {
        let header = event.header();
        self.progress
            .get(scope)
            .is_some_and(|progress| header.author_seq <= progress.horizon_seq(&header.chain))
    }

    /// Returns whether an event is a snapshot of the active trim or of an earlier one.
    pub(in crate::replica) fn is_active_snapshot(&self, scope: &Scope, event: &Event) -> bool {
        event.snapshot_epoch().is_some_and(|epoch| epoch <= self.epoch(scope))
    }

    /// Removes the dropped events from an entry's history, and invalidates the snapshots of trims that are not active
    /// yet.
    pub(super) fn filter(&self, scope: &Scope, history: &mut Vec<HistoryEntry>) {
        history.retain(|row| !self.drops(scope, &row.event));
        for row in history.iter_mut().filter(|row| row.event.is_snapshot() && row.effect.is_effective()) {
            row.effect = if self.is_active_snapshot(scope, &row.event) { row.effect } else { Effect::Void };
        }
    }

    /// Returns the greatest position of a dropped event or of a gap, or 0.
    pub(in crate::replica) fn trimmed_through(&self, scope: &Scope) -> u64 {
        self.progress.get(scope).map_or(0, |progress| progress.trimmed_through)
    }

    /// Returns a position before which a scope's log has no events.
    pub(super) fn kept_from(&self, scope: &Scope) -> u64 {
        self.progress.get(scope).map_or(0, |progress| progress.kept_from)
    }

    /// Notes a gap in the log that ends at a position.
    pub(in crate::replica) fn note_gap(&mut self, scope: &Scope, position: u64) {
        if scope.is_entries() && position > self.trimmed_through(scope) {
            let progress = self.progress.entry(scope.clone()).or_default();
            (progress.trimmed_through, progress.is_unwritten) = (position, true);
        }
    }

    /// Resets the recorded positions of a scope whose log is being replayed, and schedules a new trim pass up to
    /// `flushed`.
    pub(in crate::replica) fn restart(&mut self, scope: &Scope, flushed: u64) {
        if let Some(progress) = self.progress.get_mut(scope) {
            (progress.trimmed_through, progress.kept_from, progress.is_unwritten) = (0, 0, true);
            progress.pass =
                (progress.epoch > 0).then_some(TrimPass { after: 0, until: flushed, is_final: false });
        }
    }

    pub(super) fn forget(&mut self, scope: &Scope) {
        self.progress.remove(scope);
        self.update_pending(scope);
    }
}

impl ReplicaStorage {
    /// Reads the statements and the progress. A trim whose progress is unreadable is activated again.
    pub(super) fn open_trims(&mut self) -> Result<(), StoreError> {
        for document in self.catalog.with_prefix(Kind::Setting, FLEET_NAMESPACE, NAME_PREFIX) {
            match self.load_applied(&document) {
                Ok(state) => self.trims.learn(&document, &state.unwrap_or_default()),
                Err(StoreError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        for (scope, _) in self.catalog.scopes().filter(|(scope, _)| scope.is_entries()) {
            let stored = match self.log.store().get(&ScopeTable::Trim.key(scope, &[])) {
                Err(StoreError::Damaged { .. }) => None,
                stored => stored?,
            };
            let progress = stored.and_then(|bytes| decode_record(ENTRY_RECORD_VERSION, &bytes).ok());
            self.trims.progress.extend(progress.map(|progress| (scope.clone(), progress)));
            self.trims.update_pending(scope);
        }
        Ok(())
    }

    /// Returns how complete the history of a document is.
    pub(in crate::replica) fn past(&self, document: &Document) -> HistoryCompleteness {
        if document.kind() == Kind::Entry && self.trims.is_trimmed(&document.scope()) {
            HistoryCompleteness::Trimmed
        } else {
            self.catalog.history_completeness(document)
        }
    }

    /// Writes the progress that has changed. Nothing may be staged.
    pub(super) fn write_trims(&mut self) -> Result<(), StoreError> {
        for (scope, progress) in self.trims.progress.iter_mut().filter(|(_, progress)| progress.is_unwritten)
        {
            let mut batch = WriteBatch::default();
            progress.put(scope, &mut batch)?;
            self.log.store_mut().apply(batch)?;
        }
        Ok(())
    }

    /// Returns a scope whose newest trim is not active yet, although all its snapshots have arrived.
    pub(in crate::replica) fn trim_to_activate(&self) -> Option<&Scope> {
        let is_due = |(scope, statement): &(&Scope, &TrimStatement)| {
            let is_held =
                |vector: &VersionVector| statement.end.iter().all(|(chain, seq)| vector.covers(chain, *seq));
            self.trims.is_pending(scope)
                && self.catalog.scope(scope).is_some_and(|state| is_held(&state.vector))
        };
        self.trims.statements.iter().find(is_due).map(|(scope, _)| scope)
    }

    /// Returns a scope whose log still has events that its active trim drops.
    pub(in crate::replica) fn trim_to_continue(&self) -> Option<&Scope> {
        self.trims.progress.iter().find(|(_, progress)| progress.pass.is_some()).map(|(scope, _)| scope)
    }

    /// Activates the newest trim of a scope. The shared log must be flushed, and all entries of the scope marked
    /// outdated.
    pub(in crate::replica) fn activate_trim(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let Some(epoch) = self.trims.statement(scope).map(|statement| statement.epoch) else { return Ok(()) };
        let horizon = self.trims.horizon(scope).iter().collect();
        let progress = self.trims.progress.entry(scope.clone()).or_default();
        let pass = Some(TrimPass { after: 0, until: self.log.position(), is_final: false });
        *progress =
            TrimProgress { epoch: epoch.max(progress.epoch), horizon, pass, is_unwritten: true, ..*progress };
        self.trims.update_pending(scope);
        self.entries.catch_ups = Default::default();
        self.write_trims()
    }

    /// Drops the trimmed events from the next segments of a scope's log, in one batch with the progress.
    pub(in crate::replica) fn continue_trim(&mut self, scope: &Scope) -> Result<(), StoreError> {
        let Some(mut progress) = self.trims.progress.get(scope).cloned() else { return Ok(()) };
        let Some(pass) = progress.pass else { return Ok(()) };
        let segments = self.log.segments(scope, pass.after)?;
        let mut batch = WriteBatch::default();
        let kept = self.without_dropped(scope, &segments.entries, &mut progress, pass.is_final)?;
        if kept != segments.entries {
            segments.replace(scope, &kept, &mut batch)?;
        }
        progress.pass = match segments.next.filter(|next| *next < pass.until) {
            Some(after) => Some(TrimPass { after, ..pass }),
            None if pass.is_final => None,
            None => Some(TrimPass { after: 0, until: progress.trimmed_through, is_final: true }),
        };
        if progress.pass.is_none() {
            progress.kept_from = self.first_group(scope)?;
        }
        progress.put(scope, &mut batch)?;
        self.log.store_mut().apply(batch)?;
        self.trims.progress.insert(scope.clone(), progress);
        self.entries.drop_caches();
        let log_bytes = self.catalog.scope(scope).map_or(0, |state| state.weight.log_bytes);
        let bytes = |entries: &[LogEntry]| entries.iter().map(|entry| entry.bytes.len() as u64).sum::<u64>();
        self.catalog.note_pruned(scope, (log_bytes + bytes(&kept)).saturating_sub(bytes(&segments.entries)));
        Ok(())
    }

    /// Returns the records of the log that stay, with a gap in place of the last dropped one of each chain.
    fn without_dropped(
        &self,
        scope: &Scope,
        entries: &[LogEntry],
        progress: &mut TrimProgress,
        is_final: bool,
    ) -> Result<Vec<LogEntry>, StoreError> {
        let (mut kept, mut gaps) = (vec![], BTreeSet::new());
        for entry in entries.iter().rev() {
            let horizon_seq = progress.horizon_seq(&entry.chain);
            if entry.last_seq > horizon_seq {
                kept.push(entry.clone());
                continue;
            }
            progress.trimmed_through = progress.trimmed_through.max(entry.last);
            // The horizon of a forked chain can lie within a group, which stays.
            let is_needed = !is_final
                || entry.last_seq == horizon_seq
                || self.authority.fork(scope, &entry.chain).is_some();
            if is_needed && gaps.insert(entry.chain) {
                let last = self.decode(&entry.bytes)?.last();
                let gap =
                    Gap { chain: entry.chain, scope: scope.clone(), first_seq: 1, previous: None, last };
                // Each event had a position of its own, so there are enough of them before this one.
                let places = last.seq.min(entry.last);
                kept.extend(LogEntry::new(
                    entry.last + 1 - places,
                    places,
                    LogRecord::Gap(gap).encode().into(),
                ));
            }
        }
        kept.reverse();
        Ok(kept)
    }

    /// Returns the first position of the first group in a scope's log, or else the next position.
    fn first_group(&self, scope: &Scope) -> Result<u64, StoreError> {
        let mut first = self.log.position() + 1;
        self.log.visit(scope, 0, &mut |entry| match self.decode(&entry.bytes) {
            Ok(LogRecord::Gap(_)) => ControlFlow::Continue(()),
            _ => {
                first = entry.first;
                ControlFlow::Break(())
            }
        })?;
        Ok(if self.has_holes(scope) { 0 } else { first })
    }
}
