//! Starts and controls the hubs and edges of a benchmark, as child processes or in this process.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use driftless::daemon::{Daemon, HubOptions, start_edge, start_hub};
use driftless_core::name::Scope;
use driftless_model::decode;
use driftless_model::v1::peers::{PeerLinkState, PeerList};
use driftless_model::v1::tokens::CreatedToken;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::common::{ANY, edge_options};
use super::operator::AdminClient;
use super::protocol::{BenchHubCommand, BurstResult, ChildReady, CorpusSize};

/// Timeout for a child process to reply or exit, and for edges to sync.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A child process that takes lines on standard input and replies with JSON lines.
#[derive(Debug)]
pub(crate) struct JsonLinesChild {
    child: Child,
    stdin: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl JsonLinesChild {
    /// Starts this program in a child role. The child inherits standard error.
    pub(crate) fn start(arguments: &[&str], dir: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        Self::of(command.arg("child").args(arguments).arg(dir))
    }

    /// Starts any program that replies to input lines with JSON lines.
    pub(crate) fn of(command: &mut Command) -> anyhow::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("starting a child process")?;
        let stdin = child.stdin.take().context("a pipe to the child")?;
        let stdout = child.stdout.take().context("a pipe from the child")?;
        Ok(Self { child, stdin, replies: BufReader::new(stdout).lines() })
    }

    /// Writes a line to the child.
    pub(crate) async fn send_line(&mut self, line: &str) -> anyhow::Result<()> {
        self.stdin.write_all(format!("{line}\n").as_bytes()).await?;
        Ok(self.stdin.flush().await?)
    }

    /// Reads the child's next JSON reply.
    pub(crate) async fn reply<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        let line = timeout(WAIT_TIMEOUT, self.replies.next_line())
            .await
            .context("a child that does not answer")??;
        Ok(serde_json::from_str(&line.context("the child process exited before it replied")?)?)
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        self.child.id().context("the child has ended")
    }

    /// Closes the child's standard input and waits for it to exit.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        drop(self.stdin);
        let status =
            timeout(WAIT_TIMEOUT, self.child.wait()).await.context("a child that does not end")??;
        ensure!(status.success(), "a child failed: {status}");
        Ok(())
    }
}

/// A hub or edge running as a child process of the real `driftless` binary. Dropping it sends SIGKILL.
#[derive(Debug)]
pub(crate) struct DaemonProcess {
    child: Child,
    stdin: ChildStdin,
}

impl DaemonProcess {
    /// Starts a hub or an edge on an existing data directory, and waits until it serves. It logs only warnings and
    /// errors.
    pub(crate) async fn start(
        program: &Path,
        role: &str,
        dir: &Path,
        listen: SocketAddr,
    ) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command.arg(role).arg("--data-dir").arg(dir).arg("--exit-with-stdin");
        command.args(["--api", &ANY.to_string(), "--listen", &listen.to_string()]).env("RUST_LOG", "warn");
        // Disable the free-space reserve, so that results do not depend on how full the disk is.
        command.env("DRIFTLESS_CONTENT_KEEP_FREE", "0%");
        command.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("starting driftless")?;
        let stdin = child.stdin.take().context("a pipe to the child")?;
        let mut log = BufReader::new(child.stderr.take().context("a pipe from the child")?).lines();
        let ready = async {
            while let Some(line) = log.next_line().await? {
                if line.starts_with("ready ") {
                    return anyhow::Ok(());
                }
                eprintln!("{line}");
            }
            anyhow::bail!("driftless {role} ended before it was ready")
        };
        timeout(WAIT_TIMEOUT, ready).await.context("a daemon that does not get ready")??;
        tokio::spawn(async move {
            while let Ok(Some(line)) = log.next_line().await {
                eprintln!("{line}");
            }
        });
        Ok(Self { child, stdin })
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        self.child.id().context("the daemon has ended")
    }

    /// Closes the daemon's standard input and waits for it to exit.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        drop(self.stdin);
        let status =
            timeout(WAIT_TIMEOUT, self.child.wait()).await.context("a daemon that does not end")??;
        ensure!(status.success(), "a daemon failed: {status}");
        Ok(())
    }
}

/// A hub running as the real binary, with an admin client. Dropping it sends SIGKILL.
pub(crate) struct HubProgram {
    pub(crate) program: DaemonProcess,
    pub(crate) operator: AdminClient,
    pub(crate) quic: String,
}

impl HubProgram {
    /// Starts a new hub in `dir/name`. It joins a fleet with the token `join`, or creates one if there is none.
    pub(crate) async fn start(
        program: &Path,
        dir: &Path,
        name: &str,
        join: Option<String>,
    ) -> anyhow::Result<Self> {
        let dir = dir.join(name);
        let quic = std::net::UdpSocket::bind(ANY)?.local_addr()?;
        let options =
            HubOptions { name: Some(name.to_owned()), listen: quic, api: ANY, join, ..HubOptions::new(&dir) };
        start_hub(options).await?.stop().await?;
        let program = DaemonProcess::start(program, "hub", &dir, quic).await?;
        Ok(Self { program, operator: AdminClient::at(&dir)?, quic: quic.to_string() })
    }
}

