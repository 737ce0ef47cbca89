//! Runs the same workload on Driftless, NATS and etcd, interleaved: a hub, ten followers, and 1 KB documents.
//!
//! Each system runs as its real processes and is accessed through its public API. One thread drives all clients.

mod etcd;
mod nats;
mod ours;
mod server;
mod system;
mod work;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;

use self::work::{PeerMetric, PeerResults, PeerWorkloadSizes, ROWS};
use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::report::{ResultTable, Section};
use crate::rig::disk;

/// Column titles: each system, and whether it fsyncs a write before acknowledging it.
const COLUMNS: [&str; 5] =
    ["Driftless, synced", "NATS, not synced", "NATS, synced", "etcd, synced", "the disk alone"];
const NATS: (&str, &str) = ("nats-server", "go install github.com/nats-io/nats-server/v2@latest");
const ETCD: (&str, &str) = ("etcd", "apt-get install etcd-server");

/// Runs the whole workload on each system in every round, and reports medians.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let sizes = PeerWorkloadSizes::of(options);
    let rounds = options.repeat.unwrap_or(options.size(1, 3)).max(1);
    let program = options.program()?;
    let [nats, etcd] = [NATS, ETCD].map(|(name, _)| server::version(name));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut seen: BTreeMap<(PeerMetric, usize), Vec<f64>> = BTreeMap::new();
    for _ in 0..rounds {
        for (column, name) in COLUMNS.iter().enumerate() {
            let scratch = options.scratch()?;
            let dir = scratch.path();
            let figures = match column {
                0 => runtime
                    .block_on(async { work::run(ours::DriftlessSystem::new(&program, dir)?, sizes).await }),
                1 | 2 if nats.is_some() => runtime
                    .block_on(async { work::run(nats::Nats::new(dir, column == 2).await?, sizes).await }),
                3 if etcd.is_some() => {
                    runtime.block_on(async { work::run(etcd::Etcd::new(dir).await?, sizes).await })
                }
                4 => limits(dir, sizes),
                _ => continue,
            };
            for (row, value) in figures.context(*name)? {
                seen.entry((row, column)).or_default().push(value);
            }
        }
    }
    let versions = [(nats, NATS), (etcd, ETCD)].map(|(version, (name, how))| {
        version.unwrap_or_else(|| format!("{name} is not on the PATH, and `{how}` brings it"))
    });
    let about = format!(
        "a hub and {} followers on one machine and one disk, {} documents of 1 KB; a burst is {} updates by {} writers; median of {rounds} rounds; {}",
        sizes.followers,
        sizes.documents,
        sizes.burst,
        sizes.writers,
        versions.join("; ")
    );
    let mut section = Section::new("peers", about);
    let mut table = ResultTable::new("the same work", COLUMNS.map(str::to_owned).into());
    for (row, name) in ROWS {
        let median = |column| seen.get(&(row, column))?.iter().copied().collect::<Samples>().median();
        table.row(name, (0..COLUMNS.len()).map(median).collect());
    }
    section.table(table);
    if seen.get(&(PeerMetric::Lost, 0)).is_some_and(|lost| lost.iter().any(|lost| *lost > 0.0)) {
        section.fail("Driftless lost acknowledged writes".to_owned());
    }
    Ok(section)
}

/// Measures the disk's lower bound for a system that fsyncs each write at the hub and then at each follower.
fn limits(dir: &Path, sizes: PeerWorkloadSizes) -> anyhow::Result<PeerResults> {
    let alone = disk::syncs(dir, 1, sizes.changes, sizes.pause)?;
    let together = disk::syncs(dir, sizes.followers, sizes.changes, sizes.pause)?;
    let both: Samples = alone.iter().zip(&together).map(|(hub, followers)| hub + followers).collect();
    let [alone, together] = [alone, together].map(Samples::from_iter);
    let rate = disk::appends(dir, sizes.writers, sizes.pause * 40)?;
    let figures = [
        (PeerMetric::Acknowledged, alone.median()),
        (PeerMetric::FollowersSync, together.median()),
        (PeerMetric::Everywhere, both.median()),
        (PeerMetric::EverywhereP99, both.percentile(99.0)),
        (PeerMetric::Rate, Some(rate)),
    ];
    Ok(figures.into_iter().filter_map(|(row, value)| Some((row, value?))).collect())
}
