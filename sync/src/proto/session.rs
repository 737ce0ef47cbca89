//! State of one session: what the peer is known to store, the frames in flight, and the outstanding responses.
//!
//! This module owns only per-peer state. The engine decides when to send.

pub(super) mod barrier;
pub(super) mod finding;
pub(super) mod flow;
pub(super) mod gossip;
pub(super) mod inquiries;
pub(super) mod queue;
pub(super) mod replies;
pub(super) mod scopes;
pub(super) mod site_lag;

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::capability::{Capabilities, Capability};
use driftless_core::event::version_vector::Vector;
use driftless_core::ids::Boot;
use driftless_core::name::{Scope, ScopeKind};
use driftless_core::replica::Replica;

use super::frame::inquiry::{Answer, Question};
use super::frame::{self, Ask, Frame, Held, Hello};
use super::interest::{Class, INTEREST_SCOPES_MAX, Interest, PeerInfo};
use super::limits::{CAUGHT_UP_MS, Limits};
use super::output::Output;
use super::presence::{Lease, Telling};
use super::reason::{Fault, Reason, Violation};
use super::session::barrier::Barrier;
use super::session::finding::Finding;
use super::session::flow::Flow;
use super::session::gossip::Gossip;
use super::session::inquiries::Inquiries;
use super::session::queue::{InFlight, Places, Queue};
use super::session::replies::Replies;
use super::session::scopes::{Scopes, Stage};
use super::session::site_lag::Reports;
use super::status::{PeerState, PeerStatus};
use super::this_node::ThisNode;

pub use super::interest::SessionId;

/// Number of scopes that a peer may remove from its interest for one unit of its log scan budget.
const LEFT_PER_SEARCH: usize = 8;

/// Whether a session has completed its handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for the peer's `Hello`.
    Greeting {
        /// Time at which the handshake times out.
        deadline_ms: u64,
        /// The interest in this node's `Hello`, if already sent. The peer's digests come in that order.
        listed: Option<Interest>,
    },
    /// Both sides have sent their handshake.
    Live {
        /// The peer's interest.
        interest: Interest,
        /// The peer's writer epoch.
        boot: Boot,
        capabilities: Capabilities,
    },
}

/// Protocol state of the sync session with one peer.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) peer: PeerInfo,
    pub(crate) phase: Phase,
    pub(crate) since_ms: u64,
    /// Number of the next frame to send.
    pub(crate) next_sent: u64,
    pub(crate) next_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) last_acked_ms: Option<u64>,
    /// Start of the stall timer: since when an acknowledgement, version vector or restart has been outstanding.
    owed_since_ms: u64,
    /// Per-scope state: what each side is known to store, and which side sends next.
    pub(crate) scopes: Scopes,
    /// Events queued for the peer or in flight.
    pub(crate) queue: Queue,
    pub(crate) flow: Flow,
    /// Acknowledgements and version vectors that this node has yet to send.
    pub(crate) replies: Replies,
    /// State of the set reconciliation between two full replicas, while it runs.
    pub(crate) finding: Option<Finding>,
    /// Whether the root digest in the peer's handshake differed, and set reconciliation has not identified the scopes
    /// yet.
    pub(crate) root_differs: bool,
    pub(crate) barrier: Barrier,
    /// Remaining number of log scans that the peer may trigger. It is reset every minute.
    searches_left: u32,
    /// Between hubs: scheduled announcements and fetches.
    pub(crate) gossip: Gossip,
    /// Between hubs: progress of sending this node's presence table.
    pub(crate) telling: Telling,
    /// Between hubs: reports of lagging sites.
    pub(crate) reports: Reports,
    /// Between hubs: outstanding propagation queries and their rate limit.
    inquiries: Inquiries,
    /// Between nodes of a site: whether the peer advertises a session with a hub.
    pub(crate) has_uplink: bool,
    /// Whether the peer closed the session because an operator cut the link there.
    pub(crate) is_cut_by_peer: bool,
}

/// The peer's identity and interest.
impl Session {
    pub(crate) fn new(id: SessionId, peer: PeerInfo, now_ms: u64, limits: &Limits) -> Self {
        let deadline_ms = now_ms + limits.greeting_ms;
        Self {
            id,
            peer,
            phase: Phase::Greeting { deadline_ms, listed: None },
            since_ms: now_ms,
            next_sent: 0,
            next_received: 0,
            bytes_sent: 0,
            bytes_received: 0,
            last_acked_ms: None,
            owed_since_ms: now_ms,
            scopes: Scopes::default(),
            queue: Queue::default(),
            flow: Flow::new(limits, now_ms),
            replies: Replies::default(),
            finding: None,
            root_differs: false,
            barrier: Barrier::default(),
            searches_left: limits.restarts_per_minute,
            gossip: Gossip::default(),
            telling: Telling::default(),
            reports: Reports::default(),
            inquiries: Inquiries::default(),
            has_uplink: false,
            is_cut_by_peer: false,
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Live { .. })
    }

