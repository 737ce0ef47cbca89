//! A policy changed at one hub reaches edges in both regions, including their rendered files, and the edges can explain
//! it.

use std::path::Path;

use driftless::api::time::rfc3339;
use driftless::daemon::clock::now_ms;
use serde_json::Value;

use crate::rig::{PROFILE, TestFleet, until};

const DEPOTS: &str = "
apiVersion: driftless.dev/v1
kind: Profile
metadata: {name: depots}
spec:
  priority: 200
  selector: {matchLabels: {class: depot}}
  values: {pos: {replicas: 0}}
";

#[test]
fn profile_reaches_edges_of_both_regions_and_why_explains_it() {
    let mut fleet = TestFleet::of_two_regions();
    let sites = [("hub-eu", "store-01"), ("hub-us", "store-02")];
    for (hub, site) in sites {
        fleet.edge(hub, site);
    }
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.apply("hub-us", DEPOTS).ok();
    for (_, site) in sites {
        arrives(&fleet, site, 2);
    }
    let changed = fleet.file("changed.yaml", &PROFILE.replace("replicas: 2", "replicas: 3"));
    fleet.cli("hub-us", &["apply", "-f", &changed, "--reason", "INC-42"]).ok();
    for (_, site) in sites {
        arrives(&fleet, site, 3);
        assert_why(&fleet, site);
        assert_why_not(&fleet, site);
    }
}

#[test]
fn override_expires_even_at_a_partitioned_site() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    arrives(&fleet, "store-01", 2);
    let in_seconds = |seconds: u64| rfc3339(now_ms() + seconds * 1_000);
    let exception = |name: &str, selector: &str, values: &str, expires_at: &str| {
        format!(
            "{{apiVersion: driftless.dev/v1, kind: Override, metadata: {{name: {name}}}, spec: {{{selector} reason: \
             a busy week, expiresAt: '{expires_at}', values: {{pos: {{{values}}}}}}}}}"
        )
    };
    let all =
        exception("busy", "selector: {matchLabels: {class: store}},", "open-late: true", &in_seconds(6));
    let one = exception("store-01.busy", "", "replicas: 9", &in_seconds(8));
    fleet.apply("hub-eu", &all).ok();
    fleet.apply("hub-eu", &one).ok();
    arrives(&fleet, "store-01", 9);
    assert_eq!(resolved(&fleet, "store-01")["values"]["pos"]["open-late"], true);
    until("a hub says that the exception of all stores is over", || {
        resolved(&fleet, "store-01")["values"]["pos"]["open-late"].is_null()
    });
    fleet.cut("hub-eu");
    arrives(&fleet, "store-01", 2);
    fleet.heal("hub-eu");
    until("the hub knows as well", || resolved(&fleet, "hub-eu")["values"]["pos"]["replicas"] == 2);
    fleet.wait_converged(&["hub-eu", "store-01"]);
    // An extension takes precedence over earlier reports that the override has expired.
    let one = exception("store-01.busy", "", "replicas: 9", &in_seconds(3_600));
    fleet.apply("hub-eu", &one).ok();
    arrives(&fleet, "store-01", 9);
}

