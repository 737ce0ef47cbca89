//! Runs CLI commands and asserts on their output.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::TestHost;

/// Exit code and captured output of a finished command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) command: String,
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandResult {
    /// Runs the binary under test with a data directory, on the default host.
    pub(crate) fn of(data_dir: &Path, arguments: &[&str], input: &str) -> Self {
        Self::at(&TestHost::default(), data_dir, arguments, input)
    }

    /// Runs the binary under test with a data directory, on the given host.
    pub(crate) fn at(host: &TestHost, data_dir: &Path, arguments: &[&str], input: &str) -> Self {
        Self::of_command(host.command().arg("--data-dir").arg(data_dir).args(arguments), input)
    }

    /// Runs any command to completion, passing `input` on standard input.
    pub(crate) fn of_command(command: &mut Command, input: &str) -> Self {
        without_settings(command);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        // Ignore errors: a command may close its input without reading it.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        Self {
            command: format!("{command:?}"),
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Asserts that the command exited with 0.
    #[track_caller]
    pub(crate) fn ok(self) -> Self {
        assert_eq!(self.code, 0, "{}\n{}{}", self.command, self.stdout, self.stderr);
        self
    }

    /// Asserts that the command exited with `code`, without a panic, and that its standard error contains all of
    /// `words`.
    #[track_caller]
    pub(crate) fn refused(self, code: i32, words: &[&str]) -> Self {
        assert_eq!(self.code, code, "{}\n{}{}", self.command, self.stdout, self.stderr);
        for word in words {
            assert!(self.stderr.contains(word), "{}\nexpected {word:?} in:\n{}", self.command, self.stderr);
        }
        assert!(!self.stderr.contains("panicked"), "{}\n{}", self.command, self.stderr);
        self
    }

    /// Returns standard output as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout)
            .unwrap_or_else(|error| panic!("{}: {error}\n{}", self.command, self.stdout))
    }
}

/// Removes `DRIFTLESS_*` variables and `KUBECONFIG` from a command, so that the test's own environment cannot affect
/// it.
pub(crate) fn without_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DRIFTLESS_") || name == "KUBECONFIG" {
            command.env_remove(&name);
        }
    }
}
