#![allow(clippy::unwrap_used)]
//! Tests that `fsck` passes an intact store, reports every defect, and changes nothing.

mod bit_flips;
mod power_loss;
mod released_formats;

use serde_json::json;

use super::*;
use crate::name::Kind;
use crate::replica::tests::{document, fleet};
use crate::store::{FaultCounts, FaultyStore, MemoryStore, WriteBatch, keys};
use crate::testing::{self, carry, put};

const HUB_A: u16 = 1;

fn disk() -> MemoryStore {
    let (mut a, mut b, _) = fleet();
    for round in 0..12 {
        for node in [&mut a, &mut b] {
            let values = json!({"round": format!("{round}{}", "x".repeat(700))});
            let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": values});
            put(node, Kind::Profile, "acme", &format!("p{}", round % 3), json!({"spec": spec}));
            node.commit().unwrap();
        }
        carry(&a, &mut b);
        carry(&b, &mut a);
        if round == 8 {
            a.flush_to_segments().unwrap();
        }
    }
    a.flush_store().unwrap();
    a.store().fork()
}

pub(super) fn config() -> ReplicaConfig {
    ReplicaConfig { fleet: testing::fleet(), key: testing::key(HUB_A), boot: testing::boot(9) }
}

fn run_fsck<S: Store>(store: S) -> FsckReport {
    check(store, config()).unwrap()
}

#[test]
fn intact_store_passes_and_is_unchanged() {
    let disk = disk();
    let before: Vec<_> = disk.records().map(|(key, value)| (key.clone(), value.clone())).collect();
    let overlay = OverlayStore::new(disk);
    let checked = check(OverlayStore::new(overlay.below().fork()), config()).unwrap();
    assert_eq!(checked.findings, []);
    assert!(checked.events > 24 && checked.documents > 3 && checked.records > 10, "{checked:?}");
    let after: Vec<_> = overlay.below().records().map(|(key, value)| (key.clone(), value.clone())).collect();
    assert_eq!(before, after);
}

#[test]
fn every_corrupted_record_is_reported() {
    let disk = disk();
    for number in 0..disk.records().count() as u64 {
        let store = FaultyStore::new(disk.fork(), number, FaultCounts::default());
        let key = store.rot(number, |_| true).unwrap();
        let findings = run_fsck(store).findings;
        assert!(findings.contains(&Defect::Damaged { key: key.clone() }), "{}", key.escape_ascii());
    }
}

/// A lost record causes no read error, and a misplaced one passes its checksum.
#[test]
fn every_lost_or_swapped_record_is_detected() {
    let disk = disk();
    let keys: Vec<Vec<u8>> = disk.records().map(|(key, _)| key.to_vec()).collect();
    let last_tail = keys.iter().rfind(|key| key[0] == b't').unwrap().clone();
    for key in keys.into_iter().filter(|key| !matches!(key[0], b'm' | b'p')) {
        let mut store = disk.fork();
        let mut batch = WriteBatch::default();
        batch.delete(key.clone());
        store.apply(batch).unwrap();
        store.flush().unwrap();
        let findings = run_fsck(store).findings;
        // A document's record can be rebuilt from its events, and nothing else refers to the last commit.
        let is_told = key[0] != b'd' && key != last_tail;
        assert!(!is_told || !findings.is_empty(), "{}", key.escape_ascii());
    }
    let one = document(Kind::Profile, "p0");
    let other = document(Kind::Profile, "p1");
    // Unflushed events are replayed from the log regardless of the document's record.
    let mut node = testing::open(disk.fork(), HUB_A, 7);
    node.flush_to_segments().unwrap();
    node.flush_store().unwrap();
    let mut store = node.store().fork();
    let mut batch = WriteBatch::default();
    batch.put(keys::document(&one), store.get(&keys::document(&other)).unwrap().unwrap());
    batch.put(b"zebra".to_vec(), b"1".to_vec());
    store.apply(batch).unwrap();
    let findings = run_fsck(store).findings;
    assert!(findings.contains(&Defect::Unknown { key: b"zebra".to_vec() }), "{findings:?}");
    assert!(findings.contains(&Defect::Document { document: one }), "{findings:?}");
}
