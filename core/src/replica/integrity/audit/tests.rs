#![allow(clippy::unwrap_used)]
//! Tampering tests: verification reports any change to the stored data, even one with valid checksums.

use std::ops::ControlFlow;

use serde_json::json;

use super::{FindingKind, VerificationReport};
use crate::authority::{Enrolment, KeyClaim};
use crate::ids::Author;
use crate::name::{Kind, Scope};
use crate::replica::storage::catalog::scope::{RECORD_VERSION, ScopeState, decode_document, encode_document};
use crate::replica::tests::{document, fleet};
use crate::replica::{Replica, SCRUB_STEP_BYTES};
use crate::store::{MemoryStore, ScanOrder, Store, WriteBatch, keys};
use crate::testing::{carry, open, put};

const HUB_A: u16 = 1;

fn profiles() -> Scope {
    "profiles/acme".parse().unwrap()
}

/// Returns a hub's store, fully written out, with profiles that two hubs wrote, some concurrently.
fn disk() -> MemoryStore {
    let (mut a, mut b, _) = fleet();
    for round in 0..12 {
        write(&mut a, round);
        write(&mut b, round + 1_000);
        carry(&a, &mut b);
        carry(&b, &mut a);
    }
    a.flush_to_segments().unwrap();
    a.flush_store().unwrap();
    a.store().fork()
}

fn write(node: &mut Replica, round: u32) {
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"round": format!("{round}{}", "x".repeat(300))}});
    put(node, Kind::Profile, "acme", &format!("p{}", round % 5), json!({"spec": spec}));
    node.commit().unwrap();
}

pub(in crate::replica) fn examined(node: &Replica, scope: &Scope, bytes_max: usize) -> VerificationReport {
    let mut examination = node.begin_examination(scope).unwrap();
    loop {
        if let Some(found) = node.examine_part(&mut examination, bytes_max).unwrap() {
            return found;
        }
        examination.work();
    }
}

/// Asserts that verification finds nothing in a replica that was not tampered with.
pub(in crate::replica) fn assert_verifies_clean(node: &Replica) {
    for scope in node.scopes().filter(|scope| !node.is_faulty(scope)) {
        let found = examined(node, scope, SCRUB_STEP_BYTES);
        assert_eq!(found.findings, [], "{scope}: {found:?}");
        assert_eq!(found.counts.documents_left, 0, "{scope}");
    }
}

fn kinds(found: &VerificationReport) -> Vec<FindingKind> {
    let mut kinds: Vec<_> = found.findings.iter().map(|finding| finding.kind).collect();
    kinds.dedup();
    kinds
}

/// Opens the store after a change to it.
fn after(change: impl FnOnce(&mut MemoryStore)) -> Replica<MemoryStore> {
    let mut store = disk();
    change(&mut store);
    open(store, HUB_A, 77)
}

fn overwrite(store: &mut MemoryStore, key: &[u8], value: Option<Vec<u8>>) {
    let mut batch = WriteBatch::default();
    match value {
        Some(value) => batch.put(key, value),
        None => batch.delete(key),
    }
    store.apply(batch).unwrap();
}

fn run(store: &MemoryStore, nth: usize) -> (Vec<u8>, Vec<u8>) {
    let (start, end) = keys::segments_in(&profiles());
    let mut runs = vec![];
    store
        .scan(&start, &end, ScanOrder::Ascending, &mut |key, value| {
            runs.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })
        .unwrap();
    runs.swap_remove(nth)
}

#[test]
fn an_untouched_store_has_no_findings_at_any_step_size() {
    let node = after(|_| {});
    let whole = examined(&node, &profiles(), usize::MAX);
    assert_eq!(whole.findings, []);
    let counts = whole.counts;
    assert_eq!((counts.events, counts.documents, counts.chains), (24, 5, 2), "{counts:?}");
    assert_eq!((counts.signatures, counts.void, counts.documents_left), (24, 0, 0), "{counts:?}");
    assert_eq!(examined(&node, &profiles(), 1), whole);
    for scope in node.scopes().cloned().collect::<Vec<_>>() {
        assert_eq!(examined(&node, &scope, SCRUB_STEP_BYTES).findings, [], "{scope}");
    }
    let fleet = examined(&node, &Scope::fleet(), SCRUB_STEP_BYTES);
    assert!(fleet.counts.statements >= 2, "{fleet:?}");
}

#[test]
fn changed_event_value_fails_signature_check() {
    let node = after(|store| {
        let (key, mut value) = run(store, 1);
        let at = value.windows(3).rposition(|bytes| bytes == b"xxx").unwrap();
        value[at] = b'y';
        overwrite(store, &key, Some(value));
    });
    let found = examined(&node, &profiles(), SCRUB_STEP_BYTES);
    assert!(kinds(&found).contains(&FindingKind::Signature), "{found:?}");
    assert!(found.findings[0].chain.is_some() && found.findings[0].position.is_some());
    assert_eq!(found.counts.documents, 0, "the remaining events make no documents");
    assert!(node.store().get(&run(node.store(), 1).0).unwrap().is_some(), "evidence stays");
}

