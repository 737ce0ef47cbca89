//! Injects simulated faults, and ends them before the fleet must converge.

use std::collections::BTreeSet;

use driftless_core::store::FaultyStore;

use super::{DOWN_MS, SimStep, SimWorld, churn, disks, outage};
use crate::proto::CutTarget;
use crate::sim::fault::FaultKind;
use crate::sim::network::Partition;
use crate::sim::node::{DiskVectors, NodeId, SimNode, SimUplink};
use crate::sim::report::PropertyViolation;

/// Plans the first fault of each kind.
pub(crate) fn schedule_all(world: &mut SimWorld) {
    for kind in [
        FaultKind::Break,
        FaultKind::Partition,
        FaultKind::Crash,
        FaultKind::Image,
        FaultKind::Rollback,
        FaultKind::Cut,
    ] {
        schedule(world, kind);
    }
    for kind in [FaultKind::RegionPartition, FaultKind::HubFailure, FaultKind::Fill, FaultKind::Rot] {
        schedule(world, kind);
    }
    if let Some(outage) = world.scenario.faults.outage {
        world.schedule(world.now + outage.at_ms, SimStep::Fault(FaultKind::Outage));
    }
    for _ in 0..world.scenario.faults.copies {
        let at = world.now + world.random.below(world.scenario.busy_ms);
        world.schedule(at, SimStep::Fault(FaultKind::Copy));
    }
}

fn schedule(world: &mut SimWorld, kind: FaultKind) {
    let faults = &world.scenario.faults;
    let every = match kind {
        FaultKind::Break => faults.break_every_ms,
        FaultKind::Partition => faults.partition_every_ms,
        FaultKind::RegionPartition => faults.region_partition_every_ms,
        FaultKind::Crash => faults.crash_every_ms,
        FaultKind::HubFailure => faults.hub_failure_every_ms,
        FaultKind::Image => faults.rollback_every_ms / 4,
        FaultKind::Rollback => faults.rollback_every_ms,
        FaultKind::Cut => faults.cut_every_ms,
        FaultKind::Fill => faults.disks.map_or(0, |disks| disks.fill_every_ms),
        FaultKind::Rot => faults.disks.map_or(0, |disks| disks.rot_every_ms),
        FaultKind::Copy | FaultKind::Outage | FaultKind::Return => 0,
    };
    if every > 0 && world.busy {
        let at = world.now + 1 + world.random.below(2 * every);
        world.schedule(at, SimStep::Fault(kind));
    }
}

/// Causes one fault and plans the next one of its kind.
pub(crate) fn inject(world: &mut SimWorld, kind: FaultKind) -> Result<(), PropertyViolation> {
    if !world.busy {
        return Ok(());
    }
    match kind {
        FaultKind::Break => break_one(world)?,
        FaultKind::Partition => partition(world),
        FaultKind::RegionPartition => partition_region(world),
        FaultKind::Crash => crash(world),
        FaultKind::HubFailure => fail_hub(world),
        FaultKind::Outage => {
            if let Some(all) = world.scenario.faults.outage {
                outage::begin(world, all)?;
            }
        }
        FaultKind::Return => outage::sites_return(world),
        FaultKind::Image => image(world),
        FaultKind::Rollback => roll_back(world),
        FaultKind::Copy => copy(world),
        FaultKind::Cut => cut(world)?,
        FaultKind::Fill => disks::fill(world),
        FaultKind::Rot => disks::rot(world),
    }
    schedule(world, kind);
    Ok(())
}

fn break_one(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let open: Vec<u64> = world.network.connections.keys().copied().collect();
    let Some(connection) = world.random.pick(&open).copied() else { return Ok(()) };
    world.totals.note_fault("broken connections");
    world.break_connection(connection, world.now, "connection reset")
}

fn partition(world: &mut SimWorld) {
    let nodes = world.nodes.len();
    let share = 100 + world.random.below(500);
    let side: BTreeSet<NodeId> = (0..nodes).filter(|_| world.random.chance(share)).collect();
    begin_partition(world, Partition::Side(side));
}

/// Separates the hubs and sites of one region from all others.
fn partition_region(world: &mut SimWorld) {
    let region = world.random.below(world.scenario.regions as u64) as usize;
    let scenario = &world.scenario;
    let within = |node: &NodeId| match node.checked_sub(scenario.hubs) {
        None => scenario.region_of_hub(*node) == region,
        Some(place) => scenario.region_of_site(place / scenario.nodes_per_site) == region,
    };
    let side = (0..world.nodes.len()).filter(within).collect();
    begin_partition(world, Partition::Side(side));
}

/// Begins a partition, and plans its end.
pub(crate) fn begin_partition(world: &mut SimWorld, partition: Partition) {
    let at = world.now + 1 + world.random.below(2 * world.scenario.faults.partition_ms);
    let id = world.random.bits();
    world.totals.note_fault("partitions");
    world.partition(id, partition);
    world.schedule(at, SimStep::Heal { partition: id });
}

fn crash(world: &mut SimWorld) {
    if let Some(node) = world.any_running(|_| true) {
        world.totals.note_fault("crashes");
        world.crash(node, DOWN_MS);
    }
}