    pub(crate) fn is_hub(&self) -> bool {
        self.peer.kind.is_hub()
    }

    /// Returns the peer's writer epoch, or `None` before its handshake.
    pub(crate) fn boot(&self) -> Option<Boot> {
        match &self.phase {
            Phase::Live { boot, .. } => Some(*boot),
            Phase::Greeting { .. } => None,
        }
    }

    /// Returns the peer's interest, or `None` before its handshake.
    pub(crate) fn interest(&self) -> Option<&Interest> {
        match &self.phase {
            Phase::Live { interest, .. } => Some(interest),
            Phase::Greeting { .. } => None,
        }
    }

    /// Returns whether `scope` is in the peer's interest, allowed for its role and supported by its release.
    pub(crate) fn takes(&self, scope: &Scope) -> bool {
        self.interest().is_some_and(|interest| interest.contains(scope))
            && self.peer.kind.may_hold(scope)
            && self.knows(scope)
    }

    /// Returns whether the peer's release supports this kind of scope. Unsupported scopes are never mentioned to it.
    pub(crate) fn knows(&self, scope: &Scope) -> bool {
        match scope.kind() {
            ScopeKind::Entries { .. } => self.supports(Capability::Entries),
            ScopeKind::Quotas { .. } => self.supports(Capability::ContentQuotas),
            _ => true,
        }
    }

    /// Returns whether the peer has a capability; false until its handshake has arrived.
    pub(crate) fn supports(&self, capability: Capability) -> bool {
        matches!(self.phase, Phase::Live { capabilities, .. } if capabilities.contains(capability))
    }

    /// Returns whether both nodes are interested in `scope` and the peer may store it.
    pub(crate) fn shares(&self, scope: &Scope, node: &ThisNode) -> bool {
        node.wants(scope) && self.takes(scope)
    }

    /// Validates the peer's handshake and makes the session live. Returns the interest in this node's own handshake, if
    /// that was already sent.
    pub(crate) fn greeted(&mut self, hello: &Hello) -> Result<Option<Interest>, Fault> {
        let kind = &self.peer.kind;
        let refused = match &hello.interest {
            Interest::All => (!kind.is_hub()).then(|| "everything".to_owned()),
            Interest::Scopes(scopes) => {
                scopes.iter().find(|scope| !kind.may_hold(scope)).map(ToString::to_string)
            }
        };
        if let Some(scope) = refused {
            return Err(Reason::Interest { scope, peer: kind.to_string() }.into());
        }
        let interest = hello.interest.clone();
        let live = Phase::Live { interest, boot: hello.boot, capabilities: hello.supported() };
        match std::mem::replace(&mut self.phase, live) {
            Phase::Greeting { listed, .. } => Ok(listed),
            Phase::Live { .. } => Err(Violation::Turn("hello").into()),
        }
    }

    /// Applies a change of the peer's interest. Returns those of the added scopes that are new.
    pub(crate) fn change_interest(
        &mut self,
        mut added: Vec<(Scope, Held)>,
        removed: &[Scope],
        node: &ThisNode,
    ) -> Result<Vec<(Scope, Held)>, Fault> {
        let kind = &self.peer.kind;
        if let Some((scope, _)) = added.iter().find(|(scope, _)| !kind.may_hold(scope)) {
            return Err(Reason::Interest { scope: scope.to_string(), peer: kind.to_string() }.into());
        }
        let Phase::Live { interest: Interest::Scopes(scopes), .. } = &mut self.phase else {
            return Err(Violation::Turn("interest").into());
        };
        removed.iter().for_each(|scope| {
            scopes.remove(scope);
        });
        added.retain(|(scope, _)| scopes.insert(scope.clone()));
        if scopes.len() > INTEREST_SCOPES_MAX {
            return Err(Violation::Limit { what: "scopes of interest", max: INTEREST_SCOPES_MAX }.into());
        }
        // Additions are free, because a handshake may list as many scopes. Removals are charged, because a peer could
        // remove and re-add scopes repeatedly, causing a log scan each time.
        for _ in 0..=removed.len() / LEFT_PER_SEARCH {
            self.spend_search(node)?;
        }
        for scope in removed {
            // The peer has stopped sending the scope, so none of its events are in flight. If this node also left the
            // scope, remember that, because the peer may add it again.
            match self.scopes.stage(scope) {
                Stage::Left => self.leave(scope),
                _ => self.forget(scope),
            }
        }
        Ok(added)
    }

