//! The commands of the benchmark.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use clap::{Parser, Subcommand};

use crate::measurements::soak::Soak;
use crate::measurements::{
    commits, compare, embedded, flash, hello, join, memory, merge, reopen, replay, resolve, swarm, visible,
    wire,
};
use crate::options::Options;
use crate::report::environment::Environment;
use crate::report::{Section, document, print_environment};
use crate::rig::child;
use crate::virtual_fleet::VirtualFleet;

/// Measures Driftless; docs/BENCHMARKS.md explains the figures.
#[derive(Debug, Parser)]
#[command(name = "driftless-bench", version)]
pub(crate) struct Command {
    #[command(subcommand)]
    what: What,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum What {
    /// The same work for Driftless, NATS with leaf nodes and etcd: time, CPU, bytes, memory, lost writes.
    Peers,
    /// One PATCH and one GET at a hub with 2,000 sites, and the time of each step of the write.
    Write,
    /// Durable commits per second, beside raw fdatasync appends and raw sled.
    Commits,
    /// Events merged per second, bytes per event, share of signatures.
    Merge,
    /// One reconciliation by vectors, rateless IBLT, negentropy and automerge's sync protocol.
    Compare,
    /// The embedded store beside redb and automerge: reads, durable writes, merging, memory, disk.
    Embedded,
    /// Time from a change on a hub until edges show it, over QUIC.
    Visible,
    /// Bytes on the wire per update, alone and in a burst, and for a reconnect without changes.
    Wire,
    /// An empty edge that joins over a link of 50 kbit/s: the order of arrival, the time and the bytes.
    Join,
    /// The greeting between nodes that are in sync, frame by frame.
    Hello,
    /// Many edges on real QUIC in one process against a hub: storms, latencies, memory, bad peers.
    Swarm,
    /// 10,000 edges on real QUIC against a hub: its memory, one change, and a kill of the hub.
    Crowd,
    /// Watchers and readers at a hub with thousands of sites, half of them connected.
    Watchers,
    /// Good and bad changes in waves, over whole edges and in virtual time, while coordinators are killed.
    Rollouts,
    /// The page for operators in Chromium, at a hub with 10,000 sites.
    Page,
    /// The content of a release: over a failing thin link, beside changes of policy, and to 200 edges.
    Content,
    /// 200 clients pull one image from a hub and from docker-registry, in turns.
    Pulls,
    /// Imports of 100,000 stores, an index of 40 MB and 20,000 nodes, and a list of all sites.
    Imports,
    /// Configurations of many sites: resolving, explaining, and the impact of a changed profile.
    Resolve,
    /// Real histories of many writers: convergence of replicas, and automatic merges beside those by people.
    Replay,
    /// Bytes that an edge writes to its disk in a day, per byte of event, and its number of syncs.
    Flash,
    /// Reopening a large store.
    Reopen,
    /// Resident memory of edges, and of a hub per connected edge.
    Memory,
    /// Every measurement in docs/BENCHMARKS.md, soak and fleet included: takes two hours.
    All,
    /// A site whose machines change all month, and its hub, in virtual time on real stores: finds growth.
    Soak(Soak),
    /// A fleet in virtual time, from a scenario file: thousands of sites in one thread.
    Fleet(VirtualFleet),
    /// Write docs/BENCHMARKS.md from the results of runs with --out docs/figures.
    Report {
        /// The directory with the results.
        #[arg(default_value = "docs/figures")]
        results: PathBuf,
        /// The directory for the document; plots go to `figures` in it.
        #[arg(long, value_name = "DIR", default_value = "docs")]
        to: PathBuf,
    },
    /// A child process that another measurement starts.
    #[command(hide = true)]
    Child {
        #[command(subcommand)]
        role: child::Role,
    },
}

impl Command {
    /// Runs the selected measurement, and prints and writes its results.
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let what = match self.what {
            What::Child { role } => return child::run(role),
            What::Report { results, to } => return document::write(&results, &to),
            what => what,
        };
        let options = &self.options;
        if let Some(dir) = &options.out {
            std::fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
        }
        if let What::All = what {
            return all(options);
        }
        if let What::Fleet(fleet) = what {
            return run(&fleet.command(), |options| fleet.measure(options.quick), options);
        }
        if let What::Soak(soak) = what {
            return run(&soak.command(), |options| soak.measure(options), options);
        }
        let mut measured = MEASUREMENTS.into_iter().filter(|(name, _)| what.includes(name));
        measured.try_for_each(|(name, measure)| run(name, measure, options))
    }
}

/// Runs that the document shows besides [`MEASUREMENTS`].
pub(crate) const BESIDES: [&str; 9] = [
    "rollouts --store redb",
    "memory --store redb",
    "flash --store redb",
    "reopen --store redb",
    "soak",
    "soak --store redb",
    "fleet --scenario policy",
    "fleet --scenario outage --history 0,20",
    "fleet --scenario federation",
];

/// Runs besides [`MEASUREMENTS`] in a smoke run.
pub(crate) const BESIDES_QUICK: [&str; 3] = ["flash --store redb", "soak", "fleet"];

