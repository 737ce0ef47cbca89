//! `driftless entries`, and the example in Python.

use std::process::{Child, Command};

use driftless_core::testing::skipped;
use serde_json::json;

use super::TokenClient;
use crate::rig::{CommandResult, TestFleet, driftless, until, without_settings};

#[test]
fn python_example_writes_sales_at_the_edge_and_sums_them_at_the_hub() {
    if let Err(error) = Command::new("python3").arg("--version").output() {
        return skipped("python3", &error.to_string());
    }
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let (till, office) = (
        TokenClient::at(&fleet, "store-01", "operator@default"),
        TokenClient::at(&fleet, "hub-eu", "viewer@default"),
    );
    let run = |program: &TokenClient, arguments: &[&str]| {
        let mut python = Command::new("python3");
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/examples/till.py"));
        python.args([&program.url, "default/store-01"]).args(arguments);
        CommandResult::of_command(python.env("ROOT_PEM", &program.root).env("TOKEN", &program.token), "")
    };
    fleet.cli("hub-eu", &["entries", "put", "store-01", "shop/stock/milk", r#"{"count": 10}"#]).ok();
    assert_eq!(run(&till, &["sell", "r1", "milk", "129"]).ok().stdout, "booked\n");
    fleet.cut("store-01");
    assert_eq!(run(&till, &["sell", "r1", "milk", "129"]).ok().stdout, "already booked\n");
    run(&till, &["sell", "r2", "milk", "99"]).ok();
    run(&office, &["sell", "r3", "milk", "1"]).refused(1, &["does not let it write"]);
    run(&TokenClient::at(&fleet, "hub-eu", "operator"), &["sell", "r3", "milk", "1000"]).ok();
    fleet.heal("store-01");
    until("the office has all sales", || run(&office, &["turnover"]).ok().stdout == "1228\n");
    let stock = fleet.cli("hub-eu", &["entries", "get", "site/store-01", "shop/stock/milk"]).ok().json();
    assert_eq!(stock, json!({"count": 7}));
}

#[test]
fn follow_continues_after_a_restart_and_text_cannot_forge_lines() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let entries = |fleet: &TestFleet, arguments: &[&str]| {
        fleet.cli("store-01", &[&["entries"], arguments].concat()).ok().stdout
    };
    entries(
        &fleet,
        &["put", "store-01", "shop/signs/a?b#c\u{202e}", "\"x\\ny\u{9b}\"", "--reason", "one\ntwo\u{1b}"],
    );
    let table = entries(&fleet, &["list", "store-01", "shop/", "--no-headers"]);
    assert_eq!(table, "shop/signs/a?b#c\\u{202e}   \"x\\ny\\u{9b}\"\n");
    let feed = entries(&fleet, &["follow", "store-01", "shop", "--no-wait"]);
    assert!(feed.lines().count() == 1 && feed.is_ascii() && feed.contains(r#""one\ntwo\u{1b}""#), "{feed}");

    entries(&fleet, &["append", "store-01", "shop/sales", "1"]);
    entries(&fleet, &["append", "store-01", "shop/sales", "2"]);
    let earlier = entries(&fleet, &["follow", "store-01", "shop/sales", "--no-wait"]);
    let cursor = earlier.lines().next().unwrap().rsplit(' ').next().unwrap();
    let output = fleet.path("followed");
    let mut follow = Command::new(driftless());
    without_settings(&mut follow);
    follow.arg("--data-dir").arg(fleet.path("store-01")).stdout(std::fs::File::create(&output).unwrap());
    follow.args(["entries", "follow", "store-01", "shop/sales", "-o", "json", "--cursor", cursor]);
    let _follow = KilledOnDrop(follow.spawn().unwrap());
    let printed = || {
        let lines = std::fs::read_to_string(&output).unwrap();
        let events = lines.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        events.map(|event| event["value"].as_i64().unwrap()).collect::<Vec<_>>()
    };
    until("the event after the cursor is printed", || printed() == [2]);
    fleet.node("store-01").kill();
    fleet.node("store-01").restart();
    entries(&fleet, &["append", "store-01", "shop/sales", "-3"]);
    until("the event after the restart is printed", || printed().len() > 1);
    assert_eq!(printed(), [2, -3]);
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
