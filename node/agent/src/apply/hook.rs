//! The operator's `--on-change` command, which hands a new configuration to the application.
//!
//! The edge runs it after rendering the files, with `DRIFTLESS_CONFIG_HASH` and (if files are rendered)
//! `DRIFTLESS_CONFIG_DIR` in its environment. Exit code 0 activates the configuration. After any other outcome the
//! previous configuration stays active, but the application's state is unknown, so the edge runs the command again with
//! whichever configuration is desired by then.
//!
//! The end of standard error is logged and, after a failure, the end of standard output too. Background processes of
//! the command should redirect their output.

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::time::Duration;

use driftless_model::encode;
use driftless_model::resources::node_report::ReportedHookResult;
use serde_json::Value;

use super::hook_lock::HookLock;
use crate::command::{self, CommandError, CommandSpec, StdoutCapture};

/// Default time limit of a command.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of trailing characters of a failed command's output that are reported to hubs.
const REPORTED_CHARS_MAX: usize = 400;

/// A command to run when the configuration has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    /// The command, for `sh -c`.
    pub command: String,
    /// Time limit, after which the edge kills the command's process group.
    pub timeout: Duration,
}

/// Reason why a command did not apply a configuration.
#[derive(Debug, thiserror::Error)]
pub enum HookError {
    /// The command ended with this exit code.
    #[error("the --on-change command ended with exit code {0}; what it printed is in the node's log")]
    Failed(i32),
    /// A signal from outside the node killed the command.
    #[error("the --on-change command was ended by signal {0}")]
    Killed(i32),
    /// The command could not be started, or timed out.
    #[error("--on-change: {0}")]
    Command(#[from] CommandError),
}

impl HookError {
    /// Returns a one-word reason for a condition.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Command(CommandError::TimedOut(_)) => "HookTimedOut",
            Self::Failed(_) | Self::Killed(_) | Self::Command(_) => "HookFailed",
        }
    }

    /// Returns the exit code, if there is one.
    pub(crate) fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Failed(code) => Some(*code),
            Self::Killed(_) | Self::Command(_) => None,
        }
    }
}

impl Hook {
    /// Creates a hook with the default timeout.
    pub fn new(command: impl Into<String>) -> Self {
        Self { command: command.into(), timeout: HOOK_TIMEOUT }
    }

    /// Runs the command for a configuration, and waits for it.
    pub async fn run(&self, dir: Option<&Path>, config_hash: &str) -> Result<(), HookError> {
        self.run_locked(None, dir, config_hash, &mut String::new()).await
    }

    /// Runs the command for a configuration and waits for it to exit. If `lock` is given, the command inherits the lock
    /// file as its standard input. On failure, `printed` receives the end of its output.
    pub(crate) async fn run_locked(
        &self,
        lock: Option<&HookLock>,
        dir: Option<&Path>,
        config_hash: &str,
        printed: &mut String,
    ) -> Result<(), HookError> {
        let stdin = lock.map(HookLock::stdin).transpose().map_err(CommandError::Io)?;
        let environment = environment(dir, config_hash);
        let command = &self.command;
        let timeout = self.timeout;
        let keep = StdoutCapture::End;
        let order = CommandSpec { command, environment: &environment, stdin, timeout, keep };
        let finished = command::run(order).await?;
        let outcome = match finished.status.code() {
            Some(0) => Ok(()),
            Some(code) => Err(HookError::Failed(code)),
            None => Err(HookError::Killed(finished.status.signal().unwrap_or_default())),
        };
        let stderr = finished.stderr;
        match &outcome {
            Ok(()) => {
                tracing::info!(config_hash, stderr, "the --on-change command applied the configuration")
            }
            Err(error) => {
                let stdout = String::from_utf8_lossy(&finished.stdout);
                let stdout = stdout.trim();
                *printed = end_of(if stderr.trim().is_empty() { stdout } else { stderr.trim() });
                tracing::warn!(config_hash, stdout, stderr, %error, "the --on-change command failed to apply the configuration")
            }
        }
        outcome
    }
}

