//! Version vectors: the exact set of events that a replica stores for a scope.
//!
//! Events enter a replica in chain order, so the last event of each chain implies all earlier ones. Two vectors are
//! enough to compute the difference between two replicas, whatever its size.
//!
//! Chains of fenced writer epochs are not listed. Instead, one head per author, under [`ChainId::closing`], holds the
//! time before which that author's epochs are fenced: see [`crate::event::record::boot_retirement`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ChainId;
use super::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::ids::{Author, Digest, EventId, WriterEpoch};

#[doc(hidden)]
pub use crate::compat::event_version_vector::*;

/// Maximum number of chains in an encoded version vector. Further chains are omitted.
///
/// Peers then resend some events, but an author with very many chains cannot prevent others from comparing their
/// vectors.
pub const CHAINS_MAX: usize = 16_384;

/// Sequence number and id of the last event of a chain that a replica stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChainHead {
    /// Sequence number in the chain.
    pub seq: u64,
    /// The event's id.
    pub id: EventId,
}

impl ChainHead {
    /// Returns the forked sequence number if this head denotes a [`crate::event::record::fork::Fork`], not an event.
    pub fn fork_place(&self) -> Option<u64> {
        (self.seq > u64::MAX / 2).then(|| u64::MAX - self.seq)
    }

    /// Returns the sequence number of the chain's last undisputed event: the head itself, or the event before a fork.
    pub fn last_place(&self) -> u64 {
        self.fork_place().map_or(self.seq, |place| place.saturating_sub(1))
    }

    /// Estimates how many records a replica lacks if it stores the chain only up to `seq`.
    fn records_after(&self, seq: u64) -> u64 {
        match self.fork_place() {
            Some(_) => u64::from(seq < self.seq),
            None => self.seq.saturating_sub(seq),
        }
    }
}

/// A version vector: the head of every chain in a scope.
///
/// It is a sorted list, because most scopes have a handful of chains and a hub keeps several vectors per edge. A lookup
/// takes logarithmic time, and an insertion linear time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VersionVector(Vec<(ChainId, ChainHead)>);

impl VersionVector {
    /// Returns the index of a chain, or the index for its insertion.
    fn find(&self, chain: &ChainId) -> Result<usize, usize> {
        self.0.binary_search_by(|(found, _)| found.cmp(chain))
    }

    /// Returns the head of a chain, or `None` if the vector does not list the chain.
    pub fn head(&self, chain: &ChainId) -> Option<ChainHead> {
        self.find(chain).ok().map(|at| self.0[at].1)
    }

    /// Returns whether a chain's writer epoch is fenced. Replicas need no event of such a chain.
    pub fn is_closed(&self, chain: &ChainId) -> bool {
        chain.boot.started_ms().is_some_and(|started_ms| started_ms < self.closed_before(&chain.author))
    }

    /// Returns the time before which the author's writer epochs are fenced, or 0 if there is no fence.
    pub fn closed_before(&self, author: &Author) -> u64 {
        self.head(&ChainId::closing(*author)).map_or(0, |head| head.seq)
    }

    /// Returns whether the vector includes the event at `seq` of a chain, or the chain's writer epoch is fenced.
    pub fn covers(&self, chain: &ChainId, seq: u64) -> bool {
        self.seq(chain) >= seq
    }

    /// Moves a chain's head forward. Ignores heads that are not ahead, and chains of fenced writer epochs.
    pub fn advance(&mut self, chain: ChainId, head: ChainHead) {
        if self.is_closed(&chain) {
            return;
        }
        match self.find(&chain) {
            Ok(at) => {
                let held = &mut self.0[at].1;
                if head.seq > held.seq {
                    *held = head;
                }
            }
            Err(at) => {
                if self.0.len() == self.0.capacity() {
                    self.0.reserve_exact(1 + self.0.len() / 2);
                }
                self.0.insert(at, (chain, head));
            }
        }
        if chain.is_closing() {
            self.drop_fenced();
        }
    }

    /// Resets a chain to an earlier head, or removes it.
    pub(crate) fn rewind(&mut self, chain: &ChainId, head: Option<ChainHead>) {
        match (self.find(chain), head) {
            (Ok(at), Some(head)) => self.0[at].1 = head,
            (Ok(at), None) => drop(self.0.remove(at)),
            (Err(_), _) => {}
        }
    }

    fn drop_fenced(&mut self) {
        drop_fenced(&mut self.0, |head| head.seq);
    }

    /// Raises this vector to the pointwise maximum of itself and `other`.
    pub fn join(&mut self, other: &Self) {
        let mut added = vec![];
        for (chain, head) in other.iter() {
            match self.find(&chain) {
                Ok(_) => self.advance(chain, head),
                Err(_) => added.push((chain, head)),
            }
        }
        if !added.is_empty() {
            self.0.reserve_exact(added.len());
            self.0.append(&mut added);
            self.0.sort_unstable_by_key(|(chain, _)| *chain);
            self.drop_fenced();
        }
    }

