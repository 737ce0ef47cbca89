//! The workload: operators write at any hub, sites report their state, and some sites exceed their authority.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::event::record::LogRecord;
use driftless_core::event::record::group::EventGroup;
use driftless_core::event::{ChainId, Event, Header, RegisterOperation, SCHEMA_VERSION};
use driftless_core::ids::WriterEpoch;
use driftless_core::name::{Document, Kind as DocumentKind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, MergeError, Replica, ReplicaConfig, WriteError};
use driftless_core::store::{FaultCounts, FaultyStore, MemoryStore};
use driftless_core::testing;
use serde_json::{Value, json};

use super::{SimStep, SimWorld, disks, stolen_key};
use crate::proto::PeerKind;
use crate::sim::churn::Churn;
use crate::sim::node::{Audience, NodeId, RunningSimNode, SimNode, SimUplink};
use crate::sim::report::PropertyViolation;
use crate::sim::scenario::Scenario;
use crate::sim::work::{NAMESPACE, VOID_VALUE, WorkKind, site_name};

const PROFILES: u64 = 6;
/// Separates the seeds of one run's disks from those of another run.
const DISKS_MAX: u64 = 65_536;

/// Returns the nodes of a scenario, hubs first. The disk of the first hub, or of all hubs, holds the
/// enrolments.
pub(crate) fn fleet(scenario: &Scenario, churn: &Churn, seed: u64, counts: &FaultCounts) -> Vec<SimNode> {
    let mut nodes = vec![];
    for hub in 0..scenario.hubs {
        let region = region_name(scenario.region_of_hub(hub));
        let kind = PeerKind::Hub { name: format!("hub-{hub}"), region };
        let mut node = SimNode::new(kind, identity(1 + hub), 0);
        // In every pair of hubs one dials. In the first pair both dial, as configured peers do.
        let peers = (0..scenario.hubs).filter(|other| hub < *other || (hub == 1 && *other == 0));
        node.uplinks = peers.map(|other| uplink(vec![other])).collect();
        nodes.push(node);
    }
    for site in 0..scenario.sites {
        let first = nodes.len();
        for place in 0..scenario.nodes_per_site {
            let namespace = NAMESPACE.to_owned();
            let name = site_name(site);
            let kind = PeerKind::Site { namespace, site: name, node: format!("n{place}") };
            let mut node = SimNode::new(kind, identity(1 + nodes.len()), 0);
            node.uplinks
                .push(SimUplink { home_first: scenario.regions > 1, ..uplink(hubs_for(scenario, site)) });
            node.uplinks.extend((first..nodes.len()).map(|peer| uplink(vec![peer])));
            nodes.push(node);
        }
    }
    nodes[scenario.hubs - 1].is_off = churn.has_late_hub && scenario.hubs > 1;
    let enrolled = enrolments(scenario, &nodes);
    let hubs_alike = if scenario.hubs_alike { scenario.hubs } else { 1 };
    for (number, node) in nodes.iter_mut().enumerate() {
        let disk = if number < hubs_alike && !node.is_off { enrolled.fork() } else { MemoryStore::new() };
        // Each disk has random numbers of its own, so its failures do not affect other random decisions.
        let seed = seed.wrapping_mul(DISKS_MAX).wrapping_add(number as u64);
        node.disk = FaultyStore::new(disk, seed, counts.clone());
        node.disk.set_rates(scenario.faults.disks.map(|disks| disks.rates).unwrap_or_default());
    }
    nodes
}

/// Returns the hubs that a site's nodes dial: those of its own region, then those of the next one.
///
/// Successive sites start with different hubs.
pub(crate) fn hubs_for(scenario: &Scenario, site: usize) -> Vec<NodeId> {
    let region = scenario.region_of_site(site);
    let mut hubs = scenario.hubs_of(region);
    let first = site / scenario.regions % hubs.len();
    hubs.rotate_left(first);
    if scenario.regions > 1 {
        hubs.extend(scenario.hubs_of((region + 1) % scenario.regions));
    }
    hubs
}

fn region_name(region: usize) -> String {
    format!("region-{region}")
}

