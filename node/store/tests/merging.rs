//! What two stores read after concurrent changes, one rule at a time.
#![allow(clippy::unwrap_used, missing_docs)]

#[path = "support/fleet.rs"]
mod fleet;

use std::collections::BTreeMap;

use driftless_store::{Bytes, Counter, Error, List, Map, Set, Store, Text};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::fleet::pair;

const KEY: &str = "shop/milk";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Article {
    cents: u32,
    stock: Counter,
}

fn article(cents: u32, stock: i64) -> Article {
    Article { cents, stock: Counter::new(stock) }
}

/// Makes an office and a till change one value concurrently. Returns the office and the merged value.
fn merge<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(
    initial: T,
    at_office: impl FnMut(&mut T),
    at_till: impl FnMut(&mut T),
) -> (Store, T) {
    let (_dir, office, till) = pair();
    office.put(KEY, &initial, "").unwrap();
    office.sync(&till).unwrap();
    office.update(KEY, "office", at_office).unwrap();
    till.update(KEY, "till", at_till).unwrap();
    office.sync(&till).unwrap();
    let merged = office.get(KEY).unwrap();
    assert_eq!(merged, till.get(KEY).unwrap());
    (office, merged.unwrap())
}

fn fields_in_conflict(store: &Store) -> Vec<String> {
    store.conflicts("").unwrap().into_iter().map(|conflict| conflict.field).collect()
}

/// Resolves the only conflict in favour of the side that lost.
fn overrule(store: &Store) {
    let [conflict] = &store.conflicts("").unwrap()[..] else { panic!("{:?}", store.conflicts("")) };
    store.settle(conflict, &conflict.others[0], "").unwrap();
    assert_eq!(fields_in_conflict(store), [""; 0]);
}

#[test]
fn a_stocktake_keeps_only_the_sales_that_it_has_not_seen() {
    let (_dir, office, till) = pair();
    let sell = |count: i64| till.update(KEY, "sale", |it: &mut Article| it.stock.add(-count)).unwrap();
    office.put(KEY, &article(99, 100), "").unwrap();
    office.sync(&till).unwrap();
    sell(30);
    office.sync(&till).unwrap();
    office.update(KEY, "stocktake", |it: &mut Article| it.stock.set(68)).unwrap();
    sell(1);
    office.sync(&till).unwrap();
    assert_eq!((office.get(KEY).unwrap(), fields_in_conflict(&office)), (Some(article(99, 67)), vec![]));
    let stocks = office.history(KEY).unwrap().into_iter().map(|it| it.changes.last().unwrap().clone());
    assert!(stocks.eq([100, 70, 68, 67].map(|stock| ("stock".to_owned(), Some(json!(stock))))));
}

#[test]
fn two_stocktakes_are_a_conflict_between_their_counts() {
    let (office, _) = merge(article(99, 100), |it| it.stock.set(60), |it| it.stock.set(70));
    let lost = office.conflicts("").unwrap()[0].others[0].value.clone().unwrap();
    assert!([60, 70].contains(&lost.as_i64().unwrap()) && fields_in_conflict(&office) == ["stock"]);
    overrule(&office);
    assert_eq!(office.get::<Value>(KEY).unwrap().unwrap()["stock"], lost);
}

#[test]
fn a_value_that_was_read_earlier_writes_its_own_changes_once() {
    #[derive(Default, Serialize, Deserialize)]
    struct Order {
        #[serde(flatten)]
        article: Article,
        tags: Set<u32>,
        lines: List<u32>,
        note: Text,
    }

    let change = |order: &mut Order, number: u32| {
        order.article.stock.add(1);
        order.tags.insert(number);
        order.lines.push(number);
        order.note.insert_str(0, &number.to_string());
    };
    let store = Store::in_memory("till").unwrap();
    store.put(KEY, &Order::default(), "").unwrap();
    let mut stale: Order = store.get(KEY).unwrap().unwrap();
    store.update(KEY, "", |order| change(order, 1)).unwrap();
    for number in [2, 3] {
        change(&mut stale, number);
        assert!(store.group("", |group| group.put(KEY, &stale).and(group.delete("shop/none"))).is_err());
        store.put(KEY, &stale, "").unwrap();
    }
    let order: Order = store.get(KEY).unwrap().unwrap();
    assert_eq!((order.article.stock.value(), order.tags.len(), order.lines.len()), (3, 3, 3));
    assert_eq!(order.note.as_str(), "321");
    // At another key it is a plain value.
    store.put("shop/tea", &order, "").unwrap();
    store.put("shop/tea", &stale, "").unwrap();
    let copy = json!({"cents": 0, "stock": 2, "tags": [2, 3], "lines": [2, 3], "note": "32"});
    assert_eq!(store.get("shop/tea").unwrap(), Some(copy));
}

