//! Reporting of the events that this node refused from peers: for `audit refused`, a status condition and a metric.

use driftless_api::{Metric, MetricKind, StatusError, node_of};
use driftless_fleet::clock::now_ms;
use driftless_format::time::rfc3339;
use driftless_model::v1::status::NodeCondition;
use driftless_sync::proto::{RefusalRow, RefusedFor};
use serde_json::{Value, json};

use crate::Runtime;
use crate::owner::DaemonNode;

/// How long a refusal keeps the `Refused` condition raised, in milliseconds.
const RECENT_MS: u64 = 60 * 60 * 1_000;

impl Runtime {
    /// Returns `{items: [{last, first, times, peer, author, authorKey, authorProven, scope, kind, namespace,
    /// name, reason, message}], unlisted}`, newest first.
    pub(crate) async fn refused_json(&self) -> Result<Value, StatusError> {
        let refused = self.owner.read_async(|node| {
            let refused = node.engine.refused();
            let rows: Vec<Value> = refused.rows().into_iter().map(|row| row_json(node, row)).collect();
            json!({"items": rows, "unlisted": refused.unlisted()})
        });
        refused.await.map_err(|error| StatusError::unavailable(error.to_string()))
    }
}

fn row_json(node: &DaemonNode, row: &RefusalRow) -> Value {
    let now = now_ms();
    let engine_now = node.now_ms();
    let wall = |engine_ms: u64| rfc3339(now.saturating_sub(engine_now.saturating_sub(engine_ms)));
    let document = row.document.as_ref();
    json!({
        "last": wall(row.last_ms),
        "first": wall(row.first_ms),
        "times": row.times,
        "peer": row.peer.kind.to_string(),
        "author": row.author.map(|claimed| node_of(&node.replica, &claimed.author)),
        "authorKey": row.author.map(|claimed| claimed.author.to_string()),
        "authorProven": row.author.map(|claimed| claimed.is_proven),
        "scope": row.scope.as_ref().map(ToString::to_string),
        "kind": document.map(|document| document.kind().name()),
        "namespace": document.map(|document| document.namespace().to_owned()),
        "name": document.map(|document| document.name().to_owned()),
        "reason": row.reason.name(),
        "message": row.message,
    })
}

/// Returns the `Refused` condition if there was a refusal within the last hour.
pub(crate) fn condition(node: &DaemonNode) -> Option<NodeCondition> {
    let since_ms = node.now_ms().saturating_sub(RECENT_MS);
    let mut rows = node.engine.refused().rows();
    rows.retain(|row| row.last_ms >= since_ms);
    let last = rows.first()?;
    let mut peers: Vec<_> = rows.iter().map(|row| row.peer.key).collect();
    peers.sort_unstable();
    peers.dedup();
    let message = format!(
        "within the last hour this node refused events or sessions of peers (peers: {}), last of {}: {}; `driftless audit refused` lists them",
        peers.len(),
        last.peer.kind,
        last.message
    );
    Some(NodeCondition { peers: Some(peers.len() as u64), ..NodeCondition::new("Refused", message) })
}

pub(crate) fn metric(node: &DaemonNode) -> Metric {
    let sample =
        |(reason, times): (RefusedFor, u64)| (vec![("reason", reason.name().to_owned())], times as f64);
    Metric {
        name: "driftless_refused",
        help: "Events and sessions of peers that were refused, by reason.",
        kind: MetricKind::Counter,
        samples: node.engine.refused().totals().map(sample).collect(),
    }
}