/// Returns the end of an output as one line without control characters.
pub(super) fn end_of(output: &str) -> String {
    let skipped = output.chars().count().saturating_sub(REPORTED_CHARS_MAX);
    output.chars().skip(skipped).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns the environment variables that identify the configuration to a command.
pub(super) fn environment<'a>(dir: Option<&'a Path>, config_hash: &'a str) -> Vec<(&'static str, &'a OsStr)> {
    let dir = dir.map(|dir| ("DRIFTLESS_CONFIG_DIR", dir.as_os_str()));
    dir.into_iter().chain([("DRIFTLESS_CONFIG_HASH", OsStr::new(config_hash))]).collect()
}

/// Returns the outcome of one hook execution as JSON for the site's status.
pub(crate) fn report(config_hash: &str, outcome: &Result<(), HookError>) -> Value {
    let failure = outcome.as_ref().err();
    let exit_code = failure.map_or(Some(0), HookError::exit_code);
    encode(&ReportedHookResult {
        config_hash: config_hash.to_owned(),
        exit_code,
        outcome: failure.filter(|_| exit_code.is_none()).map(|error| error.reason().to_owned()),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn the_command_gets_the_directory_and_the_hash() {
        let dir = tempfile::tempdir().unwrap();
        let hook = Hook::new(
            "printf '%s %s' \"$DRIFTLESS_CONFIG_HASH\" \"$DRIFTLESS_CONFIG_DIR\" > $DRIFTLESS_CONFIG_DIR/told",
        );
        hook.run(Some(dir.path()), "abc").await.unwrap();
        let told = fs::read_to_string(dir.path().join("told")).unwrap();
        assert_eq!(told, format!("abc {}", dir.path().display()));
    }

    #[tokio::test]
    async fn exit_codes_and_signals_are_distinguished() {
        let failed = Hook::new("echo no >&2; exit 3").run(None, "h").await;
        assert_eq!(report("h", &failed), json!({"configHash": "h", "exitCode": 3}));
        assert!(matches!(failed, Err(HookError::Failed(3))));
        let killed = Hook::new("kill -9 $$").run(None, "h").await;
        assert!(matches!(killed, Err(HookError::Killed(9))));
        let missing = Hook::new("no-such-command-anywhere").run(None, "h").await;
        assert!(matches!(missing, Err(HookError::Failed(127))));
        assert_eq!(report("h", &Ok(())), json!({"configHash": "h", "exitCode": 0}));
    }

    #[tokio::test]
    async fn timeout_kills_the_whole_process_group() {
        let dir = tempfile::tempdir().unwrap();
        let command = "sleep 600 & echo $! > $DRIFTLESS_CONFIG_DIR/child; wait";
        // The limit lets the shell write the child's id even on a busy machine.
        let hook = Hook { command: command.to_owned(), timeout: Duration::from_secs(3) };
        let outcome = hook.run(Some(dir.path()), "h").await;
        assert!(matches!(outcome, Err(HookError::Command(CommandError::TimedOut(_)))));
        let child = fs::read_to_string(dir.path().join("child")).unwrap();
        let state = || fs::read_to_string(format!("/proc/{}/stat", child.trim()));
        // A killed process disappears only after its new parent has reaped it.
        let gone = || state().map_or(true, |stat| stat.contains(") Z ") || stat.contains(") X "));
        for _ in 0..1_000 {
            if gone() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("the child of the command is still running: {:?}", state());
    }

    #[tokio::test]
    async fn background_child_does_not_block_the_hook() {
        let hook = Hook { command: "sleep 5 & exit 0".to_owned(), timeout: Duration::from_secs(4) };
        hook.run(None, "h").await.unwrap();
    }

    #[tokio::test]
    async fn large_output_does_not_block_the_command() {
        let hook = Hook::new("head -c 3000000 /dev/zero; head -c 3000000 /dev/zero >&2; exit 3");
        assert!(matches!(hook.run(None, "h").await, Err(HookError::Failed(3))));
    }
}
