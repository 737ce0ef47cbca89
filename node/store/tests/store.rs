//! The store as a program uses it: on a disk, in several threads, and in several replicas.
#![allow(clippy::unwrap_used, missing_docs)]

use std::collections::BTreeMap;
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::SystemTime;

use driftless_store::{Counter, Error, List, Set, Store};
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Till {
    replicas: u32,
    greeting: Option<String>,
    sales: Counter,
    tags: Set<String>,
    tasks: List<Task>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Task {
    title: String,
    is_done: bool,
}

fn task(title: &str) -> Task {
    Task { title: title.into(), is_done: false }
}

fn pair() -> (tempfile::TempDir, Store, Store) {
    let dir = tempfile::tempdir().unwrap();
    let shop = Store::open(dir.path().join("shop")).unwrap();
    shop.put("tills/17", &Till { replicas: 2, ..Till::default() }, "opening day").unwrap();
    let copy = shop.replica(dir.path().join("copy")).unwrap();
    (dir, shop, copy)
}

#[test]
fn write_survives_reopening_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let till = Till { replicas: 2, greeting: Some("Grüezi".into()), ..Till::default() };
    let store = Store::open(dir.path()).unwrap();
    store.put("tills/17", &till, "").unwrap();
    store.put("tills/18", &till, "").unwrap();
    store.delete("tills/18", "closed").unwrap();
    assert!(matches!(Store::open(dir.path()), Err(Error::Disk(_))), "one process at a time");
    drop(store);
    let store = Store::open(dir.path()).unwrap();
    assert_eq!(store.get("tills/17").unwrap(), Some(till.clone()));
    assert_eq!(store.list::<Till>("tills/").unwrap(), [("tills/17".to_owned(), till)]);
    assert_eq!(store.history("tills/18").unwrap().len(), 2);
}

#[test]
fn concurrent_changes_merge_across_fields_and_conflict_within_one() {
    let (_dir, shop, copy) = pair();
    let saturday = copy.on_behalf_of("ann");
    saturday.update("tills/17", "Saturdays", |till: &mut Till| till.replicas = 3).unwrap();
    shop.update("tills/17", "a sign", |till: &mut Till| till.greeting = Some("Hello".into())).unwrap();
    shop.update("tills/17", "a test", |till: &mut Till| till.replicas = 1).unwrap();
    shop.sync(&copy).unwrap();
    let merged = shop.get::<Till>("tills/17").unwrap().unwrap();
    assert_eq!(copy.get("tills/17").unwrap(), Some(merged.clone()));
    assert_eq!(merged.greeting.as_deref(), Some("Hello"));
    let conflicts = copy.conflicts("tills/").unwrap();
    let [conflict] = &conflicts[..] else { panic!("{conflicts:?}") };
    assert_eq!((conflict.key.as_str(), conflict.field.as_str()), ("tills/17", "replicas"));
    let mut sides: Vec<_> = [&conflict.shown, &conflict.others[0]]
        .map(|side| (side.by.clone(), side.value.clone().unwrap()))
        .into();
    sides.sort_by_key(|side| side.0.clone());
    assert_eq!(sides, [("ann".to_owned(), json!(3)), ("shop".to_owned(), json!(1))]);

    copy.settle(conflict, &conflict.others[0], "agreed by phone").unwrap();
    copy.sync(&shop).unwrap();
    let settled = shop.get::<Till>("tills/17").unwrap().unwrap();
    assert_eq!(Some(json!(settled.replicas)), conflict.others[0].value);
    assert_eq!((shop.conflicts("").unwrap(), copy.conflicts("").unwrap()), (vec![], vec![]));
}

