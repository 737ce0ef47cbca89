//! Events: one commit to one document by one author.
//!
//! An event is immutable. Its id is a hash of its header and operations, and does not include the signature. Authors
//! sign groups of ids: see [`crate::event::record::group`]. A bad signature discredits that copy and its sender, never
//! the event id.
//!
//! This module defines the encoding that is hashed. Nodes store and send the group encoding, from which they rebuild
//! the hashed bytes.

pub mod codec;
pub mod pack;
pub mod record;
pub mod transaction;
pub mod version_vector;
pub mod watermark;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError, blob_bytes, varint_bytes};
use crate::ids::{Author, EventId, FleetId, WriterEpoch};
use crate::json::pointer;
use crate::name::Document;

#[doc(hidden)]
pub use crate::compat::event::*;

/// The schema version that this software writes.
pub const SCHEMA_VERSION: u32 = 1;
/// Maximum size in bytes of an event's encoded operations.
pub const EVENT_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of operations in one event.
pub const OPERATIONS_MAX: usize = 4_096;
/// Maximum size in bytes of one value's JSON text.
pub const VALUE_BYTES_MAX: usize = 32 * 1024;
/// Maximum length of a register path in bytes.
pub const PATH_BYTES_MAX: usize = 512;
/// Maximum nesting depth of a path, and of a value.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of dependencies of one event.
pub const DEPENDENCIES_MAX: usize = 256;
/// Maximum length in bytes of a header's `by` or `reason`.
pub const NOTE_BYTES_MAX: usize = 1_024;
/// Largest Lamport time. A million events a second would take nine years to reach it.
pub const LAMPORT_MAX: u64 = 1 << 48;
/// Maximum total size in bytes of an event's header extensions.
pub const EXTENSION_BYTES_MAX: usize = 64 * 1024;

/// Extension that makes an event a checkpoint: see [`crate::document::checkpoint`].
pub const EXTENSION_CHECKPOINT: u32 = 1;
/// Extension that makes an event a site tombstone: see [`crate::authority::site_tombstone`].
pub const EXTENSION_DECOMMISSION: u32 = 2;
/// Empty extension that marks an event as a continuation of the previous event in its chain.
///
/// A write that is too large for one event is split into several, and is identified by the first: see
/// [`crate::replica::whole_writes`].
pub const EXTENSION_CONTINUATION: u32 = 3;
/// Extension that holds the [`BatchId`] of a write.
pub const EXTENSION_BATCH: u32 = 4;
/// Extension that holds the [`transaction::TransactionMark`] of an entry's event.
pub const EXTENSION_TRANSACTION: u32 = 5;
/// Extension that makes an event a snapshot of an entry: see [`Event::is_snapshot`].
pub const EXTENSION_SNAPSHOT: u32 = 6;
/// Empty extension that marks an event as recreating a deleted entry.
///
/// Once a trim has dropped the deletion, nothing else distinguishes such an event from an edit of the dropped entry.
pub const EXTENSION_CREATION: u32 = 7;
/// Extension that lists the events whose values or removals a write to an entry overwrites, by 4-byte id prefix.
///
/// Once a trim has dropped the event's dependencies, nothing else distinguishes those events from concurrent ones.
pub const EXTENSION_OVERWRITES: u32 = 8;

/// A random id shared by all writes of one command, so that an operator can revert the command as a whole.
pub type BatchId = [u8; 8];

/// Identifies a chain within a scope: the hash-linked events that one author wrote in one writer epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChainId {
    /// The key that signed the events.
    pub author: Author,
    /// The writer epoch: one run of the author's process.
    pub boot: WriterEpoch,
}

impl ChainId {
    /// Returns the pseudo-chain under which an author's epoch fence is listed: see
    /// [`crate::event::record::boot_retirement`].
    pub fn closing(author: Author) -> Self {
        Self { author, boot: WriterEpoch::CLOSING }
    }

    /// Returns whether this is the pseudo-chain of an epoch fence, rather than a chain of events.
    pub fn is_closing(&self) -> bool {
        self.boot == WriterEpoch::CLOSING
    }

    /// Returns whether the chain's writer epoch can be fenced and started before `time_ms`.
    pub(crate) fn started_before(&self, time_ms: u64) -> bool {
        self.boot.started_ms().is_some_and(|started_ms| started_ms < time_ms)
    }
}

