//! The records and indexes of entries on disk, and what reading and merging cost.

use super::*;
use crate::replica::LabelSelector;
use crate::replica::storage::catalog::scope::RECORD_VERSION;
use crate::store::keys::{self as store_keys, ScopeTable};
use crate::store::{Store, WriteBatch};

const TIER: &str = "/metadata/labels/tier";

#[test]
fn ranges_and_indexes_merge_written_and_unwritten_records() {
    let mut node = stores(1).remove(0);
    for key in ["b", "d", "f", "h"] {
        write(&mut node, key, vec![set(TIER, "\"gold\"")]);
    }
    node.flush_to_segments().unwrap();
    write(&mut node, "a", vec![set(TIER, "\"gold\"")]);
    write(&mut node, "d", vec![set(TIER, "\"tin\"")]);
    let operations = deletion(&node, "f");
    write(&mut node, "f", operations);
    write(&mut node, "i", vec![set("/spec/x", 1)]);
    for _ in 0..2 {
        assert_eq!(keys(&node, Bound::Unbounded, ScanOrder::Ascending, 9), ["a", "b", "d", "h", "i"]);
        assert_eq!(keys(&node, Bound::Excluded("b"), ScanOrder::Ascending, 2), ["d", "h"]);
        assert_eq!(keys(&node, Bound::Included("b"), ScanOrder::Descending, 9), ["i", "h", "d", "b"]);
        let gold = LabelSelector::from([("tier".to_owned(), "gold".to_owned())]);
        assert_eq!(node.labelled_entries("acme", "shop/", &gold).unwrap(), ["a", "b", "h"].map(entry));
        assert_eq!(node.list(Kind::Entry, None, &gold).unwrap().len(), 3);
        assert_eq!(node.names_after(Kind::Entry, "acme", "shop/b", 2), ["d", "h"].map(entry));
        assert_eq!(node.names_with_prefix(Kind::Entry, "acme", "sh").len(), 5);
        assert_eq!((node.count(Kind::Entry), node.documents_in(&shop())), (5, 6));
        assert_eq!(node.last_changed(&[Kind::Entry], 1), [(node.version(&entry("i")).unwrap(), entry("i"))]);
        node.flush_to_segments().unwrap();
    }
    assert_eq!(stored_keys(&node, ScopeTable::Terms.all(&shop())).len(), 4);
    node.forget(&shop()).unwrap();
    assert!(node.store().records().all(|(key, _)| !key.starts_with(b"dentries")));
    assert_eq!(node.count(Kind::Entry), 0);
}

#[test]
fn the_record_of_a_scope_does_not_grow_with_its_entries() {
    let node = filled(3_000);
    assert!(node.store().get(&store_keys::SCOPE.key(&shop())).unwrap().unwrap().len() < 256);
    assert!(node.storage().catalog.scope(&shop()).unwrap().documents.is_empty());
    assert_eq!((node.storage().entries.dirty_len(), node.count(Kind::Entry)), (0, 3_000));
}

#[test]
fn records_of_release_0_2_are_rebuilt_across_crashes() {
    let node = filled(2_200);
    let mut batch = WriteBatch::default();
    batch.put(store_keys::SCOPE.key(&shop()), [RECORD_VERSION, 0xff]);
    batch.put(store_keys::document(&entry("stale")), [RECORD_VERSION, 0xff]);
    let upgraded = reopen(changed(&node, batch), 1, 3);
    for batches in (0..=upgraded.store().unflushed()).rev().step_by(4) {
        let again = reopen(upgraded.store().fork_keeping(batches), 1, 4);
        assert_eq!((again.documents_in(&shop()), again.damaged_records().len()), (2_200, 0));
        assert_eq!(state(&again, "2199"), state(&node, "2199"));
    }
}

#[test]
fn a_concurrent_change_reads_no_more_after_a_long_history() {
    let mut nodes = stores(2);
    let [one, other] = nodes.get_disjoint_mut([0, 1]).unwrap();
    let mut reads = vec![];
    for round in 0..2 {
        for sale in 0..20 + 600 * round {
            write(one, "milk", vec![set("/spec/one", sale)]);
        }
        carry(one, other);
        write(other, "milk", vec![set("/spec/two", 1), set("/spec/one", 0)]);
        write(one, "milk", vec![remove("/spec/two"), remove("/spec/one")]);
        one.flush_to_segments().unwrap();
        one.flush_when_idle().unwrap();
        let before = one.store().reads();
        carry(other, one);
        reads.push(one.store().reads().records - before.records);
        assert_eq!(state(one, "milk").conflicts().len(), 2);
    }
    assert!(reads[1] <= reads[0] + 2, "{reads:?}");
    assert_eq!(one.history(&entry("milk")).unwrap().len(), 644);
    assert!(one.storage().indexed_history(&entry("milk")).unwrap().is_some());
}

