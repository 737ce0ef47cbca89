//! Writes the local operator's kubeconfig in a data directory, and reads arbitrary kubeconfigs.
//!
//! Output is JSON, which kubectl accepts as YAML. Input may be any YAML, because `kubectl config` rewrites files as
//! YAML.

pub(crate) mod document;

use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use driftless_format::yaml::{self, YamlError};
use serde_json::{Value, json};

use self::document::KubeconfigDocument;
use super::certificate::pem;
use super::{ApiCertificate, Credential, NodeIdentity, NodeRole, files};

/// File name of the local operator's kubeconfig in a data directory.
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";
/// Maximum size of a kubeconfig, in bytes.
const KUBECONFIG_BYTES_MAX: u64 = 4 * 1_024 * 1_024;
/// Namespace of a context that names none.
const DEFAULT_NAMESPACE: &str = "default";

/// Server URL and credentials for an API client, taken from one kubeconfig context.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientConfig {
    /// The API's URL.
    pub server: String,
    /// The certificates to trust, in PEM.
    pub ca_pem: String,
    /// The client's certificates (leaf first), in PEM.
    pub client_cert_pem: Option<String>,
    /// The client's private key, in PEM.
    pub client_key_pem: Option<String>,
    /// The client's bearer token.
    pub token: Option<String>,
    /// Default namespace of requests.
    pub namespace: String,
}

/// Error from writing or reading a kubeconfig. An existing file is left intact.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    /// The file, or one that it refers to, cannot be read or written.
    #[error("{}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The file is larger than the limit.
    #[error("{} has {bytes} bytes, at most {KUBECONFIG_BYTES_MAX} are read", path.display())]
    TooLarge {
        /// Path of the file.
        path: PathBuf,
        /// Size of the file, in bytes.
        bytes: u64,
    },
    /// The text is neither YAML nor JSON.
    #[error("kubeconfig cannot be read")]
    Syntax(#[from] YamlError),
    /// The file does not hold exactly one document.
    #[error("{} has {documents} YAML documents, a kubeconfig is one", path.display())]
    Documents {
        /// Path of the file.
        path: PathBuf,
        /// Number of documents in the file.
        documents: usize,
    },
    /// The caller named no context, and the file has no current one.
    #[error("kubeconfig has no current context: name one with --context")]
    NoContext,
    /// The context refers to an entry that does not exist.
    #[error("kubeconfig has no {section} {name:?}")]
    Absent {
        /// `context`, `cluster` or `user`.
        section: &'static str,
        /// Name of the entry.
        name: String,
    },
    /// A value is missing or invalid.
    #[error("kubeconfig: {section} {name:?}: {key}: {problem}")]
    Value {
        /// `context`, `cluster` or `user`.
        section: &'static str,
        /// Name of the entry.
        name: String,
        /// Name of the key.
        key: &'static str,
        /// Description of the problem.
        problem: &'static str,
    },
}

/// Returns the name of the context in a node's own kubeconfig.
pub fn admin_context(node: &NodeIdentity) -> String {
    format!("driftless-{}", node.display_name())
}

/// Writes `admin.kubeconfig` (0600) for the local operator, and returns its path. The file is durable when
/// this returns.
pub fn write_admin_kubeconfig(
    dir: &Path,
    node: &NodeIdentity,
    server_url: &str,
) -> Result<PathBuf, KubeconfigError> {
    let path = dir.join(ADMIN_KUBECONFIG);
    let mut config = kubeconfig(&admin_context(node), node, &node.operator, server_url);
    // Ignore an unreadable certificate here: the node reports it when it starts its API server.
    if let Ok(Some(certificate)) = ApiCertificate::load(dir, node) {
        config["clusters"][0]["cluster"]["tls-server-name"] = json!(certificate.name());
    }
    let text = format!("{config:#}\n");
    match files::write_private(&path, text.as_bytes()) {
        Ok(()) => Ok(path),
        Err(source) => Err(KubeconfigError::File { path, source }),
    }
}

/// Builds a kubeconfig with a single context called `name`, using a credential that `node` issued.
pub fn kubeconfig(name: &str, node: &NodeIdentity, holder: &Credential, server_url: &str) -> Value {
    let namespace = match &node.role {
        NodeRole::Hub { .. } => DEFAULT_NAMESPACE,
        NodeRole::Edge { namespace, .. } => namespace,
    };
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "preferences": {},
        "clusters": [{ "name": name, "cluster": {
            "server": server_url,
            "certificate-authority-data": STANDARD.encode(node.root_pem()),
        }}],
        "users": [{ "name": name, "user": {
            "client-certificate-data": STANDARD.encode(pem::encode_certificates(&holder.chain)),
            "client-key-data": STANDARD.encode(holder.key.to_pem()),
        }}],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name, "namespace": namespace }}],
        "current-context": name,
    })
}

/// Reads the given context of a kubeconfig, or the current one.
pub fn read_kubeconfig(path: &Path, context: Option<&str>) -> Result<ClientConfig, KubeconfigError> {
    let mut documents = Vec::new();
    let name = path.display().to_string();
    yaml::each_document(&name, &read(path)?, yaml::YamlStrictness::Lenient, &mut |document| {
        documents.push(document.value);
    })?;
    match &documents[..] {
        [config] => parse_kubeconfig(config, path.parent().unwrap_or(Path::new("")), context),
        _ => Err(KubeconfigError::Documents { path: path.to_owned(), documents: documents.len() }),
    }
}

