#![allow(clippy::unwrap_used)]
//! Flips single bits in the files of a real store, and checks that no corruption goes unreported.
//!
//! One bit per 4 KiB of the engine's file is flipped, one at a time, and the result is compared with the undamaged
//! copy. Only a sample is tried, unless run with `DRIFTLESS_FLIPS=all cargo test --release -p driftless-core flips`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::config;
use crate::event::version_vector::VersionVector;
use crate::name::Kind;
use crate::replica::integrity::fsck::*;
use crate::replica::tests::fleet;
use crate::replica::{LabelSelector, ScopeScrubReport};
use crate::store::{DiskOptions, DiskStore, MemoryStore, StoreEngine};
use crate::testing::{carry, open, put};

const HUB_A: u16 = 1;
const DOCUMENTS: u32 = 240;
const PAGE_BYTES: usize = 4 << 10;
/// One page in this many is tried, unless all are requested.
const PAGES_PER_FLIP: usize = 16;

/// The visible content of a replica, for comparison before and after damage.
#[derive(PartialEq)]
struct VisibleContent {
    views: BTreeMap<Document, Option<Value>>,
    vectors: BTreeMap<Scope, VersionVector>,
}

fn shown(node: &Replica) -> VisibleContent {
    let names = Kind::ALL.into_iter().flat_map(|kind| node.names(kind, None, &LabelSelector::new()));
    let view = |document: &Document| {
        let view = node.get(document).ok().flatten()?;
        let mut resource = Value::clone(&view.resource);
        // The resource version is local to this replica's log.
        resource["metadata"].as_object_mut()?.remove("resourceVersion");
        Some(resource)
    };
    let views = names.map(|document| (document.clone(), view(&document))).collect();
    VisibleContent {
        views,
        vectors: node.scopes().map(|scope| (scope.clone(), node.vector(scope))).collect(),
    }
}

/// How the node stopped before its store was damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownMode {
    AfterOneRun,
    Stopped,
    Killed,
}

/// Writes two hubs' history. Leaves one hub's store in `dir`, and returns its content and the other hub.
fn made(dir: &Path, engine: StoreEngine, left: ShutdownMode) -> (VisibleContent, Replica<MemoryStore>) {
    let open_dir = dir.with_extension("open");
    let (first, mut b, _) = fleet();
    let mut a = open(DiskStore::open(&open_dir, with(engine)).unwrap(), HUB_A, 5);
    carry(&first, &mut a);
    for number in 0..DOCUMENTS {
        let values = json!({"number": format!("{number}{}", "x".repeat(number as usize % 700))});
        let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": values});
        put(
            &mut a,
            Kind::Profile,
            if number % 3 == 0 { "acme" } else { "shop" },
            &format!("p{}", number % 90),
            json!({"spec": spec}),
        );
        if number % 8 == 0 {
            a.commit().unwrap();
        }
        if number == DOCUMENTS / 2 {
            a.commit().unwrap();
            a.flush_to_segments().unwrap();
            if left != ShutdownMode::AfterOneRun {
                // Sled keeps a snapshot of its own when it is opened again.
                drop(a);
                a = open(DiskStore::open(&open_dir, DiskOptions::default()).unwrap(), HUB_A, 6);
            }
        }
    }
    a.commit().unwrap();
    if left != ShutdownMode::Killed {
        a.flush_to_segments().unwrap();
        a.flush_store().unwrap();
    }
    carry(&a, &mut b);
    let shown = shown(&a);
    match left {
        // Copy the files while the store is still open.
        ShutdownMode::Killed => copy(&open_dir, dir),
        ShutdownMode::Stopped | ShutdownMode::AfterOneRun => {
            drop(a);
            copy(&open_dir, dir);
        }
    }
    (shown, b)
}

/// Returns the disk options that select a storage engine.
pub(in crate::replica::integrity::fsck) fn with(engine: StoreEngine) -> DiskOptions {
    DiskOptions { engine: Some(engine), ..DiskOptions::default() }
}

/// Returns the name of an engine's data file.
pub(in crate::replica::integrity::fsck) fn file_of(engine: StoreEngine) -> &'static str {
    match engine {
        StoreEngine::Sled => "db",
        StoreEngine::Redb => "records.redb",
    }
}

/// Returns the directory of the store's current generation, according to its format record.
pub(in crate::replica::integrity::fsck) fn generation_dir(store: &Path) -> PathBuf {
    let format = std::fs::read_to_string(store.join("format")).unwrap();
    store.join(format.lines().nth(1).unwrap().replace(' ', "."))
}

fn only_vanished(error: std::io::Error) -> std::io::Result<u64> {
    if error.kind() == std::io::ErrorKind::NotFound { Ok(0) } else { Err(error) }
}

