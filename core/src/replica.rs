//! The replica: a set of signed events in a store, and the documents derived from it.
//!
//! A single writer *stages* changes with [`Replica::write`] and [`Replica::merge`], and then calls [`Replica::commit`],
//! which makes them durable with one fsync. Only then may a node acknowledge an event or send it to a peer, so
//! [`Replica::vector`], [`Replica::log`] and [`Replica::changes`] return only committed data. Document reads do see
//! staged changes. [`Replica::commit_unsynced`] separates a commit from its fsync.
//!
//! The replica reads no clock and no randomness: each write carries its time, and the configuration supplies the writer
//! epoch. It knows nothing of peers. [`crate::owner`] wraps it for use from many threads.
//!
//! It has three layers. Each owns the layer below it, and calls none above:
//!
//! | layer | owns |
//! | --- | --- |
//! | `Replica` | received events that cannot be applied yet, scrubs, commits |
//! | `documents` | applying events to documents, the change feed for watches |
//! | `storage` | the log, the catalog of scopes and documents, keys, missing events |

mod commit;
mod compaction;
mod complete;
mod documents;
pub(crate) mod integrity;
mod merge;
mod open;
mod query;
mod retention;
mod storage;
#[cfg(test)]
mod tests;
mod write;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut, RangeInclusive};

use ed25519_dalek::SigningKey;

use crate::authority::Authority;
use crate::event::record::group::CheckedSignatures;
use crate::event::version_vector::VersionVector;
use crate::ids::{Author, Digest, FleetId, WriterEpoch};
use crate::log::{EarlierLogState, LogRead};
use crate::name::Scope;
use crate::store::{LowDiskSpace, Store, StoreError};
use commit::CommitProgress;
use documents::DocumentLayer;
use integrity::IntegrityState;
use merge::MergeState;
use storage::ReplicaStorage;
use storage::signer::OWN;

pub use commit::{DurabilityBarrier, FinishedFsync, PendingFsync};
pub use compaction::boot_retirement::EpochFencePolicy;
pub use compaction::policy::CheckpointPolicy;
pub use complete::ReplicaView;
pub use documents::change_feed::WatchExpired;
pub use integrity::audit::{
    FindingKind, ScopeVerification, VerificationCounts, VerificationFinding, VerificationReport,
};
pub use integrity::fsck::{Defect, FsckReport, LogFlaw, check};
pub use integrity::repair::ScrubCounts;
pub use integrity::scrub::{SCRUB_STEP_BYTES, Scrub};
pub use merge::decommissions::{DiscardedChange, DiscardedChanges};
pub use merge::forks::ForkFound;
pub use merge::quarantine::LostRange;
pub use merge::{
    MergeError, MissingPrerequisite, ProtocolViolation, RefusalReason, RejectedEvent, ReplicaMergeOutcome,
};
pub use query::as_of::{PastError, PastState, as_of, before, counts_from, state_from, without};
pub use query::entries::{EntryRange, StoredEntry};
pub use query::revisions::each_state;
pub use query::writes::{attributed, whole_writes};
pub use retention::trim::Trim;
pub use storage::catalog::DocumentChange;
pub use storage::catalog::label_index::{LabelSelector, Labels};
pub use storage::catalog::scope::{DurableScopeState, ScopeScrubReport};
pub use storage::history::{EventsRead, HistoryEntry};
pub use storage::missing::MissingRange;
pub use storage::states::View;
pub use write::draft::CHANGE_BYTES_MAX;
pub use write::entries::{CommitId, EntryCommit, EntryWrite};
pub use write::{
    AppliedWrite, ChangeRequest, DocumentWrite, PlannedResource, Precondition, WriteError, merge_patch,
};

#[doc(hidden)]
pub use crate::compat::replica::*;

/// The identity of a replica: its fleet, signing key and writer epoch.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// The fleet, by the public key of its authority.
    pub fleet: FleetId,
    /// The key that signs what this replica writes.
    pub key: SigningKey,
    /// The writer epoch, which must be drawn at random at every start.
    pub boot: WriterEpoch,
}

/// Why a replica cannot be opened. The store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store holds the state of another fleet.
    #[error("this store belongs to fleet {found}, not to {expected}; use the data directory of this fleet")]
    Fleet {
        /// The fleet that the store belongs to.
        found: FleetId,
        /// The fleet in the replica's configuration.
        expected: FleetId,
    },
}

/// The result of a commit: the new durable position and the scopes that changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommitSummary {
    /// The last durable position.
    pub position: u64,
    /// The scopes to which the commit added records.
    pub scopes: BTreeSet<Scope>,
}

/// A node's copy of the replicated data: its event log and the documents derived from it. See the module documentation.
///
/// `Replica<S>` derefs to `Replica`, which is `Replica<dyn Store>` and has the methods, so that they are compiled once
/// rather than for each store type.
#[derive(Debug)]
pub struct Replica<S: ?Sized = dyn Store> {
    admission: MergeState,
    integrity: IntegrityState,
    commits: CommitProgress,
    /// Local records that were looked up and do not exist. Every write of a client checks for a few markers.
    absent_locals: RefCell<BTreeSet<String>>,
    /// Identifies this log, so that its positions are not mistaken for another log's.
    tag: u64,
    /// Set when an operation failed half-way. The replica then rejects all writes.
    poisoned: bool,
    no_room: Option<LowDiskSpace>,
    /// The last field, so that `S` may be unsized.
    documents: DocumentLayer<S>,
}

impl<S: Store> Deref for Replica<S> {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        self
    }
}

impl<S: Store> DerefMut for Replica<S> {
    fn deref_mut(&mut self) -> &mut Replica {
        self
    }
}

