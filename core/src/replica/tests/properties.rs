#![allow(clippy::unwrap_used)]
//! Property tests on generated histories: three nodes write, sync, checkpoint, flush, crash and reopen in any order.
//! After a full sync they must be equal, and incremental projections must equal rebuilt ones.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{assert_converged, document, fleet};
use crate::ids::EventId;
use crate::name::Kind;
use crate::replica::*;
use crate::store::MemoryStore;
use crate::testing::{carry, open, put};

/// Key numbers of the nodes of [`fleet`], in its order.
const KEYS: [u16; 3] = [1, 2, 3];

#[derive(Debug, Clone)]
enum ReplicaAction {
    Patch {
        node: usize,
        name: u8,
        field: u8,
        value: u8,
    },
    /// A write that needs several events.
    Large {
        node: usize,
        name: u8,
        value: u8,
    },
    Delete {
        node: usize,
        name: u8,
    },
    Machine {
        node: usize,
        name: u8,
        value: u8,
    },
    Acknowledge {
        node: usize,
        name: u8,
    },
    Checkpoint {
        name: u8,
    },
    Carry {
        from: usize,
        to: usize,
    },
    /// A sync of one scope, one record at a time and each delivered twice.
    Stutter {
        from: usize,
        to: usize,
    },
    Settle {
        node: usize,
    },
    Reopen {
        node: usize,
    },
}

fn step() -> impl Strategy<Value = ReplicaAction> {
    let node = 0..3usize;
    prop_oneof![
        6 => (0..2usize, 0..3u8, 0..4u8, any::<u8>())
            .prop_map(|(node, name, field, value)| ReplicaAction::Patch { node, name, field, value }),
        2 => (0..2usize, 0..3u8, 0..8u8).prop_map(|(node, name, value)| ReplicaAction::Large { node, name, value }),
        1 => (0..2usize, 0..3u8).prop_map(|(node, name)| ReplicaAction::Delete { node, name }),
        3 => (2..3usize, 0..2u8, any::<u8>()).prop_map(|(node, name, value)| ReplicaAction::Machine { node, name, value }),
        1 => (0..2usize, 0..3u8).prop_map(|(node, name)| ReplicaAction::Acknowledge { node, name }),
        1 => (0..2u8).prop_map(|name| ReplicaAction::Checkpoint { name }),
        4 => (node.clone(), node.clone()).prop_map(|(from, to)| ReplicaAction::Carry { from, to }),
        2 => (node.clone(), node.clone()).prop_map(|(from, to)| ReplicaAction::Stutter { from, to }),
        1 => node.clone().prop_map(|node| ReplicaAction::Settle { node }),
        1 => node.prop_map(|node| ReplicaAction::Reopen { node }),
    ]
}

