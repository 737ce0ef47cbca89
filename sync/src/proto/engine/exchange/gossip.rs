//! After a commit: which peers get the news, and which only hear of them.
//!
//! A hub sends other hubs what entered the fleet at it. Of the rest it announces the heads a moment later. A hub that
//! still lacks announced events after another moment fetches them.

use std::sync::Arc;

use driftless_core::event::version_vector::Vector;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::Exchange;
use crate::proto::frame::{Ask, FRAME_SCOPES_MAX, Frame};
use crate::proto::interest::Class;
use crate::proto::output::Output;
use crate::proto::reason::{Fault, Violation};
use crate::proto::session::Session;
use crate::proto::this_node::ThisNode;

/// Bytes of a frame of announcements, about.
const ANNOUNCE_BYTES: usize = 64 << 10;
/// Bytes of an announced chain, about.
const ANNOUNCED_CHAIN_BYTES: usize = 96;

/// A commit that changed a scope.
#[derive(Debug, Clone)]
pub(crate) struct News {
    pub(crate) scope: Scope,
    /// What this node held before, and what it holds now.
    pub(crate) before: Arc<Vector>,
    pub(crate) now: Arc<Vector>,
    /// The position in the log from which the news stand there.
    pub(crate) position: u64,
}

impl Exchange {
    /// Has the news of a commit sent to a peer that wants the scope. Another hub also hears of them.
    pub(crate) fn push(&mut self, session: &mut Session, news: &News, node: &ThisNode) {
        let scope = &news.scope;
        if !session.knows(scope) {
            return;
        }
        if node.is_hub() && session.is_hub() {
            session.scopes.show_first(scope, &news.before);
            session.gossip.announce(scope.clone(), node.now_ms + node.limits().announce_ms);
        }
        // The vector of a peer that is being compared will say where to begin.
        if !session.scopes.stage(scope).is_comparing() {
            session.scopes.known(scope, Some(&news.before)).share(Some(&news.now));
            session.queue.send_from(scope, news.position, 0);
            self.sender.wake(session.id);
        }
    }

    /// Tells the peer what this node took of incomplete frames. Then asks it to send again what is of no use yet.
    pub(crate) fn ask_again(
        &mut self,
        session: &mut Session,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) -> Result<(), Fault> {
        let mut due = session.replies.take_vectors();
        due.retain(|scope, _| session.shares(scope, node));
        let (wanted, untold): (Vec<_>, Vec<_>) = due.into_iter().partition(|(_, ask)| *ask == Ask::Restart);
        untold.iter().for_each(|(scope, ask)| self.holdings.tell(session, scope, *ask, replica, out));
        for (scope, ask) in wanted {
            let events = self.holdings.vector(&scope, replica).events();
            if session.scopes.ask_again(&scope, events)? {
                self.restarts += 1;
                self.holdings.tell(session, &scope, ask, replica, out);
            }
        }
        Ok(())
    }

    /// Takes the heads that a hub holds and did not push.
    pub(crate) fn announced(
        &mut self,
        session: &mut Session,
        entries: Vec<(Scope, Vector)>,
        node: &ThisNode,
        replica: &Replica,
    ) -> Result<(), Fault> {
        for (scope, vector) in entries {
            if !session.shares(&scope, node) {
                session.outside(&scope)?;
                continue;
            }
            let vector = replica.without_past(&scope, vector);
            let own = self.holdings.vector(&scope, replica);
            let is_ahead = session.scopes.has_more(&scope, &vector, &own);
            let known = session.scopes.known(&scope, Some(&own));
            Arc::make_mut(&mut known.acked).join(&vector);
            Arc::make_mut(&mut known.held).join(&vector);
            known.share(Some(&own));
            if is_ahead {
                fetch_later(session, scope, node)?;
            }
        }
        Ok(())
    }

    /// Tells a hub what this node holds, unless the hub knows it, once that is due.
    pub(crate) fn announce_due(&mut self, session: &mut Session, node: &ThisNode, out: &mut Vec<Output>) {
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
            let news = session.scopes.news(&scope, own);
            if news.is_empty() {
                continue;
            }
            bytes += news.len() * ANNOUNCED_CHAIN_BYTES;
            entries.push((scope, news));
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

    /// Asks a hub for what it announced and what has not come another way, once that is due.
    pub(crate) fn fetch_due(
        &mut self,
        session: &mut Session,
        node: &ThisNode,
        out: &mut Vec<Output>,
    ) -> Result<(), Violation> {
        for scope in session.gossip.fetches(node.now_ms) {
            let own = self.holdings.kept(&scope);
            let known = session.scopes.known_of(&scope);
            let is_behind = known.is_some_and(|known| session.scopes.has_more(&scope, &known.acked, &own));
            if is_behind && session.scopes.ask_again(&scope, own.events())? {
                self.restarts += 1;
                let frame = Frame::Vector { scope, vector: Vector::clone(&own), ask: Ask::Restart };
                session.send(&frame, Class::Control, out);
            }
        }
        Ok(())
    }
}

/// Has a scope fetched from a hub that holds more of it, unless that comes another way before.
pub(super) fn fetch_later(session: &mut Session, scope: Scope, node: &ThisNode) -> Result<(), Violation> {
    if session.gossip.fetch(scope, node.now_ms + node.limits().fetch_ms) > FRAME_SCOPES_MAX {
        return Err(Violation::Limit { what: "announced scopes to fetch", max: FRAME_SCOPES_MAX });
    }
    Ok(())
}
