//! Hub side of enrolment: validates a join request, issues certificates and returns the resources to write.
//!
//! Each request uses one QUIC stream with ALPN `driftless-join/1` and one frame in each direction. A frame is a 4-byte
//! big-endian length followed by JSON, so that different releases interoperate. The hub proceeds as follows;
//! [`verify_join`] and [`VerifiedJoin::grant`] do no I/O:
//!
//! 1. It reads the [`EnrolmentRequest`] and, for a join, looks up the token's record.
//! 2. [`verify_join`] validates the token and the node's proof of possession of its key.
//! 3. It looks up the [`JoinFacts`] for the requested target.
//! 4. [`VerifiedJoin::grant`] consumes one use of the token, issues certificates and returns the resources to write.
//! 5. It persists the token record, then the resources, and replies. If it crashes in between, the node retries with
//!    the same key, which does not consume another use.

use driftless_core::ids::Author;
use driftless_core::name::is_label;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::certificate::{self, IssueError, pem};
use crate::key::{self, SIGNATURE_BYTES, SecretKey, hex_text};
use crate::token::join::{JoinToken, SitePattern, TokenPurpose, TokenRecord, TokenSpec};
use crate::{NodeIdentity, hub_resource, member_resource, site_resource};

/// TLS exporter label from which both peers derive the [`JoinExporter`], using an empty context.
pub const JOIN_EXPORTER_LABEL: &[u8] = b"EXPORTER-driftless-join-v1";
const PROOF_DOMAIN: &[u8] = b"driftless join proof v1\0";

/// Keying material exported from the TLS connection (RFC 5705). It is the channel binding of a request, so that a man
/// in the middle cannot relay the request over another connection.
pub type JoinExporter = [u8; 32];

/// A node's request to join the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// The encoded join token.
    pub token: String,
    /// The key that the node will sign events with.
    #[serde(with = "hex_text")]
    pub node_key: Author,
    /// The name of the node within its site, or of the hub.
    pub node: String,
    /// Name of the site. A token that names a pattern requires it.
    pub site: Option<String>,
    /// The key of the local operator.
    #[serde(with = "hex_text")]
    pub operator_key: Author,
    /// The node's previous key under this name. Present only when the join is a key rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    succeeds: Option<RotationProof>,
    /// Signature of the node's key over the request and the connection.
    #[serde(with = "hex_text")]
    proof: PossessionProof,
}

/// Authorisation of a key rotation: the previous key and its signature over the join request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RotationProof {
    #[serde(with = "hex_text")]
    key: Author,
    #[serde(with = "hex_text")]
    proof: PossessionProof,
}

/// The identity under which a joining node is enrolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum JoinTarget {
    /// A member of a site.
    Member {
        /// Namespace of the site.
        namespace: String,
        /// Name of the site.
        site: String,
        /// Name of the node within the site.
        node: String,
    },
    /// A hub.
    Hub {
        /// Name of the hub.
        name: String,
    },
}

/// What the hub's replica records about a join's target and keys, used to detect conflicts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinFacts {
    /// Whether the target's site exists.
    pub site_exists: bool,
    /// Key of the existing `Member` or `Hub` with the target's name, if any.
    pub name_held_by: Option<Author>,
    /// Identity under which the requesting key is already enrolled, if any. A key's permissions never change.
    pub key_enrolled_as: Option<JoinTarget>,
    /// In a key rotation, the identity under which the previous key is enrolled; `None` if it was revoked.
    pub former_enrolled_as: Option<JoinTarget>,
    /// Issuer certificate for the requesting key that the fleet authority signed offline, if any.
    pub issuer: Option<CertificateDer<'static>>,
    /// Addresses of hubs (`host:port`) for the node to remember; this hub comes first.
    pub hub_addresses: Vec<String>,
}

/// A hub's reply to a successful join: the node's certificates and its identity in the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinGrant {
    /// The node's new membership.
    pub target: JoinTarget,
    /// Region of the node.
    pub region: String,
    /// The fleet's root certificate, in PEM.
    pub root_pem: String,
    /// Certificate chain in PEM. An edge gets its certificate and the issuer's, a hub its issuer certificate.
    pub chain_pem: String,
    /// For an edge, the local operator's certificate chain in PEM. A hub issues its own.
    pub operator_pem: Option<String>,
    /// Addresses of hubs, `host:port`.
    pub hub_addresses: Vec<String>,
}

