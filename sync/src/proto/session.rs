//! One session: what is known of a peer, what is on its way to it, and what is owed to it.
//!
//! Owns the state of one peer and nothing else; the engine decides when to send.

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

/// Scopes that a peer may leave at the cost of one search of the log.
const LEFT_PER_SEARCH: usize = 8;

/// How far a session has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for the peer's `Hello` until then.
    Greeting {
        /// When the wait ends.
        deadline_ms: u64,
        /// What this node said that it wants, if it has spoken: the answer is in that order.
        listed: Option<Interest>,
    },
    /// Both have greeted.
    Live {
        /// What the peer wants.
        interest: Interest,
        /// The peer's boot.
        boot: Boot,
        capabilities: Capabilities,
    },
}

/// One peer.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) peer: PeerInfo,
    pub(crate) phase: Phase,
    pub(crate) since_ms: u64,
    /// Number of the next frame to send, and of the next to arrive.
    pub(crate) next_sent: u64,
    pub(crate) next_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) last_acked_ms: Option<u64>,
    /// Since when the peer owes what it owes: an acknowledgement, a vector, a restart.
    owed_since_ms: u64,
    /// Scope by scope: what the two sides hold, and who speaks next.
    pub(crate) scopes: Scopes,
    /// Events for the peer.
    pub(crate) queue: Queue,
    pub(crate) flow: Flow,
    /// What this node still has to say about the peer's frames.
    pub(crate) replies: Replies,
    /// How far the two replicas of everything have come with finding what differs.
    pub(crate) finding: Option<Finding>,
    /// Whether the replica of everything that the peer greeted with was another one, and nothing was found
    /// yet.
    pub(crate) root_differs: bool,
    pub(crate) barrier: Barrier,
    /// Searches of the log that the peer may still cause; grows with time.
    searches_left: u32,
    /// Hub to hub: announcements.
    pub(crate) gossip: Gossip,
    /// Hub to hub: how much of the own presence was told.
    pub(crate) telling: Telling,
    /// Hub to hub: which sites are behind.
    pub(crate) reports: Reports,
    /// Hub to hub: questions about other peers.
    inquiries: Inquiries,
    /// Between nodes of a site: whether the peer says that it has a session with a hub.
    pub(crate) has_uplink: bool,
    /// Whether the peer closed the session because an operator cut the link there.
    pub(crate) is_cut_by_peer: bool,
}

/// Who the peer is, and what it wants.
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

    /// The peer's boot, once it has greeted.
    pub(crate) fn boot(&self) -> Option<Boot> {
        match &self.phase {
            Phase::Live { boot, .. } => Some(*boot),
            Phase::Greeting { .. } => None,
        }
    }

    /// The peer's interest, once it has greeted.
    pub(crate) fn interest(&self) -> Option<&Interest> {
        match &self.phase {
            Phase::Live { interest, .. } => Some(interest),
            Phase::Greeting { .. } => None,
        }
    }

    /// Tells whether the peer wants a scope and may hold it.
    pub(crate) fn takes(&self, scope: &Scope) -> bool {
        self.interest().is_some_and(|interest| interest.contains(scope))
            && self.peer.kind.may_hold(scope)
            && self.knows(scope)
    }

    /// Tells whether the peer's release knows scopes of this type. The peer hears nothing of others.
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

    /// Tells whether both nodes want a scope and the peer may hold it.
    pub(crate) fn shares(&self, scope: &Scope, node: &ThisNode) -> bool {
        node.wants(scope) && self.takes(scope)
    }

    /// Takes the peer's greeting. Returns what this node listed before, if it has greeted.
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

    /// Takes a change of the peer's interest. Returns those of the added scopes that are new.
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
        // A greeting may list as many scopes at once. A peer can leave scopes and take them up again, each time at the
        // same cost.
        for _ in 0..=removed.len() / LEFT_PER_SEARCH {
            self.spend_search(node)?;
        }
        for scope in removed {
            // The peer has stopped sending the scope, so nothing of it is on its way.
            // What this node left, the peer may take up again.
            match self.scopes.stage(scope) {
                Stage::Left => self.leave(scope),
                _ => self.forget(scope),
            }
        }
        Ok(added)
    }

    /// Drops everything about a scope that one side no longer wants.
    fn forget(&mut self, scope: &Scope) {
        self.scopes.forget(scope);
        self.queue.forget(scope);
        self.replies.forget(scope);
        self.gossip.forget(scope);
    }

    /// Drops everything about a scope that this node no longer wants. The peer may have sent more of it by
    /// now.
    pub(crate) fn leave(&mut self, scope: &Scope) {
        self.forget(scope);
        self.scopes.turn_to(scope, Stage::Left);
    }

    /// Follows the end of a site: what the peer held of its scope before counts no more.
    ///
    /// A planned fetch stays, since the peer may have announced events of the next era.
    pub(crate) fn forget_past(&mut self, scope: &Scope, replica: &Replica) {
        self.scopes.forget_past(scope, replica);
        self.queue.forget_past(scope);
    }

    /// Says what to do with a frame about a scope that the two do not share. This node ignores it if it has left the
    /// scope.
    pub(crate) fn outside(&self, scope: &Scope) -> Result<(), Fault> {
        match self.scopes.stage(scope) {
            Stage::Left => Ok(()),
            _ => Err(Violation::Scope(scope.clone()).into()),
        }
    }
}

