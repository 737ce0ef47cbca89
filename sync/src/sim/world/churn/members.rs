//! Churn of membership: nodes join and leave while the fleet works.
//!
//! The first hub has the authority's key, and writes each decision. If its disk is rolled back before another hub has
//! received a decision, it writes the decision again, as an operator would. New machines start at once and old ones
//! keep running for a while, so both meet hubs that have not received the change yet.

use driftless_core::ids::{Author, WriterEpoch};
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica, WriteError};
use driftless_core::store::{FaultyStore, MemoryStore};
use driftless_core::testing;
use serde_json::json;

use super::{ChurnStep, later, machines};
use crate::proto::PeerKind;
use crate::sim::node::{NodeId, SimNode};
use crate::sim::report::PropertyViolation;
use crate::sim::work::{NAMESPACE, site_name};
use crate::sim::world::{SimStep, SimWorld, disks, workload};

/// Interval at which the authority checks for lost membership decisions.
const RETRY_MS: std::ops::Range<u64> = 400..600;

/// A membership change made by the fleet's authority.
#[derive(Debug, Clone)]
pub(super) enum MembershipDecision {
    Enrol(NodeId),
    Revoke(Author),
    /// Decommissions the site, which ends its first era.
    Close(String),
}

/// Adds a node to a random site, replaces one of its nodes, or decommissions the site and recreates it with a new node.
pub(super) fn change(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let number = world.random.below(world.scenario.sites as u64) as usize;
    let scope = Scope::site(NAMESPACE, &site_name(number));
    let is_member = |node: &NodeId| {
        let machine = &world.nodes[*node];
        machine.kind.own_scope().as_ref() == Some(&scope)
            && !machine.is_off
            && !world.churn.leaving.contains(node)
    };
    let mut members: Vec<NodeId> = (0..world.nodes.len()).filter(is_member).collect();
    match world.random.below(3) {
        0 if world.churn.closed.insert(scope.clone()) => {
            let nodes = &world.nodes;
            let is_void = |decision: &MembershipDecision| matches!(decision, MembershipDecision::Enrol(node) if nodes[*node].kind.own_scope().as_ref() == Some(&scope));
            world.churn.decisions.retain(|decision| !is_void(decision));
            decide(world, MembershipDecision::Close(site_name(number)), "closed sites");
            members.drain(..).for_each(|node| machines::switch_off_later(world, node));
            world.churn.voided.insert(scope);
        }
        1 => {
            let node = members.swap_remove(world.random.below(members.len() as u64) as usize);
            decide(world, MembershipDecision::Revoke(world.nodes[node].author()), "revoked nodes");
            machines::switch_off_later(world, node);
            world.churn.voided.insert(scope);
        }
        _ => {}
    }
    add_node(world, number, &members);
    write_lost(world)
}

/// Adds a machine to a site. It dials the site's hubs, and its other members.
fn add_node(world: &mut SimWorld, site: usize, members: &[NodeId]) {
    let node = world.nodes.len();
    let kind =
        PeerKind::Site { namespace: NAMESPACE.into(), site: site_name(site), node: format!("new{node}") };
    let mut machine = SimNode::new(kind, workload::identity(1 + node), 0);
    machine.disk = FaultyStore::new(MemoryStore::new(), 0, world.disk_faults.clone());
    machine.uplinks.push(workload::uplink(workload::hubs_for(&world.scenario, site)));
    machine.uplinks.extend(members.iter().map(|member| workload::uplink(vec![*member])));
    world.nodes.push(machine);
    world.schedule(world.now, SimStep::Start { node });
    decide(world, MembershipDecision::Enrol(node), "new nodes");
}

/// Lets the last hub join.
pub(super) fn add_hub(world: &mut SimWorld) {
    let node = world.scenario.hubs - 1;
    world.nodes[node].is_off = false;
    world.schedule(world.now, SimStep::Start { node });
    decide(world, MembershipDecision::Enrol(node), "new hubs");
}

fn decide(world: &mut SimWorld, decision: MembershipDecision, name: &'static str) {
    if !std::mem::replace(&mut world.churn.retries_decisions, true) {
        later(world, RETRY_MS, ChurnStep::RetryDecisions);
    }
    world.churn.decisions.push(decision);
    world.totals.note_fault(name);
}

/// Rewrites the membership decisions that the first hub lacks, and schedules the next check.
pub(super) fn retry_decisions(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    later(world, RETRY_MS, ChurnStep::RetryDecisions);
    write_lost(world)
}

