//! Anti-entropy with one peer: compares scopes one by one, and queues the events that the peer lacks.
//!
//! A comparison ends with the peer's version vector for each scope that differs. Equal scopes need no per-session
//! vector. Once the session is live, this node pushes each commit, and a peer that lacks dependencies requests them.
//!
//! [`LocalVectors`] tracks what this node stores, and [`EventSender`] sends events. Only this module connects the two.

mod behind;
pub(super) mod finding;
pub(super) mod gossip;
pub(super) mod holdings;
pub(super) mod sender;

use std::sync::Arc;

use driftless_core::capability::{Capabilities, Capability};
use driftless_core::event::version_vector::Vector;
use driftless_core::log::Earlier;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use self::holdings::{OwnHoldings, held_now};
use self::sender::Sender;
use crate::proto::frame::{Ask, Frame, Held, Hello, Holdings};
use crate::proto::interest::{Class, Interest};
use crate::proto::output::Output;
use crate::proto::reason::{Fault, Violation};
use crate::proto::reconciliation::summary::{first_bytes, tag};
use crate::proto::session::finding::Finding;
use crate::proto::session::scopes::Stage;
use crate::proto::session::{Phase, Session};
use crate::proto::status::Counters;
use crate::proto::this_node::{SCHEMA_VERSIONS, ThisNode};

/// Maximum number of differing scopes per session.
const DIFFERING_MAX: usize = 65_536;
/// Maximum number of outstanding version vector requests per session.
const AWAITING_MAX: usize = 64;

/// The anti-entropy state of a node: its own version vectors and its event sender.
pub(crate) struct Exchange {
    pub(super) holdings: OwnHoldings,
    pub(super) sender: Sender,
    /// Number of times this node asked a peer to resend a scope.
    restarts: u64,
}

/// The reply that a peer's version vector requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// No reply.
    Nothing,
    /// A confirmation that this node stores everything in the peer's version vector.
    Covered,
    /// This node's version vector.
    Vector,
}

impl Exchange {
    pub(crate) fn new() -> Self {
        Self { holdings: OwnHoldings::default(), sender: Sender::new(), restarts: 0 }
    }

    pub(crate) fn counters(&self) -> Counters {
        Counters { restarts: self.restarts, ..self.sender.counters() }
    }
}

