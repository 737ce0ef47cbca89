//! Table of attacks on the event set, with or without a valid key, and the expected outcome of each.
//!
//! Each attack targets a hub that stores the enrolments, a profile and a machine. Afterwards the hub must show
//! unchanged documents, accept honest writes, reopen, and converge with another hub.

use crate::event::record::LogRecord;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::event::record::fork::Fork;
use crate::event::record::gap::Gap;
use crate::event::record::group::EventGroup;
use crate::event::version_vector::ChainHead;
use crate::event::{ChainId, EXTENSION_CHECKPOINT, Event, Header, LAMPORT_MAX};
use crate::ids::{EventId, FleetId, WriterEpoch};

/// Key of a node at another site. `UNENROLLED` is a key without an enrolment.
const OTHER_SITE: u16 = 4;
const UNENROLLED: u16 = 9;

/// How the hub handles an attacker's record.
#[derive(Debug, PartialEq, Eq, Clone, Copy)]
enum AttackVerdict {
    /// The sender violated the protocol, which ends the session.
    Violation,
    /// The event is rejected, and its author is reported.
    Refused,
    /// The event is not accepted yet: the hub requests its dependencies.
    Wanted,
    /// The event is stored but has no effect.
    Void,
    /// The record is dropped without blaming the sender.
    Ignored,
}
use AttackVerdict::*;

/// The hub under attack, with helpers to forge events for it.
struct AttackFixture {
    hub: Replica<MemoryStore>,
    header: Header,
}

impl AttackFixture {
    fn new() -> Self {
        let authority = enrolled(
            &[("hub-a", HUB_A), ("hub-b", HUB_B)],
            &[("acme", "store-17", EDGE), ("acme", "store-18", OTHER_SITE)],
        );
        let mut hub = open(MemoryStore::new(), HUB_A, 1);
        carry(&authority, &mut hub);
        put(&mut hub, Kind::Profile, "acme", "store-base", profile());
        hub.commit().unwrap();
        let mut edge = open(MemoryStore::new(), EDGE, u64::from(EDGE));
        carry(&hub, &mut edge);
        put(&mut edge, Kind::Machine, "acme", "store-17.m1", json!({"spec": {"os": "linux"}}));
        edge.commit().unwrap();
        carry(&edge, &mut hub);
        let header = Header {
            schema: crate::event::SCHEMA_VERSION,
            fleet: crate::testing::fleet(),
            document: document(Kind::Profile, "store-base"),
            incarnation: 1,
            chain: ChainId { author: author(EDGE), boot: crate::testing::boot(66) },
            author_seq: 1,
            previous: None,
            succeeds: None,
            dependencies: vec![],
            lamport: 1,
            time_ms: 2,
            by: "mallory".into(),
            reason: String::new(),
            extensions: BTreeMap::new(),
        };
        Self { hub, header }
    }

    /// Returns the header that an honest writer with `key` would give the document's next event.
    fn next(&self, kind: Kind, namespace: &str, name: &str, key: u16) -> Header {
        let document = Document::new(kind, namespace, name).unwrap();
        let state = self.hub.state(&document).unwrap().unwrap_or_default();
        let mut header = self.header.clone();
        header.document = document;
        header.chain.author = author(key);
        header.incarnation = state.incarnation().max(1);
        header.dependencies = state.heads().to_vec();
        header.lamport = state.next_lamport();
        header
    }

    fn profile(&self, key: u16) -> Header {
        self.next(Kind::Profile, "acme", "store-base", key)
    }

    fn machine(&self, key: u16) -> Header {
        self.next(Kind::Machine, "acme", "store-17.m1", key)
    }

    fn records(&self, scope: &str) -> Vec<Arc<[u8]>> {
        let read = self.hub.log(&scope.parse().unwrap(), 0, usize::MAX).unwrap();
        read.entries.into_iter().map(|entry| entry.bytes).collect()
    }
}

