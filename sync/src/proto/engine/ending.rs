//! The end of sessions: who decides it, and which parts of the engine hear of it.

use driftless_core::capability::Capability;
use driftless_core::ids::Author;
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::Engine;
use super::gate::{is_enrolled, why_revoked};
use crate::proto::frame::Frame;
use crate::proto::interest::{Class, PeerId, PeerInfo, SessionId};
use crate::proto::output::Output;
use crate::proto::presence::signed;
use crate::proto::reason::{Fault, Reason};
use crate::proto::session::Session;
use crate::proto::status::CutTarget;

/// Ends for which the shell asks.
impl Engine {
    /// Ends all sessions because the node stops.
    pub fn stop(&mut self, out: &mut Vec<Output>) {
        self.end_all(&Reason::Stopping, out);
    }

    /// Ends all sessions because the replica takes no events for want of room. The engine refuses new ones until it
    /// does.
    pub fn end_without_room(&mut self, out: &mut Vec<Output>) {
        self.end_all(&Reason::NoRoom, out);
    }

    /// Ends all sessions for a reason.
    pub fn end_all(&mut self, reason: &Reason, out: &mut Vec<Output>) {
        self.end_those(|_| Some(reason.clone()), out);
    }

    /// Records the [code](Reason::code) and text with which the peer closed a session, before the session is forgotten.
    ///
    /// The engine calls this for a `Bye`. A shell calls it before [`Input::Closed`](crate::proto::Input::Closed) if
    /// its transport carries a close code, since a refusal sends no `Bye`.
    pub fn note_peer_close(&mut self, id: SessionId, code: u32, text: &str) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        let is_older = !session.supports(Capability::CompleteStates);
        session.is_cut_by_peer = code == Reason::Cut.code() || (is_older && Reason::is_legacy_cut(text));
    }

    /// Returns whether a peer has ended a session because this node's key is revoked, since the last call.
    ///
    /// This is the peer's claim, and no proof.
    pub fn take_revocation_claim(&mut self) -> bool {
        std::mem::take(&mut self.has_revocation_claim)
    }

    /// Ends a session because the uplink has moved to another one.
    pub fn end_moved(&mut self, id: SessionId, out: &mut Vec<Output>) {
        self.end(id, Reason::Moved, out);
    }

    /// Ends a session because the hub that signed the peer's certificate was revoked. An enrolled peer keeps its
    /// session.
    pub fn end_unvouched(&mut self, id: SessionId, replica: &Replica, out: &mut Vec<Output>) {
        if self.sessions.get(&id).is_some_and(|session| !is_enrolled(&session.peer, replica)) {
            self.end(id, Reason::Unvouched, out);
        }
    }

    /// Tells why there can be no session with a peer, and notes that as a refusal. Returns `None` if there can be one.
    ///
    /// `is_vouched` says that the signer of the peer's certificate was not revoked.
    pub fn refusal(
        &mut self,
        now_ms: u64,
        peer: &PeerInfo,
        is_vouched: bool,
        replica: &Replica,
    ) -> Option<Reason> {
        self.gate.check_key(now_ms, peer, is_vouched, replica)
    }

    /// Cuts links on behalf of an operator. Their sessions end, and the engine refuses new ones until `until_ms` or
    /// [`Engine::heal`].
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

/// Ends that follow from inputs.
impl Engine {
    /// Ends the sessions of keys that do not count any more.
    pub(super) fn end_revoked(&mut self, replica: &Replica, out: &mut Vec<Output>) {
        self.end_those(|session| why_revoked(&session.peer, replica), out);
        self.away.forget_revoked(replica);
    }

    /// Ends the sessions that are about to send a trimmed scope to a peer that would take its gaps for a violation.
    pub(super) fn end_without_retention(&mut self, replica: &Replica, out: &mut Vec<Output>) {
        let capability = Capability::Retention;
        for scope in replica.trimmed_scopes() {
            let is_stuck = |session: &Session| {
                !session.supports(capability) && session.queue.pending().contains_key(scope)
            };
            self.end_those(
                |session| is_stuck(session).then(|| Reason::Capability { capability, scope: scope.clone() }),
                out,
            );
        }
    }

    /// Ends each session for which there is a reason.
    fn end_those(&mut self, why: impl Fn(&Session) -> Option<Reason>, out: &mut Vec<Output>) {
        let ended = self.sessions.iter().filter_map(|(id, session)| Some((id, why(session)?)));
        let ended: Vec<(SessionId, Reason)> = ended.collect();
        ended.into_iter().for_each(|(id, reason)| self.end(id, reason, out));
    }

    /// Ends a session for cause, or passes a failing disk on.
    pub(super) fn conclude(
        &mut self,
        id: SessionId,
        handled: Result<(), Fault>,
        out: &mut Vec<Output>,
    ) -> Result<(), StoreError> {
        match handled {
            Ok(()) => Ok(()),
            Err(Fault::End(reason)) => {
                self.end(id, reason, out);
                Ok(())
            }
            Err(Fault::Store(error)) => Err(error),
        }
    }

    /// Says farewell, closes and forgets a session.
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

    /// Removes a session and remembers why it ended. Its peer had been silent for `silent_ms`.
    pub(super) fn forget(&mut self, id: SessionId, reason: &Reason, silent_ms: u64, out: &mut Vec<Output>) {
        let Some(session) = self.sessions.remove(id) else { return };
        self.intake.forget(id);
        self.watermarks.forget(id);
        self.responder.forget(id);
        self.reporter.forget(id, &mut self.sessions);
        self.exchange.sender.forget(&session);
        self.runs_changed(session.peer.key);
        let heard_ms = signed(self.node.now_ms).saturating_sub(signed(silent_ms));
        if session.is_live() {
            let is_last = !self.sessions.hubs().any(|other| other.peer.key == session.peer.key);
            let is_changed = self.presence.end(&session.peer, heard_ms, is_last, &self.node);
            self.presence_changed(is_changed);
        }
        let key = session.peer.key;
        self.away.remember(session, (reason, heard_ms), &self.node, &self.exchange.holdings);
        self.end_unheard_runs(key, out);
    }

    /// Ends the sessions with a hub whose copy has gone. This node knows only the leases of the copy, and a new session
    /// brings the right ones.
    fn end_unheard_runs(&mut self, key: Author, out: &mut Vec<Output>) {
        let Some(boot) = self.presence.boot_of(PeerId(key)).filter(|_| self.node.is_hub()) else { return };
        let live = || self.sessions.with_key(key).filter(|session| session.is_live());
        if live().all(|session| session.boot() != Some(boot)) {
            let unheard: Vec<SessionId> = live().map(|session| session.id).collect();
            unheard.into_iter().for_each(|id| self.end(id, Reason::Replaced, out));
        }
    }

    /// Follows a change in the live sessions with a key.
    pub(super) fn runs_changed(&mut self, key: Author) {
        self.conditions.runs_changed(key, self.sessions.second_run_ms(key), &self.node);
    }

    /// Has other hubs hear of a change in the leases of sites, if there is one.
    pub(super) fn presence_changed(&mut self, is_changed: bool) {
        if is_changed && self.node.is_hub() {
            let at_ms = self.node.now_ms + self.node.limits().presence_ms;
            self.sessions.each_hub(|session| session.telling.note_change(at_ms));
        }
    }
}
