//! Connection limits: in total, for unauthenticated clients, and for unauthenticated clients per address.
//!
//! Each connection takes a file descriptor, as do the store, peers and the hook. A node that runs out of descriptors
//! cannot flush its store and exits, so connections get only what the open-file limit leaves after a reserve.
//!
//! When the total or the unauthenticated limit is reached, a new connection evicts the oldest unauthenticated one. Idle
//! unauthenticated connections are closed too. Legitimate clients authenticate within moments, and are never evicted
//! after that.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use driftless_identity::AccessError;
use driftless_identity::quota::{KeyedQuota, QuotaPermit, network_of};
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use super::credential::CredentialHolder;
use super::{
    CONNECTIONS_MAX, UNAUTHENTICATED_HEAD_TIMEOUT, UNAUTHENTICATED_MAX, UNAUTHENTICATED_PER_ADDRESS_MAX,
};

/// File descriptors reserved for uses other than API connections: two generations of the store, sockets, rendered files
/// and a hook's pipes. An idle hub has about 30 open.
pub const RESERVED_FILES: usize = 128;
/// Minimum number of connections, even with a low limit on open files.
const CONNECTIONS_MIN: usize = 16;
/// Maximum wait for an evicted connection to release its slot.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Effective connection limits of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ConnectionLimits {
    all: usize,
    unauthenticated: usize,
    unauthenticated_per_address: usize,
}

impl ConnectionLimits {
    /// Computes the limits from the number of files that may be open; `None` means no limit.
    fn of(files_max: Option<u64>) -> Self {
        let files_max = files_max.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
        let all = files_max.saturating_sub(RESERVED_FILES).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        let unauthenticated = UNAUTHENTICATED_MAX.min(all / 2);
        Self {
            all,
            unauthenticated,
            unauthenticated_per_address: UNAUTHENTICATED_PER_ADDRESS_MAX.min(unauthenticated / 2),
        }
    }
}

/// Admission control for incoming connections.
pub(super) struct ConnectionSlots {
    all: Arc<Semaphore>,
    unauthenticated: Arc<Semaphore>,
    per_address: KeyedQuota<IpAddr>,
    /// Eviction queue of accepted connections, oldest first. It may contain some that have since closed or
    /// authenticated.
    eviction_queue: Mutex<VecDeque<Weak<ConnectionSlot>>>,
    limits: ConnectionLimits,
}

impl ConnectionSlots {
    /// Creates slots sized to this process's open-file limit.
    pub(super) fn of_process() -> Self {
        let files_max = getrlimit(Resource::Nofile).current;
        let limits = ConnectionLimits::of(files_max);
        if limits.all < CONNECTIONS_MAX {
            tracing::info!(
                files_max,
                connections_max = limits.all,
                "the limit of open files is low: raise LimitNOFILE or `ulimit -n`"
            );
        }
        Self::new(limits)
    }

    fn new(limits: ConnectionLimits) -> Self {
        Self {
            all: Arc::new(Semaphore::new(limits.all)),
            unauthenticated: Arc::new(Semaphore::new(limits.unauthenticated)),
            per_address: KeyedQuota::new(limits.unauthenticated_per_address),
            eviction_queue: Mutex::default(),
            limits,
        }
    }

    /// Admits a new connection, evicting an unauthenticated one if necessary. Returns `None` if no slot is available;
    /// otherwise the permit holds the slot.
    pub(super) async fn admit(&self, peer: SocketAddr) -> Option<(OwnedSemaphorePermit, ConnectionHandle)> {
        let share =
            self.per_address.take(network_of(peer.ip()), "connections without a certificate or token")?;
        let held = self.take(&self.all).await?;
        let stranger = (self.take(&self.unauthenticated).await?, share);
        let place = Arc::new(ConnectionSlot {
            peer,
            unauthenticated: Mutex::new(Some(stranger)),
            verified: Mutex::default(),
            last_active: Mutex::new(Instant::now()),
            evict: Notify::new(),
            is_rejection_logged: AtomicBool::new(false),
        });
        let mut queue = self.eviction_queue.lock().unwrap_or_else(PoisonError::into_inner);
        if queue.len() >= 2 * self.limits.unauthenticated {
            queue.retain(|place| place.upgrade().is_some_and(|place| place.is_unauthenticated()));
        }
        queue.push_back(Arc::downgrade(&place));
        Some((held, ConnectionHandle(place)))
    }

    async fn take(&self, slots: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(slots).try_acquire_owned() {
            return Some(permit);
        }
        self.oldest_unauthenticated()?.evict.notify_one();
        timeout(EVICTION_TIMEOUT, Arc::clone(slots).acquire_owned()).await.ok()?.ok()
    }

    fn oldest_unauthenticated(&self) -> Option<Arc<ConnectionSlot>> {
        let mut queue = self.eviction_queue.lock().unwrap_or_else(PoisonError::into_inner);
        std::iter::from_fn(|| queue.pop_front())
            .filter_map(|place| place.upgrade())
            .find(|place| place.is_unauthenticated())
    }
}

/// Handle to a connection's slot, attached to requests without a client certificate so that a valid token can mark the
/// connection as authenticated.
#[derive(Clone)]
pub(crate) struct ConnectionHandle(Arc<ConnectionSlot>);

/// Slot for an unauthenticated connection, and one unit of its address's quota.
type UnauthenticatedPermits = (OwnedSemaphorePermit, QuotaPermit<IpAddr>);

struct ConnectionSlot {
    peer: SocketAddr,
    unauthenticated: Mutex<Option<UnauthenticatedPermits>>,
    /// Time of the last handshake, request or response.
    last_active: Mutex<Instant>,
    /// The hash of the access token that was last verified on this connection, and its holder.
    verified: Mutex<Option<(blake3::Hash, CredentialHolder)>>,
    evict: Notify,
    is_rejection_logged: AtomicBool,
}

