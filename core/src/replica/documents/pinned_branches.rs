//! Finds the events after a fork that stay valid because a revocation pins the last of them.
//!
//! These are the pinned event and its predecessors back to the fork. The replica searches its log for them when it
//! learns of a fork or a revocation, and when it opens.
//!
//! A replica that received another branch first lacks some of them, and requests them from peers, which respond with
//! everything that they store of the scope's forked chains. From the ids of the received events, the replica works out
//! which ones lead to the pinned event, and appends only those to its log, in chain order. A long branch takes several
//! responses.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::authority::{KeyStatement, PinnedBranch, PinnedHead, StatementPosition, pinned_heads};
use crate::event::record::LogRecord;
use crate::event::record::group::EventGroup;
use crate::event::version_vector::ChainHead;
use crate::event::{ChainId, Event};
use crate::ids::{Author, EventId, WriterEpoch};
use crate::name::Scope;
use crate::replica::storage::ReplicaStorage;
use crate::replica::storage::missing::MissingRange;
use crate::store::StoreError;

/// Maximum number of received events whose links are remembered, about 25 MB. A longer branch cannot be recovered.
const LINKS_MAX: usize = 1 << 18;

/// The heads that a key's revocations pin, by scope and writer epoch.
type PinnedHeads = BTreeMap<(Scope, WriterEpoch), PinnedHead>;
/// Sequence number and predecessor of each of several events, by event id.
type EventLinks = BTreeMap<EventId, (u64, Option<EventId>)>;

/// Tracks the searches for branches of forked chains that revocations pin as valid.
#[derive(Debug, Default)]
pub(in crate::replica) struct PinnedBranchTracker {
    /// Forked chains that need checking. The value is true if finding a branch requires documents to be replayed.
    pub(super) due: BTreeMap<(Scope, ChainId), bool>,
    searches: BTreeMap<Scope, BTreeMap<ChainId, BranchSearch>>,
    /// Links of the events that peers sent for the chains being searched.
    links: EventLinks,
    /// Cache of the most recent lookup: the positions of a key's revocations, and the heads that they pin.
    cached_heads: (BTreeSet<StatementPosition>, Arc<PinnedHeads>),
}

/// The search for a pinned branch of which the replica lacks events.
#[derive(Debug)]
struct BranchSearch {
    /// Sequence numbers from the fork up to the pinned event.
    seqs: RangeInclusive<u64>,
    pinned: PinnedHead,
    /// The events in that range that the log stores, from all branches.
    stored: EventLinks,
    /// Ids of the missing events, newest first. Empty until they are known.
    missing: Vec<EventId>,
    /// The range that is requested from peers.
    fault: [MissingRange; 1],
}

impl PinnedBranchTracker {
    /// Returns whether the replica lacks events of a pinned branch in a scope.
    pub(in crate::replica) fn is_searched(&self, scope: &Scope) -> bool {
        self.searches.contains_key(scope)
    }

    /// Iterates over the range to request for each scope. One chain per scope is enough, since peers respond with all.
    pub(in crate::replica) fn faults(&self) -> impl Iterator<Item = (&Scope, &[MissingRange])> {
        self.searches.iter().filter_map(|(scope, chains)| Some((scope, &chains.values().next()?.fault[..])))
    }

