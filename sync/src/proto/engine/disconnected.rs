//! Last known state of disconnected peers, from which this node computes their lag.
//!
//! A session may keep no version vector for a scope that is in sync, so this module records one when the session ends.
//! It does so at once for a site, which has few scopes. For a hub, which has all of them, it records each scope lazily
//! at its first change. A scope whose comparison was unfinished counts as empty at the peer, unless an earlier session
//! knew more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::event::version_vector::VersionVector;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;

use super::exchange::holdings::LocalVectors;
use super::gate::why_revoked;
use super::sessions::SessionTable;
use crate::proto::interest::{Interest, PeerId, PeerInfo};
use crate::proto::reason::Reason;
use crate::proto::session::PeerSession;
use crate::proto::session::scopes::PeerVectors;
use crate::proto::this_node::ThisNode;

/// What is remembered of a peer after its session ended.
#[derive(Debug, Clone)]
pub(crate) struct DisconnectedPeer {
    pub(crate) peer: PeerInfo,
    began_ms: u64,
    pub(crate) since_ms: u64,
    pub(crate) last_seen_ms: i64,
    pub(crate) reason: String,
    /// Whether an operator cut the link, at either end.
    pub(crate) was_cut: bool,
    pub(crate) interest: Option<Interest>,
    pub(crate) known: BTreeMap<Scope, PeerVectors>,
}

/// The peers whose last session has ended. A reconnected peer keeps its entry until its next session ends.
#[derive(Debug, Default)]
pub(crate) struct DisconnectedPeers {
    peers: BTreeMap<PeerId, DisconnectedPeer>,
    /// Disconnected hubs, which miss every change.
    hubs: BTreeSet<PeerId>,
    /// Peers that disconnected before any scope could be compared.
    unknown: BTreeSet<PeerId>,
}

/// Lookups.
impl DisconnectedPeers {
    pub(crate) fn get(&self, id: PeerId) -> Option<&DisconnectedPeer> {
        self.peers.get(&id)
    }

    /// Iterates over the remembered peers that have no session now.
    pub(crate) fn without(&self, sessions: &SessionTable) -> impl Iterator<Item = &DisconnectedPeer> {
        self.peers.values().filter(|gone| !sessions.has_key(gone.peer.key))
    }

    /// Returns whether any peer is remembered, and so may miss a change.
    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }
}

/// Recording the end of a session.
impl DisconnectedPeers {
    /// Records the last known state of a peer whose session ended, evicting the oldest entry at the limit.
    pub(crate) fn remember(
        &mut self,
        session: PeerSession,
        (reason, last_seen_ms): (&Reason, i64),
        node: &ThisNode,
        holdings: &LocalVectors,
    ) {
        let id = PeerId(session.peer.key);
        let mut before = self.peers.remove(&id);
        if self.peers.len() >= node.limits().gone_max {
            let oldest = self.peers.iter().min_by_key(|(_, gone)| gone.since_ms).map(|(id, _)| *id);
            oldest.map(|id| self.peers.remove(&id));
        }
        // A crashed process's session lingers until the transport times out. It must not overwrite a later session's
        // state.
        if let Some(later) = before.take_if(|before| before.began_ms > session.since_ms) {
            self.peers.insert(id, later);
            return;
        }
        if session.is_hub() && node.is_hub() {
            self.hubs.insert(id);
        }
        let began_ms = session.since_ms;
        let since_ms = node.now_ms;
        let peer = session.peer.clone();
        let was_cut = *reason == Reason::Cut || session.is_cut_by_peer;
        let reason = reason.to_string();
        let (interest, known) = match before {
            // A session that ended before the handshake has no new information on what the peer stores.
            Some(before) if !session.is_live() => (before.interest, before.known),
            before => (session.interest().cloned(), self.last_known(session, before, node, holdings)),
        };
        self.peers.insert(
            id,
            DisconnectedPeer { peer, began_ms, since_ms, last_seen_ms, reason, was_cut, interest, known },
        );
    }

    /// Returns the peer's version vectors by scope, as far as its last session established them.
    fn last_known(
        &mut self,
        session: PeerSession,
        before: Option<DisconnectedPeer>,
        node: &ThisNode,
        holdings: &LocalVectors,
    ) -> BTreeMap<Scope, PeerVectors> {
        // Between two hubs this list is empty: their scopes are recorded lazily as they change.
        let listed = session.interest().into_iter().chain([&node.config.interest]).flat_map(Interest::listed);
        let equal: Vec<Scope> = listed.filter(|scope| session.shares(scope, node)).cloned().collect();
        let is_unknown = !session.is_live() || session.has_unknown_differences(node.now_ms);
        if is_unknown && before.is_none() {
            self.unknown.insert(PeerId(session.peer.key));
        }
        let mut earlier = before.map(|before| before.known).unwrap_or_default();
        let (mut known, uncompared) = session.scopes.into_known();
        for scope in uncompared {
            let earlier = earlier.remove(&scope);
            known.entry(scope).or_insert_with(|| earlier.unwrap_or_default());
        }
        for scope in equal {
            let held = holdings.cached(&scope);
            known.entry(scope).or_insert_with(|| PeerVectors { acked: held.clone(), acked_or_sent: held });
        }
        if is_unknown {
            earlier.append(&mut known);
            return earlier;
        }
        known
    }

    /// Treats peers of unknown state as lacking everything that this node stores for them. Catalog scopes are excluded
    /// for a site, because its apps are unknown.
    pub(crate) fn mark_unknown_as_empty(
        &mut self,
        holdings: &mut LocalVectors,
        node: &ThisNode,
        replica: &Replica,
    ) {
        while let Some(id) = self.unknown.pop_first() {
            let Some(gone) = self.peers.get_mut(&id) else { continue };
            let kind = &gone.peer.kind;
            let is_wanted = |scope: &&Scope| {
                let is_catalog = matches!(scope.kind(), ScopeKind::Catalog { .. });
                node.wants(scope) && kind.may_hold(scope) && (kind.is_hub() || !is_catalog)
            };
            for scope in replica.scopes().filter(is_wanted) {
                holdings.vector(scope, replica);
                gone.known.entry(scope.clone()).or_default();
            }
        }
    }
}

/// Tracking of missed changes.
impl DisconnectedPeers {
    /// Records `before` as the version vector of each disconnected hub, at a scope's first change since it
    /// disconnected.
    pub(crate) fn note_missed(
        &mut self,
        scope: &Scope,
        before: &Arc<VersionVector>,
        sessions: &SessionTable,
    ) {
        let peers = &mut self.peers;
        let unknown = &self.unknown;
        self.hubs.retain(|id| {
            let Some(gone) = peers.get_mut(id) else { return false };
            // Ignore a lingering session of a crashed process, which began before the remembered one.
            let is_newer = |session: &PeerSession| session.is_live() && session.since_ms >= gone.began_ms;
            let is_back = sessions.with_key(id.0).any(is_newer);
            // A hub of unknown state misses more than this change: see `mark_unknown_as_empty`.
            if !is_back && !unknown.contains(id) {
                let held = || PeerVectors { acked: before.clone(), acked_or_sent: before.clone() };
                gone.known.entry(scope.clone()).or_insert_with(held);
            }
            !is_back
        });
    }

    /// Drops the version vectors of revoked peers, so that they are not reported as lagging.
    pub(crate) fn forget_revoked(&mut self, replica: &Replica) {
        for (id, gone) in self.peers.iter_mut().filter(|(_, gone)| !gone.known.is_empty()) {
            if why_revoked(&gone.peer, replica).is_some() {
                gone.known.clear();
                self.hubs.remove(id);
            }
        }
    }
}