fn put_at(path: &str, value: &str) -> crate::event::RegisterOperation {
    crate::event::RegisterOperation::Put { path: path.into(), value: value.into() }
}

fn worse() -> Vec<crate::event::RegisterOperation> {
    vec![put_at("/spec/values/pos/replicas", "99"), put_at("/spec/os", "\"worse\"")]
}

fn signed(key: u16, header: Header) -> Vec<u8> {
    signed_with(key, header, worse())
}

fn signed_with(key: u16, header: Header, operations: Vec<crate::event::RegisterOperation>) -> Vec<u8> {
    LogRecord::Group(EventGroup::sign(
        &crate::testing::key(key),
        vec![Arc::new(Event::new(header, operations))],
    ))
    .encode()
}

type AttackFn = fn(&AttackFixture) -> Vec<u8>;

/// Each attack's description, expected outcome and record builder.
const ATTACKS: &[(&str, AttackVerdict, AttackFn)] = &[
    // Events signed by a key that may not write the document.
    ("a node writes a profile", Refused, |s| signed(EDGE, s.profile(EDGE))),
    ("a node writes its own labels", Refused, |s| signed(EDGE, s.next(Kind::Site, "acme", "store-17", EDGE))),
    ("a node writes another site's machine", Refused, |s| signed(OTHER_SITE, s.machine(OTHER_SITE))),
    ("a node writes another site's status", Refused, |s| {
        signed(OTHER_SITE, s.next(Kind::SiteStatus, "acme", "store-17", OTHER_SITE))
    }),
    ("a node writes another site's local override", Refused, |s| {
        signed(OTHER_SITE, s.next(Kind::Override, "acme", "store-17.local", OTHER_SITE))
    }),
    ("a node writes an override of its own site", Refused, |s| {
        signed(EDGE, s.next(Kind::Override, "acme", "store-17.replicas", EDGE))
    }),
    ("a node publishes a release", Refused, |s| signed(EDGE, s.next(Kind::Release, "acme", "pos.7", EDGE))),
    ("a node enrols a node", Refused, |s| {
        let key = vec![put_at("/spec/key", &format!("\"{}\"", author(UNENROLLED)))];
        signed_with(EDGE, s.next(Kind::Member, "acme", "store-17.n9", EDGE), key)
    }),
    ("a node makes itself a hub", Refused, |s| {
        let key = vec![put_at("/spec/key", &format!("\"{}\"", author(EDGE)))];
        signed_with(EDGE, s.next(Kind::Hub, "", "hub-x", EDGE), key)
    }),
    ("a node revokes a hub", Refused, |s| {
        let key = vec![put_at("/spec/key", &format!("\"{}\"", author(HUB_A)))];
        signed_with(EDGE, s.next(Kind::Revocation, "", "r1", EDGE), key)
    }),
    ("a hub makes another hub", Refused, |s| {
        let key = vec![put_at("/spec/key", &format!("\"{}\"", author(UNENROLLED)))];
        signed_with(HUB_B, s.next(Kind::Hub, "", "hub-x", HUB_B), key)
    }),
    ("a hub revokes another hub", Refused, |s| {
        let key = vec![put_at("/spec/key", &format!("\"{}\"", author(HUB_A)))];
        signed_with(HUB_B, s.next(Kind::Revocation, "", "r1", HUB_B), key)
    }),
    ("a hub speaks for another hub", Refused, |s| signed(HUB_B, s.next(Kind::HubStatus, "", "hub-a", HUB_B))),
    ("a hub writes a site's machine", Refused, |s| signed(HUB_B, s.machine(HUB_B))),
    ("a hub changes the fleet's settings", Refused, |s| {
        signed(HUB_B, s.next(Kind::Setting, "", "limits", HUB_B))
    }),
    ("a node deletes a profile", Refused, |s| signed_with(EDGE, s.profile(EDGE), vec![put_at("", "true")])),
    ("a hub cuts a profile's history with a checkpoint", Void, |s| {
        let mut header = s.profile(HUB_B);
        let state = s.hub.state(&header.document).unwrap().unwrap();
        let payload = crate::document::checkpoint::Checkpoint::of(&state).unwrap().encode().unwrap();
        header.extensions.insert(EXTENSION_CHECKPOINT, payload);
        signed_with(HUB_B, header, vec![])
    }),
    ("a node of another site covers a machine's history", Refused, |s| {
        let mut header = s.machine(OTHER_SITE);
        let state = s.hub.state(&header.document).unwrap().unwrap();
        let payload = crate::document::checkpoint::Checkpoint::of(&state).unwrap().encode().unwrap();
        header.extensions.insert(EXTENSION_CHECKPOINT, payload);
        signed_with(OTHER_SITE, header, vec![])
    }),
    // Unknown or wrong signers.
    ("an author without an enrolment writes", Wanted, |s| signed(UNENROLLED, s.profile(UNENROLLED))),
    ("a group says that a hub signed it", Violation, |s| {
        let event = Event::new(s.profile(EDGE), worse());
        let mut bytes =
            LogRecord::Group(EventGroup::sign(&crate::testing::key(EDGE), vec![Arc::new(event)])).encode();
        bytes[1..33].copy_from_slice(&author(HUB_B).0);
        bytes
    }),
    ("a good event with a bad signature", Violation, |s| {
        let mut bytes = signed(HUB_B, s.profile(HUB_B));
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        bytes
    }),
    ("a signature of another group", Violation, |s| {
        let mut bytes = signed(HUB_B, s.profile(HUB_B));
        let other = signed(HUB_B, s.machine(HUB_B));
        let at = bytes.len() - 64;
        let from = other.len() - 64;
        bytes[at..].copy_from_slice(&other[from..]);
        bytes
    }),
    ("a key that is no point of the curve", Wanted, |s| {
        let mut bytes = signed(HUB_B, s.profile(HUB_B));
        bytes[1..33].copy_from_slice(&[0xff; 32]);
        bytes
    }),
    ("a key of small order", Wanted, |s| {
        let mut bytes = signed(HUB_B, s.profile(HUB_B));
        bytes[1..33].copy_from_slice(&[0; 32]);
        bytes
    }),
    // Replays.
    ("an event of another fleet", Violation, |s| {
        let mut header = s.profile(HUB_B);
        header.fleet = FleetId([7; 32]);
        signed(HUB_B, header)
    }),
    ("an event moved into another document", Violation, |s| {
        let bytes = signed(HUB_B, s.profile(HUB_B));
        let at = bytes.windows(10).position(|window| window == b"store-base").unwrap();
        let mut moved = bytes;
        moved[at..at + 10].copy_from_slice(b"store-bass");
        moved
    }),
    ("an event moved to another boot", Violation, |s| {
        let mut bytes = signed(HUB_B, s.profile(HUB_B));
        bytes[33] ^= 1;
        bytes
    }),
    ("a record that is held already", Ignored, |s| s.records("profiles/acme")[0].to_vec()),
    // Sequence numbers, dependencies and times.
    ("a place far ahead", Wanted, |s| {
        let mut header = s.profile(HUB_B);
        (header.author_seq, header.previous) = (1 << 40, Some(EventId([7; 32])));
        signed(HUB_B, header)
    }),
    ("a place beyond all places", Violation, |s| {
        let mut header = s.profile(HUB_B);
        (header.author_seq, header.previous) = (u64::MAX - 3, Some(EventId([7; 32])));
        signed(HUB_B, header)
    }),
    ("the last place of numbers", Violation, |s| {
        let mut header = s.profile(HUB_B);
        (header.author_seq, header.previous) = (u64::MAX, Some(EventId([7; 32])));
        signed(HUB_B, header)
    }),
    ("a cause that no replica has", Wanted, |s| {
        let mut header = s.profile(HUB_B);
        header.dependencies = vec![EventId([7; 32])];
        signed(HUB_B, header)
    }),
    ("a cause in another document", Wanted, |s| {
        let mut header = s.profile(HUB_B);
        header.dependencies = s.machine(EDGE).dependencies;
        signed(HUB_B, header)
    }),
    ("a Lamport time ahead of its causes", Refused, |s| {
        let mut header = s.profile(HUB_B);
        header.lamport += 1;
        signed(HUB_B, header)
    }),
    ("the largest Lamport time", Refused, |s| {
        let mut header = s.profile(HUB_B);
        header.lamport = LAMPORT_MAX;
        signed(HUB_B, header)
    }),
    ("a Lamport time beyond the largest", Violation, |s| {
        let mut header = s.profile(HUB_B);
        header.lamport = LAMPORT_MAX + 1;
        signed(HUB_B, header)
    }),
    ("an incarnation that does not follow", Refused, |s| {
        let mut header = s.profile(HUB_B);
        header.incarnation = 1_000;
        signed(HUB_B, header)
    }),
    ("causes out of order", Violation, |s| {
        let mut header = s.profile(HUB_B);
        header.dependencies = vec![EventId([9; 32]), EventId([8; 32])];
        signed(HUB_B, header)
    }),
    // Sizes and shapes.
    ("a path that is no pointer", Violation, |s| {
        signed_with(HUB_B, s.profile(HUB_B), vec![put_at("../../etc/passwd", "1")])
    }),
    ("a path that is too deep", Violation, |s| {
        signed_with(HUB_B, s.profile(HUB_B), vec![put_at(&"/a".repeat(33), "1")])
    }),
    ("a value that nests too deep", Violation, |s| {
        let value = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
        signed_with(HUB_B, s.profile(HUB_B), vec![put_at("/spec/x", &value)])
    }),
    ("a value that is no JSON", Violation, |s| {
        signed_with(HUB_B, s.profile(HUB_B), vec![put_at("/spec/x", "{]")])
    }),
    ("a value that is a map", Violation, |s| {
        signed_with(HUB_B, s.profile(HUB_B), vec![put_at("/spec/x", "{\"a\":1}")])
    }),
    ("a value over its limit", Violation, |s| {
        let value = format!("\"{}\"", "x".repeat(33 * 1024));
        signed_with(HUB_B, s.profile(HUB_B), vec![put_at("/spec/x", &value)])
    }),
    ("a note over its limit", Violation, |s| {
        let mut header = s.profile(HUB_B);
        header.by = "m".repeat(2_000);
        signed(HUB_B, header)
    }),
    ("extensions that are too large together", Violation, |s| {
        let mut header = s.profile(HUB_B);
        header.extensions = (10..14).map(|tag| (tag, vec![0; 20 * 1024])).collect();
        signed(HUB_B, header)
    }),
    ("bytes that are no record", Violation, |_| b"\x01nonsense".to_vec()),
    ("a record of no known type", Violation, |_| vec![9; 200]),
    ("nothing", Violation, |_| vec![]),
    ("half a megabyte of zeros", Violation, |_| vec![0; 512 * 1024]),
    ("a record with a tail", Violation, |s| {
        let mut bytes = signed(HUB_B, s.profile(HUB_B));
        bytes.push(0);
        bytes
    }),
    // Gaps and forks.
    ("a gap where everything is kept", Violation, |s| {
        let chain = s.profile(HUB_B).chain;
        let scope = document(Kind::App, "anything").scope();
        let last = ChainHead { seq: 1_000_000, id: EventId([7; 32]) };
        LogRecord::Gap(Gap { chain, scope, first_seq: 1, previous: None, last }).encode()
    }),
    ("a gap of an author without an enrolment", Wanted, |s| {
        let chain = s.machine(UNENROLLED).chain;
        let scope = s.machine(UNENROLLED).document.scope();
        let last = ChainHead { seq: 1_000_000, id: EventId([7; 32]) };
        LogRecord::Gap(Gap { chain, scope, first_seq: 1, previous: None, last }).encode()
    }),
    ("a gap that nothing proves", Ignored, |s| {
        let chain = s.machine(EDGE).chain;
        let scope = s.machine(EDGE).document.scope();
        let last = ChainHead { seq: 1_000_000, id: EventId([7; 32]) };
        LogRecord::Gap(Gap { chain, scope, first_seq: 1, previous: None, last }).encode()
    }),
    ("a gap without an end", Violation, |s| {
        let chain = s.profile(HUB_B).chain;
        let scope = document(Kind::Profile, "store-base").scope();
        let last = ChainHead { seq: u64::MAX / 2, id: EventId([7; 32]) };
        LogRecord::Gap(Gap { chain, scope, first_seq: 1, previous: None, last }).encode()
    }),
    ("a fork of one event and itself", Violation, |s| {
        let group = signed(HUB_B, s.profile(HUB_B));
        fork_bytes(&s.profile(HUB_B).chain, 1, &group, &group)
    }),
    ("a fork of two keys' events", Violation, |s| {
        let one = signed(HUB_B, s.profile(HUB_B));
        let other = signed(EDGE, s.profile(EDGE));
        fork_bytes(&s.profile(HUB_B).chain, 1, &one, &other)
    }),
    ("a fork within a fork", Violation, |s| {
        let inner = fork_bytes(&s.profile(HUB_B).chain, 1, &[3; 100], &[3; 100]);
        fork_bytes(&s.profile(HUB_B).chain, 1, &inner, &inner)
    }),
    ("a fork with a forged signature", Violation, |s| {
        let decode = |bytes: &[u8]| match LogRecord::decode(crate::testing::fleet(), bytes).unwrap() {
            LogRecord::Group(group) => group,
            other => panic!("{other:?}"),
        };
        let mut other = s.profile(HUB_B);
        other.reason = "another".into();
        let mut forged = signed(HUB_B, other);
        let last = forged.len() - 1;
        forged[last] ^= 1;
        let fork = Fork::of(&decode(&signed(HUB_B, s.profile(HUB_B))), &decode(&forged), 1).unwrap();
        LogRecord::Fork(Box::new(fork)).encode()
    }),
    ("a fork of an author without an enrolment", Wanted, |s| {
        let decode = |bytes: &[u8]| match LogRecord::decode(crate::testing::fleet(), bytes).unwrap() {
            LogRecord::Group(group) => group,
            other => panic!("{other:?}"),
        };
        let mut other = s.profile(UNENROLLED);
        other.reason = "another".into();
        let one = signed(UNENROLLED, s.profile(UNENROLLED));
        let other = signed(UNENROLLED, other);
        LogRecord::Fork(Box::new(Fork::of(&decode(&one), &decode(&other), 1).unwrap())).encode()
    }),
];

