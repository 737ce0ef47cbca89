//! Admission control for sessions, and the log of refusals.
//!
//! The decision depends on the fleet's documents, operators' link cuts and the sites' quotas. The documents take
//! precedence: a peer's certificate matters only if they do not enrol it. It is then refused if the issuing hub was
//! revoked, which the transport determines.

use std::collections::BTreeMap;

use driftless_core::authority::Enrolment;
use driftless_core::replica::{RejectedEvent, Replica};

use crate::proto::interest::{PeerInfo, PeerKind};
use crate::proto::quota::IngestQuotas;
use crate::proto::reason::Reason;
use crate::proto::refusals::RefusedLog;
use crate::proto::status::CutTarget;
use crate::proto::this_node::ThisNode;

/// Admission control for sessions, with a log of refusals.
#[derive(Debug, Default)]
pub(crate) struct SessionGate {
    /// Links that an operator has cut, each with its expiry if it has one.
    cuts: BTreeMap<CutTarget, Option<u64>>,
    quotas: IngestQuotas,
    refused: RefusedLog,
    violations: u64,
}

impl SessionGate {
    /// Returns the reason to refuse a new session with a peer, if any. `sessions` is the current number of sessions.
    pub(crate) fn refusal(
        &self,
        peer: &PeerInfo,
        sessions: usize,
        node: &ThisNode,
        replica: &Replica,
    ) -> Option<Reason> {
        let limits = node.limits();
        if sessions >= limits.sessions_max {
            Some(Reason::Full { max: limits.sessions_max })
        } else if let Some(reason) = why_revoked(peer, replica) {
            Some(reason)
        } else if replica.no_room().is_some() {
            Some(Reason::NoRoom)
        } else if self.is_cut(&peer.kind, node.now_ms) {
            Some(Reason::Cut)
        } else {
            self.quotas.refusal(peer, node.now_ms, limits)
        }
    }

    /// Returns the reason to reject a peer's key, if any, and logs it as a refusal. `is_vouched` is false if the issuer
    /// of the peer's certificate was revoked.
    pub(crate) fn check_key(
        &mut self,
        now_ms: u64,
        peer: &PeerInfo,
        is_vouched: bool,
        replica: &Replica,
    ) -> Option<Reason> {
        let is_unknown = || !is_vouched && !is_enrolled(peer, replica);
        let reason = why_revoked(peer, replica).or_else(|| is_unknown().then_some(Reason::Unvouched))?;
        self.refused.record_session_end(now_ms, peer, &reason);
        Some(reason)
    }

    /// Charges `bytes` to a peer's ingest quota. Fails if the quota is exceeded.
    pub(crate) fn spend(&mut self, peer: &PeerInfo, bytes: u64, node: &ThisNode) -> Result<(), Reason> {
        self.quotas.spend(peer, bytes, node.now_ms, node.limits())
    }

    /// Drops the quota entries that have fully recovered.
    pub(crate) fn sweep(&mut self, node: &ThisNode) {
        self.quotas.sweep(node.now_ms, node.limits());
    }
}

/// Link cuts by operators.
impl SessionGate {
    pub(crate) fn cut(&mut self, target: CutTarget, until_ms: Option<u64>) {
        self.cuts.insert(target, until_ms);
    }

    /// Lifts a cut. Returns false if there was none.
    pub(crate) fn heal(&mut self, target: &CutTarget) -> bool {
        match target {
            CutTarget::All => !std::mem::take(&mut self.cuts).is_empty(),
            CutTarget::Named(_) => self.cuts.remove(target).is_some(),
        }
    }

    pub(crate) fn cuts(&self) -> impl Iterator<Item = (&CutTarget, Option<u64>)> {
        self.cuts.iter().map(|(target, until_ms)| (target, *until_ms))
    }

    /// Returns whether an operator has cut the link to a peer.
    pub(crate) fn is_cut(&self, peer: &PeerKind, now_ms: u64) -> bool {
        let in_force = self.cuts.iter().filter(|(_, until_ms)| until_ms.is_none_or(|until| until > now_ms));
        in_force.into_iter().any(|(target, _)| match target {
            CutTarget::All => true,
            CutTarget::Named(name) => peer.answers_to(name),
        })
    }

    /// Removes the cuts that have expired.
    pub(crate) fn end_cuts(&mut self, now_ms: u64) {
        self.cuts.retain(|_, until_ms| until_ms.is_none_or(|until_ms| until_ms > now_ms));
    }

    /// Returns when the next cut expires.
    pub(crate) fn next_timeout(&self) -> Option<u64> {
        self.cuts.values().copied().flatten().min()
    }
}

/// The refusal log.
impl SessionGate {
    pub(crate) fn refused(&self) -> &RefusedLog {
        &self.refused
    }

    pub(crate) fn violations(&self) -> u64 {
        self.violations
    }

    /// Logs the events of a peer that the replica rejected.
    pub(crate) fn note_events(&mut self, peer: &PeerInfo, refused: &[RejectedEvent], node: &ThisNode) {
        refused.iter().for_each(|refusal| self.refused.record_event(node.now_ms, peer, refusal));
    }

    /// Logs the end of a session, and counts it if it is a protocol violation.
    pub(crate) fn note_end(&mut self, peer: &PeerInfo, reason: &Reason, now_ms: u64) {
        self.refused.record_session_end(now_ms, peer, reason);
        self.violations += u64::from(matches!(reason, Reason::Violation(_)));
    }
}

/// Returns why the fleet's documents invalidate a peer's key, if they do: revocation, decommissioning, or a revoked
/// enroller.
pub(crate) fn why_revoked(peer: &PeerInfo, replica: &Replica) -> Option<Reason> {
    let authority = replica.authority();
    let is_ended = || peer.kind.own_scope().is_some_and(|scope| authority.is_ended(&peer.key, &scope));
    match authority.is_revoked(&peer.key) {
        true if is_ended() => Some(Reason::Decommissioned),
        true => Some(Reason::Revoked),
        false => authority.is_disowned(&peer.key).then_some(Reason::Unvouched),
    }
}

/// Returns whether a peer's key has a valid enrolment for the role and name in its certificate.
pub(crate) fn is_enrolled(peer: &PeerInfo, replica: &Replica) -> bool {
    replica.authority().counted(&peer.key).any(|enrolment| match (enrolment, &peer.kind) {
        (Enrolment::Hub { name }, PeerKind::Hub { name: own, .. }) => name == own,
        (Enrolment::Site { namespace, site, node }, PeerKind::Site { namespace: n, site: s, node: own }) => {
            (namespace, site, node) == (n, s, own)
        }
        _ => false,
    })
}
