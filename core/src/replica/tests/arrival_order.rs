//! Order independence of authorisation: the same events give the same effects, documents and digests, in any arrival
//! order of enrolments, revocations and writes, and whatever was pruned meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::authority::RevocationCutoffs;
use crate::document::Effect;

/// Key numbers: the authority, two hubs, a node that hub A enrols, one that the authority enrols, one that hub
/// B enrols late.
const KEYS: [u16; 6] = [crate::testing::AUTHORITY, HUB_A, HUB_B, EDGE, 4, 5];
const NODES: usize = KEYS.len();

#[derive(Debug, Clone)]
enum AuthorityAction {
    Profile {
        hub: usize,
        value: u8,
    },
    Machine {
        edge: usize,
        value: u8,
    },
    Checkpoint {
        edge: usize,
    },
    /// A hub enrols a node, even if the hub is revoked: an attacker with its key would skip the check.
    Enrol {
        hub: usize,
        edge: usize,
    },
    /// Revokes a key. Its events stored at the authority stay valid except the last `back`; with `None`, none do.
    Revoke {
        who: usize,
        back: Option<u64>,
    },
    Carry {
        from: usize,
        to: usize,
    },
}

fn act() -> impl Strategy<Value = AuthorityAction> {
    let hub = 1..3usize;
    let edge = 3..NODES;
    prop_oneof![
        4 => (hub.clone(), any::<u8>()).prop_map(|(hub, value)| AuthorityAction::Profile { hub, value }),
        4 => (edge.clone(), any::<u8>()).prop_map(|(edge, value)| AuthorityAction::Machine { edge, value }),
        2 => edge.clone().prop_map(|edge| AuthorityAction::Checkpoint { edge }),
        2 => (hub, edge).prop_map(|(hub, edge)| AuthorityAction::Enrol { hub, edge }),
        2 => (1..NODES, prop::option::of(0..3u64)).prop_map(|(who, back)| AuthorityAction::Revoke { who, back }),
        6 => (0..NODES, 0..NODES).prop_map(|(from, to)| AuthorityAction::Carry { from, to }),
    ]
}

type MemoryReplicas = Vec<Replica<MemoryStore>>;

fn nodes() -> MemoryReplicas {
    let authority = enrolled(&[("hub-a", HUB_A), ("hub-b", HUB_B)], &[("acme", "store-17", 4)]);
    let mut nodes: MemoryReplicas =
        KEYS.map(|number| open(MemoryStore::new(), number, 50 + u64::from(number))).into();
    nodes.iter_mut().for_each(|node| drop(carry(&authority, node)));
    enrol(&mut nodes[1], EDGE);
    carry_between(&mut nodes, 1, 3);
    nodes
}

fn enrol(hub: &mut Replica<MemoryStore>, edge: u16) {
    let spec = json!({"key": author(edge).to_string(), "role": "edge", "node": format!("n{edge}")});
    let name = format!("store-17.n{edge}");
    let resource = json!({"apiVersion": "driftless.dev/v1", "kind": "Member",
        "metadata": {"name": name, "namespace": "acme"}, "spec": spec});
    let outcome =
        hub.write(DocumentWrite::new(document(Kind::Member, &name), ChangeRequest::Put(resource), "hub", 1));
    assert!(matches!(outcome, Ok(_) | Err(WriteError::Forbidden(_))), "{outcome:?}");
    hub.commit().unwrap();
}

fn revoke(authority: &mut Replica<MemoryStore>, key: u16, back: Option<u64>, name: &str) {
    let key = author(key);
    let mut stands = RevocationCutoffs::default();
    for scope in authority.scopes().cloned().collect::<Vec<_>>() {
        for (chain, head) in authority.vector(&scope).iter().filter(|(chain, _)| chain.author == key) {
            let Some(back) = back else { continue };
            stands.let_stand(&scope, chain.boot, head.seq.saturating_sub(back));
        }
    }
    // Split the revocation into one part per scope, so that the parts arrive separately.
    for (list, part) in stands.lists_within(1).iter().zip(1..) {
        let mut spec = json!(list);
        spec["key"] = json!(key.to_string());
        put(authority, Kind::Revocation, "", &format!("{name}.{part}"), json!({ "spec": spec }));
        authority.commit().unwrap();
    }
}

