//! What an engine says about its peers and its node, and the repair of what its store lost.

pub(super) mod conditions;
pub mod footprint;

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::capability::Capability;
use driftless_core::event::ChainId;
use driftless_core::event::version_vector::Vector;
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::{Engine, uplink};
use crate::proto::interest::{PeerId, PeerInfo, PeerKind, SessionId};
use crate::proto::limits::CAUGHT_UP_MS;
use crate::proto::output::Output;
use crate::proto::presence::{Lease, Presence};
use crate::proto::refusals::RefusedLog;
use crate::proto::session::Session;
use crate::proto::session::scopes::Known;
use crate::proto::session::site_lag::SiteLag;
use crate::proto::status::{Condition, Counters, CutTarget, PeerState, PeerStatus};

/// Peers.
impl Engine {
    /// Lists every peer, the connected ones first, by session.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let holdings = &self.exchange.holdings;
        let connected = self.sessions.values().map(|session| {
            let last = self.away.get(PeerId(session.peer.key));
            session.status(holdings.lag(session.scopes.all_known()), last.map(|gone| gone.reason.clone()))
        });
        let gone = self.away.without(&self.sessions).map(|gone| PeerStatus {
            peer: gone.peer.clone(),
            session: None,
            state: PeerState::Gone { since_ms: gone.since_ms },
            since_ms: gone.since_ms,
            lease: Lease::Gone { heard_ms: gone.heard_ms },
            lag_events: holdings.lag(gone.known.iter()),
            in_flight_bytes: 0,
            last_acked_ms: None,
            bytes_sent: 0,
            bytes_received: 0,
            reason: Some(gone.reason.clone()),
        });
        connected.chain(gone).collect()
    }

    /// Lists what peers said that they durably hold, in this session or the last one. A scope is missing if the peer
    /// had nothing to say of it.
    pub fn acknowledged(&self) -> impl Iterator<Item = (&PeerInfo, BTreeMap<Scope, Vector>)> {
        let acked = |(scope, known): (&Scope, &Known)| (scope.clone(), Vector::clone(&known.acked));
        let gone = self.away.without(&self.sessions);
        let gone = gone.map(move |gone| (&gone.peer, gone.known.iter().map(acked).collect()));
        let connected = self.sessions.values();
        connected
            .map(move |session| (&session.peer, session.scopes.all_known().map(acked).collect()))
            .chain(gone)
    }

    /// Tells whether this node holds all of a scope that some hub holds. Then what the own disk lost of it is back.
    ///
    /// A hub counts only after its session has lasted a while. A hub may send events without a word about what it
    /// holds, and they arrive in that while.
    pub fn has_all_of(&self, scope: &Scope, replica: &Replica) -> bool {
        let own = replica.vector(scope);
        self.sessions.hubs().any(|session| {
            session.is_compared(scope)
                && session.since_ms.saturating_add(CAUGHT_UP_MS) <= self.node.now_ms
                && session.scopes.known_of(scope).is_none_or(|known| known.acked.missing_in(&own) == 0)
        })
    }

    /// Returns whether this node holds all that the peer of a session is known to hold, as a complete state.
    ///
    /// [`PeerState::InSync`] describes the opposite direction: the peer lacks nothing of this node. An accepting hub
    /// sends a backlog unannounced, so its dialler may see `true` between the comparison and the first frame of events.
    pub fn has_caught_up_with(&self, id: SessionId, replica: &Replica) -> bool {
        self.sessions.get(&id).is_some_and(|session| {
            let is_compared =
                session.is_live() && !session.is_comparing() && !session.is_unknown(self.node.now_ms);
            let is_held = |(scope, known): (&Scope, &Known)| {
                known.acked.iter().all(|(chain, head)| replica.has_reached(scope, &chain, head.last_place()))
            };
            is_compared && !replica.is_catching_up() && session.scopes.all_known().all(is_held)
        })
    }

    /// Returns whether this site's node has all events of a scope of entries that a connected hub had at the comparison.
    ///
    /// A hub of an older release may send its backlog without a vector, so that this is `true` before the backlog ends.
    pub fn has_caught_up_on_entries(&self, scope: &Scope, replica: &Replica) -> bool {
        let is_stored = |known: &Known| {
            known.acked.iter().all(|(chain, head)| replica.has_reached(scope, &chain, head.last_place()))
        };
        self.sessions.hubs().any(|session| {
            session.is_compared(scope)
                && session.has_compared(scope, &self.node)
                && session.scopes.known_of(scope).is_none_or(is_stored)
        })
    }

    /// Returns whether the peer of a session has acknowledged a chain of a scope up to `seq`, which this node holds.
    ///
    /// An acceptor learns that nothing differs only from the dialler's silence. `has_peer_compared` says that the
    /// transport knows the dialler to have finished its comparison.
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

    /// Lists the connected peers that have acknowledged a chain of a scope up to `seq`, which this node holds.
    pub fn acknowledged_by(&self, place: (&Scope, &ChainId, u64)) -> impl Iterator<Item = &PeerInfo> {
        let sessions = self.sessions.values();
        sessions
            .filter(move |session| self.is_acknowledged(session.id, place, false))
            .map(|session| &session.peer)
    }

    /// Tells whether a session with a node is open. A shell does not dial it then.
    pub fn is_connected(&self, key: Author) -> bool {
        self.sessions.has_key(key)
    }

    /// Tells whether the peer of a session has greeted, and serves blobs.
    pub fn offers_blobs(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.supports(Capability::Blobs))
    }

    /// Tells whether both sides of a session have greeted.
    pub fn is_live(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(Session::is_live)
    }

    /// Tells whether a node of this site with a smaller key says that it has an uplink. Its session has to be live.
    pub fn uplink_elsewhere(&self) -> bool {
        uplink::elsewhere(&self.sessions, &self.node).any(|other| other.peer.key < self.node.config.local.key)
    }

    /// Tells whether a node of this site is known to have a session with a hub. This node counts, too.
    pub fn site_has_uplink(&self) -> bool {
        !self.sessions.hub_ids().is_empty() || uplink::elsewhere(&self.sessions, &self.node).next().is_some()
    }
}

