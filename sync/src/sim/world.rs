//! The simulated world: nodes, network and virtual time, which advances one step at a time.
//!
//! The scenario and the seed determine every step and every random number. All of them go into a hash, so
//! that whole runs can be compared.

pub(super) mod churn;
pub(super) mod dialling;
pub(super) mod disks;
pub(super) mod faults;
pub(super) mod outage;
pub(super) mod reported_values;
pub(super) mod stolen_key;
pub(super) mod workload;
mod writing;

use std::collections::BTreeMap;

use driftless_core::event::ChainId;
use driftless_core::event::record::group::CheckedSignatures;
use driftless_core::ids::{FleetId, WriterEpoch};
use driftless_core::name::{Document, Scope};
use driftless_core::replica::Replica;
use driftless_core::store::{FaultCounts, FaultyStore};
use driftless_core::testing;

use self::writing::COMMIT_MS;
use super::churn::Churn;
use super::complete_states::CompleteStates;
use super::follow::PropagationTracker;
use super::network::{Arrival, Partition, SimNetwork};
use super::node::{Acknowledged, NodeId, RunningSimNode, SimNode};
use super::random::Random;
use super::report::{PropertyViolation, Totals};
use super::scenario::Scenario;
use crate::proto::{CutTarget, EngineInput, EngineLimits, Footprint, Output, SessionId};

/// Virtual time at which a world starts. It is not zero, so that sessions and clocks start at a later time.
const BEGIN_MS: u64 = 1_000_000;
/// Maximum number of frames that an engine may send to one peer for a single input. The real transport queues about a
/// thousand.
const BURST_FRAMES_MAX: usize = 512;
/// Time that a node waits before it dials again.
pub(crate) const BACKOFF_MS: std::ops::Range<u64> = 200..3_000;
/// Time for which a node is down after a crash.
pub(crate) const DOWN_MS: std::ops::Range<u64> = 100..8_000;

/// A step of the simulation, scheduled for a virtual time.
#[derive(Debug)]
pub(crate) enum SimStep {
    Arrive {
        connection: u64,
        to: usize,
        bytes: Vec<u8>,
    },
    Commit {
        node: NodeId,
        run: u64,
    },
    /// The fsync of a node's commits returns.
    Fsync {
        node: NodeId,
        run: u64,
    },
    Wake {
        node: NodeId,
        run: u64,
    },
    Dial {
        node: NodeId,
        uplink: usize,
        run: u64,
    },
    /// One end learns that its connection is lost. `heard_at` is when it last saw the other end.
    Lose {
        connection: u64,
        side: usize,
        reason: String,
        heard_at: u64,
    },
    /// A connection that stalled in a partition ends, unless it has resumed.
    IdleTimeout {
        connection: u64,
        since: u64,
    },
    Start {
        node: NodeId,
    },
    Work(crate::sim::work::WorkKind),
    Fault(super::fault::FaultKind),
    Churn(churn::ChurnStep),
    Heal {
        partition: u64,
    },
    HealCut {
        node: NodeId,
        run: u64,
        target: CutTarget,
    },
    /// The disk of a node has free space again.
    FreeDiskSpace {
        node: NodeId,
    },
    /// A node maintains its store.
    Maintenance {
        node: NodeId,
        run: u64,
    },
}

/// The state of a simulation: nodes, network, and the queue of steps in virtual time.
pub(crate) struct SimWorld {
    pub(crate) scenario: Scenario,
    /// What changes in the fleet during the run.
    pub(crate) churn: churn::ChurnState,
    /// Id of the simulated fleet.
    pub(crate) fleet: FleetId,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) network: SimNetwork,
    pub(crate) random: Random,
    pub(crate) now: u64,
    /// Acknowledged writes, by scope and chain.
    pub(crate) acknowledged: BTreeMap<(Scope, ChainId), Acknowledged>,
    /// Acknowledged values of documents that sites write about themselves.
    pub(crate) values: reported_values::AcknowledgedValues,
    /// The thief with a stolen key, if any.
    pub(crate) thief: Option<stolen_key::Thief>,
    pub(crate) totals: Totals,
    pub(crate) follower: PropagationTracker,
    pub(crate) complete_states: CompleteStates,
    pub(crate) before_return: Option<outage::CostBeforeReconnect>,
    /// Peak memory of the sessions at any one hub.
    pub(crate) sessions_max: Footprint,
    /// Number of disk failures.
    pub(crate) disk_faults: FaultCounts,
    /// Signatures that any replica has checked.
    checked: CheckedSignatures,
    /// Limits of every engine.
    pub(crate) limits: EngineLimits,
    /// Whether work and faults continue.
    pub(crate) busy: bool,
    queue: BTreeMap<(u64, u64), SimStep>,
    scheduled: u64,
    trace: blake3::Hasher,
}

