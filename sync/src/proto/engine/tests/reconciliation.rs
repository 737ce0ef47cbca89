//! Tests of set reconciliation between hubs with many scopes, of which few or many differ.

use std::collections::BTreeMap;

use driftless_core::name::Kind;
use driftless_core::store::MemoryStore;
use driftless_core::testing::put;
use serde_json::json;

use super::table::{HUB_EU, HUB_US, NetworkNode, TestNetwork};
use crate::proto::engine::*;
use crate::proto::frame::{FRAME_BYTES_MAX, HandshakeDigests, IBLT_CELLS, ScopeDifferences, ScopeSummary};
use crate::proto::reconciliation::iblt::Cell;
use crate::proto::reconciliation::summary::tag;
use crate::proto::{Interest, PeerKind, PeerState, frame};

const EU: usize = 0;
const US: usize = 1;

/// Bytes exchanged between two hubs, by purpose: handshakes, set reconciliation, version vectors and the rest.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct TrafficBytes {
    greeting: usize,
    finding: usize,
    vectors: usize,
    events: usize,
    largest: usize,
}

impl TrafficBytes {
    fn of(world: &TestNetwork) -> Self {
        let mut bytes = Self::default();
        for (_, frame) in &world.carried {
            bytes.largest = bytes.largest.max(frame.len());
            let kind = match frame::decode(frame).unwrap().1 {
                Frame::Hello(_) => &mut bytes.greeting,
                Frame::Cells(_) | Frame::More { .. } | Frame::Found(_) | Frame::Page { .. } => {
                    &mut bytes.finding
                }
                Frame::Vector { .. } | Frame::Covers { .. } => &mut bytes.vectors,
                _ => &mut bytes.events,
            };
            *kind += frame.len();
        }
        bytes
    }
}

fn site(number: usize) -> String {
    format!("store-{number:04}")
}

fn put_site(world: &mut TestNetwork, hub: usize, name: &str, value: u64) {
    let resource = json!({"spec": {"region": "eu"}, "metadata": {"labels": {"value": value.to_string()}}});
    put(&mut world.nodes[hub].replica, Kind::Site, "acme", name, resource);
}

/// Returns the store of a hub that has `sites` sites.
fn disk(sites: usize) -> MemoryStore {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    for number in 0..sites {
        put_site(&mut world, hub, &site(number), 0);
    }
    world.commit(hub);
    world.nodes[hub].replica.store().fork()
}

/// Creates two hubs from copies of `disk`.
fn twins(disk: &MemoryStore) -> TestNetwork {
    let mut world = TestNetwork::new();
    for (name, key) in [("hub-eu", HUB_EU), ("hub-us", HUB_US)] {
        let kind = PeerKind::Hub { name: name.into(), region: "eu".into() };
        world.nodes.push(NetworkNode::new(kind, key, 2, disk.fork(), Interest::All));
    }
    world
}

fn change(world: &mut TestNetwork, hub: usize, sites: impl IntoIterator<Item = usize>) {
    sites.into_iter().for_each(|number| put_site(world, hub, &site(number), 1));
    world.commit(hub);
}

fn assert_converged(world: &mut TestNetwork) {
    world.advance_time(2_000);
    let digests = |hub: usize| -> BTreeMap<String, String> {
        let replica = &world.nodes[hub].replica;
        replica.scopes().map(|scope| (scope.to_string(), replica.digest(scope).to_string())).collect()
    };
    let [eu, us] = [EU, US].map(digests);
    let differ: Vec<_> = eu.iter().filter(|(scope, digest)| us.get(*scope) != Some(*digest)).collect();
    assert!(differ.is_empty() && eu.len() == us.len(), "{differ:?}");
    for (hub, peer) in [(EU, US), (US, EU)] {
        let status = world.peer(hub, peer);
        assert_eq!((status.state, status.lag_events), (PeerState::InSync, 0));
        let refused = status.reason.is_some_and(|reason| reason.contains("violation"));
        assert!(!refused, "no peer broke a rule");
        let session = &world.nodes[hub].engine.sessions.get(&world.session(hub, peer)).unwrap();
        assert!(
            !session.awaits_response()
                && !session.scopes.is_unanswered()
                && session.scopes.differing().is_empty()
        );
    }
}

