//! Deterministic simulation of a fleet in virtual time: the real engines and replicas on simulated links, disks and
//! clocks.
//!
//! A [`Scenario`] and a seed determine a run completely, including the hash of all its steps.
//!
//! Connections are ordered streams that break and stall, as those of QUIC do. On links that a scenario marks as faulty,
//! single frames are also lost, repeated, delayed or damaged. Real transports never do that, and the engine ends such a
//! session.
//!
//! Nodes crash and keep their durable data. They also start from older images of their disks, or twice from one disk.
//! Keys, signatures and enrolments are real. Replicas share the results of signature checks.
//!
//! [`Churn`] also changes the fleet itself: its network paths, its members, their interest and their releases.
//!
//! CPU time is not modelled, so the simulation measures counts and bytes, but no computing times.
//!
//! ```
//! use driftless_sync::sim::{Scenario, run};
//! let report = run(&Scenario::calm(1, 2), 7).expect("every property holds");
//! assert_eq!(report.trace, run(&Scenario::calm(1, 2), 7).expect("the same run").trace);
//! assert!(report.acknowledged > 0 && report.greeting_bytes_max <= 300);
//! ```

mod capacity;
mod checkers;
mod churn;
mod complete_states;
mod fault;
mod follow;
mod network;
mod newcomers;
mod node;
pub mod report;
pub mod scenario;
mod watch;
mod work;
mod world;

use driftless_core::ids::hex;
use driftless_core::store::StoreFault;

use node::Audience;
use world::SimWorld;

pub use driftless_core::testing::random;

pub use capacity::Capacity;
pub use checkers::HANDSHAKE_BYTES_MAX;
pub use churn::Churn;
pub use report::{
    FrameTraffic, HubCost, PropertyViolation, ReconnectCost, SimulationFailure, SimulationProgress,
    SimulationReport, Totals,
};
pub use scenario::{
    DiskFaults, LinkProperties, Outage, Rate, Recording, Scenario, ScenarioFaults, ScenarioLinks,
    ScenarioWorkload,
};

#[doc(hidden)]
pub use crate::compat::sim::*;

/// Interval between two checks for convergence.
const STEP_MS: u64 = 1_000;
/// Number of nodes whose views and logs are compared. They are evenly spread.
const NODES_COMPARED: usize = 64;
/// Number of nodes whose stores are checked after churn.
const STORES_CHECKED: usize = 2;
/// Handshake bytes allowed for each scope that an edge has beyond the default ones.
const HANDSHAKE_BYTES_PER_SCOPE: u64 = 50;
/// Number of edges that reconnect so that their handshake size can be measured.
const NODES_RECONNECTED: usize = 5;
/// Time for which an idle fleet is observed.
const IDLE_MS: u64 = 60_000;
/// Maximum number of observation periods for a fleet with cloned nodes to be idle in two consecutive ones.
const IDLE_TRIES: u32 = 6;

/// Runs a scenario and checks every property.
pub fn run(scenario: &Scenario, seed: u64) -> Result<SimulationReport, SimulationFailure> {
    run_watched(scenario, seed, &mut |_| {})
}

/// Runs a scenario while `churn` changes the fleet, and checks every property.
pub fn run_with_churn(
    scenario: &Scenario,
    churn: &Churn,
    seed: u64,
) -> Result<SimulationReport, SimulationFailure> {
    run_world(SimWorld::new(scenario, churn, seed), seed, &mut |_| {})
}

/// Runs a scenario and regularly passes its progress to `on_progress`, which has no effect on the run.
pub fn run_watched(
    scenario: &Scenario,
    seed: u64,
    on_progress: &mut dyn FnMut(SimulationProgress),
) -> Result<SimulationReport, SimulationFailure> {
    run_world(SimWorld::new(scenario, &Churn::default(), seed), seed, on_progress)
}

fn run_world(
    mut world: SimWorld,
    seed: u64,
    on_progress: &mut dyn FnMut(SimulationProgress),
) -> Result<SimulationReport, SimulationFailure> {
    let scenario = world.scenario.clone();
    let failed = |broken| SimulationFailure { scenario: scenario.name.clone(), seed, broken };
    let converged_ms = work_and_converge(&mut world, on_progress).map_err(failed)?;
    let returned = world::outage::returned(&world);
    let acknowledged = check_everything(&world).map_err(failed)?;
    let hubs = world::outage::hub_cost(&world);
    let greeting_bytes_max = idle_and_reconnect(&mut world).map_err(failed)?;
    world.count_hub_events();
    Ok(SimulationReport {
        scenario: scenario.name.clone(),
        seed,
        nodes: world.nodes.len(),
        events: world.replica(0).map_or(0, |replica| replica.position()),
        acknowledged,
        disk_faults: StoreFault::ALL.map(|fault| (fault, world.disk_faults.of(fault))).into(),
        converged_ms,
        greeting_bytes_max,
        virtual_ms: world.elapsed_ms(),
        trace: hex(&world.trace_hash()),
        hubs,
        sessions_max: world.sessions_max,
        policy_ms: world.follower.took_ms(Audience::Everybody).to_vec(),
        machine_ms: world.follower.took_ms(Audience::Hubs).to_vec(),
        not_arrived: world.follower.in_progress(),
        returned,
        totals: world.totals,
    })
}

