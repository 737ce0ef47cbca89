//! Packs: the compact wire format for a batch of log records.
//!
//! A stored record is self-contained, but records that are sent together share authors and are often consecutive in
//! their chains. A pack therefore lists each chain once, and omits every id that the receiver can compute.
//!
//! Data is grouped by how well it compresses. Signatures and the remaining ids are incompressible and go in `noise`.
//! Operations are separated from the other fields, because similar data compresses better together.
//!
//! ```text
//! plain = length of fields varint | fields | operations        noise = signatures and ids
//! fields of a record = link | the record's fields in their order, without operations, signature, ids
//! link = chain varint (0: a new one, else its number) * 2 + 1 if it follows the chain's last record in the pack
//!      | new: author [32], epoch [16] | not following: first seq varint, whether it has a previous u8
//! ```
//!
//! Packing computes no hashes. Unpacking decodes the records, which computes all ids, so a wrongly omitted link yields
//! different ids and fails signature verification.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::codec::{BinaryReader, BinaryWriter, DecodeError};
use super::record::group::{DEPENDENCY_ID, GROUP_EVENTS_MAX, ITEM_EVENT, ITEM_MISSING};
use super::record::{GROUP_BYTES_MAX, LogRecord, TYPE_EPOCH_FENCE, TYPE_FORK, TYPE_GAP, TYPE_GROUP};
use super::version_vector::ChainHead;
use super::{ChainId, DEPENDENCIES_MAX, EVENT_BYTES_MAX, EXTENSION_BYTES_MAX, NOTE_BYTES_MAX};
use crate::ids::{Author, FleetId, WriterEpoch};
use crate::log::LogEntry;
use crate::name::{NAME_BYTES_MAX, NAME_LABEL_BYTES_MAX, Scope};

/// Maximum number of header extensions in one event.
const EXTENSIONS_MAX: usize = 64;

/// A batch of log records in wire format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pack {
    /// The compressible data: record fields and operations.
    pub plain: Vec<u8>,
    /// The data that does not compress: signatures and ids.
    pub noise: Vec<u8>,
}

/// A decoded record of a pack, with its stored encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unpacked {
    /// The encoding of the record: see [`LogRecord::encode`].
    pub bytes: Arc<[u8]>,
    /// The record.
    pub record: LogRecord,
}

impl Pack {
    /// Packs log entries, each given with its scope.
    ///
    /// # Panics
    /// If an entry's bytes are not a valid record. The log validates the entries that it reads.
    pub fn of<'a>(entries: impl Iterator<Item = (&'a Scope, &'a LogEntry)>) -> Self {
        let mut chains: BTreeMap<(&Scope, ChainId), (u64, u64)> = BTreeMap::new();
        let mut split = Packer::default();
        for (scope, entry) in entries {
            let count = chains.len() as u64;
            let known = chains.get(&(scope, entry.chain)).copied();
            // Epoch fences are not hash-linked, so one never follows another.
            let follows = !entry.chain.is_closing()
                && known.is_some_and(|(_, last_seq)| last_seq + 1 == entry.first_seq);
            let number = known.map_or(count + 1, |(number, _)| number);
            chains.insert((scope, entry.chain), (number, entry.last_seq));
            let link = 2 * known.map_or(0, |(number, _)| number) + u64::from(follows);
            split.record(&entry.bytes, link).expect("the log holds records");
        }
        split.pack()
    }

    /// Rebuilds and decodes the records.
    ///
    /// Invalid bytes give an error. Memory use is proportional to their length.
    pub fn records(&self, fleet: FleetId) -> Result<Vec<Unpacked>, DecodeError> {
        let mut plain = BinaryReader::new(&self.plain);
        let facts = plain.blob(self.plain.len(), "pack facts")?;
        let operations = plain.take(plain.remaining(), "pack operations")?;
        let mut join = Unpacker {
            fields: BinaryReader::new(facts),
            operations: BinaryReader::new(operations),
            noise: BinaryReader::new(&self.noise),
            record: BinaryWriter::default(),
        };
        let (mut chains, mut records): (Vec<(ChainId, Option<ChainHead>)>, Vec<Unpacked>) = (vec![], vec![]);
        while join.fields.remaining() > 0 {
            let number = join.next_record(&mut chains)?;
            let bytes = std::mem::take(&mut join.record).bytes;
            let record = LogRecord::decode(fleet, &bytes)?;
            chains[number].1 = Some(record.last());
            records.push(Unpacked { bytes: bytes.into(), record });
        }
        join.operations.end("pack: trailing operations")?;
        join.noise.end("pack: trailing noise")?;
        Ok(records)
    }
}

