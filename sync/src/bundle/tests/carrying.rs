//! Bundles that are delivered in any order, repeatedly, or never.

use super::*;

#[test]
fn bundle_delivers_missing_events_and_a_receipt_shrinks_the_next() {
    let (mut hub, [mut store, _]) = fleet();
    (0..50).for_each(|number| hub.write_profile(&format!("p{number}"), number));
    let first = hub.for_site("store-1");
    let imported = store.take(&first);
    assert!(imported.missing.is_empty() && imported.refused == 0, "{imported:?}");
    assert!(agree(&hub, &store) && store.has(Kind::Profile, "p49"));

    store.write_machine("store-1.till-1", 1);
    let home = store.for_hubs();
    assert_eq!(hub.take(&home).accepted, 1);
    assert!(agree(&hub, &store) && hub.has(Kind::Machine, "store-1.till-1"));

    // The receipt tells the hub what the site stores. It stays valid across restarts, as long as the hub keeps it.
    hub.write_profile("p0", 100);
    let next = hub.for_site("store-1");
    assert!(next.len() * 3 < first.len(), "{} of {}", next.len(), first.len());
    let imported = store.take(&next);
    assert_eq!((imported.accepted, imported.duplicates), (1, 0));
    assert!(agree(&hub, &store));
    // A second import changes nothing.
    let imported = store.take(&next);
    assert_eq!((imported.accepted, imported.duplicates), (0, 1));
}

#[test]
fn import_reports_missing_events_before_the_bundle_start() {
    let (mut hub, [mut store, _]) = fleet();
    hub.write_profile("p0", 1);
    store.take(&hub.for_site("store-1"));
    hub.take(&store.for_hubs());
    hub.write_profile("p1", 1);
    let later = hub.for_site("store-1");
    // The store lost its disk. A new, empty node has joined in its place.
    let (_, [mut replacement, _]) = fleet();
    let imported = replacement.take(&later);
    assert_eq!(imported.accepted, 0);
    let profiles = Scope::profiles("acme");
    let missing: Vec<_> = imported.missing.iter().filter(|missing| missing.scope == profiles).collect();
    let [missing] = missing[..] else { panic!("{:?}", imported.missing) };
    assert_eq!((missing.from_seq, missing.to_seq, missing.is_before), (1, 2, true));
    // The new node's receipt is empty, so it gets everything.
    let mut replacement = replacement.restarted(11, 2);
    hub.take(&replacement.for_hubs());
    let imported = replacement.take(&hub.for_site("store-1"));
    assert!(imported.missing.is_empty() && agree(&hub, &replacement), "{imported:?}");
}

#[test]
fn events_imported_from_a_bundle_are_not_sent_again() {
    let (mut hub, [mut store, _]) = fleet();
    store.take(&hub.for_site("store-1"));
    (0..500).for_each(|number| store.write_machine(&format!("store-1.m{number}"), number));
    let imported = hub.take(&store.for_hubs());
    assert_eq!((imported.accepted, imported.duplicates), (500, 0));
    let carried = testing::carry(&store.replica, &mut hub.replica);
    assert_eq!((carried.accepted, carried.duplicates), (0, 0), "a vector tells that they are here");
    assert_eq!(hub.replica.names(Kind::Machine, None, &Default::default()).len(), 500);
}

