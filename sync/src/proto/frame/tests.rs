#![allow(clippy::unwrap_used)]

mod encodings;

use std::collections::BTreeSet;

use driftless_core::capability::Capabilities;
use driftless_core::event::ChainId;
use driftless_core::event::pack::Pack;
use driftless_core::event::version_vector::ChainHead;
use driftless_core::ids::{Author, EventId};
use proptest::prelude::*;

use super::codec::{EventsEncoder, Prefix};
use super::watermark::WatermarkPage;
use super::*;

const HELD: ScopeSummary = ScopeSummary { events: 300, digest: [9; 16] };

fn scope(text: &str) -> Scope {
    text.parse().unwrap()
}

fn vector() -> VersionVector {
    let chain = |n: u8| ChainId { author: Author([n; 32]), boot: WriterEpoch([n; 16]) };
    let head = |seq| ChainHead { seq, id: EventId([7; 32]) };
    [(chain(1), head(5)), (chain(2), head(1))].into_iter().collect()
}

fn cells(counts: &[i64]) -> Vec<Cell> {
    counts.iter().map(|count| Cell { items: 1 << 90, checks: 77, count: *count }).collect()
}

fn hello(scopes: &[&str]) -> Hello {
    Hello {
        protocol: (1, 1),
        schema: (1, 1),
        fleet: FleetId([1; 32]),
        boot: WriterEpoch([2; 16]),
        interest: Interest::Scopes(scopes.iter().map(|text| scope(text)).collect::<BTreeSet<_>>()),
        holdings: HandshakeDigests::Scopes(vec![HELD; scopes.len()]),
        knows_entries: false,
        offers_blobs: false,
        capabilities: Capabilities::NONE,
    }
}

fn page(is_last: bool) -> WatermarkPage {
    let scopes = [scope("profiles/acme"), scope("sites/acme/store-1")];
    let heads: Vec<_> = vector().iter().collect();
    let chains =
        scopes.iter().flat_map(|scope| heads.iter().map(move |(chain, head)| (scope, *chain, head.seq)));
    WatermarkPage { chains: chains.collect(), is_last }
}

const BACKLOGS: [SenderBacklog; 4] = [
    SenderBacklog::More,
    SenderBacklog::Drained,
    SenderBacklog::Complete { has_more: false },
    SenderBacklog::Complete { has_more: true },
];

/// Returns a sample of every frame type except events.
pub(in crate::proto) fn frames() -> Vec<Frame> {
    vec![
        Frame::Hello(hello(&[
            "fleet",
            "profiles/default",
            "sites/default/store-0001",
            "catalog/default/pos",
        ])),
        Frame::Hello(Hello {
            interest: Interest::All,
            holdings: HandshakeDigests::Root([3; 16]),
            ..hello(&[])
        }),
        Frame::Hello(Hello { knows_entries: true, ..hello(&["fleet"]) }),
        Frame::Hello(Hello { knows_entries: true, offers_blobs: true, ..hello(&["fleet"]) }),
        Frame::Hello(Hello {
            knows_entries: true,
            capabilities: Capabilities::from_bits(1),
            ..hello(&["fleet"])
        }),
        Frame::Vector { scope: scope("fleet"), vector: vector(), ask: VectorRequest::Reply },
        Frame::Vector {
            scope: scope("profiles/acme"),
            vector: VersionVector::default(),
            ask: VectorRequest::Restart,
        },
        Frame::Restarted { scope: scope("fleet") },
        Frame::Ack { through: 300, incomplete: vec![2, 299] },
        Frame::Covers { scopes: vec![scope("sites/acme/store-1"), scope("fleet")] },
        Frame::Cells(Cells { root: Some([3; 16]), first: 0, scopes: 2, cells: cells(&[2, 1, 0]) }),
        Frame::Cells(Cells { root: None, first: 3, scopes: u64::MAX, cells: cells(&[-7, i64::MIN]) }),
        Frame::More { cells: 4_096 },
        Frame::Found(ScopeDifferences {
            differing: vec![[1; 4], [2; 4]],
            lacking: vec![[3; 4]],
            items: vec![[5; 16]],
        }),
        Frame::Page { scopes: vec![(scope("sites/acme/s"), HELD)], last: true },
        Frame::Interest { added: vec![(scope("catalog/acme/pos"), HELD)], removed: vec![scope("fleet")] },
        Frame::Announce(vec![(scope("fleet"), vector())]),
        Frame::Presence(vec![
            SitePresenceReport { site: scope("sites/acme/store-1"), silent_ms: None },
            SitePresenceReport { site: scope("sites/acme/store-2"), silent_ms: Some(0) },
            SitePresenceReport { site: scope("sites/other/a"), silent_ms: Some(86_400_000) },
        ]),
        Frame::Behind(Some(vec![scope("sites/acme/store-1"), scope("sites/acme/store-17")])),
        Frame::Behind(Some(vec![])),
        Frame::Behind(None),
        Frame::Uplink(true),
        Frame::Watermark(WatermarkFrame::Request(page(false))),
        Frame::Watermark(WatermarkFrame::Response(page(true))),
        Frame::Watermark(WatermarkFrame::Unavailable),
        Frame::Watermark(WatermarkFrame::Advanced),
        Frame::Bye { code: 7, reason: "cut by operator".into() },
    ]
}

