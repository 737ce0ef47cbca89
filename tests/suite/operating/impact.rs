//! Operators see a change's impact before making it, and changes with too much impact are rejected. A site's
//! configuration can be rendered in other programs' formats.

use std::process::Command;

use driftless_core::testing::skipped;
use serde_json::Value;

use crate::rig::{CommandResult, PROFILE, TestFleet};

/// Returns a fleet with twelve sites, the first of which has an override.
fn stores() -> TestFleet {
    let fleet = TestFleet::new();
    let site = |number: usize| {
        format!(
            "---\napiVersion: driftless.dev/v1\nkind: Site\nmetadata: {{name: store-{number:02}, labels: {{class: store}}}}\n"
        )
    };
    fleet.apply("hub-eu", &(1..=12).map(site).collect::<String>()).ok();
    apply(&fleet, PROFILE);
    apply(&fleet, SITE_OVERRIDE);
    fleet
}

/// Applies a manifest, without a limit on affected sites.
fn apply(fleet: &TestFleet, manifest: &str) -> CommandResult {
    let file = fleet.file("manifest.yaml", manifest);
    fleet.cli("hub-eu", &["apply", "--yes", "-f", &file]).ok()
}

const SITE_OVERRIDE: &str = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.tills}
spec: {values: {pos: {replicas: 9}}, reason: INC-42, permanent: true}
";

#[test]
fn change_reports_its_impact_and_is_blocked_above_the_limit() {
    let fleet = stores();
    let changed = PROFILE.replace("replicas: 2", "replicas: 3").replace("limits: {cpu: 1}", "tills: 4");
    let file = fleet.file("changed.yaml", &changed);
    let priority =
        || fleet.json("hub-eu", &["get", "profile/store-base"])["spec"]["values"]["pos"]["replicas"].clone();

    let told = fleet.cli("hub-eu", &["diff", "-f", &file]);
    assert_eq!(told.code, 1, "{told:?}");
    for line in [
        "-      replicas: 2",
        "12 of 12 sites would run something else, 12 of them offline",
        "12 change: store-01, store-02",
        "changed pos.replicas at 11 sites: 2 -> 3",
        "added pos.tills at 12 sites: 4",
        "removed pos.limits.cpu at 12 sites: was 1",
        "override/store-01.tills masks pos.replicas",
    ] {
        assert!(told.stdout.contains(line), "{line}: {}", told.stdout);
    }
    let json: Value = fleet.cli("hub-eu", &["diff", "-f", &file, "-o", "json"]).json();
    assert_eq!(
        (&json["impact"]["changed"], &json["differences"][0]["name"]),
        (&12.into(), &"store-base".into())
    );

    // The limit is a quarter of the sites, but at least ten, and so ten of twelve.
    let refused =
        fleet.cli("hub-eu", &["apply", "-f", &file]).refused(1, &["12 of 12 sites", "at most 10", "--yes"]);
    assert!(refused.stderr.contains("store-01, store-02"), "{refused:?}");
    let path = ["patch", "profile/store-base", "-p", "{spec: {priority: 7}}"];
    fleet.cli("hub-eu", &path).ok();
    let path = ["patch", "profile/store-base", "-p", "{spec: {values: {pos: {x: 1}}}}", "--max-sites", "11"];
    fleet.cli("hub-eu", &path).refused(1, &["12 of 12 sites"]);
    fleet
        .cli("hub-eu", &["delete", "profile/store-base", "--max-sites", "50%"])
        .refused(1, &["12 of 12 sites"]);
    assert_eq!(priority(), 2);

    // Two changes can each be within the limit but exceed it together. The command then makes neither.
    let both = fleet
        .file("both.yaml", &format!("{SITE_OVERRIDE}\n---\n{changed}").replace("replicas: 9", "replicas: 8"));
    fleet.cli("hub-eu", &["apply", "-f", &both, "--max-sites", "11"]).refused(1, &["12 of 12 sites"]);
    let exception = || {
        fleet.json("hub-eu", &["get", "override/store-01.tills"])["spec"]["values"]["pos"]["replicas"].clone()
    };
    assert_eq!((priority(), exception()), (2.into(), 9.into()));
    fleet.cli("hub-eu", &["apply", "-f", &both, "--max-sites", "12"]).ok();
    assert_eq!((priority(), exception()), (3.into(), 8.into()));
    fleet.cli("hub-eu", &["delete", "profile/store-base", "--yes"]).ok();

    let wide = fleet.cli("hub-eu", &["get", "profiles", "-o", "wide"]);
    assert!(wide.stdout.is_empty() || !wide.stdout.contains("store-base"), "{wide:?}");
}

