//! Tests of successful and rejected TLS handshakes, run in memory.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, SanType};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConfig,
    ServerConnection, SignatureScheme,
};
use rustls_pki_types::{ServerName, UnixTime};

use super::*;
use crate::certificate::{self, LeafCertificateSpec};
use crate::key::{CertificateSigner, CertifiedPublicKey};

#[test]
fn members_of_a_fleet_recognise_each_other() {
    let mut fleet = IdentityTestFleet::start(now());
    let edge = fleet.enrol_edge("store-17", "a", now());
    let second = fleet.enrol_hub("us-1", now());
    for (client, server) in
        [(&edge, &fleet.hub), (&second, &fleet.hub), (&fleet.hub, &second), (&edge, &edge)]
    {
        let (dialling, accepting) = sync(client, server).unwrap();
        assert_eq!(dialling.alpn_protocol(), Some(ALPN_SYNC));
        assert_eq!(accepting.alpn_protocol(), Some(ALPN_SYNC));
        let at_server = peer(&fleet, accepting.peer_certificates()).unwrap();
        assert_eq!((at_server.principal, at_server.key), (client.principal(), client.author()));
        let at_client = peer(&fleet, dialling.peer_certificates()).unwrap();
        assert_eq!((at_client.principal, at_client.key), (server.principal(), server.author()));
        assert_eq!(at_client.not_after, server.not_after);
    }
}

#[test]
fn another_fleet_is_refused_both_ways() {
    let mut fleet = IdentityTestFleet::start(now());
    let mut foreign = IdentityTestFleet::start(now());
    let ours = fleet.enrol_edge("store-17", "a", now());
    let theirs = foreign.enrol_edge("store-17", "a", now());
    assert_refused(sync(&ours, &foreign.hub), HandshakeSide::Client, CertificateError::UnknownIssuer);
    // This client trusts the hub's fleet but has a certificate from another fleet.
    let intruder = NodeIdentity { fleet: fleet.hub.fleet, ..theirs };
    assert_refused(sync(&intruder, &fleet.hub), HandshakeSide::Server, CertificateError::UnknownIssuer);
}

#[test]
fn expired_certificates_are_refused_both_ways() {
    let then = now() - 100 * DAY;
    let now = now();
    let mut fleet = IdentityTestFleet::start(then);
    let old_edge = fleet.enrol_edge("store-1", "a", then);
    let new_edge = fleet.enrol_edge("store-2", "a", now);
    let expired = |refused: Result<_, HandshakeFailure>, side| {
        let refused = refused.map(|_| ()).unwrap_err();
        let is_expired = matches!(
            refused.error,
            Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })
        );
        assert!(refused.side == side && is_expired, "{refused:?}");
    };
    expired(sync(&new_edge, &fleet.hub), HandshakeSide::Client);
    fleet.hub.renew_hub(&[], now).unwrap();
    sync(&new_edge, &fleet.hub).unwrap();
    expired(sync(&old_edge, &fleet.hub), HandshakeSide::Server);
}

#[test]
fn offline_site_accepts_certificates_valid_at_last_hub_contact() {
    let began = now() - 400 * DAY;
    let mut fleet = IdentityTestFleet::start(began);
    let (one, other) = (fleet.enrol_edge("store-1", "a", began), fleet.enrol_edge("store-1", "b", began));
    let clock = TlsClock::default();
    let connects = |server: &NodeIdentity| {
        let client = quic_client_config_with(&one, ALPN_SYNC, &clock).unwrap();
        handshake(client, quic_server_config_with(server, &clock).unwrap()).is_ok()
    };
    for (heard, is_good) in
        [(0, false), (began - DAY, false), (began + 89 * DAY, true), (began + 91 * DAY, false)]
    {
        clock.set_hub_heard(heard);
        assert_eq!(connects(&other), is_good, "{heard}");
        assert!(!connects(&fleet.hub), "a hub renews its own certificate");
    }
    handshake(join_client_config(&one.fleet).unwrap(), quic_server_config(&fleet.hub).unwrap()).unwrap();
}

