//! A partition below all programs: the link itself is down.
//!
//! A hub and an edge run in separate network namespaces, with one virtual cable between them. The test needs root and
//! iproute2. Without the right to make namespaces, it reports that it is skipped, and passes.

use std::collections::BTreeMap;

use driftless_core::testing::skipped;

use crate::rig::{Cable, Fleet, LOCAL_OVERRIDE, MACHINE, PROFILE, Place, until};

const NODES: [&str; 2] = ["hub-eu", "store-01"];

#[test]
#[ignore = "second tier: needs root"]
fn both_sides_of_an_unplugged_cable_go_on_and_are_the_same_when_it_is_back() {
    let cable = match Cable::lay() {
        Ok(cable) => cable,
        Err(why) => return skipped("netns", &why),
    };
    let places: BTreeMap<&str, Place> = NODES.into_iter().zip(cable.ends()).collect();
    // The fleet is declared after the cable, so that its processes end before their namespaces.
    let mut fleet = Fleet::at(places);
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.allow_local_override("hub-eu");
    fleet.shows("store-01", "profile/store-base", ".spec.priority", "100");

    cable.unplug();
    fleet
        .cli("hub-eu", &["patch", "profile", "store-base", "-p", r#"{"spec":{"values":{"from-hub":1}}}"#])
        .ok();
    fleet.apply("store-01", MACHINE).ok();
    // The edge restarts while the cable is unplugged, and must dial its next session later.
    fleet.node("store-01").kill();
    fleet.node("store-01").restart();
    fleet.apply("store-01", LOCAL_OVERRIDE).ok();
    fleet.cli("hub-eu", &["get", "machine/store-01.till-1"]).refused(1, &["NotFound"]);
    assert_eq!(profile(&fleet, "store-01")["from-hub"], serde_json::Value::Null);
    assert!(!hold_the_same(&fleet), "writes behind an unplugged cable are on both sides");

    cable.plug();
    until("both sides have the same digests", || hold_the_same(&fleet));
    for node in NODES {
        fleet.cli(node, &["get", "machine/store-01.till-1", "override/store-01.local"]).ok();
        assert_eq!(profile(&fleet, node)["from-hub"], 1, "{node}");
    }
}

/// Returns whether the hub has equal digests for all scopes of the edge. Each node is queried on its own side of the
/// cable.
fn hold_the_same(fleet: &Fleet) -> bool {
    let [hub, edge] = NODES.map(|node| fleet.cli(node, &["get", "--raw", "/v1/digest"]).ok().json());
    let scopes = edge["scopes"].as_object().unwrap();
    let expected = ["fleet", "profiles/default", "sites/default/store-01"];
    assert_eq!(scopes.keys().collect::<Vec<_>>(), expected);
    scopes.iter().all(|(scope, digest)| hub["scopes"][scope] == *digest)
}

fn profile(fleet: &Fleet, node: &str) -> serde_json::Value {
    fleet.json(node, &["get", "profile/store-base"])["spec"]["values"].clone()
}