#[test]
fn applying_an_ambiguous_profile_gives_a_warning() {
    let fleet = stores();
    let rival = PROFILE.replace("store-base", "store-rival").replace("replicas: 2", "replicas: 5");
    let told = apply(&fleet, &rival);
    assert!(told.stderr.contains("Ambiguous") && told.stderr.contains("pos.replicas"), "{told:?}");
    let status = fleet.json("hub-eu", &["get", "profile/store-base"])["status"].clone();
    assert_eq!(
        (&status["matched"], &status["ambiguous"], &status["stale"]),
        (&12.into(), &12.into(), &12.into())
    );
    let wide = fleet.cli("hub-eu", &["get", "profiles", "-o", "wide"]).ok().stdout;
    let header = wide.lines().next().unwrap_or_default();
    for column in ["AMBIGUOUS", "DENIED", "FAILED", "STALE"] {
        assert!(header.contains(column), "{wide}");
    }
}

#[test]
fn rendered_config_map_matches_kubectls() {
    let fleet = stores();
    let render = |arguments: &[&str]| {
        fleet.cli("hub-eu", &[&["render", "site/store-01"], arguments].concat()).ok().stdout
    };
    assert_eq!(render(&["--format", "helm", "--path", "pos"]).lines().last(), Some("replicas: 9"));
    assert!(render(&["--format", "env"]).contains("CONFIG_POS_REPLICAS=9\n"));
    fleet.cli("hub-eu", &["render", "site/store-01", "--key", "x"]).refused(1, &["--format configmap"]);
    fleet
        .cli("hub-eu", &["render", "site/store-01", "--active"])
        .refused(1, &["has not reported its configuration"]);
    let resolved = fleet.json("hub-eu", &["resolve", "site/store-01"]);
    let json: Value = serde_json::from_str(&render(&["--format", "json"])).unwrap();
    assert_eq!((&json["values"], &json["configHash"]), (&resolved["values"], &resolved["configHash"]));

    let map = render(&["--format", "configmap", "--name", "till", "--map-namespace", "shop"]);
    let map = fleet.file("map.yaml", &map);
    let content = fleet.file("config.yaml", &render(&["--format", "yaml"]));
    // Neither command needs a cluster. kubectl parses the rendered ConfigMap, and builds its own from the same content.
    let (Some(ours), Some(own)) = (
        kubectl(&["annotate", "--local", "-f", &map, "a=b", "-o", "json"]),
        kubectl(&[
            "create",
            "configmap",
            "till",
            "-n",
            "shop",
            "--from-file",
            &content,
            "--dry-run=client",
            "-o",
            "json",
        ]),
    ) else {
        return skipped("kubectl", "it is not there or does not run");
    };
    for field in ["/apiVersion", "/kind", "/data", "/metadata/name", "/metadata/namespace"] {
        assert_eq!(ours.pointer(field), own.pointer(field), "{field}");
    }
    assert_eq!(ours["metadata"]["annotations"]["driftless.dev/config-hash"], resolved["configHash"]);
}

/// Returns the output of kubectl, if it is installed.
fn kubectl(arguments: &[&str]) -> Option<Value> {
    Command::new("kubectl")
        .args(["version", "--client"])
        .output()
        .ok()
        .filter(|found| found.status.success())?;
    Some(CommandResult::of_command(Command::new("kubectl").args(arguments), "").ok().json())
}
