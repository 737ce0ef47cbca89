//! Watermarks: a sequence number for each of several event chains, across scopes.
//!
//! A [`VersionVector`](super::version_vector::VersionVector) describes the events of one scope. A watermark describes a
//! cut through all scopes that determine a site's configuration, which lets a node distinguish a complete state from a
//! partial transfer. See [`Replica::confirm`](crate::replica::Replica::confirm).

use std::collections::BTreeMap;

use super::ChainId;
use super::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::ids::{Author, WriterEpoch};
use crate::name::{Scope, ScopeKind};

/// Maximum length in bytes of a scope name in an encoded watermark.
const SCOPE_BYTES_MAX: usize = 160;

/// A sequence number for each of several chains, grouped by scope.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watermark(BTreeMap<Scope, BTreeMap<ChainId, u64>>);

impl Watermark {
    /// Returns whether a scope can decide a site's configuration: profiles, sites and the catalog.
    pub fn tracks_scope(scope: &Scope) -> bool {
        matches!(
            scope.kind(),
            ScopeKind::Profiles { .. } | ScopeKind::Site { .. } | ScopeKind::Catalog { .. }
        )
    }

    /// Returns whether a chain can carry a hub's writes. Sites write their reports and local overrides in fenceable
    /// writer epochs, and those take effect on arrival.
    pub fn tracks_chain(chain: &ChainId) -> bool {
        !chain.is_closing() && chain.boot.started_ms().is_none()
    }

    /// Returns the sequence number of a chain, if the watermark lists it.
    pub fn get(&self, scope: &Scope, chain: &ChainId) -> Option<u64> {
        self.0.get(scope)?.get(chain).copied()
    }

    /// Raises a chain's sequence number to at least `seq`, adding the chain if necessary.
    pub fn raise(&mut self, scope: &Scope, chain: ChainId, seq: u64) {
        let listed = self.0.entry(scope.clone()).or_default().entry(chain).or_default();
        *listed = seq.max(*listed);
    }

    /// Raises every chain to at least its sequence number in `other`.
    pub fn join(&mut self, other: &Self) {
        other.iter().for_each(|(scope, chain, seq)| self.raise(scope, chain, seq));
    }

    /// Removes a chain.
    pub fn remove(&mut self, scope: &Scope, chain: &ChainId) {
        let Some(chains) = self.0.get_mut(scope) else { return };
        chains.remove(chain);
        if chains.is_empty() {
            self.0.remove(scope);
        }
    }

    /// Removes all chains of a scope. Returns false if there were none.
    pub fn remove_scope(&mut self, scope: &Scope) -> bool {
        self.0.remove(scope).is_some()
    }

    /// Iterates over all chains, ordered by scope and chain.
    pub fn iter(&self) -> impl Iterator<Item = (&Scope, ChainId, u64)> {
        self.0.iter().flat_map(|(scope, chains)| chains.iter().map(move |(chain, seq)| (scope, *chain, *seq)))
    }

    /// Iterates over the scopes that have a listed chain.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.0.keys()
    }

    /// Returns whether any chain of a scope is listed.
    pub fn has_scope(&self, scope: &Scope) -> bool {
        self.0.contains_key(scope)
    }

    /// Returns whether no chain is listed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the encoding, grouped by chain because one writer epoch of a hub writes to thousands of scopes.
    ///
    /// ```text
    /// watermark = count varint | chain ...
    /// chain     = author [32] | boot [16] | count varint | (scope text | seq varint) ...
    /// ```
    pub fn encode(&self, writer: &mut BinaryWriter) {
        let mut by_chain: BTreeMap<ChainId, Vec<(&Scope, u64)>> = BTreeMap::new();
        self.iter().for_each(|(scope, chain, seq)| by_chain.entry(chain).or_default().push((scope, seq)));
        writer.varint(by_chain.len() as u64);
        for (chain, scopes) in by_chain {
            writer.fixed(&chain.author.0);
            writer.fixed(&chain.boot.0);
            writer.varint(scopes.len() as u64);
            for (scope, seq) in scopes {
                writer.text(scope.as_str());
                writer.varint(seq);
            }
        }
    }

    /// Decodes the output of [`Watermark::encode`]. Memory use is proportional to the input.
    pub fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let mut watermark = Self::default();
        for _ in 0..reader.count(reader.remaining(), "watermark chains")? {
            let author = Author(reader.fixed("watermark author")?);
            let chain = ChainId { author, boot: WriterEpoch(reader.fixed("watermark boot")?) };
            for _ in 0..reader.count(reader.remaining(), "watermark scopes")? {
                let name = reader.text(SCOPE_BYTES_MAX, "watermark scope")?;
                let scope: Scope = name.parse().map_err(|_| reader.fault("watermark scope"))?;
                watermark.raise(&scope, chain, reader.varint("watermark seq")?);
            }
        }
        Ok(watermark)
    }
}

impl<'a> FromIterator<(&'a Scope, ChainId, u64)> for Watermark {
    fn from_iter<I: IntoIterator<Item = (&'a Scope, ChainId, u64)>>(chains: I) -> Self {
        let mut watermark = Self::default();
        chains.into_iter().for_each(|(scope, chain, seq)| watermark.raise(scope, chain, seq));
        watermark
    }
}
