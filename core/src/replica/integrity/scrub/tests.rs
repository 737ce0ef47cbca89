#![allow(clippy::unwrap_used)]
//! Tests that scrubs locate store damage exactly, peers restore the lost events, and nothing else changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use proptest::prelude::*;
use serde_json::json;

use super::ScopeScrubReport;
use crate::event::record::LogRecord;
use crate::name::{Document, Kind, Scope};
use crate::replica::tests::{assert_converged, document, fleet};
use crate::replica::{MissingRange, Replica};
use crate::store::{
    DiskOptions, DiskStore, MemoryStore, OperationLog, RecordingStore, ScanOrder, ScriptedFailures, Store,
    WriteBatch, keys,
};
use crate::testing::{carry, open, put};

const HUB_A: u16 = 1;
const EDGE: u16 = 3;

/// Returns two hubs with the same profiles, written by both and spanning several segments. The first is flushed.
fn alike(rounds: u32) -> (Replica<MemoryStore>, Replica<MemoryStore>) {
    let (mut a, mut b, _) = fleet();
    for round in 0..rounds {
        write(&mut a, round);
        carry(&a, &mut b);
        write(&mut b, round + 1_000);
        carry(&b, &mut a);
    }
    a.flush_to_segments().unwrap();
    a.flush_store().unwrap();
    (a, b)
}

fn write(node: &mut Replica, round: u32) {
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"round": format!("{round}{}", "x".repeat(700))}});
    put(node, Kind::Profile, "acme", &format!("p{}", round % 5), json!({"spec": spec}));
    node.commit().unwrap();
}

fn profiles() -> Scope {
    "profiles/acme".parse().unwrap()
}

fn runs(node: &Replica, scope: &Scope) -> Vec<Vec<u8>> {
    let (start, end) = keys::segments_in(scope);
    let mut keys = vec![];
    node.store()
        .scan(&start, &end, ScanOrder::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Continue(())
        })
        .unwrap();
    keys
}

fn lose(node: &mut Replica, keys: &[Vec<u8>]) {
    let mut batch = WriteBatch::default();
    keys.iter().for_each(|key| batch.delete(key.clone()));
    node.documents.storage.log.store_mut().apply(batch).unwrap();
    node.documents.storage.log.store_mut().flush().unwrap();
}

fn overwrite(node: &mut Replica, key: &[u8], value: Vec<u8>) {
    let mut batch = WriteBatch::default();
    batch.put(key, value);
    node.documents.storage.log.store_mut().apply(batch).unwrap();
}

/// Transfers what `to` is missing from a peer, repeating the request as a session does if dependencies were missing.
pub(in crate::replica) fn restore_from_peer(from: &Replica, to: &mut Replica, scope: &Scope) {
    for _ in 0..3 {
        let after = from.start_for(scope, &to.asking(scope)).unwrap();
        let read = from.log(scope, after, usize::MAX).unwrap();
        let records: Vec<_> = read.entries.iter().map(|entry| entry.bytes.clone()).collect();
        let merged = to.merge(&records).unwrap();
        assert!(merged.refused.is_empty(), "{merged:?}");
        to.commit().unwrap();
        if merged.wanted.is_empty() {
            return;
        }
    }
    panic!("the missing events did not help");
}

fn scrubbed(node: &mut Replica, scope: &Scope) -> ScopeScrubReport {
    node.scrub_scope(scope).unwrap().unwrap()
}

/// Asserts that an empty replica that receives this log converges to the same state.
fn serves_all(node: &Replica) {
    let mut newcomer = open(MemoryStore::new(), 9, 99);
    let merged = carry(node, &mut newcomer);
    assert!(merged.wanted.is_empty() && merged.refused.is_empty(), "{merged:?}");
    assert_eq!(merged.duplicates, 0);
    assert_converged(node, &newcomer);
}