#[test]
fn every_frame_round_trips() {
    for (number, frame) in frames().into_iter().enumerate() {
        let bytes = encode(number as u64, &frame);
        assert_eq!(frame_length(&bytes).unwrap(), Some(bytes.len()));
        assert_eq!(decode(&bytes).unwrap(), (number as u64, frame));
    }
    let pack = Pack { plain: vec![1; 500], noise: vec![2; 3] };
    let body = EventsEncoder::default().encode(&pack, &Prefix::default());
    for backlog in BACKLOGS {
        let (number, frame) = decode(&encode_events(5, &body, backlog)).unwrap();
        let Frame::Events { body: received } = frame else { panic!("{frame:?}") };
        assert_eq!((number, SenderBacklog::of(&received)), (5, backlog));
        assert_eq!(received[1..], body.bytes[1..]);
    }
}

#[test]
fn a_cell_takes_about_21_bytes() {
    let counts: Vec<i64> = (0..100).map(|at| 20_000 / (at + 2) + at % 7 - 3).collect();
    let frame = Cells { root: Some([0; 16]), first: 0, scopes: 10_000, cells: cells(&counts) };
    let bytes = encode(3, &Frame::Cells(frame)).len();
    assert!(bytes <= 21 * 100 + 60, "{bytes} bytes");
}

#[test]
fn edge_handshake_is_small() {
    let hello = hello(&["fleet", "profiles/default", "sites/default/store-0001", "catalog/default/pos"]);
    let bytes = encode(0, &Frame::Hello(hello)).len();
    assert!(bytes <= 220, "{bytes} bytes");
}

#[test]
fn an_acknowledgement_is_tiny() {
    assert!(encode(70_000, &Frame::Ack { through: 70_000, incomplete: vec![] }).len() <= 14);
}

#[test]
fn frames_of_a_newer_protocol_are_skipped() {
    let bytes = envelope(3, 77, &[b"whatever it may mean"]);
    let decoded = decode(&bytes).unwrap();
    assert_eq!(decoded, (3, Frame::Unknown { code: 77 }));
}

#[test]
fn any_flipped_bit_is_noticed() {
    for frame in frames() {
        let bytes = encode(1, &frame);
        for at in (0..bytes.len()).step_by(7) {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert!(decode(&damaged).is_err(), "{frame:?}, byte {at}, bit {bit}");
            }
        }
    }
}

#[test]
fn oversized_length_is_rejected_before_reading_the_body() {
    assert_eq!(frame_length(&[]).unwrap(), None);
    assert_eq!(frame_length(&[0x80, 0x80]).unwrap(), None);
    assert_eq!(frame_length(&[0x80, 0x80, 0x40]).unwrap(), Some(FRAME_BYTES_MAX + 3));
    assert!(frame_length(&[0x81, 0x80, 0x40]).is_err(), "one byte more than the limit");
    assert!(frame_length(&[0xff, 0xff, 0xff, 0xff, 0x01]).is_err());
    assert!(frame_length(&[0x80, 0x00]).is_err(), "a length has one form");
    assert!(decode(&[0]).is_err());
    assert!(decode(&[3, 1, 2, 3]).is_err());
}

#[test]
fn close_reason_is_truncated() {
    let reason = "ä".repeat(REASON_BYTES_MAX);
    let (_, frame) = decode(&encode(0, &Frame::Bye { code: 1, reason })).unwrap();
    assert_eq!(frame, Frame::Bye { code: 1, reason: "ä".repeat(REASON_BYTES_MAX / 2) });
}

proptest! {
    /// Decoding any bytes returns a frame or an error, without panicking.
    #[test]
    fn arbitrary_bodies_do_not_panic(code in 0u8..24, body in proptest::collection::vec(any::<u8>(), 0..600)) {
        let _ = decode(&envelope(0, code, &[&body]));
    }

    /// Decoding a valid frame with a few corrupted bytes does not panic.
    #[test]
    fn mutated_bodies_do_not_panic(
        which in 0usize..15,
        edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let bytes = encode(0, &frames()[which]);
        let code = decode_code(&bytes);
        let mut body = bytes[body_start(&bytes)..bytes.len() - CHECK_BYTES].to_vec();
        for (index, byte) in edits {
            if !body.is_empty() {
                let at = index.index(body.len());
                body[at] = byte;
            }
        }
        let _ = decode(&envelope(0, code, &[&body]));
    }
}

fn body_start(bytes: &[u8]) -> usize {
    let mut reader = BinaryReader::new(bytes);
    reader.varint("length").unwrap();
    reader.byte("type").unwrap();
    reader.varint("number").unwrap();
    reader.position()
}

fn decode_code(bytes: &[u8]) -> u8 {
    let mut reader = BinaryReader::new(bytes);
    reader.varint("length").unwrap();
    reader.byte("type").unwrap()
}
