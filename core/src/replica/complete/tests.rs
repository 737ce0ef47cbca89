#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;
use crate::event::record::LogRecord;
use crate::name::{Document, Kind};
use crate::replica::{ChangeRequest, DocumentWrite};
use crate::store::{MemoryStore, OperationLog, RecordingStore, ScriptedFailures, Store, WriteBatch, keys};
use crate::testing::random::{Random, seeds};
use crate::testing::{carry, enrolled, open, open_site, put};

const HUB: u16 = 1;
const OTHER_HUB: u16 = 2;
const EDGE: u16 = 11;

/// The model is a second replica that receives only whole states, and never anything provisional.
#[test]
fn complete_view_equals_a_replica_that_received_only_whole_states() {
    for seed in seeds(12) {
        let mut random = Random::new(seed);
        let (mut hub, mut edge, mut model) = (node(HUB), node(EDGE), node(OTHER_HUB));
        let mut offered: Option<(Watermark, MemoryStore)> = None;
        for step in 0..80 {
            match random.below(8) {
                0..3 => write_something(&mut hub, &mut random, step),
                3..5 => transfer(&hub, &mut edge, 1 + random.below(3) as usize),
                5 => offered = offered.or_else(|| Some((state_of(&hub), hub.store().fork()))),
                6 => edge = open(edge.store().fork(), EDGE, 100 + step),
                _ => edge.flush_to_segments().unwrap(),
            }
            let is_reached = |(mark, _): &mut (Watermark, _)| {
                mark.iter().all(|(scope, chain, seq)| edge.has_reached(scope, &chain, seq))
            };
            if let Some((watermark, disk)) = offered.take_if(is_reached) {
                carry(&open(disk, HUB, 1_000 + step), &mut model);
                assert_eq!(shown(&edge.complete_with(&watermark)), shown(&model.latest()), "seed {seed}");
                edge.confirm(&watermark);
            }
            edge.commit().unwrap();
            assert_eq!(shown(&edge.complete()), shown(&model.latest()), "seed {seed}, step {step}");
        }
    }
}

#[test]
fn crash_at_any_batch_shows_old_or_new_state() {
    let mut hub = node(HUB);
    let disk = node(EDGE).store().fork();
    let before = shown(&hub.latest());
    (0..6).for_each(|step| write_something(&mut hub, &mut Random::new(step), step));
    let (mut old, mut new) = (0, 0);
    for nth in 1..12 {
        let faults = ScriptedFailures { apply: Some(nth), ..ScriptedFailures::default() };
        let mut edge =
            open(RecordingStore::with_faults(disk.fork(), OperationLog::default(), faults), EDGE, 2);
        transfer(&hub, &mut edge, 3);
        if edge.commit().is_ok() {
            transfer(&hub, &mut edge, usize::MAX);
            edge.confirm(&state_of(&hub));
            edge.commit().ok();
        }
        let found = shown(&open(edge.store().inner().fork_applied(), EDGE, 3).complete());
        assert!(found == before || found == shown(&hub.latest()), "batch {nth}: {found:?}");
        *(if found == before { &mut old } else { &mut new }) += 1;
    }
    assert!(old > 2 && new > 0, "{old} {new}");
}

#[test]
fn local_override_applies_over_the_last_complete_state_and_survives_a_restart() {
    let (mut hub, disk) = (node(HUB), node(EDGE).store().fork());
    let mut edge = open_site(disk, EDGE, 1_000);
    set_profile(&mut hub, "base", 1);
    transfer(&hub, &mut edge, usize::MAX);
    let spec = json!({"reason": "r", "permanent": true, "values": {"v": 7}});
    put(&mut edge, Kind::Override, "acme", "store-1.local", json!({"spec": spec}));
    edge.commit().unwrap();
    let edge = open_site(edge.store().fork(), EDGE, 2_000);
    assert_eq!(edge.complete().names(Kind::Profile, "acme").unwrap(), []);
    assert_eq!(edge.complete().names(Kind::Override, "acme").unwrap().len(), 1);
}

#[test]
fn own_write_exposes_only_the_provisional_events_of_its_document() {
    let (mut hub, mut other) = (node(HUB), node(OTHER_HUB));
    ["edited", "untouched"].into_iter().for_each(|name| set_profile(&mut hub, name, 1));
    transfer(&hub, &mut other, usize::MAX);
    let edited = Document::new(Kind::Profile, "acme", "edited").unwrap();
    let patch = ChangeRequest::MergePatch(json!({"spec": {"values": {"more": true}}}));
    other.write(DocumentWrite::new(edited.clone(), patch, "ann", 1)).unwrap();
    other.commit().unwrap();
    let other = open(other.store().fork(), OTHER_HUB, 2);
    assert_eq!(other.complete().names(Kind::Profile, "acme").unwrap(), std::slice::from_ref(&edited));
    let view = other.complete().get(&edited).unwrap().unwrap();
    assert_eq!(view.resource["spec"]["values"], json!({"v": 1, "more": true}));
}

