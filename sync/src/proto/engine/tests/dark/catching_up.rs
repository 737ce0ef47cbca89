//! Tests of which states a site may apply while it catches up on a backlog.

use driftless_core::capability::Capabilities;
use driftless_core::name::Document;
use driftless_core::replica::{ChangeRequest, DocumentWrite, ReplicaView};
use serde_json::Value;

use super::super::*;
use crate::proto::frame::watermark::WatermarkPage;

const HARMFUL: u64 = 666;

#[test]
fn single_change_is_confirmed_without_further_frames() {
    let (mut world, hub, edge) = site_that_runs(1);
    world.connect(edge, hub);
    world.carried.clear();
    world.write(hub, Kind::Profile, "base", 2);
    world.run();
    assert_eq!(
        (applied(&world, edge), world.carried.len()),
        (Some(2), 2),
        "the events and their acknowledgement"
    );
}

#[test]
fn returning_site_never_sees_a_reverted_change() {
    for is_old in [false, true] {
        let (mut world, hub, edge) = site_that_runs(1);
        backlog_with_revert(&mut world, hub, 2);
        world.start(edge, hub);
        assert_eq!(watch(&mut world, edge, is_old, 0), [1, 2], "old hub: {is_old}");
    }
}

#[test]
fn restart_in_a_catch_up_keeps_the_prefix_hidden() {
    for is_old in [false, true] {
        let (mut world, hub, edge) = site_with_prefix(is_old);
        let disk = world.nodes[edge].replica.store().fork();
        world.nodes[edge] = NetworkNode::new(kind_of("store-1"), STORE_1, 2, disk, edge_interest("store-1"));
        world.start(edge, hub);
        assert_eq!(watch(&mut world, edge, is_old, 20), [1, 2], "old hub: {is_old}");
    }
}

#[test]
fn old_source_confirms_by_a_probe_when_it_has_nothing_to_send() {
    let (mut world, hub, edge) = site_that_runs(1);
    world.write(hub, Kind::Profile, "base", 2);
    let scope = Scope::profiles("acme");
    let entries = world.nodes[hub].replica.log(&scope, 0, 1 << 20).unwrap().entries;
    let records = Pack::of(entries.iter().map(|entry| (&scope, entry))).records(testing::fleet()).unwrap();
    world.nodes[edge].replica.merge_provisional(records).unwrap();
    world.commit(edge);
    world.start(edge, hub);
    assert_eq!(watch(&mut world, edge, true, 5), [1, 2]);
}

#[test]
fn vanished_source_blocks_no_change_of_another_hub_and_its_prefix_waits_for_it() {
    let (mut world, eu, edge) = site_with_prefix(false);
    let us = world.hub("hub-us", HUB_US, 1);
    let other = world.edge("store-2", STORE_2, 1);
    world.connect(other, us);
    world.start(edge, us);
    assert_eq!(watch(&mut world, edge, false, 60), [1]);
    assert!(world.shows(other, Kind::Profile, "base", HARMFUL), "the prefix is relayed");
    assert_eq!(applied(&world, other), None, "and hub-us does not offer it");
    world.write(us, Kind::Override, "store-1.ops", 5);
    assert_eq!(watch(&mut world, edge, false, 1), [1]);
    assert_eq!(value(&world.nodes[edge].replica.complete(), Kind::Override, "store-1.ops"), Some(5));
    world.start(us, eu);
    assert_eq!(watch(&mut world, edge, false, 5), [1, 2]);
    assert!(world.nodes.iter().all(|seat| !seat.replica.is_catching_up()));
}

