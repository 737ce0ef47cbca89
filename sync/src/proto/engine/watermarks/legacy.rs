//! Infers the complete state of a source of an older release, which does not support watermarks.
//!
//! Such a source has sent its whole state when its send queue is empty, which shows in two ways. First, a frame of
//! events tells the decompressor whether more frames follow. Second, if no such frame arrives, for example after a
//! restart, the node sends a *probe*: a request for the version vector of `fleet`. Frames arrive in order, so a
//! response with no events before it shows that none were in flight, however slow the link is.
//!
//! The first signal counts only after one probe, which is the session's [`Barrier`]. Neither shows whether the source
//! was itself catching up.

use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use super::transfer::{PendingWatermark, Transfer, WatermarkStage};
use crate::proto::engine::exchange::holdings::LocalVectors;
use crate::proto::frame::VectorRequest;
use crate::proto::frame::codec::SenderBacklog;
use crate::proto::output::Output;
use crate::proto::session::PeerSession;
use crate::proto::session::barrier::Barrier;
use crate::proto::this_node::ThisNode;

/// Time without events before a probe is sent. It exceeds the time by which hubs delay events to each other.
const QUIET_MS: u64 = 1_000;
/// Time without events before a probe if the last frame announced more. It is longer because a rate limit can delay the
/// next frame.
const QUIET_WITH_BACKLOG_MS: u64 = 10_000;

/// Handles a merged frame of events.
pub(super) fn events(
    transfer: &mut Transfer,
    session: &mut PeerSession,
    backlog: SenderBacklog,
    node: &ThisNode,
    replica: &Replica,
) {
    if matches!(transfer.step, WatermarkStage::Probing) {
        transfer.step = WatermarkStage::Idle;
    }
    if backlog == SenderBacklog::More {
        transfer.due_ms = Some(node.now_ms + QUIET_WITH_BACKLOG_MS);
    } else if !has_passed_barrier(session) {
        transfer.due_ms = Some(node.now_ms);
    } else {
        transfer.due_ms = Some(node.now_ms + QUIET_MS);
        if matches!(transfer.step, WatermarkStage::Idle) {
            await_known_state(transfer, session, node, replica);
        }
    }
}

/// Schedules a probe, unless one is scheduled already.
pub(super) fn probe_later(transfer: &mut Transfer, node: &ThisNode) {
    transfer.due_ms.get_or_insert(node.now_ms + QUIET_MS);
}

/// Sends a probe, or postpones it if the response to an earlier request could be mistaken for its response.
pub(super) fn probe(
    transfer: &mut Transfer,
    session: &mut PeerSession,
    holdings: &mut LocalVectors,
    node: &ThisNode,
    replica: &Replica,
    out: &mut Vec<Output>,
) {
    let fleet = Scope::fleet();
    transfer.due_ms = None;
    if !session.shares(&fleet, node) {
        return;
    }
    if session.is_comparing() || session.scopes.awaits_answer(&fleet) {
        transfer.due_ms = Some(node.now_ms + QUIET_MS);
    } else {
        holdings.send_vector(session, &fleet, VectorRequest::Reply, replica, out);
        transfer.step = WatermarkStage::Probing;
        if session.barrier == Barrier::Needed {
            session.barrier = Barrier::Sent;
        }
    }
}

/// Concludes a probe that was answered without events in between.
pub(super) fn take_probe(
    transfer: &mut Transfer,
    session: &mut PeerSession,
    node: &ThisNode,
    replica: &Replica,
) {
    if matches!(transfer.step, WatermarkStage::Probing) && !session.scopes.awaits_answer(&Scope::fleet()) {
        transfer.step = WatermarkStage::Idle;
        // A scope that was added since the probe may have events behind the answer.
        if transfer.due_ms.is_none() {
            transfer.due_ms = Some(node.now_ms + QUIET_MS);
            if has_passed_barrier(session) {
                await_known_state(transfer, session, node, replica);
            }
        }
    }
}

fn has_passed_barrier(session: &mut PeerSession) -> bool {
    if session.barrier == Barrier::Sent && !session.scopes.awaits_answer(&Scope::fleet()) {
        session.barrier = Barrier::Passed;
    }
    session.barrier == Barrier::Passed
}

/// Uses all events that the source is known to store as the watermark to await, unless the two nodes are still
/// comparing scopes.
fn await_known_state(transfer: &mut Transfer, session: &PeerSession, node: &ThisNode, replica: &Replica) {
    if session.is_comparing()
        || session.has_unknown_differences(node.now_ms)
        || session.scopes.awaits_response()
    {
        return;
    }
    let mut watermark = transfer.received.clone();
    // A scope without per-session state was equal on both sides, and has not changed since.
    for scope in replica.provisional_boundary().scopes().filter(|scope| session.has_compared(scope, node)) {
        let own = replica.vector(scope);
        let peer_vector = session.scopes.known_of(scope).map_or(&own, |known| &*known.acked);
        peer_vector.iter().for_each(|(chain, head)| watermark.raise(scope, chain, head.last_place()));
    }
    // A hub only announces the events that it received from a third hub; it does not push them.
    for (scope, known) in session.scopes.all_known().filter(|(scope, _)| Watermark::tracks_scope(scope)) {
        let heads = known.acked.iter().map(|(chain, head)| (chain, head.last_place()));
        let lacking = heads.filter(|(chain, seq)| !replica.has_reached(scope, chain, *seq));
        lacking.for_each(|(chain, seq)| watermark.raise(scope, chain, seq));
    }
    let watermark =
        watermark.iter().filter(|(_, chain, seq)| Watermark::tracks_chain(chain) && *seq > 0).collect();
    let is_covered = |scope: &Scope| session.has_compared(scope, node);
    transfer.step = WatermarkStage::Awaiting(PendingWatermark::new(watermark, session, node, is_covered));
    // Another probe is needed only if the watermark omits a shared scope.
    let mut shared = node.config.interest.listed().filter(|scope| session.accepts(scope));
    transfer.due_ms.take_if(|_| shared.all(is_covered));
}
