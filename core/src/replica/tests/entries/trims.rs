//! Trims: what they drop, and how they merge with the writes of a store that was offline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::properties::{KEYS, assert_rebuilt, converge, crashed, deliver_some, edit};
use super::*;
use crate::document::Effect;
use crate::event::Event;
use crate::event::record::LogRecord;
use crate::ids::EventId;
use crate::replica::{PastError, Trim, WriteError, as_of, before, state_from};
use crate::store::keys as store_keys;
use crate::testing::random::{Random, seeds};

#[test]
fn a_trim_drops_history_deleted_entries_and_appends_everywhere() {
    let mut nodes = stores(3);
    let [first, second, newcomer] = nodes.get_disjoint_mut([0, 1, 2]).unwrap();
    for sale in 0..600 {
        write(second, "milk", vec![set("/spec/x", sale)]);
        write(second, "log", vec![RegisterOperation::append(0, &format!("\"{sale:0400}\""))]);
    }
    write(second, "gone", vec![set("/spec/x", 1), set("/metadata/labels/tier", "\"gold\"")]);
    delete(second, "gone");
    write(first, "milk", vec![set("/spec/x", "\"other\"")]);
    carry(second, first);
    let horizon = first.position();
    write(first, "log", vec![RegisterOperation::append(0, "1")]);
    let (milk, version) = (state(first, "milk"), first.version(&entry("milk")));
    assert_eq!(first.trimmed_through(&shop()), 0);

    trim(first, horizon);

    assert_eq!((first.trimmed_through(&shop()), first.version(&entry("milk"))), (horizon, version));
    sync(first, second);
    sync(second, newcomer);
    for node in &nodes {
        let node = &finished(node);
        assert_eq!(state(node, "milk").conflicts(), milk.conflicts());
        assert_eq!(
            state(node, "milk").origin(&milk.first().unwrap().id),
            milk.origin(&milk.first().unwrap().id)
        );
        assert!(node.entry(&entry("gone")).unwrap().is_none());
        assert_eq!((node.documents_in(&shop()), gaps(node)), (2, 2));
        let kept = node.events(&shop(), 0, usize::MAX).unwrap().entries;
        assert_eq!(kept.iter().map(|row| row.event.is_snapshot()).collect::<Vec<_>>(), [false, true]);
        assert!((1..kept[0].position).contains(&node.trimmed_through(&shop())));
        assert_eq!(stored_keys(node, store_keys::ScopeTable::Positions.all(&shop())).len(), 0);
        assert_sound(node);
    }
}

#[test]
fn an_offline_store_keeps_its_writes_and_resurrects_nothing() {
    let mut nodes = stores(2);
    let [first, away] = nodes.get_disjoint_mut([0, 1]).unwrap();
    for key in ["edited", "zombie", "dropped", "again"] {
        write(first, key, vec![set("/spec/x", 1), set("/spec/y", 1), set("/spec/z", 1)]);
    }
    delete(first, "again");
    write(first, "log", vec![RegisterOperation::append(0, "1")]);
    sync(first, away);
    write(away, "edited", vec![set("/spec/x", 2), remove("/spec/y")]);
    write(away, "zombie", vec![set("/spec/x", 2)]);
    write(away, "again", vec![set("/spec/away", 1)]);
    write(away, "new", vec![set("/spec/x", 2)]);
    write(away, "log", vec![RegisterOperation::append(0, "2")]);
    write(first, "edited", vec![set("/spec/z", 3)]);
    ["zombie", "dropped"].into_iter().for_each(|key| delete(first, key));
    trim(first, u64::MAX);
    write(first, "again", vec![set("/spec/first", 1)]);

    sync(first, away);
    sync(away, first);

    for node in [&*first, &*away] {
        assert_eq!(keys(node, Bound::Unbounded, ScanOrder::Ascending, 9), ["again", "edited", "new"]);
        assert_eq!(shown(node, "edited"), ["/spec/x=2", "/spec/z=3"]);
        assert_eq!(shown(node, "again"), ["/spec/away=1", "/spec/first=1"]);
        assert_eq!((node.conflicted(), node.history(&entry("log")).unwrap().len()), (vec![], 1));
        assert_sound(node);
    }
    write(away, "zombie", vec![set("/spec/y", 4)]);
    sync(away, first);
    assert_eq!(shown(first, "zombie"), ["/spec/y=4"]);
}

