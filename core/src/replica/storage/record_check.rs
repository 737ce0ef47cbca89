//! Verifies individual records that are read back from the log.

use crate::event::ChainId;
use crate::event::record::LogRecord;
use crate::event::record::group::GroupItem;
use crate::ids::EventId;
use crate::replica::storage::catalog::scope::CompactedByDocument;

/// Decodes a record and verifies its signature. Returns `None` if either fails.
pub(in crate::replica) fn verified_record(fleet: crate::ids::FleetId, bytes: &[u8]) -> Option<LogRecord> {
    decode_and_verify(fleet, bytes).ok()
}

/// Returns the id that a record states for the event `seq`, which is in the record or directly precedes it.
pub(in crate::replica) fn id_at(record: &LogRecord, seq: u64) -> Option<EventId> {
    if seq + 1 == record.first_seq() {
        // The first event of a writer epoch links to an event of another chain.
        return record.previous().filter(|_| seq > 0);
    }
    match record {
        LogRecord::Group(group) => {
            let place = usize::try_from(seq.checked_sub(group.first_seq())?).ok()?;
            group.items().get(place).map(GroupItem::id)
        }
        LogRecord::Gap(gap) => (gap.last.seq == seq).then_some(gap.last.id),
        LogRecord::Fork(_) | LogRecord::Closing(_) => None,
    }
}

/// Returns the highest sequence number of a chain that any checkpoint compacts, or 0 if none does.
pub(in crate::replica) fn compacted_to(covered: &CompactedByDocument, chain: &ChainId) -> u64 {
    covered.iter().map(|(_, covered)| covered.seq(chain)).max().unwrap_or(0)
}

/// Why a log entry is treated as if it were missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(in crate::replica) enum RecordFlaw {
    #[error("it cannot be decoded")]
    Malformed,
    #[error("its signature is invalid")]
    Signature,
    #[error("it does not link to the previous event of its chain")]
    Unlinked,
}

pub(in crate::replica) fn decode_and_verify(
    fleet: crate::ids::FleetId,
    bytes: &[u8],
) -> Result<LogRecord, RecordFlaw> {
    let record = LogRecord::decode(fleet, bytes).map_err(|_| RecordFlaw::Malformed)?;
    let signed = match &record {
        LogRecord::Group(group) => group.verify(),
        LogRecord::Gap(_) => Ok(()),
        LogRecord::Fork(fork) => fork.verify(),
        LogRecord::Closing(closing) => closing.verify(),
    };
    signed.map(|()| record).map_err(|_| RecordFlaw::Signature)
}
