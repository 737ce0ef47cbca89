//! The catalog: in-memory metadata on every scope and document, and the cache of document states.

mod completeness;
mod dirty;
pub(in crate::replica) mod label_index;
mod listing;
mod names;
pub(in crate::replica) mod pending_fences;
mod recent_views;
pub(in crate::replica) mod scope;
pub(in crate::replica) mod small_map;
mod state_cache;
mod unproven_gaps;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use dirty::{DirtyDocuments, DirtySince};
use label_index::{LabelIndex, has_labels, label_set};
use recent_views::RecentViews;
use scope::{DocumentEntry, ScopeState, record_version};
use serde_json::Value;
use state_cache::StateCache;

use crate::authority::KeyStatement;
use crate::document::DocumentState;
use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::event::record::boot_retirement::EpochFence;
use crate::event::record::gap::Gap;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::ids::{Author, Digest, EventId, WriterEpoch};
use crate::name::{Document, Kind, NameError, Scope};
use crate::replica::storage::catalog::pending_fences::PendingFences;
use crate::replica::storage::catalog::scope::{
    CompactedByDocument, DurableScopeState, ScopeLogUsage, ScopeScrubReport,
};
use crate::replica::storage::record_check::compacted_to;
use crate::store::{Store, StoreError, WriteBatch};

/// Approximate size in bytes of the gap that a fenced chain leaves in the log until the log is rewritten.
const GAP_BYTES: u64 = 160;

/// A change of one document, as delivered to watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DocumentChange {
    /// Log position at which the document changed.
    pub position: u64,
    /// The document that changed.
    pub document: Document,
    /// Whether the document is deleted after the change.
    pub deleted: bool,
    /// Whether the change created the document.
    pub created: bool,
}

/// The replica's in-memory metadata: its scopes, the documents in each, and cached document states.
#[derive(Debug)]
pub(in crate::replica) struct ScopeCatalog {
    /// Boxed, because a third of the slots of a B-tree are empty.
    scopes: BTreeMap<Scope, Box<ScopeState>>,
    pub(in crate::replica) labels: LabelIndex,
    states: StateCache,
    /// Cached JSON resources of recently written documents, whose states are in `states`.
    views: RecentViews,
    /// Epoch fences received from peers that cannot be applied yet.
    pending_fences: PendingFences,
    /// Scopes in which an epoch fence was applied since the last commit.
    newly_fenced: BTreeSet<Scope>,
    /// Documents whose in-memory state is newer than their stored record.
    dirty: DirtyDocuments,
    /// Scopes whose stored listing is damaged, and which the next flush writes.
    damaged_listings: BTreeSet<Scope>,
}

impl ScopeCatalog {
    /// Creates a catalog from the scope records that were loaded from the store.
    pub(in crate::replica) fn new(scopes: BTreeMap<Scope, Box<ScopeState>>) -> Self {
        Self {
            scopes,
            labels: LabelIndex::default(),
            states: StateCache::default(),
            views: RecentViews::default(),
            pending_fences: PendingFences::default(),
            newly_fenced: BTreeSet::new(),
            dirty: DirtyDocuments::default(),
            damaged_listings: BTreeSet::new(),
        }
    }

    /// Builds the label index over the documents of all scopes.
    pub(super) fn index_labels(&mut self) {
        for state in self.scopes.values_mut() {
            state.documents.retain(|document, entry| {
                self.labels.intern(&mut entry.labels);
                if !entry.deleted {
                    self.labels.insert(document, &entry.labels);
                }
                true
            });
        }
    }

    /// Iterates over all scopes with their metadata, in order.
    pub(in crate::replica) fn scopes(&self) -> impl Iterator<Item = (&Scope, &ScopeState)> {
        self.scopes_from(Bound::Unbounded)
    }

