//! Store compaction, which reclaims unused disk space.
//!
//! - If a store is mostly garbage, the node rewrites it incrementally, one small step per second.
//! - `driftless compact` first prunes all events that checkpoints have replaced, and then rewrites the store
//!   immediately. Its steps interleave with the writer thread's other work.
//! - The backup made before a format or engine migration is removed after a week.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use driftless_api::{Metric, MetricKind, StatusError};
use driftless_core::store::{CompactionStatus, DiskStore, Store as _, StoreError};
use driftless_fleet::clock::now_ms;
use driftless_fleet::node_replica::NodeReplica;
use serde_json::{Value, json};

use crate::Runtime;
use crate::owner::DaemonNode;

/// How long the backup from before a format or engine migration is kept, so that operators can roll back.
const BACKUP_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Interval at which the node checks the age of backups.
const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

/// Delay in milliseconds before a failed rewrite of the store is retried.
const REWRITE_RETRY_MS: u64 = 60 * 60 * 1_000;

impl DaemonNode {
    /// Takes one step of rewriting the store, if that is in progress or due.
    pub(crate) fn rewrite_if_due(&mut self) {
        if self.now_ms() >= self.rewrites.due_at_ms
            && let Err(error) = self.rewrite(false)
        {
            tracing::error!(%error, "the store is mostly garbage, and its compaction failed; the node tries again in an hour");
        }
    }

    fn rewrite(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        let outcome = self.replica.rewrite_store(is_wanted);
        if outcome.is_err() {
            self.rewrites.due_at_ms = self.now_ms() + REWRITE_RETRY_MS;
        }
        if matches!(outcome, Ok(CompactionStatus::Done)) {
            self.rewrites.done += 1;
            tracing::info!(bytes = self.replica.store().space().disk_bytes, "the store was compacted");
        }
        outcome
    }

    /// Runs one compaction step, or fails if free disk space is below the reserve. A store error stops the node.
    fn compact_some<R>(
        &mut self,
        step: impl FnOnce(&mut NodeReplica) -> Result<R, StoreError>,
    ) -> Result<R, StatusError> {
        self.check_disk_space();
        if let Some(no_room) = self.replica.no_room() {
            return Err(StatusError::insufficient_storage(no_room.to_string()));
        }
        step(&mut self.replica).map_err(|error| {
            let status = StatusError::internal(&error);
            self.record_store_error(Err(error));
            status
        })
    }
}

impl Runtime {
    /// Prunes all events that checkpoints have replaced, and rewrites the store. Returns its live and on-disk sizes
    /// before and after.
    pub(crate) async fn compact(&self) -> Result<Value, StatusError> {
        let stopped = |_| StatusError::unavailable("the node is stopping");
        let space = async || {
            let space = self.owner.read_async(|node| node.replica.store().space()).await.map_err(stopped)?;
            Ok::<_, StatusError>(json!({"liveBytes": space.live_bytes, "diskBytes": space.disk_bytes}))
        };
        let before = space().await?;
        // Fix the position now, so that concurrent writes cannot prolong the compaction.
        let begun =
            |node: &DaemonNode| (node.replica.position(), node.replica.scopes().cloned().collect::<Vec<_>>());
        let (position, scopes) = self.owner.read_async(begun).await.map_err(stopped)?;
        let settle =
            move |node: &mut DaemonNode| node.compact_some(|replica| replica.flush_segments_until(position));
        while self.owner.write_async(settle).await.map_err(stopped)?? {}
        for scope in scopes {
            let drop_covered =
                move |node: &mut DaemonNode| node.compact_some(|replica| replica.compact_scope(&scope));
            self.owner.write_async(drop_covered).await.map_err(stopped)??;
        }
        let mut is_wanted = true;
        loop {
            let step = self.owner.write_async(move |node| node.rewrite(is_wanted)).await.map_err(stopped)?;
            match step {
                Ok(CompactionStatus::UnderWay) => is_wanted = false,
                Ok(CompactionStatus::Idle | CompactionStatus::Done) => break,
                Err(error @ StoreError::NoRoomToRewrite { .. }) => {
                    return Err(StatusError::insufficient_storage(error.to_string()));
                }
                Err(error) => return Err(StatusError::internal(error)),
            }
        }
        Ok(json!({"before": before, "after": space().await?}))
    }
}

pub(crate) fn metrics(node: &DaemonNode) -> Vec<Metric> {
    let help = "Times that compaction rewrote the store without its garbage.";
    vec![Metric::one("driftless_store_rewrites", help, MetricKind::Counter, node.rewrites.done as f64)]
}

/// Removes the backups of a store once they are old enough.
pub(crate) async fn remove_backups(store: PathBuf) {
    loop {
        if let Err(error) = remove_older(&store, now_ms()) {
            tracing::warn!(%error, store = %store.display(), "the backup of the store from before its migration cannot be removed");
        }
        tokio::time::sleep(BACKUP_CHECK_INTERVAL).await;
    }
}

fn remove_older(store: &Path, now_ms: u64) -> std::io::Result<()> {
    for backup in DiskStore::backups(store)? {
        let made = backup.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        if Duration::from_millis(now_ms).saturating_sub(made) > BACKUP_RETENTION {
            std::fs::remove_dir_all(&backup)?;
            tracing::info!(backup = %backup.display(), "the backup of the store from before its migration was removed");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn backup_is_removed_after_a_week() {
        let dir = tempfile::tempdir().unwrap();
        let backup = dir.path().join("before-format-2");
        let generation = dir.path().join("generation.1");
        for kept in [&backup, &generation] {
            std::fs::create_dir(kept).unwrap();
            std::fs::write(kept.join("db"), "events").unwrap();
        }
        let day_ms = 24 * 60 * 60 * 1_000;
        remove_older(dir.path(), now_ms() + 6 * day_ms).unwrap();
        assert!(backup.exists());
        remove_older(dir.path(), now_ms() + 8 * day_ms).unwrap();
        assert!(!backup.exists() && generation.exists());
    }
}
