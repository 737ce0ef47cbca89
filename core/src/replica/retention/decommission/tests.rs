#![allow(clippy::unwrap_used)]
//! Sites are decommissioned and recreated under the same name, and their old data never returns.

use crate::store::Store;
use proptest::prelude::*;
use serde_json::json;
use std::sync::Arc;

use super::*;
use crate::event::record::group::EventGroup;
use crate::name::Kind;
use crate::replica::tests::{assert_converged, document, fleet};
use crate::replica::{ChangeRequest, LabelSelector};
use crate::store::{MemoryStore, OperationLog, RecordingStore, ScriptedFailures};
use crate::testing::{AUTHORITY, author, boot, carry, key, open, put};

const HUB_A: u16 = 1;
const HUB_B: u16 = 2;
const NEW_TILL: u16 = 9;

fn site_scope() -> Scope {
    "sites/acme/store-17".parse().unwrap()
}

/// Opens hub A in the writer epoch `run`, with the authority's key added.
fn with_authority<S: Store>(store: S, run: u64) -> Replica<S> {
    let mut hub = open(store, HUB_A, run);
    hub.add_author(key(AUTHORITY), boot(run));
    hub
}

fn decommission(hub: &mut Replica) -> Result<u64, WriteError> {
    let write = DocumentWrite::new(document(Kind::Site, "store-17"), ChangeRequest::Delete, "mia", 5)
        .because("lease ended");
    let dropped = hub.decommission(&write)?;
    hub.commit().unwrap();
    Ok(dropped)
}

fn note(node: &mut Replica, name: &str) {
    let spec = json!({"reason": "INC-1", "permanent": true, "values": {"note": name}});
    put(node, Kind::Override, "acme", &format!("store-17.{name}"), json!({"spec": spec}));
    node.commit().unwrap();
}

fn machine(till: &mut Replica, name: &str) {
    put(till, Kind::Machine, "acme", &format!("store-17.{name}"), json!({"spec": {"os": "linux"}}));
    till.commit().unwrap();
}

/// Recreates the site, with a node that has a new key.
fn recreate_site(hub: &mut Replica) {
    put(hub, Kind::Site, "acme", "store-17", json!({"spec": {"region": "eu"}}));
    let spec = json!({"key": author(NEW_TILL).to_string(), "role": "edge", "node": "n1"});
    put(hub, Kind::Member, "acme", "store-17.n1", json!({"spec": spec}));
    hub.commit().unwrap();
}

fn names(node: &Replica) -> Vec<String> {
    let of = |kind| node.names(kind, None, &LabelSelector::new()).into_iter();
    let documents = [Kind::Site, Kind::Member, Kind::Override, Kind::Machine].into_iter().flat_map(of);
    documents.map(|document| document.to_string()).collect()
}

