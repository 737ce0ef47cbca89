//! A store detects and reports damage and loss. Only operations that need the damaged data fail.

use super::*;

#[test]
fn truncation_is_noticed() {
    with_each(|engine| {
        let intact = filled_store(engine, 60);
        let length = fs::metadata(current_generation_dir(intact.path()).join(engine.file())).unwrap().len();
        for part in 0..10 {
            let dir = copy(intact.path());
            let file = File::options()
                .write(true)
                .open(current_generation_dir(dir.path()).join(engine.file()))
                .unwrap();
            file.set_len(length * part / 10).unwrap();
            drop(file);

            let opened = open(dir.path());

            assert!(matches!(opened, Err(StoreError::Damaged { .. })), "{part} tenths: {opened:?}");
            assert!(open(dir.path()).is_err(), "the finding does not go away by itself");
        }
    });
}

#[test]
fn a_missing_file_is_noticed_and_not_replaced() {
    with_each(|engine| {
        let dir = filled_store(engine, 3);
        fs::remove_file(current_generation_dir(dir.path()).join(engine.file())).unwrap();

        assert!(matches!(open(dir.path()), Err(StoreError::Damaged { .. })));

        assert!(!current_generation_dir(dir.path()).join(engine.file()).exists());
    });
}

/// The engine's files are restored from an older copy. Only the mark records the later flushes.
#[test]
fn lost_flushes_are_noticed_and_accepted_once() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        fill(&mut store, 0..20);
        let earlier = copy(dir.path());
        fill(&mut store, 20..60);
        fs::copy(
            current_generation_dir(dir.path()).join(MARK_FILE),
            current_generation_dir(earlier.path()).join(MARK_FILE),
        )
        .unwrap();
        drop(store);
        let refused = open(earlier.path()).unwrap_err().to_string();
        // With sled, each move of the journal into the engine counts as a flush too.
        let missing = if engine == StoreEngine::Sled { 43 } else { 40 };
        assert!(refused.contains(&format!("{missing} acknowledged flushes are missing")), "{refused}");

        let accepting = DiskOptions { accept_loss: true, ..DiskOptions::default() };
        let mut store = DiskStore::open(earlier.path(), accepting).unwrap();
        put(&mut store, "till-1", b"fetched from a peer");
        store.flush().unwrap();
        drop(store);

        let store = open(earlier.path()).unwrap();
        assert_eq!(store.get(b"till-1").unwrap().unwrap(), b"fetched from a peer");
        assert_eq!(store.get(b"till-19").unwrap().unwrap(), value(19));
    });
}

#[test]
fn a_lost_mark_is_noticed_and_replaced_on_request() {
    with_each(|engine| {
        let dir = filled_store(engine, 3);
        fs::remove_file(current_generation_dir(dir.path()).join(MARK_FILE)).unwrap();
        assert!(matches!(open(dir.path()), Err(StoreError::Damaged { .. })));

        let accepting = DiskOptions { accept_loss: true, ..DiskOptions::default() };
        drop(DiskStore::open(dir.path(), accepting).unwrap());

        assert_filled(&open(dir.path()).unwrap(), 3);
    });
}

/// Unreadable engine data fails only the operations that need it.
#[test]
fn damage_below_an_open_store_does_not_poison_it() {
    with_each(|engine| {
        let dir = filled_store(engine, 120);
        // Redb can work without a cache. It would not read cached data from the file again.
        let cache_bytes = if engine == StoreEngine::Sled { 1 << 18 } else { 0 };
        let options = DiskOptions { cache_bytes, ..DiskOptions::default() };
        let mut store = DiskStore::open(dir.path(), options).unwrap();
        let path = current_generation_dir(dir.path()).join(engine.file());
        let bytes = fs::read(&path).unwrap();
        let needle = value(30);
        let copies = bytes.windows(needle.len()).enumerate().filter(|(_, window)| **window == needle);
        let file = File::options().write(true).open(path).unwrap();
        for (at, _) in copies {
            file.write_all_at(b"x", at as u64).unwrap();
        }

        let failure = store.get(b"till-30").unwrap_err();
        assert!(
            matches!(&failure, StoreError::Damaged { key: Some(key), .. } if key == b"till-30"),
            "{failure:?}"
        );
        let mut batch = WriteBatch::default();
        batch.put("till-30", "fetched from a peer");
        match (engine, store.apply(batch)) {
            // Sled lost the whole page.
            (StoreEngine::Sled, Err(StoreError::Damaged { .. })) | (StoreEngine::Redb, Ok(())) => {}
            (_, outcome) => panic!("{outcome:?}"),
        }

        assert_eq!(store.get(b"till-0").unwrap().unwrap(), value(0));
        put(&mut store, "till-0", b"still usable");
        store.flush().unwrap();
    });
}

/// Opens stores with single flipped bits. Sled's stores are tested with and without the snapshot file.
///
/// Every value read must be correct. Records that the engine itself lost read as absent, and are not checked.
#[test]
fn flipped_bits_never_read_as_wrong_values() {
    with_each(|engine| {
        let intact = filled_store(engine, 120);
        let sound = fs::read(current_generation_dir(intact.path()).join(engine.file())).unwrap();
        let used = sound.iter().rposition(|byte| *byte != 0).unwrap();
        let mut refused = 0;
        let mut unreadable = 0;
        let mut absent = 0;
        let mut correct = 0;
        for case in 0..60_usize {
            let dir = copy(intact.path());
            if case % 2 == 0 {
                for snapshot in sled_files::snapshots(dir.path()) {
                    fs::remove_file(snapshot).unwrap();
                }
            }
            let mut bytes = sound.clone();
            let at = (case * 7_919 + case * case * 104_729) % used;
            bytes[at] ^= 1 << (case % 8);
            fs::write(current_generation_dir(dir.path()).join(engine.file()), bytes).unwrap();

            let Ok(store) = open(dir.path()) else {
                refused += 1;
                continue;
            };
            for number in 0..120 {
                match store.get(format!("till-{number}").as_bytes()) {
                    Ok(Some(read)) => {
                        assert!(read == value(number), "till-{number} reads wrong after a flip at {at}");
                        correct += 1;
                    }
                    Ok(None) => absent += 1,
                    Err(_) => unreadable += 1,
                }
            }
        }
        assert!(correct > 0 && refused + unreadable > 0, "the flips must hit something");
        eprintln!(
            "refused {refused} opens; of the records: correct {correct}, unreadable {unreadable}, absent {absent}"
        );
    });
}

#[test]
fn a_damaged_record_names_its_key_and_can_be_replaced() {
    with_each(|engine| {
        let (_dir, mut store) = new(engine);
        put(&mut store, "catalog", &[1; 30_000]);
        put(&mut store, "till-1", b"open");
        insert(&mut store, record::piece_key(b"catalog", 2), vec![0; 100]);
        let (foreign, _) = record::encode(b"till-2", b"open");
        insert(&mut store, record::head_key(b"till-1"), foreign);

        for key in ["catalog", "till-1"] {
            let failure = store.get(key.as_bytes()).unwrap_err();
            assert!(
                matches!(&failure, StoreError::Damaged { key: Some(named), .. } if named == key.as_bytes()),
                "{failure:?}"
            );
        }

        put(&mut store, "catalog", b"new");
        put(&mut store, "till-1", b"closed");
        assert_eq!(store.get(b"catalog").unwrap().unwrap(), b"new");
        assert_eq!(store.get(b"till-1").unwrap().unwrap(), b"closed");
    });
}
