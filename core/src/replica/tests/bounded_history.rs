//! Bounded history: checkpoints keep the storage for a site's frequent status writes constant over time.

use crate::event::record::LogRecord;
use std::ops::ControlFlow;

use super::*;
use crate::document::Effect;
use crate::replica::CheckpointPolicy;
use crate::replica::integrity::scrub::tests::restore_from_peer;
use crate::store::ScanOrder;

const POLICY: CheckpointPolicy = CheckpointPolicy { events_max: 16, bytes_max: 32 << 10 };

fn machine() -> Document {
    document(Kind::Machine, "store-17.m1")
}

fn report(node: &mut Replica, name: &str, model: &str) {
    put(node, Kind::Machine, "acme", name, json!({"spec": {"model": model}}));
    node.commit().unwrap();
}

/// Writes a machine's model, then a checkpoint if one is due. Returns whether it wrote a checkpoint.
fn report_and_checkpoint(node: &mut Replica, name: &str, model: &str, policy: CheckpointPolicy) -> bool {
    report(node, name, model);
    let document = document(Kind::Machine, name);
    let due = node.is_checkpoint_due(&document, policy).unwrap();
    if due {
        node.checkpoint(&document, 1).unwrap().unwrap();
        node.commit().unwrap();
    }
    due
}

fn model(node: &Replica, name: &str) -> Value {
    node.get(&document(Kind::Machine, name)).unwrap().unwrap().resource["spec"]["model"].clone()
}

/// Counts the events of a scope that remain in the log.
fn stored_events(node: &Replica, scope: &Scope) -> usize {
    let entries = node.log(scope, 0, usize::MAX).unwrap().entries;
    let groups = entries.iter().filter_map(|entry| {
        match LogRecord::decode(crate::testing::fleet(), &entry.bytes).unwrap() {
            LogRecord::Group(group) => Some(group.events().count()),
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => None,
        }
    });
    groups.sum()
}

fn stored_bytes(node: &Replica<MemoryStore>) -> usize {
    let mut bytes = 0;
    node.store()
        .scan(&[], &[0xff], ScanOrder::Ascending, &mut |key, value| {
            bytes += key.len() + value.len();
            ControlFlow::Continue(())
        })
        .unwrap();
    bytes
}

#[test]
fn checkpoint_policy_bounds_a_busy_sites_history_on_all_nodes() {
    let (mut a, mut b, mut edge) = fleet();
    let mut most_events = vec![];
    let mut most_bytes = vec![];
    for part in 0..4 {
        let mut events = 0;
        let mut bytes = 0;
        for round in 0..200 {
            let name = format!("store-17.m{}", round % 4);
            report_and_checkpoint(&mut edge, &name, &format!("{part}-{round}"), POLICY);
            assert!(edge.state(&document(Kind::Machine, &name)).unwrap().unwrap().kept().events <= 16);
            if round % 10 == 0 {
                carry(&edge, &mut a);
                carry(&a, &mut b);
                for node in [&mut a, &mut b, &mut edge] {
                    while node.flush_oldest().unwrap() {}
                    events = events.max(stored_events(node, &machine().scope()));
                    bytes = bytes.max(stored_bytes(node));
                }
            }
            if round % 70 == 0 {
                // The checkpoint counters are persistent, so a restart does not reset them.
                edge.flush_store().unwrap();
                edge = open(edge.store().fork(), EDGE, u64::from(EDGE));
            }
        }
        most_events.push(events);
        most_bytes.push(bytes);
    }
    // Four machines with at most 16 events each, up to a third more that are compacted but not yet pruned, and ten
    // recent events.
    assert!(most_events.iter().all(|events| *events <= 64 * 4 / 3 + 10), "{most_events:?}");
    assert!(most_bytes[3] <= most_bytes[1] + most_bytes[1] / 20, "{most_bytes:?}");
    carry(&edge, &mut a);
    carry(&a, &mut b);
    for node in [&mut a, &mut b, &mut edge] {
        node.compact().unwrap();
    }
    assert_converged(&edge, &a);
    assert_converged(&edge, &b);
    assert_eq!(model(&b, "store-17.m3"), "3-199");
}

