//! Counters of the bytes sent and received on links since the node started.
//!
//! Each connection counts its own bytes. This module adds those of closed connections, so that the totals are
//! monotonic.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use driftless_sync::proto::SessionId;
use quinn::Connection;

use crate::Runtime;

/// Peer label under which the traffic of all edges is summed, since one metric series per edge would be too many.
const SITES: &str = "sites";

/// Cumulative traffic counters per peer.
#[derive(Debug, Default)]
pub(crate) struct LinkTraffic(Mutex<TrafficTable>);

#[derive(Debug, Default)]
struct TrafficTable {
    ended: BTreeMap<String, LinkByteCounts>,
    open: BTreeMap<SessionId, (String, Connection)>,
}

/// Bytes of UDP payload sent and received, excluding IP and UDP headers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LinkByteCounts {
    pub(crate) sent: u64,
    pub(crate) received: u64,
}

/// Guard that includes a connection in the traffic counters, and adds its final totals when dropped.
pub(crate) struct TrafficGuard<'a> {
    runtime: &'a Runtime,
    session: SessionId,
}

impl<'a> TrafficGuard<'a> {
    /// Starts counting a connection's traffic under the name of `hub`, or under `sites` if the peer is an edge.
    pub(crate) fn begin(
        runtime: &'a Runtime,
        session: SessionId,
        hub: Option<&str>,
        connection: &Connection,
    ) -> Self {
        let peer = hub.unwrap_or(SITES).to_owned();
        runtime.traffic().links().open.insert(session, (peer, connection.clone()));
        Self { runtime, session }
    }
}

impl Drop for TrafficGuard<'_> {
    fn drop(&mut self) {
        let mut links = self.runtime.traffic().links();
        if let Some((peer, connection)) = links.open.remove(&self.session) {
            links.ended.entry(peer).or_default().add(&connection);
        }
    }
}

impl LinkTraffic {
    /// Returns the traffic totals by hub name, with all edges summed under `sites`.
    pub(crate) fn by_peer(&self) -> BTreeMap<String, LinkByteCounts> {
        let links = self.links();
        let mut by_peer = links.ended.clone();
        for (peer, connection) in links.open.values() {
            by_peer.entry(peer.clone()).or_default().add(connection);
        }
        by_peer
    }

    fn links(&self) -> MutexGuard<'_, TrafficTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LinkByteCounts {
    fn add(&mut self, connection: &Connection) {
        let stats = connection.stats();
        self.sent += stats.udp_tx.bytes;
        self.received += stats.udp_rx.bytes;
    }
}