/// Runs the phase with faults, and then the fleet without faults until it converges.
fn work_and_converge(
    world: &mut SimWorld,
    on_progress: &mut dyn FnMut(SimulationProgress),
) -> Result<u64, PropertyViolation> {
    let busy_until = SimWorld::begin_ms() + world.scenario.busy_ms;
    while world.now < busy_until {
        step(world, (world.now + world.scenario.step_ms.max(1)).min(busy_until))?;
        on_progress(watch::progress(world));
    }
    world::faults::end_all(world)?;
    let healed_at = world.now;
    loop {
        step(world, world.now + STEP_MS)?;
        on_progress(watch::progress(world));
        let converged = checkers::convergence(world).and_then(|()| world::stolen_key::is_revoked(world));
        let converged = converged.and_then(|()| world::churn::members::are_known(world));
        match converged.and_then(|()| world::disks::check_integrity(world)) {
            Ok(()) => return Ok(world.now - healed_at),
            Err(broken) if world.now - healed_at >= world.scenario.settle_ms => return Err(broken),
            Err(_) => {}
        }
    }
}

fn step(world: &mut SimWorld, until: u64) -> Result<(), PropertyViolation> {
    world.run_until(until)?;
    watch::sessions(world);
    checkers::bounded_queues(world)?;
    if world.nodes.len() <= NODES_COMPARED {
        checkers::claims::acknowledgements(world)?;
        checkers::claims::synced_sites(world)?;
    }
    checkers::interest(world)
}

fn check_everything(world: &SimWorld) -> Result<u64, PropertyViolation> {
    checkers::views(world, NODES_COMPARED)?;
    checkers::causality(world, NODES_COMPARED)?;
    checkers::no_unauthorised_values(world, NODES_COMPARED)?;
    if world.churn.plan != Churn::default() {
        checkers::stores(world, STORES_CHECKED)?;
    }
    newcomers::are_served(world)?;
    world::reported_values::are_shown(world)?;
    checkers::acknowledged(world)
}

/// Checks that an idle fleet does no work.
///
/// Two machines with one key compete for their site's uplink for a while, so a fleet with such clones is first given
/// time to stabilise.
fn idle(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let (mut tries, wanted) = if world.scenario.faults.copies == 0 { (1, 1) } else { (IDLE_TRIES, 2) };
    let mut quiet = 0;
    while quiet < wanted {
        let before = checkers::work_so_far(world);
        world.run_until(world.now + IDLE_MS)?;
        tries -= 1;
        match checkers::idle_work(world, &before) {
            Ok(()) => quiet += 1,
            Err(_) if tries > wanted => quiet = 0,
            Err(broken) => return Err(broken),
        }
    }
    Ok(())
}

/// Checks that an idle fleet does no work, and that a reconnect without new events costs only a handshake. Returns the
/// largest handshake in bytes.
fn idle_and_reconnect(world: &mut SimWorld) -> Result<u64, PropertyViolation> {
    world.heal(world::churn::paths::LASTING)?;
    // Pending announcements, acknowledgements and reconnects must finish first.
    world.run_until(world.now + IDLE_MS)?;
    checkers::convergence(world)?;
    complete_states::all_confirmed(&world.nodes, world.elapsed_ms())?;
    checkers::status(world)?;
    checkers::presence(world)?;
    checkers::claims::all_sites_synced(world)?;
    if world.scenario.faults.copies == 0 {
        checkers::uplinks(world)?;
    }
    idle(world)?;
    let edges: Vec<usize> = world
        .running()
        .filter(|(_, node, running)| !node.kind.is_hub() && !running.engine.sessions.hub_ids().is_empty())
        .map(|(id, ..)| id)
        .take(NODES_RECONNECTED)
        .collect();
    for edge in &edges {
        for (connection, _) in world.network.of(*edge) {
            world.break_connection(connection, world.now, "measured")?;
        }
    }
    world.run_until(world.now + IDLE_MS)?;
    let mut bytes_max = 0;
    for edge in edges {
        let Some(running) = &world.nodes[edge].running else { continue };
        for session in running.engine.sessions.values().filter(|session| session.peer.kind.is_hub()) {
            bytes_max = bytes_max.max(session.bytes_sent).max(session.bytes_received);
        }
    }
    let added =
        |node: &node::SimNode| node.interest().listed().count() - node.first_interest.listed().count();
    let added = world.nodes.iter().map(added).max().unwrap_or(0) as u64;
    if bytes_max == 0 || bytes_max > HANDSHAKE_BYTES_MAX + added * HANDSHAKE_BYTES_PER_SCOPE {
        let detail = format!("{bytes_max} bytes for a reconnect with nothing new");
        return Err(PropertyViolation::new(world.elapsed_ms(), "greeting", detail));
    }
    Ok(bytes_max)
}

#[cfg(test)]
mod tests;
