//! Reconnecting peers of which only one side has new events in a scope.

use driftless_core::name::Kind;
use driftless_core::replica::EpochFencePolicy;

use super::table::{HUB_EU, HUB_US, STORE_1, STORE_2, TestNetwork, interest, is_events};
use super::*;
use crate::proto::PeerState;

/// A hub and an edge that were in sync once.
fn synced_then_disconnected() -> (TestNetwork, usize, usize) {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.write(hub, Kind::Profile, "base", 1);
    world.connect(edge, hub);
    world.write(edge, Kind::Machine, "store-1.m1", 1);
    world.run();
    world.disconnect(edge, hub, "link lost");
    world.carried.clear();
    (world, hub, edge)
}

fn assert_in_sync(world: &TestNetwork, hub: usize, edge: usize) {
    for (node, peer) in [(hub, edge), (edge, hub)] {
        let status = world.peer(node, peer);
        assert_eq!((status.state, status.lag_events), (PeerState::InSync, 0));
        let session = &world.nodes[node].engine.sessions.get(&world.session(node, peer)).unwrap();
        assert!(!session.awaits_response() && !session.scopes.is_unanswered());
    }
    for scope in world.nodes[edge].replica.scopes() {
        assert_eq!(
            world.nodes[edge].replica.digest(scope),
            world.nodes[hub].replica.digest(scope),
            "{scope}"
        );
    }
}

#[test]
fn fast_forward_sends_events_right_after_the_handshake_without_vectors() {
    let (mut world, hub, edge) = synced_then_disconnected();
    (2..9).for_each(|value| world.write(hub, Kind::Profile, "base", value));
    (2..9).for_each(|value| world.write(edge, Kind::Machine, "store-1.m1", value));
    world.connect(edge, hub);
    let frames = world.carried.iter().map(|(_, bytes)| frame::decode(bytes).unwrap().1);
    assert_eq!(frames.filter(|frame| matches!(frame, Frame::Vector { .. })).count(), 0);
    // The edge sends `Hello`, the hub replies with its own and the missing events, and then the edge sends its events.
    let turns: Vec<_> = world.carried.chunk_by(|(a, _), (b, _)| a == b).take(3).collect();
    let carries_events = |turn: &&[((usize, usize), Vec<u8>)]| turn.iter().any(|(_, bytes)| is_events(bytes));
    assert_eq!(turns.iter().map(carries_events).collect::<Vec<_>>(), [false, true, true]);
    assert!(world.shows(edge, Kind::Profile, "base", 8) && world.shows(hub, Kind::Machine, "store-1.m1", 8));
    assert_in_sync(&world, hub, edge);
}

#[test]
fn a_scope_that_both_changed_is_compared_by_vectors() {
    for (by_hub, by_edge) in [(1, 1), (1, 5), (5, 1)] {
        let (mut world, hub, edge) = synced_then_disconnected();
        (0..by_hub).for_each(|value| world.write(hub, Kind::Override, "store-1.ops", value));
        (0..by_edge).for_each(|value| world.write(edge, Kind::Machine, "store-1.m1", 2 + value));
        world.connect(edge, hub);
        assert!(world.shows(edge, Kind::Override, "store-1.ops", by_hub - 1));
        assert!(world.shows(hub, Kind::Machine, "store-1.m1", 1 + by_edge));
        assert_in_sync(&world, hub, edge);
    }
}

#[test]
fn writes_during_the_handshake_arrive() {
    for writes in 0..4_usize {
        let (mut world, hub, edge) = synced_then_disconnected();
        world.write(hub, Kind::Profile, "base", 2);
        world.start(edge, hub);
        let mut value = 3;
        for step in 0..20 {
            if step >= writes {
                world.write(hub, Kind::Profile, "base", value);
                world.write(hub, Kind::Override, "store-1.ops", value);
                world.write(edge, Kind::Machine, "store-1.m1", value);
                value += 1;
            }
            world.step();
        }
        world.run();
        assert!(world.shows(edge, Kind::Profile, "base", value - 1));
        assert!(world.shows(hub, Kind::Machine, "store-1.m1", value - 1));
        assert_in_sync(&world, hub, edge);
    }
}

