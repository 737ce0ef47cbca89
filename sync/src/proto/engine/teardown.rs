//! Session teardown: the reasons for ending sessions, and the cleanup of each component.

use driftless_core::capability::Capability;
use driftless_core::ids::Author;
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::SyncEngine;
use super::gate::{is_enrolled, why_revoked};
use crate::proto::frame::Frame;
use crate::proto::interest::{Class, PeerId, PeerInfo, SessionId};
use crate::proto::output::Output;
use crate::proto::presence::signed;
use crate::proto::reason::{EngineInputError, Reason};
use crate::proto::session::PeerSession;
use crate::proto::status::CutTarget;

/// Teardown requested by the caller.
impl SyncEngine {
    /// Ends all sessions because the node stops.
    pub fn stop(&mut self, out: &mut Vec<Output>) {
        self.end_all(&Reason::Stopping, out);
    }

    /// Ends all sessions because the disk is too full to accept events. The engine refuses new ones until space is
    /// available.
    pub fn end_without_room(&mut self, out: &mut Vec<Output>) {
        self.end_all(&Reason::NoRoom, out);
    }

    /// Ends all sessions with the given reason.
    pub fn end_all(&mut self, reason: &Reason, out: &mut Vec<Output>) {
        self.end_matching(|_| Some(reason.clone()), out);
    }

    /// Records the [code](Reason::code) and text with which the peer closed a session, before the session is removed.
    ///
    /// The engine calls this for a `Bye`. A transport that carries close codes calls it before
    /// [`EngineInput::Closed`](crate::proto::Input::Closed), since a refusal sends no `Bye`.
    pub fn note_peer_close(&mut self, id: SessionId, code: u32, text: &str) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let is_older = !session.supports(Capability::CompleteStates);
        session.is_cut_by_peer = code == Reason::Cut.code() || (is_older && Reason::is_legacy_cut(text));
    }

    /// Returns whether, since the last call, a peer has ended a session on the grounds that this node's key is revoked.
    ///
    /// This is the peer's unverified claim.
    pub fn take_revocation_claim(&mut self) -> bool {
        std::mem::take(&mut self.has_revocation_claim)
    }

    /// Ends a session because the uplink has moved to another one.
    pub fn end_moved(&mut self, id: SessionId, out: &mut Vec<Output>) {
        self.end(id, Reason::Moved, out);
    }

    /// Ends a session because the hub that issued the peer's certificate was revoked. A peer with a valid enrolment
    /// keeps its session.
    pub fn end_unvouched(&mut self, id: SessionId, replica: &Replica, out: &mut Vec<Output>) {
        if self.sessions.get(&id).is_some_and(|session| !is_enrolled(&session.peer, replica)) {
            self.end(id, Reason::Unvouched, out);
        }
    }

    /// Checks a peer's key, and returns and logs the reason to refuse it, or `None` if it may connect.
    ///
    /// `is_vouched` must be false if the issuer of the peer's certificate was revoked.
    pub fn refusal(
        &mut self,
        now_ms: u64,
        peer: &PeerInfo,
        is_vouched: bool,
        replica: &Replica,
    ) -> Option<Reason> {
        self.gate.check_key(now_ms, peer, is_vouched, replica)
    }

    /// Cuts links at an operator's request, as a deliberate partition. Their sessions end, and the engine refuses new
    /// ones until `until_ms` or [`SyncEngine::heal`].
    pub fn cut(&mut self, target: CutTarget, until_ms: Option<u64>, out: &mut Vec<Output>) {
        self.gate.cut(target, until_ms);
        let cut = self.sessions.ids_of(|session| self.is_cut(&session.peer.kind));
        cut.into_iter().for_each(|id| self.end(id, Reason::Cut, out));
    }

    /// Lifts a cut. [`CutTarget::All`] lifts every cut. Returns false if there was none.
    pub fn heal(&mut self, target: &CutTarget) -> bool {
        self.gate.heal(target)
    }
}

/// Teardown triggered by inputs.
impl SyncEngine {
    /// Ends the sessions of revoked and decommissioned peers.
    pub(super) fn end_revoked(&mut self, replica: &Replica, out: &mut Vec<Output>) {
        self.end_matching(|session| why_revoked(&session.peer, replica), out);
        self.disconnected.forget_revoked(replica);
    }

