//! The compact on-disk encoding of a document's state.
//!
//! Many values refer to few events, and paths share prefixes, so the encoding stores each event once and
//! prefix-compresses the paths. A profile of 1 KB of JSON takes about 1 KB. Replicas also cache recently used documents
//! in this form.
//!
//! The stored state is local to a replica, and a format change must raise the version of the records that hold it.
//! Snapshots of entries embed this encoding too. The decoder's memory use is proportional to its input.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{ChainSeqs, DocumentState, HistorySize, Origin, RefCountedOrigin, Stamp, Stamped};
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::{ChainId, OPERATIONS_MAX, PATH_BYTES_MAX, VALUE_BYTES_MAX};
use crate::ids::{Author, EventId, WriterEpoch};

/// Maximum number of entries in an encoded list. Each takes at least a byte, so the input length bounds memory use.
const ENTRIES_MAX: usize = u32::MAX as usize;

impl DocumentState {
    /// Appends the packed form of the state.
    pub(crate) fn pack(&self, writer: &mut BinaryWriter) {
        self.pack_with(writer, &mut |writer, chain| {
            writer.fixed(&chain.author.0);
            writer.fixed(&chain.boot.0);
        });
    }

    /// Appends the packed form of the state, using `write_chain` to encode chain ids.
    pub(crate) fn pack_with(
        &self,
        writer: &mut BinaryWriter,
        write_chain: &mut dyn FnMut(&mut BinaryWriter, &ChainId),
    ) {
        let tables = PackDictionaries::of(self);
        tables.write(writer, write_chain);
        writer.varint(self.lamport);
        writer.varint(self.retained.events);
        writer.varint(self.retained.bytes);
        writer.varint(self.needs_version.map_or(0, |version| u64::from(version) + 1));
        writer.varint(u64::from(self.incarnation));
        writer.varint(self.spec_changes);
        for chains in [&self.seen, &self.compacted] {
            writer.varint(chains.entries().len() as u64);
            for (chain, seq) in chains.entries() {
                writer.varint(tables.chains[chain]);
                writer.varint(*seq);
            }
        }
        writer.varint(self.heads.len() as u64);
        self.heads.iter().for_each(|id| tables.write_head(writer, id));
        for stamp in [&self.first, &self.last] {
            writer.varint(stamp.map_or(0, |stamp| tables.events[&stamp.id] + 1));
        }
        write_by_path(writer, &self.registers, |writer, Stamped { value, stamp }| {
            writer.varint(tables.events[&stamp.id]);
            writer.text(value);
        });
        write_by_path(writer, &self.removals, |writer, stamp| writer.varint(tables.events[&stamp.id]));
        self.pack_marks(writer);
    }

    /// Decodes the packed form, up to the end of the reader.
    pub(crate) fn unpack(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        Self::unpack_with(reader, &|reader| {
            Ok(ChainId { author: Author(reader.fixed("author")?), boot: WriterEpoch(reader.fixed("boot")?) })
        })
    }

    /// Decodes the output of [`Self::pack_with`], using `read_chain` to decode chain ids.
    pub(crate) fn unpack_with(
        reader: &mut BinaryReader<'_>,
        read_chain: &dyn Fn(&mut BinaryReader<'_>) -> Result<ChainId, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let chains = read_list(reader, "chains", read_chain)?;
        let notes = read_list(reader, "notes", |reader| Ok(Arc::from(reader.text(ENTRIES_MAX, "note")?)))?;
        let mut events = read_list(reader, "events", |reader| read_event(reader, &chains, &notes))?;
        let lamport = reader.varint("lamport")?;
        let kept = HistorySize { events: reader.varint("events kept")?, bytes: reader.varint("bytes kept")? };
        let needs_version = match reader.varint("version needed")?.checked_sub(1) {
            Some(version) => Some(u32::try_from(version).map_err(|_| reader.fault("version needed"))?),
            None => None,
        };
        let incarnation = reader.varint("incarnation")?;
        let incarnation = u32::try_from(incarnation).map_err(|_| reader.fault("incarnation"))?;
        let spec_changes = reader.varint("changes of the spec")?;
        let mut read_chains = || {
            let entry = |reader: &mut BinaryReader<'_>| {
                Ok((*indexed(reader, &chains, "chain")?, reader.varint("place in a chain")?))
            };
            read_list(reader, "chains", entry).map(ChainSeqs::of)
        };
        let seen = read_chains()?;
        let covered = read_chains()?;
        let heads = read_list(reader, "heads", |reader| read_head(reader, &events))?;
        let mut read_end = || match reader.varint("first or last event")? {
            0 => Ok(None),
            index => event_at(reader, &events, index - 1).map(|at| Some(stamp_of(&events[at]))),
        };
        let first = read_end()?;
        let last = read_end()?;
        let mut refer = |reader: &mut BinaryReader<'_>| {
            let index = reader.varint("event")?;
            let at = event_at(reader, &events, index)?;
            events[at].1.values += 1;
            Ok(stamp_of(&events[at]))
        };
        let registers = read_by_path(reader, |reader| {
            let stamp = refer(reader)?;
            Ok(Stamped { value: reader.text(VALUE_BYTES_MAX, "value")?.into(), stamp })
        })?;
        let removals = read_by_path(reader, refer)?;
        let origins = events.into_iter().collect();
        let mut state = Self {
            heads,
            lamport,
            seen,
            compacted: covered,
            retained: kept,
            needs_version,
            incarnation,
            first,
            last,
            spec_changes,
            registers,
            removals,
            origins,
        };
        state.unpack_marks(reader)?;
        reader.end("state: trailing bytes")?;
        Ok(state)
    }
}

