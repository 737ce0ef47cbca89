//! Forks: two events signed for one sequence number, by clones of a node that share a writer epoch or by a forger.

use crate::event::record::LogRecord;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::document::Effect;
use crate::event::ChainId;
use crate::event::record::fork::Fork;
use crate::event::version_vector::ChainHead;
use crate::ids::EventId;

/// Returns clones of hub B that continue in its writer epoch.
fn copies<const N: usize>(node: &Replica<MemoryStore>) -> [Replica<MemoryStore>; N] {
    std::array::from_fn(|_| open(node.store().fork(), HUB_B, u64::from(HUB_B)))
}

fn chain() -> ChainId {
    ChainId { author: author(HUB_B), boot: crate::testing::boot(u64::from(HUB_B)) }
}

fn profiles() -> Scope {
    document(Kind::Profile, "store-base").scope()
}

fn set(node: &mut Replica<MemoryStore>, field: &str, value: u64) {
    patch(node, "store-base", json!({"spec": {"values": {field: value}}}));
}

fn get(node: &Replica<MemoryStore>, field: &str) -> Value {
    value(node, "store-base", &format!("/spec/values/{field}"))
}

/// Returns two hubs that share a profile to which hub B has written once.
fn hubs_with_profile() -> (Replica<MemoryStore>, Replica<MemoryStore>) {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    carry(&a, &mut b);
    set(&mut b, "before", 1);
    carry(&b, &mut a);
    (a, b)
}

fn exchange(a: &mut Replica<MemoryStore>, b: &mut Replica<MemoryStore>) {
    for _ in 0..3 {
        carry(a, b);
        carry(b, a);
    }
}

/// Returns the encoding of hub B's last group in a replica's log.
fn last_of_b(node: &Replica<MemoryStore>) -> Arc<[u8]> {
    let entries = node.log(&profiles(), 0, usize::MAX).unwrap().entries;
    entries.iter().rfind(|entry| entry.chain == chain()).unwrap().bytes.clone()
}

fn group(bytes: &[u8]) -> crate::event::record::group::EventGroup {
    match LogRecord::decode(crate::testing::fleet(), bytes).unwrap() {
        LogRecord::Group(group) => group,
        other => panic!("{other:?}"),
    }
}

#[test]
fn false_head_causes_a_bounded_number_of_chain_resends() {
    let (mut a, mut b) = hubs_with_profile();
    (0..40).for_each(|value| set(&mut b, "x", value));
    carry(&b, &mut a);
    let lie: VersionVector = a
        .vector(&profiles())
        .iter()
        .map(|(chain, head)| (chain, ChainHead { id: EventId([7; 32]), ..head }))
        .collect();
    assert!(a.parts_from(&profiles(), &lie).unwrap());
    assert_eq!(a.asking(&profiles()).seq(&chain()), 0, "a peer with the chain is to show it");
    let mut rounds = 0;
    while a.asking(&profiles()).seq(&chain()) == 0 {
        rounds += 1;
        assert!(rounds < 10, "still asked for");
        carry(&b, &mut a);
    }
    assert!(a.parts_from(&profiles(), &lie).unwrap(), "a true one would be found later");
    let [mut one, mut other] = copies(&b);
    set(&mut one, "one", 1);
    set(&mut other, "other", 1);
    carry(&one, &mut a);
    carry(&other, &mut a);
    assert_eq!(a.authority().fork(&profiles(), &chain()), Some(42));
}

