//! Property checkers of the simulation, one function each. They compare nodes with node 0, which is a hub.

pub(super) mod claims;

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::ChainId;
use driftless_core::event::record::LogRecord;
use driftless_core::ids::EventId;
use driftless_core::name::{Document, Kind, Scope, ScopeKind};
use driftless_core::replica::{LabelSelector, Replica, check};
use driftless_core::store::FaultyStore;
use serde_json::Value;

use super::node::NodeId;
use super::report::PropertyViolation;
use super::work::{NAMESPACE, SimRelease, VOID_VALUE};
use super::world::{SimWorld, churn};
use crate::proto::frame::FRAME_BYTES_MAX;
use crate::proto::{Interest, PeerState};

/// Maximum bytes in one direction for a reconnect without new events.
pub const HANDSHAKE_BYTES_MAX: u64 = 300;

/// Checks that every node stores the same events as the first hub in the scopes of its interest.
pub(crate) fn convergence(world: &SimWorld) -> Result<(), PropertyViolation> {
    let differs = |detail: String| Err(PropertyViolation::new(world.elapsed_ms(), "convergence", detail));
    let Some(reference) = world.replica(0) else { return differs("node 0 is down".into()) };
    let everything: BTreeSet<Scope> = reference.scopes().cloned().collect();
    for id in (0..world.nodes.len()).filter(|id| !world.nodes[*id].is_off) {
        let Some(replica) = world.replica(id) else { return differs(format!("node {id} is down")) };
        if *world.nodes[id].interest() != churn::interest::wanted(world, id) {
            return differs(format!("node {id} has not followed the interest of its site"));
        }
        let scopes: Vec<&Scope> = match world.nodes[id].interest() {
            Interest::All => everything.iter().chain(replica.scopes()).collect(),
            Interest::Scopes(scopes) => scopes.iter().collect(),
        };
        for scope in scopes {
            if replica.digest(scope) != reference.digest(scope) {
                let here = replica.vector(scope);
                let there = reference.vector(scope);
                let detail = format!(
                    "{scope} at node {id} ({}): {} events are missing here, {} at the first hub",
                    world.nodes[id].kind,
                    there.missing_in(&here),
                    here.missing_in(&there)
                );
                return differs(detail);
            }
        }
    }
    Ok(())
}

/// Checks that equal events give equal views.
pub(crate) fn views(world: &SimWorld, nodes_max: usize) -> Result<(), PropertyViolation> {
    let step = world.nodes.len().div_ceil(nodes_max).max(1);
    let reference = world.replica(0).map(comparable_views).unwrap_or_default();
    for id in (0..world.nodes.len()).step_by(step) {
        let Some(replica) = world.replica(id) else { continue };
        let interest = world.nodes[id].interest();
        let mut here = comparable_views(replica);
        here.retain(|document, _| interest.contains(&document.scope()));
        let expected: BTreeMap<&Document, &Value> =
            reference.iter().filter(|(document, _)| interest.contains(&document.scope())).collect();
        let found: BTreeMap<&Document, &Value> = here.iter().collect();
        if expected != found {
            let wrong = expected
                .iter()
                .find(|(document, view)| found.get(*document) != Some(view))
                .map(|(document, view)| format!("{document}: {:?} instead of {view}", found.get(*document)))
                .or_else(|| found.keys().find(|d| !expected.contains_key(*d)).map(ToString::to_string));
            let detail = format!("node {id}: {}", wrong.unwrap_or_default());
            return Err(PropertyViolation::new(world.elapsed_ms(), "views", detail));
        }
    }
    Ok(())
}

