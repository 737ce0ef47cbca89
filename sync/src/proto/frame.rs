//! Wire format of the sync protocol's frames.
//!
//! ```text
//! frame = length varint | type u8 | number varint | body | check [4]
//! ```
//! `length` counts all bytes after it and is at most 1 MiB. `number` counts the frames of one direction of a session
//! from 0, so a lost, repeated or reordered frame ends the session instead of being misread. `check` is a prefix of the
//! BLAKE3 hash of type, number and body. The transport is encrypted and reliable, so a mismatch indicates a software or
//! memory fault. A frame of unknown type is skipped, which lets a session work with a newer peer.

mod cells;
pub mod codec;
mod hello;
pub(super) mod presence;
pub(crate) mod query;
pub mod watermark;

use driftless_core::capability::Capabilities;
use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::{FleetId, WriterEpoch};
use driftless_core::name::Scope;

use super::frame::codec::{EventsBody, SenderBacklog};
use super::frame::presence::SitePresenceReport;
use super::frame::query::{PropagationQuery, PropagationResponse};
use super::frame::watermark::WatermarkFrame;
use super::interest::{INTEREST_SCOPES_MAX, Interest};
use super::reconciliation::iblt::{Cell, IbltItem};

#[doc(hidden)]
pub use crate::compat::proto_frame::*;

/// Maximum size of a frame without its length prefix, in bytes.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum number of scopes listed in one frame.
pub const FRAME_SCOPES_MAX: usize = 16_384;
/// Maximum number of frames that one acknowledgement can report as incomplete.
pub const INCOMPLETE_MAX: usize = 4_096;
/// Maximum length of a scope name, in bytes.
pub const SCOPE_BYTES_MAX: usize = 160;
/// Maximum length of the reason in a `Bye` frame, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// Number of cells in a replica's IBLT, 32 bytes each in memory. They can decode about 3,000 differences.
pub(crate) const IBLT_CELLS: usize = 4_096;

/// Truncated digest of a scope, long enough to detect that two version vectors differ.
pub type ShortDigest = [u8; 16];

/// Truncated hash of a scope's name, by which a peer looks the scope up among those that it stores.
pub type ScopeTag = [u8; 4];

/// One message of a session.
#[derive(Debug, Clone, PartialEq)]
pub enum Frame {
    /// The handshake, which is the first frame in each direction.
    Hello(Hello),
    /// The sender's version vector of a scope.
    Vector {
        /// The scope.
        scope: Scope,
        /// The events of the scope that the sender has stored durably.
        vector: VersionVector,
        /// The response that the sender expects.
        ask: VectorRequest,
    },
    /// Marks the point from which the sender retransmits a scope, as requested by [`VectorRequest::Restart`].
    Restarted {
        /// The scope.
        scope: Scope,
    },
    /// Log records, in the order of the sender's log.
    Events {
        /// The encoded records: see [`super::frame::codec`]. Decoding may need the previous frames as a compression
        /// prefix.
        body: Vec<u8>,
    },
    /// Cumulative acknowledgement that the event frames up to a number are durable.
    Ack {
        /// Number of the last acknowledged frame.
        through: u64,
        /// Numbers of the frames from which events were skipped because their predecessors are missing. A version
        /// vector follows.
        incomplete: Vec<u64>,
    },
    /// Reports that the sender stores everything that the receiver advertised for some scopes. It replaces the sender's
    /// version vectors for them.
    Covers {
        /// The scopes.
        scopes: Vec<Scope>,
    },
    /// Cells of the IBLT over all scopes that the sender stores.
    Cells(Cells),
    /// Requests more IBLT cells, because those received do not decode the difference.
    More {
        /// Total number of cells requested, including those already sent.
        cells: usize,
    },
    /// The differences that the sender decoded from IBLT cells or a page. For scopes not listed, it stores everything
    /// that these describe.
    Found(ScopeDifferences),
    /// The next page of a sorted list of the sender's scopes. Used when the replicas differ by more than the IBLT can
    /// decode.
    Page {
        /// Each scope with its summary, in ascending order.
        scopes: Vec<(Scope, ScopeSummary)>,
        /// Whether this is the last page.
        last: bool,
    },
    /// The sender's interest changed.
    Interest {
        /// Scopes added to the interest, each with a summary of what the sender already stores.
        added: Vec<(Scope, ScopeSummary)>,
        /// Scopes removed from the interest.
        removed: Vec<Scope>,
    },
    /// Chain heads that the sender has stored durably but does not push. The receiver fetches them if needed.
    Announce(Vec<(Scope, VersionVector)>),
    /// Between hubs: the presence of sites, as seen by the sender's own sessions.
    Presence(Vec<SitePresenceReport>),
    /// Between hubs: the sender's connected sites that lack some of its events. `None` if there are too many to list.
    Behind(Option<Vec<Scope>>),
    /// Between nodes of one site: whether the sender has a session with a hub.
    Uplink(bool),
    /// Between hubs: a query about how far events have propagated.
    Inquiry {
        /// Sequence number of the query, counted per direction.
        number: u64,
        /// The query.
        question: PropagationQuery,
    },
    /// The response to a [`Frame::Inquiry`].
    Answer {
        /// Sequence number of the query.
        number: u64,
        /// The response.
        answer: PropagationResponse,
    },
    /// A request for the receiver's complete state, or a report of the sender's.
    Watermark(WatermarkFrame),
    /// Closes the session.
    Bye {
        /// Numeric close reason.
        code: u32,
        /// Human-readable close reason.
        reason: String,
    },
    /// A frame type of a newer protocol version, which is skipped.
    Unknown {
        /// The type byte.
        code: u8,
    },
}

