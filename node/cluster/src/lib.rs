//! Runs the Kubernetes cluster of one site: makes it match a [`Goal`], and reports what it finds.
//!
//! One task owns all state. Whenever the goal or a watched object changes, it makes one pass:
//!
//! 1. `lease` and `apply_set` decide whether this node may change the cluster.
//! 2. `render` turns releases into objects, and `plan` merges the patches of profiles into them.
//! 3. `applier` compares each object with its `live` state, applies what differs, and prunes the rest.
//! 4. `readiness` judges each app.
//!
//! A pass waits for no pod, and keeps nothing that the cluster does not hold too. So the process may end at any point.
//!
//! The crate reads no replica. Its caller gets the goal and the content from an edge.

mod applier;
mod apply_set;
mod fields;
pub mod helm;
pub mod kubernetes;
mod lease;
mod live;
mod plan;
mod problem;
mod readiness;
mod render;

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

pub use driftless_fleet::desired::goal::Goal;
pub use driftless_fleet::site_reports::cluster::Report;

use applier::Applier;
use kubernetes::Kubernetes;

/// A future answer.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The blobs of the site's releases.
pub trait Content: Send + Sync {
    /// Reads a blob of a namespace of the fleet. The error says why it is not there.
    fn read<'a>(&'a self, namespace: &'a str, digest: &'a str) -> Pending<'a, Result<Vec<u8>, String>>;
}

/// Settings of the process.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// The namespace of the Lease and the ApplySet.
    pub namespace: String,
    /// The directory with the files that Secrets name.
    pub secrets_dir: PathBuf,
    /// The program that renders charts.
    pub helm: PathBuf,
    /// The time that a failing pod or an absent API server gets before it counts as a failure.
    pub grace: Duration,
}

impl Options {
    /// Returns the usual settings.
    pub fn new(secrets_dir: PathBuf) -> Self {
        Self {
            namespace: "driftless-system".into(),
            secrets_dir,
            helm: "helm".into(),
            grace: Duration::from_secs(30),
        }
    }
}

/// The lines between the process and its edge.
pub struct Edge {
    /// The goal. Without one, the node changes nothing and leaves the Lease to others.
    pub goals: watch::Receiver<Option<Arc<Goal>>>,
    /// The newest report. The reader takes the restorations out that it has passed on.
    pub reports: watch::Sender<Report>,
    /// The blobs.
    pub content: Arc<dyn Content>,
}

/// Runs a cluster until `stop` is ready, and then gives the Lease up. No failure of the cluster ends it.
pub async fn run(
    options: Options,
    kubernetes: Arc<dyn Kubernetes>,
    edge: Edge,
    stop: impl Future<Output = ()>,
) {
    let mut applier = Applier::new(options, kubernetes, edge.content);
    tokio::select! {
        () = applier.run(edge.goals, edge.reports) => {}
        () = stop => {}
    }
    applier.end().await;
}

#[cfg(test)]
mod tests;
