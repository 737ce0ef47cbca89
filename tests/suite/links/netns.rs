//! A real network partition, in which the link itself is down.
//!
//! A hub and an edge run in separate network namespaces connected by a veth pair. The test needs root and iproute2.
//! Without permission to create namespaces, it reports that it is skipped, and passes.

use std::collections::BTreeMap;

use driftless_core::testing::skipped;

use super::cut_off::{apply, progress, uplink};
use crate::rig::{LOCAL_OVERRIDE, MACHINE, PROFILE, TestFleet, TestHost, VethPair, until};

const NODES: [&str; 2] = ["hub-eu", "store-01"];

#[test]
#[ignore = "second tier: needs root"]
fn both_sides_keep_working_while_the_link_is_down_and_converge_afterwards() {
    let cable = match VethPair::create() {
        Ok(cable) => cable,
        Err(why) => return skipped("netns", &why),
    };
    let places: BTreeMap<&str, TestHost> = NODES.into_iter().zip(cable.ends()).collect();
    // Declared after the veth pair, so that the fleet's processes end before their namespaces are removed.
    let mut fleet = TestFleet::on_hosts(places);
    fleet.edge("hub-eu", "store-01");
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.allow_local_override("hub-eu");
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.priority", "100");

    cable.unplug();
    fleet
        .cli("hub-eu", &["patch", "profile", "store-base", "-p", r#"{"spec":{"values":{"from-hub":1}}}"#])
        .ok();
    fleet.apply("store-01", MACHINE).ok();
    // The edge restarts while the link is down, and must dial a new session later.
    fleet.node("store-01").kill();
    fleet.node("store-01").restart();
    fleet.apply("store-01", LOCAL_OVERRIDE).ok();
    fleet.cli("hub-eu", &["get", "machine/store-01.till-1"]).refused(1, &["NotFound"]);
    assert_eq!(profile(&fleet, "store-01")["from-hub"], serde_json::Value::Null);
    assert!(!digests_match(&fleet), "writes behind an unplugged cable are on both sides");

    cable.plug();
    until("both sides have the same digests", || digests_match(&fleet));
    for node in NODES {
        fleet.cli(node, &["get", "machine/store-01.till-1", "override/store-01.local"]).ok();
        assert_eq!(profile(&fleet, node)["from-hub"], 1, "{node}");
    }
}

#[test]
#[ignore = "second tier: needs root"]
fn change_that_breaks_the_uplink_stops_in_its_wave_and_the_site_comes_back() {
    let cable = match VethPair::create() {
        Ok(cable) => cable,
        Err(why) => return skipped("netns", &why),
    };
    // The other two sites are in the hub's namespace, so the change does them no harm.
    let [near, far] = cable.ends();
    let hosts = [("hub-eu", near.clone()), ("store-01", far), ("store-02", near.clone()), ("store-03", near)];
    let mut fleet = TestFleet::on_hosts(hosts.into());
    let hook = ". $DRIFTLESS_CONFIG_DIR/config.env; ip link set eth0 $CONFIG_UPLINK";
    fleet.edge_with_arguments("hub-eu", "store-01", &["--on-change", hook]);
    fleet.edge_with_arguments("hub-eu", "store-02", &[]);
    fleet.edge_with_arguments("hub-eu", "store-03", &[]);
    for site in ["site/store-01", "site/store-02"] {
        fleet.cli("hub-eu", &["label", site, "ring=first"]).ok();
    }
    apply(&fleet, "up", "");
    fleet.wait_for_field("hub-eu", "profile/base", ".status.applied", "3");

    apply(&fleet, "down", "--rollout --waves ring=first --confirm-within 20s");
    until("the hub has lost the site", || progress(&fleet)["waiting"]["reason"] == "Unconfirmed");
    assert_eq!(["store-01", "store-02"].map(|site| uplink(&fleet, site)), ["down", "down"]);

    until("the site is back, and the rollout stops", || progress(&fleet)["phase"] == "Paused");
    let stopped = progress(&fleet);
    assert_eq!(stopped["wave"], "wave-1");
    assert!(stopped["notes"].to_string().contains("store-01: Reverted"), "{stopped}");
    assert_eq!(["store-01", "store-03"].map(|site| uplink(&fleet, site)), ["up", "up"]);
}

/// Returns whether the hub's digests match the edge's for all of the edge's scopes. Each node is queried from its own
/// namespace.
fn digests_match(fleet: &TestFleet) -> bool {
    let [hub, edge] = NODES.map(|node| fleet.cli(node, &["get", "--raw", "/v1/digest"]).ok().json());
    let scopes = edge["scopes"].as_object().unwrap();
    let expected = ["fleet", "profiles/default", "sites/default/store-01"];
    assert_eq!(scopes.keys().collect::<Vec<_>>(), expected);
    scopes.iter().all(|(scope, digest)| hub["scopes"][scope] == *digest)
}

fn profile(fleet: &TestFleet, node: &str) -> serde_json::Value {
    fleet.json(node, &["get", "profile/store-base"])["spec"]["values"].clone()
}
