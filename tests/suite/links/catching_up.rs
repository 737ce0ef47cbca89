//! A site that is catching up never applies a partial backlog.

use driftless_core::store::{DiskOptions, DiskStore, Store, WriteBatch};
use driftless_sync::sim::random::Random;
use serde_json::{Value, json};

use crate::rig::{LOCAL_OVERRIDE, TestFleet, until};

#[test]
fn interrupted_catch_up_keeps_the_last_complete_state_under_local_overrides() {
    let mut fleet = site_running("old");
    fleet.allow_local_override("hub-eu");
    fleet.node("store-01").stop();
    backlog(&fleet, "new");
    fleet.node("hub-eu").stop();
    fleet.node("hub-eu").add_arguments(&["--rate-limit", "12000"]);
    fleet.node("hub-eu").restart();
    fleet.node("store-01").restart();
    fleet.wait_for_field("store-01", "profile/base", ".spec.values.v", "harmful");
    until("the hub shows why the site is behind", || reason(&fleet, "hub-eu", "Applied") == "CatchingUp");

    fleet.node("hub-eu").kill();
    fleet.node("store-01").kill();
    fleet.node("store-01").restart();
    fleet.apply("store-01", LOCAL_OVERRIDE).ok();
    until("the local override applies", || config(&fleet)["values"]["pos"]["mode"] == "cash-only");
    assert_eq!(config(&fleet)["values"]["v"], "old");
    assert_eq!(fleet.json("store-01", &["resolve", "site/store-01"])["values"]["v"], "old");
    assert!(!fleet.cli("store-01", &["render", "site/store-01"]).ok().stdout.contains("harmful"));
    assert!(fleet.cli("store-01", &["status"]).stdout.contains("CatchingUp"));

    fleet.node("hub-eu").restart();
    until("the site runs the hub's state", || config(&fleet)["values"]["v"] == "new");
    until("the site reports that it has caught up", || reason(&fleet, "hub-eu", "CatchingUp").is_null());
    assert_eq!(hook_values(&fleet), ["old", "new"]);
}

#[test]
fn upgrade_keeps_what_an_older_release_applied_during_a_catch_up() {
    const ACTIVE: &[u8] = b"lactive";
    let mut fleet = site_running("old");
    fleet.cut("store-01");
    set(&fleet, "new");
    let path = fleet.path("cut.bundle").display().to_string();
    fleet.cli("hub-eu", &["bundle", "export", "--site", "store-01", "--full", "-o", &path]).ok();
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 20]).unwrap();
    fleet.cli("store-01", &["bundle", "import", &path]).refused(1, &["cut off"]);
    until("the site reports its catch-up", || reason(&fleet, "store-01", "Applied") == "CatchingUp");
    ["hub-eu", "store-01"].into_iter().for_each(|node| fleet.node(node).stop());

    // An older release applies every stored event, and replaces only the record of the active configuration.
    let mut store = DiskStore::open(&fleet.path("store-01/store"), DiskOptions::default()).unwrap();
    let mut active: Value = serde_json::from_slice(&store.get(ACTIVE).unwrap().unwrap()).unwrap();
    (active["values"]["v"], active["configHash"]) = (json!("new"), json!("0".repeat(64)));
    let mut batch = WriteBatch::default();
    batch.put(ACTIVE.to_vec(), active.to_string().into_bytes());
    store.apply(batch).and_then(|()| store.flush()).unwrap();
    drop(store);

    fleet.node("store-01").restart();
    until("the site has caught up without a hub", || reason(&fleet, "store-01", "CatchingUp").is_null());
    until("the site runs the stored events", || config(&fleet)["values"]["v"] == "new");
}

