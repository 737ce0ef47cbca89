//! Tests of nodes that reconnect after a long time offline.

mod catching_up;

use std::collections::BTreeSet;

use driftless_core::ids::EventId;
use driftless_core::name::Document;
use driftless_core::replica::{ChangeRequest, DocumentWrite};
use driftless_core::store::MemoryStore;

use super::*;

const SITE: &str = "sites/acme/store-1";
/// Number of operator changes while the site is offline. `UNSENT` is the number of the site's own writes in that time.
const CHANGES: u64 = 10_000;
const UNSENT: u64 = 500;
const PROFILES: u64 = 100;
const APPS: u64 = 40;
const OVERRIDES: u64 = 20;
const MACHINES: u64 = 20;

fn document(kind: Kind, name: &str) -> Document {
    Document::new(kind, "acme", name).unwrap()
}

/// Returns the kind and name of the document that operator change `number` writes, in round-robin order.
fn subject(number: u64) -> (Kind, String) {
    match number % 4 {
        1 => (Kind::App, format!("app-{}", number / 4 % APPS)),
        3 => (Kind::Override, format!("store-1.o{}", number / 4 % OVERRIDES)),
        _ => (Kind::Profile, format!("p{}", number / 2 % PROFILES)),
    }
}

/// Lists the documents that operators finally delete: every third app and override.
fn deleted() -> impl Iterator<Item = (Kind, String)> {
    let apps = (0..APPS).step_by(3).map(|number| (Kind::App, format!("app-{number}")));
    let overrides = (0..OVERRIDES).step_by(3).map(|number| (Kind::Override, format!("store-1.o{number}")));
    let profiles = (0..PROFILES).step_by(3).map(|number| (Kind::Profile, format!("p{number}")));
    apps.chain(overrides).chain(profiles)
}

fn delete(world: &mut TestNetwork, node: usize, kind: Kind, name: &str) {
    let write = DocumentWrite::new(document(kind, name), ChangeRequest::Delete, "ann", 1_700_000_000_000);
    world.nodes[node].replica.write(write).unwrap();
    world.commit(node);
}

/// Returns an interest with every scope that an edge of `store-1` may store, whichever apps it runs.
fn wide_interest() -> Interest {
    let catalog = (0..APPS).map(|number| format!("catalog/acme/app-{number}"));
    let own = ["fleet", "profiles/acme", SITE].map(str::to_owned);
    let scopes: Vec<String> = own.into_iter().chain(catalog).collect();
    interest(&scopes.iter().map(String::as_str).collect::<Vec<_>>())
}

struct OfflineYear {
    world: TestNetwork,
    hubs: [usize; 2],
    edge: usize,
    /// Snapshot of the edge's disk, taken when it had sent everything, 100 writes before it went offline.
    image: MemoryStore,
    runs: u64,
}

impl OfflineYear {
    /// Creates a fleet with a site that was in sync, kept writing while offline, and is about to reconnect.
    fn passed() -> Self {
        let mut world = TestNetwork::new();
        let hubs = [world.hub("hub-eu", HUB_EU, 1), world.hub("hub-us", HUB_US, 1)];
        world.connect(hubs[1], hubs[0]);
        let edge = world.edge("store-1", STORE_1, 1);
        world.nodes[edge].engine.node.config.interest = wide_interest();
        for number in 0..2 * PROFILES {
            let (kind, name) = subject(number);
            world.write(hubs[0], kind, &name, 0);
        }
        world.connect(edge, hubs[0]);
        write_machines(&mut world, edge, 0..MACHINES);
        world.run();
        let image = world.nodes[edge].replica.store().fork();
        // These writes reach the hubs but are not in the disk snapshot.
        write_machines(&mut world, edge, MACHINES..100);
        world.advance_time(1_000);
        world.disconnect(edge, hubs[0], "the link is down");
        for number in 0..CHANGES {
            let (kind, name) = subject(number);
            world.write(hubs[(number % 2) as usize], kind, &name, number);
        }
        world.advance_time(5_000);
        for (kind, name) in deleted() {
            delete(&mut world, hubs[0], kind, &name);
        }
        world.advance_time(5_000);
        write_machines(&mut world, edge, 100..100 + UNSENT);
        Self { world, hubs, edge, image, runs: 1 }
    }

    /// Restarts the edge from `disk`.
    fn restart(&mut self, disk: MemoryStore) {
        self.runs += 1;
        let wanted = wide_interest();
        self.world.nodes[self.edge] = NetworkNode::new(kind_of("store-1"), STORE_1, self.runs, disk, wanted);
    }

