//! Encodes the body of event frames: a pack of records, compressed if that saves enough.
//!
//! ```text
//! body  = flags u8 | noise length varint | noise | plain          plain and noise: see core's pack
//!       | flags u8 | noise length varint | noise | plain length varint | zstd frame of plain
//! flags = 1 compressed | 2 uses the prefix | 4 keep as prefix for the next frame | 8 complete
//! ```
//! While a peer catches up, the end of each frame is the zstd prefix (dictionary) for the next, so small frames
//! compress almost as well as one large frame. Both sides have those bytes already, and a flag from the sender says
//! when to keep them. Frames without a prefix are identical for every peer and are encoded once.
//!
//! The compression level is a constant and never depends on link measurements. The uncompressed length is checked
//! before decompression, and the decompressor never writes beyond it.

use std::cell::Cell;
use std::sync::Arc;

use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::event::pack::{Pack, Unpacked};
use driftless_core::ids::FleetId;
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound};

/// Maximum uncompressed size of the pack in one frame, in bytes.
pub const EVENTS_BYTES_MAX: usize = super::FRAME_BYTES_MAX - 1_024;
/// Maximum size of the compression prefix kept for each direction of a session, in bytes.
pub const PREFIX_BYTES_MAX: usize = 64 << 10;
/// Minimum size at which compression is attempted, in bytes.
const COMPRESS_BYTES_MIN: usize = 128;
const COMPRESS_LEVEL: i32 = 3;
const COMPRESSED: u8 = 1;
const USES_PREFIX: u8 = 2;
const KEEP_PREFIX: u8 = 4;
const COMPLETE: u8 = 8;
/// Maximum size of a pack that uses the cached zstd context, in bytes. A context grows with its input, and an edge
/// would keep that memory.
const REUSED_BYTES_MAX: usize = 4 << 10;

// Contexts are cached because creating one costs more than compressing a small frame. No frame depends on a context's
// earlier use. A context that refers to a prefix cannot outlive it, so it is not cached.
thread_local! {
    static COMPRESSOR: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
    static DECOMPRESSOR: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// The compression prefix (zstd dictionary) for the next frame in one direction of a session.
#[derive(Debug, Clone, Default)]
pub(crate) struct Prefix {
    bytes: Arc<[u8]>,
    /// Identifies the prefix, so that sessions with the same one can share encoded frames. 0 means no prefix.
    pub(crate) serial: u64,
}

/// What the sender of a frame of events still has to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SenderBacklog {
    /// More events follow, and may use this frame as their compression prefix.
    More,
    /// The send queue is empty.
    Drained,
    /// The receiver has been sent the sender's whole configuration state, and none of that is provisional.
    Complete {
        /// Whether other events follow, such as entries.
        has_more: bool,
    },
}

impl SenderBacklog {
    /// Reads the flags of a body.
    pub(crate) fn of(body: &[u8]) -> Self {
        let flags = body.first().copied().unwrap_or_default();
        match (flags & COMPLETE != 0, flags & KEEP_PREFIX != 0) {
            (true, has_more) => Self::Complete { has_more },
            (false, true) => Self::More,
            (false, false) => Self::Drained,
        }
    }
}

/// An encoded frame body, which all sessions at the same log position can share.
#[derive(Debug, Clone)]
pub(crate) struct EventsBody {
    /// The body without the [`KEEP_PREFIX`] flag.
    pub(crate) bytes: Arc<[u8]>,
    /// Compression prefix for the next frame.
    pub(crate) next: Prefix,
}

impl EventsBody {
    /// Returns the frame's flags byte for a session with this backlog.
    pub(crate) fn flags(&self, backlog: SenderBacklog) -> u8 {
        self.bytes[0]
            | match backlog {
                SenderBacklog::More => KEEP_PREFIX,
                SenderBacklog::Drained => 0,
                SenderBacklog::Complete { has_more: true } => COMPLETE | KEEP_PREFIX,
                SenderBacklog::Complete { has_more: false } => COMPLETE,
            }
    }
}

/// Encodes frame bodies and gives each resulting compression prefix a unique serial number.
#[derive(Debug, Default)]
pub(crate) struct EventsEncoder {
    bodies: u64,
}

