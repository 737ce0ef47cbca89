//! A read-only inspection of sled's log, before sled's own recovery can change it.
//!
//! Sled's recovery is destructive. It zeroes everything after the first gap in the tail of the log, and every segment
//! in which it finds no live page. It cannot tell a torn write from damage, so one flipped bit can cost the whole
//! file. This module finds out what the recovery would keep. It follows `pagecache/iterator.rs` of sled 0.34.7.
//!
//! | part | layout |
//! | --- | --- |
//! | file | segments of [`SEGMENT_BYTES`], in any order; a log sequence number (LSN) counts the bytes ever written |
//! | segment | CRC-32, its LSN, the LSN that was durable when it began; then messages |
//! | message | CRC-32, kind, then as varints: length, segment number, page; then the body |

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use sled::{MAX_MSG_HEADER_LEN, SEG_HEADER_LEN, Serialize as _};

use super::files::{BLOBS_DIR, PageTableSnapshot};
use super::{LOG_FILE, SEGMENT_BYTES};
use crate::store::disk::engine::{Inspection, VisitRecoverable};

const SEGMENT: u64 = SEGMENT_BYTES as u64;
/// Kinds of message: the padding that ends a segment, and pointers to files in `blobs/`.
const KIND_PADDING: u8 = 2;
const KINDS_BLOB: [u8; 3] = [7, 9, 11];
/// Kinds of message that replace or free a whole page. The higher ones only amend a page.
const KINDS_WHOLE_PAGE: RangeInclusive<u8> = 4..=9;

/// Inspects the log in a directory, and visits the messages that recovery would reach, newest segment first.
///
/// The cost is one more read of what sled itself reads or zeroes at a start. Older segments are read only while the
/// visitor continues.
pub(in super::super) fn inspect(dir: &Path, visit: &mut VisitRecoverable<'_>) -> io::Result<Inspection> {
    let log = SledLog::open(dir)?;
    let PageTableSnapshot { lsn: snapshot, offsets } = PageTableSnapshot::newest(dir)?;
    let replay_start = snapshot / SEGMENT * SEGMENT;
    let tail_start = replay_start.max(log.durable_lsn / SEGMENT * SEGMENT);

    let in_file = (0..).zip(&offsets).filter(|(_, offset)| **offset < log.file_bytes);
    let mut pages: BTreeSet<u64> = in_file.map(|(page, _)| page).collect();
    let mut note_page = |message: &SledMessage<'_>| {
        pages.extend(KINDS_WHOLE_PAGE.contains(&message.kind).then_some(message.page));
    };

    let tail_end = log.contiguous_end(tail_start, &mut note_page)?;
    // Without the first segment of its tail, sled replays nothing.
    let end = if tail_end == tail_start { replay_start } else { tail_end };
    let mut inspection = Inspection { is_truncated: end < snapshot, unreadable: vec![] };
    if end < log.durable_lsn {
        let discarded = log.segments.range(end / SEGMENT * SEGMENT..);
        inspection.unreadable.extend(discarded.map(|(_, &offset)| offset..offset + SEGMENT));
    }

    for (&lsn, &offset) in log.segments.range(replay_start..tail_start) {
        if log.read_segment(lsn, offset, &mut note_page)? < SEGMENT {
            inspection.unreadable.push(offset..offset + SEGMENT);
        }
    }
    // Sled fills the lowest free slot first. So an empty slot below a newer segment has lost its contents.
    let highest = log.segments.range(snapshot..end.max(snapshot)).map(|(_, offset)| *offset).max();
    for &offset in &log.headerless {
        if Some(offset) < highest || log.read(offset, SEGMENT)?.iter().fold(0, |all, byte| all | byte) != 0 {
            inspection.unreadable.push(offset..offset + SEGMENT);
        }
    }
    // Sled numbers its pages without gaps. A missing one shows that a segment is lost, but not which.
    let page_count = pages.last().map_or(0, |last| last + 1).max(offsets.len() as u64);
    if inspection.unreadable.is_empty() && (pages.len() as u64) < page_count {
        inspection.unreadable.push(0..log.file_bytes);
    }

    let mut flow = ControlFlow::Continue(());
    for (&lsn, &offset) in log.segments.range(..end).rev() {
        log.read_segment(lsn, offset, &mut |message| {
            if flow.is_continue() {
                flow = visit(message.body);
            }
        })?;
        if flow.is_break() {
            break;
        }
    }
    Ok(inspection)
}

/// The log file and its segment headers.
struct SledLog<'a> {
    dir: &'a Path,
    file: File,
    file_bytes: u64,
    /// Offsets of the segments, by LSN.
    segments: BTreeMap<u64, u64>,
    /// Offsets of the slots without a valid header.
    headerless: Vec<u64>,
    /// The highest LSN that a header declares durable.
    durable_lsn: u64,
}