fn fork_bytes(chain: &ChainId, place: u64, one: &[u8], other: &[u8]) -> Vec<u8> {
    let mut writer = crate::event::codec::BinaryWriter::default();
    writer.byte(3);
    writer.fixed(&chain.author.0);
    writer.fixed(&chain.boot.0);
    writer.varint(u64::MAX - place);
    writer.byte(0);
    writer.blob(one);
    writer.blob(other);
    writer.bytes
}

/// Merges a record and classifies the hub's response.
fn outcome(hub: &mut Replica<MemoryStore>, record: &[u8]) -> AttackVerdict {
    match hub.merge(&[record]) {
        Err(MergeError::Violation(_)) => Violation,
        Err(error) => panic!("{error}"),
        Ok(merged) if merged.accepted > merged.void => panic!("it has an effect: {merged:?}"),
        Ok(merged) if merged.void > 0 => Void,
        Ok(merged) if !merged.refused.is_empty() => Refused,
        Ok(merged) if !merged.wanted.is_empty() => Wanted,
        Ok(_) => Ignored,
    }
}

fn shown(hub: &Replica<MemoryStore>) -> Vec<Option<Arc<Value>>> {
    let documents = [
        document(Kind::Profile, "store-base"),
        document(Kind::Machine, "store-17.m1"),
        document(Kind::Site, "store-17"),
        document(Kind::SiteStatus, "store-17"),
        document(Kind::Release, "pos.7"),
        document(Kind::Override, "store-17.local"),
        document(Kind::Override, "store-17.replicas"),
    ];
    let spec = |view: View| Arc::new(view.resource["spec"].clone());
    documents.iter().map(|document| hub.get(document).unwrap().map(spec)).collect()
}