    /// Cancels the searches of a scope that the replica no longer stores.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) {
        self.searches.remove(scope);
        self.due.retain(|(due, _), _| due != scope);
    }

    /// Records that a received event of a searched chain has been appended to the log.
    pub(in crate::replica) fn note_appended(&mut self, event: &Event) {
        let scope = event.header().document.scope();
        let chain = event.header().chain;
        let id = event.id();
        let Some(search) = self.search(&scope, &chain) else { return };
        search.stored.insert(id, link(event));
        let mut missing = std::mem::take(&mut search.missing);
        match missing.last() {
            None => return,
            Some(last) if *last == id => drop(missing.pop()),
            Some(_) => missing.retain(|missing| *missing != id),
        }
        self.set_missing(&scope, chain, missing);
    }

    /// Sets the events that a branch still lacks. If there are none, schedules the chain for another check.
    fn set_missing(&mut self, scope: &Scope, chain: ChainId, missing: Vec<EventId>) {
        if missing.is_empty() {
            self.due.insert((scope.clone(), chain), true);
        }
        if let Some(search) = self.search(scope, &chain) {
            search.missing = missing;
        }
    }

    /// Remembers the links of a received group, and uses them to work out which events a pinned branch lacks.
    pub(in crate::replica) fn observe_group(&mut self, group: &EventGroup) {
        if let Some(missing) = self.trace_missing(group) {
            self.set_missing(group.scope(), group.chain(), missing);
        }
    }

    /// Returns the id of the next event that a pinned branch lacks, if that is known.
    pub(in crate::replica) fn next_missing(&mut self, scope: &Scope, chain: ChainId) -> Option<EventId> {
        self.search(scope, &chain)?.missing.last().copied()
    }

    /// Remembers the links of a received group. Returns the branch's missing events, once the group contains the pinned
    /// event and all its predecessors are known.
    fn trace_missing(&mut self, group: &EventGroup) -> Option<Vec<EventId>> {
        let search = self.searches.get(group.scope())?.get(&group.chain())?;
        if !search.missing.is_empty() {
            return None;
        }
        if self.links.len() + group.items().len() > LINKS_MAX {
            self.links.clear();
        }
        self.links.extend(events_in(group, &search.seqs).map(|event| (event.id(), link(event))));
        let is_named = |event: &&Arc<Event>| search.pinned.matches(event.header().author_seq, &event.id());
        let last = events_in(group, &search.seqs).find(is_named)?.id();
        let ids = trace_back(last, &search.seqs, |id| self.links.get(id).or_else(|| search.stored.get(id)))?;
        Some(ids.into_iter().filter(|id| !search.stored.contains_key(id)).collect())
    }

    fn search(&mut self, scope: &Scope, chain: &ChainId) -> Option<&mut BranchSearch> {
        self.searches.get_mut(scope)?.get_mut(chain)
    }

    fn end_search(&mut self, scope: &Scope, chain: &ChainId) {
        let Some(chains) = self.searches.get_mut(scope) else { return };
        chains.remove(chain);
        if chains.is_empty() {
            self.searches.remove(scope);
        }
        if self.searches.is_empty() {
            self.links.clear();
        }
    }

    /// Schedules a check of the forked chains that satisfy `is_selected`.
    ///
    /// `needs_replay` is false if the documents already reflect whatever the check will find.
    pub(in crate::replica) fn schedule_checks(
        &mut self,
        storage: &ReplicaStorage,
        needs_replay: bool,
        is_selected: impl Fn(&Scope, &ChainId) -> bool,
    ) {
        for (scope, chain, _) in
            storage.authority.forks().filter(|(scope, chain, _)| is_selected(scope, chain))
        {
            *self.due.entry((scope.clone(), *chain)).or_default() |= needs_replay;
        }
    }

    /// Returns the pinned branch of a forked chain if the log has all its events. If it lacks some, starts a search.
    pub(super) fn find_branch(
        &mut self,
        storage: &ReplicaStorage,
        scope: &Scope,
        chain: ChainId,
    ) -> Result<Option<PinnedBranch>, StoreError> {
        self.end_search(scope, &chain);
        let named = self.pinned_heads_of(storage, &chain.author)?.get(&(scope.clone(), chain.boot)).copied();
        let place = storage.authority.fork(scope, &chain);
        let Some((place, named)) = place.zip(named).filter(|(place, named)| *place <= named.seq) else {
            return Ok(None);
        };
        let positions = place..=named.seq;
        let (links, said) = stored_events_in(storage, scope, &chain, &positions)?;
        let last = links.iter().find(|(id, (seq, _))| named.matches(*seq, id)).map(|(id, _)| *id);
        if let Some((id, ids)) =
            last.and_then(|id| Some((id, trace_back(id, &positions, |id| links.get(id))?)))
        {
            let last = ChainHead { seq: named.seq, id };
            let ids = BTreeSet::from_iter(ids);
            let said = said.into_iter().filter(|(id, _)| ids.contains(id)).map(|(_, said)| said).collect();
            return Ok(Some(PinnedBranch { last, ids, statements: said }));
        }
        tracing::warn!(
            %scope, author = %chain.author, boot = %chain.boot, from = place, to = named.seq,
            "valid events of a revoked key are missing, because another branch of its fork arrived first; \
             requesting them from peers"
        );
        let fault = [MissingRange::new(chain, (place, None), (named.seq, None), 0).left_out()];
        let search = BranchSearch { seqs: positions, pinned: named, stored: links, missing: vec![], fault };
        self.searches.entry(scope.clone()).or_default().insert(chain, search);
        Ok(None)
    }

    /// Returns the heads that a key's revocations pin. If several pin one chain, the lowest sequence number wins.
    ///
    /// Scans the log of the scope `fleet`, unless the result is cached from the last call.
    fn pinned_heads_of(
        &mut self,
        storage: &ReplicaStorage,
        key: &Author,
    ) -> Result<Arc<PinnedHeads>, StoreError> {
        let positions = storage.authority.revoking_events(key);
        if positions.is_empty() || self.cached_heads.0 == positions {
            return Ok(if positions.is_empty() { Arc::default() } else { Arc::clone(&self.cached_heads.1) });
        }
        let mut names = PinnedHeads::new();
        storage.visit_records(&Scope::fleet(), &mut |entry, record| {
            let LogRecord::Group(group) = record else { return };
            let revokes = |event: &&Arc<Event>| positions.contains(&(entry.chain, event.header().author_seq));
            for (chain, named) in group.events().filter(revokes).flat_map(|event| pinned_heads(event)) {
                let least = names.entry(chain).or_insert(named);
                *least = named.min(*least);
            }
        })?;
        let names = Arc::new(names);
        self.cached_heads = (positions, Arc::clone(&names));
        Ok(names)
    }
}