/// Dictionaries of the chains, notes and events in a state, which the packed form refers to by index.
struct PackDictionaries<'s> {
    chains: BTreeMap<ChainId, u64>,
    notes: BTreeMap<&'s str, u64>,
    events: BTreeMap<EventId, u64>,
    origins: &'s BTreeMap<EventId, Box<RefCountedOrigin>>,
}

impl<'s> PackDictionaries<'s> {
    fn of(state: &'s DocumentState) -> Self {
        let origins = || state.origins.values().map(|referred| &referred.origin);
        let listed = state.seen.entries().iter().chain(state.compacted.entries()).map(|(chain, _)| *chain);
        let notes = origins().flat_map(|origin| [&*origin.by, &*origin.reason]);
        Self {
            chains: sorted_indices(listed.chain(origins().map(|origin| origin.chain))),
            notes: sorted_indices(notes),
            events: state.origins.keys().copied().zip(0..).collect(),
            origins: &state.origins,
        }
    }

    fn write(&self, writer: &mut BinaryWriter, write_chain: &mut dyn FnMut(&mut BinaryWriter, &ChainId)) {
        writer.varint(self.chains.len() as u64);
        self.chains.keys().for_each(|chain| write_chain(writer, chain));
        writer.varint(self.notes.len() as u64);
        self.notes.keys().for_each(|note| writer.text(note));
        writer.varint(self.origins.len() as u64);
        for (id, referred) in self.origins {
            let origin = &referred.origin;
            writer.fixed(&id.0);
            writer.varint(self.chains[&origin.chain]);
            writer.varint(origin.author_seq);
            writer.varint(origin.time_ms);
            writer.varint(self.notes[&*origin.by]);
            writer.varint(self.notes[&*origin.reason]);
            writer.varint(origin.lamport);
        }
    }

    /// Encodes a head as an index into the event table, or as a full id if it is not in that table.
    fn write_head(&self, writer: &mut BinaryWriter, id: &EventId) {
        match self.events.get(id) {
            Some(index) => writer.varint(index + 1),
            None => {
                writer.varint(0);
                writer.fixed(&id.0);
            }
        }
    }
}

fn sorted_indices<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, u64> {
    items.collect::<BTreeSet<T>>().into_iter().zip(0..).collect()
}

/// Encodes lists by ascending path, prefix-compressing each path against the previous one.
fn write_by_path<T>(
    writer: &mut BinaryWriter,
    lists: &BTreeMap<Arc<str>, Vec<T>>,
    mut write: impl FnMut(&mut BinaryWriter, &T),
) {
    writer.varint(lists.len() as u64);
    let mut before: &[u8] = &[];
    for (path, items) in lists {
        let path = path.as_bytes();
        let shared = path.iter().zip(before).take_while(|(a, b)| a == b).count();
        writer.varint(shared as u64);
        writer.blob(&path[shared..]);
        writer.varint(items.len() as u64);
        items.iter().for_each(|item| write(writer, item));
        before = path;
    }
}

