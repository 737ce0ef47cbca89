//! Churn of machines: they are restored, cloned, or switched off permanently.

use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::WriterEpoch;
use driftless_core::replica::{Replica, ReplicaConfig};
use driftless_core::store::{FaultyStore, MemoryStore};

use super::{ChurnStep, later};
use crate::bundle::{BundleHeader, BundleReader, Exporter, Importer, Purpose, ScopeOutline};
use crate::proto::Interest;
use crate::sim::node::{DiskVectors, NodeId, SimNode};
use crate::sim::report::PropertyViolation;
use crate::sim::world::{DOWN_MS, SimStep, SimWorld, faults};

/// Time for which a surplus machine still runs.
const LEAVING_MS: std::ops::Range<u64> = 500..12_000;

/// Gives a node a new disk: one from a snapshot of an older state, or else an empty one.
pub(super) fn restore(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|_| true) else { return Ok(()) };
    let (held, disk) = match world.nodes[node].image.take() {
        Some((_, image)) => {
            let restored = through_snapshot(&world.nodes[node], image);
            restored.map_err(|error| {
                PropertyViolation::new(world.elapsed_ms(), "snapshot", format!("node {node}: {error}"))
            })?
        }
        None if world.random.chance(300) && has_another_hub(world, node) => Default::default(),
        None => {
            faults::take_image(world, node);
            return Ok(());
        }
    };
    world.totals.note_fault(if held.is_empty() { "emptied disks" } else { "restored snapshots" });
    faults::replace_disk(world, node, held, FaultyStore::new(disk, 0, world.disk_faults.clone()));
    Ok(())
}

/// Returns whether a hub other than `node` has the first hub's enrolment. Otherwise emptying the disk would destroy the
/// fleet.
fn has_another_hub(world: &SimWorld, node: NodeId) -> bool {
    let knows = |hub: NodeId| {
        world.replica(hub).is_some_and(|replica| replica.authority().is_enrolled(&world.nodes[0].author()))
    };
    (0..world.scenario.hubs).any(|hub| hub != node && knows(hub))
}

/// Exports a snapshot of a disk and imports it into an empty one, checking that both then store the same events.
fn through_snapshot(
    node: &SimNode,
    disk: FaultyStore,
) -> Result<(DiskVectors, MemoryStore), Box<dyn std::error::Error>> {
    let config = ReplicaConfig { boot: WriterEpoch::default(), ..node.identity.clone() };
    let old = Replica::open(disk, config.clone())?;
    let mut new = Replica::open(MemoryStore::new(), config)?;
    let head = BundleHeader {
        fleet: old.fleet(),
        purpose: Purpose::Snapshot,
        key: old.author(),
        maker: node.kind.clone(),
        boot: old.boot(),
        made_ms: 0,
        position: old.position(),
        certificates: vec![],
    };
    let outlines =
        old.scopes().map(|scope| ScopeOutline::of(&old, scope, &VersionVector::default())).collect();
    let mut exporter = Exporter::new(head, outlines, vec![]).noting_provisional(&old);
    let (mut parts, mut importer) = (BundleReader::default(), Importer::new(Interest::All));
    while let Some(bytes) = exporter.step(&old)? {
        parts.push(&bytes);
        while let Some(part) = parts.take()? {
            importer.take(part, &mut new)?;
            new.commit()?;
        }
    }
    parts.finish()?;
    if let Some(scope) = old.scopes().find(|scope| old.digest(scope) != new.digest(scope)) {
        return Err(
            format!("{scope} is {:?}, and comes back as {:?}", old.vector(scope), new.vector(scope)).into()
        );
    }
    let held = new.scopes().map(|scope| (scope.clone(), new.vector(scope))).collect();
    Ok((held, new.store().fork()))
}

/// Starts a second machine from the disk of a hub or an edge.
pub(super) fn clone(world: &mut SimWorld) {
    let Some(original) = world.any_running(|_| true) else { return };
    let node = faults::add_copy(world, original);
    world.schedule(world.now, SimStep::Start { node });
    switch_off_later(world, node);
}

/// Starts a second machine from the memory of an edge, so that it continues the original's writer epoch.
pub(super) fn fork(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(original) = world.any_running(|node| !node.kind.is_hub()) else { return Ok(()) };
    let Some(boot) = world.replica(original).map(|replica| replica.boot()) else { return Ok(()) };
    let node = faults::add_copy(world, original);
    [original, node].into_iter().for_each(|node| world.nodes[node].is_forked = true);
    world.churn.voided.extend(world.nodes[node].kind.own_scope());
    world.totals.note_fault("forked nodes");
    switch_off_later(world, node);
    world.start_as(node, boot)
}

/// Schedules a machine to be switched off permanently.
pub(super) fn switch_off_later(world: &mut SimWorld, node: NodeId) {
    world.churn.leaving.insert(node);
    later(world, LEAVING_MS, ChurnStep::SwitchOff { node });
}

/// Switches a machine off permanently. Events stored only on its disk are lost.
pub(super) fn switch_off(world: &mut SimWorld, node: NodeId) {
    if world.churn.leaving.remove(&node) {
        faults::exempt_lost(world, node, &DiskVectors::new());
        world.crash(node, DOWN_MS);
        world.nodes[node].at_rest.clear();
        world.nodes[node].is_off = true;
    }
}
