//! Tests in which a revoked hub's key signs a second history that reaches one hub before the valid history does.

use driftless_core::store::MemoryStore;

use super::super::*;

#[test]
fn hub_that_received_the_second_history_first_recovers_the_valid_events() {
    let mut world = TestNetwork::new();
    let hubs = [world.hub("hub-eu", HUB_EU, 1), world.hub("hub-us", HUB_US, 1)];
    let third = world.hub("hub-ap", 3, 1);
    let fourth = world.hub("hub-sa", 4, 1);
    world.write(third, Kind::Profile, "base", 1);
    world.connect(third, hubs[0]);
    world.connect(third, hubs[1]);
    world.run();
    let image = world.nodes[third].replica.store().fork();
    world.disconnect(third, hubs[0], "partition");
    world.disconnect(third, hubs[1], "partition");
    let kind = world.nodes[third].kind.clone();
    world.nodes.push(NetworkNode::new(kind, 3, 1, image, Interest::All));
    let copy = world.nodes.len() - 1;
    (2..6).for_each(|value| world.write(third, Kind::Profile, "base", value));
    (20..29).for_each(|value| world.write(copy, Kind::Profile, "base", value));
    world.connect(third, hubs[0]);
    world.connect(copy, hubs[1]);
    assert!(
        world.shows(hubs[0], Kind::Profile, "base", 5) && world.shows(hubs[1], Kind::Profile, "base", 28)
    );

    let mut authority = testing::open(MemoryStore::new(), testing::AUTHORITY, 9);
    testing::carry(&world.nodes[hubs[0]].replica, &mut authority);
    let key = testing::author(3);
    let list = authority.written_by(&key).lists().remove(0);
    let mut spec = json!(list);
    spec["key"] = json!(key.to_string());
    spec["heads"] = json!(authority.heads_that_stand(&key, &list).unwrap());
    put(&mut authority, Kind::Revocation, "", "r1", json!({ "spec": spec }));
    authority.commit().unwrap();
    let fleet_log = authority.log(&Scope::fleet(), 0, usize::MAX).unwrap().entries;
    let records: Vec<_> = fleet_log.into_iter().map(|entry| entry.bytes).collect();
    for hub in hubs {
        world.nodes[hub].replica.merge(&records).unwrap();
        world.commit(hub);
    }
    world.run();
    let ask = |world: &mut TestNetwork| {
        let asked = (0..10).map(|_| {
            world.advance_time(10_000);
            world.ask_for_missing(hubs[1])
        });
        asked.sum::<usize>()
    };
    // The hub learns of the fork and is then disconnected.
    world.connect(hubs[0], hubs[1]);
    world.disconnect(hubs[0], hubs[1], "partition");
    // That peer lacks the valid events, so the requests stop.
    world.connect(fourth, hubs[1]);
    let asked = ask(&mut world);
    assert!((1..=7).contains(&asked), "{asked}");
    assert_eq!(ask(&mut world), 0);
    world.connect(hubs[0], hubs[1]);
    let asked = ask(&mut world);
    assert!((1..=2).contains(&asked), "{asked}");
    for node in hubs {
        assert!(world.shows(node, Kind::Profile, "base", 5), "node {node}");
        assert_eq!(world.nodes[node].replica.faults().count(), 0);
    }
    assert!(world.is_connected(hubs[0], hubs[1]));
    assert_eq!(world.digests(hubs[0], hubs[0]), world.digests(hubs[1], hubs[0]));
    assert_eq!(world.views(hubs[0]), world.views(hubs[1]));
}