#[test]
fn a_decommissioned_site_leaves_every_hub_and_no_peer_brings_it_back() {
    let (a, mut b, mut till) = fleet();
    let mut a = with_authority(a.store().fork(), 5);
    note(&mut a, "door");
    machine(&mut till, "m1");
    carry(&till, &mut a);
    carry(&a, &mut b);
    let held = a.vector(&site_scope()).events();
    assert_eq!(decommission(&mut a).unwrap(), held);
    assert_eq!((names(&a), a.vector(&site_scope()).events(), a.era(&site_scope())), (vec![], 1, 1));
    assert!(a.authority().is_revoked(&till.author()));
    assert!(
        b.vector(&site_scope())
            .iter()
            .all(|(chain, _)| a.is_past(&site_scope(), &chain) && !b.is_past(&site_scope(), &chain))
    );
    assert!(a.vector(&site_scope()).iter().all(|(chain, _)| !a.is_past(&site_scope(), &chain)));

    machine(&mut till, "m2");
    let from_dark = carry(&till, &mut a);
    assert_eq!((from_dark.accepted, from_dark.wanted.len(), from_dark.refused.len()), (0, 0, 0));
    let from_hub = carry(&b, &mut a);
    assert_eq!((from_hub.accepted, from_hub.wanted.len()), (0, 0));
    assert!(from_dark.past > 0 && from_hub.past > 0);
    assert_eq!(names(&a), Vec::<String>::new());
    carry(&a, &mut b);
    assert_converged(&a, &b);
    assert_eq!(b.unknown_when_decommissioned().unwrap(), [], "all of it was known");
    assert_converged(&a, &open(a.store().fork(), HUB_A, 6));

    let history = a.history(&document(Kind::Site, "store-17")).unwrap();
    let header = history[0].event.header();
    assert_eq!((history.len(), header.by.as_str(), header.reason.as_str()), (1, "mia", "lease ended"));
    assert!(matches!(decommission(&mut a), Err(WriteError::NotFound(_))), "there is nothing more to drop");
    let reason = "x".repeat(2_000);
    let write = DocumentWrite::new(document(Kind::Site, "store-17"), ChangeRequest::Delete, "mia", 5)
        .because(&reason);
    assert!(matches!(a.decommission(&write), Err(WriteError::TooLarge { .. })));
}

#[test]
fn only_the_authority_decommissions_a_site() {
    let (mut a, mut b, _) = fleet();
    assert!(matches!(decommission(&mut a), Err(WriteError::UnknownAuthor(_))));
    // A tombstone forged by a hub is not accepted: the receiver requests data that the forger cannot have.
    let mut forger = with_authority(b.store().fork(), 5);
    decommission(&mut forger).unwrap();
    let record = forger.log(&site_scope(), 0, usize::MAX).unwrap().entries.remove(0);
    let LogRecord::Group(group) = LogRecord::decode(forger.fleet(), &record.bytes).unwrap() else { panic!() };
    let event = group.events().next().unwrap();
    let mut header = event.header().clone();
    header.chain.author = author(HUB_A);
    let forged = Arc::new(Event::new(header, event.operations().to_vec()));
    let forged = LogRecord::Group(EventGroup::sign(&key(HUB_A), vec![forged])).encode();
    let merged = b.merge(&[forged]).unwrap();
    assert_eq!((merged.accepted, merged.wanted.len()), (0, 1));
    assert_eq!(b.era(&site_scope()), 0);
    assert!(!names(&b).is_empty());
}

#[test]
fn site_can_be_recreated_under_its_old_name() {
    let (a, mut b, mut old_till) = fleet();
    let mut a = with_authority(a.store().fork(), 5);
    note(&mut a, "old");
    carry(&a, &mut b);
    decommission(&mut a).unwrap();
    // Recreate it in the writer epoch that wrote to the old site.
    recreate_site(&mut a);
    note(&mut a, "new");
    let mut till = open(MemoryStore::new(), NEW_TILL, 1);
    assert!(carry(&a, &mut till).wanted.is_empty());
    machine(&mut till, "m1");
    carry(&till, &mut b);
    carry(&till, &mut a);
    carry(&a, &mut b);
    assert_converged(&a, &b);
    let expected = [
        "Site/acme/store-17",
        "Member/acme/store-17.n1",
        "Override/acme/store-17.new",
        "Machine/acme/store-17.m1",
    ];
    assert_eq!(names(&b), expected);
    machine(&mut old_till, "m9");
    assert_eq!(carry(&old_till, &mut b).accepted, 0);

    // Decommission it again: only one tombstone remains.
    decommission(&mut a).unwrap();
    carry(&a, &mut b);
    assert_converged(&a, &b);
    assert_eq!((b.era(&site_scope()), b.vector(&site_scope()).events()), (2, 1));
    assert!([&old_till, &till].iter().all(|till| b.authority().is_revoked(&till.author())));
    let record = b.log(&site_scope(), 0, usize::MAX).unwrap().entries.remove(0);
    assert!(record.bytes.len() < 1_000, "{} bytes", record.bytes.len());
}

