//! Provenance of a value after many changes: every node, even a partitioned one, reports who set it, when and why.

use serde_json::Value;

use crate::rig::{TestFleet, until};

const ALL: [&str; 3] = ["hub-eu", "hub-us", "store-01"];

const BASE: &str = "
apiVersion: driftless.dev/v1
kind: Profile
metadata: {name: store-base}
spec:
  priority: 100
  selector: {matchLabels: {class: store}}
  variables: [{name: till_count, type: integer, default: 2}]
  values: {pos: {replicas: '${till_count}'}}
";
const ALL_STORES: &str = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: summer}
spec: {selector: {matchLabels: {class: store}}, values: {pos: {replicas: 5}}, reason: season, owner: retail, permanent: true}
";
const ONE_STORE: &str = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.tills}
spec: {values: {pos: {replicas: 4}}, reason: second till, owner: retail, permanent: true}
";
/// The site allows this override until a hub forbids it.
const AT_THE_SITE: &str = "
apiVersion: driftless.dev/v1
kind: Override
metadata: {name: store-01.local}
spec: {values: {pos: {replicas: 9}}, reason: queue, permanent: true}
";

#[test]
fn every_node_explains_a_values_provenance_even_when_partitioned() {
    let fleet = fleet_with_history();
    let shown = ALL.map(|node| why(&fleet, node));
    for why in &shown {
        is_explained(why);
        assert_eq!(facts(why), facts(&shown[0]));
    }
    fleet.cut("store-01");
    let cut_off = why(&fleet, "store-01");
    assert_eq!(facts(&cut_off), facts(&shown[0]));
    let said = fleet.cli("store-01", &["why", "site/store-01", "pos.replicas"]).ok().stdout;
    for reason in ["base", "three tills", "summer", "from-eu", "from-us", "queue"] {
        assert!(said.contains(&format!(": {reason}\n")), "{reason} is not in\n{said}");
    }
    one_command_each(&fleet);
}