impl SimWorld {
    /// Builds the fleet. The first hub has the authority's events, and by default all others start empty.
    pub(crate) fn new(scenario: &Scenario, churn: &Churn, seed: u64) -> Self {
        let disk_faults = FaultCounts::default();
        let mut world = Self {
            scenario: scenario.clone(),
            churn: churn::ChurnState::new(churn),
            fleet: testing::fleet(),
            nodes: workload::fleet(scenario, churn, seed, &disk_faults),
            network: SimNetwork::default(),
            random: Random::new(seed),
            now: BEGIN_MS,
            acknowledged: BTreeMap::new(),
            values: reported_values::AcknowledgedValues::default(),
            thief: None,
            totals: Totals::default(),
            follower: PropagationTracker::default(),
            complete_states: CompleteStates::default(),
            before_return: None,
            sessions_max: Footprint::default(),
            disk_faults,
            checked: CheckedSignatures::default(),
            limits: EngineLimits { sessions_max: 100_000, ..EngineLimits::default() },
            busy: true,
            queue: BTreeMap::new(),
            scheduled: 0,
            trace: blake3::Hasher::new(),
        };
        let skew = world.scenario.faults.skew_ms;
        for node in 0..world.nodes.len() {
            world.nodes[node].skew_ms = world.random.below(2 * skew + 1) as i64 - skew as i64;
            let at = world.now + world.random.below(2_000);
            world.schedule(at, SimStep::Start { node });
        }
        workload::schedule_all(&mut world);
        faults::schedule_all(&mut world);
        stolen_key::schedule_all(&mut world);
        churn::schedule_all(&mut world);
        world
    }

    /// Runs until the given virtual time.
    pub(crate) fn run_until(&mut self, end: u64) -> Result<(), PropertyViolation> {
        while let Some(entry) = self.queue.first_entry() {
            let (at, _) = *entry.key();
            if at > end {
                break;
            }
            let happening = entry.remove();
            self.now = self.now.max(at);
            self.totals.happenings += 1;
            self.execute_step(happening)?;
        }
        self.now = end;
        Ok(())
    }

    /// Returns the hash of all steps.
    pub(crate) fn trace_hash(&self) -> [u8; 32] {
        *self.trace.finalize().as_bytes()
    }

    /// Returns the elapsed virtual time.
    pub(crate) fn elapsed_ms(&self) -> u64 {
        self.now - BEGIN_MS
    }

    /// Returns the virtual time at which the world starts.
    pub(crate) fn begin_ms() -> u64 {
        BEGIN_MS
    }

    pub(crate) fn schedule(&mut self, at: u64, happening: SimStep) {
        self.scheduled += 1;
        self.queue.insert((at.max(self.now), self.scheduled), happening);
    }

    pub(crate) fn record_trace(&mut self, tag: u8, node: NodeId, detail: &[u8]) {
        self.trace.update(&self.now.to_le_bytes());
        self.trace.update(&[tag]);
        self.trace.update(&(node as u64).to_le_bytes());
        self.trace.update(&(detail.len() as u64).to_le_bytes());
        self.trace.update(detail);
    }