    /// Drops all state of a scope that one side no longer wants.
    fn forget(&mut self, scope: &Scope) {
        self.scopes.forget(scope);
        self.queue.forget(scope);
        self.replies.forget(scope);
        self.gossip.forget(scope);
    }

    /// Drops all state of a scope that this node no longer wants, and marks it as left, because the peer may still have
    /// frames for it in flight.
    pub(crate) fn leave(&mut self, scope: &Scope) {
        self.forget(scope);
        self.scopes.turn_to(scope, Stage::Left);
    }

    /// Handles a site's decommissioning by discarding what the peer was known to store of the scope's past era.
    ///
    /// A scheduled fetch stays, because the peer may have announced events of the next era.
    pub(crate) fn forget_past(&mut self, scope: &Scope, replica: &Replica) {
        self.scopes.forget_past(scope, replica);
        self.queue.forget_past(scope);
    }

    /// Handles a frame for a scope that the session does not share. It is ignored if this node has left the scope, and
    /// is a violation otherwise.
    pub(crate) fn outside(&self, scope: &Scope) -> Result<(), Fault> {
        match self.scopes.stage(scope) {
            Stage::Left => Ok(()),
            _ => Err(Violation::Scope(scope.clone()).into()),
        }
    }
}

/// Frames.
impl Session {
    /// Sends one frame other than `Frame::Events`.
    pub(crate) fn send(&mut self, frame: &Frame, class: Class, out: &mut Vec<Output>) {
        self.reports.is_owed |= frame.outdates_behind();
        self.send_bytes(frame::encode(self.next_sent, frame), class, out);
    }

    /// Sends a frame that is already encoded with the next frame number.
    pub(crate) fn send_bytes(&mut self, bytes: Vec<u8>, class: Class, out: &mut Vec<Output>) {
        self.next_sent += 1;
        self.bytes_sent += bytes.len() as u64;
        self.flow.spend(bytes.len());
        out.push(Output::Send { session: self.id, bytes, class });
    }

    /// Sends a frame of events and tracks it as in flight. `heads` has the chain and last sequence number of each
    /// record.
    pub(crate) fn send_events(
        &mut self,
        bytes: Vec<u8>,
        heads: Vec<(Scope, Places)>,
        (class, now_ms): (Class, u64),
        out: &mut Vec<Output>,
    ) {
        if self.queue.in_flight().is_empty() {
            self.owed_since_ms = now_ms;
        }
        self.reports.is_owed = true;
        self.queue.sent(InFlight { number: self.next_sent, bytes: bytes.len(), sent_ms: now_ms, heads });
        self.send_bytes(bytes, class, out);
    }

    /// Decodes the next frame and checks its order. Returns its number and the frame.
    pub(crate) fn receive(&mut self, bytes: &[u8], now_ms: u64) -> Result<(u64, Frame), Violation> {
        self.bytes_received += bytes.len() as u64;
        let (number, frame) = frame::decode(bytes)?;
        if number != self.next_received {
            return Err(Violation::Order { expected: self.next_received, found: number });
        }
        self.next_received += 1;
        self.reports.is_coming |= frame.outdates_behind();
        let starts_comparison =
            matches!(&frame, Frame::Vector { ask: Ask::Reply, scope, .. } if *scope != Scope::fleet());
        if starts_comparison || matches!(frame, Frame::Interest { .. }) {
            self.barrier = Barrier::Needed;
        }
        if frame.is_answer() {
            self.owed_since_ms = now_ms;
        }
        Ok((number, frame))
    }

