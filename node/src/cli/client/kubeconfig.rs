//! Loading of kubeconfigs and the credentials in them.
//!
//! As in kubectl, several files are merged, and paths in a file are relative to that file.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use driftless_format::limit::{self, FILE_BYTES_MAX};
use driftless_format::yaml;
use driftless_identity::{ADMIN_KUBECONFIG, ClientConfig, KubeconfigError, parse_kubeconfig};
use serde_json::{Value, json};

use super::exec;
use super::route::{ConnectionRoute, Proxy};
use crate::cli::arguments::Global;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;

/// Unsupported kubeconfig fields as (section, key, explanation). They are rejected because ignoring them would
/// contradict the file.
const UNSUPPORTED: [(&str, &str, &str); 8] = [
    (
        "cluster",
        "insecure-skip-tls-verify",
        "a node must prove who it is; name its root in certificate-authority",
    ),
    ("user", "as", AS_THEMSELVES),
    ("user", "as-uid", AS_THEMSELVES),
    ("user", "as-groups", AS_THEMSELVES),
    ("user", "as-user-extra", AS_THEMSELVES),
    ("user", "username", "nodes know certificates and tokens, and no passwords"),
    ("user", "password", "nodes know certificates and tokens, and no passwords"),
    ("user", "auth-provider", "kubectl has dropped it, too; use exec"),
];
const AS_THEMSELVES: &str = "callers act as themselves; use the credentials of that user";

/// Loads and merges the kubeconfigs that the options and the environment select.
pub(in crate::cli) fn in_use(global: &Global) -> Result<Value, CliError> {
    let own = data_dir(global).join(ADMIN_KUBECONFIG);
    let others = std::env::var_os("KUBECONFIG").unwrap_or_default();
    read_all(&chosen(global, own, Path::new(&others))?)
}

/// Selects the kubeconfig files: `--kubeconfig`, else the local node's (`own`), else those in `KUBECONFIG` (`others`).
fn chosen(global: &Global, own: PathBuf, others: &Path) -> Result<Vec<PathBuf>, CliError> {
    if let Some(listed) = &global.kubeconfig {
        let files = existing_files(listed);
        // Reading the missing file names it in the error.
        return Ok(if files.is_empty() { vec![listed.clone()] } else { files });
    }
    if own.exists() {
        return Ok(vec![own]);
    }
    let others = if global.data_dir.is_none() { existing_files(others) } else { Vec::new() };
    if others.is_empty() {
        let dir = own.parent().unwrap_or(Path::new("."));
        return Err(CliError::Refused(format!(
            "no node to talk to: {} does not exist. Start a node there (`driftless hub --data-dir {}`), or name one with \
             --data-dir DIR, --kubeconfig FILE, DRIFTLESS_DATA_DIR, DRIFTLESS_KUBECONFIG or KUBECONFIG",
            own.display(),
            dir.display(),
        )));
    }
    Ok(others)
}

/// Splits a list such as `a:b` and returns the files that exist. A path that exists as given is not split.
fn existing_files(listed: &Path) -> Vec<PathBuf> {
    if listed.exists() {
        return vec![listed.to_owned()];
    }
    std::env::split_paths(listed).filter(|path| path.exists()).collect()
}

