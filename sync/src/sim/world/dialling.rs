//! Connections of simulated nodes: dialling, closing, losing and redialling them.

use super::{BACKOFF_MS, SimStep, SimWorld};
use crate::proto::EngineInput;
use crate::sim::node::{NodeId, SimNode, SimUplink};
use crate::sim::report::PropertyViolation;

impl SimWorld {
    pub(crate) fn dial(&mut self, node: NodeId, uplink: usize, run: u64) -> Result<(), PropertyViolation> {
        let dialler = &mut self.nodes[node].uplinks[uplink];
        if dialler.connection.is_some() || dialler.targets.is_empty() {
            return Ok(());
        }
        let target = dialler.targets[dialler.next % dialler.targets.len()];
        if self.nodes[node].run != run || self.nodes[node].running.is_none() {
            return Ok(());
        }
        if self.now < self.nodes[node].offline_until {
            let at = self.nodes[node].offline_until;
            self.schedule(at, SimStep::Dial { node, uplink, run });
            return Ok(());
        }
        let up = self.nodes[target].running.is_some() && self.network.reachable(node, target);
        let cut = |node: &SimNode, peer: &SimNode| {
            node.running.as_ref().is_some_and(|running| running.engine.is_cut(&peer.kind))
        };
        let known = self.nodes[target].author();
        let connected = self.nodes[node].running.as_ref().is_some_and(|r| r.engine.is_connected(known));
        let needless = self.nodes[target].kind.is_hub() && self.has_uplink_elsewhere(node);
        if connected || needless || !up || cut(&self.nodes[node], &self.nodes[target]) {
            self.dial_later(node, uplink);
            return Ok(());
        }
        let link = self.scenario.link_between(node, target);
        let faults = &self.scenario.faults;
        let connection = self.network.open([node, target], link, faults, &mut self.random, self.now);
        let dialler = &mut self.nodes[node].uplinks[uplink];
        dialler.connection = Some(connection);
        dialler.attempts = 0;
        if dialler.home_first {
            dialler.next = dialler.targets.len() - 1;
        }
        self.totals.connections += 1;
        self.complete_states.connected(connection, [node, target], &self.nodes);
        let ends = self.network.connections[&connection].ends;
        self.record_trace(4, node, &(target as u64).to_le_bytes());
        let peer = self.nodes[node].info(false);
        self.feed(target, EngineInput::Connected { session: ends[1].session, peer })?;
        let peer = self.nodes[target].info(true);
        // The acceptor may have refused the connection at once.
        if self.network.connections.get(&connection).is_some_and(|c| c.ends[0].open) {
            self.feed(node, EngineInput::Connected { session: ends[0].session, peer })
        } else {
            Ok(())
        }
    }

    pub(crate) fn dial_later(&mut self, node: NodeId, uplink: usize) {
        let dialler: &mut SimUplink = &mut self.nodes[node].uplinks[uplink];
        dialler.next += 1;
        dialler.attempts = (dialler.attempts + 1).min(5);
        let attempts = u64::from(dialler.attempts);
        let run = self.nodes[node].run;
        let at = self.now + self.random.within(BACKOFF_MS) * attempts;
        self.schedule(at, SimStep::Dial { node, uplink, run });
    }

    /// Closes one end. The other end learns of it after it has received all earlier frames.
    pub(crate) fn hang_up(&mut self, connection: u64, side: usize, reason: &str) {
        let node = self.network.connections.get(&connection).map(|c| c.ends[side].node);
        let open_end = self.network.close(connection, side);
        if let Some(node) = node {
            self.redial(node, connection);
        }
        if let Some((other, after)) = open_end {
            let reachable = node.is_some_and(|node| self.network.reaches(node, other.node));
            let (at, heard_at) = if reachable {
                (after.max(self.now) + 1, after.max(self.now) + 1)
            } else {
                (self.now + self.scenario.links.idle_timeout_ms, self.now)
            };
            let reason = format!("closed by the peer: {reason}");
            self.schedule(at, SimStep::Lose { connection, side: 1 - side, reason, heard_at });
        }
    }

    pub(crate) fn lose(
        &mut self,
        connection: u64,
        side: usize,
        reason: String,
        heard_at: u64,
    ) -> Result<(), PropertyViolation> {
        let Some(end) = self.network.connections.get(&connection).map(|c| c.ends[side]) else {
            return Ok(());
        };
        if !end.open {
            return Ok(());
        }
        self.network.close(connection, side);
        self.record_trace(5, end.node, reason.as_bytes());
        self.redial(end.node, connection);
        let silent_ms = self.now - heard_at.min(self.now);
        self.feed(end.node, EngineInput::Closed { session: end.session, reason, silent_ms })
    }

    pub(crate) fn redial(&mut self, node: NodeId, connection: u64) {
        let uplink = self.nodes[node].uplinks.iter().position(|u| u.connection == Some(connection));
        if let Some(uplink) = uplink {
            self.nodes[node].uplinks[uplink].connection = None;
            self.dial_later(node, uplink);
        }
    }

    /// Breaks a connection. Both ends notice within a few seconds, and frames in transit are lost.
    pub(crate) fn break_connection(
        &mut self,
        connection: u64,
        heard_at: u64,
        reason: &str,
    ) -> Result<(), PropertyViolation> {
        let first = self.random.below(2) as usize;
        let later = self.now + self.random.below(3_000);
        let reason = reason.to_owned();
        let second = SimStep::Lose { connection, side: 1 - first, reason: reason.clone(), heard_at };
        self.schedule(later, second);
        self.lose(connection, first, reason, heard_at)
    }
}