/// Checks that every hub stores all acknowledged writes. Returns the number of writes.
pub(crate) fn acknowledged(world: &SimWorld) -> Result<u64, PropertyViolation> {
    // The events of a decommissioned site are deleted with it.
    let is_closed = |scope: &Scope| {
        let closed = |site: &str| world.churn.closed.contains(&Scope::site(NAMESPACE, site));
        matches!(scope.kind(), ScopeKind::Site { site, .. } if closed(site))
    };
    for ((scope, chain), writes) in world.acknowledged.iter().filter(|((scope, _), _)| !is_closed(scope)) {
        for hub in 0..world.scenario.hubs {
            let held = world.replica(hub).map_or(0, |replica| replica.vector(scope).seq(chain));
            if held < writes.seq {
                let detail = format!(
                    "{} ({}) and its predecessors, acknowledged by node {} by {} ms, are missing at hub \
                     {hub}",
                    writes.document,
                    writes.event.short(),
                    writes.node,
                    writes.at_ms - SimWorld::begin_ms()
                );
                return Err(PropertyViolation::new(world.elapsed_ms(), "acknowledged writes", detail));
            }
        }
    }
    Ok(world.acknowledged.values().map(|writes| writes.writes).sum())
}

/// Checks that no node stores a scope that is forbidden to it or outside its interest.
pub(crate) fn interest(world: &SimWorld) -> Result<(), PropertyViolation> {
    for (id, node, running) in world.running() {
        let wanted = node.interest();
        let outside = |scope: &&Scope| match scope.kind() {
            _ if !node.kind.may_hold(scope) => true,
            // A node keeps entries that are no longer in its interest.
            ScopeKind::Entries { .. } => node.release == SimRelease::First,
            _ => !wanted.contains(scope) && !running.left_over.contains(scope),
        };
        if let Some(scope) = running.replica.scopes().find(outside) {
            let detail = format!("node {id} ({}) holds {scope}", node.kind);
            return Err(PropertyViolation::new(world.elapsed_ms(), "interest", detail));
        }
    }
    Ok(())
}

/// Checks that every node's log has each event after its dependencies.
pub(crate) fn causality(world: &SimWorld, nodes_max: usize) -> Result<(), PropertyViolation> {
    let step = world.nodes.len().div_ceil(nodes_max).max(1);
    for id in (0..world.nodes.len()).step_by(step) {
        let Some(replica) = world.replica(id) else { continue };
        for scope in replica.scopes() {
            log_is_causal(world, id, replica, scope)?;
        }
    }
    Ok(())
}

fn log_is_causal(
    world: &SimWorld,
    id: NodeId,
    replica: &Replica<FaultyStore>,
    scope: &Scope,
) -> Result<(), PropertyViolation> {
    let broken = |detail: String| {
        PropertyViolation::new(world.elapsed_ms(), "causality", format!("node {id}, {scope}: {detail}"))
    };
    let mut seen: BTreeSet<EventId> = BTreeSet::new();
    let mut last_seqs: BTreeMap<ChainId, u64> = BTreeMap::new();
    let mut after = 0;
    let vector = replica.vector(scope);
    loop {
        let read = replica.log(scope, after, 1 << 20).map_err(|error| broken(error.to_string()))?;
        for entry in &read.entries {
            let record =
                LogRecord::decode(world.fleet, &entry.bytes).map_err(|error| broken(error.to_string()))?;
            // Replicas drop events of fenced writer epochs on arrival.
            if record.chain().is_closing() || vector.is_closed(&record.chain()) {
                continue;
            }
            let place = last_seqs.entry(record.chain()).or_default();
            // Beyond a fork, a replica keeps only the events that others depend on.
            let fork = vector.head(&record.chain()).and_then(|head| head.fork_place());
            if record.first_seq() > place.saturating_add(1)
                && fork.is_none_or(|fork| record.first_seq() < fork)
            {
                return Err(broken(format!(
                    "{:?} jumps from {place} to {}",
                    record.chain(),
                    record.first_seq()
                )));
            }
            *place = record.last().seq.max(*place);
            let LogRecord::Group(group) = record else { continue };
            for item in group.items() {
                seen.insert(item.id());
            }
            // Checkpoints lead to pruning, so only operators' documents keep their whole history.
            let mut kept = group.events().filter(|event| !event.header().document.is_site_written());
            let dangling = kept.find(|event| event.header().dependencies.iter().any(|id| !seen.contains(id)));
            if let Some(event) = dangling {
                return Err(broken(format!("{} depends on what is not there", event.id().short())));
            }
        }
        if read.end {
            return Ok(());
        }
        after = read.next;
    }
}

