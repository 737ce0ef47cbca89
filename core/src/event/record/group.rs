//! Groups: consecutive events of one chain under one signature.
//!
//! An author signs once for all events of a chain in one commit. The signature covers the list of their ids. The
//! encoding stores shared values once: author, writer epoch, chain links, documents, user names and reasons.
//!
//! Pruning drops compacted events from a group but keeps their ids, so the signature stays valid. Once all its events
//! are dropped, a [`Gap`] keeps the chain linked.

mod header;
mod verified;

use std::collections::BTreeMap;
use std::sync::Arc;

use ed25519_dalek::{Signer as _, SigningKey};

use super::gap::Gap;
use super::{BadSignature, LogRecord, TYPE_GROUP, encode_link};
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::version_vector::ChainHead;
use crate::event::{self, ChainId, DEPENDENCIES_MAX, EVENT_BYTES_MAX, Event, Header, LAMPORT_MAX};
use crate::ids::{EventId, FleetId, WriterEpoch};
use crate::name::{Document, Scope};
use header::GroupHeader;

pub(crate) use header::{lacks_first_event, visit_document_names};
pub use verified::CheckedSignatures;

#[doc(hidden)]
pub use crate::compat::event_record_group::*;

/// Maximum number of events in one group.
pub const GROUP_EVENTS_MAX: usize = 64;

/// Up to [`GROUP_EVENTS_MAX`] consecutive events of one chain within one scope, and their signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventGroup {
    chain: ChainId,
    scope: Scope,
    first_seq: u64,
    previous: Option<EventId>,
    succeeds: Option<(WriterEpoch, u64)>,
    items: Vec<GroupItem>,
    signature: [u8; 64],
}

/// One position in a group: an event, or only its id if the event was dropped from this copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupItem {
    /// The full event.
    Event(Arc<Event>),
    /// The id of an event that this copy lacks.
    Missing(EventId),
}

impl GroupItem {
    /// Returns the event's id.
    pub fn id(&self) -> EventId {
        match self {
            Self::Event(event) => event.id(),
            Self::Missing(id) => *id,
        }
    }
}

impl EventGroup {
    /// Signs consecutive events of one chain in one scope.
    ///
    /// # Panics
    /// If `events` is empty, too long, or not a sequence of one chain in one scope.
    pub fn sign(key: &SigningKey, events: Vec<Arc<Event>>) -> Self {
        Self::unsigned(events).signed(key)
    }

    /// Creates a group without a signature. It is invalid until its author has [signed](Self::signed) it.
    ///
    /// # Panics
    /// In the same cases as [`EventGroup::sign`].
    pub fn unsigned(events: Vec<Arc<Event>>) -> Self {
        assert!((1..=GROUP_EVENTS_MAX).contains(&events.len()), "a group holds 1 to 64 events");
        let first = events[0].header();
        let chain = first.chain;
        let scope = first.document.scope();
        for pair in events.windows(2) {
            let earlier = &pair[0];
            let later = pair[1].header();
            assert_eq!(later.previous, Some(earlier.id()), "events of a group are linked");
            assert_eq!(
                later.author_seq,
                earlier.header().author_seq + 1,
                "events of a group are consecutive"
            );
            assert!(
                later.chain == chain && later.document.scope() == scope,
                "events of a group share one chain and scope"
            );
        }
        Self {
            chain,
            scope,
            first_seq: first.author_seq,
            previous: first.previous,
            succeeds: first.succeeds,
            items: events.into_iter().map(GroupItem::Event).collect(),
            signature: [0; 64],
        }
    }

    /// Returns the group with the signature of its author.
    ///
    /// # Panics
    /// If `key` is not the author's.
    pub fn signed(mut self, key: &SigningKey) -> Self {
        assert_eq!(self.chain.author.0, key.verifying_key().to_bytes(), "an author signs its own events");
        self.signature = key.sign(&self.signed_bytes()).to_bytes();
        self
    }

    /// Checks the signature over all ids. Costs about 30 µs for any number of events.
    pub fn verify(&self) -> Result<(), BadSignature> {
        if self.chain.author.signed(&self.signed_bytes(), &self.signature) {
            Ok(())
        } else {
            Err(BadSignature { author: self.chain.author })
        }
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let ids = self.items.iter().flat_map(|item| item.id().0);
        b"driftless group v1\0".iter().copied().chain(ids).collect()
    }

    /// Returns the chain of the events.
    pub fn chain(&self) -> ChainId {
        self.chain
    }

    /// Returns the scope of the documents.
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the `author_seq` of the first item.
    pub fn first_seq(&self) -> u64 {
        self.first_seq
    }

    /// Returns the `author_seq` of the last item.
    pub fn last_seq(&self) -> u64 {
        self.first_seq + self.items.len() as u64 - 1
    }

    /// Returns the id of the event before the first item.
    pub fn previous(&self) -> Option<EventId> {
        self.previous
    }