#[test]
fn counters_sets_and_lists_keep_concurrent_changes() {
    let (_dir, shop, copy) = pair();
    shop.update("tills/17", "", |till: &mut Till| {
        till.tags = ["a", "b"].map(str::to_owned).into_iter().collect();
        till.tasks = ["sweep", "count"].map(task).into_iter().collect();
        till.sales.add(10);
    })
    .unwrap();
    shop.sync(&copy).unwrap();
    shop.update("tills/17", "", |till: &mut Till| {
        till.sales.add(5);
        till.tags.remove("a");
        till.tasks.push(task("lock"));
        till.tasks.get_mut(0).unwrap().is_done = true;
    })
    .unwrap();
    copy.update("tills/17", "", |till: &mut Till| {
        till.sales.add(-3);
        till.tags.insert("c".into());
        till.tasks.insert(1, task("call"));
        till.tasks.remove(2);
    })
    .unwrap();
    shop.sync(&copy).unwrap();
    let till = copy.get::<Till>("tills/17").unwrap().unwrap();
    assert_eq!(till.sales.value(), 12);
    assert!(till.tags.iter().eq(["b", "c"]));
    let titles: Vec<_> = till.tasks.iter().map(|task| (task.title.as_str(), task.is_done)).collect();
    assert_eq!(titles, [("sweep", true), ("call", false), ("lock", false)]);
    assert_eq!(serde_json::to_value(&till).unwrap()["sales"], json!(12), "elsewhere it is a number");
}

#[test]
fn no_update_of_any_thread_is_lost() {
    let store = Store::in_memory("shop").unwrap();
    store.put("stats/visits", &0, "").unwrap();
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                (0..20).for_each(|_| store.update("stats/visits", "", |n: &mut u32| *n += 1).unwrap())
            });
        }
    });
    assert_eq!(store.get::<u32>("stats/visits").unwrap(), Some(160));
}

#[test]
fn a_group_is_written_as_a_whole_or_not_at_all() {
    let (_dir, shop, copy) = pair();
    shop.set_rule("accounts", |money: &i64| if *money < 0 { Err("no credit".into()) } else { Ok(()) });
    let transfer = |left: i64, right: i64| {
        shop.group("transfer", |group| {
            group.put("accounts/ann", &left)?;
            group.put("accounts/bob", &right)
        })
    };
    transfer(70, 30).unwrap();
    assert!(matches!(transfer(-10, 110), Err(Error::Refused { .. })));
    let missing = shop.group("", |group| {
        group.put("accounts/ann", &0)?;
        group.delete("accounts/eve")
    });
    assert!(matches!(missing, Err(Error::NotFound(key)) if key == "accounts/eve"));
    let elsewhere = shop.group("", |group| {
        group.put("accounts/ann", &0)?;
        group.put("others/ann", &0)
    });
    assert!(matches!(elsewhere, Err(Error::Group { .. })));
    shop.sync(&copy).unwrap();
    for store in [&shop, &copy] {
        let accounts: BTreeMap<String, i64> = store.list("accounts/").unwrap().into_iter().collect();
        assert_eq!(
            accounts,
            BTreeMap::from([("accounts/ann".to_owned(), 70), ("accounts/bob".to_owned(), 30)])
        );
    }
}

#[test]
fn group_accepts_large_entries_and_each_is_one_change() {
    let (_dir, shop, copy) = pair();
    let pages = |text: &str| -> Vec<(String, String)> {
        (0..20).map(|page| (format!("page-{page}"), text.repeat(10_000 / text.len()))).collect()
    };
    let catalogue = |text: &str| pages(text).into_iter().collect::<BTreeMap<String, String>>();
    let write = |names: &[&str]| {
        shop.group("new season", |group| {
            group.put("catalogues/current", &names[0])?;
            names.iter().try_for_each(|name| group.put(&format!("catalogues/{name}"), &catalogue(name)))
        })
    };
    write(&["spring", "summer"]).unwrap();
    let refused = write(&["autumn", "winter", "sale"]).unwrap_err().to_string();
    assert!(refused.contains("at most 64 writes and 507904 bytes"), "{refused}");
    shop.sync(&copy).unwrap();
    for store in [&shop, &copy] {
        assert_eq!(store.get("catalogues/current").unwrap(), Some("spring".to_owned()));
        assert_eq!(store.get("catalogues/summer").unwrap(), Some(catalogue("summer")));
        assert_eq!(store.list::<serde_json::Value>("catalogues/").unwrap().len(), 3);
        assert_eq!(store.history("catalogues/summer").unwrap().len(), 1);
    }
}