/// The node.
impl Engine {
    /// Gives what this node knows of the presence of sites and hubs.
    pub fn presence(&self) -> &Presence {
        self.presence.known()
    }

    /// Gives what this hub knows about the sites of each connected hub, by that hub's name.
    ///
    /// A hub is missing until it has reported. Hubs of the first release never do.
    pub fn site_lags(&self) -> BTreeMap<String, Arc<SiteLag>> {
        let counts = |session: &&Session| session.boot() == self.presence.boot_of(PeerId(session.peer.key));
        let report =
            |session: &Session| Some((session.peer.kind.to_string(), session.reports.heard.clone()?));
        self.sessions.hubs().filter(counts).filter_map(report).collect()
    }

    /// Lists what an operator should know, oldest first.
    pub fn conditions(&self) -> &[Condition] {
        self.conditions.raised()
    }

    /// Gives the counts since the engine was made.
    pub fn counters(&self) -> Counters {
        let sent = self.exchange.counters();
        let taken = self.intake.counters();
        Counters {
            violations: self.gate.violations(),
            events_accepted: taken.events_accepted,
            events_duplicate: taken.events_duplicate,
            events_refused: taken.events_refused,
            repairs: self.repair.count(),
            ..sent
        }
    }

    /// Gives the record of what this node refused, with peers and reasons.
    pub fn refused(&self) -> &RefusedLog {
        self.gate.refused()
    }

    /// Counts the bytes of events that are on their way to all peers.
    pub fn in_flight_bytes(&self) -> usize {
        self.sessions.values().map(|session| session.queue.in_flight_bytes()).sum()
    }

    /// Lists the cuts in force, and when they end.
    pub fn cuts(&self) -> impl Iterator<Item = (&CutTarget, Option<u64>)> {
        self.gate.cuts()
    }

    /// Tells whether an operator has cut the link to a peer. A shell does not dial it then.
    pub fn is_cut(&self, peer: &PeerKind) -> bool {
        self.gate.is_cut(peer, self.node.now_ms)
    }

    /// Gives a scope that the hubs cannot use as it is: no peer says to have what is missing of it. The engine has
    /// asked peers again and again by then. See [`Replica::give_up`].
    pub fn hopeless(&self, replica: &Replica) -> Option<Scope> {
        self.repair.hopeless(&self.sessions, &self.node, replica)
    }

    /// Asks a peer for every scope of which something is missing. Returns for how many scopes it asked.
    ///
    /// The engine asks another peer than last time. It leaves a peer alone that is being compared, or that still owes
    /// the answer to such a demand. Of very many scopes, those have their turn for which it asked least.
    pub fn ask_for_missing(&mut self, now_ms: u64, replica: &Replica, out: &mut Vec<Output>) -> usize {
        self.node.advance(now_ms);
        let asked =
            self.repair.ask(&mut self.sessions, &mut self.exchange.holdings, &self.node, replica, out);
        self.plan_reports();
        asked
    }
}
