//! Replication lag of peers, in events, bytes and seconds.
//!
//! The event count comes from version vectors, for every peer. Bytes and seconds are computed by reading the log, for a
//! limited number of peers. The log contains everything that a peer lacks, so no counters are needed.

use std::collections::BTreeMap;

use driftless_api::{Metric, MetricKind};
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_fleet::clock::now_ms;
use driftless_model::v1::peers::{PeerLink, PeerReplication};
use driftless_sync::proto::{Backlog, PeerState, PeerStatus};

use crate::owner::DaemonNode;

/// Maximum number of peers whose backlog is read at a time.
const BACKLOGS_MAX: usize = 64;
/// Approximate maximum number of bytes of backlog that are read at a time; the last peer may exceed it.
const BACKLOG_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of peers that get lag metrics of their own.
const NAMED_MAX: usize = 64;

/// Lag of one peer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Lag {
    backlog: Backlog,
    /// Age in seconds of the oldest event that the peer has not acknowledged, by its author's timestamp.
    seconds: f64,
}

/// Returns the backlogs of peers, up to the limits: hubs first, then the peers with the largest lag.
pub(crate) fn lags(node: &DaemonNode, peers: &[PeerStatus], now_ms: u64) -> BTreeMap<Author, Lag> {
    let mut behind: Vec<&PeerStatus> = peers.iter().filter(|peer| peer.lag_events > 0).collect();
    behind.sort_by_key(|peer| (!peer.peer.kind.is_hub(), std::cmp::Reverse(peer.lag_events)));
    let mut lags = BTreeMap::new();
    let mut bytes = 0;
    for peer in behind.into_iter().take(BACKLOGS_MAX) {
        if bytes >= BACKLOG_BYTES_MAX {
            break;
        }
        match node.engine.backlog(peer.peer.key, &node.replica) {
            Ok(backlog) => {
                bytes += backlog.bytes;
                let age_ms = backlog.oldest_ms.map_or(0, |oldest_ms| now_ms.saturating_sub(oldest_ms));
                lags.insert(peer.peer.key, Lag { backlog, seconds: age_ms as f64 / 1_000.0 });
            }
            Err(error) => tracing::warn!(%error, "the backlog of a peer cannot be read"),
        }
    }
    lags
}

/// Adds the size and age of a peer's backlog to its link. Both are unknown if the peer lags but its backlog was not
/// read.
pub(crate) fn with_lag(link: PeerLink, last_heard_ms: u64, lag: Option<&Lag>) -> PeerReplication {
    let (lag_bytes, lag_seconds) = match lag {
        Some(lag) => (Some(lag.backlog.bytes), Some(lag.seconds)),
        None if link.lag_events > 0 => (None, None),
        None => (Some(0), Some(0.0)),
    };
    let lag_more = lag.is_some_and(|lag| lag.backlog.more);
    PeerReplication { link, last_heard: Some(last_heard_ms), lag_bytes, lag_seconds, lag_more }
}

/// Returns metrics: the number of peers by kind and state, and the lag of hubs and of lagging peers.
pub(crate) fn metrics(node: &DaemonNode) -> Vec<Metric> {
    let mut peers = newest(node.engine.peers());
    peers.retain(|peer| !super::is_revoked_hub(node, peer));
    let lags = lags(node, &peers, now_ms());
    let mut counts: BTreeMap<(&str, &str), f64> = BTreeMap::new();
    for peer in &peers {
        *counts.entry((kind(peer), state(node, peer))).or_default() += 1.0;
    }
    let counts = counts
        .into_iter()
        .map(|((kind, state), count)| (vec![("kind", kind.to_owned()), ("state", state.to_owned())], count));
    let mut named: Vec<&PeerStatus> =
        peers.iter().filter(|peer| peer.peer.kind.is_hub() || peer.lag_events > 0).collect();
    named.retain(|peer| peer.session.is_some() || !is_elsewhere(node, peer));
    named.sort_by_key(|peer| (!peer.peer.kind.is_hub(), std::cmp::Reverse(peer.lag_events)));
    named.truncate(NAMED_MAX);
    let samples = |value: &dyn Fn(&PeerStatus) -> Option<f64>| {
        let sample = |peer: &&PeerStatus| Some((vec![("peer", peer.peer.kind.to_string())], value(peer)?));
        named.iter().filter_map(sample).collect::<Vec<_>>()
    };
    let lag = |peer: &PeerStatus| lags.get(&peer.peer.key);
    let in_sync = |peer: &PeerStatus| (peer.lag_events == 0).then_some(0.0);
    let gauge = |name, help, samples| Metric { name, help, kind: MetricKind::Gauge, samples };
    vec![
        gauge("driftless_peers", "Peers seen since the start, by kind and state.", counts.collect()),
        gauge(
            "driftless_peer_lag_events",
            "Events that a peer lacks, for hubs and for the peers that lag most, up to 64.",
            samples(&|peer| Some(peer.lag_events as f64)),
        ),
        gauge(
            "driftless_peer_lag_bytes",
            "Bytes of the events that a peer lacks, counted up to 1 MiB.",
            samples(&|peer| lag(peer).map(|lag| lag.backlog.bytes as f64).or(in_sync(peer))),
        ),
        gauge(
            "driftless_peer_lag_oldest_timestamp_seconds",
            "Time at which the oldest event that a peer lacks was written, by the clock of its author.",
            samples(&|peer| Some(lag(peer)?.backlog.oldest_ms? as f64 / 1_000.0)),
        ),
        gauge(
            "driftless_peer_lag_seconds",
            "Age of the oldest event that a peer lacks, or 0. \
             Prefer driftless_peer_lag_oldest_timestamp_seconds.",
            samples(&|peer| lag(peer).map(|lag| lag.seconds).or(in_sync(peer))),
        ),
    ]
}

/// Returns whether a site has moved to another hub, which knows the site's lag.
fn is_elsewhere(node: &DaemonNode, peer: &PeerStatus) -> bool {
    let heard = |site: Scope| node.engine.presence().site(&site).map(|heard| heard.lease.is_connected());
    peer.peer.kind.own_scope().and_then(heard).unwrap_or_default()
}

/// Keeps the most recent status per peer name, because metrics are labelled by name.
///
/// A name can occur twice: a restarted node briefly has two sessions, and a node with a new key is also remembered
/// under its former key.
fn newest(peers: Vec<PeerStatus>) -> Vec<PeerStatus> {
    let mut newest: BTreeMap<String, PeerStatus> = BTreeMap::new();
    for peer in peers {
        let recency = |peer: &PeerStatus| (peer.session.is_some(), peer.since_ms);
        let name = peer.peer.kind.to_string();
        if newest.get(&name).is_none_or(|other| recency(other) <= recency(&peer)) {
            newest.insert(name, peer);
        }
    }
    newest.into_values().collect()
}

fn kind(peer: &PeerStatus) -> &'static str {
    if peer.peer.kind.is_hub() { "hub" } else { "site" }
}

/// Returns the state of a peer in one word for operators.
pub(crate) fn state(node: &DaemonNode, peer: &PeerStatus) -> &'static str {
    match &peer.state {
        _ if node.engine.is_cut(&peer.peer.kind) => "CutByOperator",
        PeerState::Greeting => "Greeting",
        PeerState::Comparing { .. } => "Comparing",
        PeerState::Sending => "Sending",
        PeerState::InSync => "InSync",
        PeerState::Gone { .. } => "NotConnected",
    }
}
