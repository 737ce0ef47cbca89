//! `compact` frees the disk space that a store does not need.

use clap::Args;
use driftless_core::replica::{Replica, ReplicaConfig};
use driftless_core::store::{CompactionStatus, DiskOptions, DiskStore, Store as _, StoreUsage};
use driftless_daemon::new_boot;
use driftless_identity::NodeIdentity;
use driftless_model::request::RequestPath;
use serde_json::{Value, json};

use crate::cli::arguments::Global;
use crate::cli::client::context::CliSession;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Compact a node's store to its minimum size
///
/// The node prunes every event that a checkpoint replaces, and then rewrites the store without overwritten and deleted
/// records. All events that still have an effect are kept.
///
/// A node does both automatically once they are worthwhile. This command runs them now, while the node keeps serving.
/// Until it ends, the disk needs space for a second copy of the store, in addition to the disk reserve.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless compact
  driftless compact --data-dir edge --stopped")]
pub struct Compact {
    /// Compact the store in --data-dir directly, while the node is stopped
    #[arg(long)]
    pub stopped: bool,
}

impl Compact {
    pub(in crate::cli) async fn run(self, global: &Global) -> Result<(), CliError> {
        let answer = if self.stopped {
            compact_stopped(global)?
        } else {
            CliSession::open(global)?.post(&RequestPath::new("/v1/compact"), &json!({})).await?
        };
        let bytes = |when: &str, what: &str| answer[when][what].as_u64().unwrap_or_default();
        print::out(&format!(
            "{} bytes on disk, {} before; {} of them records\n",
            bytes("after", "diskBytes"),
            bytes("before", "diskBytes"),
            bytes("after", "liveBytes"),
        ))
    }
}

fn compact_stopped(global: &Global) -> Result<Value, CliError> {
    let dir = data_dir(global);
    let identity = NodeIdentity::load(&dir)?;
    let to_failure = |error: &dyn std::error::Error| crate::cli::commands::daemon_failure(error);
    let store =
        DiskStore::open(&dir.join("store"), DiskOptions::default()).map_err(|error| to_failure(&error))?;
    let before = store.space();
    // Opening the store can restore quarantined events and then write new ones, so it needs a fresh writer epoch.
    let boot = new_boot(identity.is_hub()).map_err(|error| to_failure(&error))?;
    let config = ReplicaConfig { fleet: identity.fleet, key: identity.key.signing_key().clone(), boot };
    let mut replica = Replica::open(store, config).map_err(|error| to_failure(&error))?;
    replica.compact().map_err(|error| to_failure(&error))?;
    replica.flush_store().map_err(|error| to_failure(&error))?;
    let mut is_wanted = true;
    while replica.rewrite_store(is_wanted).map_err(|error| to_failure(&error))? == CompactionStatus::UnderWay
    {
        is_wanted = false;
    }
    let json = |space: StoreUsage| json!({"liveBytes": space.live_bytes, "diskBytes": space.disk_bytes});
    Ok(json!({"before": json(before), "after": json(replica.store().space())}))
}
