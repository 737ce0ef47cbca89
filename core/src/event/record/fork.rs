//! Fork proofs: two different events with the same author, writer epoch and sequence number (equivocation).
//!
//! A fork shows that a clone of a node is running, or that its key is compromised. Any node can verify the proof, which
//! consists of two signed groups, each reduced to its event at the forked sequence number.
//!
//! In the log, a fork takes the sequence number `u64::MAX - forked seq`, so it sorts after every possible event of its
//! chain, and an earlier fork supersedes a later one. Version vectors and digests can therefore treat forks like other
//! records.
//!
//! Replicas that know a fork store the same part of that chain: the events before it. That holds whichever branch
//! arrived first, whichever two events prove the fork, and however many branches exist. No branch wins: see
//! `docs/internals/security.md`.
//!
//! ```text
//! fork = 3 | author [32] | epoch [16] | u64::MAX - forked seq varint | 0 | group blob | group blob
//! ```

use super::group::{EventGroup, GroupItem};
use super::{BadSignature, LogRecord, TYPE_FORK, TYPE_GROUP};
use crate::event::ChainId;
use crate::event::codec::{BinaryReader, BinaryWriter, DecodeError};
use crate::event::version_vector::ChainHead;
use crate::ids::{EventId, FleetId};
use crate::name::Scope;

/// Maximum encoded size in bytes of one group in a fork proof: one event plus the ids of the others.
const BRANCH_BYTES_MAX: usize = 240 * 1024;

/// Proof that a chain diverges into two different events at one sequence number, and no earlier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fork {
    seq: u64,
    /// The two groups, smaller event id first. Each retains only its event at the forked sequence number.
    branches: [EventGroup; 2],
}

impl Fork {
    /// Builds the proof that two groups of one chain fork at the given sequence number.
    ///
    /// Returns `None` if they do not fork there, fork earlier, or are too large for a proof.
    pub fn of(one: &EventGroup, other: &EventGroup, seq: u64) -> Option<Self> {
        let alone = |group: &EventGroup| match group.retain(|event| event.header().author_seq == seq) {
            LogRecord::Group(group) => Some(group),
            LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => None,
        };
        let mut branches = [alone(one)?, alone(other)?];
        branches.sort_by_key(|group| item_at(group, seq).map(GroupItem::id));
        let fork = Self { seq, branches };
        let is_small = fork.branches.iter().all(|group| encoded(group).len() <= BRANCH_BYTES_MAX);
        (is_small && fork.is_sound()).then_some(fork)
    }

    /// Returns whether the branches are different events of one chain and scope with a common predecessor.
    fn is_sound(&self) -> bool {
        let [one, other] = &self.branches;
        let same_chain = one.chain() == other.chain() && one.scope() == other.scope();
        let (Some(GroupItem::Event(a)), Some(GroupItem::Event(b))) =
            (item_at(one, self.seq), item_at(other, self.seq))
        else {
            return false;
        };
        // The first event of a writer epoch has no predecessor in its chain.
        let same_before = self.seq == 1 || a.header().previous == b.header().previous;
        let alone = self.branches.iter().all(|group| group.events().count() == 1);
        same_chain && same_before && alone && a.id() < b.id()
    }

    /// Returns the forked chain.
    pub fn chain(&self) -> ChainId {
        self.branches[0].chain()
    }

    /// Returns the scope of the forked chain.
    pub fn scope(&self) -> &Scope {
        self.branches[0].scope()
    }

    /// Returns the sequence number at which the chain forks.
    pub fn place(&self) -> u64 {
        self.seq
    }

    /// Returns the id of the last event before the fork, or `None` if the chain forks at its first event.
    pub fn previous(&self) -> Option<EventId> {
        let Some(GroupItem::Event(event)) = item_at(&self.branches[0], self.seq) else { return None };
        event.header().previous.filter(|_| self.seq > 1)
    }

    /// Returns both groups, smaller event id first.
    pub fn branches(&self) -> &[EventGroup; 2] {
        &self.branches
    }

    /// Checks both signatures.
    pub fn verify(&self) -> Result<(), BadSignature> {
        self.branches.iter().try_for_each(EventGroup::verify)
    }

    /// Returns the fork's entry in a version vector, which does not depend on which two events prove the fork.
    pub fn head(&self) -> ChainHead {
        let mut hasher = blake3::Hasher::new_derive_key("driftless fork v1");
        hasher.update(&self.chain().author.0);
        hasher.update(&self.chain().boot.0);
        hasher.update(self.scope().as_str().as_bytes());
        hasher.update(&self.seq.to_be_bytes());
        ChainHead { seq: u64::MAX - self.seq, id: EventId(*hasher.finalize().as_bytes()) }
    }

    pub(crate) fn encode(&self, writer: &mut BinaryWriter) {
        let chain = self.chain();
        writer.byte(TYPE_FORK);
        writer.fixed(&chain.author.0);
        writer.fixed(&chain.boot.0);
        writer.varint(u64::MAX - self.seq);
        writer.byte(0);
        self.branches.iter().for_each(|group| writer.blob(&encoded(group)));
    }

    /// Decodes the output of [`Fork::encode`] after the record type.
    pub(crate) fn decode(fleet: FleetId, reader: &mut BinaryReader<'_>) -> Result<Self, DecodeError> {
        let chain = reader.take(48, "fork chain")?.to_vec();
        let seq = u64::MAX - reader.varint("fork place")?;
        if reader.byte("fork previous")? != 0 {
            return Err(reader.fault("fork previous"));
        }
        let branches = [branch(fleet, reader)?, branch(fleet, reader)?];
        let fork = Self { seq, branches };
        let named = [fork.chain().author.0.as_slice(), &fork.chain().boot.0].concat();
        if named == chain && fork.is_sound() { Ok(fork) } else { Err(reader.fault("fork")) }
    }
}

fn branch(fleet: FleetId, reader: &mut BinaryReader<'_>) -> Result<EventGroup, DecodeError> {
    let bytes = reader.blob(BRANCH_BYTES_MAX, "branch")?;
    // This check comes first, so that a branch cannot contain another fork.
    if bytes.first() != Some(&TYPE_GROUP) {
        return Err(reader.fault("branch"));
    }
    match LogRecord::decode(fleet, bytes)? {
        LogRecord::Group(group) => Ok(group),
        LogRecord::Gap(_) | LogRecord::Fork(_) | LogRecord::Closing(_) => Err(reader.fault("branch")),
    }
}

fn item_at(group: &EventGroup, seq: u64) -> Option<&GroupItem> {
    group.items().get(usize::try_from(seq.checked_sub(group.first_seq())?).ok()?)
}

fn encoded(group: &EventGroup) -> Vec<u8> {
    LogRecord::Group(group.clone()).encode()
}