/// Returns the identity with key number `number`. Its writer epoch is a placeholder, which every start replaces.
pub(crate) fn identity(number: usize) -> ReplicaConfig {
    let number = u16::try_from(number).expect("a simulated fleet has fewer than 65,536 nodes");
    ReplicaConfig { fleet: testing::fleet(), key: testing::key(number), boot: testing::boot(0) }
}

pub(crate) fn uplink(targets: Vec<NodeId>) -> SimUplink {
    SimUplink { targets, next: 0, attempts: 0, connection: None, home_first: false }
}

/// Returns a disk with the authority's events, and with the earlier history of the sites.
fn enrolments(scenario: &Scenario, nodes: &[SimNode]) -> MemoryStore {
    let mut authority = testing::open(MemoryStore::new(), testing::AUTHORITY, 1);
    for (written, node) in nodes.iter().enumerate().filter(|(_, node)| !node.is_off) {
        let key = node.author().to_string();
        match &node.kind {
            PeerKind::Hub { name, region } => {
                let resource = json!({"spec": {"key": key, "region": region}});
                testing::put(&mut authority, DocumentKind::Hub, "", name, resource);
            }
            PeerKind::Site { namespace, site, node } => {
                let number = (written - scenario.hubs) / scenario.nodes_per_site;
                let region = region_name(scenario.region_of_site(number));
                let resource = json!({"spec": {"region": region}});
                testing::put(&mut authority, DocumentKind::Site, namespace, site, resource);
                for past in 0..scenario.history {
                    let values = json!({"pos": {format!("k{}", past % 16): past}});
                    let resource = json!({"spec": {"reason": "INC-1", "permanent": true, "values": values}});
                    let name = format!("{site}.ops");
                    testing::put(&mut authority, DocumentKind::Override, namespace, &name, resource);
                }
                let resource = json!({"spec": {"key": key, "role": "edge", "node": node}});
                let name = format!("{site}.{node}");
                testing::put(&mut authority, DocumentKind::Member, namespace, &name, resource);
            }
        }
        if written == 0 && scenario.faults.stolen_key_revoked_ms.is_some() {
            enrol_stolen(&mut authority);
        }
        if written % 64 == 0 {
            authority.commit().expect("memory does not fail");
        }
    }
    authority.commit().expect("memory does not fail");
    let mut hub = testing::open(MemoryStore::new(), 1, u64::MAX);
    testing::carry(&authority, &mut hub);
    hub.store().fork()
}

/// Enrols a key at the first site that no simulated node uses.
fn enrol_stolen(authority: &mut Replica<MemoryStore>) {
    let key = testing::author(stolen_key::KEY).to_string();
    let resource = json!({"spec": {"key": key, "role": "edge", "node": stolen_key::NODE}});
    let name = format!("{}.{}", site_name(0), stolen_key::NODE);
    testing::put(authority, DocumentKind::Member, NAMESPACE, &name, resource);
}

/// Plans the first work of each kind.
pub(crate) fn schedule_all(world: &mut SimWorld) {
    for kind in [WorkKind::Operator, WorkKind::Site, WorkKind::Checkpoint, WorkKind::Void, WorkKind::Machine]
    {
        schedule(world, kind);
    }
    for (number, at_ms) in world.scenario.work.policies_ms.clone().into_iter().enumerate() {
        world.schedule(world.now + at_ms, SimStep::Work(WorkKind::Policy(number as u64)));
    }
}

fn schedule(world: &mut SimWorld, kind: WorkKind) {
    let work = &world.scenario.work;
    let every = match kind {
        WorkKind::Operator => work.operator_every_ms,
        WorkKind::Site => work.site_every_ms,
        WorkKind::Checkpoint => work.checkpoint_every_ms,
        WorkKind::Void => work.void_every_ms,
        WorkKind::Machine => work.machine_every_ms,
        WorkKind::Policy(_) | WorkKind::Thief | WorkKind::Revocation => 0,
    };
    let over = work.until_ms.is_some_and(|until_ms| world.elapsed_ms() >= until_ms);
    if every > 0 && world.busy && !over {
        let at = world.now + 1 + world.random.below(2 * every);
        world.schedule(at, SimStep::Work(kind));
    }
}