#[test]
fn write_concurrent_with_a_snapshot_converges_in_any_arrival_order() {
    let mut nodes = stores(2);
    let [first, away] = nodes.get_disjoint_mut([0, 1]).unwrap();
    write(first, "milk", vec![set("/spec/x", 1)]);
    let horizon = first.position();
    write(first, "milk", vec![set("/spec/y", 1)]);
    sync(first, away);
    write(away, "milk", vec![set("/spec/x", 2)]);
    write(first, "milk", vec![remove("/spec/x")]);
    trim(first, horizon);
    sync(away, first);
    sync(first, away);
    assert_eq!(state(first, "milk"), state(away, "milk"));
    assert_eq!(shown(first, "milk"), ["/spec/x=2", "/spec/y=1"]);
}

#[test]
fn creations_after_concurrent_deletions_merge_as_without_a_trim() {
    for (at_first, at_away) in [(0, 1), (1, 1), (1, 2), (2, 2), (2, 1)] {
        let [whole, trimmed] = [false, true].map(|is_trimmed| {
            let mut nodes = stores(2);
            let [first, away] = nodes.get_disjoint_mut([0, 1]).unwrap();
            write(first, "milk", vec![set("/spec/old", 1)]);
            sync(first, away);
            for (node, path, times) in
                [(&mut *first, "/spec/first", at_first), (&mut *away, "/spec/away", at_away)]
            {
                for time in 0..times {
                    delete(node, "milk");
                    write(node, "milk", vec![set(path, time)]);
                }
            }
            if is_trimmed {
                trim(first, u64::MAX);
            }
            sync(away, first);
            shown(first, "milk")
        });
        assert_eq!(trimmed, whole, "{at_first} and {at_away} creations");
    }
}

#[test]
fn a_catch_up_across_a_trim_reads_each_event_a_bounded_number_of_times() {
    let reads_for = |sales: usize| {
        let mut nodes = stores(2);
        let [office, till] = nodes.get_disjoint_mut([0, 1]).unwrap();
        write(office, "milk", vec![set("/spec/x", 0)]);
        sync(office, till);
        let after = till.position();
        (1..=sales).for_each(|sale| write(till, "milk", vec![set("/spec/x", sale)]));
        trim(office, u64::MAX);
        let mut reads = 0;
        for record in till.log(&shop(), after, usize::MAX).unwrap().entries {
            office.flush_to_segments().unwrap();
            office.flush_when_idle().unwrap();
            let before = office.store().reads().records;
            assert_eq!(office.merge(&[&record.bytes]).unwrap().accepted, 1);
            reads += office.store().reads().records - before;
            office.commit().unwrap();
        }
        assert_eq!(shown(office, "milk"), [format!("/spec/x={sales}")]);
        reads
    };
    let [few, many] = [50, 200].map(reads_for);
    assert!(many <= 5 * few, "{few} and {many} records");
}

#[test]
fn concurrent_trims_merge() {
    let mut nodes = stores(3);
    let [first, till, newcomer] = nodes.get_disjoint_mut([0, 1, 2]).unwrap();
    write(first, "milk", ["a", "b", "c", "d"].map(|field| set(&format!("/spec/{field}"), 0)).into());
    let restored = &mut reopen(first.store().fork(), 1, 3);
    for round in 1..3 {
        write(first, "milk", vec![set("/spec/a", round), remove("/spec/c"), set("/spec/d", round)]);
        trim(first, u64::MAX);
    }
    sync(first, till);
    write(restored, "milk", vec![set("/spec/b", 3), set("/spec/d", 3)]);
    write(restored, "tea", vec![set("/spec/a", 3)]);
    trim(restored, u64::MAX);

    sync(restored, till);
    sync(till, restored);
    sync(till, newcomer);

    for node in [&*restored, &*till, &*newcomer] {
        assert_eq!(shown(node, "milk"), ["/spec/a=2", "/spec/b=3", "/spec/d=2"]);
        assert_eq!(
            state(node, "milk").conflicts().iter().map(|it| &*it.path).collect::<Vec<_>>(),
            ["/spec/d"]
        );
        assert_eq!(shown(node, "tea"), ["/spec/a=3"]);
        assert_sound(node);
    }
}

