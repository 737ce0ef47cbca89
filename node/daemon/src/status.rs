//! The status of a node for operators: its peers, and an overview of the fleet.

pub(crate) mod lag;
pub(crate) mod own;
mod process;
pub(crate) mod refusals;

use std::collections::BTreeMap;

use driftless_api::{Backend as _, StatusError, node_of, phase};
use driftless_core::name::{Kind, Scope};
use driftless_core::store::Store as _;
use driftless_fleet::clock::now_ms;
use driftless_fleet::{catch_up, own_revocation};
use driftless_sync::proto::{CutTarget, PeerKind, PeerStatus, SyncCondition};
use serde_json::{Value, json};

use super::authority::decommission;
use super::links::presence::{CachedPresence, why_not_synced};
use super::links::{KnownHub, hubs};
use super::owner::DaemonNode;
use super::{Runtime, maintenance};

/// Maximum number of listed forks; the log has all of them.
const FORKS_SHOWN_MAX: usize = 64;

impl Runtime {
    /// Returns `{peers: [{name, kind, region, state, since, lastHeard, lagEvents, lagBytes, lagSeconds,
    /// inFlightBytes, lastAcked, reason, cut}]}`.
    pub(crate) async fn peers_json(&self) -> Result<Value, StatusError> {
        let peers = self.owner.read_async(|node| {
            let now = now_ms();
            let engine_now = node.now_ms();
            let wall = |engine_ms: u64| now.saturating_sub(engine_now.saturating_sub(engine_ms));
            let presences = CachedPresence::of(node);
            let peers = node.engine.peers();
            let lags = lag::lags(node, &peers, now);
            let row = |peer: &PeerStatus| {
                let mut row = peer_row(node, peer, &wall);
                row["lastHeard"] = json!(match peer.session {
                    Some(session) => now.saturating_sub(node.silent_ms(session)),
                    None => presences.wall(peer.lease),
                });
                lag::add_to_row(&mut row, lags.get(&peer.peer.key));
                row
            };
            let rows: Vec<Value> = peers.iter().map(row).collect();
            let cuts: Vec<Value> = node.engine.cuts().map(|(target, until_ms)| {
                let peer = match target {
                    CutTarget::All => "all".to_owned(),
                    CutTarget::Named(name) => name.clone(),
                };
                json!({"peer": peer, "until": until_ms.map(|until| now + until.saturating_sub(engine_now))})
            }).collect();
            json!({"peers": rows, "cuts": cuts})
        });
        peers.await.map_err(|error| StatusError::unavailable(error.to_string()))
    }

    /// Returns the links of a site: at a hub those with its nodes, and at the site itself all.
    pub(crate) async fn links_json(&self, site: Scope) -> Result<Vec<Value>, StatusError> {
        let is_hub = self.identity().is_hub();
        let rows = self.owner.read_async(move |node| {
            let wall = |engine_ms: u64| now_ms().saturating_sub(node.now_ms().saturating_sub(engine_ms));
            let peers = node.engine.peers();
            let own =
                peers.iter().filter(|peer| !is_hub || peer.peer.kind.own_scope().as_ref() == Some(&site));
            own.map(|peer| peer_row(node, peer, &wall)).collect()
        });
        rows.await.map_err(|error| StatusError::unavailable(error.to_string()))
    }

    /// Returns an overview of the fleet, as far as this node knows it.
    pub(crate) async fn status_json(&self) -> Result<Value, StatusError> {
        let presences = self.presences();
        let runtime = self.clone();
        let identity = self.identity();
        let advertised = self.own_addresses();
        let status = self.owner.read_async(move |node| {
            let any = driftless_core::replica::LabelSelector::new();
            let sites = node.replica.names(Kind::Site, None, &any);
            let mut phases: BTreeMap<&str, u64> = BTreeMap::new();
            let mut as_of_ms: Option<u64> = None;
            for site in &sites {
                let presence = runtime.presence(site.namespace(), site.name());
                *phases.entry(presence.phase(now_ms())).or_default() += 1;
                let older = presence.as_of_ms.filter(|at| as_of_ms.is_none_or(|oldest| *at < oldest));
                as_of_ms = older.or(as_of_ms);
            }
            let others = hubs(&node.replica).into_iter().filter(|hub| hub.name != identity.display_name());
            let others: Vec<Value> = others.map(|hub| hub_row(&presences, &hub)).collect();
            let peers = node.engine.peers();
            let connected = peers.iter().filter(|peer| peer.session.is_some());
            let behind = connected.clone().filter(|peer| peer.lag_events > 0).count();
            json!({
                "node": identity.display_name(),
                "role": if identity.is_hub() { "hub" } else { "edge" },
                "fleet": identity.fleet.to_string(),
                "addresses": advertised,
                "position": node.replica.position(),
                "scopes": node.replica.scopes().count(),
                "diskBytes": node.replica.store().space().disk_bytes,
                "sites": {"total": sites.len(), "phases": phases, "asOf": as_of_ms},
                "hubs": others,
                "profiles": driftless_fleet::document_counts::listed_count(&node.replica, Kind::Profile, None),
                "conflicts": node.replica.conflicted().len(),
                "peers": {"connected": connected.count(), "behind": behind},
                "lastContact": presences.hub_ms,
                "conditions": conditions(node, identity.is_hub()),
            })
        });
        status.await.map_err(|error| StatusError::unavailable(error.to_string()))
    }
}

