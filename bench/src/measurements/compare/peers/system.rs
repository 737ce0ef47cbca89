//! Traits that each system in the peer comparison implements, so that one workload can drive them all.

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A system under comparison: a hub and its followers. Dropping it kills the hub.
pub(super) trait System {
    type Client: SystemClient;
    type Follower: SystemFollower;

    /// Starts the hub, reusing its data and addresses on a restart. Returns its process ids and a client.
    async fn start(&mut self) -> anyhow::Result<(Vec<u32>, Self::Client)>;

    /// Sends SIGKILL to the hub and waits for it to exit.
    async fn kill(&mut self) -> anyhow::Result<()>;

    /// Starts follower `number`, reusing its data on a restart. With `is_counted`, it connects through the
    /// byte-counting relay.
    async fn follow(&mut self, number: usize, is_counted: bool) -> anyhow::Result<Self::Follower>;

    /// Returns the UDP or TCP payload bytes that the relay has forwarded in both directions.
    fn counted_bytes(&self) -> anyhow::Result<u64> {
        bail!("the system has no relay")
    }

    /// Makes changes `pause` apart, and returns the milliseconds until the hub knew that `sites` sites ran each.
    async fn apply(&self, _sites: usize, _changes: u64, _pause: Duration) -> anyhow::Result<Vec<f64>> {
        bail!("the system applies no configuration")
    }
}

/// A client of the compared system's hub, shared by all concurrent writers.
pub(super) trait SystemClient {
    /// Creates a document with the value 0.
    async fn create(&self, document: usize) -> anyhow::Result<()>;

    /// Changes the value of a document, and waits for the hub's acknowledgement.
    async fn change(&self, document: usize, value: u64) -> anyhow::Result<()>;

    /// Reads the value of a document.
    async fn read(&self, document: usize) -> anyhow::Result<Option<u64>>;
}

/// A replica or watcher that follows the compared system's hub.
pub(super) trait SystemFollower {
    /// Returns the follower's process id, or `None` if it has no process of its own.
    fn pid(&self) -> Option<u32>;

    /// Returns the number of events that a watcher has received, or `None` for a replica.
    fn events(&self) -> Option<u64> {
        None
    }

    /// Reads the value of document 0 from the follower's own copy.
    async fn read(&self) -> anyhow::Result<Option<u64>>;

    /// Calls `seen` with each new value of document 0. Returns only on error.
    async fn watch(&self, seen: impl Fn(u64)) -> anyhow::Result<()>;

    /// Stops the follower gracefully.
    async fn stop(self) -> anyhow::Result<()>;
}

/// A follower without a process or disk: a task of the driver that watches all documents at the hub.
pub(super) struct WatchingFollower {
    pub(super) progress: watch::Receiver<WatchProgress>,
    pub(super) task: JoinSet<anyhow::Result<()>>,
}

/// What a watcher has received.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WatchProgress {
    pub(super) events: u64,
    /// The value of document 0.
    pub(super) value: Option<u64>,
    /// The revision after which a watch of etcd resumes.
    pub(super) revision: u64,
}

impl SystemFollower for WatchingFollower {
    fn pid(&self) -> Option<u32> {
        None
    }

    fn events(&self) -> Option<u64> {
        Some(self.progress.borrow().events)
    }

    async fn read(&self) -> anyhow::Result<Option<u64>> {
        self.progress.has_changed().context("the watch ended")?;
        Ok(self.progress.borrow().value)
    }

    async fn watch(&self, seen: impl Fn(u64)) -> anyhow::Result<()> {
        let mut progress = self.progress.clone();
        loop {
            progress.changed().await?;
            progress.borrow().value.into_iter().for_each(&seen);
        }
    }

    async fn stop(mut self) -> anyhow::Result<()> {
        let ended = self.task.try_join_next();
        self.task.shutdown().await;
        ended.unwrap_or(Ok(Ok(())))?
    }
}