#[test]
fn large_entry_snapshot_spans_several_events() {
    let mut nodes = stores(2);
    let [first, newcomer] = nodes.get_disjoint_mut([0, 1]).unwrap();
    let value = format!("\"{}\"", "x".repeat(30_000));
    for key in ["a", "b", "c"] {
        write(first, key, (0..10).map(|field| set(&format!("/spec/{field}"), &value)).collect());
    }
    let expected = shown(first, "b");
    trim(first, u64::MAX);
    sync(first, newcomer);
    assert_eq!(newcomer.history(&entry("b")).unwrap().len(), 5);
    assert_eq!(shown(newcomer, "b"), expected);
}

#[test]
fn states_before_a_snapshot_are_unavailable() {
    let mut first = stores(1).remove(0);
    write(&mut first, "milk", vec![set("/spec/x", 1)]);
    let horizon = first.position();
    write(&mut first, "milk", vec![set("/spec/y", 2)]);
    trim(&mut first, horizon);
    write(&mut first, "milk", vec![set("/spec/y", 3)]);
    let history = first.history(&entry("milk")).unwrap();
    let [kept, snapshot, later] = &history[..] else { panic!("{history:?}") };
    assert!(matches!(as_of(&history, 1_500), Err(PastError::Forgotten { since_ms: 2_000 })));
    assert!(matches!(before(&history, &kept.event.id()), Err(PastError::Forgotten { .. })));
    let earlier = before(&history, &later.event.id()).unwrap().unwrap();
    assert_eq!(
        earlier.state.registers().map(|(_, values)| &*values[0].value).collect::<Vec<_>>(),
        ["1", "2"]
    );
    assert_eq!(state_from(&history, &|row| row.position <= snapshot.position).unwrap(), Some(earlier));
    assert_eq!(state_from(&history, &|_| true).unwrap().unwrap().state, state(&first, "milk"));
}

#[test]
fn only_the_authority_trims() {
    let mut nodes = stores(2);
    assert!(matches!(nodes[1].begin_trim(&shop(), 9), Err(WriteError::UnknownAuthor(_))));
    trim(&mut nodes[0], u64::MAX);
    assert_eq!(nodes[0].trimmed_scopes().count(), 0, "an empty scope needs no statement");
}

#[test]
fn gap_without_a_trim_statement_is_rejected() {
    let mut nodes = stores(2);
    write(&mut nodes[0], "milk", vec![set("/spec/x", 1)]);
    trim(&mut nodes[0], u64::MAX);
    let log = nodes[0].log(&shop(), 0, usize::MAX).unwrap().entries;
    let merged = nodes[1].merge(&log.iter().map(|entry| &entry.bytes).collect::<Vec<_>>()).unwrap();
    assert_eq!((merged.accepted, merged.wanted.len()), (0, 2));
}

#[test]
fn a_crash_at_any_step_of_a_trim_loses_nothing() {
    let mut first = stores(1).remove(0);
    (0..90).for_each(|key| stage(&mut first, vec![(&format!("{key:02}"), vec![set("/spec/x", key)])]));
    delete(&mut first, "00");
    let mut disks = vec![];
    let mut running = first.begin_trim(&shop(), u64::MAX).unwrap();
    while !first.trim_step(&mut running, "ann", 2_000).unwrap() || first.outdated() > 0 {
        first.commit().unwrap();
        first.execute_outdated().unwrap();
        disks.extend((0..=first.store().unflushed()).map(|batches| first.store().fork_keeping(batches)));
    }
    for disk in disks {
        let mut again = reopen(disk, 1, 3);
        assert_eq!(keys(&again, Bound::Unbounded, ScanOrder::Ascending, 99).len(), 89);
        trim(&mut again, u64::MAX);
        assert_eq!((again.documents_in(&shop()), shown(&again, "89")), (89, vec!["/spec/x=89".to_owned()]));
    }
}

