//! A node's commit pipeline: what happens before the fsync, and what has to wait for it.
//!
//! A commit first writes the journal and runs the sync engine, so the node's memory is ahead of its disk. Frames to
//! peers and the durable position stay behind a [`DurabilityBarrier`] until the fsync has returned.
//!
//! The fsync normally follows at once. An edge defers it for a small change from a hub, which has that change on disk:
//! HTTP readers then see it without waiting, and the applier can share the fsync.

use std::time::Duration;

use driftless_core::name::Scope;
use driftless_core::owner::Commit;
use driftless_core::replica::{DurabilityBarrier, FinishedFsync, PendingFsync, Replica};
use driftless_core::store::{Store as _, StoreError};
use driftless_fleet::node_replica::NodeReplica;
use driftless_sync::proto::{EngineInput, Output, SessionId};
use tokio::sync::watch;

use super::DaemonNode;
use super::hub_contact::HubContactWatch;
use crate::options::ReadDurability;

/// Time after which the fsync of a hub's events starts, in milliseconds. It is below QUIC's acknowledgement delay of
/// 25 ms, so that both acknowledgements still share a datagram.
const EVENTS_DEFERRAL_MS: u64 = 10;
/// Time after which the fsync of the applier's records starts if no report has followed them, in milliseconds.
const RECORDS_DEFERRAL_MS: u64 = 250;
/// Maximum number of events that await a deferred fsync. More are a catch-up, whose sender needs its acknowledgements.
const DEFERRED_EVENTS_MAX: u64 = 64;

/// Delay of the checkpoint that a single change has made due, in milliseconds. A checkpoint holds the lock, so the
/// readers of that change go first.
const CHECKPOINT_DELAY_MS: u64 = 20;

/// What waits for the fsync of a node's commits, and who may see them before it.
pub(super) struct CommitPipeline {
    outputs: DurabilityBarrier<Output>,
    positions: DurabilityBarrier<ReplicaProgress>,
    committed: ReplicaProgress,
    /// What `visible` last announced.
    shown: ReplicaProgress,
    durable: watch::Sender<u64>,
    /// The position that HTTP readers may see.
    visible: watch::Sender<u64>,
    /// The last commit that HTTP readers may see before its fsync.
    visible_commit: u64,
    read_durability: ReadDurability,
    /// Engine time at which a deferred fsync is due.
    fsync_at_ms: Option<u64>,
    /// Engine time at which a delayed checkpoint is due.
    checkpoint_at_ms: Option<u64>,
}

/// The two counters whose growth changes what readers see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
struct ReplicaProgress {
    position: u64,
    /// Number of commits that have confirmed provisional events.
    confirmations: u64,
}

impl ReplicaProgress {
    fn of(replica: &Replica) -> Self {
        Self { position: replica.position(), confirmations: replica.confirmations() }
    }
}

impl CommitPipeline {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            outputs: DurabilityBarrier::default(),
            positions: DurabilityBarrier::default(),
            committed: ReplicaProgress::of(replica),
            shown: ReplicaProgress::of(replica),
            durable: watch::Sender::new(replica.position()),
            visible: watch::Sender::new(replica.position()),
            visible_commit: 0,
            read_durability: ReadDurability::Local,
            fsync_at_ms: None,
            checkpoint_at_ms: None,
        }
    }

    fn show(&mut self, progress: ReplicaProgress) {
        if progress > self.shown {
            self.shown = progress;
            self.visible.send_replace(progress.position);
        }
    }
}

impl DaemonNode {
    /// Returns a watch that wakes whenever the durable position grows, or provisional events are confirmed.
    pub fn positions(&self) -> watch::Receiver<u64> {
        self.pipeline.durable.subscribe()
    }

    /// Returns a watch on the position of [`DaemonNode::visible`].
    pub(crate) fn visible_positions(&self) -> watch::Receiver<u64> {
        self.pipeline.visible.subscribe()
    }

    pub(crate) fn set_read_durability(&mut self, durability: ReadDurability) {
        self.pipeline.read_durability = durability;
    }

    /// Returns the replica if all of it is durable, either here or at the hub that sent it.
    pub(crate) fn visible(&self) -> Option<&NodeReplica> {
        let is_safe = self.replica.is_synced() || self.replica.commit_count() == self.pipeline.visible_commit;
        (is_safe && self.may_defer_commit()).then_some(&self.replica)
    }

    /// Handles received frames like [`DaemonNode::frames`], and finishes the work unless it needs an fsync now.
    pub(crate) fn receive(&mut self, session: SessionId, frames: Vec<Vec<u8>>) -> bool {
        let may_show = self.pipeline.read_durability == ReadDurability::Hub
            && self.links.get(&session).is_some_and(|link| link.is_hub)
            && self.visible().is_some();
        let is_open = self.frames(session, frames);
        let unsynced = self.replica.staged_position() - *self.pipeline.durable.borrow();
        if self.may_defer_commit() {
            let appended = self.append();
            self.record_store_error(appended);
        } else if may_show && unsynced <= DEFERRED_EVENTS_MAX {
            self.commit_within(EVENTS_DEFERRAL_MS);
            self.pipeline.visible_commit = self.replica.commit_count();
            self.pipeline.show(self.pipeline.committed);
        }
        is_open
    }

