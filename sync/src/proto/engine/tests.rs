//! Tests of engines that exchange frames in memory, without a network.
#![allow(clippy::unwrap_used)]

mod behind;
mod bulk;
mod corpus;
mod dark;
mod decommission;
mod fairness;
mod lifecycle;
mod losses;
mod presence;
mod queries;
mod reconciliation;
mod star;
mod table;
mod traffic;
mod trust;

use std::collections::BTreeSet;

use driftless_core::capability::Capabilities;
use driftless_core::event::pack::Pack;
use driftless_core::name::Kind;
use driftless_core::store::MemoryStore;
use driftless_core::testing::{self, put};
use proptest::prelude::*;
use serde_json::json;

use self::table::{
    HUB_EU, HUB_US, NetworkNode, STORE_1, STORE_2, TestNetwork, edge_interest, interest, is_events, kind_of,
};
use super::*;
use crate::proto::frame::codec::{EventsEncoder, Prefix};
use crate::proto::reconciliation::iblt::Cell;
use crate::proto::{CutTarget, Delivery, EngineLimits, Interest, PeerState, SyncCondition, frame};

#[test]
fn new_edge_receives_only_the_scopes_of_its_interest() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.write(hub, Kind::Profile, "base", 1);
    world.write(hub, Kind::Override, "store-1.ops", 1);
    world.write(hub, Kind::Override, "store-2.ops", 1);
    world.connect(edge, hub);
    assert!(world.shows(edge, Kind::Profile, "base", 1));
    assert!(world.shows(edge, Kind::Override, "store-1.ops", 1));
    let held: BTreeSet<String> = world.nodes[edge].replica.scopes().map(ToString::to_string).collect();
    assert_eq!(held.into_iter().collect::<Vec<_>>(), ["fleet", "profiles/acme", "sites/acme/store-1"]);
    assert_eq!(world.peer(hub, edge).state, PeerState::InSync);
    assert_eq!(world.peer(hub, edge).lag_events, 0);
}

#[test]
fn peers_in_sync_complete_the_handshake_in_two_frames() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    world.disconnect(edge, hub, "link lost");
    world.carried.clear();
    world.connect(edge, hub);
    let sizes: Vec<usize> = world.carried.iter().map(|(_, bytes)| bytes.len()).collect();
    assert_eq!(sizes.len(), 2, "{sizes:?}");
    assert!(sizes.iter().all(|size| *size <= 200), "{sizes:?}");
}

#[test]
fn writes_travel_both_ways_while_connected() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    world.write(hub, Kind::Profile, "base", 7);
    world.run();
    assert!(world.shows(edge, Kind::Profile, "base", 7));
    world.write(edge, Kind::Machine, "store-1.m1", 3);
    world.run();
    assert!(world.shows(hub, Kind::Machine, "store-1.m1", 3));
}

#[test]
fn events_are_acknowledged_and_forwarded_only_when_durable() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    let other = world.edge("store-2", STORE_2, 1);
    world.connect(edge, hub);
    world.connect(other, hub);
    world.nodes[hub].commits = false;
    world.write(edge, Kind::Machine, "store-1.m1", 3);
    let chain = world.chain(edge);
    let scope: Scope = "sites/acme/store-1".parse().unwrap();
    world.run();
    assert_eq!(world.delivery(edge, hub, &scope, chain, 1), Delivery::InFlight);
    world.nodes[hub].commits = true;
    world.commit(hub);
    world.run();
    assert_eq!(world.delivery(edge, hub, &scope, chain, 1), Delivery::Durable);
    assert_eq!(world.delivery(hub, other, &scope, chain, 1), Delivery::OutsideInterest);
}

#[test]
fn site_cannot_read_another_sites_scope() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.nodes[edge].engine.node.config.interest = interest(&["fleet", "sites/acme/store-2"]);
    world.connect(edge, hub);
    assert_eq!(world.reason(hub, edge), "acme/store-1.n1 may not replicate sites/acme/store-2");
    assert!(world.nodes[edge].replica.scopes().next().is_none());
    world.nodes[edge].engine.node.config.interest = Interest::All;
    world.connect(edge, hub);
    assert_eq!(world.reason(hub, edge), "acme/store-1.n1 may not replicate everything");
}

