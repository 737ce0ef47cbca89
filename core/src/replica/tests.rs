#![allow(clippy::unwrap_used)]

mod arrival_order;
mod attacks;
mod bounded_history;
mod cloned_node;
mod concurrent_edits;
mod encodings;
mod entries;
mod flushing;
mod forks;
mod large_scopes;
mod large_writes;
mod malformed_events;
mod patches;
mod proofs;
mod properties;
mod revocation_heads;
mod scope_costs;

use serde_json::{Value, json};

use super::integrity::audit::tests::assert_verifies_clean;
use super::*;
use crate::name::{Document, Kind};
use crate::store::{MemoryStore, OperationLog, RecordingStore, ScriptedFailures, StoreOperation};
use crate::testing::{author, carry, enrolled, open, put};

const HUB_A: u16 = 1;
const HUB_B: u16 = 2;
const EDGE: u16 = 3;

/// Returns two hubs and one edge, each of which stores all enrolments.
pub(super) fn fleet() -> (Replica<MemoryStore>, Replica<MemoryStore>, Replica<MemoryStore>) {
    let authority = enrolled(&[("hub-a", HUB_A), ("hub-b", HUB_B)], &[("acme", "store-17", EDGE)]);
    let mut nodes = [HUB_A, HUB_B, EDGE].map(|number| open(MemoryStore::new(), number, u64::from(number)));
    nodes.iter_mut().for_each(|node| {
        carry(&authority, node);
    });
    nodes.into()
}

fn profile() -> Value {
    json!({"spec": {"priority": 100, "selector": {"matchAll": true}, "values": {"pos": {"replicas": 2}}}})
}

pub(super) fn document(kind: Kind, name: &str) -> Document {
    Document::new(kind, "acme", name).unwrap()
}

fn patch(node: &mut Replica, name: &str, patch: Value) {
    let document = document(Kind::Profile, name);
    node.write(DocumentWrite::new(document, ChangeRequest::MergePatch(patch), "ann", 1)).unwrap();
    node.commit().unwrap();
}

fn value(node: &Replica, name: &str, pointer: &str) -> Value {
    let view = node.get(&document(Kind::Profile, name)).unwrap().unwrap();
    view.resource.pointer(pointer).cloned().unwrap_or(Value::Null)
}

pub(super) fn assert_converged(a: &Replica, b: &Replica) {
    assert_eq!(a.scopes().collect::<Vec<_>>(), b.scopes().collect::<Vec<_>>());
    for scope in a.scopes() {
        assert_eq!(a.digest(scope), b.digest(scope), "{scope}");
    }
    for (_, state) in a.documents.storage.catalog.scopes() {
        for (document, _) in state.listed() {
            let [one, other] =
                [a.state(&document), b.state(&document)].map(|state| state.unwrap().unwrap_or_default());
            assert_eq!(one, other, "{document}");
        }
    }
    assert_verifies_clean(a);
    assert_verifies_clean(b);
}

#[test]
fn a_write_at_one_hub_reaches_the_other_hub_and_the_edge() {
    let (mut a, mut b, mut edge) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    assert!(a.get(&document(Kind::Profile, "store-base")).unwrap().is_some());
    assert_eq!(a.vector(&document(Kind::Profile, "store-base").scope()).events(), 0, "staged is not shown");
    a.commit().unwrap();
    carry(&a, &mut b);
    carry(&b, &mut edge);
    assert_eq!(value(&edge, "store-base", "/spec/values/pos/replicas"), json!(2));
    assert_converged(&a, &b);
    assert_converged(&b, &edge);
    assert_eq!(carry(&a, &mut b).accepted, 0);
}

