//! Model-based test with generated types and values: three to five stores edit, crash, trim and sync by every
//! transport.
//!
//! Stores run either of two versions of the type, and write by `update`, by `get` and `put`, or in a transaction.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

#[path = "types/dynamic.rs"]
mod dynamic;
#[path = "support/fleet.rs"]
mod fleet;
#[path = "types/model.rs"]
mod model;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use driftless_core::testing::random::{Random, seeds};
use driftless_store::{Error, Store};

use self::dynamic::{Child, IS_OLDER, Value, set_root};
use self::model::{MergeRule, ModelChange, ModelEdit, Unit, generate};

const KEY: &str = "shop/things/1";
const STEPS: u64 = 60;

#[test]
fn stores_read_what_the_model_says_for_any_type() {
    for seed in seeds(32) {
        let mut world = TypedTestFleet::new(seed);
        for step in 0..STEPS {
            let (at, count) = (world.random.below(world.members.len() as u64) as usize, world.members.len());
            let other = (at + 1 + world.random.below(count as u64 - 1) as usize) % count;
            match world.random.below(40) {
                0 => world.crash(at, step),
                1 => world.sync(at, other, fleet::sync_over_thin_link),
                2 => world.sync(at, other, fleet::sync_by_files),
                3 => world.sync(at, other, fleet::sync_over_quic),
                12 if seed % 2 == 1 => {
                    // A crash here leaves a copy of the directory.
                    let trimmed = world.members[0].store.space("shop").trim(Duration::ZERO);
                    assert!(matches!(trimmed, Ok(_) | Err(Error::Restored)), "seed {seed}: {trimmed:?}");
                }
                4..12 => world.sync(at, other, |a, b| a.sync(b).unwrap()),
                _ => world.write(at),
            }
            world.check(at);
        }
        let count = world.members.len();
        for other in (1..count).chain(1..count) {
            world.sync(0, other, |a, b| a.sync(b).unwrap());
        }
        for at in 0..count {
            assert_eq!(world.check(at), world.check(0), "seed {seed}: the stores differ");
        }
    }
}

struct TypedTestStore {
    store: Store,
    dir: PathBuf,
    known: BTreeSet<usize>,
}

struct TypedTestFleet {
    seed: u64,
    random: Random,
    units: Vec<Unit>,
    initial: Value,
    edits: Vec<ModelEdit>,
    members: Vec<TypedTestStore>,
    root: tempfile::TempDir,
}

impl TypedTestFleet {
    fn new(seed: u64) -> Self {
        let (mut random, mut units, root) = (Random::new(seed), vec![], tempfile::tempdir().unwrap());
        let of = generate(&mut random, &[], &mut units);
        set_root(&of);
        let (initial, dir) = (of.value(&mut random, true), root.path().join("0"));
        let first = Store::open(&dir).unwrap();
        first.put(KEY, &initial, "").unwrap();
        let mut members = vec![TypedTestStore { store: first.clone(), dir, known: BTreeSet::new() }];
        for number in 1..random.within(3..6) {
            let dir = root.path().join(number.to_string());
            members.push(TypedTestStore { store: first.replica(&dir).unwrap(), dir, known: BTreeSet::new() });
        }
        Self { seed, random, units, initial, edits: vec![], members, root }
    }

    fn crash(&mut self, at: usize, step: u64) {
        let (member, dir) = (&mut self.members[at], self.root.path().join(format!("crashed-{step}")));
        fleet::copy(&member.dir, &dir);
        (member.store, member.dir) = (Store::open(&dir).unwrap(), dir);
    }

    fn sync(&mut self, a: usize, b: usize, transport: fn(&Store, &Store)) {
        transport(&self.members[a].store, &self.members[b].store);
        let known = &self.members[a].known | &self.members[b].known;
        (self.members[a].known, self.members[b].known) = (known.clone(), known);
        self.check(b);
    }

    fn write(&mut self, at: usize) {
        let (index, how) = (self.random.below(self.units.len() as u64) as usize, self.random.below(3));
        let (unit, member, mut made) = (&self.units[index], &mut self.members[at], None);
        // The older program cannot say what it did to a whole unit, and serde hides unknown fields from a `put`.
        IS_OLDER.set(
            self.random.chance(250) && how > 0 && !matches!(unit.rule, MergeRule::Register | MergeRule::Any),
        );
        let mut edit = |value: &mut Child<0>| {
            let Some(value) = value.0.at(&unit.path) else { return };
            let before = value.clone();
            let change = unit.edit(value, self.edits.len() as u64, &mut self.random);
            if *value != before || !matches!(change, ModelChange::Assigned) {
                made = Some(ModelEdit {
                    unit: index,
                    change,
                    result: value.clone(),
                    past: member.known.clone(),
                });
            }
        };
        match how {
            0 => {
                let mut value = member.store.get(KEY).unwrap().unwrap();
                edit(&mut value);
                member.store.put(KEY, &value, "").unwrap();
            }
            1 => member.store.update(KEY, "", edit).unwrap(),
            _ => {
                let shop = member.store.space("shop");
                let (things, log) = (shop.table("things"), shop.log("edits"));
                shop.transact("", |tx| tx.update(&things, "1", &mut edit).and(tx.append(&log, &index)))
                    .unwrap();
            }
        }
        IS_OLDER.set(false);
        member.known.extend(made.is_some().then_some(self.edits.len()));
        self.edits.extend(made);
    }

    fn check(&mut self, at: usize) -> Value {
        let (seed, member) = (self.seed, &self.members[at]);
        let read = member.store.get::<Child<0>>(KEY);
        let mut read = *read.unwrap_or_else(|error| panic!("seed {seed}: {error}")).unwrap().0;
        let conflicts = member.store.conflicts("").unwrap();
        for (index, unit) in self.units.iter().enumerate() {
            let edits = member.known.iter().map(|id| (*id, &self.edits[*id]));
            let edits: Vec<_> = edits.filter(|(_, edit)| edit.unit == index).collect();
            let value = read.at(&unit.path).unwrap();
            let verdict = unit.check(self.initial.at(&unit.path).unwrap(), &edits, value);
            let has_loser = verdict
                .unwrap_or_else(|expected| panic!("seed {seed}: {unit:?}\nis {value:?}\nnot {expected}"));
            let field: Vec<&str> = unit.path.iter().take(1).map(|side| ["a", "b"][*side]).collect();
            let is_listed = conflicts.iter().any(|conflict| conflict.field.starts_with(&field.join(".")));
            assert!(is_listed || !has_loser, "seed {seed}: {unit:?} lost a value without a conflict");
        }
        read
    }
}
