//! Checkpoints: a document's whole state in one event, which lets replicas prune the events before it.
//!
//! Documents that a site writes about itself change constantly and have a single writing side. A checkpoint is an event
//! with the extension [`EXTENSION_CHECKPOINT`] and no operations. It carries every register with all concurrent values
//! and their original stamps and provenance, and lists the events that it compacts. Replicas prune those permanently
//! and never accept them again.
//!
//! The hand-written encoding is canonical, and a golden test pins it. The decoder never panics, and its memory use is
//! proportional to its input. [`crate::document`] decides which checkpoints take effect, and [`crate::authority`]
//! decides who may write one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{ChainSeqs, DocumentState, Origin, Stamp, Stamped};
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::version_vector::VersionVector;
use crate::event::{
    self, ChainId, EXTENSION_BYTES_MAX, EXTENSION_CHECKPOINT, Event, NOTE_BYTES_MAX, PATH_BYTES_MAX,
    VALUE_BYTES_MAX,
};
use crate::ids::{Author, EventId, WriterEpoch};

/// Why a checkpoint of a document cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The document has no effective event yet.
    #[error("the document has no effective event")]
    Empty,
    /// The document has events that this release cannot apply. A checkpoint would lose them.
    #[error("the document needs version {0}")]
    NeedsVersion(u32),
    /// The state does not fit into one event.
    #[error("the checkpoint takes {bytes} bytes, more than {EXTENSION_BYTES_MAX}")]
    TooLarge {
        /// Size of the checkpoint, in bytes.
        bytes: usize,
    },
}

/// The whole state of a document, and the events that are compacted into it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub(crate) incarnation: u32,
    pub(crate) covered: ChainSeqs,
    /// Stamp of the event that created the incarnation.
    pub(crate) first: Stamp,
    pub(crate) spec_changes: u64,
    /// Values by path, winner first.
    pub(crate) registers: BTreeMap<Arc<str>, Vec<Stamped>>,
    /// Provenance of `first` and of the events that set the values, and of no others.
    ///
    /// All these events are compacted, although `covered` omits the chains of fenced writer epochs.
    pub(crate) origins: BTreeMap<EventId, Origin>,
}

impl Checkpoint {
    /// Creates a checkpoint of everything in `state`.
    ///
    /// The event that carries it must depend on the heads of the state.
    pub fn of(state: &DocumentState) -> Result<Self, CheckpointError> {
        if let Some(version) = state.needs_version() {
            return Err(CheckpointError::NeedsVersion(version));
        }
        state.to_checkpoint().ok_or(CheckpointError::Empty)
    }

    /// Adds the epoch fences in a replica's version vector, so that the checkpoint need not list the fenced epochs.
    pub fn knowing(mut self, vector: &VersionVector) -> Self {
        let closings = vector.iter().filter(|(chain, _)| chain.is_closing());
        closings.for_each(|(chain, head)| self.covered.raise(chain, head.seq));
        self
    }

    /// Returns the checkpoint that an event carries.
    ///
    /// Returns `None` if the event has operations, or if the checkpoint is malformed or contradicts the
    /// event.
    pub fn in_event(event: &Event) -> Option<Self> {
        let header = event.header();
        let bytes = header.extensions.get(&EXTENSION_CHECKPOINT)?;
        let checkpoint = Self::decode(bytes).ok()?;
        let covers_itself = checkpoint.covered.reaches(&header.chain, header.author_seq);
        let fits = checkpoint.incarnation == header.incarnation
            && !covers_itself
            && checkpoint.origins.values().all(|origin| origin.lamport < header.lamport);
        (event.operations().is_empty() && fits).then_some(checkpoint)
    }

    /// Returns the greatest compacted `author_seq` of each chain, sorted by chain.
    ///
    /// An entry for [`ChainId::closing`] instead holds the time before which all of the author's writer epochs are
    /// compacted.
    pub fn covered(&self) -> &[(ChainId, u64)] {
        self.covered.entries()
    }

    /// Returns the chains of fenced writer epochs that origins refer to, in ascending order.
    fn fenced_chains(&self) -> Vec<ChainId> {
        let is_listed = |chain: &ChainId| self.covered().binary_search_by_key(chain, |row| row.0).is_ok();
        let closed = self.origins.values().map(|origin| origin.chain).filter(|chain| !is_listed(chain));
        closed.collect::<BTreeSet<ChainId>>().into_iter().collect()
    }

    /// Encodes the checkpoint as the value of its event's header extension.
    pub fn encode(&self) -> Result<Vec<u8>, CheckpointError> {
        let mut writer = BinaryWriter::default();
        writer.varint(u64::from(self.incarnation));
        writer.varint(self.covered().len() as u64);
        for (chain, seq) in self.covered() {
            writer.fixed(&chain.author.0);
            writer.fixed(&chain.boot.0);
            writer.varint(*seq);
        }
        let closed = self.fenced_chains();
        if has_epoch_fence(self.covered()) {
            writer.varint(closed.len() as u64);
            for chain in &closed {
                writer.fixed(&chain.author.0);
                writer.fixed(&chain.boot.0);
            }
        }
        let notes = self.notes();
        writer.varint(notes.len() as u64);
        notes.iter().for_each(|note| writer.text(note));
        self.encode_origins(&mut writer, &closed, &notes);
        writer.varint(self.origin_index(&self.first.id));
        writer.varint(self.spec_changes);
        self.encode_registers(&mut writer);
        match writer.bytes.len() {
            bytes if bytes > EXTENSION_BYTES_MAX => Err(CheckpointError::TooLarge { bytes }),
            _ => Ok(writer.bytes),
        }
    }

