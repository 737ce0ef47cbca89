//! The typed view of a kubeconfig (`Config` of `v1`), and the selection of a context in it.
//!
//! Only the selected context is validated, so an invalid entry for another cluster does no harm. Types that can hold
//! credentials do not implement `Debug`.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use driftless_model::{UnknownFields, decode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ClientConfig, DEFAULT_NAMESPACE, KubeconfigError, read};

/// The clusters, users and contexts of a kubeconfig.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct KubeconfigDocument {
    /// The name of the default context; empty if there is none.
    pub current_context: String,
    /// The nodes, which a kubeconfig calls clusters.
    pub clusters: Vec<KubeconfigEntry<KubeconfigCluster>>,
    /// The credentials.
    pub users: Vec<KubeconfigEntry<KubeconfigUser>>,
    /// The pairs of a cluster and a user.
    pub contexts: Vec<KubeconfigEntry<KubeconfigContext>>,
}

/// A named element of the list of clusters, users or contexts.
#[derive(Clone, Default, Deserialize)]
#[serde(default, bound(deserialize = "T: Deserialize<'de> + Default"))]
pub struct KubeconfigEntry<T> {
    /// The name, unique within the list.
    pub name: String,
    /// The cluster, user or context.
    #[serde(rename = "cluster", alias = "user", alias = "context")]
    pub value: T,
}

/// The type of the entries in one list of a kubeconfig.
pub trait KubeconfigSection {
    /// The name by which errors refer to such an entry.
    const NAME: &'static str;
}

/// The address of a node, and the way to verify and reach it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct KubeconfigCluster {
    /// The URL of the API.
    #[serde(skip_serializing_if = "KubeconfigString::is_absent")]
    pub server: KubeconfigString,
    /// The path of the certificates to trust.
    #[serde(skip_serializing_if = "KubeconfigString::is_absent")]
    pub certificate_authority: KubeconfigString,
    /// The certificates to trust, as base64 of PEM; takes precedence over the path.
    #[serde(skip_serializing_if = "KubeconfigString::is_absent")]
    pub certificate_authority_data: KubeconfigString,
    /// The name in the node's certificate, if it is not the host of the URL.
    #[serde(skip_serializing_if = "KubeconfigString::is_absent")]
    pub tls_server_name: KubeconfigString,
    /// The URL of an HTTP or SOCKS proxy.
    #[serde(skip_serializing_if = "KubeconfigString::is_absent")]
    pub proxy_url: KubeconfigString,
    /// The switch that disables certificate verification; unsupported.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub insecure_skip_tls_verify: Value,
    /// Further fields, which are passed on to exec plugins.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The credentials of a user.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct KubeconfigUser {
    /// The path of the client's certificate chain.
    pub client_certificate: KubeconfigString,
    /// The client's certificate chain, as base64 of PEM; takes precedence over the path.
    pub client_certificate_data: KubeconfigString,
    /// The path of the client's private key.
    pub client_key: KubeconfigString,
    /// The client's private key, as base64 of PEM; takes precedence over the path.
    pub client_key_data: KubeconfigString,
    /// The bearer token.
    pub token: KubeconfigString,
    /// The path of a file with the bearer token.
    #[serde(rename = "tokenFile")]
    pub token_file: KubeconfigString,
    /// The program that issues credentials.
    pub exec: Option<ExecPluginConfig>,
    /// The user to impersonate; unsupported.
    pub r#as: Value,
    /// The user id to impersonate; unsupported.
    pub as_uid: Value,
    /// The groups to impersonate; unsupported.
    pub as_groups: Value,
    /// Further attributes of the impersonated user; unsupported.
    pub as_user_extra: Value,
    /// The name for basic authentication; unsupported.
    pub username: Value,
    /// The password for basic authentication; unsupported.
    pub password: Value,
    /// The authentication plugin built into earlier releases of kubectl; unsupported.
    pub auth_provider: Value,
}

/// The command line of a credential plugin of `client.authentication.k8s.io`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExecPluginConfig {
    /// The version of the protocol that the plugin speaks.
    pub api_version: String,
    /// The program, as a path or as a name to look up in `PATH`.
    pub command: KubeconfigString,
    /// The program's arguments.
    pub args: Vec<KubeconfigString>,
    /// Additions to the program's environment.
    pub env: Vec<ExecPluginVariable>,
    /// The plugin's need for a terminal: `Never`, `IfAvailable` or `Always`.
    pub interactive_mode: Option<String>,
    /// Whether the plugin receives the cluster's entry.
    pub provide_cluster_info: bool,
    /// The advice to show if the program cannot be started.
    pub install_hint: KubeconfigString,
}

/// An environment variable of a credential plugin.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct ExecPluginVariable {
    /// The name of the variable.
    pub name: KubeconfigString,
    /// The value, which replaces an inherited one.
    pub value: KubeconfigString,
}

/// A pair of a cluster and a user.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct KubeconfigContext {
    /// The name of the cluster's entry.
    pub cluster: KubeconfigString,
    /// The name of the user's entry.
    pub user: KubeconfigString,
    /// The default namespace of requests.
    pub namespace: KubeconfigString,
}

/// A field that must be a string, and that keeps a value of another type.
///
/// YAML reads `namespace: 17` as a number. Treating that as absent would send requests to the default namespace, so
/// it has to remain detectable.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KubeconfigString(Value);

/// A context together with the cluster and the user that it names.
#[derive(Clone)]
pub struct KubeconfigSelection {
    /// The selected context.
    pub context: KubeconfigEntry<KubeconfigContext>,
    /// The node to connect to.
    pub cluster: KubeconfigEntry<KubeconfigCluster>,
    /// The credentials to present.
    pub user: KubeconfigEntry<KubeconfigUser>,
}