#[test]
fn intact_store_has_nothing_missing_and_equal_set_hashes() {
    let (mut a, mut b) = alike(8);
    let ours = scrubbed(&mut a, &profiles());
    let theirs = scrubbed(&mut b, &profiles());
    assert_eq!((ours.missing, ours.documents_mended, ours.runs_dropped), (0, 0, 0));
    assert_eq!(ours.events, a.vector(&profiles()).events());
    assert_eq!((ours.digest, ours.held), (theirs.digest, theirs.held));
    assert_eq!(a.scrubbed(&profiles()), Some(&ours));
    write(&mut a, 99);
    assert_eq!(a.scrubbed(&profiles()), None, "a finding concerns the vector that it was found with");
}

#[test]
fn lost_segment_is_located_exactly_and_restored_by_peer() {
    let (mut a, mut b) = alike(12);
    let before = scrubbed(&mut a, &profiles());
    let keys = runs(&a, &profiles());
    assert!(keys.len() > 3, "{}", keys.len());
    let held: u64 = a.documents.storage.log.inspect(&profiles(), 0, usize::MAX).unwrap().entries.len() as u64;
    lose(&mut a, &keys[1..2]);
    let left = a.documents.storage.log.inspect(&profiles(), 0, usize::MAX).unwrap().entries.len() as u64;

    let found = scrubbed(&mut a, &profiles());
    assert_eq!(found.missing, held - left, "each entry is one event here");
    assert_eq!(found.digest, before.digest, "the vector does not notice");
    assert_ne!(found.held, before.held);
    // Reads and writes go on while something is missing.
    write(&mut a, 500);
    restore_from_peer(&b, &mut a, &profiles());

    assert_eq!(a.faults().count(), 0);
    assert_eq!(a.scrub_counts().places_mended, held - left);
    carry(&a, &mut b);
    assert_converged(&a, &b);
    assert_eq!(scrubbed(&mut a, &profiles()).missing, 0);
    assert_eq!(scrubbed(&mut a, &profiles()).held, scrubbed(&mut b, &profiles()).held);
    serves_all(&a);
    let reopened = open(a.store().fork(), HUB_A, 77);
    assert_converged(&a, &reopened);
    serves_all(&reopened);
}

#[test]
fn damaged_segment_does_not_block_peers_and_is_replaced() {
    let (mut a, b) = alike(12);
    let keys = runs(&a, &profiles());
    // One segment is undecodable, and another decodes but has a flipped bit in an event.
    overwrite(&mut a, &keys[1], vec![0xff; 40]);
    let mut value = a.store().get(&keys[2]).unwrap().unwrap();
    let at = value.windows(3).rposition(|bytes| bytes == b"xxx").unwrap();
    value[at] ^= 1;
    overwrite(&mut a, &keys[2], value);
    assert!(a.history(&document(Kind::Profile, "p1")).is_ok());

    let found = scrubbed(&mut a, &profiles());
    assert_eq!(found.runs_dropped, 1);
    assert!(found.missing > 1, "{found:?}");
    restore_from_peer(&b, &mut a, &profiles());
    assert_eq!(scrubbed(&mut a, &profiles()).missing, 0);
    assert_eq!(runs(&a, &profiles()).iter().filter(|key| keys[1..].contains(key)).count(), 0);
    assert_converged(&a, &b);
    serves_all(&a);
}

#[test]
fn scrub_steps_are_bounded_and_cover_all_scopes() {
    let (mut a, _) = alike(12);
    let mut found = BTreeMap::new();
    for _ in 0..60 {
        let before = a.scrub_counts().events;
        if let Some(scrubbed) = a.scrub(1_000).unwrap() {
            assert!(a.scrub_counts().events - before <= scrubbed.events);
            found.insert(scrubbed.scope.clone(), scrubbed);
        }
    }
    assert_eq!(found.keys().collect::<Vec<_>>(), a.scopes().collect::<Vec<_>>());
    assert!(found.values().all(|scrubbed| scrubbed.missing == 0));
    let whole = scrubbed(&mut a, &profiles());
    assert_eq!(found[&profiles()].held, whole.held, "whether in steps or at once");
}

