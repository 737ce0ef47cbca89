#![allow(clippy::unwrap_used)]
//! Corrupts each store record in turn, and checks that the store opens and peers restore what was lost.

use std::collections::BTreeSet;

use serde_json::json;

use crate::name::{Document, Kind, Scope};
use crate::replica::integrity::scrub::tests::restore_from_peer;
use crate::replica::storage::catalog::scope::RECORD_VERSION;
use crate::replica::tests::{assert_converged, fleet};
use crate::replica::{ChangeRequest, DocumentWrite, Replica, ReplicaConfig, WriteError};
use crate::store::{
    FailureRates, FaultCounts, FaultyStore, MemoryStore, Store, StoreError, WriteBatch, keys,
};
use crate::testing::{self, carry, open, put};

const HUB_A: u16 = 1;
const HUB_B: u16 = 2;

fn app() -> Document {
    Document::new(Kind::App, "acme", "pos").unwrap()
}

fn write(node: &mut Replica, round: u32) {
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"round": format!("{round}{}", "x".repeat(700))}});
    put(node, Kind::Profile, "acme", &format!("p{}", round % 3), json!({"spec": spec}));
    node.commit().unwrap();
}

/// Returns a store with segments, a non-empty shared log and an evicted scope, and a peer with the same events.
fn disk() -> (MemoryStore, Replica<MemoryStore>) {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::App, "acme", "pos", json!({"spec": {"channels": {"stable": "1"}}}));
    for round in 0..24 {
        write(&mut a, round);
        carry(&a, &mut b);
        write(&mut b, round + 1_000);
        carry(&b, &mut a);
        if round == 16 {
            a.flush_to_segments().unwrap();
        }
    }
    let app = app().scope();
    a.forget(&app).unwrap();
    write(&mut a, 2_000);
    put(&mut a, Kind::Site, "acme", "store-1", json!({"spec": {"region": "us"}}));
    a.commit().unwrap();
    carry(&a, &mut b);
    b.forget(&app).unwrap();
    (a.store().fork(), b)
}

/// Scrubs all scopes, and restores the missing events from a peer.
fn heal(node: &mut Replica<FaultyStore>, peer: &Replica<MemoryStore>) {
    carry(peer, node);
    for scope in node.scopes().cloned().collect::<Vec<_>>() {
        node.scrub_scope(&scope).unwrap();
        restore_from_peer(peer, node, &scope);
        assert_eq!(node.scrub_scope(&scope).unwrap().unwrap().missing, 0, "{scope}");
    }
}

#[test]
fn store_opens_and_is_repaired_after_any_record_is_corrupted() {
    let (disk, peer) = disk();
    let tag = open(disk.fork(), HUB_A, 8).tag();
    let records = disk.records().count() as u64;
    let mut kinds = BTreeSet::new();
    for number in 0..records {
        let store = FaultyStore::new(disk.fork(), number, FaultCounts::default());
        let key = store.rot(number, |_| true).unwrap();
        kinds.insert(char::from(key[0]));
        let mut node = open(store, HUB_A, 9);
        let named = node.damaged_records().contains(&key);
        // Opening reads neither segments nor document records.
        assert_eq!(named, !matches!(key[0], b'r' | b'd'), "{}", key.escape_ascii());
        assert_eq!(node.tag() == tag, !matches!(key[0], b'm' | b'p'), "{}", key.escape_ascii());
        write(&mut node, 3_000);
        heal(&mut node, &peer);
        let mut peer = open(peer.store().fork(), HUB_B, 9);
        carry(&node, &mut peer);
        assert_converged(&node, &peer);
        node.flush_to_segments().unwrap();
        node.flush_store().unwrap();
        let again = open(node.store().image(), HUB_A, 10);
        assert_converged(&again, &peer);
        assert_eq!(again.damaged_records(), Vec::<Vec<u8>>::new(), "{}", key.escape_ascii());
    }
    assert_eq!(kinds, "dmprst".chars().collect());
}

#[test]
fn interrupted_operation_completes_despite_corrupt_marker() {
    let (disk, peer) = disk();
    let profiles: Scope = "profiles/acme".parse().unwrap();
    for mark in ["f", "w"] {
        let mut store = FaultyStore::new(disk.fork(), 1, FaultCounts::default());
        let mut batch = WriteBatch::default();
        let key = format!("{mark}{profiles}").into_bytes();
        batch.put(key.clone(), "unreadable");
        store.apply(batch).unwrap();
        store.flush().unwrap();
        let number = store.image().keys().iter().position(|found| *found == key).unwrap();
        store.rot(number as u64, |_| true).unwrap();
        let mut node = open(store, HUB_A, 9);
        let (start, end) = keys::segments_in(&profiles);
        let keys = node.store().keys();
        let has_runs = keys.iter().any(|key| start <= *key && *key < end);
        assert_eq!(has_runs, mark == "w", "the forgotten records are gone, and the rewritten ones are there");
        assert!(!keys.contains(&key));
        heal(&mut node, &peer);
        assert_converged(&node, &peer);
    }
}

