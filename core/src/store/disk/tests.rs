//! Tests of the guarantees that a disk store adds to each engine: locks, formats, damage, loss and large
//! values.

#![allow(clippy::unwrap_used)]

mod compaction;
mod damage;
#[cfg(target_os = "linux")]
mod device;
mod encodings;
mod garbage;
mod journal;
mod large_batches;
mod migration;
mod recovery;
mod sled_files;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use tempfile::TempDir;

use super::durable_watermark::MARK_FILE;
use super::*;
use crate::store::conformance;

#[test]
fn each_engine_passes_the_conformance_suite() {
    with_each(|engine| {
        let dirs = RefCell::new(Vec::new());
        let make = || {
            let (dir, store) = new(engine);
            dirs.borrow_mut().push(dir);
            store
        };
        conformance::run(make, |store| {
            let dir = store.dir().to_path_buf();
            drop(store);
            sled_files::assert_no_blobs(&dir);
            open(&dir).unwrap()
        });
    });
}

#[test]
fn a_failed_sync_poisons_and_keeps_what_was_flushed() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        put(&mut store, "till-1", b"open");
        store.flush().unwrap();
        store.current.fail_to_sync();

        let store = conformance::poisoned_after_a_failed_flush(store);

        drop(store);
        let store = open(dir.path()).unwrap();
        assert_eq!(store.get(b"till-1").unwrap().unwrap(), b"open");
    });
}

#[test]
fn a_second_store_is_refused_while_the_first_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();

    let refused = open(dir.path()).unwrap_err();

    let StoreError::Locked { dir: named, holder } = &refused else { panic!("{refused:?}") };
    assert_eq!((named.as_path(), *holder), (dir.path(), Some(std::process::id())));
    assert!(refused.to_string().contains("daemon"));
    drop(first);
    open(dir.path()).unwrap();
}

#[test]
fn a_newer_format_is_refused_and_left_alone() {
    let dir = filled_store(StoreEngine::Sled, 3);
    fs::write(dir.path().join("format"), "driftless store format 4\nof a later day\n").unwrap();
    let before = files(dir.path());

    let refused = open(dir.path()).unwrap_err();

    assert!(matches!(refused, StoreError::NewerFormat { found: 4, supported: STORE_FORMAT }), "{refused:?}");
    assert!(refused.to_string().contains("format 4 is newer than the newest supported one, 3"), "{refused}");
    assert_eq!(files(dir.path()), before);
}

#[test]
fn an_unreadable_format_is_damage() {
    for text in [
        "",
        "driftless store format",
        "driftless store format 0",
        "driftless store format 2",
        "driftless store format 3\n",
        "driftless store format x",
    ] {
        let dir = filled_store(StoreEngine::Sled, 1);
        fs::write(dir.path().join("format"), text).unwrap();
        let before = files(dir.path());
        assert!(matches!(open(dir.path()), Err(StoreError::Damaged { key: None, .. })), "{text:?}");
        assert_eq!(files(dir.path()), before);
    }
}

#[test]
fn a_foreign_directory_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("holiday.jpg"), "sun").unwrap();

    let refused = open(dir.path()).unwrap_err();

    assert!(
        matches!(&refused, StoreError::ForeignDirectory { entry, .. } if entry == "holiday.jpg"),
        "{refused:?}"
    );
    assert_eq!(files(dir.path()).into_keys().collect::<Vec<_>>(), ["holiday.jpg"]);
}

#[test]
fn a_path_that_is_a_file_is_an_io_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    fs::write(&path, "a file").unwrap();
    assert!(matches!(open(&path), Err(StoreError::Io { .. })));
}

#[test]
fn interrupted_creation_is_completed() {
    with_each(|engine| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("lock"), "").unwrap();
        fs::write(dir.path().join(MARK_FILE), "half").unwrap();
        fs::write(dir.path().join("format.new"), "drift").unwrap();

        let mut store = create(dir.path(), engine).unwrap();

        put(&mut store, "till-1", b"open");
        store.close().unwrap();
        let format = fs::read_to_string(dir.path().join("format")).unwrap();
        assert_eq!(format, format!("driftless store format {}\ngeneration 1\n", engine.format()));
    });
}

/// A process was killed after it created the store, while redb was creating its file.
#[test]
fn half_created_database_is_recreated() {
    let dir = tempfile::tempdir().unwrap();
    drop(StoreDirectory::claim(dir.path(), StoreEngine::Redb).unwrap());
    fs::write(current_generation_dir(dir.path()).join("records.redb.new"), [0; 9_000]).unwrap();

    let mut store = open(dir.path()).unwrap();

    put(&mut store, "till-1", b"open");
    store.flush().unwrap();
    assert!(!current_generation_dir(dir.path()).join("records.redb.new").exists());
}

