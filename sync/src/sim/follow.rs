//! Measures the propagation latency of individual changes, until their whole audience stores them durably.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::event::ChainId;
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::FaultyStore;

use super::node::{Audience, NodeId};

/// Maximum number of changes tracked at a time. Further ones are ignored.
const FOLLOWED_MAX: usize = 1_024;

/// A tracked change that some nodes still lack.
#[derive(Debug)]
pub(crate) struct PropagatingChange {
    pub(crate) chain: ChainId,
    pub(crate) seq: u64,
    /// Time at which the change was durable on its first node.
    pub(crate) at_ms: u64,
    pub(crate) audience: Audience,
    /// Nodes that do not store the change yet.
    pub(crate) lacking: BTreeSet<NodeId>,
}

/// Tracks changes that are still propagating, and records their latencies.
#[derive(Debug, Default)]
pub(crate) struct PropagationTracker {
    in_progress: BTreeMap<Scope, Vec<PropagatingChange>>,
    followed: usize,
    /// Latency from the origin to each other node for every change, in order of arrival.
    took_ms: BTreeMap<Audience, Vec<u64>>,
}

impl PropagationTracker {
    pub(crate) fn follow(&mut self, scope: Scope, change: PropagatingChange) {
        if self.followed < FOLLOWED_MAX && !change.lacking.is_empty() {
            self.followed += 1;
            self.in_progress.entry(scope).or_default().push(change);
        }
    }

    /// Records that a node has made changes of these scopes durable.
    ///
    /// The time until `away_until`, in which the node was offline, does not count.
    pub(crate) fn committed(
        &mut self,
        (node, replica): (NodeId, &Replica<FaultyStore>),
        scopes: &BTreeSet<Scope>,
        (now, away_until): (u64, u64),
    ) {
        if self.in_progress.is_empty() {
            return;
        }
        for scope in scopes {
            let Some(changes) = self.in_progress.get_mut(scope) else { continue };
            let held = replica.vector(scope);
            for change in changes.iter_mut().filter(|change| held.covers(&change.chain, change.seq)) {
                if change.lacking.remove(&node) {
                    let since = change.at_ms.max(away_until).min(now);
                    self.took_ms.entry(change.audience).or_default().push(now - since);
                }
            }
            changes.retain(|change| !change.lacking.is_empty());
            if changes.is_empty() {
                self.in_progress.remove(scope);
            }
        }
        self.followed = self.in_progress.values().map(Vec::len).sum();
    }

    /// Returns the propagation latencies measured for an audience, in milliseconds.
    pub(crate) fn took_ms(&self, audience: Audience) -> &[u64] {
        self.took_ms.get(&audience).map_or(&[], Vec::as_slice)
    }

    /// Returns the number of tracked changes that have not reached their whole audience.
    pub(crate) fn in_progress(&self) -> usize {
        self.followed
    }
}
