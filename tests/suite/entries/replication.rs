//! When an edge replicates its site's entries, and what it serves before it has them.

use driftless_core::testing::random::Random;
use serde_json::json;

use super::{TokenClient, column};
use crate::rig::{TestFleet, has_curl, until};

const ENTRIES: &str = "/v1/entries/default/store-01";

#[test]
fn a_new_edge_serves_nothing_before_it_has_the_whole_backlog() {
    if !has_curl() {
        return;
    }
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let office = TokenClient::at(&fleet, "hub-eu", "operator");
    // The backlog takes many frames, even when they are compressed.
    let mut random = Random::new(1);
    for key in 0..12 {
        let mut noise = || (0..1_500).map(|_| format!("{:x}", random.bits())).collect::<String>();
        office.ok(
            &format!("PUT {ENTRIES}/shop/photos/{key}"),
            Some(json!({"a": noise(), "b": noise(), "c": noise()})),
        );
    }
    let till = TokenClient::at(&fleet, "store-01", "operator");
    let last = format!("GET {ENTRIES}/shop/photos/11");
    let mut status = 503;
    until("the edge serves entries", || {
        status = till.send(&last, &[], None).0;
        status != 503
    });
    assert_eq!(status, 200);
}

#[test]
fn disconnected_edge_serves_entries_only_after_a_first_sync_and_resumes_after_a_restart() {
    if !has_curl() {
        return;
    }
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let (office, till) =
        (TokenClient::at(&fleet, "hub-eu", "operator"), TokenClient::at(&fleet, "store-01", "operator"));
    office.ok(&format!("PUT {ENTRIES}/shop/prices/milk"), Some(json!(129)));
    fleet.cut("store-01");
    till.refused(&format!("GET {ENTRIES}/shop/prices/milk"), None, 503, "allowIncomplete");
    assert_eq!(till.ok(&format!("GET {ENTRIES}?allowIncomplete=true"), None), json!({"entries": []}));
    fleet.heal("store-01");
    until("the edge has caught up", || till.send(&format!("GET {ENTRIES}"), &[], None).0 == 200);

    fleet.node("hub-eu").kill();
    fleet.node("store-01").kill();
    fleet.node("store-01").restart();
    let till = TokenClient { url: fleet.url("store-01"), ..till };
    assert_eq!(till.ok(&format!("GET {ENTRIES}/shop/prices/milk"), None)["value"], 129);
    let written = till.ok(&format!("PUT {ENTRIES}/shop/prices/tea?waitForPeer=50ms"), Some(json!(249)));
    assert_eq!(written, json!({"replicated": false}));

    // No client contacts the edge after this restart.
    fleet.node("store-01").kill();
    fleet.node("hub-eu").restart();
    fleet.node("store-01").restart();
    let office = TokenClient { url: fleet.url("hub-eu"), ..office };
    until("the hub has the last write", || {
        column(&office.ok(&format!("GET {ENTRIES}"), None)["entries"], "value") == json!([129, 249])
    });
}

#[test]
fn an_edge_that_found_no_entries_receives_later_ones_after_a_restart() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    assert_eq!(fleet.json("store-01", &["entries", "list", "store-01"]), json!({"entries": []}));
    fleet.node("store-01").kill();
    fleet.node("store-01").restart();
    fleet.cli("hub-eu", &["entries", "put", "store-01", "shop/prices/rye", "310"]).ok();
    until("the edge has the entry", || {
        let digest = fleet.cli("store-01", &["get", "--raw", "/v1/digest"]).ok().json();
        digest["scopes"]["entries/default/store-01"].is_string()
    });
}

#[test]
fn entries_reach_the_hub_from_a_site_node_without_its_own_uplink() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.edge_beside("hub-eu", "store-01", "n2");
    let mut standing_by = None;
    until("one node has given up its uplink", || {
        standing_by = ["store-01", "store-01.n2"].into_iter().find(|node| {
            let peers = fleet.json(node, &["peers"]);
            peers["peers"]
                .as_array()
                .unwrap()
                .iter()
                .any(|peer| peer["name"] == "hub-eu" && peer["state"] == "NotConnected")
        });
        standing_by.is_some()
    });
    fleet
        .cli(
            standing_by.unwrap(),
            &["entries", "put", "store-01", "shop/stock/milk", "7", "--allow-incomplete"],
        )
        .ok();
    until("the hub has the entry", || {
        fleet.cli("hub-eu", &["entries", "get", "store-01", "shop/stock/milk"]).code == 0
    });
}