#[test]
fn no_attack_changes_state_or_blocks_a_replica() {
    for (attack, expected, make) in ATTACKS {
        let mut stage = AttackFixture::new();
        let before = shown(&stage.hub);
        let record = make(&stage);
        let hub = &mut stage.hub;
        assert_eq!(outcome(hub, &record), *expected, "{attack}");
        hub.commit().unwrap();
        assert_eq!(shown(hub), before, "{attack}");
        for key in [UNENROLLED, EDGE, OTHER_SITE] {
            let is_hub = |enrolment: &crate::authority::Enrolment| {
                matches!(enrolment, crate::authority::Enrolment::Hub { .. })
            };
            assert!(!hub.authority().counted(&author(key)).any(is_hub), "{attack}");
        }
        assert!(![HUB_A, HUB_B].iter().any(|key| hub.authority().is_revoked(&author(*key))), "{attack}");
        assert!(!hub.authority().is_enrolled(&author(UNENROLLED)), "{attack}");
        patch(hub, "store-base", json!({"spec": {"values": {"pos": {"replicas": 3}}}}));
        assert_eq!(value(hub, "store-base", "/spec/values/pos/replicas"), json!(3), "{attack}");
        let mut other = open(MemoryStore::new(), HUB_B, 2);
        assert_eq!(carry(hub, &mut other).wanted, [], "{attack}");
        assert_converged(hub, &other);
        assert_converged(hub, &open(hub.store().fork(), HUB_A, 2));
        if *expected == Void {
            let scopes: Vec<Scope> = hub.scopes().cloned().collect();
            let rows = scopes.iter().flat_map(|scope| hub.events(scope, 0, usize::MAX).unwrap().entries);
            let void: Vec<_> = rows.filter(|row| !row.effect.is_effective()).collect();
            assert_eq!(void.len(), 1, "{attack}: it is listed, with its author");
            assert_eq!(void[0].event.header().by, "mallory");
        }
    }
}