/// Checks individual reconciliations, not only their mean. The mapping of items to IBLT cells is random: one differing
/// scope always decodes, but with several, a few percent of the runs need more cells.
#[test]
#[ignore = "second tier: large"]
fn small_reconciliations_cost_at_most_120_bytes_per_scope() {
    let mut world = twins(&disk(1_000));
    let mut value = 1;
    for (differing, searches) in [(1, 100), (2, 100), (3, 100), (5, 100), (10, 100), (30, 30)] {
        let mut above = 0;
        let mut sum = 0;
        for search in 0..searches {
            world.carried.clear();
            for number in 0..differing {
                value += 1;
                put_site(&mut world, EU, &site((search * 37 + number * 7) % 1_000), value);
            }
            world.commit(EU);
            world.connect(US, EU);
            assert_converged(&mut world);
            world.disconnect(US, EU, "link lost");
            let bytes = TrafficBytes::of(&world);
            let to_find = bytes.greeting + bytes.finding;
            above += usize::from(to_find > 300 + 120 * differing);
            sum += to_find;
        }
        eprintln!("{differing} of 1,000: {} bytes to find, {above} of {searches} above", sum / searches);
        assert!(above <= if differing == 1 { 0 } else { searches / 20 }, "{differing}: {above}");
    }
}

/// Checks the mean of several reconciliations. If one hub is ahead, that is the only cost besides the events; if both
/// are, they also exchange version vectors.
#[test]
#[ignore = "second tier: large"]
fn hubs_find_the_scopes_that_differ_for_120_bytes_each() {
    let disk = disk(10_000);
    for (ahead, vector_bytes) in [([true, false], 0), ([false, true], 30), ([true, true], 370)] {
        let mut world = twins(&disk);
        let mut used = 0;
        for (differing, searches) in [(0, 1), (1, 8), (10, 8), (100, 2), (1_000, 1)] {
            world.carried.clear();
            for _ in 0..searches {
                for hub in [EU, US].into_iter().filter(|hub| ahead[*hub]) {
                    change(&mut world, hub, (0..differing).map(|n| (used + n * 7) % 10_000));
                }
                used += 7 * differing;
                world.connect(US, EU);
                assert_converged(&mut world);
                world.disconnect(US, EU, "link lost");
            }
            let bytes = TrafficBytes::of(&world);
            let to_find = (bytes.greeting + bytes.finding) / searches;
            let vectors = bytes.vectors / searches;
            eprintln!("{differing} of 10,000, ahead {ahead:?}: {to_find} bytes to find, vectors {vectors}");
            let all = if ahead == [true, true] { to_find } else { to_find + vectors };
            assert!(all <= 300 + 120 * differing, "{differing}, ahead {ahead:?}: {all}, {bytes:?}");
            assert!(
                vectors <= vector_bytes * differing,
                "{differing}, ahead {ahead:?}: {vectors}, {bytes:?}"
            );
        }
    }
}

#[test]
fn a_scope_that_only_one_hub_holds_needs_no_vector() {
    let mut world = twins(&disk(50));
    for number in 100..140 {
        put_site(&mut world, EU, &site(number), 1);
        put_site(&mut world, US, &site(number + 100), 1);
    }
    world.commit(EU);
    world.commit(US);
    world.connect(US, EU);
    let bytes = TrafficBytes::of(&world);
    assert_eq!(bytes.vectors, 0, "{bytes:?}");
    assert!(bytes.greeting + bytes.finding <= 300 + 60 * 80, "{bytes:?}");
    assert_converged(&mut world);
}

#[test]
fn handshake_does_not_scan_all_scopes() {
    let mut world = twins(&disk(300));
    world.connect(US, EU);
    assert!(
        world.nodes.iter().all(|seat| seat.engine.exchange.holdings.vectors().is_empty()),
        "nothing was read for it"
    );
    change(&mut world, EU, [7]);
    world.run();
    assert_eq!(world.nodes[EU].engine.exchange.holdings.vectors().len(), 1);
    assert_converged(&mut world);
}

#[test]
#[ignore = "second tier: large"]
fn very_many_differences_are_listed_page_by_page() {
    let mut world = twins(&disk(4_200));
    change(&mut world, EU, (0..4_200).filter(|n| n % 3 != 0));
    change(&mut world, US, (0..4_200).filter(|n| n % 4 != 0));
    for number in 5_000..5_100 {
        put_site(&mut world, EU, &site(number), 1);
        put_site(&mut world, US, &site(number + 500), 1);
    }
    world.commit(EU);
    world.commit(US);
    world.connect(US, EU);
    let bytes = TrafficBytes::of(&world);
    assert!(world.burst_max <= 256, "{} frames at once", world.burst_max);
    assert!(bytes.largest < FRAME_BYTES_MAX / 2, "{bytes:?}");
    let is_page = |frame: &[u8]| matches!(frame::decode(frame), Ok((_, Frame::Page { .. })));
    let pages = world.carried.iter().filter(|(_, frame)| is_page(frame)).count();
    assert!(pages >= 4, "{pages} pages");
    assert_converged(&mut world);
}