/// Extracts the given context of a kubeconfig, or the current one. Paths in the file are relative to `base`.
pub fn parse_kubeconfig(
    config: &Value,
    base: &Path,
    context: Option<&str>,
) -> Result<ClientConfig, KubeconfigError> {
    KubeconfigDocument::of(config).select(context)?.client_config(base)
}

impl std::fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { server, namespace, .. } = self;
        f.debug_struct("ClientConfig")
            .field("server", server)
            .field("namespace", namespace)
            .finish_non_exhaustive()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, KubeconfigError> {
    let file_error = |source| KubeconfigError::File { path: path.to_owned(), source };
    let bytes = fs::metadata(path).map_err(file_error)?.len();
    if bytes > KUBECONFIG_BYTES_MAX {
        return Err(KubeconfigError::TooLarge { path: path.to_owned(), bytes });
    }
    // A pipe or a device reports a length of 0.
    driftless_format::limit::read_file(path, KUBECONFIG_BYTES_MAX).map_err(file_error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const NOW: u64 = 1_790_000_000;

    #[test]
    fn admin_kubeconfig_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let hub = NodeIdentity::create_fleet(dir.path(), "eu-1", "eu", &[], NOW).unwrap();
        let path = write_admin_kubeconfig(dir.path(), &hub, "https://127.0.0.1:7421").unwrap();
        assert_eq!(path, dir.path().join("admin.kubeconfig"));
        assert!(!files::is_shared(&path).unwrap());
        let read = read_kubeconfig(&path, None).unwrap();
        assert_eq!(read, read_kubeconfig(&path, Some("driftless-eu-1")).unwrap());
        assert_eq!((read.server.as_str(), read.namespace.as_str()), ("https://127.0.0.1:7421", "default"));
        assert_eq!(read.ca_pem, hub.root_pem());
        assert_eq!(read.client_cert_pem.as_deref(), Some(&*pem::encode_certificates(&hub.operator.chain)));
        assert_eq!(read.client_key_pem, Some(hub.operator.key.to_pem()));
        assert!(!format!("{read:?}").contains("PRIVATE"));
        assert!(matches!(
            read_kubeconfig(&path, Some("prod")),
            Err(KubeconfigError::Absent { section: "context", .. })
        ));
    }

    #[test]
    fn file_references_and_tokens_are_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), "the authority").unwrap();
        let config = json!({
            "current-context": "",
            "contexts": [{ "name": "c", "context": { "cluster": "k", "user": "u", "namespace": "acme" } }],
            "clusters": [{ "name": "k", "cluster": { "server": "https://h", "certificate-authority": "ca.pem" } }],
            "users": [{ "name": "u", "user": { "token": "t" } }],
        });
        let read = parse_kubeconfig(&config, dir.path(), Some("c")).unwrap();
        assert_eq!((read.ca_pem.as_str(), read.namespace.as_str()), ("the authority", "acme"));
        assert_eq!((read.token.as_deref(), read.client_cert_pem), (Some("t"), None));
        assert!(matches!(parse_kubeconfig(&config, dir.path(), None), Err(KubeconfigError::NoContext)));
    }

    #[test]
    fn a_kubeconfig_that_kubectl_rewrote_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let text = "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: Y2E=\n    server: https://127.0.0.1:7421\n  name: driftless-eu-1\ncontexts:\n- context:\n    cluster: driftless-eu-1\n    namespace: acme\n    user: mia\n  name: driftless-eu-1\ncurrent-context: driftless-eu-1\nkind: Config\npreferences: {}\nusers:\n- name: mia\n  user:\n    client-certificate-data: Y2VydA==\n    client-key-data: a2V5\n";
        fs::write(&path, text).unwrap();
        let read = read_kubeconfig(&path, None).unwrap();
        assert_eq!((read.server.as_str(), read.namespace.as_str()), ("https://127.0.0.1:7421", "acme"));
        assert_eq!((read.ca_pem.as_str(), read.client_key_pem.as_deref()), ("ca", Some("key")));
    }

    #[test]
    fn errors_name_the_invalid_entry() {
        let dir = tempfile::tempdir().unwrap();
        let hub = NodeIdentity::create_fleet(dir.path(), "eu-1", "eu", &[], NOW).unwrap();
        let path = write_admin_kubeconfig(dir.path(), &hub, "https://127.0.0.1:7421").unwrap();
        let whole: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        for (pointer, value, message) in [
            ("/contexts/0/context/user", json!("x"), "no user \"x\""),
            ("/contexts/0/context/cluster", json!(null), "cluster: is missing"),
            ("/clusters/0/cluster/server", json!(7), "server: is not a string"),
            ("/contexts/0/context/namespace", json!(17), "namespace: is not a string"),
            ("/clusters/0/cluster/certificate-authority-data", json!("%"), "is not base64"),
            ("/users/0/user", json!({ "client-key": "absent.key" }), "absent.key"),
        ] {
            let mut config = whole.clone();
            *config.pointer_mut(pointer).unwrap() = value;
            let error = parse_kubeconfig(&config, dir.path(), None).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
        }
        fs::write(&path, "{ not: [json").unwrap();
        assert!(matches!(read_kubeconfig(&path, None), Err(KubeconfigError::Syntax(_))));
        fs::write(&path, "- a list").unwrap();
        assert!(matches!(read_kubeconfig(&path, None), Err(KubeconfigError::NoContext)));
        fs::write(&path, "a: 1\n---\nb: 2\n").unwrap();
        assert!(matches!(read_kubeconfig(&path, None), Err(KubeconfigError::Documents { documents: 2, .. })));
    }
}
