#![allow(clippy::unwrap_used)]
//! Tests that `fsck` passes an intact store, reports every defect, and changes nothing.

mod bit_flips;
mod power_loss;
mod released_formats;

use serde_json::json;

use super::*;
use crate::name::Kind;
use crate::replica::tests::{document, fleet};
use crate::store::{Batch, FaultCounts, FaultyStore, MemoryStore, keys};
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
            a.settle().unwrap();
        }
    }
    a.flush_store().unwrap();
    a.store().fork()
}

pub(super) fn config() -> Config {
    Config { fleet: testing::fleet(), key: testing::key(HUB_A), boot: testing::boot(9) }
}

fn looked_at<S: Store>(store: S) -> Checked {
    check(store, config()).unwrap()
}

#[test]
fn a_store_that_is_whole_is_said_to_be() {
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
fn every_record_that_rots_is_named() {
    let disk = disk();
    for number in 0..disk.records().count() as u64 {
        let store = FaultyStore::new(disk.fork(), number, FaultCounts::default());
        let key = store.rot(number, |_| true).unwrap();
        let findings = looked_at(store).findings;
        assert!(findings.contains(&Defect::Damaged { key: key.clone() }), "{}", key.escape_ascii());
    }
}

/// A lost record causes no read error, and a misplaced one passes its checksum.
#[test]
fn every_record_that_vanishes_or_is_another_s_is_noticed() {
    let disk = disk();
    let keys: Vec<Vec<u8>> = disk.records().map(|(key, _)| key.to_vec()).collect();
    let last_tail = keys.iter().rfind(|key| key[0] == b't').unwrap().clone();
    for key in keys.into_iter().filter(|key| !matches!(key[0], b'm' | b'p')) {
        let mut store = disk.fork();
        let mut batch = Batch::default();
        batch.delete(key.clone());
        store.apply(batch).unwrap();
        store.flush().unwrap();
        let findings = looked_at(store).findings;
        // A document's record can be rebuilt from its events, and nothing else refers to the last commit.
        let is_told = key[0] != b'd' && key != last_tail;
        assert!(!is_told || !findings.is_empty(), "{}", key.escape_ascii());
    }
    let one = document(Kind::Profile, "p0");
    let other = document(Kind::Profile, "p1");
    // Unflushed events are replayed from the log regardless of the document's record.
    let mut node = testing::open(disk.fork(), HUB_A, 7);
    node.settle().unwrap();
    node.flush_store().unwrap();
    let mut store = node.store().fork();
    let mut batch = Batch::default();
    batch.put(keys::document(&one), store.get(&keys::document(&other)).unwrap().unwrap());
    batch.put(b"zebra".to_vec(), b"1".to_vec());
    store.apply(batch).unwrap();
    let findings = looked_at(store).findings;
    assert!(findings.contains(&Defect::Unknown { key: b"zebra".to_vec() }), "{findings:?}");
    assert!(findings.contains(&Defect::Document { document: one }), "{findings:?}");
}
