//! Scenarios: a fleet, its links, its workload and its faults. A scenario and a seed determine a run
//! completely.

use std::ops::Range;
use std::sync::Arc;

use driftless_core::replica::{CheckpointPolicy, EpochFencePolicy};
use driftless_core::store::FailureRates;

use super::capacity::Capacity;

#[doc(hidden)]
pub use crate::compat::sim_scenario::*;

/// Parameters of one simulation: the fleet, its links, its workload and its faults. All times are virtual milliseconds.
#[derive(Debug, Clone)]
pub struct Scenario {
    /// Name of the scenario, as in the command that replays it.
    pub name: String,
    /// Number of regions. Hubs and sites are evenly spread over them.
    pub regions: usize,
    /// Number of hubs, at least one for each region. Every hub stores everything and peers with all others.
    pub hubs: usize,
    /// Number of sites.
    pub sites: usize,
    /// Number of nodes at each site. They peer with each other.
    pub nodes_per_site: usize,
    /// Number of machines at each site.
    pub machines: usize,
    /// Number of operators' events in the scope of each site before the run starts.
    pub history: usize,
    /// Whether all hubs start with the earlier events. If not, only the first hub has them and the others
    /// fetch them.
    pub hubs_alike: bool,
    /// Duration of the phase with work and faults.
    pub busy_ms: u64,
    /// Deadline for the fleet to converge after the last fault.
    pub settle_ms: u64,
    /// Interval between checks of properties during the phase with work and faults.
    pub step_ms: u64,
    /// Properties of connections.
    pub links: ScenarioLinks,
    /// Writes of operators and sites.
    pub work: ScenarioWorkload,
    /// Simulated faults.
    pub faults: ScenarioFaults,
}

/// Properties of each kind of connection in a scenario.
#[derive(Debug, Clone)]
pub struct ScenarioLinks {
    /// Connections between nodes of one site, and between hubs of one region.
    pub within_region: LinkProperties,
    /// Connections between hubs of different regions.
    pub between_regions: LinkProperties,
    /// Connections between edges and hubs.
    pub edges: LinkProperties,
    /// Idle timeout, after which a silent connection ends.
    pub idle_timeout_ms: u64,
}

/// Properties of one kind of connection.
#[derive(Debug, Clone)]
pub struct LinkProperties {
    /// Time from one end to the other, drawn once for each connection.
    pub latency_ms: Range<u64>,
    /// Largest addition to the latency of a frame.
    pub jitter_ms: u64,
    /// Capacity of the connection.
    pub rate: Rate,
}

/// Capacity of connections.
#[derive(Debug, Clone)]
pub enum Rate {
    /// Bytes per second in each direction.
    Constant(u64),
    /// The capacity of one of these recordings, starting at a random time.
    Recorded(Vec<Recording>),
}

/// The recorded capacity of a link.
#[derive(Debug, Clone)]
pub struct Recording {
    /// Capacity from the dialling node.
    pub up: Arc<Capacity>,
    /// Capacity to the dialling node.
    pub down: Arc<Capacity>,
}

/// Workload of a scenario, as mean times between writes. 0 means never.
#[derive(Debug, Clone, Default)]
pub struct ScenarioWorkload {
    /// Interval between writes of operators, at any hub.
    pub operator_every_ms: u64,
    /// Interval between writes of sites, at any of their nodes.
    pub site_every_ms: u64,
    /// Interval between checkpoints of documents that a site writes about itself.
    pub checkpoint_every_ms: u64,
    /// Policy by which sites write checkpoints, as edges do. `None` keeps all history.
    pub history: Option<CheckpointPolicy>,
    /// Policy by which nodes of sites fence their old writer epochs, as edges do. `None` fences none.
    pub boots: Option<EpochFencePolicy>,
    /// Interval between events that a site signs without authorisation.
    pub void_every_ms: u64,
    /// Maximum number of events in one burst of operator writes.
    pub burst_max: u64,
    /// Interval between changes of machines, each written by a node of its site.
    pub machine_every_ms: u64,
    /// Sampling interval: the propagation to all hubs is measured for one in this many machine changes. 0 measures
    /// none.
    pub machines_per_followed: u64,
    /// Times at which an operator changes a profile that every site replicates. Its propagation to all nodes is
    /// measured.
    pub policies_ms: Vec<u64>,
    /// Time at which writing ends, if before the faults do.
    pub until_ms: Option<u64>,
}