#[test]
fn hub_without_entry_support_receives_all_other_scopes() {
    for dials in [true, false] {
        let mut world = TestNetwork::new();
        let new = world.hub("hub-eu", HUB_EU, 1);
        let old = world.hub("hub-us", HUB_US, 1);
        world.write(new, Kind::Entry, "store-1/tills/17", 1);
        world.write(new, Kind::Profile, "base", 1);
        let (dialler, acceptor) = if dials { (old, new) } else { (new, old) };
        world.start(dialler, acceptor);
        // The first release's `Hello` does not advertise support for entries.
        let greet_as_old = |(to, input): &mut (usize, EngineInput)| {
            if let EngineInput::Frame { bytes, .. } = input
                && *to == new
                && let Ok((number, Frame::Hello(hello))) = frame::decode(bytes)
            {
                *bytes = frame::encode(number, &Frame::Hello(Hello { knows_entries: false, ..hello }));
            }
        };
        while {
            world.waiting.iter_mut().for_each(greet_as_old);
            world.step()
        } {}
        world.write(new, Kind::Entry, "store-2/tills/17", 1);
        world.write(new, Kind::Profile, "more", 1);
        world.advance_time(10_000);
        assert!(world.shows(old, Kind::Profile, "base", 1) && world.shows(old, Kind::Profile, "more", 1));
        let named = |(_, bytes): &(_, Vec<u8>)| bytes.windows(8).any(|part| part == b"entries/");
        assert!(!world.carried.iter().any(named));
        assert!(world.nodes[old].replica.scopes().all(|scope| !scope.as_str().starts_with("entries/")));
        assert_eq!(world.peer(new, old).state, PeerState::InSync);
        assert_eq!(world.peer(new, old).lag_events, 0);
    }
}

#[test]
fn a_site_cannot_push_into_another_sites_state() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let thief = world.edge("store-1", STORE_1, 1);
    let victim = world.edge("store-2", STORE_2, 1);
    world.connect(victim, hub);
    world.connect(thief, hub);
    world.write(victim, Kind::Machine, "store-2.m1", 3);
    let scope = "sites/acme/store-2".parse().unwrap();
    let entry = world.nodes[victim].replica.log(&scope, 0, 1 << 20).unwrap().entries.pop().unwrap();
    let session = world.session(hub, thief);
    let body = EventsEncoder::default().encode(&Pack::of([(&scope, &entry)].into_iter()), &Prefix::default());
    let number = world.nodes[hub].engine.sessions.get(&session).unwrap().next_received;
    let bytes = frame::encode_events(number, &body, SenderBacklog::Drained);
    world.input(hub, EngineInput::Frame { session, bytes });
    assert!(world.reason(hub, thief).contains("sites/acme/store-2 is outside this session"));
}

#[test]
fn added_scope_is_synced_and_removed_scope_is_evicted() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.write(hub, Kind::App, "pos", 1);
    world.write(hub, Kind::Profile, "base", 1);
    world.connect(edge, hub);
    assert!(!world.shows(edge, Kind::App, "pos", 1));
    world.set_interest(edge, interest(&["fleet", "sites/acme/store-1", "catalog/acme/pos"]));
    world.run();
    assert!(world.shows(edge, Kind::App, "pos", 1));
    assert!(!world.shows(edge, Kind::Profile, "base", 1), "a left scope is forgotten");
    world.write(hub, Kind::App, "pos", 2);
    world.write(hub, Kind::Profile, "base", 2);
    world.run();
    assert!(world.shows(edge, Kind::App, "pos", 2));
    assert_eq!(world.nodes[edge].replica.digest(&"profiles/acme".parse().unwrap()).0, [0; 32]);
    assert!(world.is_connected(edge, hub));
    world.disconnect(edge, hub, "the node stops");
    let sessions = &world.nodes[edge].engine.sessions;
    assert_eq!(sessions.interested(&"catalog/acme/pos".parse().unwrap()), [], "no session is left");
}

