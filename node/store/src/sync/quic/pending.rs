//! The connections of a server whose clients have not authenticated yet.
//!
//! Refusing new connections when these are at their limit would let unauthenticated clients lock members out. So a new
//! connection evicts the oldest one of the source that has the most.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use tokio::sync::oneshot;

/// Maximum number of unauthenticated connections.
const PENDING_MAX: usize = 256;
/// Number of unauthenticated connections from which a client has to prove its address first (RFC 9000, section 8.1).
const UNVALIDATED_MAX: usize = PENDING_MAX / 4;

/// Unauthenticated connections, oldest first.
#[derive(Default)]
pub(super) struct PendingConnections(Vec<(SocketAddr, oneshot::Sender<()>)>);

/// Resolves when its connection is evicted. Dropping it frees the connection's slot.
pub(super) type Eviction = oneshot::Receiver<()>;

impl PendingConnections {
    /// Returns whether clients must validate their address, so that packets with forged sources evict nobody.
    pub(super) fn needs_validation(&mut self) -> bool {
        self.count() >= UNVALIDATED_MAX
    }

    /// Adds a connection, and evicts another one if the limit is reached.
    pub(super) fn add(&mut self, source: SocketAddr) -> Eviction {
        if self.count() >= PENDING_MAX {
            let (mut networks, mut sockets) = (BTreeMap::new(), BTreeMap::new());
            for (source, _) in &self.0 {
                *networks.entry(network_of(*source)).or_insert(0) += 1;
                *sockets.entry(*source).or_insert(0) += 1;
            }
            let share = |at: &usize| (networks[&network_of(self.0[*at].0)], sockets[&self.0[*at].0]);
            // Of equal elements, `max_by_key` returns the last.
            let evicted = (0..self.0.len()).rev().max_by_key(share).unwrap_or_default();
            self.0.remove(evicted);
        }
        let (sender, eviction) = oneshot::channel();
        self.0.push((source, sender));
        eviction
    }

    fn count(&mut self) -> usize {
        self.0.retain(|(_, sender)| !sender.is_closed());
        self.0.len()
    }
}

/// Returns an IPv4 address, or the /64 prefix of an IPv6 address, because one host can use all of its prefix.
fn network_of(source: SocketAddr) -> IpAddr {
    match source.ip().to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}
