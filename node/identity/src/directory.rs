//! On-disk layout of a node identity: file names, atomic writes, and validation on load.

use std::path::{Path, PathBuf};
use std::{fs, io};

use driftless_core::ids::{Author, FleetId};
use driftless_core::name::is_label;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::certificate::peer::{PeerIdentity, PeerIdentityError};
use super::certificate::{IssueError, pem};
use super::key::{SecretKey, hex_text};
use super::{Credential, NodeIdentity, NodeRole, Principal, files};

const VERSION: u32 = 1;
const IDENTITY: &str = "identity.json";
const NODE_KEY: &str = "node.key";
const NODE_CHAIN: &str = "node.pem";
pub(crate) const API_CHAIN: &str = "api.pem";
const OPERATOR_KEY: &str = "operator.key";
const OPERATOR_CHAIN: &str = "operator.pem";
const ROOT: &str = "root.pem";
const AUTHORITY_KEY: &str = "authority.key";
/// Maximum size of one identity file, in bytes. A key takes 119 bytes and a certificate chain about 2,000.
const FILE_BYTES_MAX: u64 = 256 * 1_024;

/// Error from creating, loading or saving a node identity. Existing files are left intact.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The data directory has no identity: the node was never initialised, or initialisation was interrupted.
    #[error("{} holds no identity: start a hub there, or an edge with --join", .0.display())]
    Missing(PathBuf),
    /// The data directory already has an identity, which is never overwritten.
    #[error("{} holds an identity already: use another data directory", .0.display())]
    Exists(PathBuf),
    /// A file cannot be read or written.
    #[error("{}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A file has invalid content.
    #[error("{} is damaged ({reason}): restore it from a backup, or enrol this node again", path.display())]
    Damaged {
        /// Path of the file.
        path: PathBuf,
        /// Description of the damage.
        reason: String,
    },
    /// A private key file is accessible to its group or to other users.
    #[error("{} can be read by others: run `chmod 600` on it, and then `driftless rekey --stolen` if other people used the machine", .0.display())]
    Shared(PathBuf),
    /// The file has a format version that this release does not support.
    #[error("{} has version {version}, this software reads {VERSION}", path.display())]
    Version {
        /// Path of the file.
        path: PathBuf,
        /// Version in the file.
        version: u32,
    },
    /// A certificate could not be issued.
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// The certificate chain is invalid.
    #[error(transparent)]
    Certificates(#[from] PeerIdentityError),
}

/// The `identity` subdirectory of a data directory, which stores the node's keys and certificates.
#[derive(Debug, Clone)]
pub(crate) struct IdentityDirectory(PathBuf);

impl IdentityDirectory {
    /// Returns a handle to the identity directory without checking that it exists.
    pub(crate) fn open(data_dir: &Path) -> Self {
        Self(data_dir.join("identity"))
    }

    /// Returns the directory, and creates it if it does not exist.
    pub(crate) fn create(data_dir: &Path) -> Result<Self, IdentityError> {
        let directory = Self::open(data_dir);
        files::create_private_directory(&directory.0).map_err(|source| directory.file_error("", source))?;
        Ok(directory)
    }

    /// Creates the directory for a new identity. Fails if it already contains a complete one.
    pub(crate) fn create_for_new(data_dir: &Path) -> Result<Self, IdentityError> {
        let directory = Self::create(data_dir)?;
        if directory.is_complete()? { Err(IdentityError::Exists(directory.0)) } else { Ok(directory) }
    }

    /// Returns whether `identity.json`, which is written last, exists. Fails if the directory is inaccessible.
    pub(crate) fn is_complete(&self) -> Result<bool, IdentityError> {
        self.has(IDENTITY)
    }

    pub(crate) fn node_key_or_new(&self) -> Result<SecretKey, IdentityError> {
        self.key_or_new(NODE_KEY)
    }

    pub(crate) fn operator_key_or_new(&self) -> Result<SecretKey, IdentityError> {
        self.key_or_new(OPERATOR_KEY)
    }

    pub(crate) fn authority_key_or_new(&self) -> Result<SecretKey, IdentityError> {
        self.key_or_new(AUTHORITY_KEY)
    }

    /// Writes the fleet authority's private key to `authority.key`.
    pub(crate) fn write_authority_key(&self, key: &SecretKey) -> Result<(), IdentityError> {
        self.write(AUTHORITY_KEY, key.to_pem().as_bytes())
    }

    /// Deletes `authority.key`, the fleet authority's private key.
    pub(crate) fn remove_authority_key(&self) -> Result<(), IdentityError> {
        let path = self.0.join(AUTHORITY_KEY);
        files::remove(&path).map_err(|source| IdentityError::File { path, source })
    }

