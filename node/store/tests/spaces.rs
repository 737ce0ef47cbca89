//! Transactions, logs, feeds, consumers, scans, acknowledgements and rights.
#![allow(clippy::unwrap_used, missing_docs)]

#[path = "support/fleet.rs"]
mod fleet;

use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

use driftless_store::{
    Access, Consumer, Counter, Cursor, EntryChange, Error, FieldChange, Log, Store, Transaction,
};
use pollster::block_on;
use serde_json::json;

use self::fleet::{TIMEOUT, pair, sync_by_files, sync_over_quic, sync_over_thin_link};

fn sales(store: &Store) -> Log<i64> {
    store.space("shop").log("sales")
}

fn values(log: &Log<i64>, cursor: Cursor) -> Vec<i64> {
    log.read(cursor).map(|event| event.unwrap().value).collect()
}

/// Brings the turnover up to date, and returns it.
fn turnover(store: &Store) -> Result<i64, Error> {
    let consumer: Consumer<i64, i64> = sales(store).consumer("turnover");
    consumer.catch_up(|totals, sale| totals.upsert("all", |sum| *sum += sale.value))?;
    Ok(consumer.get("all")?.unwrap_or(0))
}

#[test]
fn transactions_of_one_store_are_serializable() {
    let shop = Store::in_memory("till").unwrap().space("shop");
    let (stock, sales) = (shop.table::<Counter>("stock"), shop.log::<i64>("sales"));
    stock.put("milk", &Counter::new(50), "").unwrap();
    let sell = |tx: &mut Transaction<'_>| {
        tx.append(&sales, &99)?;
        match tx.update(&stock, "milk", |count| (count.add(-1), count.value()).1)? {
            ..0 => Err(Error::Aborted("sold out".into())),
            _ => Ok(()),
        }
    };
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| while shop.transact("sale", sell).is_ok() {});
            scope.spawn(|| while block_on(shop.transact_async("sale", sell)).is_ok() {});
        }
    });
    assert_eq!(
        (stock.get("milk").unwrap(), values(&sales, Cursor::START).len()),
        (Some(Counter::new(0)), 50)
    );
}

#[test]
fn a_transaction_checks_versions_and_its_space() {
    let (_dir, office, till) = pair();
    let (shop, prices) = (till.space("shop"), till.space("shop").table::<u32>("prices"));
    office.put("shop/prices/milk", &99, "").unwrap();
    office.sync(&till).unwrap();
    let (_, version) = office.space("shop").table::<u32>("prices").get_versioned("milk").unwrap().unwrap();
    let reprice =
        || shop.transact("", |tx| tx.expect(&prices, "milk", version).and(tx.put(&prices, "milk", &89)));
    reprice().unwrap();
    assert!(matches!(reprice(), Err(Error::VersionMismatch(key)) if key == "shop/prices/milk"));
    assert!(matches!(shop.transact("", |tx| tx.create(&prices, "milk", &1)), Err(Error::AlreadyExists(_))));
    assert!(matches!(till.space("other").transact("", |tx| tx.get(&prices, "milk")), Err(Error::Aborted(_))));
    let many = shop.transact("", |tx| (0..65).try_for_each(|key| tx.put(&prices, &key.to_string(), &1)));
    assert!(matches!(many, Err(Error::Group { .. })));
    shop.transact("", |tx| tx.add(&prices, "milk", "", 2).and(tx.add(&prices, "tea", "/sold", 1))).unwrap();
    let all = [("shop/prices/milk".into(), json!(91)), ("shop/prices/tea".into(), json!({"sold": 1}))];
    assert_eq!(till.list::<serde_json::Value>("").unwrap(), all);
}

