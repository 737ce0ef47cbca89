//! The replica: a set of signed events in a store, and everything that is read off it.
//!
//! One owner writes with [`Replica::write`] and [`Replica::merge`], which *stage*. It then calls [`Replica::commit`],
//! which makes everything staged durable with one flush. Only then may a node acknowledge an event or show it to a
//! peer. [`Replica::vector`], [`Replica::log`] and [`Replica::changes`] show nothing earlier. Reads of documents do see
//! what is staged.
//!
//! The replica reads no clock and no randomness. Time comes with each write, and the boot with the configuration. The
//! replica knows nothing of peers. [`crate::owner`] wraps it for use from many threads.
//!
//! It has three layers. Each one owns the layer below it, and calls none above:
//!
//! | layer | owns |
//! | --- | --- |
//! | `Replica` | what waits for peers, scrubs, commits |
//! | `documents` | which documents to execute, what watches see |
//! | `held` | the log, scopes and documents, keys, missing events |

mod compaction;
mod complete;
mod documents;
mod held;
pub(crate) mod integrity;
mod merge;
mod open;
mod query;
mod retention;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut, RangeInclusive};

use ed25519_dalek::SigningKey;

use crate::authority::Authority;
use crate::event::record::group::CheckedSignatures;
use crate::event::version_vector::Vector;
use crate::ids::{Author, Boot, Digest, FleetId};
use crate::log::{Earlier, LogRead};
use crate::name::Scope;
use crate::store::{NoRoom, Store, StoreError};
use documents::Documents;
use held::Held;
use held::signer::OWN;
use integrity::Integrity;
use merge::Admission;

pub use compaction::boot_retirement::ClosingPolicy;
pub use compaction::policy::CheckpointPolicy;
pub use complete::ReplicaView;
pub use documents::change_feed::Expired;
pub use held::catalog::Change;
pub use held::catalog::label_index::{LabelSelector, Labels};
pub use held::catalog::scope::{Durable, Scrubbed};
pub use held::history::{EventsRead, HistoryEntry};
pub use held::missing::Fault;
pub use held::states::View;
pub use integrity::audit::{Examination, Examined, ExaminedCounts, Finding, FindingKind};
pub use integrity::fsck::{Checked, Defect, LogFlaw, check};
pub use integrity::repair::ScrubCounts;
pub use integrity::scrub::{SCRUB_STEP_BYTES, Scrub};
pub use merge::decommissions::{Unknown, UnknownChange};
pub use merge::forks::ForkFound;
pub use merge::quarantine::Lost;
pub use merge::{MergeError, Merged, ProtocolViolation, Refusal, RefusalReason, Want};
pub use query::as_of::{Past, PastError, as_of, before, counts_from, state_from, without};
pub use query::entries::{EntryRange, StoredEntry};
pub use query::revisions::each_state;
pub use query::writes::{attributed, whole_writes};
pub use retention::trim::Trim;
pub use write::draft::CHANGE_BYTES_MAX;
pub use write::entries::{CommitId, EntryCommit, EntryWrite};
pub use write::{ChangeRequest, PlannedResource, Precondition, Write, WriteError, Written, merge_patch};

/// Who this replica is.
#[derive(Debug, Clone)]
pub struct Config {
    /// The fleet, by the public key of its authority.
    pub fleet: FleetId,
    /// The key that signs what this replica writes.
    pub key: SigningKey,
    /// 128 random bits, new at every start.
    pub boot: Boot,
}

/// Why a replica does not open. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store holds the state of another fleet.
    #[error(
        "this store belongs to the fleet {found}, not to {expected}; use the data directory of this fleet"
    )]
    Fleet {
        /// Whose state it holds.
        found: FleetId,
        /// Whose was asked for.
        expected: FleetId,
    },
}

/// What a commit made durable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Committed {
    /// The last durable position.
    pub position: u64,
    /// The scopes that grew.
    pub scopes: BTreeSet<Scope>,
}

/// The replica composes its layers and commits. See the module's documentation.
///
/// `Replica<S>` is a replica over a store of a known type. It dereferences to `Replica`, which stands for
/// `Replica<dyn Store>` and has the methods. So the compiler translates them once, not for each type of store.
#[derive(Debug)]
pub struct Replica<S: ?Sized = dyn Store> {
    admission: Admission,
    integrity: Integrity,
    /// Tells this log's positions from another's.
    tag: u64,
    /// Something failed half-way. The replica takes no more writes.
    poisoned: bool,
    no_room: Option<NoRoom>,
    /// The last field, so that `S` may be unsized.
    documents: Documents<S>,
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
    /// Makes everything staged durable. [`crate::owner::Commit`] has a method of this name, which would hide it.
    #[doc(hidden)]
    pub fn commit(&mut self) -> Result<Committed, StoreError> {
        (**self).commit()
    }
}

impl<S: Store + ?Sized> Replica<S> {
    /// The store.
    pub fn store(&self) -> &S {
        self.documents.held.log.store()
    }
}

impl Replica {
    /// The fleet.
    pub fn fleet(&self) -> FleetId {
        self.held().fleet
    }

    /// The key of this node, as an author.
    pub fn author(&self) -> Author {
        self.held().signer.author(OWN)
    }

    /// This start of the node.
    pub fn boot(&self) -> Boot {
        self.held().signer.boot(OWN)
    }

    /// Random bits of this log, for telling its positions from another log's.
    pub fn tag(&self) -> u64 {
        self.tag
    }

    /// Lets the replica write with a further key, such as the authority's at a hub that holds it.
    ///
    /// A node of a site adds its own key again, with the boot of a hub. A write that names this key as its author is
    /// then kept for good. Other writes of the node stand in a boot that it can close.
    pub fn add_author(&mut self, key: SigningKey, boot: Boot) {
        self.documents.held.signer.add(key, boot);
    }

