//! Mistakes and their correction: deletions that are undone, edited words, and removed stores.
#![allow(clippy::unwrap_used, missing_docs)]

#[path = "support/fleet.rs"]
mod fleet;

use driftless_store::{Counter, Store, StoreEngine, Text};

const MILK: &str = "shop/stock/milk";

fn sell(store: &Store, count: i64) {
    store.update(MILK, "sale", |stock: &mut Counter| stock.add(-count)).unwrap();
}

/// Resolves the only conflict in favour of its losing side, and returns the stock.
fn keep_the_sales(store: &Store) -> Option<i64> {
    let conflicts = store.conflicts("").unwrap();
    assert_eq!(conflicts.iter().map(|conflict| conflict.others.len()).collect::<Vec<_>>(), [1]);
    store.settle(&conflicts[0], &conflicts[0].others[0], "").unwrap();
    assert_eq!(store.conflicts("").unwrap(), []);
    store.get(MILK).unwrap()
}

#[test]
fn restored_entry_includes_the_sales_of_all_tills() {
    let (dir, office, till) = fleet::pair();
    office.put(MILK, &Counter::new(40), "").unwrap();
    office.sync(&till).unwrap();
    let other = office.replica(dir.path().join("other")).unwrap();
    office.delete(MILK, "mistake").unwrap();
    for (till, count) in [(&till, 1), (&other, 5)] {
        sell(till, count);
    }
    [&till, &other].into_iter().for_each(|till| office.sync(till).unwrap());
    assert_eq!(keep_the_sales(&office), Some(34));
}

#[test]
fn sales_concurrent_with_a_deletion_and_its_undo_are_listed_as_a_conflict() {
    let (_dir, office, till) = fleet::pair();
    office.put(MILK, &Counter::new(40), "").unwrap();
    office.sync(&till).unwrap();
    sell(&till, 2);
    office.delete(MILK, "mistake").unwrap();
    office.put(MILK, &Counter::new(40), "undo").unwrap();
    office.sync(&till).unwrap();
    assert_eq!(office.conflicts("").unwrap(), till.conflicts("").unwrap());
    assert_eq!(keep_the_sales(&office), Some(38));
}

#[test]
fn corrections_of_neighbouring_words_keep_an_insertion_between_them() {
    let dir = tempfile::tempdir().unwrap();
    let office = Store::options().engine(StoreEngine::Redb).open(dir.path().join("office")).unwrap();
    office.put("notes/1", &Text::new("hello world"), "").unwrap();
    let till = office.replica(dir.path().join("till")).unwrap();
    office.update("notes/1", "", |text: &mut Text| text.set("Hello world!")).unwrap();
    till.update("notes/1", "", |text: &mut Text| text.insert_str(6, "wide ")).unwrap();
    office.sync(&till).unwrap();
    assert_eq!(till.get::<String>("notes/1").unwrap().unwrap(), "Hello wide world!");
    drop(till);
    assert!(Store::options().engine(StoreEngine::Sled).open(dir.path().join("till")).is_err());
}

#[cfg(feature = "quic")]
#[test]
fn a_removed_store_learns_why_its_link_is_down() {
    let (_dir, office, till) = fleet::pair();
    office.remove("till", "stolen").unwrap();
    assert_eq!(till.sync(&office).unwrap_err().to_string(), "the store till was removed from this fleet");
    let address = office.serve("127.0.0.1:0").unwrap().address();
    let _server = office.serve(address).unwrap();
    let link = till.connect(address).unwrap();
    while link.state() == driftless_store::LinkState::Connecting || link.problem().is_none() {
        std::thread::park_timeout(std::time::Duration::from_millis(5));
    }
    assert!(link.problem().unwrap().contains("was removed"), "{:?}", link.state());
}
