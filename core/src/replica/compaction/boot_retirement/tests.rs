#![allow(clippy::unwrap_used)]

mod properties;

use crate::event::record::boot_retirement::EpochFence;
use crate::log::LogEntry;
use crate::replica::{ChangeRequest, DocumentWrite, MissingPrerequisite};
use serde_json::{Value, json};

use super::*;
use crate::name::Kind;
use crate::replica::CheckpointPolicy;
use crate::replica::integrity::scrub::tests::restore_from_peer;
use crate::replica::tests::{assert_converged, document, fleet};
use crate::store::{
    FaultCounts, FaultyStore, MemoryStore, OperationLog, RecordingStore, ScriptedFailures, Store,
};
use crate::testing::{author, carry, open_site, put};

const EDGE: u16 = 3;
const POLICY: EpochFencePolicy = EpochFencePolicy { boots_max: 4, boots_kept: 2 };

type FenceTestNode = Replica<MemoryStore>;

fn site() -> Scope {
    Scope::site("acme", "store-17")
}

fn report_model(node: &mut FenceTestNode, name: &str, model: &str) {
    put(node, Kind::Machine, "acme", &format!("store-17.{name}"), json!({"spec": {"model": model}}));
    node.commit().unwrap();
}

fn model(node: &FenceTestNode, name: &str) -> Value {
    let found = node.get(&document(Kind::Machine, &format!("store-17.{name}"))).unwrap();
    found.map_or(Value::Null, |view| view.resource["spec"]["model"].clone())
}

fn restart(node: &FenceTestNode, started_ms: u64) -> FenceTestNode {
    open_site(node.store().fork(), EDGE, started_ms)
}

fn close(node: &mut Replica, policy: EpochFencePolicy) {
    while node.fence_old_epochs(&site(), policy, 1).unwrap() {
        node.commit().unwrap();
    }
    node.commit().unwrap();
}

fn restart_repeatedly(node: &mut FenceTestNode, count: u64, hub: &mut FenceTestNode) {
    let first = node.boot().started_ms().unwrap() + 1;
    for started_ms in first..first + count {
        *node = restart(node, started_ms);
        report_model(node, "m1", &started_ms.to_string());
        carry(node, hub);
    }
}

/// Returns two hubs, and an edge that runs in a fenceable writer epoch.
fn fleet_with_site_epoch() -> (FenceTestNode, FenceTestNode, FenceTestNode) {
    let (a, b, edge) = fleet();
    (a, b, restart(&edge, 100))
}

/// Measures the site's footprint in memory and on disk, in the order of the assertions below.
fn size(node: &mut FenceTestNode) -> [usize; 5] {
    node.flush_to_segments().unwrap();
    let bytes = |prefix: &[u8]| {
        let mut bytes = 0;
        let end = crate::store::prefix_end(prefix);
        let end = end.unwrap_or_default();
        node.store()
            .scan(prefix, &end, crate::store::ScanOrder::Ascending, &mut |key, value| {
                bytes += key.len() + value.len();
                std::ops::ControlFlow::Continue(())
            })
            .unwrap();
        bytes
    };
    let site = site().to_string();
    let of = |kind: &str| bytes(format!("{kind}{site}").as_bytes());
    let status = node.state(&document(Kind::Machine, "store-17.m1")).unwrap().unwrap();
    let checkpoint = crate::document::checkpoint::Checkpoint::of(&status).unwrap().encode().unwrap();
    [node.vector(&self::site()).len(), of("s"), of("d"), of("r"), checkpoint.len()]
}