#[test]
fn revoking_the_vanished_hub_confirms_what_it_left() {
    let (mut world, _, edge) = site_with_prefix(false);
    let us = world.hub("hub-us", HUB_US, 1);
    world.connect(edge, us);
    let replica = &mut world.nodes[us].replica;
    replica.add_author(testing::key(testing::AUTHORITY), testing::boot(9));
    let resource =
        json!({"metadata": {"name": "hub-eu"}, "spec": {"key": testing::author(HUB_EU).to_string()}});
    let document = Document::new(Kind::Revocation, "", "hub-eu").unwrap();
    let write = DocumentWrite::new(document, ChangeRequest::Put(resource), "ann", 1);
    replica.write(DocumentWrite { author: Some(testing::author(testing::AUTHORITY)), ..write }).unwrap();
    world.commit(us);
    world.run();
    assert!(world.nodes[edge].replica.is_catching_up());
    watch(&mut world, edge, false, 12);
    assert!(!world.nodes[us].replica.is_catching_up() && !world.nodes[edge].replica.is_catching_up());
}

#[test]
fn hub_that_is_catching_up_passes_on_no_prefix_even_under_its_own_write() {
    let (mut world, eu, edge) = site_that_runs(1);
    let us = world.hub("hub-us", HUB_US, 1);
    world.connect(us, eu);
    world.disconnect(us, eu, "partition");
    world.connect(edge, us);
    backlog_with_revert(&mut world, eu, 2);
    world.start(us, eu);
    world.pass_until(|world| world.shows(us, Kind::Profile, "base", HARMFUL));
    let base = Document::new(Kind::Profile, "acme", "base").unwrap();
    let patch = ChangeRequest::MergePatch(json!({"metadata": {"labels": {"team": "tills"}}}));
    world.nodes[us].replica.write(DocumentWrite::new(base, patch, "ann", 1)).unwrap();
    world.commit(us);
    assert_eq!(watch(&mut world, edge, false, 5), [1, 2]);
    assert!(!world.nodes[edge].replica.is_catching_up());
}

#[test]
fn node_behind_another_node_of_its_site_sees_no_prefix() {
    let (mut world, hub, edge) = site_that_runs(1);
    let behind = world.edge("store-1", 40, 1);
    world.connect(behind, edge);
    backlog_with_revert(&mut world, hub, 2);
    world.start(edge, hub);
    assert_eq!(watch(&mut world, behind, false, 5), [1, 2]);
}

#[test]
fn writes_that_outpace_the_link_do_not_starve_a_complete_state() {
    let (mut world, hub, edge) = site_that_runs(1);
    world.write(hub, Kind::Override, "store-1.ops", 5);
    backlog_with_revert(&mut world, hub, 2);
    world.start(edge, hub);
    for step in 0..400 {
        filler(&mut world, hub, 1_000 + step);
        world.now += 100;
        world.step();
        if applied(&world, edge) == Some(2) {
            let complete = world.nodes[edge].replica.complete();
            assert_eq!(value(&complete, Kind::Override, "store-1.ops"), Some(5));
            return assert!(world.peer(hub, edge).lag_events > 20, "the link never drained");
        }
    }
    panic!("the site stays at {:?}", applied(&world, edge));
}

#[test]
fn state_that_names_a_new_app_waits_for_its_catalog() {
    let (mut world, hub, edge) = site_that_runs(1);
    let catalog = Scope::catalog("acme", "pos");
    let named = catalog.clone();
    world.nodes[edge].engine.require_scopes(Box::new(move |view| {
        (value(view, Kind::Profile, "base") == Some(2)).then(|| named.clone()).into_iter().collect()
    }));
    world.write(hub, Kind::App, "pos", 1);
    world.write(hub, Kind::Profile, "base", 2);
    world.start(edge, hub);
    assert_eq!(watch(&mut world, edge, false, 5), [1]);
    assert_eq!(*world.nodes[edge].engine.required_scopes(), [catalog].into());
    world.set_interest(edge, interest(&["fleet", "profiles/acme", "sites/acme/store-1", "catalog/acme/pos"]));
    world.pass_until(|world| applied(world, edge) == Some(2));
    assert_eq!(world.nodes[edge].replica.complete().names(Kind::App, "acme").unwrap().len(), 1);
}

