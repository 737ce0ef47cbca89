//! Gaps: placeholders that keep a chain linked where its events have been pruned.

use super::{TYPE_GAP, decode_link, encode_link};
use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::version_vector::ChainHead;
use crate::ids::EventId;
use crate::name::{NAME_BYTES_MAX, Scope};

impl Gap {
    /// Merges this gap with a later one that continues it. Returns `None` if it does not, or the result is too long.
    ///
    /// The two may overlap, because the group copies that they replace can: a replica that stored the first events of a
    /// group receives the rest in another copy.
    pub fn join(&self, later: &Self) -> Option<Self> {
        let is_linked = if later.first_seq == self.last.seq + 1 {
            later.previous == Some(self.last.id)
        } else {
            (self.first_seq + 1..=self.last.seq).contains(&later.first_seq)
        };
        let follows = self.chain == later.chain
            && self.scope == later.scope
            && is_linked
            && later.last.seq > self.last.seq
            && later.last.seq - self.first_seq < GAP_PLACES_MAX;
        follows.then(|| Self { last: later.last, ..self.clone() })
    }
}

/// Maximum number of events that one gap spans. Each uses up a log position, and positions must never run out.
pub const GAP_PLACES_MAX: u64 = 1 << 32;

/// A placeholder for consecutive events of a chain that were compacted into checkpoints and pruned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The chain of the pruned events.
    pub chain: ChainId,
    /// The scope of the pruned events.
    pub scope: Scope,
    /// Sequence number of the first pruned event.
    pub first_seq: u64,
    /// Id of the event before the gap, if any.
    pub previous: Option<EventId>,
    /// Sequence number and id of the last pruned event.
    pub last: ChainHead,
}

pub(in crate::event) fn encode_gap(writer: &mut BinaryWriter, gap: &Gap) {
    writer.byte(TYPE_GAP);
    encode_link(writer, &gap.chain, gap.first_seq, gap.previous);
    writer.text(gap.scope.as_str());
    writer.varint(gap.last.seq - gap.first_seq);
    writer.fixed(&gap.last.id.0);
}

pub(in crate::event) fn decode_gap(reader: &mut BinaryReader<'_>) -> Result<Gap, DecodeError> {
    let (chain, first_seq, previous) = decode_link(reader)?;
    let scope = reader.text(NAME_BYTES_MAX, "gap scope")?.parse().map_err(|_| reader.fault("gap scope"))?;
    let length = reader.varint("gap length")?;
    let seq = first_seq.checked_add(length).filter(|_| length < GAP_PLACES_MAX);
    let seq = seq.ok_or_else(|| reader.fault("gap length"))?;
    let id = EventId(reader.fixed("gap last")?);
    Ok(Gap { chain, scope, first_seq, previous, last: ChainHead { seq, id } })
}