    fn execute_step(&mut self, happening: SimStep) -> Result<(), PropertyViolation> {
        match happening {
            SimStep::Arrive { connection, to, bytes } => self.arrive(connection, to, bytes),
            SimStep::Commit { node, run } => self.commit(node, run),
            SimStep::Fsync { node, run } => self.fsync(node, run),
            SimStep::Wake { node, run } => {
                let now = self.now;
                let due = |running: &RunningSimNode| running.wake_at.is_some_and(|at| at <= now);
                if self.nodes[node].run == run && self.nodes[node].running.as_ref().is_some_and(due) {
                    if let Some(running) = &mut self.nodes[node].running {
                        running.wake_at = None;
                    }
                    return self.feed(node, EngineInput::Tick);
                }
                Ok(())
            }
            SimStep::Dial { node, uplink, run } => self.dial(node, uplink, run),
            SimStep::Lose { connection, side, reason, heard_at } => {
                self.lose(connection, side, reason, heard_at)
            }
            SimStep::IdleTimeout { connection, since } => {
                let stalled = self.network.connections.get(&connection).and_then(|c| c.stalled_since);
                if stalled == Some(since) {
                    self.break_connection(connection, since, "idle timeout")?;
                }
                Ok(())
            }
            SimStep::Start { node } => self.start(node),
            SimStep::Work(kind) => workload::work(self, kind),
            SimStep::Fault(kind) => faults::inject(self, kind),
            SimStep::Churn(step) => churn::execute(self, step),
            SimStep::Heal { partition } => self.heal(partition),
            SimStep::FreeDiskSpace { node } => {
                self.nodes[node].set_full(false);
                Ok(())
            }
            SimStep::Maintenance { node, run } => disks::maintain(self, node, run),
            SimStep::HealCut { node, run, target } => {
                if self.nodes[node].run == run
                    && let Some(running) = &mut self.nodes[node].running
                {
                    running.engine.heal(&target);
                }
                Ok(())
            }
        }
    }

    /// Passes an input to a node's engine and carries out its outputs.
    pub(crate) fn feed(&mut self, node: NodeId, input: EngineInput) -> Result<(), PropertyViolation> {
        let now = self.now;
        let Some(running) = &mut self.nodes[node].running else { return Ok(()) };
        let mut outputs = vec![];
        match running.engine.handle(now, input, &mut running.replica, &mut outputs) {
            Ok(()) => self.carry_out(node, outputs),
            Err(error) => disks::fail(self, node, &error),
        }
    }

    /// Carries out the outputs of an engine, once the commits before them are durable.
    pub(crate) fn carry_out(
        &mut self,
        node: NodeId,
        mut outputs: Vec<Output>,
    ) -> Result<(), PropertyViolation> {
        if let Some(running) = &mut self.nodes[node].running {
            running.outputs.hold(&running.replica, outputs);
            outputs = running.outputs.release(&running.replica);
        }
        let mut burst: BTreeMap<SessionId, usize> = BTreeMap::new();
        for output in &outputs {
            if let Output::Send { session, .. } = output {
                *burst.entry(*session).or_default() += 1;
            }
        }
        if let Some(frames) = burst.values().find(|frames| **frames > BURST_FRAMES_MAX) {
            let detail = format!("node {node} sends {frames} frames to one peer at once");
            return Err(PropertyViolation::new(self.elapsed_ms(), "bounded queues", detail));
        }
        for output in outputs {
            match output {
                Output::Send { session, bytes, .. } => {
                    self.transmit(node, session, bytes);
                }
                Output::Close { session, reason, .. } => {
                    self.totals.note_close(&reason);
                    if let Some((connection, side)) = self.network.by_session.get(&(node, session)).copied() {
                        self.hang_up(connection, side, &reason);
                    }
                }
                Output::Condition(_) => self.totals.conditions += 1,
                // No caller waits for answers here.
                Output::Answered { .. } => {}
            }
        }
        self.end_needless_uplink(node)?;
        self.schedule_timers(node)
    }

    pub(crate) fn has_uplink_elsewhere(&self, node: NodeId) -> bool {
        self.nodes[node].running.as_ref().is_some_and(|running| running.engine.uplink_elsewhere())
    }

