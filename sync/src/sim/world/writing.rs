//! Writes at simulated nodes: a node stages them, commits them, and acknowledges them.

use driftless_core::event::ChainId;
use driftless_core::name::Scope;
use driftless_core::replica::{ChangeRequest, DocumentWrite, WriteError};

use super::{SimStep, SimWorld, disks, reported_values, workload};
use crate::proto::EngineInput;
use crate::sim::follow::PropagatingChange;
use crate::sim::node::{Acknowledged, Audience, NodeId, StagedSimWrite};
use crate::sim::report::PropertyViolation;

/// Duration of a commit.
pub(super) const COMMIT_MS: std::ops::Range<u64> = 1..6;
/// Maximum number of sites for which every commit is checked for complete states.
const SITES_CHECKED_MAX: usize = 16;

impl SimWorld {
    pub(super) fn commit(&mut self, node: NodeId, run: u64) -> Result<(), PropertyViolation> {
        if self.nodes[node].run != run {
            return Ok(());
        }
        let now = self.now;
        let away_until = self.nodes[node].offline_until;
        let Some(running) = &mut self.nodes[node].running else { return Ok(()) };
        running.commit_due = false;
        let fsync_after_ms = self.churn.plan.fsync_after_ms;
        let starts_fsync = fsync_after_ms > 0 && !std::mem::replace(&mut running.fsync_due, true);
        if fsync_after_ms > 0 {
            running.synced = running.durable_vectors();
        }
        let committed =
            if fsync_after_ms > 0 { running.replica.commit_unsynced() } else { running.replica.commit() };
        let committed = match committed {
            Ok(committed) => committed,
            Err(error) => return disks::fail(self, node, &error),
        };
        let written = std::mem::take(&mut running.written);
        let replica = &running.replica;
        let chain = ChainId { author: replica.author(), boot: replica.boot() };
        self.follower.committed((node, replica), &committed.scopes, (now, away_until));
        let written = written.into_iter().map(|written| {
            let scope = written.document.scope();
            let seq = replica.vector(&scope).seq(&chain);
            ((scope, chain, seq), written)
        });
        running.unsynced_writes.hold(replica, written);
        self.acknowledge_durable(node);
        if starts_fsync {
            let at = now + self.random.below(2 * fsync_after_ms);
            self.schedule(at, SimStep::Fsync { node, run });
        }
        self.check_complete_state(node)?;
        self.record_trace(2, node, &committed.position.to_le_bytes());
        self.feed(node, EngineInput::Committed { changed: committed.scopes.into_iter().collect() })
    }

    /// Makes a node's commits durable, and releases the acknowledgements and frames that waited for them.
    pub(super) fn fsync(&mut self, node: NodeId, run: u64) -> Result<(), PropertyViolation> {
        let is_same_run = self.nodes[node].run == run;
        let Some(running) = self.nodes[node].running.as_mut().filter(|_| is_same_run) else { return Ok(()) };
        let replica = &mut running.replica;
        let synced = replica
            .start_fsync()
            .and_then(|fsync| fsync.map_or(Ok(()), |fsync| replica.finish_fsync(fsync.wait())));
        if let Err(error) = synced.and_then(|()| replica.flush_if_due()) {
            return disks::fail(self, node, &error);
        }
        running.fsync_due = false;
        self.acknowledge_durable(node);
        self.carry_out(node, vec![])
    }

    fn acknowledge_durable(&mut self, node: NodeId) {
        let Some(running) = &mut self.nodes[node].running else { return };
        for (head, written) in running.unsynced_writes.release(&running.replica) {
            self.acknowledge(node, head, written);
        }
    }

    /// Checks that what a node applies or offers now is a merge of complete states. Large fleets skip this, because it
    /// scans all scopes.
    pub(super) fn check_complete_state(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        if self.scenario.sites > SITES_CHECKED_MAX {
            return Ok(());
        }
        let at_ms = self.elapsed_ms();
        let is_open = |connection: u64| {
            let ends = self.network.connections.get(&connection).into_iter().flat_map(|found| found.ends);
            ends.into_iter().any(|end| end.node == node && end.open)
        };
        self.complete_states.check((node, &self.nodes), is_open, at_ms)
    }

    /// Acknowledges a write as durable.
    fn acknowledge(
        &mut self,
        node: NodeId,
        (scope, chain, seq): (Scope, ChainId, u64),
        written: StagedSimWrite,
    ) {
        let at_ms = self.now;
        self.totals.acknowledged += 1;
        if let Some(audience) = written.follow {
            let concerned = |other: &NodeId| {
                let kind = &self.nodes[*other];
                *other != node
                    && match audience {
                        Audience::Hubs => kind.kind.is_hub(),
                        Audience::Everybody => kind.interest().contains(&scope),
                    }
            };
            let lacking = (0..self.nodes.len()).filter(concerned).collect();
            let change = PropagatingChange { chain, seq, at_ms, audience, lacking };
            self.follower.follow(scope.clone(), change);
        }
        let StagedSimWrite { document, event, number, .. } = written;
        if let Some(number) = number {
            let writer = (node, self.nodes[node].data_losses);
            self.values.note(&document, writer, number, (chain, seq));
        }
        let writes = self.acknowledged.get(&(scope.clone(), chain)).map_or(0, |before| before.writes) + 1;
        self.acknowledged.insert((scope, chain), Acknowledged { node, at_ms, document, event, seq, writes });
    }

    /// Writes to a node as a client would. Returns false if the node refuses the write or is down.
    pub(crate) fn write(&mut self, node: NodeId, write: DocumentWrite) -> Result<bool, PropertyViolation> {
        self.write_followed(node, write, None)
    }

    /// Writes to a node, and measures the change's propagation to the audience `follow`, if any.
    pub(crate) fn write_followed(
        &mut self,
        node: NodeId,
        write: DocumentWrite,
        follow: Option<Audience>,
    ) -> Result<bool, PropertyViolation> {
        let now = self.now;
        let run = self.nodes[node].run;
        let document = write.document.clone();
        let number = match &write.change {
            ChangeRequest::Put(resource) => reported_values::number_in(&document, resource),
            _ => None,
        };
        let Some(running) = &mut self.nodes[node].running else { return Ok(false) };
        match running.replica.write(write) {
            Ok(written) => {
                running.written.extend(written.event.map(|event| StagedSimWrite {
                    document: document.clone(),
                    event,
                    number,
                    follow,
                }));
                self.commit_soon(node, run);
                self.totals.writes += 1;
                workload::checkpoint_if_due(self, node, &document).map(|()| true)
            }
            Err(WriteError::Forbidden(_) | WriteError::NotFound(_)) => Ok(false),
            Err(WriteError::Forked) if self.nodes[node].is_forked => Ok(false),
            Err(WriteError::Store(error)) => disks::fail(self, node, &error).map(|()| false),
            Err(error) => Err(PropertyViolation::new(now, "write", format!("node {node}: {error}"))),
        }
    }

    pub(crate) fn commit_soon(&mut self, node: NodeId, run: u64) {
        let Some(running) = &mut self.nodes[node].running else { return };
        if !std::mem::replace(&mut running.commit_due, true) {
            let at = self.now + self.random.within(COMMIT_MS);
            self.schedule(at, SimStep::Commit { node, run });
        }
    }
}