/// All parts of an event except its operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// Schema version under which the event must be interpreted.
    pub schema: u32,
    /// The fleet of the event. Nodes of other fleets do not accept it.
    pub fleet: FleetId,
    /// The document that the event changes.
    pub document: Document,
    /// Incarnation of the document's name: 1 at first, and higher after each re-creation of a deleted
    /// document.
    pub incarnation: u32,
    /// Author and writer epoch of the event.
    pub chain: ChainId,
    /// Sequence number in the chain, starting at 1 and contiguous.
    pub author_seq: u64,
    /// Id of the previous event in the chain. For the first event of a writer epoch, the last event of the previous
    /// epoch, if any.
    pub previous: Option<EventId>,
    /// For the first event of a writer epoch: the previous epoch, and the `author_seq` of `previous` in it.
    pub succeeds: Option<(WriterEpoch, u64)>,
    /// Heads of the document as the author saw them, in ascending order.
    pub dependencies: Vec<EventId>,
    /// Lamport time: one more than the greatest among the dependencies.
    pub lamport: u64,
    /// The author's wall-clock time in milliseconds since 1970. It is informational and never decides a conflict.
    pub time_ms: u64,
    /// The user or service account on whose behalf the author wrote the event.
    pub by: String,
    /// The free-text reason that the user gave for the change. It may be empty.
    pub reason: String,
    /// Tagged extensions. Nodes keep and relay unknown ones.
    pub extensions: BTreeMap<u32, Vec<u8>>,
}

impl Header {
    /// Returns the id of the batch (one command) that this event's write belongs to, if the header carries one.
    pub fn batch(&self) -> Option<BatchId> {
        self.extensions.get(&EXTENSION_BATCH)?.as_slice().try_into().ok()
    }

    /// Returns this header without chain links, as the first event of a writer epoch that has no predecessor.
    pub(crate) fn without_chain_links(self) -> Self {
        Self { author_seq: 1, previous: None, succeeds: None, ..self }
    }
}

/// One change to one register of a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterOperation {
    /// Sets the register to one JSON value that is not a non-empty map.
    Put {
        /// RFC 6901 pointer into the resource.
        path: String,
        /// The JSON text that the author signed.
        value: Arc<str>,
    },
    /// Removes the register.
    Delete {
        /// RFC 6901 pointer into the resource.
        path: String,
    },
    /// An operation that writes no register: an [append](Self::appended) to a log, or one from a newer release.
    ///
    /// Nodes store and relay it, but do not apply it to the document.
    Unknown {
        /// The opcode in the encoding.
        code: u8,
        /// The RFC 6901 pointer that the operation carries.
        path: String,
        /// The operation's uninterpreted payload.
        argument: Arc<[u8]>,
    },
}

impl RegisterOperation {
    /// Returns the path of the register.
    pub fn path(&self) -> &str {
        match self {
            Self::Put { path, .. } | Self::Delete { path } | Self::Unknown { path, .. } => path,
        }
    }

    /// Returns the encoded size of the operation in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let argument = match self {
            Self::Put { value, .. } => value.len(),
            Self::Delete { .. } => 0,
            Self::Unknown { argument, .. } => argument.len(),
        };
        1 + blob_bytes(self.path().len()) + blob_bytes(argument)
    }
}

/// An immutable change to one document: a header, operations, and an id that is the hash of both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    header: Header,
    operations: Vec<RegisterOperation>,
    id: EventId,
    bytes: usize,
}

impl Event {
    /// Creates an event and computes its id. Sorts the operations by path.
    pub fn new(header: Header, mut operations: Vec<RegisterOperation>) -> Self {
        operations.sort_by(|a, b| a.path().cmp(b.path()));
        let encoded = encode_operations(&operations);
        let (id, bytes) = event_id(&header, &encoded);
        Self { header, operations, id, bytes }
    }

    /// Rebuilds an event from its header and the encoding of its operations.
    pub fn decode(header: Header, operations: &[u8]) -> Result<Self, DecodeError> {
        let (id, bytes) = event_id(&header, operations);
        Ok(Self { operations: decode_operations(operations)?, header, id, bytes })
    }

