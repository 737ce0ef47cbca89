//! NATS JetStream as a baseline: a key-value bucket at the hub, mirrored at each leaf node.
//!
//! A bucket is a stream with one subject per key that retains only the last message of each subject.

mod connection;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::process::Command;

use self::connection::NatsConnection;
use super::server::{ServerProcess, TcpRelay, free_address, retry_until_up};
use super::system::{System, SystemClient, SystemFollower};
use crate::rig::workload;

const STREAM: &str = "KV_documents";
const KEYS: &str = "$KV.documents";

pub(super) struct Nats {
    dir: PathBuf,
    is_synced: bool,
    /// The hub's listen address for clients. `leaves` is the one for leaf nodes.
    clients: SocketAddr,
    leaves: SocketAddr,
    relay: TcpRelay,
    hub: Option<ServerProcess>,
}

pub(super) struct NatsLeaf {
    server: ServerProcess,
    connection: NatsConnection,
}

impl Nats {
    /// Prepares a NATS deployment in `dir`. With `is_synced`, every server fsyncs each write; otherwise every two
    /// minutes, the NATS default.
    pub(super) async fn new(dir: &Path, is_synced: bool) -> anyhow::Result<Self> {
        let (clients, leaves) = (free_address()?, free_address()?);
        Ok(Self {
            dir: dir.to_owned(),
            is_synced,
            clients,
            leaves,
            relay: TcpRelay::open(leaves).await?,
            hub: None,
        })
    }

    /// Starts a server in its own JetStream domain, and creates the bucket's stream on it.
    async fn server(
        &self,
        (name, address): (&str, SocketAddr),
        leafnodes: Value,
        mut stream: Value,
    ) -> anyhow::Result<(ServerProcess, NatsConnection)> {
        let dir = self.dir.join(name);
        let mut jetstream = json!({"store_dir": dir, "domain": name});
        if self.is_synced {
            jetstream["sync_interval"] = json!("always");
        }
        let settings =
            json!({"server_name": name, "listen": address, "jetstream": jetstream, "leafnodes": leafnodes});
        let file = dir.with_extension("conf");
        std::fs::write(&file, serde_json::to_string_pretty(&settings)?)?;
        let server = ServerProcess::start(
            Command::new("nats-server").arg("-c").arg(&file),
            &dir.with_extension("log"),
        )?;
        let connection = retry_until_up(async || NatsConnection::open(address).await).await?;
        stream["name"] = json!(STREAM);
        stream["max_msgs_per_subject"] = json!(1);
        // Stream creation is idempotent.
        api(&connection, "STREAM.CREATE", &stream).await?;
        Ok((server, connection))
    }
}

impl System for Nats {
    type Client = NatsConnection;
    type Follower = NatsLeaf;

    async fn start(&mut self) -> anyhow::Result<(Vec<u32>, NatsConnection)> {
        let stream = json!({"subjects": [format!("{KEYS}.>")], "discard": "new"});
        let (server, connection) =
            self.server(("hub", self.clients), json!({"listen": self.leaves}), stream).await?;
        Ok((vec![self.hub.insert(server).pid], connection))
    }

    async fn kill(&mut self) -> anyhow::Result<()> {
        self.hub.take().context("a hub")?.kill().await
    }

    async fn follow(&mut self, number: usize, is_counted: bool) -> anyhow::Result<NatsLeaf> {
        let hub = if is_counted { self.relay.address } else { self.leaves };
        let remotes = json!({"remotes": [{"url": format!("nats-leaf://{hub}")}]});
        let mirror = json!({"mirror": {"name": STREAM, "external": {"api": "$JS.hub.API"}}});
        let (server, connection) =
            self.server((&format!("leaf{number}"), free_address()?), remotes, mirror).await?;
        Ok(NatsLeaf { server, connection })
    }

    fn counted_bytes(&self) -> anyhow::Result<u64> {
        Ok(self.relay.bytes())
    }
}

impl SystemClient for NatsConnection {
    async fn create(&self, document: usize) -> anyhow::Result<()> {
        self.change(document, 0).await
    }

    async fn change(&self, document: usize, value: u64) -> anyhow::Result<()> {
        let response = self.request(&format!("{KEYS}.{document}"), &workload::whole(document, value)).await?;
        ensure!(
            response.starts_with(br#"{"stream":"#),
            "NATS refused a put: {}",
            String::from_utf8_lossy(&response)
        );
        Ok(())
    }

    async fn read(&self, document: usize) -> anyhow::Result<Option<u64>> {
        let found =
            api(self, "STREAM.MSG.GET", &json!({"last_by_subj": format!("{KEYS}.{document}")})).await?;
        Ok(workload::value_in(&STANDARD.decode(found["message"]["data"].as_str().context("a message")?)?))
    }
}

impl SystemFollower for NatsLeaf {
    fn pid(&self) -> Option<u32> {
        Some(self.server.pid)
    }

    async fn read(&self) -> anyhow::Result<Option<u64>> {
        self.connection.read(0).await
    }

    async fn watch(&self, seen: impl Fn(u64)) -> anyhow::Result<()> {
        let (subject, mut messages) = self.connection.subscribe().await?;
        let consumer = json!({
            "deliver_subject": subject, "deliver_policy": "new", "ack_policy": "none", "mem_storage": true,
            "filter_subject": format!("{KEYS}.0"),
        });
        api(&self.connection, "CONSUMER.CREATE", &json!({"stream_name": STREAM, "config": consumer})).await?;
        loop {
            seen(workload::value_in(&messages.recv().await.context("the watch ended")?).context("a value")?);
        }
    }

    async fn stop(self) -> anyhow::Result<()> {
        self.server.stop().await
    }
}

/// Sends a JetStream API request about the bucket's stream to the connected server.
async fn api(connection: &NatsConnection, verb: &str, request: &Value) -> anyhow::Result<Value> {
    let subject = format!("$JS.API.{verb}.{STREAM}");
    let response: Value =
        serde_json::from_slice(&connection.request(&subject, request.to_string().as_bytes()).await?)?;
    ensure!(response["error"].is_null(), "NATS answered {subject} with {}", response["error"]);
    Ok(response)
}