    /// Reads an edge's API-only certificate, if there is one.
    pub(crate) fn read_api_chain(&self) -> Result<Option<String>, IdentityError> {
        let path = self.0.join(API_CHAIN);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    pub(crate) fn write_api_chain(&self, pem: &str) -> Result<(), IdentityError> {
        self.write(API_CHAIN, pem.as_bytes())
    }

    /// Writes all identity files. `identity.json` is written last, as the commit marker.
    pub(crate) fn save(&self, node: &NodeIdentity) -> Result<(), IdentityError> {
        self.contents(node)?.iter().try_for_each(|(name, content)| self.write(name, content))
    }

    /// Returns the name and content of each identity file, with the commit marker `identity.json` last.
    pub(crate) fn contents(
        &self,
        node: &NodeIdentity,
    ) -> Result<Vec<(&'static str, Vec<u8>)>, IdentityError> {
        let mut text = serde_json::to_vec_pretty(&IdentityFile::from(node)).map_err(|error| {
            // The struct holds strings and numbers only, so encoding does not fail.
            self.damaged(IDENTITY, error.to_string())
        })?;
        text.push(b'\n');
        let authority = node.authority.iter().map(|key| (AUTHORITY_KEY, key.to_pem().into_bytes()));
        let others = [
            (NODE_KEY, node.key.to_pem().into_bytes()),
            (OPERATOR_KEY, node.operator.key.to_pem().into_bytes()),
            (ROOT, node.root_pem().into_bytes()),
            (OPERATOR_CHAIN, pem::encode_certificates(&node.operator.chain).into_bytes()),
            (NODE_CHAIN, pem::encode_certificates(&node.chain).into_bytes()),
            (IDENTITY, text),
        ];
        Ok(authority.chain(others).collect())
    }

    /// Restores an identity from the output of [`IdentityDirectory::contents`], given in any order, and loads it.
    pub(crate) fn restore(&self, files: &[(String, Vec<u8>)]) -> Result<NodeIdentity, IdentityError> {
        const NAMES: [&str; 8] =
            [AUTHORITY_KEY, NODE_KEY, OPERATOR_KEY, ROOT, OPERATOR_CHAIN, NODE_CHAIN, API_CHAIN, IDENTITY];
        for name in NAMES {
            let given = files.iter().find(|(given, _)| given == name);
            given.map_or(Ok(()), |(_, content)| self.write(name, content))?;
        }
        self.load()
    }

    /// Loads the identity and verifies that its keys, certificates and role are consistent.
    pub(crate) fn load(&self) -> Result<NodeIdentity, IdentityError> {
        if !self.is_complete()? {
            return Err(IdentityError::Missing(self.0.clone()));
        }
        let file = self.read_identity()?;
        let key = self.read_key(NODE_KEY)?;
        let chain = self.read_chain(NODE_CHAIN)?;
        let operator =
            Credential { key: self.read_key(OPERATOR_KEY)?, chain: self.read_chain(OPERATOR_CHAIN)? };
        let authority = if self.has(AUTHORITY_KEY)? { Some(self.read_key(AUTHORITY_KEY)?) } else { None };
        if authority.as_ref().is_some_and(|authority| authority.fleet() != file.fleet) {
            return Err(self.damaged(AUTHORITY_KEY, "it is the key of another fleet"));
        }
        let root = match &self.read_chain(ROOT)?[..] {
            [root] => root.clone(),
            _ => return Err(self.damaged(ROOT, "it holds more than one certificate")),
        };
        check_root(&file.fleet, &root).map_err(|error| self.damaged(ROOT, error))?;
        let role = file.role.clone().into_role();
        let peer = self.check_chain(NODE_CHAIN, &file.fleet, &chain, &key, &role.principal())?;
        let local_operator = role.local_operator();
        self.check_chain(OPERATOR_CHAIN, &file.fleet, &operator.chain, &operator.key, &local_operator)?;
        Ok(NodeIdentity {
            fleet: file.fleet,
            role,
            key,
            chain,
            root,
            operator,
            authority,
            hub_addresses: file.hub_addresses,
            hosts: file.hosts,
            stolen_keys: file.stolen_keys.iter().map(|key| key.0).collect(),
            not_before: peer.not_before,
            not_after: peer.not_after,
        })
    }

    fn check_chain(
        &self,
        name: &str,
        fleet: &FleetId,
        chain: &[CertificateDer<'_>],
        key: &SecretKey,
        principal: &Principal,
    ) -> Result<PeerIdentity, IdentityError> {
        let peer = PeerIdentity::from_connection_certs(fleet, chain)
            .map_err(|error| self.damaged(name, error.to_string()))?;
        if peer.principal != *principal {
            let reason = format!("it is a certificate for {}, this is {principal}", peer.principal);
            return Err(self.damaged(name, reason));
        }
        if peer.key == key.public() {
            Ok(peer)
        } else {
            Err(self.damaged(name, "it is a certificate for another key than the key file's"))
        }
    }

    fn key_or_new(&self, name: &str) -> Result<SecretKey, IdentityError> {
        if self.has(name)? {
            return self.read_key(name);
        }
        let key = SecretKey::generate().map_err(IssueError::Random)?;
        self.write(name, key.to_pem().as_bytes())?;
        Ok(key)
    }

    fn read_key(&self, name: &str) -> Result<SecretKey, IdentityError> {
        let path = self.0.join(name);
        if files::is_shared(&path).map_err(|source| self.file_error(name, source))? {
            return Err(IdentityError::Shared(path));
        }
        SecretKey::from_pem(&self.read(name)?).map_err(|error| self.damaged(name, error.to_string()))
    }

    fn read_chain(&self, name: &str) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        pem::decode_certificates(&self.read(name)?).map_err(|error| self.damaged(name, error.to_string()))
    }

    fn read_identity(&self) -> Result<IdentityFile, IdentityError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let text = self.read(IDENTITY)?;
        let damaged = |error: serde_json::Error| self.damaged(IDENTITY, error.to_string());
        let Versioned { version } = serde_json::from_str(&text).map_err(damaged)?;
        if version != VERSION {
            return Err(IdentityError::Version { path: self.0.join(IDENTITY), version });
        }
        let file: IdentityFile = serde_json::from_str(&text).map_err(damaged)?;
        let names = match &file.role {
            RoleFile::Hub { name, region } => vec![name, region],
            RoleFile::Edge { namespace, site, node, region } => vec![namespace, site, node, region],
        };
        match names.iter().find(|name| !is_label(name)) {
            Some(name) => Err(self.damaged(IDENTITY, format!("{name:?} is not a name"))),
            None => Ok(file),
        }
    }