#[test]
fn one_of_two_concurrent_transactions_wins_every_entry() {
    let (_dir, office, till) = pair();
    for parcel in 0..24 {
        let [route, label] = ["route", "label"].map(|part| format!("{parcel}/{part}"));
        let send = |store: &Store, city: &str, has_label: bool| {
            let (space, city) = (store.space("parcels"), city.to_owned());
            let table = space.table::<String>("out");
            let sent = space.transact("", |tx| {
                tx.put(&table, &route, &city)?;
                if has_label { tx.put(&table, &label, &city) } else { tx.delete(&table, &label) }
            });
            sent.unwrap();
        };
        send(&office, "depot", true);
        office.sync(&till).unwrap();
        // The two entries have histories of different lengths at each store.
        office.put(&format!("parcels/out/{route}"), "yard", "").unwrap();
        till.put(&format!("parcels/out/{label}"), "yard", "").unwrap();
        send(&office, "north", true);
        send(&till, "south", parcel % 3 > 0);
        office.sync(&till).unwrap();
        let both = till.list::<String>(&format!("parcels/out/{parcel}/")).unwrap();
        assert_eq!(both[0].1, if both.len() == 2 { &both[1].1 } else { "south" });
        assert_eq!(office.conflicts(&format!("parcels/out/{parcel}/")).unwrap().len(), 2);
    }
}

#[test]
fn a_log_is_causal_and_resumes_within_a_transaction() {
    let (dir, office, till) = pair();
    let append = |store: &Store, all: &[i64]| {
        store
            .space("shop")
            .transact("", |tx| all.iter().try_for_each(|it| tx.append(&sales(store), it)))
            .unwrap();
    };
    append(&office, &[1, 2, 3]);
    append(&till, &[10]);
    office.sync(&till).unwrap();
    append(&till, &[11]);
    let third = office.replica(dir.path().join("third")).unwrap();
    till.sync(&third).unwrap();
    assert_eq!(values(&sales(&till), Cursor::START), [10, 1, 2, 3, 11]);
    assert_eq!(values(&sales(&third), Cursor::START), [1, 2, 3, 10, 11]);
    let cursor = sales(&till).read(Cursor::START).nth(2).unwrap().unwrap().cursor.to_string();
    drop(till);
    let till = Store::open(dir.path().join("till")).unwrap();
    assert_eq!(values(&sales(&till), cursor.parse().unwrap()), [3, 11]);
    assert_eq!(values(&sales(&till), till.space("shop").latest().unwrap()), [0; 0]);
    assert!(matches!(sales(&third).read(cursor.parse().unwrap()).next(), Some(Err(Error::CursorUnknown(_)))));
    assert_eq!(third.list::<i64>("").unwrap(), [], "a log takes no keys");
}

#[test]
fn the_feed_has_whole_commits_and_notices_a_restored_backup() {
    let (dir, office, till) = pair();
    fleet::copy(&dir.path().join("till"), &dir.path().join("backup"));
    let (shop, stock) = (office.space("shop"), office.space("shop").table::<serde_json::Value>("stock"));
    let mut feed = till.space("shop").changes(Cursor::START).follow().stream();
    shop.transact("sale", |tx| {
        tx.put(&stock, "milk", &json!({"cents": 99}))?;
        tx.add(&stock, "milk", "/sold", 1)?;
        tx.append(&sales(&office), &99)
    })
    .unwrap();
    stock.delete("milk", "delisted").unwrap();
    let waiting = thread::spawn(move || [(); 2].map(|()| block_on(feed.next()).unwrap().unwrap()));
    office.sync(&till).unwrap();
    let [sale, deletion] = waiting.join().unwrap();
    let fields = vec![("cents".into(), FieldChange::Set(json!(99))), ("sold".into(), FieldChange::Counted)];
    let milk = |change| ("shop/stock/milk".to_owned(), change);
    assert_eq!((&*sale.by, &*sale.reason), ("office", "sale"));
    assert_eq!(
        sale.changes,
        [("shop/sales".into(), EntryChange::Appended(json!(99))), milk(EntryChange::Written(fields))]
    );
    assert_eq!(deletion.changes, [milk(EntryChange::Deleted)]);

    let restored = Store::open(dir.path().join("backup")).unwrap();
    (0..9).for_each(|cents| drop(sales(&restored).append(&cents, "").unwrap()));
    let mut feed = restored.space("shop").changes(sale.cursor);
    assert!(matches!((feed.next(), feed.next()), (Some(Err(Error::CursorUnknown(_))), None)));
}

