//! Simulated disk failures, and their effect on nodes.
//!
//! A node exits when its store fails, as a daemon does. Its supervisor restarts it, which fails for as long as the disk
//! does. Corruption does not stop a node: it continues without the damaged record, and fetches the lost events from its
//! peers.

use driftless_core::name::Scope;
use driftless_core::replica::{OpenError, SCRUB_STEP_BYTES};
use driftless_core::store::StoreError;

use super::{DOWN_MS, SimStep, SimWorld};
use crate::sim::node::NodeId;
use crate::sim::report::PropertyViolation;

/// Interval between two maintenance steps of a node.
const MAINTENANCE_EVERY_MS: u64 = 4_000;
/// Maintenance steps between two requests to peers for missing events.
const STEPS_PER_REPAIR_REQUEST: u64 = 3;
/// Minimum number of other running nodes that must store a record's events before the record may be damaged.
const COPIES_MIN: usize = 2;

/// Crashes a node whose store failed, and schedules its restart.
pub(crate) fn fail(world: &mut SimWorld, node: NodeId, error: &StoreError) -> Result<(), PropertyViolation> {
    check(world, node, error)?;
    world.totals.note_fault("nodes that a disk ended");
    world.crash(node, DOWN_MS);
    Ok(())
}

/// Plans another start for a node that failed to start.
pub(crate) fn fail_to_start(
    world: &mut SimWorld,
    node: NodeId,
    error: &OpenError,
) -> Result<(), PropertyViolation> {
    match error {
        OpenError::Store(error) => check(world, node, error)?,
        OpenError::Fleet { .. } => return Err(broken(world, node, error)),
    }
    world.totals.note_fault("starts that a disk failed");
    let at = world.now + world.random.within(DOWN_MS);
    world.schedule(at, SimStep::Start { node });
    Ok(())
}

/// Checks that the failure is one that this scenario simulates. A corrupted record must never stop a node.
fn check(world: &SimWorld, node: NodeId, error: &StoreError) -> Result<(), PropertyViolation> {
    let is_failure = matches!(error, StoreError::Io { .. } | StoreError::Poisoned);
    if is_failure && world.scenario.faults.disks.is_some() { Ok(()) } else { Err(broken(world, node, error)) }
}

fn broken(world: &SimWorld, node: NodeId, error: &impl std::fmt::Display) -> PropertyViolation {
    PropertyViolation::new(world.elapsed_ms(), "store", format!("node {node}: {error}"))
}

/// Fills a disk for a while.
pub(crate) fn fill(world: &mut SimWorld) {
    let Some(disks) = world.scenario.faults.disks else { return };
    let Some(node) = world.any_running(|_| true) else { return };
    world.nodes[node].set_full(true);
    world.totals.note_fault("full disks");
    let at = world.now + 1 + world.random.below(2 * disks.full_ms);
    world.schedule(at, SimStep::FreeDiskSpace { node });
}

/// Corrupts a record of a random node, but only if other nodes also store its events.
pub(crate) fn rot(world: &mut SimWorld) {
    let Some(node) = world.any_running(|_| true) else { return };
    let number = world.random.bits();
    if has_copies(world, node)
        && let Some(running) = &world.nodes[node].running
        && running.replica.store().rot(number, |_| true).is_some()
    {
        world.totals.note_fault("records that rotted");
        world.nodes[node].data_losses += 1;
    }
}

fn has_copies(world: &SimWorld, node: NodeId) -> bool {
    let Some(replica) = world.replica(node) else { return false };
    replica.scopes().all(|scope| {
        let held = replica.vector(scope);
        let others = world.running().filter(|(other, ..)| *other != node);
        let whole = others.filter(|(_, _, other)| held.missing_in(&other.replica.vector(scope)) == 0);
        whole.take(COPIES_MIN).count() == COPIES_MIN
    })
}

/// Plans the first maintenance step of a started node.
pub(crate) fn schedule_maintenance(world: &mut SimWorld, node: NodeId, run: u64) {
    if world.scenario.faults.disks.is_some() {
        world.schedule(world.now + MAINTENANCE_EVERY_MS, SimStep::Maintenance { node, run });
    }
}

/// Maintains a node as daemons do: flushes the shared log to segments, scrubs part of the store, and requests missing
/// events from peers.
pub(crate) fn maintain(world: &mut SimWorld, node: NodeId, run: u64) -> Result<(), PropertyViolation> {
    let now = world.now;
    if world.nodes[node].run != run {
        return Ok(());
    }
    let Some(running) = &mut world.nodes[node].running else { return Ok(()) };
    let kept = running.replica.flush_oldest().and_then(|_| running.replica.scrub(SCRUB_STEP_BYTES));
    if let Err(error) = kept {
        return fail(world, node, &error);
    }
    let mut outputs = vec![];
    if (now / MAINTENANCE_EVERY_MS).is_multiple_of(STEPS_PER_REPAIR_REQUEST) {
        running.engine.ask_for_missing(now, &running.replica, &mut outputs);
        if let Some(scope) = running.engine.unrecoverable_scope(&running.replica) {
            return give_up(world, node, &scope);
        }
    }
    schedule_maintenance(world, node, run);
    world.carry_out(node, outputs)
}

/// Abandons the lost events of a scope and all that depend on them, then restarts the node.
fn give_up(world: &mut SimWorld, node: NodeId, scope: &Scope) -> Result<(), PropertyViolation> {
    let Some(running) = &mut world.nodes[node].running else { return Ok(()) };
    if let Err(error) = running.replica.give_up(scope) {
        return fail(world, node, &error);
    }
    world.totals.note_fault("scopes of which something was given up");
    world.nodes[node].data_losses += 1;
    world.crash(node, DOWN_MS);
    Ok(())
}

/// Ends all failures of disks. Damaged records stay damaged.
pub(crate) fn end_failures(world: &SimWorld) {
    for node in &world.nodes {
        node.end_disk_failures();
    }
}

/// Checks that each node can read back every event that it claims to store, and that nodes with equal digests store the
/// same events.
pub(crate) fn check_integrity(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let elapsed_ms = world.elapsed_ms();
    let failed = |detail: String| Err(PropertyViolation::new(elapsed_ms, "whole", detail));
    if world.scenario.faults.disks.is_none() {
        return Ok(());
    }
    for (id, _, running) in world.running() {
        if let Some((scope, faults)) = running.replica.faults().next() {
            return failed(format!("node {id} lacks {} ranges of {scope}", faults.len()));
        }
    }
    let mut held = std::collections::BTreeMap::new();
    for (id, node) in world.nodes.iter_mut().enumerate() {
        let Some(running) = &mut node.running else { continue };
        for scope in running.replica.scopes().cloned().collect::<Vec<_>>() {
            let found = match running.replica.scrub_scope(&scope) {
                Ok(Some(found)) => found,
                Ok(None) => continue,
                Err(error) => return failed(format!("node {id} cannot read {scope} back: {error}")),
            };
            if found.missing > 0 {
                return failed(format!("node {id} lacks {} events of {scope}", found.missing));
            }
            let first = held.entry((scope.clone(), found.digest)).or_insert(found.held);
            if *first != found.held {
                return failed(format!("the events of {scope} at node {id} do not match its digest"));
            }
        }
    }
    Ok(())
}
