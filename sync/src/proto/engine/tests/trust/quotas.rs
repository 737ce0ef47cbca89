//! Tests of what a node with a stolen key can store: nothing where it has no write access, and only its quota
//! elsewhere.

use driftless_core::name::Document;

use super::super::*;
use crate::proto::frame::codec::EventsEncoder;
use crate::proto::{ClaimedAuthor, RefusedFor};

fn profiles() -> Scope {
    "profiles/acme".parse().unwrap()
}

/// Returns a frame with a profile signed by a site's key, made by a replica in which that key is enrolled as a hub.
fn forged_profile(number: u64) -> Vec<u8> {
    let mut rogue = testing::open(MemoryStore::new(), STORE_1, 66);
    testing::carry(&testing::enrolled(&[("hub-x", STORE_1)], &[]), &mut rogue);
    let spec = json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": {"replicas": 99}}});
    put(&mut rogue, Kind::Profile, "acme", "worse", spec);
    rogue.commit().unwrap();
    let scope = profiles();
    let entries = rogue.log(&profiles(), 0, usize::MAX).unwrap().entries;
    let pack = Pack::of(entries.iter().map(|entry| (&scope, entry)));
    frame::encode_events(
        number,
        &EventsEncoder::default().encode(&pack, &Prefix::default()),
        SenderBacklog::Drained,
    )
}

#[test]
fn forbidden_write_is_only_recorded_as_a_rejection_with_its_author() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let rogue = world.edge("store-1", STORE_1, 1);
    let honest = world.edge("store-2", STORE_2, 1);
    world.connect(honest, hub);
    let before = world.nodes[hub].replica.position();
    for _ in 0..3 {
        world.connect(rogue, hub);
        let session = world.session(hub, rogue);
        let number = world.nodes[hub].engine.sessions.get(&session).unwrap().next_received;
        world.input(hub, EngineInput::Frame { session, bytes: forged_profile(number) });
        assert!(world.is_connected(hub, rogue), "the hub goes on with the peer that brought it");
        // The sender's engine did not send the frame, so it treats the response as a violation and ends the session.
        world.run();
    }
    world.connect(rogue, hub);
    assert_eq!(world.nodes[hub].replica.position(), before);
    assert!(world.nodes[hub].replica.vector(&profiles()).is_empty());
    let rows = world.nodes[hub].engine.refused().rows();
    // The sender's engine is unaware of the injected frames, so its next frames are out of sequence.
    let row = rows.into_iter().find(|row| row.reason == RefusedFor::NotAllowed).unwrap();
    let author = testing::author(STORE_1);
    assert_eq!((row.times, row.peer.key), (3, author));
    assert_eq!(row.author, Some(ClaimedAuthor { author, is_proven: true }));
    assert_eq!(row.document, Some(Document::new(Kind::Profile, "acme", "worse").unwrap()));
    world.write(hub, Kind::Profile, "base", 7);
    world.run();
    assert!(world.shows_values(honest, "base", 7) && world.shows_values(rogue, "base", 7));
}

#[test]
fn forged_signature_is_recorded_under_its_claimed_author() {
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let rogue = world.edge("store-1", STORE_1, 1);
    world.connect(rogue, hub);
    world.write(rogue, Kind::Machine, "store-1.m1", 1);
    let scope: Scope = "sites/acme/store-1".parse().unwrap();
    let mut entries = world.nodes[rogue].replica.log(&scope, 0, usize::MAX).unwrap().entries;
    entries.retain(|entry| entry.chain.author == testing::author(STORE_1));
    let mut bytes = entries[0].bytes.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    entries[0].bytes = bytes.into();
    let session = world.session(hub, rogue);
    let number = world.nodes[hub].engine.sessions.get(&session).unwrap().next_received;
    let pack = Pack::of(entries.iter().take(1).map(|entry| (&scope, entry)));
    let bytes = frame::encode_events(
        number,
        &EventsEncoder::default().encode(&pack, &Prefix::default()),
        SenderBacklog::Drained,
    );
    world.input(hub, EngineInput::Frame { session, bytes });
    let rows = world.nodes[hub].engine.refused().rows();
    let claimed = ClaimedAuthor { author: testing::author(STORE_1), is_proven: false };
    assert_eq!((rows[0].reason, rows[0].author), (RefusedFor::Signature, Some(claimed)));
    assert_eq!(rows[0].scope, Some(scope));
}

#[test]
fn only_the_node_over_its_quota_is_throttled() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = TestNetwork::new();
    let hub = world.hub("hub-eu", HUB_EU, 1);
    let rogue = world.edge("store-1", STORE_1, 1);
    let other = world.hub("hub-us", HUB_US, 1);
    let honest = world.edge("store-2", STORE_2, 1);
    let limits = &mut world.nodes[hub].engine.node.config.limits;
    (limits.site_bytes_max, limits.site_bytes_per_second) = (20_000, 5);
    world.connect(rogue, hub);
    world.connect(honest, hub);
    world.connect(other, hub);
    let mut value = 0;
    while world.is_connected(rogue, hub) {
        value += 1;
        world.write(rogue, Kind::Machine, "store-1.m1", value);
        world.run();
    }
    assert!((20..400).contains(&value), "{value}");
    assert_eq!(world.nodes[hub].engine.refused().rows()[0].reason, RefusedFor::Allowance);
    for round in 1..=50 {
        world.write(rogue, Kind::Machine, "store-1.m1", value + round);
    }
    world.connect(rogue, hub);
    assert!(!world.is_connected(rogue, hub), "it is not time yet");
    // Both hubs store the same accepted events, and other nodes are still served.
    world.write(honest, Kind::Machine, "store-2.m1", 5);
    world.run();
    world.advance_time(2_000);
    let scope: Scope = "sites/acme/store-1".parse().unwrap();
    assert_eq!(world.nodes[hub].replica.digest(&scope), world.nodes[other].replica.digest(&scope));
    assert!(
        world.shows(hub, Kind::Machine, "store-2.m1", 5)
            && world.shows(other, Kind::Machine, "store-2.m1", 5)
    );
    // The quota only delays: the remaining events arrive hour by hour.
    for _ in 0..10 {
        world.now += HOUR_MS;
        world.connect(rogue, hub);
        world.advance_time(2_000);
    }
    assert!(world.shows(hub, Kind::Machine, "store-1.m1", value + 50));
    assert!(world.shows(other, Kind::Machine, "store-1.m1", value + 50));
}
