//! Fences a node's old writer epochs, so that no state grows with the number of restarts of a site's nodes.
//!
//! A node fences its own epochs when it has many. [`Replica::fence_old_epochs`] first checkpoints the documents that
//! depend on them, then writes the fence. A replica that receives a fence applies it once it would lose nothing of
//! those epochs.
//!
//! Events may remain uncompacted even after everything that the fence's author stored has arrived. A clone of the node
//! wrote those without the author seeing them, and the fence invalidates them. The clone rewrites their surviving
//! values in a newer epoch.

use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::event::version_vector::VersionVector;
use crate::name::Scope;
use crate::replica::Replica;
use crate::replica::storage::catalog::is_fenced_by;
use crate::replica::write::WriteError;

/// Maximum number of checkpoints per call of [`Replica::fence_old_epochs`], which is a few milliseconds of work.
const CHECKPOINTS_PER_CALL: usize = 32;

/// How many of its writer epochs a node leaves unfenced in a site's scope.
///
/// A partitioned clone of the node loses nothing as long as the original restarts no more often than that meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochFencePolicy {
    /// Number of unfenced writer epochs above which the oldest are fenced.
    pub boots_max: usize,
    /// Number of most recent writer epochs that stay unfenced then.
    pub boots_kept: usize,
}

impl Default for EpochFencePolicy {
    fn default() -> Self {
        Self { boots_max: 32, boots_kept: 8 }
    }
}

impl Replica {
    /// Fences this node's oldest writer epochs in a site's scope if there are more than `policy` allows.
    ///
    /// Writes a few checkpoints per call, and returns true if it must be called again. Running it once per start is
    /// enough. The changes are staged until [`Replica::commit`].
    ///
    /// The node must first fetch any of its own events that peers store and its disk lacks, or the fence would drop
    /// them.
    pub fn fence_old_epochs(
        &mut self,
        scope: &Scope,
        policy: EpochFencePolicy,
        time_ms: u64,
    ) -> Result<bool, WriteError> {
        self.check_writable()?;
        let author = self.author();
        let Some(mut before_ms) = self.fence_cutoff(scope, policy) else { return Ok(false) };
        // A checkpoint would omit unreadable events, which peers may still have, so they must be repaired first.
        let scrubbed = self.integrity.scrub_scope(&mut self.documents, scope);
        self.poison_on_error(scrubbed)?;
        if self.documents.storage.missing.has_missing(scope) {
            return Ok(false);
        }
        let mut written = 0;
        for (document, state) in self.documents.uncompacted_documents(scope, &author, before_ms)? {
            if written == CHECKPOINTS_PER_CALL {
                return Ok(true);
            }
            match self.checkpoint(&document, time_ms) {
                // A document on which no event ever took effect needs no checkpoint.
                Ok(checkpoint) => written += usize::from(checkpoint.is_some()),
                // The document is too large for a checkpoint, so the epochs that it depends on stay unfenced.
                Err(WriteError::Checkpoint(_)) => {
                    let needed_ms = state.oldest_uncompacted_epoch(&author, before_ms).unwrap_or(before_ms);
                    before_ms = before_ms.min(needed_ms);
                }
                Err(error) => return Err(error),
            }
        }
        let Some(state) = self.documents.storage.catalog.scope(scope) else { return Ok(false) };
        if !state.vector.iter().any(|(chain, _)| is_fenced_by(&chain, &author, before_ms)) {
            return Ok(false);
        }
        let stays = |(chain, _): &(ChainId, _)| {
            chain.boot.started_ms().is_some() && !is_fenced_by(chain, &author, before_ms)
        };
        let held: VersionVector = state.vector.iter().filter(stays).collect();
        let closing = self.documents.storage.signer.sign_fence(
            self.documents.storage.fleet,
            scope.clone(),
            before_ms,
            held,
        );
        let bytes = LogRecord::Closing(Box::new(closing.clone())).encode().into();
        self.documents.storage.close_group();
        let taken = self.admission.apply_fence(&mut self.documents, &closing, &bytes);
        self.poison_on_error(taken)?;
        Ok(false)
    }

    /// Returns the time before which this node should fence its writer epochs in a scope, or `None` if it has few
    /// enough.
    fn fence_cutoff(&self, scope: &Scope, policy: EpochFencePolicy) -> Option<u64> {
        let own = self
            .storage()
            .catalog
            .scope(scope)?
            .vector
            .iter()
            .filter(|(chain, _)| chain.author == self.author());
        let mut started: Vec<u64> = own.filter_map(|(chain, _)| chain.boot.started_ms()).collect();
        started.sort_unstable();
        let first_kept = started.len().checked_sub(policy.boots_kept.max(1))?;
        let before_ms = started[first_kept].min(self.boot().started_ms()?);
        (started.len() > policy.boots_max).then_some(before_ms)
    }

    /// Returns the time before which this node has fenced its writer epochs in a scope, in milliseconds since 1970.
    ///
    /// It is 0 if the node has fenced none.
    pub fn closed_before(&self, scope: &Scope) -> u64 {
        self.storage().catalog.scope(scope).map_or(0, |state| state.vector.closed_before(&self.author()))
    }
}

#[cfg(test)]
mod tests;
