//! A store tolerates garbage that is not worth a compaction.

use super::*;

/// Garbage returns soon after a compaction. Removing it each time would wear out flash memory.
#[test]
fn little_garbage_does_not_trigger_another_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    put(&mut store, "till", &[7; 4_000]);
    store.flush().unwrap();
    while store.rewrite(true).unwrap() != CompactionStatus::Done {}
    fs::write(current_generation_dir(dir.path()).join("garbage"), vec![1; 16 << 20]).unwrap();

    assert_eq!(store.rewrite(false).unwrap(), CompactionStatus::Idle);

    (0..4).for_each(|_| put(&mut store, "till", &[8; 4_000]));
    assert_ne!(store.rewrite(false).unwrap(), CompactionStatus::Idle);
}

#[test]
fn compaction_writes_large_values_once() {
    let (_dir, mut store) = new(StoreEngine::Sled);
    (0..1_000).for_each(|run| put(&mut store, &format!("run-{run:04}"), &[7; 4_000]));
    store.flush().unwrap();

    while store.rewrite(true).unwrap() != CompactionStatus::Done {}

    store.join_cleanup_thread();
    let space = store.space();
    assert!(space.disk_bytes < 2 * space.live_bytes, "{space:?}");
    assert_eq!(store.get(b"run-0999").unwrap().unwrap(), [7; 4_000]);
}
