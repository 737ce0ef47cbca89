//! Identity of a peer, read from the certificates that it presented.

use driftless_core::ids::{Author, FleetId};
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::{API_NAME_SUFFIX, BACKDATED};
use crate::caller::Caller;
use crate::key::{self, SIGNATURE_BYTES};
use crate::principal::{ParsePrincipalError, Principal};

/// Bytes between the signed part of a certificate and its Ed25519 signature (RFC 8410). They hold the
/// algorithm, and the head of a bit string of 64 bytes.
const SIGNATURE_PREFIX: [u8; 10] = [0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x41, 0x00];

/// The holder of a certificate of this fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The fleet; always the expected one.
    pub fleet: FleetId,
    /// The holder's identity within the fleet.
    pub principal: Principal,
    /// The holder's public key; for a node the author of its events.
    pub key: Author,
    /// Roles from an operator's certificate; empty for nodes.
    pub roles: Vec<String>,
    /// Name of the hub that issued the certificate. A hub issues its own.
    pub issuer: String,
    /// Key with which that hub signed the certificate.
    pub issuer_key: Author,
    /// Start of the certificate's validity, in Unix seconds.
    pub not_before: u64,
    /// End of the certificate's validity, in Unix seconds.
    pub not_after: u64,
}

/// Reason why certificates are not those of a member of the fleet. The caller closes the connection; nothing
/// changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerIdentityError {
    /// The client sent no certificate, or another chain than a leaf and its issuer.
    #[error("expected a certificate and its issuer's, found {0} certificates")]
    ChainLength(usize),
    /// A certificate is not valid X.509.
    #[error("malformed certificate: {0}")]
    Malformed(&'static str),
    /// The authority did not sign the issuer, or the issuer did not sign the leaf.
    #[error("{0} was not signed by {1}")]
    Signature(&'static str, &'static str),
    /// A certificate does not have exactly one URI, which is its SPIFFE id.
    #[error("certificate has {0} URIs, expected one SPIFFE id")]
    SpiffeIds(usize),
    /// The URI is not a SPIFFE id of a fleet.
    #[error(transparent)]
    SpiffeId(#[from] ParsePrincipalError),
    /// The SPIFFE id names another fleet.
    #[error("certificate is of fleet {}, not of {}", found.short(), expected.short())]
    Fleet {
        /// Fleet that was expected.
        expected: FleetId,
        /// Fleet in the certificate.
        found: FleetId,
    },
    /// A CA certificate is used as a leaf, or a leaf as a CA certificate.
    #[error("{0}")]
    Usage(&'static str),
    /// A hub issued a certificate for another hub. Hubs may issue certificates only for themselves, edges and users.
    #[error("hub {issuer} signed a certificate for {subject}, which only the fleet authority may do")]
    ForgedHub {
        /// Hub that signed the certificate.
        issuer: String,
        /// Hub that the certificate names.
        subject: String,
    },
}

impl PeerIdentity {
    /// Verifies and reads the chain that a connection presented: the leaf first, then the issuer.
    ///
    /// The TLS library does not report which of the presented certificates it used for its path, so this function
    /// verifies both signatures up to the fleet's key itself. It does not check validity periods, because the handshake
    /// has.
    pub fn from_connection_certs(
        fleet: &FleetId,
        chain: &[CertificateDer<'_>],
    ) -> Result<Self, PeerIdentityError> {
        let [leaf, issuer] = chain else {
            return Err(PeerIdentityError::ChainLength(chain.len()));
        };
        let leaf = parse(leaf)?;
        let issuer = parse(issuer)?;
        let issuer_key = public_key(&issuer)?;
        check_signature(&issuer, &fleet.0, "the issuer", "the fleet's authority")?;
        check_signature(&leaf, &issuer_key, "the certificate", "the issuer")?;
        if !issuer.is_ca() {
            return Err(PeerIdentityError::Usage("the issuer's certificate does not allow it to sign"));
        }
        if leaf.is_ca() {
            return Err(PeerIdentityError::Usage("an issuer's certificate is not for connections"));
        }
        let Principal::Hub { name: hub } = principal(fleet, &issuer)? else {
            return Err(PeerIdentityError::Usage("the issuer is not a hub"));
        };
        let principal = principal(fleet, &leaf)?;
        let key = public_key(&leaf)?;
        if matches!(&principal, Principal::Hub { name } if *name != hub || key != issuer_key) {
            return Err(PeerIdentityError::ForgedHub { issuer: hub, subject: principal.to_string() });
        }
        Ok(Self {
            fleet: *fleet,
            roles: roles(&leaf)?,
            principal,
            key: Author(key),
            issuer: hub,
            issuer_key: Author(issuer_key),
            not_before: seconds(leaf.validity().not_before.timestamp()),
            not_after: seconds(leaf.validity().not_after.timestamp()),
        })
    }
}

impl From<&PeerIdentity> for Caller {
    /// Converts the peer to a caller of the API.
    fn from(peer: &PeerIdentity) -> Self {
        let site = match &peer.principal {
            Principal::Node { namespace, site, .. } | Principal::SiteOperator { namespace, site, .. } => {
                Some((namespace.clone(), site.clone()))
            }
            Principal::Hub { .. } | Principal::User { .. } => None,
        };
        Self { name: peer.principal.to_string(), roles: peer.roles.clone(), site }
    }
}

impl PeerIdentity {
    /// Returns the time of issue, in Unix seconds.
    pub fn issued_at(&self) -> u64 {
        self.not_before.saturating_add(BACKDATED.as_secs())
    }
}

/// Returns whether `certificate` is a CA certificate for `key`, signed by the fleet's authority.
pub(crate) fn is_issuer(fleet: &FleetId, certificate: &CertificateDer<'_>, key: &Author) -> bool {
    parse(certificate).is_ok_and(|issuer| {
        let is_signed = check_signature(&issuer, &fleet.0, "the issuer", "the fleet's authority").is_ok();
        is_signed && issuer.is_ca() && public_key(&issuer) == Ok(key.0)
    })
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, PeerIdentityError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) => Err(PeerIdentityError::Malformed("bytes after its end")),
        Err(_) => Err(PeerIdentityError::Malformed("not X.509")),
    }
}

fn public_key(certificate: &X509Certificate<'_>) -> Result<[u8; 32], PeerIdentityError> {
    let info = certificate.public_key();
    if info.algorithm.algorithm != x509_parser::oid_registry::OID_SIG_ED25519 {
        return Err(PeerIdentityError::Malformed("its key is not Ed25519"));
    }
    let key: [u8; 32] = info
        .subject_public_key
        .data
        .as_ref()
        .try_into()
        .map_err(|_| PeerIdentityError::Malformed("its key is not 32 bytes long"))?;
    if key::is_public_key(&key) {
        Ok(key)
    } else {
        Err(PeerIdentityError::Malformed("its key is not on the curve"))
    }
}

fn check_signature(
    certificate: &X509Certificate<'_>,
    signer: &[u8; 32],
    what: &'static str,
    by: &'static str,
) -> Result<(), PeerIdentityError> {
    let error = PeerIdentityError::Signature(what, by);
    let signed = certificate.tbs_certificate.as_ref();
    // The parser is lenient about bytes that the signature does not cover, so require the one canonical encoding.
    let (head, signature) =
        certificate.as_raw().split_last_chunk::<SIGNATURE_BYTES>().ok_or(error.clone())?;
    if head.strip_suffix(&SIGNATURE_PREFIX).is_some_and(|head| head.ends_with(signed)) {
        key::verify(signer, signed, signature).map_err(|_| error)
    } else {
        Err(error)
    }
}

/// Returns whether a certificate names a site's node. Checks no signature, as TLS has done so.
pub fn is_edge(certificate: &CertificateDer<'_>) -> bool {
    let Ok(certificate) = parse(certificate) else { return false };
    let is_of_api = |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(name) if name.ends_with(API_NAME_SUFFIX));
    let names = certificate.subject_alternative_name().ok().flatten();
    spiffe_id(&certificate).is_ok_and(|(_, principal)| matches!(principal, Principal::Node { .. }))
        || names.is_some_and(|names| names.value.general_names.iter().any(is_of_api))
}