/// Does one piece of work and plans the next one.
pub(crate) fn work(world: &mut SimWorld, kind: WorkKind) -> Result<(), PropertyViolation> {
    // A revocation that the hub has lost must be repeated, even after the work phase.
    if !world.busy && !matches!(kind, WorkKind::Revocation) {
        return Ok(());
    }
    match kind {
        WorkKind::Operator => operate(world)?,
        WorkKind::Site => report(world)?,
        WorkKind::Checkpoint => checkpoint(world)?,
        WorkKind::Void => write_unauthorised(world)?,
        WorkKind::Machine => machine(world)?,
        WorkKind::Policy(number) => policy(world, number)?,
        WorkKind::Thief => stolen_key::write(world)?,
        WorkKind::Revocation => stolen_key::revoke(world)?,
    }
    schedule(world, kind);
    Ok(())
}

fn operate(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(hub) = world.any_running(|node| node.kind.is_hub()) else { return Ok(()) };
    for _ in 0..1 + world.random.below(world.scenario.work.burst_max) {
        let number = world.totals.writes;
        let site = site_name(world.random.below(world.scenario.sites as u64) as usize);
        let profile = format!("base-{}", world.random.below(PROFILES));
        let (document, change) = match world.random.below(10) {
            0..4 => {
                let key = format!("k{}", world.random.below(4));
                let resource = json!({"spec": {
                    "priority": 100,
                    "selector": {"matchLabels": {"tier": "gold"}},
                    "values": {"pos": {key: number}},
                }});
                if world.random.chance(500) {
                    put(DocumentKind::Profile, &profile, resource)
                } else {
                    patch(DocumentKind::Profile, &profile, resource)
                }
            }
            4 => (SimWorld::document(DocumentKind::Profile, &profile), ChangeRequest::Delete),
            5 | 6 => {
                let resource =
                    json!({"spec": {"reason": "INC-7", "permanent": true, "values": {"pos": {"n": number}}}});
                put(DocumentKind::Override, &format!("{site}.ops"), resource)
            }
            7 | 8 => {
                let tier = if world.random.chance(500) { "gold" } else { "silver" };
                patch(DocumentKind::Site, &site, json!({"metadata": {"labels": {"tier": tier}}}))
            }
            _ => {
                let digest = format!("sha256:{:064x}", number);
                let spec = json!({"app": "pos", "version": format!("1.0.{number}"), "digest": digest});
                put(DocumentKind::Release, &format!("pos.r{}", number % 16), json!({"spec": spec}))
            }
        };
        let write = DocumentWrite::new(document, change, "ann", world.clock(hub)).because("simulated");
        world.write(hub, write)?;
    }
    Ok(())
}

fn report(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|node| !node.kind.is_hub()) else { return Ok(()) };
    let Some(site) = site_of(world, node) else { return Ok(()) };
    let number = world.totals.writes;
    let (document, change) = match world.random.below(4) {
        0 => {
            let resource =
                json!({"status": {"active": format!("v{number}"), "conditions": [{"type": "Ready"}]}});
            put(DocumentKind::SiteStatus, &site, resource)
        }
        1 => {
            let resource = json!({"spec": {
                "reason": "local", "permanent": true, "values": {"pos": {"volume": number % 11}},
            }});
            put(DocumentKind::Override, &format!("{site}.local"), resource)
        }
        _ => {
            let name = format!("{site}.m{}", world.random.below(world.scenario.machines as u64));
            let spec =
                json!({"capacity": {"cpu": 4 + number % 3}, "versions": {"kernel": format!("6.{number}")}});
            put(DocumentKind::Machine, &name, json!({"spec": spec}))
        }
    };
    let write = DocumentWrite::new(document, change, "inventory", world.clock(node));
    world.write(node, write).map(|_| ())
}

