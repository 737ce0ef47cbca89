//! Counts that must not grow with the size of a scope or of the fleet. Each is taken at two sizes.

use super::*;

#[test]
fn concurrent_edit_and_history_read_no_more_in_a_longer_log() {
    let [short, long] = [150, 1_200].map(|profiles| {
        let mut node = with_profiles(MemoryStore::new(), profiles);
        patch(&mut node, "p-7", json!({"spec": {"values": {"dns": 1}}}));
        let mut other = open(node.store().fork(), HUB_B, 2);
        patch(&mut other, "p-7", json!({"spec": {"values": {"net": 2}}}));
        patch(&mut node, "p-7", json!({"spec": {"values": {"dns": 3}}}));
        node.flush_to_segments().unwrap();
        let mut node = open(node.store().fork_applied(), HUB_A, 3);
        let before = node.store().reads().bytes;

        assert_eq!(carry(&other, &mut node).accepted, 1);
        assert_eq!(node.history(&document(Kind::Profile, "p-7")).unwrap().len(), 4);

        assert_eq!(["/spec/values/net", "/spec/values/dns"].map(|path| value(&node, "p-7", path)), [2, 3]);
        node.store().reads().bytes - before
    });
    eprintln!("COUNT read {short} {long}");
    assert!(long < 2 * short, "{short} and {long} bytes");
}

#[test]
fn flush_writes_no_more_in_a_scope_with_more_documents() {
    let [few, many] = [150, 1_200].map(|profiles| {
        let log = OperationLog::default();
        let mut node = with_profiles(RecordingStore::new(MemoryStore::new(), log.clone()), profiles);
        let before = log.operations().len();
        for round in 0..50 {
            patch(&mut node, &format!("p-{round}"), json!({"spec": {"values": {"round": round}}}));
            node.flush_to_segments().unwrap();
        }
        let bytes = |operation: &StoreOperation| {
            if let StoreOperation::Apply { bytes, .. } = operation { *bytes } else { 0 }
        };
        log.operations()[before..].iter().map(bytes).sum::<usize>() / 50
    });
    eprintln!("COUNT flush {few} {many}");
    assert!(many < few + few / 4, "{few} and {many} bytes");
}

#[test]
fn merged_update_takes_few_allocations() {
    const UPDATES: u64 = 640;
    let counts = [150, 600].map(|profiles| {
        let mut hub = with_profiles(MemoryStore::new(), profiles);
        let mut follower = open(MemoryStore::new(), EDGE, 2);
        carry(&hub, &mut follower);
        for update in 0..UPDATES {
            let change = ChangeRequest::MergePatch(json!({"spec": {"values": {"update": update}}}));
            let profile = document(Kind::Profile, &format!("p-{}", update % profiles));
            hub.write(DocumentWrite::new(profile, change, "ann", 1)).unwrap();
        }
        hub.commit().unwrap();
        follower.flush_to_segments().unwrap();
        let merge = || assert_eq!(carry(&hub, &mut follower).accepted, UPDATES);
        allocation_counter::measure(merge).count_total / UPDATES
    });
    eprintln!("COUNT allocations {counts:?}");
    assert!(counts.iter().all(|count| *count <= 45), "{counts:?} allocations");
}

#[test]
fn site_takes_little_memory_at_a_hub() {
    let [few, many] = [50, 250].map(|sites| {
        let mut hub = with_sites(sites);
        hub.flush_to_segments().unwrap();
        memory_after_opening(&hub)
    });
    let per_site = (many - few) / 200;
    eprintln!("COUNT idle {per_site}");
    assert!(per_site < 2_200, "{per_site} bytes");
}

#[test]
fn unflushed_site_takes_little_memory_at_a_hub() {
    // Both sizes leave the cache of decoded states equally full.
    let [few, many] = [50, 50 + 342].map(|sites| memory_after_opening(&with_sites(sites)));
    let per_site = (many - few) / 342;
    eprintln!("COUNT unflushed {per_site}");
    assert!(per_site < 5_000, "{per_site} bytes");
}

fn with_profiles<S: Store>(store: S, profiles: u64) -> Replica<S> {
    let mut node = open(store, HUB_A, 1);
    carry(&enrolled(&[("hub-a", HUB_A), ("hub-b", HUB_B)], &[]), &mut node);
    for number in 0..profiles {
        let mut profile = profile();
        profile["metadata"] = json!({"labels": {"team": "pos", "tier": "store"}});
        profile["spec"]["values"]["note"] = json!("x".repeat(400));
        put(&mut node, Kind::Profile, "acme", &format!("p-{number}"), profile);
        if number % 8 == 7 {
            node.commit().unwrap();
        }
    }
    node.commit().unwrap();
    node.flush_to_segments().unwrap();
    node
}

/// Returns a replica with sites that each have a label of their own, two common labels, a node and a machine.
fn with_sites(sites: u16) -> Replica<MemoryStore> {
    let mut hub = enrolled(&[], &[]);
    for number in 0..sites {
        let name = format!("store-{number}");
        let labels = json!({"country": "de", "size": "large", "store": name});
        let site = json!({"metadata": {"labels": labels}, "spec": {"region": "eu"}});
        put(&mut hub, Kind::Site, "acme", &name, site);
        let member = json!({"key": author(100 + number).to_string(), "role": "edge", "node": "n1"});
        put(&mut hub, Kind::Member, "acme", &format!("{name}.n1"), json!({"spec": member}));
        put(&mut hub, Kind::Machine, "acme", &format!("{name}.m1"), json!({"spec": {"model": "till"}}));
    }
    hub.commit().unwrap();
    hub
}

/// Returns the heap bytes that a copy of the replica holds, without its store.
fn memory_after_opening(node: &Replica<MemoryStore>) -> i64 {
    let store = node.store().fork_applied();
    let mut opened = None;
    let bytes = allocation_counter::measure(|| opened = Some(open(store, HUB_A, 9))).bytes_current;
    assert_eq!(opened.unwrap().count(Kind::Site), node.count(Kind::Site));
    bytes
}