impl Frame {
    /// Returns whether this frame can be a response that the receiver is waiting for, and so resets its stall timer.
    pub(crate) fn is_response(&self) -> bool {
        match self {
            Self::Ack { .. } | Self::Vector { .. } | Self::Covers { .. } | Self::Restarted { .. } => true,
            Self::Cells(_) | Self::More { .. } | Self::Found(_) | Self::Page { .. } => true,
            Self::Answer { .. } => true,
            Self::Hello(_) | Self::Events { .. } | Self::Interest { .. } | Self::Announce(_) => false,
            Self::Presence(_) | Self::Uplink(_) | Self::Inquiry { .. } => false,
            Self::Behind(_) | Self::Watermark(_) | Self::Bye { .. } | Self::Unknown { .. } => false,
        }
    }

    /// Returns whether this frame may show a hub that the sender has more events or different sites. That outdates the
    /// last [`Frame::Behind`], so a new one follows.
    pub(crate) fn outdates_behind(&self) -> bool {
        !matches!(
            self,
            Self::Behind(_)
                | Self::Inquiry { .. }
                | Self::Answer { .. }
                | Self::Watermark(_)
                | Self::Unknown { .. }
        )
    }
}

/// Result of a set reconciliation step: the scopes that differ, identified by their tags.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScopeDifferences {
    /// Scopes that both sides store differently. The sender's version vectors follow, or were already sent if this
    /// responds to a page.
    pub differing: Vec<ScopeTag>,
    /// Scopes of which the sender stores nothing.
    pub lacking: Vec<ScopeTag>,
    /// The sender's own IBLT items for scopes in which it was never in the receiver's state. The receiver may recognise
    /// them as earlier states of its own, and responds next.
    pub items: Vec<IbltItem>,
}

/// A range of consecutive cells of an IBLT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cells {
    /// Root digest of the sender's replica. Present only in the first frame of cells.
    pub root: Option<ShortDigest>,
    /// Index of the first cell, which is the number of cells already sent.
    pub first: usize,
    /// Number of scopes that the sender stores. It determines each cell's expected count, and counts are encoded as the
    /// deviation from it.
    pub scopes: u64,
    /// The cells.
    pub cells: Vec<Cell>,
}

/// The response that the sender of a version vector expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VectorRequest {
    /// Only the events that the sender lacks.
    Nothing,
    /// The receiver's version vector, unless already sent, and the events that the sender lacks.
    Reply,
    /// All events that the sender lacks, including those already sent, because it could not apply some of them.
    Restart,
}

/// The handshake: supported versions, fleet, interest, and a summary of the sender's replica.
#[derive(Debug, Clone, PartialEq)]
pub struct Hello {
    /// Lowest and highest protocol version that the sender supports.
    pub protocol: (u32, u32),
    /// Lowest and highest schema version whose events the sender can apply.
    pub schema: (u32, u32),
    /// The sender's fleet.
    pub fleet: FleetId,
    /// The sender's writer epoch, which distinguishes a reconnecting node from a clone of it.
    pub boot: WriterEpoch,
    /// The sender's interest.
    pub interest: Interest,
    /// Summary of the sender's replica.
    pub holdings: HandshakeDigests,
    /// The capability `entries`, in the form that release 0.2.0 sends and reads.
    pub knows_entries: bool,
    /// The capability `blobs`, in the form that release 0.2.0 sends and reads.
    pub offers_blobs: bool,
    /// The capabilities that the sender announces; none before 0.3.0. Readers use [`Hello::supported`].
    pub capabilities: Capabilities,
}

