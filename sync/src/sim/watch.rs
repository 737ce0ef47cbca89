//! Observes a run in progress.

use super::report::SimulationProgress;
use super::world::SimWorld;

/// Returns the progress of the run.
pub(crate) fn progress(world: &SimWorld) -> SimulationProgress {
    SimulationProgress {
        virtual_ms: world.elapsed_ms(),
        busy_ms: world.scenario.busy_ms,
        happenings: world.totals.happenings,
        writes: world.totals.writes,
        connections: world.network.connections.len(),
    }
}

/// Records the memory that sessions take at a hub, if it exceeds the previous maximum.
pub(crate) fn sessions(world: &mut SimWorld) {
    let hubs = world.running().filter(|(_, node, _)| node.kind.is_hub());
    let found = hubs.map(|(_, _, running)| running.engine.footprint()).max_by_key(|found| found.bytes);
    if let Some(found) = found.filter(|found| found.bytes > world.sessions_max.bytes) {
        world.sessions_max = found;
    }
}
