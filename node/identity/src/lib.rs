//! Identity of a node: its keys, its certificates, and the fleet's public key infrastructure.
//!
//! A fleet's id is the Ed25519 public key of its authority, so trust needs no root file. The authority issues hub
//! certificates; a hub issues those of edges and users. Each X.509 certificate names its holder with a SPIFFE id. A
//! node generates its own secret keys, and they never leave it. The one exception is the authority's key, which can be
//! exported to keep it offline.
//!
//! This crate owns `identity/` in the data directory. It opens no socket, and reads no clock except inside the TLS
//! configurations. It writes no event: enrolment returns the documents to write.
//!
//! The supported API is the crate root, starting at [`NodeIdentity`], and the modules [`caller`] (API authorisation),
//! [`principal`], [`files`] and [`quota`].
//!
//! ```text
//! identity/identity.json   role, names, addresses; written last, so it exists when all else does
//!          node.key        signs events, TLS, and on a hub certificates
//!          node.pem        the node's certificate and its issuer's
//!          api.pem         at an edge, the API-only certificate and its issuer's
//!          operator.key    the local operator's key, which admin.kubeconfig contains
//!          operator.pem    the local operator's certificate and its issuer's
//!          root.pem        the fleet's root certificate, for clients that need a file
//!          authority.key   on the hub that has the authority's key
//! issued/                  records of issued user certificates, until the hub has imported them
//! rekey/                   a new identity during key rotation, until it replaces this one
//! ```

mod authority;
pub mod caller;
mod certificate;
mod compat;
mod directory;
mod enrolment;
pub mod files;
mod key;
mod kubeconfig;
pub mod principal;
pub mod quota;
mod tls;
mod token;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::path::Path;

use driftless_core::ids::{Author, FleetId};
use rustls_pki_types::CertificateDer;

use self::certificate::LeafCertificateSpec;
use self::directory::IdentityDirectory;

pub use self::authority::key_file::AuthorityError;
pub use self::authority::offline_signing::{
    SIGNED_TOGETHER_MAX, SigningError, SigningRequest, SigningResponse,
};
pub use self::certificate::api::ApiCertificate;
pub use self::certificate::issued::{IssuedCredential, spool_issued_record, spooled_records};
pub use self::certificate::peer::{PeerIdentity, PeerIdentityError, is_edge, operator_node_key};
pub use self::certificate::pem::{ParsePemError, decode_certificates, encode_certificates};
pub use self::certificate::{IssueError, IssuingHub, LEAF_LIFETIME};
pub use self::directory::IdentityError;
pub use self::enrolment::documents::{hub_resource, hub_status_resource, member_resource, site_resource};
pub use self::enrolment::frame::{
    EnrolmentRequest, GrantExtras, JOIN_FRAME_BYTES_MAX, JoinFrameError, JoinReply,
};
pub use self::enrolment::hub_side::{
    EnrolmentResources, JOIN_EXPORTER_LABEL, JoinExporter, JoinFacts, JoinGrant, JoinRefused, JoinRequest,
    JoinTarget, VerifiedJoin, verify_join,
};
pub use self::enrolment::node_side::{JoinError, JoiningNode};
pub use self::enrolment::rekey::{RetireRequest, finish_key_rotation};
pub use self::enrolment::renewal::{RenewalError, RenewalGrant, RenewalRequest, grant_renewal};
pub use self::key::{BadSignature, ParseKeyError, SIGNATURE_BYTES, SecretKey, is_public_key, verify};
pub use self::kubeconfig::document::{
    ExecPluginConfig, ExecPluginVariable, KubeconfigCluster, KubeconfigContext, KubeconfigDocument,
    KubeconfigEntry, KubeconfigSection, KubeconfigSelection, KubeconfigString, KubeconfigUser,
};
pub use self::kubeconfig::{
    ADMIN_KUBECONFIG, ClientConfig, KubeconfigError, admin_context, kubeconfig, parse_kubeconfig,
    read_kubeconfig, write_admin_kubeconfig,
};
pub use self::principal::{ParsePrincipalError, Principal};
pub use self::tls::clock::TlsClock;
pub use self::tls::{
    ALPN_HTTP, ALPN_JOIN, ALPN_SYNC, ClientPem, QUIC_SERVER_NAME, TlsError, https_client_config,
    https_server_config, https_server_config_with, join_client_config, quic_client_config,
    quic_client_config_with, quic_server_config, quic_server_config_with,
};
pub use self::token::access::{ACCESS_PREFIX, ACCESS_SECONDS_MAX, AccessError, AccessToken, NodeKind};
pub use self::token::join::{
    JOIN_USES_MAX, JoinToken, MintError, ParseTokenError, ParseTokenIdError, SitePattern, TokenError,
    TokenId, TokenPurpose, TokenRecord, TokenRecordError, TokenSpec, is_address,
};