    fn has(&self, name: &str) -> Result<bool, IdentityError> {
        self.0.join(name).try_exists().map_err(|source| self.file_error(name, source))
    }

    fn read(&self, name: &str) -> Result<String, IdentityError> {
        let path = self.0.join(name);
        let size = fs::metadata(&path).map_err(|source| self.file_error(name, source))?.len();
        if size > FILE_BYTES_MAX {
            return Err(self.damaged(name, format!("{size} bytes, at most {FILE_BYTES_MAX} are expected")));
        }
        fs::read_to_string(&path).map_err(|source| self.file_error(name, source))
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), IdentityError> {
        files::write_private(&self.0.join(name), content).map_err(|source| self.file_error(name, source))
    }

    fn file_error(&self, name: &str, source: io::Error) -> IdentityError {
        IdentityError::File { path: self.0.join(name), source }
    }

    fn damaged(&self, name: &str, reason: impl Into<String>) -> IdentityError {
        IdentityError::Damaged { path: self.0.join(name), reason: reason.into() }
    }
}

/// Verifies that `root` is the fleet's root certificate: its subject and public key must match those derived from the
/// fleet id.
pub(crate) fn check_root(fleet: &FleetId, root: &CertificateDer<'_>) -> Result<(), String> {
    let mut store = rustls::RootCertStore::empty();
    store.add(root.clone()).map_err(|error| error.to_string())?;
    if store.roots == super::certificate::root_store(fleet).roots {
        Ok(())
    } else {
        Err("it is not the root of this fleet".to_owned())
    }
}

/// The content of `identity.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct IdentityFile {
    version: u32,
    #[serde(with = "hex_text")]
    fleet: FleetId,
    #[serde(flatten)]
    role: RoleFile,
    #[serde(default)]
    hub_addresses: Vec<String>,
    #[serde(default)]
    hosts: Vec<String>,
    #[serde(default)]
    stolen_keys: Vec<HexKey>,
}

#[derive(Debug, Serialize, Deserialize)]
struct HexKey(#[serde(with = "hex_text")] Author);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "camelCase")]
enum RoleFile {
    Hub { name: String, region: String },
    Edge { namespace: String, site: String, node: String, region: String },
}

impl RoleFile {
    fn into_role(self) -> NodeRole {
        match self {
            Self::Hub { name, region } => NodeRole::Hub { name, region },
            Self::Edge { namespace, site, node, region } => NodeRole::Edge { namespace, site, node, region },
        }
    }
}

impl From<&NodeIdentity> for IdentityFile {
    fn from(node: &NodeIdentity) -> Self {
        let role = match node.role.clone() {
            NodeRole::Hub { name, region } => RoleFile::Hub { name, region },
            NodeRole::Edge { namespace, site, node, region } => {
                RoleFile::Edge { namespace, site, node, region }
            }
        };
        Self {
            version: VERSION,
            fleet: node.fleet,
            role,
            hub_addresses: node.hub_addresses.clone(),
            hosts: node.hosts.clone(),
            stolen_keys: node.stolen_keys.iter().copied().map(HexKey).collect(),
        }
    }
}
