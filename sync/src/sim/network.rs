//! Simulated connections: ordered streams that break and stall in partitions.
//!
//! If the scenario requests it, they also lose, repeat, delay or damage single frames.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::capacity::Capacity;
use super::node::NodeId;
use super::random::Random;
use super::scenario::{LinkProperties, Rate, ScenarioFaults};
use crate::proto::SessionId;

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionEnd {
    pub(crate) node: NodeId,
    pub(crate) session: SessionId,
    /// Whether this end still considers the connection open.
    pub(crate) open: bool,
    /// Time at which this end can send again. `arrives_at` is the arrival time of its last frame.
    free_at: u64,
    arrives_at: u64,
}

/// A connection between two nodes.
#[derive(Debug)]
pub(crate) struct SimConnection {
    pub(crate) ends: [ConnectionEnd; 2],
    latency_ms: u64,
    jitter_ms: u64,
    lines: LinkCapacities,
    faulty: bool,
    /// Frames that wait for the end of a partition.
    stalled: Vec<(usize, Vec<u8>)>,
    pub(crate) stalled_since: Option<u64>,
}

/// Capacity of the two directions of a connection, the dialler's first.
#[derive(Debug)]
enum LinkCapacities {
    Constant(u64),
    /// The recordings, and the time in them at which the connection started.
    Recorded([Arc<Capacity>; 2], u64),
}

impl LinkCapacities {
    fn draw(rate: &Rate, random: &mut Random) -> Self {
        match rate {
            Rate::Constant(bytes_per_second) => Self::Constant((*bytes_per_second).max(1)),
            Rate::Recorded(recordings) => match random.pick(recordings) {
                Some(recording) => {
                    let from_ms = random.below(recording.up.period_ms());
                    Self::Recorded([recording.up.clone(), recording.down.clone()], from_ms)
                }
                None => Self::Constant(u64::MAX),
            },
        }
    }

    /// Returns when an end has sent `bytes` if it starts at `start_ms`.
    fn carried_at(&self, side: usize, start_ms: u64, bytes: u64) -> u64 {
        match self {
            Self::Constant(bytes_per_second) => start_ms + bytes * 1_000 / bytes_per_second,
            Self::Recorded(capacities, from_ms) => {
                capacities[side].carried_at(start_ms + from_ms, bytes) - from_ms
            }
        }
    }
}

/// A network partition: a set of blocked paths between nodes.
#[derive(Debug)]
pub(crate) enum Partition {
    /// All paths between the nodes of one side and the others.
    Side(BTreeSet<NodeId>),
    /// Single paths, each in one direction. Their ends may still reach each other through a third node.
    Paths(BTreeSet<(NodeId, NodeId)>),
}

/// Returns whether a partition blocks what one node sends to another.
fn is_blocked(partitions: &BTreeMap<u64, Partition>, from: NodeId, to: NodeId) -> bool {
    partitions.values().any(|partition| match partition {
        Partition::Side(side) => side.contains(&from) != side.contains(&to),
        Partition::Paths(paths) => paths.contains(&(from, to)),
    })
}

/// All connections and partitions.
#[derive(Debug, Default)]
pub(crate) struct SimNetwork {
    pub(crate) connections: BTreeMap<u64, SimConnection>,
    pub(crate) by_session: BTreeMap<(NodeId, SessionId), (u64, usize)>,
    pub(crate) partitions: BTreeMap<u64, Partition>,
    next: u64,
}

/// A frame in transit.
pub(crate) struct Arrival {
    pub(crate) at_ms: u64,
    /// The receiving end.
    pub(crate) to: usize,
    pub(crate) bytes: Vec<u8>,
}