fn fail_hub(world: &mut SimWorld) {
    if let Some(hub) = world.any_running(|node| node.kind.is_hub()) {
        world.totals.note_fault("hub failures");
        let down_ms = world.scenario.faults.hub_failure_ms;
        world.crash(hub, 1..2 * down_ms + 2);
    }
}

/// Saves the state of a disk, as backups and snapshots of virtual machines do.
fn image(world: &mut SimWorld) {
    if let Some(node) = world.any_running(|_| true) {
        take_image(world, node);
    }
}

/// Saves the state of a running node's disk.
pub(crate) fn take_image(world: &mut SimWorld, node: NodeId) {
    if let Some(running) = &world.nodes[node].running {
        world.nodes[node].image = Some((running.durable_vectors(), running.replica.store().image()));
    }
}

/// Restarts a node from an older state of its disk.
fn roll_back(world: &mut SimWorld) {
    let Some(node) = world.any_running(|node| node.image.is_some()) else { return };
    let Some((held, image)) = world.nodes[node].image.take() else { return };
    world.totals.note_fault("rolled-back disks");
    replace_disk(world, node, held, image);
}

/// Restarts a node from another disk, whose version vectors are `held`.
pub(crate) fn replace_disk(world: &mut SimWorld, node: NodeId, held: DiskVectors, disk: FaultyStore) {
    exempt_lost(world, node, &held);
    world.crash(node, DOWN_MS);
    let node = &mut world.nodes[node];
    (node.disk, node.at_rest) = (disk, held);
    node.data_losses += 1;
}

/// Exempts from the durability check the acknowledged writes that only the rolled-back disk stored.
///
/// A write that this disk did not store either was lost earlier, and is not exempt.
pub(crate) fn exempt_lost(world: &mut SimWorld, rolled_back: NodeId, image: &DiskVectors) {
    let mut acknowledged = std::mem::take(&mut world.acknowledged);
    for ((scope, chain), writes) in &mut acknowledged {
        if world.nodes[rolled_back].stored_seq(scope, chain) < writes.seq {
            continue;
        }
        let others = world.nodes.iter().enumerate().filter(|(node, _)| *node != rolled_back);
        let still = image.get(scope).map_or(0, |vector| vector.seq(chain));
        let held = others.map(|(_, node)| node.stored_seq(scope, chain)).fold(still, u64::max);
        world.values.exempt(scope, chain, held);
        let lost = writes.seq.saturating_sub(held).min(writes.writes);
        writes.seq = writes.seq.min(held);
        writes.writes -= lost;
        world.totals.exempt += lost;
    }
    world.acknowledged = acknowledged;
}

/// Starts a second machine from a copy of a disk, including its key.
fn copy(world: &mut SimWorld) {
    let Some(original) = world.any_running(|node| !node.kind.is_hub()) else { return };
    let node = add_copy(world, original);
    world.schedule(world.now, SimStep::Start { node });
}

/// Adds a machine with the key and the disk of a running node. The caller starts it.
pub(crate) fn add_copy(world: &mut SimWorld, original: NodeId) -> NodeId {
    let node = &world.nodes[original];
    let mut copy = SimNode::new(node.kind.clone(), node.identity.clone(), node.skew_ms);
    copy.disk = node.store().image();
    copy.release = node.release;
    copy.uplinks = node
        .uplinks
        .iter()
        .map(|uplink| SimUplink { next: 1, attempts: 0, connection: None, ..uplink.clone() })
        .collect();
    world.nodes.push(copy);
    world.totals.note_fault("copied disks");
    world.nodes.len() - 1
}

fn cut(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|_| true) else { return Ok(()) };
    let others: Vec<NodeId> = (0..world.nodes.len()).filter(|other| *other != node).collect();
    let Some(peer) = world.random.pick(&others).copied() else { return Ok(()) };
    let target = if world.random.chance(200) {
        CutTarget::All
    } else {
        CutTarget::Named(world.nodes[peer].kind.to_string())
    };
    let run = world.nodes[node].run;
    let at = world.now + 1_000 + world.random.below(20_000);
    let mut outputs = vec![];
    if let Some(running) = &mut world.nodes[node].running {
        running.engine.cut(target.clone(), None, &mut outputs);
    }
    world.totals.note_fault("cuts");
    world.schedule(at, SimStep::HealCut { node, run, target });
    world.carry_out(node, outputs)
}

/// Ends all faults. From now on the fleet must converge.
pub(crate) fn end_all(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    world.busy = false;
    let faults = &mut world.scenario.faults;
    (faults.faulty_links_per_mille, faults.faulty_frames_per_mille) = (0, 0);
    disks::end_failures(world);
    churn::end_all(world);
    let ending = world.network.partitions.keys().filter(|id| **id != churn::paths::LASTING);
    for partition in ending.copied().collect::<Vec<_>>() {
        world.heal(partition)?;
    }
    // A transport that lost frames is broken, and fails sooner or later.
    for connection in world.network.faulty() {
        world.break_connection(connection, world.now, "transport failed")?;
    }
    for node in 0..world.nodes.len() {
        match &mut world.nodes[node].running {
            Some(running) => {
                running.engine.heal(&CutTarget::All);
            }
            None => world.schedule(world.now, SimStep::Start { node }),
        }
    }
    Ok(())
}
