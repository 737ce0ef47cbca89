//! Opening a damaged store destroys nothing: it is refused unchanged, or backed up first.

use super::super::journal::JOURNAL_FILE;
use super::*;

const SEGMENT_BYTES: usize = 512 << 10;
const RECORDS: usize = 150;

/// Damages the start, the middle and the whole of each segment, and truncates the file within each.
#[test]
fn damaged_bytes_are_never_overwritten_without_a_backup() {
    with_each(|engine| {
        let intact = filled_store(engine, RECORDS);
        let name = format!("generation.1/{}", engine.file());
        let sound = files(intact.path()).remove(&name).unwrap();
        let (mut refused, mut backed_up) = (0, 0);
        for (start, damage) in
            (0..sound.len()).step_by(SEGMENT_BYTES).flat_map(|at| [0, 1, 2, 3].map(|kind| (at, kind)))
        {
            let mut bytes = sound.clone();
            let end = sound.len().min(start + SEGMENT_BYTES);
            match damage {
                0 => bytes[start + 6] ^= 1,
                1 => bytes[start + (end - start) / 3] ^= 1,
                2 => bytes[start..end].fill(0),
                _ => bytes.truncate(start + (end - start) / 3),
            }
            let dir = copy(intact.path());
            fs::write(dir.path().join(&name), &bytes).unwrap();
            let before = contents(dir.path());

            // A node in a restart loop tries again.
            let opened = open(dir.path()).or_else(|_| open(dir.path()));

            match (&DiskStore::backups(dir.path()).unwrap()[..], opened) {
                ([backup], Ok(_)) if contents(backup) == before => backed_up += 1,
                ([], Err(_)) if contents(dir.path()) == before => refused += 1,
                // The damage hit garbage, or a single record of redb's, which stays where it is.
                ([], Ok(store)) if engine == StoreEngine::Sled => assert_filled(&store, RECORDS),
                ([], Ok(_)) => {}
                (_, opened) => panic!("damage {damage} at {start} changed the only copy: {:?}", opened.err()),
            }
        }
        eprintln!("{refused} refused unchanged, {backed_up} backed up");
        assert!(refused > 0);
    });
}

/// Redb falls back to its previous commit, and sled cuts its log. Either would discard the later writes.
#[test]
fn a_killed_store_with_a_damaged_last_write_is_refused_and_can_be_repaired() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        fill(&mut store, 0..20);
        put(&mut store, "catalog", &b"needle".repeat(12_000));
        store.flush().unwrap();
        let killed = copy(dir.path());
        let path = current_generation_dir(killed.path()).join(engine.file());
        let sound = fs::read(&path).unwrap();
        let mut bytes = sound.clone();
        bytes[sound.windows(6).rposition(|window| window == b"needle").unwrap()] ^= 1;
        fs::write(&path, bytes).unwrap();
        fs::remove_file(current_generation_dir(killed.path()).join(JOURNAL_FILE)).unwrap();
        let before = contents(killed.path());

        assert!(matches!(open(killed.path()), Err(StoreError::Damaged { .. })));

        assert!(contents(killed.path()) == before);
        let accepted = copy(killed.path());
        drop(
            DiskStore::open(accepted.path(), DiskOptions { accept_loss: true, ..DiskOptions::default() })
                .unwrap(),
        );
        assert!(contents(&DiskStore::backups(accepted.path()).unwrap()[0]) == before);
        fs::write(&path, sound).unwrap();
        assert_eq!(open(killed.path()).unwrap().get(b"catalog").unwrap().unwrap(), b"needle".repeat(12_000));
    });
}

/// A disk without space for a full copy gets the same kind of backup.
#[test]
fn beyond_three_backups_only_the_unreadable_segment_is_kept() {
    let dir = filled_store(StoreEngine::Sled, RECORDS);
    let earlier = ["a", "b", "c"].map(|id| dir.path().join(format!("before-recovery-{id}")));
    earlier.iter().for_each(|backup| fs::create_dir(backup).unwrap());
    // A write to a new segment reached the disk without its first block.
    let mut torn = vec![0; 4_096];
    torn.extend([7; 9_000]);
    let log = File::options().write(true).open(current_generation_dir(dir.path()).join("db")).unwrap();
    let start = (log.metadata().unwrap().len() as usize).next_multiple_of(SEGMENT_BYTES);
    log.write_all_at(&torn, start as u64).unwrap();

    assert_filled(&open(dir.path()).unwrap(), RECORDS);

    let mut backups = DiskStore::backups(dir.path()).unwrap();
    backups.retain(|backup| !earlier.contains(backup));
    assert!(
        fs::read(current_generation_dir(&backups[0]).join("db")).unwrap() == [vec![0; start], torn].concat()
    );
}

#[test]
fn a_start_after_a_close_or_a_kill_copies_nothing() {
    with_each(|engine| {
        let (mut dir, mut store) = new(engine);
        for round in 0..6 {
            fill(&mut store, 0..RECORDS - round);
            (0..RECORDS / 2)
                .for_each(|number| put(&mut store, &format!("till-{number}"), &[round as u8; 3_000]));
            store.flush().unwrap();
            let killed = (round % 2 == 0).then(|| copy(dir.path()));
            drop(store);
            dir = killed.unwrap_or(dir);
            store = open(dir.path()).unwrap();
            assert_eq!(DiskStore::backups(dir.path()).unwrap(), [] as [PathBuf; 0]);
        }
    });
}

#[test]
fn a_lost_or_wrong_format_record_deletes_no_generation() {
    with_each(|engine| {
        let other_generation = format!("driftless store format {}\ngeneration 3\n", engine.format());
        for record in
            [None, Some(other_generation.as_str()), Some("driftless store format 1\ngeneration 1\n")]
        {
            let dir = filled_store(engine, 3);
            match record {
                None => fs::remove_file(dir.path().join("format")).unwrap(),
                Some(record) => fs::write(dir.path().join("format"), record).unwrap(),
            }
            let before = contents(dir.path());

            assert!(matches!(open(dir.path()), Err(StoreError::Damaged { .. })), "{record:?}");

            assert!(contents(dir.path()) == before, "{record:?}");
        }
    });
}

/// Sled zeroes free segments right after it renames its new snapshot, and a power loss can undo only the rename.
#[test]
fn a_complete_snapshot_that_lost_its_rename_is_used() {
    let (dir, mut store) = new(StoreEngine::Sled);
    // One hot record leaves all segments but the last without a live page.
    for round in 0..900_u32 {
        put(&mut store, "till", &round.to_be_bytes().repeat(1_000));
        store.current.close().unwrap();
    }
    drop(store);
    drop(open(dir.path()).unwrap());
    let snapshot = &sled_files::snapshots(dir.path())[0];
    fs::rename(snapshot, format!("{}.generating", snapshot.display())).unwrap();

    assert_eq!(open(dir.path()).unwrap().get(b"till").unwrap().unwrap(), 899_u32.to_be_bytes().repeat(1_000));
    assert!(snapshot.exists());
}

/// Returns the files of a store without its lock, which holds a process id.
fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = files(dir);
    found.remove("lock");
    found
}
