#![allow(clippy::unwrap_used)]
//! Recovery from lost log records: events without another copy are reported as lost, and their dependents are
//! quarantined without blocking peers or writers.

use std::sync::{Arc, Mutex};

use serde_json::json;

use super::*;
use crate::name::Kind;
use crate::replica::tests::{assert_converged, document, fleet};
use crate::replica::{ChangeRequest, DocumentWrite, EpochFencePolicy, ReplicaConfig};
use crate::store::{FaultCounts, FaultyStore, MemoryStore, StoreUsage, Visit};
use crate::testing::{self, carry, open};

const HUB_A: u16 = 1;
const HUB_B: u16 = 2;
const EDGE: u16 = 3;

fn set(node: &mut Replica, name: &str, key: &str) {
    let document = document(Kind::Profile, name);
    let change = match node.get(&document).unwrap() {
        Some(_) => ChangeRequest::MergePatch(json!({"spec": {"values": {key: filler()}}})),
        None => ChangeRequest::Put(json!({
            "apiVersion": "driftless.dev/v1", "kind": "Profile", "metadata": {"name": name, "namespace": "acme"},
            "spec": {"priority": 1, "selector": {"matchAll": true}, "values": {key: filler()}},
        })),
    };
    node.write(DocumentWrite::new(document, change, "mia", 1)).unwrap();
    node.commit().unwrap();
}

fn values(node: &Replica, name: &str) -> Vec<String> {
    let view = node.get(&document(Kind::Profile, name)).unwrap();
    let values =
        view.map(|view| view.resource["spec"]["values"].as_object().unwrap().keys().cloned().collect());
    values.unwrap_or_default()
}

/// Returns a value large enough that two events fill a segment.
fn filler() -> String {
    "x".repeat(2_000)
}

fn profiles() -> Scope {
    "profiles/acme".parse().unwrap()
}

/// Returns a copy of `disk` with one corrupt record: among the keys that start with the byte `kind`, the one selected
/// by `from_last`, counted from the end.
fn with_corrupt_record(disk: &MemoryStore, kind: u8, from_last: usize) -> FaultyStore {
    let store = FaultyStore::new(disk.fork(), 1, FaultCounts::default());
    let keys = store.keys();
    let of_kind = keys.iter().enumerate().filter(|(_, key)| key[0] == kind).map(|(number, _)| number);
    let number = of_kind.rev().nth(from_last).unwrap();
    store.rot(number as u64, |_| true).unwrap();
    store
}

#[test]
fn lost_shared_log_record_quarantines_only_its_dependents() {
    let (mut a, mut b, _) = fleet();
    set(&mut a, "base", "one");
    carry(&a, &mut b);
    set(&mut b, "base", "two");
    carry(&b, &mut a);
    // Written in a new writer epoch, so that its chain does not depend on the lost record.
    let mut a = open(a.store().fork(), HUB_A, 5);
    set(&mut a, "base", "three");
    set(&mut b, "other", "four");
    carry(&b, &mut a);
    let disk = a.store().fork();

    // The record that is lost holds what "three" depends on.
    let mut node = open(with_corrupt_record(&disk, b't', 2), HUB_A, 6);
    assert_eq!(node.damaged_records().len(), 1);
    assert_eq!((values(&node, "base"), values(&node, "other")), (vec!["one".to_owned()], vec![]));
    assert_eq!(node.set_aside(), [(profiles(), 2)].into(), "b's chain goes on from what is lost");
    let lost = node.lost();
    assert_eq!((lost.len(), lost[0].chain.author, lost[0].from_seq, lost[0].to_seq), (1, b.author(), 1, 1));

    // The replica still serves peers and accepts writes.
    set(&mut node, "mine", "five");
    let (_, mut newcomer, _) = fleet();
    assert!(carry(&node, &mut newcomer).wanted.is_empty());
    assert_eq!(values(&newcomer, "mine"), ["five"]);

    // The quarantined event survives a restart, and is applied once its dependency arrives.
    let mut node = open(node.store().image(), HUB_A, 7);
    assert_eq!(node.set_aside(), [(profiles(), 2)].into());
    carry(&b, &mut node);
    assert_eq!((node.set_aside().len(), node.lost()), (0, vec![]));
    assert_eq!(values(&node, "base"), ["one", "three", "two"]);
    carry(&node, &mut b);
    assert_converged(&node, &b);
    assert_eq!(values(&open(node.store().image(), HUB_A, 8), "base"), ["one", "three", "two"]);
}

