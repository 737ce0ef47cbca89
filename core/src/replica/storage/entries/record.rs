//! The stored form of an entry, and the terms under which the secondary index lists it.
//!
//! ```text
//! record = 6 | flags | version varint | positions | packed state, with chains by number
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::positions::Positions;
use crate::document::DocumentState;
use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::ids::{Author, WriterEpoch};
use crate::name::Scope;
use crate::replica::storage::catalog::label_index::labels;
use crate::replica::storage::catalog::scope::{ENTRY_RECORD_VERSION, body};
use crate::replica::storage::history::HistoryEntry;
use crate::store::keys::{self, ScopeTable};
use crate::store::{ScanOrder, Store, StoreError, scan_around};

const FLAG_LOG: u8 = 1;
const FLAG_IRREGULAR: u8 = 2;

/// The state of an entry, and where its events are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::replica) struct EntryRecord {
    /// The position at which the state last changed.
    pub(in crate::replica) version: u64,
    pub(in crate::replica) state: Arc<DocumentState>,
    pub(in crate::replica) positions: Positions,
    /// Whether all events are appends.
    pub(in crate::replica) is_log: bool,
    /// Whether a trim may have left events that precede their dependencies in the log, or that belong to a different
    /// incarnation than they declare. Concurrent events then need a rebuild.
    pub(in crate::replica) is_irregular: bool,
}

impl EntryRecord {
    /// Creates the record of a state that was rebuilt from a history, with at least this version.
    pub(in crate::replica) fn of(history: &[HistoryEntry], state: Arc<DocumentState>, version: u64) -> Self {
        let positions: Positions = history.iter().map(|row| row.position).collect();
        let is_log = history.iter().all(|row| row.event.is_append());
        Self { version: version.max(positions.last()), state, positions, is_log, is_irregular: false }
    }

    /// Returns the terms of the entry's labels and conflicts, in ascending order.
    pub(super) fn terms(&self) -> Vec<IndexTerm> {
        if self.state.incarnation() == 0 {
            return vec![];
        }
        let labels = if self.state.is_live() { labels(&self.state) } else { BTreeMap::new() };
        let mut terms: Vec<IndexTerm> =
            labels.iter().map(|(key, value)| IndexTerm::label(key, value)).collect();
        terms.extend(self.state.may_have_conflicts().then_some(IndexTerm::CONFLICT));
        terms.sort_unstable();
        terms
    }

    pub(super) fn encode(&self, chains: &mut ChainNumbers) -> Vec<u8> {
        let mut writer = BinaryWriter { bytes: Vec::with_capacity(256) };
        writer.byte(ENTRY_RECORD_VERSION);
        writer.byte((u8::from(self.is_log) * FLAG_LOG) | (u8::from(self.is_irregular) * FLAG_IRREGULAR));
        writer.varint(self.version);
        self.positions.encode(&mut writer);
        self.state.pack_with(&mut writer, &mut |writer, chain| writer.varint(chains.number(chain)));
        writer.bytes
    }

    pub(super) fn decode(bytes: &[u8], chains: Option<&ChainNumbers>) -> Result<Self, StoreError> {
        let damaged = |error: &dyn std::fmt::Display| StoreError::Damaged {
            key: None,
            reason: format!("the record of an entry cannot be read: {error}"),
        };
        let mut reader =
            BinaryReader::new(body(ENTRY_RECORD_VERSION, bytes).map_err(|error| damaged(&error))?);
        Self::read(&mut reader, chains).map_err(|error| damaged(&error))
    }

    fn read(reader: &mut BinaryReader<'_>, chains: Option<&ChainNumbers>) -> Result<Self, DecodeError> {
        let flags = reader.byte("flags")?;
        let version = reader.varint("version")?;
        let positions = Positions::decode(reader)?;
        let state = DocumentState::unpack_with(reader, &|reader| {
            let number = reader.varint("chain")?;
            chains.and_then(|chains| chains.chains.get(&number).copied()).ok_or_else(|| reader.fault("chain"))
        })?;
        let (is_log, is_irregular) = (flags & FLAG_LOG != 0, flags & FLAG_IRREGULAR != 0);
        Ok(Self { version, state: Arc::new(state), positions, is_log, is_irregular })
    }
}

/// A secondary index key: the hash of a label, or the conflict marker. Readers check each hit against the entry's
/// record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexTerm([u8; 8]);

impl IndexTerm {
    /// The term of entries with conflicts.
    pub(super) const CONFLICT: Self = Self([0; 8]);

    /// Returns the term of live entries with a label.
    pub(super) fn label(key: &str, value: &str) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(key.len() as u64).to_be_bytes()).update(key.as_bytes()).update(value.as_bytes());
        Self(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }

    /// Returns the key that lists an entry under this term.
    pub(super) fn key(self, scope: &Scope, name: &str) -> Vec<u8> {
        ScopeTable::Terms.key(scope, &[&self.0, name.as_bytes()])
    }
}

/// A dictionary encoding of a scope's chain ids (author and writer epoch), which saves 47 bytes per chain in each entry
/// record.
#[derive(Debug, Default)]
pub(super) struct ChainNumbers {
    chains: BTreeMap<u64, ChainId>,
    numbers: BTreeMap<ChainId, u64>,
    next: u64,
    /// The first number that has not been written to the store yet.
    unwritten: u64,
}

impl ChainNumbers {
    /// Reads the numbers of a scope. A damaged one stays unused, so the records that need it count as damaged.
    pub(super) fn read(store: &dyn Store, scope: &Scope) -> Result<Self, StoreError> {
        let mut read = Self::default();
        let _all =
            scan_around(store, ScopeTable::Chains.all(scope), ScanOrder::Ascending, &mut |key, value| {
                let number = keys::position(key);
                read.next = number.saturating_add(1);
                if let Some(chain) = value.and_then(decode_chain) {
                    read.chains.insert(number, chain);
                    read.numbers.insert(chain, number);
                }
                ControlFlow::Continue(())
            })?;
        read.unwritten = read.next;
        Ok(read)
    }

    /// Returns the keys and values of the numbers that were assigned since the last call.
    pub(super) fn take_unwritten(&mut self, scope: &Scope) -> Vec<(Vec<u8>, Vec<u8>)> {
        let unwritten = self.chains.range(std::mem::replace(&mut self.unwritten, self.next)..);
        let record = |(number, chain): (&u64, &ChainId)| {
            let value = [&[ENTRY_RECORD_VERSION][..], &chain.author.0, &chain.boot.0].concat();
            (ScopeTable::Chains.key(scope, &[&number.to_be_bytes()]), value)
        };
        unwritten.map(record).collect()
    }

    fn number(&mut self, chain: &ChainId) -> u64 {
        *self.numbers.entry(*chain).or_insert_with(|| {
            self.chains.insert(self.next, *chain);
            self.next += 1;
            self.next - 1
        })
    }
}

fn decode_chain(bytes: &[u8]) -> Option<ChainId> {
    let mut reader = BinaryReader::new(body(ENTRY_RECORD_VERSION, bytes).ok()?);
    Some(ChainId {
        author: Author(reader.fixed("author").ok()?),
        boot: WriterEpoch(reader.fixed("boot").ok()?),
    })
}