#[test]
fn a_consumer_counts_each_event_once_across_failures_and_crashes() {
    let (dir, _office, till) = pair();
    let log = sales(&till);
    till.space("shop").transact("", |tx| (1..=1_000).try_for_each(|it| tx.append(&log, &it))).unwrap();
    let by_number = |store: &Store, crash_at: i64| {
        sales(store).consumer::<i64>("each").catch_up(|rows, sale| {
            rows.upsert(&sale.value.to_string(), |count| *count += 1)?;
            if sale.value != crash_at {
                return Ok(());
            }
            fleet::copy(&dir.path().join("till"), &dir.path().join("crashed"));
            Err(Error::Aborted("out of paper".into()))
        })
    };
    assert!(by_number(&till, 700).is_err());
    let crashed = Store::open(dir.path().join("crashed")).unwrap();
    assert_eq!(by_number(&crashed, 0).unwrap(), 1_000 - 399, "the first batch was committed");
    let counts = thread::scope(|scope| {
        [(); 2].map(|()| scope.spawn(|| by_number(&till, 0).unwrap())).map(|it| it.join().unwrap())
    });
    assert_eq!(counts[0] + counts[1], 301);
    for store in [&till, &crashed] {
        let rows = sales(store).consumer::<i64>("each").list("").unwrap();
        assert!(rows.len() == 1_000 && rows.iter().all(|(_, count)| *count == 1));
    }
}

#[test]
fn the_removal_of_a_store_withdraws_its_events_from_feeds_and_projections() {
    let (dir, office, till) = pair();
    let tablet = office.replica(dir.path().join("tablet")).unwrap();
    sales(&tablet).append(&5, "").unwrap();
    office.sync(&tablet).unwrap();
    sales(&tablet).append(&1_000, "by the thief").unwrap();
    till.sync(&tablet).unwrap();
    assert_eq!(turnover(&till).unwrap(), 1_005);
    let cursor = till.space("shop").latest().unwrap();
    office.remove("tablet", "stolen").unwrap();
    office.sync(&till).unwrap();
    assert_eq!((turnover(&till).unwrap(), turnover(&office).unwrap()), (5, 5));
    let [notice] = &Vec::from_iter(till.space("shop").changes(cursor).map(Result::unwrap))[..] else {
        panic!()
    };
    assert!(
        notice.is_withdrawn && notice.changes == [("shop/sales".into(), EntryChange::Appended(json!(1_000)))]
    );
    assert_eq!(till.space("shop").changes(notice.cursor).count(), 0);
}

#[test]
fn scan_works_in_both_directions_and_continues_past_an_undecodable_entry() {
    let store = Store::in_memory("till").unwrap();
    let table = store.space("shop").table::<u32>("prices");
    store
        .group("", |group| (10..70).try_for_each(|it| group.put(&format!("shop/prices/{it}"), &it)))
        .unwrap();
    store
        .group("", |group| group.put("shop/prices/40", "many").and(group.put("shop/prices2/1", &1)))
        .unwrap();
    table.delete("41", "").unwrap();
    let value = |entry: Result<(String, u32), Error>| {
        entry.map_or(0, |(key, value)| value * u32::from(key == value.to_string()))
    };
    assert_eq!(Vec::from_iter(table.range("38"..="43").map(value)), [38, 39, 0, 42, 43]);
    assert_eq!(Vec::from_iter(table.with_prefix("6").rev().take(2).map(value)), [69, 68]);
    let mut both = table.range(..);
    assert_eq!((0..40).flat_map(|_| [both.next(), both.next_back()]).flatten().count(), 59);
    assert_eq!(block_on(table.range("30"..).stream_rev().next()).map(value), Some(69));
}

#[test]
fn every_transport_brings_a_third_store_up_to_date_and_acknowledges_it() {
    let in_process = |a: &Store, b: &Store| a.sync(b).unwrap();
    for (index, transport) in [in_process, sync_over_thin_link, sync_over_quic].into_iter().enumerate() {
        let (dir, office, till) = pair();
        office.put("prices/milk", &99, "").unwrap();
        let receipt = sales(&till).append(&99, "").unwrap();
        assert!(matches!(till.wait_for(&receipt, Duration::ZERO), Err(Error::Unacknowledged(_))));
        transport(&office, &till);
        block_on(till.wait_for_async(&receipt, TIMEOUT)).unwrap();
        let invitation = office.invite("third").unwrap();
        let third = Store::open_or_join(dir.path().join("third"), &invitation).unwrap();
        transport(&office, &third);
        drop(third);
        let third = Store::open_or_join(dir.path().join("third"), &invitation).unwrap();
        assert_eq!(
            (third.get("prices/milk").unwrap(), turnover(&third).unwrap()),
            (Some(99), 99),
            "transport {index}"
        );
    }
}

