//! Checkpointing of the documents that a site writes, which bounds the length of their history.

use std::collections::{BTreeMap, BTreeSet};

use driftless_control::Stopping;
use driftless_core::name::Document;
use driftless_core::replica::CheckpointPolicy;
use driftless_fleet::node_replica::NodeReplica;
use driftless_identity::principal::SiteIdentity;

use super::write;
use crate::AgentNode;

/// Number of further changes to a document after which a failed checkpoint is retried.
const CHANGES_BEFORE_RETRY: u64 = 64;

/// Tracks which of the site's own documents have changed and may need a checkpoint.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    changed: BTreeSet<Document>,
    /// Documents whose checkpoint failed, and the number of changes until the next attempt.
    retry_after: BTreeMap<Document, u64>,
}

impl Checkpoints {
    /// Marks a changed document as a checkpoint candidate, if this site owns it and no retry is pending.
    pub(super) fn record_change(&mut self, place: &SiteIdentity, document: &Document) {
        let own = document.is_site_written()
            && document.namespace() == place.namespace
            && document.owner() == Some(&place.site);
        if !own {
            return;
        }
        match self.retry_after.get_mut(document) {
            Some(changes) if *changes > 1 => *changes -= 1,
            _ => {
                self.retry_after.remove(document);
                self.changed.insert(document.clone());
            }
        }
    }

    /// Drops the candidates whose history is too short to need a checkpoint.
    pub(super) fn keep_due(&mut self, held: &NodeReplica) {
        self.changed.retain(|document| is_due(held, document));
    }

    /// Writes a checkpoint for each candidate that [`Self::keep_due`] retained.
    pub(super) async fn write_due(&mut self, backend: &dyn AgentNode) -> Result<(), Stopping> {
        for document in std::mem::take(&mut self.changed) {
            let name = document.clone();
            let now_ms = backend.now_ms();
            let written = write(backend, move |held| held.checkpoint(&name, now_ms)).await?;
            if let Err(error) = written {
                tracing::warn!(%document, %error, "no checkpoint could be written");
                self.retry_after.insert(document, CHANGES_BEFORE_RETRY);
            }
        }
        Ok(())
    }
}

fn is_due(held: &NodeReplica, document: &Document) -> bool {
    // Unreadable documents are repaired elsewhere, and reported by their readers.
    held.is_checkpoint_due(document, CheckpointPolicy::default()).unwrap_or(false)
}
