//! Confirms provisional events once this node stores a complete state of one of its sources (the peers that it syncs
//! from).
//!
//! Hub events are provisional on arrival (see [`Replica::complete`]). A session confirms them in one of three ways:
//!
//! - **The `COMPLETE` flag** of an event frame means that the sender has now sent its whole state and is not catching
//!   up itself. If that session delivered all provisional events, they are confirmed in the same commit. This is the
//!   usual case, and it needs no extra frame.
//! - **A request** lists the provisional chains, and the response is a watermark: the source's complete state at one
//!   moment. The node confirms it when it stores every listed event. This covers transfers that never drain, several
//!   sources, restarts, and sources that are catching up themselves.
//! - **A source of an older release** supports neither, so the node infers when its send queue is empty: see
//!   [`legacy`].
//!
//! A hub accepts only other hubs as sources. An edge stores a single site, so its state is not complete for other
//! sites, whose holds it has never seen.

mod legacy;
mod own_events;
pub(super) mod source;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::capability::Capability;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::{Replica, ReplicaView};

use self::own_events::OwnEvents;
use self::transfer::{PendingWatermark, Transfer, WatermarkStage};
use super::exchange::holdings::LocalVectors;
use super::sessions::SessionTable;
use crate::proto::frame::Frame;
use crate::proto::frame::codec::SenderBacklog;
use crate::proto::frame::watermark::{WatermarkFrame, WatermarkPage};
use crate::proto::interest::{Class, SessionId};
use crate::proto::output::Output;
use crate::proto::reason::Violation;
use crate::proto::session::PeerSession;
use crate::proto::this_node::ThisNode;

/// Time for which a transfer may run before the node requests a watermark. Most transfers end with the flag earlier.
const REQUEST_AFTER_MS: u64 = 500;