#[test]
fn corrupt_copy_does_not_block_the_valid_event() {
    let mut stage = AttackFixture::new();
    let good = signed_with(HUB_B, stage.profile(HUB_B), vec![put_at("/spec/priority", "7")]);
    for at in good.len() - 64..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        assert_eq!(outcome(&mut stage.hub, &bad), Violation);
    }
    assert_eq!(stage.hub.merge(&[&good]).unwrap().accepted, 1);
    stage.hub.commit().unwrap();
    assert_eq!(value(&stage.hub, "store-base", "/spec/priority"), json!(7));
}

#[test]
fn event_with_a_flipped_bit_is_never_accepted() {
    let mut stage = AttackFixture::new();
    let good = signed_with(HUB_B, stage.profile(HUB_B), vec![put_at("/spec/priority", "7")]);
    let before = shown(&stage.hub);
    let positions = stage.hub.position();
    for at in 0..good.len() {
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            let outcome = outcome(&mut stage.hub, &bad);
            assert!(matches!(outcome, Violation | Wanted | Refused), "byte {at}, bit {bit}: {outcome:?}");
        }
    }
    stage.hub.commit().unwrap();
    assert_eq!((shown(&stage.hub), stage.hub.position()), (before, positions));
    assert_eq!(stage.hub.merge(&[&good]).unwrap().accepted, 1, "the good one is taken afterwards");
}

