//! Runs an operator's command through `sh -c`, in its own process group, with limits on time and output.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

use super::heap;

/// Number of trailing bytes kept from a stream whose output is truncated.
const TAIL_BYTES: usize = 4 << 10;
/// How long output is still read after the command exits, if background processes keep its pipes open.
const GRACE: Duration = Duration::from_secs(1);

/// A shell command to run, with its environment and its limits on time and output.
#[derive(Debug)]
pub(super) struct CommandSpec<'a> {
    /// The command, for `sh -c`.
    pub(super) command: &'a str,
    pub(super) environment: &'a [(&'a str, &'a OsStr)],
    /// An empty file that the command keeps open as its standard input; the default is `/dev/null`.
    pub(super) stdin: Option<File>,
    pub(super) timeout: Duration,
    pub(super) keep: StdoutCapture,
}

/// Part of a command's standard output that is kept.
#[derive(Debug, Clone, Copy)]
pub(super) enum StdoutCapture {
    /// The whole output is kept. A command that prints more bytes than this is killed.
    All(usize),
    /// Only the end of the output is kept, and its length is not limited.
    End,
}

/// Exit status and captured output of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandOutput {
    pub(super) status: ExitStatus,
    pub(super) stdout: Vec<u8>,
    /// The end of its standard error.
    pub(super) stderr: String,
}

/// Reason why a command did not run to completion. Its process group has been killed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The command could not be started.
    #[error("the command cannot be started: {0}")]
    Start(#[source] io::Error),
    /// The command exceeded its time limit.
    #[error("the command took longer than {} and was killed", seconds(*.0))]
    TimedOut(Duration),
    /// The command printed too much.
    #[error("the command printed more than {0} bytes and was killed")]
    TooMuchOutput(usize),
    /// An I/O error occurred while waiting for the process or reading its output.
    #[error("cannot wait for the command or read its output: {0}")]
    Io(#[from] io::Error),
}

/// Runs a command and waits for it.
///
/// Standard input is empty. Background processes of the command keep running, but their output is read for at
/// most one second.
pub(super) async fn run(order: CommandSpec<'_>) -> Result<CommandOutput, CommandError> {
    let CommandSpec { command, environment, stdin, timeout, keep } = order;
    let mut child = Command::new("sh")
        .arg("-c")
        .arg(command)
        .envs(environment.iter().copied())
        // The jemalloc settings are meant for this process, but another Rust program would pick them up too.
        .env_remove(heap::SETTINGS)
        // Only the node may send service notifications to systemd.
        .env_remove("NOTIFY_SOCKET")
        .stdin(stdin.map_or_else(Stdio::null, Stdio::from))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(CommandError::Start)?;
    let mut group = ProcessGroupGuard::led_by(&child);
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let mut printed = Vec::new();
    let mut error_output = Vec::new();
    let status = {
        let output = async {
            match keep {
                StdoutCapture::All(bytes_max) => collect(stdout, &mut printed, bytes_max).await,
                StdoutCapture::End => tail(stdout, &mut printed).await,
            }
        };
        let read = async { tokio::try_join!(output, tail(stderr, &mut error_output)) };
        let mut read = pin!(read);
        let mut late = pin!(tokio::time::sleep(timeout));
        let mut all_read = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status?,
                read = &mut read, if !all_read => { read?; all_read = true }
                () = &mut late => return Err(CommandError::TimedOut(timeout)),
            }
        };
        group.disarm();
        if !all_read && let Ok(read) = tokio::time::timeout(GRACE, read).await {
            read?;
        }
        status
    };
    Ok(CommandOutput {
        status,
        stdout: printed,
        stderr: String::from_utf8_lossy(&error_output).trim().to_owned(),
    })
}

/// Reads all of a stream, up to a limit.
async fn collect(
    stream: Option<impl AsyncRead + Unpin>,
    into: &mut Vec<u8>,
    bytes_max: usize,
) -> Result<(), CommandError> {
    let Some(stream) = stream else { return Ok(()) };
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    stream.take(limit.saturating_add(1)).read_to_end(into).await?;
    if into.len() > bytes_max { Err(CommandError::TooMuchOutput(bytes_max)) } else { Ok(()) }
}

/// Reads a stream to its end, keeping only the last [`TAIL_BYTES`] bytes.
async fn tail(stream: Option<impl AsyncRead + Unpin>, into: &mut Vec<u8>) -> Result<(), CommandError> {
    let Some(mut stream) = stream else { return Ok(()) };
    let mut chunk = [0; 1_024];
    loop {
        let read = stream.read(&mut chunk).await?;
        if read == 0 {
            return Ok(());
        }
        into.extend_from_slice(&chunk[..read]);
        into.drain(..into.len().saturating_sub(TAIL_BYTES));
    }
}

/// Guard that kills a command's process group when dropped, unless it was disarmed.
struct ProcessGroupGuard(Option<Pid>);

impl ProcessGroupGuard {
    fn led_by(child: &tokio::process::Child) -> Self {
        Self(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)))
    }

    /// Disarms the guard, leaving the processes running. Must be called right after reaping the leader, because its
    /// process id may be reused.
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // The group may have ended already, which is fine.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

fn seconds(duration: Duration) -> String {
    format!("{:.3} s", duration.as_secs_f64()).replace(".000", "")
}
