//! Traits that each system in the peer comparison implements, so that one workload can drive them all.

/// A system under comparison: a hub and its followers. Dropping it kills the hub.
pub(super) trait System {
    type Client: SystemClient;
    type Follower: SystemFollower;

    /// Starts the hub, reusing its data and addresses on a restart. Returns its process id and a client once it serves.
    async fn start(&mut self) -> anyhow::Result<(u32, Self::Client)>;

    /// Sends SIGKILL to the hub and waits for it to exit.
    async fn kill(&mut self) -> anyhow::Result<()>;

    /// Starts follower `number`, reusing its data on a restart. With `is_counted`, it connects through the
    /// byte-counting relay.
    async fn follow(&mut self, number: usize, is_counted: bool) -> anyhow::Result<Self::Follower>;

    /// Returns the UDP or TCP payload bytes that the relay has forwarded in both directions.
    fn counted_bytes(&self) -> u64;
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

    /// Reads the value of a document from the follower's own copy.
    async fn read(&self, document: usize) -> anyhow::Result<Option<u64>>;

    /// Calls `seen` with each new value of document 0. Returns only on error.
    async fn watch(&self, seen: impl Fn(u64)) -> anyhow::Result<()>;

    /// Stops the follower gracefully.
    async fn stop(self) -> anyhow::Result<()>;
}