#[doc(hidden)]
pub use compat::root::*;

/// The role of the local operator of every node.
pub const ADMIN_ROLE: &str = "admin";
/// The name of the local operator of every node.
pub const ADMIN_NAME: &str = "admin";
/// A node renews its certificate when 1/`RENEW_PARTS` of the lifetime is left.
const RENEW_PARTS: u64 = 3;

/// A certificate, followed by its issuer's.
type CertificateChain = Vec<CertificateDer<'static>>;

/// Role of a node in its fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeRole {
    /// A hub, which issues certificates and accepts operators' writes.
    Hub {
        /// Name of the hub, unique in the fleet.
        name: String,
        /// Region that the hub serves.
        region: String,
    },
    /// A node of a site.
    Edge {
        /// Namespace of the site.
        namespace: String,
        /// Name of the site.
        site: String,
        /// Name of the node within the site.
        node: String,
        /// Region that the node was enrolled for.
        region: String,
    },
}

/// A key, and the certificates of its holder (leaf, then issuer).
#[derive(Debug, Clone)]
pub struct Credential {
    /// The secret key.
    pub key: SecretKey,
    /// Leaf and issuer.
    pub chain: Vec<CertificateDer<'static>>,
}

/// A node's keys and certificates, checked against each other.
#[derive(Debug, Clone)]
pub struct NodeIdentity {
    /// The fleet.
    pub fleet: FleetId,
    /// The node's role in the fleet.
    pub role: NodeRole,
    /// Key that signs events and TLS, and on a hub certificates.
    pub key: SecretKey,
    /// The node's certificate, then its issuer's.
    pub chain: Vec<CertificateDer<'static>>,
    /// The fleet's root certificate.
    pub root: CertificateDer<'static>,
    /// The local operator's credential.
    pub operator: Credential,
    /// The authority's key, if it is stored at this hub.
    pub authority: Option<SecretKey>,
    /// Addresses of hubs (`host:port`), as given when this node joined.
    pub hub_addresses: Vec<String>,
    /// Host names and addresses in this hub's certificate, beyond the local machine's.
    pub hosts: Vec<String>,
    /// Former keys of this node that may be compromised. Certificates and tokens signed with them are rejected.
    pub stolen_keys: Vec<Author>,
    /// Start of the certificate's validity, in Unix seconds.
    pub not_before: u64,
    /// End of the certificate's validity, in Unix seconds.
    pub not_after: u64,
}

impl NodeIdentity {
    /// Creates a fleet with its authority and its first hub, in `dir/identity`.
    ///
    /// `hosts` are the DNS names and IP addresses of the hub's API, beyond those of the local machine. Keys left by an
    /// interrupted first start are reused. The identity is durable when this returns. Fails if `dir` already contains
    /// an identity.
    pub fn create_fleet(
        dir: &Path,
        hub: &str,
        region: &str,
        hosts: &[String],
        now: u64,
    ) -> Result<Self, IdentityError> {
        let directory = IdentityDirectory::create_for_new(dir)?;
        let authority = directory.authority_key_or_new()?;
        let key = directory.node_key_or_new()?;
        let operator = directory.operator_key_or_new()?;
        let root = certificate::root(&authority, now)?;
        let issuer = certificate::issuer(&authority, hub, key.public(), now)?;
        let role = NodeRole::Hub { name: hub.to_owned(), region: region.to_owned() };
        let mut node = Self::new_hub(role, key, operator, root, issuer, hosts, authority.fleet(), now)?;
        node.authority = Some(authority);
        directory.save(&node)?;
        Ok(node)
    }

