#![allow(clippy::unwrap_used)]

use crate::replica::Replica;
use serde_json::json;

use super::*;
use crate::replica::tests::assert_converged;
use crate::replica::{ChangeRequest, DocumentWrite, LabelSelector, View, WriteError};
use crate::store::{MemoryStore, OperationLog, RecordingStore, ScriptedFailures};
use crate::testing::{AUTHORITY, author, carry, enrolled, open, put};

const HUB: u16 = 1;
const REVOKED: u16 = 2;
const OTHER: u16 = 4;
const KINDS: [Kind; 2] = [Kind::Profile, Kind::App];

/// Returns a hub that stores a second hub's documents (half in one scope, half in a scope each), and the authority,
/// which has revoked that second hub with all its events.
fn revoked(documents: usize) -> (Replica<MemoryStore>, Replica<MemoryStore>) {
    let hubs = [("hub-a", HUB), ("hub-b", REVOKED), ("hub-c", OTHER)];
    let fleet = enrolled(&hubs, &[]);
    let mut writer = open(MemoryStore::new(), REVOKED, 1);
    carry(&fleet, &mut writer);
    for number in 0..documents {
        write(&mut writer, number);
    }
    writer.commit().unwrap();
    let mut hub = open(MemoryStore::new(), HUB, 1);
    carry(&writer, &mut hub);
    let mut authority = open(MemoryStore::new(), AUTHORITY, 2);
    carry(&writer, &mut authority);
    put(&mut authority, Kind::Revocation, "", "r1", json!({"spec": {"key": author(REVOKED).to_string()}}));
    authority.commit().unwrap();
    (hub, authority)
}

fn write(node: &mut Replica, number: usize) {
    let name = format!("d{number:04}");
    match number % 2 {
        0 => put(node, Kind::App, "acme", &name, json!({"spec": {"description": "x"}})),
        _ => put(
            node,
            Kind::Profile,
            "acme",
            &name,
            json!({"spec": {"priority": 1, "selector": {"matchAll": true}}}),
        ),
    };
}

fn listed(node: &Replica) -> usize {
    KINDS.iter().map(|kind| node.names(*kind, None, &LabelSelector::new()).len()).sum()
}

/// Runs replay steps until nothing is outdated, and returns their number.
fn finish(node: &mut Replica) -> usize {
    let mut steps = 0;
    while node.execute_outdated().unwrap() {
        node.commit().unwrap();
        steps += 1;
    }
    node.commit().unwrap();
    steps
}

#[test]
fn revocation_commit_cost_is_independent_of_documents_written() {
    for documents in [200, 1_000] {
        let (mut hub, authority) = revoked(documents);
        let before = hub.position();
        carry(&authority, &mut hub);
        let told = hub.changes(before, usize::MAX).unwrap();
        assert_eq!(
            told.len(),
            1 + DOCUMENTS_AT_ONCE,
            "the revocation itself, and what it takes back at once"
        );
        assert_eq!(
            (hub.outdated(), listed(&hub)),
            (documents - DOCUMENTS_AT_ONCE, documents - DOCUMENTS_AT_ONCE)
        );
        // A single read returns the current state, and the replicas already compare as equal.
        let last = hub.names(Kind::App, None, &LabelSelector::new()).pop().unwrap();
        assert!(hub.get(&last).unwrap().is_none());
        for scope in hub.scopes() {
            assert_eq!(hub.digest(scope), authority.digest(scope));
        }
        let steps = finish(&mut hub);
        assert!(
            (documents / DOCUMENTS_PER_STEP..=documents / DOCUMENTS_PER_STEP + 2).contains(&steps),
            "{steps}"
        );
        assert_eq!((hub.outdated(), listed(&hub)), (0, 0));
        let told = hub.changes(before, usize::MAX).unwrap();
        let deleted: BTreeSet<&Document> =
            told.iter().filter(|change| change.deleted).map(|change| &change.document).collect();
        assert_eq!((told.len(), deleted.len()), (1 + documents, documents), "each is reported once");
        assert!(told.is_sorted_by_key(|change| change.position));
        assert_converged(&hub, &authority);
        let position = hub.position();
        assert_eq!(open(hub.store().fork(), HUB, 3).position(), position, "no position is given out again");
    }
}

/// A replica that receives the events after the revocation never sees the incarnations that the revoked key created.
#[test]
fn events_on_revoked_incarnations_are_accepted() {
    let fleet = enrolled(&[("hub-a", HUB), ("hub-b", REVOKED), ("hub-c", OTHER)], &[]);
    let mut writer = open(MemoryStore::new(), REVOKED, 1);
    carry(&fleet, &mut writer);
    let profile = Document::new(Kind::Profile, "acme", "d0001").unwrap();
    for _ in 0..3 {
        write(&mut writer, 1);
        writer.write(DocumentWrite::new(profile.clone(), ChangeRequest::Delete, "mia", 1)).unwrap();
    }
    write(&mut writer, 1);
    writer.commit().unwrap();
    let mut hub = open(MemoryStore::new(), HUB, 1);
    carry(&writer, &mut hub);
    let change = ChangeRequest::MergePatch(json!({"spec": {"priority": 2}}));
    hub.write(DocumentWrite::new(profile, change, "ann", 2)).unwrap();
    hub.commit().unwrap();
    let mut authority = open(MemoryStore::new(), AUTHORITY, 2);
    carry(&fleet, &mut authority);
    put(&mut authority, Kind::Revocation, "", "r1", json!({"spec": {"key": author(REVOKED).to_string()}}));
    authority.commit().unwrap();
    carry(&authority, &mut hub);
    finish(&mut hub);

    let mut newcomer = open(MemoryStore::new(), OTHER, 1);
    carry(&authority, &mut newcomer);
    for scope in hub.scopes() {
        for entry in hub.log(scope, 0, usize::MAX).unwrap().entries {
            let merged = newcomer.merge(&[&entry.bytes]).unwrap();
            assert_eq!((merged.refused, merged.wanted), (vec![], vec![]));
            newcomer.commit().unwrap();
        }
    }
    assert_converged(&newcomer, &hub);
}