/// Writes a change of a machine.
fn machine(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|node| !node.kind.is_hub()) else { return Ok(()) };
    let Some(site) = site_of(world, node) else { return Ok(()) };
    let number = world.totals.writes;
    let name = format!("{site}.m{}", world.random.below(world.scenario.machines as u64));
    let spec = json!({"capacity": {"cpu": 8}, "versions": {"kernel": format!("6.{number}")}});
    let (document, change) = put(DocumentKind::Machine, &name, json!({"spec": spec}));
    let write = DocumentWrite::new(document, change, "inventory", world.clock(node));
    let followed = number.checked_rem(world.scenario.work.machines_per_followed) == Some(0);
    world.write_followed(node, write, followed.then_some(Audience::Hubs)).map(|_| ())
}

/// Makes an operator change a profile that every site replicates.
fn policy(world: &mut SimWorld, number: u64) -> Result<(), PropertyViolation> {
    let Some(hub) = world.any_running(|node| node.kind.is_hub()) else { return Ok(()) };
    let resource = json!({"spec": {
        "priority": 100, "selector": {"matchAll": true}, "values": {"pos": {"policy": number}},
    }});
    let (document, change) = put(DocumentKind::Profile, "policy", resource);
    let write = DocumentWrite::new(document, change, "ann", world.clock(hub)).because("simulated");
    world.write_followed(hub, write, Some(Audience::Everybody)).map(|_| ())
}

fn checkpoint(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|node| !node.kind.is_hub()) else { return Ok(()) };
    let Some(site) = site_of(world, node) else { return Ok(()) };
    let document = SimWorld::document(DocumentKind::SiteStatus, &site);
    let Some(running) = &mut world.nodes[node].running else { return Ok(()) };
    if running.replica.state(&document).ok().flatten().is_none() {
        return Ok(());
    }
    write_checkpoint(world, node, &document)
}

/// Writes a checkpoint for a document of a site if its history is too long, as edges do.
pub(crate) fn checkpoint_if_due(
    world: &mut SimWorld,
    node: NodeId,
    document: &Document,
) -> Result<(), PropertyViolation> {
    // No replica can prove a fork whose first event was pruned: see `docs/internals/security.md#forks`.
    if world.churn.plan.fork_every_ms > 0 {
        return Ok(());
    }
    fence_old_epochs(world, node)?;
    let Some(policy) = world.scenario.work.history else { return Ok(()) };
    let Some(running) = &world.nodes[node].running else { return Ok(()) };
    // A failing disk may prevent this check. The next write repeats it.
    if running.replica.is_checkpoint_due(document, policy).unwrap_or(false) {
        write_checkpoint(world, node, document)
    } else {
        Ok(())
    }
}

/// Fences old writer epochs of a site's node, as edges do. The node must first store all of the site's events that a
/// hub has.
fn fence_old_epochs(world: &mut SimWorld, node: NodeId) -> Result<(), PropertyViolation> {
    let (Some(policy), Some(scope)) = (world.scenario.work.boots, world.nodes[node].kind.own_scope()) else {
        return Ok(());
    };
    let now = world.now;
    let clock = world.clock(node);
    let is_excused = may_be_refused(world, node);
    let Some(RunningSimNode { replica, engine, .. }) = &mut world.nodes[node].running else { return Ok(()) };
    if !engine.has_all_of(&scope, replica) {
        return Ok(());
    }
    let closed_before = |replica: &Replica<FaultyStore>| replica.closed_before(&scope);
    let before = closed_before(replica);
    match replica.fence_old_epochs(&scope, policy, clock) {
        Ok(_) => {}
        Err(WriteError::Store(error)) => return disks::fail(world, node, &error),
        Err(WriteError::Forbidden(_)) if is_excused => return Ok(()),
        Err(error) => return Err(PropertyViolation::new(now, "closing", format!("node {node}: {error}"))),
    }
    world.totals.closings += u64::from(closed_before(replica) > before);
    Ok(())
}

fn write_checkpoint(
    world: &mut SimWorld,
    node: NodeId,
    document: &Document,
) -> Result<(), PropertyViolation> {
    let now = world.now;
    let run = world.nodes[node].run;
    let clock = world.clock(node);
    let is_excused = may_be_refused(world, node);
    let Some(running) = &mut world.nodes[node].running else { return Ok(()) };
    match running.replica.checkpoint(document, clock) {
        Ok(_) => {}
        Err(WriteError::Store(error)) => return disks::fail(world, node, &error),
        Err(WriteError::Forbidden(_)) if is_excused => return Ok(()),
        Err(error) => return Err(PropertyViolation::new(now, "checkpoint", format!("node {node}: {error}"))),
    }
    world.totals.checkpoints += 1;
    world.commit_soon(node, run);
    Ok(())
}