/// A visitor over the fields of an encoded record, shared by packing and unpacking.
trait RecordFieldVisitor {
    fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError>;
    fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError>;
    fn blob(&mut self, max: usize, what: &'static str) -> Result<(), DecodeError>;
    fn operations(&mut self) -> Result<(), DecodeError>;
    fn noise(&mut self, length: usize, what: &'static str) -> Result<(), DecodeError>;
    fn fault(&self, what: &'static str) -> DecodeError;

    fn count(&mut self, max: usize, what: &'static str) -> Result<u64, DecodeError> {
        let count = self.varint(what)?;
        if count > max as u64 { Err(self.fault(what)) } else { Ok(count) }
    }

    /// Visits the fields of a group that follow its chain link: see [`crate::event::record::group`].
    fn group(&mut self) -> Result<(), DecodeError> {
        if self.byte("succeeds")? == 1 {
            self.noise(16, "boot before")?;
            self.varint("seq of the boot before")?;
        }
        self.blob(NAME_LABEL_BYTES_MAX, "namespace")?;
        for _ in 0..self.count(GROUP_EVENTS_MAX, "documents")? {
            self.byte("kind")?;
            self.blob(NAME_BYTES_MAX, "document name")?;
        }
        for _ in 0..self.count(2 * GROUP_EVENTS_MAX, "notes")? {
            self.blob(NOTE_BYTES_MAX, "note")?;
        }
        for _ in 0..self.count(GROUP_EVENTS_MAX, "items")? {
            match self.byte("item type")? {
                ITEM_MISSING => self.noise(32, "missing id")?,
                ITEM_EVENT => self.event()?,
                _ => return Err(self.fault("item type")),
            }
        }
        self.noise(64, "signature")
    }

    fn event(&mut self) -> Result<(), DecodeError> {
        for what in ["schema", "document", "incarnation"] {
            self.varint(what)?;
        }
        for _ in 0..self.count(DEPENDENCIES_MAX, "dependencies")? {
            if self.varint("dependency")? == DEPENDENCY_ID {
                self.noise(32, "dependency")?;
            }
        }
        for what in ["lamport", "time", "by", "reason"] {
            self.varint(what)?;
        }
        for _ in 0..self.count(EXTENSIONS_MAX, "extension count")? {
            self.varint("extension tag")?;
            self.blob(EXTENSION_BYTES_MAX, "extension")?;
        }
        self.operations()
    }

    /// Visits the fields of a gap that follow its chain link.
    fn gap(&mut self) -> Result<(), DecodeError> {
        self.blob(NAME_BYTES_MAX, "gap scope")?;
        self.varint("gap length")?;
        self.noise(32, "gap last")
    }

    /// Visits the fields of a fork that follow its chain link: two complete records.
    fn fork(&mut self) -> Result<(), DecodeError> {
        self.blob(GROUP_BYTES_MAX, "branch")?;
        self.blob(GROUP_BYTES_MAX, "branch")
    }

    /// Visits the fields of an epoch fence that follow its chain link: scope, version vector and signature.
    fn closing(&mut self) -> Result<(), DecodeError> {
        self.blob(NAME_BYTES_MAX, "closing scope")?;
        self.blob(GROUP_BYTES_MAX, "closing vector")?;
        self.noise(64, "signature")
    }

    fn rest(&mut self, code: u8) -> Result<(), DecodeError> {
        match code {
            TYPE_GROUP => self.group(),
            TYPE_GAP => self.gap(),
            TYPE_FORK => self.fork(),
            TYPE_EPOCH_FENCE => self.closing(),
            _ => Err(self.fault("record type")),
        }
    }
}

/// Splits records into the three streams of a pack: fields, operations and incompressible data.
#[derive(Default)]
struct Packer {
    fields: BinaryWriter,
    operations: BinaryWriter,
    noise: BinaryWriter,
}

impl Packer {
    fn record(&mut self, bytes: &[u8], link: u64) -> Result<(), DecodeError> {
        let mut reader = BinaryReader::new(bytes);
        let code = reader.byte("record type")?;
        let chain = reader.take(48, "chain")?;
        let first_seq = reader.varint("first seq")?;
        let has_previous = reader.byte("previous")?;
        let previous = reader.take(if has_previous == 1 { 32 } else { 0 }, "previous")?;
        self.fields.varint(link);
        self.fields.byte(code);
        if link < 2 {
            self.fields.fixed(chain);
        }
        if link.is_multiple_of(2) {
            self.fields.varint(first_seq);
            self.fields.byte(has_previous);
            self.noise.fixed(previous);
        }
        let mut fields = PackingVisitor { reader, split: self };
        fields.rest(code)?;
        fields.reader.end("record: trailing bytes")
    }

    fn pack(self) -> Pack {
        let mut plain = BinaryWriter::default();
        plain.blob(&self.fields.bytes);
        plain.fixed(&self.operations.bytes);
        Pack { plain: plain.bytes, noise: self.noise.bytes }
    }
}

struct PackingVisitor<'a, 'b> {
    reader: BinaryReader<'a>,
    split: &'b mut Packer,
}

impl RecordFieldVisitor for PackingVisitor<'_, '_> {
    fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = self.reader.byte(what)?;
        self.split.fields.byte(byte);
        Ok(byte)
    }

    fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let value = self.reader.varint(what)?;
        self.split.fields.varint(value);
        Ok(value)
    }

    fn blob(&mut self, max: usize, what: &'static str) -> Result<(), DecodeError> {
        self.split.fields.blob(self.reader.blob(max, what)?);
        Ok(())
    }

    fn operations(&mut self) -> Result<(), DecodeError> {
        self.split.operations.blob(self.reader.blob(EVENT_BYTES_MAX, "operations")?);
        Ok(())
    }

    fn noise(&mut self, length: usize, what: &'static str) -> Result<(), DecodeError> {
        self.split.noise.fixed(self.reader.take(length, what)?);
        Ok(())
    }

    fn fault(&self, what: &'static str) -> DecodeError {
        self.reader.fault(what)
    }
}

/// Reassembles encoded records from the three streams of a pack.
struct Unpacker<'a> {
    fields: BinaryReader<'a>,
    operations: BinaryReader<'a>,
    noise: BinaryReader<'a>,
    record: BinaryWriter,
}