    /// Returns the id of the last item.
    pub(crate) fn last_id(&self) -> EventId {
        self.items[self.items.len() - 1].id()
    }

    /// Returns the items in chain order.
    pub fn items(&self) -> &[GroupItem] {
        &self.items
    }

    /// Returns the events that this copy contains.
    pub fn events(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.items.iter().filter_map(|item| match item {
            GroupItem::Event(event) => Some(event),
            GroupItem::Missing(_) => None,
        })
    }

    /// Returns a copy with only the events that `keep` accepts, or a gap if none remains.
    pub fn retain(&self, keep: impl Fn(&Event) -> bool) -> LogRecord {
        let items: Vec<GroupItem> = self
            .items
            .iter()
            .map(|item| match item {
                GroupItem::Event(event) if keep(event) => item.clone(),
                _ => GroupItem::Missing(item.id()),
            })
            .collect();
        if items.iter().any(|item| matches!(item, GroupItem::Event(_))) {
            return LogRecord::Group(Self { items, scope: self.scope.clone(), ..*self });
        }
        LogRecord::Gap(Gap {
            chain: self.chain,
            scope: self.scope.clone(),
            first_seq: self.first_seq,
            previous: self.previous,
            last: ChainHead { seq: self.last_seq(), id: items[items.len() - 1].id() },
        })
    }
}

pub(crate) const ITEM_MISSING: u8 = 0;
pub(crate) const ITEM_EVENT: u8 = 1;
/// Encoded forms of a dependency: a full id, the event before the group, or an item of the group.
pub(crate) const DEPENDENCY_ID: u64 = 0;
const DEPENDENCY_PREVIOUS: u64 = 1;
const DEPENDENCY_ITEM: u64 = 2;

/// Distinct values of the events in a group. The encoding stores each once.
struct InternTable<T>(Vec<T>);

impl<T: PartialEq> InternTable<T> {
    fn index(&mut self, value: T) -> u64 {
        let index = self.0.iter().position(|held| *held == value).unwrap_or_else(|| {
            self.0.push(value);
            self.0.len() - 1
        });
        index as u64
    }
}

pub(super) fn encode_group(writer: &mut BinaryWriter, group: &EventGroup) {
    let mut documents = InternTable(vec![]);
    let mut notes = InternTable(vec![]);
    for event in group.events() {
        let header = event.header();
        documents.index(&header.document);
        notes.index(header.by.as_str());
        notes.index(header.reason.as_str());
    }
    writer.byte(TYPE_GROUP);
    encode_link(writer, &group.chain, group.first_seq, group.previous);
    writer.byte(u8::from(group.succeeds.is_some()));
    if let Some((boot, seq)) = group.succeeds {
        writer.fixed(&boot.0);
        writer.varint(seq);
    }
    writer.text(documents.0.first().map_or("", |document| document.namespace()));
    writer.varint(documents.0.len() as u64);
    for document in &documents.0 {
        writer.byte(document.kind() as u8);
        writer.text(document.name());
    }
    writer.varint(notes.0.len() as u64);
    for note in &notes.0 {
        writer.text(note);
    }
    writer.varint(group.items.len() as u64);
    let mut time_ms = 0u64;
    let mut indices = BTreeMap::new();
    for (place, item) in group.items.iter().enumerate() {
        match item {
            GroupItem::Missing(id) => {
                writer.byte(ITEM_MISSING);
                writer.fixed(&id.0);
            }
            GroupItem::Event(event) => {
                let header = event.header();
                writer.byte(ITEM_EVENT);
                writer.varint(u64::from(header.schema));
                writer.varint(documents.index(&header.document));
                writer.varint(u64::from(header.incarnation));
                writer.varint(header.dependencies.len() as u64);
                for id in &header.dependencies {
                    match indices.get(id) {
                        Some(place) => writer.varint(DEPENDENCY_ITEM + *place as u64),
                        None if group.previous == Some(*id) => writer.varint(DEPENDENCY_PREVIOUS),
                        None => {
                            writer.varint(DEPENDENCY_ID);
                            writer.fixed(&id.0);
                        }
                    }
                }
                writer.varint(header.lamport);
                writer.signed(header.time_ms.wrapping_sub(time_ms) as i64);
                time_ms = header.time_ms;
                writer.varint(notes.index(&header.by));
                writer.varint(notes.index(&header.reason));
                event::encode_extensions(writer, &header.extensions);
                writer.blob(&event.encoded_operations());
            }
        }
        indices.insert(item.id(), place);
    }
    writer.fixed(&group.signature);
}

