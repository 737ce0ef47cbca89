//! Anti-entropy with one peer: compares scopes one by one, and queues the events that the peer lacks.
//!
//! A comparison ends with the peer's version vector for each scope that differs. Equal scopes need no per-session
//! vector. Once the session is live, this node pushes each commit, and a peer that lacks dependencies requests them.
//!
//! [`LocalVectors`] tracks what this node stores, and [`EventSender`] sends events. Only this module connects the two.

mod fast_forward;
pub(super) mod gossip;
pub(super) mod holdings;
pub(super) mod reconcile;
pub(super) mod sender;

use std::sync::Arc;

use driftless_core::capability::{Capabilities, Capability};
use driftless_core::event::version_vector::VersionVector;
use driftless_core::log::EarlierLogState;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use self::holdings::{LocalVectors, scope_digest};
use self::sender::EventSender;
use crate::proto::frame::{Frame, HandshakeDigests, Hello, ScopeSummary, VectorRequest};
use crate::proto::interest::{Class, Interest};
use crate::proto::output::Output;
use crate::proto::reason::{EngineInputError, Violation};
use crate::proto::reconciliation::summary::{first_bytes, tag};
use crate::proto::session::reconciliation::ReconciliationStage;
use crate::proto::session::scopes::ComparisonStage;
use crate::proto::session::{PeerSession, SessionPhase};
use crate::proto::status::EngineCounters;
use crate::proto::this_node::{SCHEMA_VERSIONS, ThisNode};

/// Maximum number of differing scopes per session.
const DIFFERING_MAX: usize = 65_536;
/// Maximum number of outstanding version vector requests per session.
const AWAITING_MAX: usize = 64;

/// The anti-entropy state of a node: its own version vectors and its event sender.
pub(crate) struct ScopeExchange {
    pub(super) holdings: LocalVectors,
    pub(super) sender: EventSender,
    /// Number of times this node asked a peer to resend a scope.
    restarts: u64,
}

/// The reply that a peer's version vector requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VectorReply {
    /// No reply.
    Nothing,
    /// A confirmation that this node stores everything in the peer's version vector.
    Covered,
    /// This node's version vector.
    Vector,
}

impl ScopeExchange {
    pub(crate) fn new() -> Self {
        Self { holdings: LocalVectors::default(), sender: EventSender::new(), restarts: 0 }
    }

    pub(crate) fn counters(&self) -> EngineCounters {
        EngineCounters { restarts: self.restarts, ..self.sender.counters() }
    }
}

/// Handshake.
impl ScopeExchange {
    /// Sends `Hello`. An acceptor passes the dialler's interest as `peer`; if it replicates everything, it sends
    /// digests for those scopes.
    pub(crate) fn send_hello(
        &mut self,
        session: &mut PeerSession,
        peer: Option<&Interest>,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let own = &node.config.interest;
        let listed: Option<Vec<Scope>> = match (own, peer) {
            (Interest::Scopes(scopes), _) | (Interest::All, Some(Interest::Scopes(scopes))) => {
                Some(scopes.iter().cloned().collect())
            }
            (Interest::All, _) => None,
        };
        let mut advertised = vec![];
        let holdings = match listed {
            Some(scopes) => {
                let mut held = Vec::with_capacity(scopes.len());
                for scope in scopes {
                    let own = self.holdings.vector(&scope, replica);
                    held.push(scope_digest(&scope, &own, replica));
                    advertised.push((scope, own));
                }
                HandshakeDigests::Scopes(held)
            }
            None => HandshakeDigests::Root(self.holdings.root(replica)),
        };
        let hello = Hello {
            protocol: node.config.protocol,
            schema: SCHEMA_VERSIONS,
            fleet: replica.fleet(),
            boot: replica.boot(),
            interest: own.clone(),
            holdings,
            knows_entries: true,
            offers_blobs: node.offers_blobs,
            capabilities: Capabilities::CURRENT.with(Capability::Blobs, node.offers_blobs),
        };
        session.send(&Frame::Hello(hello), Class::Control, out);
        advertised.into_iter().for_each(|(scope, own)| session.scopes.record_sent_summary(&scope, own));
        if let SessionPhase::Handshake { listed, .. } = &mut session.phase {
            *listed = Some(own.clone());
        }
    }

