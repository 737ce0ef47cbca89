//! Tests of presence (the last-seen times of sites, which hubs exchange) and of which node of a site keeps the uplink.

mod site_lag;

use driftless_core::store::MemoryStore;

use super::*;
use crate::proto::frame::presence::SitePresenceReport;
use crate::proto::{Lease, LeaseAtHub};

fn site(name: &str) -> Scope {
    format!("sites/acme/{name}").parse().unwrap()
}

/// Returns the lease that `node` knows for a site, and the name of the other hub that reported it, if any.
fn site_presence(world: &TestNetwork, node: usize, name: &str) -> Option<(Lease, Option<String>)> {
    let LeaseAtHub { lease, hub } = world.nodes[node].engine.presence().site(&site(name))?;
    Some((lease, hub.map(|hub| hub.name.clone())))
}

/// Creates two connected hubs, and a site connected to the second.
fn two_regions() -> (TestNetwork, [usize; 3]) {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(us, eu);
    world.connect(edge, us);
    world.advance_time(1_000);
    (world, [eu, us, edge])
}

fn gone(heard_ms: u64) -> Lease {
    Lease::Gone { heard_ms: heard_ms as i64 }
}

/// Injects `frame` into the session between two nodes, as if `from` had sent it to `to`.
fn send_frame(world: &mut TestNetwork, from: usize, to: usize, frame: &Frame) {
    let session = world.session(to, from);
    let number = world.nodes[to].engine.sessions.get(&session).unwrap().next_received;
    world.input(to, EngineInput::Frame { session, bytes: frame::encode(number, frame) });
    world.run();
}

#[test]
fn site_presence_and_last_seen_time_reach_every_hub() {
    let (mut world, [eu, us, edge]) = two_regions();
    assert_eq!(site_presence(&world, us, "store-1"), Some((Lease::Connected, None)));
    assert_eq!(site_presence(&world, eu, "store-1"), Some((Lease::Connected, Some("hub-us".into()))));
    assert_eq!(site_presence(&world, eu, "store-2"), None, "a site that was never heard is unknown");
    // The transport times out one minute after the site was last seen.
    world.advance_time(100_000);
    let last_ms = world.now - 60_000;
    let session = world.session(us, edge);
    world.input(us, EngineInput::Closed { session, reason: "timed out".into(), silent_ms: 60_000 });
    assert_eq!(site_presence(&world, us, "store-1"), Some((gone(last_ms), None)));
}

#[test]
fn a_site_that_left_is_reported_with_its_age() {
    let (mut world, [eu, us, edge]) = two_regions();
    world.advance_time(100_000);
    let last_ms = world.now;
    world.disconnect(us, edge, "connection reset");
    assert_eq!(site_presence(&world, eu, "store-1").unwrap().0, Lease::Connected, "changes are gathered");
    world.advance_time(4_000);
    let (Lease::Gone { heard_ms }, hub) = site_presence(&world, eu, "store-1").unwrap() else { panic!() };
    assert_eq!((heard_ms, hub.as_deref()), (last_ms as i64, Some("hub-us")));
}

#[test]
fn reported_presence_is_no_fresher_than_the_reporting_hub() {
    let (mut world, [eu, us, edge]) = two_regions();
    world.advance_time(100_000);
    let cut_ms = world.now;
    world.disconnect(us, eu, "link lost");
    world.disconnect(us, edge, "link lost");
    world.advance_time(500_000);
    assert_eq!(site_presence(&world, eu, "store-1").unwrap().0, gone(cut_ms));
    let presence = world.nodes[eu].engine.presence();
    let known = presence.site(&site("store-1")).unwrap().hub.unwrap();
    assert_eq!(known.lease, gone(cut_ms), "nothing is known of the site since");
    // The site fails over to the other hub. Its previous hub learns that when the hubs reconnect.
    world.connect(edge, eu);
    assert_eq!(site_presence(&world, eu, "store-1"), Some((Lease::Connected, None)));
    world.connect(us, eu);
    world.advance_time(4_000);
    assert_eq!(site_presence(&world, us, "store-1"), Some((Lease::Connected, Some("hub-eu".into()))));
}