    /// Runs a command of the applier on committed state, and leaves its fsync to the applier's next write.
    pub(crate) fn write_unsynced(&mut self, command: impl FnOnce(&mut NodeReplica)) {
        // Whatever else is staged must not wait for the applier.
        if !self.may_defer_commit() {
            self.commit_within(0);
        }
        self.check_disk_space_if_low();
        let was_visible = self.visible().is_some();
        command(&mut self.replica);
        // Resources do not depend on local records.
        if was_visible && !self.replica.has_staged() {
            self.pipeline.visible_commit = self.replica.commit_count();
        }
        self.commit_within(RECORDS_DEFERRAL_MS);
    }

    /// Commits the staged changes, and schedules their fsync.
    fn commit_within(&mut self, delay_ms: u64) {
        let at_ms = self.now_ms() + delay_ms;
        self.pipeline.fsync_at_ms = Some(self.pipeline.fsync_at_ms.map_or(at_ms, |due_ms| due_ms.min(at_ms)));
        let appended = self.append();
        self.record_store_error(appended);
    }

    /// Commits the staged changes without an fsync, and runs the engine on them.
    fn append(&mut self) -> Result<(), StoreError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let committed = self.replica.commit_unsynced()?;
        // Credentials depend on the fleet's documents, and on sites being decommissioned or created.
        let authority_version = self.replica.authority().version();
        if committed.scopes.contains(&Scope::fleet()) || authority_version != self.credentials_of {
            self.credentials_of = authority_version;
            self.renew_credentials()?;
            self.refresh_hub_support();
        }
        let progress = ReplicaProgress::of(&self.replica);
        let before = std::mem::replace(&mut self.pipeline.committed, progress);
        if !committed.scopes.is_empty()
            || before.confirmations != progress.confirmations
            || self.engine.wants_commit()
        {
            self.handle(EngineInput::Committed { changed: committed.scopes.into_iter().collect() });
        }
        self.entries.record_catch_up(&self.engine, &mut self.replica)?;
        self.pipeline.outputs.hold(&self.replica, std::mem::take(&mut self.outputs));
        self.pipeline.positions.hold(&self.replica, (before != progress).then_some(progress));
        HubContactWatch::publish(self);
        self.release();
        Ok(())
    }

    /// Sends the frames and wakes the tasks that waited for commits that are now durable, and sets the timer.
    fn release(&mut self) {
        let outputs = self.pipeline.outputs.release(&self.replica);
        self.dispatch(outputs);
        if let Some(progress) = self.pipeline.positions.release(&self.replica).pop() {
            self.pipeline.durable.send_replace(progress.position);
            self.pipeline.show(progress);
            self.entries.watchers.wake();
        }
        self.pipeline.fsync_at_ms.take_if(|_| self.replica.is_synced());
        self.set_timer();
    }

    fn set_timer(&mut self) {
        let timers = [self.engine.next_timeout(), self.pipeline.fsync_at_ms, self.pipeline.checkpoint_at_ms];
        let next_ms = timers.into_iter().flatten().min();
        let next = next_ms.map(|at_ms| self.started + Duration::from_millis(at_ms));
        self.deadline.send_if_modified(|deadline| std::mem::replace(deadline, next) != next);
    }
}

impl Commit for DaemonNode {
    fn commit(&mut self) -> Result<(), StoreError> {
        let Some(fsync) = self.start_commit()? else { return Ok(()) };
        self.finish_commit(fsync.wait())?;
        self.replica.flush_if_due()
    }

    fn start_commit(&mut self) -> Result<Option<PendingFsync>, StoreError> {
        self.pipeline.fsync_at_ms = None;
        let now_ms = self.now_ms();
        if self.pipeline.checkpoint_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some()
            && self.failure.is_none()
        {
            self.replica.flush_if_due()?;
        }
        self.append()?;
        self.replica.start_fsync()
    }

    fn finish_commit(&mut self, fsync: FinishedFsync) -> Result<(), StoreError> {
        self.replica.finish_fsync(fsync)?;
        self.release();
        Ok(())
    }

    fn after_commit(&mut self) -> Result<(), StoreError> {
        // At a busy hub, events are staged during every fsync, and would keep the shared log from being flushed.
        if self.replica.has_staged() {
            self.commit_within(0);
        }
        if self.replica.store().is_checkpoint_due() && self.replica.events_since_flush() == 1 {
            self.pipeline.checkpoint_at_ms = Some(self.now_ms() + CHECKPOINT_DELAY_MS);
            self.set_timer();
            return Ok(());
        }
        self.replica.flush_if_due()
    }

    fn is_durable(&self) -> bool {
        self.replica.is_synced() && self.may_defer_commit()
    }

    fn may_defer_commit(&self) -> bool {
        self.failure.is_none() && !self.replica.has_staged() && !self.engine.wants_commit()
    }

    fn close(&mut self) -> Result<(), StoreError> {
        if self.replica.no_room().is_some() {
            return Ok(());
        }
        self.replica.flush_to_segments()?;
        self.replica.flush_store()
    }
}

#[cfg(test)]
mod tests;
