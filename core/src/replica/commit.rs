//! Commits: staged changes go to the log, and become durable with one fsync.
//!
//! [`Replica::commit`] does both at once. A daemon separates them, so that it holds no lock while the device works and
//! several commits can share an fsync:
//!
//! ```text
//! commit_unsynced -> start_fsync -> PendingFsync::wait -> finish_fsync -> flush_if_due
//!                                   (without the replica)
//! ```
//!
//! Between the first step and the fourth, the replica runs ahead of its disk. The node keeps whatever it would tell
//! the outside world behind a [`DurabilityBarrier`], so no observer can tell it from a node that waited (Nightingale et
//! al., "Rethink the Sync", 2006).

use std::collections::{BTreeSet, VecDeque};

use super::{CommitSummary, Replica};
use crate::log::LogSize;
use crate::store::{Fsync, PendingFlush, StoreError};

impl Replica {
    /// Makes all staged changes and earlier commits durable with one fsync. Does nothing if there are none.
    ///
    /// On error, no staged change may be treated as written, and the replica rejects writes until it is reopened.
    pub fn commit(&mut self) -> Result<CommitSummary, StoreError> {
        let committed = self.commit_with(Fsync::Now)?;
        if !self.is_synced() {
            let flushed = self.flush_store();
            self.poison_on_error(flushed)?;
            self.commits.record(Fsync::Now);
        }
        self.shorten_shared_log()?;
        Ok(committed)
    }

    /// Commits the staged changes without an fsync: they survive a crash of the process, but not yet a power loss.
    ///
    /// Positions, version vectors and the change feed advance as after [`Replica::commit`]. The caller must not
    /// acknowledge or forward anything until [`Replica::finish_fsync`]: see [`DurabilityBarrier`].
    pub fn commit_unsynced(&mut self) -> Result<CommitSummary, StoreError> {
        self.commit_with(Fsync::Later)
    }

    /// Returns the fsync of all commits so far, or `None` if they are durable.
    pub fn start_fsync(&mut self) -> Result<Option<PendingFsync>, StoreError> {
        if self.is_synced() {
            return Ok(None);
        }
        let flush = self.documents.storage.log.store_mut().start_flush();
        Ok(Some(PendingFsync { flush: self.poison_on_error(flush)?, commit: self.commits.last }))
    }

    /// Records the commits that an fsync of this replica has made durable. A failed fsync poisons the replica.
    pub fn finish_fsync(&mut self, fsync: FinishedFsync) -> Result<(), StoreError> {
        let finished = self.documents.storage.log.store_mut().finish_flush();
        self.poison_on_error(fsync.outcome.and(finished))?;
        self.commits.synced = self.commits.synced.max(fsync.commit);
        Ok(())
    }

    /// Does the work that [`Replica::commit_unsynced`] postpones: it checkpoints a full journal, and flushes part of a
    /// long shared log to segments. The latter waits while changes are staged.
    pub fn flush_if_due(&mut self) -> Result<(), StoreError> {
        let checkpointed = self.documents.storage.log.store_mut().checkpoint_if_due();
        self.poison_on_error(checkpointed)?;
        self.shorten_shared_log()
    }

    /// Returns the number of events that were committed since the last [`Replica::flush_if_due`].
    pub fn events_since_flush(&self) -> u64 {
        self.commits.logged.map_or(0, |logged| logged.events)
    }

    /// Returns whether the next commit has anything to write.
    pub fn has_staged(&self) -> bool {
        let storage = self.storage();
        storage.has_staged()
            || storage.missing.has_repairable()
            || storage.provisional.has_staged()
            || self.documents.feed.has_staged()
    }

    /// Returns the position that the next commit will reach.
    pub fn staged_position(&self) -> u64 {
        self.storage().log.assigned()
    }

    /// Returns whether every commit is durable.
    pub fn is_synced(&self) -> bool {
        self.commits.synced == self.commits.last
    }