#[test]
fn idle_fleet_sends_no_presence_frames() {
    let (mut world, [_, us, edge]) = two_regions();
    world.carried.clear();
    world.advance_time(3_600_000);
    assert_eq!(world.carried.len(), 0);
    for _ in 0..50 {
        world.disconnect(us, edge, "link lost");
        world.connect(edge, us);
    }
    world.carried.clear();
    world.advance_time(4_000);
    let told = world.carried.iter().filter(|((from, _), _)| *from == us).count();
    assert_eq!(told, 2, "a flapping link costs one lease and one report in a while");
}

#[test]
fn presence_is_accepted_only_from_hubs_and_only_for_sites() {
    let (mut world, [eu, us, edge]) = two_regions();
    let page = |name: &str| Frame::Presence(vec![SitePresenceReport { site: site(name), silent_ms: None }]);
    send_frame(&mut world, edge, us, &page("store-2"));
    assert!(world.reason(us, edge).contains("presence out of turn"));
    assert_eq!(site_presence(&world, us, "store-2"), None);
    world.connect(edge, us);
    send_frame(&mut world, us, edge, &page("store-2"));
    assert!(world.reason(edge, us).contains("presence out of turn"));
    world.connect(edge, us);
    send_frame(&mut world, us, edge, &Frame::Uplink(true));
    assert!(world.reason(edge, us).contains("uplink out of turn"));
    for text in ["../fleet", "acme", "acme/UP", "acme/a/b", ""] {
        let mut bytes = vec![1, 0, text.len() as u8];
        bytes.extend(text.as_bytes());
        bytes.push(0);
        let mut reader = driftless_core::event::codec::BinaryReader::new(&bytes);
        assert!(frame::presence::decode(&mut reader).is_err(), "{text:?} is no site");
    }
    send_frame(
        &mut world,
        us,
        eu,
        &Frame::Presence(vec![SitePresenceReport { site: site("store-2"), silent_ms: Some(u64::MAX - 1) }]),
    );
    assert!(world.is_connected(us, eu), "an absurd age is only a long one");
    assert!(
        matches!(site_presence(&world, eu, "store-2"), Some((Lease::Gone { heard_ms }, _)) if heard_ms < 0)
    );
}

#[test]
fn presence_table_is_bounded_and_evicts_least_recently_seen() {
    let (mut world, [eu, us, edge]) = two_regions();
    world.nodes[eu].engine.node.config.limits.presence_sites_max = 100;
    for page in 0..50u64 {
        let told = (0..50).map(|n| SitePresenceReport {
            site: site(&format!("p{page}-{n}")),
            silent_ms: Some(1_000_000 - page * 1_000),
        });
        send_frame(&mut world, us, eu, &Frame::Presence(told.collect()));
    }
    let known = |name: String| site_presence(&world, eu, &name).is_some();
    let held =
        (0..50).flat_map(|page| (0..50).map(move |n| format!("p{page}-{n}"))).filter(|n| known(n.clone()));
    let held: Vec<String> = held.collect();
    assert!((50..=100).contains(&held.len()), "{}", held.len());
    assert!(held.iter().all(|name| name.starts_with("p49-") || name.starts_with("p48-")), "{held:?}");
    assert_eq!(
        site_presence(&world, eu, "store-1").unwrap().0,
        Lease::Connected,
        "a connected site is not forgotten"
    );
    // The same limit applies to the sites of this hub's own sessions.
    world.nodes[us].engine.node.config.limits.presence_sites_max = 3;
    for n in 0..20 {
        world.advance_time(1_000);
        world.nodes[edge].kind = kind_of(&format!("visitor-{n}"));
        world.nodes[edge].engine.node.config.interest = edge_interest(&format!("visitor-{n}"));
        world.disconnect(us, edge, "gone");
        world.connect(edge, us);
    }
    let remembered = (0..19).filter(|n| site_presence(&world, us, &format!("visitor-{n}")).is_some()).count();
    assert!((2..=3).contains(&remembered), "{remembered}");
}

