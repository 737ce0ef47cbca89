//! The QUIC endpoint of a node: one socket to dial from, and to accept connections.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use driftless_core::ids::Boot;
use driftless_identity::{NodeIdentity, quic_server_config};
use driftless_sync::quic::{self, Side};

use crate::DaemonError;

/// Size of a hub's receive buffer. All edges answer a change at once, and Linux holds about 200 packets by default.
/// It grants up to `net.core.rmem_max`.
const RECEIVE_BYTES: usize = 4 << 20;

/// Opens the endpoint of this run of a node. It ends connections that an earlier run left behind.
pub(crate) fn open(
    identity: &NodeIdentity,
    boot: Boot,
    ping_every: Duration,
    socket: UdpSocket,
    address: SocketAddr,
) -> Result<quinn::Endpoint, DaemonError> {
    let config = server_config(identity, ping_every)?;
    let enlarge = || {
        quinn::udp::UdpSocketState::new((&socket).into())?
            .set_recv_buffer_size((&socket).into(), RECEIVE_BYTES)
    };
    if identity.is_hub()
        && let Err(error) = enlarge()
    {
        tracing::warn!(%error, "the receive buffer stays small, so many edges at once may lose packets");
    }
    let keys = quic::endpoint_config(&identity.key.signing_key().to_bytes(), boot.0);
    quinn::Endpoint::new(keys, Some(config), socket, Arc::new(quinn::TokioRuntime))
        .map_err(|source| DaemonError::Listen { what: "QUIC", address, flag: "--listen", source })
}

/// Returns the configuration for accepting connections, with the node's current certificates.
pub(crate) fn server_config(
    identity: &NodeIdentity,
    ping_every: Duration,
) -> Result<quinn::ServerConfig, DaemonError> {
    let mut config = quic::server_config(quic_server_config(identity)?)?;
    config.transport_config(Arc::new(quic::transport(Side::Accepted, ping_every)));
    Ok(config)
}
