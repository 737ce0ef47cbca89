//! The cost of flushing to segments and of reopening is proportional to what changed, even when writes cycle through
//! many documents.

use super::*;
use crate::log::SHARED_LOG_FLUSH_EVENTS;

const PROFILES: u64 = 400;

#[test]
fn a_burst_writes_the_record_of_a_document_once_for_several_events() {
    let log = OperationLog::default();
    let mut node = with_profiles(RecordingStore::new(MemoryStore::new(), log.clone()));
    let before = log.operations().len();

    write_round_robin(&mut node, 16 * PROFILES);

    let keys = |operation: &StoreOperation| {
        if let StoreOperation::Apply { keys, .. } = operation { *keys } else { 0 }
    };
    // The shared log and the segments account for about 1,000 keys.
    let written = log.operations()[before..].iter().map(keys).sum::<usize>() as u64;
    assert!(written < 6 * PROFILES, "{written} keys");
}

/// The scope's record is written while some documents' records are still unflushed.
#[test]
fn a_replica_that_was_killed_in_a_burst_reads_each_record_about_once() {
    let mut node = with_profiles(MemoryStore::new());
    write_round_robin(&mut node, SHARED_LOG_FLUSH_EVENTS);
    assert!(node.flush_oldest().unwrap());
    node.flush_store().unwrap();
    let store = node.store().fork();
    let before = store.reads().records;

    let reopened = open(store, HUB_A, 77);

    let read = reopened.store().reads().records - before;
    assert!(read < 2 * PROFILES, "{read} records");
    assert_converged(&node, &reopened);
}

#[test]
fn flush_up_to_a_position_skips_later_commits() {
    let mut node = with_profiles(MemoryStore::new());
    let settled = node.position();
    write_round_robin(&mut node, 16);
    assert!(!node.flush_segments_until(settled).unwrap());
    assert!(node.flush_segments_until(settled + 16).unwrap());
    assert!(!node.flush_segments_until(u64::MAX).unwrap(), "one part held all of it");
}

#[test]
fn document_cache_is_dropped_only_when_everything_is_flushed() {
    let mut node = with_profiles(MemoryStore::new());
    write_round_robin(&mut node, 16);
    let is_cached =
        |node: &Replica| node.documents.storage.catalog.state(&document(Kind::Profile, "p-0")).is_some();
    assert!(node.flush_oldest().unwrap() && is_cached(&node));
    while node.flush_oldest().unwrap() {}
    assert!(!is_cached(&node));
}

/// Each event depends on one that no value references any more, so the replica must read its log.
#[test]
fn concurrent_changes_of_many_documents_share_their_reads_of_the_log() {
    let mut node = with_profiles(MemoryStore::new());
    write_round_robin(&mut node, PROFILES);
    node.flush_to_segments().unwrap();
    node.flush_store().unwrap();
    let mut other = open(node.store().fork(), HUB_A, 2);
    write_round_robin_from(&mut other, PROFILES, PROFILES);
    write_round_robin_from(&mut node, 2 * PROFILES, 2 * PROFILES);
    node.flush_to_segments().unwrap();
    let log = node.log(&Scope::profiles("acme"), 0, usize::MAX).unwrap();
    let log_bytes: usize = log.entries.iter().map(|entry| entry.bytes.len()).sum();
    let before = node.store().reads().bytes;

    assert_eq!(carry(&other, &mut node).accepted, PROFILES);

    let passes = (node.store().reads().bytes - before) / log_bytes as u64;
    assert!(passes < PROFILES / 4, "{passes} passes over the log");
}

fn with_profiles<S: Store>(store: S) -> Replica<S> {
    let mut node = open(store, HUB_A, 1);
    carry(&enrolled(&[("hub-a", HUB_A)], &[]), &mut node);
    for number in 0..PROFILES {
        put(&mut node, Kind::Profile, "acme", &format!("p-{number}"), profile());
    }
    node.commit().unwrap();
    node.flush_to_segments().unwrap();
    node
}

/// Changes the profiles round-robin, 16 per commit.
fn write_round_robin(node: &mut Replica, changes: u64) {
    write_round_robin_from(node, 0, changes);
}

fn write_round_robin_from(node: &mut Replica, first: u64, changes: u64) {
    for change in first..first + changes {
        let document = document(Kind::Profile, &format!("p-{}", change % PROFILES));
        let patch = json!({"spec": {"values": {"change": change}}});
        node.write(DocumentWrite::new(document, ChangeRequest::MergePatch(patch), "ann", 1)).unwrap();
        if change % 16 == 15 {
            node.commit().unwrap();
        }
    }
}