impl ConnectionSlot {
    fn is_unauthenticated(&self) -> bool {
        self.unauthenticated.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }
}

impl ConnectionHandle {
    /// Marks the connection as authenticated, which releases its unauthenticated slot and exempts it from eviction.
    pub(crate) fn mark_authenticated(&self) {
        self.0.unauthenticated.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Records a handshake, request or response, which resets the idle timeout of an unauthenticated connection.
    pub(super) fn record_activity(&self) {
        *self.0.last_active.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Marks the connection as authenticated by an access token, whose signature later requests need not verify again.
    pub(crate) fn mark_verified(&self, token: &str, holder: &CredentialHolder) {
        self.mark_authenticated();
        *self.0.verified.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((blake3::hash(token.as_bytes()), Arc::clone(holder)));
    }

    /// Returns the holder of `token` if it is the last one verified, and has since neither expired nor been revoked.
    pub(crate) fn verified_holder(&self, token: &str) -> Option<CredentialHolder> {
        let (hash, holder) = self.0.verified.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        // A proxy sends the tokens of many users over one connection. Hashes are compared in constant time.
        (hash == blake3::hash(token.as_bytes()) && holder().is_some()).then_some(holder)
    }

    /// Completes when the connection is evicted, or has been idle for too long without authenticating.
    pub(super) async fn evicted(&self) {
        tokio::select! {
            () = self.0.evict.notified() => {}
            () = self.idle_timed_out() => {}
        }
    }

    async fn idle_timed_out(&self) {
        while self.0.is_unauthenticated() {
            let heard_at = *self.0.last_active.lock().unwrap_or_else(PoisonError::into_inner);
            let until = heard_at + UNAUTHENTICATED_HEAD_TIMEOUT;
            if until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
        std::future::pending().await
    }

    /// Logs a rejected bearer token, once per connection.
    pub(crate) fn log_rejected_token(&self, why: &AccessError) {
        if !self.0.is_rejection_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(peer = %self.0.peer, %why, "a bearer token was refused");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn limits_always_reserve_file_descriptors_for_store() {
        let all = ConnectionLimits { all: 4_096, unauthenticated: 1_024, unauthenticated_per_address: 256 };
        assert_eq!(ConnectionLimits::of(None), all);
        assert_eq!(ConnectionLimits::of(Some(4_096 + RESERVED_FILES as u64)), all);
        let usual = ConnectionLimits { all: 896, unauthenticated: 448, unauthenticated_per_address: 224 };
        assert_eq!(ConnectionLimits::of(Some(1_024)), usual);
        assert_eq!(ConnectionLimits::of(Some(64)).all, 16);
    }

    #[tokio::test]
    async fn oldest_unauthenticated_connection_is_evicted_first() {
        let places = ConnectionSlots::new(ConnectionLimits {
            all: 3,
            unauthenticated: 3,
            unauthenticated_per_address: 3,
        });
        let peer = |host: u8| SocketAddr::from(([10, 0, 0, host], 9));
        let known = places.admit(peer(1)).await.unwrap();
        known.1.mark_authenticated();
        let first = places.admit(peer(2)).await.unwrap();
        let second = places.admit(peer(3)).await.unwrap();
        let leaving = tokio::spawn(async move {
            first.1.evicted().await;
            drop(first);
        });

        let third = places.admit(peer(4)).await.expect("the first stranger leaves");

        leaving.await.unwrap();
        let stays = |newcomer: &ConnectionHandle| newcomer.evicted().now_or_never().is_none();
        assert!(stays(&known.1) && stays(&second.1));
        second.1.mark_authenticated();
        third.1.mark_authenticated();
        assert!(places.admit(peer(5)).await.is_none(), "no known caller leaves");
        drop(known);
        assert!(places.admit(peer(5)).await.is_some());
    }

    #[tokio::test]
    async fn verified_token_is_reused_only_for_itself_and_while_it_is_valid() {
        let places = ConnectionSlots::new(ConnectionLimits::of(None));
        let (_place, connection) = places.admit(SocketAddr::from(([127, 0, 0, 1], 9))).await.unwrap();
        let caller = Arc::new(crate::Caller { name: "user/mia".into(), roles: vec![], site: None });
        let until_revoked = Arc::downgrade(&caller);
        let holder: CredentialHolder = Arc::new(move || until_revoked.upgrade().as_deref().cloned());
        connection.mark_verified("token of mia", &holder);
        assert!(connection.verified_holder("token of mia").is_some());
        assert!(connection.verified_holder("token of ann").is_none());
        drop(caller);
        assert!(connection.verified_holder("token of mia").is_none());
    }

    #[tokio::test]
    async fn idle_timeout_closes_only_unauthenticated_connections() {
        let places = ConnectionSlots::new(ConnectionLimits {
            all: 3,
            unauthenticated: 3,
            unauthenticated_per_address: 3,
        });
        let (_place, newcomer) = places.admit(SocketAddr::from(([10, 0, 0, 1], 9))).await.unwrap();
        let leaves = || newcomer.evicted().now_or_never().is_some();
        assert!(!leaves());
        let long_ago = Instant::now() - UNAUTHENTICATED_HEAD_TIMEOUT;
        *newcomer.0.last_active.lock().unwrap() = long_ago;
        assert!(leaves());
        newcomer.record_activity();
        assert!(!leaves());
        *newcomer.0.last_active.lock().unwrap() = long_ago;
        newcomer.mark_authenticated();
        assert!(!leaves());
    }
}