#[test]
fn an_older_program_keeps_newer_fields_wherever_they_are() {
    #[derive(Serialize, Deserialize)]
    struct Older {
        #[serde(alias = "price")]
        cents: u32,
        parts: Vec<Older>,
    }

    let store = Store::in_memory("till").unwrap();
    let part = |cents: u32| json!({"cents": cents, "parts": [], "lot": cents});
    store
        .put(KEY, &json!({"price": 1, "parts": [part(2), part(3), part(4)], "is_recalled": true}), "")
        .unwrap();
    store.update(KEY, "", |it: &mut Older| (it.cents, it.parts[1].cents) = (9, 7)).unwrap();
    let mut older: Older = store.get(KEY).unwrap().unwrap();
    older.parts.remove(0);
    older.parts.reverse();
    store.put(KEY, &older, "").unwrap();
    let parts = json!([part(4), {"cents": 7, "parts": [], "lot": 3}]);
    assert_eq!(store.get(KEY).unwrap(), Some(json!({"cents": 9, "parts": parts, "is_recalled": true})));
}

#[test]
fn a_sale_leaves_the_conflict_of_a_price_listed() {
    let (office, _) = merge(article(99, 100), |it| it.cents = 109, |it| it.cents = 79);
    let listed = office.conflicts("").unwrap();
    office.update(KEY, "sale", |it: &mut Article| it.stock.add(-1)).unwrap();
    office.put(KEY, &office.get::<Value>(KEY).unwrap().unwrap(), "no change").unwrap();
    assert_eq!(office.conflicts("").unwrap(), listed);
    office.update(KEY, "", |it: &mut Article| it.cents = 89).unwrap();
    assert!(matches!(office.settle(&listed[0], &listed[0].others[0], ""), Err(Error::StaleConflict(_))));
    assert_eq!(office.get(KEY).unwrap(), Some(article(89, 99)));
}

#[test]
fn containers_that_two_stores_empty_are_empty() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Open(Set<u32>);
    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Order {
        set: Set<u32>,
        list: List<u32>,
        map: BTreeMap<u32, u32>,
    }

    let serve = |dish: u32| {
        move |order: &mut Order| {
            order.set.remove(&dish);
            order.list.retain(|other| *other != dish);
            order.map.remove(&dish);
        }
    };
    let order = Order { set: (0..2).collect(), list: (0..2).collect(), map: [(0, 5), (1, 5)].into() };
    assert_eq!(merge(order, serve(0), serve(1)).1, Order::default());
    assert!(
        merge(Open((0..2).collect()), |it| it.0.retain(|it| *it > 0), |it| it.0.retain(|it| *it < 1))
            .1
            .0
            .is_empty()
    );
    // Release 0.2.0 left no trace of such containers.
    let store = Store::in_memory("till").unwrap();
    store.put(KEY, &json!({"table": 1}), "").unwrap();
    assert_eq!(store.get(KEY).unwrap(), Some(Order::default()));
}

#[test]
fn removal_wins_over_a_sale_until_the_conflict_is_resolved() {
    let shelf = BTreeMap::from([("milk".to_owned(), article(99, 100))]);
    let (office, merged) = merge(shelf, |it| it.clear(), |it| it.get_mut("milk").unwrap().stock.add(-1));
    assert_eq!((merged.len(), fields_in_conflict(&office)), (0, vec!["milk".to_owned()]));
    overrule(&office);
    assert_eq!(office.get(KEY).unwrap(), Some(json!({"milk": {"cents": 99, "stock": 99}})));
}

#[test]
fn a_counter_that_is_created_again_does_not_inherit_old_sales() {
    let (_dir, office, till) = pair();
    let change = |store: &Store, change: fn(&mut Map<u8, Counter>)| store.update(KEY, "", change).unwrap();
    office.put(KEY, &Map::from_iter([(1, Counter::new(100))]), "").unwrap();
    office.sync(&till).unwrap();
    change(&till, |it| it.get_mut(&1).unwrap().add(-30));
    office.sync(&till).unwrap();
    change(&office, |it| it.clear());
    change(&office, |it| drop(it.insert(1, Counter::new(68))));
    change(&till, |it| it.get_mut(&1).unwrap().add(-1));
    office.sync(&till).unwrap();
    assert_eq!(
        (office.get(KEY).unwrap(), fields_in_conflict(&office)),
        (Some(json!({"1": 68})), vec!["1".into()])
    );
}

#[test]
fn resolving_a_conflict_restores_the_whole_deleted_entry() {
    let (_dir, office, till) = pair();
    office.put(KEY, &article(99, 100), "").unwrap();
    office.sync(&till).unwrap();
    office.delete(KEY, "delisted").unwrap();
    till.update(KEY, "offer", |it: &mut Article| it.cents = 79).unwrap();
    office.sync(&till).unwrap();
    let conflict = till.conflicts("").unwrap().remove(0);
    assert_eq!((&conflict.shown.value, &*conflict.shown.reason), (&None, "delisted"));
    till.settle(&conflict, &conflict.shown, "").unwrap();
    assert_eq!((till.get::<Article>(KEY).unwrap(), fields_in_conflict(&till)), (None, vec![]));
    overrule(&office);
    assert_eq!(office.get(KEY).unwrap(), Some(article(79, 100)));
}