impl<'a> SledLog<'a> {
    fn open(dir: &'a Path) -> io::Result<Self> {
        let file = File::open(dir.join(LOG_FILE))?;
        let file_bytes = file.metadata()?.len();
        let mut log =
            SledLog { dir, file, file_bytes, segments: BTreeMap::new(), headerless: vec![], durable_lsn: 0 };
        for offset in (0..file_bytes).step_by(SEGMENT_BYTES) {
            match segment_header(&log.read(offset, SEG_HEADER_LEN as u64)?) {
                Some((lsn, durable_lsn)) => {
                    log.segments.insert(lsn, offset);
                    log.durable_lsn = log.durable_lsn.max(durable_lsn);
                }
                None => log.headerless.push(offset),
            }
        }
        Ok(log)
    }

    /// Visits the messages from the segment at LSN `start` up to the first gap, and returns the gap's LSN.
    fn contiguous_end(&self, start: u64, visit: &mut dyn FnMut(&SledMessage<'_>)) -> io::Result<u64> {
        let mut end = start;
        // No segment begins at the end of an incomplete one.
        while let Some(&offset) = self.segments.get(&end) {
            end += self.read_segment(end, offset, visit)?;
        }
        Ok(end)
    }

    /// Visits a segment's messages up to the first invalid one, and returns the number of valid bytes.
    fn read_segment(
        &self,
        lsn: u64,
        offset: u64,
        visit: &mut dyn FnMut(&SledMessage<'_>),
    ) -> io::Result<u64> {
        let mut bytes = self.read(offset, SEGMENT)?;
        let file_end = bytes.len();
        bytes.resize(SEGMENT_BYTES, 0);
        let mut at = SEG_HEADER_LEN;
        while at + MAX_MSG_HEADER_LEN <= SEGMENT_BYTES {
            match SledMessage::parse(&bytes[at..], lsn / SEGMENT) {
                Some(message) if at + message.bytes <= file_end && self.has_blob_intact(&message) => {
                    if message.kind == KIND_PADDING {
                        break;
                    }
                    visit(&message);
                    at += message.bytes;
                }
                _ => return Ok(at as u64),
            }
        }
        Ok(SEGMENT)
    }

    /// Returns false if a message points to a damaged blob, at which sled stops. It skips removed blobs.
    fn has_blob_intact(&self, message: &SledMessage<'_>) -> bool {
        let Some(id) = message.body.first_chunk().filter(|_| KINDS_BLOB.contains(&message.kind)) else {
            return true;
        };
        match fs::read(self.dir.join(BLOBS_DIR).join(i64::from_le_bytes(*id).to_string())) {
            Ok(blob) => blob
                .split_first_chunk()
                .is_some_and(|(crc, rest)| u32::from_le_bytes(*crc) == crc32fast::hash(rest)),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Reads up to `bytes_max` bytes, and fewer at the end of the file.
    fn read(&self, offset: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; bytes_max.min(self.file_bytes - offset) as usize];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}

/// Returns the LSN of a segment, and the LSN that was durable when it began.
fn segment_header(bytes: &[u8]) -> Option<(u64, u64)> {
    let (crc, numbers) = bytes.split_first_chunk()?;
    let (lsn, durable_lsn) = numbers.split_first_chunk()?;
    let decode = |number: &[u8; 8]| u64::try_from(i64::from_le_bytes(*number) ^ i64::MAX);
    // A new log declares -1 durable.
    let header = (decode(lsn).ok()?, decode(durable_lsn.first_chunk()?).unwrap_or(0));
    (!u32::from_le_bytes(*crc) == crc32fast::hash(numbers) && header.0 % SEGMENT == 0).then_some(header)
}

struct SledMessage<'a> {
    kind: u8,
    page: u64,
    body: &'a [u8],
    /// Length with the header.
    bytes: usize,
}

impl<'a> SledMessage<'a> {
    /// Parses the message at the start of `bytes`, which must hold at least [`MAX_MSG_HEADER_LEN`] bytes.
    fn parse(bytes: &'a [u8], segment_number: u64) -> Option<Self> {
        let (crc, checked) = bytes.split_first_chunk()?;
        let (&kind, mut rest) = checked.split_first()?;
        let mut varint = || u64::deserialize(&mut rest).ok();
        let (length, number, page) = (varint()?, varint()?, varint()?);
        let header = &checked[..checked.len() - rest.len()];
        let body =
            rest.get(..usize::try_from(length).ok()?).filter(|_| kind != 0 && number == segment_number)?;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(body);
        hasher.update(header);
        let bytes = crc.len() + header.len() + body.len();
        (!u32::from_le_bytes(*crc) == hasher.finalize()).then_some(Self { kind, page, body, bytes })
    }
}