/// Returns the status row of another hub, including when it was last seen.
fn hub_row(presences: &CachedPresence, hub: &KnownHub) -> Value {
    let heard = hub.key.and_then(|key| presences.hub(key));
    let heard_ms = heard.map(|(heard_ms, _)| heard_ms);
    let is_connected = heard.is_some_and(|(_, is_connected)| is_connected);
    let phase = if is_connected { "Fresh" } else { phase(heard_ms, now_ms()) };
    json!({"name": hub.name, "region": hub.region, "phase": phase, "lastHeard": heard_ms})
}

fn peer_row(node: &DaemonNode, peer: &PeerStatus, wall: &impl Fn(u64) -> u64) -> Value {
    let region = match &peer.peer.kind {
        PeerKind::Hub { region, .. } => Some(region.clone()),
        PeerKind::Site { .. } => None,
    };
    let cut = node.engine.is_cut(&peer.peer.kind);
    json!({
        "name": peer.peer.kind.to_string(),
        "kind": if peer.peer.kind.is_hub() { "hub" } else { "site" },
        "region": region,
        "key": peer.peer.key.short(),
        "state": lag::state(node, peer),
        "dialled": peer.peer.dialled,
        "since": wall(peer.since_ms),
        "lagEvents": peer.lag_events,
        "inFlightBytes": peer.in_flight_bytes,
        "lastAcked": peer.last_acked_ms.map(wall),
        "reason": why_not_connected(peer).or_else(|| why_not_synced(peer)),
        "cut": cut,
    })
}

/// Returns why the last session with a peer ended, unless there is a new one.
fn why_not_connected(peer: &PeerStatus) -> Option<String> {
    peer.reason.clone().filter(|_| peer.session.is_none())
}

/// Returns the `NoHub` condition, with the last known reason, if the edge's site has no uplink.
fn no_hub(node: &DaemonNode) -> Option<Value> {
    let peers = node.engine.peers();
    let hubs = peers.iter().filter(|peer| peer.peer.kind.is_hub());
    let last = hubs.max_by_key(|peer| peer.since_ms);
    let why = match last.and_then(|peer| Some((peer, why_not_connected(peer)?))) {
        Some((peer, why)) => format!("{}: {why}", peer.peer.kind),
        None => "none was reached since the node started; its log says why".to_owned(),
    };
    let message = format!("no hub is connected, and changes wait on both sides ({why})");
    (!node.engine.site_has_uplink()).then(|| json!({"type": "NoHub", "message": message}))
}

fn conditions(node: &DaemonNode, is_hub: bool) -> Vec<Value> {
    let conditions = node.engine.conditions().iter().map(condition_json);
    let waits = catch_up::write_block_reason(&node.replica).map(|why| why.map(str::to_owned));
    let waits = waits.unwrap_or_else(|error| Some(error.to_string()));
    let waits = waits.map(|message| json!({"type": "Restored", "message": message}));
    let revoked =
        own_revocation::revocation_message(&node.replica).unwrap_or_else(|error| Some(error.to_string()));
    let revoked = revoked.map(|message| json!({"type": "Revoked", "message": message}));
    let risk = node.replica.store().power_loss_risk();
    let risk = risk.map(|risk| json!({"type": "NotDurable", "message": risk.to_string()}));
    let conditions = revoked
        .into_iter()
        .chain(conditions)
        .chain(risk)
        .chain(maintenance::conditions(node))
        .chain(decommission::conditions(node));
    let conditions = conditions.chain(waits).chain(refusals::condition(node)).chain(forks(node));
    conditions
        .chain(crate::enrolment::time::condition())
        .chain(if is_hub { None } else { no_hub(node) })
        .collect()
}

/// Returns a `Forked` condition for each forked chain. Forks are recorded in the log, so every node that stores the
/// scope reports them.
fn forks(node: &DaemonNode) -> impl Iterator<Item = Value> {
    node.replica.authority().forks().take(FORKS_SHOWN_MAX).map(|(scope, chain, place)| {
        let who = node_of(&node.replica, &chain.author);
        let own = if chain.author == node.replica.author() { "; a copy of this node is running: stop the copy and restart this node" } else { "; a copy of that node is running, or its key was stolen: stop the copy, or revoke the key" };
        json!({
            "type": "Forked",
            "message": format!(
                "{who} signed two different events as number {place} of one run (boot {}) in {scope}; its events from there on have no effect{own}",
                chain.boot
            ),
            "scope": scope.to_string(),
            "author": chain.author.to_string(),
            "boot": chain.boot.to_string(),
            "place": place,
        })
    })
}

fn condition_json(condition: &SyncCondition) -> Value {
    match condition {
        SyncCondition::OwnHistoryRecovered { author, boot, scope, events } => json!({
            "type": "OwnHistoryRecovered",
            "message": format!(
                "peers held {events} events of this node in {scope} (boot {boot}) that its own disk did not, because the disk was lost, restored or rolled back; the node fetched them"
            ),
            "author": author.to_string(),
        }),
        SyncCondition::SameKeyTwice { key } => json!({
            "type": "SameKeyTwice",
            "message": "two live nodes use one key, because a data directory was copied: stop the copy and restart the original. If you cannot stop the copy, give the original a new key (`driftless rekey --stolen`)",
            "author": key.to_string(),
        }),
    }
}