#[test]
fn a_watch_misses_nothing_after_its_list() {
    let (_dir, shop, copy) = pair();
    let (tills, mut watch) = shop.watch::<Till>("tills/").unwrap();
    assert_eq!(tills.len(), 1);
    copy.put("tills/18", &Till::default(), "").unwrap();
    copy.put("others/18", &1, "").unwrap();
    shop.sync(&copy).unwrap();
    let change = watch.next().unwrap().unwrap();
    assert_eq!((change.key.as_str(), change.value), ("tills/18", Some(Till::default())));
    let writer = shop.clone();
    let waiting = thread::spawn(move || watch.next());
    writer.delete("tills/17", "closed").unwrap();
    let change = waiting.join().unwrap().unwrap().unwrap();
    assert_eq!((change.key.as_str(), change.value), ("tills/17", None));
}

#[test]
fn the_past_can_be_read() {
    let store = Store::in_memory("shop").unwrap();
    store.put("tills/17", &1, "first").unwrap();
    let then = store.history("tills/17").unwrap()[0].time;
    thread::park_timeout(std::time::Duration::from_millis(5));
    store.put("tills/17", &2, "second").unwrap();
    assert_eq!(store.get_at::<u32>("tills/17", then).unwrap(), Some(1));
    assert_eq!(store.get_at::<u32>("tills/17", SystemTime::UNIX_EPOCH).unwrap(), None);
    let lines: Vec<String> = store.history("tills/17").unwrap().iter().map(ToString::to_string).collect();
    assert!(lines[0].ends_with(" shop, first: value = 1"), "{lines:?}");
}

#[test]
fn stores_sync_over_a_byte_stream() {
    let dir = tempfile::tempdir().unwrap();
    let shop = Store::open(dir.path().join("shop")).unwrap();
    (0..300).for_each(|till| shop.put(&format!("tills/{till}"), &till, "").unwrap());
    let invitation = shop.invite("till 2").unwrap().to_string();
    let away = Store::join(dir.path().join("away"), &invitation.parse().unwrap()).unwrap();
    away.put("tills/away", &1, "written before the first contact").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::scope(|scope| {
        let accepting = scope.spawn(|| {
            let (stream, _) = listener.accept().unwrap();
            shop.sync_over(&stream, &stream)
        });
        let stream = TcpStream::connect(address).unwrap();
        away.sync_over(&stream, &stream).unwrap();
        accepting.join().unwrap().unwrap();
    });
    for store in [&shop, &away] {
        assert_eq!(store.list::<u32>("tills/").unwrap().len(), 301);
    }
    assert!(matches!(away.invite("x"), Err(Error::NotTheFirst)));
}

#[test]
fn export_and_import_transfer_all_events() {
    let (dir, shop, copy) = pair();
    shop.put("tills/18", &Till::default(), "").unwrap();
    let file = dir.path().join("shop.bundle");
    shop.export(&file).unwrap();
    assert!(copy.import(&file).unwrap() > 0);
    assert_eq!(copy.import(&file).unwrap(), 0);
    assert_eq!(copy.list::<Till>("").unwrap(), shop.list::<Till>("").unwrap());
}

#[test]
fn stores_of_another_fleet_are_rejected() {
    let [shop, other] = ["shop", "other"].map(|name| Store::in_memory(name).unwrap());
    assert!(matches!(shop.sync(&other), Err(Error::Stranger(_))));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            let (stream, _) = listener.accept().unwrap();
            assert!(shop.sync_over(&stream, &stream).is_err());
        });
        let stream = TcpStream::connect(address).unwrap();
        assert!(other.sync_over(&stream, &stream).is_err());
    });
}