/// Frames.
impl Session {
    /// Sends one frame that is not events.
    pub(crate) fn send(&mut self, frame: &Frame, class: Class, out: &mut Vec<Output>) {
        self.reports.is_owed |= frame.outdates_behind();
        self.send_bytes(frame::encode(self.next_sent, frame), class, out);
    }

    /// Sends the next frame, encoded with its number.
    pub(crate) fn send_bytes(&mut self, bytes: Vec<u8>, class: Class, out: &mut Vec<Output>) {
        self.next_sent += 1;
        self.bytes_sent += bytes.len() as u64;
        self.flow.spend(bytes.len());
        out.push(Output::Send { session: self.id, bytes, class });
    }

    /// Sends a frame of events. `heads` are the last places of its records.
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

    /// Reads the next frame. Returns its number, too.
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

    /// Takes an acknowledgement. `own` gives the vector to share where the peer holds as much.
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
                // The peer notes nothing of such a frame, not even that what it carried is held here.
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

    /// Acknowledges what is durable now.
    pub(crate) fn acknowledge(&mut self, out: &mut Vec<Output>) {
        if let Some((through, incomplete)) = self.replies.acknowledge() {
            self.send(&Frame::Ack { through, incomplete }, Class::Control, out);
        }
    }
}

/// Comparing.
impl Session {
    /// Tells whether the peer said what it holds of a scope, or was found to hold what this node does.
    pub(crate) fn is_compared(&self, scope: &Scope) -> bool {
        self.is_live() && !self.scopes.stage(scope).is_comparing() && self.finding.is_none()
    }

    /// Returns whether a scope is shared, and the peer has answered this node's summary of it.
    pub(crate) fn has_compared(&self, scope: &Scope, node: &ThisNode) -> bool {
        self.shares(scope, node)
            && !self.scopes.stage(scope).is_comparing()
            && self.scopes.said(scope).is_none()
    }

    /// Tells whether the two sides still compare some scope.
    pub(crate) fn is_comparing(&self) -> bool {
        !self.scopes.differing().is_empty() || self.finding.is_some()
    }

    /// Tells whether this node still has to learn which scopes differ. An acceptor hears that from the
    /// dialler. The dialler does not say so if the difference has gone meanwhile.
    pub(crate) fn is_unknown(&self, now_ms: u64) -> bool {
        self.finding.is_some() || (self.root_differs && now_ms < self.since_ms.saturating_add(CAUGHT_UP_MS))
    }

    /// Takes the peer's word of what it durably holds of a scope. More may be on its way. `own` is what this node
    /// holds.
    pub(crate) fn settle(&mut self, scope: &Scope, vector: Arc<Vector>, own: &Arc<Vector>) {
        self.scopes.settle(scope, vector, own);
        self.gossip.settle(scope);
    }