#[test]
fn a_restarted_hub_gets_its_presence_table_back() {
    let (mut world, [eu, us, edge]) = two_regions();
    world.advance_time(10_000);
    let last_ms = world.now;
    world.disconnect(us, edge, "link lost");
    world.advance_time(10_000);
    world.disconnect(us, eu, "link lost");
    world.advance_time(50_000);
    let kind = world.nodes[us].kind.clone();
    world.nodes[us] = NetworkNode::new(kind, HUB_US, 2, MemoryStore::new(), Interest::All);
    world.connect(us, eu);
    world.advance_time(4_000);
    let (Lease::Gone { heard_ms }, hub) = site_presence(&world, us, "store-1").unwrap() else { panic!() };
    assert_eq!((heard_ms, hub.as_deref()), (last_ms as i64, Some("hub-eu")));
    // When the site reconnects, every hub shows it as connected.
    world.connect(edge, us);
    world.advance_time(4_000);
    assert_eq!(site_presence(&world, us, "store-1"), Some((Lease::Connected, None)));
    assert_eq!(site_presence(&world, eu, "store-1"), Some((Lease::Connected, Some("hub-us".into()))));
}

#[test]
fn a_table_of_ten_thousand_sites_is_sent_in_pages() {
    let mut world = TestNetwork::new();
    let eu = world.hub("hub-eu", HUB_EU, 1);
    let us = world.hub("hub-us", HUB_US, 1);
    let third = world.hub("hub-ap", 3, 1);
    world.connect(us, eu);
    for page in 0..10 {
        let told = (0..1_000)
            .map(|n| SitePresenceReport { site: site(&format!("store-{page}{n:03}")), silent_ms: None });
        send_frame(&mut world, us, eu, &Frame::Presence(told.collect()));
    }
    // The reporting hub restarts and gets the whole table back, in frames small enough not to delay others.
    world.disconnect(us, eu, "link lost");
    let kind = world.nodes[us].kind.clone();
    world.nodes[us] = NetworkNode::new(kind, HUB_US, 2, MemoryStore::new(), Interest::All);
    world.carried.clear();
    world.connect(us, eu);
    world.advance_time(4_000);
    for _ in 0..20 {
        world.advance_time(200);
    }
    assert!((0..10_000).all(|n| site_presence(&world, us, &format!("store-{n:04}")).is_some()));
    let frames = world.carried.iter().filter(|((from, _), _)| *from == eu);
    let bytes: usize = frames.map(|(_, bytes)| bytes.len()).sum();
    assert!(bytes < 10_000 * 12, "{bytes} bytes for ten thousand sites");
    // A new hub receives only the presence from this hub's own sessions, of which there are none.
    world.carried.clear();
    world.connect(third, eu);
    world.advance_time(4_000);
    assert_eq!(site_presence(&world, third, "store-0001"), None);
}

#[test]
fn nodes_of_a_site_know_which_one_has_the_uplink() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let nodes = [world.edge("store-1", STORE_1, 1), world.edge("store-1", STORE_2, 1)];
    let key = |world: &TestNetwork, node: usize| testing::author(world.nodes[node].key);
    let smaller = usize::from(key(&world, nodes[1]) < key(&world, nodes[0]));
    let first = nodes[smaller];
    let second = nodes[1 - smaller];
    let elsewhere = |world: &TestNetwork, node: usize| world.nodes[node].engine.uplink_elsewhere();
    world.connect(second, hub);
    world.connect(first, second);
    assert!(!elsewhere(&world, first), "a larger one that has an uplink does not count");
    assert!(world.nodes[first].engine.site_has_uplink());
    world.connect(first, hub);
    assert!(elsewhere(&world, second) && !elsewhere(&world, first));
    let session = world.session(second, hub);
    let mut outputs = vec![];
    world.nodes[second].engine.end_moved(session, &mut outputs);
    world.route_outputs(second, outputs);
    world.run();
    assert!(!world.is_connected(second, hub) && world.reason(hub, second).contains("the uplink has moved"));
    assert_eq!(
        site_presence(&world, hub, "store-1"),
        Some((Lease::Connected, None)),
        "the site is still there"
    );
    // The hub's writes reach the second node through the first.
    world.write(hub, Kind::Override, "store-1.ops", 4);
    world.run();
    assert!(world.shows(second, Kind::Override, "store-1.ops", 4));
    world.disconnect(first, hub, "link lost");
    world.run();
    assert!(!elsewhere(&world, second), "the uplink is gone, and the second node hears of it");
    world.connect(first, hub);
    assert!(elsewhere(&world, second));
    world.disconnect(first, second, "link lost");
    assert!(!elsewhere(&world, second), "an unreachable hub does not count");
}
