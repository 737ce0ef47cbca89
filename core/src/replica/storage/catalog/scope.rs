//! Per-scope metadata and its stored form: the version vector, the documents, and what checkpoints have compacted.

use std::collections::BTreeSet;
use std::ops::Bound;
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
use crate::replica::storage::catalog::label_index::{LabelSet, label_set};
use crate::replica::storage::catalog::small_map::SmallMap;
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
/// First byte of a scope record whose listing is in pages. Releases without pages take the record for an older one, and
/// rebuild the scope from its log.
const PAGED_RECORD: u8 = 0;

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
    pub(crate) labels: Arc<LabelSet>,
}

impl DocumentEntry {
    /// Summarises a document's state at `version`.
    pub(in crate::replica) fn of(state: &DocumentState, version: u64) -> Self {
        Self::with_labels(state, version, label_set(state))
    }

    /// Summarises a state whose labels are known.
    pub(super) fn with_labels(state: &DocumentState, version: u64, labels: Arc<LabelSet>) -> Self {
        Self {
            version,
            deleted: state.is_deleted() || state.incarnation() == 0,
            conflicts: u32::try_from(state.conflicts().len()).unwrap_or(u32::MAX),
            labels,
        }
    }
}

/// For each document of a scope, how far its checkpoints have compacted each chain.
pub(in crate::replica) type CompactedByDocument = SmallMap<Document, ChainSeqs>;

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
    pub(crate) documents: SmallMap<Document, DocumentEntry>,
    /// The enrolments and revocations that the scope's events make.
    pub(crate) statements: Vec<KeyStatement>,
    /// For each document, the events that its checkpoints have compacted.
    pub(crate) compacted: CompactedByDocument,
    /// The encoded latest epoch fence of each author.
    pub(crate) fences: SmallMap<Author, Arc<[u8]>>,
    /// The size of the scope's log, and how much of it can be pruned.
    pub(crate) weight: ScopeLogUsage,
    /// Gaps received from peers that no record has proven yet.
    pub(crate) unproven_gaps: UnprovenGaps,
    /// Number of times that the scope's log was rewritten since the replica was opened.
    pub(crate) rewrites: u64,
    /// The result of the last scrub.
    pub(crate) scrubbed: Option<Box<ScopeScrubReport>>,
    /// The pages that the next write can append to. Without them, it writes the whole listing.
    pub(crate) paged: Option<Box<PagedListing>>,
}

/// The stored pages of a scope's listing, and what they lack.
#[derive(Debug)]
pub(crate) struct PagedListing {
    pub(super) pages: PageRange,
    /// Number of rows in the pages, including replaced ones.
    pub(super) rows: usize,
    /// Number of key statements in the pages.
    pub(super) statements: usize,
    /// The documents whose rows have to be appended.
    pub(super) changed: BTreeSet<Document>,
}

impl PagedListing {
    pub(super) fn new(pages: PageRange) -> Box<Self> {
        Box::new(Self { pages, rows: 0, statements: 0, changed: BTreeSet::new() })
    }
}

/// A half-open range of page numbers, and the checksum of the pages' content.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct PageRange {
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) checksum: u32,
}

/// Stored rows of a scope's listing: the part of its metadata that grows with its documents.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ListingRows {
    documents: Vec<(Kind, String, DocumentEntry)>,
    statements: Vec<KeyStatement>,
    covered: Vec<(Kind, String, ChainSeqs)>,
}

impl ListingRows {
    pub(super) fn count(&self) -> usize {
        self.documents.len() + self.statements.len() + self.covered.len()
    }
}

/// The stored form of a scope's metadata.
#[derive(Serialize, Deserialize)]
struct ScopeRecord {
    settled: u64,
    vector: Vec<(ChainId, ChainHead)>,
    rows: ListingRows,
    closings: Vec<(Author, Arc<[u8]>)>,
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

    /// Iterates over the scope's documents, including deleted ones, with their summaries.
    pub(in crate::replica) fn listed(&self) -> impl Iterator<Item = (Document, &DocumentEntry)> {
        self.documents.iter().map(|(document, entry)| (document.clone(), entry))
    }

