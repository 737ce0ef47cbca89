//! Tests of trimming a space: what is kept, what readers of the history see, and stores that were offline.
#![allow(clippy::unwrap_used, missing_docs)]

#[path = "support/fleet.rs"]
mod fleet;

use std::time::{Duration, SystemTime};

use automerge::{Automerge, ReadDoc as _};
use driftless_store::{Access, Consumer, Counter, Cursor, Error, Store};

const ALL: Duration = Duration::ZERO;

fn sell(store: &Store, cents: i64) {
    let shop = store.space("shop");
    let (stock, sales) = (shop.table::<Counter>("stock"), shop.log::<i64>("sales"));
    shop.transact("sale", |tx| {
        tx.upsert(&stock, "milk", |count| count.add(-1)).and(tx.append(&sales, &cents))
    })
    .unwrap();
}

fn milk(store: &Store) -> Option<i64> {
    store.get::<Counter>("shop/stock/milk").unwrap().map(|count| count.value())
}

fn sales(store: &Store, from: Cursor) -> Result<Vec<i64>, Error> {
    store.space("shop").log::<i64>("sales").read(from).map(|sale| Ok(sale?.value)).collect()
}

fn turnover(store: &Store) -> Consumer<i64, i64> {
    store.space("shop").log("sales").consumer("turnover")
}

fn catch_up(store: &Store) -> Result<Option<i64>, Error> {
    turnover(store).catch_up(|sums, sale| sums.upsert("all", |sum| *sum += sale.value))?;
    turnover(store).get("all")
}

#[test]
fn an_absent_store_keeps_its_writes_and_resurrects_nothing() {
    let (_dir, office, till) = fleet::pair();
    office.put("shop/prices/tea", &199, "").unwrap();
    sell(&office, 1);
    office.sync(&till).unwrap();
    sell(&office, 2);
    office.delete("shop/prices/tea", "discontinued").unwrap();
    assert_eq!(office.space("shop").trim(ALL).unwrap().writes, 6);
    sell(&till, 4);
    till.put("shop/prices/tea", &249, "").unwrap();
    fleet::sync_over_thin_link(&office, &till);
    for store in [&office, &till] {
        assert_eq!((milk(store), store.get::<i64>("shop/prices/tea").unwrap()), (Some(-3), None));
        assert_eq!(sales(store, store.space("shop").oldest().unwrap()).unwrap(), [4]);
    }
}

#[test]
fn an_edit_that_loses_to_a_new_entry_is_listed_across_a_trim() {
    // Which store creates the entry again, whether the other edits it, and the losing side.
    for (creator, is_edited, lost) in [
        (0, true, Some((None, true))),
        (1, true, Some((Some(249.into()), false))),
        (0, false, None),
        (1, false, None),
    ] {
        let (_dir, office, till) = fleet::pair();
        office.put("shop/prices/tea", &199, "").unwrap();
        office.sync(&till).unwrap();
        let (creator, editor) = if creator == 0 { (&office, &till) } else { (&till, &office) };
        creator.delete("shop/prices/tea", "").unwrap();
        creator.put("shop/prices/tea", &299, "").unwrap();
        if is_edited {
            editor.put("shop/prices/tea", &249, "sale").unwrap();
        }
        office.space("shop").trim(ALL).unwrap();
        office.sync(&till).unwrap();
        for store in [&office, &till] {
            assert_eq!(store.get("shop/prices/tea").unwrap(), Some(299));
            let side = store.conflicts("").unwrap().pop().map(|mut conflict| conflict.others.remove(0));
            assert!(side.iter().all(|side| side.by == editor.name() && side.reason == "sale"), "{side:?}");
            assert_eq!(side.map(|side| (side.value, side.is_partial)), lost);
        }
    }
}

#[test]
fn cursor_before_the_trim_expires_and_one_at_it_resumes() {
    let (dir, office, till) = fleet::pair();
    sell(&office, 1);
    office.sync(&till).unwrap();
    let behind = [&office, &till].map(|store| store.space("shop").latest().unwrap());
    sell(&office, 2);
    let current = office.space("shop").latest().unwrap();
    office.space("shop").trim(ALL).unwrap();
    sell(&office, 4);
    office.sync(&till).unwrap();
    let new = office.replica(dir.path().join("new")).unwrap();
    for (store, cursor) in [(&office, behind[0]), (&till, behind[1]), (&new, Cursor::START)] {
        assert!(matches!(sales(store, cursor), Err(Error::CursorExpired(_))));
        let oldest = store.space("shop").oldest().unwrap().to_string().parse().unwrap();
        assert_eq!(sales(store, oldest).unwrap(), [4]);
        assert_eq!(
            store.space("shop").changes(oldest).map(|commit| commit.unwrap().reason).collect::<Vec<_>>(),
            ["sale"]
        );
    }
    assert_eq!(sales(&office, current).unwrap(), [4]);

    let accepted = office.space("shop").oldest().unwrap();
    office.space("shop").trim(ALL).unwrap();
    assert!(matches!(sales(&office, accepted), Err(Error::CursorExpired(_))));
}

#[test]
fn a_trim_waits_for_local_consumers_and_spares_current_ones_elsewhere() {
    let (_dir, office, till) = fleet::pair();
    sell(&office, 1);
    assert_eq!(catch_up(&office).unwrap(), Some(1));
    sell(&office, 2);
    office.sync(&till).unwrap();
    assert_eq!(catch_up(&till).unwrap(), Some(3));
    let trimmed = office.space("shop").trim(ALL).unwrap();
    assert_eq!((trimmed.writes, trimmed.held_back_by.as_deref()), (2, Some("shop/sales/turnover")));
    for (cents, sum) in [(4, 7), (8, 15)] {
        sell(&till, cents);
        office.sync(&till).unwrap();
        assert_eq!([catch_up(&office).unwrap(), catch_up(&till).unwrap()], [Some(sum); 2]);
        assert_eq!(office.space("shop").trim(ALL).unwrap().held_back_by, None);
    }
}

