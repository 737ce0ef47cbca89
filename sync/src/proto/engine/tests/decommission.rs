//! Tests of decommissioning a site while other nodes are connected, partitioned or offline.

use driftless_core::name::Document;
use driftless_core::replica::{ChangeRequest, DocumentWrite};

use super::*;
use crate::proto::reconciliation::summary::ReplicaSummary;

const SITE: &str = "sites/acme/store-1";

struct RetailFleet {
    world: TestNetwork,
    eu: usize,
    us: usize,
    till: usize,
}

impl RetailFleet {
    /// Creates two hubs and a site, all in sync. The first hub has the authority's key.
    fn open() -> Self {
        let mut world = TestNetwork::new();
        let eu = world.hub("hub-eu", HUB_EU, 1);
        let us = world.hub("hub-us", HUB_US, 1);
        let till = world.edge("store-1", STORE_1, 1);
        world.nodes[eu].replica.add_author(testing::key(testing::AUTHORITY), testing::boot(50));
        world.connect(us, eu);
        world.connect(till, eu);
        world.write(eu, Kind::Override, "store-1.ops", 1);
        world.write(till, Kind::Machine, "store-1.m1", 1);
        world.advance_time(2_000);
        Self { world, eu, us, till }
    }

    fn close(&mut self) {
        let site = Document::new(Kind::Site, "acme", "store-1").unwrap();
        let write = DocumentWrite::new(site, ChangeRequest::Delete, "mia", 1_700_000_000_000);
        self.world.nodes[self.eu].replica.decommission(&write).unwrap();
        self.world.commit(self.eu);
        self.world.run();
    }

    /// Asserts that both hubs store only the site's tombstone, know that of each other, and send nothing more.
    fn assert_decommissioned(&mut self) {
        let eu = self.eu;
        let us = self.us;
        self.world.advance_time(60_000);
        self.world.carried.clear();
        self.world.advance_time(60_000);
        assert_eq!(self.world.carried.len(), 0, "hubs that have dropped a store are quiet");
        for (hub, other) in [(eu, us), (us, eu)] {
            assert_eq!(self.world.records(hub, SITE).len(), 1);
            assert!(self.world.resource(hub, Kind::Override, "store-1.ops").is_none());
            assert_eq!(self.world.peer(hub, other).state, PeerState::InSync);
            assert_eq!(self.world.peer(hub, other).lag_events, 0);
            let seat = &mut self.world.nodes[hub];
            let kept = seat.engine.exchange.holdings.root(&seat.replica);
            assert_eq!(kept, ReplicaSummary::of(&seat.replica).root(), "the summary of all scopes follows");
        }
        assert_eq!(
            self.world.nodes[eu].replica.digest(&SITE.parse().unwrap()),
            self.world.nodes[us].replica.digest(&SITE.parse().unwrap())
        );
    }
}

#[test]
fn decommissioned_site_is_removed_from_all_hubs_and_its_nodes_are_notified() {
    let mut chain = RetailFleet::open();
    chain.close();
    let eu = chain.eu;
    let us = chain.us;
    let till = chain.till;
    assert!(chain.world.reason(till, eu).contains("the site was decommissioned"));
    assert!(chain.world.shows(till, Kind::Machine, "store-1.m1", 1), "its data stays on its own disk");
    chain.assert_decommissioned();
    // The other hub rejects the site's node too.
    chain.world.connect(till, us);
    assert!(chain.world.reason(till, us).contains("the site was decommissioned"));
    chain.assert_decommissioned();
}

#[test]
fn partitioned_hub_does_not_resurrect_a_decommissioned_site() {
    let mut chain = RetailFleet::open();
    let eu = chain.eu;
    let us = chain.us;
    let till = chain.till;
    chain.world.disconnect(us, eu, "link lost");
    chain.world.disconnect(till, eu, "link lost");
    chain.close();
    // Meanwhile the site syncs with the hub that is unaware of the decommissioning, and an operator edits it there.
    chain.world.connect(till, us);
    chain.world.write(till, Kind::Machine, "store-1.m2", 1);
    chain.world.write(us, Kind::Override, "store-1.late", 1);
    chain.world.run();
    chain.world.connect(us, eu);
    assert!(chain.world.reason(till, us).contains("the site was decommissioned"));
    chain.assert_decommissioned();
    let unknown = chain.world.nodes[us].replica.unknown_when_decommissioned().unwrap();
    assert_eq!(unknown[0].1.changes[0].document, "Override/acme/store-1.late");
}

#[test]
fn recreated_site_reaches_hubs_that_missed_its_decommissioning() {
    let mut chain = RetailFleet::open();
    let eu = chain.eu;
    let us = chain.us;
    chain.world.disconnect(us, eu, "link lost");
    chain.close();
    put(&mut chain.world.nodes[eu].replica, Kind::Site, "acme", "store-1", json!({"spec": {"region": "eu"}}));
    let spec = json!({"key": testing::author(40).to_string(), "role": "edge", "node": "n1"});
    put(&mut chain.world.nodes[eu].replica, Kind::Member, "acme", "store-1.n1", json!({"spec": spec}));
    chain.world.commit(eu);
    let till = chain.world.edge("store-1", 40, 1);
    chain.world.connect(till, eu);
    chain.world.write(till, Kind::Machine, "store-1.new", 7);
    chain.world.run();
    chain.world.connect(us, eu);
    chain.world.advance_time(60_000);
    assert!(chain.world.shows(us, Kind::Machine, "store-1.new", 7));
    assert!(chain.world.resource(us, Kind::Machine, "store-1.m1").is_none());
    assert_eq!(chain.world.views(eu), chain.world.views(us));
    assert!(chain.world.is_connected(till, eu) && chain.world.is_connected(us, eu));
}

/// The third hub has no link to the first, so it learns of the site only through announcements.
#[test]
fn reports_of_a_recreated_site_are_relayed_by_a_hub() {
    let mut chain = RetailFleet::open();
    let (eu, us) = (chain.eu, chain.us);
    let ap = chain.world.hub("hub-ap", 3, 1);
    chain.world.connect(ap, us);
    chain.close();
    let spec = json!({"key": testing::author(40).to_string(), "role": "edge", "node": "n1"});
    put(&mut chain.world.nodes[eu].replica, Kind::Member, "acme", "store-1.n1", json!({"spec": spec}));
    chain.world.commit(eu);
    let till = chain.world.edge("store-1", 40, 1);
    chain.world.connect(till, eu);
    chain.world.advance_time(60_000);
    chain.world.write(till, Kind::Machine, "store-1.new", 7);
    chain.world.advance_time(60_000);
    assert!(chain.world.shows(ap, Kind::Machine, "store-1.new", 7));
}
