//! etcd as a baseline: one server, which fsyncs each write, and watchers as followers.
//!
//! The watchers have no process or disk of their own, so etcd does less work than the systems with replicas.

mod grpc;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::grpc::{Channel, ProtobufMessage, field, fields, number};
use super::server::{ServerProcess, TcpRelay, free_address, retry_until_up};
use super::system::{System, SystemClient, WatchProgress, WatchingFollower};
use crate::rig::workload;

/// Key range that covers all documents.
const KEYS: (&str, &str) = ("documents/", "documents0");
/// Delay before a watcher reconnects.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Etcd {
    dir: PathBuf,
    pub(super) clients: SocketAddr,
    members: SocketAddr,
    relay: TcpRelay,
    server: Option<ServerProcess>,
    /// Each watcher's progress, by follower number. It survives a restart of the watcher.
    caches: BTreeMap<usize, Arc<watch::Sender<WatchProgress>>>,
}

impl Etcd {
    pub(super) async fn new(dir: &Path) -> anyhow::Result<Self> {
        let (clients, members) = (free_address()?, free_address()?);
        let relay = TcpRelay::open(clients).await?;
        Ok(Self { dir: dir.to_owned(), clients, members, relay, server: None, caches: BTreeMap::new() })
    }
}

impl System for Etcd {
    type Client = Channel;
    type Follower = WatchingFollower;

    async fn start(&mut self) -> anyhow::Result<(Vec<u32>, Channel)> {
        let [clients, members] = [self.clients, self.members].map(|address| format!("http://{address}"));
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(self.dir.join("etcd"));
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &members, "--initial-advertise-peer-urls", &members]);
        command.args(["--initial-cluster", &format!("default={members}")]);
        let pid = self.server.insert(ServerProcess::start(&mut command, &self.dir.join("etcd.log"))?).pid;
        let answers = async || {
            let channel = Channel::open(self.clients).await?;
            channel.read(0).await?;
            Ok(channel)
        };
        Ok((vec![pid], retry_until_up(answers).await?))
    }

    async fn kill(&mut self) -> anyhow::Result<()> {
        self.server.take().context("a server")?.kill().await
    }

    async fn follow(&mut self, number: usize, is_counted: bool) -> anyhow::Result<WatchingFollower> {
        let address = if is_counted { self.relay.address } else { self.clients };
        let cache = Arc::clone(self.caches.entry(number).or_default());
        let mut watcher = WatchingFollower { progress: cache.subscribe(), task: JoinSet::new() };
        watcher.task.spawn(async move {
            // Retry forever. A watcher that cannot resume stays behind, which fails the workload.
            while follow(address, &cache).await.is_err() {
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
            Ok(())
        });
        Ok(watcher)
    }

    fn counted_bytes(&self) -> anyhow::Result<u64> {
        Ok(self.relay.bytes())
    }
}

/// Lists all keys unless the cache already has a revision, and then watches from the next revision.
async fn follow(address: SocketAddr, cache: &watch::Sender<WatchProgress>) -> anyhow::Result<()> {
    let channel = Channel::open(address).await?;
    let range = || ProtobufMessage::default().bytes(1, KEYS.0.as_bytes()).bytes(2, KEYS.1.as_bytes());
    if cache.borrow().revision == 0 {
        let listed = channel.call("KV/Range", range()).await?;
        cache.send_modify(|cache| {
            fields(&listed, 2).for_each(|pair| record(cache, pair));
            cache.revision = field(&listed, 1).and_then(|header| number(header, 3)).unwrap_or_default();
        });
    }
    let create = range().number(3, cache.borrow().revision + 1);
    let mut answers = channel.stream("Watch/Watch", ProtobufMessage::default().bytes(1, &create.0)).await?;
    loop {
        let answer = answers.next().await?;
        ensure!(number(&answer, 4).is_none(), "etcd cancelled the watch");
        cache.send_modify(|cache| {
            fields(&answer, 11).filter_map(|event| field(event, 2)).for_each(|pair| record(cache, pair))
        });
    }
}

/// Records an encoded etcd `KeyValue` message.
fn record(progress: &mut WatchProgress, pair: &[u8]) {
    progress.revision = progress.revision.max(number(pair, 3).unwrap_or_default());
    progress.events += 1;
    if field(pair, 1).is_some_and(|key| key.ends_with(b"/0")) {
        progress.value = value(pair);
    }
}

impl SystemClient for Channel {
    async fn create(&self, document: usize) -> anyhow::Result<()> {
        self.change(document, 0).await
    }

    async fn change(&self, document: usize, value: u64) -> anyhow::Result<()> {
        let put =
            ProtobufMessage::default().bytes(1, &key(document)).bytes(2, &workload::whole(document, value));
        self.call("KV/Put", put).await.map(drop)
    }

    async fn read(&self, document: usize) -> anyhow::Result<Option<u64>> {
        let found = self.call("KV/Range", ProtobufMessage::default().bytes(1, &key(document))).await?;
        Ok(field(&found, 2).and_then(value))
    }
}

fn key(document: usize) -> Vec<u8> {
    format!("{}{document}", KEYS.0).into_bytes()
}

/// Returns the value of the document in a `KeyValue`.
fn value(pair: &[u8]) -> Option<u64> {
    workload::value_in(field(pair, 5)?)
}
