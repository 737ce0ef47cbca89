#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;
use crate::event::tests::{put, sample_header};
use crate::event::{EVENT_BYTES_MAX, VALUE_BYTES_MAX};
use crate::ids::{EventId, WriterEpoch};

const HUB: Author = Author([2; 32]);
const EDGE: Author = Author([3; 32]);

fn authority() -> Authority {
    let mut authority = Authority::new(FleetId([1; 32]));
    authority.enrol(HUB, Enrolment::Hub { name: "hub-eu-1".into() });
    let namespace = "acme".to_owned();
    let site = "store-17".to_owned();
    let node = "pos-1".to_owned();
    authority.enrol(EDGE, Enrolment::Site { namespace, site, node });
    authority
}

#[test]
fn write_permissions_depend_on_kind_and_role() {
    use Kind::*;
    let authority = authority();
    let table = [
        // kind, namespace, name, hub, edge
        (Profile, "acme", "store-base", true, false),
        (Rollout, "acme", "pos-2-4", true, false),
        (Override, "acme", "all-stores", true, false),
        (Override, "acme", "store-17.replicas", true, false),
        (Override, "acme", "store-17.local", false, true),
        (Override, "acme", "store-18.local", false, false),
        (Override, "other", "store-17.local", false, false),
        (Site, "acme", "store-17", true, false),
        (Member, "acme", "store-17.pos-1", true, false),
        (SiteStatus, "acme", "store-17", false, true),
        (SiteStatus, "acme", "store-18", false, false),
        (Machine, "acme", "store-17.m1", false, true),
        (Machine, "acme", "store-18.m1", false, false),
        (DriftReport, "acme", "store-17.all", false, true),
        (App, "acme", "pos", true, false),
        (Release, "acme", "pos.2", true, false),
        (Hub, "", "hub-eu-2", false, false),
        (HubStatus, "", "hub-eu-1", true, false),
        (HubStatus, "", "hub-us-1", false, false),
        (Revocation, "", "r1", false, false),
        (Setting, "", "limits", false, false),
        (Entry, "acme", "store-17/tills/17", true, true),
        (Entry, "acme", "store-18/tills/17", true, false),
        (Entry, "other", "store-17/tills/17", true, false),
    ];
    for (kind, namespace, name, hub, edge) in table {
        let document = Document::new(kind, namespace, name).unwrap();
        assert_eq!(authority.allows(&HUB, &document), hub, "hub: {document}");
        assert_eq!(authority.allows(&EDGE, &document), edge, "edge: {document}");
        assert!(authority.allows(&Author([1; 32]), &document), "the authority: {document}");
        assert!(!authority.allows(&Author([9; 32]), &document), "a stranger: {document}");
        let somewhere = edge || document.scope().belongs_to("acme", "store-17");
        assert_eq!(authority.could_write_in(&EDGE, &document.scope()), somewhere, "edge: {document}");
    }
}

