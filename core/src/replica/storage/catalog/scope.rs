//! Per-scope metadata and its stored form: the version vector, the documents, and what checkpoints have compacted.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::document_in;
use crate::authority::KeyStatement;
use crate::document::{ChainSeqs, DocumentState};
use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter};
use crate::event::version_vector::{ChainHead, VersionVector};
use crate::ids::{Author, Digest};
use crate::name::{Document, Kind, Scope};
use crate::replica::ReplicaConfig;
use crate::replica::storage::catalog::dirty::DirtyInScope;
use crate::replica::storage::catalog::label_index::{Labels, labels};
use crate::replica::storage::catalog::unproven_gaps::UnprovenGaps;
use crate::store::{StoreError, VALUE_BYTES_MAX, keys};

/// Version of the stored encoding of scope and document records.
///
/// Both are derived from the log. Raise this whenever their content changes: a replica that opens records of an older
/// version rebuilds them from its log.
pub(crate) const RECORD_VERSION: u8 = 5;
/// Version of the stored records of scopes of entries, whose scope record lists no documents.
pub(crate) const ENTRY_RECORD_VERSION: u8 = 6;
/// A scope record that is older than any version, so that the next start rebuilds the scope from its log.
pub(crate) const INVALID_SCOPE_RECORD: [u8; 1] = [0];

/// Returns the version of the records of a scope and its documents.
pub(crate) fn record_version(scope: &Scope) -> u8 {
    if scope.is_entries() { ENTRY_RECORD_VERSION } else { RECORD_VERSION }
}

/// The summary of a document that lists and watches need without loading its state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DocumentEntry {
    /// Log position of the last applied event.
    pub(crate) version: u64,
    pub(crate) deleted: bool,
    pub(crate) conflicts: u32,
    pub(crate) labels: Arc<Labels>,
}

impl DocumentEntry {
    /// Summarises a document's state at `version`.
    pub(in crate::replica) fn of(state: &DocumentState, version: u64) -> Self {
        Self {
            version,
            deleted: state.is_deleted() || state.incarnation() == 0,
            conflicts: u32::try_from(state.conflicts().len()).unwrap_or(u32::MAX),
            labels: Arc::new(labels(state)),
        }
    }
}

/// For each document of a scope, how far its checkpoints have compacted each chain.
pub(in crate::replica) type CompactedByDocument = BTreeMap<(Kind, String), ChainSeqs>;

/// The durable version vector of a scope at some commit, with its digest.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DurableScopeState {
    /// The events that were durable.
    pub vector: VersionVector,
    /// The digest of `vector`.
    pub digest: Digest,
}

/// The result of scrubbing one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopeScrubReport {
    /// The scope that was scrubbed.
    pub scope: Scope,
    /// Digest of the version vector that the log was checked against.
    pub digest: Digest,
    /// The set hash: a hash of the events of that vector that could actually be read back.
    pub held: Digest,
    /// Number of events read back.
    pub events: u64,
    /// Number of log bytes read.
    pub bytes: u64,
    /// Number of unreadable segments that were deleted.
    pub runs_dropped: u64,
    /// Number of documents that were rebuilt because their record was lost, stale, or lacked an event.
    pub documents_mended: u64,
    /// Number of events that the version vector includes but the log lacks.
    pub missing: u64,
    /// Number of chains for which the log had more events than the version vector. The vector has been corrected.
    pub unlisted: u64,
}

/// The in-memory metadata of one scope. `vector` includes staged events, and `durable` only committed ones.
#[derive(Debug, Default)]
pub(crate) struct ScopeState {
    pub(crate) vector: VersionVector,
    pub(crate) durable: VersionVector,
    pub(crate) digest: Digest,
    /// Position up to which the scope's entries are flushed from the shared log to segments.
    pub(crate) flushed: u64,
    /// Empty in a scope of entries.
    pub(crate) documents: BTreeMap<(Kind, String), DocumentEntry>,
    /// The enrolments and revocations that the scope's events make.
    pub(crate) statements: Vec<KeyStatement>,
    /// For each document, the events that its checkpoints have compacted.
    pub(crate) compacted: CompactedByDocument,
    /// The encoded latest epoch fence of each author.
    pub(crate) fences: BTreeMap<Author, Arc<[u8]>>,
    /// The size of the scope's log, and how much of it can be pruned.
    pub(crate) weight: ScopeLogUsage,
    /// Gaps received from peers that no record has proven yet.
    pub(crate) unproven_gaps: UnprovenGaps,
    /// Number of times that the scope's log was rewritten since the replica was opened.
    pub(crate) rewrites: u64,
    /// The result of the last scrub.
    pub(crate) scrubbed: Option<ScopeScrubReport>,
}