impl Unpacker<'_> {
    /// Reassembles the next record into `self.record`, and returns the index of its chain in `chains`.
    fn next_record(&mut self, chains: &mut Vec<(ChainId, Option<ChainHead>)>) -> Result<usize, DecodeError> {
        let link = self.fields.varint("place")?;
        let code = self.fields.byte("record type")?;
        let number = match link / 2 {
            0 => {
                let author = Author(self.fields.fixed("author")?);
                chains.push((ChainId { author, boot: WriterEpoch(self.fields.fixed("boot")?) }, None));
                chains.len()
            }
            number => usize::try_from(number).unwrap_or(usize::MAX),
        };
        let known = number.checked_sub(1).and_then(|index| chains.get(index));
        let (chain, last) = *known.ok_or_else(|| self.fields.fault("chain"))?;
        self.record.byte(code);
        self.record.fixed(&chain.author.0);
        self.record.fixed(&chain.boot.0);
        if link % 2 == 1 {
            let last = last.ok_or_else(|| self.fields.fault("place"))?;
            self.record.varint(last.seq.saturating_add(1));
            self.record.byte(1);
            self.record.fixed(&last.id.0);
        } else {
            self.varint("first seq")?;
            if self.byte("previous")? == 1 {
                self.noise(32, "previous")?;
            }
        }
        self.rest(code)?;
        Ok(number - 1)
    }
}

impl RecordFieldVisitor for Unpacker<'_> {
    fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = self.fields.byte(what)?;
        self.record.byte(byte);
        Ok(byte)
    }

    fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let value = self.fields.varint(what)?;
        self.record.varint(value);
        Ok(value)
    }

    fn blob(&mut self, max: usize, what: &'static str) -> Result<(), DecodeError> {
        self.record.blob(self.fields.blob(max, what)?);
        Ok(())
    }

    fn operations(&mut self) -> Result<(), DecodeError> {
        self.record.blob(self.operations.blob(EVENT_BYTES_MAX, "operations")?);
        Ok(())
    }

    fn noise(&mut self, length: usize, what: &'static str) -> Result<(), DecodeError> {
        self.record.fixed(self.noise.take(length, what)?);
        Ok(())
    }

    fn fault(&self, what: &'static str) -> DecodeError {
        self.fields.fault(what)
    }
}

#[cfg(test)]
mod tests;
