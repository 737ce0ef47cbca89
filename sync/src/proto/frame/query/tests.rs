#![allow(clippy::unwrap_used)]

use driftless_core::event::ChainId;
use driftless_core::event::codec::{BinaryReader, BinaryWriter};
use driftless_core::ids::{Author, WriterEpoch};
use proptest::prelude::*;

use super::{Delivery, EventBits, EventLocator, PeerDelivery, QUERY_EVENTS_MAX, SiteReach};
use crate::proto::PeerKind;
use crate::proto::frame::{PropagationQuery, PropagationResponse};

fn place(scope: &str, seq: u64) -> EventLocator {
    let chain = ChainId { author: Author([7; 32]), boot: WriterEpoch([1; 16]) };
    EventLocator { scope: scope.parse().unwrap(), chain, seq }
}

fn store(site: &str) -> PeerKind {
    PeerKind::Site { namespace: "acme".into(), site: site.into(), node: "n1".into() }
}

pub(in crate::proto) fn questions() -> Vec<PropagationQuery> {
    let site = Some(("acme".to_owned(), "store-1".to_owned()));
    let after = Author([9; 32]);
    vec![
        PropagationQuery::Deliveries { place: place("profiles/acme", 3), site, after },
        PropagationQuery::Deliveries { place: place("fleet", 1), site: None, after: Author::default() },
        PropagationQuery::Reach {
            places: vec![place("fleet", 1), place("sites/acme/store-1", u64::MAX)],
            after: (String::new(), String::new()),
        },
    ]
}

pub(in crate::proto) fn answers() -> Vec<PropagationResponse> {
    let deliveries = [
        Delivery::Durable,
        Delivery::InFlight,
        Delivery::Waiting { events: 3, bytes: None },
        Delivery::Waiting { events: 3, bytes: Some(0) },
        Delivery::NotHere,
        Delivery::NotConnected { for_ms: 90_000, reason: "cut by operator".into() },
        Delivery::OutsideInterest,
        Delivery::Comparing,
    ];
    let peers = deliveries.into_iter().enumerate().map(|(at, delivery)| PeerDelivery {
        key: Author([at as u8; 32]),
        peer: store(&format!("store-{at}")),
        connected: at % 2 == 0,
        cut: at == 5,
        heard_ms: 1_000 * at as u64,
        delivery,
    });
    let mut some = EventBits::default();
    let mut all = EventBits::default();
    (0..QUERY_EVENTS_MAX).for_each(|at| all.set(at, true));
    some.set(200, true);
    let reach = |site: &str, wants, holds| SiteReach {
        site: ("acme".to_owned(), site.to_owned()),
        connected: site == "a",
        wants,
        holds,
    };
    let none = EventBits::default();
    let sites =
        vec![reach("a", all, all), reach("b", all, some), reach("c", some, none), reach("d", none, none)];
    vec![
        PropagationResponse::Deliveries { peers: peers.collect(), more: true },
        PropagationResponse::Reach { sites, more: false },
        PropagationResponse::Busy,
    ]
}

#[test]
fn queries_and_responses_round_trip_and_truncated_ones_are_rejected() {
    for question in questions() {
        let mut writer = BinaryWriter::default();
        question.encode(&mut writer);
        assert_eq!(PropagationQuery::decode(&mut BinaryReader::new(&writer.bytes)).unwrap(), question);
        for cut in 0..writer.bytes.len() {
            assert!(PropagationQuery::decode(&mut BinaryReader::new(&writer.bytes[..cut])).is_err());
        }
    }
    for answer in answers() {
        let mut writer = BinaryWriter::default();
        answer.encode(&mut writer);
        assert_eq!(PropagationResponse::decode(&mut BinaryReader::new(&writer.bytes)).unwrap(), answer);
        for cut in 0..writer.bytes.len() {
            assert!(PropagationResponse::decode(&mut BinaryReader::new(&writer.bytes[..cut])).is_err());
        }
    }
}

#[test]
fn site_in_a_response_costs_its_name_and_a_few_bytes() {
    let mut wants = EventBits::default();
    (0..20).for_each(|at| wants.set(at, true));
    let site = ("acme".to_owned(), "store-1".to_owned());
    let reach = SiteReach { site, connected: true, wants, holds: wants };
    let mut writer = BinaryWriter::default();
    PropagationResponse::Reach { sites: vec![reach], more: false }.encode(&mut writer);
    assert_eq!(writer.bytes.len(), 3 + 5 + 8 + 1 + 4, "20 events of one site that holds them all");
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        let _ = PropagationQuery::decode(&mut BinaryReader::new(&bytes));
        let _ = PropagationResponse::decode(&mut BinaryReader::new(&bytes));
    }
}
