//! Soak test: a site's machines change for a month, to detect unbounded growth in its store and the hub's.
//!
//! The site and the hub run real replicas on real disks, in virtual time. Each minute, the site writes one signed
//! report of the machines that are due, plus any due checkpoints, and the hub merges both. Both nodes then run their
//! idle maintenance.
//!
//! At the end of each day, both stores are closed and a fresh process opens each. The site's node also restarts several
//! times a day.

mod growth_checks;
mod inspection;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use clap::Args;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{ChangeRequest, CheckpointPolicy, DocumentWrite, EpochFencePolicy, Replica};
use driftless_core::store::{CompactionStatus, DiskOptions, DiskStore, Store as _, StoreEngine};
use driftless_core::testing;
use serde_json::{Value, json};

use crate::options::BenchOptions;
use crate::report::plot::{LineSeries, Plot, PlotData, Scale};
use crate::report::{ResultTable, Section};
use crate::rig::process::{resident, written};
use crate::rig::progress::ProgressReporter;
use growth_checks::{SoakLimits, growth_problems};

pub(crate) use inspection::{StoreInspection, inspect};

/// Index of the hub's test key. `SITE` is that of the site's node.
const HUB: u16 = 1;
pub(crate) const SITE: u16 = 2;
/// Minutes between two changes of a machine.
const MINUTES_PER_CHANGE: usize = 10;
pub(crate) const MINUTES_PER_DAY: usize = 24 * 60;
/// Minutes between forced flushes of small remainders of the shared log to segments, as in a daemon.
pub(crate) const MINUTES_PER_FULL_FLUSH: usize = 6 * 60;
/// Maximum number of extra initial changes per machine. Machines get different numbers, so that their checkpoints are
/// staggered.
const CHANGES_BEFORE: usize = 64;
/// Minutes between restarts of the site's node. Each start begins a writer epoch, and the node fences older epochs once
/// there are many. Frequent restarts exercise this within days instead of months.
const MINUTES_PER_START: usize = 180;
/// Start of virtual time, in milliseconds since the Unix epoch.
const BEGIN_MS: u64 = 1_700_000_000_000;
const MIB: f64 = (1 << 20) as f64;

/// Arguments of the `soak` command.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Soak {
    /// Days of virtual time [default: 30, or 2 with --quick]
    #[arg(long)]
    days: Option<usize>,
    /// Number of machines at the site [default: 100, or 20 with --quick]
    #[arg(long)]
    machines: Option<usize>,
}

impl Soak {
    /// Returns the command line that reproduces this run.
    pub(crate) fn command(&self) -> String {
        let given = [("--days", self.days), ("--machines", self.machines)];
        let options = given.into_iter().filter_map(|(option, value)| Some(format!(" {option} {}", value?)));
        format!("soak{}", options.collect::<String>())
    }

    /// Runs the soak test. Unbounded growth is reported in the section and fails the command.
    pub(crate) fn measure(&self, options: &BenchOptions) -> anyhow::Result<Section> {
        let shape = SoakParameters {
            days: self.days.unwrap_or(options.size(2, 30)),
            machines: self.machines.unwrap_or(options.size(20, 100)),
            policy: CheckpointPolicy::default(),
            engine: options.store.unwrap_or_default(),
        };
        ensure!(shape.days > 0 && shape.machines > 0, "at least one day and one machine");
        let scratch = options.scratch()?;
        let soaked = soak(&shape, scratch.path(), inspection::inspect_in_child)?;
        Ok(section(options.section("soak"), &shape, &soaked))
    }
}

/// Parameters of a soak run.
#[derive(Debug, Clone, Copy)]
struct SoakParameters {
    days: usize,
    machines: usize,
    policy: CheckpointPolicy,
    /// Storage engine of both stores.
    engine: StoreEngine,
}

/// Results of a soak run: observations from the end of each day.
#[derive(Debug)]
struct SoakResults {
    days: Vec<SoakDay>,
    /// Mean record bytes per event, as written by the site.
    event_bytes: f64,
}