#[test]
fn removed_scope_has_no_subscribers_among_the_sites_nodes() {
    let mut world = TestNetwork::new();
    let [one, other] = [STORE_1, 40].map(|key| world.edge("store-1", key, 1));
    world.connect(one, other);
    let subscribers =
        |world: &TestNetwork| world.nodes[one].engine.sessions.interested(&Scope::profiles("acme")).len();
    assert_eq!(subscribers(&world), 1);
    world.set_interest(one, interest(&["fleet", "sites/acme/store-1"]));
    assert_eq!(subscribers(&world), 0);
}

#[test]
fn lost_log_prefix_is_repaired_with_one_request() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    world.write(hub, Kind::Profile, "base", 1);
    world.run();
    let counts = |world: &TestNetwork| {
        (world.nodes[edge].engine.counters().restarts, world.nodes[hub].engine.counters().log_searches)
    };
    let (demands, searches) = counts(&world);
    world.nodes[edge].replica.forget(&Scope::profiles("acme")).unwrap();
    world.write(hub, Kind::Profile, "base", 2);
    world.run();
    assert!(world.shows(edge, Kind::Profile, "base", 2));
    // The second search follows the full version vector that the edge sends once it is repaired.
    assert_eq!(counts(&world), (demands + 1, searches + 2));
}

#[test]
fn events_of_a_hub_go_to_edges_and_are_announced_to_hubs() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let third = world.hub("hub-ap", 3, 1);
    for (a, b) in [(us, eu), (third, us), (third, eu)] {
        world.connect(a, b);
    }
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, us);
    world.carried.clear();
    world.write(eu, Kind::Profile, "base", 5);
    world.run();
    assert!(world.shows(edge, Kind::Profile, "base", 5) && world.shows(third, Kind::Profile, "base", 5));
    let between = |from: usize, to: usize, world: &TestNetwork| {
        let events =
            world.carried.iter().filter(|((f, t), bytes)| (*f, *t) == (from, to) && is_events(bytes));
        events.count()
    };
    assert_eq!(between(us, third, &world) + between(third, us, &world), 0, "hubs do not echo hubs");
    world.advance_time(1_000);
    assert_eq!(world.peer(us, third).lag_events, 0, "the announcement says that it is there");
}

#[test]
fn a_hub_fetches_missed_events_from_another() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let third = world.hub("hub-ap", 3, 1);
    world.connect(us, eu);
    world.connect(third, us);
    // The third hub has no link to the first. The second received the event from a hub, so it does not push it.
    world.write(eu, Kind::Profile, "base", 5);
    world.run();
    assert!(world.shows(us, Kind::Profile, "base", 5) && !world.shows(third, Kind::Profile, "base", 5));
    world.advance_time(2_000);
    assert!(world.shows(third, Kind::Profile, "base", 5));
}

#[test]
fn incompatible_versions_are_reported_on_both_sides() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.nodes[edge].engine.node.config.protocol = (3, 4);
    world.connect(edge, hub);
    assert_eq!(world.reason(hub, edge), "no common protocol version: here 1..1, there 3..4");
    assert!(world.reason(edge, hub).contains("here 1..1, there 3..4"));
    world.nodes[edge].engine.node.config.protocol = (1, 4);
    world.connect(edge, hub);
    assert!(world.is_connected(edge, hub));
}

