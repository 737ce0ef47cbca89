//! Fuzz targets for the decoders of single values.

use driftless::cli::yaml;
use driftless::identity::{
    AccessToken, EnrolmentRequest, JoinReply, JoinToken, PeerIdentity, SigningRequest,
};
use driftless_core::document::checkpoint::Checkpoint;
use driftless_core::event::Event;
use driftless_core::event::codec::{BinaryReader, BinaryWriter};
use driftless_core::event::record::LogRecord;
use driftless_core::event::version_vector::VersionVector;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::testing;
use rustls_pki_types::CertificateDer;

use super::merging::header;
use super::seeds::chain;

pub(super) fn record(input: &[u8]) {
    let Ok(record) = LogRecord::decode(testing::fleet(), input) else { return };
    let again = LogRecord::decode(testing::fleet(), &record.encode());
    assert_eq!(again.ok().as_ref(), Some(&record), "a decoded value has another encoding");
    // Verification must not panic, whoever the signer is.
    match &record {
        LogRecord::Group(group) => {
            let _ = group.verify();
            // The holder of the authority key is shown these descriptions for any event that a hub puts in a signing
            // request.
            let events = group.events().map(|event| (**event).clone()).collect();
            drop(SigningRequest::new(testing::fleet(), events).sentences());
        }
        LogRecord::Fork(fork) => drop(fork.verify()),
        LogRecord::Closing(closing) => drop(closing.verify()),
        LogRecord::Gap(_) => {}
    }
}

pub(super) fn event(input: &[u8]) {
    let Ok(event) = Event::decode(header(), input) else { return };
    assert_eq!(event.encoded_operations(), input, "operations have one encoding");
}

pub(super) fn checkpoint(input: &[u8]) {
    let Ok(checkpoint) = Checkpoint::decode(input) else { return };
    let Ok(bytes) = checkpoint.encode() else { return };
    let again = Checkpoint::decode(&bytes).expect("an encoded value can be decoded");
    assert_eq!(again.covered(), checkpoint.covered());
}

pub(super) fn vector(input: &[u8]) {
    let Ok(vector) = VersionVector::decode(&mut BinaryReader::new(input)) else { return };
    let mut writer = BinaryWriter::default();
    vector.encode(&mut writer);
    let again = VersionVector::decode(&mut BinaryReader::new(&writer.bytes))
        .expect("an encoded value can be decoded");
    assert_eq!(again.digest(), vector.digest());
}

/// Fuzzes the parsing of document names (kind, namespace and name) and of scopes.
pub(super) fn name(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Ok(scope) = text.parse::<Scope>() {
        assert_eq!(scope.to_string().parse(), Ok(scope.clone()), "a scope is its text");
    }
    let mut parts = text.splitn(3, ' ');
    let mut part = || parts.next().unwrap_or_default();
    let kind = part();
    let namespace = part();
    let name = part();
    let Ok(kind) = kind.parse::<Kind>() else { return };
    let Ok(document) = Document::new(kind, namespace, name) else { return };
    let leads_away = |text: &str| text.contains(['/', '\\', '\0']) || text.contains("..");
    assert!(!leads_away(document.name()) && !leads_away(document.namespace()), "{document}");
    assert_eq!(document.scope().to_string().parse(), Ok(document.scope()));
}

/// Fuzzes the parsing of a leaf certificate, paired with the seeds' issuer certificate.
pub(super) fn certificate(input: &[u8]) {
    let (fleet, issuer) = chain();
    let leaf = CertificateDer::from(input.to_vec());
    // The result is ignored: TLS verifies a chain before any code trusts its identity.
    drop(PeerIdentity::from_connection_certs(fleet, &[leaf.clone(), issuer.clone()]));
    drop(PeerIdentity::from_connection_certs(fleet, &[issuer.clone(), leaf]));
}

/// Fuzzes the parsing of join requests and replies, join tokens and access tokens.
pub(super) fn join(input: &[u8]) {
    drop(EnrolmentRequest::from_frame(input));
    drop(JoinReply::from_frame(input));
    drop(JoinToken::parse(&String::from_utf8_lossy(input)));
    drop(AccessToken::parse(&String::from_utf8_lossy(input)));
}

pub(super) fn manifest(input: &[u8]) {
    drop(yaml::parse("input.yaml", input));
    drop(yaml::each_document("input.yaml", input, yaml::YamlStrictness::Lenient, &mut drop));
}
