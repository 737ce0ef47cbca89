//! Fork detection: finds the sequence number at which an author's chain diverges.
//!
//! Two replicas that received different branches of a chain have different ids at one sequence number, or a next event
//! that does not link. Such a chain is *suspect*. [`Replica::asking`](crate::replica::Replica::asking) omits it, so
//! that a peer sends all of it. The first event that differs from the local log is the fork. Its proof becomes an
//! ordinary log record, and every replica invalidates the chain from there on.
//!
//! Events after a fork are not requested, and are stored only if an accepted event came to depend on them before the
//! fork was known. They are then requested from the peer that sent that event, and [`super::strays`] buffers them. An
//! attacker can thus make a replica store only what honest nodes depend on, plus a bounded buffer.

use std::collections::{BTreeMap, VecDeque};

use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::event::record::fork::Fork;
use crate::event::record::group::EventGroup;
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::ids::EventId;
use crate::name::Scope;
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::{
    MergeError, MergeState, MissingPrerequisite, ProtocolViolation, RefusalReason, ReplicaMergeOutcome,
    refusal,
};
use crate::store::StoreError;

/// Maximum number of chains suspected of forking. Beyond that, the oldest suspect is dropped.
const SUSPECTS_MAX: usize = 8;
/// Maximum number of chains that one peer vector can make suspect, since each costs a log scan.
const SUSPECTED_AT_ONCE: usize = 4;
/// Maximum number of unlinked groups of a suspect chain that fail to prove a fork, after which it is no longer
/// requested.
const UNPROVEN_MAX: u32 = 8;
/// A chain stops being suspect once peers have confirmed its length this many times over, plus `AGREED_EVENTS` events.
///
/// A peer that lies about a head thus cannot make others resend a chain indefinitely.
const AGREED_TIMES: u64 = 2;
const AGREED_EVENTS: u64 = 64;

/// A fork that was detected locally or proven by a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForkFound {
    /// The scope of the forked chain.
    pub scope: Scope,
    /// Author and writer epoch of the forked chain.
    pub chain: ChainId,
    /// The first sequence number with two different events.
    pub place: u64,
}

/// A chain of which a peer seems to have a different branch.
#[derive(Debug)]
struct SuspectedFork {
    scope: Scope,
    chain: ChainId,
    /// The local event ids by sequence number, and the sequence number up to which they were loaded.
    own: BTreeMap<u64, EventId>,
    own_to: u64,
    unproven: u32,
    /// Number of events that peers have sent with the same id as the local ones.
    agreed: u64,
}

/// The chains that are suspected of forking, oldest first.
#[derive(Debug, Default)]
pub(super) struct SuspectedForks(VecDeque<SuspectedFork>);

impl SuspectedForks {
    fn find(&mut self, scope: &Scope, chain: &ChainId) -> Option<&mut SuspectedFork> {
        self.0.iter_mut().find(|suspect| suspect.chain == *chain && suspect.scope == *scope)
    }

    pub(super) fn is_suspect(&self, scope: &Scope, chain: &ChainId) -> bool {
        let same = |suspect: &&SuspectedFork| suspect.chain == *chain && suspect.scope == *scope;
        self.0.iter().find(same).is_some_and(|suspect| suspect.unproven < UNPROVEN_MAX)
    }

    /// Adds a suspect chain, dropping the oldest one at the limit.
    fn add(&mut self, suspect: SuspectedFork) {
        if self.0.len() == SUSPECTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(suspect);
    }

    /// Removes a chain from the suspects.
    fn trust(&mut self, scope: &Scope, chain: &ChainId) {
        self.0.retain(|suspect| suspect.chain != *chain || suspect.scope != *scope);
    }
}

impl MergeState {
    /// Compares a peer's version vector with the local one. Returns whether a chain seems to have forked, and marks it
    /// as suspect.
    pub(in crate::replica) fn detect_divergence(
        &mut self,
        documents: &mut DocumentLayer,
        scope: &Scope,
        peer: &VersionVector,
    ) -> Result<bool, StoreError> {
        let own = documents.storage.catalog.vector(scope);
        let differs = |(chain, head): &(ChainId, ChainHead)| {
            own.head(chain).is_some_and(|own| own.seq == head.seq && own.id != head.id)
        };
        let mut is_diverged = false;
        for (chain, _) in peer.iter().filter(differs).take(SUSPECTED_AT_ONCE) {
            self.suspect(documents, scope, &chain)?;
            is_diverged |= self.suspects.is_suspect(scope, &chain);
        }
        Ok(is_diverged)
    }

    /// Verifies a fork proof from a peer, and accepts it once the chain's events before the fork are stored.
    pub(super) fn merge_fork(
        &mut self,
        documents: &mut DocumentLayer,
        fork: Fork,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), MergeError> {
        let scope = fork.scope().clone();
        let chain = fork.chain();
        let head = documents.storage.catalog.head(&scope, &chain);
        if head.is_some_and(|head| head.seq >= fork.head().seq) {
            merged.duplicates += 1;
            return Ok(());
        }
        if !documents.storage.authority.could_write_in(&chain.author, &scope) {
            merged.wanted.push(MissingPrerequisite::Enrolment { scope, author: chain.author });
            return Ok(());
        }
        fork.verify().map_err(ProtocolViolation::from)?;
        let before = fork.place() - 1;
        let held = self.accept_gap_before(documents, &fork, head).map_or(0, |head| head.last_place());
        let want = |from_seq| MissingPrerequisite::Chain {
            scope: scope.clone(),
            chain,
            from_seq,
            to_seq: before.max(1),
        };
        if held < before {
            merged.wanted.push(want(held + 1));
            return Ok(());
        }
        // The peer's branch may diverge from the local one even earlier.
        let own = documents.storage.stored_ids(&scope, &chain, before)?;
        if own.get(&before).is_some_and(|own| Some(*own) != fork.previous()) {
            self.suspect(documents, &scope, &chain)?;
            if self.suspects.is_suspect(&scope, &chain) {
                merged.wanted.push(want(1));
            }
            return Ok(());
        }
        self.accept_fork(documents, fork, merged)
    }

