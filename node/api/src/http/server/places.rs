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
use driftless_identity::quota::{Share, Shares, network_of};
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use super::{CONNECTIONS_MAX, STRANGER_HEAD_TIMEOUT, STRANGERS_MAX, STRANGERS_PER_ADDRESS_MAX};

/// File descriptors reserved for uses other than API connections: two generations of the store, sockets, rendered files
/// and a hook's pipes. An idle hub has about 30 open.
pub const RESERVED_FILES: usize = 128;
/// Minimum number of connections, even with a low limit on open files.
const CONNECTIONS_MIN: usize = 16;
/// Maximum wait for an evicted connection to release its slot.
const LEAVING_MAX: Duration = Duration::from_secs(1);

/// Effective connection limits of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Limits {
    all: usize,
    strangers: usize,
    strangers_per_address: usize,
}

impl Limits {
    /// Computes the limits from the number of files that may be open; `None` means no limit.
    fn of(files_max: Option<u64>) -> Self {
        let files_max = files_max.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
        let all = files_max.saturating_sub(RESERVED_FILES).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        let strangers = STRANGERS_MAX.min(all / 2);
        Self { all, strangers, strangers_per_address: STRANGERS_PER_ADDRESS_MAX.min(strangers / 2) }
    }
}

/// Admission control for incoming connections.
pub(super) struct Places {
    all: Arc<Semaphore>,
    strangers: Arc<Semaphore>,
    each: Shares<IpAddr>,
    /// Eviction queue of accepted connections, oldest first. It may contain some that have since closed or
    /// authenticated.
    came: Mutex<VecDeque<Weak<Place>>>,
    limits: Limits,
}

impl Places {
    /// Creates slots sized to this process's open-file limit.
    pub(super) fn of_process() -> Self {
        let files_max = getrlimit(Resource::Nofile).current;
        let limits = Limits::of(files_max);
        if limits.all < CONNECTIONS_MAX {
            tracing::info!(
                files_max,
                connections_max = limits.all,
                "the limit of open files is low: raise LimitNOFILE or `ulimit -n`"
            );
        }
        Self::new(limits)
    }

    fn new(limits: Limits) -> Self {
        Self {
            all: Arc::new(Semaphore::new(limits.all)),
            strangers: Arc::new(Semaphore::new(limits.strangers)),
            each: Shares::new(limits.strangers_per_address),
            came: Mutex::default(),
            limits,
        }
    }

    /// Admits a new connection, evicting an unauthenticated one if necessary. Returns `None` if no slot is available;
    /// otherwise the permit holds the slot.
    pub(super) async fn admit(&self, peer: SocketAddr) -> Option<(OwnedSemaphorePermit, Newcomer)> {
        let share = self.each.take(network_of(peer.ip()), "connections without a certificate or token")?;
        let held = self.take(&self.all).await?;
        let stranger = (self.take(&self.strangers).await?, share);
        let place = Arc::new(Place {
            peer,
            stranger: Mutex::new(Some(stranger)),
            heard_at: Mutex::new(Instant::now()),
            leave: Notify::new(),
            is_told: AtomicBool::new(false),
        });
        let mut came = self.came.lock().unwrap_or_else(PoisonError::into_inner);
        if came.len() >= 2 * self.limits.strangers {
            came.retain(|place| place.upgrade().is_some_and(|place| place.is_strange()));
        }
        came.push_back(Arc::downgrade(&place));
        Some((held, Newcomer(place)))
    }

    async fn take(&self, room: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(room).try_acquire_owned() {
            return Some(permit);
        }
        self.first_stranger()?.leave.notify_one();
        timeout(LEAVING_MAX, Arc::clone(room).acquire_owned()).await.ok()?.ok()
    }

    fn first_stranger(&self) -> Option<Arc<Place>> {
        let mut came = self.came.lock().unwrap_or_else(PoisonError::into_inner);
        std::iter::from_fn(|| came.pop_front())
            .filter_map(|place| place.upgrade())
            .find(|place| place.is_strange())
    }
}

