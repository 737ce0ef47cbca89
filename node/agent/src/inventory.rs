//! Inventory reporting: writes a Machine for the node's own host and for each machine that the operator's inventory
//! command prints. Without a command, the Nodes of the site's cluster are used instead.
//!
//! Each reported Machine has the label `driftless.dev/reported-by: <node>`. The node deletes the Machines that it
//! reported and that are no longer listed, but only if the command succeeded and its whole output was valid. Problems
//! surface in the site's `Inventory` condition.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use driftless_control::cluster_channel::ClusterReports;
use driftless_control::{GROUP_VERSION, Stopping};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::principal::SiteIdentity;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::command::{self, CommandSpec, StdoutCapture};
use super::inventory::machines::ParsedInventory;
use super::status::EdgeCondition;
use super::{read, write};
use crate::AgentNode;

/// Default interval between two inventory scans.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
/// Time limit of the command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum output of the command, in bytes: some 2,000 Kubernetes nodes.
const OUTPUT_BYTES_MAX: usize = 32 << 20;
/// Maximum number of machines that are written at a time, so that other requests are served in between.
const WRITES_MAX: usize = 64;
/// Label with the name of the node that reports a machine.
const REPORTED_BY: &str = "driftless.dev/reported-by";

/// The edge's background task that periodically reports the site's machines.
#[derive(Debug)]
pub struct InventoryTask {
    place: SiteIdentity,
    command: Option<String>,
    every: Duration,
    condition: watch::Sender<Option<EdgeCondition>>,
    pub(super) cluster: watch::Receiver<ClusterReports>,
}

/// The machines found by one inventory scan, and how far the result can be trusted.
struct InventoryScan {
    /// Machines by name.
    machines: BTreeMap<String, Value>,
    /// Whether the source (command or cluster) returned a result, or the node has no source. If not, existing Machines
    /// are not overwritten.
    has_result: bool,
    /// Whether the result lists all machines and every entry was valid, so that missing Machines may be deleted.
    is_complete: bool,
    condition: Option<EdgeCondition>,
}

impl InventoryTask {
    pub(super) fn new(
        place: SiteIdentity,
        command: Option<String>,
        every: Option<Duration>,
    ) -> (Self, watch::Receiver<Option<EdgeCondition>>) {
        let (condition, conditions) = watch::channel(None);
        let cluster = watch::channel(ClusterReports::default()).1;
        (Self { place, command, every: every.unwrap_or(DEFAULT_INTERVAL), condition, cluster }, conditions)
    }

    /// Runs until the node stops.
    pub async fn run(self, backend: Arc<dyn AgentNode>) {
        let Stopping = match self.until_the_node_stops(&*backend).await {
            Ok(never) => match never {},
            Err(stopping) => stopping,
        };
    }

    async fn until_the_node_stops(
        &self,
        backend: &dyn AgentNode,
    ) -> Result<std::convert::Infallible, Stopping> {
        self.wait_for_enrolment(backend).await?;
        loop {
            let has_nodes =
                |heard: &ClusterReports| heard.report.as_ref().is_some_and(|report| report.nodes.is_some());
            let mut cluster = self.cluster.clone();
            let awaits_nodes = self.command.is_none() && !has_nodes(&cluster.borrow());
            self.reconcile(backend).await?;
            tokio::select! {
                () = tokio::time::sleep(self.every) => {}
                true = async { cluster.wait_for(has_nodes).await.is_ok() }, if awaits_nodes => {}
            }
        }
    }

    /// Waits until the node has received its enrolment, and may write.
    async fn wait_for_enrolment(&self, backend: &dyn AgentNode) -> Result<(), Stopping> {
        let mut positions = backend.positions();
        loop {
            positions.borrow_and_update();
            let own = self.document(&self.host_name());
            let may =
                read(backend, move |held| own.is_ok_and(|own| held.authority().allows(&held.author(), &own)));
            if may.await? {
                return Ok(());
            }
            positions.changed().await.map_err(|_| Stopping)?;
        }
    }

    /// Scans the inventory once, writes the changed Machines and updates the `Inventory` condition.
    pub(super) async fn reconcile(&self, backend: &dyn AgentNode) -> Result<(), Stopping> {
        let seen = self.scan().await;
        let mut condition = seen.condition;
        let kept: BTreeSet<String> = seen.machines.keys().cloned().collect();
        let machines: Vec<(String, Value)> = seen.machines.into_iter().collect();
        for some in machines.chunks(WRITES_MAX) {
            if let Err(error) = self.put(backend, some.to_vec(), !seen.has_result).await? {
                condition = Some(failed("WriteFailed", error.to_string()));
            }
        }
        if seen.is_complete
            && let Err(error) = self.delete_others(backend, kept).await?
        {
            condition = Some(failed("WriteFailed", error.to_string()));
        }
        self.condition.send_if_modified(|current| std::mem::replace(current, condition.clone()) != condition);
        Ok(())
    }

