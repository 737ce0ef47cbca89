//! Long runs of the simulator.
//!
//! `DRIFTLESS_SEEDS` sets the number of seeds for each scenario, and `DRIFTLESS_SEED` repeats one. `DRIFTLESS_SITES`
//! sets the size of the large fleet. `tests/seeds.txt` lists regression seeds, which always run in the second test
//! tier. The constants below are that tier's numbers. The first tier runs one seed of each scenario, and `.ci/long`
//! hundreds.
#![cfg(feature = "sim")]
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use driftless_core::testing::is_second_tier;
use driftless_sync::sim::{Churn, Scenario, SimulationFailure, SimulationReport, run, run_with_churn};

/// The default number of seeds for each scenario.
const SEEDS: u64 = 50;
/// The default number of seeds with failing disks. These runs read everything back, and take about five times as
/// long.
const SEEDS_WITH_FAILING_DISKS: u64 = 10;
/// The default number of seeds for the storm with a stolen key.
const SEEDS_WITH_A_STOLEN_KEY: u64 = 20;
/// The default number of seeds with churn.
const SEEDS_WITH_CHURN: u64 = 300;
/// The default number of sites in the large fleet.
const SITES: u64 = 2_000;
const FIRST_TIER_SITES: u64 = 50;

type SimulationOutcome = Result<SimulationReport, SimulationFailure>;

#[test]
fn storm() {
    let reports = each_seed(&Scenario::storm(), SEEDS);
    assert!(reports.iter().all(|report| report.acknowledged > 100));
}

#[test]
fn several_nodes() {
    let reports = each_seed(&Scenario::several_nodes(), SEEDS);
    assert!(reports.iter().any(|report| report.totals.checkpoints > 0));
}

#[test]
fn stolen_key() {
    let reports = each_seed(&Scenario::stolen_key(), SEEDS_WITH_A_STOLEN_KEY);
    assert!(reports.iter().all(|report| report.totals.stolen > 0));
}

#[test]
fn failing_disks() {
    let reports = each_seed(&Scenario::failing_disks(), SEEDS_WITH_FAILING_DISKS);
    let mut met = BTreeMap::new();
    for (fault, count) in reports.iter().flat_map(|report| &report.disk_faults) {
        *met.entry(*fault).or_insert(0) += count;
    }
    let told: Vec<String> = met.iter().map(|(fault, count)| format!("{count} {fault}")).collect();
    eprintln!("{} runs: {}", reports.len(), told.join(", "));
    let missed = met.iter().find(|(_, count)| **count == 0);
    assert!(is_one_seed() || missed.is_none(), "no run met {missed:?}");
}

#[test]
fn churn() {
    let scenario = Scenario::churn();
    let reports = each_run(&scenario.name, SEEDS_WITH_CHURN, |seed| {
        run_with_churn(&scenario, &Churn::drawn(seed), seed)
    });
    let mut met = BTreeMap::new();
    for (fault, count) in reports.iter().flat_map(|report| &report.totals.faults) {
        *met.entry(*fault).or_insert(0) += count;
    }
    eprintln!("{} runs: {met:?}", reports.len());
    let kinds = [
        "failed paths",
        "one-way paths",
        "lines of hubs",
        "changes of interest",
        "restored snapshots",
        "emptied disks",
        "copied disks",
        "forked nodes",
        "new nodes",
        "new hubs",
        "revoked nodes",
        "closed sites",
        "upgrades",
        "events of a newer schema",
    ];
    let missed = kinds.into_iter().find(|kind| !met.contains_key(kind));
    assert!(is_one_seed() || missed.is_none(), "no run met {missed:?}");
}

#[test]
fn large() {
    let default = if is_second_tier() { SITES } else { FIRST_TIER_SITES };
    let sites = from_environment("DRIFTLESS_SITES").unwrap_or(default) as usize;
    let seed = from_environment("DRIFTLESS_SEED").unwrap_or(1);
    let report = run(&Scenario::large(sites), seed).unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!(report.nodes, sites + 2);
}

fn each_seed(scenario: &Scenario, seeds: u64) -> Vec<SimulationReport> {
    each_run(&scenario.name, seeds, |seed| run(scenario, seed))
}

/// Runs the regression seeds and the new ones. The test fails with a list of all failing seeds.
fn each_run(name: &str, seeds: u64, run: impl Fn(u64) -> SimulationOutcome + Sync) -> Vec<SimulationReport> {
    let seeds: Vec<u64> = match from_environment("DRIFTLESS_SEED") {
        Some(seed) => vec![seed],
        None if is_one_seed() => vec![0],
        None => {
            let count = from_environment("DRIFTLESS_SEEDS").unwrap_or(seeds);
            regression_seeds(name).chain(0..count).collect()
        }
    };
    let mut reports = vec![];
    let mut failures = vec![];
    for outcome in run_all(&seeds, run) {
        match outcome {
            Ok(report) => reports.push(report),
            Err(failure) => failures.push(failure.to_string()),
        }
    }
    assert!(failures.is_empty(), "{} of the seeds fail:\n{}", failures.len(), failures.join("\n"));
    reports
}

/// Runs every seed, one at a time on each processor. Runs share no state, so they do not affect each other.
fn run_all(seeds: &[u64], run: impl Fn(u64) -> SimulationOutcome + Sync) -> Vec<SimulationOutcome> {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let next = AtomicUsize::new(0);
    let work = || {
        let mut outcomes = vec![];
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            outcomes.push(run(*seed));
        }
        outcomes
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a run does not panic")).collect()
    })
}

/// Returns the seeds of a scenario in `tests/seeds.txt`. Each line has the scenario, the seed and the fault that it
/// found.
fn regression_seeds(scenario: &str) -> impl Iterator<Item = u64> {
    include_str!("../../tests/seeds.txt").lines().filter(|line| !line.starts_with('#')).filter_map(
        move |line| {
            let mut words = line.split_whitespace();
            (words.next()? == scenario).then(|| words.next()?.parse().ok())?
        },
    )
}

/// Returns whether each scenario runs only once, which cannot meet every kind of fault.
fn is_one_seed() -> bool {
    from_environment("DRIFTLESS_SEED").is_some()
        || !(is_second_tier() || from_environment("DRIFTLESS_SEEDS").is_some())
}

fn from_environment(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} has to be a number, not {value:?}")))
}
