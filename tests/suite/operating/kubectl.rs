//! Tests with a real kubectl against a real hub, with its store, QUIC endpoint, TLS and certificates.
//!
//! `KUBECTL` lists the binaries to test, separated by colons. The default is the one on the PATH and each `kubectl.1.*`
//! next to it. If there is none, the tests report that they are skipped, and pass.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use driftless::daemon::{HubOptions, run_hub};
use driftless_core::testing::skipped;
use serde_json::Value;
use tokio::process::Command;

use crate::rig::{self, CommandResult, TestFleet};

const PROFILE: &str = r#"{
  "apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": "store-base"},
  "spec": {"priority": 200, "selector": {"matchLabels": {"class": "store"}},
           "values": {"pos": {"version": "2.3.1", "replicas": 2}}}
}"#;
const SITE: &str = r#"{
  "apiVersion": "driftless.dev/v1", "kind": "Site",
  "metadata": {"name": "store-17", "labels": {"class": "store", "country": "nl"}},
  "spec": {"region": "eu"}
}"#;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: needs kubectl"]
async fn resources_are_applied_selected_changed_and_deleted() {
    for kubectl in binaries().await {
        let hub = HubWithKubectl::start(&kubectl).await;
        let profile = hub.file("profile.json", PROFILE);
        let site = hub.file("site.json", SITE);
        assert!(
            hub.ok(&["apply", "-f", &profile, "-f", &site])
                .await
                .contains("profile.driftless.dev/store-base created")
        );
        assert!(hub.ok(&["apply", "-f", &profile]).await.contains("unchanged"));

        let table = hub.ok(&["get", "st"]).await;
        let columns: Vec<&str> = table.lines().next().unwrap_or_default().split_whitespace().collect();
        assert_eq!(columns, ["NAME", "REGION", "PHASE", "LAST-SEEN", "SYNCED", "APPLIED", "PROFILES", "AGE"]);
        assert!(table.contains("Unknown"), "a site that was never heard is not healthy:\n{table}");
        assert!(hub.ok(&["get", "prof"]).await.lines().next().unwrap_or_default().contains("REVISION"));

        hub.ok(&["label", "site", "store-17", "tier=gold"]).await;
        for (selector, found) in
            [("tier=gold,country!=be", "store-17"), ("tier in (gold)", "store-17"), ("!tier", "")]
        {
            let name =
                hub.ok(&["get", "st", "-l", selector, "-o", "jsonpath={.items[*].metadata.name}"]).await;
            assert_eq!(name, found, "{selector}");
        }
        hub.ok(&["annotate", "profile", "store-base", "driftless.dev/note=hello"]).await;
        let test = r#"[{"op":"test","path":"/spec/priority","value":200},{"op":"replace","path":"/spec/priority","value":300}]"#;
        hub.ok(&["patch", "profile", "store-base", "--type=json", "-p", test]).await;
        hub.ok(&[
            "patch",
            "profile",
            "store-base",
            "--type=merge",
            "-p",
            r#"{"spec":{"values":{"pos":{"replicas":9}}}}"#,
        ])
        .await;
        let seen = hub
            .ok(&[
                "get",
                "profile",
                "store-base",
                "-o",
                "jsonpath={.spec.priority} {.spec.values.pos.replicas}",
            ])
            .await;
        assert_eq!(seen, "300 9");

        let (code, difference) = hub.run(&["diff", "-f", &profile]).await;
        assert_eq!(code, 1, "{difference}");
        assert!(
            difference.contains("-  priority: 300") && difference.contains("+  priority: 200"),
            "{difference}"
        );
        hub.ok(&["apply", "-f", &profile, "--dry-run=server"]).await;
        assert_eq!(hub.run(&["diff", "-f", &profile]).await.0, 1, "a dry run changed something");
        hub.ok(&["apply", "-f", &profile]).await;
        assert_eq!(hub.run(&["diff", "-f", &profile]).await.0, 0);
        hub.ok(&["replace", "-f", &profile]).await;
        assert!(hub.ok(&["describe", "site", "store-17"]).await.contains("NotReported"));

        hub.ok(&["delete", "-f", &profile, "-f", &site]).await;
        assert_eq!(hub.ok(&["get", "all", "-o", "name"]).await, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: needs kubectl"]
async fn rejections_are_shown_to_the_user() {
    for kubectl in binaries().await {
        let hub = HubWithKubectl::start(&kubectl).await;
        let profile = hub.file("profile.json", PROFILE);
        hub.ok(&["create", "-f", &profile]).await;
        let refused = async |arguments: &[&str], expected: &str| {
            let (code, output) = hub.run(arguments).await;
            assert!(code != 0 && output.contains(expected), "{arguments:?}: exit {code}: {output}");
        };
        refused(&["create", "-f", &profile], "already exists").await;
        refused(&["get", "profile", "missing"], "NotFound").await;
        refused(
            &["patch", "profile", "store-base", "--type=merge", "-p", r#"{"spec":{"priority":5000}}"#],
            "spec.priority",
        )
        .await;
        hub.ok(&["apply", "-f", &profile, "--server-side"]).await;
        let other = hub.file("other.json", &PROFILE.replace("200", "300"));
        let of_another = ["apply", "-f", &other, "--server-side", "--field-manager=robot"];
        refused(&of_another, ".spec.priority").await;
        assert_eq!(hub.ok(&["auth", "can-i", "create", "profiles"]).await.trim(), "yes");
        refused(&["auth", "can-i", "create", "machines"], "no - only the nodes of site").await;
        refused(&["get", "pods"], "the server doesn't have a resource type").await;
        // kubectl has this command since version 1.27.
        if hub.run(&["auth", "--help"]).await.1.contains("whoami") {
            assert!(hub.ok(&["auth", "whoami"]).await.contains("user/admin"));
        }
        let version =
            hub.ok(&["get", "profile", "store-base", "-o", "jsonpath={.metadata.resourceVersion}"]).await;
        hub.ok(&["annotate", "profile", "store-base", "a=b"]).await;
        let stale = format!(r#"{{"metadata":{{"resourceVersion":"{version}"}},"spec":{{"priority":1}}}}"#);
        refused(&["patch", "profile", "store-base", "--type=merge", "-p", &stale], "has been modified").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: needs kubectl"]
async fn watch_and_wait_observe_changes() {
    for kubectl in binaries().await {
        let hub = HubWithKubectl::start(&kubectl).await;
        let site = hub.file("site.json", SITE);
        hub.ok(&["apply", "-f", &site]).await;
        let mut watch = hub.command(&["get", "st", "-w", "-o", "name"]);
        let mut watch = watch.stdout(Stdio::piped()).spawn().expect("kubectl starts");
        let mut lines = StdoutLines::of(watch.stdout.take().expect("a pipe"));
        assert_eq!(lines.next().await, "site.driftless.dev/store-17");
        hub.ok(&["label", "site", "store-17", "tier=gold"]).await;
        assert_eq!(lines.next().await, "site.driftless.dev/store-17");
        let waiting = hub.command(&["wait", "--for=delete", "site/store-17", "--timeout=20s"]).spawn();
        let mut waiting = waiting.expect("kubectl starts");
        hub.ok(&["delete", "site", "store-17"]).await;
        assert_eq!(lines.next().await, "site.driftless.dev/store-17");
        let waited = tokio::time::timeout(Duration::from_secs(30), waiting.wait()).await;
        assert!(waited.expect("wait ended").is_ok());
        watch.kill().await.expect("kubectl is there to be killed");
        let (code, output) = {
            hub.ok(&["apply", "-f", &site]).await;
            hub.run(&["wait", "--for=condition=Applied", "site/store-17", "--timeout=1s"]).await
        };
        assert!(code != 0 && output.contains("timed out"), "{output}");
        hub.ok(&["wait", "--for=condition=Resolved", "site/store-17", "--timeout=20s"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_edge_serves_everyday_kubectl_verbs() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.allow_local_override("hub-eu");
    fleet.wait_for_field("store-01", "profile/store-base", ".status.applied", "1");
    fleet.node("hub-eu").kill();
    let machine = fleet.file("machine.yaml", rig::MACHINE);
    let local = fleet.file("local.yaml", rig::LOCAL_OVERRIDE);
    for (number, kubectl) in binaries().await.iter().enumerate() {
        let run = |line: &str| {
            let mut command = std::process::Command::new(kubectl);
            command.arg("--kubeconfig").arg(fleet.path("store-01/admin.kubeconfig"));
            command.arg("--cache-dir").arg(fleet.path(&format!("cache-{number}")));
            CommandResult::of_command(command.args(line.split(' ')), "")
        };
        // Before 1.27, `explain` needs OpenAPI 2 definitions, which nodes do not serve.
        if run("explain --help").ok().stdout.contains("plaintext-openapiv2") {
            assert!(run("explain site.spec").ok().stdout.contains("hold"));
        }
        for (line, expected) in [
            ("get sites", "store-01"),
            ("describe profile store-base", "2.3.1"),
            ("get events", "store-base"),
            (&format!("apply -f {machine}"), "created"),
            (&format!("apply --server-side -f {local}"), "applied"),
            ("label machine store-01.till-1 lane=4", "labeled"),
            (r#"patch machine store-01.till-1 --type=merge -p {"spec":{"os":"x"}}"#, "patched"),
            ("get machines -l lane=4 -o jsonpath={.items[0].spec.os}", "x"),
            ("wait --for=condition=Applied site/store-01", "condition met"),
            (&format!("delete -f {machine} -f {local}"), "deleted"),
        ] {
            let outcome = run(line).ok();
            assert!(outcome.stdout.contains(expected), "{outcome:?}");
        }
        run("label profile store-base a=b").refused(1, &["Forbidden", "hub-eu"]);
    }
}

/// An in-process hub, and the kubectl binary used to access it.
struct HubWithKubectl {
    kubectl: PathBuf,
    dir: tempfile::TempDir,
    running: tokio::task::JoinHandle<()>,
}

impl Drop for HubWithKubectl {
    fn drop(&mut self) {
        self.running.abort();
    }
}

impl HubWithKubectl {
    async fn start(kubectl: &Path) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut options = HubOptions::new(dir.path());
        options.name = Some("hub-eu-1".to_owned());
        options.listen = ([127, 0, 0, 1], 0).into();
        options.api = ([127, 0, 0, 1], 0).into();
        let running = tokio::spawn(async { run_hub(options).await.expect("the hub runs") });
        let hub = Self { kubectl: kubectl.to_owned(), dir, running };
        let ready = async {
            while hub.run(&["get", "--raw", "/readyz"]).await.0 != 0 {
                assert!(!hub.running.is_finished(), "the hub ended");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ready).await.expect("the hub serves");
        hub
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        let _: Value = serde_json::from_str(text).expect("JSON");
        std::fs::write(&path, text).expect("a file");
        path.display().to_string()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.kubectl);
        // kubectl caches discovery for hours, so every hub gets its own cache.
        command.arg("--kubeconfig").arg(self.dir.path().join("admin.kubeconfig"));
        command.arg("--cache-dir").arg(self.dir.path().join("cache"));
        command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs kubectl, and returns its exit code and output.
    async fn run(&self, arguments: &[&str]) -> (i32, String) {
        let output = tokio::time::timeout(Duration::from_secs(60), self.command(arguments).output()).await;
        let Output { status, stdout, stderr } = output.expect("kubectl answers").expect("kubectl runs");
        let said = [stdout, stderr].concat();
        (status.code().unwrap_or(-1), String::from_utf8_lossy(&said).into_owned())
    }

    /// Runs kubectl, which must succeed, and returns its output.
    async fn ok(&self, arguments: &[&str]) -> String {
        let (code, output) = self.run(arguments).await;
        assert_eq!(code, 0, "{} {arguments:?}: {output}", self.kubectl.display());
        output
    }
}

/// The output lines of a running process.
struct StdoutLines(tokio::io::Lines<tokio::io::BufReader<tokio::process::ChildStdout>>);

impl StdoutLines {
    fn of(stdout: tokio::process::ChildStdout) -> Self {
        use tokio::io::AsyncBufReadExt as _;
        Self(tokio::io::BufReader::new(stdout).lines())
    }

    async fn next(&mut self) -> String {
        let line = tokio::time::timeout(Duration::from_secs(30), self.0.next_line()).await;
        line.expect("a line in time").expect("a pipe").expect("a line")
    }
}

/// Returns the kubectl binaries to test.
async fn binaries() -> Vec<PathBuf> {
    let named = std::env::var_os("KUBECTL").map(|named| std::env::split_paths(&named).collect());
    let mut found = Vec::new();
    for binary in named.unwrap_or_else(installed) {
        let version = Command::new(&binary).args(["version", "--client"]).output().await;
        match version {
            Ok(output) if output.status.success() => found.push(binary),
            _ => skipped("kubectl", &format!("{} is not there or does not run", binary.display())),
        }
    }
    found
}

/// Returns the kubectl on the PATH, and the other versions in the same directory.
fn installed() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let real = std::env::split_paths(&path).find_map(|dir| dir.join("kubectl").canonicalize().ok());
    let beside = real.and_then(|real| real.parent()?.read_dir().ok()).into_iter().flatten().flatten();
    let versions = beside.filter(|file| file.file_name().to_string_lossy().starts_with("kubectl.1."));
    versions.map(|file| file.path()).chain(["kubectl".into()]).collect()
}