/// Two sites exchange bundles with a hub. Nodes write and export at random, and files are lost, delayed or duplicated.
#[test]
fn sites_that_only_ever_see_bundles_converge() {
    let mut lost = 0;
    let mut repeated = 0;
    let mut reordered = 0;
    let mut behind = 0;
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let (mut hub, mut stores) = fleet();
        // All files so far, by receiver: 0 for the hub, and otherwise the number of the store.
        let mut files: [Vec<Vec<u8>>; 3] = Default::default();
        for exchange in 0..100u64 {
            let at = random.below(2) as usize;
            let name = format!("store-{}", at + 1);
            for _ in 0..random.below(4) {
                hub.write_profile(&format!("p{}", random.below(5)), random.below(1_000));
                stores[at].write_machine_once_enrolled(&name, random.below(1_000));
            }
            let to = if random.below(2) == 0 { 0 } else { at + 1 };
            let file = if to == 0 { stores[at].for_hubs() } else { hub.for_site(&name) };
            files[to].push(file);
            let newest = files[to].len() - 1;
            let carried = match random.below(10) {
                0 | 1 => {
                    lost += 1;
                    continue;
                }
                2 | 3 => random.below(files[to].len() as u64) as usize,
                _ => newest,
            };
            reordered += u64::from(carried < newest);
            let times = if random.below(8) == 0 { 2 } else { 1 };
            repeated += times - 1;
            let file = files[to][carried].clone();
            let receiver = if to == 0 { &mut hub } else { &mut stores[at] };
            for _ in 0..times {
                let imported = receiver.take(&file);
                assert_eq!((imported.refused, imported.void), (0, 0), "seed {seed}, {exchange}");
                behind += u64::from(imported.missing.iter().any(|missing| missing.is_before));
            }
            if random.below(25) == 0 {
                let boot = 10 + exchange;
                hub = hub.restarted(HUB, boot);
                let [one, two] = stores;
                stores = [one.restarted(11, boot), two.restarted(12, boot)];
            }
        }
        for (at, store) in stores.iter_mut().enumerate() {
            // One file in each direction, and a last one back, are enough for convergence.
            hub.take(&store.for_hubs());
            store.take(&hub.for_site(&format!("store-{}", at + 1)));
            assert!(agree(&hub, store), "seed {seed}");
            assert!(store.has(Kind::Profile, "p0"), "seed {seed}");
        }
        assert!(!stores[1].replica.scopes().any(|scope| *scope == Scope::site("acme", "store-1")));
    }
    assert!(lost > 100 && reordered > 100 && repeated > 100, "{lost} {reordered} {repeated}");
    eprintln!("lost {lost}, reordered {reordered}, repeated {repeated}, began too late {behind}");
}

impl BundleNode {
    /// Writes a machine, unless the store has not received its own enrolment yet.
    fn write_machine_once_enrolled(&mut self, site: &str, serial: u64) {
        if self.replica.authority().is_enrolled(&self.replica.author()) {
            self.write_machine(&format!("{site}.till-{}", serial % 7), serial);
        }
    }
}

#[test]
fn a_bundle_of_a_trimmed_scope_serves_newcomers_and_stores_that_were_offline() {
    let (mut hub, _) = fleet();
    let scope = Scope::entries("acme", "shop");
    let scopes = [Scope::fleet(), scope.clone()];
    let write = |hub: &mut BundleNode, count: u64| {
        testing::put(&mut hub.replica, Kind::Entry, "acme", "shop/milk", json!({"spec": {"count": count}}));
        hub.replica.commit().unwrap();
    };
    let [mut offline, newcomer] =
        [8, 9].map(|key| BundleNode::new(testing::open(MemoryStore::new(), key, 1), hub_kind()));
    write(&mut hub, 1);
    testing::carry(&hub.replica, &mut offline.replica);
    write(&mut hub, 2);
    testing::trim(&mut hub.replica, &scope);
    for mut node in [offline, newcomer] {
        let known = scopes.iter().map(|scope| (scope.clone(), node.replica.vector(scope))).collect();
        let imported = node.take(&hub.write(hub.exporter(Purpose::Hubs, &scopes, &known)));
        assert!(imported.missing.is_empty() && imported.refused == 0, "{imported:?}");
        while node.replica.execute_outdated().unwrap() {}
        let milk = Document::new(Kind::Entry, "acme", "shop/milk").unwrap();
        assert_eq!(node.replica.state(&milk).unwrap(), hub.replica.state(&milk).unwrap());
        assert_eq!(node.replica.digest(&scope), hub.replica.digest(&scope));
    }
}
