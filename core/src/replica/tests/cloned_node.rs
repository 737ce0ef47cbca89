//! Copies of the machine that holds the fleet's authority.

use super::*;
use crate::authority::Enrolment;
use crate::testing::{AUTHORITY, boot, key};

const HUB_C: u16 = 4;
const HUB_D: u16 = 5;

type MemoryReplica = Replica<MemoryStore>;

/// Opens hub A with the authority's key added, always in the same writer epoch.
fn machine(store: MemoryStore) -> MemoryReplica {
    let mut hub = open(store, HUB_A, 50);
    hub.add_author(key(AUTHORITY), boot(51));
    hub
}

fn sign(machine: &mut MemoryReplica, kind: Kind, name: &str, key: u16) {
    let resource = json!({"apiVersion": "driftless.dev/v1", "kind": kind.name(), "metadata": {"name": name},
        "spec": {"key": author(key).to_string()}});
    let document = Document::new(kind, "", name).unwrap();
    let write = DocumentWrite::new(document, ChangeRequest::Put(resource), "mia", 1_700_000_000_000);
    machine.write(DocumentWrite { author: Some(author(AUTHORITY)), ..write }).unwrap();
    machine.commit().unwrap();
}

#[test]
fn authority_events_stay_valid_when_a_clone_also_signs() {
    for turn in 0..4 {
        let (a, b, edge) = fleet();
        let mut original = machine(a.store().fork());
        sign(&mut original, Kind::Hub, "hub-x", 9);
        let mut copy = machine(original.store().fork());
        sign(&mut copy, Kind::Hub, "hub-c", HUB_C);
        sign(&mut original, Kind::Revocation, "r1", HUB_B);
        sign(&mut original, Kind::Hub, "hub-d", HUB_D);
        let mut nodes = vec![original, copy, b, edge, open(MemoryStore::new(), 30, 1)];
        nodes.rotate_left(turn);
        for _ in 0..3 {
            for (from, to) in (0..5).flat_map(|from| (0..5).map(move |to| (from, to))) {
                if let Ok([from, to]) = nodes.get_disjoint_mut([from, to]) {
                    carry(from, to);
                }
            }
        }
        for node in &nodes {
            assert!(node.authority().is_revoked(&author(HUB_B)));
            for (key, name) in [(HUB_C, "hub-c"), (HUB_D, "hub-d")] {
                let counted: Vec<_> = node.authority().counted(&author(key)).collect();
                assert_eq!(counted, [&Enrolment::Hub { name: name.into() }]);
            }
            assert_eq!(node.authority().forks().count(), 0);
            assert_converged(&nodes[0], node);
        }
    }
}

#[test]
fn authority_signs_each_key_statement_in_its_own_writer_epoch() {
    let (a, ..) = fleet();
    let heads = |node: &MemoryReplica| {
        node.vector(&Scope::fleet()).iter().map(|(_, head)| head.seq).collect::<Vec<_>>()
    };
    let mut hub = machine(a.store().fork());
    assert_eq!(heads(&hub), [2], "a replica with no other key goes on in one");
    sign(&mut hub, Kind::Hub, "hub-c", HUB_C);
    sign(&mut hub, Kind::Revocation, "r1", HUB_C);
    let mut found = heads(&hub);
    found.sort_unstable();
    assert_eq!(found, [1, 1, 2]);
}
