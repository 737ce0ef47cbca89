//! Every record, extension, key and value of a replica has the encoding that `core/src/encodings.txt` shows.

mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::authority::site_tombstone::{Decommission, epoch_in_era};
use crate::document::checkpoint::Checkpoint;
use crate::document::tests::HistoryBuilder;
use crate::event::pack::Pack;
use crate::event::record::boot_retirement::EpochFence;
use crate::event::record::fork::Fork;
use crate::event::record::group::EventGroup;
use crate::event::record::{GROUP_BYTES_MAX, LogRecord};
use crate::event::tests::{put, sample_header};
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::event::{ChainId, Event, Header, RegisterOperation};
use crate::ids::{EventId, WriterEpoch};
use crate::log::LogEntry;
use crate::name::{Kind, Scope};
use crate::replica::integrity::set_hash::EventSetHash;
use crate::testing::EncodingUse::{Sent, Signed};
use crate::testing::{EncodingTable, author, boot, fleet, key};

const TABLE: EncodingTable =
    EncodingTable { path: "core/src/encodings.txt", text: include_str!("../../encodings.txt") };
const AUTHOR: u16 = 3;

#[test]
fn records_keep_their_encodings() {
    let records = [
        LogRecord::Group(group(1)),
        LogRecord::Gap(gap()),
        LogRecord::Fork(Box::new(Fork::of(&group(1), &group(2), 1).unwrap())),
        LogRecord::Closing(Box::new(EpochFence::sign(&key(AUTHOR), fleet(), site(), 20, vector()))),
    ];
    let rows: Vec<(&str, Vec<u8>)> = records.iter().map(|record| (name(record), record.encode())).collect();
    for code in 0..=u8::MAX {
        let is_known = LogRecord::decode(fleet(), &[code]).unwrap_err().what != "record type";
        let has_row = rows.iter().any(|(_, bytes)| bytes[0] == code);
        assert_eq!(is_known, has_row, "a row for records of type {code}");
    }
    assert!(rows.iter().all(|(_, bytes)| bytes.len() < GROUP_BYTES_MAX));
    TABLE.check(rows.into_iter().map(|(name, bytes)| (name, Signed, bytes)));
}

#[test]
fn extensions_keep_their_encodings() {
    let tombstone = Decommission::new(&vector(), BTreeMap::from([(author(AUTHOR), "n1".to_owned())]));
    TABLE.check([
        ("extension/checkpoint", Signed, Checkpoint::of(&story().rebuild()).unwrap().encode().unwrap()),
        ("extension/tombstone", Signed, tombstone.encode()),
    ]);
}

/// Replicas compare these hashes, and records hold the numbers of kinds.
#[test]
fn ids_keep_their_values() {
    let mut held = EventSetHash::default();
    held.add(&EventId([1; 32]));
    let kinds = (0..=u8::MAX).filter_map(|code| Some(format!("{code} {}", Kind::from_code(code)?.name())));
    let places =
        [LogRecord::Gap(gap()), LogRecord::Fork(Box::new(Fork::of(&group(1), &group(2), 1).unwrap()))];
    TABLE.check([
        ("id/event", Signed, events(1)[1].id().0.to_vec()),
        ("id/fork", Signed, places[1].last().id.0.to_vec()),
        ("id/version vector", Signed, vector().digest().0.to_vec()),
        ("id/set of events", Signed, held.digest().0.to_vec()),
        ("id/boot of a site", Signed, WriterEpoch::of_site(20, [1; 8]).0.to_vec()),
        ("id/boot of a later era", Signed, epoch_in_era(&site(), 2, &boot(7)).0.to_vec()),
        ("id/kinds", Signed, kinds.collect::<Vec<_>>().join(", ").into_bytes()),
    ]);
}

#[test]
fn packs_keep_their_encoding() {
    let entries = [LogRecord::Group(group(1)), LogRecord::Gap(gap())].map(|record| {
        let places = record.last().seq - record.first_seq() + 1;
        LogEntry::new(1, places, record.encode().into()).unwrap()
    });
    let scope = Scope::profiles("acme");
    let pack = Pack::of(entries.iter().map(|entry| (&scope, entry)));
    TABLE.check([("pack/plain", Sent, pack.plain), ("pack/noise", Sent, pack.noise)]);
}

fn name(record: &LogRecord) -> &'static str {
    match record {
        LogRecord::Group(_) => "record/group",
        LogRecord::Gap(_) => "record/gap",
        LogRecord::Fork(_) => "record/fork",
        LogRecord::Closing(_) => "record/boot retirement",
    }
}

/// Returns two events. Together they use every field and every operation.
fn events(value: u8) -> [Arc<Event>; 2] {
    let chain = ChainId { author: author(AUTHOR), boot: boot(7) };
    let first = Header {
        fleet: fleet(),
        chain,
        previous: Some(EventId([4; 32])),
        succeeds: Some((boot(6), 9)),
        dependencies: vec![EventId([4; 32]), EventId([5; 32])],
        lamport: 8,
        extensions: BTreeMap::from([(77, vec![1, 2])]),
        ..sample_header()
    };
    let unknown = RegisterOperation::Unknown { code: 77, path: "/x".into(), argument: vec![1, 2].into() };
    let operations = vec![
        put("/spec/a", &value.to_string()),
        RegisterOperation::Delete { path: "/spec/b".into() },
        unknown,
    ];
    let first = Event::new(first, operations);
    let second = Header {
        fleet: fleet(),
        chain,
        author_seq: 2,
        previous: Some(first.id()),
        dependencies: vec![first.id()],
        lamport: 9,
        reason: String::new(),
        ..sample_header()
    };
    [Arc::new(first), Arc::new(Event::new(second, vec![put("/spec/c", "true")]))]
}

fn group(value: u8) -> EventGroup {
    EventGroup::sign(&key(AUTHOR), events(value).into())
}

fn gap() -> crate::event::record::gap::Gap {
    match group(1).retain(|_| false) {
        LogRecord::Gap(gap) => gap,
        record => panic!("{record:?}"),
    }
}

fn vector() -> VersionVector {
    let chain = ChainId { author: author(AUTHOR), boot: WriterEpoch::of_site(20, [1; 8]) };
    [(chain, ChainHead { seq: 300, id: EventId([5; 32]) })].into_iter().collect()
}

fn site() -> Scope {
    Scope::site("acme", "store-17")
}

/// Returns the history of a document with a conflict and a removed value.
fn story() -> HistoryBuilder {
    let mut story = HistoryBuilder::default();
    let base = story.write("site", &[], vec![put("/spec/a", "1"), put("/spec/b", "true")]);
    story.write(
        "site",
        &[base],
        vec![put("/spec/a", "2"), RegisterOperation::Delete { path: "/spec/b".into() }],
    );
    story.write("other", &[base], vec![put("/spec/a", "3")]);
    story
}