#[test]
fn checkpoints_count_bytes_and_do_not_repeat_large_documents_for_small_changes() {
    let (_, _, mut edge) = fleet();
    let policy = CheckpointPolicy { events_max: 1_000, bytes_max: 32 << 10 };
    let large = |round: usize| format!("{round}{}", "x".repeat(8 << 10));
    let checkpoints =
        (0..40).filter(|round| report_and_checkpoint(&mut edge, "store-17.m1", &large(*round), policy));
    let checkpoints = checkpoints.count();
    assert!((5..=14).contains(&checkpoints), "{checkpoints} of 40 events of 8 KiB");

    let mut spec = json!({"spec": {"model": "x".repeat(30 << 10), "os": "0"}});
    let mut checkpoints = 0;
    let policy = CheckpointPolicy { events_max: 4, bytes_max: 1 << 10 };
    for round in 0..100 {
        spec["spec"]["os"] = json!(round.to_string());
        put(&mut edge, Kind::Machine, "acme", "store-17.m2", spec.clone());
        edge.commit().unwrap();
        if edge.is_checkpoint_due(&document(Kind::Machine, "store-17.m2"), policy).unwrap() {
            edge.checkpoint(&document(Kind::Machine, "store-17.m2"), 1).unwrap();
            checkpoints += 1;
        }
    }
    assert!(checkpoints <= 1, "{checkpoints} copies of 30 KiB for 100 events of 300 bytes");
}