#[test]
#[ignore = "second tier: large"]
fn an_empty_hub_gets_everything_from_a_full_one() {
    for (full, empty) in [(EU, US), (US, EU)] {
        let mut world = twins(&disk(4_000));
        let blank = MemoryStore::new();
        let kind = world.nodes[empty].kind.clone();
        world.nodes[empty] = NetworkNode::new(kind, world.nodes[empty].key, 9, blank, Interest::All);
        world.connect(US, EU);
        assert_eq!(world.nodes[empty].replica.scopes().count(), world.nodes[full].replica.scopes().count());
        assert_converged(&mut world);
    }
}

#[test]
fn hubs_converge_despite_writes_during_reconciliation() {
    // In the larger store, more scopes differ than are compared in one batch.
    let disks = [60, 300].map(|sites| (sites, disk(sites)));
    for seed in 0..u64::from(driftless_core::testing::cases(80)) {
        let (sites, disk) = &disks[seed as usize % 4 / 3];
        let mut world = twins(disk);
        change(&mut world, EU, (0..*sites).filter(|n| (n * 7 + seed as usize).is_multiple_of(3)));
        change(&mut world, US, (0..*sites).filter(|n| (n * 5 + seed as usize).is_multiple_of(4)));
        let mut step = 0;
        let mut random = seed;
        world.start(US, EU);
        while world.step() {
            step += 1;
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            if step % 3 == 0 && step < 200 {
                let hub = (random >> 40) as usize % 2;
                let number = (random >> 50) as usize % (sites + 20);
                // Events of one commit travel in one frame, part of which may depend on events that the peer lacks.
                for number in number..=number + step as usize % 4 {
                    put_site(&mut world, hub, &site(number), 1_000 + step);
                }
                world.commit(hub);
            }
        }
        assert_converged(&mut world);
        let chains = [EU, US].map(|hub| world.chain(hub));
        for scope in world.nodes[EU].replica.scopes().cloned().collect::<Vec<_>>() {
            for (hub, peer) in [(EU, US), (US, EU)] {
                for chain in chains {
                    let seq = world.nodes[hub].replica.vector(&scope).seq(&chain);
                    if seq == 0 {
                        continue;
                    }
                    let delivery = world.delivery(hub, peer, &scope, chain, seq);
                    assert_eq!(delivery, crate::proto::Delivery::Durable, "{scope}, seed {seed}");
                }
            }
        }
    }
}

/// Uses more sites than the number of log scans that a peer may request per minute.
#[test]
fn reports_of_many_sites_pass_through_a_hub_in_the_middle() {
    let mut world = twins(&disk(1_000));
    let far = PeerKind::Hub { name: "hub-ap".into(), region: "ap".into() };
    let image = world.nodes[EU].replica.store().fork();
    world.nodes.push(NetworkNode::new(far, 3, 2, image, Interest::All));
    let far = world.nodes.len() - 1;
    world.connect(US, EU);
    world.connect(far, US);
    for round in 0..3 {
        (0..1_000).for_each(|number| put_site(&mut world, EU, &site(number), 10 + round));
        world.commit(EU);
        world.advance_time(5_000);
    }
    assert!(world.is_connected(far, US), "{}", world.reason(far, US));
    assert_eq!(world.digests(far, EU), world.digests(EU, EU));
}

#[test]
fn scopes_with_one_tag_are_distinguished() {
    let (one, other) = two_with_one_tag();
    let disk = disk(30);
    // Each scope is stored by neither hub, only the acceptor, only the dialler, both equally or both differently. Each
    // case runs with IBLT cells and with paged listing.
    for (state, by_pages) in (0..25).flat_map(|state| [(state, false), (state, true)]) {
        let mut world = twins(&disk);
        for (name, state) in [(&one, state % 5), (&other, state / 5)] {
            if matches!(state, 1 | 3 | 4) {
                put_site(&mut world, EU, name, 1);
                world.commit(EU);
            }
            if state == 3 {
                let records = world.records(EU, &format!("sites/acme/{name}"));
                world.nodes[US].replica.merge(&records).unwrap();
                world.commit(US);
            }
            if matches!(state, 2 | 4) {
                put_site(&mut world, US, name, 2);
                world.commit(US);
            }
        }
        if by_pages {
            force_iblt_collision(&mut world);
        }
        world.connect(US, EU);
        assert_converged(&mut world);
    }
}

#[test]
fn equal_iblts_with_different_roots_are_distinguished() {
    let mut world = twins(&disk(40));
    change(&mut world, EU, [3]);
    force_iblt_collision(&mut world);
    world.connect(US, EU);
    let bytes = TrafficBytes::of(&world);
    assert!(bytes.finding > 40 * 40, "all scopes were listed: {bytes:?}");
    assert_converged(&mut world);
}

