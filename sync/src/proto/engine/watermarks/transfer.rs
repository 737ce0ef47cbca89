//! Tracks the progress of one source peer towards confirming the provisional events that it delivered.

use std::collections::BTreeSet;

use driftless_core::event::ChainId;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::frame::watermark::WatermarkPage;
use crate::proto::interest::Interest;
use crate::proto::reason::Violation;
use crate::proto::session::PeerSession;
use crate::proto::this_node::ThisNode;

/// Maximum number of chains that a source may deliver or list before a confirmation: ten for each of 100,000 sites.
const CHAINS_MAX: usize = 1 << 20;
/// Time without events after which an unreached watermark is replaced. Its source may have lost what it listed.
const STALLED_MS: u64 = 30_000;

/// What a source has delivered since the last confirmation, and which watermark this node awaits from it.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// The heads of the hub chains that arrived in this session.
    pub(super) received: Watermark,
    received_chains: usize,
    pub(super) step: WatermarkStage,
    /// When to ask for the next watermark, once the step is idle.
    pub(super) due_ms: Option<u64>,
}

/// The stage of the exchange with a source. At most one request is outstanding.
#[derive(Debug, Default)]
pub(super) enum WatermarkStage {
    #[default]
    Idle,
    /// The request is sent, and the pages of the response are collected here.
    Requested(PendingWatermark),
    /// A probe was sent to a source of an older release, and its response is outstanding.
    Probing,
    /// The watermark is known, and some of its events have not arrived.
    Awaiting(PendingWatermark),
}

/// A watermark that is not confirmed yet.
#[derive(Debug)]
pub(super) struct PendingWatermark {
    pub(super) watermark: Watermark,
    /// The scopes for which the watermark is a complete state; `None` for all.
    pub(super) scopes: Option<BTreeSet<Scope>>,
    /// The listed heads that the replica may still lack.
    unreached: Vec<(Scope, ChainId, u64)>,
    stalled_at_ms: u64,
}

impl PendingWatermark {
    /// Creates a pending watermark that covers those shared scopes which `is_compacted` accepts.
    pub(super) fn new(
        watermark: Watermark,
        session: &PeerSession,
        node: &ThisNode,
        is_covered: impl Fn(&Scope) -> bool,
    ) -> Self {
        let interest = &node.config.interest;
        let covered = interest.listed().filter(|scope| session.accepts(scope) && is_covered(scope));
        Self {
            unreached: watermark.iter().map(|(scope, chain, seq)| (scope.clone(), chain, seq)).collect(),
            watermark,
            scopes: (*interest != Interest::All).then(|| covered.cloned().collect()),
            stalled_at_ms: node.now_ms + STALLED_MS,
        }
    }

    fn remove_scope(&mut self, scope: &Scope) {
        self.watermark.remove_scope(scope);
        self.unreached.retain(|(listed, ..)| listed != scope);
        self.scopes.iter_mut().for_each(|scopes| drop(scopes.take(scope)));
    }
}

impl Transfer {
    /// Records the hub chain heads of a received frame of events.
    pub(super) fn receive(&mut self, heads: &Watermark, now_ms: u64) -> Result<(), Violation> {
        let is_new = |(scope, chain, _): &(&Scope, ChainId, u64)| self.received.get(scope, chain).is_none();
        self.received_chains += heads.iter().filter(is_new).count();
        self.received.join(heads);
        if let WatermarkStage::Awaiting(pending) = &mut self.step {
            pending.stalled_at_ms = now_ms + STALLED_MS;
        }
        check_count(self.received_chains)
    }

    /// Adds a page of the response. The watermark covers the scopes that were shared at the request and still are.
    pub(super) fn take_page(
        &mut self,
        page: &WatermarkPage,
        session: &PeerSession,
        node: &ThisNode,
    ) -> Result<(), Violation> {
        let WatermarkStage::Requested(mut pending) = std::mem::take(&mut self.step) else {
            return Err(Violation::Turn("watermark"));
        };
        let is_covered = |scope: &Scope| pending.scopes.as_ref().is_none_or(|scopes| scopes.contains(scope));
        for (scope, chain, seq) in page.chains.iter().filter(|(scope, ..)| is_covered(scope)) {
            pending.watermark.raise(scope, chain, seq);
            pending.unreached.push((scope.clone(), chain, seq));
        }
        check_count(pending.unreached.len())?;
        pending.scopes.iter_mut().for_each(|scopes| scopes.retain(|scope| session.accepts(scope)));
        pending.stalled_at_ms = node.now_ms + STALLED_MS;
        self.step =
            if page.is_last { WatermarkStage::Awaiting(pending) } else { WatermarkStage::Requested(pending) };
        Ok(())
    }

