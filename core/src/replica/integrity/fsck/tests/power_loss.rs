#![allow(clippy::unwrap_used)]
//! The power fails while a real store is written to: what was acknowledged is there, and nothing is torn.
//!
//! What is modelled: the engine's file holds what it did when the last `sync_data` of it returned, and of every 4 KiB
//! that were written since, either all or nothing, each for itself; or none of them. So are the journal and
//! the acknowledgement mark. Some losses are within a flush: redb writes for that alone. What is not: a device that forgets
//! what it was told to sync, and files that sled writes only when it opens (`conf`, `snap.*`), which stay as they were
//! found; and the format record, which is replaced and synced as a whole. Nothing is in `blobs/`, by the size of our records.
//!
//! This test covers the replica. `tests/suite/machines/power_loss.rs` covers the store, below a real file system.
//!
//! `DRIFTLESS_POWER_LOSSES=500 cargo test --release -p driftless-core power` does more of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::json;

use super::bit_flips::{copy, file_of, held, with};
use super::config;
use crate::name::Kind;
use crate::replica::integrity::fsck::*;
use crate::replica::tests::{document, fleet};
use crate::store::{Batch, DiskOptions, DiskStore, Rewriting, Space, StoreEngine, Visit};
use crate::testing::{self, carry, put};

const LOSSES: u64 = 25;
const PAGE_BYTES: usize = 4 << 10;
const OPERATIONS_MAX: u64 = 60;
/// Profiles that are written one by one, beside two that are always written together.
const PROFILES: u64 = 12;
const MARK: &str = "acknowledged";
const JOURNAL: &str = "journal";

type Files = BTreeMap<&'static str, Vec<u8>>;

/// A store that remembers what its files were when they were last synced, and the time before that; the last one last.
struct Synced {
    inner: DiskStore,
    files: Arc<Mutex<[Files; 2]>>,
}

impl Synced {
    fn open(dir: &Path, engine: StoreEngine) -> (Self, Arc<Mutex<[Files; 2]>>) {
        let inner = DiskStore::open(dir, with(engine)).unwrap();
        let files = Arc::new(Mutex::new([files(&inner), files(&inner)]));
        (Self { inner, files: Arc::clone(&files) }, files)
    }

    /// Takes what the files are now for synced.
    fn remember(&self) {
        let mut remembered = self.files.lock().unwrap();
        let now = files(&self.inner);
        if remembered[1] != now {
            remembered.swap(0, 1);
            remembered[1] = now;
        }
    }
}

/// The files that are written while a store is open.
fn files(store: &DiskStore) -> Files {
    let read = |name| match std::fs::read(held(store.dir()).join(name)) {
        // The first flush makes the journal.
        Err(error) if name == JOURNAL && error.kind() == std::io::ErrorKind::NotFound => vec![],
        read => read.unwrap(),
    };
    [file_of(store.engine()), MARK, JOURNAL].into_iter().map(|name| (name, read(name))).collect()
}

impl Store for Synced {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], order: Order, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.inner.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: Batch) -> Result<(), StoreError> {
        self.inner.apply(batch)?;
        if self.inner.engine() == StoreEngine::Redb {
            // It writes what it syncs, and nothing else: much at once is durable without a flush.
            self.remember();
        } else {
            // A batch that does not fit into the journal syncs what is there.
            self.files.lock().unwrap()[1].insert(JOURNAL, files(&self.inner).remove(JOURNAL).unwrap());
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.inner.flush()?;
        self.remember();
        Ok(())
    }

    fn space(&self) -> Space {
        self.inner.space()
    }

    fn rewrite(&mut self, is_wanted: bool) -> Result<Rewriting, StoreError> {
        let rewriting = self.inner.rewrite(is_wanted)?;
        if rewriting == Rewriting::Done {
            *self.files.lock().unwrap() = [files(&self.inner), files(&self.inner)];
        }
        Ok(rewriting)
    }
}

/// What a client was told is written, and what it tried last, by profile.
type Written = BTreeMap<String, (u64, u64)>;

/// Writes, commits, settles and writes the store anew for a while; stops anywhere. Says whether that is within a flush.
fn work(node: &mut Replica, written: &mut Written, random: &mut TestRng) -> bool {
    for _ in 0..random.next_u64() % OPERATIONS_MAX {
        match random.next_u64() % 8 {
            0 => node.settle().unwrap(),
            1 | 2 => drop(node.settle_some().unwrap()),
            3 => drop(node.rewrite_store(true).unwrap()),
            _ => {
                let mut names = vec!["pair-a".to_owned(), "pair-b".to_owned()];
                names
                    .extend((0..random.next_u64() % 6).map(|_| format!("p{}", random.next_u64() % PROFILES)));
                let value = written.values().map(|(_, tried)| *tried).max().unwrap_or(0) + 1;
                let filler = "x".repeat((random.next_u64() % 900) as usize);
                for name in &names {
                    let values = json!({"counter": value, "filler": filler});
                    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": values});
                    put(node, Kind::Profile, "acme", name, json!({"spec": spec}));
                    written.entry(name.clone()).or_default().1 = value;
                }
                if random.next_u64().is_multiple_of(16) {
                    return false;
                }
                node.commit().unwrap();
                if random.next_u64().is_multiple_of(8) {
                    return true;
                }
                written.values_mut().for_each(|(acknowledged, tried)| *acknowledged = *tried);
            }
        }
    }
    false
}