impl KubeconfigDocument {
    /// Reads the typed view of a parsed kubeconfig. Missing lists are empty.
    pub fn of(config: &Value) -> Self {
        decode(config)
    }

    /// Finds the context with this name, or the current one.
    pub fn context(
        &self,
        name: Option<&str>,
    ) -> Result<&KubeconfigEntry<KubeconfigContext>, KubeconfigError> {
        let current = Some(self.current_context.as_str()).filter(|name| !name.is_empty());
        find(&self.contexts, name.or(current).ok_or(KubeconfigError::NoContext)?)
    }

    /// Finds the cluster of the context with this name, or of the current one.
    pub fn cluster_of(
        &self,
        context: Option<&str>,
    ) -> Result<&KubeconfigEntry<KubeconfigCluster>, KubeconfigError> {
        let context = self.context(context)?;
        find(&self.clusters, context.required("cluster", &context.value.cluster)?)
    }

    /// Returns the context with this name, or the current one, with its cluster and its user.
    pub fn select(&self, name: Option<&str>) -> Result<KubeconfigSelection, KubeconfigError> {
        let context = self.context(name)?.clone();
        let cluster = self.cluster_of(name)?.clone();
        let user = find(&self.users, context.required("user", &context.value.user)?)?.clone();
        Ok(KubeconfigSelection { context, cluster, user })
    }
}

impl KubeconfigSelection {
    /// Returns the address and the static credentials, reading the files that they name relative to `base`.
    ///
    /// `tokenFile` and `exec` are left to `driftless_client::kubeconfig`.
    pub fn client_config(&self, base: &Path) -> Result<ClientConfig, KubeconfigError> {
        let Self { context, cluster, user } = self;
        let ca_pem = cluster.pem(
            ("certificate-authority-data", &cluster.value.certificate_authority_data),
            ("certificate-authority", &cluster.value.certificate_authority),
            base,
        )?;
        Ok(ClientConfig {
            server: cluster.required("server", &cluster.value.server)?.to_owned(),
            ca_pem: ca_pem.ok_or_else(|| cluster.error("certificate-authority-data", "is missing"))?,
            client_cert_pem: user.pem(
                ("client-certificate-data", &user.value.client_certificate_data),
                ("client-certificate", &user.value.client_certificate),
                base,
            )?,
            client_key_pem: user.pem(
                ("client-key-data", &user.value.client_key_data),
                ("client-key", &user.value.client_key),
                base,
            )?,
            token: user.optional("token", &user.value.token)?.map(str::to_owned),
            namespace: context
                .optional("namespace", &context.value.namespace)?
                .unwrap_or(DEFAULT_NAMESPACE)
                .to_owned(),
        })
    }
}

impl<T: KubeconfigSection> KubeconfigEntry<T> {
    /// Returns the error for a problem with the field `key` of this entry.
    pub fn error(&self, key: &'static str, problem: &'static str) -> KubeconfigError {
        KubeconfigError::Value { section: T::NAME, name: self.name.clone(), key, problem }
    }

    fn optional<'a>(
        &self,
        key: &'static str,
        field: &'a KubeconfigString,
    ) -> Result<Option<&'a str>, KubeconfigError> {
        if field.is_absent() || field.as_str().is_some() {
            Ok(field.non_empty())
        } else {
            Err(self.error(key, "is not a string"))
        }
    }

    fn required<'a>(
        &self,
        key: &'static str,
        field: &'a KubeconfigString,
    ) -> Result<&'a str, KubeconfigError> {
        self.optional(key, field)?.ok_or_else(|| self.error(key, "is missing"))
    }

    /// Reads PEM from the entry itself, in base64, or from a file that the entry names.
    fn pem(
        &self,
        (data_key, data): (&'static str, &KubeconfigString),
        (path_key, path): (&'static str, &KubeconfigString),
        base: &Path,
    ) -> Result<Option<String>, KubeconfigError> {
        let bytes = match (self.optional(data_key, data)?, self.optional(path_key, path)?) {
            (Some(text), _) => STANDARD.decode(text).map_err(|_| self.error(data_key, "is not base64"))?,
            (None, Some(path)) => read(&base.join(path))?,
            (None, None) => return Ok(None),
        };
        String::from_utf8(bytes).map(Some).map_err(|_| self.error(data_key, "is not PEM"))
    }
}

impl KubeconfigString {
    /// Returns the string, or `None` if the field is absent or of another type.
    pub fn as_str(&self) -> Option<&str> {
        self.0.as_str()
    }

    /// Returns the string unless it is empty, which kubectl treats as absent.
    pub fn non_empty(&self) -> Option<&str> {
        self.as_str().filter(|text| !text.is_empty())
    }

    /// Returns whether the field is missing or null.
    pub fn is_absent(&self) -> bool {
        self.0.is_null()
    }
}

impl From<&str> for KubeconfigString {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl KubeconfigSection for KubeconfigCluster {
    const NAME: &'static str = "cluster";
}

impl KubeconfigSection for KubeconfigUser {
    const NAME: &'static str = "user";
}

impl KubeconfigSection for KubeconfigContext {
    const NAME: &'static str = "context";
}

fn find<'a, T: KubeconfigSection>(
    entries: &'a [KubeconfigEntry<T>],
    name: &str,
) -> Result<&'a KubeconfigEntry<T>, KubeconfigError> {
    let found = entries.iter().find(|entry| entry.name == name);
    found.ok_or_else(|| KubeconfigError::Absent { section: T::NAME, name: name.to_owned() })
}
