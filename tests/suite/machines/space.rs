//! Compaction of stores on running and stopped nodes, and migration between storage engines.

use crate::rig::{PROFILE, TestFleet, failed_start};

#[test]
fn compact_shrinks_a_store_without_data_loss() {
    let mut fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    for round in 0..20 {
        // The filler spans several segments of the store's file, so that the test can see it shrink.
        let filler = format!("{round:02}").repeat(15_000);
        fleet.apply("hub-eu", &profile(&filler)).ok();
    }
    let before = fleet.json("hub-eu", &["get", "profiles"]);

    let told = fleet.cli("hub-eu", &["compact"]).ok().stdout;

    let numbers: Vec<u64> = told.split(' ').filter_map(|word| word.parse().ok()).collect();
    assert!(numbers[0] < numbers[1] && numbers[2] < numbers[0], "{told}");
    assert_eq!(fleet.json("hub-eu", &["get", "profiles"]), before);
    let metrics = fleet.cli("hub-eu", &["get", "--raw", "/metrics"]).ok().stdout;
    assert!(metrics.contains("\ndriftless_store_live_bytes "), "{metrics}");
    fleet.cli("hub-eu", &["compact", "--stopped"]).refused(1, &["is in use", "Use that daemon"]);

    fleet.apply("hub-eu", &profile("last")).ok();
    fleet.node("hub-eu").stop();
    fleet.cli("hub-eu", &["compact"]).refused(1, &["cannot reach"]);
    fleet.cli("hub-eu", &["compact", "--stopped"]).ok();
    let whole = fleet.cli("hub-eu", &["fsck"]).ok().stdout;
    assert!(whole.contains("the store is whole"), "{whole}");
    fleet.node("hub-eu").restart();
    let after = fleet.json("hub-eu", &["get", "profile", "filled"]);
    assert_eq!(after["spec"]["values"]["filler"], "last");
}

#[test]
fn store_migrates_to_the_other_engine_and_back() {
    let mut fleet = TestFleet::new();
    fleet.apply("hub-eu", PROFILE).ok();
    // Resource versions differ after each start of a node.
    let profiles = |fleet: &TestFleet| {
        let mut profiles = fleet.json("hub-eu", &["get", "profiles"]);
        profiles["items"][0]["metadata"]["resourceVersion"].take();
        profiles["metadata"].take();
        profiles
    };
    let before = profiles(&fleet);
    fleet.cli("hub-eu", &["migrate-store", "--to", "redb"]).refused(1, &["is in use"]);
    fleet.node("hub-eu").stop();
    let dir = fleet.path("hub-eu");

    for (from, to) in [("sled", "redb"), ("redb", "sled")] {
        let told = failed_start(&dir, &["hub", "--store", to]);
        let way_out = format!("`driftless migrate-store --to {to}`");
        assert!(told.code != 0 && told.stderr.contains(&way_out), "{told:?}");

        let told = fleet.cli("hub-eu", &["migrate-store", "--to", to]).ok().stdout;

        assert!(told.starts_with(&format!("the store now uses {to}, and has ")), "{told}");
        fleet.cli("hub-eu", &["migrate-store", "--to", to]).ok();
        assert_ne!(failed_start(&dir, &["hub", "--store", from]).code, 0);
        let whole = fleet.cli("hub-eu", &["fsck"]).ok().stdout;
        assert!(whole.contains("the store is whole"), "{whole}");
        fleet.node("hub-eu").restart();
        assert_eq!(profiles(&fleet), before);
        fleet.apply("hub-eu", &profile(to)).ok();
        fleet.cli("hub-eu", &["compact"]).ok();
        let snapshot = fleet.path(&format!("{to}.snapshot")).display().to_string();
        fleet.cli("hub-eu", &["snapshot", "save", &snapshot]).ok();
        fleet.cli("hub-eu", &["snapshot", "inspect", &snapshot]).ok();
        fleet.cli("hub-eu", &["delete", "profile", "filled"]).ok();
        fleet.node("hub-eu").stop();
    }
}

fn profile(filler: &str) -> String {
    format!(
        "{{apiVersion: driftless.dev/v1, kind: Profile, metadata: {{name: filled}}, \
         spec: {{priority: 1, selector: {{matchAll: true}}, values: {{filler: \"{filler}\"}}}}}}"
    )
}