/// Checks that the first hub stores all membership decisions.
pub(crate) fn are_known(world: &SimWorld) -> Result<(), PropertyViolation> {
    match world.churn.decisions.iter().find(|decision| !is_known(world, decision)) {
        None => Ok(()),
        Some(decision) => Err(PropertyViolation::new(
            world.elapsed_ms(),
            "members",
            format!("the first hub lacks {decision:?}"),
        )),
    }
}

fn is_known(world: &SimWorld, decision: &MembershipDecision) -> bool {
    world.replica(0).is_some_and(|hub| match decision {
        MembershipDecision::Enrol(node) => hub.authority().is_enrolled(&world.nodes[*node].author()),
        MembershipDecision::Revoke(key) => hub.authority().is_revoked(key),
        MembershipDecision::Close(site) => hub.era(&Scope::site(NAMESPACE, site)) > 0,
    })
}

/// Writes the decisions that the first hub lacks, in order. A decision that cannot be written yet blocks the rest.
fn write_lost(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    for decision in world.churn.decisions.clone() {
        if is_known(world, &decision) {
            continue;
        }
        let (boot, time_ms) = (WriterEpoch::of_hub(world.random.bytes16()), world.clock(0));
        let member = match decision {
            MembershipDecision::Enrol(node) => {
                Some((world.nodes[node].kind.clone(), world.nodes[node].author()))
            }
            MembershipDecision::Revoke(_) | MembershipDecision::Close(_) => None,
        };
        let Some(running) = &mut world.nodes[0].running else { return Ok(()) };
        let hub = &mut running.replica;
        if !hub.authors().any(|author| author == testing::author(testing::AUTHORITY)) {
            hub.add_author(testing::key(testing::AUTHORITY), boot);
        }
        let written = match (&decision, member) {
            (_, Some((kind, key))) => enrol(hub, &kind, key, time_ms),
            (MembershipDecision::Revoke(key), _) => revoke(hub, key, time_ms),
            (MembershipDecision::Close(site), _) => {
                let site = SimWorld::document(Kind::Site, site);
                hub.decommission(&DocumentWrite::new(site, ChangeRequest::Delete, "ann", time_ms)).map(|_| ())
            }
            (MembershipDecision::Enrol(_), None) => Ok(()),
        };
        world.commit_soon(0, world.nodes[0].run);
        match written {
            Ok(()) => {}
            // A hub with an empty disk has to fetch the site first.
            Err(WriteError::NotFound(_)) => return Ok(()),
            Err(WriteError::Store(error)) => return disks::fail(world, 0, &error),
            Err(error) => {
                return Err(PropertyViolation::new(
                    world.elapsed_ms(),
                    "members",
                    format!("{decision:?}: {error}"),
                ));
            }
        }
    }
    Ok(())
}

fn enrol(hub: &mut Replica, kind: &PeerKind, key: Author, time_ms: u64) -> Result<(), WriteError> {
    let key = key.to_string();
    match kind {
        PeerKind::Hub { name, region } => {
            put(hub, Kind::Hub, name, json!({"key": key, "region": region}), time_ms)
        }
        PeerKind::Site { site, node, .. } => {
            put(hub, Kind::Site, site, json!({"region": "region-0"}), time_ms)?;
            let spec = json!({"key": key, "role": "edge", "node": node});
            put(hub, Kind::Member, &format!("{site}.{node}"), spec, time_ms)
        }
    }
}

/// Revokes a key. Its events that the hub already stores stay valid.
fn revoke(hub: &mut Replica, key: &Author, time_ms: u64) -> Result<(), WriteError> {
    for (number, list) in hub.written_by(key).lists().iter().enumerate() {
        let mut spec = json!(list);
        spec["key"] = json!(key.to_string());
        put(hub, Kind::Revocation, &format!("{}-{time_ms}.{number}", key.short()), spec, time_ms)?;
    }
    Ok(())
}

/// Writes a document with the authority's key.
fn put(
    hub: &mut Replica,
    kind: Kind,
    name: &str,
    spec: serde_json::Value,
    time_ms: u64,
) -> Result<(), WriteError> {
    let mut resource = json!({"apiVersion": "driftless.dev/v1", "kind": kind.name(), "metadata": {"name": name}, "spec": spec});
    let document = if matches!(kind, Kind::Hub | Kind::Revocation) {
        Document::new(kind, "", name).expect("the workload names documents well")
    } else {
        resource["metadata"]["namespace"] = json!(NAMESPACE);
        SimWorld::document(kind, name)
    };
    let write = DocumentWrite::new(document, ChangeRequest::Put(resource), "ann", time_ms);
    hub.write(DocumentWrite { author: Some(testing::author(testing::AUTHORITY)), ..write }).map(|_| ())
}