#[test]
fn returning_site_gets_a_profile_together_with_its_new_app_and_its_hold() {
    let mut fleet = site_running("old");
    fleet.node("store-01").stop();
    let release = |version: &str, digit: &str| {
        let spec =
            json!({"app": "pos", "version": version, "digest": format!("sha256:{}", digit.repeat(64))});
        fleet.apply("hub-eu", &resource("Release", &format!("pos.{version}"), spec)).ok();
        fleet.apply("hub-eu", &resource("App", "pos", json!({"channels": {"stable": version}}))).ok();
    };
    release("1", "a");
    release("2", "b");
    fleet.cli("hub-eu", &["patch", "site/store-01", "-p", "{spec: {hold: {reason: stocktaking}}}"]).ok();
    backlog(&fleet, "new");
    fleet
        .cli("hub-eu", &["patch", "profile/base", "-p", "{spec: {apps: [{app: pos, channel: stable}]}}"])
        .ok();
    fleet.node("store-01").restart();
    until("the site reports its hold", || reason(&fleet, "hub-eu", "Held") == "OnHold");
    assert_eq!(hook_values(&fleet), ["old"]);

    fleet.cli("hub-eu", &["patch", "site/store-01", "-p", "{spec: {hold: null}}"]).ok();
    until("the site runs the app", || config(&fleet)["apps"]["pos"]["version"] == "2");
    assert!(!fleet.cli("hub-eu", &["history", "sitestatus/store-01"]).ok().stdout.contains("UnknownApp"));
}

#[test]
fn only_a_complete_bundle_for_this_site_is_applied() {
    let mut fleet = site_running("old");
    fleet.edge("hub-eu", "store-02");
    ["hub-eu", "store-01"].into_iter().for_each(|node| fleet.cut(node));
    backlog(&fleet, "new");
    let export = |site: &str| {
        let path = fleet.path(&format!("{site}.bundle")).display().to_string();
        fleet.cli("hub-eu", &["bundle", "export", "--site", site, "--full", "-o", &path]).ok();
        path
    };
    let (own, foreign) = (export("store-01"), export("store-02"));
    let (bytes, cut) = (std::fs::read(&own).unwrap(), fleet.path("cut.bundle"));
    std::fs::write(&cut, &bytes[..bytes.len() * 3 / 4]).unwrap();
    assert_ne!(fleet.cli("store-01", &["bundle", "import", cut.to_str().unwrap()]).code, 0);
    fleet.wait_for_field("store-01", "profile/base", ".spec.values.v", "harmful");
    fleet.cli("store-01", &["bundle", "import", &foreign]).refused(1, &["not applied"]);
    until("the site reports its catch-up", || reason(&fleet, "store-01", "Applied") == "CatchingUp");
    assert_eq!(hook_values(&fleet), ["old"]);

    fleet.cli("store-01", &["bundle", "import", &own]).ok();
    until("the hook has run", || hook_values(&fleet).len() > 1);
    assert_eq!(hook_values(&fleet), ["old", "new"]);
}

/// The lost hub's changes reach the other hub only through a site, which cannot confirm them.
#[test]
fn unconfirmed_changes_of_a_lost_hub_block_no_other_rollout_and_their_hold_applies() {
    let mut fleet = site_running("old");
    fleet.hub("hub-us", "us");
    let other = |value: u64| {
        resource(
            "Profile",
            "other",
            json!({"priority": 2, "selector": {"matchAll": true}, "values": {"w": value}}),
        )
    };
    fleet.apply("hub-eu", &other(1)).ok();
    fleet.edge("hub-eu", "store-02");
    fleet.wait_for_field("hub-us", "site/store-02", ".metadata.name", "store-02");
    fleet.wait_for_field("store-02", "profile/other", ".spec.values.w", "1");
    ["hub-us", "store-02"].into_iter().for_each(|node| fleet.cut(node));
    set_at(&fleet, "hub-us", "harmful");
    fleet.cli("hub-us", &["patch", "site/store-02", "-p", "{spec: {hold: {reason: stocktaking}}}"]).ok();
    let path = fleet.path("carried.bundle").display().to_string();
    fleet.cli("hub-us", &["bundle", "export", "--site", "store-02", "--full", "-o", &path]).ok();
    fleet.node("hub-us").kill();
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 20]).unwrap();
    fleet.cli("store-02", &["bundle", "import", &path]).refused(1, &["cut off"]);
    fleet.heal("store-02");
    fleet.wait_for_field("store-01", "profile/base", ".spec.values.v", "harmful");
    fleet.wait_for_field("hub-eu", "site/store-02", ".spec.hold.reason", "stocktaking");

    let dry_run =
        fleet.cli("hub-eu", &["patch", "profile/base", "-p", "{spec: {priority: 3}}", "--dry-run"]).ok();
    assert!(dry_run.stderr.contains("transfer that did not finish"), "{}", dry_run.stderr);
    let why = fleet.cli("hub-eu", &["why", "site/store-01", "v"]).ok();
    assert!(why.stderr.contains("does not run them yet"), "{}", why.stderr);
    let unchanged = fleet.apply("hub-eu", &base("harmful")).ok();
    assert!(unchanged.stdout.contains("unchanged") && unchanged.stderr.contains("sites do not run yet"));
    let rollout = ["apply", "-f", "-", "--rollout", "--waves", "100%", "--soak", "1s"];
    fleet.cli_with("hub-eu", &rollout, &other(2)).ok();
    fleet.cli("hub-eu", &["rollout", "status", "profile/other", "--timeout", "60s"]).ok();
    assert_eq!((&config(&fleet)["values"]["w"], hook_values(&fleet)), (&json!(2), vec!["old".to_owned()]));
    let held = std::fs::read(fleet.rendered("store-02").join("config.json")).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&held).unwrap()["values"], json!({"v": "old", "w": 1}));
}