/// Handle to a connection's slot, attached to requests without a client certificate so that a valid token can mark the
/// connection as authenticated.
#[derive(Clone)]
pub(crate) struct Newcomer(Arc<Place>);

/// Slot for an unauthenticated connection, and one unit of its address's quota.
type Stranger = (OwnedSemaphorePermit, Share<IpAddr>);

struct Place {
    peer: SocketAddr,
    stranger: Mutex<Option<Stranger>>,
    /// Time of the last handshake, request or response.
    heard_at: Mutex<Instant>,
    leave: Notify,
    is_told: AtomicBool,
}

impl Place {
    fn is_strange(&self) -> bool {
        self.stranger.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }
}

impl Newcomer {
    /// Marks the connection as authenticated, which releases its unauthenticated slot and exempts it from eviction.
    pub(crate) fn is_known(&self) {
        self.0.stranger.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Records a handshake, request or response, which resets the idle timeout of an unauthenticated connection.
    pub(super) fn is_heard(&self) {
        *self.0.heard_at.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Completes when the connection is evicted, or has been idle for too long without authenticating.
    pub(super) async fn has_to_leave(&self) {
        tokio::select! {
            () = self.0.leave.notified() => {}
            () = self.is_silent() => {}
        }
    }

    async fn is_silent(&self) {
        while self.0.is_strange() {
            let heard_at = *self.0.heard_at.lock().unwrap_or_else(PoisonError::into_inner);
            let until = heard_at + STRANGER_HEAD_TIMEOUT;
            if until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
        std::future::pending().await
    }

    /// Logs a rejected bearer token, once per connection.
    pub(crate) fn is_refused(&self, why: &AccessError) {
        if !self.0.is_told.swap(true, Ordering::Relaxed) {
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
    fn the_store_keeps_its_files_whatever_the_limit() {
        let all = Limits { all: 4_096, strangers: 1_024, strangers_per_address: 256 };
        assert_eq!(Limits::of(None), all);
        assert_eq!(Limits::of(Some(4_096 + RESERVED_FILES as u64)), all);
        let usual = Limits { all: 896, strangers: 448, strangers_per_address: 224 };
        assert_eq!(Limits::of(Some(1_024)), usual);
        assert_eq!(Limits::of(Some(64)).all, 16);
    }

    #[tokio::test]
    async fn the_first_stranger_makes_room_and_known_callers_stay() {
        let places = Places::new(Limits { all: 3, strangers: 3, strangers_per_address: 3 });
        let peer = |host: u8| SocketAddr::from(([10, 0, 0, host], 9));
        let known = places.admit(peer(1)).await.unwrap();
        known.1.is_known();
        let first = places.admit(peer(2)).await.unwrap();
        let second = places.admit(peer(3)).await.unwrap();
        let leaving = tokio::spawn(async move {
            first.1.has_to_leave().await;
            drop(first);
        });

        let third = places.admit(peer(4)).await.expect("the first stranger leaves");

        leaving.await.unwrap();
        let stays = |newcomer: &Newcomer| newcomer.has_to_leave().now_or_never().is_none();
        assert!(stays(&known.1) && stays(&second.1));
        second.1.is_known();
        third.1.is_known();
        assert!(places.admit(peer(5)).await.is_none(), "no known caller leaves");
        drop(known);
        assert!(places.admit(peer(5)).await.is_some());
    }

    #[tokio::test]
    async fn a_silent_stranger_leaves_and_a_known_caller_stays() {
        let places = Places::new(Limits { all: 3, strangers: 3, strangers_per_address: 3 });
        let (_place, newcomer) = places.admit(SocketAddr::from(([10, 0, 0, 1], 9))).await.unwrap();
        let leaves = || newcomer.has_to_leave().now_or_never().is_some();
        assert!(!leaves());
        let long_ago = Instant::now() - STRANGER_HEAD_TIMEOUT;
        *newcomer.0.heard_at.lock().unwrap() = long_ago;
        assert!(leaves());
        newcomer.is_heard();
        assert!(!leaves());
        *newcomer.0.heard_at.lock().unwrap() = long_ago;
        newcomer.is_known();
        assert!(!leaves());
    }
}
