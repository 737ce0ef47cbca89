//! The replica knows this of one scope: its vector, its documents, what checkpoints cover in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::document_in;
use crate::authority::Statement;
use crate::document::{Chains, DocumentState};
use crate::event::ChainId;
use crate::event::codec::{Reader, Writer};
use crate::event::version_vector::{Head, Vector};
use crate::ids::{Author, Digest};
use crate::name::{Document, Kind, Scope};
use crate::replica::Config;
use crate::replica::held::catalog::dirty::DirtyInScope;
use crate::replica::held::catalog::label_index::{Labels, labels};
use crate::replica::held::catalog::unproven_gaps::ToldGaps;
use crate::store::{StoreError, VALUE_BYTES_MAX, keys};

/// Version of the encoding of the records of scopes and documents.
///
/// Both are projections. An engineer who changes what is in either raises this. A replica that opens over records of an
/// older version makes them again from its log.
pub(crate) const RECORD_VERSION: u8 = 5;
/// The same for scopes of entries, whose records list no documents.
pub(crate) const ENTRY_RECORD_VERSION: u8 = 6;
/// A scope record that is older than any version, so that the next start rebuilds the scope from its log.
pub(crate) const INVALID_SCOPE_RECORD: [u8; 1] = [0];

/// Returns the version of the records of a scope and its documents.
pub(crate) fn record_version(scope: &Scope) -> u8 {
    if scope.is_entries() { ENTRY_RECORD_VERSION } else { RECORD_VERSION }
}

/// What lists and watches need of a document without reading it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct DocumentEntry {
    /// Position of the last event executed.
    pub(crate) version: u64,
    pub(crate) deleted: bool,
    pub(crate) conflicts: u32,
    pub(crate) labels: Arc<Labels>,
}

impl DocumentEntry {
    /// What is listed of a document in this state.
    pub(in crate::replica) fn of(state: &DocumentState, version: u64) -> Self {
        Self {
            version,
            deleted: state.is_deleted() || state.incarnation() == 0,
            conflicts: u32::try_from(state.conflicts().len()).unwrap_or(u32::MAX),
            labels: Arc::new(labels(state)),
        }
    }
}

/// What the checkpoints of each document of a scope cover.
pub(in crate::replica) type Covered = BTreeMap<(Kind, String), Chains>;

/// What was durable of a scope at some time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Durable {
    /// What was held.
    pub vector: Vector,
    /// The digest of that.
    pub digest: Digest,
}

/// What a scrub found out about one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scrubbed {
    /// The scope.
    pub scope: Scope,
    /// The digest of the vector that the log was compared with.
    pub digest: Digest,
    /// The held-set hash as of that vector.
    pub held: Digest,
    /// Events read back.
    pub events: u64,
    /// Bytes of log read.
    pub bytes: u64,
    /// Runs that could not be read and were dropped.
    pub runs_dropped: u64,
    /// Documents that the replica executed again, because their record was lost or stale, or lacked an event.
    pub documents_mended: u64,
    /// Places of chains that are not there.
    pub missing: u64,
    /// Chains of which the log holds more than the vector said. The replica has learnt that.
    pub unlisted: u64,
}

/// One scope. `vector` is what was staged, `durable` what was committed.
#[derive(Debug, Default)]
pub(crate) struct ScopeState {
    pub(crate) vector: Vector,
    pub(crate) durable: Vector,
    pub(crate) digest: Digest,
    /// Position up to which the tail was settled.
    pub(crate) settled: u64,
    /// Empty in a scope of entries.
    pub(crate) documents: BTreeMap<(Kind, String), DocumentEntry>,
    /// What its events say of keys.
    pub(crate) statements: Vec<Statement>,
    /// What the checkpoints of each document cover.
    pub(crate) covered: Covered,
    /// The record by which each author closed boots.
    pub(crate) closings: BTreeMap<Author, Arc<[u8]>>,
    /// What the log holds, and what of that may be dropped.
    pub(crate) weight: Weight,
    /// Peers told of these gaps, and no record has proven them yet.
    pub(crate) told_gaps: ToldGaps,
    /// The replica wrote the log again so often since it was opened.
    pub(crate) rewrites: u64,
    /// What the last scrub found.
    pub(crate) scrubbed: Option<Scrubbed>,
}

/// The stored form of a scope.
#[derive(Serialize, Deserialize)]
struct ScopeRecord {
    settled: u64,
    vector: Vec<(ChainId, Head)>,
    documents: Vec<(Kind, String, DocumentEntry)>,
    statements: Vec<Statement>,
    covered: Vec<(Kind, String, Chains)>,
    closings: BTreeMap<Author, Arc<[u8]>>,
    weight: Weight,
}