/// Scans a scope's log for a chain's events in a range, from all branches. Returns their links and key statements.
fn stored_events_in(
    storage: &ReplicaStorage,
    scope: &Scope,
    chain: &ChainId,
    positions: &RangeInclusive<u64>,
) -> Result<(EventLinks, Vec<(EventId, KeyStatement)>), StoreError> {
    let mut links = EventLinks::new();
    let mut said = vec![];
    storage.visit_records(scope, &mut |entry, record| {
        if let LogRecord::Group(group) = record
            && entry.chain == *chain
        {
            for event in events_in(group, positions) {
                links.insert(event.id(), link(event));
                said.extend(storage.authority.statements(event).into_iter().map(|said| (event.id(), said)));
            }
        }
    })?;
    Ok((links, said))
}

fn events_in<'g>(
    group: &'g EventGroup,
    positions: &RangeInclusive<u64>,
) -> impl Iterator<Item = &'g Arc<Event>> + use<'g> {
    let positions = positions.clone();
    group.events().filter(move |event| positions.contains(&event.header().author_seq))
}

fn link(event: &Event) -> (u64, Option<EventId>) {
    (event.header().author_seq, event.header().previous)
}

/// Follows predecessor links from `last` back through a range, returning the ids newest first, or `None` if one is
/// missing.
fn trace_back<'l>(
    last: EventId,
    positions: &RangeInclusive<u64>,
    find: impl Fn(&EventId) -> Option<&'l (u64, Option<EventId>)>,
) -> Option<Vec<EventId>> {
    let mut next = Some(last);
    let mut ids = vec![];
    for _ in positions.clone() {
        let id = next?;
        next = find(&id)?.1;
        ids.push(id);
    }
    Some(ids)
}