#[test]
fn partitioned_hubs_merge_distinct_fields_and_report_the_conflict() {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    carry(&a, &mut b);
    patch(&mut a, "store-base", json!({"spec": {"values": {"pos": {"replicas": 3}, "dns": "x"}}}));
    patch(&mut b, "store-base", json!({"spec": {"values": {"pos": {"replicas": 4}, "net": "y"}}}));
    carry(&a, &mut b);
    carry(&b, &mut a);
    assert_converged(&a, &b);
    assert_eq!(value(&a, "store-base", "/spec/values/dns"), json!("x"));
    assert_eq!(value(&a, "store-base", "/spec/values/net"), json!("y"));
    let conflicts = a.state(&document(Kind::Profile, "store-base")).unwrap().unwrap().conflicts();
    assert_eq!(conflicts.len(), 1);
    assert_eq!(conflicts[0].path, "/spec/values/pos/replicas");
    assert_eq!(a.conflicted(), [document(Kind::Profile, "store-base")]);
    patch(&mut a, "store-base", json!({"spec": {"values": {"unrelated": 1}}}));
    assert_eq!(a.conflicted().len(), 1, "a patch elsewhere confirms nothing");
    let acknowledge = ChangeRequest::Acknowledge(vec![]);
    a.write(DocumentWrite::new(document(Kind::Profile, "store-base"), acknowledge, "ann", 2)).unwrap();
    a.commit().unwrap();
    carry(&a, &mut b);
    assert!(b.conflicted().is_empty());
    assert_converged(&a, &b);
}

#[test]
fn replica_reopens_to_the_same_state_flushed_or_not() {
    let (mut a, mut b, _) = fleet();
    for round in 0..20 {
        put(&mut a, Kind::Profile, "acme", &format!("p-{}", round % 5), profile());
        patch(&mut a, &format!("p-{}", round % 5), json!({"spec": {"values": {"round": round}}}));
        if round == 10 {
            a.flush_to_segments().unwrap();
        }
    }
    let store = a.store().fork();
    let reopened = open(store, HUB_A, 77);
    assert_converged(&a, &reopened);
    assert_eq!(a.position(), reopened.position());
    let labels = LabelSelector::new();
    assert_eq!(reopened.list(Kind::Profile, Some("acme"), &labels).unwrap().len(), 5);
    carry(&reopened, &mut b);
    assert_converged(&reopened, &b);
}

#[test]
fn shared_log_larger_than_a_batch_is_flushed_in_parts() {
    let (mut a, ..) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    // Each commit fills its own segment, and there are more segments than a batch may have keys.
    let commits = crate::store::BATCH_KEYS_MAX + 50;
    for round in 0..commits {
        let note = format!("{round:05000}");
        patch(&mut a, "store-base", json!({"spec": {"values": {"note": note}}}));
    }
    a.flush_to_segments().unwrap();
    assert_eq!(a.documents.storage.log.tail().count(), 0);
    let reopened = open(a.store().fork(), HUB_A, 77);
    assert_converged(&a, &reopened);
    assert_eq!(a.position(), reopened.position());
    let history = reopened.history(&document(Kind::Profile, "store-base")).unwrap();
    assert_eq!(history.len(), commits + 1);
}

#[test]
fn a_crash_loses_only_uncommitted_events() {
    let (mut a, ..) = fleet();
    put(&mut a, Kind::Profile, "acme", "kept", profile());
    a.commit().unwrap();
    put(&mut a, Kind::Profile, "acme", "lost", profile());
    let reopened = open(a.store().fork(), HUB_A, 78);
    assert!(reopened.get(&document(Kind::Profile, "kept")).unwrap().is_some());
    assert!(reopened.get(&document(Kind::Profile, "lost")).unwrap().is_none());
}