impl EventsEncoder {
    /// Encodes a pack, which must fit [`EVENTS_BYTES_MAX`].
    pub(crate) fn encode(&mut self, pack: &Pack, prefix: &Prefix) -> EventsBody {
        let bytes = pack.plain.len() + pack.noise.len();
        assert!(bytes <= EVENTS_BYTES_MAX, "a pack must fit into one frame");
        let mut writer = BinaryWriter { bytes: vec![0] };
        writer.blob(&pack.noise);
        match compress(&pack.plain, &prefix.bytes) {
            Some(compressed) => {
                writer.bytes[0] = COMPRESSED | if prefix.bytes.is_empty() { 0 } else { USES_PREFIX };
                writer.varint(pack.plain.len() as u64);
                writer.fixed(&compressed);
            }
            None => writer.fixed(&pack.plain),
        }
        self.bodies += 1;
        let next = Prefix { bytes: next_prefix(&prefix.bytes, &pack.plain), serial: self.bodies };
        EventsBody { bytes: writer.bytes.into(), next }
    }
}

/// Decodes a frame body into records using the compression prefix `prefix`, which it replaces with the prefix for the
/// next frame.
pub(crate) fn decode(fleet: FleetId, body: &[u8], prefix: &mut Prefix) -> Result<Vec<Unpacked>, DecodeError> {
    let mut reader = BinaryReader::new(body);
    let flags = reader.byte("events encoding")?;
    if flags > COMPRESSED | USES_PREFIX | KEEP_PREFIX | COMPLETE {
        return Err(reader.fault("events encoding"));
    }
    let noise = reader.blob(EVENTS_BYTES_MAX, "events noise")?.to_vec();
    let before = std::mem::take(prefix);
    let plain = if flags & COMPRESSED == 0 {
        reader.take(reader.remaining(), "events")?.to_vec()
    } else {
        let length = reader.varint("events length")? as usize;
        if length + noise.len() > EVENTS_BYTES_MAX {
            return Err(reader.fault("events length"));
        }
        let fault = reader.fault("compressed events");
        let compressed = reader.take(reader.remaining(), "events")?;
        let built_on = if flags & USES_PREFIX == 0 { &[] } else { &*before.bytes };
        decompress(compressed, length, built_on).ok_or(fault)?
    };
    if flags & KEEP_PREFIX != 0 {
        *prefix = Prefix { bytes: next_prefix(&before.bytes, &plain), serial: 0 };
    }
    Pack { plain, noise }.records(fleet)
}

/// Returns the last `PREFIX_BYTES_MAX` bytes of `before` followed by `bytes`.
fn next_prefix(before: &[u8], bytes: &[u8]) -> Arc<[u8]> {
    let bytes = &bytes[bytes.len().saturating_sub(PREFIX_BYTES_MAX)..];
    let before = &before[before.len().saturating_sub(PREFIX_BYTES_MAX - bytes.len())..];
    [before, bytes].concat().into()
}

fn compress(plain: &[u8], prefix: &[u8]) -> Option<Vec<u8>> {
    if plain.len() < COMPRESS_BYTES_MIN {
        return None;
    }
    let mut compressed = Vec::with_capacity(compress_bound(plain.len()));
    if prefix.is_empty() && plain.len() <= REUSED_BYTES_MAX {
        let mut context = COMPRESSOR.take().or_else(compressor)?;
        context.compress2(&mut compressed, plain).ok()?;
        COMPRESSOR.set(Some(context));
    } else {
        let mut context = compressor()?;
        context.ref_prefix(prefix).ok()?;
        context.compress2(&mut compressed, plain).ok()?;
    }
    // Compression must save at least an eighth to justify the cost of decompressing.
    (compressed.len() < plain.len() - plain.len() / 8).then_some(compressed)
}

fn compressor<'a>() -> Option<CCtx<'a>> {
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::CompressionLevel(COMPRESS_LEVEL)).ok()?;
    Some(context)
}

fn decompress(compressed: &[u8], length: usize, prefix: &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::with_capacity(length);
    if prefix.is_empty() && length <= REUSED_BYTES_MAX {
        let mut context = DECOMPRESSOR.take().or_else(DCtx::try_create)?;
        context.decompress(&mut plain, compressed).ok()?;
        DECOMPRESSOR.set(Some(context));
    } else {
        let mut context = DCtx::try_create()?;
        context.ref_prefix(prefix).ok()?;
        context.decompress(&mut plain, compressed).ok()?;
    }
    (plain.len() == length).then_some(plain)
}

#[cfg(test)]
mod tests;