#[test]
fn events_before_a_fork_stay_valid_in_any_sync_order() {
    // Equal lengths, a longer one on either side, and one that is far ahead.
    for (ours, theirs) in [(1, 1), (3, 1), (1, 3), (5, 200)] {
        let (mut a, b) = hubs_with_profile();
        let mut c = open(MemoryStore::new(), 7, 7);
        carry(&a, &mut c);
        let [mut one, mut other] = copies(&b);
        (0..ours).for_each(|value| set(&mut one, "one", value));
        (0..theirs).for_each(|value| set(&mut other, "other", value));
        carry(&one, &mut a);
        carry(&other, &mut c);
        assert_eq!((get(&a, "one"), get(&c, "other")), (json!(ours - 1), json!(theirs - 1)));
        exchange(&mut a, &mut c);
        assert_converged(&a, &c);
        for node in [&a, &c] {
            assert_eq!((get(node, "one"), get(node, "other")), (Value::Null, Value::Null));
            assert_eq!(get(node, "before"), json!(1), "events before the fork stand");
            assert_eq!(node.authority().fork(&profiles(), &chain()), Some(2));
            let history = node.history(&document(Kind::Profile, "store-base")).unwrap();
            assert!(history.iter().any(|row| row.effect == Effect::Forked), "the operator sees who did it");
            assert_converged(node, &open(node.store().fork(), 7, 8));
        }
        assert_eq!(carry(&a, &mut c), ReplicaMergeOutcome::default(), "nothing more has to be said");
    }
}

#[test]
fn honest_events_on_a_branch_stay_valid_if_the_fork_was_known_first() {
    let (mut a, b) = hubs_with_profile();
    let [mut one, mut other] = copies(&b);
    set(&mut one, "one", 1);
    set(&mut one, "one", 2);
    carry(&one, &mut a);
    // Hub A has received the branch. It removes a value from before the fork and writes another.
    patch(&mut a, "store-base", json!({"spec": {"values": {"before": null, "honest": 1}}}));
    set(&mut other, "other", 1);
    let mut c = open(MemoryStore::new(), 7, 7);
    carry(&other, &mut c);
    let fork = Fork::of(&group(&last_of_b(&other)), &group(&first_of_branch(&one)), 2).unwrap();
    assert_eq!(c.merge(&[LogRecord::Fork(Box::new(fork)).encode()]).unwrap().forks.len(), 1);
    c.commit().unwrap();
    exchange(&mut a, &mut c);
    assert_converged(&a, &c);
    let mut late = open(MemoryStore::new(), 8, 8);
    carry(&c, &mut late);
    for node in [&a, &c, &late] {
        assert_eq!(get(node, "honest"), json!(1));
        assert_eq!(get(node, "before"), Value::Null, "the removal had seen it through the branch");
        assert_eq!((get(node, "one"), get(node, "other")), (Value::Null, Value::Null));
        assert!(node.conflicted().is_empty());
        assert_converged(&a, node);
    }
    assert_converged(&c, &open(c.store().fork(), 7, 9));
}

fn first_of_branch(node: &Replica<MemoryStore>) -> Arc<[u8]> {
    let entries = node.log(&profiles(), 0, usize::MAX).unwrap().entries;
    entries.iter().find(|entry| entry.chain == chain() && entry.first_seq == 2).unwrap().bytes.clone()
}

#[test]
fn one_proof_covers_a_hundred_branches() {
    let (mut a, b) = hubs_with_profile();
    for number in 0..100 {
        let [mut branch] = copies(&b);
        set(&mut branch, "ground", number);
        let merged = carry(&branch, &mut a);
        assert_eq!(merged.forks.len(), usize::from(number == 1), "the second branch is the proof");
    }
    let entries = a.log(&profiles(), 0, usize::MAX).unwrap().entries;
    let of_b = entries.iter().filter(|entry| entry.chain == chain()).count();
    assert_eq!(of_b, 3, "the events before the fork, the first branch, and the proof");
    assert_eq!(get(&a, "ground"), Value::Null);
    let mut c = open(MemoryStore::new(), 7, 7);
    carry(&a, &mut c);
    assert_converged(&a, &c);
}

#[test]
fn earlier_fork_replaces_a_later_one() {
    let (mut a, b) = hubs_with_profile();
    let [mut trunk, mut early] = copies(&b);
    set(&mut early, "early", 1);
    (0..4).for_each(|value| set(&mut trunk, "trunk", value));
    let [mut one, mut other] = copies(&trunk);
    set(&mut one, "one", 1);
    set(&mut other, "other", 1);
    let mut c = open(MemoryStore::new(), 7, 7);
    let mut d = open(MemoryStore::new(), 8, 8);
    carry(&one, &mut a);
    carry(&other, &mut c);
    carry(&early, &mut d);
    exchange(&mut a, &mut c);
    assert_eq!(a.authority().fork(&profiles(), &chain()), Some(6));
    assert_eq!(get(&a, "trunk"), json!(3));
    exchange(&mut c, &mut d);
    exchange(&mut a, &mut d);
    for node in [&a, &c, &d] {
        assert_eq!(node.authority().fork(&profiles(), &chain()), Some(2));
        assert_eq!(get(node, "trunk"), Value::Null);
        assert_converged(&a, node);
    }
}