/// Faults of a scenario, mostly as mean times between them. 0 means never.
#[derive(Debug, Clone, Default)]
pub struct ScenarioFaults {
    /// Interval between broken connections.
    pub break_every_ms: u64,
    /// Interval between partitions.
    pub partition_every_ms: u64,
    /// Interval between partitions of a whole region from the others.
    pub region_partition_every_ms: u64,
    /// Duration of a partition.
    pub partition_ms: u64,
    /// Interval between crashes. The node restarts with its durable data.
    pub crash_every_ms: u64,
    /// Interval between failures of hubs.
    pub hub_failure_every_ms: u64,
    /// Duration of a hub's failure.
    pub hub_failure_ms: u64,
    /// Interval between restarts from an older image of the disk.
    pub rollback_every_ms: u64,
    /// Number of disks that are copied and started as a second node with an equal key.
    pub copies: usize,
    /// Connections out of a thousand that lose, repeat, delay or damage frames.
    pub faulty_links_per_mille: u64,
    /// Affected frames out of a thousand on such a connection.
    pub faulty_frames_per_mille: u64,
    /// Largest deviation of clocks, in either direction.
    pub skew_ms: u64,
    /// Interval between cuts by an operator.
    pub cut_every_ms: u64,
    /// A single outage of all edges.
    pub outage: Option<Outage>,
    /// Failures of disks.
    pub disks: Option<DiskFaults>,
    /// Time at which the authority revokes a stolen key of the first site, which a thief uses. `None` means
    /// no theft.
    pub stolen_key_revoked_ms: Option<u64>,
}

/// Simulated disk failures. A node whose disk fails loses power and restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskFaults {
    /// Rates of failing calls.
    pub rates: FailureRates,
    /// Mean time between full disks. 0 stands for never.
    pub fill_every_ms: u64,
    /// Duration for which a disk is full.
    pub full_ms: u64,
    /// Mean time between damaged records. 0 stands for never.
    pub rot_every_ms: u64,
}

/// An outage in which all sites lose their links to hubs, and regain them one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// Start of the outage.
    pub at_ms: u64,
    /// Duration for which no site has a link.
    pub down_ms: u64,
    /// Period after that in which all sites regain their links.
    pub return_ms: u64,
}

impl Scenario {
    /// Returns a small fleet at work on good links, without faults.
    pub fn calm(hubs: usize, sites: usize) -> Self {
        let link = LinkProperties { latency_ms: 5..60, jitter_ms: 10, rate: Rate::Constant(10_000_000) };
        Self {
            name: "calm".into(),
            regions: 1,
            hubs,
            sites,
            nodes_per_site: 1,
            machines: 3,
            history: 0,
            hubs_alike: false,
            busy_ms: 20_000,
            settle_ms: 60_000,
            step_ms: 1_000,
            links: ScenarioLinks {
                within_region: link.clone(),
                between_regions: link.clone(),
                edges: link,
                idle_timeout_ms: 15_000,
            },
            work: ScenarioWorkload {
                operator_every_ms: 400,
                site_every_ms: 300,
                void_every_ms: 5_000,
                burst_max: 8,
                ..ScenarioWorkload::default()
            },
            faults: ScenarioFaults::default(),
        }
    }

    /// Returns twenty nodes with every kind of fault.
    pub fn storm() -> Self {
        let mut scenario = Self::calm(3, 15);
        scenario.name = "storm".into();
        scenario.busy_ms = 60_000;
        scenario.settle_ms = 180_000;
        scenario.work.boots = Some(EpochFencePolicy { boots_max: 1, boots_kept: 1 });
        scenario.faults = ScenarioFaults {
            break_every_ms: 1_500,
            partition_every_ms: 12_000,
            partition_ms: 25_000,
            crash_every_ms: 4_000,
            rollback_every_ms: 15_000,
            copies: 2,
            faulty_links_per_mille: 200,
            faulty_frames_per_mille: 40,
            skew_ms: 3_600_000,
            cut_every_ms: 20_000,
            ..ScenarioFaults::default()
        };
        scenario
    }