/// Merges kubeconfig files. For each entry name and for the current context, the first file that sets it wins.
fn read_all(files: &[PathBuf]) -> Result<Value, CliError> {
    let mut merged = Value::Null;
    for file in files {
        let mut config = read_yaml(file)?;
        let absolute = std::path::absolute(file)
            .map_err(|source| CliError::io("locate", file.display().to_string(), source))?;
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

/// Reads one kubeconfig with the lenient YAML parser, since users may write any style.
pub(in crate::cli) fn read_yaml(path: &Path) -> Result<Value, CliError> {
    let shown = path.display().to_string();
    let bytes = limit::read_file(path, FILE_BYTES_MAX)
        .map_err(|source| CliError::io("read", shown.clone(), source))?;
    let mut found = json!({});
    yaml::each_document(&shown, &bytes, yaml::YamlStrictness::Lenient, &mut |document| {
        found = document.value
    })?;
    match found {
        Value::Null => Ok(json!({})),
        Value::Object(_) => Ok(found),
        _ => Err(CliError::Refused(format!("{shown} is no kubeconfig"))),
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

/// Returns a context's credentials and the route to its node. `server` overrides the node's address.
pub(in crate::cli) fn credentials(
    mut config: Value,
    context: Option<&str>,
    server: Option<&str>,
) -> Result<(ClientConfig, ConnectionRoute), CliError> {
    let name = context.or(config["current-context"].as_str()).unwrap_or_default().to_owned();
    let context_value = entry(&mut config, "context", &name).cloned().unwrap_or_default();
    let text = |key: &str| context_value[key].as_str().unwrap_or_default();
    let mut cluster = entry(&mut config, "cluster", text("cluster")).cloned().unwrap_or_default();
    refuse(&cluster, "cluster", text("cluster"))?;
    if let Some(server) = server {
        // The file's `tls-server-name` applies only to the file's address.
        cluster["server"] = json!(server);
        cluster["tls-server-name"] = Value::Null;
    }
    if let Some(user) = entry(&mut config, "user", text("user")) {
        refuse(user, "user", text("user"))?;
        resolve_credentials(user, text("user"), &cluster)?;
    }
    let mut access = parse_kubeconfig(&config, Path::new(""), context)?;
    if let Some(server) = server {
        server.clone_into(&mut access.server);
    }
    let proxy = cluster["proxy-url"].as_str().filter(|url| !url.is_empty()).map(Proxy::parse).transpose();
    let proxy = proxy.map_err(|problem| wrong("cluster", text("cluster"), "proxy-url", problem))?;
    let server_name = cluster["tls-server-name"].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
    Ok((access, ConnectionRoute { server_name, proxy }))
}

/// Resolves a user's `tokenFile` and `exec` into a token or client certificate.
fn resolve_credentials(user: &mut Value, name: &str, cluster: &Value) -> Result<(), CliError> {
    if let Some(path) = user["tokenFile"].as_str().filter(|path| !path.is_empty()) {
        let token =
            driftless_format::text::read_file(path).map_err(|source| CliError::io("read", path, source))?;
        if token.trim().is_empty() {
            return Err(wrong("user", name, "tokenFile", "names an empty file"));
        }
        user["token"] = json!(token.trim());
    }
    if user["exec"].is_object() {
        let cluster = with_authority(cluster)?;
        let issued = exec::issue(&user["exec"], &cluster)
            .map_err(|why| CliError::Refused(format!("kubeconfig: user {name:?}: exec: {why}")))?;
        match (issued["clientCertificateData"].as_str(), issued["clientKeyData"].as_str()) {
            (Some(certificate), Some(key)) => {
                user["client-certificate-data"] = json!(STANDARD.encode(certificate));
                user["client-key-data"] = json!(STANDARD.encode(key));
            }
            _ if issued["token"].is_string() => {}
            _ => {
                let problem = "issued neither a token nor a certificate with its key";
                return Err(wrong("user", name, "exec", problem));
            }
        }
        if issued["token"].is_string() {
            user["token"] = issued["token"].clone();
        }
    }
    Ok(())
}

/// Returns a cluster entry with its CA certificate inlined instead of a path, as exec plugins expect.
fn with_authority(cluster: &Value) -> Result<Value, CliError> {
    let mut cluster = cluster.clone();
    let Some(fields) = cluster.as_object_mut() else { return Ok(cluster) };
    if let Some(Value::String(path)) = fields.remove("certificate-authority")
        && !fields.contains_key("certificate-authority-data")
    {
        let pem =
            limit::read_file(&path, FILE_BYTES_MAX).map_err(|source| CliError::io("read", path, source))?;
        fields.insert("certificate-authority-data".to_owned(), json!(STANDARD.encode(pem)));
    }
    Ok(cluster)
}

fn entries<'a>(config: &'a mut Value, section: &str) -> impl Iterator<Item = &'a mut Value> {
    config.get_mut(format!("{section}s")).and_then(Value::as_array_mut).into_iter().flatten()
}

fn entry<'a>(config: &'a mut Value, section: &str, name: &str) -> Option<&'a mut Value> {
    let found = entries(config, section).find(|entry| entry["name"] == name)?;
    found.get_mut(section).filter(|value| value.is_object())
}

fn refuse(value: &Value, section: &'static str, name: &str) -> Result<(), CliError> {
    let is_set = |value: &Value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(true) | Value::Number(_) => true,
    };
    let refused = UNSUPPORTED.iter().find(|(of, key, _)| *of == section && is_set(&value[*key]));
    refused.map_or(Ok(()), |(_, key, problem)| Err(wrong(section, name, key, problem)))
}

fn wrong(section: &'static str, name: &str, key: &'static str, problem: &'static str) -> CliError {
    KubeconfigError::Value { section, name: name.to_owned(), key, problem }.into()
}

#[cfg(test)]
mod tests;