#[test]
fn unauthorised_write_is_rejected_without_a_trace() {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    // The edge's key writes a profile through a client that skips the permission check.
    let mut rogue = open(MemoryStore::new(), EDGE, 9);
    carry(&a, &mut rogue);
    rogue
        .documents
        .storage
        .authority
        .enrol(author(EDGE), crate::authority::Enrolment::Hub { name: "hub-a".into() });
    patch(&mut rogue, "store-base", json!({"spec": {"values": {"pos": {"replicas": 99}}}}));
    let position = a.position();
    let profiles = rogue.log(&document(Kind::Profile, "store-base").scope(), 0, usize::MAX).unwrap().entries;
    let records: Vec<_> = profiles.iter().map(|entry| entry.bytes.clone()).collect();
    let merged = a.merge(&records).unwrap();
    let refused: Vec<_> =
        merged.refused.iter().map(|refusal| (refusal.chain.author, refusal.reason)).collect();
    assert_eq!((merged.accepted, refused), (0, vec![(author(EDGE), RefusalReason::NotAllowed)]));
    a.commit().unwrap();
    assert_eq!(a.position(), position);
    patch(&mut a, "store-base", json!({"spec": {"values": {"pos": {"replicas": 3}}}}));
    carry(&a, &mut b);
    assert_eq!(value(&b, "store-base", "/spec/values/pos/replicas"), json!(3));
    assert_converged(&a, &b);
    let direct = DocumentWrite::new(document(Kind::Machine, "store-17.m1"), ChangeRequest::Delete, "ann", 1);
    assert!(matches!(a.write(direct), Err(WriteError::Forbidden(_))));
}

#[test]
fn revocation_invalidates_events_beyond_its_cutoff() {
    let (mut a, _, mut edge) = fleet();
    put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"os": "linux"}}));
    edge.commit().unwrap();
    carry(&edge, &mut a);
    let machine = document(Kind::Machine, "store-17.m1");
    assert!(a.get(&machine).unwrap().is_some());
    let mut authority = open(MemoryStore::new(), crate::testing::AUTHORITY, 5);
    carry(&a, &mut authority);
    put(&mut authority, Kind::Revocation, "", "r1", json!({"spec": {"key": author(EDGE).to_string()}}));
    authority.commit().unwrap();
    carry(&authority, &mut a);
    assert!(a.get(&machine).unwrap().is_none());
    assert!(authority.get(&machine).unwrap().is_none(), "the order of arrival does not matter");
    assert_converged(&a, &authority);
}

#[test]
fn crash_during_a_flush_loses_no_effect_of_a_revocation() {
    let (mut a, _, mut edge) = fleet();
    for number in 0..3 {
        put(
            &mut edge,
            Kind::Machine,
            "acme",
            &format!("store-17.m{number}"),
            json!({"spec": {"os": "linux"}}),
        );
        put(&mut a, Kind::Profile, "acme", &format!("p-{number}"), profile());
    }
    edge.commit().unwrap();
    a.commit().unwrap();
    carry(&edge, &mut a);
    a.flush_to_segments().unwrap();
    patch(&mut a, "p-0", json!({"spec": {"priority": 1}}));
    let mut authority = open(MemoryStore::new(), crate::testing::AUTHORITY, 5);
    carry(&a, &mut authority);
    put(&mut authority, Kind::Revocation, "", "r1", json!({"spec": {"key": author(EDGE).to_string()}}));
    authority.commit().unwrap();
    carry(&authority, &mut a);
    let reopened = |store: MemoryStore, boot| {
        let reopened = open(store, HUB_A, boot);
        assert!(reopened.get(&document(Kind::Machine, "store-17.m0")).unwrap().is_none());
        assert_converged(&copy_of(&authority), &reopened);
    };
    let mut parts = 0;
    loop {
        parts += 1;
        reopened(a.store().fork(), 100 + parts);
        reopened(a.store().fork_applied(), 200 + parts);
        let replica: &mut Replica = &mut a;
        if !replica.documents.flush_oldest(crate::log::LogSize { events: 1, bytes: 1 }).unwrap() {
            break;
        }
    }
    assert!(parts > 2, "the fleet and the profiles were settled in {parts} parts");
}