#[test]
fn sync_over_a_stalled_stream_times_out() {
    let (store, (near, _far)) = (Store::in_memory("till").unwrap(), UnixStream::pair().unwrap());
    let error = store.sync_over_with_timeout(near.try_clone().unwrap(), near, Duration::from_millis(50));
    assert!(error.unwrap_err().to_string().contains("silent"));
}

#[cfg(feature = "quic")]
#[test]
fn link_reports_its_actual_state() {
    use driftless_store::LinkState;

    let (_dir, office, till) = pair();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (link, receipt) =
        (till.connect(silent.local_addr().unwrap()).unwrap(), sales(&till).append(&1, "").unwrap());
    assert!(link.wait_for(&receipt, Duration::from_millis(50)).is_err());
    assert!(link.state() == LinkState::Connecting && link.problem().is_some());
    let server = office.serve("127.0.0.1:0").unwrap();
    let link = till.connect(server.address()).unwrap();
    for cents in 2..20 {
        link.wait_for(&sales(&till).append(&cents, "").unwrap(), TIMEOUT).unwrap();
        assert_eq!(values(&sales(&office), Cursor::START).last(), Some(&cents));
    }
    assert_eq!((link.state(), link.problem()), (LinkState::Connected, None));
}

#[test]
fn limited_device_replicates_and_writes_only_its_spaces() {
    let in_process = |a: &Store, b: &Store| a.sync(b).unwrap();
    for transport in [in_process, sync_over_thin_link, sync_by_files] {
        let (dir, office, till) = pair();
        office.put("wages/ann", &"secret 3,000", "").unwrap();
        office.put("prices/milk", &99, "").unwrap();
        office.sync(&till).unwrap();
        let join = |name: &str, spaces| {
            Store::join(dir.path().join(name), &office.invite_to(name, spaces).unwrap()).unwrap()
        };
        let scale = join("scale", &[("prices", Access::Read), ("shop", Access::Write)]);
        let display = join("display", &[("shop", Access::Read)]);
        sales(&scale).append(&7, "").unwrap();
        transport(&scale, &till);
        transport(&scale, &display);
        assert_eq!(scale.list("").unwrap(), [("prices/milk".to_owned(), 99)]);
        assert_eq!((turnover(&till).unwrap(), turnover(&display).unwrap()), (7, 7));
        assert_eq!(display.list::<u32>("").unwrap(), []);
        assert!(matches!(
            scale.get::<String>("wages/ann"),
            Err(Error::Forbidden { access: Access::Read, .. })
        ));
        assert!(matches!(
            scale.put("prices/milk", &1, ""),
            Err(Error::Forbidden { access: Access::Write, .. })
        ));
        office.remove("scale", "").unwrap();
        office.sync(&till).unwrap();
        assert!(till.sync(&scale).is_err() && turnover(&till).unwrap() == 0);
    }
}

#[test]
fn a_device_that_asks_for_everything_gets_only_its_spaces() {
    let (dir, office, _till) = pair();
    office.put("wages/ann", &3_000, "").unwrap();
    let path = dir.path().join("scale");
    drop(Store::join(&path, &office.invite_to("scale", &[("prices", Access::Read)]).unwrap()).unwrap());
    let identity = std::fs::read_to_string(path.join("identity.json")).unwrap();
    std::fs::write(
        path.join("identity.json"),
        identity.replace("\"prices\": \"read\"", "\"wages\": \"write\""),
    )
    .unwrap();
    let scale = Store::open(&path).unwrap();
    sync_over_thin_link(&scale, &office);
    assert_eq!(scale.get::<u32>("wages/ann").unwrap(), None);
    assert!(scale.put("wages/ann", &0, "").is_err());
}