#[test]
fn compacted_events_are_pruned_and_never_accepted_again() {
    let (mut a, mut b, mut edge) = fleet();
    // A second node of the site and an offline hub both have all events but no checkpoint.
    let mut twin = open(MemoryStore::new(), EDGE, 77);
    let mut dark = open(MemoryStore::new(), HUB_B, 78);
    for round in 0..50 {
        report(&mut edge, "store-17.m1", &round.to_string());
    }
    for node in [&mut twin, &mut dark, &mut a] {
        carry(&edge, node);
    }
    let scope = machine().scope();
    let late: Vec<_> = edge.log(&scope, 0, usize::MAX).unwrap().entries;
    edge.checkpoint(&machine(), 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.compact().unwrap();
    let whole = stored_events(&edge, &scope);
    // Sync directly from the site, through a hub that never had the events, and from a replica that still has them.
    carry(&edge, &mut b);
    carry(&b, &mut twin);
    carry(&a, &mut dark);
    carry(&b, &mut dark);
    carry(&dark, &mut a);
    for node in [&mut a, &mut b, &mut twin, &mut dark, &mut edge] {
        node.compact().unwrap();
        assert_eq!(stored_events(node, &scope), whole);
        let before = stored_bytes(node);
        for entry in &late {
            let merged = node.merge(&[&entry.bytes]).unwrap();
            assert_eq!((merged.accepted, merged.wanted), (0, vec![]));
        }
        node.commit().unwrap();
        node.compact().unwrap();
        assert_eq!(stored_bytes(node), before);
        assert_eq!(node.history(&machine()).unwrap().len(), 1);
        assert_eq!(node.scrub_scope(&scope).unwrap().unwrap().missing, 0);
    }
    for node in [&a, &b, &twin, &dark] {
        assert_converged(&edge, node);
    }
    // A replica that receives the events before the checkpoint reaches the same state.
    let mut newcomer = open(MemoryStore::new(), 9, 99);
    carry(&enrolled(&[("hub-a", HUB_A), ("hub-b", HUB_B)], &[("acme", "store-17", EDGE)]), &mut newcomer);
    for entry in &late[..late.len() / 2] {
        newcomer.merge(&[&entry.bytes]).unwrap();
    }
    newcomer.commit().unwrap();
    carry(&a, &mut newcomer);
    newcomer.compact().unwrap();
    assert_eq!(stored_events(&newcomer, &scope), whole);
    assert_converged(&edge, &newcomer);
}

/// A running edge is cloned, and both copies write checkpoints in the same writer epoch.
#[test]
fn checkpoints_beyond_a_fork_are_void_and_pruned_events_are_restored() {
    let (mut a, mut b, mut edge) = fleet();
    for round in 0..20 {
        report(&mut edge, "store-17.m1", &format!("before-{round}"));
    }
    carry(&edge, &mut a);
    carry(&edge, &mut b);
    let [mut one, mut other] = std::array::from_fn(|_| open(edge.store().fork(), EDGE, u64::from(EDGE)));
    for (copy, hub, word) in [(&mut one, &mut a, "one"), (&mut other, &mut b, "other")] {
        // Use different timestamps, so that the checkpoints are distinct events.
        copy.checkpoint(&machine(), 1_800_000_000_000 + word.len() as u64).unwrap().unwrap();
        report(copy, "store-17.m1", &format!("{word} after"));
        copy.compact().unwrap();
        carry(copy, hub);
        hub.compact().unwrap();
        assert_eq!(model(hub, "store-17.m1"), format!("{word} after"));
        assert_eq!(hub.history(&machine()).unwrap().len(), 2, "covered events are gone there");
    }
    // A third hub was offline and still has the earlier events.
    let mut dark = open(MemoryStore::new(), 7, 7);
    carry(&edge, &mut dark);
    for _ in 0..4 {
        carry(&a, &mut b);
        carry(&b, &mut a);
        carry(&a, &mut dark);
        carry(&dark, &mut b);
    }
    let scope = machine().scope();
    let chain = crate::event::ChainId { author: author(EDGE), boot: crate::testing::boot(u64::from(EDGE)) };
    for node in [&mut a, &mut b, &mut dark] {
        assert_eq!(node.authority().fork(&scope, &chain), Some(21));
    }
    // Both hubs now lack the events that they pruned for the invalidated checkpoints. The offline hub restores them.
    for node in [&mut a, &mut b] {
        let missing = node.scrub_scope(&scope).unwrap().unwrap().missing;
        assert!(missing > 0);
        restore_from_peer(&dark, node, &scope);
        assert_eq!(node.scrub_scope(&scope).unwrap().unwrap().missing, 0);
    }
    for node in [&a, &b] {
        assert_converged(&dark, node);
        assert_eq!(model(node, "store-17.m1"), "before-19");
        let rows = node.history(&machine()).unwrap();
        assert_eq!(rows.iter().filter(|row| row.effect == Effect::Effective).count(), 20);
    }
    // The node restarts in a new writer epoch and writes its state. Its next checkpoint compacts all earlier history.
    let mut again = open(one.store().fork(), EDGE, 99);
    for _ in 0..3 {
        carry(&dark, &mut again);
        again.scrub_scope(&scope).unwrap();
    }
    report(&mut again, "store-17.m1", "again");
    again.checkpoint(&machine(), 1).unwrap().unwrap();
    again.commit().unwrap();
    for _ in 0..3 {
        carry(&again, &mut a);
        carry(&a, &mut b);
        carry(&b, &mut dark);
    }
    for node in [&mut a, &mut b, &mut dark, &mut again] {
        node.compact().unwrap();
        assert_eq!(model(node, "store-17.m1"), "again");
        assert!(stored_events(node, &scope) <= 8, "{} events", stored_events(node, &scope));
        assert_eq!(node.scrub_scope(&scope).unwrap().unwrap().missing, 0);
    }
    for node in [&b, &dark, &again] {
        assert_converged(&a, node);
    }
}

/// Each start of an edge begins a chain. The compacted parts of finished chains are sent as gaps.
#[test]
fn new_replica_syncs_a_site_with_hundreds_of_restarts() {
    const STARTS: u64 = 300;
    let (mut hub, _, mut edge) = fleet();
    for start in 0..STARTS {
        edge = open(edge.store().fork(), EDGE, 1_000 + start);
        report(&mut edge, "store-17.m1", &start.to_string());
        edge.flush_to_segments().unwrap();
        edge.flush_store().unwrap();
    }
    edge.checkpoint(&machine(), 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.compact().unwrap();
    carry(&edge, &mut hub);
    for source in [&edge, &hub] {
        let mut newcomer = open(MemoryStore::new(), 9, 99);
        assert_eq!(carry(source, &mut newcomer).wanted, []);
        assert_converged(source, &newcomer);
        assert_eq!(model(&newcomer, "store-17.m1"), (STARTS - 1).to_string());
    }
}

/// The gaps and events that a checkpoint compacts are sent before it, however much later checkpoints have compacted.
#[test]
fn empty_peer_syncs_a_log_with_several_checkpoints_in_one_pass() {
    let (_, _, mut edge) = fleet();
    let mut twin = open(edge.store().fork(), EDGE, 77);
    for name in ["store-17.m1", "store-17.m2", "store-17.m3"] {
        report(&mut twin, name, "x");
        carry(&twin, &mut edge);
        report(&mut edge, name, "y");
        edge.checkpoint(&document(Kind::Machine, name), 1).unwrap().unwrap();
        edge.commit().unwrap();
        carry(&edge, &mut twin);
    }
    edge.compact().unwrap();
    assert_eq!(
        stored_events(&edge, &machine().scope()),
        3 + 2,
        "the checkpoints, and who belongs to the site"
    );
    assert_log_is_causally_ordered(&edge);
}

/// Asserts that an empty replica can merge `node`'s log entry by entry without ever requesting a missing dependency.
fn assert_log_is_causally_ordered(node: &Replica<MemoryStore>) {
    let mut newcomer = open(MemoryStore::new(), HUB_B, 78);
    for scope in [Scope::fleet(), machine().scope()] {
        for entry in node.log(&scope, 0, usize::MAX).unwrap().entries {
            assert_eq!(newcomer.merge(&[entry.bytes]).unwrap().wanted, []);
        }
    }
    newcomer.commit().unwrap();
    assert_converged(node, &newcomer);
}

/// Under continuous writes, some compacted events are still in the shared log when others are pruned.
#[test]
fn unflushed_events_keep_their_dependencies() {
    let (_, _, mut edge) = fleet();
    (0..6).for_each(|round| report(&mut edge, "store-17.m1", &round.to_string()));
    edge.flush_to_segments().unwrap();
    (6..9).for_each(|round| report(&mut edge, "store-17.m1", &round.to_string()));
    edge.checkpoint(&machine(), 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.compact_scope(&machine().scope()).unwrap();
    assert_log_is_causally_ordered(&edge);
    edge.compact().unwrap();
    assert_eq!(stored_events(&edge, &machine().scope()), 2 + 1);
    assert_log_is_causally_ordered(&edge);
}

#[test]
fn compacted_events_are_kept_while_an_earlier_event_depends_on_them() {
    let (mut a, _, mut edge) = fleet();
    (1..4).for_each(|round| report(&mut edge, "store-17.m1", &round.to_string()));
    let mut twin = open(edge.store().fork(), EDGE, 77);
    report(&mut twin, "store-17.m1", "by the twin");
    carry(&twin, &mut a);
    (4..6).for_each(|round| report(&mut edge, "store-17.m1", &round.to_string()));
    edge.checkpoint(&machine(), 1).unwrap().unwrap();
    edge.commit().unwrap();
    carry(&edge, &mut a);
    a.compact().unwrap();
    assert_eq!(
        stored_events(&a, &machine().scope()),
        2 + 3 + 1 + 1,
        "not the two that only the checkpoint has seen"
    );
    assert_log_is_causally_ordered(&a);

    carry(&a, &mut edge);
    edge.checkpoint(&machine(), 1).unwrap().unwrap();
    edge.commit().unwrap();
    carry(&edge, &mut a);
    a.compact().unwrap();
    assert_eq!(stored_events(&a, &machine().scope()), 2 + 1, "a checkpoint has seen them all");
    assert_log_is_causally_ordered(&a);
}

#[test]
fn gap_is_accepted_once_its_author_is_enrolled() {
    const OTHER: u16 = 21;
    let (mut hub, _, mut edge) = fleet();
    carry(&hub, &mut edge);
    let before = hub.store().fork();
    let spec = json!({"key": author(OTHER).to_string(), "role": "edge", "node": "n2"});
    put(&mut hub, Kind::Member, "acme", "store-17.n2", json!({"spec": spec}));
    hub.commit().unwrap();
    let mut other = open(MemoryStore::new(), OTHER, 1);
    carry(&hub, &mut other);
    carry(&hub, &mut edge);
    (0..3).for_each(|round| report(&mut other, "store-17.m2", &round.to_string()));
    (0..3).for_each(|round| report(&mut other, "store-17.m1", &round.to_string()));
    carry(&other, &mut edge);
    edge.checkpoint(&machine(), 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.compact().unwrap();

    let scope = machine().scope();
    let entries = edge.log(&scope, 0, usize::MAX).unwrap().entries;
    assert!(entries.iter().any(|entry| {
        matches!(LogRecord::decode(crate::testing::fleet(), &entry.bytes).unwrap(), LogRecord::Gap(_))
    }));
    let hubs = hub.author();
    let unexplained = entries.iter().filter(|entry| entry.chain.author != hubs);
    let records: Vec<_> = unexplained.map(|entry| entry.bytes.clone()).collect();
    let mut newcomer = open(before, 9, 99);
    assert!(!newcomer.merge(&records).unwrap().wanted.is_empty());
    newcomer.commit().unwrap();
    assert_eq!(carry(&hub, &mut newcomer).wanted, []);
    assert_eq!(carry(&edge, &mut newcomer).wanted, []);
    assert_eq!(newcomer.vector(&scope), edge.vector(&scope));
    assert_converged(&edge, &newcomer);
}

/// A replica merges a group whose last events are compacted, and restarts before it receives the next record.
#[test]
fn sync_resumes_after_a_restart_within_a_partly_compacted_group() {
    let (_, _, mut edge) = fleet();
    for name in ["store-17.m1", "store-17.m2"] {
        put(&mut edge, Kind::Machine, "acme", name, json!({"spec": {"model": "x"}}));
    }
    edge.commit().unwrap();
    edge.checkpoint(&document(Kind::Machine, "store-17.m2"), 1).unwrap().unwrap();
    edge.commit().unwrap();
    edge.compact().unwrap();

    let mut newcomer = open(MemoryStore::new(), HUB_B, 78);
    for scope in [Scope::fleet(), machine().scope()] {
        let entries = edge.log(&scope, 0, usize::MAX).unwrap().entries;
        let before_last = entries.len() - usize::from(scope != Scope::fleet());
        for entry in &entries[..before_last] {
            assert_eq!(newcomer.merge(&[&entry.bytes]).unwrap().wanted, []);
        }
    }
    newcomer.commit().unwrap();
    newcomer.flush_to_segments().unwrap();
    newcomer.flush_store().unwrap();
    let mut newcomer = open(newcomer.store().fork(), HUB_B, 79);
    assert_eq!(carry(&edge, &mut newcomer).wanted, []);
    assert_converged(&edge, &newcomer);
}

#[test]
fn copies_of_a_group_that_leave_out_different_events_are_both_sent() {
    let (mut hub, mut peer, mut edge) = fleet();
    report(&mut edge, "store-17.m1", "first");
    carry(&edge, &mut hub);
    carry(&edge, &mut peer);
    for number in 0..6 {
        put(
            &mut edge,
            Kind::Machine,
            "acme",
            &format!("store-17.m{number}"),
            json!({"spec": {"model": "next"}}),
        );
    }
    edge.commit().unwrap();
    let scope = machine().scope();
    let last = edge.log(&scope, 0, usize::MAX).unwrap().entries.pop().unwrap();
    let LogRecord::Group(group) = LogRecord::decode(crate::testing::fleet(), &last.bytes).unwrap() else {
        panic!("events make a group")
    };
    // The sender of the first copy has a checkpoint that compacts the rest of the group.
    let thinned = group.retain(|event| event.header().author_seq < group.first_seq() + 3);
    for copy in [thinned.encode().into(), last.bytes] {
        hub.merge(&[copy]).unwrap();
        hub.commit().unwrap();
    }
    let before = peer.vector(&scope);
    let events = hub.vector(&scope).events() - before.events();
    let earlier = hub.earlier(&scope, events..=events, &mut |then| *then == before).unwrap();
    assert_eq!(earlier, None, "no place in the log tells them apart");
    carry(&hub, &mut peer);
    assert_converged(&hub, &peer);
    assert_converged(&edge, &peer);
}