#[test]
fn api_certificate_is_valid_for_one_name_and_not_for_peers() {
    let began = now() - 400 * DAY;
    let mut fleet = IdentityTestFleet::start(began);
    let (edge, other) = (fleet.enrol_edge("store-1", "a", began), fleet.enrol_edge("store-1", "b", began));
    let issue = |node, key| {
        ApiCertificate::issue(&fleet.hub, ("default", "store-1", node), key, &Default::default(), began)
            .unwrap()
    };
    assert!(ApiCertificate::from_pem(&edge, &issue("b", edge.author())).is_none());
    assert!(ApiCertificate::from_pem(&edge, &issue("a", other.author())).is_none());
    let api = ApiCertificate::from_pem(&edge, &issue("a", edge.author())).unwrap();
    let connects = |host| {
        let server = https_server_config_with(&edge, Some(&api), &TlsClock::default()).unwrap();
        handshake_with(https_client_config(&edge.root_pem(), None).unwrap(), server, host).is_ok()
    };
    assert!(connects("a.store-1.default.edge.driftless.invalid") && is_edge(&api.chain[0]));
    assert!(!connects("localhost") && !connects("b.store-1.default.edge.driftless.invalid"));
    fleet.hub.renew_hub(&[], now()).unwrap();
    let posing = NodeIdentity { chain: api.chain.clone(), ..edge.clone() };
    assert!(sync(&posing, &fleet.hub).is_err() && sync(&fleet.hub, &posing).is_err());
}

#[test]
fn grant_extras_are_optional_and_ignored_by_older_nodes() {
    let grant =
        RenewalGrant { chain_pem: "a".to_owned(), operator_pem: "b".to_owned(), hub_addresses: vec![] };
    let reply = JoinReply::Renewed(Box::new(grant));
    let extras = GrantExtras { api_pem: Some("c".to_owned()), warning: None };
    assert_eq!(JoinReply::from_frame(&extras.to_frame(&reply)), Ok(reply.clone()));
    assert_eq!(GrantExtras::from_frame(&extras.to_frame(&reply)), Ok(extras));
    assert_eq!(GrantExtras::from_frame(&reply.to_frame()), Ok(GrantExtras::default()));
}

#[test]
fn not_yet_valid_certificates_are_rejected() {
    let soon = now() + DAY;
    let now = now();
    let mut fleet = IdentityTestFleet::start(now);
    let early = fleet.enrol_edge("store-1", "a", soon);
    let refused = sync(&early, &fleet.hub).map(|_| ()).unwrap_err();
    assert_eq!(refused.side, HandshakeSide::Server);
    fleet.hub.renew_hub(&[], soon).unwrap();
    // Neither certificate is valid yet by the system clock. Each side infers from its own certificate that its clock is
    // behind.
    sync(&early, &fleet.hub).unwrap();
}

#[test]
fn joining_needs_no_certificate_and_pins_the_fleet() {
    let mut fleet = IdentityTestFleet::start(now());
    let edge = fleet.enrol_edge("store-17", "a", now());
    let join = || join_client_config(&fleet.hub.fleet).unwrap();
    let (dialling, accepting) = handshake(join(), quic_server_config(&fleet.hub).unwrap()).unwrap();
    assert_eq!(accepting.alpn_protocol(), Some(ALPN_JOIN));
    let at_client = dialling.export_keying_material([0; 32], JOIN_EXPORTER_LABEL, Some(&[])).unwrap();
    let at_server = accepting.export_keying_material([0; 32], JOIN_EXPORTER_LABEL, Some(&[])).unwrap();
    assert_eq!(at_client, at_server);
    assert_eq!(peer(&fleet, accepting.peer_certificates()), Err(PeerIdentityError::ChainLength(0)));
    let foreign = IdentityTestFleet::start(now());
    let refused = handshake(join(), quic_server_config(&foreign.hub).unwrap());
    assert_refused(refused, HandshakeSide::Client, CertificateError::UnknownIssuer);
    // An edge is a node of the right fleet, but it cannot enrol other nodes.
    let refused = handshake(join(), quic_server_config(&edge).unwrap());
    assert_refused(refused, HandshakeSide::Client, CertificateError::ApplicationVerificationFailure);
}

#[test]
fn an_unknown_protocol_is_refused() {
    let fleet = IdentityTestFleet::start(now());
    let client = quic_client_config(&fleet.hub, b"h3").unwrap();
    let refused = handshake(client, quic_server_config(&fleet.hub).unwrap()).map(|_| ()).unwrap_err();
    assert_eq!(
        refused,
        HandshakeFailure { side: HandshakeSide::Server, error: Error::NoApplicationProtocol }
    );
}