    /// The keys with which the replica can write, the node's own first.
    pub fn authors(&self) -> impl Iterator<Item = Author> + '_ {
        self.held().signer.authors()
    }

    /// The node signs bytes that are no event. They begin with what they are.
    ///
    /// So a signature of one kind of thing never counts for another.
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.held().signer.sign(message)
    }

    /// The replica takes for good which signatures other replicas of a simulation found good, and tells them
    /// of others.
    ///
    /// So one replica checks a signature, and not each of them.
    pub fn share_checked(&mut self, checked: CheckedSignatures) {
        self.admission.share_checked(checked);
    }

    /// Enrolled keys and revocations.
    pub fn authority(&self) -> &Authority {
        &self.held().authority
    }

    /// Makes everything staged durable: one flush. Without anything staged it does nothing.
    ///
    /// On error nothing that was staged counts as written. The replica then takes no more writes until it is opened
    /// again.
    pub fn commit(&mut self) -> Result<Committed, StoreError> {
        if self.poisoned {
            return Err(StoreError::Poisoned);
        }
        self.documents.held.close_group();
        if self.documents.held.log.staged().is_empty()
            && !self.documents.held.missing.has_mendable()
            && !self.documents.feed.has_staged()
            && !self.documents.held.provisional.has_staged()
        {
            return Ok(Committed { position: self.documents.held.log.position(), scopes: BTreeSet::new() });
        }
        let size = self.documents.held.log.staged_size();
        let outcome = self.write_staged();
        self.poisoned_by(outcome)?;
        let committed =
            Committed { position: self.documents.held.log.position(), scopes: self.documents.publish() };
        let settled = self.documents.settle_after(size);
        self.poisoned_by(settled)?;
        Ok(committed)
    }

    /// The replica writes what it staged, and then takes up what waited for that.
    fn write_staged(&mut self) -> Result<(), StoreError> {
        let mendable = self.documents.held.missing.take_mendable();
        let provisional = self.provisional_boundary();
        if !provisional.is_empty() && self.authority().forks().any(|(scope, ..)| provisional.has_scope(scope))
        {
            self.documents.held.drop_vanished_provisional();
        }
        self.documents.held.commit_log()?;
        if self.no_room.is_none() {
            self.admission.merge_aside(&mut self.documents)?;
        }
        mendable.iter().try_for_each(|scope| self.integrity.mend(&mut self.documents, scope))?;
        self.admission.conclude_decommissions(&mut self.documents)
    }

    /// Says that the disk is short of room, or has room again.
    ///
    /// While it is short, the replica refuses writes and merges with [`StoreError::NoRoom`]. It still commits what it
    /// staged before.
    pub fn set_no_room(&mut self, no_room: Option<NoRoom>) {
        self.no_room = no_room;
    }

    /// Why nothing is written or merged, if the disk is short of room.
    pub fn no_room(&self) -> Option<&NoRoom> {
        self.no_room.as_ref()
    }

    /// What the replica holds, to be read.
    fn held(&self) -> &Held {
        &self.documents.held
    }

    fn check_writable(&self) -> Result<(), StoreError> {
        match &self.no_room {
            _ if self.poisoned => Err(StoreError::Poisoned),
            Some(no_room) => Err(no_room.clone().into()),
            None => Ok(()),
        }
    }

    /// The replica takes no more writes if something failed half-way. Memory and store may then differ.
    fn poisoned_by<T, E>(&mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.poisoned |= outcome.is_err();
        outcome
    }

    /// The last durable position; grows by one per event.
    pub fn position(&self) -> u64 {
        self.held().log.position()
    }

    /// The scopes of which something is held, in order.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.held().catalog.scopes_after(None)
    }

    /// The same, from the first behind `after`.
    pub fn scopes_after(&self, after: Option<&Scope>) -> impl Iterator<Item = &Scope> + use<'_> {
        self.held().catalog.scopes_after(after)
    }

    /// What is durably held of a scope.
    pub fn vector(&self, scope: &Scope) -> Vector {
        self.held().catalog.vector(scope)
    }

    /// The digest of a scope's durable vector. It is zero if the replica holds nothing.
    pub fn digest(&self, scope: &Scope) -> Digest {
        self.held().catalog.digest(scope)
    }

    /// What was durable of a scope before the last commit that made anything durable.
    ///
    /// `None` if that commit did not change the scope. Others keep up with a commit in this way, without a
    /// copy of all scopes.
    pub fn before(&self, scope: &Scope) -> Option<&Durable> {
        self.documents.feed.before(scope)
    }

    /// Reads a scope's log after a position: see [`crate::log::Log::read`].
    pub fn log(&self, scope: &Scope, after: u64, bytes_max: usize) -> Result<LogRead, StoreError> {
        self.held().log.read(scope, after, bytes_max)
    }

    /// Where to start reading a scope's log for a peer that holds `peer` of it.
    pub fn start_for(&self, scope: &Scope, peer: &Vector) -> Result<u64, StoreError> {
        self.held().log.start_for(scope, &self.held().catalog.vector(scope), peer)
    }

    /// What this replica held of a scope when `is_it` was last true of it: see [`crate::log::Log::earlier`].
    pub fn earlier(
        &self,
        scope: &Scope,
        back: RangeInclusive<u64>,
        is_it: &mut dyn FnMut(&Vector) -> bool,
    ) -> Result<Option<Earlier>, StoreError> {
        self.held().log.earlier(scope, &self.held().catalog.vector(scope), back, is_it)
    }
}
