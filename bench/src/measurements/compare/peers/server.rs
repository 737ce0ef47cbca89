//! Server child processes, and a TCP relay that counts bytes.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::rig::common::ANY;

/// Timeout for a server to start serving or to exit.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to reach a starting server.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The child process of a benchmarked server. Dropping it sends SIGKILL.
pub(super) struct ServerProcess {
    child: Child,
    pub(super) pid: u32,
}

impl ServerProcess {
    /// Spawns a server, appending its output to the file `log`.
    pub(super) fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let child =
            command.spawn().with_context(|| format!("starting {:?}", command.as_std().get_program()))?;
        Ok(Self { pid: child.id().context("a server that runs")?, child })
    }

    pub(super) async fn kill(mut self) -> anyhow::Result<()> {
        Ok(self.child.kill().await?)
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_raw(self.pid.try_into()?).context("a process id")?, Signal::TERM)?;
        timeout(SERVER_TIMEOUT, self.child.wait()).await.context("a server that does not end")??;
        Ok(())
    }
}

/// Returns the version of a program on the `PATH`.
pub(super) fn version(program: &str) -> Option<String> {
    let output = std::process::Command::new(program).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).lines().next()?.replace(':', ""))
}

/// Returns a free address on loopback.
pub(super) fn free_address() -> anyhow::Result<SocketAddr> {
    Ok(std::net::TcpListener::bind(ANY)?.local_addr()?)
}

/// Retries `attempt` until it succeeds or `SERVER_TIMEOUT` passes, for use while a server starts.
pub(super) async fn retry_until_up<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < SERVER_TIMEOUT => sleep(RETRY_DELAY).await,
            outcome => return outcome.context("a server that does not come up"),
        }
    }
}

/// A TCP proxy that counts the bytes it forwards. It stops on drop.
pub(super) struct TcpRelay {
    pub(super) address: SocketAddr,
    bytes: Arc<AtomicU64>,
    _task: JoinSet<()>,
}

impl TcpRelay {
    pub(super) async fn open(server: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind(ANY).await?;
        let address = listener.local_addr()?;
        let bytes = Arc::<AtomicU64>::default();
        let counted = Arc::clone(&bytes);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                // Errors are ignored: they close the connection, which both ends will notice.
                connections.spawn(relay(client, server, Arc::clone(&counted)));
            }
        });
        Ok(Self { address, bytes, _task: task })
    }

    /// Returns the total bytes forwarded in both directions.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

async fn relay(mut client: TcpStream, server: SocketAddr, bytes: Arc<AtomicU64>) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    tokio::select! {
        ended = forward(from_client, to_server, &bytes) => ended,
        ended = forward(from_server, to_client, &bytes) => ended,
    }
}

async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, bytes: &AtomicU64) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            return Ok(());
        }
        bytes.fetch_add(read as u64, Ordering::Relaxed);
        to.write_all(&buffer[..read]).await?;
    }
}