    /// Returns the ids of the `Machine` events that a node stores. Each must occur once, by whichever path it arrived.
    fn machine_event_ids(&self, node: usize) -> BTreeSet<EventId> {
        let replica = &self.world.nodes[node].replica;
        let mut ids = BTreeSet::new();
        for number in 0..MACHINES {
            let machine = document(Kind::Machine, &format!("store-1.m{number}"));
            for entry in replica.history(&machine).unwrap() {
                assert!(ids.insert(entry.event.id()), "an event is there twice");
            }
        }
        ids
    }

    /// Asserts that all nodes have converged, no deleted document has reappeared, and the site has the operators' other
    /// changes.
    fn check(&mut self) {
        self.world.advance_time(10_000);
        let world = &self.world;
        let edge = self.edge;
        for hub in self.hubs {
            assert_eq!(world.digests(hub, edge), world.digests(edge, edge), "hub {hub}");
            for node in [hub, edge] {
                for (kind, name) in deleted() {
                    assert_eq!(world.resource(node, kind, &name), None, "{kind:?} {name} came back");
                }
            }
            for number in CHANGES - 4 * PROFILES..CHANGES {
                let (kind, name) = subject(number);
                let shown = world.resource(edge, kind, &name);
                assert_eq!(spec(shown), spec(world.resource(hub, kind, &name)), "{kind:?} {name}");
            }
        }
        assert_eq!(world.resource(edge, Kind::Profile, "p98").unwrap()["spec"]["values"]["replicas"], 9_996);
    }
}

fn spec(resource: Option<serde_json::Value>) -> Option<serde_json::Value> {
    resource.map(|resource| resource["spec"].clone())
}

/// Writes each of `values` to one of the site's machines, in round-robin order.
fn write_machines(world: &mut TestNetwork, edge: usize, values: std::ops::Range<u64>) {
    for value in values {
        world.write(edge, Kind::Machine, &format!("store-1.m{}", value % MACHINES), value);
    }
}

/// Asserts that every node shows the site's last write to each machine.
fn assert_newest_machines(year: &OfflineYear) {
    for node in year.hubs.into_iter().chain([year.edge]) {
        for value in 100 + UNSENT - MACHINES..100 + UNSENT {
            let name = format!("store-1.m{}", value % MACHINES);
            assert!(year.world.shows(node, Kind::Machine, &name, value), "{name} at {node}");
        }
    }
}

#[test]
#[ignore = "second tier: large"]
fn site_offline_for_a_year_uploads_each_write_once_through_either_hub() {
    for through in [0, 1] {
        let mut year = OfflineYear::passed();
        let written = year.machine_event_ids(year.edge);
        assert_eq!(written.len() as u64, 100 + UNSENT);
        year.world.carried.clear();
        year.world.connect(year.edge, year.hubs[through]);
        year.check();
        assert_newest_machines(&year);
        for hub in year.hubs {
            assert_eq!(year.machine_event_ids(hub), written);
            assert_eq!(year.world.nodes[hub].replica.conflicted(), [], "no other node wrote there");
        }
    }
}

#[test]
#[ignore = "second tier: large"]
fn site_that_crashes_repeatedly_during_catch_up_uploads_each_write_once() {
    let mut year = OfflineYear::passed();
    let written = year.machine_event_ids(year.edge);
    let crash_after = |year: &mut OfflineYear, frames: usize| {
        let hub = year.hubs[frames % 2];
        year.world.start(year.edge, hub);
        for _ in 0..frames {
            year.world.step();
        }
        // The crash loses the frames in flight to and from the edge, and all data that was not durable.
        let disk = year.world.nodes[year.edge].replica.store().fork();
        year.world.disconnect(year.edge, hub, "power lost");
        year.world.run();
        year.restart(disk);
    };
    // Each crash happens one frame later than the last, until one interrupts the upload. An early crash follows.
    for frames in 3..30 {
        crash_after(&mut year, frames);
        if year.machine_event_ids(year.hubs[0]).len() > 100 {
            break;
        }
    }
    crash_after(&mut year, 3);
    let world = &year.world;
    let edge = year.edge;
    assert_ne!(world.digests(year.hubs[0], edge), world.digests(edge, edge), "no crash came too late");
    let arrived = year.machine_event_ids(year.hubs[0]).len() as u64;
    assert!(100 < arrived && arrived < 100 + UNSENT, "{arrived} of its writes had arrived");
    year.world.connect(year.edge, year.hubs[0]);
    year.check();
    assert_newest_machines(&year);
    for hub in year.hubs {
        assert_eq!(year.machine_event_ids(hub), written);
    }
}

