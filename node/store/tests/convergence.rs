//! Model-based test of five stores under random writes, syncs, crashes and copies.
//!
//! The model is a multi-value register: a write replaces the values that its writer sees, and a sync keeps each value
//! that neither side knows to be replaced.
#![allow(clippy::unwrap_used, missing_docs)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use driftless_core::testing::random::Random;
use driftless_store::Store;
use serde_json::{Value, json};

const STORES: usize = 5;
const KEYS: u64 = 4;
const STEPS: usize = 120;
const SEEDS: u64 = 6;

/// The model's state of one entry at one replica.
#[derive(Debug, Clone, Default, PartialEq)]
struct ModelRegister {
    seen: BTreeSet<u64>,
    values: BTreeSet<u64>,
}

impl ModelRegister {
    fn write(&mut self, value: u64) {
        self.seen.insert(value);
        self.values = BTreeSet::from([value]);
    }

    fn merge(&mut self, other: &Self) {
        let stays = |value: &u64, other: &Self| other.values.contains(value) || !other.seen.contains(value);
        let ours = self.values.iter().filter(|value| stays(value, other));
        let theirs = other.values.iter().filter(|value| stays(value, self));
        self.values = ours.chain(theirs).copied().collect();
        self.seen.extend(&other.seen);
    }
}

type ReplicaModel = BTreeMap<String, ModelRegister>;

fn merge(a: &mut ReplicaModel, b: &mut ReplicaModel) {
    let keys: BTreeSet<String> = a.keys().chain(b.keys()).cloned().collect();
    for key in keys {
        let ours = a.entry(key.clone()).or_default();
        let theirs = b.entry(key).or_default();
        let before = ours.clone();
        ours.merge(theirs);
        theirs.merge(&before);
    }
}

struct ModelledStore {
    store: Option<Store>,
    dir: PathBuf,
    model: ReplicaModel,
}

impl ModelledStore {
    fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    /// Simulates a killed process by copying the running store's files and reopening the store from the copy.
    fn crash(&mut self, dir: PathBuf) {
        copy(&self.dir, &dir);
        self.store = None;
        self.store = Some(Store::open(&dir).unwrap());
        self.dir = dir;
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn sync(members: &mut [ModelledStore], a: usize, b: usize) {
    members[a].store().sync(members[b].store()).unwrap();
    let [a, b] = members.get_disjoint_mut([a, b]).unwrap();
    merge(&mut a.model, &mut b.model);
}

/// Returns the winning value of a key together with the values that conflict with it.
fn values(store: &Store, key: &str) -> BTreeSet<u64> {
    let shown = store.get::<u64>(key).unwrap();
    let conflicts = store.conflicts(key).unwrap();
    let others = conflicts.iter().flat_map(|conflict| &conflict.others);
    shown.into_iter().chain(others.filter_map(|side| side.value.as_ref()?.as_u64())).collect()
}

#[test]
fn stores_converge_and_lose_no_acknowledged_write() {
    for seed in 0..SEEDS {
        let mut random = Random::new(seed);
        let root = tempfile::tempdir().unwrap();
        let first = Store::open(root.path().join("0")).unwrap();
        let mut members: Vec<ModelledStore> = vec![];
        for number in 1..STORES {
            let dir = root.path().join(number.to_string());
            members.push(ModelledStore {
                store: Some(first.replica(&dir).unwrap()),
                dir,
                model: ReplicaModel::new(),
            });
        }
        members.insert(
            0,
            ModelledStore { store: Some(first), dir: root.path().join("0"), model: ReplicaModel::new() },
        );
        let mut written: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
        for step in 0..STEPS as u64 {
            let member = random.below(STORES as u64) as usize;
            match random.below(20) {
                0 => members[member].crash(root.path().join(format!("crashed-{step}"))),
                1..=6 => {
                    let other = (member + 1 + random.below(STORES as u64 - 1) as usize) % STORES;
                    sync(&mut members, member, other);
                }
                _ => {
                    let key = format!("numbers/{}", random.below(KEYS));
                    members[member].store().put(&key, &step, &format!("step {step}")).unwrap();
                    members[member].model.entry(key.clone()).or_default().write(step);
                    written.entry(key).or_default().insert(step);
                }
            }
        }
        for member in 1..STORES {
            sync(&mut members, 0, member);
        }
        for member in 1..STORES {
            sync(&mut members, member, 0);
        }
        for (number, member) in members.iter().enumerate() {
            for (key, written) in &written {
                assert_eq!(
                    values(member.store(), key),
                    member.model[key].values,
                    "seed {seed}, store {number}, {key}"
                );
                assert_eq!(member.store().get::<u64>(key).unwrap(), members[0].store().get(key).unwrap());
                let history = member.store().history(key).unwrap();
                let kept: BTreeSet<u64> = history
                    .iter()
                    .flat_map(|revision| &revision.changes)
                    .filter_map(|(_, value)| value.as_ref().and_then(Value::as_u64))
                    .collect();
                assert_eq!(kept, *written, "seed {seed}, store {number}, {key}");
            }
        }
        assert_eq!(
            json!(members[0].store().conflicts("").unwrap().len()),
            json!(members[1].store().conflicts("").unwrap().len())
        );
    }
}
