//! Tests of `trace` and `wait` with a fleet of real processes. `trace` shows how far a change has propagated, and why
//! it stopped.

use serde_json::Value;

use crate::rig::{PROFILE, TestFleet, until};

const CHANGE: &str = "profile/store-base";

#[test]
fn a_change_is_waited_for_at_every_hub_and_traced_to_every_site() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    fleet.edge("hub-us", "store-02");
    fleet.apply("hub-eu", PROFILE).ok();
    let waited = wait(&fleet, "hub-eu", "Applied", &["--timeout", "60s"]).ok();
    assert_eq!(waited.stdout, "profile/store-base condition met\n");
    assert!(waited.stderr.contains("applied at 2 of 2 sites"), "{}", waited.stderr);
    let trace = fleet.json("hub-us", &["trace", CHANGE]);
    assert_eq!((&trace["counts"]["applied"], &trace["author"]), (&2.into(), &"hub-eu".into()), "{trace}");
    for hub in trace["hubs"].as_array().unwrap() {
        assert_eq!(hub["state"], "Durable", "{trace}");
    }
    let shown = fleet.cli("hub-us", &["trace", CHANGE]).ok().stdout;
    let line = shown.lines().find(|line| line.starts_with("site/store-01")).unwrap();
    assert!(line.contains("hub-eu") && line.contains("Applied"), "{shown}");
    // The event's id also works, at every node.
    let event = trace["event"].as_str().unwrap();
    for node in ["hub-eu", "hub-us", "store-01"] {
        assert_eq!(fleet.json(node, &["trace", &event[..12]])["event"], event, "{node}");
    }
    // The status, the peers and the metrics agree with the trace.
    let status = fleet.cli("hub-us", &["status"]).ok().stdout;
    assert!(status.contains("held by 2 of 2 sites, applied by 2"), "{status}");
    let wide = fleet.cli("hub-eu", &["peers", "-o", "wide"]).ok().stdout;
    assert!(wide.contains("LAG-BYTES") && wide.contains("LAG-SECONDS"), "{wide}");
    // A selector limits the wait to some sites.
    let label = ["-l", "nothing=like-this"];
    wait(&fleet, "hub-eu", "Synced", &label).refused(1, &["no matching resources found"]);
    wait(&fleet, "hub-eu", "Synced", &["-l", "class=store"]).ok();
}

