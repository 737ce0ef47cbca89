//! Records when edges get in sync and when they reach a target number of events.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::bail;
use tokio::time::sleep;

/// Interval at which completion is polled. Edges record their own arrival times, so it delays only the next step.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for all edges to arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);

/// Targets shared with all edges, and the times at which the edges reached them.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// Number of profile events at which an edge records its arrival.
    target: AtomicU64,
    /// Number of profile events that an edge must store to count as in sync.
    needed: AtomicU64,
    /// Number of the current reconnect round.
    round: AtomicU64,
    reached: Mutex<Vec<Instant>>,
    /// For each synced edge, when it dialled and when it was in sync.
    synced: Mutex<Vec<(Instant, Instant)>>,
}

impl Arrivals {
    /// Sets the number of events at which edges record their arrival, and clears earlier arrivals.
    pub(super) fn set_target(&self, events: u64) {
        lock(&self.reached).clear();
        self.target.store(events, Ordering::Release);
    }

    /// Starts a reconnect round, in which edges count as in sync once they store `events` events.
    pub(super) fn start_round(&self, events: u64) {
        lock(&self.synced).clear();
        self.needed.store(events, Ordering::Release);
        self.round.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the number of the current reconnect round.
    pub(super) fn round(&self) -> u64 {
        self.round.load(Ordering::Acquire)
    }

    /// Returns whether an edge with `events` events counts as in sync.
    pub(super) fn suffices(&self, events: u64) -> bool {
        events >= self.needed.load(Ordering::Acquire)
    }

    /// Records an edge's arrival if `events` reaches the target. `noted` is the last target that this edge recorded, so
    /// that it counts once.
    pub(super) fn note(&self, noted: &mut u64, events: u64) {
        let target = self.target.load(Ordering::Acquire);
        if events >= target && *noted < target {
            *noted = target;
            lock(&self.reached).push(Instant::now());
        }
    }

    /// Records that an edge is in sync, with the time at which it dialled.
    pub(super) fn in_sync(&self, dialled: Instant) {
        lock(&self.synced).push((dialled, Instant::now()));
    }

    /// Waits until `edges` edges are in sync, and returns when each dialled and when it was in sync.
    pub(super) async fn all_synced(&self, edges: usize) -> anyhow::Result<Vec<(Instant, Instant)>> {
        all(&self.synced, edges, "in sync").await
    }

    /// Waits until `edges` edges have reached the target, and returns when each did.
    pub(super) async fn all_reached(&self, edges: usize) -> anyhow::Result<Vec<Instant>> {
        all(&self.reached, edges, "up to date").await
    }
}

async fn all<T: Copy>(instants: &Mutex<Vec<T>>, edges: usize, what: &str) -> anyhow::Result<Vec<T>> {
    let started = Instant::now();
    loop {
        let arrived = lock(instants).len();
        if arrived >= edges {
            return Ok(lock(instants).clone());
        }
        if started.elapsed() > ARRIVAL_TIMEOUT {
            bail!("{arrived} of {edges} edges are {what} after {} s", ARRIVAL_TIMEOUT.as_secs());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn lock<T>(instants: &Mutex<Vec<T>>) -> std::sync::MutexGuard<'_, Vec<T>> {
    instants.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn edge_is_counted_once_per_target() {
        let arrivals = Arrivals::default();
        let mut first = 0;
        let mut second = 0;
        arrivals.set_target(10);
        arrivals.note(&mut first, 9);
        arrivals.note(&mut first, 10);
        arrivals.note(&mut first, 11);
        arrivals.note(&mut second, 12);
        assert_eq!(arrivals.all_reached(2).await.expect("both").len(), 2);
        arrivals.set_target(12);
        arrivals.note(&mut second, 12);
        assert_eq!(arrivals.all_reached(1).await.expect("the second").len(), 1, "the first holds 11 only");
    }
}
