//! Tests that `wait`, `status`, `trace`, `rollout status`, conditions and metrics agree on which sites have a change.

use serde_json::{Value, json};

use crate::rig::{CommandResult, TestFleet, until};

const HOOK: &str = "! grep -q refused $DRIFTLESS_CONFIG_DIR/config.env";
const BASE: &str = "profile/base";

#[test]
fn gate_follows_the_newest_content_through_waves_a_pin_and_an_undo() {
    let fleet = stores(json!([]));
    apply(&fleet, &profile("spring"), "--rollout --waves 1 --manual").ok();
    run(&fleet, "wait profile/base --percent 50").ok();
    assert_states(&fleet, &json!({"Applied": 1, "WaitingForWave": 1}), "RollingOut");
    run(&fleet, "wait profile/base --timeout 0").refused(1, &["timed out", "1 waiting for their wave"]);
    run(&fleet, "rollout pause profile/base").ok();
    run(&fleet, "wait profile/base --timeout 1h").refused(1, &["is paused"]);
    run(&fleet, "rollout promote profile/base --full").ok();
    wait_for_file(&fleet, &profile("spring")).ok();
    assert_states(&fleet, &json!({"Applied": 2}), "Applied");
    let finished = fleet.json("hub-eu", &["rollout", "status", BASE])["name"].as_str().unwrap().to_owned();

    apply(&fleet, &profile("summer"), "").ok();
    assert_states(&fleet, &json!({"Pinned": 2}), "Pinned");
    run(&fleet, "wait profile/base --timeout 1h").refused(1, &["is pinned"]);
    run(&fleet, "rollout status profile/base").refused(1, &["is pinned"]);
    wait_for_file(&fleet, &profile("autumn")).refused(1, &["differs from its manifest"]);
    // The sites still run the earlier change, although the profile no longer has it.
    assert_eq!(fleet.json("hub-eu", &["status"])["changes"][1]["states"], json!({"Applied": 2}));

    apply(&fleet, &profile("refused"), "--rollout --waves 1 --on-failure undo").ok();
    run(&fleet, "wait profile/base --timeout 60s").refused(1, &["was undone", "exit code 1"]);
    assert_eq!(run(&fleet, "rollout status profile/base").code, 1);
    apply(&fleet, &profile("spring"), "--rollout").ok();
    run(&fleet, "rollout status profile/base --timeout 60s").ok();
    wait_for_file(&fleet, &profile("spring")).ok();

    apply(&fleet, &profile("winter"), "--rollout --waves 100%").ok();
    wait_for_file(&fleet, &profile("winter")).ok();
    let counts = &fleet.json("hub-eu", &["rollout", "status", &finished])["sites"];
    assert_eq!((&counts["updated"], &counts["superseded"]), (&json!(0), &json!(2)), "{counts}");
}

#[test]
fn app_is_applied_only_at_sites_that_run_the_wanted_version() {
    let fleet = stores(json!([{"app": "pos", "channel": "stable"}]));
    apply(&fleet, &app("2"), "--rollout --waves 1 --manual").ok();
    run(&fleet, "wait app/pos --percent 50").ok();
    let newest = &fleet.json("hub-eu", &["status"])["changes"][0];
    assert_eq!(newest["states"], json!({"Applied": 1, "WaitingForWave": 1}), "{newest}");
    run(&fleet, "rollout undo app/pos").ok();
    run(&fleet, "wait app/pos --timeout 1h").refused(1, &["was undone"]);
    wait_for_file(&fleet, &app("2")).refused(1, &["was undone"]);
    apply(&fleet, &app("1"), "--rollout").ok();
    run(&fleet, "wait app/pos").ok();
    run(&fleet, "rollout status app/pos --timeout 60s").ok();
    wait_for_file(&fleet, &app("2")).refused(1, &["was undone"]);
}

