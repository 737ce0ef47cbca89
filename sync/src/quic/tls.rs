//! The server side of TLS for long-lived connections, which frees the handshake's state once it is complete.
//!
//! QUIC protects its packets itself, and a client sends no TLS message after `Finished` (RFC 9001, sections 4.4 and 6).
//! From then on a server needs only the secrets for key updates, whereas quinn's own session keeps the whole rustls
//! connection with its buffers and record keys. This module makes no decision about trust: rustls runs the handshake.

use std::any::Any;
use std::sync::Arc;

use quinn::crypto::rustls::{HandshakeData, NoInitialCipherSuite, QuicServerConfig};
use quinn::crypto::{
    self, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, TransportErrorCode};
use rustls::AlertDescription;
use rustls::quic::{Connection, KeyChange, Secrets, ServerConnection, Version};
use rustls_pki_types::CertificateDer;

/// The version number of RFC 9000. Drafts get quinn's own session.
const QUIC_V1: u32 = 1;

/// A TLS server that compacts the sessions of one application protocol.
pub(super) struct CompactingTlsServer {
    tls: Arc<rustls::ServerConfig>,
    standard: Arc<QuicServerConfig>,
    protocol: &'static [u8],
}

struct CompactingTlsSession {
    server: Arc<CompactingTlsServer>,
    state: TlsState,
    /// Secrets from which the keys of the next key update derive.
    secrets: Option<Secrets>,
}

enum TlsState {
    Full(Box<Connection>),
    Compacted { certificates: Option<Vec<CertificateDer<'static>>>, server_name: Option<String> },
}

impl CompactingTlsServer {
    pub(super) fn new(
        tls: rustls::ServerConfig,
        protocol: &'static [u8],
    ) -> Result<Self, NoInitialCipherSuite> {
        let tls = Arc::new(tls);
        Ok(Self { standard: Arc::new(Arc::clone(&tls).try_into()?), tls, protocol })
    }
}

impl crypto::ServerConfig for CompactingTlsServer {
    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        self.standard.initial_keys(version, id)
    }

    fn retry_tag(&self, version: u32, id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.standard.retry_tag(version, id, packet)
    }

    fn start_session(
        self: Arc<Self>,
        version: u32,
        parameters: &TransportParameters,
    ) -> Box<dyn crypto::Session> {
        if version != QUIC_V1 || self.tls.max_early_data_size > 0 {
            return Arc::clone(&self.standard).start_session(version, parameters);
        }
        let mut encoded = vec![];
        parameters.write(&mut encoded);
        let tls = ServerConnection::new(Arc::clone(&self.tls), Version::V1, encoded);
        let state = TlsState::Full(Box::new(tls.expect("a configuration for QUIC enables TLS 1.3").into()));
        Box::new(CompactingTlsSession { server: self, state, secrets: None })
    }
}

impl CompactingTlsSession {
    fn full(&self) -> Option<&Connection> {
        match &self.state {
            TlsState::Full(tls) => Some(tls),
            TlsState::Compacted { .. } => None,
        }
    }
}

impl crypto::Session for CompactingTlsSession {
    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, TransportError> {
        let TlsState::Full(tls) = &mut self.state else {
            return Err(failure(
                Some(AlertDescription::UnexpectedMessage),
                "a TLS message after the handshake",
            ));
        };
        let was_negotiated = is_negotiated(tls);
        match tls.read_hs(bytes) {
            Ok(()) => Ok(!was_negotiated && is_negotiated(tls)),
            Err(error) => Err(failure(tls.alert(), &error.to_string())),
        }
    }

    fn write_handshake(&mut self, bytes: &mut Vec<u8>) -> Option<Keys> {
        let TlsState::Full(tls) = &mut self.state else { return None };
        match tls.write_hs(bytes) {
            Some(KeyChange::Handshake { keys }) => Some(quinn_keys(keys)),
            Some(KeyChange::OneRtt { keys, next }) => {
                self.secrets = Some(next);
                Some(quinn_keys(keys))
            }
            // Without a key change, rustls has written all that it had to send.
            None => {
                if !tls.is_handshaking() && tls.alpn_protocol() == Some(self.server.protocol) {
                    self.state = TlsState::Compacted {
                        certificates: tls.peer_certificates().map(<[_]>::to_vec),
                        server_name: server_name(tls).map(str::to_owned),
                    };
                }
                None
            }
        }
    }

    fn is_handshaking(&self) -> bool {
        self.full().is_some_and(|tls| tls.is_handshaking())
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        let (protocol, name) = match &self.state {
            TlsState::Full(tls) => is_negotiated(tls).then(|| (tls.alpn_protocol(), server_name(tls)))?,
            TlsState::Compacted { server_name, .. } => (Some(self.server.protocol), server_name.as_deref()),
        };
        Some(Box::new(HandshakeData {
            protocol: protocol.map(<[u8]>::to_vec),
            server_name: name.map(str::to_owned),
        }))
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        Some(Box::new(match &self.state {
            TlsState::Full(tls) => tls.peer_certificates()?.to_vec(),
            TlsState::Compacted { certificates, .. } => certificates.clone()?,
        }))
    }

    /// quinn reads the parameters once, after the `ClientHello`.
    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        let encoded = self.full().and_then(|tls| tls.quic_transport_parameters());
        Ok(encoded.map(|mut encoded| TransportParameters::read(Side::Server, &mut encoded)).transpose()?)
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        let next = self.secrets.as_mut()?.next_packet_keys();
        Some(KeyPair { local: Box::new(next.local), remote: Box::new(next.remote) })
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        let tls = self.full().ok_or(ExportKeyingMaterialError)?;
        tls.export_keying_material(output, label, Some(context)).map(drop).or(Err(ExportKeyingMaterialError))
    }

    fn initial_keys(&self, id: &ConnectionId, _: Side) -> Keys {
        crypto::ServerConfig::initial_keys(&*self.server, QUIC_V1, id).expect("quinn supports version 1")
    }

    /// Configurations that allow early data get quinn's own session.
    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        None
    }

    fn early_data_accepted(&self) -> Option<bool> {
        None
    }

    /// Only clients accept a Retry.
    fn is_valid_retry(&self, _: &ConnectionId, _: &[u8], _: &[u8]) -> bool {
        false
    }
}

/// Returns whether the application protocol is decided.
fn is_negotiated(tls: &Connection) -> bool {
    tls.alpn_protocol().is_some() || !tls.is_handshaking()
}

fn server_name(tls: &Connection) -> Option<&str> {
    match tls {
        Connection::Server(server) => server.server_name(),
        Connection::Client(_) => None,
    }
}

fn failure(alert: Option<AlertDescription>, reason: &str) -> TransportError {
    let code = alert
        .map_or(TransportErrorCode::PROTOCOL_VIOLATION, |alert| TransportErrorCode::crypto(alert.into()));
    TransportError { reason: reason.to_owned(), ..code.into() }
}

fn quinn_keys(rustls::quic::Keys { local, remote }: rustls::quic::Keys) -> Keys {
    Keys {
        header: KeyPair { local: Box::new(local.header), remote: Box::new(remote.header) },
        packet: KeyPair { local: Box::new(local.packet), remote: Box::new(remote.packet) },
    }
}
