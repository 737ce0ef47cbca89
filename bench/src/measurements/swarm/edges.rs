//! The edges of a scale test, which connect and disconnect together.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use driftless_core::event::record::group::CheckedSignatures;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::arrivals::Arrivals;
use super::edge::{BACKOFF, ConsumerSpeed, EdgeEndpoint, SwarmEdge};
use super::milliseconds;
use crate::report::samples::Samples;
use crate::rig::fleet::BenchHub;

/// All edges of a scale test, connected or not.
pub(super) struct SwarmEdges {
    /// The disconnected edges.
    disconnected: Vec<SwarmEdge>,
    sessions: JoinSet<anyhow::Result<SwarmEdge>>,
    links: Arc<SharedConnections>,
    arrivals: Arc<Arrivals>,
}

/// Connection state shared by the tasks of all edges.
#[derive(Debug, Default)]
struct SharedConnections(Mutex<ConnectionState>);

#[derive(Debug, Default)]
struct ConnectionState {
    connections: Vec<quinn::Connection>,
    /// Number of connections that ended unexpectedly.
    lost: u64,
    /// Whether the edges are disconnecting on purpose and must not reconnect.
    leaving: bool,
}

impl SharedConnections {
    fn open(&self) -> MutexGuard<'_, ConnectionState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Timings of one round in which all edges connect and sync.
pub(super) struct ConnectRound {
    /// Seconds from the first dial until the last edge was in sync.
    pub(super) last: f64,
    /// Milliseconds from dialling to in sync, for each edge.
    pub(super) each: Samples,
    /// Number of connections that the hub or a timeout closed before all edges were in sync. Those edges reconnected.
    pub(super) lost: u64,
}

impl SwarmEdges {
    /// Creates disconnected edges with empty replicas.
    pub(super) fn new(members: Vec<EdgeEndpoint>) -> anyhow::Result<Self> {
        let away = members.into_iter().map(SwarmEdge::new).collect::<anyhow::Result<_>>()?;
        Ok(Self {
            disconnected: away,
            sessions: JoinSet::new(),
            links: Arc::default(),
            arrivals: Arc::default(),
        })
    }

    /// Removes and returns `edges` of the disconnected edges.
    pub(super) fn split_off(&mut self, edges: usize) -> Vec<SwarmEdge> {
        self.disconnected.split_off(self.disconnected.len() - edges)
    }

    /// Connects all edges at random times within `ramp`, and waits until all are in sync. The hub must not be written
    /// to meanwhile.
    pub(super) async fn connect_all(
        &mut self,
        hub: &mut BenchHub,
        ramp: Duration,
    ) -> anyhow::Result<ConnectRound> {
        self.arrivals.start_round(hub.events().await?);
        let hub = hub.quic();
        let started = Instant::now();
        let mut spread = ConnectJitter(SPREAD_SEED);
        for mut edge in std::mem::take(&mut self.disconnected) {
            let arrivals = Arc::clone(&self.arrivals);
            let links = Arc::clone(&self.links);
            let pause = ramp.mul_f64(spread.next());
            self.sessions.spawn(async move {
                sleep(pause).await;
                let dialled = Instant::now();
                keep_link(&mut edge, hub, dialled, &links, &arrivals).await?;
                Ok(edge)
            });
        }
        let synced = self.all_in_sync().await?;
        let last = synced.iter().map(|(_, at)| *at).max().unwrap_or(started);
        Ok(ConnectRound {
            last: last.saturating_duration_since(started).as_secs_f64(),
            each: synced.into_iter().map(|(dialled, at)| milliseconds(dialled, at)).collect(),
            lost: self.lost(),
        })
    }

    /// Gives all disconnected edges one shared cache of verified signatures.
    pub(super) fn share_checked(&mut self, checked: &CheckedSignatures) {
        self.disconnected.iter_mut().for_each(|edge| edge.share_checked(checked.clone()));
    }

    /// Starts a new round, in which every edge is expected to lose its connection and resync with a hub that has
    /// `events` events.
    pub(super) fn expect_reconnect(&self, events: u64) {
        self.arrivals.start_round(events);
    }

    /// Waits until all edges are in sync, and returns when each dialled and when it was in sync.
    pub(super) async fn all_in_sync(&self) -> anyhow::Result<Vec<(Instant, Instant)>> {
        self.arrivals.all_synced(self.sessions.len()).await
    }

    /// Returns the number of connections that ended unexpectedly.
    pub(super) fn lost(&self) -> u64 {
        self.links.open().lost
    }

    /// Closes every connection and waits for the sessions to end.
    pub(super) async fn disconnect_all(&mut self) -> anyhow::Result<()> {
        let connections = {
            let mut open = self.links.open();
            open.leaving = true;
            std::mem::take(&mut open.connections)
        };
        connections.iter().for_each(|connection| connection.close(0u32.into(), b"the link is gone"));
        while let Some(left) = self.sessions.join_next().await {
            self.disconnected.push(left??);
        }
        *self.links.open() = ConnectionState::default();
        Ok(())
    }

    /// Sets the number of profile events at which edges record their arrival.
    pub(super) fn set_target(&self, events: u64) {
        self.arrivals.set_target(events);
    }

    /// Waits until all connected edges have reached the target, and returns when each did.
    pub(super) async fn all_reached(&self) -> anyhow::Result<Vec<Instant>> {
        self.arrivals.all_reached(self.sessions.len()).await
    }
}

/// Keeps an edge connected, reconnecting as a node does, until `disconnect_all` is called.
async fn keep_link(
    edge: &mut SwarmEdge,
    hub: SocketAddr,
    dialled: Instant,
    links: &SharedConnections,
    arrivals: &Arrivals,
) -> anyhow::Result<()> {
    let mut was_in_sync = false;
    let mut round = arrivals.round();
    loop {
        let connection = edge.member.connect(hub).await?;
        was_in_sync &= std::mem::replace(&mut round, arrivals.round()) == round;
        {
            let mut open = links.open();
            if open.leaving {
                return Ok(());
            }
            open.connections.push(connection.clone());
        }
        edge.session(&connection, ConsumerSpeed::Prompt, dialled, &mut was_in_sync, arrivals).await?;
        {
            let mut open = links.open();
            if open.leaving {
                return Ok(());
            }
            open.lost += 1;
        }
        sleep(BACKOFF).await;
    }
}

/// Fixed seed for the connection times, so that runs are reproducible.
const SPREAD_SEED: u64 = 0x5eed;

/// SplitMix64 generator for independent, uniformly distributed connection times.
struct ConnectJitter(u64);

impl ConnectJitter {
    /// Returns a number between 0 and 1.
    fn next(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) as f64 / u64::MAX as f64
    }
}
