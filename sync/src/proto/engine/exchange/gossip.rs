//! Dissemination after a commit: eager push of events, and lazy announcements between hubs.
//!
//! A hub pushes to other hubs the events that entered the fleet through it. For the rest it announces the chain heads
//! after a short delay. A hub that still lacks announced events after another delay fetches them.

use std::sync::Arc;

use driftless_core::event::version_vector::VersionVector;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::ScopeExchange;
use crate::proto::frame::{FRAME_SCOPES_MAX, Frame, VectorRequest};
use crate::proto::interest::Class;
use crate::proto::output::Output;
use crate::proto::reason::{EngineInputError, Violation};
use crate::proto::session::PeerSession;
use crate::proto::this_node::ThisNode;

/// Approximate size of an announcement frame, in bytes.
const ANNOUNCE_BYTES: usize = 64 << 10;
/// Estimated size of one announced chain, in bytes.
const ANNOUNCED_CHAIN_BYTES: usize = 96;

/// The change that one commit made to a scope.
#[derive(Debug, Clone)]
pub(crate) struct ScopeDelta {
    pub(crate) scope: Scope,
    /// This node's version vectors before and after the commit.
    pub(crate) before: Arc<VersionVector>,
    pub(crate) now: Arc<VersionVector>,
    /// The log position after which the new events are stored.
    pub(crate) position: u64,
}

impl ScopeExchange {
    /// Queues a commit's events for a subscribed peer. For another hub, also schedules an announcement.
    pub(crate) fn push(&mut self, session: &mut PeerSession, delta: &ScopeDelta, node: &ThisNode) {
        let scope = &delta.scope;
        if !session.supports_scope(scope) {
            return;
        }
        if node.is_hub() && session.is_hub() {
            session.scopes.init_advertised(scope, &delta.before);
            session.gossip.announce(scope.clone(), node.now_ms + node.limits().announce_ms);
        }
        // While the scope is being compared, the peer's version vector will determine where to start.
        if !session.scopes.stage(scope).is_comparing() {
            session.scopes.known(scope, Some(&delta.before)).share(Some(&delta.now));
            session.queue.send_from(scope, delta.position, 0);
            self.sender.wake(session.id);
        }
    }

    /// Sends the version vectors that are due after partly merged frames, then asks the peer to resend the scopes with
    /// missing dependencies.
    pub(crate) fn request_resend(
        &mut self,
        session: &mut PeerSession,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), EngineInputError> {
        let mut due = session.replies.take_vectors();
        due.retain(|scope, _| session.shares(scope, node));
        let (wanted, updates): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, ask)| *ask == VectorRequest::Restart);
        updates.iter().for_each(|(scope, ask)| self.holdings.send_vector(session, scope, *ask, replica, out));
        for (scope, ask) in wanted {
            let events = self.holdings.vector(&scope, replica).events();
            if session.scopes.request_restart(&scope, events)? {
                self.restarts += 1;
                self.holdings.send_vector(session, &scope, ask, replica, out);
            }
        }
        Ok(())
    }

    /// Handles the chain heads that a hub announced instead of pushing, and schedules a fetch for those missing here.
    pub(crate) fn handle_announcement(
        &mut self,
        session: &mut PeerSession,
        entries: Vec<(Scope, VersionVector)>,
        node: &ThisNode,
        replica: &Replica,
    ) -> Result<(), EngineInputError> {
        for (scope, vector) in entries {
            if !session.shares(&scope, node) {
                session.check_unshared(&scope)?;
                continue;
            }
            let vector = replica.without_past(&scope, vector);
            let own = self.holdings.vector(&scope, replica);
            let is_ahead = session.scopes.has_more(&scope, &vector, &own);
            let known = session.scopes.known(&scope, Some(&own));
            Arc::make_mut(&mut known.acked).join(&vector);
            Arc::make_mut(&mut known.acked_or_sent).join(&vector);
            known.share(Some(&own));
            if is_ahead {
                fetch_later(session, scope, node)?;
            }
        }
        Ok(())
    }

    /// Sends a hub the due announcements: the chain heads that it does not know this node to have.
    pub(crate) fn announce_due(&mut self, session: &mut PeerSession, node: &ThisNode, out: &mut Vec<Output>) {
        let Some(scopes) = session.gossip.announcements(node.now_ms) else { return };
        if session.queue.release() {
            self.sender.wake(session.id);
        }
        let mut entries = vec![];
        let mut bytes = 0;
        let mut full = vec![];
        for scope in scopes {
            if session.queue.pending().contains_key(&scope) {
                session.gossip.announce(scope, node.now_ms + node.limits().announce_ms);
                continue;
            }
            let Some(own) = self.holdings.vectors().get(&scope) else { continue };
            let delta = session.scopes.take_unadvertised(&scope, own);
            if delta.is_empty() {
                continue;
            }
            bytes += delta.len() * ANNOUNCED_CHAIN_BYTES;
            entries.push((scope, delta));
            if bytes >= ANNOUNCE_BYTES {
                full.push(std::mem::take(&mut entries));
                bytes = 0;
            }
        }
        full.push(entries);
        for entries in full.into_iter().filter(|entries| !entries.is_empty()) {
            session.send(&Frame::Announce(entries), Class::Control, out);
        }
    }

    /// Requests from a hub the announced events that have not arrived another way by their deadline.
    pub(crate) fn fetch_due(
        &mut self,
        session: &mut PeerSession,
        node: &ThisNode,
        out: &mut Vec<Output>,
    ) -> Result<(), Violation> {
        for scope in session.gossip.fetches(node.now_ms) {
            let own = self.holdings.cached(&scope);
            let known = session.scopes.known_of(&scope);
            let is_behind = known.is_some_and(|known| session.scopes.has_more(&scope, &known.acked, &own));
            if is_behind && session.scopes.request_restart(&scope, own.events())? {
                self.restarts += 1;
                let frame =
                    Frame::Vector { scope, vector: VersionVector::clone(&own), ask: VectorRequest::Restart };
                session.send(&frame, Class::Control, out);
            }
        }
        Ok(())
    }
}

/// Schedules a fetch of a scope from a hub that is ahead. It is skipped if the events arrive another way first.
pub(super) fn fetch_later(session: &mut PeerSession, scope: Scope, node: &ThisNode) -> Result<(), Violation> {
    if session.gossip.fetch(scope, node.now_ms + node.limits().fetch_ms) > FRAME_SCOPES_MAX {
        return Err(Violation::Limit { what: "announced scopes to fetch", max: FRAME_SCOPES_MAX });
    }
    Ok(())
}
