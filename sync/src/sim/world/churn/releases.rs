//! Churn of releases: nodes run different releases and are upgraded one by one.
//!
//! All nodes run this engine. The simulated link emulates other releases by rewriting the handshake and hiding the
//! frames that the first release does not support.

use driftless_core::capability::Capabilities;
use driftless_core::event::SCHEMA_VERSION;
use driftless_core::name::Kind;
use driftless_core::replica::{ChangeRequest, DocumentWrite, MergeError};
use serde_json::json;

use super::interest;
use crate::proto::Class;
use crate::proto::frame::{self, Frame, Hello};
use crate::sim::node::NodeId;
use crate::sim::report::PropertyViolation;
use crate::sim::work::{SimRelease, site_name};
use crate::sim::world::{DOWN_MS, SimWorld, disks, workload};

/// A type of frame that this release does not know.
const UNKNOWN: Frame = Frame::Unknown { code: 200 };

/// Gives each node a release to start with.
pub(super) fn draw_all(world: &mut SimWorld) {
    for node in &mut world.nodes {
        node.release =
            [SimRelease::First, SimRelease::This, SimRelease::Later][world.random.below(3) as usize];
    }
}

/// Restarts some node with the next release.
pub(super) fn upgrade_one(world: &mut SimWorld) {
    if let Some(node) = world.any_running(|node| node.release != SimRelease::Later) {
        upgrade(world, node);
    }
}

/// Upgrades the hubs of the first release, which store no entries. Edges may keep their release.
pub(super) fn upgrade_hubs(world: &mut SimWorld) {
    for hub in 0..world.scenario.hubs {
        if world.nodes[hub].release == SimRelease::First {
            upgrade(world, hub);
        }
    }
}

fn upgrade(world: &mut SimWorld, node: NodeId) {
    world.totals.note_fault("upgrades");
    world.crash(node, DOWN_MS);
    let release = &mut world.nodes[node].release;
    *release = if *release == SimRelease::First { SimRelease::This } else { SimRelease::Later };
    (0..world.nodes.len()).for_each(|node| interest::follow_later(world, node));
}

/// Lets a node do something that older releases do not know.
pub(super) fn write(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|node| node.release != SimRelease::First) else { return Ok(()) };
    match (world.nodes[node].release, world.nodes[node].kind.is_hub()) {
        (SimRelease::Later, true) if world.random.chance(500) => write_newer_schema(world, node),
        (_, true) => {
            let site = site_name(world.random.below(world.scenario.sites as u64) as usize);
            let entry = SimWorld::document(Kind::Entry, &format!("{site}/till"));
            let change = ChangeRequest::Put(json!({"metadata": {}, "spec": {"sold": world.totals.writes}}));
            world.write(node, DocumentWrite::new(entry, change, "till", world.clock(node))).map(|_| ())
        }
        (SimRelease::Later, false) => {
            let mut outputs = vec![];
            let sessions =
                world.nodes[node].running.iter_mut().flat_map(|running| running.engine.sessions.values_mut());
            sessions
                .filter(|session| session.is_live())
                .for_each(|session| session.send(&UNKNOWN, Class::Control, &mut outputs));
            world.carry_out(node, outputs)
        }
        (SimRelease::First | SimRelease::This, false) => Ok(()),
    }
}

/// Makes a hub write an event of a newer schema. All nodes must relay it, and none may apply it.
fn write_newer_schema(world: &mut SimWorld, hub: NodeId) -> Result<(), PropertyViolation> {
    let record =
        workload::sign_void(world, hub, SimWorld::document(Kind::Profile, "base-0"), SCHEMA_VERSION + 1);
    let Some(running) = &mut world.nodes[hub].running else { return Ok(()) };
    match running.replica.merge(&[record]) {
        Ok(_) => world.totals.note_fault("events of a newer schema"),
        Err(MergeError::Store(error)) => return disks::fail(world, hub, &error),
        Err(error) => {
            return Err(PropertyViolation::new(world.elapsed_ms(), "merge", format!("hub {hub}: {error}")));
        }
    }
    world.commit_soon(hub, world.nodes[hub].run);
    Ok(())
}

/// Returns a frame as it would pass between these two releases.
pub(crate) fn as_understood(bytes: Vec<u8>, [sender, receiver]: [SimRelease; 2]) -> Vec<u8> {
    if (sender, receiver) == (SimRelease::This, SimRelease::This) {
        return bytes;
    }
    let has_first = sender.min(receiver) == SimRelease::First;
    match frame::decode(&bytes) {
        Ok((number, Frame::Hello(hello))) => {
            let schema = if sender == SimRelease::Later { (1, SCHEMA_VERSION + 1) } else { hello.schema };
            let knows_entries = sender != SimRelease::First;
            let capabilities = if has_first { Capabilities::NONE } else { hello.capabilities };
            frame::encode(number, &Frame::Hello(Hello { schema, knows_entries, capabilities, ..hello }))
        }
        Ok((number, Frame::Behind(_))) if has_first => frame::encode(number, &UNKNOWN),
        _ => bytes,
    }
}
