//! Records: the entries of a log, in the form in which nodes sign, store and send them.

pub mod boot_retirement;
pub mod fork;
pub mod gap;
pub mod group;

use super::ChainId;
use super::codec::{BinaryReader, BinaryWriter, DecodeError};
use super::record::boot_retirement::EpochFence;
use super::record::fork::Fork;
use super::record::gap::{Gap, decode_gap, encode_gap};
use super::record::group::{EventGroup, decode_group, encode_group};
use super::version_vector::ChainHead;
use crate::ids::{Author, EventId, FleetId, WriterEpoch};
use crate::name::Scope;

#[doc(hidden)]
pub use crate::compat::event_record::*;

/// Maximum encoded size of a group in bytes. An author starts a new group before exceeding it.
pub const GROUP_BYTES_MAX: usize = 512 * 1024;

/// Maximum sequence number of an event in a chain. Far higher numbers encode forks: see [`Fork::head`].
pub const SEQ_MAX: u64 = 1 << 62;

/// A record of the event log: signed events, a gap, a fork proof or an epoch fence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRecord {
    /// Events under one signature.
    Group(EventGroup),
    /// A placeholder for events that were compacted into checkpoints and pruned.
    Gap(Gap),
    /// The proof that a chain forks.
    Fork(Box<Fork>),
    /// An epoch fence, which ends an author's earlier writer epochs.
    Closing(Box<EpochFence>),
}

/// A record's signature does not match its author. This copy must be discarded, but its event ids are not tainted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the signature of {author:?} does not match")]
pub struct BadSignature {
    /// The alleged author.
    pub author: Author,
}

impl LogRecord {
    /// Returns the record's chain.
    pub fn chain(&self) -> ChainId {
        match self {
            Self::Group(group) => group.chain(),
            Self::Gap(gap) => gap.chain,
            Self::Fork(fork) => fork.chain(),
            Self::Closing(closing) => closing.chain(),
        }
    }

    /// Returns the record's scope.
    pub fn scope(&self) -> &Scope {
        match self {
            Self::Group(group) => group.scope(),
            Self::Gap(gap) => &gap.scope,
            Self::Fork(fork) => fork.scope(),
            Self::Closing(closing) => closing.scope(),
        }
    }

    /// Returns the first sequence number that the record occupies in its chain.
    pub fn first_seq(&self) -> u64 {
        match self {
            Self::Group(group) => group.first_seq(),
            Self::Gap(gap) => gap.first_seq,
            Self::Fork(fork) => fork.head().seq,
            Self::Closing(closing) => closing.before_ms(),
        }
    }

    /// Returns the id of the event that precedes the record in its chain.
    pub fn previous(&self) -> Option<EventId> {
        match self {
            Self::Group(group) => group.previous(),
            Self::Gap(gap) => gap.previous,
            Self::Fork(_) | Self::Closing(_) => None,
        }
    }

    /// Returns the last sequence number that the record occupies in its chain, with its id.
    pub fn last(&self) -> ChainHead {
        match self {
            Self::Group(group) => ChainHead { seq: group.last_seq(), id: group.last_id() },
            Self::Gap(gap) => gap.last,
            Self::Fork(fork) => fork.head(),
            Self::Closing(closing) => closing.head(),
        }
    }

    /// Encodes the record. [`LogRecord::decode`] recomputes the same event ids from the result.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = BinaryWriter::default();
        match self {
            Self::Group(group) => encode_group(&mut writer, group),
            Self::Gap(gap) => encode_gap(&mut writer, gap),
            Self::Fork(fork) => fork.encode(&mut writer),
            Self::Closing(closing) => closing.encode(&mut writer),
        }
        writer.bytes
    }

    /// Decodes a record of `fleet` and computes its event ids, without checking signatures.
    ///
    /// Costs one BLAKE3 over each header and its operations. Invalid bytes give an error. Memory use is proportional to
    /// their length.
    pub fn decode(fleet: FleetId, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = BinaryReader::new(bytes);
        if bytes.len() > GROUP_BYTES_MAX {
            return Err(reader.fault("group: over 512 KiB"));
        }
        let record = match reader.byte("record type")? {
            TYPE_GROUP => Self::Group(decode_group(fleet, &mut reader)?),
            TYPE_GAP => Self::Gap(decode_gap(&mut reader)?),
            TYPE_FORK => Self::Fork(Box::new(Fork::decode(fleet, &mut reader)?)),
            TYPE_EPOCH_FENCE => Self::Closing(Box::new(EpochFence::decode(fleet, &mut reader)?)),
            _ => return Err(reader.fault("record type")),
        };
        reader.end("record: trailing bytes")?;
        Ok(record)
    }
}

pub(crate) const TYPE_GROUP: u8 = 1;

pub(crate) const TYPE_GAP: u8 = 2;

pub(crate) const TYPE_FORK: u8 = 3;

pub(crate) const TYPE_EPOCH_FENCE: u8 = 4;

pub(super) fn encode_link(
    writer: &mut BinaryWriter,
    chain: &ChainId,
    first_seq: u64,
    previous: Option<EventId>,
) {
    writer.fixed(&chain.author.0);
    writer.fixed(&chain.boot.0);
    writer.varint(first_seq);
    writer.byte(u8::from(previous.is_some()));
    if let Some(id) = previous {
        writer.fixed(&id.0);
    }
}

pub(super) fn decode_link(
    reader: &mut BinaryReader<'_>,
) -> Result<(ChainId, u64, Option<EventId>), DecodeError> {
    let author = Author(reader.fixed("author")?);
    let boot = WriterEpoch(reader.fixed("boot")?);
    let first_seq = reader.varint("first seq")?;
    let previous = decode_option(reader, "previous", |reader| reader.fixed("previous").map(EventId))?;
    if first_seq == 0 || first_seq > SEQ_MAX || (first_seq > 1 && previous.is_none()) {
        return Err(reader.fault("first seq"));
    }
    if boot == WriterEpoch::CLOSING {
        return Err(reader.fault("boot"));
    }
    Ok((ChainId { author, boot }, first_seq, previous))
}

pub(super) fn decode_option<'a, T>(
    reader: &mut BinaryReader<'a>,
    what: &'static str,
    read: impl FnOnce(&mut BinaryReader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    match reader.byte(what)? {
        0 => Ok(None),
        1 => read(reader).map(Some),
        _ => Err(reader.fault(what)),
    }
}