#[test]
fn an_operator_cuts_and_heals() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    let mut outputs = vec![];
    let target = CutTarget::Named("store-1".into());
    world.nodes[hub].engine.cut(target.clone(), Some(world.now + 5_000), &mut outputs);
    world.route_outputs(hub, outputs);
    world.run();
    assert_eq!(world.reason(hub, edge), "cut by operator");
    assert!(world.reason(edge, hub).contains("cut by operator"));
    world.connect(edge, hub);
    assert!(!world.is_connected(edge, hub), "new sessions are refused");
    world.advance_time(6_000);
    world.connect(edge, hub);
    assert!(world.is_connected(edge, hub), "until the cut ends by itself");
    world.nodes[hub].engine.cut(CutTarget::All, None, &mut vec![]);
    assert!(world.nodes[hub].engine.heal(&CutTarget::All) && !world.nodes[hub].engine.heal(&target));
}

#[test]
fn a_rolled_back_disk_is_reported_and_refilled() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    let image = world.nodes[edge].replica.store().fork();
    for value in 0..3 {
        world.write(edge, Kind::Machine, "store-1.m1", value);
        world.run();
    }
    let boot = world.nodes[edge].replica.boot();
    world.disconnect(edge, hub, "power lost");
    world.nodes[edge] = NetworkNode::new(kind_of("store-1"), STORE_1, 77, image, edge_interest("store-1"));
    world.connect(edge, hub);
    assert!(world.shows(edge, Kind::Machine, "store-1.m1", 2));
    let conditions = world.nodes[edge].engine.conditions();
    assert!(
        matches!(conditions, [SyncCondition::OwnHistoryRecovered { boot: b, events: 3, .. }] if *b == boot),
        "{conditions:?}"
    );
}

#[test]
fn a_node_asks_one_peer_after_another_for_events_that_its_disk_lost() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    for value in 0..40 {
        world.write(eu, Kind::Profile, &format!("p{}", value % 4), value);
    }
    world.connect(us, eu);
    world.connect(edge, eu);
    let scope: Scope = "profiles/acme".parse().unwrap();
    let digest = world.nodes[us].replica.digest(&scope);
    // Two hubs lose different segments of the same log; the edge has all of it.
    world.lose_segment(eu, HUB_EU, 0);
    world.lose_segment(us, HUB_US, 1);
    for hub in [eu, us] {
        assert!(world.nodes[hub].replica.scrub_scope(&scope).unwrap().unwrap().missing > 0);
        assert_eq!(world.nodes[hub].replica.digest(&scope), digest, "the vector does not notice");
    }
    world.connect(us, eu);
    world.connect(edge, eu);
    for _ in 0..3 {
        world.ask_for_missing(eu);
        world.ask_for_missing(us);
    }
    for hub in [eu, us] {
        assert_eq!(world.nodes[hub].replica.faults().count(), 0);
        assert_eq!(world.nodes[hub].replica.scrub_scope(&scope).unwrap().unwrap().missing, 0);
        assert!(world.nodes[hub].engine.counters().repairs > 0);
        assert!(world.ask_for_missing(hub) == 0);
    }
    assert!(world.is_connected(edge, eu) && world.is_connected(us, eu), "no peer is blamed");
    world.run();
    for (node, peer) in [(eu, us), (us, eu), (eu, edge), (edge, eu)] {
        let status = world.peer(node, peer);
        assert_eq!(
            (status.state, status.lag_events),
            (PeerState::InSync, 0),
            "{node} of {peer}, which reported less"
        );
    }
    let late = world.edge("store-2", STORE_2, 1);
    world.connect(late, us);
    assert!(world.shows(late, Kind::Profile, "p3", 39));
}

#[test]
fn duplicate_key_is_reported_and_each_epoch_has_one_session() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    let copy = world.edge("store-1", STORE_1, 2);
    world.connect(copy, hub);
    let key = testing::author(STORE_1);
    assert_eq!(world.nodes[hub].engine.sessions.len(), 2, "copies are served like anybody");
    assert_eq!(
        world.nodes[hub].engine.conditions(),
        [],
        "it could be a node that was killed and started again"
    );
    let before = world.session(hub, edge);
    world.connect(edge, hub);
    let sessions = &world.nodes[hub].engine.sessions;
    assert!(sessions.len() == 2 && sessions.get(&before).is_none(), "the newer session stays");
    world.advance_time(16_000);
    assert_eq!(world.nodes[hub].engine.conditions(), [SyncCondition::SameKeyTwice { key }]);
    world.disconnect(copy, hub, "it was stopped");
    assert_eq!(world.nodes[hub].engine.conditions(), [], "it ends with its cause");
}

