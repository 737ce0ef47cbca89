//! The messages between a benchmark and its child processes, each sent as one line of JSON.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The first line of a child that listens for QUIC connections.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChildReady {
    pub(crate) quic: SocketAddr,
}

/// A command to a hub in a child process.
#[derive(Serialize, Deserialize)]
pub(crate) enum BenchHubCommand {
    /// Issues a join token for an edge of one site, and replies with a `CreatedToken`.
    SiteToken { site: String },
    /// Issues a join token for the edges of `uses` new sites, and replies with a `CreatedToken`.
    NewSitesToken { uses: u32 },
    /// Creates profiles, and replies with the total number of profile events.
    CreateProfiles { profiles: usize },
    /// Creates documents of several kinds, and replies with a [`CorpusSize`].
    Fill { documents: usize },
    /// Changes a field of a profile, and replies with null once the change is durable.
    Change { profile: usize, value: u64 },
    /// Changes profiles from concurrent writers, and replies with a [`BurstResult`].
    Burst { changes: u64, profiles: u64, writers: u64 },
    /// Replies with the total number of profile events.
    CountEvents,
    /// Replies with the number of connected peers without replication lag.
    CountSyncedPeers,
}

/// The size of the documents that every site replicates.
#[derive(Serialize, Deserialize)]
pub(crate) struct CorpusSize {
    /// The number of events in the catalog and the profiles.
    pub(crate) events: u64,
    /// The number of signature groups of those events.
    pub(crate) groups: usize,
    /// The number of events that a site needs before it has its configuration.
    pub(crate) configuration_events: u64,
    /// The size of the documents as JSON, compressed with zstd.
    pub(crate) compressed_json_bytes: usize,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BurstResult {
    /// The total number of profile events after the burst.
    pub(crate) events: u64,
    /// The time until the last change was durable.
    pub(crate) seconds: f64,
}