#[derive(Debug, Clone)]
struct SoakDay {
    /// Events that the site has written since the start.
    events: u64,
    checkpoints: u64,
    site: StoreObservation,
    hub: StoreObservation,
    /// Resident memory of the process that runs both nodes.
    resident: u64,
    /// Bytes that this process passed to the kernel on this day, for both stores.
    written: u64,
}

/// Size and inspection results of the site's or the hub's store at the end of a day.
#[derive(Debug, Clone)]
struct StoreObservation {
    disk_bytes: u64,
    inspection: StoreInspection,
}

/// The site's node or the hub in a soak run: an on-disk replica without a daemon.
struct SoakNode {
    dir: PathBuf,
    key: u16,
    replica: Replica<DiskStore>,
}

impl SoakNode {
    /// Opens the node's replica. `engine` applies only to a new store; an existing one keeps its engine.
    fn open(dir: PathBuf, engine: Option<StoreEngine>, key: u16) -> anyhow::Result<Self> {
        let options = DiskOptions { engine, ..DiskOptions::default() };
        let store = DiskStore::open(&dir, options)?;
        let replica = match key {
            SITE => testing::open_site(store, key, BEGIN_MS),
            _ => testing::open(store, key, 1),
        };
        Ok(Self { dir, key, replica })
    }

    /// Shuts the node down as a daemon would, inspects its store, and reopens it.
    fn restart(
        self,
        inspect: impl Fn(&Path, u16) -> anyhow::Result<StoreInspection>,
    ) -> anyhow::Result<(Self, StoreObservation)> {
        let Self { dir, key, mut replica } = self;
        replica.flush_to_segments()?;
        replica.flush_store()?;
        let disk_bytes = replica.store().space().disk_bytes;
        drop(replica);
        let inspection = inspect(&dir, key)?;
        Ok((Self::open(dir, None, key)?, StoreObservation { disk_bytes, inspection }))
    }
}

fn soak(
    shape: &SoakParameters,
    dir: &Path,
    inspect: impl Fn(&Path, u16) -> anyhow::Result<StoreInspection>,
) -> anyhow::Result<SoakResults> {
    let enrolled = testing::enrolled(&[("hub-1", HUB)], &[("default", &crate::rig::fleet::site(0), SITE)]);
    let mut site = SoakNode::open(dir.join("site"), Some(shape.engine), SITE)?;
    let mut hub = SoakNode::open(dir.join("hub"), Some(shape.engine), HUB)?;
    for node in [&mut site, &mut hub] {
        testing::carry(&enrolled, &mut node.replica);
    }
    let mut month =
        SoakProgress { shape, replicated: site.replica.position(), events: 0, checkpoints: 0, bytes: 0 };
    let mut progress = ProgressReporter::new("soak, days", shape.days as u64);
    let mut days = vec![];
    for day in 0..shape.days {
        let written_before = written(std::process::id())?;
        for minute in 0..MINUTES_PER_DAY {
            if minute > 0 && minute.is_multiple_of(MINUTES_PER_START) {
                site = site.restart(|_, _| Ok(StoreInspection::default()))?.0;
            }
            month.minute(day * MINUTES_PER_DAY + minute, &mut site, &mut hub)?;
        }
        let resident = resident(std::process::id())?.anonymous;
        let written = written(std::process::id())?.since(written_before).syscall_bytes;
        let (restarted, site_store) = site.restart(&inspect)?;
        site = restarted;
        let (restarted, hub_store) = hub.restart(&inspect)?;
        hub = restarted;
        let events = month.events;
        let checkpoints = month.checkpoints;
        days.push(SoakDay { events, checkpoints, site: site_store, hub: hub_store, resident, written });
        progress.at(day as u64 + 1);
    }
    Ok(SoakResults { days, event_bytes: month.bytes as f64 / month.events as f64 })
}