/// Summary of the events that a node stores in one scope. A peer that was once in the same state can derive from it
/// which events the node lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScopeSummary {
    /// Number of events.
    pub events: u64,
    /// Truncated digest of the scope's version vector.
    pub digest: ShortDigest,
}

/// Summary of a node's replica, as sent in its handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandshakeDigests {
    /// One summary per scope, in scope order: for the scopes that the sender lists or, if its interest is everything,
    /// for those that the receiver listed.
    Scopes(Vec<ScopeSummary>),
    /// One digest over all scopes.
    Root(ShortDigest),
}

const TYPE_HELLO: u8 = 1;
const TYPE_VECTOR: u8 = 2;
const TYPE_RESTARTED: u8 = 3;
const TYPE_EVENTS: u8 = 4;
const TYPE_ACK: u8 = 5;
const TYPE_CELLS: u8 = 6;
const TYPE_MORE: u8 = 7;
const TYPE_INTEREST: u8 = 8;
const TYPE_ANNOUNCE: u8 = 9;
const TYPE_BYE: u8 = 10;
const TYPE_FOUND: u8 = 11;
const TYPE_PAGE: u8 = 12;
const TYPE_COVERS: u8 = 13;
const TYPE_PRESENCE: u8 = 20;
const TYPE_UPLINK: u8 = 21;
const TYPE_INQUIRY: u8 = 22;
const TYPE_ANSWER: u8 = 23;
const TYPE_BEHIND: u8 = 24;
const TYPE_WATERMARK: u8 = 25;
const CHECK_BYTES: usize = 4;

/// Returns the length of the first frame in `bytes`, including its prefix, or `None` if the prefix is incomplete.
///
/// The length may exceed what has arrived. The transport reads until it has that many bytes, and passes exactly those
/// to the engine.
pub fn frame_length(bytes: &[u8]) -> Result<Option<usize>, DecodeError> {
    let prefix = bytes.iter().take(4).position(|byte| byte & 0x80 == 0);
    if prefix.is_none() && bytes.len() < 4 {
        return Ok(None);
    }
    let mut reader = BinaryReader::new(&bytes[..prefix.map_or(4, |at| at + 1)]);
    match reader.varint("frame length") {
        Ok(length) if length as usize <= FRAME_BYTES_MAX => Ok(Some(reader.position() + length as usize)),
        _ => Err(reader.fault("frame length")),
    }
}

/// Encodes a frame that is not [`Frame::Events`].
pub(crate) fn encode(number: u64, frame: &Frame) -> Vec<u8> {
    let mut body = BinaryWriter::default();
    let code = match frame {
        Frame::Hello(hello) => {
            hello::encode(&mut body, hello);
            TYPE_HELLO
        }
        Frame::Vector { scope, vector, ask } => {
            body.text(scope.as_str());
            body.byte(*ask as u8);
            vector.encode(&mut body);
            TYPE_VECTOR
        }
        Frame::Restarted { scope } => {
            body.text(scope.as_str());
            TYPE_RESTARTED
        }
        Frame::Events { .. } => unreachable!("event frames must be encoded with encode_events"),
        Frame::Ack { through, incomplete } => {
            body.varint(*through);
            body.varint(incomplete.len() as u64);
            incomplete.iter().for_each(|number| body.varint(*number));
            TYPE_ACK
        }
        Frame::Covers { scopes } => {
            body.varint(scopes.len() as u64);
            scopes.iter().for_each(|scope| body.text(scope.as_str()));
            TYPE_COVERS
        }
        Frame::Cells(cells) => {
            cells::encode(&mut body, cells);
            TYPE_CELLS
        }
        Frame::More { cells } => {
            body.varint(*cells as u64);
            TYPE_MORE
        }
        Frame::Found(ScopeDifferences { differing, lacking, items }) => {
            [differing, lacking].into_iter().for_each(|tags| encode_all(&mut body, tags));
            encode_all(&mut body, items);
            TYPE_FOUND
        }
        Frame::Page { scopes, last } => {
            body.byte(u8::from(*last));
            encode_scopes(&mut body, scopes);
            TYPE_PAGE
        }
        Frame::Interest { added, removed } => {
            encode_scopes(&mut body, added);
            body.varint(removed.len() as u64);
            removed.iter().for_each(|scope| body.text(scope.as_str()));
            TYPE_INTEREST
        }
        Frame::Announce(entries) => {
            body.varint(entries.len() as u64);
            for (scope, vector) in entries {
                body.text(scope.as_str());
                vector.encode(&mut body);
            }
            TYPE_ANNOUNCE
        }
        Frame::Presence(page) => {
            presence::encode(&mut body, page);
            TYPE_PRESENCE
        }
        Frame::Behind(sites) => {
            presence::encode_behind(&mut body, sites.as_deref());
            TYPE_BEHIND
        }
        Frame::Uplink(has_uplink) => {
            body.byte(u8::from(*has_uplink));
            TYPE_UPLINK
        }
        Frame::Inquiry { number, question } => {
            body.varint(*number);
            question.encode(&mut body);
            TYPE_INQUIRY
        }
        Frame::Answer { number, answer } => {
            body.varint(*number);
            answer.encode(&mut body);
            TYPE_ANSWER
        }
        Frame::Watermark(frame) => {
            frame.encode(&mut body);
            TYPE_WATERMARK
        }
        Frame::Bye { code, reason } => {
            body.varint(u64::from(*code));
            body.text(clip(reason, REASON_BYTES_MAX));
            TYPE_BYE
        }
        Frame::Unknown { code } => *code,
    };
    envelope(number, code, &[&body.bytes])
}

