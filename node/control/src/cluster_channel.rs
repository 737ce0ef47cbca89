//! The in-process channel between an edge's API, which talks to the `driftless cluster` process, and its applier.

use std::sync::Arc;

use driftless_fleet::site_reports::cluster::{ClusterReport, Drifted};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

/// State that an edge's API and applier share about the site's cluster.
#[derive(Debug, Default)]
pub struct ClusterChannel {
    /// Desired cluster state, as JSON.
    pub goal: watch::Sender<Option<Arc<Value>>>,
    /// Latest reports from the `driftless cluster` process. An unchanged report notifies no receiver.
    pub heard: watch::Sender<ClusterReports>,
}

/// What the `driftless cluster` process has reported since the edge started.
#[derive(Debug, Default)]
pub struct ClusterReports {
    /// Whether this node manages a cluster.
    pub is_used: bool,
    /// The last report, without its `restored` list.
    pub report: Option<Arc<ClusterReport>>,
    /// Time at which the last report arrived.
    pub at: Option<Instant>,
    /// Drift restorations that the applier has not consumed yet.
    pub restored: Vec<Drifted>,
}
