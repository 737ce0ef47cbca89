//! Revocation proofs, for a peer that may receive nothing else.

use super::*;
use crate::authority::{RevocationCutoffs, proves_revocation};
use crate::ids::FleetId;
use crate::testing::{AUTHORITY, fleet as fleet_id};

/// Returns the authority's replica, with events of both hub A and hub B.
fn written() -> Replica<MemoryStore> {
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    put(&mut b, Kind::Profile, "acme", "till-base", profile());
    b.commit().unwrap();
    let mut authority = open(MemoryStore::new(), AUTHORITY, 9);
    carry(&a, &mut authority);
    carry(&b, &mut authority);
    authority
}

/// Revokes a key with one part per scope that it wrote to, all under one signature.
fn revoke(authority: &mut Replica<MemoryStore>, key: u16, stands: &RevocationCutoffs) {
    for (list, part) in stands.lists_within(1).iter().zip(1..) {
        let mut spec = json!(list);
        spec["key"] = json!(author(key).to_string());
        put(authority, Kind::Revocation, "", &format!("r{key}.{part}"), json!({ "spec": spec }));
    }
    authority.commit().unwrap();
}

#[test]
fn revocation_proof_verifies_and_contains_no_other_events() {
    let mut authority = written();
    let stands = authority.written_by(&author(HUB_A));
    revoke(&mut authority, HUB_A, &stands);
    let proof = authority.proof_of_revocation(&author(HUB_A)).unwrap();
    assert_eq!(proof.len(), 1, "one event, although others share its signature");
    assert!(proves_revocation(fleet_id(), &author(HUB_A), &proof));
    assert!(!proves_revocation(fleet_id(), &author(HUB_B), &proof), "another key");
    assert!(!proves_revocation(FleetId(author(9).0), &author(HUB_A), &proof), "another fleet");
    assert!(!proves_revocation(fleet_id(), &author(HUB_A), &[] as &[Vec<u8>]));
    for at in 0..proof[0].len() {
        let mut changed = proof[0].clone();
        changed[at] ^= 1;
        assert!(!proves_revocation(fleet_id(), &author(HUB_A), &[changed]), "byte {at}");
    }
    assert!(authority.proof_of_revocation(&author(HUB_B)).unwrap().is_empty(), "not revoked");
    let fleet_log = authority.log(&Scope::fleet(), 0, usize::MAX).unwrap().entries;
    let all: Vec<_> = fleet_log.into_iter().map(|entry| entry.bytes).collect();
    assert!(!proves_revocation(fleet_id(), &author(HUB_A), &all), "it says more than that");
}

#[test]
fn proof_contains_all_parts_of_the_shortest_revocation() {
    let mut authority = written();
    let mut stands = authority.written_by(&author(HUB_A));
    stands.let_stand(&Scope::fleet(), crate::testing::boot(1), 7);
    revoke(&mut authority, HUB_A, &stands);
    let proof = authority.proof_of_revocation(&author(HUB_A)).unwrap();
    assert_eq!(proof.len(), 2);
    assert!(proves_revocation(fleet_id(), &author(HUB_A), &proof));
    assert!(!proves_revocation(fleet_id(), &author(HUB_A), &proof[..1]));
    assert!(!proves_revocation(fleet_id(), &author(HUB_A), &[&proof[1], &proof[1]]));
    let spec = json!({"key": author(HUB_A).to_string()});
    put(&mut authority, Kind::Revocation, "", "whole", json!({ "spec": spec }));
    assert_eq!(
        authority.proof_of_revocation(&author(HUB_A)).unwrap().len(),
        2,
        "staged events are not shown"
    );
    authority.commit().unwrap();
    let proof = authority.proof_of_revocation(&author(HUB_A)).unwrap();
    assert_eq!((proof.len(), proves_revocation(fleet_id(), &author(HUB_A), &proof)), (1, true));
}
