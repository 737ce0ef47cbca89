//! Signature checks for received groups, and the version vector with which the replica requests events from peers.

use crate::event::ChainId;
use crate::event::record::BadSignature;
use crate::event::record::group::{CheckedSignatures, EventGroup};
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::documents::DocumentLayer;
use crate::replica::merge::MergeState;
use crate::store::StoreError;

impl Replica {
    /// Returns the version vector to send to a peer in order to request a scope's events.
    ///
    /// It is the durable vector with two exceptions. A chain with missing events ends before the first of them. A chain
    /// that is suspected of forking, or whose branches are needed, is omitted, so that the peer sends all of it.
    pub fn asking(&self, scope: &Scope) -> VersionVector {
        self.admission.request_vector(&self.documents, scope)
    }

    /// Compares a peer's version vector with the local one, and returns whether a chain seems to have forked.
    ///
    /// That is the case if both have different events at one sequence number. The scope must then be requested again.
    pub fn parts_from(&mut self, scope: &Scope, peer: &VersionVector) -> Result<bool, StoreError> {
        self.admission.detect_divergence(&mut self.documents, scope, peer)
    }
}

impl MergeState {
    /// Sets the cache of verified signatures that is shared with other replicas.
    pub(in crate::replica) fn share_checked(&mut self, checked: CheckedSignatures) {
        self.checked = Some(checked);
    }

    /// Verifies a group's signature, unless the shared cache already has it.
    pub(in crate::replica) fn verify(&self, group: &EventGroup) -> Result<(), BadSignature> {
        self.checked.as_ref().map_or_else(|| group.verify(), |checked| checked.verify(group))
    }

    /// Returns whether a group's chain is suspected of forking, so that it must be compared with the local branch event
    /// by event.
    pub(super) fn is_suspect(&self, group: &EventGroup) -> bool {
        self.suspects.is_suspect(group.scope(), &group.chain())
    }

    /// Returns the version vector with which to request a scope's events from a peer: see [`Replica::asking`].
    pub(in crate::replica) fn request_vector(
        &self,
        documents: &DocumentLayer,
        scope: &Scope,
    ) -> VersionVector {
        let needs_branches = documents.pinned.is_searched(scope) || self.strays.are_needed(scope);
        let is_left_out = |(chain, head): &(ChainId, ChainHead)| {
            (head.fork_place().is_some() && needs_branches) || self.suspects.is_suspect(scope, chain)
        };
        let heads = documents.storage.catalog.vector(scope);
        documents.storage.missing.without_missing(scope, heads.iter().filter(|row| !is_left_out(row)))
    }
}