    /// Has this hub announce to another one what it holds of a scope beyond `shown`, unless it sends that
    /// before.
    pub(crate) fn announce_beyond(&mut self, scope: Scope, shown: Arc<Vector>, node: &ThisNode) {
        self.scopes.show(&scope, shown);
        self.gossip.announce(scope, node.now_ms + node.limits().announce_ms);
    }

    /// Notes that the peer will know that this node holds all that the peer holds of a scope. Another hub also has to
    /// hear what else this one holds, unless this one sends it. The other hub may get that from a third one first.
    pub(crate) fn note_covered(&mut self, scope: &Scope, node: &ThisNode) {
        let held = self.scopes.known_of(scope).map(|known| known.held.clone());
        if let Some(held) = held.filter(|_| node.is_hub() && self.is_hub()) {
            self.announce_beyond(scope.clone(), held, node);
        }
    }

    /// Does the same, and has the peer told so with the answer to its frame.
    pub(crate) fn answer_covered(&mut self, scope: &Scope, node: &ThisNode) {
        self.note_covered(scope, node);
        self.replies.cover(scope.clone());
    }

    /// Tells the peer which scopes are covered, all at once.
    pub(crate) fn say_covered(&mut self, out: &mut Vec<Output>) {
        let scopes = self.replies.take_covered();
        if !scopes.is_empty() {
            self.send(&Frame::Covers { scopes }, Class::Control, out);
        }
    }

    /// Says what this node found in the last page, once it has asked for the vectors.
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

/// What the peer owes, and what it may ask for.
impl Session {
    /// Tells whether the peer owes an answer.
    pub(crate) fn is_owed(&self) -> bool {
        !self.queue.in_flight().is_empty()
            || self.finding.is_some()
            || self.inquiries.is_owed()
            || self.scopes.is_owed()
    }

    /// Notes that the peer owes something from now on, if it owed nothing before.
    pub(crate) fn note_debt(&mut self, now_ms: u64) {
        if !self.is_owed() {
            self.owed_since_ms = now_ms;
        }
    }

    /// Tells whether the peer has owed an answer for too long.
    pub(crate) fn is_stalled(&self, node: &ThisNode) -> bool {
        self.is_owed() && node.now_ms >= self.owed_since_ms + node.limits().stalled_ms
    }

    /// Allows the peer as much as at first. This happens once a minute.
    pub(crate) fn renew(&mut self, node: &ThisNode) {
        self.searches_left = node.limits().restarts_per_minute;
        self.inquiries.renew();
        self.note_debt(node.now_ms);
    }

    /// Uses up one of the searches of the log that the peer may cause in a minute.
    pub(crate) fn spend_search(&mut self, node: &ThisNode) -> Result<(), Violation> {
        let max = node.limits().restarts_per_minute as usize;
        let limit = Violation::Limit { what: "searches of the log a minute", max };
        self.searches_left = self.searches_left.checked_sub(1).ok_or(limit)?;
        Ok(())
    }

    /// Asks the peer, a hub, a question. Returns its number, or `None` if the peer cannot be asked now.
    pub(crate) fn inquire(&mut self, question: Question, now_ms: u64, out: &mut Vec<Output>) -> Option<u64> {
        if !self.is_hub() || !self.is_live() {
            return None;
        }
        self.note_debt(now_ms);
        let number = self.inquiries.ask()?;
        self.send(&Frame::Inquiry { number, question }, Class::Control, out);
        Some(number)
    }

    /// Takes a question of the peer. Returns whether to look into it.
    pub(crate) fn take_inquiry(&mut self, node: &ThisNode) -> Result<bool, Violation> {
        if self.is_hub() && node.is_hub() {
            Ok(self.inquiries.take())
        } else {
            Err(Violation::Turn("inquiry"))
        }
    }

    /// Takes the peer's answer to a question.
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

    /// Tells when this node has something to do for another hub that no input announces.
    pub(crate) fn timers_ms(&self) -> impl Iterator<Item = u64> + use<> {
        self.gossip.timers_ms().chain(self.telling.due_ms())
    }

    /// Says how the peer stands. `reason` says why the session before this one ended.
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
