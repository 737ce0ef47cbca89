//! Per-key concurrency limits on a shared resource, such as connections or in-flight requests.
//!
//! With only a global limit, one peer could exhaust the resource. A per-key limit caps what each peer may use at a
//! time. Keys with no permits are removed, so the global limit also bounds memory use.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

#[doc(hidden)]
pub use crate::compat::quota::*;

/// A non-blocking counting semaphore per key, which limits each peer's concurrent use of a resource.
#[derive(Debug)]
pub struct KeyedQuota<K: Ord> {
    per_key_max: usize,
    usage: Arc<Mutex<BTreeMap<K, KeyUsage>>>,
}

impl<K: Ord> Clone for KeyedQuota<K> {
    fn clone(&self) -> Self {
        Self { per_key_max: self.per_key_max, usage: Arc::clone(&self.usage) }
    }
}

#[derive(Debug, Default)]
struct KeyUsage {
    count: usize,
    /// Whether a warning that this key has reached its limit has already been logged.
    has_warned: bool,
}

/// A permit for one unit of a per-key quota, released on drop.
#[derive(Debug)]
pub struct QuotaPermit<K: Ord> {
    key: K,
    usage: Arc<Mutex<BTreeMap<K, KeyUsage>>>,
}

impl<K: Ord + Clone + Debug> KeyedQuota<K> {
    /// Creates a quota that allows each key at most `per_key_max` permits at a time.
    pub fn new(per_key_max: usize) -> Self {
        Self { per_key_max, usage: Arc::default() }
    }

    /// Acquires a permit for `key`, or returns `None` if `key` is at its limit.
    ///
    /// Only the first rejection is logged, until `key` has released all its permits. `what` names the resource in that
    /// warning.
    pub fn take(&self, key: K, what: &str) -> Option<QuotaPermit<K>> {
        let mut all = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        let usage = all.entry(key.clone()).or_default();
        if usage.count >= self.per_key_max {
            if !std::mem::replace(&mut usage.has_warned, true) {
                tracing::warn!(of = ?key, limit = self.per_key_max, what, "one peer has reached its limit; the node refuses more from it");
            }
            return None;
        }
        usage.count += 1;
        Some(QuotaPermit { key, usage: Arc::clone(&self.usage) })
    }
}

impl<K: Ord> Drop for QuotaPermit<K> {
    fn drop(&mut self) {
        let mut all = self.usage.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(usage) = all.get_mut(&self.key) else { return };
        usage.count -= 1;
        if usage.count == 0 {
            all.remove(&self.key);
        }
    }
}

/// Returns the key under which per-peer quotas count an address: the whole address for IPv4, and the /64 prefix for
/// IPv6, because a single host can use any address in its /64.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            IpAddr::V6([a, b, c, d, 0, 0, 0, 0].into())
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn limit_of_one_key_does_not_affect_others() {
        let shares = KeyedQuota::new(2);
        let eve: Vec<_> = (0..5).filter_map(|_| shares.take("eve", "connections")).collect();
        assert_eq!(eve.len(), 2);
        let mia = shares.take("mia", "connections").unwrap();
        drop(eve);
        assert!(shares.take("eve", "connections").is_some());
        drop(mia);
        assert!(shares.usage.lock().unwrap().is_empty(), "a holder without a share is forgotten");
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        let network = |text: &str| network_of(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
        assert_ne!(network("10.0.0.1"), network("10.0.0.2"));
    }
}