#[test]
fn revocation_keeps_events_before_cutoff_valid() {
    let mut authority = authority();
    let mut header = sample_header();
    header.document = Document::new(Kind::Machine, "acme", "store-17.m1").unwrap();
    header.chain.author = EDGE;
    header.author_seq = 5;
    assert_eq!(authority.effect(&header), Effect::Effective);
    let mut revocation = sample_header();
    revocation.document = Document::new(Kind::Revocation, "", "r1").unwrap();
    let stands = format!("/spec/stands/{}/4", header.chain.boot);
    let operations =
        vec![put("/spec/key", &format!("\"{EDGE}\"")), put(&stands, r#"["sites/acme/store-17"]"#)];
    let said = authority.statement(&Event::new(revocation.clone(), operations.clone()));
    assert_eq!(said, None, "only the authority revokes");
    revocation.chain.author = Author([1; 32]);
    let said = authority.statement(&Event::new(revocation, operations)).unwrap();
    assert!(authority.add(&said) && !authority.add(&said));
    assert_eq!(authority.effect(&header), Effect::Withdrawn);
    header.author_seq = 4;
    assert_eq!(authority.effect(&header), Effect::Effective);
    header.chain.boot = WriterEpoch([9; 16]);
    assert_eq!(authority.effect(&header), Effect::Withdrawn, "a boot that is not listed does not stand");
}

#[test]
fn large_revocation_takes_effect_only_with_all_parts() {
    let boots = [WriterEpoch([1; 16]), WriterEpoch([2; 16])];
    let mut stands = RevocationCutoffs::default();
    let site = |number: u64| Scope::site("default", &format!("store-{number:05}"));
    for number in 0..10_000 {
        stands.let_stand(&site(number), boots[(number % 2) as usize], 2 + number % 3);
    }
    let lists = stands.lists();
    assert!((2..=12).contains(&lists.len()), "{} parts", lists.len());
    let events: Vec<Event> = lists.iter().zip(1..).map(|(list, seq)| revocation_of(HUB, list, seq)).collect();
    assert!(events.iter().all(|event| event.encoded_operations().len() <= VALUE_BYTES_MAX + 1_024));

    let mut authority = authority();
    let hub_wrote = |number: u64, seq: u64| {
        let mut header = sample_header();
        header.document = Document::new(Kind::Site, "default", &format!("store-{number:05}")).unwrap();
        (header.chain, header.author_seq) =
            (ChainId { author: HUB, boot: boots[(number % 2) as usize] }, seq);
        header
    };
    let said: Vec<KeyStatement> = events.iter().map(|event| authority.statement(event).unwrap()).collect();
    for (held, statement) in said.iter().rev().enumerate() {
        assert!(!authority.is_revoked(&HUB), "{held} parts are no revocation");
        assert_eq!(authority.effect(&hub_wrote(9_999, 99)), Effect::Effective);
        assert!(authority.add(statement) && !authority.add(statement) && authority.knows(statement));
    }
    assert!(authority.is_revoked(&HUB));
    for number in 0..10_000 {
        let last = 2 + number % 3;
        assert_eq!(authority.effect(&hub_wrote(number, last)), Effect::Effective);
        assert_eq!(authority.effect(&hub_wrote(number, last + 1)), Effect::Withdrawn);
    }
    assert_eq!(authority.effect(&hub_wrote(10_000, 1)), Effect::Withdrawn, "a site that it made up since");
    said.iter().for_each(|statement| authority.remove(statement));
    assert!(!authority.is_revoked(&HUB) && authority.revocations.is_empty());
}

#[test]
fn revocation_part_fits_ids_of_all_listed_heads() {
    let scope = |number: u64, name: &str| Scope::site(name, &format!("{name}{number:04}"));
    let boot = |number: u64| crate::testing::boot(number);
    let standing = |heads: &mut dyn Iterator<Item = (Scope, WriterEpoch, u64)>| {
        let mut stands = RevocationCutoffs::default();
        heads.for_each(|(scope, boot, last)| stands.let_stand(&scope, boot, last));
        stands
    };
    for stands in [
        standing(&mut (0..10_000).map(|number| (scope(number, "a-store-of-ours"), boot(1), 2 + number % 3))),
        standing(&mut (0..5_000).map(|number| (scope(number, "a"), boot(1), 2))),
        standing(&mut (0..2_000).map(|number| (Scope::fleet(), boot(number), 1 << 60))),
    ] {
        for list in stands.lists() {
            let heads = list.heads(|_, _, _| Ok::<_, ()>(Some(EventId([7; 32])))).unwrap();
            let event = revocation_naming(HUB, &list, &heads, 1);
            assert!(event.encoded_operations().len() <= EVENT_BYTES_MAX - 1_024);
            assert!(Event::decode(event.header().clone(), &event.encoded_operations()).is_ok());
            let scopes: usize = list.stands.values().flatten().map(|(_, scopes)| scopes.len()).sum();
            assert_eq!(pinned_heads(&event).len(), scopes);
        }
    }
}

#[test]
fn authority_fork_before_one_part_cancels_revocation() {
    let mut authority = authority();
    let mut stands = RevocationCutoffs::default();
    let scopes = [Scope::fleet(), Scope::profiles("acme"), Scope::site("acme", "store-17")];
    scopes.iter().for_each(|scope| stands.let_stand(scope, WriterEpoch([1; 16]), 7));
    let lists = stands.lists_within(1);
    assert_eq!(lists.len(), 3);
    for (list, seq) in lists.iter().zip(1..) {
        let said = authority.statement(&revocation_of(HUB, list, seq)).unwrap();
        authority.add(&said);
    }
    assert!(authority.is_revoked(&HUB));
    let chain = revocation_of(HUB, &lists[0], 1).header().chain;
    authority.note_fork(&Scope::fleet(), chain, 3);
    assert!(!authority.is_revoked(&HUB));
}

/// Builds an authority event at `seq` that revokes `key`, keeping the events in `list` valid.
fn revocation_of(key: Author, list: &RevocationList, seq: u64) -> Event {
    revocation_naming(key, list, &Heads::new(), seq)
}

fn revocation_naming(key: Author, list: &RevocationList, heads: &Heads, seq: u64) -> Event {
    let mut header = sample_header();
    header.document = Document::new(Kind::Revocation, "", &format!("r1.{seq}")).unwrap();
    (header.chain.author, header.author_seq) = (Author([1; 32]), seq);
    let mut operations = vec![put("/spec/key", &format!("\"{key}\""))];
    for (boot, ids) in heads {
        let name = |(last, ids): (&u64, &String)| {
            put(&format!("/spec/heads/{boot}/{last}"), &json!(ids).to_string())
        };
        operations.extend(ids.iter().map(name));
    }
    for (boot, heads) in &list.stands {
        for (last, scopes) in heads {
            operations.push(put(&format!("/spec/stands/{boot}/{last}"), &json!(scopes).to_string()));
        }
    }
    if let Some(RevocationPart { list, number, of }) = &list.part {
        operations.push(put("/spec/part/list", &json!(list).to_string()));
        operations.extend(
            [("number", number), ("of", of)]
                .map(|(name, value)| put(&format!("/spec/part/{name}"), &value.to_string())),
        );
    }
    Event::new(header, operations)
}