#[test]
fn site_users_create_a_local_override_and_the_site_records_its_expiry() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    let allow = |lifetime: &str| {
        let local = format!(r#"{{"allow":true,"maxTTL":"{lifetime}","paths":["pos.replicas"]}}"#);
        let patch = format!(r#"{{"spec":{{"localOverride":{local}}}}}"#);
        fleet.cli("hub-eu", &["patch", "site/store-01", "-p", &patch]).ok();
        fleet.wait_for_field("store-01", "site/store-01", ".spec.localOverride.maxTTL", lifetime);
    };
    allow("1h");
    let set = |node: &str, words: &str| {
        let words = ["override", "set"].into_iter().chain(words.split(' '));
        fleet.cli(node, &words.collect::<Vec<_>>())
    };
    set("store-01", "store-01.local pos.replicas=9 --for 2h --reason queue")
        .refused(1, &["1h at most", "spec.localOverride.maxTTL, set by"]);
    set("store-01", "store-01.local pos.image=x --for 30m --reason queue")
        .refused(1, &["pos.image", "allows pos.replicas"]);
    set("store-01", "store-01.local pos.replicas=9 --for 30m --reason queue").ok();
    arrives(&fleet, "store-01", 9);
    let listed = fleet.cli("store-01", &["override", "list", "store-01"]).ok().stdout;
    assert!(listed.contains("store-01.local"), "{listed}");
    // The override does not expire by the clock alone. The site records that it is too old, and it then expires at
    // every node.
    allow("1s");
    arrives(&fleet, "store-01", 2);
    until("the hub knows as well", || resolved(&fleet, "hub-eu")["values"]["pos"]["replicas"] == 2);

    for said in ["created", "unchanged"] {
        let done = set("hub-eu", "store-01.tills pos.replicas=4 --permanent --reason till").ok().stdout;
        assert_eq!(done, format!("override/store-01.tills {said}\n"));
    }
    set("hub-eu", "store-01.tills pos.late=true pos.replicas- --reason late").ok();
    assert_eq!(resolved(&fleet, "hub-eu")["values"]["pos"]["late"], true);
    assert_eq!(resolved(&fleet, "hub-eu")["values"]["pos"]["replicas"], 2);
    fleet.cli("hub-eu", &["override", "delete", "store-01.tills"]).ok();
    let listed = fleet.cli("hub-eu", &["override", "list"]).ok().stdout;
    assert!(!listed.contains("store-01.tills"), "{listed}");
}

fn resolved(fleet: &TestFleet, node: &str) -> Value {
    fleet.json(node, &["resolve", "site/store-01"])
}

/// Waits until both the site's resolved configuration and its rendered files have this number of replicas.
fn arrives(fleet: &TestFleet, site: &str, replicas: u64) {
    let resolved = || fleet.json(site, &["resolve", &format!("site/{site}")]);
    until("the edge resolves its new configuration", || resolved()["values"]["pos"]["replicas"] == replicas);
    let wanted = resolved();
    let dir = fleet.rendered(site);
    until("the files show the new configuration", || {
        read(&dir, "config.hash").trim() == wanted["configHash"].as_str().unwrap()
    });
    let rendered: Value = serde_json::from_str(&read(&dir, "config.json")).unwrap();
    assert_eq!(rendered["values"], wanted["values"]);
    assert_eq!(rendered["values"]["pos"]["image"], "pos-2.3");
    let text = read(&dir, "config.env");
    assert!(text.contains(&format!("CONFIG_POS_REPLICAS={replicas}\n")), "{text}");
}

fn assert_why(fleet: &TestFleet, site: &str) {
    let why = fleet.json(site, &["why", &format!("site/{site}"), "pos.replicas"]);
    let source = &why["source"];
    assert_eq!(
        (&why["value"], &source["kind"], &source["name"]),
        (&3.into(), &"Profile".into(), &"store-base".into())
    );
    assert!(source["revision"].as_str().is_some_and(|revision| !revision.is_empty()), "{why}");
    let writer = &source["writer"];
    assert_eq!((&writer["by"], &writer["reason"]), (&"user/admin".into(), &"INC-42".into()));
    assert!(writer["time"].as_str().is_some_and(|time| time.starts_with("20")), "{why}");
    // Values that have not changed since still name their first write.
    let image = fleet.json(site, &["why", &format!("site/{site}"), "pos.image"]);
    assert_eq!(image["source"]["writer"]["reason"], "");
}

fn assert_why_not(fleet: &TestFleet, site: &str) {
    let why_not = fleet.json(site, &["why-not", "profile/depots", &format!("site/{site}")]);
    assert_eq!((&why_not["matches"], &why_not["reason"]), (&false.into(), &"Selector".into()));
    assert!(why_not["message"].as_str().is_some_and(|message| message.contains("class")), "{why_not}");
}

/// Returns a rendered file; empty while it does not exist.
fn read(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(name)).unwrap_or_default()
}
