//! Tests that a node stops waiting for events that its disk lost and no peer has, however short its sessions are.

use driftless_core::event::record::LogRecord;
use driftless_core::event::record::gap::Gap;
use driftless_core::event::version_vector::ChainHead;

use super::*;

/// Size of a value that fills one log segment.
const LARGE: usize = 3_000;

/// Creates a hub that lost a segment of the profiles' log, and a second hub that received the whole log only if
/// `is_shared`.
fn loss(is_shared: bool) -> (TestNetwork, usize, usize) {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    for round in ["a", "b", "c", "d"] {
        let spec =
            json!({"priority": 1, "selector": {"matchAll": true}, "values": {"motd": round.repeat(LARGE)}});
        put(&mut world.nodes[eu].replica, Kind::Profile, "acme", "base", json!({"spec": spec}));
        world.commit(eu);
    }
    if is_shared {
        world.connect(us, eu);
    }
    world.lose_segment(eu, HUB_EU, 1);
    let scope = "profiles/acme".parse().unwrap();
    assert!(world.nodes[eu].replica.scrub_scope(&scope).unwrap().unwrap().missing > 0);
    (world, eu, us)
}

fn is_hopeless(world: &TestNetwork, node: usize) -> bool {
    world.nodes[node].engine.unrecoverable_scope(&world.nodes[node].replica).is_some()
}

#[test]
fn short_sessions_suffice_to_learn_that_no_peer_has_an_event() {
    let (mut world, eu, us) = loss(false);
    let mut sessions = 0;
    while !is_hopeless(&world, eu) {
        world.connect(us, eu);
        assert!(!world.is_connected(us, eu), "the other hub cannot use what it gets");
        world.now += 10_000;
        sessions += 1;
        assert!(sessions <= 6, "it is never given up");
    }
    assert_eq!(sessions, 6);
}

#[test]
fn a_node_does_not_wait_for_events_that_the_peer_has_dropped() {
    let (mut world, eu, us) = loss(true);
    world.connect(us, eu);
    for _ in 0..6 {
        // Drop the request, so that the other hub does not respond yet.
        let seat = &mut world.nodes[eu];
        assert_eq!(seat.engine.ask_for_missing(world.now, &seat.replica, &mut vec![]), 1);
    }
    assert!(!is_hopeless(&world, eu), "the other hub says to hold it");
    let fleet = testing::fleet();
    let dropped = world.records(us, "profiles/acme").into_iter().map(|bytes| {
        let LogRecord::Group(group) = LogRecord::decode(fleet, &bytes).unwrap() else { panic!("events") };
        group.retain(|_| false).encode()
    });
    let dropped: Vec<_> = dropped.collect();
    world.nodes[eu].replica.merge(&dropped).unwrap();
    assert!(is_hopeless(&world, eu), "as a gap, which no peer here can fill");
}

/// Gives a hub only the last `groups` groups of an edge's chain, claiming that the earlier events are compacted.
fn give_last(world: &mut TestNetwork, edge: usize, hub: usize, groups: usize) {
    let scope = Scope::site("acme", "store-1");
    let records = world.records(edge, &scope.to_string());
    let last = &records[records.len() - groups..];
    let LogRecord::Group(group) = LogRecord::decode(testing::fleet(), &last[0]).unwrap() else {
        panic!("events")
    };
    let head = ChainHead { seq: group.first_seq() - 1, id: group.previous().unwrap() };
    let gap = Gap { chain: group.chain(), scope, first_seq: 1, previous: None, last: head };
    world.nodes[hub].replica.merge(&[&[LogRecord::Gap(gap).encode().into()], last].concat()).unwrap();
    world.commit(hub);
}

/// The site claims that events are compacted although no checkpoint replaces them. Hubs accept the gap, because the
/// omitted events may have had no effect, and store the events after it.
#[test]
fn unbacked_gap_from_a_site_does_not_make_hubs_resync() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, eu);
    world.disconnect(edge, eu, "link lost");
    (0..5).for_each(|value| world.write(edge, Kind::Machine, &format!("store-1.m{value}"), value));
    let site = Scope::site("acme", "store-1");
    give_last(&mut world, edge, eu, 1);
    world.connect(us, eu);
    world.advance_time(2_000);
    assert!([eu, us].into_iter().all(|hub| world.shows(hub, Kind::Machine, "store-1.m4", 4)));
    for _ in 0..20 {
        for hub in [eu, us] {
            assert!(world.nodes[hub].replica.scrub_scope(&site).unwrap().unwrap().missing > 0);
            world.ask_for_missing(hub);
        }
        world.run();
        world.advance_time(10_000);
        assert!(!is_hopeless(&world, eu) && !is_hopeless(&world, us));
    }
    assert!(world.is_connected(us, eu));
}

/// The fork cannot be proved, because the events at its sequence number are omitted. So each hub rejects the other's
/// branch.
#[test]
fn hubs_that_reject_each_others_branch_keep_syncing() {
    let mut world = TestNetwork::new();
    let hubs = [world.hub("hub-eu", HUB_EU, 1), world.hub("hub-us", HUB_US, 1)];
    let copies = [0, 1].map(|_| world.edge("store-1", STORE_1, 1));
    for (copy, hub) in copies.into_iter().zip(hubs) {
        world.connect(copy, hub);
        world.disconnect(copy, hub, "link lost");
        (0..6 - copy as u64 % 2).for_each(|number| {
            world.write(copy, Kind::Machine, &format!("store-1.m{number}"), 10 * copy as u64 + number);
        });
        give_last(&mut world, copy, hub, 2);
    }
    world.connect(hubs[0], hubs[1]);
    world.advance_time(30_000);
    world.carried.clear();
    for value in 1..30 {
        world.write(hubs[0], Kind::Override, "store-1.ops", value);
        world.advance_time(10_000);
        assert!(world.is_connected(hubs[0], hubs[1]), "{}", world.reason(hubs[0], hubs[1]));
        assert!(world.shows(hubs[1], Kind::Override, "store-1.ops", value));
    }
    assert!(world.carried.len() < 30 * 6, "{} frames", world.carried.len());
}