#[test]
fn the_audit_finds_events_that_were_removed_from_the_log() {
    let node = after(|store| {
        let (key, _) = run(store, 1);
        overwrite(store, &key, None);
    });
    let found = examined(&node, &profiles(), SCRUB_STEP_BYTES);
    assert_eq!(kinds(&found), [FindingKind::Missing], "{found:?}");
}

#[test]
fn the_audit_finds_events_in_the_log_of_another_scope() {
    let node = after(|store| {
        let (key, value) = run(store, 0);
        let position = key[key.len() - 8..].to_vec();
        let other: Scope = "sites/acme/store-17".parse().unwrap();
        let (start, _) = keys::segments_in(&other);
        overwrite(store, &[start.as_slice(), &position].concat(), Some(value));
    });
    let found = examined(&node, &"sites/acme/store-17".parse().unwrap(), SCRUB_STEP_BYTES);
    assert!(kinds(&found).contains(&FindingKind::Misplaced), "{found:?}");
}

#[test]
fn changed_document_record_differs_from_replay() {
    let victim = document(Kind::Profile, "p1");
    let node = after(|store| {
        let key = keys::document(&document(Kind::Profile, "p1"));
        let (version, _) = decode_document(&store.get(&key).unwrap().unwrap()).unwrap();
        let other = store.get(&keys::document(&document(Kind::Profile, "p2"))).unwrap().unwrap();
        let (_, state) = decode_document(&other).unwrap();
        overwrite(store, &key, Some(encode_document(version, &state)));
    });
    let found = examined(&node, &profiles(), SCRUB_STEP_BYTES);
    assert_eq!(kinds(&found), [FindingKind::Document], "{found:?}");
    assert_eq!(found.findings[0].document.as_ref(), Some(&victim));
    assert_eq!(found.findings_total, 1);
}

#[test]
fn enrolment_without_event_is_reported() {
    let fleet_scope = Scope::fleet();
    let node = after(|store| {
        let key = keys::SCOPE.key(&Scope::fleet());
        let mut state = ScopeState::decode(&Scope::fleet(), &store.get(&key).unwrap().unwrap()).unwrap();
        let mut invented = state.statements[0].clone();
        invented.key = Author([66; 32]);
        invented.claim = KeyClaim::Enrolled(Enrolment::Hub { name: "mallory".to_owned() });
        state.statements.push(invented);
        overwrite(store, &key, Some(state.encode(RECORD_VERSION, state.flushed, None).unwrap()));
    });
    let found = examined(&node, &fleet_scope, SCRUB_STEP_BYTES);
    assert_eq!(kinds(&found), [FindingKind::KeysInvented], "{found:?}");
}

#[test]
fn removed_enrolment_is_reported() {
    let node = after(|store| {
        let key = keys::SCOPE.key(&Scope::fleet());
        let mut state = ScopeState::decode(&Scope::fleet(), &store.get(&key).unwrap().unwrap()).unwrap();
        state.statements.pop().unwrap();
        overwrite(store, &key, Some(state.encode(RECORD_VERSION, state.flushed, None).unwrap()));
    });
    let found = examined(&node, &Scope::fleet(), SCRUB_STEP_BYTES);
    assert_eq!(kinds(&found), [FindingKind::KeysUntold], "{found:?}");
}

#[test]
fn truncated_version_vector_is_reported() {
    let node = after(|store| {
        let key = keys::SCOPE.key(&profiles());
        let mut state = ScopeState::decode(&profiles(), &store.get(&key).unwrap().unwrap()).unwrap();
        let (chain, mut head) = state.vector.iter().next().unwrap();
        head.seq -= 1;
        state.vector = state
            .vector
            .iter()
            .map(|(known, held)| (known, if known == chain { head } else { held }))
            .collect();
        overwrite(store, &key, Some(state.encode(RECORD_VERSION, state.flushed, None).unwrap()));
    });
    let found = examined(&node, &profiles(), SCRUB_STEP_BYTES);
    assert_eq!(kinds(&found), [FindingKind::Unlisted], "{found:?}");
}

#[test]
fn writes_continue_during_verification() {
    let mut node = after(|_| {});
    let mut examination = node.begin_examination(&profiles()).unwrap();
    let mut round = 0;
    let found = loop {
        if let Some(found) = node.examine_part(&mut examination, 2_000).unwrap() {
            break found;
        }
        examination.work();
        round += 1;
        if round < 30 {
            write(&mut node, round);
        }
    };
    assert_eq!(found.findings, [], "{found:?}");
    assert_eq!(found.counts.documents + found.counts.documents_left, 5, "{found:?}");
}

#[test]
fn document_changed_during_verification_is_retried() {
    for step in 0..8 {
        let mut node = after(|_| {});
        let mut examination = node.begin_examination(&profiles()).unwrap();
        let mut steps = 0..;
        let found = loop {
            if let Some(found) = node.examine_part(&mut examination, usize::MAX).unwrap() {
                break found;
            }
            examination.work();
            if steps.next() == Some(step) {
                write(&mut node, 77);
            }
        };
        assert_eq!((found.counts.documents, found.counts.documents_left), (5, 0), "step {step}: {found:?}");
    }
}