/// What a device may hold: of what was written since the last sync, each page for itself, or nothing. Redb syncs a file
/// that grew before anything in it says so.
fn lose(engine: StoreEngine, synced: &[u8], latest: &[u8], random: &mut TestRng) -> Vec<u8> {
    let share = [0, 1, 2, 4][(random.next_u64() % 4) as usize];
    let is_as_short = random.next_u64().is_multiple_of(2) && engine != StoreEngine::Redb;
    let bytes = if share == 0 || is_as_short { synced.len() } else { latest.len() };
    let mut found = synced.to_vec();
    found.resize(bytes.max(synced.len()), 0);
    let pages = found.chunks_mut(PAGE_BYTES).zip(latest.chunks(PAGE_BYTES));
    for (page, latest) in pages.filter(|(page, latest)| *page != *latest) {
        if share > 0 && page.len() == latest.len() && random.next_u64().is_multiple_of(share) {
            page.copy_from_slice(latest);
        }
    }
    found
}

fn counter(node: &Replica, name: &str) -> u64 {
    let view = node.get(&document(Kind::Profile, name)).unwrap();
    view.map_or(0, |view| view.resource["spec"]["values"]["counter"].as_u64().unwrap())
}

#[test]
fn a_loss_of_power_takes_nothing_that_was_acknowledged() {
    StoreEngine::ALL.into_iter().for_each(lose_power);
}

fn lose_power(engine: StoreEngine) {
    let losses = std::env::var("DRIFTLESS_POWER_LOSSES").map_or(LOSSES, |losses| losses.parse().unwrap());
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[6; 32]);
    let root = tempfile::tempdir().unwrap();
    let (first, _, _) = fleet();
    let mut written = Written::new();
    let mut pages_lost = 0;
    std::fs::create_dir(root.path().join("0")).unwrap();
    for loss in 0..losses {
        let dir = root.path().join(loss.to_string());
        let next = root.path().join((loss + 1).to_string());
        let (store, synced) = Synced::open(&dir, engine);
        let mut node = Replica::open(store, Config { boot: testing::boot(100 + loss), ..config() }).unwrap();
        if loss == 0 {
            carry(&first, &mut node);
        }
        let is_flushing = work(&mut node, &mut written, &mut random);
        copy(&dir, &next);
        let ([before, synced], mut latest) = (synced.lock().unwrap().clone(), files(&node.store().inner));
        let mut synced = if is_flushing { before } else { synced };
        if is_flushing {
            // The mark is written once the flush is done.
            latest.insert(MARK, synced[MARK].clone());
        }
        if engine == StoreEngine::Sled && latest[file_of(engine)] != synced[file_of(engine)] {
            // Sled gets changes only after the journal has synced them.
            synced.insert(JOURNAL, latest[JOURNAL].clone());
        }
        drop(node);
        for (name, latest) in latest {
            let found = lose(engine, &synced[name], &latest, &mut random);
            pages_lost +=
                found.chunks(PAGE_BYTES).zip(latest.chunks(PAGE_BYTES)).filter(|(a, b)| a != b).count();
            std::fs::write(held(&next).join(name), found).unwrap();
        }
        std::fs::remove_dir_all(&dir).unwrap();

        let store = DiskStore::open(&next, DiskOptions::default()).unwrap();
        let mut node = Replica::open(store, config()).unwrap();
        for (name, (acknowledged, tried)) in &mut written {
            let held = counter(&node, name);
            assert!(
                (*acknowledged..=*tried).contains(&held),
                "loss {loss}: {name} {held}, not {acknowledged} to {tried}"
            );
            (*acknowledged, *tried) = (held, held);
        }
        assert_eq!(counter(&node, "pair-a"), counter(&node, "pair-b"), "loss {loss}: half of a commit");
        assert!(node.damaged_records().is_empty() && node.lost().is_empty(), "loss {loss}");
        for scope in node.scopes().cloned().collect::<Vec<_>>() {
            assert_eq!(node.log_flaws(&scope).unwrap(), [], "loss {loss}: {scope}");
            assert_eq!(node.scrub_scope(&scope).unwrap().unwrap().missing, 0, "loss {loss}: {scope}");
        }
    }
    eprintln!("{losses} losses of power with {engine}, {pages_lost} pages lost");
    assert!(pages_lost > 0);
}