/// Returns the scopes that a site's configuration depends on in a state of the replica.
pub type RequiredScopes = Box<dyn FnMut(&ReplicaView<'_>) -> BTreeSet<Scope> + Send + Sync>;

/// The receiving side of watermarks.
#[derive(Default)]
pub(crate) struct Watermarks {
    /// Progress of each session with a confirmation in progress. Empty on an idle node.
    transfers: BTreeMap<SessionId, Transfer>,
    /// Whether provisional events have appeared that no open transfer will confirm.
    should_ask_all: bool,
    required: Requirement,
    own: OwnEvents,
    /// Whether a confirmation waits for the next commit.
    wants_commit: bool,
}

/// Which scopes a state must cover before a site's node confirms it.
#[derive(Default)]
struct Requirement {
    compute: Option<RequiredScopes>,
    /// Scopes required by the last confirmed state, and by later states that could not be confirmed for lack of a
    /// scope.
    scopes: BTreeSet<Scope>,
}

/// Queries and settings.
impl Watermarks {
    pub(crate) fn require(&mut self, compute: RequiredScopes) {
        self.required.compute = Some(compute);
    }

    pub(crate) fn required_scopes(&self) -> &BTreeSet<Scope> {
        &self.required.scopes
    }

    fn is_receiving(&self) -> bool {
        self.transfers.values().any(Transfer::is_open)
    }

    pub(crate) fn wants_commit(&self) -> bool {
        self.wants_commit
    }

    pub(crate) fn next_timeout(&self) -> Option<u64> {
        self.transfers.values().filter_map(Transfer::timeout_ms).chain(self.own.timeout_ms()).min()
    }
}

/// Inputs.
impl Watermarks {
    /// Handles a merged frame of events. `heads` are the last sequence numbers of its hub chains.
    pub(crate) fn events(
        &mut self,
        session: &mut PeerSession,
        (heads, backlog): (&Watermark, SenderBacklog),
        node: &ThisNode,
        replica: &mut Replica,
    ) -> Result<(), Violation> {
        if !is_source(session, node) {
            self.should_ask_all |= !heads.is_empty();
            return Ok(());
        }
        if heads.is_empty() && !self.transfers.contains_key(&session.id) {
            return Ok(());
        }
        let transfer = self.transfers.entry(session.id).or_default();
        transfer.receive(heads, node.now_ms)?;
        if !session.supports(Capability::CompleteStates) {
            legacy::events(transfer, session, backlog, node, replica);
            return Ok(());
        }
        let is_whole = matches!(backlog, SenderBacklog::Complete { .. })
            && transfer.explains_all(session, node, replica);
        let covers = |scope: &Scope| session.has_compared(scope, node);
        if is_whole && self.required.confirm(&transfer.received, covers, replica) {
            transfer.finish();
        } else if !heads.is_empty() || backlog != SenderBacklog::More {
            transfer.schedule_request_by(
                node.now_ms + if backlog == SenderBacklog::More { REQUEST_AFTER_MS } else { 0 },
            );
        }
        Ok(())
    }

    /// Handles a page of the response to this node's request.
    pub(crate) fn response(
        &mut self,
        session: &PeerSession,
        page: &WatermarkPage,
        node: &ThisNode,
    ) -> Result<(), Violation> {
        let transfer = self.transfers.get_mut(&session.id).ok_or(Violation::Turn("watermark"))?;
        transfer.take_page(page, session, node)
    }

    /// Handles a source's refusal to answer for now.
    pub(crate) fn unavailable(&mut self, id: SessionId, node: &ThisNode) -> Result<(), Violation> {
        let transfer = self
            .transfers
            .get_mut(&id)
            .filter(|transfer| matches!(transfer.step, WatermarkStage::Requested(_)));
        let transfer = transfer.ok_or(Violation::Turn("watermark"))?;
        transfer.step = WatermarkStage::Idle;
        transfer.schedule_request_by(node.now_ms + REQUEST_AFTER_MS);
        Ok(())
    }

    /// Schedules a watermark request to a peer whose complete state may have changed, if this node is catching up.
    pub(crate) fn schedule_request(&mut self, session: &PeerSession, node: &ThisNode, replica: &Replica) {
        if replica.is_catching_up() && session.is_live() && is_source(session, node) {
            let transfer = self.transfers.entry(session.id).or_default();
            match session.supports(Capability::CompleteStates) {
                true => transfer.schedule_request_by(node.now_ms),
                false => legacy::probe_later(transfer, node),
            }
        }
    }

    /// Handles a change of this node's interest. Pending watermarks no longer cover the `removed` scopes, which were
    /// evicted.
    pub(crate) fn interest_changed(&mut self, removed: &[Scope]) {
        self.transfers.values_mut().for_each(|transfer| transfer.remove_scopes(removed));
        self.should_ask_all = true;
    }

    /// Handles a commit that changed these scopes.
    pub(crate) fn committed(&mut self, changed: &[Scope], replica: &Replica) {
        let boundary = replica.provisional_boundary();
        // Events from a bundle have no transfer of their own.
        self.should_ask_all |= !self.is_receiving() && changed.iter().any(|scope| boundary.has_scope(scope));
        self.own.committed();
    }

    /// Forgets a session. Other sources may be able to confirm what it delivered.
    pub(crate) fn forget(&mut self, id: SessionId) {
        self.should_ask_all |= self.transfers.remove(&id).is_some();
    }
}

/// Progress.
impl Watermarks {
    /// Confirms the watermarks that were reached and sends the requests that are due. It runs after every input.
    pub(crate) fn advance(
        &mut self,
        (sessions, holdings): (&mut SessionTable, &mut LocalVectors),
        node: &ThisNode,
        replica: &mut Replica,
        out: &mut Vec<Output>,
    ) {
        for (id, transfer) in &mut self.transfers {
            let Some(session) = sessions.get_mut(*id) else { continue };
            legacy::take_probe(transfer, session, node, replica);
            if let Some(PendingWatermark { watermark, scopes, .. }) =
                transfer.take_reached(session, node, replica)
            {
                let covers = |scope: &Scope| scopes.as_ref().is_none_or(|scopes| scopes.contains(scope));
                self.required.confirm(&watermark, covers, replica);
            }
        }
        self.close_finished(sessions, replica);
        if std::mem::take(&mut self.should_ask_all) && replica.provisional_heads().next().is_some() {
            let sources: Vec<SessionId> = match node.is_hub() {
                true => sessions.hub_ids().iter().copied().collect(),
                false => sessions.ids_of(|_| true),
            };
            sources
                .iter()
                .filter_map(|id| sessions.get(id))
                .for_each(|session| self.schedule_request(session, node, replica));
        }
        for (id, transfer) in self.transfers.iter_mut().filter(|(_, transfer)| transfer.is_due(node.now_ms)) {
            let Some(session) = sessions.get_mut(*id) else { continue };
            match session.supports(Capability::CompleteStates) {
                true => request(transfer, session, node, replica, out),
                false => legacy::probe(transfer, session, holdings, node, replica, out),
            }
        }
        self.close_finished(sessions, replica);
        self.own.advance(self.is_receiving(), node, replica);
        self.wants_commit = replica.has_staged_confirmation();
    }

    /// Drops the transfers that have nothing left to confirm.
    ///
    /// A transfer stays while events of it could not be merged, so that no later flag is trusted without them.
    fn close_finished(&mut self, sessions: &SessionTable, replica: &Replica) {
        if self.transfers.is_empty() {
            return;
        }
        let is_complete = replica.provisional_heads().next().is_none();
        self.transfers.retain(|id, transfer| {
            let Some(session) = sessions.get(id) else { return false };
            if (transfer.is_open() && !is_complete) || !transfer.has_merged_all(session, replica) {
                return true;
            }
            if is_complete {
                transfer.finish();
            }
            let is_open = transfer.is_open();
            // Another source may confirm what this one delivered but did not confirm.
            self.should_ask_all |= !is_open && !transfer.received.is_empty();
            is_open
        });
    }
}

impl Requirement {
    /// Confirms a reached watermark, unless the resulting state depends on a scope that the watermark does not cover.
    ///
    /// A profile that names a new app is the usual case: the node first has to fetch that app's catalog, and then
    /// obtain a watermark that includes it.
    fn confirm(
        &mut self,
        watermark: &Watermark,
        covers: impl Fn(&Scope) -> bool,
        replica: &mut Replica,
    ) -> bool {
        let boundary = replica.provisional_boundary();
        let is_new = |(scope, chain, seq)| boundary.get(scope, &chain).is_some_and(|complete| seq > complete);
        if let Some(compute) = self.compute.as_mut().filter(|_| watermark.iter().any(is_new)) {
            let mut scopes = compute(&replica.complete_with(watermark));
            scopes.retain(Watermark::tracks_scope);
            if !scopes.iter().all(covers) {
                self.scopes.append(&mut scopes);
                return false;
            }
            self.scopes = scopes;
        }
        replica.confirm(watermark);
        true
    }
}

/// Sends a request for a watermark, if the peer shares a scope that has provisional events.
fn request(
    transfer: &mut Transfer,
    session: &mut PeerSession,
    node: &ThisNode,
    replica: &Replica,
    out: &mut Vec<Output>,
) {
    transfer.due_ms = None;
    let chains: Watermark =
        replica.provisional_heads().filter(|(scope, ..)| session.shares(scope, node)).collect();
    if chains.is_empty() {
        return;
    }
    transfer.step =
        WatermarkStage::Requested(PendingWatermark::new(Watermark::default(), session, node, |_| true));
    for page in WatermarkPage::split(&chains) {
        session.send(&Frame::Watermark(WatermarkFrame::Request(page)), Class::Control, out);
    }
}

/// Returns whether this node accepts a peer's state as complete.
fn is_source(session: &PeerSession, node: &ThisNode) -> bool {
    session.is_hub() || !node.is_hub()
}