/// Running totals and replication position of a soak run.
struct SoakProgress<'a> {
    shape: &'a SoakParameters,
    /// Position in the site's log up to which the hub has merged it.
    replicated: u64,
    events: u64,
    checkpoints: u64,
    bytes: u64,
}

impl SoakProgress<'_> {
    fn minute(&mut self, minute: usize, site: &mut SoakNode, hub: &mut SoakNode) -> anyhow::Result<()> {
        let now_ms = BEGIN_MS + minute as u64 * 60_000;
        let turn = |machine: &usize| machine % MINUTES_PER_CHANGE == minute % MINUTES_PER_CHANGE;
        let mut changed = vec![];
        let installed = (0..self.shape.machines).filter(|_| minute == 0);
        let installed = installed.flat_map(|index| std::iter::repeat_n(index, index * 37 % CHANGES_BEFORE));
        for (number, index) in installed.chain((0..self.shape.machines).filter(turn)).enumerate() {
            let document = machine(index);
            let change = ChangeRequest::Put(inventory(&document, minute + number));
            site.replica.write(DocumentWrite::new(document.clone(), change, "site/inventory", now_ms))?;
            changed.push(document);
        }
        self.events += changed.len() as u64;
        site.replica.commit()?;
        self.bytes += self.replicate(site, hub)?;
        for document in &changed {
            if site.replica.is_checkpoint_due(document, self.shape.policy)? {
                site.replica.checkpoint(document, now_ms)?;
                self.checkpoints += 1;
            }
        }
        while site.replica.fence_old_epochs(&scope(), EpochFencePolicy::default(), now_ms)? {}
        site.replica.commit()?;
        self.replicate(site, hub)?;
        let whole = minute.is_multiple_of(MINUTES_PER_FULL_FLUSH);
        idle_maintenance(&mut site.replica, whole)?;
        idle_maintenance(&mut hub.replica, whole)
    }

    /// Merges the site's newly committed records into the hub, and returns their size in bytes.
    fn replicate(&mut self, site: &SoakNode, hub: &mut SoakNode) -> anyhow::Result<u64> {
        let read = site.replica.log(&machine(0).scope(), self.replicated, usize::MAX)?;
        let records: Vec<_> = read.entries.into_iter().map(|entry| entry.bytes).collect();
        let merged = hub.replica.merge(&records)?;
        ensure!(merged.wanted.is_empty() && merged.refused.is_empty(), "reports can be taken: {merged:?}");
        hub.replica.commit()?;
        self.replicated = read.next;
        Ok(records.iter().map(|record| record.len() as u64).sum())
    }
}

/// Runs the maintenance of an idle daemon: flushes the shared log to segments and compacts the store. With `whole`, it
/// also flushes small remainders, as a daemon does a few times a day.
pub(crate) fn idle_maintenance(
    replica: &mut Replica<impl driftless_core::store::Store>,
    whole: bool,
) -> anyhow::Result<()> {
    while whole && replica.flush_oldest()? {}
    while replica.flush_when_idle()? {}
    while replica.rewrite_store(false)? == CompactionStatus::UnderWay {}
    Ok(())
}

/// Returns the document name of the site's machine `index`.
pub(crate) fn machine(index: usize) -> Document {
    let name = format!("{}.m{index:03}", crate::rig::fleet::site(0));
    Document::new(Kind::Machine, "default", &name).expect("a valid name")
}

/// Returns the scope of the site's machines.
pub(crate) fn scope() -> Scope {
    machine(0).scope()
}

/// Returns a machine's inventory report. Most of its fields never change.
pub(crate) fn inventory(document: &Document, minute: usize) -> Value {
    json!({
        "apiVersion": "driftless.dev/v1", "kind": "Machine",
        "metadata": {"name": document.name(), "namespace": "default", "labels": {"role": "worker", "zone": "a"}},
        "spec": {
            "cpu": 8, "memoryBytes": 34_359_738_368_u64, "kernel": "6.8.0-45-generic", "os": "Ubuntu 24.04 LTS",
            "addresses": ["10.1.0.7"], "load": minute % 97, "uptimeMinutes": minute,
        },
    })
}