    /// Iterates over the scope's documents, including deleted ones, from `least` to the last one of its kind.
    pub(super) fn of_kind<'a>(
        &'a self,
        least: &'a Document,
    ) -> impl Iterator<Item = (&'a Document, &'a DocumentEntry)> {
        self.documents.iter_from(Bound::Included(least)).take_while(|(found, _)| found.kind() == least.kind())
    }

    /// Notes that the stored listing lacks a change of a document's rows.
    pub(super) fn note_changed(&mut self, document: &Document) {
        if let Some(paged) = &mut self.paged {
            paged.changed.insert(document.clone());
        }
    }

    /// Encodes the scope's stored record with its whole listing, as of the position `flushed`.
    pub(in crate::replica) fn encode(
        &self,
        version: u8,
        flushed: u64,
        dirty: Option<&DirtyInScope>,
    ) -> Result<Vec<u8>, StoreError> {
        encode_record(version, &self.record(flushed, self.all_rows(dirty))).map(within_limit)
    }

    /// Encodes the stored record of a scope whose listing is in `pages`.
    pub(super) fn encode_paged(&self, flushed: u64, pages: PageRange) -> Result<Vec<u8>, StoreError> {
        let record = (RECORD_VERSION, pages, self.record(flushed, ListingRows::default()));
        encode_record(PAGED_RECORD, &record).map(within_limit)
    }

    fn record(&self, flushed: u64, rows: ListingRows) -> ScopeRecord {
        ScopeRecord {
            settled: flushed,
            vector: self.vector.iter().collect(),
            rows,
            closings: self.fences.iter().map(|(author, fence)| (*author, Arc::clone(fence))).collect(),
            weight: self.weight,
        }
    }

    pub(super) fn all_rows(&self, dirty: Option<&DirtyInScope>) -> ListingRows {
        ListingRows {
            documents: self
                .documents
                .iter()
                .filter_map(|(document, entry)| entry_row(document, entry, dirty))
                .collect(),
            statements: self.statements.clone(),
            covered: self.compacted.iter().map(|(document, chains)| row(document, chains)).collect(),
        }
    }

    /// Returns the rows that the stored pages lack.
    pub(super) fn changed_rows(&self, paged: &PagedListing, dirty: Option<&DirtyInScope>) -> ListingRows {
        let entry = |document| entry_row(document, self.documents.get(document)?, dirty);
        let covered = |document| Some(row(document, self.compacted.get(document)?));
        ListingRows {
            documents: paged.changed.iter().filter_map(entry).collect(),
            statements: self.statements[paged.statements..].to_vec(),
            covered: paged.changed.iter().filter_map(covered).collect(),
        }
    }

    /// Adds stored rows, which replace those of the same documents.
    pub(super) fn add_rows(&mut self, scope: &Scope, rows: ListingRows) -> Result<(), StoreError> {
        let named =
            |kind, name: &str| document_in(scope, kind, name).map_err(|error| damaged(error.to_string()));
        for (kind, name, entry) in rows.documents {
            self.documents.insert(named(kind, &name)?, entry);
        }
        for (kind, name, chains) in rows.covered {
            let document = self.shared_name(&named(kind, &name)?);
            self.compacted.insert(document, chains);
        }
        self.statements.reserve_exact(rows.statements.len());
        self.statements.extend(rows.statements);
        Ok(())
    }

    /// Returns a copy of a document's identity that shares its memory with the listed one, if there is one.
    pub(super) fn shared_name(&mut self, document: &Document) -> Document {
        self.documents.row_mut(document).map_or(document, |(listed, _)| listed).clone()
    }

    /// Decodes a scope's stored record. [`Self::load_pages`] adds the listing of a large scope.
    pub(crate) fn decode(scope: &Scope, bytes: &[u8]) -> Result<Self, StoreError> {
        let version = record_version(scope);
        let (paged, record): (_, ScopeRecord) = match bytes {
            [PAGED_RECORD, rest @ ..] if !rest.is_empty() => {
                let (pages, record) = decode_record(version, rest)?;
                (Some(PagedListing::new(pages)), record)
            }
            _ => (None, decode_record(version, bytes)?),
        };
        let vector: VersionVector = record.vector.into_iter().collect();
        let mut state = Self {
            durable: vector.clone(),
            digest: vector.digest(),
            vector,
            flushed: record.settled,
            fences: record.closings.into_iter().collect(),
            weight: record.weight,
            paged,
            ..Self::default()
        };
        state.add_rows(scope, record.rows)?;
        Ok(state)
    }
}

fn row<T: Clone>(document: &Document, value: &T) -> (Kind, String, T) {
    (document.kind(), document.name().to_owned(), value.clone())
}

/// Returns a document's row. A dirty document has the version of its stored record, or no row if it has no record.
///
/// Recovery replays later events on top of that.
fn entry_row(
    document: &Document,
    entry: &DocumentEntry,
    dirty: Option<&DirtyInScope>,
) -> Option<(Kind, String, DocumentEntry)> {
    let (kind, name, mut entry) = row(document, entry);
    if let Some(since) = dirty.and_then(|dirty| dirty.get(document)) {
        // A later version would make the record look stale, and each such record costs a replay.
        entry.version = since.recorded?.min(since.position.saturating_sub(1));
    }
    Some((kind, name, entry))
}

/// Replaces a scope record that exceeds the store's value limit, so that the next start rebuilds the scope.
fn within_limit(record: Vec<u8>) -> Vec<u8> {
    if record.len() > VALUE_BYTES_MAX { INVALID_SCOPE_RECORD.to_vec() } else { record }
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
    let state = ScopeState::decode(&scope, value)?;
    Ok((scope, state))
}
