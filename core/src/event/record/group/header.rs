//! The header of an encoded group: its chain link, and the values that its events share.

use super::{GROUP_EVENTS_MAX, ITEM_MISSING};
use crate::event::codec::{BinaryReader, DecodeError};
use crate::event::record::{TYPE_GROUP, decode_link, decode_option};
use crate::event::{ChainId, NOTE_BYTES_MAX};
use crate::ids::{EventId, WriterEpoch};
use crate::name::{Document, Kind, NAME_BYTES_MAX, NAME_LABEL_BYTES_MAX};

/// The fields of an encoded group that precede its item count.
pub(super) struct GroupHeader {
    pub(super) chain: ChainId,
    pub(super) first_seq: u64,
    pub(super) previous: Option<EventId>,
    pub(super) succeeds: Option<(WriterEpoch, u64)>,
    pub(super) documents: Vec<Document>,
    pub(super) notes: Vec<String>,
}

impl GroupHeader {
    pub(super) fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let (chain, first_seq, previous) = decode_link(reader)?;
        let succeeds = decode_succeeds(reader)?;
        // Only the first event of a writer epoch refers to the previous epoch, and it must if there is one.
        if succeeds.is_some() != (first_seq == 1 && previous.is_some()) {
            return Err(reader.fault("succeeds"));
        }
        let namespace = reader.text(NAME_LABEL_BYTES_MAX, "namespace")?.to_owned();
        let mut documents = vec![];
        for _ in 0..reader.count(GROUP_EVENTS_MAX, "documents")? {
            let (kind, name) = decode_name(reader)?;
            documents.push(Document::new(kind, &namespace, name).map_err(|_| reader.fault("document name"))?);
        }
        let mut notes = vec![];
        for _ in 0..reader.count(2 * GROUP_EVENTS_MAX, "notes")? {
            notes.push(reader.text(NOTE_BYTES_MAX, "note")?.to_owned());
        }
        Ok(Self { chain, first_seq, previous, succeeds, documents, notes })
    }
}

/// Visits the kind and name of each document of an encoded group, without allocating. Other records have none.
pub(crate) fn visit_document_names(
    bytes: &[u8],
    visit: &mut dyn FnMut(Kind, &str),
) -> Result<(), DecodeError> {
    let reader = &mut BinaryReader::new(bytes);
    if reader.byte("record type")? != TYPE_GROUP {
        return Ok(());
    }
    decode_link(reader)?;
    decode_succeeds(reader)?;
    reader.text(NAME_LABEL_BYTES_MAX, "namespace")?;
    for _ in 0..reader.count(GROUP_EVENTS_MAX, "documents")? {
        let (kind, name) = decode_name(reader)?;
        visit(kind, name);
    }
    Ok(())
}

/// Returns whether an encoded record is a group that lacks its first event.
pub(crate) fn lacks_first_event(bytes: &[u8]) -> bool {
    let is_missing = |reader: &mut BinaryReader<'_>| {
        if reader.byte("record type")? != TYPE_GROUP {
            return Ok(false);
        }
        GroupHeader::decode(reader)?;
        reader.count(GROUP_EVENTS_MAX, "items")?;
        Ok::<_, DecodeError>(reader.byte("item type")? == ITEM_MISSING)
    };
    is_missing(&mut BinaryReader::new(bytes)).unwrap_or_default()
}

fn decode_succeeds(reader: &mut BinaryReader<'_>) -> Result<Option<(WriterEpoch, u64)>, DecodeError> {
    decode_option(reader, "succeeds", |reader| {
        Ok((WriterEpoch(reader.fixed("boot before")?), reader.varint("seq of the boot before")?))
    })
}

fn decode_name<'a>(reader: &mut BinaryReader<'a>) -> Result<(Kind, &'a str), DecodeError> {
    let kind = Kind::from_code(reader.byte("kind")?).ok_or_else(|| reader.fault("kind"))?;
    Ok((kind, reader.text(NAME_BYTES_MAX, "document name")?))
}
