//! Exec credential plugins, configured under `exec` in a kubeconfig.
//!
//! The protocol is `client.authentication.k8s.io`: the plugin receives `KUBERNETES_EXEC_INFO`, and prints an
//! `ExecCredential`.

use std::io::IsTerminal as _;
use std::process::{Command, Stdio};

use driftless_format::limit;
use driftless_identity::{ExecPluginConfig, KubeconfigCluster, KubeconfigString};
use driftless_model::{decode, encode};
use serde::{Deserialize, Serialize};

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];
/// Maximum size of the program's output, in bytes.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const KIND: &str = "ExecCredential";

/// The `ExecCredential` that a plugin receives.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ExecCredentialRequest<'a> {
    api_version: &'a str,
    kind: &'a str,
    spec: ExecCredentialSpec<'a>,
}

#[derive(Serialize)]
struct ExecCredentialSpec<'a> {
    interactive: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<&'a KubeconfigCluster>,
}

/// The `ExecCredential` that a plugin prints.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExecCredentialResponse {
    api_version: String,
    kind: String,
    status: ExecCredentialStatus,
}

/// The credentials that a plugin issued: a token, a certificate with its key in PEM, or both.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ExecCredentialStatus {
    pub(super) token: KubeconfigString,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
}

/// Runs the credential plugin and returns the `status` of its `ExecCredential`. `cluster` is the kubeconfig's entry for
/// the node.
pub(super) fn issue(
    exec: &ExecPluginConfig,
    cluster: &KubeconfigCluster,
) -> Result<ExecCredentialStatus, String> {
    let version = exec.api_version.as_str();
    if !VERSIONS.contains(&version) {
        return Err(format!("apiVersion {version:?} is not known; it is one of {}", VERSIONS.join(", ")));
    }
    let program = exec.command.as_str().ok_or("it names no command")?;
    let is_terminal = std::io::stdin().is_terminal();
    let is_interactive = match exec.interactive_mode.as_deref() {
        Some("Never") => false,
        Some("Always") if !is_terminal => {
            return Err(format!("{program} needs a terminal, and standard input is not one"));
        }
        _ => is_terminal,
    };
    let cluster = exec.provide_cluster_info.then_some(cluster);
    let spec = ExecCredentialSpec { interactive: is_interactive, cluster };
    let request = encode(&ExecCredentialRequest { api_version: version, kind: KIND, spec });
    let mut command = Command::new(program);
    command.args(exec.args.iter().filter_map(KubeconfigString::as_str));
    command.env("KUBERNETES_EXEC_INFO", request.to_string());
    for variable in &exec.env {
        if let (Some(name), Some(value)) = (variable.name.as_str(), variable.value.as_str()) {
            command.env(name, value);
        }
    }
    command.stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() }).stderr(Stdio::inherit());
    let hint = exec.install_hint.as_str().map(|hint| format!("\n{hint}")).unwrap_or_default();
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| format!("cannot run {program}: {error}{hint}"))?;
    let output = limit::read(child.stdout.take().expect("standard output is piped"), OUTPUT_BYTES_MAX);
    if output.is_err() {
        // The program may have ended already.
        let _ = child.kill();
    }
    let status = child.wait().map_err(|error| format!("cannot wait for {program}: {error}"))?;
    let output = output.map_err(|error| format!("cannot read the output of {program}: {error}"))?;
    if !status.success() {
        return Err(format!("{program} failed: {status}"));
    }
    let output = serde_json::from_slice(&output)
        .map_err(|error| format!("{program} printed no ExecCredential: {error}"))?;
    let response: ExecCredentialResponse = decode(&output);
    if response.kind != KIND || response.api_version != version {
        return Err(format!("{program} printed no ExecCredential of {version}"));
    }
    Ok(response.status)
}

#[cfg(all(test, unix))]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn shell(script: &str, more: Value) -> Value {
        let mut exec = json!({"apiVersion": VERSIONS[0], "command": "sh", "args": ["-c", script]});
        exec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        exec
    }

    #[test]
    fn plugin_receives_its_environment_and_exec_info() {
        let script = r#"printf %s "$KUBERNETES_EXEC_INFO" > "$INFO_FILE"
            printf '{"kind": "ExecCredential", "apiVersion": "client.authentication.k8s.io/v1",
            "status": {"token": "%s"}}' "$NAME""#;
        let info = tempfile::NamedTempFile::new().unwrap();
        let env = json!([{"name": "NAME", "value": "mia"}, {"name": "INFO_FILE", "value": info.path()}]);
        let more = json!({"env": env, "provideClusterInfo": true, "interactiveMode": "Never"});
        let cluster = json!({"server": "https://hub", "disable-compression": true});
        let status = issue(&decode(&shell(script, more)), &decode(&cluster)).unwrap();
        assert_eq!(status.token.as_str(), Some("mia"));
        let info: Value = serde_json::from_reader(info).unwrap();
        assert_eq!(info["spec"], json!({"interactive": false, "cluster": cluster}));
    }

    #[test]
    fn a_failure_names_the_program() {
        let refused = |exec: Value| issue(&decode(&exec), &KubeconfigCluster::default()).err().unwrap();
        let absent = json!({"apiVersion": VERSIONS[0], "command": "/absent/login", "installHint": "ask Ada"});
        assert!(refused(absent).ends_with("\nask Ada"));
        assert!(refused(shell("exit 3", json!({}))).contains("sh failed: exit status: 3"));
        assert!(refused(shell("exec yes", json!({}))).contains("limit of 1 MiB"));
        assert!(refused(shell("echo hello", json!({}))).contains("sh printed no ExecCredential"));
        assert!(refused(shell("", json!({"apiVersion": "v1alpha1"}))).contains("v1alpha1"));
    }
}
