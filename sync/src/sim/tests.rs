#![allow(clippy::unwrap_used)]

use std::ops::ControlFlow;

use driftless_core::name::{Kind, Scope};
use driftless_core::replica::{CheckpointPolicy, LabelSelector};
use driftless_core::store::{ScanOrder, Store as _, WriteBatch};
use driftless_core::testing;
use serde_json::json;

use super::node::NodeId;
use super::world::{DOWN_MS, faults, reported_values};
use super::*;
use crate::proto::{CutTarget, EngineInput};

fn passes(scenario: &Scenario, seed: u64) -> SimulationReport {
    run(scenario, seed).unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn a_calm_fleet_converges() {
    let report = passes(&Scenario::calm(2, 4), 1);
    assert!(report.acknowledged > 100 && report.totals.refused > 0, "{report:?}");
    assert_eq!(report.totals.closes.len(), 0, "no node ends a session without a reason: {report:?}");
}

#[test]
fn checker_fails_if_sites_apply_every_stored_event() {
    let mut world = SimWorld::new(&Scenario::storm(), &Churn::default(), 1);
    world.complete_states.sites_apply_all = true;
    let failure = run_world(world, 1, &mut |_| {}).unwrap_err();
    assert_eq!(failure.broken.property, "complete states", "{failure}");
}

/// A storm breaks a link every second and kills a node every three seconds, so hubs receive more duplicates.
///
/// A hub fetches the events of a broken link from another peer. They arrive twice if the link had delivered
/// them. Faults of single frames are left out, because they would make the figure depend on the number of control frames.
#[test]
#[ignore = "second tier: large"]
fn hubs_receive_each_event_close_to_once() {
    const SEEDS: u64 = 4;
    for hubs in [4, 10] {
        let mut scenario = Scenario::calm(hubs, 2 * hubs);
        scenario.busy_ms = 60_000;
        let calm = passes(&scenario, 1).totals;
        assert!(calm.hub_events > 1_000 && calm.received_per_event() <= 1.02, "{hubs} hubs: {calm:?}");
        let storm = Scenario::storm();
        scenario.faults = ScenarioFaults { copies: 0, faulty_links_per_mille: 0, ..storm.faults };
        (scenario.busy_ms, scenario.settle_ms) = (storm.busy_ms, storm.settle_ms);
        let each: Vec<f64> =
            (1..=SEEDS).map(|seed| passes(&scenario, seed).totals.received_per_event()).collect();
        let mean = each.iter().sum::<f64>() / each.len() as f64;
        assert!(mean <= 1.3, "{hubs} hubs: {each:?}");
    }
}

#[test]
fn wrong_presence_is_noticed() {
    let mut world = converged();
    world.run_until(world.now + IDLE_MS).unwrap();
    checkers::presence(&world).unwrap();
    let running = world.nodes[0].running.as_mut().unwrap();
    let edge = running.engine.sessions.iter().find(|(_, session)| !session.is_hub()).map(|(id, _)| id);
    let gone = EngineInput::Closed { session: edge.unwrap(), reason: "unnoticed".into(), silent_ms: 0 };
    running.engine.handle(world.now, gone, &mut running.replica, &mut vec![]).unwrap();
    assert_eq!(checkers::presence(&world).unwrap_err().property, "presence");
}

#[test]
#[ignore = "second tier: large"]
fn same_seed_gives_the_same_run() {
    let scenario = Scenario::storm();
    let first = passes(&scenario, 3);
    let second = passes(&scenario, 3);
    assert_eq!(first, second);
    assert_ne!(first.trace, passes(&scenario, 4).trace);
}

#[test]
fn a_storm_contains_every_fault() {
    let report = passes(&Scenario::storm(), 1);
    for fault in ["broken connections", "copied disks", "crashes", "cuts", "partitions", "rolled-back disks"]
    {
        assert!(report.totals.faults.contains_key(fault), "{fault}: {report:?}");
    }
    assert!(report.totals.conditions > 0, "rolled-back and copied disks are reported: {report:?}");
    assert!(report.totals.closes.keys().any(|reason| reason.starts_with("protocol violation")), "{report:?}");
}

#[test]
#[ignore = "second tier: large"]
fn a_site_of_several_nodes_survives_a_storm_with_checkpoints() {
    let report = passes(&Scenario::several_nodes(), 1);
    assert!(report.totals.checkpoints > 10, "{report:?}");
}

#[test]
#[ignore = "second tier: large"]
fn checkpoints_keep_history_of_frequent_site_reports_short() {
    const POLICY: CheckpointPolicy = CheckpointPolicy { events_max: 8, bytes_max: 16 << 10 };
    let mut scenario = Scenario::calm(2, 3);
    scenario.work.site_every_ms = 10;
    scenario.faults.crash_every_ms = 2_000;
    let longest = |history: Option<CheckpointPolicy>| {
        let mut world = SimWorld::new(
            &Scenario { work: ScenarioWorkload { history, ..scenario.work.clone() }, ..scenario.clone() },
            &Churn::default(),
            7,
        );
        work_and_converge(&mut world, &mut |_| {}).unwrap();
        check_everything(&world).unwrap();
        checkers::convergence(&world).unwrap();
        let kept = world.running().flat_map(|(_, _, running)| {
            let kinds = [Kind::SiteStatus, Kind::Machine];
            let names = kinds.map(|kind| running.replica.names(kind, None, &LabelSelector::new()));
            let kept = |document| running.replica.state(&document).unwrap().unwrap().kept().events;
            names.into_iter().flatten().map(kept).collect::<Vec<_>>()
        });
        kept.max().unwrap()
    };
    let endless = longest(None);
    assert!(endless > 40, "{endless}");
    assert!(longest(Some(POLICY)) <= POLICY.events_max);
}

#[test]
fn nodes_of_a_site_converge_on_one_uplink() {
    let mut scenario = Scenario::several_nodes();
    scenario.faults.copies = 0;
    for seed in 0..u64::from(testing::cases(3)) {
        let report = passes(&scenario, seed);
        let moved = report.totals.closes.get("the uplink has moved");
        assert!(moved.is_some_and(|moved| *moved > 0), "{report:?}");
    }
    let mut world = SimWorld::new(&scenario, &Churn::default(), 3);
    work_and_converge(&mut world, &mut |_| {}).unwrap();
    world.run_until(world.now + IDLE_MS).unwrap();
    checkers::uplinks(&world).unwrap();
    let holds = |node: &NodeId| {
        let running = world.nodes[*node].running.as_ref().unwrap();
        running.engine.sessions.values().any(|session| session.is_hub())
    };
    let holder = (world.scenario.hubs..world.nodes.len()).find(holds).unwrap();
    world.crash(holder, DOWN_MS);
    assert_eq!(checkers::uplinks(&world).unwrap_err().property, "uplinks");
}

#[test]
#[ignore = "second tier: large"]
fn disks_that_fail_lose_nothing_that_was_acknowledged() {
    let report = passes(&Scenario::failing_disks(), 1);
    let faults = &report.totals.faults;
    for fault in ["nodes that a disk ended", "full disks", "records that rotted"] {
        assert!(faults.get(fault).is_some_and(|count| *count > 3), "{fault}: {faults:?}");
    }
    assert!(report.disk_faults[&StoreFault::FailedFlush] > 0, "{:?}", report.disk_faults);
}

#[test]
#[ignore = "second tier: large"]
fn a_hundred_sites_converge() {
    let report = passes(&Scenario::large(100), 1);
    assert_eq!(report.nodes, 102);
    assert!(report.acknowledged > 500, "{report:?}");
}

#[test]
fn sites_that_return_after_an_outage_get_what_they_missed() {
    let mut scenario = Scenario::calm(4, 12);
    (scenario.regions, scenario.busy_ms) = (2, 90_000);
    scenario.work.until_ms = Some(50_000);
    scenario.work.policies_ms = vec![45_000];
    scenario.faults.outage = Some(Outage { at_ms: 30_000, down_ms: 30_000, return_ms: 20_000 });
    let report = passes(&scenario, 1);
    let returned = report.returned.unwrap();
    assert_eq!(returned.edges, 12);
    assert!(returned.cost.frames > 0 && returned.cost.received > 0, "sites wrote while they were away");
    assert_eq!((report.policy_ms.len(), report.not_arrived), (15, 0));
    assert!(report.policy_ms.iter().all(|ms| *ms < 10_000), "counted from the return: {report:?}");
    assert!(report.sessions_max.sessions >= 3 && report.sessions_max.bytes > 0, "{:?}", report.sessions_max);
}

#[test]
#[ignore = "second tier: large"]
fn regions_that_are_cut_off_and_hubs_that_fail_lose_nothing() {
    let mut scenario = Scenario::calm(4, 8);
    (scenario.regions, scenario.busy_ms) = (2, 120_000);
    scenario.work.machine_every_ms = 200;
    scenario.work.machines_per_followed = 4;
    scenario.faults = ScenarioFaults {
        region_partition_every_ms: 30_000,
        partition_ms: 15_000,
        hub_failure_every_ms: 20_000,
        hub_failure_ms: 10_000,
        ..ScenarioFaults::default()
    };
    let report = passes(&scenario, 1);
    assert!(report.totals.faults["hub failures"] > 1 && report.totals.faults["partitions"] > 1);
    assert!(report.machine_ms.len() > 100 && report.not_arrived == 0, "{report:?}");
    assert_eq!(report.acknowledged, report.totals.acknowledged);
    assert!(report.hubs.times_received() < 1.2, "{:?}", report.hubs);
    assert!(report.totals.to_edges.bytes > 0 && report.totals.between_hubs.bytes > 0);
}

#[test]
fn disks_that_lose_old_parts_of_their_logs_are_repaired_while_work_goes_on() {
    for seed in 0..u64::from(testing::cases(6)) {
        let mut world = SimWorld::new(&Scenario::calm(3, 4), &Churn::default(), seed);
        world.run_until(SimWorld::begin_ms() + 12_000).unwrap();
        let mut lost = 0;
        for node in [1, 3, 2] {
            lost += lose_first_segments(&mut world, node);
            world.run_until(world.now + 9_000).unwrap();
            scrub_and_repair(&mut world);
        }
        assert!(lost > 3, "{lost}");
        work_and_converge(&mut world, &mut |_| {}).unwrap();
        for _ in 0..6 {
            scrub_and_repair(&mut world);
            world.run_until(world.now + 2_000).unwrap();
        }
        for (id, _, running) in world.running() {
            assert_eq!(running.replica.faults().collect::<Vec<_>>(), [], "seed {seed}, node {id}");
        }
        check_everything(&world).unwrap();
        checkers::convergence(&world).unwrap();
        let mended: u64 =
            world.running().map(|(_, _, running)| running.replica.scrub_counts().places_mended).sum();
        assert!(mended >= lost, "{mended} of {lost}");
        let held = |world: &SimWorld, node: usize| {
            let replica = world.replica(node).unwrap();
            replica.scopes().map(|scope| replica.scrubbed(scope).map(|s| s.held)).collect::<Vec<_>>()
        };
        assert_eq!(held(&world, 0), held(&world, 1));
        assert_eq!(held(&world, 0), held(&world, 2));
    }
}

/// Crashes a node and deletes the first segment of each scope that it stores completely. Returns the number of deleted
/// segments.
fn lose_first_segments(world: &mut SimWorld, node: usize) -> u64 {
    let reference = world.replica(0).unwrap();
    let held: Vec<_> = reference.scopes().map(|scope| (scope.clone(), reference.vector(scope))).collect();
    let running = world.nodes[node].running.as_mut().unwrap();
    running.replica.flush_to_segments().unwrap();
    running.replica.flush_store().unwrap();
    let replica = &running.replica;
    let whole = held.iter().filter(|(scope, held)| replica.vector(scope).missing_in(held) == 0);
    let scopes: Vec<Scope> = whole.map(|(scope, _)| scope.clone()).filter(|s| *s != Scope::fleet()).collect();
    world.crash(node, DOWN_MS);
    let disk = &mut world.nodes[node].disk;
    let mut lost = 0;
    for scope in scopes {
        let start = format!("r{scope}\0");
        let end = format!("r{scope}\u{1}");
        let mut batch = WriteBatch::default();
        let mut first = |key: &[u8], _: &[u8]| {
            batch.delete(key);
            ControlFlow::Break(())
        };
        disk.scan(start.as_bytes(), end.as_bytes(), ScanOrder::Ascending, &mut first).unwrap();
        lost += batch.len() as u64;
        disk.apply(batch).unwrap();
    }
    disk.flush().unwrap();
    lost
}

/// Scrubs every store and requests missing events from peers, as daemons do continuously.
fn scrub_and_repair(world: &mut SimWorld) {
    for node in 0..world.nodes.len() {
        let now = world.now;
        let Some(running) = &mut world.nodes[node].running else { continue };
        for scope in running.replica.scopes().cloned().collect::<Vec<_>>() {
            running.replica.scrub_scope(&scope).unwrap();
        }
        let mut outputs = vec![];
        running.engine.ask_for_missing(now, &running.replica, &mut outputs);
        world.carry_out(node, outputs).unwrap();
    }
}

/// Returns a fleet that has just converged.
fn converged() -> SimWorld {
    let mut world = SimWorld::new(&Scenario::calm(2, 3), &Churn::default(), 5);
    work_and_converge(&mut world, &mut |_| {}).unwrap();
    check_everything(&world).unwrap();
    world
}

#[test]
fn a_missing_event_is_noticed() {
    let mut world = converged();
    let running = world.nodes[1].running.as_mut().unwrap();
    testing::put(&mut running.replica, Kind::Site, "acme", "store-0001", json!({"spec": {"region": "us"}}));
    running.replica.commit().unwrap();
    assert_eq!(checkers::convergence(&world).unwrap_err().property, "convergence");
    assert_eq!(checkers::views(&world, 64).unwrap_err().property, "views");
}

#[test]
fn a_lost_write_is_noticed() {
    let mut world = converged();
    world.acknowledged.values_mut().next().unwrap().seq += 1_000;
    assert_eq!(checkers::acknowledged(&world).unwrap_err().property, "acknowledged writes");
}

/// The value's writer epoch may have been fenced since, in which case the version vector covers even its lost events.
#[test]
fn a_lost_value_of_a_site_is_noticed() {
    let mut world = converged();
    assert!(reported_values::are_shown(&world).unwrap() > 3);
    let document = SimWorld::document(Kind::SiteStatus, "store-0001");
    let chain = world.acknowledged.keys().next().unwrap().1;
    world.values = reported_values::AcknowledgedValues::default();
    world.values.note(&document, (4, 0), u64::MAX, (chain, 9));
    assert_eq!(reported_values::are_shown(&world).unwrap_err().property, "told values");
    world.values.exempt(&document.scope(), &chain, 8);
    assert_eq!(reported_values::are_shown(&world).unwrap(), 0, "the disk that had it went back in time");
}

/// The checker must not tolerate the loss because some other disk was rolled back.
#[test]
fn rollback_exempts_only_writes_that_the_rolled_back_disk_lost() {
    let mut world = converged();
    let (scope, chain) = world.acknowledged.keys().next().unwrap().clone();
    let told = world.acknowledged[&(scope.clone(), chain)].seq;
    let lost = |world: &mut SimWorld, seq: u64| {
        world.acknowledged.get_mut(&(scope.clone(), chain)).unwrap().seq = seq;
        let image = world.nodes[1].running.as_ref().unwrap();
        world.nodes[1].image = Some((image.durable_vectors(), image.replica.store().image()));
        faults::exempt_lost(world, 1, &node::DiskVectors::new());
        world.acknowledged[&(scope.clone(), chain)].seq
    };
    assert_eq!(lost(&mut world, told + 5), told + 5, "no disk had that");
    assert_eq!(lost(&mut world, told), told, "others have that");
}

#[test]
fn events_of_a_stolen_key_have_no_effect_once_it_is_revoked() {
    let report = passes(&Scenario::stolen_key(), 1);
    assert!(report.totals.stolen > 10, "{report:?}");
}

#[test]
fn the_effect_of_a_stolen_key_is_noticed() {
    let mut scenario = Scenario::calm(2, 3);
    scenario.faults.stolen_key_revoked_ms = Some(10_000);
    let mut world = SimWorld::new(&scenario, &Churn::default(), 1);
    world.run_until(SimWorld::begin_ms() + 9_000).unwrap();
    assert_eq!(
        checkers::no_unauthorised_values(&world, 64).unwrap_err().property,
        "void",
        "it may sign until it is revoked"
    );
    work_and_converge(&mut world, &mut |_| {}).unwrap();
    check_everything(&world).unwrap();
}

#[test]
fn checker_detects_a_scope_at_an_unauthorised_node() {
    let mut world = converged();
    let scope = "sites/acme/store-0001".parse().unwrap();
    let read = world.replica(0).unwrap().log(&scope, 0, 1 << 20).unwrap();
    let records: Vec<_> = read.entries.iter().map(|entry| entry.bytes.clone()).collect();
    let running = world.nodes[2].running.as_mut().unwrap();
    running.replica.merge(&records).unwrap();
    running.replica.commit().unwrap();
    assert_eq!(checkers::interest(&world).unwrap_err().property, "interest");
}

#[test]
fn work_in_an_idle_fleet_is_noticed() {
    let mut world = converged();
    world.run_until(world.now + IDLE_MS).unwrap();
    let before = checkers::work_so_far(&world);
    let document = SimWorld::document(Kind::Site, "store-0001");
    let patch = json!({"metadata": {"labels": {"tier": "noticed"}}});
    let change = driftless_core::replica::ChangeRequest::MergePatch(patch);
    world.write(0, driftless_core::replica::DocumentWrite::new(document, change, "ann", 1)).unwrap();
    world.run_until(world.now + IDLE_MS).unwrap();
    assert_eq!(checkers::idle_work(&world, &before).unwrap_err().property, "idle work");
}

/// The first and the last hub have no link. Writes of one reach the other through the hub between them.
#[test]
fn an_engine_that_never_fetches_is_noticed() {
    let arrives = |fetches: bool| {
        let mut world = SimWorld::new(&Scenario::calm(3, 2), &Churn::default(), 5);
        if !fetches {
            world.limits.fetch_ms = u64::MAX / 4;
        }
        work_and_converge(&mut world, &mut |_| {}).unwrap();
        world.run_until(world.now + IDLE_MS).unwrap();
        let mut outputs = vec![];
        let last = CutTarget::Named(world.nodes[2].kind.to_string());
        world.nodes[0].running.as_mut().unwrap().engine.cut(last, None, &mut outputs);
        world.carry_out(0, outputs).unwrap();
        let document = SimWorld::document(Kind::Site, "store-0001");
        let patch = json!({"metadata": {"labels": {"tier": "around"}}});
        let change = driftless_core::replica::ChangeRequest::MergePatch(patch);
        world
            .write(0, driftless_core::replica::DocumentWrite::new(document.clone(), change, "ann", 1))
            .unwrap();
        world.run_until(world.now + IDLE_MS).unwrap();
        let digest = |node: usize| world.replica(node).unwrap().digest(&document.scope());
        assert_eq!(digest(0), digest(1), "the hub between them has it");
        digest(0) == digest(2)
    };
    assert!(arrives(true));
    assert!(!arrives(false), "hubs need to fetch what was announced and did not come");
}

#[test]
fn same_seed_with_churn_gives_the_same_run() {
    let run = |seed| run_with_churn(&Scenario::churn(), &Churn::drawn(3), seed).unwrap();
    assert_eq!(run(3), run(3));
    assert_ne!(run(3).trace, run(4).trace);
}

#[test]
fn a_blocked_direction_stalls_only_its_own_frames() {
    let mut world = converged();
    world.run_until(world.now + IDLE_MS).unwrap();
    let paths = (1..world.nodes.len()).map(|node| (node, 0)).collect();
    world.partition(1, network::Partition::Paths(paths));
    for hub in [0, 1] {
        let (document, change) =
            world::workload::put(Kind::Site, &format!("by-{hub}"), json!({"spec": {"region": "eu"}}));
        assert!(
            world
                .write(hub, driftless_core::replica::DocumentWrite::new(document, change, "ann", 1))
                .unwrap()
        );
    }
    let holds = |world: &SimWorld, hub, name| {
        world.replica(hub).unwrap().version(&SimWorld::document(Kind::Site, name)).is_some()
    };
    world.run_until(world.now + 2_000).unwrap();
    assert_eq!((holds(&world, 1, "by-0"), holds(&world, 0, "by-1")), (true, false));
    world.heal(1).unwrap();
    world.run_until(world.now + 2_000).unwrap();
    assert!(holds(&world, 0, "by-1"));
}

/// A site's disk loses everything, and no other node can know.
#[test]
fn false_claims_about_a_site_are_noticed() {
    let mut world = converged();
    world.run_until(world.now + IDLE_MS).unwrap();
    checkers::claims::acknowledgements(&world).unwrap();
    checkers::claims::synced_sites(&world).unwrap();
    checkers::claims::all_sites_synced(&world).unwrap();
    world.nodes[2].running = None;
    assert_eq!(checkers::claims::acknowledgements(&world).unwrap_err().property, "acknowledgements");
    assert_eq!(checkers::claims::synced_sites(&world).unwrap_err().property, "synced sites");
}
