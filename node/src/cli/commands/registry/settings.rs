//! Generates the configuration files that make each registry client pull from a node.
//!
//! All of them disable fallback to other registries. Otherwise, after a 404, a client would run whatever image the tag
//! points to upstream.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use driftless_content::registry::folder_of;
use serde_json::json;

/// User name for HTTP Basic authentication. Nodes ignore it and check only the token.
const USER: &str = "driftless";

/// A container registry client that `registry settings` can configure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RegistryClient {
    /// containerd 1.6 or later, with config_path = "/etc/containerd/certs.d"
    Containerd,
    /// k3s
    K3s,
    /// Podman, Buildah and skopeo
    Podman,
    /// Docker's config.json
    Docker,
}

/// Connection details for a registry client. Address, namespace and token contain no characters that need quoting.
pub(super) struct RegistryClientSettings {
    pub(super) address: String,
    pub(super) namespace: String,
    pub(super) token: String,
    /// The fleet's CA certificate, in PEM.
    pub(super) authority: String,
    /// Upstream registries that Podman redirects to the node.
    pub(super) registries: BTreeSet<String>,
}

impl RegistryClientSettings {
    pub(super) fn text_for(&self, client: RegistryClient) -> String {
        let files = match client {
            RegistryClient::Containerd => self.containerd(),
            RegistryClient::K3s => self.k3s(),
            RegistryClient::Podman => self.podman(),
            RegistryClient::Docker => {
                return format!("{:#}\n", json!({"auths": {&self.address: {"auth": self.basic()}}}));
            }
        };
        format!("#!/bin/sh\n# Lets this machine pull its images from {}.\nset -eu\n{files}", self.address)
    }

    /// Returns the commands that configure containerd. `_default` applies to every registry without its own directory,
    /// and `server` replaces that registry.
    fn containerd(&self) -> String {
        let Self { address, namespace, .. } = self;
        let hosts = format!(
            "server = \"https://{address}/v2/{namespace}\"\noverride_path = true\ncapabilities = [\"pull\", \"resolve\"]\n\
             ca = \"driftless.crt\"\n\n[header]\nAuthorization = \"Basic {}\"\n\n[host]\n",
            self.basic()
        );
        self.certificate("/etc/containerd/certs.d/_default/driftless.crt")
            + &file("/etc/containerd/certs.d/_default/hosts.toml", "600", &hosts)
    }

    fn k3s(&self) -> String {
        let Self { address, namespace, token, .. } = self;
        let certificate = "/etc/rancher/k3s/driftless.crt";
        let registries = format!(
            "mirrors:\n  \"*\":\n    endpoint: [\"https://{address}/v2/{namespace}\"]\nconfigs:\n  \"{address}\":\n    \
             auth: {{username: {USER}, password: \"{token}\"}}\n    tls: {{ca_file: {certificate}}}\n"
        );
        let own = "private-registry: /etc/rancher/k3s/driftless-registries.yaml\ndisable-default-registry-endpoint: true\n";
        [
            self.certificate(certificate),
            file("/etc/rancher/k3s/driftless-registries.yaml", "600", &registries),
            file("/etc/rancher/k3s/config.yaml.d/50-driftless.yaml", "644", own),
            "echo 'Restart k3s to use these settings.'\n".to_owned(),
        ]
        .concat()
    }

    /// Returns the commands that configure Podman. `location` replaces a registry, whereas a mirror would only be tried
    /// first.
    fn podman(&self) -> String {
        let Self { address, namespace, token, .. } = self;
        let table = |registry: &String| {
            format!(
                "[[registry]]\nprefix = \"{registry}\"\nlocation = \"{address}/{namespace}/{}\"\n\n",
                folder_of(registry)
            )
        };
        let tables: String =
            self.registries.iter().filter(|registry| *registry != address).map(table).collect();
        let folder = format!("/etc/containers/certs.d/{address}");
        // Use `login`, which merges the credential into the existing auth file.
        let login = format!(
            "mkdir -p \"$HOME/.config/containers\"\n\
             \"$(command -v podman || command -v skopeo)\" login --authfile \"$HOME/.config/containers/auth.json\" \\\n    \
             --cert-dir \"${{ROOT:-}}{folder}\" --username {USER} --password-stdin '{address}' <<'END'\n{token}\nEND\n"
        );
        self.certificate(&format!("{folder}/ca.crt"))
            + &file("/etc/containers/registries.conf.d/50-driftless.conf", "644", &tables)
            + &login
    }

    /// Returns the command that writes the CA certificate. Drops `END` lines, because a kubeconfig may have arbitrary
    /// text around its certificates and must not terminate the here-document.
    fn certificate(&self, path: &str) -> String {
        let lines: String =
            self.authority.lines().filter(|line| *line != "END").map(|line| format!("{line}\n")).collect();
        file(path, "644", &lines)
    }

    fn basic(&self) -> String {
        STANDARD.encode(format!("{USER}:{}", self.token))
    }
}

/// Returns a shell command that writes `text` to `path` with `mode`, creating parent directories.
fn file(path: &str, mode: &str, text: &str) -> String {
    format!("install -D -m {mode} /dev/stdin \"${{ROOT:-}}{path}\" <<'END'\n{text}END\n")
}