/// The resources to write so that a join takes effect. Writing them is idempotent.
#[derive(Debug, Clone, PartialEq)]
pub enum EnrolmentResources {
    /// Resources for a new edge node. The hub writes the `Member` first: if it crashes before writing the `Site`, it
    /// recognises the retrying node by its `Member` and creates the site then.
    Edge {
        /// The `Member` of the node.
        member: Value,
        /// The `Site`, if it is new.
        site: Option<Value>,
    },
    /// The resource for a new hub, which must be signed by the fleet authority.
    Hub {
        /// The `Hub` of the node.
        hub: Value,
    },
}

/// Reason why a hub rejected an enrolment request. No state has changed and no token use was consumed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum JoinRefused {
    #[error("the hub cannot read this request: {detail}")]
    Malformed { detail: String },
    #[error("the token is not usable: {detail}")]
    Token { detail: String },
    #[error("the token is for another fleet than this hub's: check the address")]
    WrongFleet,
    #[error(
        "the node does not hold the key that it names, or another machine intercepts its connection to the hub"
    )]
    Proof,
    #[error("the token was minted by hub {hub}, which alone can honour it: dial that hub")]
    OtherHub { hub: String },
    #[error(
        "hub {hub} does not know this token (a hub that is restored from a snapshot loses its join tokens): create a new one"
    )]
    UnknownToken { hub: String },
    #[error("the token was revoked: create a new one")]
    Revoked,
    #[error("the token is used up, by as many nodes as it allows ({uses}): create a new one")]
    Exhausted { uses: u32 },
    #[error("{name:?} is not a name for a {what}: lower-case letters, digits and '-', at most 63 characters")]
    Name { what: String, name: String },
    #[error("the token creates sites named {pattern}: specify the name with --site")]
    SiteMissing { pattern: String },
    #[error("the token is valid for site {allowed}, not for {site}")]
    SiteNotAllowed { site: String, allowed: String },
    #[error(
        "site {site} exists already, and this token only creates new ones: use a token that names the site"
    )]
    SiteExists { site: String },
    #[error(
        "{name} is enrolled already with another key: choose another name, or replace that node (`driftless site replace`)"
    )]
    NameTaken { name: String },
    #[error("this node's key is enrolled already as {name}: start from an empty data directory")]
    KeyInUse { name: String },
    #[error("hub {hub} does not know this node's key, or it was revoked: enrol the node again with a token")]
    NotEnrolled { hub: String },
    #[error(
        "hub {hub} does not hold the fleet's authority, which has to sign this: ask at the hub that holds it, or have it signed where the key is: `driftless authority request` at this hub, then ask again"
    )]
    AuthorityNotHere { hub: String },
    #[error("the hub failed to issue certificates: {detail}")]
    Issue { detail: String },
}

/// A join request whose signatures and token have been verified.
#[derive(Debug, Clone)]
pub struct VerifiedJoin {
    target: JoinTarget,
    node_key: Author,
    succeeds: Option<Author>,
    operator_key: Author,
    spec: TokenSpec,
}

impl JoinRequest {
    /// Creates and signs a join request, bound to the connection from which `exporter` was derived.
    ///
    /// The key tuple is the node's key, the local operator's public key and, in a key rotation, the node's previous
    /// key.
    pub fn new(
        token: &JoinToken,
        (key, operator_key, former): (&SecretKey, Author, Option<&SecretKey>),
        node: &str,
        site: Option<&str>,
        exporter: &JoinExporter,
    ) -> Self {
        let mut request = Self {
            token: token.as_str().to_owned(),
            node_key: key.public(),
            node: node.to_owned(),
            site: site.map(str::to_owned),
            operator_key,
            succeeds: None,
            proof: PossessionProof([0; SIGNATURE_BYTES]),
        };
        let transcript = request.transcript(exporter);
        request.proof = PossessionProof(key.sign(&transcript));
        request.succeeds = former.map(|former| RotationProof {
            key: former.public(),
            proof: PossessionProof(former.sign(&transcript)),
        });
        request
    }

    fn transcript(&self, exporter: &JoinExporter) -> Vec<u8> {
        let mut transcript = [PROOF_DOMAIN, exporter, &self.node_key.0, &self.operator_key.0].concat();
        // A missing site and an empty one must give different bytes; lengths alone would not tell them apart.
        let site = self.site.as_deref().map_or_else(String::new, |site| format!("site {site}"));
        for text in [&self.token, &self.node, &site] {
            transcript.extend_from_slice(&(text.len() as u64).to_be_bytes());
            transcript.extend_from_slice(text.as_bytes());
        }
        transcript
    }
}