    /// Schedules the next request for `at_ms` at the latest.
    pub(super) fn schedule_request_by(&mut self, at_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(at_ms, |due_ms| due_ms.min(at_ms)));
    }

    /// Resets the transfer once none of its events are provisional. An outstanding response is still expected.
    pub(super) fn finish(&mut self) {
        let step = std::mem::take(&mut self.step);
        *self = Self::default();
        if matches!(step, WatermarkStage::Requested(_)) {
            self.step = step;
        }
    }

    /// Drops scopes that this node has evicted.
    pub(super) fn remove_scopes(&mut self, scopes: &[Scope]) {
        for scope in scopes {
            self.received.remove_scope(scope);
            if let WatermarkStage::Requested(pending) | WatermarkStage::Awaiting(pending) = &mut self.step {
                pending.remove_scope(scope);
            }
        }
    }

    /// Returns the awaited watermark if the replica has reached it.
    pub(super) fn take_reached(
        &mut self,
        session: &PeerSession,
        node: &ThisNode,
        replica: &Replica,
    ) -> Option<PendingWatermark> {
        let WatermarkStage::Awaiting(pending) = &mut self.step else { return None };
        while pending
            .unreached
            .pop_if(|(scope, chain, seq)| is_reached((scope, *chain, *seq), session, replica))
            .is_some()
        {}
        if !pending.unreached.is_empty() && node.now_ms < pending.stalled_at_ms {
            return None;
        }
        let WatermarkStage::Awaiting(pending) = std::mem::take(&mut self.step) else { return None };
        if !pending.unreached.is_empty() {
            self.schedule_request_by(node.now_ms);
        }
        Some(pending).filter(|pending| pending.unreached.is_empty())
    }

    /// Returns whether every event of this session was merged, and no provisional event came from elsewhere.
    pub(super) fn explains_all(&self, session: &PeerSession, node: &ThisNode, replica: &Replica) -> bool {
        let mut provisional = replica.provisional_heads().filter(|(scope, ..)| session.shares(scope, node));
        provisional.all(|(scope, chain, seq)| {
            self.received.get(scope, &chain).is_some_and(|received| received >= seq)
        }) && self.has_merged_all(session, replica)
    }

    /// Returns whether the replica holds every event that arrived in this session.
    pub(super) fn has_merged_all(&self, session: &PeerSession, replica: &Replica) -> bool {
        self.received.iter().all(|head| is_reached(head, session, replica))
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        matches!(self.step, WatermarkStage::Idle) && self.due_ms.is_some_and(|due_ms| due_ms <= now_ms)
    }

    pub(super) fn is_open(&self) -> bool {
        !matches!(self.step, WatermarkStage::Idle) || self.due_ms.is_some()
    }

    pub(super) fn timeout_ms(&self) -> Option<u64> {
        match &self.step {
            WatermarkStage::Idle => self.due_ms,
            WatermarkStage::Awaiting(pending) => Some(pending.stalled_at_ms),
            WatermarkStage::Requested(_) | WatermarkStage::Probing => None,
        }
    }
}

/// Returns whether the replica holds a head, or has refused its chain and will never hold it.
fn is_reached((scope, chain, seq): (&Scope, ChainId, u64), session: &PeerSession, replica: &Replica) -> bool {
    replica.has_reached(scope, &chain, seq) || session.scopes.is_refused(scope, chain)
}

fn check_count(chains: usize) -> Result<(), Violation> {
    if chains > CHAINS_MAX {
        Err(Violation::Limit { what: "unconfirmed chains", max: CHAINS_MAX })
    } else {
        Ok(())
    }
}
