//! Tests of a session's cost in frames, bytes and log reads.

mod capabilities;
mod pushing;

use serde_json::json;

use super::table::{HUB_EU, HUB_US, NetworkNode, STORE_1, TestNetwork};
use super::*;

#[test]
fn slow_peer_is_served_from_a_log_cursor_without_queueing() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hub);
    world.nodes[edge].commits = false;
    world.nodes[hub].engine.node.config.limits.window_bytes = 4_000;
    for value in 0..400 {
        world.write(hub, Kind::Profile, &format!("p{value}"), value);
        world.run();
    }
    let status = world.peer(hub, edge);
    assert!(status.in_flight_bytes < 8_000, "{status:?}");
    assert!(status.lag_events >= 400, "{status:?}");
    world.nodes[edge].commits = true;
    world.commit(edge);
    world.run();
    assert_eq!(world.peer(hub, edge).lag_events, 0);
    assert!(world.shows(edge, Kind::Profile, "p399", 399));
}

#[test]
fn only_new_events_are_read_from_the_log_after_a_restart() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    for value in 0..50 {
        world.write(hub, Kind::Profile, "base", value);
    }
    world.connect(edge, hub);
    world.disconnect(edge, hub, "restart");
    let disk = world.nodes[hub].replica.store().fork();
    world.nodes[hub] = NetworkNode::new(world.nodes[hub].kind.clone(), HUB_EU, 2, disk, Interest::All);
    world.connect(edge, hub);
    world.write(hub, Kind::Profile, "base", 50);
    world.run();
    assert!(world.shows(edge, Kind::Profile, "base", 50));
    let read = world.nodes[hub].engine.counters().log_bytes_read;
    assert!((1..1_000).contains(&read), "{read} bytes read for one small event");
}

#[test]
fn a_burst_costs_tens_of_bytes_per_event() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.write(hub, Kind::Profile, "base", 0);
    world.connect(edge, hub);
    world.carried.clear();
    for value in 1..=640 {
        let name = format!("p{}", value % 20);
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"replicas": value}});
        put(&mut world.nodes[hub].replica, Kind::Profile, "acme", &name, json!({"spec": spec}));
    }
    world.commit(hub);
    world.run();
    let bytes: usize = world.carried.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(world.shows_values(edge, "p0", 640));
    assert!(bytes / 640 <= 120, "{} bytes per event", bytes / 640);
}

#[test]
fn hundreds_of_differing_scopes_do_not_flood_a_peer() {
    let sites: Vec<String> = (0..600).map(|site| format!("site-{site}")).collect();
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    world.connect(us, eu);
    world.disconnect(us, eu, "partition");
    for site in &sites {
        let resource = json!({"spec": {"region": "eu"}});
        put(&mut world.nodes[eu].replica, Kind::Site, "acme", site, resource);
    }
    world.commit(eu);
    world.burst_max = 0;
    world.connect(us, eu);
    assert_eq!(world.nodes[us].replica.scopes().count(), world.nodes[eu].replica.scopes().count());
    assert!(world.burst_max <= 256, "{} frames at once", world.burst_max);
    world.advance_time(1_000);
    assert_eq!(world.peer(eu, us).lag_events, 0);
    assert_eq!(world.peer(us, eu).lag_events, 0);
}