/// Encodes a frame of events. Several sessions can share its body.
pub(crate) fn encode_events(number: u64, body: &EventsBody, backlog: SenderBacklog) -> Vec<u8> {
    envelope(number, TYPE_EVENTS, &[&[body.flags(backlog)], &body.bytes[1..]])
}

fn envelope(number: u64, code: u8, body: &[&[u8]]) -> Vec<u8> {
    let mut inner = BinaryWriter::default();
    inner.byte(code);
    inner.varint(number);
    let length = inner.bytes.len() + body.iter().map(|part| part.len()).sum::<usize>() + CHECK_BYTES;
    let mut frame = BinaryWriter { bytes: Vec::with_capacity(length + 4) };
    frame.varint(length as u64);
    let start = frame.bytes.len();
    frame.fixed(&inner.bytes);
    body.iter().for_each(|part| frame.fixed(part));
    let check = blake3::hash(&frame.bytes[start..]);
    frame.fixed(&check.as_bytes()[..CHECK_BYTES]);
    frame.bytes
}

/// Decodes exactly one length-prefixed frame, and returns its number and the frame.
pub(crate) fn decode(bytes: &[u8]) -> Result<(u64, Frame), DecodeError> {
    let mut reader = BinaryReader::new(bytes);
    let length = reader.varint("frame length")?;
    if length as usize > FRAME_BYTES_MAX || length as usize != reader.remaining() {
        return Err(reader.fault("frame length"));
    }
    let start = reader.position();
    let inner = reader
        .take(reader.remaining().checked_sub(CHECK_BYTES).ok_or_else(|| reader.fault("frame"))?, "frame")?;
    if reader.take(CHECK_BYTES, "frame check")? != &blake3::hash(inner).as_bytes()[..CHECK_BYTES] {
        return Err(DecodeError { what: "frame check", at: start });
    }
    let mut reader = BinaryReader::new(inner);
    let code = reader.byte("frame type")?;
    let number = reader.varint("frame number")?;
    let frame = decode_body(code, &mut reader)?;
    let open_ended = matches!(frame, Frame::Hello(_) | Frame::Unknown { .. });
    if !open_ended {
        reader.end("frame: trailing bytes")?;
    }
    Ok((number, frame))
}