    /// Closes a node's uplink if another node of its site provides one, as an edge daemon does.
    fn end_needless_uplink(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        if !self.has_uplink_elsewhere(node) {
            return Ok(());
        }
        let Some(running) = &mut self.nodes[node].running else { return Ok(()) };
        let uplinks = running.engine.sessions.ids_of(|session| session.is_hub());
        let mut outputs = vec![];
        uplinks.iter().for_each(|id| running.engine.end_moved(*id, &mut outputs));
        if uplinks.is_empty() { Ok(()) } else { self.carry_out(node, outputs) }
    }

    fn schedule_timers(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        let now = self.now;
        let run = self.nodes[node].run;
        let Some(running) = &mut self.nodes[node].running else { return Ok(()) };
        let mut due = vec![];
        if running.engine.wants_commit() && !running.commit_due {
            running.commit_due = true;
            due.push(SimStep::Commit { node, run });
        }
        let wake = running.engine.next_timeout().map(|at| at.max(now + 1));
        let sooner = wake.filter(|at| running.wake_at.is_none_or(|planned| *at < planned));
        if sooner.is_some() {
            running.wake_at = sooner;
        }
        for commit in due {
            let at = now + self.random.within(COMMIT_MS);
            self.schedule(at, commit);
        }
        if let Some(at) = sooner {
            self.schedule(at, SimStep::Wake { node, run });
        }
        Ok(())
    }

    fn transmit(&mut self, node: NodeId, session: SessionId, bytes: Vec<u8>) {
        self.totals.frames += 1;
        self.totals.bytes += bytes.len() as u64;
        let Some((connection, side)) = self.network.by_session.get(&(node, session)).copied() else { return };
        let ends = self.network.connections.get(&connection).map(|connection| connection.ends);
        match ends.map(|ends| ends.iter().filter(|end| self.nodes[end.node].kind.is_hub()).count()) {
            Some(2) => self.totals.between_hubs.note(bytes.len()),
            Some(1) => self.totals.to_edges.note(bytes.len()),
            _ => {}
        }
        let releases = ends.map(|ends| [side, 1 - side].map(|side| self.nodes[ends[side].node].release));
        let bytes = churn::releases::as_understood(bytes, releases.unwrap_or_default());
        self.transmit_on(connection, side, bytes);
    }

    fn transmit_on(&mut self, connection: u64, side: usize, bytes: Vec<u8>) {
        let place = (connection, side);
        let arrivals = self.network.send(place, bytes, &self.scenario.faults, &mut self.random, self.now);
        for Arrival { at_ms, to, bytes } in arrivals {
            self.schedule(at_ms, SimStep::Arrive { connection, to, bytes });
        }
    }

    fn arrive(&mut self, connection: u64, to: usize, bytes: Vec<u8>) -> Result<(), PropertyViolation> {
        let Some(end) = self.network.connections.get(&connection).map(|c| c.ends[to]) else { return Ok(()) };
        if !end.open {
            return Ok(());
        }
        self.record_trace(1, end.node, &bytes);
        self.feed(end.node, EngineInput::Frame { session: end.session, bytes })
    }

    fn start(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        if self.nodes[node].running.is_some() || self.nodes[node].is_off {
            return Ok(());
        }
        let random = self.random.bytes16();
        let [_, _, _, _, _, _, _, _, last @ ..] = random;
        let boot = if self.nodes[node].kind.is_hub() {
            WriterEpoch::of_hub(random)
        } else {
            WriterEpoch::of_site(self.clock(node), last)
        };
        self.start_as(node, boot)
    }

    /// Starts a node with this writer epoch.
    pub(crate) fn start_as(&mut self, node: NodeId, boot: WriterEpoch) -> Result<(), PropertyViolation> {
        self.record_trace(3, node, &boot.0);
        if let Err(error) = self.nodes[node].start(boot, self.limits) {
            return disks::fail_to_start(self, node, &error);
        }
        if let Some(running) = &mut self.nodes[node].running {
            running.replica.share_checked(self.checked.clone());
        }
        self.complete_states.started(node, &self.nodes[node], self.scenario.faults.disks.is_some());
        self.check_complete_state(node)?;
        let run = self.nodes[node].run;
        disks::schedule_maintenance(self, node, run);
        churn::interest::follow_later(self, node);
        for uplink in 0..self.nodes[node].uplinks.len() {
            let at = self.now + self.random.below(500);
            self.schedule(at, SimStep::Dial { node, uplink, run });
        }
        Ok(())
    }

