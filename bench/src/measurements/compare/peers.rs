//! Runs the same workload on Driftless, NATS, etcd and kube-apiserver, interleaved: a hub, ten followers, and 1 KB
//! documents.
//!
//! Each system runs as its real processes and is accessed through its public API. One thread drives all clients, which
//! are minimal and parse no documents.

mod columns;
mod etcd;
mod kubernetes;
mod nats;
mod ours;
mod ratios;
mod resources;
mod server;
mod system;
mod work;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use clap::{Args, ValueEnum};

use self::columns::{PeerColumn, PeerRounds};
use self::ours::{DriftlessSystem, WatchedHub};
use self::work::{PeerMetric, PeerPhase, PeerResults, PeerWorkloadSizes, ROWS};
use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::report::{ResultTable, Section};
use crate::rig::disk;

/// The systems and phases that the peer comparison runs.
#[derive(Debug, Clone, Args)]
pub(crate) struct PeerComparison {
    /// Systems to measure, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    systems: Vec<PeerColumn>,
    /// Phases to run, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    phases: Vec<PeerPhase>,
}

impl PeerComparison {
    /// Returns the command line that selects this comparison.
    pub(crate) fn command(&self) -> String {
        format!("peers{}{}", flag("--systems", &self.systems), flag("--phases", &self.phases))
    }

    /// Runs the workload on each system in every round, and reports medians and their ratios.
    pub(crate) fn measure(&self, options: &BenchOptions) -> anyhow::Result<Section> {
        let sizes = PeerWorkloadSizes::of(options);
        let rounds = options.repeat.unwrap_or(options.size(1, 3)).max(1);
        let columns = selected(&self.systems);
        let programs = columns.iter().flat_map(|column| column.programs());
        let versions: BTreeMap<_, _> = programs.map(|name| (*name, server::version(name))).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut seen = PeerRounds::default();
        for round in 0..rounds {
            for &column in &columns {
                let mut phases = selected(&self.phases);
                phases.retain(|phase| column.runs(*phase, round));
                if !phases.is_empty() && column.programs().iter().all(|name| versions[name].is_some()) {
                    let figures = runtime.block_on(run(column, options, column.sizes(sizes), &phases));
                    seen.record(column, figures.context(column.title())?);
                }
            }
        }
        let mut about = format!(
            "a hub and {} followers on one machine and one disk, {} documents of 1 KB; a burst is {} updates by {} writers, or a tenth of that for kube-apiserver; median of {rounds} rounds, but one round for restarts, crashes and kube-apiserver",
            sizes.followers, sizes.documents, sizes.burst, sizes.writers,
        );
        for (name, version) in versions {
            about += "; ";
            about += &version.unwrap_or_else(|| format!("{name} is not on the PATH"));
        }
        let mut section = Section::new("peers", about);
        let titles = columns.iter().map(|column| column.title().to_owned());
        let mut table = ResultTable::new("the same work", titles.collect());
        for (row, name) in ROWS {
            let medians: Vec<_> = columns.iter().map(|column| seen.median(row, *column)).collect();
            if medians.iter().any(Option::is_some) {
                table.row(name, medians);
            }
        }
        section.table(table);
        section.table(ratios::table(&seen));
        for column in [PeerColumn::Driftless, PeerColumn::Strict] {
            if seen.values(PeerMetric::Lost, column).iter().any(|lost| *lost > 0.0) {
                section.fail(format!("{} lost acknowledged writes", column.title()));
            }
        }
        Ok(section)
    }
}

/// Runs one round on a new deployment of a system.
async fn run(
    column: PeerColumn,
    options: &BenchOptions,
    sizes: PeerWorkloadSizes,
    phases: &[PeerPhase],
) -> anyhow::Result<PeerResults> {
    let scratch = options.scratch()?;
    let dir = scratch.path();
    let ours = || DriftlessSystem::new(&options.program()?, dir, column == PeerColumn::Strict);
    match column {
        PeerColumn::Driftless | PeerColumn::Strict => work::run(ours()?, sizes, phases).await,
        PeerColumn::Nats | PeerColumn::NatsFsync => {
            work::run(nats::Nats::new(dir, column == PeerColumn::NatsFsync).await?, sizes, phases).await
        }
        PeerColumn::Watchers => work::run(WatchedHub(ours()?), sizes, phases).await,
        PeerColumn::Etcd => work::run(etcd::Etcd::new(dir).await?, sizes, phases).await,
        PeerColumn::Kubernetes => work::run(kubernetes::KubeApiServer::new(dir).await?, sizes, phases).await,
        PeerColumn::Disk => limits(dir, sizes, phases),
    }
}

/// Measures the disk's lower bound for a system that fsyncs each write at the hub and then at each follower.
fn limits(dir: &Path, sizes: PeerWorkloadSizes, phases: &[PeerPhase]) -> anyhow::Result<PeerResults> {
    let mut figures = vec![];
    if phases.contains(&PeerPhase::Latency) {
        let alone = disk::syncs(dir, 1, sizes.changes, sizes.pause)?;
        let together = disk::syncs(dir, sizes.followers, sizes.changes, sizes.pause)?;
        let both: Samples = alone.iter().zip(&together).map(|(hub, followers)| hub + followers).collect();
        let [alone, together] = [alone, together].map(Samples::from_iter);
        figures.extend([
            (PeerMetric::Acknowledged, alone.median()),
            (PeerMetric::FollowersSync, together.median()),
            (PeerMetric::Everywhere, both.median()),
            (PeerMetric::EverywhereP99, both.percentile(99.0)),
        ]);
    }
    if phases.contains(&PeerPhase::Burst) {
        figures.push((PeerMetric::Rate, Some(disk::appends(dir, sizes.writers, sizes.pause * 20)?)));
    }
    Ok(figures.into_iter().filter_map(|(row, value)| Some((row, value?))).collect())
}

/// Returns the given values in their declared order, or all values if none is given.
fn selected<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| given.is_empty() || given.contains(value)).cloned().collect()
}

fn flag(name: &str, given: &[impl ValueEnum]) -> String {
    let values = given.iter().filter_map(|value| Some(value.to_possible_value()?.get_name().to_owned()));
    if given.is_empty() { String::new() } else { format!(" {name} {}", Vec::from_iter(values).join(",")) }
}
