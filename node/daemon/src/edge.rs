//! Edge tasks: applying the desired configuration, and reporting the state of the site.
//!
//! [`ConfigApplier`] watches the replica and resolves the site's desired configuration after each relevant change. It
//! renders the configuration as files, runs the operator's command, and then records the configuration as active.
//!
//! [`Inventory`] reports the host, and the machines that an operator's command prints.
//!
//! Both write only documents of their own site, and only when something changed; there are no heartbeats.
//!
//! This module does the I/O with files, clocks and processes, while [`driftless_fleet::desired`] computes the desired
//! configuration.

mod apply;
mod checkpoints;
mod command;
pub mod heap;
mod inventory;
mod library;
mod status;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use driftless_api::{Backend, Stopping};
use driftless_fleet::node_replica::NodeReplica;
use driftless_sync::proto::Interest;
use tokio::sync::watch;

use crate::{EdgeOptions, Runtime};

pub use crate::Active;
pub use apply::ConfigApplier;
pub(crate) use apply::active::adopt_from_older_release;
pub use apply::check::HealthCheck;
#[doc(hidden)]
pub use apply::files as render;
pub use apply::hook::{HOOK_TIMEOUT, Hook, HookError};
pub use command::CommandError;
pub use driftless_identity::principal::SiteIdentity;
pub use inventory::Inventory;
pub use inventory::machines::MachinesError;
pub use library::{Edge, EdgeBuilder, EdgeError};
pub use status::EdgeCondition;

#[doc(hidden)]
pub use crate::compat::edge::*;

/// Options for applying a configuration, and for the inventory.
#[derive(Debug, Clone, Default)]
pub struct EdgeConfig {
    /// Directory into which the active configuration is rendered.
    pub render: Option<PathBuf>,
    /// Command to run after the files changed.
    pub on_change: Option<Hook>,
    /// Command that prints the site's machines.
    pub inventory_command: Option<String>,
    /// Interval at which the host is inspected and the inventory command runs; one minute by default.
    pub inventory_every: Option<Duration>,
}

impl From<&EdgeOptions> for EdgeConfig {
    fn from(options: &EdgeOptions) -> Self {
        let command = options.on_change.clone();
        Self {
            render: options.render.clone(),
            on_change: command.map(|command| Hook { command, timeout: options.on_change_timeout }),
            inventory_command: options.inventory_command.clone(),
            inventory_every: Some(options.inventory_every),
        }
    }
}

/// Creates an edge's applier and inventory tasks, which run alongside its daemon, and a watch on its active
/// configuration.
pub fn tasks(place: SiteIdentity, config: EdgeConfig) -> (ConfigApplier, Inventory, Active) {
    let (mut inventory, conditions) =
        Inventory::new(place.clone(), config.inventory_command, config.inventory_every);
    let (applier, active) = ConfigApplier::new(place, config.render, config.on_change, conditions);
    inventory.cluster = applier.line.heard.subscribe();
    (applier, inventory, active)
}

/// Runs both tasks until the node stops, and forwards the scopes that the site needs to the sync engine as its
/// interest.
pub async fn run(runtime: Runtime, applier: ConfigApplier, inventory: Inventory) {
    let backend: Arc<dyn Backend> = Arc::new(runtime.clone());
    let (interest, mut wanted) = watch::channel(BTreeSet::new());
    let forward_interest = async {
        while wanted.changed().await.is_ok() {
            let scopes = wanted.borrow_and_update().clone();
            let set = runtime.owner.write_async(move |node| node.set_interest(Interest::Scopes(scopes)));
            if set.await.is_err() {
                return;
            }
        }
    };
    tokio::join!(applier.run(Arc::clone(&backend), interest), inventory.run(backend), forward_interest);
}

/// Reads the replica on the writer thread.
async fn read<T: Send + 'static>(
    backend: &dyn Backend,
    query: impl FnOnce(&NodeReplica) -> T + Send + 'static,
) -> Result<T, Stopping> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // The receiver is gone if the calling task was cancelled.
    backend.read(Box::new(|held| drop(sender.send(query(held))))).await?;
    receiver.await.map_err(|_| Stopping)
}

/// Writes to the replica on the writer thread. The writes are durable when this returns.
async fn write<T: Send + 'static>(
    backend: &dyn Backend,
    command: impl FnOnce(&mut NodeReplica) -> T + Send + 'static,
) -> Result<T, Stopping> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    backend.write(Box::new(|held| drop(sender.send(command(held))))).await?;
    receiver.await.map_err(|_| Stopping)
}
