//! The results of a run.

use std::collections::BTreeMap;
use std::fmt;

use driftless_core::store::StoreFault;

use crate::proto::Footprint;

#[doc(hidden)]
pub use crate::compat::sim_report::*;

/// A violated property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PropertyViolation {
    /// Virtual time of the violation.
    pub at_ms: u64,
    /// Name of the property.
    pub property: &'static str,
    /// The observed violation.
    pub detail: String,
}

impl PropertyViolation {
    pub(crate) fn new(at_ms: u64, property: &'static str, detail: impl Into<String>) -> Self {
        Self { at_ms, property, detail: detail.into() }
    }
}

/// A run with a violated property. It prints the command that repeats the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationFailure {
    /// The scenario's name.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// The violated property.
    pub broken: PropertyViolation,
}

impl fmt::Display for SimulationFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scenario, seed, broken } = self;
        write!(
            f,
            "{scenario}, seed {seed}, at {} ms: {}: {}\nreplay: DRIFTLESS_SEED={seed} cargo test --profile sim \
             -p driftless-sync --test simulation {scenario}",
            broken.at_ms, broken.property, broken.detail
        )
    }
}

impl std::error::Error for SimulationFailure {}

/// Frames and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FrameTraffic {
    /// Frames.
    pub frames: u64,
    /// Bytes of these frames.
    pub bytes: u64,
}

impl FrameTraffic {
    pub(crate) fn note(&mut self, bytes: usize) {
        self.frames += 1;
        self.bytes += bytes as u64;
    }
}

/// The cost of sync for hubs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HubCost {
    /// Frames to and from edges.
    pub frames: u64,
    /// Bytes of these frames.
    pub bytes: u64,
    /// New events from peers.
    pub received: u64,
    /// Events from peers that the hub already stored.
    pub received_again: u64,
    /// Searches of the log for a starting position.
    pub log_searches: u64,
    /// Bytes of log that were read for sending.
    pub log_bytes_read: u64,
    /// Records that were read from the store, for any purpose.
    pub store_records_read: u64,
    /// Bytes of these records.
    pub store_bytes_read: u64,
}

impl HubCost {
    /// Returns how often an event was received on average. The minimum is 1.
    pub fn times_received(&self) -> f64 {
        (self.received + self.received_again) as f64 / self.received.max(1) as f64
    }

    pub(crate) fn and(self, other: Self) -> Self {
        self.with(other, u64::wrapping_add)
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        self.with(earlier, u64::saturating_sub)
    }

    fn with(self, other: Self, join: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            frames: join(self.frames, other.frames),
            bytes: join(self.bytes, other.bytes),
            received: join(self.received, other.received),
            received_again: join(self.received_again, other.received_again),
            log_searches: join(self.log_searches, other.log_searches),
            log_bytes_read: join(self.log_bytes_read, other.log_bytes_read),
            store_records_read: join(self.store_records_read, other.store_records_read),
            store_bytes_read: join(self.store_bytes_read, other.store_bytes_read),
        }
    }
}

/// The cost for the hubs when all sites reconnected after an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReconnectCost {
    /// Number of edges that reconnected.
    pub edges: u64,
    /// Cost from the first reconnection until convergence.
    pub cost: HubCost,
}

/// The progress of a run at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimulationProgress {
    /// Elapsed virtual time.
    pub virtual_ms: u64,
    /// Duration of the phase with work and faults.
    pub busy_ms: u64,
    /// Simulated steps so far.
    pub happenings: u64,
    /// Writes so far.
    pub writes: u64,
    /// Open connections.
    pub connections: usize,
}

/// Counters of one simulation run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// Simulated steps.
    pub happenings: u64,
    /// Frames that engines sent.
    pub frames: u64,
    /// Bytes of these frames.
    pub bytes: u64,
    /// Traffic between hubs and edges.
    pub to_edges: FrameTraffic,
    /// Traffic between hubs.
    pub between_hubs: FrameTraffic,
    /// Opened connections.
    pub connections: u64,
    /// Writes.
    pub writes: u64,
    /// Writes that were acknowledged as durable.
    pub acknowledged: u64,
    /// Checkpoints of sites.
    pub checkpoints: u64,
    /// Epoch fences written by sites.
    pub closings: u64,
    /// Events that were signed without authorisation and refused.
    pub refused: u64,
    /// Events of a stolen key that nodes accepted. None of them has effect in the end.
    pub stolen: u64,
    /// Upper bound on the acknowledged writes that were legitimately lost, because their only disk was rolled back.
    pub exempt: u64,
    /// Conditions that engines raised.
    pub conditions: u64,
    /// New events that hubs accepted from peers.
    pub hub_events: u64,
    /// Events that hubs received but already stored.
    pub hub_duplicates: u64,
    /// Number of faults of each kind: crashes, partitions, broken connections, cuts, and rolled-back or
    /// copied disks.
    pub faults: BTreeMap<&'static str, u64>,
    /// Reasons for which engines ended sessions.
    pub closes: BTreeMap<String, u64>,
}

impl Totals {
    /// Returns how often a hub received each accepted event on average.
    pub fn received_per_event(&self) -> f64 {
        (self.hub_events + self.hub_duplicates) as f64 / self.hub_events.max(1) as f64
    }

    pub(crate) fn note_close(&mut self, reason: &str) {
        let kind: String = reason.chars().take(60).take_while(|c| !c.is_ascii_digit()).collect();
        *self.closes.entry(kind).or_default() += 1;
    }

    pub(crate) fn note_fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }
}

/// Results of a simulation run in which every property held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationReport {
    /// The scenario's name.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// Number of nodes at the end.
    pub nodes: usize,
    /// Number of events at the first hub.
    pub events: u64,
    /// Number of acknowledged writes that were found.
    pub acknowledged: u64,
    /// Number of disk failures of each kind.
    pub disk_faults: BTreeMap<StoreFault, u64>,
    /// Virtual time from the last fault to convergence, in steps of a second.
    pub converged_ms: u64,
    /// Bytes of a reconnect without new events, in the larger direction. This is the maximum over a sample of
    /// edges.
    pub greeting_bytes_max: u64,
    /// Total virtual time.
    pub virtual_ms: u64,
    /// Counters of the run.
    pub totals: Totals,
    /// Total cost for all hubs.
    pub hubs: HubCost,
    /// Peak memory of the sessions at any one hub.
    pub sessions_max: Footprint,
    /// Time until each node durably stored each tracked profile change, in milliseconds and in order of arrival.
    pub policy_ms: Vec<u64>,
    /// Time until each hub durably stored each tracked machine change, in milliseconds and in order of arrival.
    pub machine_ms: Vec<u64>,
    /// Number of tracked changes that did not reach their whole audience.
    pub not_arrived: usize,
    /// Cost for the hubs when the sites reconnected after an outage, if there was one.
    pub returned: Option<ReconnectCost>,
    /// Hash of all simulated steps. It is equal for an equal scenario, seed and version of the software.
    pub trace: String,
}
