//! Alternative histories forged with a revoked key, when the revocation pins the valid history by its head ids.

use proptest::prelude::*;

use super::*;
use crate::authority::{RevocationCutoffs, RevocationList};
use crate::document::Effect;
use crate::event::{ChainId, Event};
use crate::testing::{AUTHORITY, boot};

const HUB_C: u16 = 4;
const NODE: u16 = 20;
const FORGED_NODE: u16 = 21;

type RevocationTestReplica = Replica<MemoryStore>;

fn profiles() -> Scope {
    document(Kind::Profile, "store-base").scope()
}

fn chain() -> ChainId {
    ChainId { author: author(HUB_B), boot: boot(u64::from(HUB_B)) }
}

fn set(node: &mut RevocationTestReplica, field: &str, value: u64) {
    patch(node, "store-base", json!({"spec": {"values": {field: value}}}));
}

fn get(node: &RevocationTestReplica, field: &str) -> Value {
    value(node, "store-base", &format!("/spec/values/{field}"))
}

fn enrol(node: &mut RevocationTestReplica, key: u16) {
    let spec = json!({"key": author(key).to_string(), "role": "edge", "node": format!("n{key}")});
    put(node, Kind::Member, "acme", &format!("store-17.n{key}"), json!({ "spec": spec }));
    node.commit().unwrap();
}

/// Returns a clone of hub B that continues in its writer epoch.
fn copy(b: &RevocationTestReplica) -> RevocationTestReplica {
    open(b.store().fork(), HUB_B, u64::from(HUB_B))
}

/// Revokes hub B, pinning the heads that this replica stores of its chains.
fn revoke(authority: &mut RevocationTestReplica, name: &str) {
    let key = author(HUB_B);
    for (list, part) in authority.written_by(&key).lists().iter().zip(1..) {
        let mut spec = json!(list);
        spec["key"] = json!(key.to_string());
        spec["heads"] = json!(authority.heads_that_stand(&key, list).unwrap());
        put(authority, Kind::Revocation, "", &format!("{name}.{part}"), json!({ "spec": spec }));
    }
    authority.commit().unwrap();
}

/// Syncs all pairs of replicas for several rounds.
fn exchange(nodes: &mut [&mut RevocationTestReplica]) {
    let count = nodes.len();
    for _ in 0..5 {
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            if let Ok([from, to]) = nodes.get_disjoint_mut([from, to]) {
                carry(from, to);
            }
        }
    }
}

/// Returns the authority and hub A, with hub B's events in several scopes, and a clone of B taken before most of them.
fn written(events: u64) -> (RevocationTestReplica, RevocationTestReplica, RevocationTestReplica) {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    carry(&a, &mut b);
    set(&mut b, "first", 1);
    let forger = copy(&b);
    (0..events).for_each(|value| set(&mut b, "honest", value));
    enrol(&mut b, NODE);
    carry(&b, &mut a);
    let mut authority = open(MemoryStore::new(), AUTHORITY, 9);
    carry(&a, &mut authority);
    (authority, a, forger)
}

fn forge(forger: &mut RevocationTestReplica, events: u64) {
    (0..events).for_each(|value| set(forger, "forged", value));
    enrol(forger, FORGED_NODE);
}

fn assert_honest_history_wins(node: &RevocationTestReplica, honest: u64) {
    assert_eq!((get(node, "first"), get(node, "honest")), (json!(1), json!(honest)));
    assert_eq!(get(node, "forged"), Value::Null);
    let authority = node.authority();
    assert!(authority.is_revoked(&author(HUB_B)));
    assert_eq!(authority.counted(&author(NODE)).count(), 1, "earlier enrolments stay");
    assert_eq!(authority.counted(&author(FORGED_NODE)).count(), 0);
}

#[test]
fn forged_history_of_a_revoked_key_does_not_undo_valid_events() {
    // The forged history is as long as the real one, shorter, or longer.
    for forged in [3, 1, 9] {
        let (mut authority, mut a, mut forger) = written(3);
        revoke(&mut authority, "r1");
        let mut site = open(MemoryStore::new(), NODE, 1);
        carry(&authority, &mut a);
        carry(&a, &mut site);
        forge(&mut forger, forged);
        // A compromised edge sends it to all its peers.
        let mut edge = open(MemoryStore::new(), EDGE, 1);
        carry(&forger, &mut edge);
        for node in [&mut authority, &mut a, &mut site] {
            exchange(&mut [node, &mut edge]);
            assert_eq!(node.authority().fork(&profiles(), &chain()), Some(2));
            assert_honest_history_wins(node, 2);
            assert!(!node.is_faulty(&profiles()), "nothing is missing here");
        }
        let mut newcomer = open(MemoryStore::new(), 30, 1);
        carry(&a, &mut newcomer);
        assert_honest_history_wins(&newcomer, 2);
        exchange(&mut [&mut a, &mut edge, &mut site]);
        for node in [&authority, &site, &newcomer, &edge] {
            assert_converged(&a, node);
        }
        assert_converged(&a, &open(a.store().fork(), HUB_A, 77));
    }
}