#[test]
fn trace_shows_the_reason_that_a_site_reports() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    wait(&fleet, "hub-eu", "Applied", &["--timeout", "60s"]).ok();
    // A hold freezes the active configuration.
    patch(&fleet, "site/store-01", r#"{"spec":{"hold":{"reason":"stocktaking"}}}"#);
    patch(&fleet, CHANGE, r#"{"spec":{"values":{"pos":{"replicas":3}}}}"#);
    wait_for_trace(&fleet, CHANGE, "Durable", "Held", "stocktaking");
    wait(&fleet, "hub-eu", "Synced", &["--timeout", "60s"]).ok();
    let late = wait(&fleet, "hub-eu", "Applied", &["--timeout", "0"]);
    late.refused(1, &["timed out waiting", "applied at 0 of 1 sites", "driftless trace"]);
    patch(&fleet, "site/store-01", r#"{"spec":{"hold":null}}"#);
    wait_for_trace(&fleet, CHANGE, "Applied", "Active", "desired");
    // Two profiles with different types for one value do not resolve.
    fleet
        .apply(
            "hub-eu",
            &PROFILE
                .replace("store-base", "odd")
                .replace("100", "200")
                .replace("{replicas: 2, image: pos-2.3, limits: {cpu: 1}}", "5"),
        )
        .ok();
    wait_for_trace(&fleet, CHANGE, "Durable", "ResolutionFailed", "TypeChange");
    fleet.cli("hub-eu", &["delete", "profile/odd"]).ok();
    // An override masks the change.
    let exception = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.ops}
spec: {reason: test, permanent: true, values: {pos: {replicas: 9}}}
";
    fleet.apply("hub-eu", exception).ok();
    patch(&fleet, CHANGE, r#"{"spec":{"values":{"pos":{"replicas":4}}}}"#);
    wait_for_trace(&fleet, CHANGE, "Durable", "MaskedByOverride", "override/store-01.ops");
    // No profile selects the site any more.
    fleet.cli("hub-eu", &["label", "site/store-01", "class=depot", "--overwrite"]).ok();
    wait_for_trace(&fleet, CHANGE, "Durable", "NotSelected", "class");
    wait_for_trace(&fleet, "override/store-01.ops", "Durable", "NoProfile", "keeps what it runs");
    // No site's configuration references the app.
    let app = "{apiVersion: driftless.dev/v1, kind: App, metadata: {name: pos}, spec: {description: till}}";
    fleet.apply("hub-eu", app).ok();
    wait_for_trace(&fleet, "app/pos", "OutsideInterest", "NotWanted", "catalog/default/pos");
}

#[test]
fn trace_explains_why_a_site_is_disconnected() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.cli("hub-eu", &["peers", "cut", "store-01"]).ok();
    fleet.apply("hub-eu", PROFILE).ok();
    wait_for_trace(&fleet, CHANGE, "NotConnected", "CutByOperator", "peers heal");
    fleet.cli("hub-eu", &["peers", "heal", "--all"]).ok();
    wait(&fleet, "hub-eu", "Synced", &["--timeout", "60s"]).ok();
    fleet.node("store-01").stop();
    patch(&fleet, CHANGE, r#"{"spec":{"values":{"pos":{"replicas":4}}}}"#);
    wait_for_trace(&fleet, CHANGE, "NotConnected", "Closed", "the node stops");
    fleet.node("store-01").restart();
    wait(&fleet, "hub-eu", "Applied", &["--timeout", "60s"]).ok();
    fleet.node("store-01").kill();
    patch(&fleet, CHANGE, r#"{"spec":{"values":{"pos":{"replicas":3}}}}"#);
    // The edge died without closing its session, so its hub waits ten seconds before timing it out.
    wait_for_trace(&fleet, CHANGE, "InFlight", "NotAcknowledged", "nothing was acknowledged");
    let status = fleet.json("hub-eu", &["status"]);
    assert_eq!(status["changes"][0]["durable"], 0, "{status}");
    fleet.node("store-01").restart();
    wait(&fleet, "hub-eu", "Applied", &["--timeout", "60s"]).ok();
}

#[test]
fn partitioned_region_is_unknown_and_never_counts_as_done() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    fleet.edge("hub-us", "store-02");
    fleet.apply("hub-eu", PROFILE).ok();
    wait(&fleet, "hub-eu", "Synced", &["--timeout", "60s"]).ok();
    // The link between the regions is down. Each hub keeps serving its own sites.
    fleet.cli("hub-us", &["peers", "cut", "hub-eu"]).ok();
    until("the hub of the other region is gone", || {
        let peers = fleet.json("hub-eu", &["peers"]);
        let mut peers = peers["peers"].as_array().unwrap().iter();
        peers.any(|peer| peer["name"] == "hub-us" && peer["state"] == "NotConnected")
    });
    patch(&fleet, CHANGE, r#"{"spec":{"values":{"pos":{"replicas":3}}}}"#);
    let site = |site: &str| site_of(&fleet.json("hub-eu", &["trace", CHANGE]), site);
    until("the site of this region has it", || site("store-01")["state"] == "Applied");
    let far = site("store-02");
    let message = site("store-02")["message"].to_string();
    assert_eq!((&far["state"], &far["reason"]), (&"Unknown".into(), &"HubCannotBeAsked".into()), "{far}");
    assert!(message.contains("hub-us") && message.contains("cut by operator"), "{message}");
    let late = wait(&fleet, "hub-eu", "Synced", &["--timeout", "0"]);
    late.refused(1, &["synced at 1 of 2 sites, 1 unknown", "no answer from hub-us"]);
    // `--percent 50` accepts half of the fleet.
    wait(&fleet, "hub-eu", "Synced", &["--percent", "50"]).ok();
    fleet.heal("hub-us");
    wait(&fleet, "hub-eu", "Applied", &["--timeout", "60s"]).ok();
}

fn wait(fleet: &TestFleet, node: &str, condition: &str, more: &[&str]) -> crate::rig::CommandResult {
    let goal = format!("--for=condition={condition}");
    fleet.cli(node, &[&["wait", CHANGE, &goal], more].concat())
}

fn patch(fleet: &TestFleet, name: &str, change: &str) {
    let (kind, name) = name.split_once('/').unwrap();
    fleet.cli("hub-eu", &["patch", kind, name, "-p", change]).ok();
}

fn site_of(trace: &Value, site: &str) -> Value {
    let sites = trace["sites"].as_array().unwrap();
    sites.iter().find(|found| found["site"] == site).cloned().unwrap_or_default()
}

/// Waits until `trace` at the first hub reports this state, reason and message for `store-01`.
#[track_caller]
fn wait_for_trace(fleet: &TestFleet, change: &str, state: &str, reason: &str, words: &str) {
    let mut last = Value::Null;
    until(&format!("trace says {state}, {reason}, {words:?} of {change}"), || {
        last = site_of(&fleet.json("hub-eu", &["trace", change, "--site", "store-01"]), "store-01");
        let message = last["message"].as_str().unwrap_or_default();
        let is_so = last["state"] == state && last["reason"] == reason && message.contains(words);
        if !is_so {
            eprintln!("{last}");
        }
        is_so
    });
}
