//! Receipts: the version vectors of a node at the time when it exported a bundle.

use std::collections::BTreeMap;

use driftless_core::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use driftless_core::event::version_vector::VersionVector;
use driftless_core::ids::WriterEpoch;
use driftless_core::name::Scope;

use crate::proto::frame::SCOPE_BYTES_MAX;
use crate::proto::interest::INTEREST_SCOPES_MAX;

const VERSION: u8 = 1;

/// The version vectors of a node, by scope.
pub type ScopeVectors = BTreeMap<Scope, VersionVector>;

/// Returns the events that all of these nodes store: the pointwise minimum of their version vectors.
pub fn held_by_all(nodes: impl IntoIterator<Item = ScopeVectors>) -> ScopeVectors {
    let meet = |one: ScopeVectors, other: ScopeVectors| {
        let both = one.into_iter().filter_map(|(scope, vector)| {
            let met = vector.meet(other.get(&scope)?);
            Some((scope, met))
        });
        both.collect()
    };
    nodes.into_iter().reduce(meet).unwrap_or_default()
}

/// Returns the events that at least one of these nodes stores: the pointwise maximum of their version vectors.
pub fn held_by_any(nodes: impl IntoIterator<Item = ScopeVectors>) -> ScopeVectors {
    let join = |mut one: ScopeVectors, other: ScopeVectors| {
        for (scope, vector) in other {
            one.entry(scope).or_default().join(&vector);
        }
        one
    };
    nodes.into_iter().reduce(join).unwrap_or_default()
}

/// A node's report of its durable events, which lets the next bundle for it omit them.
///
/// A receipt is only an optimisation. After a wrong, stale or lost one, the next bundle for that node is larger or
/// starts too late, which the import reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleReceipt {
    /// The node's writer epoch when it exported the bundle.
    pub boot: WriterEpoch,
    /// The node's version vectors, by scope.
    pub scopes: ScopeVectors,
}

impl BundleReceipt {
    /// Combines this receipt with a newly arrived one from the same node, and returns the one to keep.
    ///
    /// Receipts of one writer epoch are joined, because its events only grow, so they can arrive in any order. After a
    /// disk loss, a later epoch may store less than an earlier one. Epochs are not ordered, so between epochs the last
    /// receipt to arrive wins.
    pub fn renew(mut self, arrived: Self) -> Self {
        if self.boot != arrived.boot {
            return arrived;
        }
        self.scopes = held_by_any([self.scopes, arrived.scopes]);
        self
    }

    /// Encodes the receipt for a store.
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = BinaryWriter { bytes: vec![VERSION] };
        writer.fixed(&self.boot.0);
        writer.varint(self.scopes.len() as u64);
        for (scope, vector) in &self.scopes {
            writer.text(scope.as_str());
            vector.encode(&mut writer);
        }
        writer.bytes
    }

    /// Decodes the output of [`BundleReceipt::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = BinaryReader::new(bytes);
        if reader.byte("receipt version")? != VERSION {
            return Err(reader.fault("receipt version"));
        }
        let boot = WriterEpoch(reader.fixed("boot")?);
        let mut scopes = BTreeMap::new();
        for _ in 0..reader.count(INTEREST_SCOPES_MAX, "receipt scopes")? {
            let name = reader.text(SCOPE_BYTES_MAX, "scope")?;
            let scope = name.parse().map_err(|_| reader.fault("scope"))?;
            scopes.insert(scope, VersionVector::decode(&mut reader)?);
        }
        reader.end("receipt: trailing bytes")?;
        Ok(Self { boot, scopes })
    }
}