    /// Loads the identity in `dir/identity`, and checks that its keys, certificates and names are consistent.
    pub fn load(dir: &Path) -> Result<Self, IdentityError> {
        IdentityDirectory::open(dir).load()
    }

    /// Returns whether `dir` contains an identity, damaged or not. An unreadable identity counts as present; loading it
    /// reports the error.
    pub fn exists(dir: &Path) -> bool {
        IdentityDirectory::open(dir).is_complete().unwrap_or(true)
    }

    /// Writes everything to `dir/identity`. Each file is replaced atomically, `identity.json` last.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        IdentityDirectory::create(dir)?.save(self)
    }

    /// Returns every file of the identity by its name, secret keys included, for [`NodeIdentity::restore`].
    pub fn files(&self) -> Result<Vec<(&'static str, Vec<u8>)>, IdentityError> {
        IdentityDirectory::open(Path::new("")).contents(self)
    }

    /// Writes the files of an identity to `dir/identity` and loads it. Fails if `dir` already contains an identity.
    pub fn restore(dir: &Path, files: &[(String, Vec<u8>)]) -> Result<Self, IdentityError> {
        IdentityDirectory::create_for_new(dir)?.restore(files)
    }

    /// Returns the node's key as the author of events.
    pub fn author(&self) -> Author {
        self.key.public()
    }

    /// Returns the node's principal, which names it.
    pub fn principal(&self) -> Principal {
        self.role.principal()
    }

    /// Returns whether this node is a hub.
    pub fn is_hub(&self) -> bool {
        matches!(self.role, NodeRole::Hub { .. })
    }

    /// Returns the node's human-readable name: `eu-1`, or `store-17.a`.
    pub fn display_name(&self) -> String {
        match &self.role {
            NodeRole::Hub { name, .. } => name.clone(),
            NodeRole::Edge { site, node, .. } => format!("{site}.{node}"),
        }
    }

    /// Returns the fleet's root certificate in PEM.
    pub fn root_pem(&self) -> String {
        encode_certificates(std::slice::from_ref(&self.root))
    }

    /// Returns this hub as a certificate issuer. Fails on an edge.
    pub fn issuing_hub(&self) -> Result<IssuingHub<'_>, IssueError> {
        match &self.role {
            NodeRole::Hub { name, .. } => Ok(IssuingHub { fleet: self.fleet, name, key: &self.key }),
            NodeRole::Edge { .. } => Err(IssueError::NotAnIssuer),
        }
    }

    /// Issues a credential for a user or service account: a new key, its certificate, and this hub's issuer
    /// certificate.
    ///
    /// The caller passes the key to its holder and discards it, because a hub stores no user keys.
    pub fn issue_operator(&self, name: &str, roles: &[String], now: u64) -> Result<Credential, IssueError> {
        if roles.is_empty() {
            return Err(IssueError::NoRole);
        }
        let key = SecretKey::generate()?;
        let principal = Principal::User { name: name.to_owned() };
        let chain = self.issue(&principal, key.public(), roles, None, now)?;
        Ok(Credential { key, chain })
    }

    /// Returns the time at which a hub issued the certificate, in Unix seconds.
    pub fn issued_at(&self) -> u64 {
        self.not_before.saturating_add(certificate::BACKDATED.as_secs())
    }

    /// Returns whether less than a third of the certificate's lifetime is left.
    pub fn needs_renewal(&self, now: u64) -> bool {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        now.saturating_add(lifetime / RENEW_PARTS) >= self.not_after
    }

    /// Renews a hub's own certificate and its local operator's, for the given hosts. [`NodeIdentity::save`]
    /// makes them durable.
    pub fn renew_hub(&mut self, hosts: &[String], now: u64) -> Result<(), IdentityError> {
        self.issuing_hub()?;
        let issuer = self.chain[1].clone();
        let key = self.key.clone();
        let operator = self.operator.key.clone();
        let renewed = Self::new_hub(
            self.role.clone(),
            key,
            operator,
            self.root.clone(),
            issuer,
            hosts,
            self.fleet,
            now,
        )?;
        *self = Self {
            authority: self.authority.take(),
            hub_addresses: std::mem::take(&mut self.hub_addresses),
            stolen_keys: self.stolen_keys.clone(),
            ..renewed
        };
        Ok(())
    }

    /// Issues a certificate for another holder's key, followed by the issuer's.
    fn issue(
        &self,
        principal: &Principal,
        key: Author,
        roles: &[String],
        node_key: Option<Author>,
        now: u64,
    ) -> Result<CertificateChain, IssueError> {
        let leaf = LeafCertificateSpec { principal, key, hosts: &[], roles, node_key };
        Ok(vec![certificate::leaf(&self.issuing_hub()?, &leaf, now)?, self.chain[1].clone()])
    }

    /// Issues the certificates of a site's node and of its local operator.
    fn issue_member(
        &self,
        namespace: &str,
        site: &str,
        node: &str,
        node_key: Author,
        operator_key: Author,
        now: u64,
    ) -> Result<(CertificateChain, CertificateChain), IssueError> {
        let namespace = namespace.to_owned();
        let site = site.to_owned();
        let operator = Principal::SiteOperator {
            namespace: namespace.clone(),
            site: site.clone(),
            name: ADMIN_NAME.to_owned(),
        };
        let own = Principal::Node { namespace, site, node: node.to_owned() };
        let chain = self.issue(&own, node_key, &[], None, now)?;
        let operator_chain =
            self.issue(&operator, operator_key, &[ADMIN_ROLE.to_owned()], Some(node_key), now)?;
        Ok((chain, operator_chain))
    }

    /// Builds the identity of a hub from its issuer certificate. The hub signs its own leaf and its local operator's.
    #[expect(clippy::too_many_arguments, reason = "the parts of a hub, each of its own type")]
    fn new_hub(
        role: NodeRole,
        key: SecretKey,
        operator: SecretKey,
        root: CertificateDer<'static>,
        issuer: CertificateDer<'static>,
        hosts: &[String],
        fleet: FleetId,
        now: u64,
    ) -> Result<Self, IdentityError> {
        let NodeRole::Hub { name, .. } = &role else {
            return Err(IssueError::NotAnIssuer.into());
        };
        let hub = IssuingHub { fleet, name, key: &key };
        let principal = role.principal();
        let own = LeafCertificateSpec {
            principal: &principal,
            key: key.public(),
            hosts,
            roles: &[],
            node_key: None,
        };
        let admin = Principal::User { name: ADMIN_NAME.to_owned() };
        let roles = [ADMIN_ROLE.to_owned()];
        let admin = LeafCertificateSpec {
            principal: &admin,
            key: operator.public(),
            hosts: &[],
            roles: &roles,
            node_key: None,
        };
        let chain = vec![certificate::leaf(&hub, &own, now)?, issuer.clone()];
        let operator_chain = vec![certificate::leaf(&hub, &admin, now)?, issuer];
        let peer = PeerIdentity::from_connection_certs(&fleet, &chain)?;
        Ok(Self {
            fleet,
            key,
            chain,
            root,
            operator: Credential { key: operator, chain: operator_chain },
            authority: None,
            hub_addresses: Vec::new(),
            hosts: hosts.to_vec(),
            stolen_keys: vec![],
            not_before: peer.not_before,
            not_after: peer.not_after,
            role,
        })
    }
}

impl NodeRole {
    /// Returns the principal of a node in this role.
    pub fn principal(&self) -> Principal {
        match self.clone() {
            Self::Hub { name, .. } => Principal::Hub { name },
            Self::Edge { namespace, site, node, .. } => Principal::Node { namespace, site, node },
        }
    }

    /// Returns the region that the node serves or was enrolled for.
    pub fn region(&self) -> &str {
        match self {
            Self::Hub { region, .. } | Self::Edge { region, .. } => region,
        }
    }

    /// Returns the principal of the local operator of a node in this role.
    pub fn local_operator(&self) -> Principal {
        match self.clone() {
            Self::Hub { .. } => Principal::User { name: ADMIN_NAME.to_owned() },
            Self::Edge { namespace, site, .. } => {
                Principal::SiteOperator { namespace, site, name: ADMIN_NAME.to_owned() }
            }
        }
    }
}
