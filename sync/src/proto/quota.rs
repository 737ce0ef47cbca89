//! Ingest quota for sites' nodes: a leaky bucket per key, with a large burst and a low sustained rate.
//!
//! Every authorised event is stored and forwarded, because all replicas must converge. The quota therefore applies
//! where events enter the fleet: a site's node that exceeds it loses its session, and may reconnect after a back-off.
//! This only delays events and never invalidates one; what one replica accepted, all others accept from it. Hubs have
//! no quota, because their events entered elsewhere.
//!
//! The limits are far above what a site writes, even after a year offline, because checkpoints keep its history small.

use std::collections::BTreeMap;

use driftless_core::event::pack::Unpacked;
use driftless_core::ids::Author;

use super::interest::{PeerInfo, PeerKind};
use super::limits::EngineLimits;
use super::reason::Reason;

/// Fixed quota cost of a new chain, which stays forever in the version vectors and in the documents that it writes.
const CHAIN_BYTES: u64 = 1 << 10;
/// Divisor of the cost of events relayed for other nodes of the site, because one node carries the uplink for all of
/// them.
const RELAYED_COST_DIVISOR: u64 = 8;
/// How long a node is refused after exceeding its quota. Its bucket drains in the meantime.
const BACKOFF_MS: u64 = 3_600_000;

/// Recent quota usage of sites' nodes, by key. Nodes whose bucket is empty have no entry.
#[derive(Debug, Default)]
pub(crate) struct IngestQuotas(BTreeMap<Author, QuotaUsage>);

#[derive(Debug, Clone, Copy, Default)]
struct QuotaUsage {
    bytes: u64,
    at_ms: u64,
    /// Time until which the node's sessions are refused.
    blocked_until_ms: u64,
}

/// Returns the quota cost of a peer's records in bytes. Only records of its own site count, because a site's node
/// writes nowhere else.
pub(crate) fn weight(peer: &PeerInfo, records: &[Unpacked]) -> u64 {
    let PeerKind::Site { namespace, site, .. } = &peer.kind else { return 0 };
    let of_site = records.iter().filter(|unpacked| unpacked.record.scope().belongs_to(namespace, site));
    let begins = |unpacked: &Unpacked| if unpacked.record.first_seq() == 1 { CHAIN_BYTES } else { 0 };
    let weight = |unpacked: &Unpacked| {
        let bytes = unpacked.bytes.len() as u64 + begins(unpacked);
        if unpacked.record.chain().author == peer.key { bytes } else { bytes / RELAYED_COST_DIVISOR }
    };
    of_site.map(weight).sum()
}

impl IngestQuotas {
    /// Charges `bytes` to a peer's quota. Fails, and starts the back-off, if the quota is exceeded.
    pub(crate) fn spend(
        &mut self,
        peer: &PeerInfo,
        bytes: u64,
        now_ms: u64,
        limits: &EngineLimits,
    ) -> Result<(), Reason> {
        if bytes == 0 {
            return Ok(());
        }
        let spent = self.0.entry(peer.key).or_default();
        let bytes = spent.level(now_ms, limits).saturating_add(bytes);
        let is_over = bytes > limits.site_bytes_max;
        let blocked_until_ms = if is_over { now_ms + BACKOFF_MS } else { spent.blocked_until_ms };
        *spent = QuotaUsage { bytes: bytes.min(limits.site_bytes_max), at_ms: now_ms, blocked_until_ms };
        if is_over { Err(exceeded(limits)) } else { Ok(()) }
    }

    /// Returns the reason to refuse a peer that is still in its back-off.
    pub(crate) fn refusal(&self, peer: &PeerInfo, now_ms: u64, limits: &EngineLimits) -> Option<Reason> {
        let is_blocked = self.0.get(&peer.key).is_some_and(|spent| now_ms < spent.blocked_until_ms);
        is_blocked.then(|| exceeded(limits))
    }

    /// Removes the entries whose bucket has drained and whose back-off has ended.
    pub(crate) fn sweep(&mut self, now_ms: u64, limits: &EngineLimits) {
        self.0.retain(|_, spent| spent.level(now_ms, limits) > 0 || now_ms < spent.blocked_until_ms);
    }
}

impl QuotaUsage {
    /// Returns the bytes that are still in the bucket at `now_ms`.
    fn level(self, now_ms: u64, limits: &EngineLimits) -> u64 {
        let passed_ms = now_ms.saturating_sub(self.at_ms);
        self.bytes.saturating_sub(passed_ms.saturating_mul(limits.site_bytes_per_second) / 1_000)
    }
}

fn exceeded(limits: &EngineLimits) -> Reason {
    Reason::Allowance { bytes_max: limits.site_bytes_max }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::event::record::LogRecord;
    use driftless_core::name::Kind;
    use driftless_core::store::MemoryStore;
    use driftless_core::testing;
    use serde_json::json;

    use super::*;

    fn node(number: u16) -> PeerInfo {
        let kind = PeerKind::Site { namespace: "acme".into(), site: "s".into(), node: format!("n{number}") };
        PeerInfo { key: testing::author(number), kind, dialled: false }
    }

    #[test]
    fn relayed_events_weigh_less_than_own_ones() {
        let fleet = testing::enrolled(&[], &[("acme", "s", 1)]);
        let mut till = testing::open(MemoryStore::new(), 1, 1);
        testing::carry(&fleet, &mut till);
        testing::put(&mut till, Kind::Machine, "acme", "s.m1", json!({"spec": {"os": "x".repeat(5_000)}}));
        till.commit().unwrap();
        let scope = node(1).kind.own_scope().unwrap();
        let entry = till.log(&scope, 0, usize::MAX).unwrap().entries.pop().unwrap();
        let record = LogRecord::decode(testing::fleet(), &entry.bytes).unwrap();
        let records = [Unpacked { bytes: entry.bytes, record }];
        let [own, relayed] = [1, 2].map(|number| weight(&node(number), &records));
        assert!(own > 5_000 + CHAIN_BYTES, "{own}");
        assert_eq!(relayed, own / RELAYED_COST_DIVISOR);
    }

    #[test]
    fn peer_over_its_quota_may_reconnect_after_an_hour() {
        let peer = node(1);
        let limits = EngineLimits {
            site_bytes_max: 10_000_000,
            site_bytes_per_second: 1_000,
            ..EngineLimits::default()
        };
        let mut allowances = IngestQuotas::default();
        // A site's normal daily writes never accumulate.
        for round in 0..100_000 {
            assert_eq!(allowances.spend(&peer, 100, round * 100, &limits), Ok(()));
        }
        let now_ms = 10_000_000;
        assert_eq!(allowances.spend(&peer, 9_999_000, now_ms, &limits), Ok(()));
        assert_eq!(allowances.refusal(&peer, now_ms, &limits), None, "it had that much");
        assert_eq!(allowances.spend(&peer, 20_000_000, now_ms, &limits), Err(exceeded(&limits)));
        assert_eq!(allowances.refusal(&peer, now_ms + BACKOFF_MS - 1, &limits), Some(exceeded(&limits)));
        let back_ms = now_ms + BACKOFF_MS;
        assert_eq!(allowances.refusal(&peer, back_ms, &limits), None);
        assert_eq!(allowances.spend(&peer, 3_600_000, back_ms, &limits), Ok(()));
        assert_eq!(allowances.spend(&peer, 1, back_ms, &limits), Err(exceeded(&limits)));
        allowances.sweep(back_ms + 20_000_000, &limits);
        assert!(allowances.0.is_empty(), "in the end nothing is remembered");
    }
}
