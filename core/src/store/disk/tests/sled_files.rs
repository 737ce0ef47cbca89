//! Files that sled leaves in its directory: unfinished ones, and none in `blobs/`.

use super::*;

/// Sled writes a snapshot whenever it opens. A killed process leaves it unfinished.
#[test]
fn crash_during_startup_is_not_reported_as_damage() {
    let intact = filled_store(StoreEngine::Sled, 20);
    open(intact.path()).unwrap().close().unwrap();
    let snapshot = fs::read(&snapshots(intact.path())[0]).unwrap();
    for bytes in [0, 12, snapshot.len() / 2, snapshot.len()] {
        let dir = copy(intact.path());
        let unfinished = current_generation_dir(dir.path()).join("snap.7FFFFFFFFFFFFFFF.generating");
        fs::write(&unfinished, &snapshot[..bytes]).unwrap();

        assert_filled(&open(dir.path()).unwrap(), 20);

        assert!(!unfinished.exists());
    }

    let settings = fs::read(current_generation_dir(intact.path()).join("conf")).unwrap();
    for bytes in 0..=settings.len() {
        let dir = tempfile::tempdir().unwrap();
        drop(StoreDirectory::claim(dir.path(), StoreEngine::Sled).unwrap());
        fs::create_dir(current_generation_dir(dir.path()).join("blobs")).unwrap();
        fs::write(current_generation_dir(dir.path()).join("conf"), &settings[..bytes]).unwrap();
        open(dir.path()).unwrap();
    }
}

/// Crowded and sparse pages merge. With larger entries, this workload filled `blobs/`.
#[test]
fn nothing_goes_to_blobs_under_random_puts_and_clustered_deletes() {
    const TILLS: u64 = 1_000;
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    let draw = |round: u64, number: u64| {
        let hash = *blake3::hash(&[round.to_be_bytes(), number.to_be_bytes()].concat()).as_bytes();
        u64::from_be_bytes(*hash.first_chunk().unwrap()) % TILLS
    };
    let largest = record::ENTRY_BYTES_MAX - 1 - 8 - 9;
    for round in 0..1_000_u64 {
        let mut batch = WriteBatch::default();
        if round % 3 == 2 {
            let first = draw(round, 0);
            let sparse = (first..first + 120).filter(|till| draw(round, *till) % 8 != 0);
            sparse.for_each(|till| batch.delete(till.to_be_bytes()));
        } else {
            (0..20).for_each(|number| {
                batch.put(draw(round, number).to_be_bytes(), vec![round as u8; largest]);
            });
        }
        store.apply(batch).unwrap();
        if round % 10 == 0 {
            store.flush().unwrap();
            assert_no_blobs(dir.path());
        }
    }
    store.close().unwrap();
    assert_no_blobs(dir.path());
}

/// Sled may still move a page out of its log. A flush then syncs more files and succeeds.
#[test]
fn a_flush_copes_with_blobs() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    insert(&mut store, vec![u8::MAX], vec![7; 300_000]);
    put(&mut store, "till-1", b"open");

    store.flush().unwrap();

    assert!(fs::read_dir(current_generation_dir(dir.path()).join("blobs")).unwrap().count() > 0);
}

pub(super) fn snapshots(dir: &Path) -> Vec<PathBuf> {
    let is_snapshot = |name: &String| name.contains("/snap.");
    files(dir).into_keys().filter(is_snapshot).map(|name| dir.join(name)).collect()
}

pub(super) fn assert_no_blobs(dir: &Path) {
    let blobs = fs::read_dir(current_generation_dir(dir).join("blobs"));
    assert_eq!(blobs.map_or(0, Iterator::count), 0);
}

#[test]
fn open_waits_for_a_lock_that_is_being_released() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let log = File::open(current_generation_dir(dir.path()).join(StoreEngine::Sled.file())).unwrap();
    log.lock().unwrap();
    let (_asks, asked) = std::sync::mpsc::sync_channel::<()>(0);
    let other = thread::spawn(move || {
        // The other handle has not asked for the lock yet.
        asked.recv_timeout(std::time::Duration::from_millis(100)).unwrap_err();
        drop(log);
    });
    open(dir.path()).unwrap();
    other.join().unwrap();
}
