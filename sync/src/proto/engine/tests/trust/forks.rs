//! Tests of forks: two clones of a node continue the same writer epoch, each connected to a different hub.

use super::super::*;

const SITE: &str = "sites/acme/store-1";

/// Creates two hubs that are in sync, each then connected to one of two clones of a node whose chains have diverged.
fn forked_clones(ours: u64, theirs: u64) -> (TestNetwork, [usize; 2], [usize; 2]) {
    let mut world = TestNetwork::new();
    let hubs = [world.hub("hub-eu", HUB_EU, 1), world.hub("hub-us", HUB_US, 1)];
    let edge = world.edge("store-1", STORE_1, 1);
    world.connect(edge, hubs[0]);
    world.write(edge, Kind::Machine, "store-1.m1", 1);
    world.run();
    world.connect(hubs[0], hubs[1]);
    let image = world.nodes[edge].replica.store().fork();
    let copy = NetworkNode::new(kind_of("store-1"), STORE_1, 1, image, edge_interest("store-1"));
    world.nodes.push(copy);
    let copy = world.nodes.len() - 1;
    world.disconnect(hubs[0], hubs[1], "partition");
    world.connect(copy, hubs[1]);
    for value in 0..ours {
        world.write(edge, Kind::Machine, "store-1.m1", 10 + value);
        world.run();
    }
    for value in 0..theirs {
        world.write(copy, Kind::Machine, "store-1.m1", 20 + value);
        world.run();
    }
    assert!(world.shows(hubs[0], Kind::Machine, "store-1.m1", 9 + ours));
    assert!(world.shows(hubs[1], Kind::Machine, "store-1.m1", 19 + theirs));
    (world, hubs, [edge, copy])
}

fn fork_seq(world: &TestNetwork, node: usize) -> Option<u64> {
    let forks = world.nodes[node].replica.authority().forks();
    forks.map(|(_, _, place)| place).next()
}

#[test]
fn hubs_with_different_fork_branches_converge_for_any_branch_length() {
    for (ours, theirs) in [(1, 1), (4, 1), (1, 4)] {
        let (mut world, hubs, nodes) = forked_clones(ours, theirs);
        world.connect(hubs[0], hubs[1]);
        world.advance_time(5_000);
        for node in hubs.into_iter().chain(nodes) {
            assert_eq!(fork_seq(&world, node), Some(2), "{ours} {theirs}, node {node}");
            assert!(world.shows(node, Kind::Machine, "store-1.m1", 1), "earlier events stand");
            assert_eq!(world.digests(node, nodes[0]), world.digests(hubs[0], nodes[0]));
        }
        assert_eq!(world.digests(hubs[0], hubs[0]), world.digests(hubs[1], hubs[0]));
        assert_eq!(world.peer(hubs[0], hubs[1]).state, PeerState::InSync);
        assert_eq!(world.peer(hubs[0], hubs[1]).lag_events, 0);
        world.carried.clear();
        world.disconnect(hubs[0], hubs[1], "link lost");
        world.connect(hubs[0], hubs[1]);
        assert!(world.carried.iter().all(|(_, bytes)| !is_events(bytes)), "nothing more has to be said");
    }
}

#[test]
fn fork_is_detected_immediately_while_hubs_are_connected() {
    let (mut world, hubs, nodes) = forked_clones(1, 1);
    world.connect(hubs[0], hubs[1]);
    world.advance_time(5_000);
    let own = testing::author(STORE_1);
    let scope = SITE.parse().unwrap();
    for node in nodes {
        let replica = &world.nodes[node].replica;
        let chain = replica.vector(&scope).iter().find(|(chain, _)| chain.author == own).unwrap().0;
        assert_eq!(replica.authority().fork(&scope, &chain), Some(2), "the copies learn of each other");
    }
    // After a restart, one clone continues in a new writer epoch.
    let image = world.nodes[nodes[0]].replica.store().fork();
    world.disconnect(nodes[0], hubs[0], "restart");
    world.nodes[nodes[0]] = NetworkNode::new(kind_of("store-1"), STORE_1, 7, image, edge_interest("store-1"));
    world.connect(nodes[0], hubs[0]);
    world.write(nodes[0], Kind::Machine, "store-1.m1", 30);
    world.run();
    world.advance_time(5_000);
    for node in hubs {
        assert!(world.shows(node, Kind::Machine, "store-1.m1", 30));
    }
    assert_eq!(world.digests(hubs[0], hubs[0]), world.digests(hubs[1], hubs[0]));
}

#[test]
fn events_on_a_branch_reach_a_hub_that_knew_the_fork_before() {
    let (mut world, hubs, _) = forked_clones(2, 1);
    // A hub stores one branch of another hub's forked chain, and has edited a profile on top of that branch.
    let third = world.hub("hub-ap", 3, 1);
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
    world.write(third, Kind::Profile, "base", 2);
    world.write(third, Kind::Profile, "base", 3);
    world.write(copy, Kind::Profile, "base", 4);
    world.connect(third, hubs[0]);
    world.connect(copy, hubs[1]);
    assert!(world.shows(hubs[0], Kind::Profile, "base", 3));
    world.write(hubs[0], Kind::Profile, "base", 5);
    world.run();
    // The second hub learns of the fork from a replica that never saw the first hub's edit.
    let [one, other] = [third, copy].map(|node| {
        let records = world.records(node, "profiles/acme");
        let second =
            records.iter().find_map(|bytes| {
                match driftless_core::event::record::LogRecord::decode(testing::fleet(), bytes).unwrap() {
                    driftless_core::event::record::LogRecord::Group(group) if group.first_seq() == 2 => {
                        Some(group)
                    }
                    _ => None,
                }
            });
        second.unwrap()
    });
    let fork = driftless_core::event::record::fork::Fork::of(&one, &other, 2).unwrap();
    let record = driftless_core::event::record::LogRecord::Fork(Box::new(fork)).encode();
    world.nodes[hubs[1]].replica.merge(&[record]).unwrap();
    world.commit(hubs[1]);
    world.run();
    world.connect(hubs[0], hubs[1]);
    world.advance_time(5_000);
    for node in hubs {
        assert!(world.shows(node, Kind::Profile, "base", 5), "node {node}");
    }
    assert_eq!(world.digests(hubs[0], hubs[0]), world.digests(hubs[1], hubs[0]));
    assert_eq!(world.views(hubs[0]), world.views(hubs[1]));
}