/// Verifies a join request against the hub's record of its token (`None` if the hub has no record).
///
/// Checks the signatures of both the token and the request. Has no side effects and does not consume a token use.
pub fn verify_join(
    hub: &NodeIdentity,
    record: Option<&TokenRecord>,
    request: &JoinRequest,
    exporter: &JoinExporter,
    now: u64,
) -> Result<VerifiedJoin, JoinRefused> {
    let token =
        JoinToken::parse(&request.token).map_err(|error| JoinRefused::Token { detail: error.to_string() })?;
    if token.fleet() != hub.fleet {
        return Err(JoinRefused::WrongFleet);
    }
    if token.hub() == hub.display_name() && token.hub_key() != hub.author() {
        return Err(JoinRefused::Token {
            detail: "the issuing hub has rotated its key: create a new one".to_owned(),
        });
    }
    if token.hub_key() != hub.author() {
        return Err(JoinRefused::OtherHub { hub: token.hub().to_owned() });
    }
    key::verify(&request.node_key.0, &request.transcript(exporter), &request.proof.0)
        .map_err(|_| JoinRefused::Proof)?;
    if let Some(RotationProof { key, proof }) = &request.succeeds {
        key::verify(&key.0, &request.transcript(exporter), &proof.0).map_err(|_| JoinRefused::Proof)?;
    }
    check_operator_key(request.operator_key, request.node_key)?;
    let Some(record) = record.filter(|record| record.id() == token.id()) else {
        return Err(JoinRefused::UnknownToken { hub: hub.display_name() });
    };
    assert_eq!(record.spec(), token.spec(), "this hub signed the token that it recorded");
    if record.is_revoked() {
        return Err(JoinRefused::Revoked);
    }
    token.verify(now).map_err(|error| JoinRefused::Token { detail: error.to_string() })?;
    if record.uses_left() == 0 && !record.was_used_by(&request.node_key) {
        return Err(JoinRefused::Exhausted { uses: record.spec().uses });
    }
    let target = target(request, record.spec())?;
    Ok(VerifiedJoin {
        target,
        node_key: request.node_key,
        succeeds: request.succeeds.as_ref().map(|former| former.key),
        operator_key: request.operator_key,
        spec: record.spec().clone(),
    })
}

impl VerifiedJoin {
    /// Returns the requested target. Callers look up the [`JoinFacts`] for it.
    pub fn target(&self) -> &JoinTarget {
        &self.target
    }

    /// Returns the node's previous key if this join is a key rotation.
    pub fn former(&self) -> Option<Author> {
        self.succeeds
    }

    /// Returns the region that the node joins.
    pub fn region(&self) -> &str {
        &self.spec.region
    }

    /// Returns the node's key.
    pub fn node_key(&self) -> Author {
        self.node_key
    }

    /// Issues the node's certificates and consumes one use of the token, unless this key has already used it.
    ///
    /// `record` must be the record that was passed to [`verify_join`]. It is unchanged on error.
    pub fn grant(
        self,
        hub: &NodeIdentity,
        record: &mut TokenRecord,
        facts: &JoinFacts,
        now: u64,
    ) -> Result<(JoinGrant, EnrolmentResources), JoinRefused> {
        assert_eq!(record.spec(), &self.spec, "a join is granted with the record that it was verified with");
        self.check_facts(record, facts)?;
        let issued = match &self.target {
            JoinTarget::Member { namespace, site, node } => {
                self.enrol_member(hub, facts, namespace, site, node, now)
            }
            JoinTarget::Hub { name } => self.enrol_hub(hub, facts, name, now),
        };
        let (chain, operator, enrolment) = issued?;
        if !record.record_use(&self.node_key) {
            return Err(JoinRefused::Exhausted { uses: self.spec.uses });
        }
        let grant = JoinGrant {
            target: self.target,
            region: self.spec.region,
            root_pem: hub.root_pem(),
            chain_pem: chain,
            operator_pem: operator,
            hub_addresses: facts.hub_addresses.clone(),
        };
        Ok((grant, enrolment))
    }

    fn check_facts(&self, record: &TokenRecord, facts: &JoinFacts) -> Result<(), JoinRefused> {
        if let Some(other) = facts.key_enrolled_as.as_ref().filter(|other| **other != self.target) {
            return Err(JoinRefused::KeyInUse { name: other.to_string() });
        }
        let succeeds = facts.former_enrolled_as.as_ref() == Some(&self.target);
        if facts.name_held_by.is_some_and(|holder| holder != self.node_key) && !succeeds {
            return Err(JoinRefused::NameTaken { name: self.target.to_string() });
        }
        let only_new = matches!(&self.spec.purpose, TokenPurpose::Edge { site: SitePattern::New(_), .. });
        // An earlier attempt with this key may have created the site.
        let own = record.was_used_by(&self.node_key) && facts.name_held_by == Some(self.node_key);
        match &self.target {
            JoinTarget::Member { site, .. } if only_new && facts.site_exists && !own => {
                Err(JoinRefused::SiteExists { site: site.clone() })
            }
            _ => Ok(()),
        }
    }

