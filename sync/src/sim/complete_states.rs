//! Checks that a site applies only merges of complete states, and that a hub offers only such merges.
//!
//! The checker records every state that a node makes visible, independently of the watermark protocol. After each
//! commit, the node's new state must equal its previous one merged with whole states that its peers exposed during
//! their current sessions. By induction, no state contains a prefix of a transfer, or events that a peer stored only
//! provisionally.

use std::collections::BTreeMap;

use driftless_core::event::ChainId;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::sim::node::{NodeId, SimNode};
use crate::sim::report::PropertyViolation;
use crate::sim::work::SimRelease;

/// What each node has made visible, and whose states it may have received.
#[derive(Debug, Default)]
pub(crate) struct CompleteStates {
    nodes: BTreeMap<NodeId, VisibleStateHistory>,
    /// Makes sites apply every stored event, as they would without watermarks. The check must then fail.
    pub(crate) sites_apply_all: bool,
}

#[derive(Debug, Default)]
struct VisibleStateHistory {
    /// Every visible state, oldest first.
    states: Vec<Watermark>,
    /// The merge of the states since the disk was last replaced.
    merged: Watermark,
    /// The value of [`SimNode::data_losses`] at the last start.
    data_losses: Option<u32>,
    /// The connections since the last check.
    sources: BTreeMap<u64, ConnectedPeer>,
}

/// A peer's state and release at the time when a connection to it opened.
#[derive(Debug)]
struct ConnectedPeer {
    peer: NodeId,
    /// Index in the peer's `states` of the state that it had when the connection opened.
    first: usize,
    release: SimRelease,
}

impl CompleteStates {
    /// Notes that two nodes have connected.
    pub(crate) fn connected(&mut self, connection: u64, ends: [NodeId; 2], nodes: &[SimNode]) {
        for [node, peer] in [ends, [ends[1], ends[0]]] {
            let first = self.nodes.get(&peer).map_or(0, |peer| peer.states.len().saturating_sub(1));
            self.nodes
                .entry(node)
                .or_default()
                .sources
                .insert(connection, ConnectedPeer { peer, first, release: nodes[peer].release });
        }
    }

    /// Accepts the state of a new or replaced disk without checking it. `may_rot` means that it may be the old disk
    /// with corrupted records.
    pub(crate) fn started(&mut self, id: NodeId, node: &SimNode, may_rot: bool) {
        let Some(state) = self.visible(node) else { return };
        let history = self.nodes.entry(id).or_default();
        if history.data_losses.replace(node.data_losses) != Some(node.data_losses) {
            if !may_rot {
                history.merged = Watermark::default();
            }
            history.merged.join(&state);
        }
    }

    /// Checks and records a node's state after a commit or a start. `is_open` tells which connections it still has.
    pub(crate) fn check(
        &mut self,
        (id, nodes): (NodeId, &[SimNode]),
        is_open: impl Fn(u64) -> bool,
        at_ms: u64,
    ) -> Result<(), PropertyViolation> {
        let Some(state) = self.visible(&nodes[id]) else { return Ok(()) };
        let unexplained = self.unexplained(id, nodes, &state);
        let history = self.nodes.entry(id).or_default();
        history.sources.retain(|connection, _| is_open(*connection));
        if history.states.last() != Some(&state) {
            history.merged.join(&state);
            history.states.push(state);
        }
        unexplained.map_or(Ok(()), |detail| Err(PropertyViolation::new(at_ms, "complete states", detail)))
    }

    /// Returns a description of an event in `state` that came with no complete state of a peer.
    fn unexplained(&self, id: NodeId, nodes: &[SimNode], state: &Watermark) -> Option<String> {
        let (node, history) = (&nodes[id], self.nodes.get(&id)?);
        let replica = &node.running.as_ref()?.replica;
        let is_hub = node.kind.is_hub();
        let sources = history.sources.values().filter(|source| !is_hub || nodes[source.peer].kind.is_hub());
        // A hub of an older release leaves events to a third hub without signalling it, so its complete states cannot
        // be identified.
        if node.release == SimRelease::First
            || (is_hub && sources.clone().any(|source| source.release == SimRelease::First))
        {
            return None;
        }
        let decides = |scope: &Scope| node.first_interest.contains(scope);
        let is_new = |(scope, chain, seq): &(&Scope, ChainId, u64)| {
            decides(scope)
                && !(is_hub && is_own(chain, replica))
                && !includes(&history.merged, scope, chain, *seq)
        };
        let mut new: Vec<_> = state.iter().filter(is_new).collect();
        let is_included = |offered: &&Watermark| {
            let mut heads =
                offered.iter().filter(|(scope, chain, _)| decides(scope) && !replica.is_past(scope, chain));
            heads.all(|(scope, chain, seq)| includes(state, scope, &chain, seq))
        };
        for ConnectedPeer { peer, first, .. } in sources {
            for offered in self.nodes[peer].states[*first..].iter().rev() {
                if !new.is_empty() && is_included(&offered) {
                    new.retain(|(scope, chain, seq)| !includes(offered, scope, chain, *seq));
                }
            }
        }
        let (scope, chain, seq) = new.first()?;
        Some(format!(
            "node {id} ({}) shows {scope} up to {seq} of {chain:?}, which no peer offered whole",
            node.kind
        ))
    }

    /// Returns the heads of the hub chains that a running node applies or offers.
    fn visible(&self, node: &SimNode) -> Option<Watermark> {
        let replica = &node.running.as_ref()?.replica;
        let shows_all = node.release == SimRelease::First || (self.sites_apply_all && !node.kind.is_hub());
        let view = if shows_all { replica.latest() } else { replica.complete() };
        let mut state = Watermark::default();
        for scope in replica.scopes().filter(|scope| Watermark::tracks_scope(scope)) {
            let vector = view.vector(scope);
            let of_hubs =
                vector.iter().filter(|(chain, _)| replica.authority().outlives_sites(&chain.author));
            of_hubs.for_each(|(chain, head)| state.raise(scope, chain, head.last_place()));
        }
        Some(state)
    }
}

/// Checks that no node is still catching up in a scope that it wants.
pub(crate) fn all_confirmed(nodes: &[SimNode], at_ms: u64) -> Result<(), PropertyViolation> {
    for (id, node) in nodes.iter().enumerate() {
        let Some(running) = &node.running else { continue };
        let mut boundary = running.replica.provisional_boundary().iter();
        if let Some((scope, chain, seq)) = boundary.find(|(scope, ..)| node.interest().contains(scope)) {
            let detail =
                format!("node {id} ({}) never confirms {scope} beyond {seq} of {chain:?}", node.kind);
            return Err(PropertyViolation::new(at_ms, "catching up", detail));
        }
    }
    Ok(())
}

/// Returns whether a hub confirms a chain itself, because its author is the hub, the fleet's authority or a revoked
/// key.
fn is_own(chain: &ChainId, replica: &Replica) -> bool {
    [replica.author().0, replica.fleet().0].contains(&chain.author.0)
        || replica.authority().is_revoked(&chain.author)
}

fn includes(state: &Watermark, scope: &Scope, chain: &ChainId, seq: u64) -> bool {
    state.get(scope, chain).unwrap_or(0) >= seq
}
