//! Edges: the embeddable [`Edge`], and the wiring of the edge agent to a running node.
//!
//! [`ConfigApplier`] watches the replica and resolves the site's desired configuration after each relevant change. It
//! renders the configuration as files, runs the operator's command, and then records the configuration as active.
//!
//! [`Inventory`] reports the host, and the machines that an operator's command prints.
//!
//! Both write only documents of their own site, and only when something changed; there are no heartbeats. The internal
//! crate `driftless-agent` implements them, and this module is their supported API.

mod library;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use driftless_agent::{AgentNode, ApplierTask, HubContact, InventoryTask};
use driftless_api::{Backend, BackendFuture, ReplicaCommand, ReplicaQuery, Stopping};
use driftless_control::threads::polled_when_woken;
use driftless_core::name::Scope;
use driftless_fleet::node_replica::NodeReplica;
use driftless_sync::proto::Interest;
use tokio::sync::watch;

use crate::owner::hub_contact::HubContactWatch;
use crate::{EdgeOptions, Runtime};

pub use crate::Active;
pub(crate) use driftless_agent::adopt_from_older_release;
pub use driftless_agent::heap;
pub use driftless_agent::{
    CommandError, EdgeCondition, HOOK_TIMEOUT, HealthCheck, Hook, HookError, MachinesError,
};
pub use driftless_identity::principal::SiteIdentity;
pub use library::{Edge, EdgeBuilder, EdgeError};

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

/// Task that makes an edge's desired configuration active.
#[derive(Debug)]
pub struct ConfigApplier {
    pub(crate) task: ApplierTask,
}

impl ConfigApplier {
    /// Sets the application's health check command.
    pub fn check_with(&mut self, check: Option<HealthCheck>) {
        self.task.check_with(check);
    }

    /// Publishes the configuration that was active when the node last ran. Call it before the API starts serving;
    /// otherwise [`Self::run`] does it.
    pub async fn restore(&self, backend: &dyn Backend) -> Result<(), Stopping> {
        self.task.restore(&AgentBackend::of(backend)).await
    }

    /// Runs until the node stops, and sends the scopes that the site needs to `interest` whenever they change.
    pub async fn run(self, backend: Arc<dyn Backend>, interest: watch::Sender<BTreeSet<Scope>>) {
        self.task.run(shared_with_agent(backend), interest).await;
    }
}

/// The edge's background task that periodically reports the site's machines.
#[derive(Debug)]
pub struct Inventory {
    task: InventoryTask,
}

impl Inventory {
    /// Runs until the node stops.
    pub async fn run(self, backend: Arc<dyn Backend>) {
        self.task.run(shared_with_agent(backend)).await;
    }
}

/// Creates an edge's applier and inventory tasks, which run alongside its daemon, and a watch on its active
/// configuration.
pub fn tasks(place: SiteIdentity, config: EdgeConfig) -> (ConfigApplier, Inventory, Active) {
    let EdgeConfig { render, on_change, inventory_command, inventory_every } = config;
    let (applier, inventory, active) =
        driftless_agent::tasks(place, render, on_change, inventory_command, inventory_every);
    (ConfigApplier { task: applier }, Inventory { task: inventory }, active)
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
    let linked = Arc::new(AgentBackend { backend: Arc::clone(&backend), runtime: Some(runtime.clone()) });
    let others = polled_when_woken(async { tokio::join!(inventory.run(backend), forward_interest) });
    tokio::join!(applier.task.run(linked, interest), others);
}

fn shared_with_agent(backend: Arc<dyn Backend>) -> Arc<dyn AgentNode> {
    Arc::new(AgentBackend::of(backend))
}

/// The part of a [`Backend`], borrowed or shared, that the agent uses.
struct AgentBackend<B> {
    backend: B,
    /// The source of [`AgentNode::hub_contact`]; without it, the node counts as disconnected.
    runtime: Option<Runtime>,
}

impl<B> AgentBackend<B> {
    fn of(backend: B) -> Self {
        Self { backend, runtime: None }
    }
}

impl<B: Deref<Target = dyn Backend> + Send + Sync> AgentNode for AgentBackend<B> {
    fn read(&self, query: ReplicaQuery) -> BackendFuture<'_, Result<(), Stopping>> {
        self.backend.read(query)
    }

    fn write(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>> {
        self.backend.write(command)
    }

    fn write_unsynced(&self, command: ReplicaCommand) -> BackendFuture<'_, Result<(), Stopping>> {
        let Some(runtime) = &self.runtime else { return self.write(command) };
        let staged = runtime.owner.stage_async(|node| node.write_unsynced(command));
        Box::pin(async { staged.await.map_err(|_| Stopping) })
    }

    fn try_read_visible(&self, query: &mut dyn FnMut(&NodeReplica)) {
        self.backend.try_read_visible(query);
    }

    fn visible_positions(&self) -> watch::Receiver<u64> {
        self.runtime.as_ref().map_or_else(|| self.positions(), Runtime::visible_positions)
    }

    fn now_ms(&self) -> u64 {
        self.backend.now_ms()
    }

    fn positions(&self) -> watch::Receiver<u64> {
        self.backend.positions()
    }

    fn hub_contact(&self) -> BackendFuture<'_, watch::Receiver<HubContact>> {
        Box::pin(async {
            let disconnected = || watch::channel(HubContact::Disconnected).1;
            let Some(runtime) = &self.runtime else { return disconnected() };
            if let Some(contact) = runtime.reader().try_read(HubContactWatch::subscribe) {
                return contact;
            }
            // A node that is stopping has closed its sessions.
            runtime.owner.read_async(HubContactWatch::subscribe).await.unwrap_or_else(|_| disconnected())
        })
    }
}
