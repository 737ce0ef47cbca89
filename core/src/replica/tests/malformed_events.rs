//! Events that no honest client creates, or that arrive in an order in which no honest peer sends them.

use crate::event::record::LogRecord;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::event::record::group::EventGroup;
use crate::event::{ChainId, Event, Header};

#[test]
fn events_that_depend_on_a_rejected_group_are_not_accepted() {
    let authority = enrolled(&[("hub-a", 1), ("hub-b", 2), ("hub-c", 4), ("hub-d", 5)], &[]);
    let mut hubs = [1, 2, 4, 5].map(|number| open(MemoryStore::new(), number, u64::from(number)));
    for hub in &mut hubs {
        carry(&authority, hub);
    }
    let [mut a, mut b, mut c, mut d] = hubs;
    for name in ["p", "x"] {
        put(&mut a, Kind::Profile, "acme", name, profile());
    }
    a.commit().unwrap();
    for hub in [&mut b, &mut c, &mut d] {
        carry(&a, hub);
    }
    patch(&mut b, "x", json!({"spec": {"priority": 7}}));
    carry(&b, &mut a);
    // One group: its first event is acceptable, but its second depends on an event of B.
    for name in ["p", "x"] {
        let change = ChangeRequest::MergePatch(json!({"spec": {"priority": 5}}));
        a.write(DocumentWrite::new(document(Kind::Profile, name), change, "ann", 1)).unwrap();
    }
    a.commit().unwrap();
    carry(&a, &mut c);
    patch(&mut c, "p", json!({"spec": {"priority": 6}}));
    let scope = document(Kind::Profile, "p").scope();
    let entries = c.log(&scope, 0, usize::MAX).unwrap().entries;
    let of = |author_of: u16| entries.iter().rfind(|entry| entry.chain.author == author(author_of)).unwrap();
    let merged = d.merge(&[&of(1).bytes, &of(4).bytes]).unwrap();
    assert_eq!(merged.accepted, 0, "neither has all that it builds on: {:?}", merged.wanted);
    assert_eq!(merged.wanted.len(), 2);
    assert_eq!(d.merge(&[&of(2).bytes, &of(1).bytes, &of(4).bytes]).unwrap().accepted, 4);
    d.commit().unwrap();
    assert_converged(&c, &d);
}

/// Unauthorised writes on the same parent each become a head, and an event may list at most 256 dependencies. The next
/// honest write must still be decodable.
#[test]
fn document_stays_writable_with_more_heads_than_the_dependency_limit() {
    let (mut a, mut b, mut edge) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    for boot in 0..300 {
        let mut rogue = open(MemoryStore::new(), EDGE, 1_000 + boot);
        carry(&a, &mut rogue);
        rogue
            .documents
            .storage
            .authority
            .enrol(author(EDGE), crate::authority::Enrolment::Hub { name: "hub-a".into() });
        patch(&mut rogue, "store-base", json!({"spec": {"values": {"pos": {"replicas": 99}}}}));
        let scope = document(Kind::Profile, "store-base").scope();
        let written = rogue.log(&scope, 0, usize::MAX).unwrap().entries.pop().unwrap();
        edge.merge(&[&written.bytes]).unwrap();
        edge.commit().unwrap();
        if boot == 0 {
            carry(&a, &mut edge);
        }
    }
    carry(&edge, &mut a);
    for replicas in 3..6 {
        patch(&mut a, "store-base", json!({"spec": {"values": {"pos": {"replicas": replicas}}}}));
        assert_eq!(value(&a, "store-base", "/spec/values/pos/replicas"), json!(replicas));
    }
    let merged = carry(&a, &mut b);
    assert_eq!((merged.refused.len(), merged.wanted.len()), (0, 0));
    carry(&a, &mut edge);
    assert_converged(&a, &b);
    assert_converged(&a, &edge);
    let reopened = open(a.store().fork(), HUB_A, 7);
    assert_converged(&a, &reopened);
}