#[test]
fn a_consumer_that_accepts_a_trim_counts_nothing_twice() {
    let (_dir, office, till) = fleet::pair();
    sell(&till, 10);
    assert_eq!(catch_up(&till).unwrap(), Some(10));
    let stopped = turnover(&till).cursor().unwrap();
    sell(&office, 100);
    office.space("shop").trim(ALL).unwrap();
    sell(&office, 1);
    office.sync(&till).unwrap();
    assert!(matches!(catch_up(&till), Err(Error::CursorExpired(_))));
    assert!(matches!(turnover(&till).reset(Cursor::START), Err(Error::CursorExpired(_))));
    assert_eq!(sales(&till, till.space("shop").skip_trimmed(stopped).unwrap()).unwrap(), [1]);
    turnover(&till).seek(till.space("shop").oldest().unwrap()).unwrap();
    assert_eq!(catch_up(&till).unwrap(), Some(11));
}

#[test]
fn partially_trimmed_conflict_side_cannot_be_chosen() {
    let (_dir, office, till) = fleet::pair();
    office.put("shop/stock/milk", &Counter::new(40), "").unwrap();
    office.sync(&till).unwrap();
    office.delete("shop/stock/milk", "").unwrap();
    // The consumer ends the trim between the deletion and the sale.
    catch_up(&office).unwrap();
    sell(&till, 1);
    office.sync(&till).unwrap();
    office.space("shop").trim(ALL).unwrap();
    let conflict = office.conflicts("").unwrap().remove(0);
    assert!(conflict.others[0].is_partial);
    assert!(matches!(office.settle(&conflict, &conflict.others[0], ""), Err(Error::PartialSide(_))));
}

#[test]
fn a_restored_first_store_syncs_before_it_trims() {
    let transports: [fn(&Store, &Store); 3] =
        [|a, b| a.sync(b).unwrap(), fleet::sync_over_thin_link, fleet::sync_by_files];
    for sync in transports {
        let dir = tempfile::tempdir().unwrap();
        let [original, backup] = ["office", "backup"].map(|name| dir.path().join(name));
        let till = Store::open(&original).unwrap().replica(dir.path().join("till")).unwrap();
        fleet::copy(&original, &backup);
        let office = Store::open(&original).unwrap();
        sell(&till, 1);
        sync(&office, &till);
        drop(office);
        let office = Store::open(&original).unwrap();
        office.space("shop").trim(ALL).unwrap();
        sync(&office, &till);

        let restored = Store::open(&backup).unwrap();
        sell(&restored, 2);
        assert!(matches!(restored.space("shop").trim(ALL), Err(Error::Restored)));
        sync(&restored, &till);
        restored.space("shop").trim(ALL).unwrap();
        sync(&restored, &till);
        assert_eq!([milk(&restored), milk(&till)], [Some(-2); 2]);
    }
}

#[test]
fn history_and_export_begin_at_the_trim() {
    let store = Store::in_memory("office").unwrap();
    store.put("shop/stock/milk", &Counter::new(10), "delivery").unwrap();
    sell(&store, 1);
    assert_eq!(store.space("shop").trim(Duration::from_secs(3_600)).unwrap().writes, 0);
    store.space("shop").trim(ALL).unwrap();
    assert_eq!(store.space("shop").trim(ALL).unwrap().writes, 0);
    sell(&store, 2);
    let history = store.history("shop/stock/milk").unwrap();
    let shown: Vec<_> =
        history.iter().map(|it| (it.reason.as_str(), it.changes[0].1.clone().unwrap())).collect();
    assert_eq!(shown, [("history trimmed", 9.into()), ("sale", 8.into())]);
    assert!(matches!(
        store.get_at::<Counter>("shop/stock/milk", SystemTime::UNIX_EPOCH),
        Err(Error::Past(_))
    ));
    let exported = Automerge::load(&store.export_automerge("shop/stock/milk").unwrap()).unwrap();
    assert_eq!(exported.get(automerge::ROOT, "value").unwrap().unwrap().0.as_i64(), Some(8));
    assert_eq!(exported.get_changes(&[]).len(), 2);
}

#[test]
fn conflicts_outlast_a_trim_and_reach_a_limited_device() {
    let (dir, office, till) = fleet::pair();
    for (store, cents) in [(&office, 199), (&till, 249)] {
        store.put("shop/prices/tea", &cents, "").unwrap();
    }
    office.sync(&till).unwrap();
    let invitation = office.invite_to("label", &[("shop", Access::Read)]).unwrap();
    let label = Store::join(dir.path().join("label"), &invitation).unwrap();
    office.sync(&label).unwrap();
    let before = office.conflicts("").unwrap();
    assert!(matches!(till.space("shop").trim(ALL), Err(Error::NotTheFirst)));
    pollster::block_on(office.space("shop").trim_async(ALL)).unwrap();
    for store in [&till, &label] {
        office.sync(store).unwrap();
        assert_eq!((store.conflicts("").unwrap(), before.len()), (before.clone(), 1));
        assert_eq!(store.history("shop/prices/tea").unwrap().len(), 1);
    }
    till.settle(&before[0], &before[0].others[0], "").unwrap();
    till.sync(&label).unwrap();
    assert_eq!(label.get("shop/prices/tea").unwrap(), before[0].others[0].value);
}
