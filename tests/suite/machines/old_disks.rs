//! Nodes whose disk was rolled back, cloned or tampered with.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use driftless::identity::NodeIdentity;
use driftless_core::event::record::LogRecord;
use driftless_core::event::record::group::EventGroup;
use driftless_core::event::{ChainId, Event, Header, RegisterOperation, SCHEMA_VERSION};
use driftless_core::ids::WriterEpoch;
use driftless_core::log::{EventLog, LogEntry};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::{Replica, ReplicaConfig};
use driftless_core::store::{DiskOptions, DiskStore, ScanOrder, Store as _, WriteBatch};

use crate::rig::{PROFILE, TestFleet, copy_dir, until};

#[test]
fn a_disk_rolled_back_to_yesterday_gets_its_history_back() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    machine(&fleet, "store-01", "monday");
    agree(&fleet);
    fleet.node("store-01").stop();
    copy_dir(&fleet.path("store-01"), &fleet.path("backup"));
    fleet.node("store-01").restart();
    machine(&fleet, "store-01", "tuesday");
    agree(&fleet);
    fleet.node("store-01").kill();
    std::fs::remove_dir_all(fleet.path("store-01")).unwrap();
    copy_dir(&fleet.path("backup"), &fleet.path("store-01"));
    // The node starts without peers, and accepts a write before it learns of its lost events.
    fleet.node("hub-eu").kill();
    fleet.node("store-01").restart();
    fleet.cli("store-01", &["get", "machine/store-01.tuesday"]).refused(1, &["NotFound"]);
    machine(&fleet, "store-01", "wednesday");
    fleet.node("hub-eu").restart();
    agree(&fleet);
    for node in ["hub-eu", "store-01"] {
        for day in ["monday", "tuesday", "wednesday"] {
            fleet.cli(node, &["get", &format!("machine/store-01.{day}")]).ok();
        }
    }
    until("the edge tells that its disk was rolled back", || {
        conditions(&fleet, "store-01").contains("OwnHistoryRecovered")
    });
}

#[test]
fn events_lost_from_disk_are_detected_and_refetched() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    for day in 0..12 {
        machine(&fleet, "store-01", &format!("day-{day}"));
    }
    agree(&fleet);
    fleet.node("store-01").stop();
    let whole = fleet.cli("store-01", &["fsck"]).ok().stdout;
    assert!(whole.contains("the store is whole"), "{whole}");
    delete_a_segment(&fleet.path("store-01"));
    let damaged = fleet.cli("store-01", &["fsck"]);
    assert_eq!(damaged.code, 1, "{}", damaged.stdout);
    assert!(
        damaged.stdout.contains("are not in the store; start the node where it reaches a peer"),
        "{}",
        damaged.stdout
    );
    fleet.cli("hub-eu", &["fsck"]).refused(2, &["is in use"]);
    fleet.node("hub-eu").stop();
    fleet.node("store-01").restart();
    // No other node is running. The node reports the missing events, and keeps working.
    let url = fleet.url("hub-eu");
    let alone = fleet.cli("store-01", &["verify", "--peers", &url, "--read", "-o", "json"]);
    alone.refused(2, &["nothing was compared"]);
    assert!(conditions(&fleet, "store-01").contains("EventsMissing"));
    fleet.cli("store-01", &["get", "machine/store-01.day-3"]).ok();
    machine(&fleet, "store-01", "afterwards");
    fleet.node("hub-eu").restart();
    let url = fleet.url("hub-eu");
    fleet.cli("store-01", &["verify", "--peers", &url, "--read", "--within", "60s"]).ok();
    assert!(!conditions(&fleet, "store-01").contains("EventsMissing"));
    agree(&fleet);
}

/// Deletes one log segment from the store, as if it had never been written.
fn delete_a_segment(data_dir: &Path) {
    let mut store = DiskStore::open(&data_dir.join("store"), DiskOptions::default()).unwrap();
    let mut batch = WriteBatch::default();
    let mut note = |key: &[u8], _: &[u8]| {
        batch.delete(key);
        ControlFlow::Break(())
    };
    store.scan(b"rsites/", b"rsites0", ScanOrder::Ascending, &mut note).unwrap();
    assert_eq!(batch.len(), 1);
    store.apply(batch).unwrap();
    store.flush().unwrap();
}

#[test]
fn cloned_data_directory_is_detected_and_loses_no_writes() {
    let mut fleet = TestFleet::new();
    fleet.edge("hub-eu", "store-01");
    machine(&fleet, "store-01", "before");
    agree(&fleet);
    fleet.node("store-01").stop();
    copy_dir(&fleet.path("store-01"), &fleet.path("copy"));
    fleet.node("hub-eu").kill();
    fleet.node("store-01").restart();
    fleet.edge_again("copy");
    machine(&fleet, "store-01", "first");
    machine(&fleet, "copy", "second");
    fleet.node("hub-eu").restart();
    fleet.wait_converged(&["hub-eu", "store-01", "copy"]);
    for node in ["hub-eu", "store-01", "copy"] {
        for name in ["before", "first", "second"] {
            fleet.cli(node, &["get", &format!("machine/store-01.{name}")]).ok();
        }
    }
    until("the hub tells that a key is used twice", || conditions(&fleet, "hub-eu").contains("SameKeyTwice"));
}

