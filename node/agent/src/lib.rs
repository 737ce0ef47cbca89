//! The edge agent: applies a site's desired configuration on an edge, and reports the state of the site.
//!
//! The agent is to a site what the kubelet is to a Kubernetes node. It talks only to the local replica, through
//! [`AgentNode`], so it works the same with and without a connection to a hub. It contains no server or network client.
//!
//! # Model
//! The *desired* configuration is what the site's profiles and overrides resolve to; [`driftless_fleet::desired`]
//! computes it. The *active* configuration is the last one that was applied successfully. The agent moves the second
//! towards the first, unless a hold, a maintenance window or missing release content delays the change.
//!
//! | part | role |
//! | --- | --- |
//! | [`ApplierTask`] | the level-triggered reconcile loop: resolve, apply, detect drift, report the site's status |
//! | [`files`] | renders a configuration as JSON, YAML and environment files |
//! | [`Hook`], [`HealthCheck`] | the operator's `--on-change` and `--check` commands |
//! | [`InventoryTask`] | reports the host and the site's other machines |
//!
//! # Guarantees
//! - A configuration becomes active only after its files are durable and the hook has exited with 0. After a failure,
//!   the previous one stays active and the agent retries with exponential backoff.
//! - The active configuration is stored on the node, so it survives a restart without a network and a failed resolution.
//! - A change with `confirmWithin` is reverted if the site then fails or reaches no hub, also across a restart.
//! - The hook runs at least once for each activation: after a crash it runs again, so it must be idempotent.
//! - The agent writes only documents of its own site, and only when they change. There are no heartbeats.
//!
//! # How it runs
//! `driftless-daemon` creates both tasks with [`tasks`], and runs them on its tokio runtime until the node stops. They
//! access the replica through closures on the node's writer thread, and run commands as child processes. A separate
//! process, `driftless cluster`, reconciles the site's Kubernetes cluster with the desired state that the agent publishes.
//!
//! # Supported API
//! This crate is internal API and may change in any release. Programs use `driftless::edge`, which is supported;
//! `node/examples/edge.rs` is a complete one. [`driftless_model::resources::node_report`] has the types of the report.

mod apply;
mod checkpoints;
mod command;
pub mod heap;
mod hub_contact;
mod inventory;
mod status;
#[cfg(test)]
mod testing;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use driftless_control::{BackendFuture, ReplicaCommand, ReplicaQuery, Stopping};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::principal::SiteIdentity;
use serde_json::Value;
use tokio::sync::watch;

pub use apply::active::adopt_from_older_release;
pub use apply::check::HealthCheck;
pub use apply::hook::{HOOK_TIMEOUT, Hook, HookError};
pub use apply::{ApplierTask, files};
pub use command::CommandError;
pub use hub_contact::HubContact;
pub use inventory::InventoryTask;
pub use inventory::machines::{MachinesError, machine as validate_machine};
pub use status::EdgeCondition;

/// Watch on an edge's active configuration; `None` until there is one.
pub type Active = watch::Receiver<Option<Arc<Value>>>;

/// What the agent needs from its node: the replica, the clock, and the state of its uplink.
pub trait AgentNode: Send + Sync {
    /// Runs a read of durable state on the writer thread.
    fn read(&self, query: ReplicaQuery) -> BackendFuture<'_, Result<(), Stopping>>;

    /// Runs a write on the writer thread, and returns once the events that it staged are durable.
    fn write(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>>;

    /// Runs a write whose fsync may be left to the next [`AgentNode::write`] or [`AgentNode::read`].
    fn write_unsynced(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>> {
        self.write(command)
    }

    /// Runs a short read that includes events which await their fsync, unless it would have to wait.
    fn try_read_visible(&self, _query: &mut dyn FnMut(&NodeReplica)) {}

    /// Subscribes to the log position of [`AgentNode::try_read_visible`].
    fn visible_positions(&self) -> watch::Receiver<u64> {
        self.positions()
    }

    /// Returns the wall clock, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Subscribes to the last durable position of the replica's log.
    fn positions(&self) -> watch::Receiver<u64>;

    /// Subscribes to whether a hub has the events that this node has written about its site. The default has no link.
    fn hub_contact(&self) -> BackendFuture<'_, watch::Receiver<HubContact>> {
        Box::pin(std::future::ready(watch::channel(HubContact::Disconnected).1))
    }
}

/// Creates the agent's two tasks, connected to each other, and a watch on the active configuration.
///
/// The applier renders files into the directory `render`. The inventory is scanned every minute by default.
pub fn tasks(
    site: SiteIdentity,
    render: Option<PathBuf>,
    on_change: Option<Hook>,
    inventory_command: Option<String>,
    inventory_every: Option<Duration>,
) -> (ApplierTask, InventoryTask, Active) {
    let (mut inventory, conditions) = InventoryTask::new(site.clone(), inventory_command, inventory_every);
    let (applier, active) = ApplierTask::new(site, render, on_change, conditions);
    inventory.cluster = applier.line.heard.subscribe();
    (applier, inventory, active)
}

/// Reads the replica on the writer thread.
pub async fn read<T: Send + 'static>(
    backend: &dyn AgentNode,
    query: impl FnOnce(&NodeReplica) -> T + Send + 'static,
) -> Result<T, Stopping> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // The receiver is gone if the calling task was cancelled.
    backend.read(Box::new(|held| drop(sender.send(query(held))))).await?;
    receiver.await.map_err(|_| Stopping)
}

/// Writes to the replica on the writer thread. The writes are durable when this returns.
pub async fn write<T: Send + 'static>(
    backend: &dyn AgentNode,
    command: impl FnOnce(&mut NodeReplica) -> T + Send + 'static,
) -> Result<T, Stopping> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    backend.write(Box::new(|held| drop(sender.send(command(held))))).await?;
    receiver.await.map_err(|_| Stopping)
}

/// Writes to the replica on the writer thread. The writes are durable after the next [`write`] or [`fsync`].
async fn write_unsynced<T: Send + 'static>(
    backend: &dyn AgentNode,
    command: impl FnOnce(&mut NodeReplica) -> T + Send + 'static,
) -> Result<T, Stopping> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    backend.write_unsynced(Box::new(|held| drop(sender.send(command(held))))).await?;
    receiver.await.map_err(|_| Stopping)
}

/// Returns once everything in the replica is durable.
async fn fsync(backend: &dyn AgentNode) -> Result<(), Stopping> {
    backend.read(Box::new(|_| ())).await
}
