//! Answers requests for this node's complete state.
//!
//! A response is computed from durable state at one moment. It omits the chains that the peer has acknowledged and
//! did not list as provisional, because those are confirmed there already. So its size follows the backlog.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::engine::sessions::SessionTable;
use crate::proto::frame::Frame;
use crate::proto::frame::watermark::{WatermarkFrame, WatermarkPage};
use crate::proto::interest::{Class, Interest, SessionId};
use crate::proto::output::Output;
use crate::proto::session::PeerSession;
use crate::proto::this_node::ThisNode;

/// The sending side of watermarks.
#[derive(Debug, Default)]
pub(crate) struct Responder {
    /// Requests whose last page has not arrived. Only chains that this node holds are kept.
    requests: BTreeMap<SessionId, PartialWatermarkRequest>,
    /// Peers whose last request this node could not confirm in full. They are notified of the next confirmation.
    watchers: BTreeSet<SessionId>,
    /// The replica's number of confirmations at the last commit.
    confirmations: u64,
}

#[derive(Debug, Default)]
struct PartialWatermarkRequest {
    chains: Watermark,
    has_unknown: bool,
}

impl Responder {
    /// Handles a page of a request, and responds after the last one.
    pub(crate) fn request(
        &mut self,
        session: &mut PeerSession,
        page: &WatermarkPage,
        node: &ThisNode,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        let mut request = self.requests.remove(&session.id).unwrap_or_default();
        for (scope, chain, seq) in page.chains.iter().filter(|(scope, ..)| session.shares(scope, node)) {
            match replica.has_reached(scope, &chain, 1) && !replica.is_past(scope, &chain) {
                true => request.chains.raise(scope, chain, seq),
                false => request.has_unknown = true,
            }
        }
        if !page.is_last {
            self.requests.insert(session.id, request);
            return;
        }
        // A dialler that wants set reconciliation starts it before it sends any request.
        session.root_differs = false;
        if session.reconciliation.is_some() {
            return session.send(&Frame::Watermark(WatermarkFrame::Unavailable), Class::Control, out);
        }
        let watermark = complete_state(&request.chains, session, node, replica);
        let is_short =
            |(scope, chain, seq)| watermark.get(scope, &chain).is_none_or(|complete| complete < seq);
        if request.has_unknown || request.chains.iter().any(is_short) {
            self.watchers.insert(session.id);
        }
        session.queue.drain_until(replica.position());
        for page in WatermarkPage::split(&watermark) {
            session.send(&Frame::Watermark(WatermarkFrame::Response(page)), Class::Control, out);
        }
    }

    /// Notifies the watchers if the last commit confirmed events.
    pub(crate) fn committed(
        &mut self,
        sessions: &mut SessionTable,
        replica: &Replica,
        out: &mut Vec<Output>,
    ) {
        if std::mem::replace(&mut self.confirmations, replica.confirmations()) == self.confirmations {
            return;
        }
        for id in std::mem::take(&mut self.watchers) {
            let Some(session) = sessions.get_mut(id) else { continue };
            session.send(&Frame::Watermark(WatermarkFrame::Advanced), Class::Control, out);
        }
    }

    /// Forgets a session that has ended.
    pub(crate) fn forget(&mut self, id: SessionId) {
        self.requests.remove(&id);
        self.watchers.remove(&id);
    }
}

/// Lists the complete heads of the requested chains, and of all chains that the peer has not acknowledged.
fn complete_state(
    requested: &Watermark,
    session: &PeerSession,
    node: &ThisNode,
    replica: &Replica,
) -> Watermark {
    let scopes: BTreeSet<&Scope> = match (&node.config.interest, session.interest()) {
        (Interest::Scopes(listed), _) | (_, Some(Interest::Scopes(listed))) => listed.iter().collect(),
        // Between two hubs, scopes that are equal on both sides have no per-session state.
        _ => {
            let known = session.scopes.all_known().map(|(scope, _)| scope);
            let differing = session.scopes.differing().iter().map(|(_, scope)| scope);
            known.chain(differing).chain(requested.scopes()).collect()
        }
    };
    let mut watermark = Watermark::default();
    for scope in scopes.into_iter().filter(|scope| session.shares(scope, node)) {
        let known = session.scopes.known_of(scope).filter(|_| session.has_compared(scope, node));
        for (chain, seq) in replica.complete_heads(scope) {
            let is_acknowledged = known.is_some_and(|known| known.acked.covers(&chain, seq));
            if !is_acknowledged || requested.get(scope, &chain).is_some() {
                watermark.raise(scope, chain, seq);
            }
        }
    }
    watermark
}