/// Returns a new replica that is fully synced from `other`.
fn copy_of(other: &Replica<MemoryStore>) -> Replica<MemoryStore> {
    let mut replica = open(MemoryStore::new(), HUB_B, 300);
    carry(other, &mut replica);
    replica
}

#[test]
fn checkpoint_prunes_compacted_events_and_a_new_replica_syncs_the_rest() {
    let (mut a, mut b, mut edge) = fleet();
    for round in 0..100 {
        put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": round.to_string()}}));
        put(&mut edge, Kind::Machine, "acme", "store-17.m2", json!({"spec": {"model": round.to_string()}}));
        edge.commit().unwrap();
    }
    carry(&edge, &mut a);
    let machine = document(Kind::Machine, "store-17.m1");
    edge.checkpoint(&machine, 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.flush_to_segments().unwrap();
    assert_eq!(edge.history(&machine).unwrap().len(), 1);
    carry(&edge, &mut a);
    carry(&edge, &mut b);
    assert_converged(&edge, &b);
    assert_eq!(edge.digest(&machine.scope()), a.digest(&machine.scope()));
    assert_eq!(a.get(&machine).unwrap().unwrap().resource, b.get(&machine).unwrap().unwrap().resource);
    put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": "after"}}));
    edge.commit().unwrap();
    carry(&edge, &mut b);
    carry(&b, &mut a);
    assert_eq!(a.get(&machine).unwrap().unwrap().resource, b.get(&machine).unwrap().unwrap().resource);
    assert_eq!(edge.digest(&machine.scope()), a.digest(&machine.scope()));
    let reopened = open(edge.store().fork(), EDGE, 99);
    assert_converged(&reopened, &b);
}

#[test]
fn restored_and_copied_disks_are_ordinary_concurrent_authors() {
    let (mut a, _, mut edge) = fleet();
    put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": "yesterday"}}));
    edge.commit().unwrap();
    let backup = edge.store().fork();
    put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": "today"}}));
    edge.commit().unwrap();
    carry(&edge, &mut a);
    let mut restored = open(backup, EDGE, 50);
    put(&mut restored, Kind::Machine, "acme", "store-17.m2", json!({"spec": {"model": "restored"}}));
    put(&mut restored, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"os": "restored"}}));
    restored.commit().unwrap();
    carry(&restored, &mut a);
    carry(&a, &mut restored);
    assert_converged(&a, &restored);
    carry(&a, &mut edge);
    assert_converged(&a, &edge);
    let view = a.get(&document(Kind::Machine, "store-17.m1")).unwrap().unwrap();
    assert_eq!(view.resource.pointer("/spec/os"), Some(&json!("restored")));
}

#[test]
fn early_events_request_dependencies_and_invalid_ones_end_the_session() {
    let (mut a, mut b, edge) = fleet();
    put(&mut a, Kind::Profile, "acme", "p", profile());
    a.commit().unwrap();
    patch(&mut a, "p", json!({"spec": {"priority": 5}}));
    let scope = document(Kind::Profile, "p").scope();
    let entries = a.log(&scope, 0, usize::MAX).unwrap().entries;
    let merged = b.merge(&[&entries[1].bytes]).unwrap();
    assert!(matches!(merged.wanted[..], [MissingPrerequisite::Chain { from_seq: 1, to_seq: 1, .. }]));
    let mut stranger = open(MemoryStore::new(), 9, 9);
    let merged = stranger.merge(&[&entries[0].bytes]).unwrap();
    assert!(matches!(merged.wanted[..], [MissingPrerequisite::Enrolment { .. }]));
    let mut forged = entries[0].bytes.to_vec();
    let last = forged.len() - 1;
    forged[last] ^= 1;
    assert!(matches!(b.merge(&[&forged]), Err(MergeError::Violation(ProtocolViolation::Signature(_)))));
    assert!(matches!(
        b.merge(&[b"\x01nonsense"]),
        Err(MergeError::Violation(ProtocolViolation::Malformed(_)))
    ));
    assert_eq!(b.merge(&[&entries[0].bytes, &entries[1].bytes]).unwrap().accepted, 2);
    b.commit().unwrap();
    drop(edge);
    assert_converged(&a, &b);
}

