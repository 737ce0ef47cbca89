//! An outage of all sites, and the load on the hubs when the sites reconnect.

use super::{SimStep, SimWorld};
use crate::sim::report::{HubCost, PropertyViolation, ReconnectCost};
use crate::sim::scenario::Outage;

/// The hubs' costs at the time when the sites started to reconnect after an outage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CostBeforeReconnect {
    cost: HubCost,
    returning: u64,
}

/// Cuts the links of all sites, and plans when each of them regains its link.
pub(crate) fn begin(world: &mut SimWorld, outage: Outage) -> Result<(), PropertyViolation> {
    world.totals.note_fault("outages");
    let return_at = world.now + outage.down_ms;
    world.schedule(return_at, SimStep::Fault(crate::sim::fault::FaultKind::Return));
    for edge in world.scenario.hubs..world.nodes.len() {
        world.nodes[edge].offline_until = return_at + world.random.below(outage.return_ms);
        for (connection, _) in world.network.of(edge) {
            world.break_connection(connection, world.now, "outage")?;
        }
    }
    Ok(())
}

/// Records the hubs' costs so far, as the baseline for the cost of reconnection.
pub(crate) fn sites_return(world: &mut SimWorld) {
    let returning = (world.nodes.len() - world.scenario.hubs) as u64;
    world.before_return = Some(CostBeforeReconnect { cost: hub_cost(world), returning });
}

/// Returns the hubs' costs since the sites started to reconnect.
pub(crate) fn returned(world: &SimWorld) -> Option<ReconnectCost> {
    let before = world.before_return?;
    Some(ReconnectCost { edges: before.returning, cost: hub_cost(world).since(before.cost) })
}

/// Returns the total cost of all hubs.
pub(crate) fn hub_cost(world: &SimWorld) -> HubCost {
    let carried = &world.totals.to_edges;
    let carried = HubCost { frames: carried.frames, bytes: carried.bytes, ..HubCost::default() };
    (0..world.scenario.hubs).fold(carried, |total, hub| total.and(world.nodes[hub].cost()))
}