    /// Compares the digests in the peer's `Hello` with this node's. `listed` is the interest that this node advertised.
    pub(crate) fn compare(
        &mut self,
        session: &mut PeerSession,
        hello: &Hello,
        listed: &Interest,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let held = match &hello.holdings {
            HandshakeDigests::Scopes(held) => held,
            HandshakeDigests::Root(root) => {
                let everything =
                    [&hello.interest, &node.config.interest].iter().all(|i| **i == Interest::All);
                if everything && *root != self.holdings.root(replica) {
                    if session.peer.dialled {
                        self.start_reconciliation(session, replica, out)?
                    } else {
                        session.root_differs = true
                    }
                }
                return Ok(());
            }
        };
        let listing = if hello.interest == Interest::All { listed } else { &hello.interest };
        let scopes: Vec<Scope> = listing.listed().cloned().collect();
        if scopes.len() != held.len() {
            return Err(Violation::Digests { expected: scopes.len(), found: held.len() }.into());
        }
        for (scope, held) in scopes.iter().zip(held) {
            let advertised = session.scopes.sent_summary(scope).cloned();
            self.compare_scope(session, scope, (advertised, held), node, replica, out)?;
        }
        // The peer will not reply about the other scopes that this node listed.
        listed
            .listed()
            .filter(|scope| !listing.contains(scope))
            .for_each(|scope| session.scopes.clear_sent_summary(scope));
        Ok(())
    }
}

/// Comparison of one scope.
impl ScopeExchange {
    /// Compares one scope by digest. If equal, marks it in sync. If one side is strictly behind, the other sends the
    /// rest: see [`fast_forward`]. Otherwise the two exchange version vectors.
    ///
    /// `advertised` is the version vector whose digest the peer received and compares with `theirs`, if it does. Both
    /// sides decide by the advertised states rather than their current ones, so they agree on who sends next.
    pub(crate) fn compare_scope(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        (advertised, theirs): (Option<Arc<VersionVector>>, &ScopeSummary),
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        if !session.shares(scope, node) {
            return Ok(());
        }
        let own = self.holdings.vector(scope, replica);
        let is_answered = advertised.is_some();
        let advertised = advertised.unwrap_or_else(|| own.clone());
        let ours = if advertised == own {
            scope_digest(scope, &own, replica)
        } else {
            ScopeSummary { events: advertised.events(), digest: first_bytes(&advertised.digest().0) }
        };
        if ours == *theirs {
            if advertised != own {
                self.catch_up(session, scope, Arc::unwrap_or_clone(advertised), replica)?;
                session.record_covered(scope, node);
                return Ok(());
            }
            if session.is_hub() {
                session.scopes.set_advertised(scope, own.clone());
            }
            session.record_peer_vector(scope, own.clone(), &own);
            if !is_answered {
                session.queue_covered(scope, node);
            }
            return Ok(());
        }
        if session.scopes.differing().len() >= DIFFERING_MAX {
            return Err(Violation::Limit { what: "differing scopes", max: DIFFERING_MAX }.into());
        }
        if is_answered && ours.events < theirs.events {
            session.scopes.set_stage(scope, ComparisonStage::Expected(tag(scope)));
            return Ok(());
        }
        // No watermark covers entries, so a site's node needs the version vector to know when it has caught up on them.
        let needs_vector = !session.is_hub() && matches!(scope.kind(), ScopeKind::Entries { .. });
        if ours.events > theirs.events
            && !needs_vector
            && self.try_fast_forward(session, scope, theirs, replica)?
        {
            session.queue_covered(scope, node);
            return Ok(());
        }
        session.scopes.set_stage(scope, ComparisonStage::Waiting);
        if is_answered {
            session.scopes.clear_sent_summary(scope);
        }
        self.request_vectors(session, replica, out);
        Ok(())
    }

    /// Starts the version vector exchange for waiting scopes, up to the limit of outstanding requests.
    pub(crate) fn request_vectors(
        &mut self,
        session: &mut PeerSession,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        for scope in session.scopes.start_requests(AWAITING_MAX) {
            self.holdings.send_vector(session, &scope, VectorRequest::Reply, replica, out);
        }
        session.send_page_differences(out);
    }