/// The stored form of a scope's metadata.
#[derive(Serialize, Deserialize)]
struct ScopeRecord {
    settled: u64,
    vector: Vec<(ChainId, ChainHead)>,
    documents: Vec<(Kind, String, DocumentEntry)>,
    statements: Vec<KeyStatement>,
    covered: Vec<(Kind, String, ChainSeqs)>,
    closings: BTreeMap<Author, Arc<[u8]>>,
    weight: ScopeLogUsage,
}

/// The size of a scope's log, and how much of it is compacted and can be pruned.
///
/// Both are estimates: a crash repeats or loses what was counted since the scope's last flush. Rewriting the log
/// corrects them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScopeLogUsage {
    /// Size in bytes of the records in the scope's segments.
    pub(crate) log_bytes: u64,
    /// Size in bytes of the events that were compacted since the last pruning.
    pub(crate) covered_bytes: u64,
}

impl ScopeState {
    /// Promotes the staged version vector to durable after a commit. Returns the previous durable state.
    pub(crate) fn commit(&mut self) -> DurableScopeState {
        let vector = std::mem::replace(&mut self.durable, self.vector.clone());
        let digest = std::mem::replace(&mut self.digest, self.durable.digest());
        DurableScopeState { vector, digest }
    }

    /// Iterates over the scope's documents, including deleted ones, with their summaries. `scope` is this scope's name.
    pub(in crate::replica) fn listed<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (Document, &'a DocumentEntry)> {
        self.documents
            .iter()
            .filter_map(move |((kind, name), entry)| Some((document_in(scope, *kind, name).ok()?, entry)))
    }

    /// Iterates by name over the scope's documents of one kind, including deleted ones.
    pub(in crate::replica) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&str, &DocumentEntry)> {
        let from = self.documents.range((kind, String::new())..);
        let of_kind = from.take_while(move |((found, _), _)| *found == kind);
        of_kind.map(|((_, name), entry)| (name.as_str(), entry))
    }

    /// Encodes the scope's stored record, as of the position `flushed`.
    ///
    /// A document in `dirty` is listed with the version of its stored record, or omitted if it has none. Recovery
    /// replays later events on top of that.
    ///
    /// If a site writes so much that the record exceeds the store's value limit, an invalid marker is stored instead,
    /// and the next start rebuilds the scope from its log.
    pub(in crate::replica) fn encode(
        &self,
        version: u8,
        flushed: u64,
        dirty: Option<&DirtyInScope>,
    ) -> Result<Vec<u8>, StoreError> {
        let mut documents = flat(&self.documents);
        if let Some(dirty) = dirty {
            documents.retain_mut(|(kind, name, entry)| match dirty.get(&(*kind, name.clone())) {
                Some(since) => {
                    // A later version would make the record look stale, and each such record costs a read of the log.
                    entry.version = since.recorded.unwrap_or(0).min(since.position.saturating_sub(1));
                    since.recorded.is_some()
                }
                None => true,
            });
        }
        let record = ScopeRecord {
            settled: flushed,
            vector: self.vector.iter().collect(),
            documents,
            statements: self.statements.clone(),
            covered: flat(&self.compacted),
            closings: self.fences.clone(),
            weight: self.weight,
        };
        let bytes = encode_record(version, &record)?;
        Ok(if bytes.len() > VALUE_BYTES_MAX { INVALID_SCOPE_RECORD.to_vec() } else { bytes })
    }

    /// Decodes a scope's stored record.
    pub(crate) fn decode(version: u8, bytes: &[u8]) -> Result<Self, StoreError> {
        let record: ScopeRecord = decode_record(version, bytes)?;
        let vector: VersionVector = record.vector.into_iter().collect();
        Ok(Self {
            durable: vector.clone(),
            digest: vector.digest(),
            vector,
            flushed: record.settled,
            documents: nested(record.documents),
            statements: record.statements,
            compacted: nested(record.covered),
            fences: record.closings,
            weight: record.weight,
            unproven_gaps: UnprovenGaps::default(),
            rewrites: 0,
            scrubbed: None,
        })
    }
}

