//! Complete states: which of a replica's events a site may act on.
//!
//! A transfer delivers a backlog in many commits, and the intermediate states never existed anywhere: they may contain
//! a change without its revert, or without the hold that preceded it. Hub events that arrive from a peer or a bundle
//! are therefore *provisional*. They are stored, acknowledged and relayed like any other event, but
//! [`Replica::complete`] hides them until the replica stores a whole state of their source, described by a
//! [`Watermark`], and [`Replica::confirm`] is called with it.
//!
//! The confirmed events are thus a merge of complete states and the node's own writes. The distinction survives a
//! restart. What sites write themselves is never provisional.

mod view;

use crate::event::ChainId;
use crate::event::pack::Unpacked;
use crate::event::watermark::Watermark;
use crate::name::Scope;
use crate::replica::{MergeError, Replica, ReplicaMergeOutcome};

pub use view::ReplicaView;

impl Replica {
    /// Merges a part of a transfer as [`Replica::merge_unpacked`] does, and marks the new hub events as provisional.
    pub fn merge_provisional(&mut self, records: Vec<Unpacked>) -> Result<ReplicaMergeOutcome, MergeError> {
        let held = self.storage();
        let chains = records.iter().map(|unpacked| (unpacked.record.scope(), unpacked.record.chain()));
        let tracked =
            chains.filter(|(scope, chain)| Watermark::tracks_scope(scope) && Watermark::tracks_chain(chain));
        let before: Watermark =
            tracked.map(|(scope, chain)| (scope, chain, held.last_seq(scope, &chain))).collect();
        // An error leaves the records before the faulty one staged, so they are marked in either case.
        let merged = self.merge_unpacked(records);
        let held = &mut self.documents.storage;
        for (scope, chain, seq) in before.iter() {
            if held.last_seq(scope, &chain) > seq && held.is_tracked(scope, &chain) {
                held.provisional.mark(scope, chain, seq);
            }
        }
        merged
    }

    /// Returns whether the replica stores a chain up to `seq`, staged or durable, or no longer needs the chain.
    pub fn has_reached(&self, scope: &Scope, chain: &ChainId, seq: u64) -> bool {
        let held = self.storage();
        held.catalog.head(scope, chain).is_some_and(|head| head.seq >= seq)
            || held.is_of_earlier_era(scope, chain)
    }

    /// Confirms the provisional events up to a watermark, with the next commit.
    ///
    /// The caller must know that the watermark describes a complete state, and that the replica has reached all of it.
    pub fn confirm(&mut self, watermark: &Watermark) {
        let provisional = &mut self.documents.storage.provisional;
        for (scope, chain, seq) in watermark.iter() {
            if provisional.boundary.get(scope, &chain).is_some_and(|boundary| seq > boundary) {
                provisional.confirmed.raise(scope, chain, seq);
            }
        }
    }

    /// Returns whether some events are provisional, that is, whether the node is catching up.
    pub fn is_catching_up(&self) -> bool {
        !self.provisional_boundary().is_empty()
    }

    /// Returns the last complete sequence number of each chain that has provisional events.
    pub fn provisional_boundary(&self) -> &Watermark {
        &self.storage().provisional.boundary
    }

    /// Iterates over the last sequence number of each chain that stays provisional after the next commit.
    pub fn provisional_heads(&self) -> impl Iterator<Item = (&Scope, ChainId, u64)> {
        let held = self.storage();
        held.provisional.boundary.iter().filter_map(move |(scope, chain, boundary)| {
            let complete = held.provisional.confirmed.get(scope, &chain).unwrap_or(boundary);
            let last = held.last_seq(scope, &chain);
            (last > complete).then_some((scope, chain, last))
        })
    }

    /// Iterates over the durable complete state of a scope: the last complete sequence number of each hub chain.
    pub fn complete_heads<'a>(&'a self, scope: &'a Scope) -> impl Iterator<Item = (ChainId, u64)> + 'a {
        let held = self.storage();
        let state = held.catalog.scope(scope).filter(|_| Watermark::tracks_scope(scope));
        let heads = state.into_iter().flat_map(|state| state.durable.iter());
        heads.filter(|(chain, _)| Watermark::tracks_chain(chain)).filter_map(move |(chain, head)| {
            let boundary = held.provisional.boundary.get(scope, &chain).unwrap_or(u64::MAX);
            Some((chain, head.last_place().min(boundary))).filter(|(_, seq)| *seq > 0)
        })
    }

    /// Returns a number that grows with each commit that confirms events. Such a commit need not move the position.
    pub fn confirmations(&self) -> u64 {
        self.storage().provisional.version
    }

    /// Returns whether [`Replica::confirm`] has staged something for the next commit.
    pub fn has_staged_confirmation(&self) -> bool {
        !self.storage().provisional.confirmed.is_empty()
    }

    /// Sets whether local hub writes become provisional in scopes that have provisional events.
    ///
    /// A confirmed write exposes the events of its document that it builds on. A hub therefore defers its writes while
    /// a transfer is running, and confirms [`Replica::deferred_writes`] afterwards.
    pub fn defer_writes(&mut self, defers: bool) {
        self.documents.storage.provisional.defers_writes = defers;
    }

    /// Returns whether a namespace has provisional events that no running transfer is going to confirm.
    ///
    /// Only a hub tracks its transfers, so this is meaningful only there.
    pub fn is_stalled_in(&self, namespace: &str) -> bool {
        let provisional = &self.storage().provisional;
        !provisional.defers_writes
            && provisional.boundary.scopes().any(|scope| scope.namespace() == Some(namespace))
    }

    /// Returns the last sequence numbers of this writer epoch's own chains that have deferred writes.
    pub fn deferred_writes(&self) -> &Watermark {
        &self.storage().provisional.deferred
    }

    /// Returns a view of all events, provisional ones included.
    pub fn latest(&self) -> ReplicaView<'_> {
        ReplicaView::new(self, Watermark::default())
    }

    /// Returns a view of the last complete state, with the node's own writes.
    pub fn complete(&self) -> ReplicaView<'_> {
        ReplicaView::new(self, self.provisional_boundary().clone())
    }

    /// Returns the view that [`Replica::complete`] would give after confirming `watermark`.
    pub fn complete_with(&self, watermark: &Watermark) -> ReplicaView<'_> {
        let held = self.storage();
        let boundary = held.provisional.boundary.iter().filter_map(|(scope, chain, boundary)| {
            let raised = [watermark, &held.provisional.confirmed].map(|mark| mark.get(scope, &chain));
            let seq = raised.into_iter().flatten().fold(boundary, u64::max);
            (seq < held.last_seq(scope, &chain)).then_some((scope, chain, seq))
        });
        ReplicaView::new(self, boundary.collect())
    }
}

#[cfg(test)]
mod tests;
