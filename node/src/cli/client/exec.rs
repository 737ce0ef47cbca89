//! Exec credential plugins, configured under `exec` in a kubeconfig.
//!
//! The protocol is `client.authentication.k8s.io`: the plugin receives `KUBERNETES_EXEC_INFO`, and prints an
//! `ExecCredential`.

use std::io::IsTerminal as _;
use std::process::{Command, Stdio};

use driftless_format::limit;
use serde_json::{Value, json};

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];
/// Maximum size of the program's output, in bytes.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// Runs the credential plugin and returns the `status` of its `ExecCredential`. `cluster` is the kubeconfig's entry for
/// the node.
pub(super) fn issue(exec: &Value, cluster: &Value) -> Result<Value, String> {
    let version = exec["apiVersion"].as_str().unwrap_or_default();
    if !VERSIONS.contains(&version) {
        return Err(format!("apiVersion {version:?} is not known; it is one of {}", VERSIONS.join(", ")));
    }
    let program = exec["command"].as_str().ok_or("it names no command")?;
    let is_terminal = std::io::stdin().is_terminal();
    let is_interactive = match exec["interactiveMode"].as_str() {
        Some("Never") => false,
        Some("Always") if !is_terminal => {
            return Err(format!("{program} needs a terminal, and standard input is none"));
        }
        _ => is_terminal,
    };
    let mut spec = json!({"interactive": is_interactive});
    if exec["provideClusterInfo"] == true {
        spec["cluster"] = cluster.clone();
    }
    let exec_info = json!({"apiVersion": version, "kind": "ExecCredential", "spec": spec});
    let texts = |list: &Value| -> Vec<String> {
        list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let mut command = Command::new(program);
    command.args(texts(&exec["args"])).env("KUBERNETES_EXEC_INFO", exec_info.to_string());
    for variable in exec["env"].as_array().into_iter().flatten() {
        if let (Some(name), Some(value)) = (variable["name"].as_str(), variable["value"].as_str()) {
            command.env(name, value);
        }
    }
    command.stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() }).stderr(Stdio::inherit());
    let hint = exec["installHint"].as_str().map(|hint| format!("\n{hint}")).unwrap_or_default();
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
    let mut answer: Value = serde_json::from_slice(&output)
        .map_err(|error| format!("{program} printed no ExecCredential: {error}"))?;
    if answer["kind"] != "ExecCredential" || answer["apiVersion"] != version {
        return Err(format!("{program} printed no ExecCredential of {version}"));
    }
    Ok(answer["status"].take())
}

#[cfg(all(test, unix))]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn shell(script: &str, more: Value) -> Value {
        let mut exec = json!({"apiVersion": VERSIONS[0], "command": "sh", "args": ["-c", script]});
        exec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        exec
    }

    #[test]
    fn plugin_receives_its_environment_and_exec_info() {
        let answer = r#"printf '{"kind": "ExecCredential", "apiVersion": "client.authentication.k8s.io/v1",
            "status": {"token": "%s", "told": %s}}' "$NAME" "$KUBERNETES_EXEC_INFO""#;
        let more = json!({"env": [{"name": "NAME", "value": "mia"}], "provideClusterInfo": true, "interactiveMode": "Never"});
        let cluster = json!({"server": "https://hub"});
        let status = issue(&shell(answer, more), &cluster).unwrap();
        assert_eq!(status["token"], "mia");
        assert_eq!(status["told"]["spec"], json!({"interactive": false, "cluster": cluster}));
    }

    #[test]
    fn a_failure_names_the_program() {
        let refused = |exec: Value| issue(&exec, &Value::Null).unwrap_err();
        let absent = json!({"apiVersion": VERSIONS[0], "command": "/absent/login", "installHint": "ask Ada"});
        assert!(refused(absent).ends_with("\nask Ada"));
        assert!(refused(shell("exit 3", json!({}))).contains("sh failed: exit status: 3"));
        assert!(refused(shell("exec yes", json!({}))).contains("limit of 1 MiB"));
        assert!(refused(shell("echo hello", json!({}))).contains("sh printed no ExecCredential"));
        assert!(refused(shell("", json!({"apiVersion": "v1alpha1"}))).contains("v1alpha1"));
    }
}