/// Returns a fleet after many changes to one value. A profile uses a variable that the site sets. One override selects
/// all sites, and both hubs change a second concurrently. Users at the site write a third, just after a hub has
/// forbidden that.
fn fleet_with_history() -> TestFleet {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    apply(&fleet, "hub-eu", BASE, "base");
    let vars =
        r#"{"spec":{"vars":{"till_count":3},"localOverride":{"allow":true,"paths":["pos.replicas"]}}}"#;
    fleet.cli("hub-eu", &["patch", "site/store-01", "-p", vars, "--reason", "three tills"]).ok();
    apply(&fleet, "hub-eu", ALL_STORES, "summer");
    apply(&fleet, "hub-eu", ONE_STORE, "second till");
    fleet.wait_converged(&ALL);
    for node in ALL {
        fleet.cut(node);
    }
    for (hub, replicas) in [("hub-eu", 6), ("hub-us", 8)] {
        let patch = format!(r#"{{"spec":{{"values":{{"pos":{{"replicas":{replicas}}}}}}}}}"#);
        let reason = hub.replace("hub", "from");
        fleet.cli(hub, &["patch", "override/store-01.tills", "-p", &patch, "--reason", &reason]).ok();
    }
    let disallow = r#"{"spec":{"localOverride":{"allow":false}}}"#;
    fleet.cli("hub-eu", &["patch", "site/store-01", "-p", disallow, "--reason", "audit"]).ok();
    apply(&fleet, "store-01", AT_THE_SITE, "queue");
    let beyond = AT_THE_SITE.replace("replicas: 9", "image: other");
    fleet
        .apply("store-01", &beyond)
        .refused(1, &["pos.image", "site/store-01 allows pos.replicas", "set by"]);
    for node in ALL {
        fleet.heal(node);
    }
    fleet.wait_converged(&ALL);
    fleet
}

fn apply(fleet: &TestFleet, node: &str, manifest: &str, reason: &str) {
    let file = fleet.file("manifest.yaml", manifest);
    fleet.cli(node, &["apply", "-f", &file, "--reason", reason]).ok();
}

fn why(fleet: &TestFleet, node: &str) -> Value {
    fleet.json(node, &["why", "site/store-01", "pos.replicas"])
}

/// Returns the parts of a `why` response that do not depend on the node or the time.
fn facts(why: &Value) -> Value {
    let mut facts = why.clone();
    for key in ["asOf", "node"] {
        facts.as_object_mut().unwrap().remove(key);
    }
    facts
}

fn is_explained(why: &Value) {
    let source = &why["source"];
    assert_eq!((&source["layer"], &source["name"]), (&"SiteOverride".into(), &"store-01.tills".into()));
    let conflict = &source["conflicts"][0];
    let mut values = [&conflict["winner"], &conflict["losers"][0]];
    values.sort_by_key(|value| value["reason"].as_str());
    assert_attributed(values[0], "from-eu");
    assert_attributed(values[1], "from-us");
    assert_eq!((&values[0]["value"], &values[1]["value"]), (&6.into(), &8.into()));
    let shadowed = &why["shadowed"];
    assert_eq!((&shadowed[0]["name"], &shadowed[1]["name"]), (&"store-base".into(), &"summer".into()));
    assert_attributed(&shadowed[0]["writer"], "base");
    assert_attributed(&shadowed[1]["writer"], "summer");
    let variable = &why["variables"]["till_count"];
    assert_eq!((&variable["value"], &variable["source"]), (&3.into(), &"site".into()));
    assert_attributed(&variable["writer"], "three tills");
    let denied = &why["denied"][0];
    assert_eq!((&denied["layer"], &denied["value"]), (&"LocalOverride".into(), &9.into()));
    assert_attributed(&denied["writer"], "queue");
}

/// Asserts that an entry names its author, time, event and reason.
fn assert_attributed(writer: &Value, reason: &str) {
    assert_eq!(writer["reason"], reason, "{writer}");
    assert!(writer["by"].as_str().is_some_and(|by| !by.is_empty()), "{writer}");
    assert!(writer["time"].as_str().is_some_and(|time| time.starts_with("20")), "{writer}");
    assert_eq!(writer["event"].as_str().map(str::len), Some(64), "{writer}");
}

/// Checks `blame`, `audit`, `--at` and `revert` with one command each.
fn one_command_each(fleet: &TestFleet) {
    let blame = |node: &str| fleet.cli(node, &["blame", "override/store-01.tills"]).ok().stdout;
    let at_hub = blame("hub-eu");
    let at_edge = blame("store-01");
    assert_eq!(at_hub, at_edge);
    let line =
        |text: &str| at_hub.lines().find(|line| line.contains(text)).unwrap_or_else(|| panic!("{at_hub}"));
    assert!(line(" owner: retail").contains("second till"), "{at_hub}");
    let won = line(" replicas: ");
    assert!(["from-eu", "from-us"].iter().any(|reason| won.contains(reason)), "{at_hub}");

    let first = fleet.json("hub-us", &["audit", "overrides", "--reason", "summer"]);
    let [summer] = first["items"].as_array().unwrap().as_slice() else { panic!("{first}") };
    let from = summer["time"].as_str().unwrap();
    let event = summer["event"].as_str().unwrap();
    let audit = ["audit", "--since", from, "--until", "0s", "--site", "store-01"];
    let listed = fleet.cli("hub-us", &audit).ok().stdout;
    for (what, reason) in [
        ("override/summer", "summer"),
        ("override/store-01.tills", "second till"),
        ("override/store-01.tills", "from-eu"),
        ("override/store-01.tills", "from-us"),
        ("override/store-01.local", "queue"),
    ] {
        let is_it = |line: &&str| line.contains(what) && line.ends_with(reason) && line.contains("store-01");
        assert!(listed.lines().any(|line| is_it(&line)), "{what}: {reason} is not in\n{listed}");
    }
    let denied = fleet.cli("hub-us", &["audit", "--effect", "denied"]).ok().stdout;
    assert!(denied.contains("override/store-01.local") && denied.contains("Denied"), "{denied}");

    // The site's configuration as of the write of the override for all sites. Times have one-second resolution, so a
    // later change in that second may be included.
    let then = fleet.json("hub-us", &["resolve", "site/store-01", "--at", event]);
    assert!([5, 4].map(Value::from).contains(&then["values"]["pos"]["replicas"]), "{then}");
    fleet.cli("hub-us", &["get", "override/store-01.tills", "--at", "1h"]).refused(1, &["NotFound"]);

    let dry = fleet.cli("hub-eu", &["revert", event, "--dry-run"]).ok().stdout;
    assert!(dry.contains("-  name: summer") && dry.contains("(server dry run)"), "{dry}");
    fleet.cli("hub-eu", &["revert", event, "--reason", "autumn"]).ok();
    fleet.cli("hub-eu", &["get", "override/summer"]).refused(1, &["NotFound"]);
    until("the other hub holds the revert", || {
        fleet.cli("hub-us", &["history", "override/summer"]).stdout.contains("autumn")
    });
    fleet.cli("store-01", &["revert", event]).refused(1, &["hub"]);
}