fn perform(nodes: &mut [Replica<MemoryStore>; 3], step: &ReplicaAction, boots: &mut u64) {
    let profile = |name: u8| document(Kind::Profile, &format!("p{name}"));
    let machine = |name: u8| format!("store-17.m{name}");
    match *step {
        ReplicaAction::Patch { node, name, field, value } => {
            let node = &mut nodes[node];
            let document = profile(name);
            let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {}});
            if node.get(&document).unwrap().is_none() {
                put(node, Kind::Profile, "acme", &format!("p{name}"), json!({"spec": spec}));
            }
            // Field 3 is a scalar where the others are beneath a map: paths that shadow each other.
            let values = match field {
                3 => json!({"a": value}),
                field => json!({"a": {format!("f{field}"): value}}),
            };
            let patch = ChangeRequest::MergePatch(json!({"spec": {"values": values}}));
            node.write(DocumentWrite::new(document, patch, "ann", u64::from(value))).unwrap();
            node.commit().unwrap();
        }
        ReplicaAction::Large { node, name, value } => {
            let long = |number: u8| (format!("part-{number}"), json!(format!("{value}").repeat(25_000)));
            let values: serde_json::Map<String, Value> = (0..3 + value % 4).map(long).collect();
            let resource = json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": values}});
            let write =
                DocumentWrite::new(profile(name), ChangeRequest::Put(resource), "ann", u64::from(value));
            nodes[node].write(write).unwrap();
            nodes[node].commit().unwrap();
        }
        ReplicaAction::Delete { node, name } => {
            let write = DocumentWrite::new(profile(name), ChangeRequest::Delete, "ann", 1);
            let outcome = nodes[node].write(write);
            assert!(matches!(outcome, Ok(_) | Err(WriteError::NotFound(_))));
            nodes[node].commit().unwrap();
        }
        ReplicaAction::Machine { node, name, value } => {
            let spec = json!({"spec": {"labels": {"value": value.to_string()}}});
            put(&mut nodes[node], Kind::Machine, "acme", &machine(name), spec);
            nodes[node].commit().unwrap();
        }
        ReplicaAction::Acknowledge { node, name } => {
            let write = DocumentWrite::new(profile(name), ChangeRequest::Acknowledge(vec![]), "ann", 1);
            let outcome = nodes[node].write(write);
            assert!(matches!(outcome, Ok(_) | Err(WriteError::NotFound(_))));
            nodes[node].commit().unwrap();
        }
        ReplicaAction::Checkpoint { name } => {
            nodes[2].checkpoint(&document(Kind::Machine, &machine(name)), 1).unwrap();
            nodes[2].commit().unwrap();
        }
        ReplicaAction::Carry { from, to } if from != to => {
            let [from, to] = nodes.get_disjoint_mut([from, to]).unwrap();
            let merged = carry(from, to);
            assert!(merged.wanted.is_empty() && merged.refused.is_empty(), "{merged:?}");
        }
        ReplicaAction::Stutter { from, to } if from != to => {
            let [from, to] = nodes.get_disjoint_mut([from, to]).unwrap();
            for scope in from.scopes().cloned().collect::<Vec<_>>() {
                for entry in from.log(&scope, 0, usize::MAX).unwrap().entries {
                    to.merge(&[&entry.bytes, &entry.bytes]).unwrap();
                }
            }
            to.commit().unwrap();
        }
        ReplicaAction::Carry { .. } | ReplicaAction::Stutter { .. } => {}
        ReplicaAction::Settle { node } => nodes[node].compact().unwrap(),
        ReplicaAction::Reopen { node } => {
            *boots += 1;
            let store = nodes[node].store().fork();
            let before = std::mem::replace(&mut nodes[node], open(store, KEYS[node], *boots));
            assert_converged(&before, &nodes[node]);
        }
    }
}

/// Asserts that each node stores either all events of a write or none.
fn check_writes_are_whole(nodes: &[Replica<MemoryStore>; 3]) {
    let mut sizes: BTreeMap<EventId, usize> = BTreeMap::new();
    for node in nodes {
        for name in 0..3 {
            let history = node.history(&document(Kind::Profile, &format!("p{name}"))).unwrap();
            for write in whole_writes(history) {
                assert!(!write.event.continues_write(), "its first events are missing");
                let operations = write.event.operations().len();
                assert_eq!(*sizes.entry(write.event.id()).or_insert(operations), operations);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(96)))]

    #[test]
    fn replicas_converge_after_any_history(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let (a, b, c) = fleet();
        let mut nodes = [a, b, c];
        let mut boots = 1_000;
        for step in &steps {
            perform(&mut nodes, step, &mut boots);
            check_writes_are_whole(&nodes);
        }
        for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1), (1, 2)] {
            perform(&mut nodes, &ReplicaAction::Carry { from, to }, &mut boots);
        }
        assert_converged(&nodes[0], &nodes[1]);
        assert_converged(&nodes[1], &nodes[2]);
        for node in &mut nodes {
            let labels = LabelSelector::new();
            let before = node.list(Kind::Profile, None, &labels).unwrap();
            node.rebuild_all().unwrap();
            let after = node.list(Kind::Profile, None, &labels).unwrap();
            let resources = |views: &[View]| views.iter().map(|view| view.resource.clone()).collect::<Vec<_>>();
            prop_assert_eq!(resources(&before), resources(&after));
        }
        assert_converged(&nodes[0], &nodes[2]);
    }
}
