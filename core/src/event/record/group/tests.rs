#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;
use crate::event::tests::{put, sample_header};
use crate::ids::Author;
use crate::name::Kind;

fn key() -> SigningKey {
    SigningKey::from_bytes(&[7; 32])
}

/// Returns a chain of `count` edits of two profiles.
fn chain_of(count: u64) -> Vec<Arc<Event>> {
    let mut events: Vec<Arc<Event>> = vec![];
    for seq in 1..=count {
        let mut header = sample_header();
        header.chain.author = Author(key().verifying_key().to_bytes());
        if seq % 3 == 0 {
            header.document = Document::new(Kind::Profile, "acme", "other").unwrap();
        }
        header.author_seq = seq;
        header.previous = events.last().map(|event| event.id());
        header.dependencies = header.previous.into_iter().collect();
        header.lamport = seq;
        header.time_ms += seq * 10;
        header.extensions.insert(99, vec![1, 2, 3]);
        let value = seq.to_string();
        events.push(Arc::new(Event::new(header, vec![put("/spec/values/pos/replicas", &value)])));
    }
    events
}

#[test]
fn group_round_trips_and_verifies() {
    let group = EventGroup::sign(&key(), chain_of(9));
    let record = LogRecord::Group(group.clone());
    let decoded = LogRecord::decode(FleetId([1; 32]), &record.encode()).unwrap();
    assert_eq!(decoded, record);
    group.verify().unwrap();
    let Ok(LogRecord::Group(foreign)) = LogRecord::decode(FleetId([2; 32]), &record.encode()) else {
        panic!("the bytes are well-formed in any fleet");
    };
    assert!(foreign.verify().is_err(), "another fleet gives other ids, so no signature");
}

#[test]
fn a_burst_costs_tens_of_bytes_per_event() {
    let bytes = LogRecord::Group(EventGroup::sign(&key(), chain_of(64))).encode().len();
    assert!(bytes / 64 < 64, "{} bytes per event", bytes / 64);
}

#[test]
fn pruned_group_keeps_ids_and_valid_signature() {
    let group = EventGroup::sign(&key(), chain_of(6));
    let LogRecord::Group(thinned) = group.retain(|event| event.header().author_seq > 4) else {
        panic!("two events are left");
    };
    thinned.verify().unwrap();
    assert_eq!(thinned.events().count(), 2);
    let bytes = LogRecord::Group(thinned.clone()).encode();
    assert_eq!(LogRecord::decode(FleetId([1; 32]), &bytes).unwrap(), LogRecord::Group(thinned));
    let gap = group.retain(|_| false);
    assert!(matches!(&gap, LogRecord::Gap(gap) if gap.last.seq == 6 && gap.first_seq == 1));
    assert_eq!(LogRecord::decode(FleetId([1; 32]), &gap.encode()).unwrap(), gap);
}

#[test]
fn adjacent_or_overlapping_gaps_merge() {
    let events = chain_of(8);
    let gap = |places: std::ops::RangeInclusive<usize>| {
        let events = events[places.start() - 1..*places.end()].to_vec();
        match EventGroup::sign(&key(), events).retain(|_| false) {
            LogRecord::Gap(gap) => gap,
            other => panic!("{other:?}"),
        }
    };
    let both = gap(2..=6);
    assert_eq!(gap(2..=4).join(&gap(5..=6)), Some(both.clone()), "one follows the other");
    assert_eq!(gap(2..=4).join(&gap(3..=6)), Some(both), "the copies of two groups overlapped");
    assert_eq!(gap(2..=4).join(&gap(6..=7)), None, "the fifth place stays unknown");
    assert_eq!(gap(2..=6).join(&gap(3..=4)), None, "it tells nothing new");
    let mut foreign = gap(5..=6);
    foreign.previous = Some(events[0].id());
    assert_eq!(gap(2..=4).join(&foreign), None, "it goes on from another event");
}

#[test]
fn signature_cache_hits_only_for_identical_content() {
    let checked = CheckedSignatures::default();
    let group = EventGroup::sign(&key(), chain_of(2));
    assert!(checked.verify(&group).is_ok() && checked.verify(&group).is_ok());
    let mut longer = EventGroup::sign(&key(), chain_of(3));
    longer.signature = group.signature;
    let mut forged = group;
    forged.signature[0] ^= 1;
    for bad in [longer, forged] {
        assert!(checked.verify(&bad).is_err() && checked.verify(&bad).is_err());
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    let record = LogRecord::Group(EventGroup::sign(&key(), chain_of(2)));
    let bytes = record.encode();
    for bit in 0..bytes.len() * 8 {
        let mut mutant = bytes.clone();
        mutant[bit / 8] ^= 1 << (bit % 8);
        if let Ok(LogRecord::Group(group)) = LogRecord::decode(FleetId([1; 32]), &mutant) {
            assert!(group.verify().is_err(), "bit {bit}");
        }
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400), kind in 1u8..3) {
        let mut framed = vec![kind];
        framed.extend(bytes);
        let _ = LogRecord::decode(FleetId([1; 32]), &framed);
    }
}
