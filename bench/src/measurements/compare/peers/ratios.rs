//! Ratios between the systems of one run, which depend less on the machine than times do, and their targets.

use super::columns::PeerColumn::{
    self, Disk, Driftless, Etcd, Kubernetes, Nats, NatsFsync, Strict, Watchers,
};
use super::columns::PeerRounds;
use super::work::PeerMetric::{self, Everywhere, EverywhereP99, FollowerCpu, HubCpu, Rate};
use crate::report::ResultTable;
use crate::report::samples::Samples;

/// Name, metric, numerator and denominator, and target. A rate's target is a minimum, and any other a maximum.
const RATIOS: [(&str, PeerMetric, [PeerColumn; 2], Option<f64>); 11] = [
    ("one change, to NATS with fsync", Everywhere, [Driftless, NatsFsync], Some(1.0)),
    ("one change, p99, to NATS with fsync", EverywhereP99, [Driftless, NatsFsync], Some(1.0)),
    ("one change, strict, to NATS with fsync", Everywhere, [Strict, NatsFsync], Some(1.4)),
    ("one change, strict, p99, to NATS with fsync", EverywhereP99, [Strict, NatsFsync], Some(1.4)),
    ("one change, to the disk alone", Everywhere, [Driftless, Disk], Some(2.5)),
    ("burst rate, to etcd", Rate, [Driftless, Etcd], Some(0.4)),
    ("hub CPU per update, to etcd", HubCpu, [Driftless, Etcd], Some(1.5)),
    ("follower CPU per update, to NATS without fsync", FollowerCpu, [Driftless, Nats], Some(2.0)),
    ("watchers, one change, to etcd", Everywhere, [Watchers, Etcd], None),
    ("watchers, burst rate, to etcd", Rate, [Watchers, Etcd], None),
    ("watchers, hub CPU per update, to kube-apiserver", HubCpu, [Watchers, Kubernetes], None),
];

/// Returns the ratios of which both systems were measured.
pub(super) fn table(seen: &PeerRounds) -> ResultTable {
    let columns = ["ratio", "lowest round", "highest round", "at most", "at least"];
    let mut table =
        ResultTable::new("ratios of medians, and their targets", columns.map(str::to_owned).into());
    for (name, metric, columns, target) in RATIOS {
        if let Some(ratios) = ratios(seen, metric, columns) {
            let bounds = if metric == Rate { [None, target] } else { [target, None] };
            table.row(name, ratios.map(Some).into_iter().chain(bounds).collect());
        }
    }
    table
}

/// Returns the ratio of the medians, and the lowest and highest ratio within one round.
fn ratios(seen: &PeerRounds, metric: PeerMetric, [ours, theirs]: [PeerColumn; 2]) -> Option<[f64; 3]> {
    let pairs = seen.values(metric, ours).iter().zip(seen.values(metric, theirs));
    let rounds: Samples = pairs.map(|(ours, theirs)| ours / theirs).collect();
    Some([seen.median(metric, ours)? / seen.median(metric, theirs)?, rounds.min()?, rounds.max()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_divides_medians_and_its_range_pairs_rounds() {
        let mut seen = PeerRounds::default();
        for (ours, theirs) in [(2.0, 8.0), (6.0, 2.0), (3.0, 4.0)] {
            seen.record(Driftless, vec![(Rate, ours)]);
            seen.record(Etcd, vec![(Rate, theirs)]);
        }
        assert_eq!(ratios(&seen, Rate, [Driftless, Etcd]), Some([0.75, 0.25, 3.0]));
        assert_eq!(ratios(&seen, Rate, [Driftless, Nats]), None);
    }
}
