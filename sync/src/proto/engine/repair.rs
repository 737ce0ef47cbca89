//! Repair: re-fetches from peers the events that the local store lost.
//!
//! The replica knows what is missing, and provides a reduced version vector to request it. The events then arrive as
//! any others do. Each call asks one peer per scope, rotating through them with hubs first. The caller repeats this
//! until nothing is missing.
//!
//! A peer that receives the reduced vector considers this node to be behind. It gets the full vector once the scope is
//! repaired.

use std::collections::BTreeMap;

use driftless_core::name::Scope;
use driftless_core::replica::{MissingRange, Replica};

use super::exchange::holdings::LocalVectors;
use super::sessions::SessionTable;
use crate::proto::frame::VectorRequest;
use crate::proto::interest::SessionId;
use crate::proto::output::Output;
use crate::proto::this_node::ThisNode;

/// Number of requests for a scope's missing events after which they may be declared lost. Requests are ten seconds
/// apart.
const GIVE_UP_AFTER: u32 = 6;
/// Minimum interval at which a peer's resend requests count as failed repair attempts. A peer sends them when it cannot
/// apply what it received.
const RESEND_REQUEST_INTERVAL_MS: u64 = 10_000;
/// Maximum number of scopes requested in one call, because peers rate-limit log searches.
const SCOPES_PER_CALL_MAX: usize = 64;

/// Progress of re-fetching the events that the local store lost, by scope.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    searches: BTreeMap<Scope, RepairAttempts>,
    /// Total number of repair requests sent.
    count: u64,
}

/// The attempts so far to repair one scope.
#[derive(Debug, Default)]
struct RepairAttempts {
    /// The session that was asked last.
    last: Option<SessionId>,
    /// Number of repair requests sent, plus resend requests that showed a peer to lack the events too.
    times: u32,
    demanded_ms: Option<u64>,
    /// Whether, at the last check, the attempts were exhausted and no peer had the missing events.
    is_unrecoverable: bool,
}

impl Repair {
    /// Returns the total number of repair requests sent.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Sends a repair request for each scope with missing events, up to the limit per call. Returns the number sent.
    pub(crate) fn ask(
        &mut self,
        sessions: &mut SessionTable,
        holdings: &mut LocalVectors,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> usize {
        let mut asked = 0;
        for scope in self.due(sessions, replica) {
            if asked == SCOPES_PER_CALL_MAX {
                break;
            }
            let Some(id) = self.next_peer(&scope, sessions, node) else { continue };
            let Some(session) = sessions.get_mut(id) else { continue };
            let search = self.searches.entry(scope.clone()).or_default();
            search.last = Some(id);
            search.times = search.times.saturating_add(1);
            self.count += 1;
            holdings.send_vector(session, &scope, VectorRequest::Restart, replica, out);
            asked += 1;
        }
        self.searches.retain(|scope, _| replica.is_faulty(scope));
        holdings.correct_understated(sessions, node, replica, out);
        asked
    }

    /// Returns the scopes to request, those with the fewest attempts first.
    fn due(&self, sessions: &SessionTable, replica: &Replica) -> Vec<Scope> {
        let times = |scope: &Scope| self.searches.get(scope).map_or(0, |search| search.times);
        let last = |scope: &Scope| self.searches.get(scope).and_then(|search| search.last);
        // Events that a sender omitted were not lost from disk. Request them up to the attempt limit, and once more
        // whenever another hub connects.
        let is_due = |(scope, faults): &(&Scope, &[MissingRange])| {
            times(scope) < GIVE_UP_AFTER
                || !faults.iter().all(MissingRange::is_left_out)
                || last(scope) < sessions.hub_ids().last().copied()
        };
        let mut scopes: Vec<Scope> =
            replica.faults().filter(is_due).map(|(scope, _)| scope.clone()).collect();
        scopes.sort_by_key(times);
        scopes
    }

    fn next_peer(&self, scope: &Scope, sessions: &SessionTable, node: &ThisNode) -> Option<SessionId> {
        let last = self.searches.get(scope).and_then(|search| search.last);
        let others = sessions.iter().filter(|(id, _)| !sessions.hub_ids().contains(id));
        let all = sessions.hubs().chain(others.map(|(_, session)| session));
        let may_be_asked =
            all.filter(|session| !session.scopes.is_busy(scope) && session.shares(scope, node));
        let order: Vec<SessionId> = may_be_asked.map(|session| session.id).collect();
        let turn = last.and_then(|last| order.iter().position(|id| *id == last)).map_or(0, |at| at + 1);
        order.get(turn).or_else(|| order.first()).copied()
    }
}

/// Detection of unrecoverable losses.
impl Repair {
    /// Returns a scope whose missing events no peer has, once the attempts are exhausted.
    pub(crate) fn unrecoverable_scope(
        &self,
        sessions: &SessionTable,
        node: &ThisNode,
        replica: &Replica,
    ) -> Option<Scope> {
        let was_hopeless =
            |scope: &Scope| self.searches.get(scope).is_some_and(|search| search.is_unrecoverable);
        let mut faults = replica.faults();
        let found = faults.find(|(scope, faults)| {
            was_hopeless(scope) || self.is_unrecoverable(scope, faults, sessions, node)
        });
        found.map(|(scope, _)| scope.clone())
    }

    fn is_unrecoverable(
        &self,
        scope: &Scope,
        faults: &[MissingRange],
        sessions: &SessionTable,
        node: &ThisNode,
    ) -> bool {
        let asked = self.searches.get(scope).map_or(0, |search| search.times);
        let mut peers = sessions.values().filter(|session| session.shares(scope, node)).peekable();
        let is_compared = peers.peek().is_some();
        let mut has_hub = false;
        let mut lacking = vec![true; faults.len()];
        for session in peers {
            if !session.is_compared(scope) {
                return false;
            }
            has_hub |= session.is_hub();
            // Without a recorded version vector, the peer has the same events as this node.
            for (lacks, fault) in lacking.iter_mut().zip(faults) {
                let known = session.scopes.known_of(scope);
                let is_behind = known.is_some_and(|known| known.acked.seq(&fault.chain) < fault.to_seq);
                *lacks &= !fault.is_left_out() && (is_behind || fault.is_dropped_elsewhere());
            }
        }
        asked >= GIVE_UP_AFTER && is_compared && has_hub && lacking.contains(&true)
    }

    /// Counts a peer's resend request for a damaged scope as a failed repair attempt, since the peer lacks the same
    /// events. It may end the session before this node has asked it.
    pub(crate) fn note_resend_request(
        &mut self,
        scope: &Scope,
        sessions: &SessionTable,
        node: &ThisNode,
        replica: &Replica,
    ) {
        let Some((_, faults)) = replica.faults().find(|(faulty, _)| *faulty == scope) else { return };
        let search = self.searches.entry(scope.clone()).or_default();
        if search.demanded_ms.is_some_and(|before_ms| node.now_ms < before_ms + RESEND_REQUEST_INTERVAL_MS) {
            return;
        }
        search.demanded_ms = Some(node.now_ms);
        search.times = search.times.saturating_add(1);
        let is_hopeless = self.is_unrecoverable(scope, faults, sessions, node);
        self.searches.entry(scope.clone()).or_default().is_unrecoverable = is_hopeless;
    }
}