#[test]
fn changes_are_reported_in_order_and_only_when_durable() {
    let (mut a, ..) = fleet();
    let before = a.position();
    put(&mut a, Kind::Profile, "acme", "p", profile());
    assert!(a.changes(before, 10).unwrap().is_empty());
    a.commit().unwrap();
    let changes = a.changes(before, 10).unwrap();
    assert_eq!(changes.len(), 1);
    assert!(changes[0].created && !changes[0].deleted);
    a.write(DocumentWrite::new(document(Kind::Profile, "p"), ChangeRequest::Delete, "ann", 1)).unwrap();
    a.commit().unwrap();
    assert!(a.changes(changes[0].position, 10).unwrap()[0].deleted);
    assert!(a.get(&document(Kind::Profile, "p")).unwrap().is_none());
    put(&mut a, Kind::Profile, "acme", "p", profile());
    a.commit().unwrap();
    assert_eq!(a.state(&document(Kind::Profile, "p")).unwrap().unwrap().incarnation(), 2);
}

#[test]
fn evicted_scope_leaves_no_records_and_can_be_synced_again() {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "p", profile());
    a.commit().unwrap();
    carry(&a, &mut b);
    let scope = document(Kind::Profile, "p").scope();
    b.forget(&scope).unwrap();
    assert!(b.get(&document(Kind::Profile, "p")).unwrap().is_none());
    assert_eq!(b.scopes().filter(|held| **held == scope).count(), 0);
    carry(&a, &mut b);
    assert_converged(&a, &b);
    let reopened = open(b.store().fork(), HUB_B, 60);
    assert_converged(&a, &reopened);
}

#[test]
fn fully_compacted_chain_is_sent_as_a_gap() {
    let (mut a, mut b, mut edge) = fleet();
    put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"model": "x"}}));
    edge.commit().unwrap();
    let mut edge = open(edge.store().fork(), EDGE, 99);
    let machine = document(Kind::Machine, "store-17.m1");
    edge.checkpoint(&machine, 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.compact().unwrap();
    let merged = carry(&edge, &mut a);
    assert_eq!((merged.wanted, merged.accepted), (vec![], 1));
    assert_converged(&edge, &a);
    let merged = carry(&a, &mut b);
    assert_eq!((merged.wanted, merged.accepted), (vec![], 1), "a relay tells it as well");
    assert_converged(&edge, &b);
}

/// Copies the files of a directory, not its sub-directories' sub-directories.
fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        if file.file_type().unwrap().is_dir() {
            copy_dir(&file.path(), &to.join(file.file_name()))
        } else {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
}

#[test]
fn files_copied_at_an_fsync_contain_every_acknowledged_write() {
    use crate::store::{DiskOptions, DiskStore};
    let dir = tempfile::tempdir().unwrap();
    let store = DiskStore::open(&dir.path().join("live"), DiskOptions::default()).unwrap();
    let mut node = open(store, crate::testing::AUTHORITY, 1);
    for round in 0..12 {
        for name in 0..=round {
            put(&mut node, Kind::Profile, "acme", &format!("p-{name}"), profile());
            patch(&mut node, &format!("p-{name}"), json!({"spec": {"values": {"round": round}}}));
        }
        if round % 4 == 3 {
            node.flush_to_segments().unwrap();
            // The next commit also makes the flushed segments durable.
            patch(&mut node, "p-0", json!({"spec": {"values": {"settled": round}}}));
        }
        let copy = dir.path().join(format!("copy-{round}"));
        copy_dir(&dir.path().join("live"), &copy);
        let reopened = DiskStore::open(&copy, DiskOptions::default()).unwrap();
        assert_converged(&node, &open(reopened, crate::testing::AUTHORITY, 100 + round));
    }
}