fn section(name: String, shape: &SoakParameters, soaked: &SoakResults) -> Section {
    let about = format!(
        "a site of {} machines, each changed once in {MINUTES_PER_CHANGE} minutes for {} days of virtual time, and a hub; both kept by {}, settled as daemons do; the site's node starts again every {} hours; memory and times of a process that opens the store, files in the page cache",
        shape.machines,
        shape.days,
        shape.engine,
        MINUTES_PER_START / 60,
    );
    let mut section = Section::new(name, about);
    let allowed = SoakLimits::of(shape, soaked);
    let last = soaked.days.last().expect("at least one day");
    section.figure("events", last.events as f64, "");
    section.figure("checkpoints", last.checkpoints as f64, "");
    section.figure("bytes of record per event", soaked.event_bytes, "B");
    section.figure("configured history", allowed.history as f64 / MIB, "MiB");
    type Of = fn(&SoakDay) -> &StoreObservation;
    let stores: [(&str, Of); 2] = [("site", |day| &day.site), ("hub", |day| &day.hub)];
    let mut lines = vec![];
    for (name, of) in stores {
        section.figure(format!("{name}, live state"), of(last).inspection.state_bytes as f64 / MIB, "MiB");
        section.figure(format!("{name}, on disk in the end"), of(last).disk_bytes as f64 / MIB, "MiB");
        section.figure(format!("{name}, allowed"), allowed.disk(of(last)) as f64 / MIB, "MiB");
        section.table(table(name, soaked, of));
        let points = |value: &dyn Fn(&StoreObservation) -> u64| -> Vec<(f64, f64)> {
            let days = soaked.days.iter().zip(1..);
            days.map(|(day, number)| (f64::from(number), value(of(day)) as f64 / MIB)).collect()
        };
        lines
            .push(LineSeries { name: format!("{name}, on disk"), points: points(&|store| store.disk_bytes) });
        lines.push(LineSeries {
            name: format!("{name}, resident once open"),
            points: points(&|store| store.inspection.resident),
        });
        lines.push(LineSeries {
            name: format!("{name}, live"),
            points: points(&|store| store.inspection.live_bytes),
        });
    }
    section.plot(Plot {
        name: "size",
        title: format!("A site of {} machines that change all day, and its hub", shape.machines),
        x: "day".to_owned(),
        y: "MiB".to_owned(),
        y_scale: Scale::Linear,
        content: PlotData::Lines { x_scale: Scale::Linear, series: lines },
    });
    growth_problems(soaked, &allowed).into_iter().for_each(|complaint| section.fail(complaint));
    section
}

fn table(name: &str, soaked: &SoakResults, of: fn(&SoakDay) -> &StoreObservation) -> ResultTable {
    let columns = [
        "events written",
        "events held",
        "on disk, MiB",
        "live, MiB",
        "state, MiB",
        "chains",
        "open, ms",
        "first read, ms",
        "resident once open, MiB",
        "of this process, MiB",
        "written, MiB",
    ];
    let mut table = ResultTable::new(format!("{name}, by day"), columns.map(str::to_owned).into());
    for (number, day) in soaked.days.iter().enumerate() {
        let StoreObservation { disk_bytes, inspection: look } = of(day);
        let values = [
            day.events as f64,
            look.events as f64,
            *disk_bytes as f64 / MIB,
            look.live_bytes as f64 / MIB,
            look.state_bytes as f64 / MIB,
            look.chains as f64,
            look.open_ms,
            look.read_ms,
            look.resident as f64 / MIB,
            day.resident as f64 / MIB,
            day.written as f64 / MIB,
        ];
        table.row(format!("day {}", number + 1), values.into_iter().map(Some).collect());
    }
    table
}