#[test]
fn mutual_enrolments_grant_no_rights() {
    let mut stage = AttackFixture::new();
    let claims = [(HUB_B, UNENROLLED), (UNENROLLED, 10), (10, UNENROLLED), (EDGE, 10)];
    for (number, (issuer, key)) in claims.into_iter().enumerate() {
        let name = format!("store-17.x{number}");
        let mut header = stage.next(Kind::Member, "acme", &name, issuer);
        header.chain.boot = WriterEpoch([number as u8 + 1; 16]);
        let says = vec![put_at("/spec/key", &format!("\"{}\"", author(key)))];
        stage.hub.merge(&[&signed_with(issuer, header, says)]).unwrap();
        stage.hub.commit().unwrap();
    }
    assert!(stage.hub.authority().is_enrolled(&author(UNENROLLED)), "a hub enrolled it as a node");
    assert!(!stage.hub.authority().is_enrolled(&author(10)), "and nodes enrol no key");
}

/// A site's node sends a gap for a hub's events about the site, and its own checkpoint that claims to compact them.
#[test]
fn edge_cannot_compact_operator_writes_to_its_site() {
    let mut stage = AttackFixture::new();
    let mut other = open(MemoryStore::new(), HUB_B, 2);
    carry(&stage.hub, &mut other);
    let mut header = stage.machine(EDGE);
    let scope = header.document.scope();
    let chain = ChainId { author: author(HUB_A), boot: stage.hub.boot() };
    let last = ChainHead { seq: 1, id: EventId([7; 32]) };
    let gap =
        LogRecord::Gap(Gap { chain, scope: scope.clone(), first_seq: 1, previous: None, last }).encode();
    let state = stage.hub.state(&header.document).unwrap().unwrap();
    let mut checkpoint = crate::document::checkpoint::Checkpoint::of(&state).unwrap();
    checkpoint.covered.raise(chain, 1);
    header.extensions.insert(EXTENSION_CHECKPOINT, checkpoint.encode().unwrap());
    let merged = other.merge(&[gap, signed_with(EDGE, header, vec![])]).unwrap();
    assert_eq!((merged.accepted, merged.wanted.is_empty()), (0, false));
    other.commit().unwrap();

    let spec = json!({"values": {"pos": {"replicas": 5}}, "reason": "season", "permanent": true});
    put(&mut stage.hub, Kind::Override, "acme", "store-17.replicas", json!({ "spec": spec }));
    stage.hub.commit().unwrap();
    let merged = carry(&stage.hub, &mut other);
    assert_eq!((merged.wanted, merged.refused), (vec![], vec![]));
    assert_converged(&stage.hub, &other);
}

