//! Fast-forward of peers that are strictly behind, without exchanging version vectors.
//!
//! Such a peer's state of a scope is an earlier state of this node, so its digest identifies it exactly. This node
//! walks its log backwards until the digest matches, and sends everything after that point at once. Version vectors are
//! exchanged only if each side has events that the other lacks.

use driftless_core::event::version_vector::VersionVector;
use driftless_core::log::EarlierLogState;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::StoreError;

use super::ScopeExchange;
use crate::proto::frame::ScopeSummary;
use crate::proto::reconciliation::iblt::IbltItem;
use crate::proto::reconciliation::summary::{first_bytes, item};
use crate::proto::session::PeerSession;

/// Maximum number of events to walk back when the peer's event count is known. The walk costs about as much as sending
/// those events; beyond the limit, version vectors are cheaper than a failed search.
const EVENTS_MAX: u64 = 16_384;
/// Maximum number of events to walk back when the peer's event count is unknown, so that every step needs a hash.
const EVENTS_UNCOUNTED_MAX: u64 = 64;

impl ScopeExchange {
    /// Queues the events that a peer lacks, if its digest matches an earlier state of the scope here. Returns whether
    /// it did.
    pub(super) fn try_fast_forward(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        held: &ScopeSummary,
        replica: &Replica,
    ) -> Result<bool, StoreError> {
        let since = self.holdings.vector(scope, replica).events().saturating_sub(held.events);
        let mut is_match = |then: &VersionVector| first_bytes(&then.digest().0) == held.digest;
        let earlier = match since {
            _ if *held == ScopeSummary::default() => Some(EarlierLogState::default()),
            0..=EVENTS_MAX => replica.earlier(scope, since..=since, &mut is_match)?,
            _ => None,
        };
        Ok(earlier.is_some_and(|earlier| self.send_since(session, scope, earlier, replica)))
    }

    /// Does the same as `try_fast_forward` for a digest recovered from the peer's IBLT, which has no event count.
    pub(super) fn try_fast_forward_item(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        held: &IbltItem,
        replica: &Replica,
    ) -> Result<bool, StoreError> {
        let mut is_match = |then: &VersionVector| item(scope, &then.digest()) == *held;
        let earlier = replica.earlier(scope, 1..=EVENTS_UNCOUNTED_MAX, &mut is_match)?;
        Ok(earlier.is_some_and(|earlier| self.send_since(session, scope, earlier, replica)))
    }

    fn send_since(
        &mut self,
        session: &mut PeerSession,
        scope: &Scope,
        held: EarlierLogState,
        replica: &Replica,
    ) -> bool {
        let own = self.holdings.vector(scope, replica);
        // A peer that lost its own events must detect that, which requires a version vector.
        let key = session.peer.key;
        if own.iter().any(|(chain, head)| chain.author == key && !held.vector.covers(&chain, head.seq)) {
            return false;
        }
        self.send_after(session, scope, held, replica);
        true
    }
}
