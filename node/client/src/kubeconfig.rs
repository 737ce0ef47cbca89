//! Loading of kubeconfigs and the credentials in them.
//!
//! As in kubectl, several files are merged, and paths in a file are relative to that file. A loaded kubeconfig stays
//! JSON so that it can be written back with the fields of other tools; [`KubeconfigDocument`] is its typed view.

mod exec;

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use driftless_format::limit::{self, FILE_BYTES_MAX};
use driftless_format::yaml::{self, YamlError};
use driftless_identity::{KubeconfigCluster, KubeconfigEntry, KubeconfigString, KubeconfigUser};
use serde_json::{Value, json};

use crate::route::{ConnectionRoute, Proxy};

pub use driftless_identity::{ClientConfig, KubeconfigDocument, KubeconfigError};

/// The reason why kubeconfigs could not be loaded, or yield no credentials. Nothing was sent to a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadKubeconfigError {
    /// A kubeconfig, or a file that it names, cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A file is neither YAML nor JSON.
    #[error(transparent)]
    Syntax(#[from] YamlError),
    /// The file at this path does not contain a mapping.
    #[error("{} is no kubeconfig", .0.display())]
    NotAMapping(PathBuf),
    /// An entry is missing, invalid, or uses a field that Driftless does not support.
    #[error(transparent)]
    Invalid(#[from] KubeconfigError),
    /// A user's exec credential plugin failed.
    #[error("kubeconfig: user {user:?}: exec: {why}")]
    ExecPlugin {
        /// The name of the user entry.
        user: String,
        /// The failure, which names the plugin's program.
        why: String,
    },
}

/// Reads and merges kubeconfig files, and makes their paths absolute.
///
/// For each entry name and for the current context, the first file that sets it wins.
pub fn read_all(files: &[PathBuf]) -> Result<Value, LoadKubeconfigError> {
    let mut merged = Value::Null;
    for file in files {
        let mut config = read_yaml(file)?;
        let absolute = std::path::absolute(file).map_err(unreadable(file))?;
        resolve_paths(&mut config, absolute.parent().unwrap_or(&absolute));
        if merged.is_null() {
            merged = config;
            continue;
        }
        if merged["current-context"].as_str().is_none_or(str::is_empty) {
            merged["current-context"] = config["current-context"].take();
        }
        for list in ["clusters", "users", "contexts"] {
            let mut entries = merged[list].as_array().cloned().unwrap_or_default();
            for entry in config[list].as_array().into_iter().flatten() {
                if !entries.iter().any(|existing| existing["name"] == entry["name"]) {
                    entries.push(entry.clone());
                }
            }
            merged[list] = json!(entries);
        }
    }
    Ok(merged)
}

/// Reads one kubeconfig, in any style of YAML, and leaves its paths as they are.
pub fn read_yaml(path: &Path) -> Result<Value, LoadKubeconfigError> {
    let shown = path.display().to_string();
    let bytes = limit::read_file(path, FILE_BYTES_MAX).map_err(unreadable(path))?;
    let mut found = json!({});
    yaml::each_document(&shown, &bytes, yaml::YamlStrictness::Lenient, &mut |document| {
        found = document.value
    })?;
    match found {
        Value::Null => Ok(json!({})),
        Value::Object(_) => Ok(found),
        _ => Err(LoadKubeconfigError::NotAMapping(path.to_owned())),
    }
}

/// Makes paths in a kubeconfig absolute.
fn resolve_paths(config: &mut Value, base: &Path) {
    let resolve = |value: Option<&mut Value>| {
        if let Some(value) = value
            && let Some(path) = value.as_str().filter(|path| !path.is_empty())
        {
            *value = json!(base.join(path));
        }
    };
    for entry in entries(config, "cluster") {
        resolve(entry.pointer_mut("/cluster/certificate-authority"));
    }
    for entry in entries(config, "user") {
        for key in ["client-certificate", "client-key", "tokenFile"] {
            resolve(entry.pointer_mut(&format!("/user/{key}")));
        }
        // The system looks for a program without a slash in PATH.
        let command = entry.pointer_mut("/user/exec/command");
        resolve(command.filter(|command| command.as_str().is_some_and(|command| command.contains('/'))));
    }
}

fn entries<'a>(config: &'a mut Value, section: &str) -> impl Iterator<Item = &'a mut Value> {
    config.get_mut(format!("{section}s")).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Returns the credentials of a context, by default the current one, and the route to its node.