    /// Handles an acknowledgement. `own` has this node's version vectors, whose allocation is shared where the peer's
    /// is equal.
    pub(crate) fn acknowledged(
        &mut self,
        through: u64,
        incomplete: &[u64],
        own: &BTreeMap<Scope, Arc<Vector>>,
        node: &ThisNode,
    ) -> Result<(), Violation> {
        if through >= self.next_sent {
            return Err(Violation::Ack(through));
        }
        self.last_acked_ms = Some(node.now_ms);
        let before = self.queue.in_flight_bytes();
        let frames = self.queue.acknowledged(through);
        let last = frames.last().map(|frame| (frame.number, node.now_ms.saturating_sub(frame.sent_ms)));
        for frame in frames {
            if !incomplete.contains(&frame.number) {
                for (scope, heads) in &frame.heads {
                    self.scopes.note_acked(scope, heads, own.get(scope));
                }
            } else if self.is_hub() {
                // The peer records nothing about an incomplete frame, not even that this node stores its events, so
                // announce them.
                let scopes = frame.heads.into_iter().map(|(scope, _)| scope);
                scopes.for_each(|scope| self.announce_beyond(scope, Arc::default(), node));
            }
        }
        if let Some((number, flight_ms)) = last {
            let limits = node.limits();
            let bytes = before - self.queue.in_flight_bytes();
            let is_limited = before >= self.flow.window_bytes(limits) / 2;
            self.flow.acknowledged((number, self.next_sent), flight_ms, bytes, is_limited, limits);
        }
        Ok(())
    }

    /// Acknowledges the received frames, which must be durable by now.
    pub(crate) fn acknowledge(&mut self, out: &mut Vec<Output>) {
        if let Some((through, incomplete)) = self.replies.acknowledge() {
            self.send(&Frame::Ack { through, incomplete }, Class::Control, out);
        }
    }
}

/// Comparison of scopes.
impl Session {
    /// Returns whether the peer's state of `scope` is known, from its own report or because it was found equal to this
    /// node's.
    pub(crate) fn is_compared(&self, scope: &Scope) -> bool {
        self.is_live() && !self.scopes.stage(scope).is_comparing() && self.finding.is_none()
    }

    /// Returns whether a scope is shared, and the peer has answered this node's summary of it.
    pub(crate) fn has_compared(&self, scope: &Scope, node: &ThisNode) -> bool {
        self.shares(scope, node)
            && !self.scopes.stage(scope).is_comparing()
            && self.scopes.said(scope).is_none()
    }

    /// Returns whether any scope is still being compared.
    pub(crate) fn is_comparing(&self) -> bool {
        !self.scopes.differing().is_empty() || self.finding.is_some()
    }

    /// Returns whether this node has yet to learn which scopes differ. An acceptor learns it from the dialler, which
    /// sends nothing if the difference has disappeared, so the wait times out.
    pub(crate) fn is_unknown(&self, now_ms: u64) -> bool {
        self.finding.is_some() || (self.root_differs && now_ms < self.since_ms.saturating_add(CAUGHT_UP_MS))
    }

    /// Records the peer's report of its durable version vector for `scope`. More events may be in flight. `own` is this
    /// node's vector.
    pub(crate) fn settle(&mut self, scope: &Scope, vector: Arc<Vector>, own: &Arc<Vector>) {
        self.scopes.settle(scope, vector, own);
        self.gossip.settle(scope);
    }

    /// Schedules an announcement to the peer hub of this node's events in `scope` beyond the vector `shown`, unless
    /// they are sent first.
    pub(crate) fn announce_beyond(&mut self, scope: Scope, shown: Arc<Vector>, node: &ThisNode) {
        self.scopes.show(&scope, shown);
        self.gossip.announce(scope, node.now_ms + node.limits().announce_ms);
    }

    /// Records that the peer will learn that this node stores all of the peer's events in `scope`. Between hubs, it
    /// also schedules an announcement of this node's further events, which the peer may get from a third hub first.
    pub(crate) fn note_covered(&mut self, scope: &Scope, node: &ThisNode) {
        let held = self.scopes.known_of(scope).map(|known| known.held.clone());
        if let Some(held) = held.filter(|_| node.is_hub() && self.is_hub()) {
            self.announce_beyond(scope.clone(), held, node);
        }
    }

    /// Calls `record_covered`, and adds `scope` to the next `Covers` frame.
    pub(crate) fn answer_covered(&mut self, scope: &Scope, node: &ThisNode) {
        self.note_covered(scope, node);
        self.replies.cover(scope.clone());
    }

    /// Sends one `Covers` frame for all queued scopes in which this node stores everything that the peer does.
    pub(crate) fn say_covered(&mut self, out: &mut Vec<Output>) {
        let scopes = self.replies.take_covered();
        if !scopes.is_empty() {
            self.send(&Frame::Covers { scopes }, Class::Control, out);
        }
    }

