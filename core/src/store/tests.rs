//! Tests of batches, and model-based tests of every store implementation.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

#[test]
fn a_batch_counts_the_bytes_of_its_final_changes() {
    let mut batch = WriteBatch::default();
    batch.put("till-1", "open");
    batch.put("till-1", "shut down");
    batch.delete("till-2");
    batch.delete("till-2");

    assert_eq!((batch.len(), batch.bytes()), (2, 6 + 9 + 6));
    let changes: Vec<_> = batch.changes().collect();
    assert_eq!(changes, [(&b"till-1"[..], Some(&b"shut down"[..])), (b"till-2", None)]);
}

#[test]
fn the_end_of_a_prefix_follows_every_key_with_that_prefix() {
    assert_eq!(prefix_end(b"ab").unwrap(), b"ac");
    assert_eq!(prefix_end(b"a\xff\xff").unwrap(), b"b");
    assert_eq!(prefix_end(b"\xff\xff"), None);
    assert_eq!(prefix_end(b""), None);
}

#[test]
fn errors_include_the_key_and_a_remedy() {
    let damaged = StoreError::Damaged { key: Some(b"till\0\x01".to_vec()), reason: "gone".into() };
    assert_eq!(damaged.to_string(), r#"stored state is damaged at key "till\x00\x01": gone"#);
    let locked = StoreError::Locked { dir: "/srv/store".into(), holder: Some(7) };
    assert!(locked.to_string().starts_with("/srv/store is in use by process 7; is a daemon running"));
}

/// One step of a generated history.
#[derive(Debug, Clone)]
enum StoreAction {
    Apply(Vec<(Vec<u8>, Option<Value>)>),
    Flush,
    FlushAndReopen,
    Scan { start: Vec<u8>, end: Vec<u8>, order: ScanOrder, entries: usize },
}

/// A value described by its first byte and its length, so that failures print short.
#[derive(Debug, Clone, Copy)]
struct Value {
    first: u8,
    bytes: usize,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(256)))]
    #[test]
    fn memory_matches_the_model(steps in history(40)) {
        check_against_model(steps, MemoryStore::new(), |mut store| {
            store.crash();
            store
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::cases(24)))]
    #[test]
    fn files_match_the_model(steps in history(25)) {
        for engine in StoreEngine::ALL {
            let dir = tempfile::tempdir().unwrap();
            let options = DiskOptions { engine: Some(engine), ..DiskOptions::default() };
            let open = || DiskStore::open(dir.path(), options.clone()).unwrap();
            check_against_model(steps.clone(), open(), |store| {
                store.close().unwrap();
                open()
            });
            let blobs = std::fs::read_dir(dir.path().join("generation.1/blobs"));
            prop_assert_eq!(blobs.map_or(0, Iterator::count), 0);
        }
    }
}

/// Runs a history on a store and on the model, and compares every result.
fn check_against_model<S: Store>(steps: Vec<StoreAction>, mut store: S, mut reopen: impl FnMut(S) -> S) {
    let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    for step in steps {
        match step {
            StoreAction::Apply(changes) => {
                let mut batch = WriteBatch::default();
                for (key, value) in changes {
                    match value.map(Value::to_bytes) {
                        Some(value) => {
                            batch.put(key.clone(), value.clone());
                            model.insert(key, value);
                        }
                        None => {
                            batch.delete(key.clone());
                            model.remove(&key);
                        }
                    }
                }
                store.apply(batch).unwrap();
            }
            StoreAction::Flush => store.flush().unwrap(),
            StoreAction::FlushAndReopen => {
                store.flush().unwrap();
                store = reopen(store);
            }
            StoreAction::Scan { start, end, order, entries } => {
                compare_scan(&store, &model, (&start, &end), order, entries);
            }
        }
        for (key, value) in &model {
            assert!(store.get(key).unwrap().as_ref() == Some(value), "value of {key:?}");
        }
    }
    compare_scan(&store, &model, (b"", b"\xff"), ScanOrder::Ascending, usize::MAX);
}

fn compare_scan(
    store: &impl Store,
    model: &BTreeMap<Vec<u8>, Vec<u8>>,
    (start, end): (&[u8], &[u8]),
    order: ScanOrder,
    entries_max: usize,
) {
    let mut expected: Vec<_> =
        model.iter().filter(|(key, _)| start <= key.as_slice() && key.as_slice() < end).collect();
    if order == ScanOrder::Descending {
        expected.reverse();
    }
    expected.truncate(entries_max);
    let mut seen = Vec::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        seen.push((key.to_vec(), value.to_vec()));
        if seen.len() < entries_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    store.scan(start, end, order, visit).unwrap();
    assert!(seen.iter().map(|(key, value)| (key, value)).eq(expected), "scan {start:?}..{end:?} {order:?}");
}

impl Value {
    fn to_bytes(self) -> Vec<u8> {
        (0..self.bytes).map(|at| self.first ^ (at ^ (at >> 8)) as u8).collect()
    }
}

fn history(steps_max: usize) -> impl Strategy<Value = Vec<StoreAction>> {
    let changes = prop::collection::vec((key(), prop::option::weighted(0.7, value())), 0..8);
    let order = prop_oneof![Just(ScanOrder::Ascending), Just(ScanOrder::Descending)];
    let step = prop_oneof![
        6 => changes.prop_map(StoreAction::Apply),
        1 => Just(StoreAction::Flush),
        1 => Just(StoreAction::FlushAndReopen),
        3 => (key(), key(), order, 1_usize..6)
            .prop_map(|(start, end, order, entries)| StoreAction::Scan { start, end, order, entries }),
    ];
    prop::collection::vec(step, 1..steps_max)
}

/// Generates few and nested keys, so that changes collide.
fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![Just(0), Just(1), Just(2), Just(b'a'), Just(0xfe)], 0..4)
}

/// Generates lengths around the point where a store splits records, and far above it.
fn value() -> impl Strategy<Value = Value> {
    let bytes = prop_oneof![4 => 0_usize..40, 2 => 5_090_usize..5_120, 1 => 10_000_usize..10_500, 1 => 40_000_usize..41_000];
    (any::<u8>(), bytes).prop_map(|(first, bytes)| Value { first, bytes })
}