    /// Decodes a checkpoint from a header extension. Any encoding but the canonical one is an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = BinaryReader::new(bytes);
        if bytes.len() > EXTENSION_BYTES_MAX {
            return Err(reader.fault("checkpoint: over 64 KiB"));
        }
        let incarnation = reader.varint("checkpoint incarnation")?;
        let incarnation = u32::try_from(incarnation).map_err(|_| reader.fault("checkpoint incarnation"))?;
        let covered = decode_covered(&mut reader)?;
        let mut chains = covered.entries().to_vec();
        chains.extend(decode_fenced_chains(&mut reader, &covered)?);
        let notes = decode_notes(&mut reader)?;
        let origins = decode_origins(&mut reader, &chains, &notes)?;
        let first = decode_stamp(&mut reader, &origins)?;
        let spec_changes = reader.varint("checkpoint generation")?;
        let registers = decode_registers(&mut reader, &origins)?;
        reader.end("checkpoint: trailing bytes")?;
        let origins = origins.into_iter().collect();
        let checkpoint = Self { incarnation, covered, first, spec_changes, registers, origins };
        let is_tight = checkpoint.has_no_unused_entries(chains.len(), notes.len());
        if incarnation > 0 && is_tight {
            Ok(checkpoint)
        } else {
            Err(reader.fault("checkpoint: non-canonical encoding"))
        }
    }

    /// Returns whether every decoded origin, fenced chain and note is referenced, as the canonical encoding requires.
    fn has_no_unused_entries(&self, chains: usize, notes: usize) -> bool {
        let stamps = self.registers.values().flatten().map(|stamped| stamped.stamp.id);
        let referred: BTreeSet<EventId> = stamps.chain([self.first.id]).collect();
        referred.len() == self.origins.len()
            && self.covered().len() + self.fenced_chains().len() == chains
            && self.notes().len() == notes
    }

    /// Returns the distinct values of `by` and `reason`, in ascending order.
    fn notes(&self) -> Vec<&str> {
        let notes = self.origins.values().flat_map(|origin| [origin.by.as_ref(), origin.reason.as_ref()]);
        notes.collect::<BTreeSet<&str>>().into_iter().collect()
    }

    fn origin_index(&self, id: &EventId) -> u64 {
        self.origins.range(..id).count() as u64
    }

    fn encode_origins(&self, writer: &mut BinaryWriter, closed: &[ChainId], notes: &[&str]) {
        let place = |found: Result<usize, usize>| found.unwrap_or_else(|place| place) as u64;
        let place_of = |chain: &ChainId| match self.covered().binary_search_by_key(chain, |row| row.0) {
            Ok(place) => place as u64,
            Err(_) => self.covered().len() as u64 + place(closed.binary_search(chain)),
        };
        writer.varint(self.origins.len() as u64);
        for (id, origin) in &self.origins {
            writer.fixed(&id.0);
            writer.varint(place_of(&origin.chain));
            writer.varint(origin.author_seq);
            writer.varint(origin.lamport);
            writer.varint(origin.time_ms);
            writer.varint(place(notes.binary_search(&origin.by.as_ref())));
            writer.varint(place(notes.binary_search(&origin.reason.as_ref())));
        }
    }

    fn encode_registers(&self, writer: &mut BinaryWriter) {
        let indices: BTreeMap<&EventId, u64> = self.origins.keys().zip(0..).collect();
        writer.varint(self.registers.len() as u64);
        for (path, values) in &self.registers {
            writer.text(path);
            writer.varint(values.len() as u64);
            for Stamped { value, stamp } in values {
                writer.varint(indices[&stamp.id]);
                writer.text(value);
            }
        }
    }
}

fn decode_covered(reader: &mut BinaryReader<'_>) -> Result<ChainSeqs, DecodeError> {
    let mut covered: Vec<(ChainId, u64)> = Vec::new();
    for _ in 0..reader.count(EXTENSION_BYTES_MAX, "covered count")? {
        let author = Author(reader.fixed("covered author")?);
        let chain = ChainId { author, boot: WriterEpoch(reader.fixed("covered boot")?) };
        let seq = reader.varint("covered seq")?;
        if seq == 0 || covered.last().is_some_and(|(last, _)| *last >= chain) {
            return Err(reader.fault("covered order"));
        }
        covered.push((chain, seq));
    }
    let listed = covered.len();
    let covered: ChainSeqs = covered.into_iter().collect();
    if covered.entries().len() == listed {
        Ok(covered)
    } else {
        Err(reader.fault("compacted chain of a fenced writer epoch"))
    }
}