/// An enrolment may name any key.
#[test]
fn decommission_does_not_revoke_keys_of_hubs_or_other_sites() {
    const NEIGHBOUR: u16 = 8;
    let (a, _, till) = fleet();
    let mut a = with_authority(a.store().fork(), 5);
    put(&mut a, Kind::Site, "acme", "store-18", json!({"spec": {"region": "eu"}}));
    let enrolled = [("store-18.n1", NEIGHBOUR), ("store-17.n2", NEIGHBOUR), ("store-17.n3", HUB_B)];
    for (name, number) in enrolled {
        let node = name.split_once('.').unwrap().1;
        let spec = json!({"key": author(number).to_string(), "role": "edge", "node": node});
        put(&mut a, Kind::Member, "acme", name, json!({"spec": spec}));
    }
    a.commit().unwrap();
    decommission(&mut a).unwrap();
    assert!(a.authority().is_revoked(&till.author()));
    assert!([NEIGHBOUR, HUB_B].iter().all(|number| !a.authority().is_revoked(&author(*number))));
}

/// Replayed documents consume positions that have no event. A later event that reused one would count as already
/// applied.
#[test]
fn positions_are_not_reused_after_a_crash_during_decommission() {
    const OUTDATED: usize = 20;
    let (a, mut b, _) = fleet();
    let profile = |number: usize| document(Kind::Profile, &format!("p{number:03}"));
    let spec = |priority: usize| json!({"spec": {"priority": priority, "selector": {"matchAll": true}}});
    let documents = crate::replica::documents::reexecution::DOCUMENTS_AT_ONCE + OUTDATED;
    for number in 0..documents {
        put(&mut b, Kind::Profile, "acme", profile(number).name(), spec(1));
        b.commit().unwrap();
    }
    let mut a = with_authority(a.store().fork(), 5);
    carry(&b, &mut a);
    let mut closed = with_authority(a.store().fork(), 6);
    decommission(&mut closed).unwrap();
    let record = closed.log(&site_scope(), 0, usize::MAX).unwrap().entries.remove(0).bytes;
    let mut authority = open(a.store().fork(), AUTHORITY, 7);
    put(&mut authority, Kind::Revocation, "", "r1", json!({"spec": {"key": author(HUB_B).to_string()}}));
    authority.commit().unwrap();
    carry(&authority, &mut a);
    assert_eq!(a.outdated(), OUTDATED);
    // Receiving one of these again forces the replay of its document.
    let repeated = b.log(&profile(0).scope(), 0, usize::MAX).unwrap().entries;
    let repeated = repeated.into_iter().rev().take(OUTDATED).rev().map(|entry| entry.bytes);
    let records: Vec<_> = repeated.chain([record]).collect();
    for nth in 1.. {
        let faults = ScriptedFailures { apply: Some(nth), ..ScriptedFailures::default() };
        let disk = RecordingStore::with_faults(a.store().fork(), OperationLog::default(), faults);
        let mut hub = open(disk, HUB_A, 8);
        let has_failed = records.iter().any(|record| hub.merge(&[record]).is_err()) || hub.commit().is_err();
        let mut hub = open(hub.store().inner().fork_applied(), HUB_A, 9);
        let last = profile(documents - 1);
        put(&mut hub, Kind::Profile, "acme", last.name(), spec(2));
        hub.commit().unwrap();
        assert!(
            hub.get(&last).unwrap().is_some_and(|view| view.resource["spec"] == spec(2)["spec"]),
            "{nth}"
        );
        if !has_failed {
            assert!(nth > OUTDATED as u64, "{nth}");
            return;
        }
    }
}