#[test]
fn an_edge_cannot_sign_for_others() {
    let mut fleet = IdentityTestFleet::start(now());
    let edge = fleet.enrol_edge("store-17", "a", now());
    // The chain is right, except that the edge's certificate is not a CA certificate.
    let leaf = forged(&fleet, "eu-1", edge.author(), &edge.key, &named("a"), IsCa::ExplicitNoCa);
    let mallory = |chain| NodeIdentity { chain, ..edge.clone() };
    let chain = vec![leaf.clone(), edge.chain[0].clone(), edge.chain[1].clone()];
    for (refused, side) in [
        (sync(&mallory(chain.clone()), &fleet.hub), HandshakeSide::Server),
        (sync(&fleet.hub, &mallory(chain.clone())), HandshakeSide::Client),
    ] {
        let refused = refused.map(|_| ()).unwrap_err();
        assert_eq!(refused.side, side);
        assert!(refused.error.to_string().contains("EndEntity"), "{refused:?}");
    }
    assert!(peer(&fleet, Some(&chain)).is_err());
    let short = [leaf, edge.chain[0].clone()];
    let signature = PeerIdentityError::Signature("the issuer", "the fleet's authority");
    assert_eq!(peer(&fleet, Some(&short)), Err(signature));
}

#[test]
fn hub_cannot_delegate_issuing() {
    let fleet = IdentityTestFleet::start(now());
    let deputy = SecretKey::from_seed([8; 32]);
    let is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let deputy_certificate =
        forged(&fleet, "deputy", deputy.public(), &fleet.hub.key, &issuer_of("eu-1"), is_ca);
    let leaf = forged(&fleet, "eu-1", deputy.public(), &deputy, &named("deputy"), IsCa::ExplicitNoCa);
    let chain = vec![leaf, deputy_certificate.clone(), fleet.hub.chain[1].clone()];
    let mallory = NodeIdentity { chain, key: deputy, ..fleet.hub.clone() };
    for (refused, side) in [
        (sync(&mallory, &fleet.hub), HandshakeSide::Server),
        (sync(&fleet.hub, &mallory), HandshakeSide::Client),
    ] {
        let refused = refused.map(|_| ()).unwrap_err();
        assert_eq!(refused.side, side);
        assert!(refused.error.to_string().contains("PathLenConstraintViolated"), "{refused:?}");
    }
    let used_as_leaf = peer(&fleet, Some(&[deputy_certificate, fleet.hub.chain[1].clone()]));
    assert_eq!(used_as_leaf, Err(PeerIdentityError::Usage("an issuer's certificate is not for connections")));
}

#[test]
fn hub_cannot_impersonate_another_hub() {
    let mut fleet = IdentityTestFleet::start(now());
    let us = fleet.enrol_hub("us-1", now());
    for (name, key) in [("eu-1", us.author()), ("us-1", SecretKey::from_seed([3; 32]).public())] {
        let principal = Principal::Hub { name: name.to_owned() };
        let leaf = LeafCertificateSpec { principal: &principal, key, hosts: &[], roles: &[], node_key: None };
        let leaf = certificate::leaf(&us.issuing_hub().unwrap(), &leaf, now()).unwrap();
        let chain = vec![leaf, us.chain[1].clone()];
        let forged =
            PeerIdentityError::ForgedHub { issuer: "us-1".to_owned(), subject: format!("hub/{name}") };
        assert_eq!(peer(&fleet, Some(&chain)), Err(forged));
        if key == us.author() {
            let mallory = NodeIdentity { chain, ..us.clone() };
            let refused = sync(&fleet.hub, &mallory).map(|_| ()).unwrap_err();
            assert!(
                refused.side == HandshakeSide::Client && refused.error.to_string().contains("us-1"),
                "{refused:?}"
            );
        }
    }
}

#[test]
fn hub_cannot_issue_for_another_fleet() {
    let fleet = IdentityTestFleet::start(now());
    let foreign = IdentityTestFleet::start(now());
    let principal = Principal::User { name: "mia".to_owned() };
    let key = SecretKey::from_seed([3; 32]).public();
    let hub = IssuingHub { fleet: foreign.hub.fleet, ..fleet.hub.issuing_hub().unwrap() };
    let leaf = LeafCertificateSpec { principal: &principal, key, hosts: &[], roles: &[], node_key: None };
    let chain = [certificate::leaf(&hub, &leaf, now()).unwrap(), fleet.hub.chain[1].clone()];
    let expected = fleet.hub.fleet;
    let found = foreign.hub.fleet;
    assert_eq!(peer(&fleet, Some(&chain)), Err(PeerIdentityError::Fleet { expected, found }));
}