#[test]
fn a_trimmed_scope_survives_the_loss_of_its_records() {
    let mut nodes = stores(2);
    let [first, second] = nodes.get_disjoint_mut([0, 1]).unwrap();
    (0..300).for_each(|key| stage(first, vec![(&format!("{key:03}"), vec![set("/spec/x", key)])]));
    trim(first, u64::MAX);
    sync(first, second);
    second.flush_to_segments().unwrap();
    let run = stored_keys(second, store_keys::segments_in(&shop())).remove(2);
    for lost in [store_keys::SCOPE.key(&shop()), store_keys::ScopeTable::Trim.key(&shop(), &[]), run] {
        let mut batch = crate::store::WriteBatch::default();
        batch.put(lost, [0]);
        let mut damaged = reopen(records::changed(second, batch), 2, 3);
        finish(&mut damaged);
        damaged.scrub_scope(&shop()).unwrap();
        sync(first, &mut damaged);
        assert!(!damaged.is_faulty(&shop()) && damaged.trimmed_through(&shop()) > 0);
        assert_eq!(damaged.count(Kind::Entry), 300);
        assert_sound(&damaged);
    }
}

/// The twin is a reference model with every event ever written, as in a fleet without trims.
///
/// In every second run, the second store is replaced by a copy of the first, and both trim.
#[test]
fn trimmed_fleets_converge_and_agree_with_an_untrimmed_twin() {
    for seed in seeds(64) {
        let random = &mut Random::new(seed);
        let (mut nodes, mut running, mut twin) = (stores(4), [None, None], BTreeMap::new());
        let (mut numbers, mut partial) = ([1, 2, 3], BTreeSet::new());
        let (sync_per_mille, keys) = (random.within(150..500), random.within(1..4));
        for step in 0..150 {
            let at = random.below(3) as usize;
            let is_pending = nodes[at].is_trim_pending(&shop());
            if step == 40 && seed % 2 == 1 {
                let [second, last] = nodes.get_disjoint_mut([1, 3]).unwrap();
                sync(second, last);
                (nodes[1], numbers[1]) = (reopen(nodes[0].store().fork(), 1, 10 + step), 1);
            } else if random.chance(sync_per_mille) {
                // The third store is offline during the middle of the run.
                let from = (at + random.within(1..3) as usize) % 3;
                if !(50..120).contains(&step) || from.max(at) < 2 {
                    let [from, to] = nodes.get_disjoint_mut([from, at]).unwrap();
                    deliver_some(random, from, to);
                }
            } else if random.chance(250) {
                let at = if numbers[at] == 1 { at } else { 0 };
                step_trim(random, &mut nodes[at], &mut running[at]);
            } else if random.chance(60) {
                nodes[at] = reopen(crashed(random, &nodes[at]), numbers[at], 10 + step);
                running.get_mut(at).map(Option::take);
            } else if random.chance(150) {
                nodes[at].execute_outdated().unwrap();
            } else {
                edit(random, &mut nodes[at], keys, step);
            }
            for node in &mut nodes[..3] {
                node.commit().unwrap();
                let events = node.events(&shop(), 0, usize::MAX).unwrap().entries;
                for event in events.into_iter().map(|row| row.event) {
                    let id = event.id();
                    partial.extend((twin.insert(id, event).is_none() && is_pending).then_some(id));
                }
            }
            assert_rebuilt(&nodes[at], seed);
        }
        converge(&mut nodes);
        for node in &nodes {
            assert_rebuilt(node, seed);
            KEYS.iter()
                .for_each(|key| assert_eq!(state(node, key), state(&nodes[0], key), "seed {seed}, {key}"));
        }
        KEYS.iter().for_each(|key| compare_with_twin(&nodes[0], key, &twin, &partial, seed));
        assert_sound(&nodes[random.below(4) as usize]);
    }
}

