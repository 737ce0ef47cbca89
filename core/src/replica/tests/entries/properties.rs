//! Random concurrent histories of entries, compared with a rebuild from a scan of the log.

use std::collections::BTreeSet;

use super::*;
use crate::testing::random::{Random, seeds};

pub(super) const KEYS: [&str; 4] = ["a", "b", "c", "log"];
const PATHS: [&str; 4] = ["/spec/x", "/spec/y", "/spec/y/z", "/metadata/labels/tier"];

#[test]
fn incremental_states_equal_a_rebuild() {
    for seed in seeds(96) {
        let random = &mut Random::new(seed);
        let mut nodes = stores(4);
        let (sync_per_mille, keys) = (random.within(100..500), random.within(1..4));
        for step in 0..120 {
            let at = random.below(4) as usize;
            if random.chance(sync_per_mille) {
                let from = (at + random.within(1..4) as usize) % 4;
                let [from, to] = nodes.get_disjoint_mut([from, at]).unwrap();
                deliver_some(random, from, to);
            } else if random.chance(60) {
                nodes[at].commit().unwrap();
                nodes[at] = reopen(crashed(random, &nodes[at]), at as u16 + 1, 10 + step);
            } else if random.chance(100) {
                nodes[at].commit().unwrap();
                nodes[at].flush_to_segments().unwrap();
            } else if random.chance(8) {
                revoke(&mut nodes[0], 4);
            } else {
                edit(random, &mut nodes[at], keys, step);
                continue;
            }
            assert_rebuilt(&nodes[at], seed);
        }
        converge(&mut nodes);
        for node in &nodes {
            assert_rebuilt(node, seed);
            KEYS.iter().for_each(|key| assert_eq!(state(node, key), state(&nodes[0], key), "seed {seed}"));
            let conflicted = KEYS.into_iter().filter(|key| !state(node, key).conflicts().is_empty());
            assert_eq!(node.conflicted(), conflicted.map(entry).collect::<Vec<_>>(), "seed {seed}");
        }
        assert_sound(&nodes[random.below(4) as usize]);
    }
}

/// Stages a commit on up to `keys` entries and the log. The second entry is never deleted.
pub(super) fn edit(random: &mut Random, node: &mut Replica, keys: u64, value: u64) {
    let mut writes = vec![];
    let first = random.below(keys) as usize;
    for (index, key) in KEYS[..keys as usize].iter().enumerate() {
        if index != first && !random.chance(250) {
            continue;
        }
        let is_live = state(node, key).is_live();
        let mut operations = vec![];
        for path in PATHS {
            match random.below(6) {
                0 | 1 => operations.push(set(path, format!("\"{value}\""))),
                2 if is_live => operations.push(remove(path)),
                _ => {}
            }
        }
        writes.push((
            *key,
            if is_live && index != 1 && random.chance(120) { deletion(node, key) } else { operations },
        ));
    }
    if random.chance(300) {
        writes.push(("log", vec![RegisterOperation::append(0, &value.to_string())]));
    }
    stage(node, writes);
}

/// Delivers a prefix of what a store lacks, in batches of random size, the fleet's scope first.
pub(super) fn deliver_some(random: &mut Random, from: &mut Replica, to: &mut Replica) {
    from.commit().unwrap();
    for scope in [Scope::fleet(), shop()] {
        let after = from.start_for(&scope, &to.asking(&scope)).unwrap();
        let mut log = from.log(&scope, after, usize::MAX).unwrap().entries;
        if scope == shop() && random.chance(400) {
            log.truncate(random.below(log.len() as u64) as usize);
        }
        let records: Vec<_> = log.into_iter().map(|entry| entry.bytes).collect();
        for batch in records.chunks(random.within(1..8) as usize) {
            let merged = to.merge(batch).unwrap();
            assert_eq!((merged.refused, merged.wanted), (vec![], vec![]));
        }
    }
    if random.chance(500) {
        finish(to);
    }
}

/// Returns the disk of a store after a power loss that keeps some of the unflushed batches.
pub(super) fn crashed(random: &mut Random, node: &EntryReplica) -> MemoryStore {
    node.store().fork_keeping(random.below(node.store().unflushed() as u64 + 1) as usize)
}

pub(super) fn converge(nodes: &mut [EntryReplica]) {
    nodes.iter_mut().for_each(|node| finish(node));
    for (from, to) in (1..nodes.len()).map(|from| (from, 0)).chain((1..nodes.len()).map(|to| (0, to))) {
        let [from, to] = nodes.get_disjoint_mut([from, to]).unwrap();
        let merged = carry(from, to);
        assert_eq!((merged.refused, merged.wanted), (vec![], vec![]));
        finish(to);
    }
}

pub(super) fn assert_rebuilt(node: &Replica, seed: u64) {
    let documents = KEYS.map(entry);
    let mut scanned =
        node.storage().scan_histories(&shop(), &documents.iter().collect::<BTreeSet<_>>()).unwrap();
    for (key, document) in KEYS.iter().zip(&documents) {
        let history = scanned.remove(document).unwrap_or_default();
        let rebuilt = node.storage().replay_history(document, &history).unwrap();
        assert_eq!(state(node, key), *rebuilt, "seed {seed}, entry {key}");
        let indexed = node.storage().indexed_history(document).unwrap().expect("the index is complete");
        assert!(
            indexed.iter().map(|row| row.position).eq(history.iter().map(|row| row.position)),
            "seed {seed}"
        );
    }
}