#[test]
fn node_that_detects_its_clone_refuses_writes_until_restart() {
    let (mut a, b) = hubs_with_profile();
    let [mut one, mut other] = copies(&b);
    set(&mut one, "one", 1);
    set(&mut other, "other", 1);
    carry(&one, &mut a);
    carry(&other, &mut a);
    carry(&a, &mut one);
    let change = ChangeRequest::MergePatch(json!({"spec": {"priority": 7}}));
    let write = DocumentWrite::new(document(Kind::Profile, "store-base"), change, "ann", 1);
    assert!(matches!(one.write(write), Err(WriteError::Forked)));
    let mut again = open(one.store().fork(), HUB_B, 99);
    set(&mut again, "again", 1);
    exchange(&mut again, &mut a);
    assert_eq!(get(&a, "again"), json!(1));
    assert_converged(&a, &again);
}

#[test]
fn invalid_fork_proof_is_a_protocol_violation() {
    let (mut a, b) = hubs_with_profile();
    let [mut one, mut other, mut later] = copies(&b);
    set(&mut one, "one", 1);
    set(&mut other, "other", 1);
    (0..2).for_each(|value| set(&mut later, "later", value));
    let [one, other, later] = [&one, &other, &later].map(|node| group(&last_of_b(node)));
    assert_eq!(Fork::of(&one, &one, 2), None, "one event is no fork");
    assert_eq!(Fork::of(&one, &later, 2), None, "two places are no fork");
    assert_eq!(Fork::of(&one, &other, 3), None, "nor is a place without an event");
    let fork = Fork::of(&one, &other, 2).unwrap();
    assert_eq!(fork, Fork::of(&other, &one, 2).unwrap(), "the proof is the same whichever came first");
    let good = LogRecord::Fork(Box::new(fork)).encode();
    for at in 0..good.len() {
        for bit in [0x01, 0x80] {
            let mut bad = good.clone();
            bad[at] ^= bit;
            let outcome = a.merge(&[&bad]);
            assert!(
                matches!(&outcome, Err(MergeError::Violation(_)))
                    || outcome.as_ref().is_ok_and(|merged| merged.accepted == 0),
                "byte {at}: {outcome:?}"
            );
        }
    }
    assert_eq!(a.authority().forks().count(), 0);
    assert_eq!(a.merge(&[&good]).unwrap().forks.len(), 1);
    assert_eq!(a.merge(&[&good]).unwrap().duplicates, 1);
}

#[test]
fn an_enrolment_beyond_a_fork_is_void() {
    let (mut a, mut b, _) = fleet();
    set_up_site(&mut b);
    carry(&b, &mut a);
    let [mut one, mut other] = copies(&b);
    let member = |node: &mut Replica<MemoryStore>, key: u16| {
        let spec = json!({"key": author(key).to_string(), "role": "edge", "node": "n2"});
        put(node, Kind::Member, "acme", "store-18.n2", json!({"spec": spec}));
        node.commit().unwrap();
    };
    member(&mut one, 20);
    member(&mut other, 21);
    carry(&one, &mut a);
    let mut edge = open(MemoryStore::new(), 20, 1);
    carry(&a, &mut edge);
    put(&mut edge, Kind::Machine, "acme", "store-18.m", json!({"spec": {"os": "linux"}}));
    edge.commit().unwrap();
    carry(&edge, &mut a);
    let machine = document(Kind::Machine, "store-18.m");
    assert!(a.get(&machine).unwrap().is_some());
    carry(&other, &mut a);
    assert!(a.get(&machine).unwrap().is_none());
    let reopened = open(a.store().fork(), HUB_A, 9);
    assert!(reopened.get(&machine).unwrap().is_none());
    assert_converged(&a, &reopened);

    // A replica that learnt of the fork first also stores that node's events, and therefore its invalidated enrolment.
    let mut late = open(MemoryStore::new(), 4, 4);
    carry(&b, &mut late);
    carry(&other, &mut late);
    carry(&one, &mut late);
    assert_eq!(late.authority().forks().count(), 1);
    assert_eq!(carry(&a, &mut late).wanted, []);
    assert_converged(&a, &late);
    assert_converged(&a, &open(late.store().fork(), 4, 5));
}