    /// Returns the number of commits since the replica was opened, writes of local records included.
    pub fn commit_count(&self) -> u64 {
        self.commits.last
    }

    fn commit_with(&mut self, fsync: Fsync) -> Result<CommitSummary, StoreError> {
        if self.poisoned {
            return Err(StoreError::Poisoned);
        }
        self.documents.storage.close_group();
        if !self.has_staged() {
            return Ok(CommitSummary { position: self.position(), scopes: BTreeSet::new() });
        }
        *self.commits.logged.get_or_insert_default() += self.documents.storage.log.staged_size();
        let outcome = self.write_staged(fsync);
        self.poison_on_error(outcome)?;
        self.commits.record(fsync);
        Ok(CommitSummary { position: self.position(), scopes: self.documents.publish() })
    }

    /// Commits the log, then runs the work that waited for it: quarantined records, repairs and decommissions.
    fn write_staged(&mut self, fsync: Fsync) -> Result<(), StoreError> {
        let mendable = self.documents.storage.missing.take_repairable();
        let provisional = self.provisional_boundary();
        if !provisional.is_empty() && self.authority().forks().any(|(scope, ..)| provisional.has_scope(scope))
        {
            self.documents.storage.drop_vanished_provisional();
        }
        self.documents.storage.commit_log(fsync)?;
        if self.no_room.is_none() {
            self.admission.merge_quarantined(&mut self.documents)?;
        }
        mendable.iter().try_for_each(|scope| self.integrity.repair(&mut self.documents, scope))?;
        self.admission.conclude_decommissions(&mut self.documents)
    }

    fn shorten_shared_log(&mut self) -> Result<(), StoreError> {
        let Some(logged) = self.commits.logged.take() else { return Ok(()) };
        let flushed = self.documents.flush_after_commit(logged);
        self.poison_on_error(flushed)
    }
}

/// The fsync of a replica's commits, which can run while other threads use the replica.
#[derive(Debug)]
#[must_use]
pub struct PendingFsync {
    flush: PendingFlush,
    commit: u64,
}

impl PendingFsync {
    /// Blocks until the device has the commits, or has failed.
    pub fn wait(self) -> FinishedFsync {
        let _step = tracing::trace_span!("flush").entered();
        FinishedFsync { outcome: self.flush.wait(), commit: self.commit }
    }
}

/// The outcome of a [`PendingFsync`], to be passed to [`Replica::finish_fsync`].
#[derive(Debug)]
#[must_use]
pub struct FinishedFsync {
    outcome: Result<(), StoreError>,
    commit: u64,
}

/// A queue of a node's outputs, each of which waits until the commits that preceded it are durable.
#[derive(Debug)]
pub struct DurabilityBarrier<T>(VecDeque<(u64, T)>);

impl<T> Default for DurabilityBarrier<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> DurabilityBarrier<T> {
    /// Queues outputs that may depend on any commit of `replica` so far.
    pub fn hold(&mut self, replica: &Replica, outputs: impl IntoIterator<Item = T>) {
        self.0.extend(outputs.into_iter().map(|output| (replica.commits.last, output)));
    }

    /// Removes and returns the outputs whose commits are durable, in the order in which they were queued.
    pub fn release(&mut self, replica: &Replica) -> Vec<T> {
        let durable = self.0.partition_point(|(commit, _)| *commit <= replica.commits.synced);
        self.0.drain(..durable).map(|(_, output)| output).collect()
    }
}

/// How far the disk has followed a replica's commits, which are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct CommitProgress {
    last: u64,
    synced: u64,
    /// What commits have added to the shared log since its length was last checked.
    logged: Option<LogSize>,
}

impl CommitProgress {
    pub(super) fn record(&mut self, fsync: Fsync) {
        self.last += 1;
        if fsync == Fsync::Now {
            self.synced = self.last;
        }
    }
}