#[test]
fn changes_from_third_nodes_during_the_handshake_are_not_a_violation() {
    // The edge gets the missing events from another node of its site before the hub's reply.
    let (mut world, hub, edge) = synced_then_disconnected();
    world.write(hub, Kind::Override, "store-1.ops", 2);
    world.start(edge, hub);
    hand_over(&mut world, hub, edge);
    world.run();
    assert_in_sync(&world, hub, edge);

    // The edge fences its earlier writer epochs, so it stores less than it advertised, and the hub learns that another
    // way.
    let (mut world, hub, edge) = synced_then_disconnected();
    for started_ms in 2..6 {
        let disk = world.nodes[edge].replica.store().fork();
        world.nodes[edge].replica = testing::open_site(disk, STORE_1, started_ms);
        world.write(edge, Kind::Machine, "store-1.m1", started_ms);
    }
    world.start(edge, hub);
    let site = Scope::site("acme", "store-1");
    let policy = EpochFencePolicy { boots_max: 1, boots_kept: 1 };
    let said = world.nodes[edge].replica.vector(&site).events();
    while world.nodes[edge].replica.fence_old_epochs(&site, policy, 1).unwrap() {}
    world.commit(edge);
    assert!(world.nodes[edge].replica.vector(&site).events() < said);
    hand_over(&mut world, edge, hub);
    world.run();
    assert_in_sync(&world, hub, edge);
}

/// Copies all of the site's events from one node to another, as a third node would relay them.
fn hand_over(world: &mut TestNetwork, from: usize, to: usize) {
    let site = Scope::site("acme", "store-1");
    let read = world.nodes[from].replica.log(&site, 0, 1 << 20).unwrap();
    let records: Vec<_> = read.entries.iter().map(|entry| entry.bytes.clone()).collect();
    assert!(world.nodes[to].replica.merge(&records).unwrap().wanted.is_empty());
    world.commit(to);
}

#[test]
fn concurrent_interest_changes_on_both_sides_converge() {
    const SCOPES: [&str; 4] = ["catalog/acme/a", "catalog/acme/b", "catalog/acme/c", "profiles/acme"];
    for seed in 0..u64::from(testing::cases(400)) {
        let mut world = TestNetwork::new();
        let hub = world.hub("hub-eu", HUB_EU, 1);
        let nodes = [STORE_1, STORE_2].map(|key| world.edge("store-1", key, 1));
        let mut random = seed;
        let mut step = 0;
        let mut next = |below: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) as usize % below
        };
        for (dialler, acceptor) in [(nodes[0], hub), (nodes[1], hub), (nodes[1], nodes[0])] {
            world.start(dialler, acceptor);
        }
        while world.step() || step < 100 {
            step += 1;
            match next(4) {
                0 if step < 100 => {
                    let wanted =
                        SCOPES.into_iter().filter(|_| next(2) == 0).chain(["fleet", "sites/acme/store-1"]);
                    let wanted: Vec<&str> = wanted.collect();
                    world.set_interest(nodes[next(2)], interest(&wanted));
                }
                1 if step < 100 => match next(4) {
                    3 => world.write(hub, Kind::Profile, "base", step),
                    app => world.write(hub, Kind::App, ["a", "b", "c"][app], step),
                },
                _ => {}
            }
        }
        let all: Vec<&str> = SCOPES.into_iter().chain(["fleet", "sites/acme/store-1"]).collect();
        for node in nodes {
            world.set_interest(node, interest(&all));
            world.run();
            assert!(world.is_connected(node, hub), "seed {seed}: {}", world.reason(node, hub));
            assert_in_sync(&world, hub, node);
        }
        assert!(world.is_connected(nodes[1], nodes[0]), "seed {seed}: {}", world.reason(nodes[1], nodes[0]));
        assert_in_sync(&world, nodes[0], nodes[1]);
    }
}

#[test]
fn a_returning_hub_has_not_caught_up_in_the_middle_of_its_backlog() {
    const PROFILES: u64 = 600;
    for is_dialler in [true, false] {
        let mut world = TestNetwork::new();
        let [ahead, behind] =
            [("hub-eu", HUB_EU), ("hub-us", HUB_US)].map(|(name, key)| world.hub(name, key, 1));
        world.connect(behind, ahead);
        world.disconnect(behind, ahead, "stopped");
        (0..PROFILES).for_each(|number| world.write(ahead, Kind::Profile, &format!("p{number}"), number));
        let (dialler, acceptor) = if is_dialler { (behind, ahead) } else { (ahead, behind) };
        world.start(dialler, acceptor);
        let has_caught_up = |world: &TestNetwork| {
            let seat = &world.nodes[behind];
            seat.engine.has_caught_up_with(world.session(behind, ahead), &seat.replica)
        };
        let mut partial_states = 0;
        while world.step() {
            world.commit(behind);
            let [has_first, has_last] = [0, PROFILES - 1]
                .map(|number| world.resource(behind, Kind::Profile, &format!("p{number}")).is_some());
            if has_first && !has_last {
                partial_states += 1;
                assert!(!has_caught_up(&world), "dialler: {is_dialler}");
            }
        }
        assert!(partial_states > 0 && has_caught_up(&world), "dialler: {is_dialler}, {partial_states}");
    }
}
