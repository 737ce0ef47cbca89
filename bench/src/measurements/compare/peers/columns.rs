//! The columns of the peer comparison: the part of the workload that each system runs, and its results by round.

use std::collections::BTreeMap;

use super::work::{PeerMetric, PeerPhase, PeerResults, PeerWorkloadSizes};
use crate::report::samples::Samples;

/// A compared system in one configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum PeerColumn {
    /// A hub and edges, which may show a change before their own fsync
    Driftless,
    /// A hub and edges with --read-durability local
    Strict,
    /// NATS with leaf nodes, and its default of one fsync in two minutes
    Nats,
    /// NATS with leaf nodes, and an fsync for each write
    NatsFsync,
    /// A hub with watchers instead of edges
    Watchers,
    /// etcd with watchers
    Etcd,
    /// kube-apiserver on etcd, with a custom resource and watchers
    Kubernetes,
    /// Appends and fsyncs without any server
    Disk,
}

impl PeerColumn {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Driftless => "Driftless",
            Self::Strict => "Driftless, strict",
            Self::Nats => "NATS, not synced",
            Self::NatsFsync => "NATS, synced",
            Self::Watchers => "Driftless, watchers",
            Self::Etcd => "etcd, synced",
            Self::Kubernetes => "kube-apiserver",
            Self::Disk => "the disk alone",
        }
    }

    /// Returns the programs that must be on the `PATH`.
    pub(super) fn programs(self) -> &'static [&'static str] {
        match self {
            Self::Driftless | Self::Strict | Self::Watchers | Self::Disk => &[],
            Self::Nats | Self::NatsFsync => &["nats-server"],
            Self::Etcd => &["etcd"],
            Self::Kubernetes => &["etcd", "kube-apiserver"],
        }
    }

    /// Returns whether the system runs a phase in a round. Slow parts on which no target depends run only once.
    pub(super) fn runs(self, phase: PeerPhase, round: usize) -> bool {
        match phase {
            PeerPhase::Latency | PeerPhase::Burst => round == 0 || self != Self::Kubernetes,
            PeerPhase::Apply => matches!(self, Self::Driftless | Self::Strict),
            PeerPhase::Restarts | PeerPhase::Crash => {
                round == 0 && !matches!(self, Self::Watchers | Self::Kubernetes | Self::Disk)
            }
        }
    }

    /// Returns the system's share of the workload. Those whose p99 enters no ratio time half as many changes.
    pub(super) fn sizes(self, mut sizes: PeerWorkloadSizes) -> PeerWorkloadSizes {
        if !matches!(self, Self::Driftless | Self::Strict | Self::NatsFsync) {
            sizes.changes /= 2;
        }
        if self == Self::Kubernetes {
            sizes.burst /= 10;
        }
        sizes
    }
}

/// The value of each metric and system in each round.
#[derive(Default)]
pub(super) struct PeerRounds(BTreeMap<(PeerMetric, PeerColumn), Vec<f64>>);

impl PeerRounds {
    pub(super) fn record(&mut self, column: PeerColumn, round: PeerResults) {
        for (metric, value) in round {
            self.0.entry((metric, column)).or_default().push(value);
        }
    }

    pub(super) fn values(&self, metric: PeerMetric, column: PeerColumn) -> &[f64] {
        self.0.get(&(metric, column)).map_or(&[], Vec::as_slice)
    }

    pub(super) fn median(&self, metric: PeerMetric, column: PeerColumn) -> Option<f64> {
        self.values(metric, column).iter().copied().collect::<Samples>().median()
    }
}
