//! Helpers shared across the harness: one-shot child processes with a JSON result, and default options for edges.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::Context;
use driftless::daemon::EdgeOptions;
use serde_json::Value;
use tokio::io::AsyncWriteExt;

/// Any free port on loopback.
pub(crate) const ANY: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Runs this program as a child process in the given role, and parses its standard output as JSON.
pub(crate) fn run_child<'a, T: serde::de::DeserializeOwned>(
    role: impl IntoIterator<Item = &'a std::ffi::OsStr>,
) -> anyhow::Result<T> {
    let mut command = std::process::Command::new(std::env::current_exe()?);
    command.arg("child").args(role).stdin(std::process::Stdio::null()).stderr(std::process::Stdio::inherit());
    let output = command.output()?;
    anyhow::ensure!(output.status.success(), "the child process failed: {}", output.status);
    serde_json::from_slice(&output.stdout).context("parsing the child process's output")
}

/// Returns the options for a benchmark edge, which listens on free loopback ports.
pub(crate) fn edge_options(dir: &Path, join: Option<String>, hubs: Vec<String>) -> EdgeOptions {
    EdgeOptions { node: Some("n1".to_owned()), listen: ANY, api: ANY, join, hubs, ..EdgeOptions::new(dir) }
}

pub(crate) async fn print_reply(reply: Value) -> anyhow::Result<()> {
    let mut stdout = tokio::io::stdout();
    stdout.write_all(format!("{reply}\n").as_bytes()).await?;
    Ok(stdout.flush().await?)
}
