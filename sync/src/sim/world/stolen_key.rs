//! A stolen key: a thief signs events with it, before and after the authority revokes it.
//!
//! Nodes accept these events, even after they learn of the revocation. In the end none of the events has
//! effect.

use driftless_core::event::pack::Pack;
use driftless_core::ids::{Author, WriterEpoch};
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{
    ChangeRequest, DocumentWrite, MergeError, ProtocolViolation, Replica, WriteError,
};
use driftless_core::store::MemoryStore;
use driftless_core::testing;
use serde_json::json;

use super::{SimStep, SimWorld, disks};
use crate::sim::report::PropertyViolation;
use crate::sim::work::{NAMESPACE, VOID_VALUE};

/// Number of the stolen key. No simulated node uses it.
pub(crate) const KEY: u16 = u16::MAX;
/// Name of the node at the first site that owned the key.
pub(crate) const NODE: &str = "stolen";
/// Interval between two writes of the thief.
const EVERY_MS: u64 = 700;
/// Interval between checks that the revocation still exists. A hub whose disk is rolled back forgets it.
const AGAIN_MS: u64 = 500;

/// The thief's replica.
pub(crate) type Thief = Replica<MemoryStore>;

/// Plans the thief's first write and the revocation.
pub(crate) fn schedule_all(world: &mut SimWorld) {
    if let Some(revoked_ms) = world.scenario.faults.stolen_key_revoked_ms {
        world.schedule(world.now + EVERY_MS, SimStep::Work(crate::sim::work::WorkKind::Thief));
        world.schedule(world.now + revoked_ms, SimStep::Work(crate::sim::work::WorkKind::Revocation));
    }
}

/// Lets the thief write a machine's document and pass it to a node that accepts it.
pub(crate) fn write(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    world.schedule(world.now + EVERY_MS, SimStep::Work(crate::sim::work::WorkKind::Thief));
    let scope = Scope::site(NAMESPACE, &crate::sim::work::site_name(0));
    let Some(node) = world.any_running(|node| node.interest().contains(&scope)) else { return Ok(()) };
    let now = world.now;
    let time_ms = world.clock(node);
    let Some(running) = &mut world.nodes[node].running else { return Ok(()) };
    let thief = world.thief.get_or_insert_with(|| testing::open(MemoryStore::new(), KEY, 1));
    if thief.position() == 0 {
        testing::carry(&running.replica, thief);
    } else {
        // The thief receives no further events of the fleet. Knowledge of the revocation would prevent it
        // from signing.
        hand_over(&running.replica, thief, &scope).map_err(|error| broken(now, &error))?;
    }
    let name = format!("{}.m0", crate::sim::work::site_name(0));
    let versions = json!({"kernel": format!("{VOID_VALUE} {now}")});
    let resource = json!({"apiVersion": "driftless.dev/v1", "kind": "Machine",
        "metadata": {"name": name, "namespace": NAMESPACE}, "spec": {"versions": versions}});
    let document = SimWorld::document(Kind::Machine, &name);
    match thief.write(DocumentWrite::new(document, ChangeRequest::Put(resource), "mallory", time_ms)) {
        Ok(_) => {}
        // The thief's replica has not received the enrolment of the key yet.
        Err(WriteError::Forbidden(_)) => {
            world.thief = None;
            return Ok(());
        }
        Err(error) => return Err(broken(now, &error)),
    }
    thief.commit().map_err(|error| broken(now, &error))?;
    match hand_over(thief, &mut running.replica, &scope) {
        Ok(taken) => world.totals.stolen += taken,
        Err(MergeError::Store(error)) => return disks::fail(world, node, &error),
        Err(error) => return Err(broken(now, &error)),
    }
    let run = world.nodes[node].run;
    world.commit_soon(node, run);
    Ok(())
}

/// Copies a scope's events from one replica to another. Returns the number of new events.
fn hand_over<A: driftless_core::store::Store, B: driftless_core::store::Store>(
    from: &Replica<A>,
    to: &mut Replica<B>,
    scope: &Scope,
) -> Result<u64, MergeError> {
    let read = from.log(scope, 0, usize::MAX)?;
    let pack = Pack::of(read.entries.iter().map(|entry| (scope, entry)));
    let records = pack.records(from.fleet()).map_err(ProtocolViolation::from)?;
    Ok(to.merge_provisional(records)?.accepted)
}

/// Revokes the stolen key at the first hub, which has the authority's key. Repeats this if the hub forgets
/// it.
pub(crate) fn revoke(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    if !world.busy && is_revoked(world).is_ok() {
        return Ok(());
    }
    world.schedule(world.now + AGAIN_MS, SimStep::Work(crate::sim::work::WorkKind::Revocation));
    if is_revoked(world).is_ok() {
        return Ok(());
    }
    let now = world.now;
    let boot = WriterEpoch::of_hub(world.random.bytes16());
    let authority = Author(world.fleet.0);
    let mut write = {
        let key = testing::author(KEY).to_string();
        let name = format!("stolen-{now}");
        let document = Document::new(Kind::Revocation, "", &name).expect("a name of digits and letters");
        let resource = json!({"apiVersion": "driftless.dev/v1", "kind": "Revocation",
            "metadata": {"name": name}, "spec": {"key": key}});
        DocumentWrite::new(document, ChangeRequest::Put(resource), "ann", world.clock(0))
    };
    write.author = Some(authority);
    let Some(running) = &mut world.nodes[0].running else { return Ok(()) };
    if !running.replica.authors().any(|author| author == authority) {
        running.replica.add_author(testing::key(testing::AUTHORITY), boot);
    }
    world.write(0, write).map(|_| ())
}

/// Checks that the first hub knows of the revocation, if a key is stolen at all.
pub(crate) fn is_revoked(world: &SimWorld) -> Result<(), PropertyViolation> {
    let is_known = world.scenario.faults.stolen_key_revoked_ms.is_none()
        || world.replica(0).is_some_and(|hub| hub.authority().is_revoked(&testing::author(KEY)));
    if is_known {
        Ok(())
    } else {
        Err(PropertyViolation::new(world.elapsed_ms(), "revocation", "the first hub does not know of it"))
    }
}

fn broken(now: u64, error: &impl std::fmt::Display) -> PropertyViolation {
    PropertyViolation::new(now, "stolen key", error.to_string())
}