/// Checks the stores of some nodes as `driftless fsck` does, by replaying each document from its log.
pub(crate) fn stores(world: &SimWorld, nodes_max: usize) -> Result<(), PropertyViolation> {
    let running: Vec<_> = world.running().collect();
    let first = world.totals.writes as usize;
    for (id, node, _) in running.iter().cycle().skip(first % running.len().max(1)).take(nodes_max) {
        let broken = |detail: String| {
            PropertyViolation::new(world.elapsed_ms(), "stores", format!("node {id}: {detail}"))
        };
        let checked = check(node.store().image(), node.identity.clone());
        if let Some(defect) = checked.map_err(|error| broken(error.to_string()))?.findings.first() {
            return Err(broken(format!("{defect:?}")));
        }
    }
    Ok(())
}

/// Checks that no node shows a value of an unauthorised event.
pub(crate) fn no_unauthorised_values(world: &SimWorld, nodes_max: usize) -> Result<(), PropertyViolation> {
    let step = world.nodes.len().div_ceil(nodes_max).max(1);
    for id in (0..world.nodes.len()).step_by(step) {
        let views = world.replica(id).map(comparable_views).unwrap_or_default();
        if let Some((document, _)) = views.iter().find(|(_, view)| view.to_string().contains(VOID_VALUE)) {
            let detail = format!("node {id} shows a void write in {document}");
            return Err(PropertyViolation::new(world.elapsed_ms(), "void", detail));
        }
    }
    Ok(())
}

/// Checks that the data in flight to each peer stays within its window.
pub(crate) fn bounded_queues(world: &SimWorld) -> Result<(), PropertyViolation> {
    for (id, _, running) in world.running() {
        let window = running.engine.node.config.limits.window_bytes;
        let scopes = running.replica.scopes().count();
        for session in running.engine.sessions.values() {
            let queue = &session.queue;
            let within = queue.in_flight_bytes() <= window + FRAME_BYTES_MAX
                && queue.in_flight().len() <= window / 64 + 1
                && queue.pending().len() <= scopes + 1;
            if !within {
                let detail = format!(
                    "node {id} to {}: {} bytes in {} frames",
                    session.peer.kind,
                    queue.in_flight_bytes(),
                    queue.in_flight().len()
                );
                return Err(PropertyViolation::new(world.elapsed_ms(), "bounded queues", detail));
            }
        }
    }
    Ok(())
}

/// Checks that after convergence every connected peer is reported as in sync, with no events outstanding.
pub(crate) fn status(world: &SimWorld) -> Result<(), PropertyViolation> {
    for (id, _, running) in world.running() {
        for peer in running.engine.peers().iter().filter(|peer| peer.session.is_some()) {
            if peer.state != PeerState::InSync || peer.lag_events != 0 {
                let lacking =
                    running.engine.sessions.values().filter(|session| Some(session.id) == peer.session);
                let lacking = lacking.flat_map(|session| session.scopes.all_known());
                let lacking = lacking
                    .filter(|(scope, known)| running.replica.vector(scope).missing_in(&known.acked) > 0);
                let lacking: Vec<&str> = lacking.map(|(scope, _)| scope.as_str()).collect();
                let detail = format!(
                    "node {id} says of {}: {:?}, behind by {} in {lacking:?}",
                    peer.peer.kind, peer.state, peer.lag_events
                );
                return Err(PropertyViolation::new(world.elapsed_ms(), "status", detail));
            }
        }
    }
    Ok(())
}