#[test]
fn writes_are_acknowledged_only_after_a_successful_fsync() {
    let log = OperationLog::default();
    let mut node = open(RecordingStore::new(MemoryStore::new(), log.clone()), crate::testing::AUTHORITY, 1);
    for round in 0..5 {
        put(&mut node, Kind::Profile, "acme", &format!("p-{round}"), profile());
        node.commit().unwrap();
        log.note("acknowledged");
    }
    let operations = log.operations();
    let mut unflushed = false;
    for operation in &operations {
        match operation {
            StoreOperation::Apply { .. } => unflushed = true,
            StoreOperation::Flush => unflushed = false,
            StoreOperation::Note(_) => {
                assert!(!unflushed, "acknowledged before it was flushed: {operations:?}")
            }
            StoreOperation::Failed => panic!("nothing was to fail"),
        }
    }
    let faults = ScriptedFailures { flush: Some(2), ..ScriptedFailures::default() };
    let mut node =
        open(RecordingStore::with_faults(MemoryStore::new(), log, faults), crate::testing::AUTHORITY, 1);
    put(&mut node, Kind::Profile, "acme", "p", profile());
    assert!(node.commit().is_err(), "the second flush fails; the first made the store");
    assert!(node.commit().is_err() || node.position() == 0, "a failed flush is never treated as done");
    assert_eq!(node.position(), 0);
    let again = DocumentWrite::new(document(Kind::Profile, "p"), ChangeRequest::Delete, "ann", 1);
    assert!(matches!(node.write(again), Err(WriteError::Store(_))));
}

#[test]
fn site_accepts_profiles_once_their_hub_is_enrolled() {
    let authority = enrolled(&[("hub-a", HUB_A)], &[("acme", "store-18", 4)]);
    let mut hub = open(MemoryStore::new(), HUB_A, 1);
    carry(&authority, &mut hub);
    put(&mut hub, Kind::Profile, "acme", "store-base", profile());
    hub.commit().unwrap();
    let mut site = open(MemoryStore::new(), 4, 7);
    for (scope, wanted) in [("profiles/acme", 1), ("fleet", 0), ("profiles/acme", 0)] {
        let entries = hub.log(&scope.parse().unwrap(), 0, usize::MAX).unwrap().entries;
        let records: Vec<_> = entries.iter().map(|entry| entry.bytes.clone()).collect();
        assert_eq!(site.merge(&records).unwrap().wanted.len(), wanted, "{scope}");
        site.commit().unwrap();
    }
    assert_eq!(value(&site, "store-base", "/spec/values/pos/replicas"), json!(2));
}

#[test]
fn the_last_changes_are_found_by_position() {
    let (mut hub, ..) = fleet();
    for name in ["store-base", "depots"] {
        put(&mut hub, Kind::Profile, "acme", name, profile());
    }
    put(&mut hub, Kind::App, "acme", "pos", json!({"spec": {}}));
    hub.commit().unwrap();
    patch(&mut hub, "store-base", json!({"spec": {"priority": 7}}));
    let kinds = [Kind::Profile, Kind::App];
    let last = hub.last_changed(&kinds, 2);
    let names: Vec<&str> = last.iter().map(|(_, document)| document.name()).collect();
    assert_eq!(names, ["store-base", "pos"]);
    let (position, document) = &last[0];
    let found = hub.event_at(&document.scope(), *position).unwrap().unwrap();
    assert_eq!((found.event.header().author_seq, found.position), (3, *position));
    assert!(hub.event_at(&document.scope(), position + 1).unwrap().is_none());
    assert!(hub.event_at(&Scope::fleet(), *position).unwrap().is_none(), "another scope's");
}