/// The document exceeds the record size of every store, but stays within the node's burst quota.
#[test]
fn oversized_document_from_an_edge_does_not_stop_a_hub() {
    let mut stage = AttackFixture::new();
    let mut header = stage.machine(EDGE);
    for seq in 1..=140 {
        let value = format!("\"{}\"", "x".repeat(31 << 10));
        let values = ["a", "b"].map(|side| put_at(&format!("/metadata/labels/{side}{seq}"), &value));
        let event = Arc::new(Event::new(header.clone(), values.into()));
        (header.author_seq, header.previous) = (seq + 1, Some(event.id()));
        (header.dependencies, header.lamport) = (vec![event.id()], header.lamport + 1);
        let group = EventGroup::sign(&crate::testing::key(EDGE), vec![event]);
        assert_eq!(stage.hub.merge(&[LogRecord::Group(group).encode()]).unwrap().accepted, 1);
    }
    stage.hub.commit().unwrap();
    stage.hub.flush_to_segments().unwrap();
    stage.hub.flush_store().unwrap();
    let mut again = open(stage.hub.store().fork(), HUB_A, 2);
    assert_converged(&stage.hub, &again);
    patch(&mut again, "store-base", json!({"spec": {"values": {"pos": {"replicas": 3}}}}));
    again.flush_to_segments().unwrap();
}
