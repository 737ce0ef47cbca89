//! Tests of send timing: single changes go immediately, bursts are batched, and acknowledgements precede bulk data.

use super::super::star::{HUB, Star};
use super::super::*;

const EDGES: usize = 8;

fn connected() -> Star {
    let mut star = Star::new(EDGES, edge_interest, EngineLimits::default());
    (1..=EDGES).for_each(|edge| star.connect(edge, 100_000_000, 1));
    star.pass(1_000);
    star.sent.clear();
    star
}

/// Returns the times at which the hub sent events to the first edge.
fn pushes(star: &Star) -> Vec<u64> {
    star.sent.iter().filter(|sent| sent.is_events && sent.to == 1).map(|sent| sent.at_ms).collect()
}

#[test]
fn single_changes_are_sent_immediately_at_any_rate() {
    let mut star = connected();
    let mut written = vec![];
    for value in 0..20 {
        written.push(star.now_ms());
        star.write_profile("base", value);
        star.pass(1);
    }
    assert_eq!(pushes(&star), written);
}

#[test]
fn burst_is_batched_after_its_first_commit() {
    let mut star = connected();
    let began_ms = star.now_ms();
    for commit in 0..40 {
        let mut changes = corpus::profiles();
        changes.truncate(4);
        for change in &mut changes {
            change.resource["spec"] = json!({"priority": commit, "selector": {"matchAll": true}});
        }
        star.write(HUB, &changes, 4);
        star.pass(5);
    }
    star.pass(60);
    let after_ms: Vec<u64> = pushes(&star).into_iter().map(|at_ms| at_ms - began_ms).collect();
    assert_eq!(after_ms, [0, 50, 100, 150, 200]);
    assert!((1..=EDGES).all(|edge| star.is_complete(edge, |_| true)));
}

#[test]
fn acknowledgement_is_sent_before_bulk_data_of_its_commit() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    let limits = &mut world.nodes[hub].engine.node.config.limits;
    (limits.window_bytes_first, limits.chunk_bytes) = (limits.window_bytes, 4 << 10);
    world.connect(edge, hub);
    world.nodes[hub].commits = false;
    world.write(edge, Kind::Machine, "store-1.m1", 3);
    world.run();
    for written in corpus::profiles() {
        put(&mut world.nodes[hub].replica, written.kind, "acme", &written.name, written.resource);
    }
    world.carried.clear();
    world.commit(hub);
    let frames: Vec<Frame> = world.carried.iter().map(|(_, bytes)| frame::decode(bytes).unwrap().1).collect();
    assert!(matches!(frames[..], [Frame::Ack { .. }, Frame::Events { .. }]), "{} frames", frames.len());
    assert_eq!(world.nodes[hub].engine.next_timeout(), Some(world.now), "the rest follows at once");
}