    /// Returns the pointwise minimum of two vectors: the events that both include.
    ///
    /// A chain of `self` is also kept if `other` has fenced its writer epoch.
    pub fn meet(&self, other: &Self) -> Self {
        let lower = |(chain, head): (ChainId, ChainHead)| {
            if other.is_closed(&chain) {
                return Some((chain, head));
            }
            let theirs = other.head(&chain)?;
            Some((chain, if theirs.seq < head.seq { theirs } else { head }))
        };
        self.iter().filter_map(lower).collect()
    }

    /// Returns the heads in the order of their chains.
    pub fn iter(&self) -> impl Iterator<Item = (ChainId, ChainHead)> + '_ {
        self.0.iter().copied()
    }

    /// Returns the number of listed chains.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the vector lists no chain.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of events that the vector includes, counting pruned events but none after a fork.
    pub fn events(&self) -> u64 {
        let chains = self.0.iter().filter(|(chain, _)| !chain.is_closing());
        chains.map(|(_, head)| head.last_place()).fold(0, u64::saturating_add)
    }

    /// Returns the number of events that `self` includes and `other` does not.
    pub fn missing_in(&self, other: &Self) -> u64 {
        let lacking = |(chain, head): (ChainId, ChainHead)| {
            if chain.is_closing() {
                u64::from(!other.covers(&chain, head.seq))
            } else {
                head.records_after(other.seq(&chain))
            }
        };
        self.iter().map(lacking).fold(0, u64::saturating_add)
    }

    /// Returns a chain's last `author_seq`: 0 if it is not listed, and [`u64::MAX`] if its writer epoch is fenced.
    pub fn seq(&self, chain: &ChainId) -> u64 {
        match self.head(chain) {
            Some(head) => head.seq,
            None if self.is_closed(chain) => u64::MAX,
            None => 0,
        }
    }

    /// Returns a hash of the sorted vector. An empty vector has a hash of zeros.
    pub fn digest(&self) -> Digest {
        if self.is_empty() {
            return Digest::default();
        }
        let mut hasher = blake3::Hasher::new_derive_key("driftless vector digest v1");
        for (chain, head) in &self.0 {
            hasher.update(&chain.author.0);
            hasher.update(&chain.boot.0);
            hasher.update(&head.seq.to_be_bytes());
            hasher.update(&head.id.0);
        }
        Digest(*hasher.finalize().as_bytes())
    }

    /// Appends the encoding of the first [`CHAINS_MAX`] chains, writing each author's key only once.
    pub fn encode(&self, writer: &mut BinaryWriter) {
        let mut by_author: BTreeMap<Author, Vec<(WriterEpoch, ChainHead)>> = BTreeMap::new();
        for (chain, head) in self.0.iter().take(CHAINS_MAX) {
            by_author.entry(chain.author).or_default().push((chain.boot, *head));
        }
        writer.varint(by_author.len() as u64);
        for (author, boots) in by_author {
            writer.fixed(&author.0);
            writer.varint(boots.len() as u64);
            for (boot, head) in boots {
                writer.fixed(&boot.0);
                writer.varint(head.seq);
                writer.fixed(&head.id.0);
            }
        }
    }

    /// Decodes the output of [`VersionVector::encode`].
    ///
    /// Rejects more than [`CHAINS_MAX`] chains, unsorted chains, fenced writer epochs, and impossible sequence numbers.
    pub fn decode(reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let mut vector: Vec<(ChainId, ChainHead)> = vec![];
        for _ in 0..reader.count(CHAINS_MAX, "vector authors")? {
            let author = Author(reader.fixed("vector author")?);
            for _ in 0..reader.count(CHAINS_MAX, "vector boots")? {
                let chain = ChainId { author, boot: WriterEpoch(reader.fixed("vector boot")?) };
                let seq = reader.varint("vector seq")?;
                let id = EventId(reader.fixed("vector head")?);
                let ascending = vector.last().is_none_or(|(last, _)| *last < chain);
                let last = if chain.is_closing() { WriterEpoch::STARTED_MS_MAX } else { u64::MAX - 1 };
                let is_possible = (1..=last).contains(&seq);
                if !is_possible || !ascending || vector.len() == CHAINS_MAX {
                    return Err(reader.fault("vector chain"));
                }
                vector.push((chain, ChainHead { seq, id }));
            }
        }
        let listed = vector.len();
        drop_fenced(&mut vector, |head| head.seq);
        if vector.len() < listed {
            return Err(reader.fault("version vector entry of a fenced writer epoch"));
        }
        vector.shrink_to_fit();
        Ok(Self(vector))
    }
}

