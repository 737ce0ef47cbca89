//! Per-key concurrency limits on a shared resource, such as connections or in-flight requests.
//!
//! With only a global limit, one peer could exhaust the resource. A per-key limit caps what each peer may use at a
//! time. Keys with no permits are removed, so the global limit also bounds memory use.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// A non-blocking counting semaphore per key, which limits each peer's concurrent use of a resource.
#[derive(Debug)]
pub struct Shares<K: Ord> {
    each_max: usize,
    held: Arc<Mutex<BTreeMap<K, Held>>>,
}

impl<K: Ord> Clone for Shares<K> {
    fn clone(&self) -> Self {
        Self { each_max: self.each_max, held: Arc::clone(&self.held) }
    }
}

#[derive(Debug, Default)]
struct Held {
    count: usize,
    /// Whether a warning that this key has reached its limit has already been logged.
    is_told: bool,
}

/// A permit for one unit of a per-key quota, released on drop.
#[derive(Debug)]
pub struct Share<K: Ord> {
    key: K,
    held: Arc<Mutex<BTreeMap<K, Held>>>,
}

impl<K: Ord + Clone + Debug> Shares<K> {
    /// Creates a quota that allows each key at most `per_key_max` permits at a time.
    pub fn new(each_max: usize) -> Self {
        Self { each_max, held: Arc::default() }
    }

    /// Acquires a permit for `key`, or returns `None` if `key` is at its limit.
    ///
    /// Only the first rejection is logged, until `key` has released all its permits. `what` names the resource in that
    /// warning.
    pub fn take(&self, key: K, what: &str) -> Option<Share<K>> {
        let mut all = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let held = all.entry(key.clone()).or_default();
        if held.count >= self.each_max {
            if !std::mem::replace(&mut held.is_told, true) {
                tracing::warn!(of = ?key, limit = self.each_max, what, "one peer has reached its limit; the node refuses more from it");
            }
            return None;
        }
        held.count += 1;
        Some(Share { key, held: Arc::clone(&self.held) })
    }
}

impl<K: Ord> Drop for Share<K> {
    fn drop(&mut self) {
        let mut all = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(held) = all.get_mut(&self.key) else { return };
        held.count -= 1;
        if held.count == 0 {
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
    fn one_holder_takes_its_part_and_leaves_the_others_theirs() {
        let shares = Shares::new(2);
        let eve: Vec<_> = (0..5).filter_map(|_| shares.take("eve", "connections")).collect();
        assert_eq!(eve.len(), 2);
        let mia = shares.take("mia", "connections").unwrap();
        drop(eve);
        assert!(shares.take("eve", "connections").is_some());
        drop(mia);
        assert!(shares.held.lock().unwrap().is_empty(), "a holder without a share is forgotten");
    }

    #[test]
    fn a_whole_network_has_one_share() {
        let network = |text: &str| network_of(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
        assert_ne!(network("10.0.0.1"), network("10.0.0.2"));
    }
}