    /// Merges the events of a split write into one: the first event's header, with the operations of all.
    ///
    /// The result is for display only. It has the first event's id, which does not match its content, so no replica
    /// applies, stores or sends it.
    pub(crate) fn joined(events: &[Arc<Self>]) -> Self {
        let mut operations: Vec<RegisterOperation> =
            events.iter().flat_map(|event| event.operations.iter().cloned()).collect();
        operations.sort_by(|a, b| a.path().cmp(b.path()));
        let bytes = events.iter().map(|event| event.bytes).sum();
        Self { header: events[0].header.clone(), operations, id: events[0].id, bytes }
    }

    /// Returns the event's id.
    pub fn id(&self) -> EventId {
        self.id
    }

    /// Returns the event's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the event's operations by ascending path.
    pub fn operations(&self) -> &[RegisterOperation] {
        &self.operations
    }

    /// Returns the encoding of the event's operations.
    pub fn encoded_operations(&self) -> Vec<u8> {
        encode_operations(&self.operations)
    }

    /// Returns the length of [`Event::encoded_operations`] in bytes, without encoding them.
    pub(crate) fn operations_bytes(&self) -> usize {
        operations_bytes(&self.operations)
    }

    /// Returns whether this is a write of several events, joined by [`crate::replica::whole_writes`].
    pub fn is_joined(&self) -> bool {
        self.operations.len() > OPERATIONS_MAX || self.operations_bytes() > EVENT_BYTES_MAX
    }

    /// Returns whether the event is a later part of a split write, continuing the previous event in its chain.
    pub fn continues_write(&self) -> bool {
        self.header.extensions.contains_key(&EXTENSION_CONTINUATION)
    }

    /// Returns the encoded size of the header and operations in bytes.
    ///
    /// An event that is alone in its group takes about this much space in the log.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether only a newer release can apply the event. Nodes still store and relay such events.
    pub fn needs_newer_version(&self) -> bool {
        let is_unknown =
            |operation: &RegisterOperation| matches!(operation, RegisterOperation::Unknown { .. });
        self.header.schema > SCHEMA_VERSION || (self.operations.iter().any(is_unknown) && !self.is_append())
    }
}

/// Returns an event's id and its encoded size. The id is BLAKE3 over the header and the BLAKE3 of the
/// operations.
fn event_id(header: &Header, operations: &[u8]) -> (EventId, usize) {
    let mut writer = BinaryWriter { bytes: Vec::with_capacity(384) };
    encode_header(&mut writer, header);
    let bytes = writer.bytes.len() + operations.len();
    writer.fixed(blake3::hash(operations).as_bytes());
    let mut hasher = blake3::Hasher::new_derive_key("driftless event id v1");
    hasher.update(&writer.bytes);
    (EventId(*hasher.finalize().as_bytes()), bytes)
}

fn encode_header(writer: &mut BinaryWriter, header: &Header) {
    writer.varint(u64::from(header.schema));
    writer.fixed(&header.fleet.0);
    writer.byte(header.document.kind() as u8);
    writer.text(header.document.namespace());
    writer.text(header.document.name());
    writer.varint(u64::from(header.incarnation));
    writer.fixed(&header.chain.author.0);
    writer.fixed(&header.chain.boot.0);
    writer.varint(header.author_seq);
    match &header.previous {
        None => writer.byte(0),
        Some(id) => {
            writer.byte(1);
            writer.fixed(&id.0);
        }
    }
    match &header.succeeds {
        None => writer.byte(0),
        Some((boot, seq)) => {
            writer.byte(1);
            writer.fixed(&boot.0);
            writer.varint(*seq);
        }
    }
    writer.varint(header.dependencies.len() as u64);
    for id in &header.dependencies {
        writer.fixed(&id.0);
    }
    writer.varint(header.lamport);
    writer.varint(header.time_ms);
    writer.text(&header.by);
    writer.text(&header.reason);
    encode_extensions(writer, &header.extensions);
}

/// Encodes tagged extensions, in ascending order of their tags.
pub(crate) fn encode_extensions(writer: &mut BinaryWriter, extensions: &BTreeMap<u32, Vec<u8>>) {
    writer.varint(extensions.len() as u64);
    for (tag, bytes) in extensions {
        writer.varint(u64::from(*tag));
        writer.blob(bytes);
    }
}

