//! Checks what nodes report about their peers against the peers' actual disks.
//!
//! A node cannot know that its peer has lost a disk or is a clone, so reports about such peers are not checked.

use driftless_core::event::version_vector::VersionVector;
use driftless_core::name::Scope;

use crate::sim::node::{NodeId, SimNode};
use crate::sim::report::PropertyViolation;
use crate::sim::work::SimRelease;
use crate::sim::world::SimWorld;

/// Checks that each peer durably stores the events that a node records as acknowledged by it.
pub(crate) fn acknowledgements(world: &SimWorld) -> Result<(), PropertyViolation> {
    for (id, _, running) in world.running() {
        // Two hubs assume that a scope is equal until set reconciliation finishes.
        for session in running
            .engine
            .sessions
            .values()
            .filter(|session| !session.is_comparing() && !session.root_differs)
        {
            let Some((peer_id, peer)) = peer_of(world, id, session.id) else { continue };
            for (scope, known) in
                session.scopes.all_known().filter(|(scope, _)| is_steady(world, peer, scope))
            {
                if lacks(peer, scope, &known.acked) {
                    let detail =
                        format!("node {id} says that node {peer_id} holds more of {scope} than it does");
                    return Err(PropertyViolation::new(world.elapsed_ms(), "acknowledgements", detail));
                }
            }
        }
    }
    Ok(())
}

/// Checks that a site which a hub reports as synced through another hub stores all of this hub's events for it.
pub(crate) fn synced_sites(world: &SimWorld) -> Result<(), PropertyViolation> {
    let hubs = || world.nodes.iter().filter(|node| node.kind.is_hub());
    if hubs().any(|hub| hub.data_losses > 0) || hubs().count() > world.scenario.hubs {
        return Ok(());
    }
    for (hub, site, is_synced) in reported_sync_states(world) {
        let nodes = || world.nodes.iter().filter(|node| node.kind.own_scope().as_ref() == Some(&site));
        let Some(replica) = world.replica(hub).filter(|_| is_synced == Some(true)) else { continue };
        for scope in nodes().take(1).flat_map(|node| node.first_interest.listed()) {
            let held = replica.vector(scope);
            if nodes().all(|node| is_steady(world, node, scope) && lacks(node, scope, &held)) {
                let detail = format!("hub {hub} calls {site} synced, which lacks events of {scope}");
                return Err(PropertyViolation::new(world.elapsed_ms(), "synced sites", detail));
            }
        }
    }
    Ok(())
}

/// Checks that in an idle fleet every hub reports the sites of every other hub as synced.
pub(crate) fn all_sites_synced(world: &SimWorld) -> Result<(), PropertyViolation> {
    match reported_sync_states(world).into_iter().find(|(_, _, is_synced)| *is_synced != Some(true)) {
        None => Ok(()),
        Some((hub, site, said)) => Err(PropertyViolation::new(
            world.elapsed_ms(),
            "synced sites",
            format!("hub {hub} says {said:?} of {site}"),
        )),
    }
}

/// Lists, for each hub and each site connected to another hub, whether the hub reports the site as synced.
fn reported_sync_states(world: &SimWorld) -> Vec<(NodeId, Scope, Option<bool>)> {
    let mut said = vec![];
    for (id, _, running) in
        world.running().filter(|(_, node, _)| node.kind.is_hub() && node.release != SimRelease::First)
    {
        let lags = running.engine.site_lags();
        for site in world.nodes.iter().filter_map(|node| node.kind.own_scope()) {
            let heard = running.engine.presence().site(&site).filter(|heard| heard.lease.is_connected());
            if let Some(hub) = heard.and_then(|heard| heard.hub) {
                let is_synced = lags.get(&hub.name).map(|lag| lag.is_synced(&site));
                said.push((id, site, is_synced));
            }
        }
    }
    said
}

/// Returns the machine at the other end of a session.
fn peer_of(world: &SimWorld, node: NodeId, session: crate::proto::SessionId) -> Option<(NodeId, &SimNode)> {
    let (connection, side) = world.network.by_session.get(&(node, session))?;
    let peer = world.network.connections.get(connection)?.ends[1 - side].node;
    Some((peer, &world.nodes[peer]))
}

/// Returns whether a node still stores every event of `scope` that it ever stored.
fn is_steady(world: &SimWorld, node: &SimNode, scope: &Scope) -> bool {
    node.data_losses == 0
        && !node.is_off
        && node.first_interest.contains(scope)
        && !world.churn.closed.contains(scope)
}

/// Returns whether a node lacks events of the version vector `claimed`. Chains that sites prune are ignored, because a
/// node acknowledges a gap while it still waits for the checkpoint that proves it.
fn lacks(node: &SimNode, scope: &Scope, claimed: &VersionVector) -> bool {
    let mut kept =
        claimed.iter().filter(|(chain, _)| !chain.is_closing() && chain.boot.started_ms().is_none());
    kept.any(|(chain, head)| node.stored_seq(scope, &chain) < head.last_place())
}
