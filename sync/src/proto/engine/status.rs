//! Status API of the engine: peers, acknowledgements, conditions and counters, and the entry points of repair.

pub(super) mod conditions;
pub mod footprint;

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::capability::Capability;
use driftless_core::event::ChainId;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::{SyncEngine, uplink};
use crate::proto::interest::{PeerId, PeerInfo, PeerKind, SessionId};
use crate::proto::limits::CAUGHT_UP_MS;
use crate::proto::output::Output;
use crate::proto::presence::{Lease, Presence};
use crate::proto::refusals::RefusedLog;
use crate::proto::session::PeerSession;
use crate::proto::session::scopes::PeerVectors;
use crate::proto::session::site_lag::SiteLag;
use crate::proto::status::{CutTarget, EngineCounters, PeerState, PeerStatus, SyncCondition};

/// Status of peers.
impl SyncEngine {
    /// Returns the status of every peer: connected ones first, by session id, then disconnected ones.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let holdings = &self.exchange.holdings;
        let connected = self.sessions.values().map(|session| self.status_of(session));
        let gone = self.disconnected.without(&self.sessions).map(|gone| PeerStatus {
            peer: gone.peer.clone(),
            session: None,
            state: PeerState::Gone { since_ms: gone.since_ms },
            since_ms: gone.since_ms,
            lease: Lease::Gone { heard_ms: gone.last_seen_ms },
            lag_events: holdings.lag(gone.known.iter()),
            in_flight_bytes: 0,
            last_acked_ms: None,
            bytes_sent: 0,
            bytes_received: 0,
            reason: Some(gone.reason.clone()),
        });
        connected.chain(gone).collect()
    }

    /// Returns the status of the nodes of one site that have completed their handshake, without a scan of all peers.
    pub fn live_peers_of(&self, site: &Scope) -> Vec<PeerStatus> {
        let sessions = self.sessions.interested(site).into_iter().filter_map(|id| self.sessions.get(&id));
        let of_site = sessions.filter(|session| session.peer.kind.own_scope().as_ref() == Some(site));
        of_site.map(|session| self.status_of(session)).collect()
    }

    fn status_of(&self, session: &PeerSession) -> PeerStatus {
        let last = self.disconnected.get(PeerId(session.peer.key));
        session.status(
            self.exchange.holdings.lag(session.scopes.all_known()),
            last.map(|gone| gone.reason.clone()),
        )
    }

    /// Iterates over the version vectors that each peer has acknowledged as durable, in its current or last session. A
    /// scope is absent if no vector was recorded for it.
    pub fn acknowledged(&self) -> impl Iterator<Item = (&PeerInfo, BTreeMap<Scope, VersionVector>)> {
        let acked =
            |(scope, known): (&Scope, &PeerVectors)| (scope.clone(), VersionVector::clone(&known.acked));
        let gone = self.disconnected.without(&self.sessions);
        let gone = gone.map(move |gone| (&gone.peer, gone.known.iter().map(acked).collect()));
        let connected = self.sessions.values();
        connected
            .map(move |session| (&session.peer, session.scopes.all_known().map(acked).collect()))
            .chain(gone)
    }

    /// Returns whether this node stores all of a scope's events that some connected hub stores, so that any locally
    /// lost ones are restored.
    ///
    /// A hub counts only after its session has lasted a grace period, because it may send events without a version
    /// vector.
    pub fn has_all_of(&self, scope: &Scope, replica: &Replica) -> bool {
        let own = replica.vector(scope);
        self.sessions.hubs().any(|session| {
            session.is_compared(scope)
                && session.since_ms.saturating_add(CAUGHT_UP_MS) <= self.node.now_ms
                && session.scopes.known_of(scope).is_none_or(|known| known.acked.missing_in(&own) == 0)
        })
    }

    /// Returns whether this node stores everything that the session's peer is known to store, as a complete state.
    ///
    /// [`PeerState::InSync`] describes the opposite direction: the peer lacks nothing of this node. An accepting hub
    /// sends a backlog unannounced, so its dialler may see `true` between the comparison and the first event frame.
    pub fn has_caught_up_with(&self, id: SessionId, replica: &Replica) -> bool {
        self.sessions.get(&id).is_some_and(|session| {
            let is_compared = session.is_live()
                && !session.is_comparing()
                && !session.has_unknown_differences(self.node.now_ms);
            let is_held = |(scope, known): (&Scope, &PeerVectors)| {
                known.acked.iter().all(|(chain, head)| replica.has_reached(scope, &chain, head.last_place()))
            };
            is_compared && !replica.is_catching_up() && session.scopes.all_known().all(is_held)
        })
    }

    /// Returns whether this site's node has all events of a scope of entries that a connected hub had at the comparison.
    ///
    /// A hub of an older release may send its backlog without a vector, so that this is `true` before the backlog ends.
    pub fn has_caught_up_on_entries(&self, scope: &Scope, replica: &Replica) -> bool {
        let is_stored = |known: &PeerVectors| {
            known.acked.iter().all(|(chain, head)| replica.has_reached(scope, &chain, head.last_place()))
        };
        self.sessions.hubs().any(|session| {
            session.is_compared(scope)
                && session.has_compared(scope, &self.node)
                && session.scopes.known_of(scope).is_none_or(is_stored)
        })
    }

    /// Returns whether the session's peer has acknowledged a chain of a scope up to `seq`, which this node must store.
    ///
    /// An acceptor can infer that nothing differs only from the dialler's silence. Pass `has_peer_compared` if the
    /// transport knows that the dialler has finished its comparison.
    pub fn is_acknowledged(
        &self,
        id: SessionId,
        (scope, chain, seq): (&Scope, &ChainId, u64),
        has_peer_compared: bool,
    ) -> bool {
        self.sessions.get(&id).is_some_and(|session| {
            let is_compared = session.is_compared(scope)
                && !session.scopes.awaits_answer(scope)
                && (has_peer_compared || !session.root_differs);
            session.shares(scope, &self.node)
                && match session.scopes.known_of(scope) {
                    Some(known) => is_compared && known.acked.covers(chain, seq),
                    None => is_compared,
                }
        })
    }

    /// Iterates over the connected peers that have acknowledged a chain of a scope up to the given sequence number,
    /// which this node must store.
    pub fn acknowledged_by(&self, place: (&Scope, &ChainId, u64)) -> impl Iterator<Item = &PeerInfo> {
        let sessions = self.sessions.values();
        sessions
            .filter(move |session| self.is_acknowledged(session.id, place, false))
            .map(|session| &session.peer)
    }

    /// Returns whether a session with this key is open, in which case the caller need not dial it.
    pub fn is_connected(&self, key: Author) -> bool {
        self.sessions.has_key(key)
    }

    /// Returns whether the session's peer advertised in its handshake that it serves blobs.
    pub fn offers_blobs(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.supports(Capability::Blobs))
    }

    /// Returns whether a session's handshake is complete.
    pub fn is_live(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(PeerSession::is_live)
    }

    /// Returns whether another node of this site, with a smaller key and a live session, reports that it has an uplink.
    pub fn uplink_elsewhere(&self) -> bool {
        uplink::siblings_with_uplink(&self.sessions, &self.node)
            .any(|other| other.peer.key < self.node.config.local.key)
    }

    /// Returns whether any node of this site, including this one, is known to have a session with a hub.
    pub fn site_has_uplink(&self) -> bool {
        !self.sessions.hub_ids().is_empty()
            || uplink::siblings_with_uplink(&self.sessions, &self.node).next().is_some()
    }
}

