//! The routes for entries, logs and feeds: their results, their errors, and who may use them.

use serde_json::{Value, json};

use super::{TokenClient, column};
use crate::rig::{TestFleet, has_curl};

const ENTRIES: &str = "/v1/entries/default/store-01";
const TRANSACT: &str = "POST /v1/transactions/default/store-01";
const SALES: &str = "/v1/logs/default/store-01/shop/sales";
const FEED: &str = "GET /v1/feed/default/store-01/shop";

#[test]
fn a_program_uses_entries_transactions_logs_and_the_feed_of_its_edge() {
    if !has_curl() {
        return;
    }
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let till = TokenClient::at(&fleet, "store-01", "operator@default");
    single_entries(&till);
    pages(&till);
    transactions(&till);
    refused_transactions(&till);
    cursors(&till, &TokenClient::at(&fleet, "hub-eu", "viewer"));
}

fn single_entries(till: &TokenClient) {
    let milk = |method: &str| format!("{method} {ENTRIES}/shop/stock/milk");
    let value = json!({"name": "Milk", "count": 10, "note": "cold"});
    till.refused(&milk("GET"), None, 404, "shop/stock/milk does not exist");
    till.refused(&milk("PUT"), None, 400, "body");
    assert_eq!(till.send(&milk("PUT"), &["If-Match: *"], Some(value.clone())).0, 412);
    assert_eq!(till.send(&milk("PUT"), &["If-None-Match: *"], Some(value.clone())).0, 200);
    assert_eq!(till.send(&milk("PUT"), &["If-None-Match: *"], Some(value.clone())).0, 412);
    let read = till.ok(&milk("GET"), None);
    assert_eq!(read["value"], value);
    assert_eq!(till.send(&milk("GET"), &[&format!("If-None-Match: {}", read["version"])], None).0, 304);
    let unchanged = format!("If-Match: {}", read["version"]);
    assert_eq!(till.send(&milk("PATCH"), &[&unchanged], Some(json!({"note": null}))).0, 200);
    assert_eq!(till.send(&milk("DELETE"), &[&unchanged], None).0, 412);
    assert_eq!(till.ok(&milk("GET"), None)["value"], json!({"name": "Milk", "count": 10}));
    till.refused(&milk("PUT"), Some(json!({"photo": "x".repeat(300_000)})), 413, "bytes");
    till.refused(&format!("GET {ENTRIES}/Shop/stock/milk"), None, 400, "Shop");
    till.refused(&format!("DELETE {ENTRIES}/shop/stock/milk?dryRun=All"), None, 400, "dry run");

    let flat = |method: &str| format!("{method} {ENTRIES}/tills/17");
    till.ok(&flat("PUT"), Some(json!({"lanes": 2})));
    till.ok(&flat("PATCH"), Some(json!({"open": true})));
    assert_eq!(till.ok(&flat("GET"), None), json!({"key": "tills/17", "value": {"lanes": 2, "open": true}}));
    assert_eq!(till.send(&flat("DELETE"), &[&unchanged], None).0, 400);
    till.ok(&flat("DELETE"), None);
    till.refused(&flat("DELETE"), None, 404, "tills/17");
}

fn pages(till: &TokenClient) {
    let put = |key| json!({"op": "put", "key": format!("office/{key}"), "value": 1});
    till.ok(TRANSACT, operations(["a/1", "b/1", "b/2/x", "b/3", "c/1"].map(put)));
    let first = till.ok(&format!("GET {ENTRIES}?prefix=office/b/&limit=2"), None);
    assert_eq!(column(&first["entries"], "key"), json!(["office/b/1", "office/b/2/x"]));
    let next = first["continue"].as_str().unwrap();
    let last = till.ok(&format!("GET {ENTRIES}?prefix=office/b/&limit=1&continue={next}"), None);
    assert_eq!(last, json!({"entries": [{"key": "office/b/3", "value": 1}]}));
}

fn transactions(till: &TokenClient) {
    let version = till.ok(&format!("GET {ENTRIES}/shop/stock/milk"), None)["version"].take();
    let sale = |receipt: u32| {
        operations([
            json!({"op": "create", "key": format!("shop/receipts/{receipt}"), "value": true}),
            json!({"op": "add", "key": "shop/stock/milk", "path": "/count", "value": -1}),
            json!({"op": "append", "key": "shop/sales", "value": {"cents": 129}}),
            json!({"op": "expect", "key": "shop/stock/milk", "version": version}),
        ])
    };
    assert_eq!(till.ok(&format!("{TRANSACT}?waitForPeer=30s"), sale(1)), json!({"replicated": true}));
    till.refused(TRANSACT, sale(1), 409, "shop/receipts/1 exists");
    till.refused(TRANSACT, sale(2), 412, "shop/stock/milk has changed");
    assert_eq!(till.ok(&format!("GET {ENTRIES}/shop/stock/milk"), None)["value"]["count"], 9);
    till.refused(&format!("GET {ENTRIES}/shop/receipts/2"), None, 404, "receipts/2");
    let events = till.ok(&format!("GET {SALES}"), None)["events"].take();
    assert_eq!(
        (column(&events, "value"), column(&events, "by")),
        (json!([{"cents": 129}]), json!(["user/till"]))
    );
}