///
/// `server` overrides the node's address. If the user has an exec plugin, this runs it and blocks until it exits; the
/// credentials that it issues are not refreshed when they expire.
pub fn credentials(
    config: &Value,
    context: Option<&str>,
    server: Option<&str>,
) -> Result<(ClientConfig, ConnectionRoute), LoadKubeconfigError> {
    let mut selected = KubeconfigDocument::of(config).select(context)?;
    reject_unsupported(&selected.cluster, &selected.user)?;
    if let Some(server) = server {
        // The file's `tls-server-name` applies only to the file's address.
        selected.cluster.value.server = server.into();
        selected.cluster.value.tls_server_name = KubeconfigString::default();
    }
    read_token_file(&mut selected.user)?;
    run_exec_plugin(&mut selected.user, &selected.cluster.value)?;
    let credentials = selected.client_config(Path::new(""))?;
    let cluster = &selected.cluster;
    let proxy = cluster.value.proxy_url.non_empty().map(Proxy::parse).transpose();
    let proxy = proxy.map_err(|problem| cluster.error("proxy-url", problem))?;
    let server_name = cluster.value.tls_server_name.non_empty().map(str::to_owned);
    Ok((credentials, ConnectionRoute { server_name, proxy }))
}

/// Rejects the fields that Driftless does not support, because ignoring them would contradict the file.
fn reject_unsupported(
    cluster: &KubeconfigEntry<KubeconfigCluster>,
    user: &KubeconfigEntry<KubeconfigUser>,
) -> Result<(), KubeconfigError> {
    const NO_IMPERSONATION: &str = "impersonation is not supported; use the credentials of that user";
    const NO_PASSWORDS: &str = "nodes accept certificates and tokens, not passwords";
    if is_set(&cluster.value.insecure_skip_tls_verify) {
        let problem = "a node's certificate must be verified; set certificate-authority to its root";
        return Err(cluster.error("insecure-skip-tls-verify", problem));
    }
    let unsupported = [
        ("as", &user.value.r#as, NO_IMPERSONATION),
        ("as-uid", &user.value.as_uid, NO_IMPERSONATION),
        ("as-groups", &user.value.as_groups, NO_IMPERSONATION),
        ("as-user-extra", &user.value.as_user_extra, NO_IMPERSONATION),
        ("username", &user.value.username, NO_PASSWORDS),
        ("password", &user.value.password, NO_PASSWORDS),
        ("auth-provider", &user.value.auth_provider, "kubectl has dropped it, too; use exec"),
    ];
    let found = unsupported.into_iter().find(|(_, value, _)| is_set(value));
    found.map_or(Ok(()), |(key, _, problem)| Err(user.error(key, problem)))
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(true) | Value::Number(_) => true,
    }
}

/// Replaces a user's token by the content of its `tokenFile`, if it names one.
fn read_token_file(user: &mut KubeconfigEntry<KubeconfigUser>) -> Result<(), LoadKubeconfigError> {
    let Some(path) = user.value.token_file.non_empty() else { return Ok(()) };
    let token = driftless_format::text::read_file(path).map_err(unreadable(path))?;
    if token.trim().is_empty() {
        return Err(user.error("tokenFile", "names an empty file").into());
    }
    user.value.token = token.trim().into();
    Ok(())
}

/// Replaces a user's token or client certificate by those that its exec plugin issues, if it has one.
fn run_exec_plugin(
    user: &mut KubeconfigEntry<KubeconfigUser>,
    cluster: &KubeconfigCluster,
) -> Result<(), LoadKubeconfigError> {
    let Some(plugin) = &user.value.exec else { return Ok(()) };
    let issued = exec::issue(plugin, &with_inline_authority(cluster)?)
        .map_err(|why| LoadKubeconfigError::ExecPlugin { user: user.name.clone(), why })?;
    match (issued.client_certificate_data, issued.client_key_data) {
        (Some(certificate), Some(key)) => {
            user.value.client_certificate_data = STANDARD.encode(certificate).as_str().into();
            user.value.client_key_data = STANDARD.encode(key).as_str().into();
        }
        _ if issued.token.as_str().is_some() => {}
        _ => return Err(user.error("exec", "issued neither a token nor a certificate with its key").into()),
    }
    if issued.token.as_str().is_some() {
        user.value.token = issued.token;
    }
    Ok(())
}

/// Returns a cluster with its CA certificate inlined instead of a path, as exec plugins expect.
fn with_inline_authority(cluster: &KubeconfigCluster) -> Result<KubeconfigCluster, LoadKubeconfigError> {
    let mut cluster = cluster.clone();
    if let Some(path) = std::mem::take(&mut cluster.certificate_authority).non_empty()
        && cluster.certificate_authority_data.is_absent()
    {
        let pem = limit::read_file(path, FILE_BYTES_MAX).map_err(unreadable(path))?;
        cluster.certificate_authority_data = STANDARD.encode(pem).as_str().into();
    }
    Ok(cluster)
}

fn unreadable(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> LoadKubeconfigError {
    |source| LoadKubeconfigError::Read { path: path.into(), source }
}

#[cfg(test)]
mod tests;