    /// Ends the sessions that are about to send a trimmed scope to an older peer, which would treat its gaps as a
    /// protocol violation.
    pub(super) fn end_without_retention(&mut self, replica: &Replica, out: &mut Vec<Output>) {
        let capability = Capability::Retention;
        for scope in replica.trimmed_scopes() {
            let is_stuck = |session: &PeerSession| {
                !session.supports(capability) && session.queue.pending().contains_key(scope)
            };
            self.end_matching(
                |session| is_stuck(session).then(|| Reason::Capability { capability, scope: scope.clone() }),
                out,
            );
        }
    }

    /// Ends each session for which `why` returns a reason.
    fn end_matching(&mut self, why: impl Fn(&PeerSession) -> Option<Reason>, out: &mut Vec<Output>) {
        let ended = self.sessions.iter().filter_map(|(id, session)| Some((id, why(session)?)));
        let ended: Vec<(SessionId, Reason)> = ended.collect();
        ended.into_iter().for_each(|(id, reason)| self.end(id, reason, out));
    }

    /// Handles the result of processing a session's input: ends the session on a fault of the peer, and propagates
    /// store errors.
    pub(super) fn handle_fault(
        &mut self,
        id: SessionId,
        handled: Result<(), EngineInputError>,
        out: &mut Vec<Output>,
    ) -> Result<(), StoreError> {
        match handled {
            Ok(()) => Ok(()),
            Err(EngineInputError::End(reason)) => {
                self.end(id, reason, out);
                Ok(())
            }
            Err(EngineInputError::Store(error)) => Err(error),
        }
    }

    /// Sends `Bye` unless the peer closed first, removes the session, and asks the transport to close it.
    pub(super) fn end(&mut self, id: SessionId, reason: Reason, out: &mut Vec<Output>) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let code = reason.code();
        let text = reason.wire_text();
        self.gate.note_end(&session.peer, &reason, self.node.now_ms);
        if !matches!(reason, Reason::Peer(_)) {
            session.send(&Frame::Bye { code, reason: text.clone() }, Class::Control, out);
        }
        self.forget(id, &reason, 0, out);
        out.push(Output::Close { session: id, code, reason: text });
    }

    /// Removes a session from all components and records why it ended. `silent_ms` is the time since the peer was last
    /// seen.
    pub(super) fn forget(&mut self, id: SessionId, reason: &Reason, silent_ms: u64, out: &mut Vec<Output>) {
        let Some(session) = self.sessions.remove(id) else { return };
        self.intake.forget(id);
        self.watermarks.forget(id);
        self.responder.forget(id);
        self.reporter.forget(id, &mut self.sessions);
        self.exchange.sender.forget(&session);
        self.check_duplicate_key(session.peer.key);
        let last_seen_ms = signed(self.node.now_ms).saturating_sub(signed(silent_ms));
        if session.is_live() {
            let is_last = !self.sessions.hubs().any(|other| other.peer.key == session.peer.key);
            let is_changed = self.presence.end(&session.peer, last_seen_ms, is_last, &self.node);
            self.presence_changed(is_changed);
        }
        let key = session.peer.key;
        self.disconnected.remember(session, (reason, last_seen_ms), &self.node, &self.exchange.holdings);
        self.end_sessions_with_stale_presence(key, out);
    }

    /// Ends the remaining sessions with a hub after its clone disconnected. This node knows only the clone's leases,
    /// and a new session brings the right ones.
    fn end_sessions_with_stale_presence(&mut self, key: Author, out: &mut Vec<Output>) {
        let Some(boot) = self.presence.epoch_of(PeerId(key)).filter(|_| self.node.is_hub()) else { return };
        let live = || self.sessions.with_key(key).filter(|session| session.is_live());
        if live().all(|session| session.boot() != Some(boot)) {
            let unheard: Vec<SessionId> = live().map(|session| session.id).collect();
            unheard.into_iter().for_each(|id| self.end(id, Reason::Replaced, out));
        }
    }

    /// Updates the duplicate-key detection after a session with `key` began or ended.
    pub(super) fn check_duplicate_key(&mut self, key: Author) {
        self.conditions.update_duplicate_key(key, self.sessions.second_epoch_since_ms(key), &self.node);
    }

    /// Schedules a presence update for the other hubs if `is_changed`.
    pub(super) fn presence_changed(&mut self, is_changed: bool) {
        if is_changed && self.node.is_hub() {
            let at_ms = self.node.now_ms + self.node.limits().presence_ms;
            self.sessions.each_hub(|session| session.presence_cursor.note_change(at_ms));
        }
    }
}