    fn accept_fork(
        &mut self,
        documents: &mut DocumentLayer,
        fork: Fork,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<(), MergeError> {
        let scope = fork.scope().clone();
        let chain = fork.chain();
        let place = fork.place();
        tracing::error!(
            %scope, author = %chain.author, boot = %chain.boot, place,
            "a key signed two events with the same sequence number; its chain is invalidated from there on"
        );
        let head = fork.head();
        let entry = documents.stage(&scope, 1, LogRecord::Fork(Box::new(fork)).encode().into());
        documents.storage.catalog.mark_forked(&scope, chain, head);
        self.quarantine.waiting.on_chain_advanced(&scope, chain, head.seq);
        self.suspects.trust(&scope, &chain);
        merged.accepted += 1;
        merged.forks.push(ForkFound { scope: scope.clone(), chain, place });
        documents.record_fork(&scope, chain, place, entry.first)?;
        Ok(())
    }

    fn suspect(
        &mut self,
        documents: &mut DocumentLayer,
        scope: &Scope,
        chain: &ChainId,
    ) -> Result<(), StoreError> {
        let head = documents.storage.catalog.head(scope, chain);
        let last_place = head.map_or(0, |head| head.last_place());
        if self.suspects.find(scope, chain).is_some_and(|suspect| suspect.own_to >= last_place) {
            return Ok(());
        }
        let own = documents.storage.stored_ids(scope, chain, last_place)?;
        if let Some(suspect) = self.suspects.find(scope, chain) {
            (suspect.own, suspect.own_to) = (own, last_place);
            return Ok(());
        }
        tracing::warn!(%scope, author = %chain.author, boot = %chain.boot, "a peer has another branch of a chain");
        let suspect = SuspectedFork {
            scope: scope.clone(),
            chain: *chain,
            own,
            own_to: last_place,
            unproven: 0,
            agreed: 0,
        };
        self.suspects.add(suspect);
        Ok(())
    }

    /// Compares a group with the local branch of its chain, and records a fork if they differ.
    ///
    /// Returns true if they agree, so that the group can be merged normally. Its signature must already be verified.
    pub(super) fn compare_branches(
        &mut self,
        documents: &mut DocumentLayer,
        group: &EventGroup,
        merged: &mut ReplicaMergeOutcome,
    ) -> Result<bool, MergeError> {
        let scope = group.scope().clone();
        let chain = group.chain();
        self.suspect(documents, &scope, &chain)?;
        let Some(suspect) = self.suspects.find(&scope, &chain) else { return Ok(true) };
        let first_seq = group.first_seq();
        let own = |seq: u64| suspect.own.get(&seq).copied();
        let links = first_seq == 1 || own(first_seq - 1).is_none_or(|id| Some(id) == group.previous());
        let mut items = group.items().iter().zip(first_seq..);
        let parting = items.find(|(item, seq)| own(*seq).is_some_and(|id| id != item.id()));
        let place = match (links, parting) {
            (true, None) => {
                let places = group.items().iter().zip(first_seq..);
                suspect.agreed += places.filter(|(item, seq)| own(*seq) == Some(item.id())).count() as u64;
                if suspect.agreed > AGREED_TIMES * suspect.own.len() as u64 + AGREED_EVENTS {
                    self.suspects.trust(&scope, &chain);
                }
                return Ok(true);
            }
            (true, Some((_, place))) => place,
            (false, _) => {
                suspect.unproven += 1;
                match suspect.unproven < UNPROVEN_MAX {
                    true => merged.wanted.push(MissingPrerequisite::Chain {
                        scope,
                        chain,
                        from_seq: 1,
                        to_seq: first_seq - 1,
                    }),
                    // The events needed to prove the fork are gone, here or at the peer.
                    false => merged.refused.push(refusal(group, first_seq - 1, RefusalReason::Fork)),
                }
                return Ok(false);
            }
        };
        let mut ours: Option<EventGroup> = None;
        documents.storage.visit_records(&scope, &mut |_, record| {
            if let LogRecord::Group(held) = record
                && ours.is_none()
                && held.chain() == chain
                && held.events().any(|event| event.header().author_seq == place)
            {
                ours = Some(held.clone());
            }
        })?;
        match ours.and_then(|ours| Fork::of(&ours, group, place)) {
            Some(fork) => self.accept_fork(documents, fork, merged)?,
            None => merged.refused.push(refusal(group, place - 1, RefusalReason::Fork)),
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{author, boot};

    #[test]
    fn clearing_one_suspect_keeps_the_others() {
        let scopes = [Scope::fleet(), Scope::profiles("acme")];
        let chains = [1, 2].map(|number| ChainId { author: author(1), boot: boot(number) });
        let all = || scopes.iter().flat_map(|scope| chains.map(|chain| (scope.clone(), chain)));
        let mut suspects = SuspectedForks::default();
        for (scope, chain) in all() {
            suspects.add(SuspectedFork {
                scope,
                chain,
                own: BTreeMap::new(),
                own_to: 0,
                unproven: 0,
                agreed: 0,
            });
        }
        suspects.trust(&scopes[0], &chains[0]);
        let left: Vec<bool> = all().map(|(scope, chain)| suspects.is_suspect(&scope, &chain)).collect();
        assert_eq!(left, [false, true, true, true]);
    }
}