fn refused_transactions(till: &TokenClient) {
    let put = |key: &str| json!({"op": "put", "key": key, "value": 1});
    till.refused(TRANSACT, operations([]), 400, "empty");
    till.refused(TRANSACT, operations([put("shop/a/1"), put("office/a/1")]), 400, "one space");
    till.refused(TRANSACT, operations([put("shop/1")]), 400, "SPACE/TABLE/KEY");
    till.refused(TRANSACT, operations([json!({"op": "expect", "key": "shop/a/1"})]), 400, "version");
    till.refused(
        TRANSACT,
        operations([json!({"op": "append", "key": "shop", "value": 1})]),
        400,
        "SPACE/LOG",
    );
    let to_a_string = json!({"op": "add", "key": "shop/stock/milk", "path": "/name", "value": 1});
    till.refused(TRANSACT, operations([to_a_string]), 422, "/name");
    till.refused(TRANSACT, operations((0..65).map(|key| put(&format!("shop/a/{key}")))), 413, "65 writes");
    till.refused(&format!("POST {SALES}"), Some(json!("x".repeat(40_000))), 413, "bytes");
}

fn cursors(till: &TokenClient, office: &TokenClient) {
    let feed = till.ok(FEED, None);
    assert_eq!(feed["commits"].as_array().unwrap().len(), 3);
    assert_eq!(feed["commits"][1]["changes"][0]["fields"], json!([{"field": "note", "op": "remove"}]));
    let sale = &feed["commits"][2];
    assert_eq!((&sale["reason"], sale["changes"].as_array().unwrap().len()), (&json!("test"), 3));
    let first = till.ok(&format!("{FEED}?limit=2"), None);
    let rest = till.ok(&format!("{FEED}?cursor={}", first["cursor"].as_str().unwrap()), None);
    assert_eq!(rest["commits"], json!([sale]));
    office.refused(&format!("{FEED}?cursor={}", feed["cursor"].as_str().unwrap()), None, 410, "cursor");
    till.refused(&format!("{FEED}?cursor=soon"), None, 400, "cursor");

    let latest = office.ok(&format!("GET {SALES}?cursor=latest&wait=50ms"), None);
    assert_eq!(latest["events"], json!([]));
    std::thread::scope(|scope| {
        let poll = format!("GET {SALES}?cursor={}&wait=50s", latest["cursor"].as_str().unwrap());
        let poll = scope.spawn(move || office.ok(&poll, None));
        till.ok(&format!("PUT {ENTRIES}/shop/stock/tea?waitForPeer=30s"), Some(json!(1)));
        till.ok(&format!("POST {SALES}?reason=late"), Some(json!({"cents": 5})));
        assert_eq!(column(&poll.join().unwrap()["events"], "reason"), json!(["late"]));
    });
}

#[test]
fn entries_are_refused_across_sites_and_for_unknown_sites() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    fleet.edge("hub-eu", "store-02");
    fleet.cli("hub-eu", &["entries", "put", "store-02", "shop/stock/milk", "7"]).ok();
    let hub = fleet.url("hub-eu");
    let at_hub =
        |arguments: &[&str]| fleet.cli("store-01", &[&["--server", &hub, "entries"], arguments].concat());
    at_hub(&["list", "store-01"]).ok();
    at_hub(&["put", "store-01", "shop/stock/milk", "1"]).refused(1, &["Forbidden"]);
    at_hub(&["list", "store-02"]).refused(1, &["Forbidden", "other sites"]);
    at_hub(&["get", "store-02", "shop/stock/milk", "--automerge", "-"]).refused(1, &["Forbidden"]);
    at_hub(&["follow", "store-02", "shop", "--no-wait"]).refused(1, &["Forbidden"]);
    fleet
        .cli("store-01", &["entries", "list", "store-02"])
        .refused(1, &["Forbidden", "only site \"store-01\""]);
    for arguments in
        [&["entries", "list", "store-03"][..], &["entries", "put", "store-03", "shop/stock/milk", "1"]]
    {
        fleet.cli("hub-eu", arguments).refused(1, &["NotFound", "store-03"]);
    }
}

fn operations(operations: impl IntoIterator<Item = Value>) -> Option<Value> {
    Some(json!({"reason": "test", "operations": operations.into_iter().collect::<Value>()}))
}
