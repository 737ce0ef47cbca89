//! Tests of sessions with peers that are revoked or lose their enrolment.

use driftless_core::store::MemoryStore;
use driftless_core::testing::carry;

use super::super::*;
use crate::proto::{PeerInfo, RefusedFor};

const NEWCOMER: u16 = 13;

/// Revokes `key` as the fleet's authority, keeping none of its events valid, and delivers the revocation to `node`.
fn revoke(world: &mut TestNetwork, node: usize, key: u16) {
    let mut authority = testing::open(MemoryStore::new(), testing::AUTHORITY, 7);
    carry(&world.nodes[node].replica, &mut authority);
    let spec = json!({"key": testing::author(key).to_string()});
    put(&mut authority, Kind::Revocation, "", &format!("r{key}"), json!({ "spec": spec }));
    authority.commit().unwrap();
    carry(&authority, &mut world.nodes[node].replica);
    // `carry` commits directly, so notify the engine of the commit.
    world.input(node, EngineInput::Committed { changed: vec![Scope::fleet()] });
    world.run();
}

#[test]
fn a_node_with_a_withdrawn_enrolment_is_disconnected_with_the_reason() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let spec = json!({"key": testing::author(NEWCOMER).to_string(), "role": "edge", "node": "n1"});
    put(&mut world.nodes[us].replica, Kind::Member, "acme", "store-3.n1", json!({ "spec": spec }));
    world.commit(us);
    world.connect(us, eu);
    let honest = world.edge("store-1", STORE_1, 1);
    let newcomer = world.edge("store-3", NEWCOMER, 1);
    world.connect(honest, eu);
    world.connect(newcomer, eu);
    assert!(world.is_connected(newcomer, eu));
    revoke(&mut world, eu, HUB_US);
    assert!(!world.is_connected(us, eu) && !world.is_connected(newcomer, eu));
    assert!(world.is_connected(honest, eu), "the authority enrolled it");
    assert!(world.reason(newcomer, eu).contains("the key that enrolled the node was revoked"));
    world.connect(newcomer, eu);
    assert!(!world.is_connected(newcomer, eu), "it does not come back");
    let refused = world.nodes[eu].engine.refused().rows();
    let row = refused.iter().find(|row| row.peer.key == testing::author(NEWCOMER)).unwrap();
    assert_eq!((row.reason, row.times), (RefusedFor::Revoked, 2));
}

#[test]
fn a_certificate_of_a_revoked_hub_is_good_only_for_an_enrolled_node() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let known = world.edge("store-1", STORE_1, 1);
    let unknown = world.edge("store-3", NEWCOMER, 1);
    for edge in [known, unknown] {
        world.connect(edge, hub);
        let session = world.session(hub, edge);
        let mut outputs = vec![];
        let NetworkNode { engine, replica, .. } = &mut world.nodes[hub];
        engine.end_unvouched(session, replica, &mut outputs);
        world.route_outputs(hub, outputs);
        world.run();
    }
    assert!(world.is_connected(known, hub) && !world.is_connected(unknown, hub));
    let NetworkNode { engine, replica, .. } = &mut world.nodes[hub];
    let mut is_refused = |key: u16, site: &str, is_vouched: bool| {
        let peer = PeerInfo { key: testing::author(key), kind: kind_of(site), dialled: false };
        engine.refusal(60_000, &peer, is_vouched, replica).is_some()
    };
    assert!(!is_refused(STORE_1, "store-1", false) && !is_refused(NEWCOMER, "store-3", true));
    assert!(is_refused(NEWCOMER, "store-3", false));
    assert!(is_refused(STORE_1, "store-2", false), "it is enrolled under another name");
}