/// Handshake.
impl Exchange {
    /// Sends `Hello`. An acceptor passes the dialler's interest as `peer`; if it replicates everything, it sends
    /// digests for those scopes.
    pub(crate) fn greet(
        &mut self,
        session: &mut Session,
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
        let mut said = vec![];
        let holdings = match listed {
            Some(scopes) => {
                let mut held = Vec::with_capacity(scopes.len());
                for scope in scopes {
                    let own = self.holdings.vector(&scope, replica);
                    held.push(held_now(&scope, &own, replica));
                    said.push((scope, own));
                }
                Holdings::Scopes(held)
            }
            None => Holdings::Root(self.holdings.root(replica)),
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
        said.into_iter().for_each(|(scope, own)| session.scopes.say(&scope, own));
        if let Phase::Greeting { listed, .. } = &mut session.phase {
            *listed = Some(own.clone());
        }
    }

    /// Compares the digests in the peer's `Hello` with this node's. `listed` is the interest that this node advertised.
    pub(crate) fn compare(
        &mut self,
        session: &mut Session,
        hello: &Hello,
        listed: &Interest,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), Fault> {
        let held = match &hello.holdings {
            Holdings::Scopes(held) => held,
            Holdings::Root(root) => {
                let everything =
                    [&hello.interest, &node.config.interest].iter().all(|i| **i == Interest::All);
                if everything && *root != self.holdings.root(replica) {
                    if session.peer.dialled {
                        self.describe(session, replica, out)?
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
            let said = session.scopes.said(scope).cloned();
            self.compare_scope(session, scope, (said, held), node, replica, out)?;
        }
        // The peer will not reply about the other scopes that this node listed.
        listed
            .listed()
            .filter(|scope| !listing.contains(scope))
            .for_each(|scope| session.scopes.unsay(scope));
        Ok(())
    }
}

/// Comparison of one scope.
impl Exchange {
    /// Compares one scope by digest. If equal, marks it in sync. If one side is strictly behind, the other sends the
    /// rest: see [`fast_forward`]. Otherwise the two exchange version vectors.
    ///
    /// `advertised` is the version vector whose digest the peer received and compares with `theirs`, if it does. Both
    /// sides decide by the advertised states rather than their current ones, so they agree on who sends next.
    pub(crate) fn compare_scope(
        &mut self,
        session: &mut Session,
        scope: &Scope,
        (said, theirs): (Option<Arc<Vector>>, &Held),
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), Fault> {
        if !session.shares(scope, node) {
            return Ok(());
        }
        let own = self.holdings.vector(scope, replica);
        let is_answered = said.is_some();
        let said = said.unwrap_or_else(|| own.clone());
        let ours = if said == own {
            held_now(scope, &own, replica)
        } else {
            Held { events: said.events(), digest: first_bytes(&said.digest().0) }
        };
        if ours == *theirs {
            if said != own {
                self.catch_up(session, scope, Arc::unwrap_or_clone(said), replica)?;
                session.note_covered(scope, node);
                return Ok(());
            }
            if session.is_hub() {
                session.scopes.show(scope, own.clone());
            }
            session.settle(scope, own.clone(), &own);
            if !is_answered {
                session.answer_covered(scope, node);
            }
            return Ok(());
        }
        if session.scopes.differing().len() >= DIFFERING_MAX {
            return Err(Violation::Limit { what: "differing scopes", max: DIFFERING_MAX }.into());
        }
        if is_answered && ours.events < theirs.events {
            session.scopes.turn_to(scope, Stage::Expected(tag(scope)));
            return Ok(());
        }
        // No watermark covers entries, so a site's node needs the version vector to know when it has caught up on them.
        let needs_vector = !session.is_hub() && matches!(scope.kind(), ScopeKind::Entries { .. });
        if ours.events > theirs.events && !needs_vector && self.send_rest(session, scope, theirs, replica)? {
            session.answer_covered(scope, node);
            return Ok(());
        }
        session.scopes.turn_to(scope, Stage::Waiting);
        if is_answered {
            session.scopes.unsay(scope);
        }
        self.ask_for_vectors(session, replica, out);
        Ok(())
    }

    /// Starts the version vector exchange for waiting scopes, up to the limit of outstanding requests.
    pub(crate) fn ask_for_vectors(
        &mut self,
        session: &mut Session,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        for scope in session.scopes.give_turns(AWAITING_MAX) {
            self.holdings.tell(session, &scope, Ask::Reply, replica, out);
        }
        session.say_what_was_found(out);
    }

    /// Handles the peer's version vector of a scope, and queues the events that it lacks. Returns the reply that is
    /// due.
    pub(crate) fn take_vector(
        &mut self,
        session: &mut Session,
        scope: &Scope,
        (vector, ask): (Vector, Ask),
        node: &ThisNode,
        replica: &Replica,
    ) -> Result<Due, Fault> {
        let own = self.holdings.vector(scope, replica);
        let told = session.scopes.take_told(scope);
        session.scopes.note_mistaken(scope);
        // The peer may be waiting for a version vector that is still queued here. The code below completes the
        // comparison, so it must be sent as the reply.
        let stage = session.scopes.stage(scope);
        let is_promised = stage == Stage::Waiting;
        let is_listed = match &mut session.finding {
            Some(Finding::Listing { offered, .. }) => offered.remove(scope).is_some(),
            _ => false,
        };
        // Each version vector costs a log search, which is rate-limited. A scope's first, and those offered or
        // requested, are exempt.
        let is_free = match ask {
            Ask::Restart => session.scopes.take_offer(scope),
            Ask::Reply | Ask::Nothing => {
                is_listed || stage.is_comparing() || session.scopes.known_of(scope).is_none()
            }
        };
        if !is_free {
            session.spend_search(node)?;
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
        let is_unasked = ask == Ask::Restart || (ask == Ask::Nothing && !told);
        let must_fetch =
            is_unasked && node.is_hub() && session.is_hub() && session.scopes.has_more(scope, &vector, &own);
        self.catch_up(session, scope, vector, replica)?;
        if must_fetch {
            gossip::fetch_later(session, scope.clone(), node)?;
        }
        Ok(match ask {
            // The peer has nothing new: it gets the missing events and a confirmation instead of a version vector.
            Ask::Reply if !told && covered => Due::Covered,
            Ask::Reply if !told => Due::Vector,
            // The peer did not wait for this node's queued version vector.
            Ask::Restart | Ask::Nothing if is_promised => Due::Vector,
            Ask::Restart | Ask::Reply | Ask::Nothing => Due::Nothing,
        })
    }

    /// Sends the reply that a peer's version vector requires, and continues with the next waiting scopes.
    pub(crate) fn answer_vector(
        &mut self,
        session: &mut Session,
        (scope, due): (&Scope, Due),
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        match due {
            Due::Nothing => {}
            Due::Covered => session.answer_covered(scope, node),
            Due::Vector => self.holdings.tell(session, scope, Ask::Nothing, replica, out),
        }
        self.ask_for_vectors(session, replica, out);
    }

    /// Handles the peer's confirmation that it stores everything that this node advertised for a scope.
    pub(crate) fn covers(
        &mut self,
        session: &mut Session,
        scope: &Scope,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), Fault> {
        if !session.shares(scope, node) {
            return session.outside(scope);
        }
        let Some(covered) = session.scopes.take_answered(scope) else {
            // A version vector from the peer crossed with the advertisement, and has already completed the comparison.
            return Ok(());
        };
        self.catch_up(session, scope, Arc::unwrap_or_clone(covered), replica)?;
        self.ask_for_vectors(session, replica, out);
        Ok(())
    }

    /// Records `vector` as the peer's state of a scope, and queues all events beyond it.
    pub(crate) fn catch_up(
        &mut self,
        session: &mut Session,
        scope: &Scope,
        vector: Vector,
        replica: &Replica,
    ) -> Result<(), StoreError> {
        if !session.knows(scope) {
            return Ok(());
        }
        let position = replica.start_for(scope, &vector)?;
        self.send_after(session, scope, Earlier { vector, position }, replica);
        Ok(())
    }

    /// Does the same as `catch_up` when the log position to resume from is already known.
    fn send_after(&mut self, session: &mut Session, scope: &Scope, held: Earlier, replica: &Replica) {
        self.sender.note_search();
        let own = self.holdings.vector(scope, replica);
        session.settle(scope, Arc::new(held.vector), &own);
        session.queue.stop(scope);
        session.queue.send_from(scope, held.position, replica.position());
        self.sender.wake(session.id);
    }
}
