//! `version` prints the versions of the client, the node and, optionally, all nodes of the fleet.

use std::collections::BTreeSet;

use clap::Args;
use driftless_core::capability::Capabilities;
use driftless_core::name::Kind;
use driftless_fleet::hubs::capabilities::NodeVersion;
use driftless_model::encode;
use driftless_model::meta::ObjectMeta;
use driftless_model::meta::RawResource;
use driftless_model::request::RequestPath;
use driftless_model::resources::member::EnrolledKeySpec;
use driftless_model::resources::revocation::RevocationSpec;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cli::arguments::Global;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Show the client and node versions
///
/// --nodes lists all hubs and edges that are not revoked, with the version that each last reported and the capabilities
/// of this client that it lacks. With --namespace, only the edges of that namespace are listed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless version
  driftless version --client
  driftless version --nodes -n shop")]
pub struct VersionCommand {
    /// Show only the client version
    #[arg(long)]
    pub client: bool,
    /// Also list the version of each hub and edge
    #[arg(long, conflicts_with = "client")]
    pub nodes: bool,
    /// Output format: json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

/// The printed subset of Kubernetes' `version.Info`. The commit is empty if it was unknown at build time.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BuildVersion {
    git_version: String,
    #[serde(default)]
    git_commit: String,
}

/// The output of `version -o json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct VersionReport {
    client_version: BuildVersion,
    /// The node's whole `version.Info`; `None` with `--client`.
    #[serde(skip_serializing_if = "Option::is_none")]
    server_version: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Vec<NodeRow>>,
}

/// One hub or edge in the output of `version --nodes`.
#[derive(Serialize)]
struct NodeRow {
    role: &'static str,
    /// Namespace of an edge; `None` for a hub.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    name: String,
    version: String,
    lacks: Vec<&'static str>,
}

impl VersionCommand {
    pub(in crate::cli) async fn run(self, global: &Global) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let show = |text: String| if output.wants_table() { print::out(&text) } else { Ok(()) };
        let client = BuildVersion {
            git_version: concat!("v", env!("CARGO_PKG_VERSION")).to_owned(),
            git_commit: env!("DRIFTLESS_COMMIT").to_owned(),
        };
        show(client.lines("Client"))?;
        let mut report = VersionReport { client_version: client, server_version: None, nodes: None };
        if !self.client {
            let session = CliSession::open(global)?;
            let info = session.get(&RequestPath::new("/version")).await?;
            let server = BuildVersion::deserialize(&info);
            report.server_version = Some(info);
            show(
                server
                    .map_err(|error| CliError::unexpected_response("the version", error.to_string()))?
                    .lines("Server"),
            )?;
            if self.nodes {
                let nodes = nodes(&session, global.namespace.as_deref()).await?;
                show(table(&nodes))?;
                report.nodes = Some(nodes);
            }
        }
        if output.wants_table() {
            Ok(())
        } else {
            print::out_as(&output, &render_objects(&[encode(&report)], true, &output, false)?)
        }
    }
}

impl BuildVersion {
    fn lines(&self, side: &str) -> String {
        let commit = if self.git_commit.is_empty() { "unknown" } else { &self.git_commit };
        format!("{side} Version: {}\n{side} Commit: {commit}\n", self.git_version)
    }
}

async fn nodes(session: &CliSession, namespace: Option<&str>) -> Result<Vec<NodeRow>, CliError> {
    let row = |role, namespace: Option<&str>, node: NodeVersion| {
        let lacks = Capabilities::CURRENT.iter().filter(|it| !node.capabilities.contains(*it));
        let (lacks, namespace) = (lacks.map(|it| it.name()).collect(), namespace.map(str::to_owned));
        NodeRow { role, namespace, name: node.name, version: node.version, lacks }
    };
    // A revoked node's status is not deleted, so use enrolments and revocations to decide which nodes to list.
    let revocations = session.items(Kind::Revocation, None).await?;
    let revoked: BTreeSet<String> = revocations.iter().map(|it| RevocationSpec::of(it).key).collect();
    let is_enrolled = |node: &&Value| !revoked.contains(&EnrolledKeySpec::of(node).key);
    let hubs = session.items(Kind::Hub, None).await?;
    let hubs: BTreeSet<_> = hubs.iter().filter(is_enrolled).map(identity).collect();
    let members = session.items(Kind::Member, namespace).await?;
    let members = members.iter().filter(is_enrolled).map(identity);
    let sites: BTreeSet<_> = members
        .filter_map(|(namespace, name)| Some((namespace, name.split_once('.')?.0.to_owned())))
        .collect();

    let mut rows = vec![];
    for status in &session.items(Kind::HubStatus, None).await? {
        if let Some((_, name)) = hubs.get(&identity(status)) {
            rows.push(row("hub", None, NodeVersion::of_hub(name, RawResource::new(status).spec())));
        }
    }
    for status in &session.items(Kind::SiteStatus, namespace).await? {
        if let Some((namespace, site)) = sites.get(&identity(status)) {
            rows.extend(
                NodeVersion::of_site(site, RawResource::new(status).status())
                    .map(|node| row("edge", Some(namespace.as_str()), node)),
            );
        }
    }
    Ok(rows)
}

/// Returns the namespace and the name of a resource.
fn identity(resource: &Value) -> (String, String) {
    let ObjectMeta { namespace, name, .. } = ObjectMeta::of(resource);
    (namespace, name)
}

fn table(nodes: &[NodeRow]) -> String {
    let header = ["NAME", "ROLE", "NAMESPACE", "VERSION", "LACKS"].map(str::to_owned).to_vec();
    let rows = nodes.iter().map(|node| {
        let namespace = node.namespace.clone().unwrap_or_else(|| "-".to_owned());
        let lacks = if node.lacks.is_empty() { "<none>".to_owned() } else { node.lacks.join(",") };
        vec![node.name.clone(), node.role.to_owned(), namespace, node.version.clone(), lacks]
    });
    format!("\n{}", align(&[header].into_iter().chain(rows).collect::<Vec<_>>()))
}