#[test]
#[ignore = "second tier: large"]
fn state_after_2000_restarts_is_no_larger_than_after_100() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    let mut sizes = vec![];
    for start in 0..2_000_u64 {
        edge = restart(&edge, 200 + start);
        for name in ["m1", "m2"] {
            report_model(&mut edge, name, &start.to_string());
            let machine = document(Kind::Machine, &format!("store-17.{name}"));
            if edge.is_checkpoint_due(&machine, CheckpointPolicy::default()).unwrap() {
                edge.checkpoint(&machine, 1).unwrap();
            }
        }
        if start == 0 {
            report_model(&mut edge, "m3", "never changes");
        }
        close(&mut edge, EpochFencePolicy::default());
        assert_eq!(carry(&edge, &mut hub).wanted, []);
        edge.flush_to_segments().unwrap();
        edge.flush_store().unwrap();
        hub.flush_to_segments().unwrap();
        if start % 100 == 99 {
            sizes.push([size(&mut edge), size(&mut hub)]);
        }
    }
    assert_converged(&edge, &hub);
    assert_eq!((model(&hub, "m1"), model(&hub, "m3")), (json!("1999"), json!("never changes")));
    for node in 0..2 {
        for what in 0..5 {
            let most =
                |range: std::ops::Range<usize>| sizes[range].iter().map(|s| s[node][what]).max().unwrap();
            let early = most(0..5);
            let late = most(15..20);
            assert!(late <= early + early / 10, "node {node}, measure {what}: {early} and {late}");
        }
    }
    assert!(sizes.iter().flatten().all(|size| size[0] < 40), "{sizes:?}");
}

#[test]
fn long_offline_peer_receives_one_fence_and_resends_no_fenced_events() {
    let (mut a, mut dark, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut dark);
    report_model(&mut edge, "m2", "from before");
    carry(&edge, &mut dark);
    for _ in 0..4 {
        restart_repeatedly(&mut edge, 5, &mut a);
        close(&mut edge, POLICY);
        carry(&edge, &mut a);
        a.compact().unwrap();
    }
    let before = a.vector(&site());
    assert!(before.len() < 12, "{before:?}");
    assert_eq!(carry(&dark, &mut a).accepted, 0);
    assert_eq!(a.vector(&site()), before);
    assert_eq!(carry(&a, &mut dark).wanted, []);
    assert_converged(&a, &dark);
    assert_eq!((model(&dark, "m1"), model(&dark, "m2")), (model(&edge, "m1"), json!("from before")));
}

/// An empty replica receives the epoch fence before the checkpoints that refer to it.
#[test]
fn empty_replica_syncs_in_one_pass() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut hub);
    close(&mut edge, POLICY);
    carry(&edge, &mut hub);
    hub.compact().unwrap();
    let mut newcomer = crate::testing::open(MemoryStore::new(), 9, 99);
    for scope in hub.scopes().cloned().collect::<Vec<_>>() {
        let entries = hub.log(&scope, 0, usize::MAX).unwrap().entries;
        for entry in entries {
            assert_eq!(newcomer.merge(&[entry.bytes]).unwrap().wanted, []);
        }
    }
    newcomer.commit().unwrap();
    assert_converged(&hub, &newcomer);
}

/// The original restarts repeatedly while its clone keeps running, and both write.
#[test]
fn clone_rewrites_offline_events_when_its_epoch_is_fenced() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    report_model(&mut edge, "m2", "together");
    carry(&edge, &mut hub);
    // The clone's clock is behind.
    let mut copy = restart(&edge, 99);
    report_model(&mut copy, "m2", "by the copy");
    report_model(&mut copy, "m3", "by the copy alone");
    restart_repeatedly(&mut edge, 8, &mut hub);
    close(&mut edge, POLICY);
    carry(&edge, &mut hub);
    carry(&hub, &mut copy);
    assert!(copy.boot().started_ms().unwrap() > 100, "it goes on under another boot");
    assert_eq!(model(&copy, "m2"), json!("by the copy"));
    carry(&copy, &mut hub);
    carry(&hub, &mut edge);
    for node in [&copy, &edge] {
        assert_converged(&hub, node);
    }
    assert_eq!((model(&edge, "m2"), model(&edge, "m3")), (json!("by the copy"), json!("by the copy alone")));
}