    /// Handles the peer's version vector of a scope, and queues the events that it lacks. Returns the reply that is
    /// due.
    pub(crate) fn handle_vector(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        (vector, ask): (VersionVector, VectorRequest),
        node: &ThisNode,
        replica: &Replica,
    ) -> Result<VectorReply, EngineInputError> {
        let own = self.holdings.vector(scope, replica);
        let was_sent = session.scopes.take_sent_vector(scope);
        session.scopes.handle_tag_collision(scope);
        // The peer may be waiting for a version vector that is still queued here. The code below completes the
        // comparison, so it must be sent as the reply.
        let stage = session.scopes.stage(scope);
        let is_promised = stage == ComparisonStage::Waiting;
        let is_listed = match &mut session.reconciliation {
            Some(ReconciliationStage::Listing { offered, .. }) => offered.remove(scope).is_some(),
            _ => false,
        };
        // Each version vector costs a log search, which is rate-limited. A scope's first, and those offered or
        // requested, are exempt.
        let is_free = match ask {
            VectorRequest::Restart => session.scopes.take_offer(scope),
            VectorRequest::Reply | VectorRequest::Nothing => {
                is_listed || stage.is_comparing() || session.scopes.known_of(scope).is_none()
            }
        };
        if !is_free {
            session.charge_log_scan(node)?;
        }
        let covered = vector
            .iter()
            .all(|(chain, head)| own.head(&chain).is_some_and(|own| own == head || own.seq > head.seq));
        // Drop a site's claims about chains unknown here: they cannot be verified and could be arbitrarily many.
        let vector = if session.is_hub() {
            vector
        } else {
            vector.iter().filter(|(chain, _)| own.head(chain).is_some()).collect()
        };
        // A hub does not announce what its version vector already showed, and sends those events only in reply to a
        // vector, so schedule a fetch.
        let is_unasked = ask == VectorRequest::Restart || (ask == VectorRequest::Nothing && !was_sent);
        let must_fetch =
            is_unasked && node.is_hub() && session.is_hub() && session.scopes.has_more(scope, &vector, &own);
        self.catch_up(session, scope, vector, replica)?;
        if must_fetch {
            gossip::fetch_later(session, scope.clone(), node)?;
        }
        Ok(match ask {
            // The peer has nothing new: it gets the missing events and a confirmation instead of a version vector.
            VectorRequest::Reply if !was_sent && covered => VectorReply::Covered,
            VectorRequest::Reply if !was_sent => VectorReply::Vector,
            // The peer did not wait for this node's queued version vector.
            VectorRequest::Restart | VectorRequest::Nothing if is_promised => VectorReply::Vector,
            VectorRequest::Restart | VectorRequest::Reply | VectorRequest::Nothing => VectorReply::Nothing,
        })
    }

    /// Sends the reply that a peer's version vector requires, and continues with the next waiting scopes.
    pub(crate) fn reply_to_vector(
        &mut self,
        session: &mut PeerSession,
        (scope, due): (&Scope, VectorReply),
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        match due {
            VectorReply::Nothing => {}
            VectorReply::Covered => session.queue_covered(scope, node),
            VectorReply::Vector => {
                self.holdings.send_vector(session, scope, VectorRequest::Nothing, replica, out)
            }
        }
        self.request_vectors(session, replica, out);
    }

    /// Handles the peer's confirmation that it stores everything that this node advertised for a scope.
    pub(crate) fn handle_covers(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        if !session.shares(scope, node) {
            return session.check_unshared(scope);
        }
        let Some(covered) = session.scopes.take_answered(scope) else {
            // A version vector from the peer crossed with the advertisement, and has already completed the comparison.
            return Ok(());
        };
        self.catch_up(session, scope, Arc::unwrap_or_clone(covered), replica)?;
        self.request_vectors(session, replica, out);
        Ok(())
    }

    /// Records `vector` as the peer's state of a scope, and queues all events beyond it.
    pub(crate) fn catch_up(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        vector: VersionVector,
        replica: &Replica,
    ) -> Result<(), StoreError> {
        if !session.supports_scope(scope) {
            return Ok(());
        }
        let position = replica.start_for(scope, &vector)?;
        self.send_after(session, scope, EarlierLogState { vector, position }, replica);
        Ok(())
    }

    /// Does the same as `catch_up` when the log position to resume from is already known.
    fn send_after(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        held: EarlierLogState,
        replica: &Replica,
    ) {
        self.sender.note_search();
        let own = self.holdings.vector(scope, replica);
        session.record_peer_vector(scope, Arc::new(held.vector), &own);
        session.queue.stop(scope);
        session.queue.send_from(scope, held.position, replica.position());
        self.sender.wake(session.id);
    }
}
