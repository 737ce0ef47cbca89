//! Tests that a hub knows whether the sites connected to other hubs are in sync.

use super::*;
use crate::proto::frame::presence::BEHIND_SITES_MAX;

fn is_synced(world: &TestNetwork, hub: usize) -> Option<bool> {
    let site = Scope::site("acme", "store-1");
    world.nodes[hub].engine.site_lags().get("hub-us").map(|lag| lag.is_synced(&site))
}

#[test]
fn a_site_of_another_hub_is_synced_only_once_it_holds_the_change() {
    let (mut world, [eu, _, edge]) = two_regions();
    assert_eq!(is_synced(&world, eu), Some(true));
    world.nodes[edge].commits = false;
    world.write(eu, Kind::Profile, "base", 1);
    assert_eq!(is_synced(&world, eu), Some(false), "the other hub lacks it");
    world.run();
    assert_eq!(is_synced(&world, eu), Some(false), "the other hub has not reported since");
    world.advance_time(5_000);
    assert_eq!(is_synced(&world, eu), Some(false), "the site has not acknowledged it");
    world.commit(edge);
    world.advance_time(1_000);
    assert_eq!(is_synced(&world, eu), Some(true));
    world.carried.clear();
    world.advance_time(120_000);
    assert_eq!(world.carried.len(), 0, "idle hubs report nothing");
}

#[test]
fn a_change_of_another_site_leaves_a_site_synced() {
    let (mut world, [eu, ..]) = two_regions();
    world.write(eu, Kind::Override, "store-2.ops", 1);
    assert_eq!(is_synced(&world, eu), Some(true));
    world.write(eu, Kind::Override, "store-1.ops", 1);
    assert_eq!(is_synced(&world, eu), Some(false));
}

#[test]
fn hub_with_too_many_lagging_sites_reports_none_as_synced() {
    let (mut world, [eu, us, _]) = two_regions();
    let many = (0..BEHIND_SITES_MAX).map(|number| Scope::site(&"n".repeat(63), &format!("{number:x<63}")));
    for (behind, expected) in [(Some(many.collect()), true), (None, false)] {
        world.inject(eu, us, vec![Frame::Behind(behind)]);
        assert_eq!(is_synced(&world, eu), Some(expected));
    }
}

#[test]
fn a_site_may_not_report_on_others() {
    let (mut world, [_, us, edge]) = two_regions();
    let reason = world.inject(us, edge, vec![Frame::Behind(None)]);
    assert!(reason.contains("sites behind"), "{reason}");
}

#[test]
fn site_lag_recovers_after_a_duplicate_hub_disconnects() {
    let (mut world, [eu, us, _]) = two_regions();
    let copy = world.hub("hub-us", HUB_US, 2);
    world.connect(copy, eu);
    world.advance_time(1_000);
    world.disconnect(copy, eu, "switched off");
    world.run();
    assert!(!world.is_connected(us, eu), "this hub knows only the sites of the copy");
    world.connect(us, eu);
    world.advance_time(1_000);
    let heard = world.nodes[eu].engine.presence().site(&Scope::site("acme", "store-1"));
    assert!(heard.is_some_and(|heard| heard.lease.is_connected()));
    assert_eq!(is_synced(&world, eu), Some(true));
}