#[test]
fn a_changed_certificate_identifies_no_peer() {
    let fleet = IdentityTestFleet::start(now());
    let [leaf, issuer] = &fleet.hub.chain[..] else { panic!() };
    for at in 0..leaf.len() {
        for (bytes, is_leaf) in [(leaf, true), (issuer, false)] {
            let mut changed = bytes.to_vec();
            if let Some(byte) = changed.get_mut(at) {
                *byte ^= 1;
                let changed = CertificateDer::from(changed);
                let chain = if is_leaf { [changed, issuer.clone()] } else { [leaf.clone(), changed] };
                assert!(peer(&fleet, Some(&chain)).is_err(), "byte {at}, leaf: {is_leaf}");
            }
            let cut = CertificateDer::from(bytes[..at.min(bytes.len() - 1)].to_vec());
            assert!(peer(&fleet, Some(&[cut.clone(), issuer.clone()])).is_err(), "cut at {at}");
            assert!(peer(&fleet, Some(&[leaf.clone(), cut])).is_err(), "cut at {at}");
        }
    }
}

#[test]
fn users_cannot_impersonate_nodes() {
    let fleet = IdentityTestFleet::start(now());
    let mia = fleet.hub.issue_operator("mia", &["admin".to_owned()], now()).unwrap();
    let mallory = NodeIdentity { key: mia.key, chain: mia.chain, ..fleet.hub.clone() };
    // TLS accepts the user as a client, with a principal that is not a node, but rejects her as a server.
    let (_, accepting) = sync(&mallory, &fleet.hub).unwrap();
    assert!(!peer(&fleet, accepting.peer_certificates()).unwrap().principal.is_node());
    assert_eq!(sync(&fleet.hub, &mallory).map(|_| ()).unwrap_err().side, HandshakeSide::Client);
}

#[test]
fn api_identifies_operators_by_client_certificate() {
    let mut fleet = IdentityTestFleet::start(now());
    let edge = fleet.enrol_edge("store-17", "a", now());
    for (node, who) in [(&fleet.hub, "user/admin"), (&edge, "ns/default/site/store-17/operator/admin")] {
        let dir = tempfile::tempdir().unwrap();
        let path = write_admin_kubeconfig(dir.path(), node, "https://127.0.0.1:7421").unwrap();
        let config = read_kubeconfig(&path, None).unwrap();
        let client = ClientPem {
            certificates: config.client_cert_pem.as_deref().unwrap(),
            key: config.client_key_pem.as_deref().unwrap(),
        };
        for host in ["127.0.0.1", "::1", "localhost"] {
            let server = https_server_config(node).unwrap();
            let client = https_client_config(&config.ca_pem, Some(client)).unwrap();
            let (dialling, accepting) = handshake_with(client, server, host).unwrap();
            assert_eq!(dialling.alpn_protocol(), Some(ALPN_HTTP));
            let operator = peer(&fleet, accepting.peer_certificates()).unwrap();
            assert_eq!(
                (operator.principal.to_string(), operator.roles),
                (who.to_owned(), vec!["admin".to_owned()])
            );
        }
    }
}

#[test]
fn api_certificate_is_valid_only_for_its_host_names() {
    let mut fleet = IdentityTestFleet::start(now());
    let edge = fleet.enrol_edge("store-17", "a", now());
    let root = fleet.hub.root_pem();
    let call = |node: &NodeIdentity, host: &str| {
        let client = https_client_config(&root, None).unwrap();
        handshake_with(client, https_server_config(node).unwrap(), host).map(|(_, server)| server)
    };
    for host in ["hub.example.com", "192.0.2.7"] {
        assert!(call(&fleet.hub, host).unwrap().peer_certificates().is_none(), "{host}");
        assert_eq!(
            call(&edge, host).map(|_| ()).unwrap_err().side,
            HandshakeSide::Client,
            "an edge for {host}"
        );
    }
    assert_eq!(call(&fleet.hub, "other.example.com").map(|_| ()).unwrap_err().side, HandshakeSide::Client);
    let foreign = IdentityTestFleet::start(now());
    assert_refused(
        call(&foreign.hub, "localhost").map(|_| unreachable!()),
        HandshakeSide::Client,
        CertificateError::UnknownIssuer,
    );
}

