//! `fsck` checks the store of a node that is not running.
//!
//! The checks are those of [`check`], which changes nothing in the store.

use std::path::PathBuf;

use clap::Args;
use driftless_core::replica::{FsckReport, ReplicaConfig, check};
use driftless_core::store::{DiskOptions, DiskStore};
use driftless_daemon::new_boot;
use driftless_identity::NodeIdentity;
use serde_json::json;

use crate::cli::arguments::Global;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Check the store of a stopped node
///
/// Exit code 0: the store is intact; 1: the store is damaged; 2: the check failed. Each line of output describes one
/// fault and its consequence.
///
/// The command reads the whole store, and verifies checksums, signatures, chains, log order, version vectors, and every
/// document against its events. It repairs nothing, because a running node does that itself. Like a node at startup, it
/// first converts a store of an older format, and backs up one with unreadable segments.
///
/// For a running node, use `verify --read`, which compares its store with those of other nodes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless fsck /var/lib/driftless
  driftless fsck --data-dir hub
  driftless fsck edge -o json")]
pub struct Fsck {
    /// The node's data directory [default: that of --data-dir]
    #[arg(value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl Fsck {
    /// Runs the checks, and returns whether the store has damage.
    pub(in crate::cli) fn run(self, global: &Global) -> Result<bool, CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let dir = self.dir.unwrap_or_else(|| data_dir(global));
        let identity = NodeIdentity::load(&dir)?;
        let store_dir = dir.join("store");
        if !store_dir.is_dir() {
            let text = format!("{} has no store: the node has never run", dir.display());
            return Err(CliError::Refused(text));
        }
        let to_failure = |error: &dyn std::error::Error| crate::cli::commands::daemon_failure(error);
        let store =
            DiskStore::open(&store_dir, DiskOptions::default()).map_err(|error| to_failure(&error))?;
        let key = identity.key.signing_key().clone();
        let boot = new_boot(identity.is_hub()).map_err(|error| to_failure(&error))?;
        let config = ReplicaConfig { fleet: identity.fleet, key, boot };
        let checked = check(store, config).map_err(|error| to_failure(&error))?;
        show(&checked, &output)?;
        Ok(!checked.findings.is_empty())
    }
}

fn show(checked: &FsckReport, output: &OutputFormat) -> Result<(), CliError> {
    let FsckReport { records, scopes, events, documents, findings, more } = checked;
    if !output.wants_table() {
        let findings: Vec<String> = findings.iter().map(ToString::to_string).collect();
        let answer = json!({
            "whole": findings.is_empty(), "records": records, "scopes": scopes, "events": events,
            "documents": documents, "findings": findings, "more": more,
        });
        return print::out_as(output, &render_objects(&[answer], true, output, false)?);
    }
    let mut text: String = findings.iter().map(|finding| format!("{finding}\n")).collect();
    if *more > 0 {
        text.push_str(&format!("and {more} more\n"));
    }
    let verdict = if findings.is_empty() { "the store is whole" } else { "the store is damaged" };
    text.push_str(&format!(
        "{verdict}: {records} records, {events} events of {scopes} scopes, {documents} documents checked\n"
    ));
    print::out(&text)
}