/// Returns the key of the node for whose local operator a certificate was issued, so that revoking the node
/// also revokes the certificate. Checks no signature. Hubs of older releases do not include the key.
pub fn operator_node_key(certificate: &CertificateDer<'_>) -> Option<Author> {
    let certificate = parse(certificate).ok()?;
    let unit = certificate.subject().iter_organizational_unit().next()?;
    unit.as_str().ok()?.parse().ok()
}

/// Returns the host names and IP addresses of a certificate.
pub(super) fn hosts_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(certificate) = parse(certificate) else { return vec![] };
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let short = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            short
                .or_else(|_| <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from))
                .ok()
                .map(|ip| ip.to_string())
        }
        _ => None,
    };
    let names = certificate.subject_alternative_name().ok().flatten();
    names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect()
}

/// Returns the time at which a certificate says that it was issued, in Unix seconds.
pub(crate) fn issued_at(certificate: &CertificateDer<'_>) -> Option<u64> {
    let not_before = seconds(parse(certificate).ok()?.validity().not_before.timestamp());
    Some(not_before.saturating_add(BACKDATED.as_secs()))
}

pub(super) fn key_of(certificate: &CertificateDer<'_>) -> Option<Author> {
    public_key(&parse(certificate).ok()?).ok().map(Author)
}

fn principal(fleet: &FleetId, certificate: &X509Certificate<'_>) -> Result<Principal, PeerIdentityError> {
    match spiffe_id(certificate)? {
        (found, principal) if found == *fleet => Ok(principal),
        (found, _) => Err(PeerIdentityError::Fleet { expected: *fleet, found }),
    }
}

fn spiffe_id(certificate: &X509Certificate<'_>) -> Result<(FleetId, Principal), PeerIdentityError> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|_| PeerIdentityError::Malformed("alternative names"))?
        .ok_or(PeerIdentityError::SpiffeIds(0))?;
    let uris: Vec<&str> = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    let [uri] = uris[..] else {
        return Err(PeerIdentityError::SpiffeIds(uris.len()));
    };
    Ok(Principal::from_spiffe_id(uri)?)
}

fn roles(leaf: &X509Certificate<'_>) -> Result<Vec<String>, PeerIdentityError> {
    let mut roles = Vec::new();
    for organization in leaf.subject().iter_organization() {
        let text = organization.as_str().map_err(|_| PeerIdentityError::Malformed("organization"))?;
        roles.extend(text.split(',').map(str::to_owned));
    }
    Ok(roles)
}

fn seconds(timestamp: i64) -> u64 {
    u64::try_from(timestamp).unwrap_or(0)
}
