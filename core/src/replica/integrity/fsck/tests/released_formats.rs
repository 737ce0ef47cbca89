#![allow(clippy::unwrap_used)]
//! Compatibility tests: stores written by released versions open with this one and keep their content.
//!
//! `format-N.store` is a store of format N, packed by [`pack`]. A release with a new format adds its own, which
//! `DRIFTLESS_GOLDEN=DIR cargo test -p driftless-core golden` writes into a directory. Existing ones are never
//! regenerated.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::bit_flips::{copy, with};
use super::config;
use crate::name::Kind;
use crate::replica::integrity::fsck::*;
use crate::replica::tests::{document, fleet};
use crate::store::{DiskOptions, DiskStore, StoreEngine};
use crate::testing::{carry, open, put};

const FORMAT_1: &[u8] = include_bytes!("format-1.store");
const GOLDEN: [&[u8]; 3] = [FORMAT_1, include_bytes!("format-2.store"), include_bytes!("format-3.store")];
const HUB_A: u16 = 1;
const UNPACKED_BYTES_MAX: usize = 16 << 20;

#[test]
fn golden_stores_keep_their_content() {
    for packed in GOLDEN {
        let dir = tempfile::tempdir().unwrap();
        unpack(packed, dir.path());
        assert_holds(dir.path());
    }
}

/// Migration keeps a copy of the format 1 store, which is still valid and can be migrated again.
#[test]
fn migration_keeps_a_copy_of_the_original_store() {
    let dir = tempfile::tempdir().unwrap();
    unpack(FORMAT_1, dir.path());
    let before = files(dir.path());
    assert_holds(dir.path());

    let backups = DiskStore::backups(dir.path()).unwrap();

    assert_eq!(backups, [dir.path().join("before-format-2")]);
    let kept = files(&backups[0]);
    for name in ["format", "acknowledged", "conf"] {
        assert_eq!(kept[Path::new(name)], before[Path::new(name)], "{name}");
    }
    let back = tempfile::tempdir().unwrap();
    copy(&backups[0], back.path());
    assert_holds(back.path());
}

/// Covers the directory state at every stage at which a migration can be interrupted.
#[test]
fn interrupted_migration_restarts_or_completes() {
    let migrated = tempfile::tempdir().unwrap();
    unpack(FORMAT_1, migrated.path());
    drop(DiskStore::open(migrated.path(), DiskOptions::default()).unwrap());
    let stages: [(&str, &[&str]); 4] = [
        ("while the backup is made", &["before-format-new"]),
        ("while records are copied", &["before-format-2", "generation.1"]),
        ("before the format record is replaced", &["before-format-2", "generation.1", "format.new"]),
        ("before the old files are removed", &["before-format-2", "generation.1", "format"]),
    ];
    for (stage, made) in stages {
        let dir = tempfile::tempdir().unwrap();
        unpack(FORMAT_1, dir.path());
        for name in made {
            let from = migrated.path().join(name);
            let to = dir.path().join(name);
            match *name {
                "before-format-new" => std::fs::create_dir(to).unwrap(),
                "format.new" => std::fs::write(to, "drift").unwrap(),
                "format" => drop(std::fs::copy(from, to).unwrap()),
                _ => copy(&from, &to),
            }
        }
        if stage == "while records are copied" {
            std::fs::write(dir.path().join("generation.1/db"), "half").unwrap();
        }
        eprintln!("{stage}");
        assert_holds(dir.path());
        let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        assert_eq!(names, ["before-format-2", "format", "generation.1", "lock"], "{stage}");
    }
}

/// Asserts that the store passes `fsck` and contains what [`fill`] wrote.
fn assert_holds(dir: &Path) {
    let open_store = || DiskStore::open(dir, DiskOptions::default()).unwrap();
    let checked = check(open_store(), config()).unwrap();
    assert_eq!(checked.findings, []);
    let node = open(open_store(), HUB_A, 6);
    assert_eq!(node.damaged_records(), &[] as &[Vec<u8>]);
    let value = |kind, name, pointer| {
        let view = node.get(&document(kind, name)).unwrap().unwrap();
        view.resource.pointer(pointer).cloned().unwrap_or(Value::Null)
    };
    assert_eq!(value(Kind::Profile, "pos", "/spec/values/replicas"), json!(2));
    assert_eq!(node.conflicted(), [document(Kind::Profile, "pos")]);
    assert_eq!(node.history(&document(Kind::Profile, "pos")).unwrap().len(), 3);
    assert_eq!(value(Kind::Profile, "large", "/spec/values/text"), json!(large_text()));
    assert_eq!(value(Kind::Machine, "store-17.m1", "/spec/model"), json!("2"));
    assert_eq!(node.history(&document(Kind::Machine, "store-17.m1")).unwrap().len(), 1, "a checkpoint");
    assert_eq!(value(Kind::App, "pos", "/spec/channels/stable"), json!("1"));
    assert_eq!(node.local("token").unwrap().unwrap(), b"kept");
    assert!(node.store().space().live_bytes > 6_000, "{:?}", node.store().space());
}

