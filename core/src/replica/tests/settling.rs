//! Settling and reopening cost what changed, also while writes go round many documents.

use super::*;
use crate::log::TAIL_EVENTS_KEPT;

const PROFILES: u64 = 400;

#[test]
fn a_burst_writes_the_record_of_a_document_once_for_several_events() {
    let log = OperationLog::default();
    let mut node = with_profiles(RecordingStore::new(MemoryStore::new(), log.clone()));
    let before = log.operations().len();

    go_round(&mut node, 16 * PROFILES);

    let keys = |operation: &Operation| if let Operation::Apply { keys, .. } = operation { *keys } else { 0 };
    // Tail and runs take some 1,000 keys.
    let written = log.operations()[before..].iter().map(keys).sum::<usize>() as u64;
    assert!(written < 6 * PROFILES, "{written} keys");
}

/// The record of the scope is written while other documents wait for theirs.
#[test]
fn a_replica_that_was_killed_in_a_burst_reads_each_record_about_once() {
    let mut node = with_profiles(MemoryStore::new());
    go_round(&mut node, TAIL_EVENTS_KEPT);
    assert!(node.settle_some().unwrap());
    node.flush_store().unwrap();
    let store = node.store().fork();
    let before = store.reads().records;

    let reopened = open(store, HUB_A, 77);

    let read = reopened.store().reads().records - before;
    assert!(read < 2 * PROFILES, "{read} records");
    same(&node, &reopened);
}

fn with_profiles<S: Store>(store: S) -> Replica<S> {
    let mut node = open(store, HUB_A, 1);
    carry(&enrolled(&[("hub-a", HUB_A)], &[]), &mut node);
    for number in 0..PROFILES {
        put(&mut node, Kind::Profile, "acme", &format!("p-{number}"), profile());
    }
    node.commit().unwrap();
    node.settle().unwrap();
    node
}

/// Changes the profiles in turn, 16 with each commit.
fn go_round(node: &mut Replica, changes: u64) {
    for change in 0..changes {
        let document = document(Kind::Profile, &format!("p-{}", change % PROFILES));
        let patch = json!({"spec": {"values": {"change": change}}});
        node.write(Write::new(document, ChangeRequest::MergePatch(patch), "ann", 1)).unwrap();
        if change % 16 == 15 {
            node.commit().unwrap();
        }
    }
}