/// Decodes tagged extensions. The tags must ascend.
pub(crate) fn decode_extensions(
    reader: &mut BinaryReader<'_>,
) -> Result<BTreeMap<u32, Vec<u8>>, DecodeError> {
    let mut extensions = BTreeMap::new();
    let mut total = 0;
    for _ in 0..reader.count(64, "extension count")? {
        let tag =
            u32::try_from(reader.varint("extension tag")?).map_err(|_| reader.fault("extension tag"))?;
        let ascending = extensions.last_key_value().is_none_or(|(last, _)| *last < tag);
        let bytes = reader.blob(EXTENSION_BYTES_MAX, "extension")?;
        total += bytes.len();
        if !ascending || total > EXTENSION_BYTES_MAX {
            return Err(reader.fault("extension order or size"));
        }
        extensions.insert(tag, bytes.to_vec());
    }
    Ok(extensions)
}

const CODE_PUT: u8 = 1;
const CODE_DELETE: u8 = 2;

fn encode_operations(operations: &[RegisterOperation]) -> Vec<u8> {
    let mut writer = BinaryWriter { bytes: Vec::with_capacity(operations_bytes(operations)) };
    writer.varint(operations.len() as u64);
    for operation in operations {
        let (code, argument): (u8, &[u8]) = match operation {
            RegisterOperation::Put { value, .. } => (CODE_PUT, value.as_bytes()),
            RegisterOperation::Delete { .. } => (CODE_DELETE, &[]),
            RegisterOperation::Unknown { code, argument, .. } => (*code, argument),
        };
        writer.byte(code);
        writer.text(operation.path());
        writer.blob(argument);
    }
    writer.bytes
}

/// Returns the encoded size of these operations in bytes.
pub(crate) fn operations_bytes(operations: &[RegisterOperation]) -> usize {
    varint_bytes(operations.len() as u64) + operations.iter().map(RegisterOperation::bytes).sum::<usize>()
}

fn decode_operations(bytes: &[u8]) -> Result<Vec<RegisterOperation>, DecodeError> {
    let mut reader = BinaryReader::new(bytes);
    if bytes.len() > EVENT_BYTES_MAX {
        return Err(reader.fault("operations: over 64 KiB"));
    }
    let count = reader.count(OPERATIONS_MAX, "operation count")?;
    let mut operations: Vec<RegisterOperation> = Vec::with_capacity(count);
    for _ in 0..count {
        let code = reader.byte("operation code")?;
        let path = reader.text(PATH_BYTES_MAX, "operation path")?.to_owned();
        let argument = reader.blob(VALUE_BYTES_MAX, "operation argument")?;
        let ascending = operations.last().is_none_or(|last| last.path() < path.as_str());
        if !ascending || !is_pointer(&path) {
            return Err(reader.fault("operation path"));
        }
        operations.push(match code {
            CODE_PUT => {
                let text = std::str::from_utf8(argument).map_err(|_| reader.fault("value"))?;
                if !is_register_value(text) {
                    return Err(reader.fault("value"));
                }
                RegisterOperation::Put { path, value: text.into() }
            }
            CODE_DELETE if argument.is_empty() => RegisterOperation::Delete { path },
            CODE_DELETE => return Err(reader.fault("delete with an argument")),
            code => RegisterOperation::Unknown { code, path, argument: argument.into() },
        });
    }
    reader.end("operations: trailing bytes")?;
    Ok(operations)
}

/// Returns whether `path` is an RFC 6901 pointer within the limits.
///
/// The empty pointer is valid. Its register marks the whole document as deleted.
pub fn is_pointer(path: &str) -> bool {
    path.len() <= PATH_BYTES_MAX
        && (path.is_empty() || path.starts_with('/'))
        && path.bytes().filter(|byte| *byte == b'/').count() <= DEPTH_MAX
        && pointer::is_escaped(path)
}

/// Returns whether `text` is one JSON value that a register may hold.
///
/// A register holds no non-empty map, and no value nested deeper than [`DEPTH_MAX`].
pub(crate) fn is_register_value(text: &str) -> bool {
    // Most values are short integers, booleans or strings without escapes, which need no parser.
    let is_plain = |text: &str| text.bytes().all(|byte| byte >= b' ' && byte != b'"' && byte != b'\\');
    let is_integer = (1..19).contains(&text.len())
        && !text.starts_with('0')
        && text.bytes().all(|byte| byte.is_ascii_digit());
    let string = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    if is_integer || matches!(text, "true" | "false") || string.is_some_and(is_plain) {
        return true;
    }
    nesting(text) <= DEPTH_MAX
        && serde_json::from_str::<Value>(text)
            .is_ok_and(|value| value.as_object().is_none_or(serde_json::Map::is_empty))
}