/// Writes golden stores of the current formats if `DRIFTLESS_GOLDEN` is set.
#[test]
fn golden_stores_are_written_on_request() {
    for (engine, name) in [(StoreEngine::Sled, "format-2.store"), (StoreEngine::Redb, "format-3.store")] {
        let dir = tempfile::tempdir().unwrap();
        fill(DiskStore::open(dir.path(), with(engine)).unwrap());
        let packed = pack(dir.path());
        let again = tempfile::tempdir().unwrap();
        unpack(&packed, again.path());
        assert!(packed == pack(again.path()));
        if let Some(golden) = std::env::var_os("DRIFTLESS_GOLDEN") {
            std::fs::write(Path::new(&golden).join(name), packed).unwrap();
        }
    }
}

/// Writes every kind of record: segments, a shared log, scope and document records, a chunked value, a checkpoint with
/// its gap, a conflict, and a node-local record.
fn fill(store: DiskStore) {
    let (mut a, mut b, mut edge) = fleet();
    let mut node = open(store, HUB_A, 5);
    let profile =
        |values: Value| json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": values}});
    put(&mut a, Kind::Profile, "acme", "pos", profile(json!({"replicas": 1})));
    a.commit().unwrap();
    carry(&a, &mut b);
    for (hub, replicas) in [(&mut a, 2), (&mut b, 3)] {
        put(hub, Kind::Profile, "acme", "pos", profile(json!({"replicas": replicas})));
        hub.commit().unwrap();
    }
    for round in 0..3 {
        let machine = json!({"spec": {"model": round.to_string()}});
        put(&mut edge, Kind::Machine, "acme", "store-17.m1", machine);
        edge.commit().unwrap();
    }
    edge.checkpoint(&document(Kind::Machine, "store-17.m1"), 1_700_000_000_000).unwrap();
    edge.commit().unwrap();
    for other in [&a, &b, &edge] {
        carry(other, &mut node);
    }
    put(&mut node, Kind::Profile, "acme", "large", profile(json!({"text": large_text()})));
    node.commit().unwrap();
    node.compact().unwrap();
    node.set_local("token", Some(b"kept".to_vec())).unwrap();
    put(&mut node, Kind::App, "acme", "pos", json!({"spec": {"channels": {"stable": "1"}}}));
    node.commit().unwrap();
}

fn large_text() -> String {
    "x".repeat(6_000)
}

/// Reads all files under a directory, except lock files.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(within) = dirs.pop() {
        for path in std::fs::read_dir(within).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                dirs.push(path);
            } else if !path.ends_with("lock") {
                found.insert(path.strip_prefix(dir).unwrap().to_owned(), std::fs::read(&path).unwrap());
            }
        }
    }
    found
}

/// Packs a directory into a compressed archive: for each file, its name's length, name, length and bytes.
fn pack(dir: &Path) -> Vec<u8> {
    let mut packed = vec![];
    for (name, bytes) in files(dir) {
        for part in [name.to_str().unwrap().as_bytes(), &bytes] {
            packed.extend((part.len() as u32).to_be_bytes());
            packed.extend(part);
        }
    }
    zstd::bulk::compress(&packed, 19).unwrap()
}

fn unpack(packed: &[u8], dir: &Path) {
    let bytes = zstd::bulk::decompress(packed, UNPACKED_BYTES_MAX).unwrap();
    let mut rest = &bytes[..];
    let mut part = || {
        let (length, after) = rest.split_first_chunk()?;
        let (part, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        rest = after;
        Some(part)
    };
    while let Some(name) = part() {
        let path = dir.join(std::str::from_utf8(name).unwrap());
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, part().unwrap()).unwrap();
    }
}