fn set_up_site(hub: &mut Replica<MemoryStore>) {
    put(hub, Kind::Site, "acme", "store-18", json!({"spec": {"region": "eu"}}));
    hub.commit().unwrap();
}

#[derive(Debug, Clone)]
enum ForkAction {
    Copy { who: usize, value: u8 },
    Honest { who: usize, value: u8 },
    Remove { who: usize },
    Carry { from: usize, to: usize },
    Reopen { who: usize },
}

fn act() -> impl Strategy<Value = ForkAction> {
    prop_oneof![
        4 => (0..3usize, any::<u8>()).prop_map(|(who, value)| ForkAction::Copy { who, value }),
        3 => (3..5usize, any::<u8>()).prop_map(|(who, value)| ForkAction::Honest { who, value }),
        1 => (3..5usize).prop_map(|who| ForkAction::Remove { who }),
        5 => (0..5usize, 0..5usize).prop_map(|(from, to)| ForkAction::Carry { from, to }),
        1 => (3..5usize).prop_map(|who| ForkAction::Reopen { who }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(64)))]

    /// Three clones write in one writer epoch, two honest hubs write on top of what they received, and all sync in any
    /// order.
    #[test]
    fn replicas_converge_whichever_branches_each_received(
        acts in prop::collection::vec(act(), 1..40),
    ) {
        let authority = enrolled(&[("hub-a", HUB_A), ("hub-b", HUB_B), ("hub-c", 4)], &[]);
        let mut b = open(MemoryStore::new(), HUB_B, u64::from(HUB_B));
        carry(&authority, &mut b);
        put(&mut b, Kind::Profile, "acme", "store-base", profile());
        b.commit().unwrap();
        let mut nodes: Vec<Replica<MemoryStore>> = copies::<3>(&b).into();
        for (key, boot) in [(HUB_A, 70), (4, 71)] {
            let mut honest = open(MemoryStore::new(), key, boot);
            carry(&b, &mut honest);
            nodes.push(honest);
        }
        for act in &acts {
            match *act {
                ForkAction::Copy { who, value } => {
                    let change = json!({"spec": {"values": {format!("c{}", value % 3): value}}});
                    let write = ChangeRequest::MergePatch(change);
                    let write = DocumentWrite::new(document(Kind::Profile, "store-base"), write, "ann", 1);
                    let outcome = nodes[who].write(write);
                    prop_assert!(matches!(outcome, Ok(_) | Err(WriteError::Forked | WriteError::NotFound(_))));
                    nodes[who].commit().unwrap();
                }
                ForkAction::Honest { who, value } => set(&mut nodes[who], &format!("h{}", value % 3), u64::from(value)),
                ForkAction::Remove { who } => {
                    patch(&mut nodes[who], "store-base", json!({"spec": {"values": {"c0": null, "h0": null}}}));
                }
                ForkAction::Carry { from, to } => {
                    if let Ok([from, to]) = nodes.get_disjoint_mut([from, to]) {
                        carry(from, to);
                    }
                }
                ForkAction::Reopen { who } => {
                    let key = if who == 3 { HUB_A } else { 4 };
                    nodes[who] = open(nodes[who].store().fork(), key, 500 + who as u64);
                }
            }
        }
        for _ in 0..4 {
            for (from, to) in (0..5).flat_map(|from| (0..5).map(move |to| (from, to))) {
                if let Ok([from, to]) = nodes.get_disjoint_mut([from, to]) {
                    carry(from, to);
                }
            }
        }
        for node in &nodes[1..] {
            assert_converged(&nodes[0], node);
        }
        let mut late = open(MemoryStore::new(), 9, 9);
        carry(&nodes[0], &mut late);
        assert_converged(&nodes[0], &late);
    }
}
