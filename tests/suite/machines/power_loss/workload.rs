//! The power-loss workload for a store in the current directory, and the model of what it must contain after each
//! batch.
//!
//! The workload has several runs, each in its own process. Together they create the store, reuse sled's segments many
//! times, compact, restart after a kill and after a clean close, replace the engine's file with a copy, and migrate.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::fd::AsFd as _;
use std::path::Path;

use driftless_core::store::{
    CompactionStatus, DiskOptions, DiskStore, PendingFlush, ScanOrder, Store as _, StoreEngine, WriteBatch,
};
use driftless_core::testing::random::Random;

pub(super) const RUNS: u64 = 4;
const BATCHES_PER_RUN: u64 = 150;
pub(super) const BATCHES: u64 = RUNS * BATCHES_PER_RUN;
const STORE: &str = "data/store";
/// The key under which each batch stores its own number, counted from 1.
const LAST_BATCH: &[u8] = b"last batch";

/// Applies the batches of one run. Records the last acknowledged batch as the length of standard input, which is a
/// file.
pub(super) fn write(engine: StoreEngine, seed: u64, run: u64) {
    let acknowledged = File::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
    match run {
        2 => replace_files_by_copies(),
        3 => {
            let other = StoreEngine::ALL.into_iter().find(|other| *other != engine).unwrap();
            [other, engine]
                .into_iter()
                .for_each(|to| assert!(DiskStore::migrate(Path::new(STORE), to).unwrap().is_some()));
        }
        _ => {}
    }
    let options = DiskOptions { engine: Some(engine), ..DiskOptions::default() };
    let mut store = DiskStore::open(Path::new(STORE), options).unwrap();
    let mut random = Random::new(seed ^ run << 32);
    let mut compactions = 0;
    let mut started: Option<(PendingFlush, u64)> = None;
    for step in 1..=BATCHES_PER_RUN {
        let number = run * BATCHES_PER_RUN + step;
        let mut batch = WriteBatch::default();
        batch.put(LAST_BATCH, number.to_be_bytes());
        for (key, bytes) in changes(seed, number) {
            match bytes {
                Some(bytes) => batch.put(key.to_be_bytes(), value(key, number, bytes)),
                None => batch.delete(key.to_be_bytes()),
            }
        }
        store.apply(batch).unwrap();
        // As in a daemon, the next batch reaches the journal before the fsync of the last one is recorded.
        if let Some((flush, covered)) = started.take() {
            flush.wait().unwrap();
            drop(store.start_flush().unwrap());
            store.finish_flush().unwrap();
            acknowledged.set_len(covered).unwrap();
            store.checkpoint_if_due().unwrap();
        }
        // Stretches without a flush, as in an import, make sled both grow its file and reuse segments.
        let is_flushed = step % 50 < 20 && random.chance(700);
        if is_flushed && step % 2 == 1 {
            started = Some((store.start_flush().unwrap(), number));
        } else if is_flushed || step == BATCHES_PER_RUN {
            store.flush().unwrap();
            acknowledged.set_len(number).unwrap();
        }
        if run == 1 {
            compactions += u64::from(store.rewrite(step == 40).unwrap() == CompactionStatus::Done);
        }
    }
    assert!(run != 1 || compactions > 0);
    if run.is_multiple_of(2) {
        // Exit without closing the store, as in a kill.
        std::process::exit(0);
    }
    store.close().unwrap();
}

/// Checks that the store contains exactly the batches up to `acknowledged` or a later one, and that it still works.
pub(super) fn check(seed: u64, acknowledged: u64) {
    let open = || {
        DiskStore::open(Path::new(STORE), DiskOptions::default()).unwrap_or_else(|error| panic!("{error}"))
    };
    let mut store = open();
    let last =
        store.get(LAST_BATCH).unwrap().map_or(0, |number| u64::from_be_bytes(number.try_into().unwrap()));
    assert!(last >= acknowledged, "the store ends at batch {last}, and {acknowledged} was acknowledged");

    let mut model = BTreeMap::new();
    for number in 1..=last {
        model.extend(changes(seed, number).into_iter().map(|(key, bytes)| (key, (number, bytes))));
    }
    let mut expected =
        model.into_iter().filter_map(|(key, (number, bytes))| Some((key, value(key, number, bytes?))));
    let visit = &mut |key: &[u8], found: &[u8]| {
        let key = u64::from_be_bytes(key.try_into().unwrap());
        assert!(expected.next() == Some((key, found.to_vec())), "key {key} is not as batch {last} left it");
        ControlFlow::Continue(())
    };
    store.scan(&[], LAST_BATCH, ScanOrder::Ascending, visit).unwrap();
    assert!(expected.next().is_none(), "keys of batch {last} are missing");

    let mut batch = WriteBatch::default();
    batch.put(LAST_BATCH, "after the power loss");
    store.apply(batch).unwrap();
    store.close().unwrap();
    assert_eq!(open().get(LAST_BATCH).unwrap().unwrap(), b"after the power loss");
}

/// Returns the keys of a batch with the sizes of their values. `None` deletes the key.
fn changes(seed: u64, number: u64) -> BTreeMap<u64, Option<u64>> {
    let mut random = Random::new(seed << 32 | number);
    if random.chance(20) {
        // This batch spans several of sled's segments.
        return (0..3).map(|_| (random.below(4) * 15, Some(random.below(600_000)))).collect();
    }
    let keys = if random.chance(350) { random.within(10..50) } else { random.within(1..4) };
    // The set of keys grows, and the file with it.
    (0..keys).map(|_| (random.below(60 + number), random.chance(850).then(|| random.below(4_500)))).collect()
}

fn value(key: u64, number: u64, bytes: u64) -> Vec<u8> {
    let text = format!("key {key} of batch {number}; ");
    text.repeat(1 + bytes as usize / text.len()).into_bytes()
}

/// Simulates a restore with `cp` or `tar`: the files keep their contents but lose their attributes.
fn replace_files_by_copies() {
    let entries =
        |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    for generation in entries(Path::new(STORE)).into_iter().filter(|path| path.is_dir()) {
        for file in entries(&generation).into_iter().filter(|path| path.is_file()) {
            fs::copy(&file, "copy").unwrap();
            File::open("copy").unwrap().sync_all().unwrap();
            fs::rename("copy", &file).unwrap();
        }
        File::open(generation).unwrap().sync_all().unwrap();
    }
}
