//! Nodes start and stop. The tests check how quickly the others notice, and what they report meanwhile.

use std::time::Duration;

use driftless_core::testing::random::{Random, seeds};
use serde_json::Value;

use crate::rig::{PROFILE, TestFleet, sleep_for, time_until, until};

const REPLICAS: &str = ".spec.values.pos.replicas";
/// Default number of edges, and of kills of their hub. `DRIFTLESS_EDGES` and `DRIFTLESS_KILLS` override them.
const EDGES: (usize, usize) = (4, 1);

fn states(fleet: &TestFleet, node: &str) -> Vec<(String, String, u64)> {
    let peers = fleet.json(node, &["peers"]);
    let text = |peer: &Value, field: &str| peer[field].as_str().unwrap().to_owned();
    let row = |peer: &Value| (text(peer, "name"), text(peer, "state"), peer["lagEvents"].as_u64().unwrap());
    peers["peers"].as_array().unwrap().iter().map(row).collect()
}

/// Returns whether a node has exactly one session, with this peer, and both are in sync.
fn is_in_sync_only_with(fleet: &TestFleet, node: &str, peer: &str) -> bool {
    let states = states(fleet, node);
    states.len() == 1
        && states.iter().all(|(name, state, lag)| name == peer && state == "InSync" && *lag == 0)
}

fn uplink(fleet: &TestFleet, edge: &str) -> Option<String> {
    let live = states(fleet, edge).into_iter().find(|(_, state, _)| state == "InSync");
    live.map(|(name, ..)| name)
}

/// `DRIFTLESS_EDGES=50 DRIFTLESS_KILLS=10` measures a larger fleet. Pings are one second apart.
#[test]
fn all_sites_resync_within_seconds_after_their_hub_is_killed_and_restarted() {
    let number = |name: &str, usual| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let edges = number("DRIFTLESS_EDGES", EDGES.0);
    let kills = number("DRIFTLESS_KILLS", EDGES.1);
    let mut fleet = TestFleet::new();
    for edge in 0..edges {
        fleet.edge_with_arguments("hub-eu", &format!("store-{edge:02}"), &["--ping-every", "1s"]);
    }
    let all_in_sync = |fleet: &TestFleet| {
        let states = states(fleet, "hub-eu");
        states.len() == edges && states.iter().all(|(_, state, lag)| state == "InSync" && *lag == 0)
    };
    until("all sites are in sync", || all_in_sync(&fleet));
    let mut took: Vec<Duration> = (0..kills)
        .map(|kill| {
            // After a short session an edge backs off before redialling, because the hub might be crash-looping.
            if kill > 0 {
                sleep_for(Duration::from_secs(11));
            }
            fleet.node("hub-eu").kill();
            fleet.node("hub-eu").restart();
            time_until("all sites are in sync again", || all_in_sync(&fleet))
        })
        .collect();
    took.sort_unstable();
    eprintln!("{edges} sites in sync after the start of their hub: {took:?}, median {:?}", took[kills / 2]);
    assert!(
        took[kills / 2] < Duration::from_secs(10),
        "{took:?}: the transport would need as long by itself"
    );
    assert_eq!(conditions(&fleet, "hub-eu"), serde_json::json!([]));
}

#[test]
fn edge_with_configured_hubs_returns_to_its_region_after_a_cut() {
    let mut fleet = TestFleet::of_two_regions();
    let hubs = ["hub-eu", "hub-us"].map(|hub| fleet.node(hub).quic.clone());
    fleet.edge_with_arguments("hub-eu", "store-01", &["--hub", &hubs[0], "--hub", &hubs[1]]);
    until("it begins with the first", || uplink(&fleet, "store-01").as_deref() == Some("hub-eu"));
    fleet.cut("hub-eu");
    until("it goes to the second", || uplink(&fleet, "store-01").as_deref() == Some("hub-us"));
    fleet.heal("hub-eu");
    until("it comes home", || uplink(&fleet, "store-01").as_deref() == Some("hub-eu"));
}

#[test]
fn stopped_hub_lags_and_killed_hub_is_not_reported_as_a_copy() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.apply("hub-eu", PROFILE).ok();
    fleet.wait_converged(&["hub-eu", "hub-us"]);
    fleet.node("hub-us").stop();
    fleet.cli("hub-eu", &["label", "profile/store-base", "news=1"]).ok();
    let lag = |fleet: &TestFleet| {
        let peers = fleet.json("hub-eu", &["peers"]);
        (peers["peers"][0]["lagEvents"].as_u64().unwrap(), peers["peers"][0]["lagSeconds"].as_f64().unwrap())
    };
    until("the lag grows", || lag(&fleet).0 == 1 && lag(&fleet).1 > 1.0);
    fleet.node("hub-us").restart();
    until("it has caught up", || is_in_sync_only_with(&fleet, "hub-eu", "hub-us"));
    fleet.node("hub-us").kill();
    fleet.node("hub-us").restart();
    // The dead session ends without a false report of a cloned node.
    until("one session is left", || {
        assert_eq!(conditions(&fleet, "hub-eu"), serde_json::json!([]));
        is_in_sync_only_with(&fleet, "hub-eu", "hub-us")
    });
}

/// Runs some of the cases of the engine's model (`engine::tests::lifecycle`) with real nodes.
#[test]
fn fleet_of_processes_recovers_from_random_faults() {
    const NODES: [&str; 3] = ["hub-eu", "hub-us", "store-01"];
    for seed in seeds(1) {
        let mut random = Random::new(seed);
        let mut fleet = TestFleet::of_two_regions();
        fleet.edge("hub-eu", "store-01");
        fleet.apply("hub-eu", PROFILE).ok();
        fleet.wait_converged(&NODES);
        let mut runs = NODES.map(|_| true);
        for step in 0..random.within(5..10) {
            let at = random.below(NODES.len() as u64) as usize;
            let node = NODES[at];
            match (random.below(4), runs[at]) {
                (0, true) => fleet.node(node).kill(),
                (1, true) => fleet.node(node).stop(),
                (2, true) => fleet.cut(node),
                (_, true) => {
                    let label = format!("step=s{seed}-{step}");
                    let hub = if at == 2 { continue } else { node };
                    fleet.cli(hub, &["label", "profile/store-base", &label, "--overwrite"]).ok();
                    continue;
                }
                (_, false) => fleet.node(node).restart(),
            }
            runs[at] = fleet.node(node).runs();
        }
        for node in NODES {
            if !fleet.node(node).runs() {
                fleet.node(node).restart();
            }
            fleet.heal(node);
        }
        fleet.wait_converged(&NODES);
        fleet.wait_for_field("store-01", "profile/store-base", REPLICAS, "2");
        until(&format!("nothing is left to report; DRIFTLESS_SEED={seed}"), || {
            NODES.iter().all(|node| {
                let is_whole = conditions(&fleet, node) == serde_json::json!([]);
                // A hub does not know the state of a site that is connected to another hub.
                let mut here =
                    states(&fleet, node).into_iter().filter(|(_, state, _)| state != "NotConnected");
                is_whole && here.all(|(_, state, lag)| state == "InSync" && lag == 0)
            })
        });
    }
}

/// Returns a node's conditions except `NotDurable`, which it correctly reports if temporary files are on tmpfs.
fn conditions(fleet: &TestFleet, node: &str) -> Value {
    let status = fleet.json(node, &["status"]);
    status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|found| found["type"] != "NotDurable")
        .cloned()
        .collect()
}