#[test]
fn replica_that_received_the_forged_history_first_gets_the_pinned_one() {
    for knows_revocation in [false, true] {
        let (mut authority, mut a, mut forger) = written(5);
        forge(&mut forger, 7);
        let mut c = open(MemoryStore::new(), HUB_C, 1);
        carry(&forger, &mut c);
        assert_eq!(get(&c, "forged"), json!(6));
        revoke(&mut authority, "r1");
        if knows_revocation {
            let fleet_log = authority.log(&Scope::fleet(), 0, usize::MAX).unwrap().entries;
            let records: Vec<_> = fleet_log.into_iter().map(|entry| entry.bytes).collect();
            c.merge(&records).unwrap();
            c.commit().unwrap();
        }
        carry(&c, &mut authority);
        carry(&authority, &mut c);
        assert!(c.is_faulty(&profiles()), "it says that something is missing");
        c = open(c.store().fork(), HUB_C, 2);
        assert!(c.is_faulty(&profiles()), "also when it was started again");
        carry(&authority, &mut c);
        assert_honest_history_wins(&c, 4);
        assert!(!c.is_faulty(&profiles()));
        exchange(&mut [&mut authority, &mut a, &mut c]);
        // A new hub that syncs from this log also receives the forged history first.
        let mut newcomer = open(MemoryStore::new(), 30, 1);
        (0..3).for_each(|_| drop(carry(&c, &mut newcomer)));
        for node in [&a, &c, &newcomer] {
            assert_honest_history_wins(node, 4);
            assert_converged(&authority, node);
        }
        assert_converged(&c, &open(c.store().fork(), HUB_C, 3));
        c.compact().unwrap();
        c.scrub_scope(&profiles()).unwrap().unwrap();
        assert_converged(&authority, &c);
    }
}

#[test]
#[ignore = "second tier: large"]
fn branch_longer_than_the_stray_buffer_arrives_in_several_responses() {
    let (_, _, mut forger) = written(1);
    let mut b = copy(&forger);
    let note = |value: u64| {
        let change = ChangeRequest::MergePatch(json!({"spec": {"values": {"honest": value}}}));
        DocumentWrite::new(document(Kind::Profile, &format!("p{}", value % 50)), change, "ann", 1)
    };
    (0..50).for_each(|value| drop(put(&mut b, Kind::Profile, "acme", &format!("p{value}"), profile())));
    (0..4_200).for_each(|value| drop(b.write(note(value)).unwrap()));
    b.commit().unwrap();
    let mut authority = open(MemoryStore::new(), AUTHORITY, 10);
    carry(&b, &mut authority);
    revoke(&mut authority, "r1");
    forge(&mut forger, 1);
    let mut c = open(MemoryStore::new(), HUB_C, 1);
    carry(&forger, &mut c);
    let mut answers = 0;
    while answers == 0 || c.is_faulty(&profiles()) {
        carry(&authority, &mut c);
        answers += 1;
        assert!(answers < 6, "still missing");
    }
    assert!(answers > 2, "{answers}");
    carry(&c, &mut authority);
    assert_converged(&authority, &c);
}

#[test]
fn events_beyond_the_pinned_heads_are_invalid_on_every_branch() {
    let (mut authority, mut a, _) = written(2);
    let mut b = open(a.store().fork(), HUB_B, u64::from(HUB_B));
    revoke(&mut authority, "r1");
    carry(&authority, &mut a);
    let mut other = copy(&b);
    set(&mut b, "late", 1);
    set(&mut other, "later", 1);
    carry(&b, &mut a);
    carry(&other, &mut a);
    assert_eq!(a.authority().fork(&profiles(), &chain()), Some(4));
    assert_eq!((get(&a, "late"), get(&a, "later"), get(&a, "honest")), (Value::Null, Value::Null, json!(1)));
    let history = a.history(&document(Kind::Profile, "store-base")).unwrap();
    assert!(history.iter().any(|row| row.effect == Effect::Forked));
}

#[test]
fn known_fork_limits_a_revocation_and_a_later_found_one_does_not() {
    let (_, mut a, mut forger) = written(4);
    let mut early = copy(&forger);
    // This clone forks after the third event.
    let mut trunk = copy(&forger);
    (0..2).for_each(|value| set(&mut trunk, "honest", value));
    let mut late = copy(&trunk);
    set(&mut trunk, "one", 1);
    set(&mut late, "other", 1);
    let mut authority = open(MemoryStore::new(), AUTHORITY, 11);
    carry(&trunk, &mut authority);
    carry(&late, &mut authority);
    assert_eq!(authority.authority().fork(&profiles(), &chain()), Some(4));
    revoke(&mut authority, "r1");
    set(&mut early, "early", 1);
    exchange(&mut [&mut authority, &mut early]);
    assert_eq!(authority.authority().fork(&profiles(), &chain()), Some(2));
    assert_eq!((get(&authority, "honest"), get(&authority, "early")), (json!(1), Value::Null));
    // A second revocation keeps the same events valid.
    revoke(&mut authority, "r2");
    assert_eq!(get(&authority, "honest"), json!(1));
    forge(&mut forger, 1);
    exchange(&mut [&mut authority, &mut a, &mut forger]);
    assert_eq!(get(&a, "honest"), json!(1));
    assert_converged(&authority, &a);
}

