//! Node side of enrolment: generates keys, builds the join request and validates the hub's grant.

use std::path::Path;

use driftless_core::ids::Author;
use driftless_core::name::is_label;
use rustls_pki_types::CertificateDer;

use super::hub_side::{JoinExporter, JoinGrant, JoinRequest, JoinTarget};
use crate::certificate::peer::{PeerIdentity, PeerIdentityError};
use crate::certificate::pem::{self, ParsePemError};
use crate::directory::{IdentityDirectory, IdentityError, check_root};
use crate::key::SecretKey;
use crate::token::join::{JoinToken, SitePattern, TokenPurpose};
use crate::{Credential, NodeIdentity, NodeRole, Principal};

/// Error from accepting a hub's grant. The generated keys are kept, so the join can safely be retried.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The data directory could not be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificates are not valid PEM.
    #[error("the hub sent damaged certificates")]
    Pem(#[from] ParsePemError),
    /// The certificate chain is not valid for this fleet.
    #[error("the hub sent unusable certificates")]
    Certificates(#[from] PeerIdentityError),
    /// The root certificate is not that of the fleet.
    #[error("the hub sent an unusable root certificate: {0}")]
    Root(String),
    /// The certificates are for a different key or name than the node requested.
    #[error("the hub's grant does not match the request: {0}")]
    NotAsked(String),
}

/// A node in the process of joining a fleet: its keys are on disk, but it has no certificates yet.
#[derive(Debug)]
pub struct JoiningNode {
    directory: IdentityDirectory,
    key: SecretKey,
    operator: SecretKey,
    /// The previous key if this join is a key rotation; `None` for a first join.
    pub(crate) former: Option<SecretKey>,
    /// See [`NodeIdentity::stolen_keys`].
    pub(crate) stolen_keys: Vec<Author>,
}

impl JoiningNode {
    /// Generates the node's keys in `dir/identity`, or reuses those of an earlier attempt so that the hub recognises a
    /// retry. Fails if `dir` already has a complete identity.
    pub fn begin(dir: &Path) -> Result<Self, IdentityError> {
        let directory = IdentityDirectory::create_for_new(dir)?;
        let key = directory.node_key_or_new()?;
        let operator = directory.operator_key_or_new()?;
        Ok(Self { directory, key, operator, former: None, stolen_keys: vec![] })
    }

    /// Builds a signed join request bound to the connection of `exporter`. `node` is the name of the edge node or new
    /// hub.
    pub fn request(
        &self,
        token: &JoinToken,
        node: &str,
        site: Option<&str>,
        exporter: &JoinExporter,
    ) -> JoinRequest {
        let keys = (&self.key, self.operator.public(), self.former.as_ref());
        JoinRequest::new(token, keys, node, site, exporter)
    }

    /// Saves the API-only certificate that came with a grant. It is validated later, by
    /// [`crate::ApiCertificate::load`].
    pub fn keep_api_certificate(&self, pem: &str) -> Result<(), IdentityError> {
        self.directory.write_api_chain(pem)
    }

    /// Validates the hub's grant against `request` and saves the resulting identity, which is durable on return.
    ///
    /// `hosts` are the DNS names and IP addresses for a new hub's API certificate. They are ignored for edges.
    pub fn accept(
        self,
        token: &JoinToken,
        request: &JoinRequest,
        grant: &JoinGrant,
        hosts: &[String],
        now: u64,
    ) -> Result<NodeIdentity, JoinError> {
        let requested = requested_target(token, request);
        if requested.as_ref() != Some(&grant.target) || !is_label(&grant.region) {
            return Err(JoinError::NotAsked(format!("{} in region {:?}", grant.target, grant.region)));
        }
        let root = match &pem::decode_certificates(&grant.root_pem)?[..] {
            [root] => root.clone(),
            _ => return Err(JoinError::Root("more than one certificate".to_owned())),
        };
        check_root(&token.fleet(), &root).map_err(JoinError::Root)?;
        let chain = pem::decode_certificates(&grant.chain_pem)?;
        let directory = self.directory.clone();
        let stolen_keys = self.stolen_keys.clone();
        let mut node = match &grant.target {
            JoinTarget::Hub { name } => self.into_hub(token, name, grant, root, chain, hosts, now)?,
            JoinTarget::Member { namespace, site, node } => {
                let role = NodeRole::Edge {
                    namespace: namespace.clone(),
                    site: site.clone(),
                    node: node.clone(),
                    region: grant.region.clone(),
                };
                self.into_edge(token, role, grant, root, chain)?
            }
        };
        node.hub_addresses = grant.hub_addresses.clone();
        node.stolen_keys = stolen_keys;
        directory.save(&node)?;
        Ok(node)
    }

    fn into_edge(
        self,
        token: &JoinToken,
        role: NodeRole,
        grant: &JoinGrant,
        root: CertificateDer<'static>,
        chain: Vec<CertificateDer<'static>>,
    ) -> Result<NodeIdentity, JoinError> {
        let operator_pem = grant.operator_pem.as_deref();
        let operator_pem =
            operator_pem.ok_or_else(|| JoinError::NotAsked("no operator certificate".to_owned()))?;
        let operator = Credential { key: self.operator, chain: pem::decode_certificates(operator_pem)? };
        let fleet = token.fleet();
        let peer = check_chain(token, &chain, &self.key, &role.principal())?;
        check_chain(token, &operator.chain, &operator.key, &role.local_operator())?;
        Ok(NodeIdentity {
            fleet,
            role,
            key: self.key,
            chain,
            root,
            operator,
            authority: None,
            hub_addresses: Vec::new(),
            hosts: Vec::new(),
            stolen_keys: vec![],
            not_before: peer.not_before,
            not_after: peer.not_after,
        })
    }

    #[expect(clippy::too_many_arguments, reason = "the parts of a hub, each of its own type")]
    fn into_hub(
        self,
        token: &JoinToken,
        name: &str,
        grant: &JoinGrant,
        root: CertificateDer<'static>,
        issuer: Vec<CertificateDer<'static>>,
        hosts: &[String],
        now: u64,
    ) -> Result<NodeIdentity, JoinError> {
        let [issuer] = <[_; 1]>::try_from(issuer)
            .map_err(|_| JoinError::NotAsked("more than an issuer certificate".to_owned()))?;
        let role = NodeRole::Hub { name: name.to_owned(), region: grant.region.clone() };
        let fleet = token.fleet();
        let key = self.key;
        let node = NodeIdentity::new_hub(role, key, self.operator, root, issuer, hosts, fleet, now)?;
        check_chain(token, &node.chain, &node.key, &Principal::Hub { name: name.to_owned() })?;
        Ok(node)
    }
}

/// Returns the target of the request, or `None` if neither the request nor the token names the site.
fn requested_target(token: &JoinToken, request: &JoinRequest) -> Option<JoinTarget> {
    match &token.spec().purpose {
        TokenPurpose::Hub => Some(JoinTarget::Hub { name: request.node.clone() }),
        TokenPurpose::Edge { namespace, site: allowed, .. } => {
            let site = match (&request.site, allowed) {
                (Some(site), _) | (None, SitePattern::Named(site)) => site.clone(),
                (None, SitePattern::New(_)) => return None,
            };
            Some(JoinTarget::Member { namespace: namespace.clone(), site, node: request.node.clone() })
        }
    }
}

fn check_chain(
    token: &JoinToken,
    chain: &[CertificateDer<'_>],
    key: &SecretKey,
    principal: &Principal,
) -> Result<PeerIdentity, JoinError> {
    let peer = PeerIdentity::from_connection_certs(&token.fleet(), chain)?;
    if peer.key == key.public() && peer.principal == *principal {
        Ok(peer)
    } else {
        Err(JoinError::NotAsked(format!("a certificate for {}", peer.principal)))
    }
}