/// The checkpoint lists fenced writer epochs of which this node stores no events.
#[test]
fn events_waiting_for_an_epoch_fence_are_applied_with_it() {
    let (_, mut hub, edge) = fleet();
    let site = Scope::site("acme", "store-17");
    let machine = document(Kind::Machine, "store-17.m1");
    let mut edge = testing::open_site(edge.store().fork(), EDGE, 1);
    for started_ms in 2..6 {
        edge = testing::open_site(edge.store().fork(), EDGE, started_ms);
        testing::put(
            &mut edge,
            Kind::Machine,
            "acme",
            "store-17.m1",
            json!({"spec": {"os": started_ms.to_string()}}),
        );
        edge.commit().unwrap();
    }
    assert!(!edge.fence_old_epochs(&site, EpochFencePolicy { boots_max: 1, boots_kept: 1 }, 1).unwrap());
    edge.commit().unwrap();
    edge.checkpoint(&machine, 1).unwrap();
    edge.commit().unwrap();
    edge.compact().unwrap();
    hub.flush_to_segments().unwrap();
    for entry in edge.log(&site, 0, usize::MAX).unwrap().entries {
        assert_eq!(hub.merge(&[entry.bytes]).unwrap().wanted, []);
        hub.commit().unwrap();
    }
    let entries = hub.log(&site, 0, usize::MAX).unwrap().entries;
    let closing = entries.into_iter().find(|entry| entry.chain.is_closing()).unwrap();

    let disk = FaultyStore::new(hub.store().fork(), 1, FaultCounts::default());
    let key = [b"t", &closing.last.to_be_bytes()[..]].concat();
    let number = disk.keys().iter().position(|found| *found == key).unwrap();
    disk.rot(number as u64, |_| true).unwrap();
    let mut node = open(disk, HUB_B, 6);
    assert!(node.set_aside().contains_key(&site) && node.get(&machine).unwrap().is_none());
    node.merge(&[closing.bytes]).unwrap();
    node.commit().unwrap();
    assert_eq!(node.set_aside(), BTreeMap::new());
    assert_converged(&node, &hub);
}

#[test]
fn lost_event_without_a_copy_is_reported_and_blocks_no_peer() {
    let (mut a, mut b, _) = fleet();
    set(&mut a, "base", "one");
    carry(&a, &mut b);
    for key in ["two", "three", "four"] {
        set(&mut a, "base", key);
    }
    let lost_boot = a.boot();
    let mut node = open(with_corrupt_record(&a.store().fork(), b't', 1), HUB_A, 6);
    let lost = node.lost();
    assert_eq!(
        lost,
        [LostRange {
            scope: profiles(),
            chain: ChainId { author: node.author(), boot: lost_boot },
            from_seq: 3,
            to_seq: 3
        }]
    );
    assert_eq!(values(&node, "base"), ["one", "two"]);
    // A new writer epoch continues without the lost event, and the hub accepts all its events.
    set(&mut node, "base", "five");
    assert!(carry(&node, &mut b).wanted.is_empty());
    assert_eq!(values(&b, "base"), ["five", "one", "two"]);
    assert_eq!(node.lost(), lost, "never silent");
    let node = open(node.store().image(), HUB_A, 7);
    assert_eq!(node.lost(), lost, "nor after another start");
}

#[test]
fn lost_events_without_a_copy_are_abandoned_with_their_dependents() {
    let (mut a, mut b, _) = fleet();
    carry(&a, &mut b);
    for key in ["one", "two", "three", "four"] {
        set(&mut a, "base", key);
    }
    set(&mut b, "other", "five");
    carry(&b, &mut a);
    a.flush_to_segments().unwrap();
    a.flush_store().unwrap();
    let mut node = open(with_corrupt_record(&a.store().fork(), b'r', 3), HUB_A, 6);
    let found = node.scrub_scope(&profiles()).unwrap().unwrap();
    assert!(found.missing > 0);
    set(&mut node, "after", "six");
    assert!(!carry(&node, &mut b).wanted.is_empty(), "the earlier events are missing");
    node.give_up(&profiles()).unwrap();
    assert!(node.commit().is_err(), "it has to be opened again");

    let mut node = open(node.store().image(), HUB_A, 7);
    assert_eq!(node.faults().count(), 0);
    assert_eq!(values(&node, "other"), ["five"]);
    assert_eq!(node.lost().iter().map(|lost| lost.to_seq + 1 - lost.from_seq).sum::<u64>(), found.missing);
    assert!(carry(&node, &mut b).wanted.is_empty());
    assert_eq!(values(&b, "after"), ["six"]);
    assert_converged(&node, &b);
    assert_eq!(node.scrub_scope(&profiles()).unwrap().unwrap().missing, 0);
}