    async fn scan(&self) -> InventoryScan {
        let host = json!({
            "apiVersion": GROUP_VERSION, "kind": "Machine",
            "metadata": {"name": self.host_name(), "namespace": self.place.namespace},
            "spec": host::spec(Path::new("/proc")),
        });
        let machines = BTreeMap::from([(self.host_name(), host)]);
        let (has_cluster, report) = {
            let heard = self.cluster.borrow();
            (heard.is_used, heard.report.clone())
        };
        let printed = match (&self.command, report.as_ref().and_then(|report| report.nodes.as_ref())) {
            (Some(command), _) => self.run_command(command).await,
            (None, Some(nodes)) => {
                self.parse(json!({"kind": "List", "items": nodes}).to_string().into_bytes()).await
            }
            // The node that holds the cluster's Lease may have reported more detail about this host.
            (None, None) => {
                return InventoryScan {
                    machines,
                    has_result: !has_cluster,
                    is_complete: false,
                    condition: None,
                };
            }
        };
        match printed {
            Ok(printed) => self.merge_scan(machines, printed),
            Err(condition) => {
                InventoryScan { machines, has_result: false, is_complete: false, condition: Some(condition) }
            }
        }
    }

    /// Merges the host's own Machine with the parsed ones. If both describe the host, the parsed one wins.
    fn merge_scan(&self, mut machines: BTreeMap<String, Value>, printed: ParsedInventory) -> InventoryScan {
        machines.extend(printed.machines);
        let condition = match printed.problem {
            Some(problem) => {
                failed("Incomplete", format!("{} entries were skipped; {problem}", printed.refused))
            }
            None => {
                let source = if self.command.is_some() { "command" } else { "cluster" };
                EdgeCondition::new(
                    "Inventory",
                    "True",
                    "Reported",
                    format!("the {source} reports the site's machines"),
                )
            }
        };
        let is_complete = printed.refused == 0;
        InventoryScan { machines, has_result: true, is_complete, condition: Some(condition) }
    }

    /// Runs the command, and parses its output.
    async fn run_command(&self, command: &str) -> Result<ParsedInventory, EdgeCondition> {
        let timeout = COMMAND_TIMEOUT;
        let keep = StdoutCapture::All(OUTPUT_BYTES_MAX);
        let finished = command::run(CommandSpec { command, environment: &[], stdin: None, timeout, keep })
            .await
            .map_err(|error| failed("CommandFailed", error.to_string()))?;
        if !finished.status.success() {
            let status = finished.status;
            let stderr = finished.stderr;
            tracing::warn!(%status, stderr, "the inventory command failed; the machines stay as they were");
            return Err(failed("CommandFailed", format!("it ended with {status}; see the node's log")));
        }
        self.parse(finished.stdout).await
    }

    async fn parse(&self, output: Vec<u8>) -> Result<ParsedInventory, EdgeCondition> {
        let place = self.place.clone();
        let printed = tokio::task::spawn_blocking(move || machines::read(&place, &output)).await;
        match printed {
            Ok(printed) => printed.map_err(|error| failed("NotUnderstood", error.to_string())),
            Err(error) => Err(failed("NotUnderstood", error.to_string())),
        }
    }

    /// Writes the machines that changed. Attempts all of them, and returns the first error.
    ///
    /// With `only_new`, existing Machines are left unchanged, since an earlier successful scan may have recorded more
    /// detail.
    async fn put(
        &self,
        backend: &dyn AgentNode,
        machines: Vec<(String, Value)>,
        only_new: bool,
    ) -> Result<Result<(), WriteError>, Stopping> {
        let place = self.place.clone();
        let now_ms = backend.now_ms();
        let put = move |held: &mut NodeReplica| {
            let mut outcome = Ok(());
            for (name, mut machine) in machines {
                machine["metadata"]["labels"][REPORTED_BY] = json!(place.node);
                let Ok(document) = Document::new(Kind::Machine, &place.namespace, &name) else { continue };
                let change =
                    if only_new { ChangeRequest::Create(machine) } else { ChangeRequest::Put(machine) };
                match held.write(DocumentWrite::new(document, change, &place.by(), now_ms)) {
                    Ok(_) | Err(WriteError::AlreadyExists(_)) => {}
                    Err(error) => outcome = outcome.and(Err(error)),
                }
            }
            outcome
        };
        write(backend, put).await
    }

    /// Deletes machines that this node reported and that no longer exist.
    async fn delete_others(
        &self,
        backend: &dyn AgentNode,
        kept: BTreeSet<String>,
    ) -> Result<Result<(), WriteError>, Stopping> {
        let place = self.place.clone();
        let labels = [(REPORTED_BY.to_owned(), place.node.clone())].into_iter().collect();
        let names = read(backend, {
            let namespace = place.namespace.clone();
            move |held| held.names(Kind::Machine, Some(&namespace), &labels)
        });
        let own = |document: &Document| document.owner() == Some(&place.site);
        let gone = |document: &Document| !kept.contains(document.name());
        let gone: Vec<Document> =
            names.await?.into_iter().filter(|document| own(document) && gone(document)).collect();
        if gone.is_empty() {
            return Ok(Ok(()));
        }
        let by = place.by();
        let now_ms = backend.now_ms();
        let delete = move |held: &mut NodeReplica| {
            gone.into_iter().try_for_each(|document| {
                held.write(DocumentWrite::new(document, ChangeRequest::Delete, &by, now_ms)).map(drop)
            })
        };
        write(backend, delete).await
    }

    /// Returns the name of this host's Machine, `<site>.<node>`.
    fn host_name(&self) -> String {
        format!("{}.{}", self.place.site, self.place.node)
    }

    fn document(&self, name: &str) -> Result<Document, driftless_core::name::NameError> {
        Document::new(Kind::Machine, &self.place.namespace, name)
    }
}

fn failed(reason: &'static str, message: String) -> EdgeCondition {
    EdgeCondition::new("Inventory", "False", reason, message)
}

pub(super) mod host;
pub(super) mod machines;
#[cfg(test)]
mod tests;
