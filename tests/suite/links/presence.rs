//! Presence: every hub reports when each site was last seen, and how fresh that information is.

use std::time::Duration;

use serde_json::Value;

use crate::rig::{TestFleet, now, time_until, until};

const SITE: &str = "site/store-01";

/// Returns a hub's report of the site's presence.
fn presence(fleet: &TestFleet, hub: &str) -> Value {
    fleet.json(hub, &["get", SITE])["status"]["presence"].clone()
}

fn has_presence(fleet: &TestFleet, hub: &str, phase: &str, heard_by: &str) -> bool {
    let presence = presence(fleet, hub);
    presence["phase"] == phase && presence["hub"] == heard_by
}

#[test]
fn a_site_is_fresh_at_every_hub_and_unreachable_seconds_after_it_is_killed() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    for hub in ["hub-us", "hub-eu"] {
        until("the site is fresh at both hubs", || has_presence(&fleet, hub, "Fresh", "hub-us"));
        until("status counts it", || fleet.json(hub, &["status"])["sites"]["phases"]["Fresh"] == 1);
        let table = fleet.cli(hub, &["get", "sites", "-o", "wide"]).ok().stdout;
        assert!(
            table.contains("LAST-SEEN") && table.contains("Fresh") && table.contains("hub-us"),
            "{table}"
        );
        let described = fleet.cli(hub, &["describe", SITE]).ok().stdout;
        assert!(described.contains("phase:") && described.contains("Fresh"), "{described}");
    }
    assert_eq!(presence(&fleet, "hub-us")["lastSeen"], Value::Null, "it is heard all the time");
    fleet.node("store-01").kill();
    let took = time_until("no hub hears the site any more", || {
        has_presence(&fleet, "hub-us", "Unreachable", "hub-us")
            && has_presence(&fleet, "hub-eu", "Unreachable", "hub-us")
    });
    assert!(took <= Duration::from_secs(15), "{took:?}");
    for hub in ["hub-us", "hub-eu"] {
        let told = presence(&fleet, hub);
        assert!(told["lastSeen"].is_string() && told["lastSeen"].as_str() <= told["asOf"].as_str(), "{told}");
        let status = fleet.cli(hub, &["status"]).ok().stdout;
        assert!(status.contains("1: 1 Unreachable"), "{status}");
    }
    fleet.node("store-01").restart();
    until("it is back at both hubs", || {
        ["hub-us", "hub-eu"].iter().all(|hub| has_presence(&fleet, hub, "Fresh", "hub-us"))
    });
}

#[test]
fn synced_site_is_out_of_sync_after_a_new_change() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    let waits = ["wait", SITE, "--for=condition=Synced", "--timeout"];
    for hub in ["hub-us", "hub-eu"] {
        fleet.cli(hub, &[&waits[..], &["30s"]].concat()).ok();
        fleet.node("store-01").signal("STOP");
        fleet.cli(hub, &["label", SITE, &format!("news={hub}"), "--overwrite"]).ok();
        let outcomes = ["0", "2s"].map(|timeout| fleet.cli(hub, &[&waits[..], &[timeout]].concat()));
        fleet.node("store-01").signal("CONT");
        assert!(outcomes.iter().all(|outcome| outcome.code != 0), "it lacks its label: {hub} {outcomes:?}");
        fleet.cli(hub, &[&waits[..], &["30s"]].concat()).ok();
    }
}

#[test]
fn presence_at_a_partitioned_hub_is_not_refreshed() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    until("the site is fresh at both hubs", || has_presence(&fleet, "hub-us", "Fresh", "hub-eu"));
    fleet.cut("hub-us");
    fleet.cut("hub-us");
    until("the hub that is cut off says how old its knowledge is", || {
        presence(&fleet, "hub-us")["asOf"].is_string()
    });
    let told = presence(&fleet, "hub-us");
    // The other side keeps running, but this hub receives nothing from it.
    let later = now() + Duration::from_secs(2);
    until("time passes", || now() > later);
    assert_eq!(presence(&fleet, "hub-us"), told);
    assert_eq!(presence(&fleet, "hub-eu")["asOf"], Value::Null, "that hub hears the site");
    let status = fleet.cli("hub-us", &["status"]).ok().stdout;
    assert!(
        status.contains("some as a hub reported them") && status.contains("hub-eu (eu): Stale, heard"),
        "{status}"
    );
    let peers = fleet.cli("hub-us", &["peers"]).ok().stdout;
    assert!(peers.contains("LAST-HEARD") && peers.contains("CutByOperator"), "{peers}");
    fleet.heal("hub-us");
    until("the hubs speak again", || {
        presence(&fleet, "hub-us")["asOf"].is_null() && has_presence(&fleet, "hub-us", "Fresh", "hub-eu")
    });
}

#[test]
fn edge_reports_its_own_presence_and_a_never_seen_site_is_unknown() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-us", "store-01");
    assert_eq!(presence(&fleet, "store-01")["phase"], "Fresh");
    fleet.cut("store-01");
    assert_eq!(presence(&fleet, "store-01")["phase"], "Fresh", "the site speaks of itself");
    let manifest = "
apiVersion: driftless.dev/v1
kind: Site
metadata: {name: store-02}
spec: {region: us}
";
    fleet.apply("hub-eu", manifest).ok();
    let never = fleet.json("hub-eu", &["get", "site/store-02"])["status"]["presence"].clone();
    assert_eq!((never["phase"].as_str(), &never["lastSeen"]), (Some("Unknown"), &Value::Null));
    until("it is the only one that is unknown", || {
        fleet.json("hub-eu", &["status"])["sites"]["phases"]["Unknown"] == 1
    });
}
