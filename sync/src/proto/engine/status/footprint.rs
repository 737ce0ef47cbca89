//! Memory accounting for the engine's per-peer state.

use std::collections::BTreeSet;
use std::sync::Arc;

use driftless_core::event::ChainId;
use driftless_core::event::version_vector::{ChainHead, VersionVector};
use driftless_core::name::Scope;

use crate::proto::engine::SyncEngine;
use crate::proto::interest::SessionId;
use crate::proto::session::PeerSession;
use crate::proto::session::queue::{InFlight, SendCursor};
use crate::proto::session::scopes::ScopeSync;

/// Counts and estimated size of the engine's per-peer state. Shared version vectors count once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Number of sessions.
    pub sessions: usize,
    /// Number of per-scope sync states, over all sessions.
    pub scopes: usize,
    /// Number of chains in all version vectors, including this node's own.
    pub chains: usize,
    /// Number of log cursors of scopes with events still to send.
    pub cursors: usize,
    /// Bytes of frames that are sent but not acknowledged. The frames themselves are not retained.
    pub in_flight_bytes: usize,
    /// Estimated memory use in bytes, excluding the overhead of allocators and trees.
    pub bytes: usize,
}

impl SyncEngine {
    /// Measures the engine's per-peer state. Visits every session.
    pub fn footprint(&self) -> Footprint {
        let mut found = Footprint::default();
        let mut seen = BTreeSet::new();
        let mut vectors =
            |vector: &Arc<VersionVector>| if seen.insert(Arc::as_ptr(vector)) { vector.len() } else { 0 };
        found.chains += self.exchange.holdings.vectors().values().map(&mut vectors).sum::<usize>();
        let mut places = 0;
        for session in self.sessions.values() {
            let scopes = &session.scopes;
            let queue = &session.queue;
            found.sessions += 1;
            found.scopes += scopes.len();
            found.cursors += queue.pending().len();
            found.in_flight_bytes += queue.in_flight_bytes();
            found.chains += scopes.vectors().map(&mut vectors).sum::<usize>();
            places += queue.in_flight().len() * size_of::<InFlight>();
            let parts = queue.in_flight().iter().flat_map(|frame| &frame.heads);
            places += parts.map(|(_, places)| places.len() * size_of::<(ChainId, u64)>()).sum::<usize>();
        }
        found.bytes = found.sessions * size_of::<(SessionId, PeerSession)>()
            + found.scopes * size_of::<(Scope, ScopeSync)>()
            + self.exchange.holdings.vectors().len() * size_of::<(Scope, Arc<VersionVector>)>()
            + found.chains * size_of::<(ChainId, ChainHead)>()
            + found.cursors * size_of::<(Scope, SendCursor)>()
            + places;
        found
    }
}
