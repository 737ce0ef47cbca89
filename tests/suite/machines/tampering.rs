//! An attacker modifies a node's store and fixes up its checksums. `audit verify` reports the modified records.

use std::ops::ControlFlow;
use std::path::Path;

use driftless_core::store::{DiskOptions, DiskStore, ScanOrder, Store as _, WriteBatch};
use serde_json::Value;

use crate::rig::TestFleet;

const WRITTEN: &[u8] = b"what-mia-wrote";
const FORGED: &[u8] = b"what-eve-wants";

#[test]
fn an_untouched_store_passes_on_hub_and_edge() {
    let fleet = written();
    for node in ["hub-eu", "store-01"] {
        let checked = fleet.cli(node, &["audit", "verify", "-o", "json"]).ok().json();
        assert_eq!(checked["findings"], 0, "{checked}");
        for counted in ["events", "signatures", "chains", "documents", "statements", "scopes"] {
            assert!(checked[counted].as_u64() > Some(0), "{node}: {counted}: {checked}");
        }
        assert_eq!(checked["documentsLeft"], 0, "{checked}");
    }
    let told = fleet.cli("hub-eu", &["audit", "verify", "--prefix", "profiles/"]).ok();
    assert!(told.stderr.contains("nothing is wrong"), "{told:?}");
    fleet
        .cli("hub-eu", &["audit", "verify", "--server", "https://127.0.0.1:1"])
        .refused(2, &["cannot reach"]);
}

#[test]
fn forged_event_and_document_are_reported_and_other_resources_are_served() {
    let mut fleet = written();
    let shown = |fleet: &TestFleet| {
        fleet.json("hub-eu", &["get", "profile/of-mia"])["spec"]["values"]["note"].clone()
    };
    fleet.node("hub-eu").stop();
    let store = fleet.path("hub-eu").join("store");
    assert!(forge(&store, b"d") > 0, "what reads show");
    fleet.node("hub-eu").restart();
    assert_eq!(shown(&fleet), "what-eve-wants", "no other check would have found it");
    let found = findings(&fleet);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(
        (&found[0]["kind"], &found[0]["document"]),
        (&"Document".into(), &"Profile/default/of-mia".into())
    );

    fleet.node("hub-eu").stop();
    assert!(forge(&store, b"r") > 0, "the log");
    fleet.node("hub-eu").restart();
    let found = findings(&fleet);
    let signature = found.iter().find(|finding| finding["kind"] == "BadSignature").unwrap();
    assert_eq!((&signature["scope"], &signature["author"]), (&"profiles/default".into(), &"hub-eu".into()));
    assert!(found.iter().any(|finding| finding["kind"] == "Missing"), "{found:?}");
    let told = fleet.cli("hub-eu", &["audit", "verify"]);
    assert_eq!(told.code, 1, "{told:?}");
    assert!(told.stdout.contains("not what their author signed"), "{told:?}");
    // The node still serves other resources.
    fleet.cli("hub-eu", &["get", "sites"]).ok();
}

fn written() -> TestFleet {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    let manifest = "{apiVersion: driftless.dev/v1, kind: Profile, metadata: {name: of-mia}, \
         spec: {priority: 1, selector: {matchAll: true}, values: {note: what-mia-wrote}}}";
    fleet.apply("hub-eu", manifest).ok();
    fleet.wait_converged(&["hub-eu", "store-01"]);
    fleet
}

fn findings(fleet: &TestFleet) -> Vec<Value> {
    let outcome = fleet.cli("hub-eu", &["audit", "verify", "-o", "json"]);
    assert_eq!(outcome.code, 1, "{outcome:?}");
    outcome.json()["found"].as_array().unwrap().clone()
}

/// Replaces the text in all records of one kind, and returns their number. The store computes valid checksums for them.
fn forge(store: &Path, kind: &[u8]) -> usize {
    let mut store = DiskStore::open(store, DiskOptions::default()).unwrap();
    let mut batch = WriteBatch::default();
    let end = [kind[0] + 1];
    let mut change = |key: &[u8], value: &[u8]| {
        let mut value = value.to_vec();
        while let Some(at) = value.windows(WRITTEN.len()).position(|bytes| bytes == WRITTEN) {
            value[at..at + FORGED.len()].copy_from_slice(FORGED);
            batch.put(key, value.clone());
        }
        ControlFlow::Continue(())
    };
    store.scan(kind, &end, ScanOrder::Ascending, &mut change).unwrap();
    let changed = batch.len();
    store.apply(batch).unwrap();
    store.flush().unwrap();
    changed
}
