//! The layout of a demo fleet: planned afresh, or resumed from the previous run's `demo.json`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cli::failure::CliError;

/// Names of the first six regions. Further regions are numbered.
const REGIONS: [&str; 6] = ["eu", "us", "ap", "sa", "af", "me"];

/// A node's entry in `demo.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DemoListEntry {
    pub(super) name: String,
    pub(super) role: DemoRole,
    pub(super) region: String,
    /// Site of an edge; `None` for a hub.
    pub(super) site: Option<String>,
    /// URL of the node's HTTP API.
    pub(super) api: String,
    /// QUIC listen address for replication.
    pub(super) quic: String,
    pub(super) pid: u32,
    pub(super) data_dir: PathBuf,
    pub(super) kubeconfig: PathBuf,
}

/// Whether a demo node is a hub or an edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DemoRole {
    Hub,
    Edge,
}

/// Specification of a node that the demo will start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PlannedNode {
    pub(super) name: String,
    pub(super) role: DemoRole,
    pub(super) region: String,
    pub(super) site: Option<String>,
    pub(super) data_dir: PathBuf,
    /// QUIC address from the previous run, reused if it is still free.
    pub(super) quic: Option<SocketAddr>,
    pub(super) api: Option<SocketAddr>,
    /// Whether the site is labelled `canary=true`, so that it gets changes before the others.
    pub(super) is_canary: bool,
}

/// All nodes of a demo, hubs first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DemoPlan {
    nodes: Vec<PlannedNode>,
    resumed: bool,
}

impl DemoPlan {
    /// Plans a new fleet. Sites are assigned to regions round-robin, and the first site of each region is its canary.
    pub(super) fn new(dir: &Path, regions: usize, sites: usize) -> Self {
        let region =
            |at: usize| REGIONS.get(at).map_or_else(|| format!("r{}", at + 1), |name| (*name).to_owned());
        let node = |name: String, role, at, site, is_canary| PlannedNode {
            data_dir: dir.join(&name),
            name,
            role,
            region: region(at),
            site,
            quic: None,
            api: None,
            is_canary,
        };
        let hubs =
            (0..regions).map(|at| node(format!("hub-{}-1", region(at)), DemoRole::Hub, at, None, false));
        let edges = (0..sites).map(|at| {
            let site = format!("store-{:02}", at + 1);
            node(site.clone(), DemoRole::Edge, at % regions, Some(site), at < regions)
        });
        Self { nodes: hubs.chain(edges).collect(), resumed: false }
    }

    /// Reads the fleet that `demo.json` lists; `None` if the file does not exist.
    pub(super) fn resume(list: &Path) -> Result<Option<Self>, CliError> {
        let shown = || list.display().to_string();
        let text = match std::fs::read(list) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(CliError::io("read", shown(), source)),
        };
        let listed: Vec<DemoListEntry> = serde_json::from_slice(&text).map_err(|error| {
            CliError::Demo(format!("{} is damaged: {error}. Nothing was started.", shown()))
        })?;
        let nodes = listed
            .into_iter()
            .map(|node| PlannedNode {
                quic: node.quic.parse().ok(),
                api: node.api.strip_prefix("https://").and_then(|address| address.parse().ok()),
                name: node.name,
                role: node.role,
                region: node.region,
                site: node.site,
                data_dir: node.data_dir,
                is_canary: false,
            })
            .collect();
        Ok(Some(Self { nodes, resumed: true }))
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.resumed
    }

    pub(super) fn hubs(&self) -> impl Iterator<Item = &PlannedNode> {
        self.nodes.iter().filter(|node| node.role == DemoRole::Hub)
    }

    pub(super) fn edges(&self) -> impl Iterator<Item = &PlannedNode> {
        self.nodes.iter().filter(|node| node.role == DemoRole::Edge)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn plan_spreads_six_sites_over_two_regions() {
        let plan = DemoPlan::new(Path::new("/d"), 2, 6);
        let hubs: Vec<&str> = plan.hubs().map(|hub| hub.name.as_str()).collect();
        assert_eq!(hubs, ["hub-eu-1", "hub-us-1"]);
        let edges: Vec<(&str, &str, bool)> =
            plan.edges().map(|edge| (edge.name.as_str(), edge.region.as_str(), edge.is_canary)).collect();
        assert_eq!(
            edges[..3],
            [("store-01", "eu", true), ("store-02", "us", true), ("store-03", "eu", false)]
        );
        assert_eq!(edges.len(), 6);
    }

    #[test]
    fn resumed_plan_keeps_listed_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let list = dir.path().join("demo.json");
        assert_eq!(DemoPlan::resume(&list).unwrap(), None);
        let node = DemoListEntry {
            name: "hub-eu-1".into(),
            role: DemoRole::Hub,
            region: "eu".into(),
            site: None,
            api: "https://127.0.0.1:1234".into(),
            quic: "127.0.0.1:2345".into(),
            pid: 1,
            data_dir: "/d/hub-eu-1".into(),
            kubeconfig: "/d/hub-eu-1/admin.kubeconfig".into(),
        };
        std::fs::write(&list, serde_json::to_vec(&[node]).unwrap()).unwrap();
        let plan = DemoPlan::resume(&list).unwrap().unwrap();
        let hub = plan.hubs().next().unwrap();
        assert!(plan.is_resumed());
        assert_eq!((hub.api.unwrap().port(), hub.quic.unwrap().port()), (1234, 2345));
        std::fs::write(&list, "[{}]").unwrap();
        assert!(DemoPlan::resume(&list).is_err());
    }
}
