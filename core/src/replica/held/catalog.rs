//! The replica keeps here what it knows of each scope and each document.

mod dirty;
pub(in crate::replica) mod label_index;
mod recent_views;
pub(in crate::replica) mod scope;
pub(in crate::replica) mod told_closings;
mod unproven_gaps;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound;
use std::sync::Arc;

use dirty::Dirty;
use label_index::{LabelIndex, LabelSelector};
use recent_views::RecentViews;
use scope::{DocumentEntry, ScopeState, record_version};
use serde_json::Value;

use crate::authority::{Statement, site_tombstone};
use crate::document::{DocumentState, Past};
use crate::event::ChainId;
use crate::event::record::Record;
use crate::event::record::boot_retirement::Closing;
use crate::event::record::gap::Gap;
use crate::event::version_vector::{Head, Vector};
use crate::ids::{Author, Boot, Digest, EventId};
use crate::name::{Document, Kind, NameError, Scope};
use crate::replica::held::catalog::scope::{Covered, Durable, Scrubbed, Weight};
use crate::replica::held::catalog::told_closings::ToldClosings;
use crate::replica::held::record_check::covered_to;
use crate::store::StoreError;

/// The replica keeps the states of this many documents in memory though they are on disk.
const CACHED_DOCUMENTS_MAX: usize = 4_096;

/// A closed chain leaves a gap of about this size in the log, until the replica writes the log again.
const GAP_BYTES: u64 = 160;

/// A document changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Position of the event that changed it.
    pub position: u64,
    /// Which document.
    pub document: Document,
    /// Whether it is deleted now.
    pub deleted: bool,
    /// Whether it did not exist before.
    pub created: bool,
}

/// The replica keeps here its scopes, the list of their documents, and the states of some documents.
#[derive(Debug)]
pub(in crate::replica) struct Catalog {
    scopes: BTreeMap<Scope, ScopeState>,
    pub(in crate::replica) labels: LabelIndex,
    states: BTreeMap<Document, Arc<DocumentState>>,
    /// These resources show the states of their documents, which are in memory.
    views: RecentViews,
    /// Peers told of these closings, and the replica has not taken them yet.
    told_closings: ToldClosings,
    /// Authors closed boots in these scopes since the last commit.
    closed: BTreeSet<Scope>,
    /// The states of these documents are newer than their records.
    dirty: Dirty,
}

impl Catalog {
    /// The replica starts with the scopes that its store holds.
    pub(in crate::replica) fn new(scopes: BTreeMap<Scope, ScopeState>) -> Self {
        Self {
            scopes,
            labels: LabelIndex::default(),
            states: BTreeMap::new(),
            views: RecentViews::default(),
            told_closings: ToldClosings::default(),
            closed: BTreeSet::new(),
            dirty: Dirty::default(),
        }
    }

    /// The replica lists the documents of its scopes by label.
    pub(super) fn index_labels(&mut self) -> Result<(), NameError> {
        for (scope, state) in &mut self.scopes {
            for ((kind, name), entry) in &mut state.documents {
                self.labels.share(&mut entry.labels);
                let document = document_in(scope, *kind, name)?;
                if !entry.deleted {
                    self.labels.insert(&document, &entry.labels);
                }
            }
        }
        Ok(())
    }

