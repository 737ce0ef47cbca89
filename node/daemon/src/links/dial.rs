//! Dials other nodes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use driftless_core::ids::FleetId;
use driftless_identity::{PeerIdentity, PeerIdentityError, QUIC_SERVER_NAME, TlsError};
use driftless_sync::quic::{self, ConnectionSide};
use rustls_pki_types::CertificateDer;
use tokio::time::timeout;

use super::{HANDSHAKE_TIMEOUT, OUT_OF_DATE, UNKNOWN_AUTHORITY};

/// Reason why a node was not reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The address is invalid or unknown.
    #[error("{address:?} is not an address that can be reached: {source}")]
    Address {
        /// Address as given.
        address: String,
        /// Error of the resolver.
        source: std::io::Error,
    },
    /// The socket could not be opened.
    #[error("no UDP socket: {0}")]
    Socket(#[from] std::io::Error),
    /// The TLS configuration could not be made.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The TLS configuration does not suit QUIC.
    #[error(transparent)]
    Cipher(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The address cannot be dialled.
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    /// The handshake failed.
    #[error("{0}")]
    Connection(#[from] quinn::ConnectionError),
    /// The handshake exceeded its time limit.
    #[error("no answer within {} s", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
}

impl DialError {
    /// Returns whether a node of another fleet answered.
    pub(crate) fn is_other_fleet(&self) -> bool {
        let Self::Connection(quinn::ConnectionError::TransportError(error)) = self else { return false };
        error.code == quinn::TransportErrorCode::crypto(UNKNOWN_AUTHORITY)
    }

    /// Returns whether one side found the other's certificate expired, or not valid yet.
    pub(crate) fn is_out_of_date(&self) -> bool {
        let code = match self {
            Self::Connection(quinn::ConnectionError::TransportError(error)) => error.code,
            Self::Connection(quinn::ConnectionError::ConnectionClosed(close)) => close.error_code,
            _ => return false,
        };
        code == quinn::TransportErrorCode::crypto(OUT_OF_DATE)
    }
}

/// Returns an endpoint that only dials.
pub(crate) fn client_endpoint() -> Result<quinn::Endpoint, DialError> {
    let any = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0);
    let endpoint = quinn::Endpoint::client(any)
        .or_else(|_| quinn::Endpoint::client(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0)));
    Ok(endpoint?)
}

/// Connects to `host:port`, trying each resolved address in turn.
pub(crate) async fn dial(
    endpoint: &quinn::Endpoint,
    address: &str,
    tls: rustls::ClientConfig,
    ping_every: Duration,
) -> Result<quinn::Connection, DialError> {
    let unknown = |source| DialError::Address { address: address.to_owned(), source };
    let mut config = quic::client_config(tls)?;
    config.transport_config(Arc::new(quic::transport(ConnectionSide::Dialled, ping_every)));
    let is_v6 = endpoint.local_addr()?.is_ipv6();
    let mut outcome = Err(unknown(std::io::ErrorKind::NotFound.into()));
    for found in tokio::net::lookup_host(address).await.map_err(unknown)? {
        let target = match (found, is_v6) {
            (SocketAddr::V4(v4), true) => SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port()),
            (SocketAddr::V6(_), false) => continue,
            _ => found,
        };
        let connecting = endpoint.connect_with(config.clone(), target, QUIC_SERVER_NAME)?;
        outcome = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(connected) => connected.map_err(DialError::from),
            Err(_) => Err(DialError::Timeout),
        };
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

/// Returns the peer's identity, from the certificates that the handshake has checked.
pub(crate) fn peer_of(
    connection: &quinn::Connection,
    fleet: &FleetId,
) -> Result<PeerIdentity, PeerIdentityError> {
    let chain =
        connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
    PeerIdentity::from_connection_certs(fleet, &chain.unwrap_or_default())
}
