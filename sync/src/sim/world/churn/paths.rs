//! Failures of single paths. Unlike a partition into sides, they leave nodes that reach each other only through others.

use std::collections::BTreeSet;

use crate::sim::network::Partition;
use crate::sim::node::NodeId;
use crate::sim::world::{SimWorld, faults};

/// Id of the partition that is not healed with the other faults.
pub(crate) const LASTING: u64 = 0;

/// Blocks some paths for a while, in one direction or in both.
pub(super) fn fail(world: &mut SimWorld, is_one_way: bool) {
    let share = world.random.within(100..500);
    let mut paths = BTreeSet::new();
    for (a, b) in pairs(world.nodes.len()) {
        if world.random.chance(share) {
            let (from, to) = if world.random.chance(500) { (a, b) } else { (b, a) };
            paths.insert((from, to));
            paths.extend((!is_one_way).then_some((to, from)));
        }
    }
    world.totals.note_fault(if is_one_way { "one-way paths" } else { "failed paths" });
    faults::begin_partition(world, Partition::Paths(paths));
}

/// Partitions the network so that each hub reaches only its neighbours in a line, and each edge only one hub.
pub(super) fn lay_line(world: &mut SimWorld) {
    let hubs = world.scenario.hubs;
    let first = world.random.below(hubs as u64) as usize;
    let position = |hub: NodeId| (hub + first) % hubs;
    let homes: Vec<NodeId> = world.nodes.iter().map(|_| world.random.below(hubs as u64) as usize).collect();
    let is_blocked = |(a, b): &(NodeId, NodeId)| match (*a < hubs, *b < hubs) {
        (true, true) => position(*a).abs_diff(position(*b)) > 1,
        (true, false) => homes[*b] != *a,
        (false, _) => false,
    };
    let paths = pairs(world.nodes.len()).filter(is_blocked).flat_map(|(a, b)| [(a, b), (b, a)]).collect();
    world.totals.note_fault("lines of hubs");
    world.partition(LASTING, Partition::Paths(paths));
}

/// Lists each pair of nodes once, the smaller number first.
fn pairs(nodes: usize) -> impl Iterator<Item = (NodeId, NodeId)> {
    (0..nodes).flat_map(move |a| (a + 1..nodes).map(move |b| (a, b)))
}
