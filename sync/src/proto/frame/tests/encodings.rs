//! Every frame has the encoding that `sync/src/encodings.txt` shows.

use std::collections::BTreeMap;

use driftless_core::testing::{EncodingTable, EncodingUse::Sent};

use super::*;
use crate::proto::engine::{PROTOCOL_VERSIONS, SCHEMA_VERSIONS};
use crate::proto::frame::query::tests::{answers, questions};

const TABLE: EncodingTable =
    EncodingTable { path: "sync/src/encodings.txt", text: include_str!("../../../encodings.txt") };

#[test]
fn frames_keep_their_encodings() {
    let questions = questions().into_iter().map(|question| Frame::Inquiry { number: 7, question });
    let answers = answers().into_iter().map(|answer| Frame::Answer { number: 7, answer });
    let frames = frames().into_iter().chain(questions).chain(answers);
    let frames = frames.map(|frame| (name(&frame), encode(300, &frame)));
    let mut rows: Vec<(String, Vec<u8>)> = vec![];
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for (name, bytes) in frames.chain(events()) {
        let count = counts.entry(name).or_default();
        *count += 1;
        rows.push((format!("frame/{name} {count}"), bytes));
    }
    for code in 0..=u8::MAX {
        let is_known = !matches!(decode(&envelope(0, code, &[])), Ok((_, Frame::Unknown { .. })));
        let has_row = rows.iter().any(|(_, bytes)| decode_code(bytes) == code);
        assert_eq!(is_known, has_row, "a row for frames of type {code}");
    }
    let versions = format!("protocol {PROTOCOL_VERSIONS:?}, schema {SCHEMA_VERSIONS:?}").into_bytes();
    rows.push(("frame/versions".to_owned(), versions));
    TABLE.check(rows.into_iter().map(|(name, bytes)| (name, Sent, bytes)));
}

/// Returns event frames that are too small to be compressed, because compressed bytes may differ between versions of
/// zstd.
fn events() -> [(&'static str, Vec<u8>); 4] {
    let body =
        EventsEncoder::default().encode(&Pack { plain: vec![1; 30], noise: vec![2; 3] }, &Prefix::default());
    BACKLOGS.map(|backlog| ("events", encode_events(300, &body, backlog)))
}

fn name(frame: &Frame) -> &'static str {
    match frame {
        Frame::Hello(_) => "hello",
        Frame::Vector { .. } => "vector",
        Frame::Restarted { .. } => "restarted",
        Frame::Events { .. } => "events",
        Frame::Ack { .. } => "ack",
        Frame::Covers { .. } => "covers",
        Frame::Cells(_) => "cells",
        Frame::More { .. } => "more",
        Frame::Found(_) => "found",
        Frame::Page { .. } => "page",
        Frame::Interest { .. } => "interest",
        Frame::Announce(_) => "announce",
        Frame::Presence(_) => "presence",
        Frame::Behind(_) => "behind",
        Frame::Uplink(_) => "uplink",
        Frame::Inquiry { .. } => "inquiry",
        Frame::Answer { .. } => "answer",
        Frame::Watermark(_) => "watermark",
        Frame::Bye { .. } => "bye",
        Frame::Unknown { .. } => "unknown",
    }
}
