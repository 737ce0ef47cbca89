//! Churn of interest: sites add and remove applications.
//!
//! Each node of a site follows its configuration after its own delay, so their changes of interest cross on the wire. A
//! node starts with the scopes that every site has, as an edge does, and adds the others a moment later.

use std::collections::BTreeSet;

use driftless_core::name::{Kind, Scope};
use driftless_core::replica::DocumentWrite;
use serde_json::json;

use super::{ChurnStep, later};
use crate::proto::{Interest, PeerKind};
use crate::sim::node::NodeId;
use crate::sim::report::PropertyViolation;
use crate::sim::work::{NAMESPACE, SimRelease};
use crate::sim::world::{SimWorld, disks, faults, workload};

/// Applications that sites add and remove.
const APPS: [&str; 2] = ["crm", "kiosk"];

/// Adds a random application to a site's interest, or removes it if present.
pub(super) fn change(world: &mut SimWorld) {
    let Some(node) = world.any_running(|node| !node.kind.is_hub()) else { return };
    let Some(site) = world.nodes[node].kind.own_scope() else { return };
    let app = Scope::catalog(NAMESPACE, any_app(world));
    let wanted = world.churn.wanted.entry(site.clone()).or_default();
    if !wanted.remove(&app) {
        wanted.insert(app);
    }
    world.totals.note_fault("changes of interest");
    for node in 0..world.nodes.len() {
        if world.nodes[node].kind.own_scope().as_ref() == Some(&site) {
            follow_later(world, node);
        }
    }
}

/// Schedules a node to adopt its site's interest, either within a round trip or seconds later.
pub(crate) fn follow_later(world: &mut SimWorld, node: NodeId) {
    if world.churn.changes_interest() && !world.nodes[node].kind.is_hub() {
        let ms = if world.random.chance(700) { 100 } else { 2_000 };
        later(world, 0..ms, ChurnStep::Follow { node, run: world.nodes[node].run });
    }
}

/// Gives a node the interest of its site.
pub(super) fn follow(world: &mut SimWorld, node: NodeId, run: u64) -> Result<(), PropertyViolation> {
    let (now, interest) = (world.now, wanted(world, node));
    let is_same_run = world.nodes[node].run == run;
    let Some(running) = world.nodes[node].running.as_ref().filter(|_| is_same_run) else { return Ok(()) };
    // A restored hub may have lost events that only this node still stores.
    let mut kept = running.durable_vectors();
    kept.retain(|scope, _| interest.contains(scope));
    faults::exempt_lost(world, node, &kept);
    let Some(running) = &mut world.nodes[node].running else { return Ok(()) };
    running.left_over.retain(|scope| !interest.contains(scope));
    let mut outputs = vec![];
    if let Err(error) = running.engine.set_interest(now, interest, &mut running.replica, &mut outputs) {
        return disks::fail(world, node, &error);
    }
    world.commit_soon(node, run);
    world.carry_out(node, outputs)
}

/// Returns the interest that a node should have now.
pub(crate) fn wanted(world: &SimWorld, node: NodeId) -> Interest {
    let first = &world.nodes[node].first_interest;
    let Some(site) = world.nodes[node].kind.own_scope() else { return first.clone() };
    let apps = world.churn.wanted.get(&site).into_iter().flatten();
    let scopes: BTreeSet<Scope> =
        first.listed().chain(apps).cloned().chain(entries_of(world, node)).collect();
    Interest::Scopes(scopes)
}

/// Returns the scope of a site's entries if this node wants it, which it does once all hubs and all nodes of its site
/// support entries.
fn entries_of(world: &SimWorld, node: NodeId) -> Option<Scope> {
    let PeerKind::Site { site, .. } = &world.nodes[node].kind else { return None };
    let mut old = world.nodes.iter().filter(|other| other.release == SimRelease::First);
    let is_held_back = old.any(|other| other.kind.is_hub() || other.kind.is_of_site(&world.nodes[node].kind));
    (world.churn.plan.upgrade_every_ms > 0 && !is_held_back).then(|| Scope::entries(NAMESPACE, site))
}

/// Lets an operator add a release to an application that only some sites want.
pub(super) fn write(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(hub) = world.any_running(|node| node.kind.is_hub()) else { return Ok(()) };
    let (app, number) = (any_app(world), world.totals.writes);
    let spec =
        json!({"app": app, "version": format!("1.0.{number}"), "digest": format!("sha256:{number:064x}")});
    let (document, change) = workload::put(Kind::Release, &format!("{app}.r{number}"), json!({"spec": spec}));
    world.write(hub, DocumentWrite::new(document, change, "ann", world.clock(hub))).map(|_| ())
}

fn any_app(world: &mut SimWorld) -> &'static str {
    APPS[world.random.below(APPS.len() as u64) as usize]
}