fn step_trim(random: &mut Random, first: &mut Replica, running: &mut Option<Trim>) {
    let position = first.position() + 5 - random.below(20).min(first.position());
    let mut trim = running.take().unwrap_or_else(|| first.begin_trim(&shop(), position).unwrap());
    let is_done = (0..random.within(1..4)).any(|_| first.trim_step(&mut trim, "ann", 2_000).unwrap());
    *running = (!is_done).then_some(trim);
}

/// Asserts that an entry has the values of its twin.
///
/// The `partial` events were written while their store was receiving a trim. It may have had events that follow a
/// dropped value, but not the snapshot with that value, which then stays as a conflict.
fn compare_with_twin(
    node: &Replica,
    key: &str,
    twin: &BTreeMap<EventId, Arc<Event>>,
    partial: &BTreeSet<EventId>,
    seed: u64,
) {
    let events: Vec<&Event> =
        twin.values().map(|event| &**event).filter(|event| event.header().document == entry(key)).collect();
    let (trimmed, whole) = (
        state(node, key),
        DocumentState::rebuild(events.iter().map(|event| (*event, Effect::Effective))).unwrap(),
    );
    // A replica that has dropped a deleted entry numbers its incarnations from 1 again.
    let may_be_dropped =
        events.iter().any(|event| event.operations().iter().any(|op| op.path() == DELETED_PATH));
    if may_be_dropped {
        return;
    }
    for (path, values) in trimmed.registers() {
        for extra in values.iter().filter(|value| !whole.values(path).contains(value)) {
            let overwrites = |event: &&Event| {
                let named = event.header().extensions.get(&crate::event::EXTENSION_OVERWRITES);
                event.operations().iter().any(|op| op.path() == path)
                    && named.is_some_and(|ids| ids.chunks(4).any(|id| *id == extra.stamp.id.0[..4]))
            };
            let is_unread = node.storage().trims.drops(&shop(), &twin[&extra.stamp.id])
                && events.iter().any(|event| partial.contains(&event.id()));
            assert!(is_unread && !events.iter().any(overwrites), "seed {seed}: {key}{path} is resurrected");
        }
    }
    for (path, values) in whole.registers() {
        assert!(
            values.iter().all(|value| trimmed.values(path).contains(value)),
            "seed {seed}: {key}{path} is lost"
        );
    }
}

fn trim(first: &mut Replica, through_position: u64) {
    first.commit().unwrap();
    let mut trim = first.begin_trim(&shop(), through_position).unwrap();
    while !first.trim_step(&mut trim, "ann", 2_000).unwrap() {
        first.commit().unwrap();
    }
    finish(first);
}

fn sync(from: &Replica, to: &mut Replica) {
    let merged = carry(from, to);
    assert_eq!((merged.refused, merged.wanted), (vec![], vec![]));
    finish(to);
}

fn delete(node: &mut Replica, key: &str) {
    let operations = deletion(node, key);
    write(node, key, operations);
}

/// Returns a reopened copy of a store that has redone the work lost since its last fsync.
fn finished(node: &EntryReplica) -> EntryReplica {
    let mut node = reopen(node.store().fork(), 7, 10);
    finish(&mut node);
    node.flush_to_segments().unwrap();
    node
}

fn shown(node: &Replica, key: &str) -> Vec<String> {
    state(node, key).registers().map(|(path, values)| format!("{path}={}", values[0].value)).collect()
}

fn gaps(node: &Replica) -> usize {
    let log = node.log(&shop(), 0, usize::MAX).unwrap().entries;
    log.iter().filter(|entry| matches!(node.storage().decode(&entry.bytes), Ok(LogRecord::Gap(_)))).count()
}
