//! Buffers the gaps received from peers until a record proves them.
//!
//! A gap is an unsigned claim of the peer that sends it, so several can span the same events, and a false one must not
//! hide a true one. A gap is proven by its end: by an event that continues from it, or by a checkpoint that compacts
//! it.

use std::collections::BTreeMap;

use crate::event::record::gap::Gap;
use crate::event::version_vector::ChainHead;
use crate::event::{ChainId, EXTENSION_BYTES_MAX};

/// Maximum number of unproven gaps per scope.
///
/// A replica needs a gap for every chain that a checkpoint compacts, and a checkpoint cannot list more chains than
/// this.
const UNPROVEN_GAPS_MAX: usize = EXTENSION_BYTES_MAX / CHAIN_BYTES_MIN + 1;
/// Minimum encoded size in bytes of a chain in a checkpoint: author, writer epoch and sequence number.
const CHAIN_BYTES_MIN: usize = 49;

/// Received gaps that no record has proven yet, by chain and last sequence number.
#[derive(Debug, Default)]
pub(crate) struct UnprovenGaps(BTreeMap<(ChainId, u64), Gap>);

impl UnprovenGaps {
    /// Buffers a received gap, merging it with one that it continues.
    ///
    /// When the buffer is full, it replaces the other gaps of its chain. If there are none, it is dropped, and a peer
    /// resends it in a later session.
    pub(crate) fn insert(&mut self, gap: Gap) {
        let joined = self.of(&gap.chain).filter_map(|known| known.join(&gap)).min_by_key(|gap| gap.first_seq);
        let gap = joined.unwrap_or(gap);
        let key = (gap.chain, gap.last.seq);
        if self.0.get(&key).is_some_and(|known| known.last == gap.last && known.first_seq <= gap.first_seq) {
            return;
        }
        if self.0.len() >= UNPROVEN_GAPS_MAX {
            self.forget(|chain| *chain == gap.chain);
        }
        if self.0.len() < UNPROVEN_GAPS_MAX {
            self.0.insert(key, gap);
        }
    }

    /// Removes and returns the longest proven gap that continues from `head`, discarding the chain's gaps that end no
    /// later.
    pub(crate) fn take(
        &mut self,
        chain: &ChainId,
        head: Option<ChainHead>,
        is_proven: impl Fn(&Gap) -> bool,
    ) -> Option<Gap> {
        let gap = self.of(chain).rfind(|gap| follows(gap, head) && is_proven(gap))?.clone();
        self.0.retain(|(of, last_seq), _| of != chain || *last_seq > gap.last.seq);
        Some(gap)
    }

    /// Returns the last sequence number of the longest gap that continues a chain from `head`, or 0 if there is none.
    ///
    /// A gap that does not link to the stored head is ignored, because the events before it may never arrive.
    pub(crate) fn last_seq(&self, chain: &ChainId, head: Option<ChainHead>) -> u64 {
        self.of(chain).rfind(|gap| follows(gap, head)).map_or(0, |gap| gap.last.seq)
    }

    /// Discards the gaps of the chains that satisfy `is_forgotten`.
    pub(crate) fn forget(&mut self, is_forgotten: impl Fn(&ChainId) -> bool) {
        self.0.retain(|(chain, _), _| !is_forgotten(chain));
    }

    fn of(&self, chain: &ChainId) -> impl DoubleEndedIterator<Item = &Gap> {
        self.0.range((*chain, 0)..=(*chain, u64::MAX)).map(|(_, gap)| gap)
    }
}

fn follows(gap: &Gap, head: Option<ChainHead>) -> bool {
    match head {
        None => gap.first_seq == 1,
        Some(head) if gap.first_seq == head.seq + 1 => gap.previous == Some(head.id),
        Some(head) => gap.first_seq <= head.seq && gap.last.seq > head.seq,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Author, EventId, WriterEpoch};
    use crate::name::Scope;

    fn chain(boot: u8) -> ChainId {
        ChainId { author: Author([1; 32]), boot: WriterEpoch([boot; 16]) }
    }

    fn gap(boot: u8, first_seq: u64, last_seq: u64, id: u8) -> Gap {
        let chain = chain(boot);
        let last = ChainHead { seq: last_seq, id: EventId([id; 32]) };
        Gap { chain, scope: Scope::fleet(), first_seq, previous: None, last }
    }

    #[test]
    fn false_or_repeated_gap_does_not_hide_others() {
        let mut told = UnprovenGaps::default();
        told.insert(gap(1, 1, 900, 66));
        told.insert(gap(1, 1, 3, 3));
        told.insert(gap(1, 2, 5, 5));
        told.insert(gap(1, 1, 3, 3));
        assert_eq!(told.take(&chain(1), None, |gap| gap.last.seq == 5), Some(gap(1, 1, 5, 5)));
        assert_eq!(
            told.take(&chain(1), None, |gap| gap.last.seq < 900),
            None,
            "an earlier end is sent with it"
        );
        assert_eq!(told.last_seq(&chain(1), None), 900);
    }

    #[test]
    fn chain_with_many_gaps_does_not_crowd_out_others() {
        let mut told = UnprovenGaps::default();
        (1..=UNPROVEN_GAPS_MAX as u64).for_each(|last| told.insert(gap(1, 1, last, 1)));
        told.insert(gap(2, 1, 7, 7));
        assert_eq!(told.last_seq(&chain(2), None), 0, "sent again in a later session");
        told.insert(gap(1, 1, 5_000, 1));
        assert_eq!(told.last_seq(&chain(1), None), 5_000);
        told.insert(gap(2, 1, 7, 7));
        assert_eq!(told.last_seq(&chain(2), None), 7);
    }
}