#[test]
fn writes_of_a_removed_store_have_no_effect() {
    let (dir, shop, copy) = pair();
    let tablet = shop.replica(dir.path().join("tablet")).unwrap();
    tablet.put("tills/18", &Till::default(), "before it was stolen").unwrap();
    tablet.sync(&copy).unwrap();
    copy.sync(&shop).unwrap();
    tablet.put("tills/19", &Till::default(), "by the thief").unwrap();
    assert!(matches!(copy.remove("tablet", ""), Err(Error::NotTheFirst)));
    shop.remove("tablet", "stolen").unwrap();
    assert_eq!(shop.members().unwrap().len(), 2);
    shop.sync(&copy).unwrap();
    assert!(tablet.sync(&copy).is_err());
    for store in [&shop, &copy] {
        let keys: Vec<String> = store.list::<Till>("").unwrap().into_iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["tills/17", "tills/18"]);
    }
}

#[cfg(feature = "quic")]
#[test]
fn link_reports_its_error_and_both_ends_can_be_dropped_in_async_code() {
    let [shop, stranger] = ["shop", "stranger"].map(|name| Store::in_memory(name).unwrap());
    let server = shop.serve("127.0.0.1:0").unwrap();
    let link = stranger.connect(server.address()).unwrap();
    for _ in 0..2_000 {
        if link.problem().is_some() {
            break;
        }
        thread::park_timeout(std::time::Duration::from_millis(10));
    }
    assert!(link.problem().is_some(), "a stranger is turned away");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        drop(link);
        drop(server);
    });
}

#[test]
fn a_history_has_one_line_for_each_change() {
    let store = Store::in_memory("shop").unwrap();
    store.put("tills/17", &1, "one\ntwo\u{1b}[31m").unwrap();
    let line = store.history("tills/17").unwrap()[0].to_string();
    assert!(line.contains(r"one\ntwo\u{1b}[31m"), "{line}");
}

#[test]
fn async_code_uses_any_runtime() {
    let tasks = Store::in_memory("shop").unwrap().tasks();
    pollster::block_on(async {
        tasks.put("tills/17", &1, "").await.unwrap();
        tasks.update("tills/17", "", |value: &mut u32| *value += 1).await.unwrap();
        assert_eq!(tasks.get::<u32>("tills/17").await.unwrap(), Some(2));
        assert_eq!(tasks.history("tills/17").await.unwrap().len(), 2);
    });
}

#[test]
fn keys_are_any_text_and_prefixes_find_them() {
    let store = Store::in_memory("shop").unwrap();
    for key in ["tills/Köln 1/a.b", "tills/Köln 2", "tills/K", "tills-2/Köln"] {
        store.put(key, &0, "").unwrap();
        assert_eq!(store.get::<u32>(key).unwrap(), Some(0), "{key}");
    }
    let found = store.list::<u32>("tills/Köln").unwrap();
    assert_eq!(
        found.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(),
        ["tills/Köln 1/a.b", "tills/Köln 2"]
    );
    store.label("tills/K", &[("size", Some("large"))], "").unwrap();
    store.put("tills/K", &1, "labels stay").unwrap();
    assert_eq!(
        store.list_labelled::<u32>("tills/", &[("size", "large")]).unwrap(),
        [("tills/K".to_owned(), 1)]
    );
    for key in ["tills", "Tills/1", "tills/", "tills/a\nb"] {
        assert!(matches!(store.put(key, &0, ""), Err(Error::Name(_))), "{key}");
    }
}

#[test]
fn compaction_delays_few_concurrent_writes() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    (0..10).for_each(|key| store.put(&format!("shop/{key}"), &"x".repeat(200_000), "").map(drop).unwrap());
    drop(store);
    let garbage = dir.path().join("store/generation.1/garbage");
    std::fs::write(&garbage, vec![1; 32 << 20]).unwrap();
    let is_compacted_by = |writes: u64| {
        let store = Store::open(dir.path()).unwrap();
        (0..writes).for_each(|count| store.put("shop/count", &count, "").map(drop).unwrap());
        drop(store);
        !garbage.exists()
    };

    // The copy takes 8 to 16 steps.
    assert_eq!([30, 200].map(is_compacted_by), [false, true]);
}
