//! Entries of embedded stores: their records, indexes and incremental execution.

mod properties;
mod records;
mod trims;

use std::ops::Bound;

use serde_json::json;

use crate::document::{DELETED_PATH, DocumentState};
use crate::event::RegisterOperation;
use crate::name::{Document, Kind, Scope};
use crate::replica::{EntryCommit, EntryRange, EntryWrite, Replica, ReplicaConfig, check};
use crate::store::keys::KeyRange;
use crate::store::{MemoryStore, ScanOrder};
use crate::testing::{self, AUTHORITY, author, carry, enrolled, open};

type EntryReplica = Replica<MemoryStore>;

/// Returns enrolled stores with the keys 1 to `count`. The first one also holds the authority's key.
fn stores(count: u16) -> Vec<EntryReplica> {
    let names: Vec<String> = (1..=count).map(|number| format!("store-{number}")).collect();
    let hubs: Vec<(&str, u16)> = names.iter().map(String::as_str).zip(1..).collect();
    let authority = enrolled(&hubs, &[]);
    let store = |number| {
        let mut node = reopen(MemoryStore::new(), number, 2);
        carry(&authority, &mut node);
        node
    };
    (1..=count).map(store).collect()
}

fn reopen(disk: MemoryStore, number: u16, boot: u64) -> EntryReplica {
    let mut node = open(disk, number, boot);
    if number == 1 {
        node.add_author(testing::key(AUTHORITY), testing::boot(boot));
    }
    node
}

fn shop() -> Scope {
    Scope::entries("acme", "shop")
}

fn entry(key: &str) -> Document {
    Document::new(Kind::Entry, "acme", &format!("shop/{key}")).unwrap()
}

fn set(path: &str, value: impl ToString) -> RegisterOperation {
    RegisterOperation::Put { path: path.to_owned(), value: value.to_string().into() }
}

fn remove(path: &str) -> RegisterOperation {
    RegisterOperation::Delete { path: path.to_owned() }
}

/// Returns the operations that delete an entry.
fn deletion(node: &Replica, key: &str) -> Vec<RegisterOperation> {
    let state = state(node, key);
    let registers = state.registers().map(|(path, _)| path).filter(|path| *path != DELETED_PATH);
    registers.map(remove).chain([set(DELETED_PATH, true)]).collect()
}

fn stage(node: &mut Replica, writes: Vec<(&str, Vec<RegisterOperation>)>) {
    let writes = writes.into_iter().map(|(key, operations)| EntryWrite { document: entry(key), operations });
    let (by, reason) = ("till".to_owned(), String::new());
    let commit = EntryCommit { writes: writes.collect(), by, reason, time_ms: 1_000, is_ordered: true };
    node.commit_entries(commit).unwrap();
}

fn write(node: &mut Replica, key: &str, operations: Vec<RegisterOperation>) {
    stage(node, vec![(key, operations)]);
    node.commit().unwrap();
}

fn state(node: &Replica, key: &str) -> DocumentState {
    node.entry(&entry(key)).unwrap().map(|entry| (*entry.state).clone()).unwrap_or_default()
}

/// Returns the keys of the live entries.
fn keys(node: &Replica, start: Bound<&str>, order: ScanOrder, limit: usize) -> Vec<String> {
    let (namespace, prefix) = ("acme".to_owned(), "shop/".to_owned());
    let range = EntryRange {
        namespace,
        prefix,
        start: start.map(|key| format!("shop/{key}")),
        end: Bound::Unbounded,
    };
    let entries = node.entries(&range, order, limit).unwrap();
    entries.iter().map(|(document, _)| document.name()["shop/".len()..].to_owned()).collect()
}

/// Commits, and finishes the work that a commit leaves to its caller.
fn finish(node: &mut Replica) {
    node.commit().unwrap();
    while node.outdated() > 0 {
        node.execute_outdated().unwrap();
        node.commit().unwrap();
    }
}

/// Revokes a store's key. Its events that `first` has received stay valid.
fn revoke(first: &mut Replica, number: u16) {
    let stands = first.written_by(&author(number));
    let mut spec = stands.lists().first().map_or(json!({}), |list| json!(list));
    spec["key"] = json!(author(number).to_string());
    let resource = json!({"apiVersion": "driftless.dev/v1", "kind": "Revocation", "spec": spec});
    let document = Document::new(Kind::Revocation, "", &format!("store-{number}")).unwrap();
    let mut write =
        crate::replica::DocumentWrite::new(document, crate::replica::ChangeRequest::Put(resource), "ann", 1);
    write.author = Some(author(AUTHORITY));
    first.write(write).unwrap();
    first.commit().unwrap();
}

/// Asserts that neither fsck nor an audit finds anything.
fn assert_sound(node: &EntryReplica) {
    let config = ReplicaConfig { fleet: testing::fleet(), key: testing::key(99), boot: testing::boot(99) };
    assert_eq!(check(node.store().fork_applied(), config).unwrap().findings, []);
    super::assert_verifies_clean(node);
}

fn stored_keys(node: &EntryReplica, (start, end): KeyRange) -> Vec<Vec<u8>> {
    node.store().records().map(|(key, _)| key.to_vec()).filter(|key| start <= *key && *key < end).collect()
}