#[test]
fn an_unchanged_document_is_neither_written_nor_reported() {
    let (mut hub, _) = revoked(200);
    let mut authority = open(MemoryStore::new(), AUTHORITY, 2);
    carry(&hub, &mut authority);
    let mut spec = json!(hub.written_by(&author(REVOKED)).lists()[0]);
    spec["key"] = json!(author(REVOKED).to_string());
    put(&mut authority, Kind::Revocation, "", "r1", json!({"spec": spec}));
    authority.commit().unwrap();
    let before = hub.position();
    carry(&authority, &mut hub);
    finish(&mut hub);
    assert_eq!(listed(&hub), 200);
    assert_eq!(hub.changes(before, usize::MAX).unwrap().len(), 1, "the revocation");
    assert_converged(&hub, &authority);
}

#[test]
fn a_write_to_an_outdated_document_sees_its_current_state() {
    let (mut hub, authority) = revoked(300);
    let mut other = open(MemoryStore::new(), OTHER, 1);
    carry(&authority, &mut other);
    finish(&mut other);
    carry(&authority, &mut hub);
    let outdated = hub.outdated();
    // Both recreate documents whose creation is now invalid, among those that the replay pass has not reached.
    for number in 290..300 {
        let node = if number % 3 == 0 { &mut hub } else { &mut other };
        write(node, number);
    }
    hub.commit().unwrap();
    other.commit().unwrap();
    carry(&other, &mut hub);
    assert_eq!(hub.outdated(), outdated - 10);
    let gone = Document::new(Kind::Profile, "acme", "d0289").unwrap();
    let change = ChangeRequest::Delete;
    let refused = hub.write(DocumentWrite::new(gone.clone(), change, "ann", 1));
    assert!(
        matches!(refused, Err(WriteError::NotFound(found)) if found == gone),
        "it does not exist any more"
    );
    finish(&mut hub);
    carry(&hub, &mut other);
    assert_eq!((listed(&hub), listed(&other)), (10, 10));
    assert_converged(&hub, &other);
}

#[test]
fn batch_read_of_outdated_documents_equals_single_reads() {
    let (mut hub, authority) = revoked(300);
    let document = |number: usize| {
        let kind = KINDS[1 - number % 2];
        Document::new(kind, "acme", &format!("d{number:04}")).unwrap()
    };
    // Documents that another author also wrote survive the revocation.
    for number in (0..300).step_by(3) {
        let spec = match number % 2 {
            0 => json!({"description": "y"}),
            _ => json!({"priority": 2, "selector": {"matchAll": true}}),
        };
        put(&mut hub, document(number).kind(), "acme", document(number).name(), json!({"spec": spec}));
    }
    hub.commit().unwrap();
    carry(&authority, &mut hub);
    assert!(hub.outdated() > 200, "{}", hub.outdated());
    // The documents alternate between scopes.
    let documents: Vec<Document> = (0..300).map(document).collect();
    let mut together = vec![];
    let mut note = |view: View| {
        together.push((view.document, view.resource));
        Ok(())
    };
    hub.get_each(&documents, &mut note).unwrap();
    let alone = documents.iter().filter_map(|document| hub.get(document).unwrap());
    assert_eq!(together, alone.map(|view| (view.document, view.resource)).collect::<Vec<_>>());
    assert_eq!(together.len(), 100);
}

/// Crashes the node at a failing batch, once keeping all applied writes and once only the fsynced ones. Each early
/// batch is tried; later ones are alike.
#[test]
#[ignore = "second tier: large"]
fn crash_during_replay_converges_to_same_documents() {
    let (hub, authority) = revoked(200);
    let disk = hub.store().fork();
    let mut reference = open(disk.fork(), HUB, 2);
    carry(&authority, &mut reference);
    finish(&mut reference);
    let mut nth = 0;
    loop {
        nth += 1 + nth / 8;
        let faults = ScriptedFailures { apply: Some(nth), ..ScriptedFailures::default() };
        let mut node =
            open(RecordingStore::with_faults(disk.fork(), OperationLog::default(), faults), HUB, 2);
        let is_over = work(&mut node, &authority).is_ok();
        for disk in [node.store().inner().fork_applied(), node.store().inner().fork()] {
            let mut reopened = open(disk, HUB, 3);
            carry(&authority, &mut reopened);
            finish(&mut reopened);
            assert_eq!((reopened.outdated(), listed(&reopened)), (0, 0), "batch {nth}");
            assert_converged(&reopened, &reference);
            assert_converged(&open(reopened.store().fork(), HUB, 4), &reference);
        }
        if is_over {
            assert!(nth > 10, "{nth}");
            return;
        }
    }
}

/// Merges the revocation, flushes its event to segments, and replays the outdated documents.
fn work(node: &mut Replica, authority: &Replica<MemoryStore>) -> Result<(), StoreError> {
    let entries = authority.log(&Scope::fleet(), 0, usize::MAX)?.entries;
    let records: Vec<_> = entries.iter().map(|entry| entry.bytes.clone()).collect();
    match node.merge(&records) {
        Ok(_) => {}
        Err(crate::replica::MergeError::Store(error)) => return Err(error),
        Err(error) => panic!("{error}"),
    }
    node.commit()?;
    node.flush_to_segments()?;
    while node.execute_outdated()? {
        node.commit()?;
    }
    node.commit()?;
    node.flush_to_segments()
}