/// Returns whether a node of a site has a reason to refuse its own writes.
fn may_be_refused(world: &SimWorld, node: NodeId) -> bool {
    let node = &world.nodes[node];
    let is_allowed = |running: &RunningSimNode| {
        let authority = running.replica.authority();
        authority.is_enrolled(&node.author()) && !authority.is_revoked(&node.author())
    };
    !node.running.as_ref().is_some_and(is_allowed)
}

/// Uses a site's key to sign a change that only operators may make, and checks that a hub refuses it.
fn write_unauthorised(world: &mut SimWorld) -> Result<(), PropertyViolation> {
    let Some(node) = world.any_running(|node| !node.kind.is_hub()) else { return Ok(()) };
    let Some(site) = site_of(world, node) else { return Ok(()) };
    let now = world.now;
    let record = sign_void(world, node, SimWorld::document(DocumentKind::Site, &site), SCHEMA_VERSION);
    let Some(hub) = world.any_running(|node| node.kind.is_hub()) else { return Ok(()) };
    let Some(running) = &mut world.nodes[hub].running else { return Ok(()) };
    let merged = match running.replica.merge(&[record]) {
        Ok(merged) => merged,
        Err(MergeError::Store(error)) => return disks::fail(world, hub, &error),
        Err(error) => return Err(PropertyViolation::new(now, "merge", format!("hub {hub}: {error}"))),
    };
    if merged.accepted > 0 {
        return Err(PropertyViolation::new(
            now,
            "authority",
            format!("hub {hub} took what node {node} may not write"),
        ));
    }
    world.totals.refused += merged.refused.len() as u64;
    Ok(())
}

/// Returns a record signed with a node's key that writes [`VOID_VALUE`] into a document, in a new writer epoch.
pub(crate) fn sign_void(world: &mut SimWorld, node: NodeId, document: Document, schema: u32) -> Vec<u8> {
    let boot = WriterEpoch::of_hub(world.random.bytes16());
    let time_ms = world.clock(node);
    let fleet = world.fleet;
    let header = Header {
        schema,
        fleet,
        document,
        incarnation: 1,
        chain: ChainId { author: world.nodes[node].author(), boot },
        author_seq: 1,
        previous: None,
        succeeds: None,
        dependencies: vec![],
        lamport: 1,
        time_ms,
        by: "mallory".into(),
        reason: String::new(),
        extensions: BTreeMap::new(),
    };
    let value: Arc<str> = Value::from(VOID_VALUE).to_string().into();
    let operations = vec![RegisterOperation::Put { path: "/spec/vars/owner".into(), value }];
    let event = Arc::new(Event::new(header, operations));
    let group = EventGroup::sign(&world.nodes[node].identity.key, vec![event]);
    LogRecord::Group(group).encode()
}

pub(crate) fn site_of(world: &SimWorld, node: NodeId) -> Option<String> {
    match &world.nodes[node].kind {
        PeerKind::Site { site, .. } => Some(site.clone()),
        PeerKind::Hub { .. } => None,
    }
}

pub(crate) fn put(kind: DocumentKind, name: &str, resource: Value) -> (Document, ChangeRequest) {
    (SimWorld::document(kind, name), ChangeRequest::Put(whole(kind, name, resource)))
}

fn patch(kind: DocumentKind, name: &str, resource: Value) -> (Document, ChangeRequest) {
    (SimWorld::document(kind, name), ChangeRequest::MergePatch(resource))
}

fn whole(kind: DocumentKind, name: &str, mut resource: Value) -> Value {
    resource["apiVersion"] = json!("driftless.dev/v1");
    resource["kind"] = json!(kind.name());
    resource["metadata"]["name"] = json!(name);
    resource["metadata"]["namespace"] = json!(NAMESPACE);
    resource
}