/// Scope records rebuilt from the log do not reveal that a segment is lost too, so the events after it are merged
/// again.
#[test]
fn lost_segment_is_detected_when_scope_records_are_rebuilt() {
    let (mut a, mut b, _) = fleet();
    carry(&a, &mut b);
    for key in ["one", "two", "three", "four"] {
        set(&mut a, "base", key);
    }
    carry(&a, &mut b);
    set(&mut b, "base", "five");
    carry(&b, &mut a);
    a.flush_to_segments().unwrap();
    set(&mut a, "other", "six");
    carry(&a, &mut b);
    let disk = a.store().fork();
    for kind in [b't', b's'] {
        let store = with_corrupt_record(&disk, b'r', 2);
        let number = store.keys().iter().rposition(|key| key[0] == kind).unwrap();
        store.rot(number as u64, |_| true).unwrap();
        let mut node = open(store, HUB_A, 6);
        assert!(values(&node, "base").len() < 5 && !node.lost().is_empty());
        carry(&b, &mut node);
        assert_converged(&node, &b);
        assert_eq!(node.log_flaws(&profiles()).unwrap(), []);
    }
}

/// Shared log records stay until their oldest entry is flushed, so some duplicate events that are already in segments.
#[test]
fn events_after_a_lost_segment_are_quarantined_with_those_of_the_shared_log() {
    let (mut a, mut b, _) = fleet();
    for key in ["one", "two", "three"] {
        set(&mut a, "base", key);
    }
    carry(&a, &mut b);
    let small = |node: &mut Replica<MemoryStore>, kind, name, value: &str| {
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {value: 1}});
        let app = json!({"description": value});
        testing::put(node, kind, "acme", name, json!({"spec": if kind == Kind::App { app } else { spec }}));
        node.commit().unwrap();
    };
    small(&mut a, Kind::Profile, "only-here", "four");
    a.flush_to_segments().unwrap();
    small(&mut a, Kind::Profile, "other", "five");
    small(&mut a, Kind::App, "pos", "six");
    small(&mut a, Kind::Profile, "last", "seven");
    let replica: &mut Replica = &mut a;
    replica.documents.flush_oldest(crate::log::LogSize { events: 2, bytes: usize::MAX }).unwrap();
    a.flush_store().unwrap();

    // Corrupt this scope's second-to-last segment. The site's segment sorts after it.
    let store = with_corrupt_record(&a.store().fork(), b'r', 2);
    let number = store.keys().iter().rposition(|key| key[0] == b's').unwrap();
    store.rot(number as u64, |_| true).unwrap();
    let mut node = open(store, HUB_A, 6);
    assert!(!node.lost().is_empty());
    carry(&b, &mut node);
    assert_eq!((node.lost(), node.set_aside()), (vec![], BTreeMap::new()));
    assert_converged(&node, &a);
}

/// Simulates a power failure at each batch in turn while a store with a lost record is opened.
#[test]
fn a_crash_during_a_quarantine_loses_no_entry() {
    let (mut a, mut b, _) = fleet();
    set(&mut a, "base", "one");
    carry(&a, &mut b);
    set(&mut b, "base", "two");
    carry(&b, &mut a);
    for round in 0..6 {
        set(&mut a, &format!("p{round}"), "more");
    }
    let mut batches = 0;
    for batches_left in 0.. {
        let disk = Arc::new(Mutex::new(with_corrupt_record(&a.store().fork(), b't', 6)));
        let config =
            ReplicaConfig { fleet: testing::fleet(), key: testing::key(HUB_A), boot: testing::boot(9) };
        let has_failed =
            Replica::open(CrashingStore { disk: Arc::clone(&disk), batches_left }, config).is_err();
        let after = disk.lock().unwrap().after_power_loss();
        let mut node = open(after, HUB_A, 10);
        let mut b = open(b.store().fork(), HUB_B, 10);
        carry(&b, &mut node);
        carry(&node, &mut b);
        assert_converged(&node, &b);
        assert_eq!((values(&node, "p5").as_slice(), node.lost()), (&["more".to_owned()][..], vec![]));
        if !has_failed {
            break;
        }
        batches += 1;
    }
    assert!(batches > 5, "{batches}");
}

/// A store that fails after accepting `batches_left` more batches.
struct CrashingStore {
    disk: Arc<Mutex<FaultyStore>>,
    batches_left: u64,
}

impl Store for CrashingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.disk.lock().unwrap().get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.disk.lock().unwrap().scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.batches_left = self.batches_left.checked_sub(1).ok_or(StoreError::Poisoned)?;
        self.disk.lock().unwrap().apply(batch)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.disk.lock().unwrap().flush()
    }

    fn space(&self) -> StoreUsage {
        StoreUsage::default()
    }
}
