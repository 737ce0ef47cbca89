//! Decides when to checkpoint the documents that a site writes about itself.
//!
//! A document's state tracks the size of its uncompacted events, so the decision needs no log read.

use crate::document::DocumentState;
use crate::name::Document;
use crate::replica::Replica;
use crate::store::StoreError;

/// How much history a document may accumulate before a checkpoint replaces it.
///
/// The history must also be at least twice the document's size, so that checkpoints of a large document with small
/// changes do not dominate the writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Number of uncompacted events of one document at which a checkpoint is due.
    pub events_max: u64,
    /// Size in bytes of one document's uncompacted events at which a checkpoint is due.
    pub bytes_max: u64,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        Self { events_max: 64, bytes_max: 32 << 10 }
    }
}

impl CheckpointPolicy {
    fn is_due(self, state: &DocumentState) -> bool {
        let kept = state.kept();
        let much = kept.events >= self.events_max || kept.bytes >= self.bytes_max;
        // The latest checkpoint counts as an event, and on its own must not trigger another.
        much && kept.events > 1 && kept.bytes >= state.bytes().saturating_mul(HISTORY_RATIO_MIN)
    }
}

/// Minimum ratio of a document's history size to its state size for a checkpoint to be worthwhile.
const HISTORY_RATIO_MIN: u64 = 2;

impl Replica {
    /// Returns whether this node should checkpoint a document now.
    ///
    /// That requires a site-written document, a history beyond the policy's limits, and that this node wrote it last,
    /// so that a site's nodes do not all checkpoint it. Loads the document's state, which is cached after a write.
    pub fn is_checkpoint_due(
        &self,
        document: &Document,
        policy: CheckpointPolicy,
    ) -> Result<bool, StoreError> {
        if !document.is_site_written() {
            return Ok(false);
        }
        let Some(state) = self.documents.load(document)? else { return Ok(false) };
        let last = state.last().and_then(|last| state.origin(&last.id));
        Ok(last.is_some_and(|last| last.chain.author == self.author()) && policy.is_due(&state))
    }
}