    /// All scopes, in order.
    pub(in crate::replica) fn scopes(&self) -> btree_map::Iter<'_, Scope, ScopeState> {
        self.scopes.iter()
    }

    /// The scopes from a place in their order on.
    pub(in crate::replica) fn scopes_from(
        &self,
        from: Bound<&Scope>,
    ) -> btree_map::Range<'_, Scope, ScopeState> {
        self.scopes.range::<Scope, _>((from, Bound::Unbounded))
    }

    /// What the replica knows of a scope.
    pub(in crate::replica) fn scope(&self, scope: &Scope) -> Option<&ScopeState> {
        self.scopes.get(scope)
    }

    /// What the replica knows of a scope, to be changed. The replica lists a scope that it did not know.
    fn scope_or_new(&mut self, scope: &Scope) -> &mut ScopeState {
        self.scopes.entry(scope.clone()).or_default()
    }

    /// The replica forgets a scope and its documents. Returns what events of the scope said of keys.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) -> Option<Vec<Statement>> {
        let state = self.scopes.remove(scope)?;
        for ((kind, name), entry) in state.documents {
            if let Ok(document) = document_in(scope, kind, &name) {
                self.labels.remove(&document, &entry.labels);
                self.states.remove(&document);
            }
            self.labels.unshare(entry.labels);
        }
        Some(state.statements)
    }

    /// The last event of a chain that the replica holds, staged or durable.
    pub(in crate::replica) fn head(&self, scope: &Scope, chain: &ChainId) -> Option<Head> {
        self.scopes.get(scope)?.vector.head(chain)
    }

    /// The event before the next one of a chain. The first event of a boot also names the last place of the
    /// boot before.
    pub(in crate::replica) fn link(
        &self,
        scope: &Scope,
        chain: &ChainId,
    ) -> (Option<EventId>, Option<(Boot, u64)>) {
        let Some(state) = self.scopes.get(scope) else { return (None, None) };
        if let Some(head) = state.vector.head(chain) {
            return (Some(head.id), None);
        }
        let of_author = state.vector.iter().filter(|(other, _)| other.author == chain.author);
        // Replicas hold different last events of a chain that parts.
        let earlier = of_author.filter(|(other, head)| !other.is_closing() && head.fork_place().is_none());
        // The node left the boot whose last event entered here last. The longest chain stands in for that
        // boot, as the replica has no index by id.
        match earlier.max_by_key(|(_, head)| head.seq) {
            Some((other, head)) => (Some(head.id), Some((other.boot, head.seq))),
            None => (None, None),
        }
    }

    /// The last durable place of a chain. A chain that parts is held beyond every place.
    pub(in crate::replica) fn durable_to(&self, scope: &Scope, chain: &ChainId) -> u64 {
        self.scopes.get(scope).map_or(0, |state| match state.durable.head(chain) {
            Some(head) if head.fork_place().is_some() => u64::MAX,
            _ => state.durable.seq(chain),
        })
    }

    /// The replica holds a record up to its last place, staged or durable.
    pub(in crate::replica) fn holds(&self, record: &Record) -> bool {
        let state = self.scopes.get(record.scope());
        state.is_some_and(|state| state.vector.covers(&record.chain(), record.last().seq))
    }

    /// The author of a chain has closed it.
    pub(in crate::replica) fn is_closed(&self, scope: &Scope, chain: &ChainId) -> bool {
        chain.boot.started_ms().is_some()
            && self.scopes.get(scope).is_some_and(|state| state.vector.is_closed(chain))
    }

    /// What the replica lists of a document.
    pub(in crate::replica) fn entry(&self, document: &Document) -> Option<&DocumentEntry> {
        let key = (document.kind(), document.name().to_owned());
        self.scopes.get(&document.scope())?.documents.get(&key)
    }

    /// The documents of a kind that carry every label, in one namespace or in all, by namespace and name.
    pub(in crate::replica) fn select(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Vec<Document> {
        self.labels.select(kind, namespace, labels)
    }

    /// The documents of a kind and namespace whose names begin with `prefix`, by name.
    pub(in crate::replica) fn with_prefix(&self, kind: Kind, namespace: &str, prefix: &str) -> Vec<Document> {
        self.labels.with_prefix(kind, namespace, prefix)
    }

    /// The documents of a kind, in one namespace or in all, deleted ones included. Looks at every scope.
    pub(in crate::replica) fn names_ever(&self, kind: Kind, namespace: Option<&str>) -> Vec<Document> {
        let of_kind = self.scopes.iter().flat_map(|(scope, state)| {
            state.of_kind(kind).filter_map(move |(name, _)| document_in(scope, kind, name).ok())
        });
        of_kind.filter(|document| namespace.is_none_or(|wanted| wanted == document.namespace())).collect()
    }

    /// The documents with conflicts, by kind, namespace and name. Looks at every document.
    pub(in crate::replica) fn conflicted(&self) -> Vec<Document> {
        let mut conflicted: Vec<Document> = vec![];
        for (scope, state) in &self.scopes {
            let listed = state.documents.iter().filter(|(_, entry)| entry.conflicts > 0);
            conflicted.extend(listed.filter_map(|((kind, name), _)| document_in(scope, *kind, name).ok()));
        }
        conflicted.sort_unstable();
        conflicted
    }

    /// The documents of some kinds that changed last, newest first, each with the position of its last event.
    ///
    /// Looks at every document of these kinds, deleted ones included.
    pub(in crate::replica) fn last_changed(&self, kinds: &[Kind], limit: usize) -> Vec<(u64, Document)> {
        let entries = self.scopes.iter().flat_map(|(scope, state)| {
            kinds.iter().flat_map(move |kind| {
                state.of_kind(*kind).map(move |(name, entry)| (entry.version, scope, *kind, name))
            })
        });
        let mut newest: Vec<_> = entries.collect();
        newest.sort_unstable_by_key(|(position, ..)| Reverse(*position));
        newest.truncate(limit);
        let document = |(position, scope, kind, name): (u64, &Scope, Kind, &str)| {
            Some((position, document_in(scope, kind, name).ok()?))
        };
        newest.into_iter().filter_map(document).collect()
    }

    /// The replica lists a document as it changed at `position`, and keeps its state.
    pub(in crate::replica) fn project(
        &mut self,
        document: &Document,
        state: Arc<DocumentState>,
        position: u64,
    ) -> Change {
        let (change, recorded) = self.list(document, &state, position);
        self.views.forget(document);
        self.states.insert(document.clone(), state);
        self.dirty.note(document, position, recorded);
        change
    }

    /// The same of a document that the replica executed from all its events.
    pub(in crate::replica) fn project_rebuilt(
        &mut self,
        document: &Document,
        state: Arc<DocumentState>,
        position: u64,
    ) -> Change {
        let change = self.project(document, state, position);
        self.dirty.note_rebuilt(document);
        change
    }

    /// The replica lists a document as `state` has it. Returns the change, and the version that it listed before.
    fn list(&mut self, document: &Document, state: &DocumentState, position: u64) -> (Change, Option<u64>) {
        let mut entry = DocumentEntry::of(state, position);
        self.labels.share(&mut entry.labels);
        let deleted = entry.deleted;
        let labels = Arc::clone(&entry.labels);
        let key = (document.kind(), document.name().to_owned());
        let before = self.scopes.entry(document.scope()).or_default().documents.insert(key, entry);
        let listed = before.as_ref().filter(|before| !before.deleted).map(|before| &*before.labels);
        self.labels.change(document, listed, (!deleted).then_some(&*labels));
        let version = before.as_ref().map(|before| before.version);
        let created = before.as_ref().is_none_or(|before| before.deleted) && !deleted;
        // The index counts who shares the labels.
        drop(labels);
        before.into_iter().for_each(|before| self.labels.unshare(before.labels));
        (Change { position, document: document.clone(), deleted, created }, version)
    }

    /// The state of a document, if it is in memory.
    pub(in crate::replica) fn state(&self, document: &Document) -> Option<&Arc<DocumentState>> {
        self.states.get(document)
    }

    /// The resource of a document, if the replica wrote it lately and has its state in memory.
    pub(in crate::replica) fn view(&self, document: &Document) -> Option<&Arc<Value>> {
        self.views.get(document).filter(|_| self.states.contains_key(document))
    }

    /// The replica keeps the resource of a document's present state. A site has no memory to spare for its reports.
    pub(in crate::replica) fn keep_view(&mut self, document: &Document, resource: &Arc<Value>) {
        if let Some(state) = self.states.get(document).filter(|_| !document.is_site_written()) {
            self.views.keep(document, resource, state.bytes());
        }
    }

    /// The replica takes the state of a document out of memory.
    pub(in crate::replica) fn take_state(&mut self, document: &Document) -> Option<Arc<DocumentState>> {
        self.views.forget(document);
        self.states.remove(document)
    }

    /// Peers told of these closings, and the replica has not taken them yet.
    pub(in crate::replica) fn told_closings(&self) -> &ToldClosings {
        &self.told_closings
    }

    /// Peers told of these closings, and the replica has not taken them yet.
    pub(in crate::replica) fn told_closings_mut(&mut self) -> &mut ToldClosings {
        &mut self.told_closings
    }

    /// The replica keeps the state of a document that has not changed.
    pub(in crate::replica) fn keep_state(&mut self, document: &Document, state: Arc<DocumentState>) {
        self.views.forget(document);
        self.states.insert(document.clone(), state);
    }

    /// The replica drops the states of all documents from memory.
    pub(in crate::replica) fn drop_states(&mut self) {
        self.states.clear();
    }

    /// The replica drops from memory the states that are on disk.
    pub(in crate::replica) fn drop_written_states(&mut self) {
        self.states.retain(|document, _| self.dirty.contains(document));
    }

    /// The replica drops the states that are on disk if it keeps too many of them.
    pub(in crate::replica) fn trim_states(&mut self) {
        if self.states.len() > CACHED_DOCUMENTS_MAX + self.dirty.len() {
            self.drop_written_states();
        }
    }

    /// The states of so many documents are newer than their records.
    pub(in crate::replica) fn dirty_documents(&self) -> usize {
        self.dirty.len()
    }

    /// The state of a document is newer than its record.
    pub(in crate::replica) fn is_dirty(&self, document: &Document) -> bool {
        self.dirty.contains(document)
    }

    /// The replica has executed the dirty documents of a scope from all their events.
    pub(in crate::replica) fn note_rebuilt(&mut self, scope: &Scope) {
        self.dirty.all_rebuilt(scope);
    }

    /// The record of a scope whose log is settled up to a position. It lists dirty documents as their records
    /// have them.
    pub(in crate::replica) fn encode_scope(
        &self,
        scope: &Scope,
        settled: u64,
    ) -> Result<Vec<u8>, StoreError> {
        let empty = ScopeState::default();
        self.scopes.get(scope).unwrap_or(&empty).encode(record_version(scope), settled, self.dirty.of(scope))
    }

    /// The replica holds a chain up to `head`, staged or durable.
    pub(in crate::replica) fn advance(&mut self, scope: &Scope, chain: ChainId, head: Head) {
        self.scope_or_new(scope).vector.advance(chain, head);
    }

    /// A commit has made durable what was staged of a scope. Returns what was durable before.
    pub(in crate::replica) fn commit(&mut self, scope: &Scope) -> Option<Durable> {
        Some(self.scopes.get_mut(scope)?.commit())
    }

    /// The replica executed an event of a scope that says something of a key.
    pub(in crate::replica) fn add_statement(&mut self, scope: &Scope, statement: Statement) {
        self.scope_or_new(scope).statements.push(statement);
    }

    /// Keys of which events of a chain say something.
    pub(in crate::replica) fn keys_named_in(&self, scope: &Scope, chain: &ChainId) -> BTreeSet<Author> {
        let statements = self.scopes.get(scope).into_iter().flat_map(|state| &state.statements);
        statements.filter(|said| said.chain == *chain).map(|said| said.key).collect()
    }

    /// A checkpoint of a document covers these chains, each up to a place.
    pub(super) fn cover(&mut self, document: &Document, chains: &[(ChainId, u64)]) {
        let key = (document.kind(), document.name().to_owned());
        let covered = self.scope_or_new(&document.scope()).covered.entry(key).or_default();
        chains.iter().for_each(|(chain, seq)| covered.raise(*chain, *seq));
    }

    /// The replica forgets what checkpoints cover in a scope, and counts it again.
    pub(super) fn take_covered(&mut self, scope: &Scope) -> Covered {
        self.scopes.get_mut(scope).map_or_else(Covered::new, |state| std::mem::take(&mut state.covered))
    }

    /// Checkpoints cover so many more bytes of a scope's log.
    pub(in crate::replica) fn weigh_covered(&mut self, scope: &Scope, bytes: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.weight.covered_bytes = state.weight.covered_bytes.saturating_add(bytes);
        }
    }

    /// An author closed its boots from before a time. Returns the chains that count no more.
    pub(in crate::replica) fn close(&mut self, closing: &Closing, bytes: &Arc<[u8]>) -> BTreeSet<ChainId> {
        let chain = closing.chain();
        let before_ms = closing.before_ms();
        self.closed.insert(closing.scope().clone());
        let state = self.scope_or_new(closing.scope());
        if state.vector.closed_before(&chain.author) <= before_ms {
            state.closings.insert(chain.author, Arc::clone(bytes));
        }
        let is_closed = |other: &ChainId| is_closed_by(other, &chain.author, before_ms);
        let closed: BTreeSet<ChainId> =
            state.vector.iter().map(|(chain, _)| chain).filter(is_closed).collect();
        state.vector.advance(chain, closing.head());
        state.told_gaps.forget(is_closed);
        state.weight.covered_bytes += GAP_BYTES * closed.len() as u64;
        closed
    }

    /// Authors closed boots in these scopes since this was last asked.
    pub(in crate::replica) fn take_closed(&mut self) -> BTreeSet<Scope> {
        std::mem::take(&mut self.closed)
    }

    /// A chain of a scope parts. The replica takes no gap of it any more.
    pub(in crate::replica) fn part(&mut self, scope: &Scope, chain: ChainId, head: Head) {
        let state = self.scope_or_new(scope);
        state.vector.advance(chain, head);
        state.told_gaps.forget(|told| *told == chain);
    }

    /// A peer told of a gap. Returns a gap that the replica can take now, because checkpoints cover it.
    pub(in crate::replica) fn tell_gap(&mut self, gap: Gap) -> Option<Gap> {
        let chain = gap.chain;
        let state = self.scope_or_new(&gap.scope);
        state.told_gaps.hold(gap);
        let head = state.vector.head(&chain);
        let covered = covered_to(&state.covered, &chain);
        state.told_gaps.take(&chain, head, |gap| gap.last.seq <= covered)
    }

    /// The longest gap that continues a chain and is proven, if peers told of one. The replica takes it.
    pub(in crate::replica) fn take_gap(
        &mut self,
        scope: &Scope,
        chain: &ChainId,
        is_proven: impl Fn(&Gap) -> bool,
    ) -> Option<Gap> {
        let state = self.scopes.get_mut(scope)?;
        state.told_gaps.take(chain, state.vector.head(chain), is_proven)
    }

    /// The replica settled a scope's log up to a position, with so many more bytes.
    pub(super) fn note_settled(&mut self, scope: &Scope, position: u64, bytes: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.weight.log_bytes = state.weight.log_bytes.saturating_add(bytes);
            state.settled = position;
        }
    }

    /// The log of a scope reaches up to a position, though the record of the scope does not say so.
    pub(in crate::replica) fn note_log_end(&mut self, scope: &Scope, position: u64) {
        self.scope_or_new(scope).settled = position;
    }

    /// The replica wrote a scope's log again, without what checkpoints cover.
    pub(super) fn note_pruned(&mut self, scope: &Scope, log_bytes: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.rewrites += 1;
            state.weight = Weight { log_bytes, covered_bytes: 0 };
        }
    }

    /// The replica wrote a scope's log again, with what was missing. The log now ends at a position.
    pub(in crate::replica) fn note_mended(&mut self, scope: &Scope, settled: u64) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.settled = settled;
            state.rewrites += 1;
        }
    }

    /// The replica lists documents as newer than their records.
    ///
    /// It then executes them from all their events, also if it stops before.
    pub(in crate::replica) fn outdate<'d>(
        &mut self,
        documents: impl Iterator<Item = &'d Document>,
        version: u64,
    ) {
        for document in documents {
            let Some(state) = self.scopes.get_mut(&document.scope()) else { continue };
            let key = (document.kind(), document.name().to_owned());
            state.documents.entry(key).or_default().version = version;
        }
    }

    /// A scrub has read all of a scope.
    pub(in crate::replica) fn note_scrubbed(&mut self, found: &Scrubbed) {
        if let Some(state) = self.scopes.get_mut(&found.scope) {
            state.scrubbed = Some(found.clone());
        }
    }

    /// The replica forgot a site, and the next commit tells what was durable of it before.
    pub(in crate::replica) fn begin_era(&mut self, scope: &Scope, before: Durable, rewrites: u64) {
        let state = self.scope_or_new(scope);
        (state.durable, state.digest, state.rewrites) = (before.vector, before.digest, rewrites);
    }

    /// The replica is about to write the records of the documents that it executed from all their events.
    pub(super) fn take_rebuilt(&mut self) -> Vec<Document> {
        self.dirty.take_rebuilt()
    }

    /// The replica is about to write the records of a scope's documents that changed up to a position.
    pub(super) fn take_dirty(&mut self, scope: &Scope, until: u64) -> Vec<Document> {
        self.dirty.take(scope, until)
    }

    /// Events of a document may build on events that the replica has dropped.
    pub(in crate::replica) fn is_checkpointed(&self, document: &Document) -> bool {
        if self.past(document) == Past::Closed {
            return true;
        }
        let key = (document.kind(), document.name().to_owned());
        self.scope(&document.scope()).is_some_and(|state| state.covered.contains_key(&key))
    }

    /// The replica holds more of a site than the record that it was decommissioned.
    pub(in crate::replica) fn holds_site(&self, scope: &Scope) -> bool {
        let events = self.scope(scope).map_or(0, |state| state.vector.events());
        events > u64::from(self.era(scope) > 0)
    }

    /// The era of a site: how often a site of that name was decommissioned.
    pub(in crate::replica) fn era(&self, scope: &Scope) -> u16 {
        self.scope(scope).map_or(0, |state| site_tombstone::era(scope, &state.vector))
    }

    /// What a peer's vector says of a scope in its present era. It says nothing if it is of an earlier one.
    pub(in crate::replica) fn without_past(&self, scope: &Scope, vector: Vector) -> Vector {
        let held = self.era(scope);
        if held > 0 && site_tombstone::era(scope, &vector) < held { Vector::default() } else { vector }
    }

    /// What the replica holds of the past of a document.
    ///
    /// A closing may have to wait for what was built on the boots that it closes. The peers that send that
    /// have dropped the boots.
    pub(in crate::replica) fn past(&self, document: &Document) -> Past {
        let scope = document.scope();
        let is_told = || self.told_closings.has_any_of(&scope);
        let is_taken = || self.scope(&scope).is_some_and(|state| !state.closings.is_empty());
        if document.is_site_written() && (is_taken() || is_told()) { Past::Closed } else { Past::Whole }
    }

    /// The last scrub of a scope found this. `None` if the scope's vector has changed since.
    pub(in crate::replica) fn scrubbed(&self, scope: &Scope) -> Option<&Scrubbed> {
        let state = self.scope(scope)?;
        state.scrubbed.as_ref().filter(|found| found.digest == state.digest)
    }

    /// The scopes of which the replica holds something durably, in order, from the first behind `after`.
    pub(in crate::replica) fn scopes_after(
        &self,
        after: Option<&Scope>,
    ) -> impl Iterator<Item = &Scope> + use<'_> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.scopes_from(from).filter(|(_, state)| !state.durable.is_empty()).map(|(scope, _)| scope)
    }

    /// The replica holds this of a scope durably.
    pub(in crate::replica) fn vector(&self, scope: &Scope) -> Vector {
        self.scope(scope).map_or_else(Vector::default, |state| state.durable.clone())
    }

    /// The digest of a scope's durable vector. It is zero if the replica holds nothing.
    pub(in crate::replica) fn digest(&self, scope: &Scope) -> Digest {
        self.scope(scope).map_or_else(Digest::default, |state| state.digest)
    }
}

/// A chain belongs to the boots of an author from before a time.
pub(in crate::replica) fn is_closed_by(chain: &ChainId, author: &Author, before_ms: u64) -> bool {
    chain.author == *author && chain.started_before(before_ms)
}

/// The document of a scope with this kind and name.
pub(crate) fn document_in(scope: &Scope, kind: Kind, name: &str) -> Result<Document, NameError> {
    Document::new(kind, scope.namespace().unwrap_or_default(), name)
}
