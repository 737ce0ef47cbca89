//! TLS configurations for QUIC between nodes and for the HTTPS API.
//!
//! All connections use TLS 1.3 without session resumption, so every connection is fully authenticated. Nodes verify
//! each other by the fleet's root key and the SPIFFE id, never by DNS name. DNS names matter only for the HTTPS API,
//! which serves standard clients.
//!
//! One QUIC endpoint serves two protocols. On [`ALPN_SYNC`] both sides are members of the fleet. On [`ALPN_JOIN`] the
//! client has no certificate yet. TLS cannot require a client certificate for only one protocol, so the server makes it
//! optional. **Code that accepts connections must reject `driftless/1` unless [`PeerIdentity::from_connection_certs`]
//! succeeds.**

pub(crate) mod clock;

use std::sync::Arc;

use driftless_core::ids::FleetId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, VerifierBuilderError,
    WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore, ServerConfig,
    SignatureScheme,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use self::clock::{OfflineClientVerifier, TlsClock};
use super::certificate::peer::{self, PeerIdentity};
use super::certificate::pem::{self, ParsePemError};
use super::certificate::root_store;
use super::{ApiCertificate, NodeIdentity, Principal};

/// ALPN id of the replication protocol, in which both sides present a certificate.
pub const ALPN_SYNC: &[u8] = b"driftless/1";
/// ALPN id of the enrolment protocol, in which the client presents no certificate.
pub const ALPN_JOIN: &[u8] = b"driftless-join/1";
/// ALPN id of the HTTPS API.
pub const ALPN_HTTP: &[u8] = b"http/1.1";
/// ALPN id of HTTP/1.0, the only one that some API clients offer.
const ALPN_HTTP_1_0: &[u8] = b"http/1.0";
/// Placeholder server name for QUIC connections. It is neither sent (SNI is disabled) nor verified.
pub const QUIC_SERVER_NAME: &str = "node.driftless.invalid";