/// Removes the chains of fenced writer epochs from rows that are sorted by chain.
pub(crate) fn drop_fenced<T>(rows: &mut Vec<(ChainId, T)>, seq: impl Fn(&T) -> u64) {
    let mut closed: Option<(Author, u64)> = None;
    rows.retain(|(chain, value)| {
        // An author's fence sorts before all of that author's writer epochs.
        if chain.is_closing() {
            closed = Some((chain.author, seq(value)));
        }
        !closed.is_some_and(|(author, before_ms)| author == chain.author && chain.started_before(before_ms))
    });
}

impl FromIterator<(ChainId, ChainHead)> for VersionVector {
    fn from_iter<I: IntoIterator<Item = (ChainId, ChainHead)>>(heads: I) -> Self {
        let mut vector: Vec<_> = heads.into_iter().collect();
        // The highest head of each chain sorts first, and only it stays.
        vector.sort_unstable_by_key(|(chain, head)| (*chain, std::cmp::Reverse(head.seq)));
        vector.dedup_by_key(|(chain, _)| *chain);
        drop_fenced(&mut vector, |head| head.seq);
        vector.shrink_to_fit();
        Self(vector)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn head(seq: u64) -> ChainHead {
        ChainHead { seq, id: EventId([seq as u8; 32]) }
    }

    fn chain(author: u8, boot: u8) -> ChainId {
        ChainId { author: Author([author; 32]), boot: WriterEpoch([boot; 16]) }
    }

    #[test]
    fn joining_takes_the_greater_head_of_each_chain() {
        let mut ours: VersionVector = [(chain(1, 1), head(5)), (chain(2, 1), head(1))].into_iter().collect();
        let theirs: VersionVector = [(chain(1, 1), head(3)), (chain(3, 1), head(2))].into_iter().collect();
        assert_eq!(ours.missing_in(&theirs), 3);
        assert_eq!(theirs.missing_in(&ours), 2);
        assert_eq!(ours.meet(&theirs), [(chain(1, 1), head(3))].into_iter().collect());
        assert_eq!(ours.meet(&theirs), theirs.meet(&ours));
        ours.join(&theirs);
        assert_eq!(ours.events(), 8);
        assert!(ours.covers(&chain(1, 1), 5) && !ours.covers(&chain(1, 1), 6));
        assert_ne!(ours.digest(), theirs.digest());
        assert_eq!(VersionVector::default().digest(), Digest::default());
    }

    #[test]
    fn fenced_epochs_are_included_but_not_listed_in_any_order() {
        let boot =
            |started_ms| ChainId { author: Author([1; 32]), boot: WriterEpoch::of_site(started_ms, [9; 8]) };
        let closing = ChainId::closing(Author([1; 32]));
        let rows = [(boot(10), head(5)), (closing, head(20)), (boot(20), head(2)), (chain(1, 1), head(3))];
        let whole: VersionVector = rows.into_iter().collect();
        assert_eq!(whole.len(), 3);
        assert_eq!(whole.events(), 5);
        assert!(whole.covers(&boot(10), 99) && !whole.covers(&boot(20), 3) && !whole.covers(&boot(21), 1));
        for turn in 0..rows.len() {
            let mut turned = rows;
            turned.rotate_left(turn);
            let mut advanced = VersionVector::default();
            let mut joined = VersionVector::default();
            turned.into_iter().for_each(|(chain, head)| advanced.advance(chain, head));
            turned.into_iter().for_each(|row| joined.join(&[row].into_iter().collect()));
            assert_eq!((&advanced, &joined), (&whole, &whole));
        }
        let behind: VersionVector = [(boot(10), head(5)), (boot(20), head(2))].into_iter().collect();
        assert_eq!((whole.missing_in(&behind), behind.missing_in(&whole)), (1 + 3, 0));
        assert_eq!(whole.meet(&behind), [(boot(20), head(2))].into_iter().collect());
        assert_eq!(behind.meet(&whole), behind);
    }

    #[test]
    fn vectors_round_trip() {
        let vector: VersionVector =
            [(chain(1, 1), head(5)), (chain(1, 2), head(1)), (chain(2, 1), head(9))].into_iter().collect();
        let mut writer = BinaryWriter::default();
        vector.encode(&mut writer);
        assert_eq!(VersionVector::decode(&mut BinaryReader::new(&writer.bytes)).unwrap(), vector);
        for cut in 0..writer.bytes.len() {
            assert!(VersionVector::decode(&mut BinaryReader::new(&writer.bytes[..cut])).is_err());
        }
    }

    #[test]
    fn oversized_vector_is_truncated_on_encoding() {
        let boots = (0..CHAINS_MAX as u64 + 9).map(crate::testing::boot);
        let chain = |boot| ChainId { author: Author([1; 32]), boot };
        let vector: VersionVector = boots.map(|boot| (chain(boot), head(3))).collect();
        let mut writer = BinaryWriter::default();
        vector.encode(&mut writer);
        let told = VersionVector::decode(&mut BinaryReader::new(&writer.bytes)).unwrap();
        assert_eq!((told.len(), vector.missing_in(&told)), (CHAINS_MAX, 9 * 3));
    }
}