/// Waits until the hub in `hub_dir` reports at least `peers` peers in sync.
pub(crate) async fn wait_in_sync(program: &Path, hub_dir: &Path, peers: usize) -> anyhow::Result<()> {
    let in_sync = async {
        loop {
            let mut command = Command::new(program);
            let output = command.args(["peers", "-o", "json", "--data-dir"]).arg(hub_dir).output().await?;
            ensure!(output.status.success(), "driftless peers: {}", String::from_utf8_lossy(&output.stderr));
            let list: PeerList = decode(&serde_json::from_slice(&output.stdout)?);
            let links = list.peers.iter().map(|peer| &peer.link);
            let ready = links.filter(|link| link.state == PeerLinkState::InSync && link.lag_events == 0);
            if ready.count() >= peers {
                return anyhow::Ok(());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(WAIT_TIMEOUT, in_sync).await.context("edges that do not get in sync")?
}

/// A hub in a child process of this program, controlled by JSON commands that bypass the HTTP API.
#[derive(Debug)]
pub(crate) struct BenchHub {
    process: JsonLinesChild,
    quic: SocketAddr,
}

impl BenchHub {
    /// Starts a hub in `dir` on a free port. In an empty directory it creates a new fleet.
    pub(crate) async fn start(dir: &Path) -> anyhow::Result<Self> {
        Self::start_at(dir, ANY).await
    }

    /// Starts a hub that listens for QUIC at an address.
    pub(crate) async fn start_at(dir: &Path, quic: SocketAddr) -> anyhow::Result<Self> {
        let mut process = JsonLinesChild::start(&["hub", &quic.to_string()], dir)?;
        let ChildReady { quic } = process.reply().await?;
        Ok(Self { process, quic })
    }

    /// Returns the hub's QUIC address.
    pub(crate) fn quic(&self) -> SocketAddr {
        self.quic
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        self.process.pid()
    }

    /// Returns a join token for an edge of `site`.
    pub(crate) async fn token(&mut self, site: &str) -> anyhow::Result<String> {
        Ok(self.command::<CreatedToken>(BenchHubCommand::SiteToken { site: site.to_owned() }).await?.token)
    }

    /// Returns a join token that `uses` edges of new sites can use.
    pub(crate) async fn token_for_many(&mut self, uses: usize) -> anyhow::Result<String> {
        Ok(self
            .command::<CreatedToken>(BenchHubCommand::NewSitesToken { uses: uses.try_into()? })
            .await?
            .token)
    }

    /// Creates profiles, and returns the total number of profile events.
    pub(crate) async fn create_profiles(&mut self, profiles: usize) -> anyhow::Result<u64> {
        self.command(BenchHubCommand::CreateProfiles { profiles }).await
    }

    /// Creates documents of several kinds that every site replicates, and returns their event counts and size.
    pub(crate) async fn fill(&mut self, documents: usize) -> anyhow::Result<CorpusSize> {
        self.command(BenchHubCommand::Fill { documents }).await
    }

    /// Changes a field of a profile, and waits until the change is durable.
    pub(crate) async fn change(&mut self, profile: usize, value: u64) -> anyhow::Result<()> {
        self.command(BenchHubCommand::Change { profile, value }).await
    }

    /// Makes `changes` changes to profiles, round-robin, from concurrent writers. Returns the total number of profile
    /// events, and the seconds until the last change was durable.
    pub(crate) async fn burst(
        &mut self,
        changes: u64,
        profiles: usize,
        writers: u64,
    ) -> anyhow::Result<(u64, f64)> {
        let command = BenchHubCommand::Burst { changes, profiles: profiles as u64, writers };
        let BurstResult { events, seconds } = self.command(command).await?;
        Ok((events, seconds))
    }

    /// Returns the number of profile events that the hub stores.
    pub(crate) async fn events(&mut self) -> anyhow::Result<u64> {
        self.command(BenchHubCommand::CountEvents).await
    }

    /// Waits until at least `peers` peers have no replication lag.
    pub(crate) async fn wait_synced(&mut self, peers: u64) -> anyhow::Result<()> {
        let synced = async {
            while self.command::<u64>(BenchHubCommand::CountSyncedPeers).await? < peers {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            anyhow::Ok(())
        };
        timeout(WAIT_TIMEOUT, synced).await.context("edges that do not get in sync")?
    }

    /// Sends SIGKILL to the hub and waits for it to exit.
    pub(crate) async fn kill(mut self) -> anyhow::Result<()> {
        Ok(self.process.child.kill().await?)
    }

    /// Stops the hub.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.process.stop().await
    }

    async fn command<T: DeserializeOwned>(&mut self, command: BenchHubCommand) -> anyhow::Result<T> {
        self.process.send_line(&serde_json::to_string(&command)?).await?;
        self.process.reply().await
    }
}

/// Returns the name of the site with this number.
pub(crate) fn site(number: usize) -> String {
    format!("store-{number:04}")
}

/// Starts an in-process edge for site `number`, enrolled with a token from `hub`.
pub(crate) async fn join_edge(
    hub: &mut BenchHub,
    number: usize,
    dir: &Path,
    hubs: Vec<String>,
) -> anyhow::Result<Daemon> {
    let token = hub.token(&site(number)).await?;
    Ok(start_edge(edge_options(&dir.join(site(number)), Some(token), hubs)).await?)
}

/// Waits until an edge stores at least `events` profile events.
pub(crate) async fn wait_events(edge: &Daemon, events: u64) -> anyhow::Result<()> {
    let mut positions = edge.runtime().positions();
    let arrived = async {
        loop {
            let scope = Scope::profiles("default");
            let stored =
                edge.runtime().owner.read_async(move |node| node.replica.vector(&scope).events()).await?;
            if stored >= events {
                return anyhow::Ok(());
            }
            positions.changed().await?;
        }
    };
    timeout(WAIT_TIMEOUT, arrived).await.context("events that do not arrive")?
}