fn read_by_path<T>(
    reader: &mut BinaryReader<'_>,
    mut read: impl FnMut(&mut BinaryReader<'_>) -> Result<T, DecodeError>,
) -> Result<BTreeMap<Arc<str>, Vec<T>>, DecodeError> {
    let mut path = Vec::new();
    let lists = read_list(reader, "paths", |reader| {
        let shared = usize::try_from(reader.varint("path")?).unwrap_or(usize::MAX);
        if shared > path.len() {
            return Err(reader.fault("path"));
        }
        path.truncate(shared);
        path.extend_from_slice(reader.blob(PATH_BYTES_MAX, "path")?);
        let text = std::str::from_utf8(&path).map_err(|_| reader.fault("path"))?;
        Ok((Arc::from(text), read_list(reader, "values of a path", &mut read)?))
    })?;
    Ok(lists.into_iter().collect())
}

/// Reads a count and that many entries. Each entry takes at least one byte.
fn read_list<T>(
    reader: &mut BinaryReader<'_>,
    what: &'static str,
    mut read: impl FnMut(&mut BinaryReader<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count(ENTRIES_MAX, what)?;
    let mut list = Vec::with_capacity(count.min(OPERATIONS_MAX));
    for _ in 0..count {
        list.push(read(reader)?);
    }
    Ok(list)
}

fn read_event(
    reader: &mut BinaryReader<'_>,
    chains: &[ChainId],
    notes: &[Arc<str>],
) -> Result<(EventId, Box<RefCountedOrigin>), DecodeError> {
    let id = EventId(reader.fixed("event id")?);
    let origin = Origin {
        chain: *indexed(reader, chains, "chain")?,
        author_seq: reader.varint("place in a chain")?,
        time_ms: reader.varint("time")?,
        by: indexed(reader, notes, "note")?.clone(),
        reason: indexed(reader, notes, "note")?.clone(),
        lamport: reader.varint("lamport")?,
    };
    Ok((id, Box::new(RefCountedOrigin { origin, values: 0, mark: None })))
}

fn read_head(
    reader: &mut BinaryReader<'_>,
    events: &[(EventId, Box<RefCountedOrigin>)],
) -> Result<EventId, DecodeError> {
    match reader.varint("head")? {
        0 => Ok(EventId(reader.fixed("head")?)),
        index => event_at(reader, events, index - 1).map(|at| events[at].0),
    }
}

fn event_at(
    reader: &BinaryReader<'_>,
    events: &[(EventId, Box<RefCountedOrigin>)],
    index: u64,
) -> Result<usize, DecodeError> {
    let at = usize::try_from(index).ok().filter(|at| *at < events.len());
    at.ok_or_else(|| reader.fault("event that is not listed"))
}

fn stamp_of((id, referred): &(EventId, Box<RefCountedOrigin>)) -> Stamp {
    Stamp { lamport: referred.origin.lamport, id: *id }
}

fn indexed<'t, T>(
    reader: &mut BinaryReader<'_>,
    table: &'t [T],
    what: &'static str,
) -> Result<&'t T, DecodeError> {
    let index = reader.varint(what)?;
    usize::try_from(index).ok().and_then(|index| table.get(index)).ok_or_else(|| reader.fault(what))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::document::tests::HistoryBuilder;
    use crate::event::tests::put;

    fn packed(state: &DocumentState) -> Vec<u8> {
        let mut writer = BinaryWriter::default();
        state.pack(&mut writer);
        writer.bytes
    }

    fn profile() -> (DocumentState, usize) {
        let settings = (0..24).map(|setting| {
            (format!("/spec/values/settings/setting-{setting:02}"), format!("\"value of {setting:02}\""))
        });
        let settings: Vec<_> = settings.collect();
        let mut story = HistoryBuilder::default();
        story.write("eu", &[], settings.iter().map(|(path, value)| put(path, value)).collect());
        let nested_bytes = |(path, value): &(String, String)| {
            path.trim_start_matches("/spec/values/settings/").len() + value.len() + "\"\":,".len()
        };
        (story.rebuild(), settings.iter().map(nested_bytes).sum())
    }

    #[test]
    fn packed_size_is_at_most_json_plus_provenance() {
        const WRITER_BYTES_MAX: usize = 160;
        let (state, json_bytes) = profile();
        let bytes = packed(&state).len();
        assert!(bytes <= json_bytes + WRITER_BYTES_MAX, "{bytes} for {json_bytes} of JSON");
    }

    #[test]
    fn damaged_bytes_never_cause_a_panic() {
        let bytes = packed(&profile().0);
        for length in 0..bytes.len() {
            assert!(DocumentState::unpack(&mut BinaryReader::new(&bytes[..length])).is_err(), "{length}");
        }
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 0xff;
            let _ = DocumentState::unpack(&mut BinaryReader::new(&changed));
        }
    }
}
