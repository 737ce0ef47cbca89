//! Batches of many segments, which sled gets entry by entry: they stay atomic, and they cannot fill its thread pool.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use super::super::journal::{JOURNAL_BYTES, JOURNAL_FILE};
use super::*;
use crate::store::{BATCH_BYTES_MAX, VALUE_BYTES_MAX};

/// Sled's log is cut at several points of the checkpoint, as a crash would leave it.
#[test]
fn partly_checkpointed_batch_is_completed_from_the_journal() {
    let (dir, mut store) = new(StoreEngine::Sled);
    fill(&mut store, 0..3);
    store.current.close().unwrap();
    let mut batch = WriteBatch::default();
    (0..40_u8).for_each(|number| batch.put([number], [number; 20_000]));
    store.apply(batch).unwrap();
    let before = copy(dir.path());
    // A failing engine stops the checkpoint after sled has written everything, and before the journal restarts.
    store.current.fail_engine_to_sync();
    store.flush().unwrap_err();
    let after = files(&current_generation_dir(dir.path()));
    let start = fs::metadata(current_generation_dir(before.path()).join("db")).unwrap().len() as usize;

    for quarters in 0..=4 {
        let crashed = copy(dir.path());
        let end = start + (after["db"].len() - start) * quarters / 4;
        fs::write(current_generation_dir(crashed.path()).join("db"), &after["db"][..end]).unwrap();

        let mut store = open(crashed.path()).unwrap();

        assert_filled(&store, 3);
        (0..40_u8).for_each(|number| assert!(store.get(&[number]).unwrap().unwrap() == [number; 20_000]));
        fill(&mut store, 3..4);
        store.close().unwrap();
        assert_eq!(
            fs::metadata(current_generation_dir(crashed.path()).join(JOURNAL_FILE)).unwrap().len(),
            JOURNAL_BYTES as u64
        );
    }
    assert_eq!(open(before.path()).unwrap().get(&[0]).unwrap(), None);
}

/// More stores than sled has threads grow and shrink their logs at once, one of them by the largest batch.
#[test]
fn many_stores_with_large_batches_do_not_deadlock() {
    const STORES: usize = 9;
    let (done, finished) = sync_channel(STORES);
    for number in 0..STORES {
        let done = done.clone();
        let bytes = if number == 0 { VALUE_BYTES_MAX.min(BATCH_BYTES_MAX / 2 - 8) } else { 600_000 };
        thread::spawn(move || {
            let (_dir, mut store) = new(StoreEngine::Sled);
            for (round, bytes) in [bytes, 1, bytes / 2].into_iter().enumerate() {
                let mut batch = WriteBatch::default();
                ["first", "second"].into_iter().for_each(|key| batch.put(key, vec![round as u8; bytes]));
                store.apply(batch).unwrap();
            }
            done.send(store.get(b"second").unwrap().unwrap() == vec![2; bytes / 2]).unwrap();
        });
    }
    drop(done);
    (0..STORES).for_each(|_| assert_eq!(finished.recv_timeout(Duration::from_secs(300)), Ok(true)));
}