/// Runs every measurement in its own process. Memory left by one run then does not distort the next. A failed run
/// does not lose the results of the others.
pub(crate) fn all(options: &Options) -> anyhow::Result<()> {
    ensure!(options.store.is_none(), "all of them measure either store where it matters: leave --store out");
    let besides = options.size(&BESIDES_QUICK[..], &BESIDES[..]);
    let mut failed = vec![];
    for what in MEASUREMENTS.iter().map(|(name, _)| name).chain(besides) {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        if !command.args(what.split(' ')).args(options.arguments()).status()?.success() {
            failed.push(*what);
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

pub(crate) fn run(
    name: &str,
    measure: impl FnOnce(&Options) -> anyhow::Result<Section>,
    options: &Options,
) -> anyhow::Result<()> {
    let environment = Environment::here(&options.root());
    print_environment(&environment);
    let section = measure(options)?;
    section.print();
    // An empty section has no data, so the earlier results stay.
    if let Some(dir) = options.out.as_ref().filter(|_| !section.is_empty()) {
        section.write(dir, &options.command(name), &environment)?;
    }
    section.failed().map_or(Ok(()), |what| bail!("{name}: {what}"))
}

pub(crate) type Measure = fn(&Options) -> anyhow::Result<Section>;

/// Every measurement, by the name of its command.
pub(crate) const MEASUREMENTS: [(&str, Measure); 23] = [
    ("peers", compare::peers::measure),
    ("write", commits::write::measure),
    ("commits", commits::measure),
    ("merge", merge::measure),
    ("compare", compare::measure),
    ("embedded", embedded::measure),
    ("visible", visible::measure),
    ("wire", wire::measure),
    ("join", join::measure),
    ("hello", hello::measure),
    ("swarm", swarm::measure),
    ("crowd", swarm::crowd::measure),
    ("watchers", swarm::watchers::measure),
    ("rollouts", swarm::rollouts::measure),
    ("page", swarm::page::measure),
    ("content", wire::content::measure),
    ("pulls", wire::pulls::measure),
    ("imports", join::imports::measure),
    ("resolve", resolve::measure),
    ("replay", replay::measure),
    ("flash", flash::measure),
    ("reopen", reopen::measure),
    ("memory", memory::measure),
];

impl What {
    fn includes(&self, name: &str) -> bool {
        let only = match self {
            Self::Peers => "peers",
            Self::Write => "write",
            Self::Crowd => "crowd",
            Self::Commits => "commits",
            Self::Merge => "merge",
            Self::Compare => "compare",
            Self::Embedded => "embedded",
            Self::Visible => "visible",
            Self::Wire => "wire",
            Self::Join => "join",
            Self::Hello => "hello",
            Self::Swarm => "swarm",
            Self::Watchers => "watchers",
            Self::Rollouts => "rollouts",
            Self::Page => "page",
            Self::Content => "content",
            Self::Pulls => "pulls",
            Self::Imports => "imports",
            Self::Resolve => "resolve",
            Self::Replay => "replay",
            Self::Flash => "flash",
            Self::Reopen => "reopen",
            Self::Memory => "memory",
            Self::All | Self::Fleet(_) | Self::Soak(_) | Self::Report { .. } | Self::Child { .. } => {
                return false;
            }
        };
        name == only
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(arguments: &str) -> Command {
        let program = ["driftless-bench"].into_iter();
        Command::try_parse_from(program.chain(arguments.split(' '))).expect("arguments of this program")
    }

    #[test]
    fn a_command_runs_the_measurement_of_its_name_and_no_other() {
        for (name, _) in MEASUREMENTS {
            let what = parsed(name).what;
            let run: Vec<&str> =
                MEASUREMENTS.iter().map(|(name, _)| *name).filter(|name| what.includes(name)).collect();
            assert_eq!(run, [name]);
            assert!(!parsed("report results").what.includes(name));
        }
    }

    #[test]
    fn all_runs_commands_of_this_program() {
        for command in BESIDES.into_iter().chain(BESIDES_QUICK) {
            assert!(matches!(
                parsed(command).what,
                What::Rollouts | What::Memory | What::Flash | What::Reopen | What::Soak(_) | What::Fleet(_)
            ));
        }
        assert_eq!(parsed("soak --store redb").options.section("soak"), "soak-redb");
        assert_eq!(parsed("soak --store sled").options.section("soak"), "soak");
    }

    #[test]
    fn a_fleet_says_what_differs_from_its_scenario() {
        let What::Fleet(fleet) = parsed("fleet --scenario outage --history 0,20 --sites 7").what else {
            panic!()
        };
        assert_eq!(fleet.command(), "fleet --scenario outage --sites 7 --history 0,20");
    }

    #[test]
    fn a_section_says_which_command_makes_it_again() {
        let options = parsed("all --quick --edges 7 --out results --edge-dir /dev/shm").options;
        assert_eq!(options.command("wire"), "driftless-bench wire --quick --edge-dir /dev/shm --edges 7");
        assert_eq!(parsed("wire").options.command("wire"), "driftless-bench wire");
        let passed_on = format!("wire {}", options.arguments().join(" "));
        assert_eq!(parsed(&passed_on).options.arguments(), options.arguments());
    }
}