#[test]
fn versions_without_pinned_heads_read_the_same_revocation_list() {
    let (mut authority, ..) = written(2);
    revoke(&mut authority, "r1");
    let history = authority.history(&Document::new(Kind::Revocation, "", "r1.1").unwrap()).unwrap();
    let event = &history[0].event;
    let is_name = |operation: &crate::event::RegisterOperation| operation.path().starts_with("/spec/heads/");
    assert!(event.operations().iter().any(is_name));
    let others = event.operations().iter().filter(|operation| !is_name(operation)).cloned().collect();
    let without = Event::new(event.header().clone(), others);
    assert_eq!(RevocationList::in_event(event), RevocationList::in_event(&without));
    assert_eq!(RevocationList::in_event(event), authority.written_by(&author(HUB_B)).lists()[0]);
    assert_eq!(
        authority.heads_that_stand(&author(NODE), &RevocationCutoffs::default().lists()[0]).unwrap().len(),
        0
    );
}

#[derive(Debug, Clone)]
enum RevocationAction {
    Copy { who: usize, value: u8 },
    Honest { who: usize, value: u8 },
    Revoke,
    Carry { from: usize, to: usize },
    Reopen { who: usize },
}

fn act() -> impl Strategy<Value = RevocationAction> {
    prop_oneof![
        4 => (0..3usize, any::<u8>()).prop_map(|(who, value)| RevocationAction::Copy { who, value }),
        2 => (3..5usize, any::<u8>()).prop_map(|(who, value)| RevocationAction::Honest { who, value }),
        1 => Just(RevocationAction::Revoke),
        7 => (0..6usize, 0..6usize).prop_map(|(from, to)| RevocationAction::Carry { from, to }),
        1 => (3..5usize).prop_map(|who| RevocationAction::Reopen { who }),
    ]
}

fn perform(nodes: &mut [RevocationTestReplica], act: &RevocationAction, number: usize) {
    match *act {
        RevocationAction::Copy { who, value } => {
            let change = json!({"spec": {"values": {format!("c{}", value % 3): value}}});
            let write = ChangeRequest::MergePatch(change);
            let outcome =
                nodes[who].write(DocumentWrite::new(document(Kind::Profile, "store-base"), write, "ann", 1));
            assert!(
                matches!(outcome, Ok(_) | Err(WriteError::Forked | WriteError::NotFound(_))),
                "{outcome:?}"
            );
            nodes[who].commit().unwrap();
        }
        RevocationAction::Honest { who, value } => {
            let write =
                ChangeRequest::MergePatch(json!({"spec": {"values": {format!("h{}", value % 3): value}}}));
            let outcome =
                nodes[who].write(DocumentWrite::new(document(Kind::Profile, "store-base"), write, "ann", 1));
            assert!(matches!(outcome, Ok(_) | Err(WriteError::NotFound(_))), "{outcome:?}");
            nodes[who].commit().unwrap();
        }
        RevocationAction::Revoke => revoke(&mut nodes[5], &format!("r{number}")),
        RevocationAction::Carry { from, to } => {
            if let Ok([from, to]) = nodes.get_disjoint_mut([from, to]) {
                carry(from, to);
            }
        }
        RevocationAction::Reopen { who } => {
            let key = if who == 3 { HUB_A } else { HUB_C };
            nodes[who] = open(nodes[who].store().fork(), key, 500 + number as u64);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(64)))]

    /// Three clones write in one writer epoch, the authority revokes their key at the branch that it has received, and
    /// all sync.
    #[test]
    fn replicas_converge_whichever_branch_a_revocation_pins(
        acts in prop::collection::vec(act(), 1..40),
    ) {
        let authority = enrolled(&[("hub-a", HUB_A), ("hub-b", HUB_B), ("hub-c", HUB_C)], &[]);
        let mut b = open(MemoryStore::new(), HUB_B, u64::from(HUB_B));
        carry(&authority, &mut b);
        put(&mut b, Kind::Profile, "acme", "store-base", profile());
        b.commit().unwrap();
        let mut nodes: Vec<RevocationTestReplica> = (0..3).map(|_| copy(&b)).collect();
        for (key, run) in [(HUB_A, 70), (HUB_C, 71), (AUTHORITY, 72)] {
            let mut honest = open(MemoryStore::new(), key, run);
            carry(&b, &mut honest);
            nodes.push(honest);
        }
        acts.iter().enumerate().for_each(|(number, act)| perform(&mut nodes, act, number));
        exchange(&mut nodes.iter_mut().collect::<Vec<_>>());
        for node in &nodes[1..] {
            assert_converged(&nodes[0], node);
            prop_assert!(!node.is_faulty(&profiles()));
        }
        let mut late = open(MemoryStore::new(), 9, 9);
        (0..3).for_each(|_| drop(carry(&nodes[0], &mut late)));
        assert_converged(&nodes[0], &late);
    }
}