#[test]
fn document_with_lost_or_stale_record_is_rebuilt() {
    let (mut a, b) = alike(6);
    let keys =
        [keys::document(&document(Kind::Profile, "p1")), keys::document(&document(Kind::Profile, "p2"))];
    let stale = a.store().get(&keys[1]).unwrap().unwrap();
    write(&mut a, 2);
    a.flush_to_segments().unwrap();
    a.flush_store().unwrap();
    let mut reopened = open(a.store().fork(), HUB_A, 77);
    overwrite(&mut reopened, &keys[1], stale);
    lose(&mut reopened, &keys[..1]);
    assert_converged(&a, &reopened);

    assert_eq!(scrubbed(&mut reopened, &profiles()).documents_mended, 2);
    reopened.flush_to_segments().unwrap();
    reopened.flush_store().unwrap();
    assert_eq!(scrubbed(&mut reopened, &profiles()).documents_mended, 0);
    drop(b);
    assert_converged(&a, &open(reopened.store().fork(), HUB_A, 78));
}

#[test]
fn watches_see_documents_restored_by_scrub() {
    let (mut a, _) = alike(6);
    put(&mut a, Kind::App, "acme", "pos", json!({"spec": {"description": "later"}}));
    a.commit().unwrap();
    a.flush_to_segments().unwrap();
    a.flush_store().unwrap();
    let mut disk = a.store().fork();
    let mut batch = WriteBatch::default();
    batch.delete(keys::SCOPE.key(&profiles()));
    disk.apply(batch).unwrap();
    disk.flush().unwrap();
    let mut reopened = open(disk, HUB_A, 77);
    let before = reopened.position();
    assert_eq!(reopened.names(Kind::Profile, None, &Default::default()).len(), 0, "nothing tells of them");
    while reopened.names(Kind::Profile, None, &Default::default()).is_empty() {
        reopened.scrub(1 << 20).unwrap();
    }
    reopened.commit().unwrap();
    let changed: BTreeSet<_> = reopened.changed(before).unwrap().map(Document::name).collect();
    assert_eq!(changed.into_iter().collect::<Vec<_>>(), ["p0", "p1", "p2", "p3", "p4"]);
    assert_converged(&a, &reopened);
}

#[test]
fn events_without_another_copy_stay_listed() {
    let (mut a, _) = alike(6);
    let keys = runs(&a, &profiles());
    lose(&mut a, &keys[..1]);
    let missing = scrubbed(&mut a, &profiles()).missing;
    assert_eq!(scrubbed(&mut a, &profiles()).missing, missing);
    assert_eq!(a.faults().flat_map(|(_, faults)| faults).map(MissingRange::places).sum::<u64>(), missing);
    assert_eq!(a.scrub_counts().places_missing, missing, "counted once, however often it is found");
}

/// The repair waits for a checkpoint that compacts the remaining events, and that checkpoint depends on recovered ones.
#[test]
fn new_events_can_build_on_restored_ones_while_others_are_missing() {
    const ROUNDS: u32 = 3;
    let (mut hub, _, mut first) = fleet();
    let mut second = open(MemoryStore::new(), EDGE, 77);
    carry(&hub, &mut second);
    let says = |node: &mut Replica<MemoryStore>, name: &str, model: u32| {
        put(node, Kind::Machine, "acme", name, json!({"spec": {"model": model.to_string()}}));
        node.commit().unwrap();
    };
    for round in 0..ROUNDS {
        says(&mut first, "store-17.m1", round);
    }
    carry(&first, &mut second);
    says(&mut first, "store-17.m1", ROUNDS);
    for round in 0..ROUNDS {
        says(&mut first, "store-17.m2", round);
    }
    carry(&first, &mut hub);
    // The site's other node has not seen that. It then checkpoints the state that it last saw, and prunes it.
    says(&mut second, "store-17.m1", 100);
    carry(&first, &mut second);
    second.checkpoint(&document(Kind::Machine, "store-17.m2"), 1).unwrap().unwrap();
    second.commit().unwrap();
    second.compact().unwrap();

    hub.flush_to_segments().unwrap();
    let scope = document(Kind::Machine, "store-17.m1").scope();
    let keys = runs(&hub, &scope);
    lose(&mut hub, &keys);
    assert_eq!(scrubbed(&mut hub, &scope).missing, hub.vector(&scope).events());
    restore_from_peer(&second, &mut hub, &scope);
    assert!(hub.is_faulty(&scope), "the dropped events had no proof here before the checkpoint");
    restore_from_peer(&second, &mut hub, &scope);
    assert_eq!(hub.faults().count(), 0);
    assert_eq!(scrubbed(&mut hub, &scope).missing, 0);
    assert_converged(&hub, &second);
    assert_converged(&hub, &open(hub.store().fork(), HUB_A, 78));
}