    /// Sends the differences found in the peer's last page, once all their version vectors have been requested.
    pub(crate) fn say_what_was_found(&mut self, out: &mut Vec<Output>) {
        if self.scopes.differing_at(Stage::Waiting).next().is_some() {
            return;
        }
        let Some(Finding::Reading { last, found, .. }) = &mut self.finding else { return };
        let Some(found) = found.take() else { return };
        if *last {
            self.finding = None;
        }
        self.send(&Frame::Found(found), Class::Control, out);
    }
}

/// Outstanding responses and rate limits.
impl Session {
    /// Returns whether any response from the peer is outstanding.
    pub(crate) fn is_owed(&self) -> bool {
        !self.queue.in_flight().is_empty()
            || self.finding.is_some()
            || self.inquiries.is_owed()
            || self.scopes.is_owed()
    }

    /// Starts the stall timer, unless a response is already outstanding.
    pub(crate) fn note_debt(&mut self, now_ms: u64) {
        if !self.is_owed() {
            self.owed_since_ms = now_ms;
        }
    }

    /// Returns whether a response has been outstanding for longer than the stall timeout.
    pub(crate) fn is_stalled(&self, node: &ThisNode) -> bool {
        self.is_owed() && node.now_ms >= self.owed_since_ms + node.limits().stalled_ms
    }

    /// Resets the peer's budgets of log scans and queries. Called once a minute.
    pub(crate) fn renew(&mut self, node: &ThisNode) {
        self.searches_left = node.limits().restarts_per_minute;
        self.inquiries.renew();
        self.note_debt(node.now_ms);
    }

    /// Charges one log scan to the peer's per-minute budget. Exceeding the budget is a violation.
    pub(crate) fn spend_search(&mut self, node: &ThisNode) -> Result<(), Violation> {
        let max = node.limits().restarts_per_minute as usize;
        let limit = Violation::Limit { what: "searches of the log a minute", max };
        self.searches_left = self.searches_left.checked_sub(1).ok_or(limit)?;
        Ok(())
    }

    /// Sends a propagation query and returns its number. Returns `None` if the peer is not a live hub or has too many
    /// queries outstanding.
    pub(crate) fn inquire(&mut self, question: Question, now_ms: u64, out: &mut Vec<Output>) -> Option<u64> {
        if !self.is_hub() || !self.is_live() {
            return None;
        }
        self.note_debt(now_ms);
        let number = self.inquiries.ask()?;
        self.send(&Frame::Inquiry { number, question }, Class::Control, out);
        Some(number)
    }

    /// Checks a query from the peer. Returns whether it is within the rate limit and should be processed.
    pub(crate) fn take_inquiry(&mut self, node: &ThisNode) -> Result<bool, Violation> {
        if self.is_hub() && node.is_hub() {
            Ok(self.inquiries.take())
        } else {
            Err(Violation::Turn("inquiry"))
        }
    }

    /// Handles the peer's response to an outstanding query.
    pub(crate) fn take_answer(
        &mut self,
        number: u64,
        answer: Answer,
        out: &mut Vec<Output>,
    ) -> Result<(), Violation> {
        if !self.inquiries.answered(number) {
            return Err(Violation::Turn("answer"));
        }
        out.push(Output::Answered { session: self.id, number, answer });
        Ok(())
    }

    /// Returns the deadlines of the announcements, fetches and presence updates scheduled for a peer hub.
    pub(crate) fn timers_ms(&self) -> impl Iterator<Item = u64> + use<> {
        self.gossip.timers_ms().chain(self.telling.due_ms())
    }

    /// Returns the peer's status. `reason` is why its previous session ended.
    pub(crate) fn status(&self, lag_events: u64, reason: Option<String>) -> PeerStatus {
        let differing = self.scopes.differing().len();
        let is_sending = !self.queue.pending().is_empty() || !self.queue.in_flight().is_empty();
        let state = match self.phase {
            Phase::Greeting { .. } => PeerState::Greeting,
            Phase::Live { .. } if self.is_comparing() => PeerState::Comparing { scopes: differing },
            Phase::Live { .. } if is_sending => PeerState::Sending,
            Phase::Live { .. } => PeerState::InSync,
        };
        PeerStatus {
            peer: self.peer.clone(),
            session: Some(self.id),
            state,
            since_ms: self.since_ms,
            lease: Lease::Connected,
            lag_events,
            in_flight_bytes: self.queue.in_flight_bytes(),
            last_acked_ms: self.last_acked_ms,
            bytes_sent: self.bytes_sent,
            bytes_received: self.bytes_received,
            reason,
        }
    }
}
