//! Runs one demo node as a child process, which exits when its standard input closes.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, Command};
use tokio::sync::{oneshot, watch};

use crate::cli::failure::CliError;

/// Timeout for a node to report that it is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Grace period for a node to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of trailing log lines shown for a node that died.
const TAIL_LINES: usize = 12;

/// Addresses from the `ready` line that a node logs when it starts serving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadyAddresses {
    /// URL of the node's HTTP API.
    pub(super) api: String,
    /// QUIC listen address for replication.
    pub(super) quic: String,
}

impl ReadyAddresses {
    /// Parses the line `ready api=URL quic=ADDR node=NAME`.
    fn parse(line: &str) -> Option<Self> {
        let rest = line.trim().strip_prefix("ready ")?;
        let field = |name: &str| {
            rest.split(' ').find_map(|field| Some(field.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        Some(Self { api: field("api")?, quic: field("quic")? })
    }
}

type LogTail = Arc<Mutex<VecDeque<String>>>;

/// Handle to the child process of a demo node.
#[derive(Debug)]
pub(super) struct NodeProcess {
    name: String,
    pid: u32,
    log: PathBuf,
    stdin: Option<ChildStdin>,
    tail: LogTail,
    /// Exit status, set once the process has exited.
    ended: watch::Receiver<Option<String>>,
    kill: Option<oneshot::Sender<()>>,
}

impl NodeProcess {
    /// Spawns this binary with `arguments`, and waits until the node reports that it is ready.
    pub(super) async fn start(
        name: &str,
        dir: &Path,
        arguments: Vec<OsString>,
        join: Option<String>,
    ) -> Result<(Self, ReadyAddresses), CliError> {
        let program =
            std::env::current_exe().map_err(|source| CliError::io("find", "this program", source))?;
        let log = dir.join(format!("{name}.log"));
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        // A terminal sends Ctrl-C to its whole foreground process group. Give each node its own group, so that the demo
        // controls the shutdown.
        command.process_group(0).kill_on_drop(true);
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("DRIFTLESS_") {
                command.env_remove(variable);
            }
        }
        if let Some(token) = join {
            command.env("DRIFTLESS_JOIN", token);
        }
        let failed = |source| CliError::io("start", name.to_owned(), source);
        let mut process = command.spawn().map_err(failed)?;
        let stderr = process.stderr.take().expect("stderr is piped");
        let stdin = process.stdin.take();
        let pid = process.id().unwrap_or_default();
        let file = tokio::fs::OpenOptions::new().create(true).append(true).open(&log).await;
        let file = file.map_err(|source| CliError::io("write", log.display().to_string(), source))?;
        let tail = LogTail::default();
        let (ready_sender, ready) = oneshot::channel();
        let reading = tokio::spawn(read_log(BufReader::new(stderr), file, Arc::clone(&tail), ready_sender));
        let (ended_sender, ended) = watch::channel(None);
        let (kill, killed) = oneshot::channel::<()>();
        tokio::spawn(async move {
            let status = tokio::select! {
                status = process.wait() => status,
                Ok(()) = killed => {
                    // The process may already have exited.
                    let _ = process.start_kill();
                    process.wait().await
                }
            };
            // Drain the log before reporting the exit, so that the report includes the last lines.
            let _ = reading.await;
            let how = status.map_or_else(|error| error.to_string(), |status| status.to_string());
            ended_sender.send_replace(Some(how));
        });
        let mut child = Self { name: name.to_owned(), pid, log, stdin, tail, ended, kill: Some(kill) };
        let ready = tokio::time::timeout(READY_TIMEOUT, ready).await;
        match ready {
            Ok(Ok(ready)) => Ok((child, ready)),
            Ok(Err(_)) => {
                let how = child.ended().await;
                Err(CliError::Demo(child.exit_report(&how)))
            }
            Err(_) => {
                let what = format!("does not serve after {} s", READY_TIMEOUT.as_secs());
                let failure = CliError::Demo(child.exit_report(&what));
                child.stop().await;
                Err(failure)
            }
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Waits for the process to exit, and returns its exit status.
    pub(super) async fn ended(&mut self) -> String {
        match self.ended.wait_for(Option::is_some).await {
            Ok(how) => how.clone().unwrap_or_default(),
            Err(_) => "not watched any more".to_owned(),
        }
    }

    /// Formats the message for a node that died: its exit status and the tail of its log.
    pub(super) fn exit_report(&self, how: &str) -> String {
        let tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        let lines: String = tail.iter().map(|line| format!("\n  | {line}")).collect();
        format!("{} ended: {how}; the end of {}:{lines}", self.name, self.log.display())
    }

    /// Closes the node's standard input and waits for it to exit, killing it after `STOP_TIMEOUT`.
    pub(super) async fn stop(&mut self) {
        drop(self.stdin.take());
        if tokio::time::timeout(STOP_TIMEOUT, self.ended()).await.is_ok() {
            return;
        }
        crate::cli::output::note::note(&format!(
            "{} does not stop within {} s: killed",
            self.name,
            STOP_TIMEOUT.as_secs()
        ));
        if let Some(kill) = self.kill.take() {
            // The send fails only if the process has already ended.
            let _ = kill.send(());
        }
        self.ended().await;
    }
}

/// Copies a node's stderr to its log file, keeps the last lines in `tail`, and signals `ready` when the ready line
/// appears.
async fn read_log(
    mut stderr: BufReader<tokio::process::ChildStderr>,
    mut file: tokio::fs::File,
    tail: LogTail,
    ready: oneshot::Sender<ReadyAddresses>,
) {
    let mut ready = Some(ready);
    let mut line = Vec::new();
    loop {
        line.clear();
        match stderr.read_until(b'\n', &mut line).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        if let Err(error) = file.write_all(&line).await {
            tracing::warn!(%error, "a node's log cannot be written");
        }
        // Tokio buffers writes to files. A flush makes each line visible to readers of the log.
        if let Err(error) = file.flush().await {
            tracing::warn!(%error, "a node's log cannot be written");
        }
        let text = String::from_utf8_lossy(&line).trim_end().to_owned();
        if let Some(addresses) = ReadyAddresses::parse(&text)
            && let Some(ready) = ready.take()
        {
            // The send fails if the demo has already timed out waiting for the node.
            let _ = ready.send(addresses);
        }
        let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
        if tail.len() == TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ready_line_is_parsed() {
        let ready = ReadyAddresses::parse("ready api=https://127.0.0.1:7421 quic=127.0.0.1:7420 node=eu-1\n");
        let expected = ReadyAddresses { api: "https://127.0.0.1:7421".into(), quic: "127.0.0.1:7420".into() };
        assert_eq!(ready, Some(expected));
        assert_eq!(ReadyAddresses::parse("not ready api=x quic=y"), None);
        assert_eq!(ReadyAddresses::parse("ready to go"), None);
    }
}