#[test]
fn transfer_that_is_confirmed_before_its_commit_writes_no_record() {
    let (mut hub, mut edge) = (node(HUB), node(EDGE));
    set_profile(&mut hub, "base", 1);
    let flushes = edge.store().flushes();
    transfer(&hub, &mut edge, usize::MAX);
    edge.confirm(&state_of(&hub));
    edge.commit().unwrap();
    assert_eq!((edge.local_names("").unwrap().len(), edge.store().flushes()), (0, flushes + 1));
    assert_eq!((edge.is_catching_up(), edge.confirmations()), (false, 1));
}

#[test]
fn damaged_record_hides_everything_until_the_next_watermark() {
    let (mut hub, mut edge) = (node(HUB), node(EDGE));
    set_profile(&mut hub, "base", 1);
    transfer(&hub, &mut edge, usize::MAX);
    edge.commit().unwrap();
    let (mut disk, mut batch) = (edge.store().fork(), WriteBatch::default());
    batch.put(keys::local("provisional"), vec![0xff]);
    disk.apply(batch).unwrap();
    let mut edge = open(disk, EDGE, 2);
    assert_eq!(shown(&edge.complete()), [] as [Value; 0]);
    edge.confirm(&state_of(&hub));
    edge.commit().unwrap();
    assert_eq!(shown(&edge.complete()), shown(&hub.latest()));
}

fn node(key: u16) -> Replica<MemoryStore> {
    let mut replica = open(MemoryStore::new(), key, 1);
    carry(&enrolled(&[("hub-a", HUB), ("hub-b", OTHER_HUB)], &[("acme", "store-1", EDGE)]), &mut replica);
    replica
}

fn set_profile(hub: &mut Replica, name: &str, value: u64) {
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"v": value}});
    put(hub, Kind::Profile, "acme", name, json!({"spec": spec}));
    hub.commit().unwrap();
}

fn write_something(hub: &mut Replica, random: &mut Random, step: u64) {
    let name = format!("p{}", random.below(3));
    let profile = Document::new(Kind::Profile, "acme", &name).unwrap();
    match random.below(5) {
        0 if hub.version(&profile).is_some() => {
            drop(hub.write(DocumentWrite::new(profile, ChangeRequest::Delete, "ann", 1)).unwrap());
        }
        1 => drop(put(hub, Kind::App, "acme", "pos", json!({"spec": {"description": step.to_string()}}))),
        2 => drop(put(
            hub,
            Kind::Site,
            "acme",
            "store-1",
            json!({"spec": {"hold": {"reason": step.to_string()}}}),
        )),
        _ => set_profile(hub, &name, step),
    }
    hub.commit().unwrap();
}

/// Stages up to `limit` records that the receiver lacks, scope by scope as a session sends them.
fn transfer(from: &Replica, to: &mut Replica, limit: usize) {
    let logs = from.scopes().map(|scope| (scope, from.log(scope, 0, usize::MAX).unwrap().entries));
    let entries = logs.flat_map(|(scope, entries)| entries.into_iter().map(move |entry| (scope, entry)));
    let lacking =
        entries.filter(|(scope, entry)| !to.has_reached(scope, &entry.chain, entry.last_seq)).take(limit);
    let unpack = |bytes: std::sync::Arc<[u8]>| Unpacked {
        record: LogRecord::decode(from.fleet(), &bytes).unwrap(),
        bytes,
    };
    let records = lacking.map(|(_, entry)| unpack(entry.bytes)).collect();
    to.merge_provisional(records).unwrap();
}

fn state_of(replica: &Replica) -> Watermark {
    let heads = |scope| replica.complete_heads(scope).map(move |(chain, seq)| (scope, chain, seq));
    replica.scopes().flat_map(heads).collect()
}

fn shown(view: &ReplicaView<'_>) -> Vec<Value> {
    let names = [Kind::Profile, Kind::App, Kind::Site].map(|kind| view.names(kind, "acme").unwrap()).concat();
    let spec =
        |document: &Document| json!([document.name(), view.get(document).unwrap().unwrap().resource["spec"]]);
    names.iter().map(spec).collect()
}