    /// Returns the storm with sites of three nodes each, which peer with each other and write checkpoints.
    pub fn several_nodes() -> Self {
        let mut scenario = Self::storm();
        scenario.name = "several_nodes".into();
        (scenario.sites, scenario.nodes_per_site) = (5, 3);
        scenario.work.checkpoint_every_ms = 1_500;
        scenario.work.history = Some(CheckpointPolicy { events_max: 6, bytes_max: 16 << 10 });
        scenario
    }

    /// Returns twenty nodes whose disks fail in every way, beside crashes, broken links and partitions.
    pub fn failing_disks() -> Self {
        let mut scenario = Self::several_nodes();
        scenario.name = "failing_disks".into();
        // Rolled-back and cloned disks would make the checkers tolerate losses that must not happen here.
        (scenario.faults.rollback_every_ms, scenario.faults.copies) = (0, 0);
        scenario.faults.crash_every_ms = 8_000;
        scenario.faults.disks = Some(DiskFaults {
            rates: FailureRates { writes: 500, flushes: 1_000, reads: 200 },
            fill_every_ms: 10_000,
            full_ms: 5_000,
            rot_every_ms: 3_000,
        });
        scenario
    }

    /// Returns a storm in which a thief signs with a stolen key, before and after its revocation.
    pub fn stolen_key() -> Self {
        let mut scenario = Self::storm();
        scenario.name = "stolen_key".into();
        scenario.faults.stolen_key_revoked_ms = Some(scenario.busy_ms / 2);
        scenario
    }

    /// Returns a small fleet with a few faults of each kind, to run with [`super::Churn`].
    pub fn churn() -> Self {
        let mut scenario = Self::calm(3, 3);
        scenario.name = "churn".into();
        (scenario.nodes_per_site, scenario.hubs_alike) = (2, true);
        (scenario.step_ms, scenario.settle_ms) = (250, 180_000);
        scenario.work = ScenarioWorkload {
            operator_every_ms: 700,
            site_every_ms: 350,
            history: Some(CheckpointPolicy { events_max: 4, bytes_max: 16 << 10 }),
            boots: Some(EpochFencePolicy { boots_max: 1, boots_kept: 1 }),
            burst_max: 3,
            ..scenario.work
        };
        scenario.faults = ScenarioFaults {
            break_every_ms: 5_000,
            partition_every_ms: 30_000,
            partition_ms: 10_000,
            crash_every_ms: 8_000,
            skew_ms: 3_600_000,
            ..ScenarioFaults::default()
        };
        scenario
    }

    /// Returns many sites with few faults, to measure the load of a large fleet on one hub.
    pub fn large(sites: usize) -> Self {
        let mut scenario = Self::calm(2, sites);
        scenario.name = "large".into();
        scenario.busy_ms = 20_000;
        scenario.work.site_every_ms = 10;
        scenario.work.burst_max = 2;
        scenario.faults.break_every_ms = 500;
        scenario
    }

    /// Returns the region of a hub, by number.
    pub(crate) fn region_of_hub(&self, hub: usize) -> usize {
        hub * self.regions / self.hubs
    }

    /// Returns the properties of a connection between two nodes. Nodes are numbered with the hubs first.
    pub(crate) fn link_between(&self, a: usize, b: usize) -> &LinkProperties {
        match (a < self.hubs, b < self.hubs) {
            (true, true) if self.region_of_hub(a) != self.region_of_hub(b) => &self.links.between_regions,
            (true, true) | (false, false) => &self.links.within_region,
            (true, false) | (false, true) => &self.links.edges,
        }
    }

    /// Returns the region of a site, by number.
    pub(crate) fn region_of_site(&self, site: usize) -> usize {
        site % self.regions
    }

    /// Returns the hubs of a region.
    pub(crate) fn hubs_of(&self, region: usize) -> Vec<usize> {
        (0..self.hubs).filter(|hub| self.region_of_hub(*hub) == region).collect()
    }
}