#[test]
fn browser_without_ed25519_gets_fallback_certificate() {
    let fleet = IdentityTestFleet::start(now());
    let client = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Browser))
        .with_no_client_auth();
    let (dialling, _) =
        handshake_with(client, https_server_config(&fleet.hub).unwrap(), "localhost").unwrap();
    let shown = dialling.peer_certificates().unwrap();
    assert_eq!(shown.len(), 1);
    assert!(!fleet.hub.chain.contains(&shown[0]));
}

#[test]
fn invalid_pem_fails_client_configuration() {
    let fleet = IdentityTestFleet::start(now());
    let root = fleet.hub.root_pem();
    assert!(matches!(https_client_config("", None), Err(TlsError::Pem(_))));
    let chain = encode_certificates(&fleet.hub.operator.chain);
    let client = |certificates, key| https_client_config(&root, Some(ClientPem { certificates, key }));
    assert!(matches!(client(&chain, "no key"), Err(TlsError::KeyPem(_))));
    let others = SecretKey::from_seed([1; 32]).to_pem();
    assert!(matches!(client(&chain, &others), Err(TlsError::Rustls(_))), "a key that does not fit");
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandshakeSide {
    Client,
    Server,
}

/// A failed handshake: the side that aborted it, and its error.
#[derive(Debug, PartialEq)]
struct HandshakeFailure {
    side: HandshakeSide,
    error: Error,
}

type Connected = (ClientConnection, ServerConnection);

fn sync(client: &NodeIdentity, server: &NodeIdentity) -> Result<Connected, HandshakeFailure> {
    handshake(quic_client_config(client, ALPN_SYNC).unwrap(), quic_server_config(server).unwrap())
}

fn handshake(client: ClientConfig, server: ServerConfig) -> Result<Connected, HandshakeFailure> {
    handshake_with(client, server, QUIC_SERVER_NAME)
}

fn handshake_with(
    client: ClientConfig,
    server: ServerConfig,
    host: &str,
) -> Result<Connected, HandshakeFailure> {
    let host = ServerName::try_from(host.to_owned()).unwrap();
    let mut client = ClientConnection::new(Arc::new(client), host).unwrap();
    let mut server = ServerConnection::new(Arc::new(server)).unwrap();
    while client.wants_write() || server.wants_write() {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            server.read_tls(&mut rest).unwrap();
            server
                .process_new_packets()
                .map_err(|error| HandshakeFailure { side: HandshakeSide::Server, error })?;
        }
        bytes.clear();
        while server.wants_write() {
            server.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            client
                .process_new_packets()
                .map_err(|error| HandshakeFailure { side: HandshakeSide::Client, error })?;
        }
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok((client, server))
}

fn assert_refused(result: Result<Connected, HandshakeFailure>, side: HandshakeSide, error: CertificateError) {
    let refused = result.map(|_| ()).unwrap_err();
    assert_eq!(refused, HandshakeFailure { side, error: error.into() });
}

fn peer(
    fleet: &IdentityTestFleet,
    chain: Option<&[CertificateDer<'static>]>,
) -> Result<PeerIdentity, PeerIdentityError> {
    PeerIdentity::from_connection_certs(&fleet.hub.fleet, chain.unwrap_or_default())
}

/// Forges a certificate that identifies `key` as hub eu-1, signed by `signer` with `parent` as the issuer name.
fn forged(
    fleet: &IdentityTestFleet,
    name: &str,
    key: Author,
    signer: &SecretKey,
    parent: &CertificateParams,
    is_ca: IsCa,
) -> CertificateDer<'static> {
    let mut params = named(name);
    if is_ca == IsCa::ExplicitNoCa {
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    }
    params.is_ca = is_ca;
    let id = Principal::Hub { name: "eu-1".to_owned() }.spiffe_id(&fleet.hub.fleet);
    params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
    let parent = Issuer::from_params(parent, CertificateSigner::new(signer));
    params.signed_by(&CertifiedPublicKey(key.0), &parent).unwrap().into()
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn issuer_of(hub: &str) -> CertificateParams {
    let mut params = named(hub);
    params.distinguished_name.push(DnType::OrganizationalUnitName, "issuer");
    params
}

/// A client without Ed25519, whose user accepts the certificate warning.
#[derive(Debug)]
struct Browser;

impl ServerCertVerifier for Browser {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        unreachable!("only TLS 1.3 is offered")
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::RSA_PSS_SHA256]
    }
}