/// Status of this node.
impl SyncEngine {
    /// Returns this node's view of which sites and hubs are connected.
    pub fn presence(&self) -> &Presence {
        self.presence.known()
    }

    /// Returns the latest site lag report of each connected hub, by that hub's name.
    ///
    /// A hub is absent until it has reported. Hubs of the first release never do.
    pub fn site_lags(&self) -> BTreeMap<String, Arc<SiteLag>> {
        let counts =
            |session: &&PeerSession| session.boot() == self.presence.epoch_of(PeerId(session.peer.key));
        let report =
            |session: &PeerSession| Some((session.peer.kind.to_string(), session.reports.received.clone()?));
        self.sessions.hubs().filter(counts).filter_map(report).collect()
    }

    /// Returns the conditions to report to operators, oldest first.
    pub fn conditions(&self) -> &[SyncCondition] {
        self.conditions.raised()
    }

    /// Returns the counters accumulated since the engine was created.
    pub fn counters(&self) -> EngineCounters {
        let sent = self.exchange.counters();
        let taken = self.intake.counters();
        EngineCounters {
            violations: self.gate.violations(),
            events_accepted: taken.events_accepted,
            events_duplicate: taken.events_duplicate,
            events_refused: taken.events_refused,
            repairs: self.repair.count(),
            ..sent
        }
    }

    /// Returns the log of sessions and events that this node refused, with peers and reasons.
    pub fn refused(&self) -> &RefusedLog {
        self.gate.refused()
    }

    /// Returns the total bytes of event frames that are sent but not yet acknowledged.
    pub fn in_flight_bytes(&self) -> usize {
        self.sessions.values().map(|session| session.queue.in_flight_bytes()).sum()
    }

    /// Iterates over the active link cuts and their expiry times.
    pub fn cuts(&self) -> impl Iterator<Item = (&CutTarget, Option<u64>)> {
        self.gate.cuts()
    }

    /// Returns whether an operator has cut the link to a peer, in which case the caller must not dial it.
    pub fn is_cut(&self, peer: &PeerKind) -> bool {
        self.gate.is_cut(peer, self.node.now_ms)
    }

    /// Returns a scope with lost events that repeated requests could not recover from any peer, if there is one. See
    /// [`Replica::give_up`].
    pub fn unrecoverable_scope(&self, replica: &Replica) -> Option<Scope> {
        self.repair.unrecoverable_scope(&self.sessions, &self.node, replica)
    }

    /// Requests from peers the events that the local store lost. Returns the number of scopes requested.
    ///
    /// Each call rotates to the next peer, skipping those that are still comparing the scope or owe a reply to such a
    /// request. If there are too many scopes for one call, those with the fewest attempts go first.
    pub fn ask_for_missing(&mut self, now_ms: u64, replica: &Replica, out: &mut Vec<Output>) -> usize {
        self.node.advance(now_ms);
        let asked =
            self.repair.ask(&mut self.sessions, &mut self.exchange.holdings, &self.node, replica, out);
        self.plan_reports();
        asked
    }
}