/// Error from building a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// rustls rejected the private key or the certificates.
    #[error("key or certificate unusable for TLS")]
    Rustls(#[from] rustls::Error),
    /// The trust anchor is unusable.
    #[error("fleet authority unusable for TLS")]
    Anchor(#[from] VerifierBuilderError),
    /// The certificates in PEM, from a kubeconfig, are damaged.
    #[error(transparent)]
    Pem(#[from] ParsePemError),
    /// The private key in PEM, from a kubeconfig, is damaged.
    #[error("not a private key in PEM: {0}")]
    KeyPem(String),
    /// The self-signed certificate for clients without Ed25519 could not be generated.
    #[error("cannot generate the certificate for browsers")]
    Browser(#[from] rcgen::Error),
}

/// Builds the TLS configuration of a node's QUIC server. A client certificate is optional, but must belong to this
/// fleet if presented (see the module documentation).
pub fn quic_server_config(node: &NodeIdentity) -> Result<ServerConfig, TlsError> {
    quic_server_config_with(node, &TlsClock::default())
}

/// Like [`quic_server_config`], but checks certificate validity against `clock`.
pub fn quic_server_config_with(node: &NodeIdentity, clock: &TlsClock) -> Result<ServerConfig, TlsError> {
    let mut config = ServerConfig::builder_with_details(provider(), clock.not_before(node.not_before))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(optional_client(&node.fleet, clock)?)
        .with_single_cert(node.chain.clone(), node.key.to_pkcs8_der())?;
    config.alpn_protocols = vec![ALPN_SYNC.to_vec(), ALPN_JOIN.to_vec()];
    Ok(without_resumption(config))
}

/// Builds the TLS configuration with which an enrolled node connects to a hub or another node.
pub fn quic_client_config(node: &NodeIdentity, alpn: &[u8]) -> Result<ClientConfig, TlsError> {
    quic_client_config_with(node, alpn, &TlsClock::default())
}

/// Like [`quic_client_config`], but checks certificate validity against `clock`.
pub fn quic_client_config_with(
    node: &NodeIdentity,
    alpn: &[u8],
    clock: &TlsClock,
) -> Result<ClientConfig, TlsError> {
    let verifier = Arc::new(NodeVerifier::new(node.fleet, ExpectedServer::Node(clock.clone())));
    let mut config = ClientConfig::builder_with_details(provider(), clock.not_before(node.not_before))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(node.chain.clone(), node.key.to_pkcs8_der())?;
    config.alpn_protocols = vec![alpn.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Builds the TLS configuration for enrolment: no client certificate, and the server must be a hub of `fleet`.
///
/// The local clock is not used to check validity, because the client may only learn the time from this hub.
pub fn join_client_config(fleet: &FleetId) -> Result<ClientConfig, TlsError> {
    let verifier = Arc::new(NodeVerifier::new(*fleet, ExpectedServer::Hub));
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN_JOIN.to_vec()];
    config.enable_sni = false;
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Builds the TLS configuration of the HTTPS API server. Clients authenticate with a certificate of this fleet, or
/// present none and send a bearer token.
///
/// Browsers do not support Ed25519, so they get a self-signed certificate with an ephemeral key. They show the same
/// warning as for any private CA.
pub fn https_server_config(node: &NodeIdentity) -> Result<ServerConfig, TlsError> {
    https_server_config_with(node, None, &TlsClock::default())
}

/// Like [`https_server_config`], but checks certificate validity against `clock`, and serves `api` to clients whose SNI
/// matches one of its names.
pub fn https_server_config_with(
    node: &NodeIdentity,
    api: Option<&ApiCertificate>,
    clock: &TlsClock,
) -> Result<ServerConfig, TlsError> {
    let mut config = ServerConfig::builder_with_details(provider(), clock.not_before(node.not_before))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(optional_client(&node.fleet, clock)?)
        .with_cert_resolver(Arc::new(ApiCertificates::new(node, api)?));
    config.alpn_protocols = vec![ALPN_HTTP.to_vec(), ALPN_HTTP_1_0.to_vec()];
    Ok(without_resumption(config))
}

/// Builds the TLS configuration of an API client that trusts the roots in `ca_pem` and optionally presents a client
/// certificate.
pub fn https_client_config(ca_pem: &str, client: Option<ClientPem<'_>>) -> Result<ClientConfig, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in pem::decode_certificates(ca_pem)? {
        roots.add(certificate)?;
    }
    let chain = client.map_or(Ok(vec![]), |client| pem::decode_certificates(client.certificates))?;
    let issued_at = chain.first().and_then(peer::issued_at).unwrap_or(0);
    let builder = ClientConfig::builder_with_details(provider(), TlsClock::default().not_before(issued_at))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots);
    let mut config = match client {
        None => builder.with_no_client_auth(),
        Some(client) => builder.with_client_auth_cert(
            chain,
            PrivateKeyDer::from_pem_slice(client.key.as_bytes())
                .map_err(|error| TlsError::KeyPem(error.to_string()))?,
        )?,
    };
    config.alpn_protocols = vec![ALPN_HTTP.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// A client's certificates (leaf first) and key, in PEM.
#[derive(Clone, Copy)]
pub struct ClientPem<'a> {
    /// Leaf and issuer, in PEM.
    pub certificates: &'a str,
    /// Private key, in PKCS#8 PEM.
    pub key: &'a str,
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn optional_client(
    fleet: &FleetId,
    clock: &TlsClock,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(root_store(fleet)), provider());
    Ok(Arc::new(OfflineClientVerifier {
        verifier: verifier.allow_unauthenticated().build()?,
        clock: clock.clone(),
    }))
}

fn without_resumption(mut config: ServerConfig) -> ServerConfig {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

pub(crate) fn unix_time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds))
}

/// The kind of server that a QUIC client accepts.
#[derive(Debug)]
enum ExpectedServer {
    /// A hub, regardless of whether its certificate is currently valid.
    Hub,
    Node(TlsClock),
}

/// Verifies a server by the fleet's key and its SPIFFE id.
#[derive(Debug)]
struct NodeVerifier {
    fleet: FleetId,
    expected: ExpectedServer,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl NodeVerifier {
    fn new(fleet: FleetId, expected: ExpectedServer) -> Self {
        let algorithms = provider().signature_verification_algorithms;
        Self { fleet, expected, roots: root_store(&fleet), algorithms }
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let leaf = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.algorithms.all;
        let check = |time| {
            verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, time, algorithms)
        };
        match &self.expected {
            ExpectedServer::Hub => check(peer::issued_at(end_entity).map_or(now, unix_time))?,
            // Only edges may be validated as of the last hub contact. A hub renews its own certificate, so if that
            // appears expired, a clock is wrong.
            ExpectedServer::Node(clock) if peer::is_edge(end_entity) => {
                clock.check_now_or_at_last_contact(now, check)?
            }
            ExpectedServer::Node(_) => check(now)?,
        }
        let chain: Vec<_> = std::iter::once(end_entity).chain(intermediates).cloned().collect();
        let peer = PeerIdentity::from_connection_certs(&self.fleet, &chain)
            .map_err(|error| CertificateError::Other(OtherError(Arc::new(error))))?;
        let is_expected = match self.expected {
            ExpectedServer::Hub => matches!(peer.principal, Principal::Hub { .. }),
            ExpectedServer::Node(_) => peer.principal.is_node(),
        };
        if is_expected {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not offered".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Server certificates of the HTTPS API, selected per handshake by signature support and SNI.
#[derive(Debug)]
struct ApiCertificates {
    node: Arc<CertifiedKey>,
    /// An edge's API-only certificate.
    named: Option<(ApiCertificate, Arc<CertifiedKey>)>,
    browser: Arc<CertifiedKey>,
}

impl ApiCertificates {
    fn new(node: &NodeIdentity, api: Option<&ApiCertificate>) -> Result<Self, TlsError> {
        let provider = provider();
        let certified = |chain: &[_]| {
            CertifiedKey::from_der(chain.to_vec(), node.key.to_pkcs8_der(), &provider).map(Arc::new)
        };
        let named = api.map(|api| certified(&api.chain).map(|key| (api.clone(), key))).transpose()?;
        let p256 = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()])?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        let name = format!("driftless {}", node.display_name());
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let certificate = params.self_signed(&p256)?.into();
        let key = PrivateKeyDer::Pkcs8(p256.serialize_der().into());
        let browser = CertifiedKey::from_der(vec![certificate], key, &provider)?;
        Ok(Self { node: certified(&node.chain)?, named, browser: Arc::new(browser) })
    }
}

impl ResolvesServerCert for ApiCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(match &self.named {
            _ if !hello.signature_schemes().contains(&SignatureScheme::ED25519) => &self.browser,
            // A client that connects to an IP address sends no SNI.
            Some((api, named)) if api.names(hello.server_name().unwrap_or("127.0.0.1")) => named,
            _ => &self.node,
        }))
    }
}