impl SimNetwork {
    /// Returns whether two nodes can reach each other.
    pub(crate) fn reachable(&self, a: NodeId, b: NodeId) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    /// Returns whether one node's packets arrive at another.
    pub(crate) fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        !is_blocked(&self.partitions, from, to)
    }

    /// Opens a connection. The dialling node comes first.
    pub(crate) fn open(
        &mut self,
        nodes: [NodeId; 2],
        link: &LinkProperties,
        faults: &ScenarioFaults,
        random: &mut Random,
        now: u64,
    ) -> u64 {
        self.next += 1;
        let id = self.next;
        let end = |side: usize| ConnectionEnd {
            node: nodes[side],
            session: SessionId(id * 2 + side as u64),
            open: true,
            free_at: now,
            arrives_at: now,
        };
        let ends = [end(0), end(1)];
        for (side, end) in ends.iter().enumerate() {
            self.by_session.insert((end.node, end.session), (id, side));
        }
        let connection = SimConnection {
            ends,
            latency_ms: random.within(link.latency_ms.clone()),
            faulty: random.chance(faults.faulty_links_per_mille),
            jitter_ms: link.jitter_ms,
            lines: LinkCapacities::draw(&link.rate, random),
            stalled: vec![],
            stalled_since: None,
        };
        self.connections.insert(id, connection);
        id
    }

    /// Sends a frame from one end. Returns its arrivals, which may be none.
    pub(crate) fn send(
        &mut self,
        (id, from): (u64, usize),
        bytes: Vec<u8>,
        faults: &ScenarioFaults,
        random: &mut Random,
        now: u64,
    ) -> Vec<Arrival> {
        let partitions = &self.partitions;
        let Some(connection) = self.connections.get_mut(&id) else { return vec![] };
        if is_blocked(partitions, connection.ends[from].node, connection.ends[1 - from].node) {
            connection.stalled.push((from, bytes));
            connection.stalled_since.get_or_insert(now);
            return vec![];
        }
        let latency = connection.latency_ms + random.below(connection.jitter_ms + 1);
        let end = &mut connection.ends[from];
        end.free_at = connection.lines.carried_at(from, end.free_at.max(now), bytes.len() as u64);
        let in_order = (end.free_at + latency).max(end.arrives_at);
        let to = 1 - from;
        if !connection.faulty || !random.chance(faults.faulty_frames_per_mille) {
            end.arrives_at = in_order;
            return vec![Arrival { at_ms: in_order, to, bytes }];
        }
        tamper(bytes, to, in_order, random)
    }

    /// Marks the connections that the present partitions stall, and returns them.
    pub(crate) fn stall(&mut self, now: u64) -> Vec<u64> {
        let partitions = &self.partitions;
        let crosses = |a: NodeId, b: NodeId| is_blocked(partitions, a, b) || is_blocked(partitions, b, a);
        let mut stalled = vec![];
        for (id, connection) in &mut self.connections {
            if crosses(connection.ends[0].node, connection.ends[1].node) {
                connection.stalled_since.get_or_insert(now);
                stalled.push(*id);
            }
        }
        stalled
    }

    /// Returns the waiting frames of all paths that are no longer blocked, in order.
    pub(crate) fn resume(&mut self) -> Vec<(u64, usize, Vec<u8>)> {
        let partitions = &self.partitions;
        let mut frames = vec![];
        for (id, connection) in &mut self.connections {
            let [a, b] = connection.ends.map(|end| end.node);
            let blocked = [is_blocked(partitions, a, b), is_blocked(partitions, b, a)];
            if blocked == [false; 2] {
                connection.stalled_since = None;
            }
            let free = connection.stalled.extract_if(.., |(from, _)| !blocked[*from]);
            frames.extend(free.map(|(from, bytes)| (*id, from, bytes)));
        }
        frames
    }

    /// Closes one end of a connection. The connection disappears once both ends are closed.
    ///
    /// Returns the other end if it is still open, with the earliest time at which it can notice.
    pub(crate) fn close(&mut self, id: u64, side: usize) -> Option<(ConnectionEnd, u64)> {
        let connection = self.connections.get_mut(&id)?;
        connection.ends[side].open = false;
        let end = connection.ends[side];
        self.by_session.remove(&(end.node, end.session));
        let other = connection.ends[1 - side];
        if !other.open {
            self.connections.remove(&id);
            return None;
        }
        Some((other, end.arrives_at))
    }

    /// Returns the connections that tamper with frames.
    pub(crate) fn faulty(&self) -> Vec<u64> {
        self.connections.iter().filter(|(_, connection)| connection.faulty).map(|(id, _)| *id).collect()
    }

    /// Returns the connections of a node.
    pub(crate) fn of(&self, node: NodeId) -> Vec<(u64, usize)> {
        let from = (node, SessionId(0));
        let to = (node, SessionId(u64::MAX));
        self.by_session.range(from..=to).map(|(_, place)| *place).collect()
    }
}

/// Loses, repeats, delays or damages a frame.
fn tamper(mut bytes: Vec<u8>, to: usize, at_ms: u64, random: &mut Random) -> Vec<Arrival> {
    match random.below(4) {
        0 => vec![],
        1 => {
            let again = Arrival { at_ms: at_ms + random.below(50), to, bytes: bytes.clone() };
            vec![Arrival { at_ms, to, bytes }, again]
        }
        2 => vec![Arrival { at_ms: at_ms + random.below(200), to, bytes }],
        _ => {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << random.below(8);
            vec![Arrival { at_ms, to, bytes }]
        }
    }
}
