//! Log entries: one encoded record together with its positions in the local log.

use std::sync::Arc;

use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::record::group::GROUP_EVENTS_MAX;
use crate::ids::{Author, WriterEpoch};

/// Maximum size in bytes of a record that the log decodes.
const RECORD_BYTES_MAX: usize = 1024 * 1024;

/// One encoded record in the log, with its local positions and its range of sequence numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// Position of its first event.
    pub first: u64,
    /// Position of its last event. It identifies the entry.
    pub last: u64,
    /// The chain that the record belongs to.
    pub chain: ChainId,
    /// `author_seq` of the record's first event.
    pub first_seq: u64,
    /// `author_seq` of the record's last event.
    pub last_seq: u64,
    /// The signed encoding: see [`crate::event::record::Record`].
    pub bytes: Arc<[u8]>,
}

impl LogEntry {
    /// Creates an entry that occupies `count` positions from `first`. Returns `None` if the bytes are not a record.
    pub fn new(first: u64, count: u64, bytes: Arc<[u8]>) -> Option<Self> {
        let mut reader = BinaryReader::new(&bytes);
        reader.byte("record type").ok()?;
        let author = Author(reader.fixed("author").ok()?);
        let boot = WriterEpoch(reader.fixed("boot").ok()?);
        let first_seq = reader.varint("first seq").ok()?;
        Some(Self {
            first,
            last: first.checked_add(count.checked_sub(1)?)?,
            chain: ChainId { author, boot },
            first_seq,
            last_seq: first_seq.checked_add(count.checked_sub(1)?)?,
            bytes,
        })
    }

    /// Returns the log position of the event with sequence number `seq` in this entry.
    pub fn position(&self, seq: u64) -> u64 {
        self.first + seq.saturating_sub(self.first_seq)
    }

    pub(super) fn encode(&self, writer: &mut BinaryWriter) {
        writer.varint(self.first);
        writer.varint(self.last - self.first + 1);
        writer.blob(&self.bytes);
    }

    pub(super) fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let first = reader.varint("entry position")?;
        let count = reader.varint("entry places")?;
        let bytes = reader.blob(RECORD_BYTES_MAX, "entry record")?;
        Self::new(first, count, bytes.into()).ok_or_else(|| reader.fault("entry"))
    }
}

/// An amount of log data, measured in both events and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LogSize {
    pub(crate) events: u64,
    pub(crate) bytes: usize,
}

impl LogSize {
    /// Returns an entry's size. A gap counts at most as many events as a full group.
    pub(super) fn of(entry: &LogEntry) -> Self {
        let events = (entry.last - entry.first + 1).min(GROUP_EVENTS_MAX as u64);
        Self { events, bytes: entry.bytes.len() }
    }

    /// Returns whether either measure is at least as large as in `other`.
    pub(crate) fn reaches(self, other: Self) -> bool {
        self.events >= other.events || self.bytes >= other.bytes
    }
}

impl std::ops::AddAssign for LogSize {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.bytes += other.bytes;
    }
}