pub(super) fn decode_group(fleet: FleetId, reader: &mut BinaryReader<'_>) -> Result<EventGroup, DecodeError> {
    let GroupHeader { chain, first_seq, previous, succeeds, documents, notes } = GroupHeader::decode(reader)?;
    let scope = documents.first().map(Document::scope).ok_or_else(|| reader.fault("documents"))?;
    if documents.iter().any(|document| document.scope() != scope) {
        return Err(reader.fault("documents of several scopes"));
    }
    // A writer epoch that can be fenced must contain no event whose history has to be retained.
    if chain.boot.started_ms().is_some() && !documents.iter().all(Document::is_site_written) {
        return Err(reader.fault("operator-written document in a site's writer epoch"));
    }
    let count = reader.count(GROUP_EVENTS_MAX, "items")?;
    let tables =
        GroupDictionaries { fleet, chain, documents: &documents, notes: &notes, group_previous: previous };
    let (mut items, mut time_ms): (Vec<GroupItem>, u64) = (Vec::with_capacity(count), 0);
    for place in 0..count {
        let item = match reader.byte("item type")? {
            ITEM_MISSING => GroupItem::Missing(EventId(reader.fixed("missing id")?)),
            ITEM_EVENT => {
                let link = ChainLink {
                    author_seq: first_seq + place as u64,
                    previous: items.last().map_or(previous, |item: &GroupItem| Some(item.id())),
                    succeeds: succeeds.filter(|_| place == 0),
                };
                let event = tables.decode_event(reader, link, time_ms, &items)?;
                time_ms = event.header().time_ms;
                GroupItem::Event(Arc::new(event))
            }
            _ => return Err(reader.fault("item type")),
        };
        items.push(item);
    }
    if !items.iter().any(|item| matches!(item, GroupItem::Event(_))) {
        return Err(reader.fault("group without events"));
    }
    let signature = reader.fixed("signature")?;
    Ok(EventGroup { chain, scope, first_seq, previous, succeeds, items, signature })
}

/// The decoded shared values of a group, which its events refer to by index.
struct GroupDictionaries<'a> {
    fleet: FleetId,
    chain: ChainId,
    documents: &'a [Document],
    notes: &'a [String],
    group_previous: Option<EventId>,
}

/// The header fields that link an event into its chain. They follow from its position in the group.
struct ChainLink {
    author_seq: u64,
    previous: Option<EventId>,
    succeeds: Option<(WriterEpoch, u64)>,
}

impl GroupDictionaries<'_> {
    fn decode_event(
        &self,
        reader: &mut BinaryReader<'_>,
        link: ChainLink,
        time_ms: u64,
        before: &[GroupItem],
    ) -> Result<Event, DecodeError> {
        let schema = reader.varint("schema")?;
        let document = self.entry(reader, self.documents, "document")?.clone();
        let incarnation = reader.varint("incarnation")?;
        let mut dependencies = Vec::new();
        for _ in 0..reader.count(DEPENDENCIES_MAX, "dependencies")? {
            dependencies.push(self.decode_dependency(reader, before)?);
        }
        let lamport = reader.varint("lamport")?;
        let time_ms = time_ms.wrapping_add(reader.signed("time")? as u64);
        let by = self.entry(reader, self.notes, "by")?.clone();
        let reason = self.entry(reader, self.notes, "reason")?.clone();
        let extensions = event::decode_extensions(reader)?;
        let ascending = dependencies.windows(2).all(|pair| pair[0] < pair[1]);
        if !ascending || incarnation == 0 || lamport == 0 || lamport > LAMPORT_MAX {
            return Err(reader.fault("event header"));
        }
        let header = Header {
            schema: u32::try_from(schema).map_err(|_| reader.fault("schema"))?,
            fleet: self.fleet,
            document,
            incarnation: u32::try_from(incarnation).map_err(|_| reader.fault("incarnation"))?,
            chain: self.chain,
            author_seq: link.author_seq,
            previous: link.previous,
            succeeds: link.succeeds,
            dependencies,
            lamport,
            time_ms,
            by,
            reason,
            extensions,
        };
        Event::decode(header, reader.blob(EVENT_BYTES_MAX, "operations")?)
    }

    fn decode_dependency(
        &self,
        reader: &mut BinaryReader<'_>,
        before: &[GroupItem],
    ) -> Result<EventId, DecodeError> {
        match reader.varint("dependency")? {
            DEPENDENCY_ID => Ok(EventId(reader.fixed("dependency")?)),
            DEPENDENCY_PREVIOUS => self.group_previous.ok_or_else(|| reader.fault("dependency")),
            place => usize::try_from(place - DEPENDENCY_ITEM)
                .ok()
                .and_then(|place| before.get(place))
                .map(GroupItem::id)
                .ok_or_else(|| reader.fault("dependency")),
        }
    }

    fn entry<'t, T>(
        &self,
        reader: &mut BinaryReader<'_>,
        table: &'t [T],
        what: &'static str,
    ) -> Result<&'t T, DecodeError> {
        let index = reader.varint(what)?;
        usize::try_from(index).ok().and_then(|index| table.get(index)).ok_or_else(|| reader.fault(what))
    }
}

#[cfg(test)]
mod tests;