#[test]
fn unexpected_reconciliation_frames_end_the_session() {
    let cells = |first, number| {
        let root = (first == 0).then_some([7; 16]);
        Frame::Cells(frame::Cells {
            root,
            first,
            scopes: 9,
            cells: vec![Cell { count: 5, ..Cell::default() }; number],
        })
    };
    let page = |names: &[&str], last| Frame::Page {
        scopes: names
            .iter()
            .map(|name| (name.parse().unwrap(), ScopeSummary { events: 9, digest: [1; 16] }))
            .collect(),
        last,
    };
    // Frames from the dialler to the acceptor, and the other way.
    let to_acceptor = [
        (vec![cells(8, 8)], "cells out of turn"),
        (vec![cells(0, 0)], "cells out of turn"),
        (vec![cells(0, 8), cells(0, 8)], "cells out of turn"),
        (vec![cells(0, 8), cells(8, 1)], "cells out of turn"),
        (vec![page(&["fleet"], true)], "page out of turn"),
        (vec![Frame::More { cells: 16 }], "a wish for cells out of turn"),
        (vec![Frame::Found(ScopeDifferences::default())], "a result out of turn"),
    ];
    for (frames, expected) in to_acceptor {
        let mut world = twins(&disk(3));
        world.connect(US, EU);
        assert!(world.inject(EU, US, frames).contains(expected), "{expected}");
    }
    let to_dialler = [
        (vec![cells(0, 8)], "cells out of turn"),
        (vec![Frame::More { cells: 8 }], "more than 4096 cells"),
        (vec![page(&[], false)], "page out of turn"),
        (vec![page(&["profiles/acme", "fleet"], true)], "page out of turn"),
        (vec![page(&["fleet"], false), page(&["fleet"], true)], "page out of turn"),
        (vec![page(&[], true), page(&[], true)], "page out of turn"),
    ];
    for (frames, expected) in to_dialler {
        let mut world = twins(&disk(3));
        change(&mut world, EU, [1]);
        world.start(US, EU);
        // The dialler has sent its summary and is waiting. It then receives a frame that the acceptor did not send.
        while world.waiting.front().is_some_and(|(node, _)| *node != EU || world.carried.len() < 3) {
            world.step();
        }
        world.waiting.clear();
        assert!(world.inject(US, EU, frames).contains(expected), "{expected}");
    }
}

#[test]
fn fabricated_iblt_cells_cost_little() {
    let mut world = twins(&disk(3));
    world.connect(US, EU);
    let session = world.session(EU, US);
    let mut first = 0;
    let mut asked = 8;
    let mut answers = 0;
    while first < IBLT_CELLS {
        let made_up = |at: usize| Cell { items: at as u128, checks: at as u32, count: 1 };
        let cells = (first..asked).map(made_up).collect();
        let root = (first == 0).then_some([7; 16]);
        let frame = Frame::Cells(frame::Cells { root, first, scopes: 9, cells });
        let number = world.nodes[EU].engine.sessions.get(&session).unwrap().next_received;
        world.carried.clear();
        world.input(EU, EngineInput::Frame { session, bytes: frame::encode(number, &frame) });
        answers += 1;
        first = asked;
        match frame::decode(&world.carried[0].1).unwrap().1 {
            Frame::More { cells } => asked = cells,
            Frame::Page { .. } => break,
            other => panic!("{other:?}"),
        }
    }
    assert!(answers <= 40, "{answers} rounds");
}

/// Makes the IBLTs of both hubs equal, simulating a collision of truncated digest hashes.
fn force_iblt_collision(world: &mut TestNetwork) {
    for seat in &mut world.nodes {
        seat.engine.exchange.holdings.root(&seat.replica);
    }
    let sketch = world.nodes[US].engine.exchange.holdings.kept_summary().unwrap().sketch().clone();
    world.nodes[EU].engine.exchange.holdings.kept_summary().unwrap().replace_sketch(sketch);
}

/// Returns two site names whose scopes have the same tag.
fn two_with_one_tag() -> (String, String) {
    let mut seen = BTreeMap::new();
    (0..)
        .find_map(|number| {
            let name = format!("twin-{number}");
            let scope: Scope = format!("sites/acme/{name}").parse().unwrap();
            seen.insert(tag(&scope), name.clone()).map(|other| (other, name))
        })
        .unwrap()
}

#[test]
fn edge_handshake_needs_no_set_reconciliation() {
    let mut world = twins(&disk(2_000));
    let edge = world.edge("store-1", super::table::STORE_1, 1);
    world.connect(edge, EU);
    assert!(
        world.nodes[EU].engine.exchange.holdings.kept_summary().is_none(),
        "an edge needs no summary of everything"
    );
    let hello = frame::decode(&world.carried[1].1).unwrap().1;
    assert!(
        matches!(hello, Frame::Hello(hello) if matches!(&hello.holdings, HandshakeDigests::Scopes(of) if of.len() == 3))
    );
}