/// After a crash the mark lags behind the flush count, which is not a loss.
#[test]
fn a_store_that_was_never_closed_opens_again() {
    with_each(|engine| {
        let (dir, mut store) = new(engine);
        fill(&mut store, 0..20);
        let image = copy(dir.path());
        drop(store);

        assert_filled(&open(image.path()).unwrap(), 20);
    });
}

#[test]
fn pieces_of_replaced_values_are_removed() {
    with_each(|engine| {
        let (_dir, mut store) = new(engine);
        for bytes in [100_000, 20_000, 50_000, 5, 30_000] {
            put(&mut store, "catalog", &vec![1; bytes]);
        }
        assert_eq!(entries(&store), 1 + usize::from(record::pieces(30_000)));

        let mut batch = WriteBatch::default();
        batch.delete("catalog");
        store.apply(batch).unwrap();

        assert_eq!(entries(&store), 0);
    });
}

#[test]
fn the_size_on_disk_covers_the_values() {
    with_each(|engine| {
        let dir = filled_store(engine, 100);
        let space = open(dir.path()).unwrap().space();
        let values: u64 = (0..100).map(|number| value(number).len() as u64).sum();
        assert!((values..values * 4).contains(&space.disk_bytes), "{space:?}");
    });
}

/// Runs a test with each engine, and prints the name of the engine for the report of a failure.
fn with_each(test: impl Fn(StoreEngine)) {
    for engine in StoreEngine::ALL {
        eprintln!("with {engine}");
        test(engine);
    }
}

/// Opens a store with the engine that it already uses.
fn open(dir: &Path) -> Result<DiskStore, StoreError> {
    DiskStore::open(dir, DiskOptions::default())
}

fn create(dir: &Path, engine: StoreEngine) -> Result<DiskStore, StoreError> {
    DiskStore::open(dir, DiskOptions { engine: Some(engine), ..DiskOptions::default() })
}

fn new(engine: StoreEngine) -> (TempDir, DiskStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = create(dir.path(), engine).unwrap();
    (dir, store)
}

/// Returns a closed store with `records` values and one flush for each.
fn filled_store(engine: StoreEngine, records: usize) -> TempDir {
    let (dir, mut store) = new(engine);
    fill(&mut store, 0..records);
    store.close().unwrap();
    dir
}

/// Writes values with one flush for each.
fn fill(store: &mut DiskStore, records: Range<usize>) {
    for number in records {
        put(store, &format!("till-{number}"), &value(number));
        store.flush().unwrap();
    }
}

fn assert_filled(store: &DiskStore, records: usize) {
    for number in 0..records {
        assert!(
            store.get(format!("till-{number}").as_bytes()).unwrap() == Some(value(number)),
            "till-{number}"
        );
    }
}

fn value(number: usize) -> Vec<u8> {
    format!("{{\"till\":{number}}}").repeat(1 + number * 13).into_bytes()
}

fn put(store: &mut DiskStore, key: &str, value: &[u8]) {
    let mut batch = WriteBatch::default();
    batch.put(key, value);
    store.apply(batch).unwrap();
}

/// Writes an entry directly into the engine.
fn insert(store: &mut DiskStore, entry_key: Vec<u8>, value: Vec<u8>) {
    store.current.apply(&[(entry_key, Some(value))], &[]).unwrap();
}

/// Counts the heads and pieces.
fn entries(store: &DiskStore) -> usize {
    let mut entries =
        store.current.entries(record::head_key(b"")..vec![u8::MAX], ScanOrder::Ascending).unwrap();
    std::iter::from_fn(|| entries.next().unwrap()).count()
}

/// Returns the directory of the current generation.
fn current_generation_dir(dir: &Path) -> PathBuf {
    let format = fs::read_to_string(dir.join("format")).unwrap();
    dir.join(format.lines().nth(1).unwrap().replace(' ', "."))
}

fn copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    copy_into(from, to.path());
    to
}

fn copy_into(from: &Path, to: &Path) {
    for (name, bytes) in files(from) {
        let path = to.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

/// Returns all files in a directory tree.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(within) = dirs.pop() {
        for path in fs::read_dir(within).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                dirs.push(path);
            } else {
                let name = path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned();
                found.insert(name, fs::read(&path).unwrap());
            }
        }
    }
    found
}