#[test]
fn restarted_node_is_not_reported_as_a_duplicate() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    world.connect(us, eu);
    let dead = world.session(eu, us);
    world.links.clear();
    let kind = world.nodes[us].kind.clone();
    let disk = world.nodes[us].replica.store().fork();
    world.nodes[us] = NetworkNode::new(kind, HUB_US, 2, disk, Interest::All);
    world.connect(us, eu);
    world.advance_time(12_000);
    world.input(
        eu,
        EngineInput::Closed { session: dead, reason: "nothing was received".into(), silent_ms: 12_000 },
    );
    world.advance_time(60_000);
    assert_eq!(world.nodes[eu].engine.conditions(), []);
    assert!(world.is_connected(eu, us));
}

#[test]
fn crash_looping_node_is_not_reported_as_a_duplicate() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    let mut dead = None;
    for boot in 2..12 {
        world.connect(edge, hub);
        let session = world.session(hub, edge);
        world.links.clear();
        world.nodes[edge] =
            NetworkNode::new(kind_of("store-1"), STORE_1, boot, MemoryStore::new(), edge_interest("store-1"));
        world.advance_time(8_000);
        // The transport times out the previous process's session, so there are always two.
        if let Some(session) = dead.replace(session) {
            world.input(
                hub,
                EngineInput::Closed { session, reason: "nothing was received".into(), silent_ms: 12_000 },
            );
        }
        assert_eq!(world.nodes[hub].engine.conditions(), [], "run {boot}");
    }
}

#[test]
fn the_backlog_of_a_stopped_hub_is_counted_without_other_peers() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(us, eu);
    world.connect(edge, eu);
    world.write(eu, Kind::Profile, "before", 1);
    world.run();
    world.advance_time(10_000);
    world.disconnect(us, eu, "the node stops");
    world.disconnect(edge, eu, "the node stops");
    let lag = |world: &TestNetwork, peer| {
        let backlog =
            world.nodes[eu].engine.backlog(testing::author(peer), &world.nodes[eu].replica).unwrap();
        (backlog.events, backlog.oldest_ms.is_some())
    };
    assert_eq!([world.peer(eu, us).lag_events, world.peer(eu, edge).lag_events], [0, 0]);
    for value in 0..5 {
        world.write(eu, Kind::Profile, "after", value);
    }
    world.write(eu, Kind::App, "pos", 1);
    assert_eq!(
        [world.peer(eu, us).lag_events, world.peer(eu, edge).lag_events],
        [6, 5],
        "each what it wants"
    );
    assert_eq!([lag(&world, HUB_US), lag(&world, STORE_1)], [(6, true), (5, true)]);
    world.connect(us, eu);
    world.advance_time(1_000);
    assert_eq!(world.peer(eu, us).lag_events, 0);
}

#[test]
fn a_silent_peer_is_disconnected() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let peer = PeerInfo { key: testing::author(STORE_1), kind: kind_of("store-1"), dialled: false };
    world.input(hub, EngineInput::Connected { session: SessionId(900), peer });
    assert_eq!(world.nodes[hub].engine.next_timeout(), Some(world.now + 10_000));
    world.advance_time(9_000);
    assert_eq!(world.nodes[hub].engine.sessions.len(), 1);
    world.advance_time(2_000);
    assert!(world.nodes[hub].engine.sessions.is_empty());
    let reason = world.nodes[hub].engine.peers()[0].reason.clone();
    assert_eq!(reason.as_deref(), Some("no handshake within 10000 ms"));
}