#[test]
fn site_keeps_the_changes_that_it_reported_and_a_bundle_reports_more() {
    let fleet = stores(json!([]));
    let patch = |values: &str| {
        run(&fleet, &format!(r#"patch profile/base -p {{"spec":{{"values":{values}}}}}"#)).ok()
    };
    // A hub tracks every change from the first request for its status on.
    run(&fleet, "status").ok();
    patch(r#"{"tills":4}"#);
    run(&fleet, "wait profile/base").ok();
    let own = json!({"reason": "test", "permanent": true, "values": {"scales": 9}});
    apply(&fleet, &manifest("Override", "store-01.scales", own), "").ok();
    fleet.cut("store-02");
    patch(r#"{"scales":2}"#);
    let changes = || fleet.json("hub-eu", &["status"])["changes"].clone();
    until("the connected site reports", || changes()[0]["states"] == json!({"Masked": 1, "Offline": 1}));
    until("the offline site counts for the earlier change", || {
        changes()[2]["states"] == json!({"Applied": 2})
    });

    let carry = |from: &str, to: &str, more: &[&str]| {
        let bundle = fleet.path(&format!("{from}.bundle")).display().to_string();
        drop(std::fs::remove_file(&bundle));
        fleet.cli(from, &[&["bundle", "export", "--full", "-o", &bundle], more].concat()).ok();
        fleet.cli(to, &["bundle", "import", &bundle]).ok();
    };
    carry("hub-eu", "store-02", &["--site", "store-02"]);
    fleet.cli("store-02", &["wait", "site/store-02"]).ok();
    carry("store-02", "hub-eu", &[]);
    assert!(run(&fleet, "wait profile/base").ok().stderr.contains("applied at 1 of 2 sites, 1 masked"));
    run(&fleet, "wait profile/base --for=condition=Synced").ok();

    let nowhere = json!({"priority": 2, "selector": {"matchLabels": {"class": "depot"}}});
    apply(&fleet, &manifest("Profile", "depots", nowhere), "").ok();
    assert!(run(&fleet, "wait profile/depots").ok().stderr.contains("affects no site"));
}

/// Checks that every report has these states for the profile's newest content, and the reason of its `Applied`.
#[track_caller]
fn assert_states(fleet: &TestFleet, states: &Value, reason: &str) {
    assert_eq!(fleet.json("hub-eu", &["trace", BASE])["states"], *states);
    until("the cached counts expire", || {
        fleet.json("hub-eu", &["status"])["changes"][0]["states"] == *states
    });
    fleet.wait_for_field("hub-eu", BASE, r#".status.conditions[?(@.type=="Applied")].reason"#, reason);
    assert_eq!(
        fleet.json("hub-eu", &["get", BASE])["status"]["applied"],
        states["Applied"].as_u64().unwrap_or(0)
    );
    for (state, sites) in states.as_object().unwrap() {
        let sample = format!(r#"{{namespace="default",profile="base",state="{state}"}} {sites}"#);
        until("the metric agrees", || run(fleet, "get --raw /metrics").ok().stdout.contains(&sample));
    }
}

/// Starts two sites that run the profile `base` with these apps. The app `pos` is at version 1 of 2.
fn stores(apps: Value) -> TestFleet {
    let mut fleet = TestFleet::new();
    for site in ["store-01", "store-02"] {
        fleet.edge_with_arguments("hub-eu", site, &["--on-change", HOOK]);
    }
    for version in ["1", "2"] {
        let spec = json!({"app": "pos", "version": version, "digest": format!("sha256:{version:0>64}")});
        apply(&fleet, &manifest("Release", &format!("pos.{version}"), spec), "").ok();
    }
    apply(&fleet, &app("1"), "").ok();
    let spec =
        json!({"priority": 1, "selector": {"matchAll": true}, "values": {"season": "none"}, "apps": apps});
    apply(&fleet, &manifest("Profile", "base", spec), "").ok();
    run(&fleet, "wait profile/base --timeout 60s").ok();
    fleet
}

fn manifest(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "driftless.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn profile(season: &str) -> String {
    manifest(
        "Profile",
        "base",
        json!({"priority": 1, "selector": {"matchAll": true}, "values": {"season": season}}),
    )
}

fn app(version: &str) -> String {
    manifest("App", "pos", json!({"channels": {"stable": version}}))
}

fn apply(fleet: &TestFleet, manifest: &str, flags: &str) -> CommandResult {
    run(fleet, &format!("apply -f {} {flags}", fleet.file("applied.json", manifest)))
}

fn wait_for_file(fleet: &TestFleet, manifest: &str) -> CommandResult {
    fleet.cli_with("hub-eu", &["wait", "-f", "-", "--timeout", "60s"], manifest)
}

fn run(fleet: &TestFleet, line: &str) -> CommandResult {
    fleet.cli("hub-eu", &line.split_whitespace().collect::<Vec<_>>())
}