fn carry_between(nodes: &mut MemoryReplicas, from: usize, to: usize) {
    if let Ok([from, to]) = nodes.get_disjoint_mut([from, to]) {
        carry(from, to);
    }
}

fn perform(nodes: &mut MemoryReplicas, act: &AuthorityAction, number: usize) {
    match *act {
        AuthorityAction::Profile { hub, value } => {
            let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"a": value}});
            may_write(&mut nodes[hub], Kind::Profile, "p", json!({ "spec": spec }));
        }
        AuthorityAction::Machine { edge, value } => {
            let spec = json!({"spec": {"labels": {format!("of-{edge}"): value.to_string()}}});
            may_write(&mut nodes[edge], Kind::Machine, "store-17.m", spec);
        }
        AuthorityAction::Checkpoint { edge } => {
            nodes[edge].checkpoint(&document(Kind::Machine, "store-17.m"), 1).unwrap();
            nodes[edge].commit().unwrap();
        }
        AuthorityAction::Enrol { hub, edge } => enrol(&mut nodes[hub], KEYS[edge]),
        AuthorityAction::Revoke { who, back } => {
            revoke(&mut nodes[0], KEYS[who], back, &format!("r{number}"))
        }
        AuthorityAction::Carry { from, to } => carry_between(nodes, from, to),
    }
}

fn may_write(node: &mut Replica<MemoryStore>, kind: Kind, name: &str, mut resource: Value) {
    resource["apiVersion"] = json!("driftless.dev/v1");
    resource["kind"] = json!(kind.name());
    resource["metadata"] = json!({"name": name, "namespace": "acme"});
    let outcome =
        node.write(DocumentWrite::new(document(kind, name), ChangeRequest::Put(resource), "ann", 1));
    assert!(matches!(outcome, Ok(_) | Err(WriteError::Forbidden(_))), "{outcome:?}");
    node.commit().unwrap();
}

/// Returns a replica that was offered `records` in the order of `ranks` until it accepted no more. It is periodically
/// flushed, which prunes compacted events, and reopened.
fn delivered(records: &[Arc<[u8]>], ranks: &[u32], boot: u64) -> Replica<MemoryStore> {
    let mut order: Vec<usize> = (0..records.len()).collect();
    order.sort_by_key(|index| (ranks[index % ranks.len()].wrapping_mul(*index as u32 * 2 + 1), *index));
    let mut node = open(MemoryStore::new(), 99, boot);
    loop {
        let mut accepted = 0;
        for (turn, index) in order.iter().enumerate() {
            accepted += node.merge(&[&records[*index]]).unwrap().accepted;
            node.commit().unwrap();
            match turn % 7 {
                3 => node.compact().unwrap(),
                6 => node = open(node.store().fork(), 99, boot),
                _ => {}
            }
        }
        if accepted == 0 {
            return node;
        }
    }
}

fn effects(node: &Replica<MemoryStore>, document: &Document) -> BTreeMap<String, Effect> {
    let rows = node.history(document).unwrap();
    rows.into_iter().map(|row| (row.event.id().to_string(), row.effect)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(64)))]

    #[test]
    fn any_order_of_arrival_gives_the_same_effects_documents_and_digests(
        acts in prop::collection::vec(act(), 1..28),
        ranks in prop::collection::vec(any::<u32>(), 1..20),
    ) {
        let mut nodes = nodes();
        for (number, act) in acts.iter().enumerate() {
            perform(&mut nodes, act, number);
        }
        for from in 1..NODES {
            carry_between(&mut nodes, from, 0);
        }
        let collected = &nodes[0];
        let records: Vec<Arc<[u8]>> = collected
            .scopes()
            .flat_map(|scope| collected.log(scope, 0, usize::MAX).unwrap().entries)
            .map(|entry| entry.bytes)
            .collect();
        let mut backwards = records.clone();
        backwards.reverse();
        let orders = [delivered(&records, &[0], 90), delivered(&records, &ranks, 91), delivered(&backwards, &[0], 92)];
        for node in &orders {
            assert_converged(collected, node);
            let profile = document(Kind::Profile, "p");
            prop_assert_eq!(effects(collected, &profile), effects(node, &profile));
        }
    }
}
