//! Tests of decommissioning a site while other nodes are connected, partitioned or offline.

use driftless_core::name::Document;
use driftless_core::replica::{ChangeRequest, Write};

use super::*;
use crate::proto::reconciliation::summary::Summary;

const SITE: &str = "sites/acme/store-1";

struct Chain {
    world: Table,
    eu: usize,
    us: usize,
    till: usize,
}

impl Chain {
    /// Creates two hubs and a site, all in sync. The first hub has the authority's key.
    fn open() -> Self {
        let mut world = Table::set();
        let eu = world.hub("hub-eu", HUB_EU, 1);
        let us = world.hub("hub-us", HUB_US, 1);
        let till = world.edge("store-1", STORE_1, 1);
        world.nodes[eu].replica.add_author(testing::key(testing::AUTHORITY), testing::boot(50));
        world.connect(us, eu);
        world.connect(till, eu);
        world.write(eu, Kind::Override, "store-1.ops", 1);
        world.write(till, Kind::Machine, "store-1.m1", 1);
        world.pass(2_000);
        Self { world, eu, us, till }
    }

    fn close(&mut self) {
        let site = Document::new(Kind::Site, "acme", "store-1").unwrap();
        let write = Write::new(site, ChangeRequest::Delete, "mia", 1_700_000_000_000);
        self.world.nodes[self.eu].replica.decommission(&write).unwrap();
        self.world.commit(self.eu);
        self.world.run();
    }

    /// Asserts that both hubs store only the site's tombstone, know that of each other, and send nothing more.
    fn is_closed(&mut self) {
        let eu = self.eu;
        let us = self.us;
        self.world.pass(60_000);
        self.world.carried.clear();
        self.world.pass(60_000);
        assert_eq!(self.world.carried.len(), 0, "hubs that have dropped a store are quiet");
        for (hub, other) in [(eu, us), (us, eu)] {
            assert_eq!(self.world.records(hub, SITE).len(), 1);
            assert!(self.world.resource(hub, Kind::Override, "store-1.ops").is_none());
            assert_eq!(self.world.peer(hub, other).state, PeerState::InSync);
            assert_eq!(self.world.peer(hub, other).lag_events, 0);
            let seat = &mut self.world.nodes[hub];
            let kept = seat.engine.exchange.holdings.root(&seat.replica);
            assert_eq!(kept, Summary::of(&seat.replica).root(), "the summary of all scopes follows");
        }
        assert_eq!(
            self.world.nodes[eu].replica.digest(&SITE.parse().unwrap()),
            self.world.nodes[us].replica.digest(&SITE.parse().unwrap())
        );
    }
}

#[test]
fn a_decommissioned_site_leaves_every_hub_and_its_nodes_hear_of_it() {
    let mut chain = Chain::open();
    chain.close();
    let eu = chain.eu;
    let us = chain.us;
    let till = chain.till;
    assert!(chain.world.reason(till, eu).contains("the site was decommissioned"));
    assert!(chain.world.shows(till, Kind::Machine, "store-1.m1", 1), "its data stays on its own disk");
    chain.is_closed();
    // The other hub rejects the site's node too.
    chain.world.connect(till, us);
    assert!(chain.world.reason(till, us).contains("the site was decommissioned"));
    chain.is_closed();
}

#[test]
fn a_hub_that_was_away_brings_nothing_back() {
    let mut chain = Chain::open();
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
    chain.is_closed();
    let unknown = chain.world.nodes[us].replica.unknown_when_decommissioned().unwrap();
    assert_eq!(unknown[0].1.changes[0].document, "Override/acme/store-1.late");
}

#[test]
fn a_store_that_opens_again_reaches_hubs_that_had_not_heard_of_either() {
    let mut chain = Chain::open();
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
    chain.world.pass(60_000);
    assert!(chain.world.shows(us, Kind::Machine, "store-1.new", 7));
    assert!(chain.world.resource(us, Kind::Machine, "store-1.m1").is_none());
    assert_eq!(chain.world.views(eu), chain.world.views(us));
    assert!(chain.world.is_connected(till, eu) && chain.world.is_connected(us, eu));
}

/// The third hub has no link to the first, so it learns of the site only through announcements.
#[test]
fn reports_of_a_store_that_opened_again_pass_through_a_hub() {
    let mut chain = Chain::open();
    let (eu, us) = (chain.eu, chain.us);
    let ap = chain.world.hub("hub-ap", 3, 1);
    chain.world.connect(ap, us);
    chain.close();
    let spec = json!({"key": testing::author(40).to_string(), "role": "edge", "node": "n1"});
    put(&mut chain.world.nodes[eu].replica, Kind::Member, "acme", "store-1.n1", json!({"spec": spec}));
    chain.world.commit(eu);
    let till = chain.world.edge("store-1", 40, 1);
    chain.world.connect(till, eu);
    chain.world.pass(60_000);
    chain.world.write(till, Kind::Machine, "store-1.new", 7);
    chain.world.pass(60_000);
    assert!(chain.world.shows(ap, Kind::Machine, "store-1.new", 7));
}