    /// Iterates over the scopes from a lower bound on, in order.
    pub(in crate::replica) fn scopes_from(
        &self,
        from: Bound<&Scope>,
    ) -> impl Iterator<Item = (&Scope, &ScopeState)> + use<'_> {
        self.scopes.range::<Scope, _>((from, Bound::Unbounded)).map(|(scope, state)| (scope, &**state))
    }

    /// Returns a scope's metadata, if the replica knows the scope.
    pub(in crate::replica) fn scope(&self, scope: &Scope) -> Option<&ScopeState> {
        self.scopes.get(scope).map(Box::as_ref)
    }

    /// Returns a scope's metadata for modification, adding the scope if it is new.
    fn scope_or_new(&mut self, scope: &Scope) -> &mut ScopeState {
        self.scopes.entry(scope.clone()).or_default()
    }

    /// Removes a scope and its documents from the catalog. Returns the key statements that its events made.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) -> Option<Vec<KeyStatement>> {
        let mut state = self.scopes.remove(scope)?;
        state.documents.retain(|document, entry| {
            self.labels.remove(document, &entry.labels);
            self.states.remove(document);
            self.labels.release(std::mem::take(&mut entry.labels));
            false
        });
        Some(state.statements)
    }

    /// Returns the last stored event of a chain, staged or durable.
    pub(in crate::replica) fn head(&self, scope: &Scope, chain: &ChainId) -> Option<ChainHead> {
        self.scopes.get(scope)?.vector.head(chain)
    }

    /// Returns the `previous` and `succeeds` header fields for a chain's next event, which may start a writer epoch.
    pub(in crate::replica) fn link(
        &self,
        scope: &Scope,
        chain: &ChainId,
    ) -> (Option<EventId>, Option<(WriterEpoch, u64)>) {
        let Some(state) = self.scopes.get(scope) else { return (None, None) };
        if let Some(head) = state.vector.head(chain) {
            return (Some(head.id), None);
        }
        let of_author = state.vector.iter().filter(|(other, _)| other.author == chain.author);
        // Skip forked chains, whose last event differs between replicas.
        let earlier = of_author.filter(|(other, head)| !other.is_closing() && head.fork_place().is_none());
        // Without an index by id, the longest chain approximates the epoch that was written last.
        match earlier.max_by_key(|(_, head)| head.seq) {
            Some((other, head)) => (Some(head.id), Some((other.boot, head.seq))),
            None => (None, None),
        }
    }

    /// Returns the last durable sequence number of a chain, or `u64::MAX` if the chain has forked.
    pub(in crate::replica) fn durable_to(&self, scope: &Scope, chain: &ChainId) -> u64 {
        self.scopes.get(scope).map_or(0, |state| match state.durable.head(chain) {
            Some(head) if head.fork_place().is_some() => u64::MAX,
            _ => state.durable.seq(chain),
        })
    }

    /// Returns whether the replica stores a record's chain up to that record's end, staged or durable.
    pub(in crate::replica) fn contains_record(&self, record: &LogRecord) -> bool {
        let state = self.scopes.get(record.scope());
        state.is_some_and(|state| state.vector.covers(&record.chain(), record.last().seq))
    }

    /// Returns whether a chain's writer epoch has been fenced by its author.
    pub(in crate::replica) fn is_fenced(&self, scope: &Scope, chain: &ChainId) -> bool {
        chain.boot.started_ms().is_some()
            && self.scopes.get(scope).is_some_and(|state| state.vector.is_closed(chain))
    }

    /// Returns a document's catalog entry: its version, deletion flag, conflict count and labels.
    pub(in crate::replica) fn entry(&self, document: &Document) -> Option<&DocumentEntry> {
        self.scopes.get(&document.scope())?.documents.get(document)
    }

    /// Records a document's new state as of `position`: updates its catalog entry, caches the state and marks it dirty.
    pub(in crate::replica) fn project(
        &mut self,
        document: &Document,
        state: Arc<DocumentState>,
        position: u64,
    ) -> DocumentChange {
        let scope = document.scope();
        let (change, recorded) = self.update_entry(&scope, document, &state, position);
        self.views.forget(document);
        self.states.insert(change.document.clone(), state);
        self.dirty.note(scope, &change.document, DirtySince { position, recorded });
        change
    }

    /// Records a document's new state as [`Self::project`] does, after a rebuild from its full history.
    pub(in crate::replica) fn project_rebuilt(
        &mut self,
        document: &Document,
        state: Arc<DocumentState>,
        position: u64,
    ) -> DocumentChange {
        let change = self.project(document, state, position);
        self.dirty.note_rebuilt(document);
        change
    }

    /// Updates a document's catalog entry and labels from `state`. Returns the change and the entry's previous version.
    ///
    /// The change shares the listed name, so that the indexes, caches and change feed keep no copies of it.
    fn update_entry(
        &mut self,
        scope: &Scope,
        document: &Document,
        state: &DocumentState,
        position: u64,
    ) -> (DocumentChange, Option<u64>) {
        let documents = &mut self.scopes.entry(scope.clone()).or_default().documents;
        let row = documents.row_mut(document);
        let labels = match &row {
            Some((_, before)) if has_labels(state, &before.labels) => Arc::clone(&before.labels),
            _ => {
                let mut labels = label_set(state);
                self.labels.intern(&mut labels);
                labels
            }
        };
        let entry = DocumentEntry::with_labels(state, position, labels);
        let deleted = entry.deleted;
        let document = row.as_ref().map_or(document, |(listed, _)| *listed).clone();
        let before = row.map(|(_, before)| before);
        let version = before.as_ref().map(|before| before.version);
        let live_labels = before.as_ref().filter(|before| !before.deleted).map(|before| &*before.labels);
        let created = live_labels.is_none() && !deleted;
        self.labels.change(&document, live_labels, (!deleted).then_some(&*entry.labels));
        match before {
            Some(before) => self.labels.release(std::mem::replace(before, entry).labels),
            None => documents.insert(document.clone(), entry),
        }
        (DocumentChange { position, document, deleted, created }, version)
    }

    /// Returns a document's state if it is in memory.
    pub(in crate::replica) fn state(&self, document: &Document) -> Option<Arc<DocumentState>> {
        self.states.get(document)
    }

    /// Returns a document's cached JSON resource, if it was written recently and its state is still cached.

    pub(in crate::replica) fn view(&self, document: &Document) -> Option<Arc<Value>> {
        self.views.get(document).filter(|_| self.states.decoded(document).is_some())
    }

    /// Caches the JSON resource of a document's current state. Site-written documents are skipped, to save memory at
    /// edges.
    pub(in crate::replica) fn keep_view(&mut self, document: &Document, resource: &Arc<Value>) {
        if let Some(state) = self.states.decoded(document).filter(|_| !document.is_site_written()) {
            self.views.keep(document, resource, state.bytes());
        }
    }

    /// Removes a document's state from the cache and returns it.
    pub(in crate::replica) fn take_state(&mut self, document: &Document) -> Option<Arc<DocumentState>> {
        self.views.forget(document);
        self.states.remove(document)
    }

    /// Returns the epoch fences received from peers that cannot be applied yet.
    pub(in crate::replica) fn pending_fences(&self) -> &PendingFences {
        &self.pending_fences
    }

    /// Returns the received epoch fences that cannot be applied yet, for modification.
    pub(in crate::replica) fn pending_fences_mut(&mut self) -> &mut PendingFences {
        &mut self.pending_fences
    }

    /// Puts an unchanged document state back into the cache.
    pub(in crate::replica) fn keep_state(&mut self, document: &Document, state: Arc<DocumentState>) {
        self.views.forget(document);
        self.states.insert(document.clone(), state);
    }

    /// Evicts all document states from memory, including dirty ones.
    pub(in crate::replica) fn drop_states(&mut self) {
        self.states = StateCache::default();
    }

    /// Evicts the cached document states that are not dirty.
    pub(in crate::replica) fn drop_written_states(&mut self) {
        self.states.drop_clean(|document| self.dirty.contains(document));
    }

    /// Evicts decoded document states if the cache exceeds its limit.
    pub(in crate::replica) fn trim_states(&mut self) {
        self.states.trim(|document| {
            let scope = document.scope();
            self.dirty.of(&scope)?.get(document)?;
            Some(self.scopes.get(&scope)?.documents.get(document)?.version)
        });
    }

    /// Returns the number of documents whose in-memory state is newer than their stored record.
    pub(in crate::replica) fn dirty_documents(&self) -> usize {
        self.dirty.len()
    }

    /// Returns whether a document's in-memory state is newer than its stored record.
    pub(in crate::replica) fn is_dirty(&self, document: &Document) -> bool {
        self.dirty.contains(document)
    }

    /// Marks all dirty documents of a scope as rebuilt from their full history, so that the next flush writes them.
    pub(in crate::replica) fn note_rebuilt(&mut self, scope: &Scope) {
        self.dirty.all_rebuilt(scope);
    }

    /// Encodes a scope's record as of a flushed position. Dirty documents get the version of their stored records.
    pub(in crate::replica) fn encode_scope(
        &self,
        scope: &Scope,
        flushed: u64,
    ) -> Result<Vec<u8>, StoreError> {
        let empty = ScopeState::default();
        self.scope(scope).unwrap_or(&empty).encode(record_version(scope), flushed, self.dirty.of(scope))
    }

    /// Writes a scope's record as of a flushed position, atomically with `batch`.
    pub(super) fn write_scope(
        &mut self,
        store: &mut dyn Store,
        scope: &Scope,
        flushed: u64,
        batch: WriteBatch,
    ) -> Result<(), StoreError> {
        let mut empty = ScopeState::default();
        let state = self.scopes.get_mut(scope).map_or(&mut empty, Box::as_mut);
        state.write(store, scope, flushed, self.dirty.of(scope), batch)
    }

    /// Returns the record of a document that was just marked clean. The caller must write it, and then its scope's.
    pub(super) fn take_record(&mut self, document: &Document) -> Option<Vec<u8>> {
        let state = self.scopes.get_mut(&document.scope())?;
        state.note_changed(document);
        self.states.take_record(document, state.documents.get(document)?.version)
    }

    /// Makes the next flush write a scope's whole listing.
    pub(in crate::replica) fn note_damaged_listing(&mut self, scope: &Scope) {
        self.scope_or_new(scope).paged = None;
        self.damaged_listings.insert(scope.clone());
    }

    /// Returns and clears the scopes whose stored listing is damaged.
    pub(super) fn take_damaged_listings(&mut self) -> BTreeSet<Scope> {
        std::mem::take(&mut self.damaged_listings)
    }

    /// Advances a chain's head in the scope's staged version vector.
    pub(in crate::replica) fn advance(&mut self, scope: &Scope, chain: ChainId, head: ChainHead) {
        self.scope_or_new(scope).vector.advance(chain, head);
    }

    /// Promotes a scope's staged version vector to durable after a commit. Returns the previous durable state.
    pub(in crate::replica) fn commit(&mut self, scope: &Scope) -> Option<DurableScopeState> {
        Some(self.scopes.get_mut(scope)?.commit())
    }

    /// Records an enrolment or revocation that an event of a scope made.
    pub(in crate::replica) fn add_statement(&mut self, scope: &Scope, statement: KeyStatement) {
        let statements = &mut self.scope_or_new(scope).statements;
        if statements.len() == statements.capacity() {
            statements.reserve_exact(1 + statements.len() / 4);
        }
        statements.push(statement);
    }

    /// Returns the keys that a chain's events enrol or revoke.
    pub(in crate::replica) fn keys_named_in(&self, scope: &Scope, chain: &ChainId) -> BTreeSet<Author> {
        let statements = self.scopes.get(scope).into_iter().flat_map(|state| &state.statements);
        statements.filter(|said| said.chain == *chain).map(|said| said.key).collect()
    }

    /// Records that a checkpoint of a document compacts these chains, each up to a sequence number.
    pub(super) fn mark_compacted(&mut self, document: &Document, chains: &[(ChainId, u64)]) {
        let state = self.scope_or_new(&document.scope());
        let mut covered = state.compacted.get(document).cloned().unwrap_or_default();
        chains.iter().for_each(|(chain, seq)| covered.raise(*chain, *seq));
        let document = state.shared_name(document);
        state.note_changed(&document);
        // A clone has no spare capacity.
        state.compacted.insert(document, covered.clone());
    }

    /// Removes and returns a scope's record of what its checkpoints compact, so that it can be recomputed.
    pub(super) fn take_compacted(&mut self, scope: &Scope) -> CompactedByDocument {
        let Some(state) = self.scopes.get_mut(scope) else { return CompactedByDocument::default() };
        // Appended rows cannot remove earlier ones.
        state.paged = None;
        std::mem::take(&mut state.compacted)
    }

    /// Adds to the estimate of how many bytes of a scope's log are compacted and can be pruned.
    pub(in crate::replica) fn add_compacted_bytes(&mut self, scope: &Scope, bytes: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.weight.covered_bytes = state.weight.covered_bytes.saturating_add(bytes);
        }
    }

    /// Applies an epoch fence to its scope's metadata. Returns the chains that it fences.
    pub(in crate::replica) fn apply_fence(
        &mut self,
        closing: &EpochFence,
        bytes: &Arc<[u8]>,
    ) -> BTreeSet<ChainId> {
        let chain = closing.chain();
        let before_ms = closing.before_ms();
        self.newly_fenced.insert(closing.scope().clone());
        let state = self.scope_or_new(closing.scope());
        if state.vector.closed_before(&chain.author) <= before_ms {
            state.fences.insert(chain.author, Arc::clone(bytes));
        }
        let is_closed = |other: &ChainId| is_fenced_by(other, &chain.author, before_ms);
        let closed: BTreeSet<ChainId> =
            state.vector.iter().map(|(chain, _)| chain).filter(is_closed).collect();
        state.vector.advance(chain, closing.head());
        state.unproven_gaps.forget(is_closed);
        state.weight.covered_bytes += GAP_BYTES * closed.len() as u64;
        closed
    }

    /// Returns and clears the scopes in which an epoch fence was applied since the last call.
    pub(in crate::replica) fn take_newly_fenced(&mut self) -> BTreeSet<Scope> {
        std::mem::take(&mut self.newly_fenced)
    }

    /// Records that a chain has forked, and discards its unproven gaps.
    pub(in crate::replica) fn mark_forked(&mut self, scope: &Scope, chain: ChainId, head: ChainHead) {
        let state = self.scope_or_new(scope);
        state.vector.advance(chain, head);
        state.unproven_gaps.forget(|told| *told == chain);
    }

    /// Buffers a gap received from a peer. Returns a gap that can be accepted now, because checkpoints compact all its
    /// events.
    pub(in crate::replica) fn receive_gap(&mut self, gap: Gap) -> Option<Gap> {
        let chain = gap.chain;
        let state = self.scope_or_new(&gap.scope);
        state.unproven_gaps.insert(gap);
        let head = state.vector.head(&chain);
        let covered = compacted_to(&state.compacted, &chain);
        state.unproven_gaps.take(&chain, head, |gap| gap.last.seq <= covered)
    }

    /// Removes and returns the longest buffered gap that continues a chain and satisfies `is_proven`.
    pub(in crate::replica) fn take_gap(
        &mut self,
        scope: &Scope,
        chain: &ChainId,
        is_proven: impl Fn(&Gap) -> bool,
    ) -> Option<Gap> {
        let state = self.scopes.get_mut(scope)?;
        state.unproven_gaps.take(chain, state.vector.head(chain), is_proven)
    }

    /// Records that a scope's log is flushed to segments up to a position, which added `bytes` bytes.
    pub(in crate::replica) fn note_flushed(&mut self, scope: &Scope, position: u64, bytes: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.weight.log_bytes = state.weight.log_bytes.saturating_add(bytes);
            state.flushed = position;
        }
    }

    /// Sets a scope's flushed position to the end of its segments, when its stored record is stale or lost.
    pub(in crate::replica) fn note_log_end(&mut self, scope: &Scope, position: u64) {
        self.scope_or_new(scope).flushed = position;
    }

    /// Records that a scope's log was rewritten without its compacted events, leaving `log_bytes` bytes.
    pub(super) fn note_pruned(&mut self, scope: &Scope, log_bytes: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.rewrites += 1;
            state.weight = ScopeLogUsage { log_bytes, covered_bytes: 0 };
        }
    }

    /// Records that a repair rewrote a scope's log with the recovered events, and that it now ends at a position.
    pub(in crate::replica) fn note_repaired(&mut self, scope: &Scope, flushed: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.flushed = flushed;
            state.paged = None;
            state.rewrites += 1;
        }
    }

    /// Sets these documents' versions ahead of their stored records, so that they are rebuilt even after a crash.
    pub(in crate::replica) fn outdate<'d>(
        &mut self,
        documents: impl Iterator<Item = &'d Document>,
        version: u64,
    ) {
        for document in documents {
            let Some(state) = self.scopes.get_mut(&document.scope()) else { continue };
            let entry = state.documents.get(document).cloned().unwrap_or_default();
            state.documents.insert(document.clone(), DocumentEntry { version, ..entry });
            state.note_changed(document);
        }
    }

    /// Stores the result of a completed scrub of one scope.
    pub(in crate::replica) fn note_scrubbed(&mut self, found: &ScopeScrubReport) {
        if let Some(state) = self.scopes.get_mut(&found.scope) {
            state.scrubbed = Some(Box::new(found.clone()));
        }
    }

    /// Carries a decommissioned site's previous durable state into its new era, so that the next commit can report it.
    pub(in crate::replica) fn begin_era(&mut self, scope: &Scope, before: DurableScopeState, rewrites: u64) {
        let state = self.scope_or_new(scope);
        (state.durable, state.digest, state.rewrites) = (before.vector, before.digest, rewrites);
    }

    /// Returns the documents that were rebuilt from their full history and marks them clean. The caller must write
    /// them.
    pub(super) fn take_rebuilt(&mut self) -> Vec<Document> {
        self.dirty.take_rebuilt()
    }

    /// Returns a scope's documents that are dirty since `until` or earlier, and marks them clean for the caller to
    /// write.
    pub(super) fn take_dirty(&mut self, scope: &Scope, until: u64) -> Vec<Document> {
        self.dirty.take(scope, until)
    }

    /// Returns the result of a scope's last scrub, or `None` if its version vector has changed since.
    pub(in crate::replica) fn scrubbed(&self, scope: &Scope) -> Option<&ScopeScrubReport> {
        let state = self.scope(scope)?;
        state.scrubbed.as_deref().filter(|found| found.digest == state.digest)
    }

    /// Iterates in order over the scopes after `after` that have durable events.
    pub(in crate::replica) fn scopes_after(
        &self,
        after: Option<&Scope>,
    ) -> impl Iterator<Item = &Scope> + use<'_> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.scopes_from(from).filter(|(_, state)| !state.durable.is_empty()).map(|(scope, _)| scope)
    }

    /// Returns the version vector of a scope's durable events.
    pub(in crate::replica) fn vector(&self, scope: &Scope) -> VersionVector {
        self.scope(scope).map_or_else(VersionVector::default, |state| state.durable.clone())
    }

    /// Returns the digest of a scope's durable version vector, which is zero for an empty scope.
    pub(in crate::replica) fn digest(&self, scope: &Scope) -> Digest {
        self.scope(scope).map_or_else(Digest::default, |state| state.digest)
    }
}

/// Returns whether a chain belongs to one of `author`'s fenceable writer epochs that started before `before_ms`.
pub(in crate::replica) fn is_fenced_by(chain: &ChainId, author: &Author, before_ms: u64) -> bool {
    chain.author == *author && chain.started_before(before_ms)
}

/// Builds the identity of a document from its kind, its name and its scope's namespace.
pub(crate) fn document_in(scope: &Scope, kind: Kind, name: &str) -> Result<Document, NameError> {
    Document::new(kind, scope.namespace().unwrap_or_default(), name)
}
