//! The journal is transparent to reads, loses nothing in a crash, and is not needed once the store has closed.

use super::super::generation::Generation;
use super::super::journal::{JOURNAL_BYTES, JOURNAL_FILE};
use super::*;
use crate::testing::random::{Random, seeds};

type JournalModel = BTreeMap<Vec<u8>, Vec<u8>>;

/// Small and large batches cross many rounds of the journal. Each kill continues from the files as they were.
#[test]
fn killed_store_recovers_at_least_the_last_flush() {
    with_each(|engine| {
        for seed in seeds(4) {
            let mut random = Random::new(seed);
            let (mut dir, mut store) = new(engine);
            // The states since the last flush.
            let mut states = vec![JournalModel::new()];
            for _ in 0..400 {
                let mut model = states.last().unwrap().clone();
                store.apply(batch(&mut random, &mut model)).unwrap();
                let (start, end) = (key(&mut random), key(&mut random));
                let wanted = model.iter().filter(|(key, _)| (&start..&end).contains(key));
                let wanted: Vec<_> = wanted.map(|(key, value)| (key.clone(), value.clone())).collect();
                assert!(scan(&store, &start, &end, ScanOrder::Ascending) == wanted, "seed {seed}");
                assert!(
                    scan(&store, &start, &end, ScanOrder::Descending).iter().eq(wanted.iter().rev()),
                    "seed {seed}"
                );
                states.push(model);
                if random.below(3) > 0 {
                    match random.below(3) {
                        0 => store.flush().unwrap(),
                        // A kill spares what the operating system has, even without the fsync.
                        1 => drop(store.start_flush().unwrap()),
                        _ => {
                            store.start_flush().unwrap().wait().unwrap();
                            store.finish_flush().unwrap();
                            store.checkpoint_if_due().unwrap();
                        }
                    }
                    states.drain(..states.len() - 1);
                }
                if random.below(40) == 0 {
                    let killed = copy(dir.path());
                    store = open(killed.path()).unwrap();
                    dir = killed;
                    let found: JournalModel =
                        scan(&store, b"", &[u8::MAX], ScanOrder::Ascending).into_iter().collect();
                    assert!(states.contains(&found), "seed {seed}");
                    states = vec![found];
                }
            }
        }
    });
}

#[test]
fn failure_of_a_detached_fsync_poisons_the_store() {
    let (_dir, mut store) = new(StoreEngine::Sled);
    store.current.fail_to_sync();
    store.apply(batch(&mut Random::new(1), &mut JournalModel::new())).unwrap();
    assert!(matches!(store.start_flush().unwrap().wait(), Err(StoreError::Io { .. })));
    assert!(matches!(store.finish_flush(), Err(StoreError::Poisoned)));
    assert!(matches!(store.get(b"any"), Err(StoreError::Poisoned)));
}

#[test]
fn torn_record_is_dropped_and_loss_of_an_acknowledged_one_is_detected() {
    let (dir, mut store) = new(StoreEngine::Sled);
    fill(&mut store, 0..3);
    let before = files(&current_generation_dir(dir.path()));
    fill(&mut store, 3..4);
    let after = files(&current_generation_dir(dir.path()));
    let differs = |at: &usize| before[JOURNAL_FILE][*at] != after[JOURNAL_FILE][*at];
    let written: Vec<usize> = (0..JOURNAL_BYTES).filter(differs).collect();
    for at in [0, 17, 24, written.len() / 2, written.len() - 1].map(|place| written[place]) {
        let image = copy(dir.path());
        let mut torn = after[JOURNAL_FILE].clone();
        torn[at] = before[JOURNAL_FILE][at];
        fs::write(current_generation_dir(image.path()).join(JOURNAL_FILE), torn).unwrap();
        let refused = open(image.path()).unwrap_err().to_string();
        assert!(refused.contains("1 acknowledged flushes are missing"), "{refused}");

        fs::write(current_generation_dir(image.path()).join(MARK_FILE), &before[MARK_FILE]).unwrap();
        let mut store = open(image.path()).unwrap();
        assert_filled(&store, 3);
        assert_eq!(store.get(b"till-3").unwrap(), None);
        fill(&mut store, 3..5);
        assert_filled(&open(copy(image.path()).path()).unwrap(), 5);
    }
}

/// The first release reads no journal, which is like a store whose journal is gone.
#[test]
fn without_its_journal_a_closed_store_is_whole_and_a_killed_one_is_refused() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        fill(&mut store, 0..5);
        let killed = copy(dir.path());
        let reopened = copy(dir.path());
        drop(store);
        drop(open(reopened.path()).unwrap());
        for dir in [&dir, &killed, &reopened] {
            fs::remove_file(current_generation_dir(dir.path()).join(JOURNAL_FILE)).unwrap();
        }

        assert_filled(&open(dir.path()).unwrap(), 5);
        assert_filled(&open(reopened.path()).unwrap(), 5);
        assert!(matches!(open(killed.path()), Err(StoreError::Damaged { .. })));
    });
}

/// The first release may write to a closed store. The journal's records are older than that.
#[test]
fn stale_journal_records_are_not_replayed() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        put(&mut store, "till-1", b"open");
        store.close().unwrap();
        let earlier = fs::read(current_generation_dir(dir.path()).join(JOURNAL_FILE)).unwrap();
        let mut store = open(dir.path()).unwrap();
        put(&mut store, "till-1", b"closed");
        store.close().unwrap();
        fs::write(current_generation_dir(dir.path()).join(JOURNAL_FILE), earlier).unwrap();

        assert_eq!(open(dir.path()).unwrap().get(b"till-1").unwrap().unwrap(), b"closed");
    });
}

/// The last step of a compaction may copy nothing.
#[test]
fn a_flush_without_changes_counts_like_any_other() {
    with_each(|engine| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("generation");
        Generation::create(&path).unwrap();
        let mut generation = Generation::open(&path, engine, &DiskOptions::default()).unwrap();
        generation.apply(&[], &[]).unwrap();
        generation.close().unwrap();
        generation.apply(&[(b"till-1".to_vec(), Some(b"open".to_vec()))], &[]).unwrap();
        generation.flush().unwrap();
        let killed = copy(dir.path());

        let reopened =
            Generation::open(&killed.path().join("generation"), engine, &DiskOptions::default()).unwrap();
        assert_eq!(reopened.get(b"till-1", b"").unwrap().unwrap(), b"open");
    });
}

fn batch(random: &mut Random, model: &mut JournalModel) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for _ in 0..=random.below(4) {
        let key = key(random);
        if random.below(3) == 0 {
            model.remove(&key);
            batch.delete(key);
        } else {
            let most = if random.below(40) == 0 { 2 * JOURNAL_BYTES as u64 } else { 1_000 };
            let value = vec![random.below(256) as u8; random.below(most) as usize];
            model.insert(key.clone(), value.clone());
            batch.put(key, value);
        }
    }
    batch
}

fn key(random: &mut Random) -> Vec<u8> {
    vec![random.below(40) as u8]
}

fn scan(store: &DiskStore, start: &[u8], end: &[u8], order: ScanOrder) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = vec![];
    let visit = &mut |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), value.to_vec()));
        std::ops::ControlFlow::Continue(())
    };
    store.scan(start, end, order, visit).unwrap();
    found
}