/// Returns how deep the brackets in JSON text nest. It uses no recursion.
fn nesting(text: &str) -> usize {
    let mut depth = 0usize;
    let mut deepest = 0usize;
    let mut quoted = false;
    let mut escaped = false;
    for byte in text.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            b'[' | b'{' if !quoted => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' if !quoted => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::name::Kind;

    pub(crate) fn sample_header() -> Header {
        Header {
            schema: SCHEMA_VERSION,
            fleet: FleetId([1; 32]),
            document: Document::new(Kind::Profile, "acme", "store-base").unwrap(),
            incarnation: 1,
            chain: ChainId { author: Author([2; 32]), boot: WriterEpoch([3; 16]) },
            author_seq: 1,
            previous: None,
            succeeds: None,
            dependencies: vec![],
            lamport: 1,
            time_ms: 1_700_000_000_000,
            by: "ann".into(),
            reason: "INC-42".into(),
            extensions: BTreeMap::new(),
        }
    }

    pub(crate) fn put(path: &str, value: &str) -> RegisterOperation {
        RegisterOperation::Put { path: path.into(), value: value.into() }
    }

    #[test]
    fn event_id_matches_golden_value() {
        let event = Event::new(sample_header(), vec![put("/spec/values/pos/replicas", "2")]);
        let golden = "721291f8a3728af9dbacc0d7454168f1f276c4ed8250807a8f4d13e031b91f70";
        assert_eq!(event.id().to_string(), golden);
        let decoded = Event::decode(sample_header(), &event.encoded_operations()).unwrap();
        assert_eq!(decoded, event);
    }

    #[test]
    fn every_header_field_is_part_of_the_id() {
        let id = |header| Event::new(header, vec![]).id();
        let base = id(sample_header());
        let changes: [fn(&mut Header); 14] = [
            |h| h.schema = 2,
            |h| h.fleet.0[0] = 9,
            |h| h.document = Document::new(Kind::Profile, "acme", "other").unwrap(),
            |h| h.incarnation = 2,
            |h| h.chain.author.0[0] = 9,
            |h| h.chain.boot.0[0] = 9,
            |h| h.author_seq = 2,
            |h| h.previous = Some(EventId([9; 32])),
            |h| h.succeeds = Some((WriterEpoch([9; 16]), 1)),
            |h| h.dependencies.push(EventId([9; 32])),
            |h| h.lamport = 2,
            |h| h.time_ms += 1,
            |h| h.by.push('x'),
            |h| {
                h.extensions.insert(7, vec![1]);
            },
        ];
        for change in changes {
            let mut header = sample_header();
            change(&mut header);
            assert_ne!(id(header), base);
        }
        assert_ne!(Event::new(sample_header(), vec![put("/spec", "1")]).id(), base);
    }

    #[test]
    fn malformed_operations_are_refused() {
        let bad = [
            vec![put("/b", "1"), put("/b", "2")],
            vec![put("no-slash", "1")],
            vec![put("/a~2", "1")],
            vec![put("/a", "{\"x\":1}")],
            vec![put("/a", "{]")],
            vec![put("/a", &"[".repeat(200))],
            vec![put("/a", &format!("{}{}", "[".repeat(33), "]".repeat(33)))],
        ];
        for operations in bad {
            assert!(decode_operations(&encode_operations(&operations)).is_err(), "{operations:?}");
        }
        for good in [put("", "true"), put("/a~0b~1c", "{}"), put("/a", "[{\"x\":null}]")] {
            assert!(decode_operations(&encode_operations(&[good])).is_ok());
        }
    }

    #[test]
    fn unknown_operations_are_kept() {
        let unknown = RegisterOperation::Unknown { code: 77, path: "/x".into(), argument: vec![1, 2].into() };
        let event = Event::new(sample_header(), vec![unknown]);
        let decoded = Event::decode(sample_header(), &event.encoded_operations()).unwrap();
        assert_eq!(decoded.id(), event.id());
        assert!(decoded.needs_newer_version());
    }
}