/// Returns a fleet with a hub and a site whose hook has been run with `v` set to `value`.
fn site_running(value: &str) -> TestFleet {
    let mut fleet = TestFleet::new();
    set(&fleet, value);
    let (rendered, log) = (fleet.rendered("store-01"), fleet.path("seen"));
    let hook = format!(". {}/config.env; echo $CONFIG_V >> {}", rendered.display(), log.display());
    fleet.edge_with_arguments("hub-eu", "store-01", &["--on-change", &hook]);
    fleet.cli("hub-eu", &["wait", "site/store-01", "--for=condition=Applied", "--timeout", "60s"]).ok();
    fleet
}

/// Writes a harmful value, some 170 KB of changes for other sites, and then `last`.
fn backlog(fleet: &TestFleet, last: &str) {
    set(fleet, "harmful");
    let mut random = Random::new(1);
    let depots = (0..12).map(|number| {
        let notes: String = (0..900).map(|_| format!("{:016x}", random.bits())).collect();
        let spec = json!({"priority": 1, "selector": {"matchLabels": {"class": "depot"}}, "values": {"notes": notes}});
        resource("Profile", &format!("depot-{number}"), spec)
    });
    depots.for_each(|depot| drop(fleet.apply("hub-eu", &depot).ok()));
    set(fleet, last);
}

fn set(fleet: &TestFleet, value: &str) {
    set_at(fleet, "hub-eu", value);
}

fn set_at(fleet: &TestFleet, hub: &str, value: &str) {
    fleet.apply(hub, &base(value)).ok();
}

fn base(value: &str) -> String {
    resource(
        "Profile",
        "base",
        json!({"priority": 1, "selector": {"matchAll": true}, "values": {"v": value}}),
    )
}

fn resource(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "driftless.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

/// Returns the successive values of `v` that were passed to the hook.
fn hook_values(fleet: &TestFleet) -> Vec<String> {
    let log = std::fs::read_to_string(fleet.path("seen")).unwrap();
    let mut values: Vec<String> = log.lines().map(str::to_owned).collect();
    values.dedup();
    values
}

fn config(fleet: &TestFleet) -> Value {
    serde_json::from_slice(&std::fs::read(fleet.rendered("store-01").join("config.json")).unwrap()).unwrap()
}

/// Returns the reason of one of the site's conditions as seen at `node`, or null.
fn reason(fleet: &TestFleet, node: &str, kind: &str) -> Value {
    let site = fleet.json(node, &["get", "site/store-01"]);
    let mut conditions = site["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .find(|condition| condition["type"] == kind)
        .map_or(Value::Null, |found| found["reason"].clone())
}