/// Checks that every hub knows of each site whether it is connected, and to which hub.
pub(crate) fn presence(world: &SimWorld) -> Result<(), PropertyViolation> {
    let mut connected: BTreeMap<Scope, BTreeSet<String>> = BTreeMap::new();
    for (_, node, running) in world.running().filter(|(_, node, _)| node.kind.is_hub()) {
        let live = running.engine.sessions.values().filter(|session| session.is_live());
        for site in live.filter_map(|session| session.peer.kind.own_scope()) {
            connected.entry(site).or_default().insert(node.kind.to_string());
        }
    }
    let sites: BTreeSet<Scope> = world.nodes.iter().filter_map(|node| node.kind.own_scope()).collect();
    for (_, node, running) in world.running().filter(|(_, node, _)| node.kind.is_hub()) {
        for site in &sites {
            let heard = running.engine.presence().site(site).filter(|heard| heard.lease.is_connected());
            let at =
                heard.map(|heard| heard.hub.map_or_else(|| node.kind.to_string(), |hub| hub.name.clone()));
            let right = match connected.get(site) {
                None => at.is_none(),
                Some(hubs) => at.as_ref().is_some_and(|hub| hubs.contains(hub)),
            };
            if !right {
                let detail = format!(
                    "{} says of {site}: connected to {at:?}, not {:?}",
                    node.kind,
                    connected.get(site)
                );
                return Err(PropertyViolation::new(world.elapsed_ms(), "presence", detail));
            }
        }
    }
    Ok(())
}

/// Checks that exactly one node of each site has an uplink. The nodes of a site must all reach each other.
pub(crate) fn uplinks(world: &SimWorld) -> Result<(), PropertyViolation> {
    let mut holders: BTreeMap<Scope, BTreeSet<NodeId>> = BTreeMap::new();
    for (id, node, running) in world.running() {
        if let Some(site) = node.kind.own_scope() {
            let holds = running.engine.sessions.values().any(|session| session.is_live() && session.is_hub());
            holders.entry(site).or_default().extend(holds.then_some(id));
        }
    }
    match holders.into_iter().find(|(_, holders)| holders.len() != 1) {
        None => Ok(()),
        Some((site, holders)) => {
            let detail = format!("{site} has uplinks at nodes {holders:?}");
            Err(PropertyViolation::new(world.elapsed_ms(), "uplinks", detail))
        }
    }
}

/// Checks that idle engines have sent no frames and read no log since `before`.
pub(crate) fn idle_work(
    world: &SimWorld,
    before: &BTreeMap<NodeId, (u64, u64)>,
) -> Result<(), PropertyViolation> {
    for (id, spent) in work_so_far(world) {
        if before.get(&id).is_some_and(|before| *before != spent) {
            let detail =
                format!("node {id} went from {:?} to {spent:?} (frames, bytes read)", before.get(&id));
            return Err(PropertyViolation::new(world.elapsed_ms(), "idle work", detail));
        }
    }
    Ok(())
}

/// Returns the frames sent in live sessions and the bytes of log read, by node.
pub(crate) fn work_so_far(world: &SimWorld) -> BTreeMap<NodeId, (u64, u64)> {
    world
        .running()
        .map(|(id, _, running)| {
            let frames = running.engine.sessions.values().map(|session| session.next_sent).sum();
            (id, (frames, running.engine.counters().log_bytes_read))
        })
        .collect()
}

/// Returns every view of a replica, without the fields that depend on the replica's own log.
fn comparable_views(replica: &Replica<FaultyStore>) -> BTreeMap<Document, Value> {
    let mut views = BTreeMap::new();
    for kind in Kind::ALL.into_iter().chain([Kind::Entry]) {
        for document in replica.names(kind, None, &LabelSelector::default()) {
            if let Ok(Some(view)) = replica.get(&document) {
                let mut resource = Value::clone(&view.resource);
                if let Some(metadata) = resource.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.remove("resourceVersion");
                }
                views.insert(document, resource);
            }
        }
    }
    views
}
