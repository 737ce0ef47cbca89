#![allow(clippy::unwrap_used)]
//! Simulates power loss while a real store is written: acknowledged writes survive, and nothing is torn.
//!
//! The model: the engine's file has its content as of the last `sync_data`, plus an arbitrary subset of the 4 KiB pages
//! written since. The same holds for the journal and the acknowledgement marker. Some losses occur within a flush,
//! which is the only time that redb writes.
//!
//! Not modelled: a device that drops fsynced data; the files that sled writes only when it opens (`conf`, `snap.*`);
//! and the format record, which is replaced and fsynced as a whole. Our records are too small for `blobs/`.
//!
//! This test covers the replica. `tests/suite/machines/power_loss.rs` covers the store, below a real file system.
//!
//! `DRIFTLESS_POWER_LOSSES=500 cargo test --release -p driftless-core power` runs more iterations.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::json;

use super::bit_flips::{copy, file_of, generation_dir, with};
use super::config;
use crate::name::Kind;
use crate::replica::integrity::fsck::*;
use crate::replica::tests::{document, fleet};
use crate::store::{CompactionStatus, DiskOptions, DiskStore, StoreEngine, StoreUsage, Visit, WriteBatch};
use crate::testing::{self, carry, put};

const LOSSES: u64 = 25;
const PAGE_BYTES: usize = 4 << 10;
const OPERATIONS_MAX: u64 = 60;
/// Number of profiles that are written individually, besides two that are always written together.
const PROFILES: u64 = 12;
const MARK: &str = "acknowledged";
const JOURNAL: &str = "journal";

type StoreFileImages = BTreeMap<&'static str, Vec<u8>>;

/// A store wrapper that snapshots its files at the last two fsyncs, oldest first.
struct FsyncRecordingStore {
    inner: DiskStore,
    files: Arc<Mutex<[StoreFileImages; 2]>>,
}

impl FsyncRecordingStore {
    fn open(dir: &Path, engine: StoreEngine) -> (Self, Arc<Mutex<[StoreFileImages; 2]>>) {
        let inner = DiskStore::open(dir, with(engine)).unwrap();
        let files = Arc::new(Mutex::new([files(&inner), files(&inner)]));
        (Self { inner, files: Arc::clone(&files) }, files)
    }

    /// Snapshots the current files as fsynced.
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
fn files(store: &DiskStore) -> StoreFileImages {
    let read = |name| match std::fs::read(generation_dir(store.dir()).join(name)) {
        // The first flush makes the journal.
        Err(error) if name == JOURNAL && error.kind() == std::io::ErrorKind::NotFound => vec![],
        read => read.unwrap(),
    };
    [file_of(store.engine()), MARK, JOURNAL].into_iter().map(|name| (name, read(name))).collect()
}

impl Store for FsyncRecordingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.inner.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.inner.scan(start, end, order, visit)
    }

    fn apply(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.inner.apply(batch)?;
        if self.inner.engine() == StoreEngine::Redb {
            // Redb fsyncs whatever it writes, so a large batch is durable without a flush.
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

    fn space(&self) -> StoreUsage {
        self.inner.space()
    }

    fn rewrite(&mut self, is_wanted: bool) -> Result<CompactionStatus, StoreError> {
        let rewriting = self.inner.rewrite(is_wanted)?;
        if rewriting == CompactionStatus::Done {
            *self.files.lock().unwrap() = [files(&self.inner), files(&self.inner)];
        }
        Ok(rewriting)
    }
}

/// For each profile, the last acknowledged counter value and the last attempted one.
type AcknowledgedWrites = BTreeMap<String, (u64, u64)>;

/// Randomly writes, commits, flushes and compacts, then stops at a random point. Returns whether that is within a
/// flush.
fn work(node: &mut Replica, written: &mut AcknowledgedWrites, random: &mut TestRng) -> bool {
    for _ in 0..random.next_u64() % OPERATIONS_MAX {
        match random.next_u64() % 8 {
            0 => node.flush_to_segments().unwrap(),
            1 | 2 => drop(node.flush_oldest().unwrap()),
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

/// Returns a file as it may be after a power loss, with a random subset of the pages written since the last fsync. Redb
/// fsyncs a grown file before referring to the new space.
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
fn power_loss_keeps_all_acknowledged_writes() {
    StoreEngine::ALL.into_iter().for_each(lose_power);
}

fn lose_power(engine: StoreEngine) {
    let losses = std::env::var("DRIFTLESS_POWER_LOSSES").map_or(LOSSES, |losses| losses.parse().unwrap());
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[6; 32]);
    let root = tempfile::tempdir().unwrap();
    let (first, _, _) = fleet();
    let mut written = AcknowledgedWrites::new();
    let mut pages_lost = 0;
    std::fs::create_dir(root.path().join("0")).unwrap();
    for loss in 0..losses {
        let dir = root.path().join(loss.to_string());
        let next = root.path().join((loss + 1).to_string());
        let (store, synced) = FsyncRecordingStore::open(&dir, engine);
        let mut node =
            Replica::open(store, ReplicaConfig { boot: testing::boot(100 + loss), ..config() }).unwrap();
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
            std::fs::write(generation_dir(&next).join(name), found).unwrap();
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
