//! Orders concurrent values written by transactions, so that the same transaction wins in every entry.

use std::cmp::Reverse;

use super::{DocumentState, Stamp};
use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::transaction::TransactionMark;
use crate::ids::EventId;

impl DocumentState {
    /// Returns the sort key of a value among concurrent ones: its transaction's key, or else its stamp. The greatest
    /// wins.
    pub fn precedence(&self, stamp: Stamp) -> Stamp {
        let referred = self.origins.get(&stamp.id);
        let ranked = referred.and_then(|referred| Some((referred.mark?, &referred.origin)));
        ranked.map_or(stamp, |(mark, origin)| mark.precedence(&origin.chain, origin.author_seq))
    }

    /// Sorts each register's values by descending precedence, so that the winner comes first.
    pub(super) fn sort_by_precedence(&mut self) {
        if self.origins.values().all(|referred| referred.mark.is_none()) {
            return;
        }
        let mut registers = std::mem::take(&mut self.registers);
        for values in registers.values_mut().filter(|values| values.len() > 1) {
            values.sort_by_cached_key(|stamped| Reverse((self.precedence(stamped.stamp), stamped.stamp)));
        }
        self.registers = registers;
    }

    /// Appends the transaction marks of all origins to the packed form, or nothing if no origin has one.
    pub(super) fn pack_marks(&self, writer: &mut BinaryWriter) {
        if self.origins.values().any(|referred| referred.mark.is_some()) {
            let unranked = TransactionMark { index: 0, rank: 0 };
            self.origins.values().for_each(|referred| referred.mark.unwrap_or(unranked).encode(writer));
        }
    }

    /// Decodes the optional transaction marks that [`Self::pack_marks`] wrote.
    pub(super) fn unpack_marks(&mut self, reader: &mut BinaryReader<'_>) -> Result<(), DecodeError> {
        if reader.remaining() > 0 {
            for referred in self.origins.values_mut() {
                let mark = TransactionMark::decode(reader).ok_or_else(|| reader.fault("transaction mark"))?;
                referred.mark = (mark.rank > 0).then_some(mark);
            }
        }
        Ok(())
    }
}

impl TransactionMark {
    /// Returns the sort key that the event at `seq` of `chain` shares with all events of its transaction.
    fn precedence(self, chain: &ChainId, seq: u64) -> Stamp {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&chain.author.0).update(&chain.boot.0);
        hasher.update(&seq.wrapping_sub(self.index).to_be_bytes());
        Stamp { lamport: self.rank, id: EventId(*hasher.finalize().as_bytes()) }
    }
}