#[test]
#[ignore = "second tier: large"]
fn flush_work_per_commit_and_shared_log_length_are_bounded() {
    let (mut a, mut b, _) = fleet();
    let log = OperationLog::default();
    let mut c = open(RecordingStore::new(MemoryStore::new(), log.clone()), HUB_B, 9);
    carry(&a, &mut c);
    let mut settled_most = 0;
    let mut keys_most = 0;
    let mut tail_most = 0;
    for round in 0..9_000u32 {
        // Every commit changes another of 700 documents, in one of 351 scopes.
        let name = format!("d{}", round % 350);
        match round % 3 {
            0 => put(&mut c, Kind::App, "acme", &name, json!({"spec": {"description": round.to_string()}})),
            _ => put(
                &mut c,
                Kind::Profile,
                "acme",
                &name,
                json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": {"round": round}}}),
            ),
        };
        let before = c.documents.storage.log.tail().count();
        let noted = log.operations().len();
        c.commit().unwrap();
        let after = c.documents.storage.log.tail().count();
        settled_most = settled_most.max(before + 1 - after);
        tail_most = tail_most.max(after);
        let operations = log.operations();
        let keys = operations[noted..].iter().map(|operation| match operation {
            StoreOperation::Apply { keys, .. } => *keys,
            _ => 0,
        });
        keys_most = keys_most.max(keys.sum::<usize>());
    }
    assert!((1..=512).contains(&settled_most), "{settled_most} entries in one commit");
    assert!(keys_most <= 3 * 512 + 64, "{keys_most} keys in one commit");
    assert!(tail_most <= 8 * 701 + 64, "{tail_most} entries");
    while c.flush_oldest().unwrap() {}
    assert_eq!(c.documents.storage.log.tail().count(), 0, "an idle node settles the rest");
    carry(&c, &mut a);
    carry(&a, &mut b);
    assert_converged(&c, &b);
}

#[test]
#[ignore = "second tier: large"]
fn documents_and_log_are_consistent_after_a_crash_at_any_point() {
    let (a, ..) = fleet();
    for applies in [3, 40, 1_100, 1_290, 1_291, 1_292, 1_293, 1_294, 1_295, 1_296, 1_297] {
        let faults = ScriptedFailures { apply: Some(applies), ..ScriptedFailures::default() };
        let store = RecordingStore::with_faults(MemoryStore::new(), OperationLog::default(), faults);
        let mut torn = open(store, HUB_A, 100);
        carry_committed(&a, &mut torn);
        let mut reference = open(MemoryStore::new(), HUB_A, 100);
        carry(&a, &mut reference);
        let mut last = None;
        for round in 0..1_400u32 {
            let name = format!("d{}", round % 50);
            let spec =
                json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": {"round": round}}});
            put(&mut torn, Kind::Profile, "acme", &name, spec.clone());
            let is_torn = torn.commit().is_err();
            if is_torn {
                last = Some((name, spec));
                break;
            }
            put(&mut reference, Kind::Profile, "acme", &name, spec);
            reference.commit().unwrap();
        }
        let nothing = RecordingStore::new(MemoryStore::new(), OperationLog::default());
        let mut disk = std::mem::replace(torn.documents.storage.log.store_mut(), nothing).into_inner();
        disk.crash_keeping(usize::MAX);
        let reopened = open(disk, HUB_A, 101);
        let scope = document(Kind::Profile, "d0").scope();
        if reopened.digest(&scope) != reference.digest(&scope) {
            // The failed commit may have survived, but only as a whole.
            let (name, spec) = last.expect("only the committed events are there");
            put(&mut reference, Kind::Profile, "acme", &name, spec);
            reference.commit().unwrap();
        }
        assert_converged(&reopened, &reference);
    }
}

fn carry_committed(from: &Replica<MemoryStore>, to: &mut Replica) {
    for scope in from.scopes() {
        let entries = from.log(scope, 0, usize::MAX).unwrap().entries;
        let records: Vec<_> = entries.iter().map(|entry| entry.bytes.clone()).collect();
        to.merge(&records).unwrap();
    }
    to.commit().unwrap();
}