/// Returns whether `covered` includes an epoch fence. Only then does the encoding contain a list of fenced chains.
fn has_epoch_fence(covered: &[(ChainId, u64)]) -> bool {
    covered.iter().any(|(chain, _)| chain.is_closing())
}

/// Decodes the chains of fenced writer epochs that origins refer to. Each is compacted in full.
fn decode_fenced_chains(
    reader: &mut BinaryReader<'_>,
    covered: &ChainSeqs,
) -> Result<Vec<(ChainId, u64)>, DecodeError> {
    let mut closed: Vec<(ChainId, u64)> = Vec::new();
    if !has_epoch_fence(covered.entries()) {
        return Ok(closed);
    }
    for _ in 0..reader.count(EXTENSION_BYTES_MAX, "closed count")? {
        let author = Author(reader.fixed("closed author")?);
        let chain = ChainId { author, boot: WriterEpoch(reader.fixed("closed boot")?) };
        let ascending = closed.last().is_none_or(|(last, _)| *last < chain);
        if !ascending || covered.seq(&chain) != u64::MAX {
            return Err(reader.fault("closed chain"));
        }
        closed.push((chain, u64::MAX));
    }
    Ok(closed)
}

fn decode_notes(reader: &mut BinaryReader<'_>) -> Result<Vec<Arc<str>>, DecodeError> {
    let mut notes: Vec<Arc<str>> = Vec::new();
    for _ in 0..reader.count(EXTENSION_BYTES_MAX, "note count")? {
        let note = reader.text(NOTE_BYTES_MAX, "note")?;
        if notes.last().is_some_and(|last| last.as_ref() >= note) {
            return Err(reader.fault("note order"));
        }
        notes.push(note.into());
    }
    Ok(notes)
}

fn decode_origins(
    reader: &mut BinaryReader<'_>,
    covered: &[(ChainId, u64)],
    notes: &[Arc<str>],
) -> Result<Vec<(EventId, Origin)>, DecodeError> {
    let mut origins: Vec<(EventId, Origin)> = Vec::new();
    for _ in 0..reader.count(EXTENSION_BYTES_MAX, "origin count")? {
        let id = EventId(reader.fixed("origin id")?);
        let (chain, covered_seq) = *indexed(reader, covered, "origin chain")?;
        let author_seq = reader.varint("origin seq")?;
        let lamport = reader.varint("origin lamport")?;
        let time_ms = reader.varint("origin time")?;
        let by = indexed(reader, notes, "origin by")?.clone();
        let reason = indexed(reader, notes, "origin reason")?.clone();
        let ascending = origins.last().is_none_or(|(last, _)| *last < id);
        if !ascending || author_seq == 0 || author_seq > covered_seq {
            return Err(reader.fault("origin"));
        }
        origins.push((id, Origin { chain, author_seq, time_ms, by, reason, lamport }));
    }
    Ok(origins)
}

fn decode_stamp(reader: &mut BinaryReader<'_>, origins: &[(EventId, Origin)]) -> Result<Stamp, DecodeError> {
    let (id, origin) = indexed(reader, origins, "origin index")?;
    Ok(Stamp { lamport: origin.lamport, id: *id })
}

fn decode_registers(
    reader: &mut BinaryReader<'_>,
    origins: &[(EventId, Origin)],
) -> Result<BTreeMap<Arc<str>, Vec<Stamped>>, DecodeError> {
    let mut registers: BTreeMap<Arc<str>, Vec<Stamped>> = BTreeMap::new();
    for _ in 0..reader.count(EXTENSION_BYTES_MAX, "register count")? {
        let path = reader.text(PATH_BYTES_MAX, "register path")?;
        let ascending = registers.last_key_value().is_none_or(|(last, _)| last.as_ref() < path);
        if !ascending || !event::is_pointer(path) {
            return Err(reader.fault("register path"));
        }
        let mut values: Vec<Stamped> = Vec::new();
        for _ in 0..reader.count(EXTENSION_BYTES_MAX, "value count")? {
            let stamp = decode_stamp(reader, origins)?;
            let value = reader.text(VALUE_BYTES_MAX, "register value")?;
            let descending = values.last().is_none_or(|last| last.stamp > stamp);
            if !descending || !event::is_register_value(value) {
                return Err(reader.fault("register value"));
            }
            values.push(Stamped { value: value.into(), stamp });
        }
        if values.is_empty() {
            return Err(reader.fault("register without a value"));
        }
        registers.insert(path.into(), values);
    }
    Ok(registers)
}

/// Reads an index and returns the table's entry.
fn indexed<'t, T>(
    reader: &mut BinaryReader<'_>,
    table: &'t [T],
    what: &'static str,
) -> Result<&'t T, DecodeError> {
    let index = reader.varint(what)?;
    usize::try_from(index).ok().and_then(|index| table.get(index)).ok_or_else(|| reader.fault(what))
}

#[cfg(test)]
mod tests;
