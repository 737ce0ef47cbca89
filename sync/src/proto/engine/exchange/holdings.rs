//! This node's own version vectors, as advertised to peers.
//!
//! The replica has every version vector. This module caches those that sessions compare repeatedly. For sessions
//! between hubs, it also maintains a root digest and an IBLT of all scopes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::event::version_vector::{CHAINS_MAX, VersionVector};
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::engine::sessions::SessionTable;
use crate::proto::frame::{Frame, ScopeSummary, ShortDigest, VectorRequest};
use crate::proto::interest::{Class, SessionId};
use crate::proto::output::Output;
use crate::proto::reconciliation::iblt::Iblt;
use crate::proto::reconciliation::summary::{ReplicaSummary, first_bytes};
use crate::proto::session::PeerSession;
use crate::proto::session::scopes::PeerVectors;
use crate::proto::this_node::ThisNode;

/// Cache of this node's durable version vectors, and the summary of all its scopes.
#[derive(Debug, Default)]
pub(crate) struct LocalVectors {
    /// Version vectors of the scopes that a session has used or a disconnected peer may miss.
    vectors: BTreeMap<Scope, Arc<VersionVector>>,
    /// The summary of all scopes, built at the first session with another hub.
    summary: Option<ReplicaSummary>,
    /// Sessions that were sent a reduced version vector of a scope, so that the peer resends events lost from the local
    /// store.
    understated: BTreeSet<(Scope, SessionId)>,
}

/// Version vectors of single scopes.
impl LocalVectors {
    /// Returns the version vector of a scope, and caches it.
    pub(crate) fn vector(&mut self, scope: &Scope, replica: &Replica) -> Arc<VersionVector> {
        if let Some(vector) = self.vectors.get(scope) {
            return vector.clone();
        }
        let vector = Arc::new(replica.vector(scope));
        // Do not cache empty vectors: peers can name arbitrarily many unknown scopes.
        if !vector.is_empty() {
            self.vectors.insert(scope.clone(), vector.clone());
        }
        vector
    }

    /// Returns the cached version vectors.
    pub(crate) fn vectors(&self) -> &BTreeMap<Scope, Arc<VersionVector>> {
        &self.vectors
    }

    /// Returns the cached version vector of a scope, or an empty one.
    pub(crate) fn cached(&self, scope: &Scope) -> Arc<VersionVector> {
        self.vectors.get(scope).cloned().unwrap_or_default()
    }

    /// Updates the cache after a commit changed a scope. Returns the version vectors before and after it.
    pub(crate) fn update(
        &mut self,
        scope: &Scope,
        replica: &Replica,
    ) -> (Arc<VersionVector>, Arc<VersionVector>) {
        let before = self.vectors.remove(scope).unwrap_or_else(|| {
            let before = replica.before(scope).map(|before| before.vector.clone());
            Arc::new(before.unwrap_or_default())
        });
        let now = Arc::new(replica.vector(scope));
        self.vectors.insert(scope.clone(), now.clone());
        (before, now)
    }

    /// Removes a scope's version vector from the cache.
    pub(crate) fn drop_vector(&mut self, scope: &Scope) {
        self.vectors.remove(scope);
    }

    /// Resets a scope's version vector after a commit dropped all its events.
    pub(crate) fn clear(&mut self, scope: &Scope) {
        self.vectors.insert(scope.clone(), Arc::default());
    }

    /// Counts the events that this node stores and a peer has not acknowledged.
    pub(crate) fn lag<'a>(&self, known: impl Iterator<Item = (&'a Scope, &'a PeerVectors)>) -> u64 {
        let missing = |(scope, known): (&Scope, &PeerVectors)| {
            self.vectors.get(scope).map_or(0, |own| own.missing_in(&known.acked))
        };
        known.map(missing).sum()
    }

    /// Returns this node's current version vectors of the scopes that satisfy `is_wanted` and have a version vector in
    /// the session.
    pub(crate) fn tracked_by(
        &mut self,
        session: &PeerSession,
        is_wanted: impl Fn(&Scope) -> bool,
        replica: &Replica,
    ) -> BTreeMap<Scope, Arc<VersionVector>> {
        let noted = session.scopes.with_vector().filter(|scope| is_wanted(scope));
        noted.map(|scope| (scope.clone(), self.vector(scope, replica))).collect()
    }
}

/// The summary of all scopes.
impl LocalVectors {
    /// Returns the root digest over all scopes.
    pub(crate) fn root(&mut self, replica: &Replica) -> ShortDigest {
        self.summary(replica).root()
    }

    /// Returns the IBLT of all scope digests.
    pub(crate) fn iblt(&mut self, replica: &Replica) -> Arc<Iblt> {
        self.summary(replica).sketch().clone()
    }

    /// Updates the summary after a commit, if it has been built.
    pub(crate) fn update_summary(&mut self, changed: &[Scope], replica: &Replica) {
        if let Some(summary) = &mut self.summary {
            summary.update(changed, replica);
        }
    }

    /// Returns the summary. The first call builds it from all scopes.
    fn summary(&mut self, replica: &Replica) -> &mut ReplicaSummary {
        let kept = self.summary.take().filter(|summary| summary.is_current(replica));
        self.summary.insert(kept.unwrap_or_else(|| ReplicaSummary::of(replica)))
    }

    #[cfg(test)]
    pub(crate) fn kept_summary(&mut self) -> Option<&mut ReplicaSummary> {
        self.summary.as_mut()
    }
}

/// Sending version vectors.
impl LocalVectors {
    /// Sends a peer this node's version vector of a scope. With `VectorRequest::Restart`, the vector omits the events that the
    /// local store lost.
    pub(crate) fn send_vector(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        ask: VectorRequest,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let own = self.vector(scope, replica);
        let vector =
            if ask == VectorRequest::Restart { replica.asking(scope) } else { VersionVector::clone(&own) };
        if vector != *own {
            self.understated.insert((scope.clone(), session.id));
        } else if !self.understated.is_empty() {
            self.understated.remove(&(scope.clone(), session.id));
        }
        // A frame has at most `CHAINS_MAX` chains, so record only those as sent.
        let sent = if own.len() > CHAINS_MAX { Arc::new(own.iter().take(CHAINS_MAX).collect()) } else { own };
        if ask == VectorRequest::Reply {
            session.scopes.record_sent_vector(scope, sent.clone());
        }
        if session.is_hub() {
            session.scopes.set_advertised(scope, sent);
        }
        session.send(&Frame::Vector { scope: scope.clone(), vector, ask }, Class::Control, out);
    }

    /// Sends the full version vector to the peers that got a reduced one, once the scope is repaired.
    pub(crate) fn correct_understated(
        &mut self,
        sessions: &mut SessionTable,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        for (scope, id) in std::mem::take(&mut self.understated) {
            let Some(session) = sessions.get_mut(id) else { continue };
            if replica.asking(&scope) != replica.vector(&scope) {
                self.understated.insert((scope, id));
            } else if session.shares(&scope, node) {
                self.send_vector(session, &scope, VectorRequest::Nothing, replica, out);
            }
        }
    }
}

/// Returns the current event count and short digest of a scope. `own` is its version vector.
pub(crate) fn scope_digest(scope: &Scope, own: &VersionVector, replica: &Replica) -> ScopeSummary {
    ScopeSummary { events: own.events(), digest: first_bytes(&replica.digest(scope).0) }
}