#[test]
fn stalled_peer_is_disconnected() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    world.nodes[edge].commits = false;
    world.write(hub, Kind::Profile, "base", 1);
    world.run();
    assert_eq!(world.peer(hub, edge).state, PeerState::Sending);
    for _ in 0..4 {
        world.advance_time(60_000);
    }
    assert_eq!(world.reason(hub, edge), "no answer within 120000 ms");
}

#[test]
fn out_of_order_frames_end_the_session() {
    type MakeFrame = fn(u64) -> Vec<u8>;
    let cases: [(&str, MakeFrame); 5] = [
        ("hello out of turn", |number| {
            let hello = Hello {
                protocol: (1, 1),
                schema: (1, 1),
                fleet: testing::fleet(),
                boot: testing::boot(5),
                interest: Interest::All,
                holdings: frame::HandshakeDigests::Root([0; 16]),
                knows_entries: true,
                offers_blobs: false,
                capabilities: Capabilities::CURRENT,
            };
            frame::encode(number, &Frame::Hello(hello))
        }),
        ("received frame 9,", |_| frame::encode(9, &Frame::Restarted { scope: Scope::fleet() })),
        ("acknowledged frame 4000", |number| {
            frame::encode(number, &Frame::Ack { through: 4_000, incomplete: vec![] })
        }),
        ("cells out of turn", |number| {
            let cells =
                frame::Cells { root: Some([0; 16]), first: 0, scopes: 1, cells: vec![Cell::default()] };
            frame::encode(number, &Frame::Cells(cells))
        }),
        ("malformed frame", |_| vec![5, 1, 2, 3, 4, 5]),
    ];
    for (expected, bytes) in cases {
        let mut world = TestNetwork::new();
        let hub = world.hub("hub-eu", HUB_EU, 1);
        let edge = world.edge("store-1", STORE_1, 1);
        world.connect(edge, hub);
        let session = world.session(hub, edge);
        let number = world.nodes[hub].engine.sessions.get(&session).unwrap().next_received;
        world.input(hub, EngineInput::Frame { session, bytes: bytes(number) });
        let reason = world.reason(hub, edge);
        assert!(reason.contains(expected), "{reason}");
        assert_eq!(world.nodes[hub].engine.counters().violations, 1);
        world.connect(edge, hub);
        assert!(world.is_connected(edge, hub), "the next session is as good as any");
    }
}

#[test]
fn frames_of_unknown_type_are_skipped() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    let session = world.session(hub, edge);
    let number = world.nodes[hub].engine.sessions.get(&session).unwrap().next_received;
    let bytes = frame::encode(number, &Frame::Unknown { code: 99 });
    world.input(hub, EngineInput::Frame { session, bytes });
    assert!(world.is_connected(edge, hub));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(testing::cases(48)))]

    /// Two hubs and an edge converge after one session each, whatever they wrote while partitioned.
    #[test]
    fn any_sets_converge(writes in proptest::collection::vec((0usize..3, 0u8..6, 0u64..5), 0..40), met in any::<bool>()) {
        let mut world = TestNetwork::new();
        let eu = world.hub("hub-eu", HUB_EU, 1);
        let us = world.hub("hub-us", HUB_US, 1);
        let edge = world.edge("store-1", STORE_1, 1);
        let half = writes.len() / 2;
        world.apply_writes(&writes[..half]);
        if met {
            world.connect(us, eu);
            world.connect(edge, us);
            world.disconnect(us, eu, "partition");
            world.disconnect(edge, us, "partition");
        }
        world.apply_writes(&writes[half..]);
        world.connect(edge, eu);
        world.connect(us, eu);
        world.advance_time(2_000);
        prop_assert_eq!(world.digests(eu, edge), world.digests(us, edge));
        prop_assert_eq!(world.digests(eu, edge), world.digests(edge, edge));
        prop_assert_eq!(world.views(eu), world.views(us));
        prop_assert_eq!(world.peer(eu, edge).lag_events + world.peer(eu, us).lag_events, 0);
    }
}