#[test]
fn a_merge_that_breaks_an_invariant_of_the_type_shows_one_side() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    struct Hours {
        open: u32,
        close: u32,
        visits: Counter,
    }

    impl Serialize for Hours {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            Self::serialize(self, serializer)
        }
    }

    impl<'de> Deserialize<'de> for Hours {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let hours = Some(Self::deserialize(deserializer)?).filter(|it| it.open < it.close);
            hours.ok_or_else(|| serde::de::Error::custom("it closes before it opens"))
        }
    }

    let visit = |hours: &mut Hours| hours.visits.add(1);
    let initial = Hours { open: 8, close: 20, visits: Counter::new(0) };
    let (office, shown) =
        merge(initial, |it| (it.open, ()) = (14, visit(it)), |it| (it.close, ()) = (12, visit(it)));
    assert!(
        [(14, 20), (8, 12)].contains(&(shown.open, shown.close)) && shown.visits.value() == 2,
        "{shown:?}"
    );
    assert_eq!(fields_in_conflict(&office), [""]);
    overrule(&office);
    let other: Hours = office.get(KEY).unwrap().unwrap();
    assert_eq!((other.open + shown.open, other.close + shown.close, other.visits.value()), (22, 32, 2));
}

#[test]
fn runs_of_insertions_do_not_interleave() {
    let push = |from: u32| move |list: &mut List<u32>| (from..from + 5).for_each(|it| list.push(it));
    let (_, list) = merge(List::from_iter([0]), push(10), push(20));
    assert_eq!(Vec::from_iter(list.iter()).chunk_by(|a, b| *a + 1 == **b).count(), 3, "{list:?}");
    let (_, text) = merge(Text::new("Milk"), |it| it.push_str(", fresh"), |it| it.push_str(" 1 l"));
    assert!(["Milk, fresh 1 l", "Milk 1 l, fresh"].contains(&text.as_str()), "{text}");
}

#[test]
fn edits_of_a_text_merge_by_character() {
    let initial = Text::new("Die Küche öffnet um acht");
    let (office, text) =
        merge(initial, |it| it.replace_range(4..10, "Bäckerei"), |it| it.set("Die Küche öffnet um neun"));
    assert_eq!((text.as_str(), fields_in_conflict(&office)), ("Die Bäckerei öffnet um neun", vec![]));
    assert_eq!(office.get(KEY).unwrap(), Some(text.to_string()), "other programs read a string");
}

#[test]
fn a_text_can_be_edited_for_ever() {
    let (store, mut expected) = (Store::in_memory("till").unwrap(), String::new());
    store.put(KEY, &Text::default(), "").unwrap();
    for round in 0..8 {
        let edit = |text: &mut Text| {
            text.replace_range(..text.len() / 2, "");
            (0..400).for_each(|at| text.insert_str(at / 2, &(at * round).to_string()));
            expected = text.to_string();
        };
        store.update(KEY, "", edit).unwrap();
        assert_eq!(store.get::<String>(KEY).unwrap().unwrap(), expected);
    }
}

#[test]
fn a_counter_stays_small_over_many_restarts() {
    let (dir, office, till) = pair();
    office.put(KEY, &Counter::new(0), "").unwrap();
    office.sync(&till).unwrap();
    drop(till);
    for _ in 0..70 {
        let till = Store::open(dir.path().join("till")).unwrap();
        till.update(KEY, "", |it: &mut Counter| it.add(2)).unwrap();
    }
    office.update(KEY, "", |it: &mut Counter| it.add(1)).unwrap();
    office.sync(&Store::open(dir.path().join("till")).unwrap()).unwrap();
    assert_eq!((office.get(KEY).unwrap(), fields_in_conflict(&office)), (Some(141), vec![]));
}

#[test]
fn large_values_are_stored_and_a_merged_one_can_shrink() {
    let store = Store::in_memory("till").unwrap();
    for round in 0..4 {
        store.put(KEY, &vec![200_u8 + round; 50_000], "").unwrap();
        assert_eq!(store.get(KEY).unwrap(), Some(Bytes(vec![200 + round; 50_000])));
    }
    store.put(KEY, &Bytes(vec![7; 190_000]), "").unwrap();
    assert!(store.put(KEY, &Bytes(vec![7; 200_000]), "").unwrap_err().to_string().contains("262144 bytes"));
    let fill = |from: u8| {
        move |map: &mut BTreeMap<u8, String>| map.extend((from..from + 7).map(|it| (it, "x".repeat(30_000))))
    };
    let (office, _) = merge(BTreeMap::new(), fill(0), fill(10));
    office.update(KEY, "", |map: &mut BTreeMap<u8, String>| drop(map.pop_first())).unwrap();
    assert!(office.update(KEY, "", fill(20)).is_err());
}

#[test]
fn a_type_error_names_its_field() {
    let store = Store::in_memory("till").unwrap();
    store.put(KEY, &json!({"shelves": [{"cents": "many", "stock": 1}]}), "").unwrap();
    let error = store.get::<BTreeMap<String, Vec<Article>>>(KEY).unwrap_err().to_string();
    assert!(error.contains("field `shelves.0.cents`: invalid type: string \"many\""), "{error}");
}
