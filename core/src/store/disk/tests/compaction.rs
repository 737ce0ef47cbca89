//! Compaction loses no record and restores no deleted one, whatever the store writes meanwhile and wherever
//! it stops.

use super::*;

type CompactionModel = BTreeMap<Vec<u8>, Vec<u8>>;

/// Number of records, and number of changes between two steps.
const RECORDS: u64 = 400;
const CHANGES: u64 = 24;

#[test]
fn writes_during_compaction_are_in_the_new_store() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        let mut model = CompactionModel::new();
        (0..40).for_each(|round| change(&mut store, &mut model, round));
        store.flush().unwrap();
        let before = store.space();
        assert_eq!(before.live_bytes, live_bytes(&model));
        assert_eq!(store.rewrite(false).unwrap(), CompactionStatus::Idle, "there is little garbage");

        let mut steps = 0;
        let mut outcome = store.rewrite(true).unwrap();
        while outcome == CompactionStatus::UnderWay {
            change(&mut store, &mut model, 1_000 + steps);
            assert_holds(&store, &model);
            if steps % 3 == 0 {
                store.flush().unwrap();
                // A kill or a loss of power here leaves the old generation in use.
                let image = copy(dir.path());
                assert_holds(&open(image.path()).unwrap(), &model);
                assert_eq!(generations(image.path()), ["generation.1"]);
            }
            steps += 1;
            outcome = store.rewrite(false).unwrap();
        }

        assert!(steps > 3, "{steps}");
        assert_eq!(outcome, CompactionStatus::Done);
        assert_holds(&store, &model);
        assert_eq!(store.space().live_bytes, live_bytes(&model));
        let after = store.space();
        assert!(after.disk_bytes * before.live_bytes < before.disk_bytes * after.live_bytes, "{after:?}");
        change(&mut store, &mut model, 2_000);
        store.flush().unwrap();
        drop(store);
        assert_eq!(generations(dir.path()), ["generation.2"]);
        assert_holds(&open(dir.path()).unwrap(), &model);
    });
}

/// Interrupts the last step before and after it replaces the format record, and checks the next start.
#[test]
fn interrupted_switch_leaves_the_old_or_new_store_intact() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        let mut model = CompactionModel::new();
        (0..10).for_each(|round| change(&mut store, &mut model, round));
        store.flush().unwrap();
        let mut rewrite = GenerationCopy::begin(&store.directory, engine, &store.options).unwrap();
        while !rewrite.copy(&store.current).unwrap() {}
        let _anew = rewrite.finish().unwrap();

        let before = copy(dir.path());
        fs::write(before.path().join("format.new"), "drift").unwrap();
        store.directory.switch(engine).unwrap();
        let after = copy(dir.path());

        for (image, expected) in [(before, "generation.1"), (after, "generation.2")] {
            assert_eq!(generations(image.path()), ["generation.1", "generation.2"]);
            assert_holds(&open(image.path()).unwrap(), &model);
            assert_eq!(generations(image.path()), [expected]);
        }
    });
}

#[test]
#[ignore = "second tier: large"]
fn compaction_starts_automatically_above_the_garbage_limit() {
    with_each(|engine| {
        let (_dir, mut store) = new(engine);
        let till = |number: u32| format!("till-{number}").into_bytes();
        for number in 0..8_000 {
            put(&mut store, &format!("till-{number}"), &[7; 4_000]);
        }
        store.flush().unwrap();
        assert_eq!(store.rewrite(false).unwrap(), CompactionStatus::Idle);
        for numbers in (1..8_000).collect::<Vec<_>>().chunks(crate::store::BATCH_KEYS_MAX) {
            let mut batch = WriteBatch::default();
            numbers.iter().for_each(|number| batch.delete(till(*number)));
            store.apply(batch).unwrap();
        }
        store.flush().unwrap();
        let before = store.space();

        let outcomes: Vec<_> = (0..3).map(|_| store.rewrite(false).unwrap()).collect();

        assert_eq!(outcomes, [CompactionStatus::Done, CompactionStatus::Idle, CompactionStatus::Idle]);
        let after = store.space();
        assert_eq!(after.live_bytes, before.live_bytes);
        assert!(after.disk_bytes < before.disk_bytes / 8, "{before:?} {after:?}");
        assert_eq!(store.get(&till(0)).unwrap().unwrap(), [7; 4_000]);
    });
}

/// A failure of the new engine ends compaction and has no other effect.
#[test]
fn a_failure_of_the_new_store_leaves_the_old_one_in_use() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        let mut model = CompactionModel::new();
        (0..40).for_each(|round| change(&mut store, &mut model, round));
        assert_eq!(store.rewrite(true).unwrap(), CompactionStatus::UnderWay);
        store.compaction.as_mut().unwrap().fail();

        assert!(matches!(store.rewrite(false), Err(StoreError::Io { .. })));

        assert_eq!(generations(dir.path()), ["generation.1"]);
        change(&mut store, &mut model, 1_000);
        store.flush().unwrap();
        while store.rewrite(true).unwrap() != CompactionStatus::Done {}
        assert_holds(&store, &model);
    });
}

/// Puts and deletes records, some of them large enough to be split.
fn change(store: &mut DiskStore, model: &mut CompactionModel, round: u64) {
    let mut batch = WriteBatch::default();
    for number in 0..CHANGES {
        let hash = *blake3::hash(&[round.to_be_bytes(), number.to_be_bytes()].concat()).as_bytes();
        let draw = |at: usize| u64::from(u16::from_be_bytes([hash[at], hash[at + 1]]));
        let key = (draw(0) % RECORDS).to_be_bytes().to_vec();
        if draw(2) % 4 == 0 {
            model.remove(&key);
            batch.delete(key);
        } else {
            let bytes = if draw(4) % 8 == 0 { 20_000 } else { draw(6) % 5_000 };
            let value = vec![hash[8]; bytes as usize];
            model.insert(key.clone(), value.clone());
            batch.put(key, value);
        }
    }
    store.apply(batch).unwrap();
}

fn assert_holds(store: &DiskStore, model: &CompactionModel) {
    let mut found = CompactionModel::new();
    let all = &mut |key: &[u8], value: &[u8]| {
        found.insert(key.to_vec(), value.to_vec());
        std::ops::ControlFlow::Continue(())
    };
    store.scan(b"", &[u8::MAX], ScanOrder::Ascending, all).unwrap();
    assert!(found == *model, "{} records, not {}", found.len(), model.len());
    assert_eq!(entries(store), {
        let pieces = model.iter().map(|(key, value)| record::encode(key, value).1.len());
        model.len() + pieces.sum::<usize>()
    });
}

fn live_bytes(model: &CompactionModel) -> u64 {
    model.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

fn generations(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut found: Vec<_> = names.filter(|name| name.starts_with("generation.")).collect();
    found.sort();
    found
}
