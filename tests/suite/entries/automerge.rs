//! Exported files, opened by the npm package `@automerge/automerge`.

use std::path::Path;
use std::process::Command;

use driftless_core::testing::skipped;
use serde_json::{Value, json};

use crate::rig::{CommandResult, PROFILE, TestFleet};

#[test]
#[ignore = "second tier: needs Node.js and the npm package of Automerge"]
fn javascript_shows_the_values_and_the_history_of_an_exported_resource() {
    let fleet = TestFleet::of_two_regions();
    let patch = |hub: &str, reason: &str, values: Value| {
        let patch = json!({"spec": {"values": values}}).to_string();
        fleet.cli(hub, &["patch", "profile/store-base", "-p", &patch, "--reason", reason]).ok();
    };
    fleet.apply("hub-eu", PROFILE).ok();
    patch(
        "hub-eu",
        "first",
        json!({"sign": "Grüß Gott 🛒", "lanes": [1, "two", {"open": true}], "tax": 0.19}),
    );
    fleet.wait_converged(&["hub-eu", "hub-us"]);
    fleet.cut("hub-us");
    patch("hub-eu", "in Europe", json!({"sign": "Grüß Sie 🛒", "tills": -4}));
    patch("hub-us", "in America", json!({"sign": "Howdy", "lanes": [1, {"open": false}], "tax": null}));
    fleet.heal("hub-us");
    fleet.wait_converged(&["hub-eu", "hub-us"]);

    let export = |hub: &str| {
        let file = fleet.path(&format!("{hub}.automerge"));
        fleet.cli(hub, &["history", "profile/store-base", "--automerge", file.to_str().unwrap()]).ok();
        file
    };
    assert_eq!(std::fs::read(export("hub-eu")).unwrap(), std::fs::read(export("hub-us")).unwrap());
    let Some(opened) = open(&export("hub-eu")) else { return };
    let shown = fleet.json("hub-eu", &["get", "profile/store-base"]);
    assert_eq!(opened["value"]["spec"], shown["spec"]);
    assert_eq!(opened["value"]["metadata"]["uid"], shown["metadata"]["uid"]);
    let changes = opened["history"].as_array().unwrap();
    let history = fleet.json("hub-eu", &["history", "profile/store-base"]);
    assert_eq!(changes.len(), 4);
    assert_eq!(changes[1]["value"]["spec"]["values"]["sign"], "Grüß Gott 🛒");
    for write in &history["entries"].as_array().unwrap()[1..] {
        let message = format!("{}: {}", write["by"].as_str().unwrap(), write["reason"].as_str().unwrap());
        let change = changes.iter().find(|change| change["message"] == message).expect(&message);
        assert_eq!(change["actor"], write["author"]);
        assert_eq!(change["time"], write["timeMs"].as_u64().unwrap() / 1000);
    }

    fleet.cli("hub-eu", &["delete", "profile/store-base"]).ok();
    let deleted = open(&export("hub-eu")).unwrap();
    assert_eq!((&deleted["value"], &deleted["history"][3]["value"]), (&json!({}), &opened["value"]));
    let file = fleet.path("absent.automerge");
    fleet
        .cli("hub-eu", &["history", "profile/absent", "--automerge", file.to_str().unwrap()])
        .refused(1, &["NotFound"]);
    assert!(!file.exists());
}

#[test]
#[ignore = "second tier: needs Node.js and the npm package of Automerge"]
fn javascript_shows_the_values_and_the_history_of_an_exported_entry() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let milk = "shop/stock/milk";
    for (value, reason) in
        [(r#"{"name": "Milk", "count": 5}"#, "new"), (r#"{"name": "Oat milk", "count": 4}"#, "renamed")]
    {
        fleet.cli("store-01", &["entries", "put", "store-01", milk, value, "--reason", reason]).ok();
    }
    let file = fleet.path("milk.automerge");
    fleet.cli("store-01", &["entries", "get", "store-01", milk, "--automerge", file.to_str().unwrap()]).ok();
    let Some(opened) = open(&file) else { return };
    assert_eq!(opened["value"], json!({"value": {"name": "Oat milk", "count": 4}}));
    assert_eq!(opened["history"][0]["value"], json!({"value": {"name": "Milk", "count": 5}}));
    assert_eq!(opened["history"][1]["message"], "ns/default/site/store-01/operator/admin: renamed");
}

/// Returns the `value` and the `history` that JavaScript reads from a file, or `None` without the package.
fn open(file: &Path) -> Option<Value> {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let modules = tests.join("../target/tools/automerge/node_modules");
    if !modules.exists() {
        skipped("automerge", "`.ci/tools` installs it");
        return None;
    }
    let mut node = Command::new("node");
    node.arg(tests.join("automerge/open.cjs")).arg(file).env("NODE_PATH", modules);
    Some(CommandResult::of_command(&mut node, "").ok().json())
}
