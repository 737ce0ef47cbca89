//! `migrate-store` converts the store of a stopped node to another storage engine.

use clap::Args;
use driftless_core::store::{DiskOptions, DiskStore, Store as _, StoreEngine};

use crate::cli::arguments::Global;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Convert a stopped node's store to another storage engine
///
/// The default engine is sled, which writes less for small status reports. redb needs about 60 % of the disk space and
/// is still maintained, but after a crash it reads its whole file before the node starts. Both engines store the same
/// data.
///
/// The migration needs disk space for both stores. If it is interrupted, the old store is unchanged. The old store is
/// kept for a week.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless migrate-store --to redb --data-dir /var/lib/driftless
  driftless migrate-store --to sled --data-dir edge")]
pub struct MigrateStore {
    /// Target engine: sled or redb
    #[arg(long, value_name = "ENGINE")]
    pub to: StoreEngine,
}

impl MigrateStore {
    pub(in crate::cli) fn run(self, global: &Global) -> Result<(), CliError> {
        let dir = data_dir(global);
        let to = self.to;
        let store = dir.join("store");
        if !store.is_dir() {
            let text = format!("{} has no store: the node has never run", dir.display());
            return Err(CliError::Refused(text));
        }
        let to_failure = |error| crate::cli::commands::daemon_failure(&error);
        let Some(backup) = DiskStore::migrate(&store, to).map_err(to_failure)? else {
            return print::out(&format!("the store already uses {to}\n"));
        };
        let bytes = DiskStore::open(&store, DiskOptions::default()).map_err(to_failure)?.space().disk_bytes;
        let backup = backup.display();
        print::out(&format!("the store now uses {to}, and has {bytes} bytes; the old store is in {backup}\n"))
    }
}
