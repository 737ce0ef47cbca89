//! Buffers the epoch fences received from peers until they can be applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::event::ChainId;
use crate::event::record::boot_retirement::EpochFence;
use crate::ids::Author;
use crate::name::Scope;

/// Maximum number of pending epoch fences. Peers resend further ones in a later session.
const PENDING_FENCES_MAX: usize = 1_024;

/// Received epoch fences that cannot be applied yet: the latest of each author in each scope.
#[derive(Debug, Default)]
pub(in crate::replica) struct PendingFences(BTreeMap<(Scope, Author), PendingFence>);

/// A received epoch fence that cannot be applied yet.
#[derive(Debug)]
pub(in crate::replica) struct PendingFence {
    fence: EpochFence,
    bytes: Arc<[u8]>,
    /// Whether a peer sent it in the current merge call.
    is_new: bool,
    /// Number of merge calls in which peers sent it.
    offers: u32,
}

impl PendingFences {
    /// Returns whether a scope has any pending fence.
    pub(super) fn has_any_of(&self, scope: &Scope) -> bool {
        let mut pending = self.0.range((scope.clone(), Author::default())..);
        pending.next().is_some_and(|((pending, _), _)| pending == scope)
    }

    /// Returns whether a pending fence covers a chain or, for the pseudo-chain [`ChainId::fence`], the time `seq`.
    pub(in crate::replica) fn would_fence(&self, scope: &Scope, chain: &ChainId, seq: u64) -> bool {
        let Some(pending) = self.0.get(&(scope.clone(), chain.author)) else { return false };
        let before_ms = pending.fence.before_ms();
        chain.started_before(before_ms) || (chain.is_closing() && seq <= before_ms)
    }

    /// Buffers a received fence, unless a later one of its author is pending or the buffer is full.
    pub(in crate::replica) fn insert(&mut self, closing: EpochFence, bytes: &Arc<[u8]>) {
        let key = key(&closing);
        let known = self.0.get(&key);
        let known =
            known.map(|pending| (pending.fence.before_ms(), pending.offers + u32::from(!pending.is_new)));
        let has_room = known.is_some() || self.0.len() < PENDING_FENCES_MAX;
        let (known_ms, offers) = known.unwrap_or_default();
        if known_ms <= closing.before_ms() && has_room {
            let offers = if known_ms == closing.before_ms() { offers } else { 1 };
            self.0
                .insert(key, PendingFence { fence: closing, bytes: Arc::clone(bytes), is_new: true, offers });
        }
    }

    /// Removes and returns all pending fences. The caller [puts back](Self::put_back) those that must keep waiting.
    pub(in crate::replica) fn take(&mut self) -> impl Iterator<Item = PendingFence> + use<> {
        std::mem::take(&mut self.0).into_values()
    }

    /// Returns a fence that must keep waiting to the buffer.
    pub(in crate::replica) fn put_back(&mut self, pending: PendingFence) {
        self.0.insert(key(&pending.fence), pending);
    }

    /// Discards the pending fences of a scope.
    pub(in crate::replica) fn forget(&mut self, scope: &Scope) {
        self.0.retain(|(of, _), _| of != scope);
    }
}

impl PendingFence {
    /// Returns the decoded fence.
    pub(in crate::replica) fn fence(&self) -> &EpochFence {
        &self.fence
    }

    /// Returns the fence's encoded record.
    pub(in crate::replica) fn bytes(&self) -> &Arc<[u8]> {
        &self.bytes
    }

    /// Returns the number of merge calls in which peers sent the fence.
    pub(in crate::replica) fn offers(&self) -> u32 {
        self.offers
    }

    /// Returns whether a peer has sent the fence since the last call, and clears that flag.
    pub(in crate::replica) fn take_is_new(&mut self) -> bool {
        std::mem::take(&mut self.is_new)
    }
}

fn key(closing: &EpochFence) -> (Scope, Author) {
    (closing.scope().clone(), closing.chain().author)
}