#[test]
fn user_changes_unseen_by_the_authority_are_reported() {
    let (a, mut b, _) = fleet();
    let mut a = with_authority(a.store().fork(), 5);
    note(&mut a, "known");
    carry(&a, &mut b);
    note(&mut b, "unknown");
    decommission(&mut a).unwrap();
    carry(&a, &mut b);
    assert_converged(&a, &b);
    let b = open(b.store().fork(), HUB_B, 6);
    let unknown = b.unknown_when_decommissioned().unwrap();
    assert_eq!(
        (unknown.len(), &unknown[0].0, unknown[0].1.count, unknown[0].1.time_ms),
        (1, &site_scope(), 1, 5)
    );
    assert_eq!(unknown[0].1.changes[0].document, "Override/acme/store-17.unknown");
    assert_eq!(a.unknown_when_decommissioned().unwrap(), []);
}

/// The store fails at each batch in turn, both at the decommissioning hub and at one that receives the tombstone.
#[test]
fn crash_during_decommission_leaves_the_whole_site_or_the_tombstone() {
    let (a, b, _) = fleet();
    let mut a = with_authority(a.store().fork(), 5);
    (0..300).for_each(|number| note(&mut a, &format!("n{number}")));
    let mut closed = with_authority(a.store().fork(), 6);
    decommission(&mut closed).unwrap();
    for is_first in [true, false] {
        let mut whole = 0;
        let mut gone = 0;
        for nth in 1.. {
            let faults = ScriptedFailures { apply: Some(nth), ..ScriptedFailures::default() };
            let disk = RecordingStore::with_faults(a.store().fork(), OperationLog::default(), faults);
            let mut hub = with_authority(disk, 7);
            let has_failed = if is_first {
                let write =
                    DocumentWrite::new(document(Kind::Site, "store-17"), ChangeRequest::Delete, "mia", 5);
                hub.decommission(&write).is_err() || hub.commit().is_err()
            } else {
                let record = closed.log(&site_scope(), 0, usize::MAX).unwrap().entries.remove(0);
                hub.merge(&[record.bytes]).is_err() || hub.commit().is_err()
            };
            let mut hub = open(hub.store().inner().fork_applied(), HUB_A, 8);
            match hub.era(&site_scope()) {
                0 => {
                    assert!(names(&hub).len() > 300, "batch {nth}");
                    whole += 1;
                }
                _ => {
                    assert_eq!((names(&hub), hub.vector(&site_scope()).events()), (vec![], 1), "batch {nth}");
                    gone += 1;
                }
            }
            let mut other = open(b.store().fork(), HUB_B, 8);
            carry(&hub, &mut other);
            carry(&other, &mut hub);
            assert_converged(&hub, &other);
            if !has_failed {
                break;
            }
        }
        assert!(whole > 0 && gone > 2, "{whole} {gone}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(48)))]

    /// Syncs with snapshots of hubs from several times, and with edges, in any order and any number of times.
    #[test]
    fn replicas_converge_in_any_sync_order(met in proptest::collection::vec(0usize..6, 0..12)) {
        let (a, b, mut old_till) = fleet();
        let mut a = with_authority(a.store().fork(), 5);
        note(&mut a, "first");
        machine(&mut old_till, "m1");
        carry(&old_till, &mut a);
        let first = a.store().fork();
        decommission(&mut a).unwrap();
        let closed = a.store().fork();
        recreate_site(&mut a);
        note(&mut a, "second");
        let mut till = open(MemoryStore::new(), NEW_TILL, 1);
        carry(&a, &mut till);
        machine(&mut till, "m2");
        carry(&till, &mut a);
        let second = a.store().fork();
        decommission(&mut a).unwrap();
        recreate_site(&mut a);
        note(&mut a, "third");
        let others = [first, closed, second, a.store().fork(), old_till.store().fork(), till.store().fork()];
        let mut node = open(b.store().fork(), HUB_B, 3);
        for who in met.into_iter().chain([3]) {
            carry(&open(others[who].fork(), HUB_A, 9), &mut node);
        }
        assert_converged(&a, &node);
        prop_assert_eq!(node.era(&site_scope()), 2);
    }
}