/// What a scope's log weighs.
///
/// Neither figure is exact: a crash repeats or loses what was counted since the scope was last settled. The replica
/// puts both right whenever it writes the log again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Weight {
    /// Bytes of records in the runs.
    pub(crate) log_bytes: u64,
    /// Bytes of covered events since covered events were last dropped.
    pub(crate) covered_bytes: u64,
}

impl ScopeState {
    /// A commit made durable what was staged. Returns what was durable before.
    pub(crate) fn commit(&mut self) -> Durable {
        let vector = std::mem::replace(&mut self.durable, self.vector.clone());
        let digest = std::mem::replace(&mut self.digest, self.durable.digest());
        Durable { vector, digest }
    }

    /// Its documents, deleted ones included, and what the replica lists of each. `scope` is its own name.
    pub(in crate::replica) fn listed<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (Document, &'a DocumentEntry)> {
        self.documents
            .iter()
            .filter_map(move |((kind, name), entry)| Some((document_in(scope, *kind, name).ok()?, entry)))
    }

    /// Its documents of a kind by name, deleted ones included.
    pub(in crate::replica) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (&str, &DocumentEntry)> {
        let from = self.documents.range((kind, String::new())..);
        let of_kind = from.take_while(move |((found, _), _)| *found == kind);
        of_kind.map(|((_, name), entry)| (name.as_str(), entry))
    }

    /// The encoding for the store, as of `settled`.
    ///
    /// A document in `dirty` is listed as its record has it, or not at all. The replica replays later events
    /// over that.
    ///
    /// A site may write so much that no store takes the record. The record then counts as one of an older
    /// version. A replica that opens over such a record reads the scope from its log.
    pub(in crate::replica) fn encode(
        &self,
        version: u8,
        settled: u64,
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
            settled,
            vector: self.vector.iter().collect(),
            documents,
            statements: self.statements.clone(),
            covered: flat(&self.covered),
            closings: self.closings.clone(),
            weight: self.weight,
        };
        let bytes = encode_record(version, &record)?;
        Ok(if bytes.len() > VALUE_BYTES_MAX { INVALID_SCOPE_RECORD.to_vec() } else { bytes })
    }

    /// Reads a stored scope.
    pub(crate) fn decode(version: u8, bytes: &[u8]) -> Result<Self, StoreError> {
        let record: ScopeRecord = decode_record(version, bytes)?;
        let vector: Vector = record.vector.into_iter().collect();
        Ok(Self {
            durable: vector.clone(),
            digest: vector.digest(),
            vector,
            settled: record.settled,
            documents: nested(record.documents),
            statements: record.statements,
            covered: nested(record.covered),
            closings: record.closings,
            weight: record.weight,
            told_gaps: ToldGaps::default(),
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

/// A version byte and bincode.
pub(crate) fn encode_record<T: Serialize>(version: u8, record: &T) -> Result<Vec<u8>, StoreError> {
    let mut bytes = vec![version];
    bincode::serialize_into(&mut bytes, record).map_err(|error| StoreError::Damaged {
        key: None,
        reason: format!("cannot encode a record: {error}"),
    })?;
    Ok(bytes)
}

/// Reads what [`encode_record`] wrote, with no more memory than a few times its length.
pub(crate) fn decode_record<T: for<'a> Deserialize<'a>>(version: u8, bytes: &[u8]) -> Result<T, StoreError> {
    use bincode::Options as _;
    let body = body(version, bytes)?;
    bincode::DefaultOptions::new()
        .with_fixint_encoding()
        .with_limit(64 << 20)
        .deserialize(body)
        .map_err(|error| damaged(format!("a record cannot be read: {error}")))
}

/// What follows the version of a record.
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

/// The record of a document: the position that it has executed, and its state.
pub(crate) fn encode_document(position: u64, state: &DocumentState) -> Vec<u8> {
    let mut writer = Writer { bytes: vec![RECORD_VERSION] };
    writer.varint(position);
    state.pack(&mut writer);
    writer.bytes
}

/// Reads what [`encode_document`] wrote.
pub(crate) fn decode_document(bytes: &[u8]) -> Result<(u64, DocumentState), StoreError> {
    let mut reader = Reader::new(body(RECORD_VERSION, bytes)?);
    let decoded =
        reader.varint("position").and_then(|position| Ok((position, DocumentState::unpack(&mut reader)?)));
    decoded.map_err(|error| damaged(format!("the record of a document cannot be read: {error}")))
}

/// A new tag, and the store's own record with it.
pub(in crate::replica) fn fleet_record(config: &Config) -> Result<(u64, Vec<u8>), StoreError> {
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
