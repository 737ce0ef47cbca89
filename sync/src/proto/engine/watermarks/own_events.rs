//! Confirms the provisional events that a hub must confirm itself, because no peer can.
//!
//! - *Deferred writes* are local writes made during a transfer. They are confirmed with the events that they may depend
//!   on.
//! - *Abandoned events* came from a transfer that nothing can complete, because their author is revoked or is this hub,
//!   which has lost the rest. They are confirmed once no source has offered more for a while.
//!
//! Other provisional events wait for their author's hub to return. They block no later change meanwhile.

use driftless_core::event::ChainId;
use driftless_core::event::watermark::Watermark;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;

use crate::proto::this_node::ThisNode;

/// Time for which abandoned events must stay unchanged. Peers reconnect within it after a restart.
const ABANDONED_MS: u64 = 10_000;

/// A hub's deferred writes and abandoned events.
#[derive(Debug, Default)]
pub(super) struct OwnEvents {
    /// The oldest deferred writes, and the provisional heads of their scopes at that time.
    deferred: Option<(Watermark, Watermark)>,
    /// The abandoned heads, and when they are confirmed.
    abandoned: Option<(Watermark, u64)>,
    /// Whether `abandoned` reflects the last commit.
    is_current: bool,
}

impl OwnEvents {
    pub(super) fn committed(&mut self) {
        self.is_current = false;
    }

    pub(super) fn timeout_ms(&self) -> Option<u64> {
        self.abandoned.as_ref().filter(|_| self.is_current).map(|(_, at_ms)| *at_ms)
    }

    /// Confirms what is due. `is_receiving` says whether a transfer from another hub is open.
    pub(super) fn advance(&mut self, is_receiving: bool, node: &ThisNode, replica: &mut Replica) {
        if !node.is_hub() {
            return;
        }
        replica.defer_writes(is_receiving);
        if !replica.is_catching_up() {
            *self = Self::default();
            return;
        }
        self.confirm_deferred(is_receiving, replica);
        if is_receiving {
            self.is_current = false;
        } else {
            self.confirm_abandoned(node.now_ms, replica);
        }
    }

    fn confirm_deferred(&mut self, is_receiving: bool, replica: &mut Replica) {
        let writes = replica.deferred_writes();
        if writes.is_empty() || !is_receiving {
            self.deferred = None;
            return replica.confirm(&writes.clone());
        }
        let (writes, past) = self.deferred.get_or_insert_with(|| {
            let is_past = |(scope, chain, _): &(&Scope, ChainId, u64)| {
                writes.has_scope(scope) && writes.get(scope, chain).is_none()
            };
            (writes.clone(), replica.provisional_heads().filter(is_past).collect())
        });
        let boundary = replica.provisional_boundary();
        if past
            .iter()
            .all(|(scope, chain, seq)| boundary.get(scope, &chain).is_none_or(|complete| complete >= seq))
        {
            replica.confirm(writes);
            self.deferred = None;
        }
    }

    fn confirm_abandoned(&mut self, now_ms: u64, replica: &mut Replica) {
        if !std::mem::replace(&mut self.is_current, true) {
            let is_abandoned = |(_, chain, _): &(&Scope, ChainId, u64)| {
                chain.author.0 == replica.fleet().0
                    || chain.author == replica.author()
                    || replica.authority().is_revoked(&chain.author)
            };
            let heads: Watermark = replica.provisional_heads().filter(is_abandoned).collect();
            if self.abandoned.as_ref().is_none_or(|(known, _)| *known != heads) {
                self.abandoned = (!heads.is_empty()).then_some((heads, now_ms + ABANDONED_MS));
            }
        }
        if let Some((heads, _)) = self.abandoned.take_if(|(_, at_ms)| *at_ms <= now_ms) {
            tracing::warn!(
                scopes = heads.scopes().count(),
                "no peer can complete some events of this hub or of a revoked key; sites apply them as they are"
            );
            replica.confirm(&heads);
        }
    }
}