/// A hub that runs a newer version writes a field that this one does not know.
#[test]
fn unknown_fields_are_replicated_and_preserved_but_not_writable() {
    let (mut a, mut b, mut edge) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    let profile = document(Kind::Profile, "store-base");
    let written = a.state(&profile).unwrap().unwrap();
    let newer = Header {
        schema: crate::event::SCHEMA_VERSION,
        fleet: crate::testing::fleet(),
        document: profile.clone(),
        incarnation: 1,
        chain: ChainId { author: author(HUB_B), boot: crate::testing::boot(99) },
        author_seq: 1,
        previous: None,
        succeeds: None,
        dependencies: written.heads().to_vec(),
        lamport: 2,
        time_ms: 2,
        by: "ann".into(),
        reason: String::new(),
        extensions: BTreeMap::new(),
    };
    let put = |path: &str, value: &str| crate::event::RegisterOperation::Put {
        path: path.into(),
        value: value.into(),
    };
    let operations = vec![put("/spec/cohort/size", "12"), put("/spec/priority", "200")];
    let group = EventGroup::sign(&crate::testing::key(HUB_B), vec![Arc::new(Event::new(newer, operations))]);
    let record = LogRecord::Group(group).encode();
    a.merge(&[&record]).unwrap();
    a.commit().unwrap();
    carry(&a, &mut b);
    carry(&b, &mut edge);
    for node in [&a, &b, &edge] {
        assert_eq!(value(node, "store-base", "/spec/cohort"), json!({"size": 12}));
        assert_eq!(value(node, "store-base", "/spec/priority"), json!(200));
    }
    assert_converged(&a, &edge);
    let entries = edge.log(&profile.scope(), 0, usize::MAX).unwrap().entries;
    assert!(entries.iter().any(|entry| entry.bytes[..] == record[..]), "it is passed on byte by byte");

    let change =
        |patch: Value| DocumentWrite::new(profile.clone(), ChangeRequest::MergePatch(patch), "ann", 3);
    for (patch, field) in [
        (json!({"spec": {"cohort": {"size": 13}}}), "spec.cohort"),
        (json!({"spec": {"cohort": 1}}), "spec.cohort"),
        (json!({"spec": {"cohorts": 1}}), "spec.cohorts"),
    ] {
        let refused = a.write(change(patch)).unwrap_err();
        assert!(
            matches!(&refused, WriteError::Invalid { errors, .. } if errors[0].field == field && errors.len() == 1),
            "{refused:?}"
        );
    }
    a.write(change(json!({"spec": {"priority": 300}}))).unwrap();
    let mut whole = (*a.get(&profile).unwrap().unwrap().resource).clone();
    whole["spec"]["priority"] = json!(400);
    a.write(DocumentWrite::new(profile.clone(), ChangeRequest::Replace(whole), "ann", 3)).unwrap();
    a.commit().unwrap();
    carry(&a, &mut b);
    assert_eq!(value(&b, "store-base", "/spec/cohort"), json!({"size": 12}));
    assert_eq!(value(&b, "store-base", "/spec/priority"), json!(400));
    a.write(change(json!({"spec": {"cohort": null}}))).unwrap();
    a.commit().unwrap();
    carry(&a, &mut b);
    assert_eq!(value(&b, "store-base", "/spec/cohort"), Value::Null);
    assert_converged(&a, &b);
}

#[test]
fn event_time_is_never_earlier_than_its_dependencies() {
    const START_MS: u64 = 1_800_000_000_000;
    let (mut a, mut b, _) = fleet();
    put(&mut a, Kind::Profile, "acme", "store-base", profile());
    a.commit().unwrap();
    carry(&a, &mut b);
    let base = document(Kind::Profile, "store-base");
    let set = |node: &mut Replica<MemoryStore>, key: &str, time_ms: u64| {
        let change = ChangeRequest::MergePatch(json!({"spec": {"values": {key: time_ms}}}));
        node.write(DocumentWrite::new(base.clone(), change, "ann", time_ms)).unwrap();
        node.commit().unwrap();
    };
    // A hub with a fast clock wrote once. One with a slow clock wrote twice, and so has the greater stamp.
    set(&mut a, "x", START_MS + 9_000);
    set(&mut b, "y", START_MS + 1_000);
    set(&mut b, "y", START_MS + 1_001);
    carry(&a, &mut b);
    set(&mut b, "z", START_MS + 1_002);
    let history = b.history(&base).unwrap();
    assert_eq!(history.last().unwrap().event.header().time_ms, START_MS + 9_000);
}
