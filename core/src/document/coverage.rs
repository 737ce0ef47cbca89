//! A compact version vector that records how far each chain reaches within one document.

use serde::{Deserialize, Serialize};

use crate::event::ChainId;
use crate::event::version_vector::drop_fenced;

/// A small version vector without event ids: one sequence number per chain, sorted by chain.
///
/// As in [`crate::event::version_vector::VersionVector`], the chains of fenced writer epochs are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainSeqs(Vec<(ChainId, u64)>);

impl ChainSeqs {
    /// Restores a value from the output of [`ChainSeqs::entries`].
    pub(super) fn of(entries: Vec<(ChainId, u64)>) -> Self {
        Self(entries)
    }

    pub(crate) fn entries(&self) -> &[(ChainId, u64)] {
        &self.0
    }

    pub(crate) fn raise(&mut self, chain: ChainId, seq: u64) {
        match self.0.binary_search_by_key(&chain, |(chain, _)| *chain) {
            Ok(found) => self.0[found].1 = self.0[found].1.max(seq),
            Err(_) if self.reaches(&chain, seq) => return,
            Err(place) => self.0.insert(place, (chain, seq)),
        }
        if chain.is_closing() {
            drop_fenced(&mut self.0, |seq| *seq);
        }
    }

    pub(crate) fn reaches(&self, chain: &ChainId, seq: u64) -> bool {
        self.seq(chain) >= seq
    }

    /// Returns a chain's sequence number: 0 if it is not listed, and [`u64::MAX`] if its writer epoch is fenced.
    pub(crate) fn seq(&self, chain: &ChainId) -> u64 {
        let listed = |chain: &ChainId| {
            let found = self.0.binary_search_by_key(chain, |(chain, _)| *chain);
            found.map_or(0, |found| self.0[found].1)
        };
        let is_closed = || {
            let may_be = chain.boot.started_ms().is_some();
            may_be && chain.started_before(listed(&ChainId::closing(chain.author)))
        };
        match listed(chain) {
            0 if is_closed() => u64::MAX,
            seq => seq,
        }
    }
}

impl FromIterator<(ChainId, u64)> for ChainSeqs {
    fn from_iter<I: IntoIterator<Item = (ChainId, u64)>>(entries: I) -> Self {
        let mut chains = Self::default();
        entries.into_iter().for_each(|(chain, seq)| chains.raise(chain, seq));
        chains
    }
}