#[test]
fn unrequested_watermark_ends_the_session() {
    let (mut world, hub, edge) = site_that_runs(1);
    world.connect(edge, hub);
    let page = WatermarkPage { chains: Default::default(), is_last: true };
    assert!(
        world.inject(hub, edge, vec![Frame::Watermark(WatermarkFrame::Response(page))]).contains("watermark")
    );
}

/// Returns a hub, and a disconnected edge whose complete state has this value in the profile `base`.
fn site_that_runs(value: u64) -> (TestNetwork, usize, usize) {
    let mut world = TestNetwork::new();
    let (hub, edge) = (world.hub("hub-eu", HUB_EU, 1), world.edge("store-1", STORE_1, 1));
    world.write(hub, Kind::Profile, "base", value);
    world.connect(edge, hub);
    assert_eq!(applied(&world, edge), Some(value));
    world.disconnect(edge, hub, "switched off");
    (world, hub, edge)
}

/// Returns a hub, and an edge that lost its link after the harmful change and before the revert.
fn site_with_prefix(is_old: bool) -> (TestNetwork, usize, usize) {
    let (mut world, hub, edge) = site_that_runs(1);
    backlog_with_revert(&mut world, hub, 2);
    world.start(edge, hub);
    while !world.shows(edge, Kind::Profile, "base", HARMFUL) {
        assert!(step(&mut world, is_old));
    }
    world.waiting.clear();
    world.disconnect(edge, hub, "link lost");
    (world, hub, edge)
}

/// Writes a harmful value, some 150 KB of other changes, and then `last`.
fn backlog_with_revert(world: &mut TestNetwork, hub: usize, last: u64) {
    world.write(hub, Kind::Profile, "base", HARMFUL);
    (0..25).for_each(|seed| filler(world, hub, seed));
    world.write(hub, Kind::Profile, "base", last);
}

fn filler(world: &mut TestNetwork, hub: usize, seed: u64) {
    let mut random = testing::random::Random::new(seed);
    let notes: String = (0..400).map(|_| format!("{:016x}", random.bits())).collect();
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"notes": notes}});
    put(&mut world.nodes[hub].replica, Kind::Profile, "acme", "depots", json!({"spec": spec}));
    world.commit(hub);
}

/// Delivers all frames, advances time by `seconds`, and returns the values that `node` could have applied, in order.
fn watch(world: &mut TestNetwork, node: usize, is_old: bool, seconds: u64) -> Vec<u64> {
    let mut seen = Vec::from_iter(applied(world, node));
    for second in 0..=seconds {
        if second > 0 {
            world.now += 1_000;
            (0..world.nodes.len()).for_each(|node| world.input(node, EngineInput::Tick));
        }
        while {
            seen.extend(applied(world, node));
            step(world, is_old)
        } {}
    }
    seen.dedup();
    seen
}

/// Delivers one frame. With `is_old`, it removes the watermark capability from handshakes.
fn step(world: &mut TestNetwork, is_old: bool) -> bool {
    if let Some((_, EngineInput::Frame { bytes, .. })) = world.waiting.front_mut().filter(|_| is_old)
        && let Ok((number, Frame::Hello(hello))) = frame::decode(bytes)
    {
        *bytes = frame::encode(number, &Frame::Hello(Hello { capabilities: Capabilities::NONE, ..hello }));
    }
    world.step()
}

impl TestNetwork {
    fn pass_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now + 10_000;
        while !is_done(self) {
            assert!(self.now < deadline, "it does not happen");
            if !self.step() {
                self.now += 100;
                (0..self.nodes.len()).for_each(|node| self.input(node, EngineInput::Tick));
            }
        }
    }
}

fn applied(world: &TestNetwork, node: usize) -> Option<u64> {
    value(&world.nodes[node].replica.complete(), Kind::Profile, "base")
}

fn value(view: &ReplicaView<'_>, kind: Kind, name: &str) -> Option<u64> {
    let found = view.get(&Document::new(kind, "acme", name).unwrap()).unwrap()?;
    found.resource.pointer("/spec/values/replicas").and_then(Value::as_u64)
}
