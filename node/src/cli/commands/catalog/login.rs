//! Lookup of the registry credentials stored by `docker login`, `podman login` and `helm registry login`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use driftless_content::oci::{DEFAULT_REGISTRY, Reference};
use driftless_format::limit::{self, FILE_BYTES_MAX};
use driftless_model::decode;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::cli::failure::CliError;

/// The name under which Docker keeps the login of its default registry.
const DEFAULT_KEY: &str = "https://index.docker.io/v1/";
/// Maximum size of a credential helper's output, in bytes.
const HELPER_BYTES_MAX: u64 = 1 << 20;
/// Maximum time for a credential helper, which may wait for a passphrase.
const HELPER_TIMEOUT: Duration = Duration::from_secs(300);

/// Credentials for a container registry.
pub(super) enum Login {
    /// User and password, in base64 with a colon between them.
    Password(String),
    /// A refresh token of OAuth 2.
    Token(String),
}

/// The credential settings of Docker's `config.json`, whose format Podman and Helm share.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DockerConfig {
    auths: BTreeMap<String, DockerAuthEntry>,
    /// The credential helper for each registry.
    cred_helpers: BTreeMap<String, Option<String>>,
    /// The credential helper for all other registries.
    creds_store: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DockerAuthEntry {
    auth: String,
    identitytoken: String,
}

/// The output of `docker-credential-NAME get`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CredentialHelperResponse {
    username: String,
    secret: String,
}

impl Login {
    /// Returns the header for Basic authentication.
    pub(super) fn basic(&self) -> Option<String> {
        match self {
            Self::Password(encoded) => Some(format!("Basic {encoded}")),
            Self::Token(_) => None,
        }
    }
}

/// Returns the first credentials found for an image's registry. If a file is `given`, the default files are not
/// searched.
pub(super) fn of(reference: &Reference, given: Option<&Path>) -> Result<Option<Login>, CliError> {
    for path in given.map_or_else(|| files().collect(), |path| vec![path.to_owned()]) {
        let failed = |error| CliError::io("read the logins in", path.display().to_string(), error);
        let bytes = match limit::read_file(&path, FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound && given.is_none() => continue,
            bytes => bytes.map_err(failed)?,
        };
        let config: Value = serde_json::from_slice(&bytes).map_err(|error| failed(error.into()))?;
        if let Some(login) = in_config(&decode(&config), reference)? {
            return Ok(Some(login));
        }
    }
    Ok(None)
}

fn files() -> impl Iterator<Item = PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let settings = set("XDG_CONFIG_HOME").or(set("HOME").map(|home| home.join(".config")));
    let docker = set("DOCKER_CONFIG").or(set("HOME").map(|home| home.join(".docker")));
    let files = [
        set("REGISTRY_AUTH_FILE"),
        docker.map(|dir| dir.join("config.json")),
        set("XDG_RUNTIME_DIR").map(|dir| dir.join("containers/auth.json")),
        settings.as_ref().map(|dir| dir.join("containers/auth.json")),
        set("HELM_REGISTRY_CONFIG").or(settings.map(|dir| dir.join("helm/registry/config.json"))),
    ];
    files.into_iter().flatten()
}

fn in_config(config: &DockerConfig, reference: &Reference) -> Result<Option<Login>, CliError> {
    let server = if reference.registry == DEFAULT_REGISTRY { DEFAULT_KEY } else { &reference.registry };
    if let Some(helper) =
        config.cred_helpers.get(server).and_then(Option::as_ref).or(config.creds_store.as_ref())
        && let Some(login) = from_helper(helper, server)?
    {
        return Ok(Some(login));
    }
    // Podman also stores credentials for repository prefixes; the longest match wins.
    let name = format!("{}/{}/", reference.registry, reference.repository);
    let fits = |key: &str| match key.split_once("://") {
        Some((_, rest)) => key == server || rest.split('/').next() == Some(&*reference.registry),
        None => name.starts_with(&format!("{key}/")),
    };
    let found = config.auths.iter().filter(|(key, _)| fits(key)).max_by_key(|(key, _)| key.len());
    let Some((_, entry)) = found else { return Ok(None) };
    let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
    Ok(non_empty(&entry.identitytoken).map(Login::Token).or(non_empty(&entry.auth).map(Login::Password)))
}

/// Gets the credentials for `server` from a Docker credential helper. A helper that has none exits with an error,
/// giving `None`.
fn from_helper(helper: &str, server: &str) -> Result<Option<Login>, CliError> {
    let program = format!("docker-credential-{helper}");
    let failed = |error| CliError::io("run", &program, error);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let output =
        runtime.block_on(async { tokio::time::timeout(HELPER_TIMEOUT, run_helper(&program, server)).await });
    let late =
        |_| failed(io::Error::other(format!("it exceeds the limit of {} s", HELPER_TIMEOUT.as_secs())));
    let Some(output) = output.map_err(late)?.map_err(failed)? else { return Ok(None) };
    let response: Value = serde_json::from_slice(&output).map_err(|error| failed(error.into()))?;
    let response: CredentialHelperResponse = decode(&response);
    Ok(match (response.username.as_str(), response.secret.as_str()) {
        (_, "") => None,
        ("<token>", token) => Some(Login::Token(token.to_owned())),
        (user, password) => Some(Login::Password(STANDARD.encode(format!("{user}:{password}")))),
    })
}

/// Returns the output of a credential helper, or `None` if it fails. Dropping the future kills the helper.
async fn run_helper(program: &str, server: &str) -> io::Result<Option<Vec<u8>>> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    child.stdin.take().expect("standard input is piped").write_all(server.as_bytes()).await?;
    let mut output = vec![];
    let stdout = child.stdout.take().expect("standard output is piped");
    if stdout.take(HELPER_BYTES_MAX + 1).read_to_end(&mut output).await? as u64 > HELPER_BYTES_MAX {
        return Err(limit::exceeded(format!(
            "its output exceeds the limit of {}",
            limit::shown(HELPER_BYTES_MAX)
        )));
    }
    Ok(child.wait().await?.success().then_some(output))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn credentials_match_only_their_own_registry() {
        let config = json!({"auths": {
            DEFAULT_KEY: {"auth": "hub"}, "r.example": {"auth": "all"}, "r.example/shop": {"auth": "shop"},
            "https://old.example/v2/": {"auth": "old"}, "empty.example": {},
        }});
        for (image, login) in [
            ("redis", Some("hub")),
            ("r.example/shop/till", Some("shop")),
            ("r.example/shopping", Some("all")),
            ("old.example/a", Some("old")),
            ("r.example.net/a", None),
            ("r.example:5000/a", None),
            ("empty.example/a", None),
        ] {
            let found =
                in_config(&decode(&config), &image.parse().unwrap()).unwrap().and_then(|login| login.basic());
            assert_eq!(found, login.map(|login| format!("Basic {login}")), "{image}");
        }
    }
}