#[test]
fn clone_rewrites_only_values_that_would_be_lost() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    let machine = |model| json!({"spec": {"os": "linux", "model": model}});
    put(&mut edge, Kind::Machine, "acme", "store-17.m2", machine("old"));
    edge.commit().unwrap();
    let mut copy = restart(&edge, 99);
    put(&mut copy, Kind::Machine, "acme", "store-17.m2", machine("new"));
    copy.commit().unwrap();
    restart_repeatedly(&mut edge, 8, &mut hub);
    close(&mut edge, POLICY);
    carry(&edge, &mut copy);
    let history = copy.history(&document(Kind::Machine, "store-17.m2")).unwrap();
    let again = history.iter().filter(|entry| entry.event.header().chain.boot == copy.boot());
    let paths: Vec<&str> =
        again.flat_map(|entry| entry.event.operations()).map(|operation| operation.path()).collect();
    assert_eq!(paths, ["/spec/model"]);
}

#[test]
fn restored_disk_loses_nothing_stored_at_hub() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut hub);
    let image = edge.store().fork();
    report_model(&mut edge, "m2", "after the backup");
    restart_repeatedly(&mut edge, 1, &mut hub);
    edge = open_site(image, EDGE, 500);
    report_model(&mut edge, "m3", "before it met the hub");
    carry(&hub, &mut edge);
    close(&mut edge, POLICY);
    carry(&edge, &mut hub);
    assert_converged(&hub, &edge);
    assert_eq!(model(&edge, "m2"), json!("after the backup"));
    assert_eq!(model(&edge, "m3"), json!("before it met the hub"));
}

#[test]
fn clock_rollback_does_not_create_an_older_epoch() {
    let (_, _, mut edge) = fleet_with_site_epoch();
    report_model(&mut edge, "m1", "first");
    let again = restart(&edge, 7);
    assert_eq!(
        again.boot().started_ms(),
        Some(101),
        "later than what it knows, so that it can be closed one day"
    );
    assert_ne!(again.boot(), edge.boot());
}

/// Otherwise all later writer epochs would appear to have started at the same time.
#[test]
fn epoch_after_clock_rollback_is_fenced_normally() {
    let (_, _, edge) = fleet_with_site_epoch();
    let mut edge = restart(&edge, 1_000_000);
    for value in 0..10 {
        report_model(&mut edge, "m1", &value.to_string());
        edge = restart(&edge, 200 + value);
    }
    close(&mut edge, POLICY);
    let own = edge.vector(&site()).iter().filter(|(chain, _)| chain.boot.started_ms().is_some()).count();
    assert_eq!(own, POLICY.boots_kept + 1, "and that of the checkpoints");
}

/// The unreadable events may be ones that a checkpoint should include.
#[test]
fn epochs_are_not_fenced_while_site_has_unreadable_events() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut hub);
    edge.flush_to_segments().unwrap();
    edge.flush_store().unwrap();
    let disk = FaultyStore::new(edge.store().fork(), 1, FaultCounts::default());
    let run = disk.keys().iter().position(|key| key.starts_with(format!("r{}", site()).as_bytes()));
    disk.rot(run.unwrap() as u64, |_| true).unwrap();
    let mut edge = open_site(disk, EDGE, 600);

    close(&mut edge, POLICY);
    assert_eq!(edge.closed_before(&site()), 0);

    restore_from_peer(&hub, &mut edge, &site());
    close(&mut edge, POLICY);
    assert!(edge.closed_before(&site()) > 0);
}

#[test]
fn clone_repeats_offline_delete_and_create() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    let spec = json!({"spec": {"os": "linux", "model": "old"}});
    put(&mut edge, Kind::Machine, "acme", "store-17.m2", spec);
    edge.commit().unwrap();
    carry(&edge, &mut hub);
    let mut copy = restart(&edge, 99);
    let machine = document(Kind::Machine, "store-17.m2");
    copy.write(DocumentWrite::new(machine.clone(), ChangeRequest::Delete, "ann", 1)).unwrap();
    report_model(&mut copy, "m2", "new");
    restart_repeatedly(&mut edge, 8, &mut hub);
    close(&mut edge, POLICY);
    carry(&edge, &mut hub);
    carry(&hub, &mut copy);
    carry(&copy, &mut hub);
    assert_eq!(hub.get(&machine).unwrap().unwrap().resource["spec"], json!({"model": "new"}));
}