    fn enrol_member(
        &self,
        hub: &NodeIdentity,
        facts: &JoinFacts,
        namespace: &str,
        site: &str,
        node: &str,
        now: u64,
    ) -> Result<(String, Option<String>, EnrolmentResources), JoinRefused> {
        let TokenPurpose::Edge { labels, .. } = &self.spec.purpose else {
            unreachable!("only tokens for edges have members as targets");
        };
        let (chain, operator_chain) =
            hub.issue_member(namespace, site, node, self.node_key, self.operator_key, now)?;
        let new_site =
            (!facts.site_exists).then(|| site_resource(namespace, site, &self.spec.region, labels));
        let member = member_resource(namespace, site, node, &self.node_key);
        let operator_pem = pem::encode_certificates(&operator_chain);
        let enrolment = EnrolmentResources::Edge { member, site: new_site };
        Ok((pem::encode_certificates(&chain), Some(operator_pem), enrolment))
    }

    fn enrol_hub(
        &self,
        hub: &NodeIdentity,
        facts: &JoinFacts,
        name: &str,
        now: u64,
    ) -> Result<(String, Option<String>, EnrolmentResources), JoinRefused> {
        let issuer = match (&hub.authority, &facts.issuer) {
            (Some(authority), _) => certificate::issuer(authority, name, self.node_key, now)?,
            (None, Some(issuer)) => issuer.clone(),
            (None, None) => return Err(JoinRefused::AuthorityNotHere { hub: hub.display_name() }),
        };
        let enrolment =
            EnrolmentResources::Hub { hub: hub_resource(name, &self.spec.region, &self.node_key) };
        Ok((pem::encode_certificates(&[issuer]), None, enrolment))
    }
}

impl From<IssueError> for JoinRefused {
    fn from(error: IssueError) -> Self {
        Self::Issue { detail: error.to_string() }
    }
}

impl std::fmt::Display for JoinTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Member { namespace, site, node } => write!(f, "node {node} of site {namespace}/{site}"),
            Self::Hub { name } => write!(f, "hub {name}"),
        }
    }
}

fn target(request: &JoinRequest, spec: &TokenSpec) -> Result<JoinTarget, JoinRefused> {
    let named = |what: &str, name: &str| {
        if is_label(name) {
            Ok(name.to_owned())
        } else {
            Err(JoinRefused::Name { what: what.to_owned(), name: name.chars().take(80).collect() })
        }
    };
    let TokenPurpose::Edge { namespace, site: allowed, .. } = &spec.purpose else {
        return Ok(JoinTarget::Hub { name: named("hub", &request.node)? });
    };
    let site = match (&request.site, allowed) {
        (Some(site), _) => named("site", site)?,
        (None, SitePattern::Named(site)) => site.clone(),
        (None, SitePattern::New(pattern)) => {
            return Err(JoinRefused::SiteMissing { pattern: pattern.clone() });
        }
    };
    if !allowed.allows(&site) {
        return Err(JoinRefused::SiteNotAllowed { site, allowed: allowed.to_string() });
    }
    let node = named("node", &request.node)?;
    Ok(JoinTarget::Member { namespace: namespace.clone(), site, node })
}

/// An Ed25519 signature that proves possession of a key, serialised as hex.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PossessionProof(pub(crate) [u8; SIGNATURE_BYTES]);

impl std::fmt::Display for PossessionProof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&driftless_core::ids::hex(&self.0))
    }
}

impl std::str::FromStr for PossessionProof {
    type Err = key::BadSignature;

    fn from_str(text: &str) -> Result<Self, key::BadSignature> {
        // A signature has the length of two ids, so the parser for ids reads each half.
        let (start, end) = text.split_at_checked(SIGNATURE_BYTES).ok_or(key::BadSignature)?;
        let half = |text: &str| text.parse::<Author>().map(|half| half.0).map_err(|_| key::BadSignature);
        let mut bytes = [0; SIGNATURE_BYTES];
        bytes[..32].copy_from_slice(&half(start)?);
        bytes[32..].copy_from_slice(&half(end)?);
        Ok(Self(bytes))
    }
}

/// Checks the key for which an edge requests its local operator's certificate.
pub(super) fn check_operator_key(operator_key: Author, node_key: Author) -> Result<(), JoinRefused> {
    if !key::is_public_key(&operator_key.0) || operator_key == node_key {
        return Err(JoinRefused::Malformed {
            detail: "the operator key must be a valid key that differs from the node key".to_owned(),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