/// Returns a copy of the store whose scope and document records have another version and undecodable content.
fn versioned(disk: &MemoryStore, version: u8) -> MemoryStore {
    let mut store = disk.fork();
    let mut batch = WriteBatch::default();
    for (key, _) in disk.records().filter(|(key, _)| matches!(key[0], b's' | b'd')) {
        batch.put(key.to_vec(), [version, 0xff, 0xff]);
    }
    store.apply(batch).unwrap();
    store.flush().unwrap();
    store
}

#[test]
fn records_of_an_older_version_are_rebuilt_and_are_no_damage() {
    let (disk, peer) = disk();

    let node = open(versioned(&disk, RECORD_VERSION - 1), HUB_A, 9);

    assert_eq!(node.damaged_records(), Vec::<Vec<u8>>::new());
    assert_converged(&node, &peer);
    let again = open(node.store().fork_applied(), HUB_A, 10);
    assert_converged(&again, &peer);
    assert!(
        node.store()
            .records()
            .all(|(key, value)| !matches!(key[0], b's' | b'd') || value[0] == RECORD_VERSION)
    );
}

/// Concurrent events are applied together once all are read, before the records claim that they are applied.
#[test]
fn concurrent_values_are_rebuilt_with_the_rest() {
    let (mut a, mut b, _) = fleet();
    write(&mut a, 1);
    carry(&a, &mut b);
    write(&mut a, 4);
    write(&mut b, 7);
    carry(&b, &mut a);
    a.flush_to_segments().unwrap();
    a.flush_store().unwrap();

    let node = open(versioned(a.store(), RECORD_VERSION - 1), HUB_A, 9);

    let again = open(node.store().fork_applied(), HUB_A, 10);
    for node in [&node, &again] {
        assert_converged(node, &a);
        assert_eq!(node.conflicted().len(), 1);
    }
}

#[test]
fn events_of_unknown_author_take_effect_once_enrolment_is_restored() {
    let (disk, peer) = disk();
    let fleet = Scope::fleet();
    let mut store = versioned(&disk, RECORD_VERSION - 1);
    let (start, end) = keys::segments_in(&fleet);
    let mut batch = WriteBatch::default();
    let keys = store.records().map(|(key, _)| key.to_vec());
    let lost = keys.filter(|key| start <= *key && *key < end || *key == keys::SCOPE.key(&fleet));
    lost.for_each(|key| batch.delete(key));
    store.apply(batch).unwrap();
    store.flush().unwrap();

    let node = open(store, HUB_A, 9);
    let profile = Document::new(Kind::Profile, "acme", "p1").unwrap();
    assert!(node.get(&profile).unwrap().is_none(), "its author is unknown");
    // The enrolments come after another start.
    let mut node = open(node.store().fork_applied(), HUB_A, 10);
    carry(&peer, &mut node);
    while node.execute_outdated().unwrap() {
        node.commit().unwrap();
    }
    assert_converged(&node, &peer);
}

#[test]
fn records_of_a_newer_version_are_refused_with_both_versions() {
    let (disk, _) = disk();
    let config = ReplicaConfig { fleet: testing::fleet(), key: testing::key(HUB_A), boot: testing::boot(9) };
    let refused = Replica::open(versioned(&disk, RECORD_VERSION + 1), config).unwrap_err().to_string();
    assert!(
        refused.contains(&format!("version {}", RECORD_VERSION + 1))
            && refused.contains(&format!("reads version {RECORD_VERSION}")),
        "{refused}"
    );
}

/// If the node continued after this, its memory and log would disagree.
#[test]
fn a_write_that_a_read_error_interrupts_is_not_committed_later() {
    // Creating a deleted document again reads its record both before and after the event is staged.
    let document = Document::new(Kind::Profile, "acme", "p1").unwrap();
    let mut node = open(disk().0, HUB_A, 8);
    let resource = node.get(&document).unwrap().unwrap().resource;
    node.write(DocumentWrite::new(document.clone(), ChangeRequest::Delete, "ann", 1)).unwrap();
    node.commit().unwrap();
    node.flush_to_segments().unwrap();
    let disk = node.store().fork_applied();
    let mut interrupted = 0;
    let mut refused = 0;
    for seed in 0..200 {
        let counts = FaultCounts::default();
        let mut node = open(FaultyStore::new(disk.fork(), seed, counts.clone()), HUB_A, 9);
        node.store().set_rates(FailureRates { reads: 400_000, ..FailureRates::default() });
        let put = ChangeRequest::Put((*resource).clone());
        let written = node.write(DocumentWrite::new(document.clone(), put, "ann", 1));
        node.store().set_rates(FailureRates::default());
        let committed = node.commit();
        match written {
            Ok(_) => assert!(committed.is_ok()),
            Err(WriteError::Store(StoreError::Io { .. })) if committed.is_err() => interrupted += 1,
            Err(WriteError::Store(StoreError::Io { .. })) => {
                assert!(node.get(&document).unwrap().is_none(), "seed {seed}");
                refused += 1;
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert!(interrupted > 0 && refused > 0, "{interrupted} {refused}");
}