/// The checkpoint's dependencies are present, but it refers to an epoch fence that has not arrived.
#[test]
fn checkpoint_with_fenced_epochs_waits_for_fence() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut hub);
    close(&mut edge, POLICY);
    edge.checkpoint(&document(Kind::Machine, "store-17.m1"), 1).unwrap();
    edge.commit().unwrap();
    let mut entries = edge.log(&site(), 0, usize::MAX).unwrap().entries;
    entries.retain(|entry| !entry.chain.is_closing());
    let records: Vec<_> = entries.into_iter().map(|entry| entry.bytes).collect();
    let merged = hub.merge(&records).unwrap();
    assert!(
        matches!(merged.wanted[..], [MissingPrerequisite::Chain { chain, .. }] if chain == ChainId::closing(edge.author())),
        "{merged:?}"
    );
}

/// A clone receives two fences at once, rewrites the values that the first one drops, and continues.
#[test]
fn records_around_epoch_fences_have_distinct_positions() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    // Fences are applied in the order of their authors' keys.
    let second = (10..).find(|number| author(*number) > author(EDGE)).unwrap();
    let spec = json!({"key": author(second).to_string(), "role": "edge", "node": "n2"});
    put(&mut hub, Kind::Member, "acme", "store-17.n2", json!({"spec": spec}));
    hub.commit().unwrap();
    carry(&hub, &mut edge);
    let mut copy = restart(&edge, 99);
    report_model(&mut copy, "m3", "by the copy");
    let mut other = open_site(edge.store().fork(), second, 100);
    for started_ms in 101..108 {
        other = open_site(other.store().fork(), second, started_ms);
        report_model(&mut other, "m5", &started_ms.to_string());
    }
    restart_repeatedly(&mut edge, 8, &mut hub);
    for node in [&mut edge, &mut other] {
        close(node, POLICY);
        carry(node, &mut hub);
    }
    let entries = hub.log(&site(), 0, usize::MAX).unwrap().entries;
    let is_later = |entry: &&LogEntry| entry.chain != ChainId::closing(other.author());
    let first: Vec<_> = entries.iter().filter(is_later).map(|entry| entry.bytes.clone()).collect();
    let all: Vec<_> = entries.iter().map(|entry| entry.bytes.clone()).collect();
    copy.merge(&first).unwrap();
    copy.merge(&all).unwrap();
    report_model(&mut copy, "m3", "afterwards");
    assert!([&edge, &other].iter().all(|node| copy.vector(&site()).closed_before(&node.author()) > 0));

    assert_converged(&copy, &restart(&copy, 900));
    carry(&copy, &mut hub);
    assert_converged(&copy, &hub);
}

#[test]
fn fork_is_dropped_with_its_fenced_epoch() {
    let (mut a, mut b, mut edge) = fleet_with_site_epoch();
    report_model(&mut edge, "m1", "before");
    let mut copies: [FenceTestNode; 2] = std::array::from_fn(|_| restart(&edge, 100));
    for (copy, hub, word) in [(0, &mut a, "one"), (1, &mut b, "other")] {
        report_model(&mut copies[copy], "m1", word);
        carry(&copies[copy], hub);
    }
    for _ in 0..3 {
        carry(&a, &mut b);
        carry(&b, &mut a);
    }
    assert_eq!(a.authority().forks().count(), 1);
    let mut again = restart(&copies[0], 300);
    carry(&a, &mut again);
    restart_repeatedly(&mut again, 6, &mut a);
    close(&mut again, POLICY);
    carry(&again, &mut a);
    carry(&a, &mut b);
    for node in [&b, &again] {
        assert_converged(&a, node);
        assert_eq!(node.authority().forks().count(), 0);
    }
    assert_eq!(model(&b, "m1"), model(&again, "m1"));
}