#[test]
#[ignore = "second tier: large"]
fn site_with_rolled_back_disk_recovers_its_events_and_lists_all_conflicts() {
    let mut year = OfflineYear::passed();
    let image = year.image.fork();
    year.restart(image);
    // The edge is unaware of its writes after the snapshot, and keeps writing while offline.
    write_machines(&mut year.world, year.edge, 1_000..1_000 + MACHINES / 2);
    let before = year.machine_event_ids(year.hubs[0]);
    assert_eq!(before.len(), 100, "the hubs hold what was sent before");
    year.world.connect(year.edge, year.hubs[1]);
    year.check();
    for node in year.hubs.into_iter().chain([year.edge]) {
        let held = year.machine_event_ids(node);
        assert!(held.is_superset(&before), "received events stay");
        assert_eq!(held.len() as u64, 100 + MACHINES / 2);
        let conflicted = year.world.nodes[node].replica.conflicted();
        let expected = (1_000..1_000 + MACHINES / 2).map(|value| format!("store-1.m{}", value % MACHINES));
        let found: BTreeSet<String> = conflicted.iter().map(|document| document.name().to_owned()).collect();
        assert_eq!(found, expected.collect(), "at {node}");
    }
}

#[test]
fn hub_offline_for_a_month_uploads_its_writes_without_winning_by_late_arrival() {
    let mut world = TestNetwork::new();
    let hubs = [world.hub("hub-eu", HUB_EU, 1), world.hub("hub-us", HUB_US, 1)];
    world.connect(hubs[1], hubs[0]);
    for number in 0..30 {
        world.write(hubs[0], Kind::Profile, &format!("p{number}"), 1);
    }
    world.advance_time(1_000);
    world.disconnect(hubs[1], hubs[0], "partition");
    // Ten profiles are written once at the offline hub and often at the other; ten the other way round; ten are edited
    // at the offline hub and deleted at the other. Each side also creates profiles of its own.
    for number in 0..30_u64 {
        let name = format!("p{number}");
        let (dark, others) = match number {
            0..10 => (1, 3),
            10..20 => (3, 1),
            _ => (2, 0),
        };
        (0..dark).for_each(|edit| world.write(hubs[1], Kind::Profile, &name, 100 + edit));
        (0..others).for_each(|edit| world.write(hubs[0], Kind::Profile, &name, 200 + edit));
        if number >= 20 {
            delete(&mut world, hubs[0], Kind::Profile, &name);
        }
        world.write(hubs[1], Kind::Profile, &format!("dark-{number}"), number);
        world.write(hubs[0], Kind::Profile, &format!("light-{number}"), number);
    }
    let all = Kind::Profile;
    let names: Vec<Document> = (0..30).map(|number| document(all, &format!("p{number}"))).collect();
    let ids = |world: &TestNetwork, node: usize| -> BTreeSet<EventId> {
        let replica = &world.nodes[node].replica;
        names.iter().flat_map(|name| replica.history(name).unwrap()).map(|entry| entry.event.id()).collect()
    };
    let light = ids(&world, hubs[0]);
    let dark = ids(&world, hubs[1]);
    world.connect(hubs[1], hubs[0]);
    world.advance_time(5_000);
    assert_eq!(world.digests(hubs[0], hubs[0]), world.digests(hubs[1], hubs[0]));
    for hub in hubs {
        assert_eq!(ids(&world, hub), &light | &dark, "no write is missing");
        for number in 0..30 {
            let name = format!("p{number}");
            match number {
                // The side with more writes has the greater Lamport time, so it wins regardless of arrival order.
                0..10 => assert!(world.shows(hub, all, &name, 202), "{name}"),
                10..20 => assert!(world.shows(hub, all, &name, 102), "{name}"),
                _ => {
                    assert_eq!(world.resource(hub, all, &name), None, "a deletion wins over concurrent edits")
                }
            }
            assert!(world.shows(hub, all, &format!("dark-{number}"), number));
            assert!(world.shows(hub, all, &format!("light-{number}"), number));
        }
        let conflicted: BTreeSet<Document> = world.nodes[hub].replica.conflicted().into_iter().collect();
        assert_eq!(conflicted, names.iter().cloned().collect(), "every loser is listed");
    }
}