/// A checkpoint compacts the lost events, so no peer restores them, and no other event arrives for the document.
#[test]
fn next_scrub_rebuilds_documents_that_had_missing_events() {
    let (mut hub, _, mut first) = fleet();
    let mut second = open(MemoryStore::new(), EDGE, 77);
    carry(&hub, &mut second);
    let machine = document(Kind::Machine, "store-17.m1");
    let says = |node: &mut Replica<MemoryStore>, model: u32| {
        put(node, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": model.to_string()}}));
        node.commit().unwrap();
    };
    says(&mut first, 0);
    carry(&first, &mut second);
    carry(&first, &mut hub);
    hub.flush_to_segments().unwrap();
    let before = runs(&hub, &machine.scope());
    says(&mut first, 1);
    carry(&first, &mut hub);
    hub.flush_to_segments().unwrap();
    let mut keys = runs(&hub, &machine.scope());
    keys.retain(|key| !before.contains(key));
    lose(&mut hub, &keys);

    says(&mut first, 2);
    says(&mut second, 100);
    carry(&first, &mut hub);
    carry(&second, &mut hub);
    first.checkpoint(&machine, 1).unwrap().unwrap();
    first.commit().unwrap();
    first.compact().unwrap();
    carry(&first, &mut hub);
    assert!(scrubbed(&mut hub, &machine.scope()).missing > 0);
    restore_from_peer(&first, &mut hub, &machine.scope());
    let before = hub.position();
    let version = hub.get(&machine).unwrap().unwrap().version;
    let found = scrubbed(&mut hub, &machine.scope());
    assert_eq!((found.missing, found.documents_mended), (0, 1));
    hub.commit().unwrap();
    let told: Vec<_> = hub.changes(before, 9).unwrap().into_iter().map(|change| change.document).collect();
    assert_eq!(told, std::slice::from_ref(&machine), "it differs from the last state that watches got");
    assert!(hub.get(&machine).unwrap().unwrap().version > version);
    carry(&second, &mut first);
    assert_converged(&hub, &first);
}

#[test]
fn withheld_event_is_detected_and_restored_by_another_peer() {
    let (mut a, mut b, mut edge) = fleet();
    for name in ["p1", "p2"] {
        put(
            &mut a,
            Kind::Profile,
            "acme",
            name,
            json!({"spec": {"priority": 1, "selector": {"matchAll": true}}}),
        );
    }
    a.commit().unwrap();
    carry(&a, &mut b);
    // A hub omits an event from a group, which is allowed only for compacted events.
    let entries = a.log(&profiles(), 0, usize::MAX).unwrap().entries;
    let LogRecord::Group(first) = LogRecord::decode(a.fleet(), &entries[0].bytes).unwrap() else {
        panic!("a group")
    };
    let withheld = first.retain(|event| event.header().document.name() != "p1").encode();
    edge.merge(&[withheld]).unwrap();
    edge.commit().unwrap();
    assert_eq!(edge.digest(&profiles()), b.digest(&profiles()), "vectors do not notice");

    let found = scrubbed(&mut edge, &profiles());
    assert_eq!(found.missing, 1);
    assert_ne!(found.held, scrubbed(&mut b, &profiles()).held);
    assert!(edge.get(&document(Kind::Profile, "p1")).unwrap().is_none());
    restore_from_peer(&b, &mut edge, &profiles());
    assert_eq!(scrubbed(&mut edge, &profiles()).held, scrubbed(&mut b, &profiles()).held);
    assert_converged(&edge, &b);
}

#[test]
fn crash_during_log_rewrite_leaves_log_intact() {
    let (mut a, b) = alike(12);
    let keys = runs(&a, &profiles());
    lose(&mut a, &keys[1..2]);
    scrubbed(&mut a, &profiles());
    let after = b.start_for(&profiles(), &a.asking(&profiles())).unwrap();
    let records: Vec<_> = b
        .log(&profiles(), after, usize::MAX)
        .unwrap()
        .entries
        .iter()
        .map(|entry| entry.bytes.clone())
        .collect();
    for applies in 1..16 {
        let faults = ScriptedFailures { apply: Some(applies), ..ScriptedFailures::default() };
        let store = RecordingStore::with_faults(a.store().fork(), OperationLog::default(), faults);
        let mut torn = open(store, HUB_A, 100 + applies);
        scrubbed(&mut torn, &profiles());
        torn.merge(&records).unwrap();
        let _ = torn.commit();
        let nothing = RecordingStore::new(MemoryStore::new(), OperationLog::default());
        let mut disk = std::mem::replace(torn.documents.storage.log.store_mut(), nothing).into_inner();
        disk.crash_keeping(usize::MAX);
        let mut reopened = open(disk, HUB_A, 200 + applies);
        let found = scrubbed(&mut reopened, &profiles());
        if found.missing > 0 {
            reopened.merge(&records).unwrap();
            reopened.commit().unwrap();
        }
        assert_eq!(scrubbed(&mut reopened, &profiles()).missing, 0);
        assert_converged(&reopened, &b);
        serves_all(&reopened);
    }
}

#[test]
fn sled_store_with_lost_segment_is_repaired_and_reopens_intact() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = alike(12);
    let store = DiskStore::open(dir.path(), DiskOptions::default()).unwrap();
    let mut disk = open(store, HUB_A, 60);
    carry(&a, &mut disk);
    disk.flush_to_segments().unwrap();
    let keys = runs(&disk, &profiles());
    lose(&mut disk, &keys[1..2]);
    drop(disk);
    let mut disk = open(DiskStore::open(dir.path(), DiskOptions::default()).unwrap(), HUB_A, 61);
    assert!(scrubbed(&mut disk, &profiles()).missing > 0);
    restore_from_peer(&b, &mut disk, &profiles());
    drop(disk);
    let mut disk = open(DiskStore::open(dir.path(), DiskOptions::default()).unwrap(), HUB_A, 62);
    assert_eq!(scrubbed(&mut disk, &profiles()).missing, 0);
    assert_converged(&disk, &b);
    serves_all(&disk);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(48)))]

    #[test]
    fn any_lost_segments_and_documents_are_restored_by_intact_peer(
        rounds in 1..14u32,
        lost in prop::collection::vec(any::<prop::sample::Index>(), 1..6),
        documents in prop::collection::vec(0..5u8, 0..3),
        settle_first in any::<bool>(),
    ) {
        let (mut a, mut b) = alike(rounds);
        let keys = runs(&a, &profiles());
        let lost: Vec<Vec<u8>> = lost.iter().map(|index| index.get(&keys).clone()).collect();
        lose(&mut a, &lost);
        let records: Vec<Vec<u8>> = documents.iter()
            .map(|name| keys::document(&document(Kind::Profile, &format!("p{name}")))).collect();
        lose(&mut a, &records);
        let mut a = open(a.store().fork(), HUB_A, 300);
        let found = scrubbed(&mut a, &profiles());
        prop_assert!(found.missing > 0);
        if settle_first {
            // Pick a document whose record survives: it can be changed without its lost history.
            let known = (0..5).find(|name| !documents.contains(name)).unwrap();
            write(&mut a, 700 + u32::from(known));
            a.flush_to_segments().unwrap();
        }
        write(&mut b, 800);
        restore_from_peer(&b, &mut a, &profiles());
        carry(&a, &mut b);
        prop_assert_eq!(scrubbed(&mut a, &profiles()).missing, 0);
        prop_assert_eq!(scrubbed(&mut a, &profiles()).held, scrubbed(&mut b, &profiles()).held);
        assert_converged(&a, &b);
        serves_all(&a);
        assert_converged(&b, &open(a.store().fork(), HUB_A, 301));
    }
}