pub(in crate::replica::integrity::fsck) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    // A running store may delete replaced files during the copy.
    for file in std::fs::read_dir(from).into_iter().flatten() {
        let file = file.unwrap();
        let target = to.join(file.file_name());
        if file.file_type().unwrap().is_dir() {
            copy(&file.path(), &target)
        } else {
            std::fs::copy(file.path(), target).or_else(only_vanished).unwrap();
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BitFlipOutcome {
    Refused,
    Harmless,
    Told,
    Silent,
}

fn found_wrong(found: &ScopeScrubReport) -> usize {
    (found.missing + found.runs_dropped + found.documents_mended + found.unlisted) as usize
}

/// Opens a damaged store, checks its content, and repairs it from a peer.
fn outcome(dir: &Path, before: &VisibleContent, peer: &Replica<MemoryStore>) -> (BitFlipOutcome, String) {
    let store = match DiskStore::open(dir, DiskOptions::default()) {
        Ok(store) => store,
        Err(error) => return (BitFlipOutcome::Refused, error.to_string()),
    };
    let mut node = match Replica::open(store, config()) {
        Ok(node) => node,
        Err(error) => return (BitFlipOutcome::Refused, error.to_string()),
    };
    let found = shown(&node);
    let mut told = node.damaged_records().len() + node.lost().len() + node.set_aside().len();
    let listed = node.scopes().count();
    for _ in 0..listed + 8 {
        match node.scrub(usize::MAX) {
            Ok(found) => told += found.map_or(0, |found| found_wrong(&found)),
            Err(error) => return (BitFlipOutcome::Refused, error.to_string()),
        }
    }
    node.commit().unwrap();
    told += node.scopes().count() - listed;
    for scope in node.scopes().cloned().collect::<Vec<_>>() {
        match node.scrub_scope(&scope) {
            Ok(found) => told += found.map_or(0, |found| found_wrong(&found)),
            Err(error) => return (BitFlipOutcome::Refused, error.to_string()),
        }
    }
    if let Err(error) = node.commit() {
        return (BitFlipOutcome::Refused, error.to_string());
    }
    if told == 0 && found != *before && shown(&node) != *before {
        let less = before
            .vectors
            .iter()
            .map(|(scope, vector)| (scope.to_string(), vector.missing_in(&node.vector(scope))));
        let wrong = before.views.iter().filter(|(document, view)| found.views.get(*document) != Some(view));
        let text = format!("{:?}, {} views differ", less.collect::<Vec<_>>(), wrong.count());
        return (BitFlipOutcome::Silent, text);
    }
    for _ in 0..3 {
        carry(peer, &mut node);
        for scope in node.scopes().cloned().collect::<Vec<_>>() {
            let after = peer.start_for(&scope, &node.asking(&scope)).unwrap();
            let read = peer.log(&scope, after, usize::MAX).unwrap();
            let records: Vec<_> = read.entries.iter().map(|entry| entry.bytes.clone()).collect();
            node.merge(&records).unwrap();
            node.commit().unwrap();
            node.scrub_scope(&scope).unwrap();
        }
    }
    assert!(shown(&node) == *before, "a peer that has everything heals it");
    (if told == 0 { BitFlipOutcome::Harmless } else { BitFlipOutcome::Told }, String::new())
}

#[test]
fn no_bit_flip_goes_undetected() {
    StoreEngine::ALL.into_iter().for_each(flip_bits);
}

fn flip_bits(engine: StoreEngine) {
    let all = std::env::var("DRIFTLESS_FLIPS").is_ok_and(|flips| flips == "all");
    let mut counts: BTreeMap<BitFlipOutcome, u64> = BTreeMap::new();
    let mut silent = vec![];
    for left in [ShutdownMode::AfterOneRun, ShutdownMode::Stopped, ShutdownMode::Killed] {
        let root = tempfile::tempdir().unwrap();
        let sound = root.path().join("sound");
        let (before, peer) = made(&sound, engine, left);
        let file = std::fs::read(generation_dir(&sound).join(file_of(engine))).unwrap();
        copy(&sound, &root.path().join("as-it-is"));
        assert_eq!(
            outcome(&root.path().join("as-it-is"), &before, &peer),
            (BitFlipOutcome::Harmless, String::new())
        );
        let used = file.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let every = if all { 1 } else { PAGES_PER_FLIP };
        for page in (0..=used / PAGE_BYTES).step_by(every) {
            let dir = root.path().join("flipped");
            copy(&sound, &dir);
            // Use a different offset and bit in each page.
            let at = (page * PAGE_BYTES + page.wrapping_mul(2_654_435_761) % PAGE_BYTES).min(used);
            let mut flipped = file.clone();
            flipped[at] ^= 1 << (page % 8);
            std::fs::write(generation_dir(&dir).join(file_of(engine)), flipped).unwrap();
            let (outcome, what) = outcome(&dir, &before, &peer);
            *counts.entry(outcome).or_default() += 1;
            assert!(
                outcome != BitFlipOutcome::Refused || what.len() > 20,
                "an error says what is wrong: {what}"
            );
            if outcome == BitFlipOutcome::Silent {
                silent.push(format!("{left:?}, byte {at}: {what}"));
            }
            std::fs::remove_dir_all(&dir).unwrap();
        }
    }
    eprintln!("{engine}: {counts:?}");
    assert!(silent.is_empty(), "{} silent:\n{}", silent.len(), silent.join("\n"));
}
