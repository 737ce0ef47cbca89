//! Driftless in the peer comparison: a hub and edges running the real binary, with writers sending merge patches over
//! HTTPS.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use driftless::client::ClientRequest;
use serde_json::Value;
use tokio::process::Command;

use super::server::{ServerProcess, free_address, retry_until_up};
use super::system::{System, SystemClient, SystemFollower};
use crate::rig::common::ANY;
use crate::rig::fleet::site;
use crate::rig::operator::{AdminClient, RESOURCES};
use crate::rig::relay::Relay;
use crate::rig::workload;

pub(super) struct DriftlessSystem {
    program: PathBuf,
    dir: PathBuf,
    quic: SocketAddr,
    relay: Relay,
    hub: Option<ServerProcess>,
    /// API addresses by node name.
    apis: BTreeMap<String, SocketAddr>,
}

pub(super) struct DriftlessFollower {
    server: ServerProcess,
    operator: AdminClient,
}

const HUB: &str = "hub-1";

impl DriftlessSystem {
    pub(super) fn new(program: &Path, dir: &Path) -> anyhow::Result<Self> {
        let quic = std::net::UdpSocket::bind(ANY)?.local_addr()?;
        let (program, dir) = (program.to_owned(), dir.to_owned());
        Ok(Self { program, dir, quic, relay: Relay::open(quic)?, hub: None, apis: BTreeMap::new() })
    }

    /// Starts a node, and waits until its API responds.
    async fn node(&mut self, name: &str, arguments: &[&str]) -> anyhow::Result<(ServerProcess, AdminClient)> {
        let dir = self.dir.join(name);
        let api = *self.apis.entry(name.to_owned()).or_insert(free_address()?);
        let mut command = Command::new(&self.program);
        command.args(arguments).args(["--api", &api.to_string(), "--data-dir"]).arg(&dir);
        let server = ServerProcess::start(&mut command, &dir.with_extension("log"))?;
        let answers = async || {
            let operator = AdminClient::at(&dir)?;
            operator.client.text(ClientRequest::get("/v1/whoami")).await?;
            Ok(operator)
        };
        Ok((server, retry_until_up(answers).await?))
    }
}

impl System for DriftlessSystem {
    type Client = AdminClient;
    type Follower = DriftlessFollower;

    async fn start(&mut self) -> anyhow::Result<(u32, AdminClient)> {
        let (server, operator) =
            self.node(HUB, &["hub", "--name", HUB, "--listen", &self.quic.to_string()]).await?;
        Ok((self.hub.insert(server).pid, operator))
    }

    async fn kill(&mut self) -> anyhow::Result<()> {
        self.hub.take().context("a hub")?.kill().await
    }

    async fn follow(&mut self, number: usize, is_counted: bool) -> anyhow::Result<DriftlessFollower> {
        let site = site(number);
        let hub = if is_counted { self.relay.address() } else { self.quic }.to_string();
        let any = ANY.to_string();
        let mut arguments = vec!["edge", "--node", "n1", "--listen", &any, "--hub", &hub];
        let token;
        if !self.apis.contains_key(&site) {
            token = AdminClient::at(&self.dir.join(HUB))?.edge_token(&site).await?;
            arguments.extend(["--join", &token]);
        }
        let (server, operator) = self.node(&site, &arguments).await?;
        Ok(DriftlessFollower { server, operator })
    }

    fn counted_bytes(&self) -> u64 {
        self.relay.traffic().payload()
    }
}

impl SystemClient for AdminClient {
    async fn create(&self, document: usize) -> anyhow::Result<()> {
        self.post("profiles", workload::resource(document)).await.map(drop)
    }

    async fn change(&self, document: usize, value: u64) -> anyhow::Result<()> {
        self.patch(&path(document), &workload::patch(value)).await
    }

    async fn read(&self, document: usize) -> anyhow::Result<Option<u64>> {
        Ok(workload::value(&self.get(&path(document)).await?))
    }
}

impl SystemFollower for DriftlessFollower {
    fn pid(&self) -> Option<u32> {
        Some(self.server.pid)
    }

    async fn read(&self, document: usize) -> anyhow::Result<Option<u64>> {
        SystemClient::read(&self.operator, document).await
    }

    async fn watch(&self, seen: impl Fn(u64)) -> anyhow::Result<()> {
        let name = workload::profile(0);
        let path = format!("{RESOURCES}/profiles?watch=true&fieldSelector=metadata.name%3D{}", name.name());
        let mut lines = self.operator.client.lines(ClientRequest::get(&path)).await?;
        loop {
            let event: Value = lines.next().await?.context("the watch ended")?;
            seen(workload::value(&event["object"]).with_context(|| format!("a value in {event}"))?);
        }
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.server.stop().await
    }
}

fn path(document: usize) -> String {
    format!("profiles/{}", workload::profile(document).name())
}
