//! Churn of releases: nodes run different releases and are upgraded one by one.
//!
//! All nodes run this engine. The simulated link emulates other releases by rewriting the handshake and hiding the
//! frames that the first release does not support.

use driftless_core::capability::Capabilities;
use driftless_core::event::SCHEMA_VERSION;
use driftless_core::name::Kind;
use driftless_core::replica::{ChangeRequest, MergeError, Write};
use serde_json::json;

use super::interest;
use crate::proto::Class;
use crate::proto::frame::{self, Frame, Hello};
use crate::sim::node::NodeId;
use crate::sim::report::Broken;
use crate::sim::work::{Release, site_name};
use crate::sim::world::{DOWN_MS, World, disks, workload};

/// A type of frame that this release does not know.
const UNKNOWN: Frame = Frame::Unknown { code: 200 };

/// Gives each node a release to start with.
pub(super) fn draw_all(world: &mut World) {
    for node in &mut world.nodes {
        node.release = [Release::First, Release::This, Release::Later][world.random.below(3) as usize];
    }
}

/// Restarts some node with the next release.
pub(super) fn upgrade_one(world: &mut World) {
    if let Some(node) = world.any_running(|node| node.release != Release::Later) {
        upgrade(world, node);
    }
}

/// Upgrades the hubs of the first release, which store no entries. Edges may keep their release.
pub(super) fn upgrade_hubs(world: &mut World) {
    for hub in 0..world.scenario.hubs {
        if world.nodes[hub].release == Release::First {
            upgrade(world, hub);
        }
    }
}

fn upgrade(world: &mut World, node: NodeId) {
    world.totals.note_fault("upgrades");
    world.crash(node, DOWN_MS);
    let release = &mut world.nodes[node].release;
    *release = if *release == Release::First { Release::This } else { Release::Later };
    (0..world.nodes.len()).for_each(|node| interest::follow_later(world, node));
}

/// Lets a node do something that older releases do not know.
pub(super) fn write(world: &mut World) -> Result<(), Broken> {
    let Some(node) = world.any_running(|node| node.release != Release::First) else { return Ok(()) };
    match (world.nodes[node].release, world.nodes[node].kind.is_hub()) {
        (Release::Later, true) if world.random.chance(500) => write_newer_schema(world, node),
        (_, true) => {
            let site = site_name(world.random.below(world.scenario.sites as u64) as usize);
            let entry = World::document(Kind::Entry, &format!("{site}/till"));
            let change = ChangeRequest::Put(json!({"metadata": {}, "spec": {"sold": world.totals.writes}}));
            world.write(node, Write::new(entry, change, "till", world.clock(node))).map(|_| ())
        }
        (Release::Later, false) => {
            let mut outputs = vec![];
            let sessions =
                world.nodes[node].running.iter_mut().flat_map(|running| running.engine.sessions.values_mut());
            sessions
                .filter(|session| session.is_live())
                .for_each(|session| session.send(&UNKNOWN, Class::Control, &mut outputs));
            world.carry_out(node, outputs)
        }
        (Release::First | Release::This, false) => Ok(()),
    }
}

/// Makes a hub write an event of a newer schema. All nodes must relay it, and none may apply it.
fn write_newer_schema(world: &mut World, hub: NodeId) -> Result<(), Broken> {
    let record =
        workload::sign_void(world, hub, World::document(Kind::Profile, "base-0"), SCHEMA_VERSION + 1);
    let Some(running) = &mut world.nodes[hub].running else { return Ok(()) };
    match running.replica.merge(&[record]) {
        Ok(_) => world.totals.note_fault("events of a newer schema"),
        Err(MergeError::Store(error)) => return disks::fail(world, hub, &error),
        Err(error) => return Err(Broken::new(world.elapsed_ms(), "merge", format!("hub {hub}: {error}"))),
    }
    world.commit_soon(hub, world.nodes[hub].run);
    Ok(())
}

/// Returns a frame as it would pass between these two releases.
pub(crate) fn as_understood(bytes: Vec<u8>, [sender, receiver]: [Release; 2]) -> Vec<u8> {
    if (sender, receiver) == (Release::This, Release::This) {
        return bytes;
    }
    let has_first = sender.min(receiver) == Release::First;
    match frame::decode(&bytes) {
        Ok((number, Frame::Hello(hello))) => {
            let schema = if sender == Release::Later { (1, SCHEMA_VERSION + 1) } else { hello.schema };
            let knows_entries = sender != Release::First;
            let capabilities = if has_first { Capabilities::NONE } else { hello.capabilities };
            frame::encode(number, &Frame::Hello(Hello { schema, knows_entries, capabilities, ..hello }))
        }
        Ok((number, Frame::Behind(_))) if has_first => frame::encode(number, &UNKNOWN),
        _ => bytes,
    }
}