#[test]
fn forged_events_of_a_tampered_edge_are_rejected_and_reported() {
    let mut fleet = TestFleet::of_two_regions();
    fleet.edge("hub-eu", "store-01");
    fleet.edge("hub-eu", "store-02");
    fleet.apply("hub-eu", PROFILE).ok();
    let honest = ["hub-eu", "hub-us", "store-02"];
    fleet.wait_converged(&["hub-eu", "hub-us", "store-01", "store-02"]);
    fleet.node("store-01").stop();
    forge(&fleet.path("store-01"));
    fleet.node("store-01").restart();
    until("the hub has refused the forged event", || refused(&fleet, "hub-eu"));
    assert!(fleet.cli("hub-eu", &["status"]).ok().stdout.contains("Refused: "));
    fleet
        .cli("hub-eu", &["patch", "profile", "store-base", "-p", r#"{"spec":{"values":{"honest":true}}}"#])
        .ok();
    fleet.wait_converged(&honest);
    fleet.wait_for_field("store-01", "profile/store-base", ".spec.values.honest", "true");
    for node in [&honest[..], &["store-01"]].concat() {
        let values = &fleet.json(node, &["get", "profile/store-base"])["spec"]["values"];
        assert_eq!((&values["pos"]["replicas"], &values["honest"]), (&2.into(), &true.into()), "{node}");
    }
    for node in honest {
        let history = fleet.json(node, &["history", "profile/store-base"]).to_string();
        assert!(!history.contains("mallory"), "{node}: {history}");
    }
    machine(&fleet, "store-01", "still-works");
    fleet.wait_for_field("hub-us", "machine/store-01.still-works", ".metadata.name", "store-01.still-works");
}

/// Signs a profile change with an edge's key and appends it to the edge's own log, bypassing the node's checks.
fn forge(data_dir: &Path) {
    let identity = NodeIdentity::load(data_dir).unwrap();
    let key = identity.key.signing_key().clone();
    let store = DiskStore::open(&data_dir.join("store"), DiskOptions::default()).unwrap();
    let config = ReplicaConfig { fleet: identity.fleet, key: key.clone(), boot: WriterEpoch([1; 16]) };
    let replica = Replica::open(store, config).unwrap();
    let document = Document::new(Kind::Profile, "default", "store-base").unwrap();
    let seen = replica.history(&document).unwrap();
    let header = Header {
        schema: SCHEMA_VERSION,
        fleet: identity.fleet,
        document,
        incarnation: 1,
        chain: ChainId { author: replica.author(), boot: WriterEpoch([2; 16]) },
        author_seq: 1,
        previous: None,
        succeeds: None,
        dependencies: vec![seen.last().unwrap().event.id()],
        lamport: seen.last().unwrap().event.header().lamport + 1,
        time_ms: 1,
        by: "mallory".into(),
        reason: String::new(),
        extensions: BTreeMap::new(),
    };
    let put = RegisterOperation::Put { path: "/spec/values/pos/replicas".into(), value: "99".into() };
    let scope = header.document.scope();
    let position = replica.position();
    let settled = replica.scopes().map(|scope| (scope.clone(), position)).collect();
    drop(replica);
    let group = EventGroup::sign(&key, vec![Arc::new(Event::new(header, vec![put]))]);
    let mut store = None;
    // A process that another test is spawning may briefly inherit the store's lock.
    until("the store can be opened again", || {
        store = DiskStore::open(&data_dir.join("store"), DiskOptions::default()).ok();
        store.is_some()
    });
    let mut log = EventLog::open(store.unwrap(), &settled, position).unwrap();
    let entry = LogEntry::new(log.assign(1), 1, LogRecord::Group(group).encode().into());
    log.stage(scope, entry.unwrap());
    log.commit().unwrap();
}

/// Returns whether a node reports that it rejected the forged event, with the right author.
fn refused(fleet: &TestFleet, node: &str) -> bool {
    let refused = fleet.json(node, &["audit", "refused"]);
    let rows = refused["items"].as_array().unwrap();
    rows.iter().any(|row| {
        (&row["reason"], &row["author"], &row["authorProven"], &row["name"])
            == (&"NotAllowed".into(), &"default/store-01.n1".into(), &true.into(), &"store-base".into())
    })
}

fn machine(fleet: &TestFleet, node: &str, name: &str) {
    let manifest = format!(
        "{{apiVersion: driftless.dev/v1, kind: Machine, metadata: {{name: store-01.{name}}}, spec: {{}}}}"
    );
    fleet.apply(node, &manifest).ok();
}

fn agree(fleet: &TestFleet) {
    fleet.wait_converged(&["hub-eu", "store-01"]);
}

fn conditions(fleet: &TestFleet, node: &str) -> String {
    // A condition may appear between the two requests, but none disappears.
    let from_status = fleet.json(node, &["status"])["conditions"].to_string();
    let shown = fleet.cli(node, &["status"]).ok().stdout;
    assert!(
        from_status == "[]"
            || ["OwnHistoryRecovered", "SameKeyTwice", "EventsMissing"]
                .iter()
                .any(|name| shown.contains(name)),
        "{shown}"
    );
    from_status
}