/// The till receives the office's events with a lag, so each of its own depends on one far back in the office's log.
#[test]
fn a_catch_up_in_many_batches_reads_the_concurrent_events_once() {
    let reads_for = |sales: usize| {
        let mut nodes = stores(2);
        let [office, till] = nodes.get_disjoint_mut([0, 1]).unwrap();
        let sell = |node: &mut Replica, path: &str, sale: usize| {
            stage(
                node,
                vec![("milk", vec![set(path, sale)]), ("log", vec![RegisterOperation::append(0, "1")])],
            );
            node.commit().unwrap();
        };
        let records = |node: &Replica| node.log(&shop(), 0, usize::MAX).unwrap().entries;
        (0..sales).for_each(|sale| sell(office, "/spec/office", sale));
        for (sale, record) in records(office).iter().take(sales / 4).enumerate() {
            till.merge(&[&record.bytes]).unwrap();
            sell(till, "/spec/till", sale);
        }
        office.flush_to_segments().unwrap();
        let before = office.store().reads().records;
        for record in records(till) {
            office.documents.storage.entries.drop_caches();
            assert_eq!(office.merge(&[&record.bytes]).unwrap().wanted, []);
        }
        assert_eq!(*state(office, "milk").values("/spec/till")[0].value, (sales / 4 - 1).to_string());
        office.store().reads().records - before
    };
    let [few, many] = [100, 400].map(reads_for);
    assert!(many <= 5 * few, "{few} and {many} records");
}

#[test]
fn lost_and_damaged_records_are_repaired_by_a_scrub() {
    let mut node = filled(4);
    (0..300).for_each(|sale| write(&mut node, "0003", vec![set("/spec/x", sale)]));
    node.flush_to_segments().unwrap();
    let mut batch = WriteBatch::default();
    batch.delete(store_keys::document(&entry("0000")));
    batch.put(store_keys::document(&entry("0001")), [6, 0xff]);
    batch.delete(stored_keys(&node, ScopeTable::Positions.all(&shop())).remove(0));
    let mut damaged = reopen(changed(&node, batch), 1, 3);
    assert_eq!(state(&damaged, "0001"), state(&node, "0001"));
    assert_eq!(damaged.history(&entry("0003")).unwrap().len(), 301);
    assert_eq!(damaged.scrub_scope(&shop()).unwrap().unwrap().documents_mended, 2);
    finish(&mut damaged);
    damaged.rebuild_all().unwrap();
    damaged.flush_to_segments().unwrap();
    assert_eq!(state(&damaged, "0000"), state(&node, "0000"));
    assert!(damaged.storage().indexed_history(&entry("0003")).unwrap().is_some());
    assert_sound(&damaged);
}

#[test]
fn a_lost_segment_of_the_log_is_repaired_from_a_peer() {
    let node = filled(300);
    let mut batch = WriteBatch::default();
    batch.delete(stored_keys(&node, store_keys::segments_in(&shop())).remove(1));
    let mut damaged = reopen(changed(&node, batch), 1, 3);
    assert!(damaged.scrub_scope(&shop()).unwrap().unwrap().missing > 0);
    assert_eq!(damaged.count(Kind::Entry), 300);
    carry(&node, &mut damaged);
    finish(&mut damaged);
    assert!(!damaged.is_faulty(&shop()));
    assert_eq!(damaged.storage().indexed_history(&entry("0100")).unwrap().unwrap().len(), 1);
    assert_sound(&damaged);
}

#[test]
fn revocation_invalidates_entries_at_once_and_rewrites_them_in_steps() {
    let mut nodes = stores(2);
    let [first, revoked] = nodes.get_disjoint_mut([0, 1]).unwrap();
    let mut witness = reopen(MemoryStore::new(), 9, 1);
    (0..200).for_each(|key| write(revoked, &format!("{key:04}"), vec![set("/spec/x", 1)]));
    carry(revoked, &mut witness);
    revoke(first, 2);
    carry(first, &mut witness);
    assert_eq!(witness.outdated(), 1);
    assert_eq!(keys(&witness, Bound::Unbounded, ScanOrder::Ascending, 9), [""; 0]);
    let mut witness = reopen(witness.store().fork(), 9, 2);
    finish(&mut witness);
    assert_eq!((witness.count(Kind::Entry), witness.documents_in(&shop())), (0, 200));
    assert_sound(&witness);
}

#[test]
fn fork_invalidates_both_branches() {
    let mut nodes = stores(2);
    write(&mut nodes[1], "milk", vec![set("/spec/x", 0)]);
    let mut copy = reopen(nodes[1].store().fork(), 2, 2);
    write(&mut nodes[1], "milk", vec![set("/spec/x", 1)]);
    write(&mut copy, "milk", vec![set("/spec/x", 2)]);
    let [first, original] = nodes.get_disjoint_mut([0, 1]).unwrap();
    carry(original, first);
    write(first, "milk", vec![set("/spec/y", 1)]);
    carry(first, &mut copy);
    carry(&copy, first);
    carry(first, &mut copy);
    for node in [&mut *first, &mut copy] {
        finish(node);
        assert_eq!(&*state(node, "milk").values("/spec/x")[0].value, "0");
        assert_sound(node);
    }
    assert_eq!(state(first, "milk"), state(&copy, "milk"));
}

/// Returns a store with the given number of entries, all written to disk.
fn filled(entries: usize) -> EntryReplica {
    let mut node = stores(1).remove(0);
    (0..entries).for_each(|key| stage(&mut node, vec![(&format!("{key:04}"), vec![set("/spec/x", key)])]));
    node.commit().unwrap();
    node.flush_to_segments().unwrap();
    node
}

/// Returns a copy of a store's disk after a change.
pub(super) fn changed(node: &EntryReplica, batch: WriteBatch) -> MemoryStore {
    let mut disk = node.store().fork_applied();
    disk.apply(batch).unwrap();
    disk.flush().unwrap();
    disk
}