fn flat<T: Clone>(map: &BTreeMap<(Kind, String), T>) -> Vec<(Kind, String, T)> {
    map.iter().map(|((kind, name), value)| (*kind, name.clone(), value.clone())).collect()
}

fn nested<T>(rows: Vec<(Kind, String, T)>) -> BTreeMap<(Kind, String), T> {
    rows.into_iter().map(|(kind, name, value)| ((kind, name), value)).collect()
}

/// Encodes a record as a version byte followed by bincode.
pub(crate) fn encode_record<T: Serialize>(version: u8, record: &T) -> Result<Vec<u8>, StoreError> {
    let mut bytes = vec![version];
    bincode::serialize_into(&mut bytes, record).map_err(|error| StoreError::Damaged {
        key: None,
        reason: format!("cannot encode a record: {error}"),
    })?;
    Ok(bytes)
}

/// Decodes the output of [`encode_record`], using at most a few times its length in memory.
pub(crate) fn decode_record<T: for<'a> Deserialize<'a>>(version: u8, bytes: &[u8]) -> Result<T, StoreError> {
    use bincode::Options as _;
    let body = body(version, bytes)?;
    bincode::DefaultOptions::new()
        .with_fixint_encoding()
        .with_limit(64 << 20)
        .deserialize(body)
        .map_err(|error| damaged(format!("a record cannot be read: {error}")))
}

/// Checks a record's version byte and returns the bytes after it.
pub(in crate::replica) fn body(version: u8, bytes: &[u8]) -> Result<&[u8], StoreError> {
    match bytes.split_first() {
        Some((found, body)) if *found == version => Ok(body),
        Some((found, _)) => Err(StoreError::RecordVersion { found: *found, supported: version }),
        None => Err(damaged("an empty record".to_owned())),
    }
}

fn damaged(reason: String) -> StoreError {
    StoreError::Damaged { key: None, reason }
}

/// Encodes a document's stored record: the position of the last applied event, and the state.
pub(crate) fn encode_document(position: u64, state: &DocumentState) -> Vec<u8> {
    let mut writer = BinaryWriter { bytes: vec![RECORD_VERSION] };
    writer.varint(position);
    state.pack(&mut writer);
    writer.bytes
}

/// Decodes the output of [`encode_document`].
pub(crate) fn decode_document(bytes: &[u8]) -> Result<(u64, DocumentState), StoreError> {
    let mut reader = BinaryReader::new(body(RECORD_VERSION, bytes)?);
    let decoded =
        reader.varint("position").and_then(|position| Ok((position, DocumentState::unpack(&mut reader)?)));
    decoded.map_err(|error| damaged(format!("the record of a document cannot be read: {error}")))
}

/// Derives a new log tag, and encodes the store's identity record with the fleet and that tag.
pub(in crate::replica) fn fleet_record(config: &ReplicaConfig) -> Result<(u64, Vec<u8>), StoreError> {
    let random = blake3::hash(&config.boot.0);
    let [first, second, third, ..] = *random.as_bytes();
    let tag = u64::from(u32::from_be_bytes([0, first, second, third]));
    Ok((tag, encode_record(1, &(config.fleet, tag))?))
}

pub(in crate::replica) fn read_scope(key: &[u8], value: &[u8]) -> Result<(Scope, ScopeState), StoreError> {
    let unnamed =
        || StoreError::Damaged { key: Some(key.to_vec()), reason: "the name of a scope".to_owned() };
    let scope = keys::SCOPE.scope(key).ok_or_else(unnamed)?;
    let state = ScopeState::decode(record_version(&scope), value)?;
    Ok((scope, state))
}