    /// Cuts a node's power, and restarts the node after a while.
    pub(crate) fn crash(&mut self, node: NodeId, down_ms: std::ops::Range<u64>) {
        self.record_trace(6, node, &[]);
        self.count_events_of(node);
        self.nodes[node].crash();
        for (connection, side) in self.network.of(node) {
            if let Some((_, _)) = self.network.close(connection, side) {
                let at = self.now + self.random.below(self.scenario.links.idle_timeout_ms);
                let reason = "idle timeout".to_owned();
                let heard_at = self.now;
                self.schedule(at, SimStep::Lose { connection, side: 1 - side, reason, heard_at });
            }
        }
        let at = self.now + self.random.within(down_ms);
        self.schedule(at, SimStep::Start { node });
    }

    /// Adds the events that a hub has received to the totals, before a crash resets its counters.
    fn count_events_of(&mut self, node: NodeId) {
        let SimNode { kind, running: Some(running), .. } = &self.nodes[node] else { return };
        if kind.is_hub() {
            let counters = running.engine.counters();
            self.totals.hub_events += counters.events_accepted;
            self.totals.hub_duplicates += counters.events_duplicate;
        }
    }

    /// Adds the events that the running hubs have received to the totals.
    pub(crate) fn count_hub_events(&mut self) {
        (0..self.scenario.hubs).for_each(|hub| self.count_events_of(hub));
    }

    /// Blocks the paths of a partition until [`SimWorld::heal`].
    pub(crate) fn partition(&mut self, id: u64, partition: Partition) {
        self.network.partitions.insert(id, partition);
        for connection in self.network.stall(self.now) {
            let since = self.network.connections[&connection].stalled_since.unwrap_or(self.now);
            let at = since + self.scenario.links.idle_timeout_ms;
            self.schedule(at, SimStep::IdleTimeout { connection, since });
        }
    }

    pub(crate) fn heal(&mut self, partition: u64) -> Result<(), PropertyViolation> {
        self.network.partitions.remove(&partition);
        for (connection, side, bytes) in self.network.resume() {
            self.transmit_on(connection, side, bytes);
        }
        Ok(())
    }

    /// Returns the running nodes.
    pub(crate) fn running(&self) -> impl Iterator<Item = (NodeId, &SimNode, &RunningSimNode)> {
        self.nodes
            .iter()
            .enumerate()
            .filter_map(|(id, node)| node.running.as_ref().map(|running| (id, node, running)))
    }

    /// Returns a random running node that `wanted` accepts.
    pub(crate) fn any_running(&mut self, wanted: impl Fn(&SimNode) -> bool) -> Option<NodeId> {
        let candidates = self.running().filter(|(_, node, _)| wanted(node)).count();
        let chosen = self.random.below(candidates as u64) as usize;
        self.running().filter(|(_, node, _)| wanted(node)).nth(chosen).map(|(id, ..)| id)
    }

    /// Returns the replica of a running node.
    pub(crate) fn replica(&self, node: NodeId) -> Option<&Replica<FaultyStore>> {
        self.nodes[node].running.as_ref().map(|running| &running.replica)
    }

    /// Returns a node's wall-clock time in Unix milliseconds, including its skew.
    pub(crate) fn clock(&self, node: NodeId) -> u64 {
        (1_700_000_000_000 + self.now).saturating_add_signed(self.nodes[node].skew_ms)
    }

    /// Returns a document of the simulated tenant.
    pub(crate) fn document(kind: driftless_core::name::Kind, name: &str) -> Document {
        Document::new(kind, crate::sim::work::NAMESPACE, name).expect("the workload names documents well")
    }
}