fn decode_body(code: u8, reader: &mut BinaryReader<'_>) -> Result<Frame, DecodeError> {
    Ok(match code {
        TYPE_HELLO => Frame::Hello(hello::decode(reader)?),
        TYPE_VECTOR => {
            let scope = decode_scope(reader)?;
            let ask = match reader.byte("vector ask")? {
                0 => VectorRequest::Nothing,
                1 => VectorRequest::Reply,
                2 => VectorRequest::Restart,
                _ => return Err(reader.fault("vector ask")),
            };
            Frame::Vector { scope, vector: VersionVector::decode(reader)?, ask }
        }
        TYPE_RESTARTED => Frame::Restarted { scope: decode_scope(reader)? },
        TYPE_EVENTS => {
            let body = reader.take(reader.remaining(), "events")?;
            Frame::Events { body: body.to_vec() }
        }
        TYPE_ACK => {
            let through = reader.varint("ack")?;
            let count = reader.count(INCOMPLETE_MAX, "ack incomplete")?;
            let incomplete = (0..count).map(|_| reader.varint("ack incomplete")).collect::<Result<_, _>>()?;
            Frame::Ack { through, incomplete }
        }
        TYPE_COVERS => {
            let count = reader.count(FRAME_SCOPES_MAX, "covered scopes")?;
            Frame::Covers { scopes: (0..count).map(|_| decode_scope(reader)).collect::<Result<_, _>>()? }
        }
        TYPE_CELLS => Frame::Cells(cells::decode(reader)?),
        TYPE_MORE => Frame::More { cells: cells::number(reader)? },
        TYPE_FOUND => Frame::Found(ScopeDifferences {
            differing: decode_all(reader)?,
            lacking: decode_all(reader)?,
            items: decode_all(reader)?,
        }),
        TYPE_PAGE => {
            let last = match reader.byte("last page")? {
                0 => false,
                1 => true,
                _ => return Err(reader.fault("last page")),
            };
            Frame::Page { scopes: decode_scopes(reader, FRAME_SCOPES_MAX)?, last }
        }
        TYPE_INTEREST => {
            let added = decode_scopes(reader, INTEREST_SCOPES_MAX)?;
            let count = reader.count(INTEREST_SCOPES_MAX, "scopes left")?;
            let removed = (0..count).map(|_| decode_scope(reader)).collect::<Result<_, _>>()?;
            Frame::Interest { added, removed }
        }
        TYPE_ANNOUNCE => {
            let count = reader.count(FRAME_SCOPES_MAX, "announced scopes")?;
            let entries = (0..count).map(|_| Ok((decode_scope(reader)?, VersionVector::decode(reader)?)));
            Frame::Announce(entries.collect::<Result<_, DecodeError>>()?)
        }
        TYPE_PRESENCE => Frame::Presence(presence::decode(reader)?),
        TYPE_BEHIND => Frame::Behind(presence::decode_behind(reader)?),
        TYPE_UPLINK => match reader.byte("uplink")? {
            0 => Frame::Uplink(false),
            1 => Frame::Uplink(true),
            _ => return Err(reader.fault("uplink")),
        },
        TYPE_INQUIRY => {
            Frame::Inquiry { number: reader.varint("inquiry")?, question: PropagationQuery::decode(reader)? }
        }
        TYPE_ANSWER => {
            Frame::Answer { number: reader.varint("answer")?, answer: PropagationResponse::decode(reader)? }
        }
        TYPE_WATERMARK => Frame::Watermark(WatermarkFrame::decode(reader)?),
        TYPE_BYE => {
            let code = u32::try_from(reader.varint("bye code")?).map_err(|_| reader.fault("bye code"))?;
            Frame::Bye { code, reason: reader.text(REASON_BYTES_MAX, "bye reason")?.to_owned() }
        }
        code => Frame::Unknown { code },
    })
}

/// Encodes a counted list of fixed-size values, such as scope tags or IBLT items.
fn encode_all<const N: usize>(body: &mut BinaryWriter, all: &[[u8; N]]) {
    body.varint(all.len() as u64);
    all.iter().for_each(|one| body.fixed(one));
}

fn decode_all<const N: usize>(reader: &mut BinaryReader<'_>) -> Result<Vec<[u8; N]>, DecodeError> {
    let count = reader.count(FRAME_SCOPES_MAX, "scopes found")?;
    (0..count).map(|_| reader.fixed("scope found")).collect()
}

impl ScopeSummary {
    fn encode(&self, body: &mut BinaryWriter) {
        body.varint(self.events);
        body.fixed(&self.digest);
    }

    fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { events: reader.varint("events held")?, digest: reader.fixed("digest held")? })
    }
}

fn encode_scopes(body: &mut BinaryWriter, scopes: &[(Scope, ScopeSummary)]) {
    body.varint(scopes.len() as u64);
    for (scope, held) in scopes {
        body.text(scope.as_str());
        held.encode(body);
    }
}

fn decode_scopes(
    reader: &mut BinaryReader<'_>,
    max: usize,
) -> Result<Vec<(Scope, ScopeSummary)>, DecodeError> {
    let count = reader.count(max, "scopes")?;
    (0..count).map(|_| Ok((decode_scope(reader)?, ScopeSummary::decode(reader)?))).collect()
}

fn decode_scope(reader: &mut BinaryReader<'_>) -> Result<Scope, DecodeError> {
    reader.text(SCOPE_BYTES_MAX, "scope")?.parse().map_err(|_| reader.fault("scope"))
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub(crate) fn clip(text: &str, bytes_max: usize) -> &str {
    let end = (0..=text.len().min(bytes_max)).rev().find(|at| text.is_char_boundary(*at));
    &text[..end.unwrap_or(0)]
}

#[cfg(test)]
pub(super) mod tests;