impl<S: Store> Replica<S> {
    /// Makes all staged changes durable. Defined here so that [`crate::owner::Commit::commit`] does not shadow it.
    #[doc(hidden)]
    pub fn commit(&mut self) -> Result<CommitSummary, StoreError> {
        (**self).commit()
    }
}

impl<S: Store + ?Sized> Replica<S> {
    /// Returns the underlying store.
    pub fn store(&self) -> &S {
        self.documents.storage.log.store()
    }
}

impl Replica {
    /// Returns the fleet that this replica belongs to.
    pub fn fleet(&self) -> FleetId {
        self.storage().fleet
    }

    /// Returns this node's public key, under which it writes events.
    pub fn author(&self) -> Author {
        self.storage().signer.author(OWN)
    }

    /// Returns the writer epoch of this run of the node.
    pub fn boot(&self) -> WriterEpoch {
        self.storage().signer.epoch(OWN)
    }

    /// Returns the random id of this log, which distinguishes its positions from another log's.
    pub fn tag(&self) -> u64 {
        self.tag
    }

    /// Adds a further signing key, such as the fleet authority's at a hub that has it.
    ///
    /// A site's node adds its own key a second time, with a hub-style writer epoch. Writes that explicitly name this
    /// key as their author are then retained permanently, while its other writes use an epoch that it can fence.
    pub fn add_author(&mut self, key: SigningKey, boot: WriterEpoch) {
        self.documents.storage.signer.add(key, boot);
    }

    /// Iterates over the keys with which the replica can write, the node's own first.
    pub fn authors(&self) -> impl Iterator<Item = Author> + '_ {
        self.storage().signer.authors()
    }

    /// Signs a message other than an event with the node's key.
    ///
    /// The message must start with a domain-separation prefix, so that a signature is never valid for another kind of
    /// message.
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.storage().signer.sign(message)
    }

    /// Shares a cache of verified signatures with other replicas of a simulation, so that each is verified only once.
    ///
    /// The replica trusts every entry in the cache.
    pub fn share_checked(&mut self, checked: CheckedSignatures) {
        self.admission.share_checked(checked);
    }

    /// Returns the known enrolments, revocations and forks, which decide who may write what.
    pub fn authority(&self) -> &Authority {
        &self.storage().authority
    }

    /// Sets or clears the low-disk-space condition.
    ///
    /// While it is set, writes and merges fail with [`StoreError::NoRoom`]. Changes that were already staged are still
    /// committed.
    pub fn set_no_room(&mut self, no_room: Option<LowDiskSpace>) {
        self.no_room = no_room;
    }

    /// Returns the low-disk-space condition that currently blocks writes and merges, if any.
    pub fn no_room(&self) -> Option<&LowDiskSpace> {
        self.no_room.as_ref()
    }

    /// Returns the storage layer, for reading.
    fn storage(&self) -> &ReplicaStorage {
        &self.documents.storage
    }

    fn check_writable(&self) -> Result<(), StoreError> {
        match &self.no_room {
            _ if self.poisoned => Err(StoreError::Poisoned),
            Some(no_room) => Err(no_room.clone().into()),
            None => Ok(()),
        }
    }

    /// Passes `outcome` through, and poisons the replica if it is an error, because memory and store may then differ.
    fn poison_on_error<T, E>(&mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.poisoned |= outcome.is_err();
        outcome
    }

    /// Returns the last durable log position, which increases by one per event.
    pub fn position(&self) -> u64 {
        self.storage().log.position()
    }

    /// Iterates over the scopes in which the replica stores anything, in order.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.storage().catalog.scopes_after(None)
    }

    /// Iterates over the stored scopes that sort after `after`, or over all of them for `None`.
    pub fn scopes_after(&self, after: Option<&Scope>) -> impl Iterator<Item = &Scope> + use<'_> {
        self.storage().catalog.scopes_after(after)
    }

    /// Returns the version vector of a scope's durable events.
    pub fn vector(&self, scope: &Scope) -> VersionVector {
        self.storage().catalog.vector(scope)
    }

    /// Returns the digest of a scope's durable version vector, which is zero for an empty scope.
    pub fn digest(&self, scope: &Scope) -> Digest {
        self.storage().catalog.digest(scope)
    }

    /// Returns a scope's durable state before the last non-empty commit, or `None` if that commit did not change the
    /// scope.
    ///
    /// This lets callers update derived data incrementally, without keeping a copy of all scopes.
    pub fn before(&self, scope: &Scope) -> Option<&DurableScopeState> {
        self.documents.feed.before(scope)
    }

    /// Reads a scope's log after a position: see [`crate::log::Log::read`].
    pub fn log(&self, scope: &Scope, after: u64, bytes_max: usize) -> Result<LogRead, StoreError> {
        self.storage().log.read(scope, after, bytes_max)
    }

    /// Returns the log position after which to read a scope for a peer whose version vector is `peer`.
    pub fn start_for(&self, scope: &Scope, peer: &VersionVector) -> Result<u64, StoreError> {
        self.storage().log.start_for(scope, &self.storage().catalog.vector(scope), peer)
    }

    /// Returns the latest earlier state of a scope whose version vector satisfies `is_match`: see
    /// [`crate::log::Log::earlier`].
    pub fn earlier(
        &self,
        scope: &Scope,
        back: RangeInclusive<u64>,
        is_match: &mut dyn FnMut(&VersionVector) -> bool,
    ) -> Result<Option<EarlierLogState>, StoreError> {
        self.storage().log.earlier(scope, &self.storage().catalog.vector(scope), back, is_match)
    }
}