#[test]
fn node_cannot_fence_other_authors_or_hub_epochs() {
    let (mut a, mut b, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 3, &mut a);
    let spec = json!({"spec": {"reason": "INC-1", "permanent": true, "values": {"pos": {"n": 1}}}});
    put(&mut a, Kind::Override, "acme", "store-17.ops", spec);
    a.commit().unwrap();
    let before = a.vector(&site());
    // Fences signed by other keys apply only to those keys' own epochs.
    for key in [1, 2] {
        let closing =
            EpochFence::sign(&crate::testing::key(key), a.fleet(), site(), 1 << 40, VersionVector::default());
        let merged = b.merge(&[LogRecord::Closing(Box::new(closing)).encode()]).unwrap();
        assert_eq!(merged.accepted, 1);
    }
    b.commit().unwrap();
    carry(&b, &mut a);
    carry(&a, &mut b);
    assert_converged(&a, &b);
    assert!(before.iter().all(|(chain, head)| a.vector(&site()).head(&chain) == Some(head)));
    assert!(b.get(&document(Kind::Override, "store-17.ops")).unwrap().is_some());
    let stranger =
        EpochFence::sign(&crate::testing::key(40), a.fleet(), site(), 1 << 40, VersionVector::default());
    let merged = a.merge(&[LogRecord::Closing(Box::new(stranger)).encode()]).unwrap();
    assert!(matches!(merged.wanted[..], [MissingPrerequisite::Enrolment { .. }]));
    // A site's writer epoch may contain only documents that the site writes about itself.
    let profile = document(Kind::Profile, "p");
    let refused = edge.write(DocumentWrite::new(profile, ChangeRequest::Delete, "ann", 1));
    assert!(matches!(refused, Err(WriteError::Forbidden(_))));
}

#[test]
fn lost_epoch_fence_is_restored() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut hub);
    close(&mut edge, POLICY);
    carry(&edge, &mut hub);
    hub.compact().unwrap();
    let closings = |node: &FenceTestNode| {
        let entries = node.log(&site(), 0, usize::MAX).unwrap().entries;
        entries.iter().filter(|entry| entry.chain.is_closing()).count()
    };
    assert!(closings(&hub) > 0);
    hub.documents
        .storage
        .log
        .rewrite(&site(), |entries| entries.into_iter().filter(|e| !e.chain.is_closing()).collect())
        .unwrap();
    assert_eq!(closings(&hub), 0);
    // The fence is restored between two writes of the same commit.
    let note = |hub: &mut FenceTestNode, name| {
        let spec = json!({"reason": "INC-1", "permanent": true, "values": {"note": name}});
        put(hub, Kind::Override, "acme", &format!("store-17.{name}"), json!({"spec": spec}));
    };
    note(&mut hub, "before");
    hub.scrub_scope(&site()).unwrap();
    note(&mut hub, "behind");
    hub.commit().unwrap();
    assert_eq!(closings(&hub), 1);
    assert_converged(&hub, &crate::testing::open(hub.store().fork(), 1, 9));
}

/// Injects a store failure at each batch in turn, at which the node crashes.
#[test]
fn a_crash_between_any_two_steps_loses_nothing() {
    let (mut hub, _, mut edge) = fleet_with_site_epoch();
    restart_repeatedly(&mut edge, 6, &mut hub);
    report_model(&mut edge, "m2", "at the site only");
    edge.flush_to_segments().unwrap();
    edge.flush_store().unwrap();
    let disk = edge.store().fork();
    let shown = [model(&edge, "m1"), model(&edge, "m2")];
    let mut closed = 0;
    for nth in 1.. {
        let faults = ScriptedFailures { apply: Some(nth), ..ScriptedFailures::default() };
        let store = RecordingStore::with_faults(disk.fork(), OperationLog::default(), faults);
        let mut node = open_site(store, EDGE, 600);
        let done = node.fence_old_epochs(&site(), POLICY, 1).is_ok()
            && node.commit().is_ok()
            && node.compact().is_ok();
        let mut again = open_site(node.store().inner().fork_applied(), EDGE, 700);
        assert_eq!([model(&again, "m1"), model(&again, "m2")], shown, "batch {nth}");
        closed += usize::from(again.closed_before(&site()) > 0);
        let mut other = open_site(hub.store().fork(), 1, 5);
        carry(&again, &mut other);
        carry(&other, &mut again);
        assert_converged(&again, &other);
        assert_eq!([model(&other, "m1"), model(&other, "m2")], shown, "batch {nth}");
        if done {
            break;
        }
    }
    assert!(closed > 1, "{closed}");
}
