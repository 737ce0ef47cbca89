//! Time and memory to reopen a store that contains the events of many sites.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{ChangeRequest, DocumentWrite, LabelSelector, Replica};
use driftless_core::store::{CompactionStatus, DiskOptions, DiskStore, MemoryStore, ScanOrder, Store as _};
use driftless_core::testing;
use serde_json::{Value, json};

use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::report::{ResultTable, Section};
use crate::rig::process::{resident, thread_cpu_seconds};
use crate::rig::progress::ProgressReporter;

/// Number of machines per site. Each report changes all of them, under one signature.
const MACHINES: usize = 10;
/// Number of reports per site. It is fixed, so that fleets of every size have the same number of events per document.
const REPORTS: usize = 100;
/// Index of the hub's test key. Sites use the following indices.
const HUB: u16 = 1;
const MIB: f64 = (1 << 20) as f64;

/// Fills stores of several sizes, and opens each in fresh processes.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let sizes = options.size(vec![2_000], vec![100_000, 1_000_000]);
    let about = format!(
        "sites of {MACHINES} machines that reported {REPORTS} times, {MACHINES} events under one signature each time, in as many sites as make so many events; each opened by a new process, files in the page cache; median of {}",
        options.rounds(),
    );
    let mut keys_per_event = ResultTable::new(
        "keys in the store per event, of stores that differ only in the number of sites",
        ["events", "keys per event", "of these log", "of these documents and indexes"]
            .map(str::to_owned)
            .into(),
    );
    let mut section = Section::new(options.section("reopen"), about);
    for events in sizes {
        let scratch = options.scratch()?;
        let dir = scratch.path().join("store");
        let sites = (events / (REPORTS * MACHINES)).max(1);
        let filled = fill(&dir, &options.disk(), sites)?;
        let what = format!("{} events", filled.events);
        let opened =
            (0..options.rounds()).map(|_| open_in_child(&dir)).collect::<anyhow::Result<Vec<_>>>()?;
        let observed = |name: &str, unit: f64| -> anyhow::Result<Samples> {
            let value = |found: &Value| found[name].as_f64().with_context(|| format!("{name} in {found}"));
            opened.iter().map(|found| Ok(value(found)? / unit)).collect()
        };
        section.figure(format!("{what}: merged into the store"), filled.rate, "events/s");
        section.figure(format!("{what}: CPU of merging"), filled.cpu, "µs/event");
        section.figure(format!("{what}: resident after merging"), filled.resident / MIB, "MiB");
        section.rounds(format!("{what}: open"), &observed("open_ms", 1.0)?, "ms");
        section.rounds(format!("{what}: of that the store"), &observed("store_ms", 1.0)?, "ms");
        section.rounds(format!("{what}: first read after that"), &observed("read_ms", 1.0)?, "ms");
        section.rounds(format!("{what}: listing all machines, each read"), &observed("list_ms", 1.0)?, "ms");
        section.rounds(format!("{what}: resident once open"), &observed("resident", MIB)?, "MiB");
        let ((keys, live_bytes), log, count) = (records(&dir)?, filled.log_keys as f64, filled.events as f64);
        section.figure(format!("{what}: keys in the store per event"), keys / count, "");
        keys_per_event.row(
            format!("{sites} sites"),
            [count, keys / count, log / count, (keys - log) / count].map(Some).into(),
        );
        section.figure(
            format!("{what}: bytes of records per event"),
            filled.record_bytes / filled.events as f64,
            "B",
        );
        section.figure(format!("{what}: on disk"), filled.disk_bytes / MIB, "MiB");
        section.figure(
            format!("{what}: on disk / live keys and values"),
            filled.disk_bytes / live_bytes,
            "x",
        );
        let rewritten = rewrite(&dir)?;
        section.figure(format!("{what}: written anew, on disk"), rewritten.disk_bytes / MIB, "MiB");
        section.figure(format!("{what}: writing anew, all steps"), rewritten.steps_ms.iter().sum(), "ms");
        section.figure(format!("{what}: writing anew, steps"), rewritten.steps_ms.len() as f64, "");
        let longest = rewritten.steps_ms.iter().copied().fold(0.0, f64::max);
        section.figure(format!("{what}: writing anew, longest step"), longest, "ms");
    }
    section.table(keys_per_event);
    Ok(section)
}

/// Step durations and resulting size of a full store rewrite (compaction).
struct RewriteCost {
    /// Duration of each step, during which the writer thread would be blocked.
    steps_ms: Vec<f64>,
    disk_bytes: f64,
}

fn rewrite(dir: &Path) -> anyhow::Result<RewriteCost> {
    let mut store = DiskStore::open(dir, DiskOptions::default())?;
    let mut steps_ms = vec![];
    let mut outcome = CompactionStatus::UnderWay;
    while outcome == CompactionStatus::UnderWay {
        let started = Instant::now();
        outcome = store.rewrite(true)?;
        steps_ms.push(milliseconds(started));
    }
    Ok(RewriteCost { steps_ms, disk_bytes: store.space().disk_bytes as f64 })
}

/// Opens a store in this process and returns its timings and memory as JSON. Runs in a child process.
pub(crate) fn open(dir: &Path) -> anyhow::Result<Value> {
    let started = Instant::now();
    let store = DiskStore::open(dir, DiskOptions::default())?;
    let store_ms = milliseconds(started);
    let replica = testing::open(store, HUB, 2);
    let open_ms = milliseconds(started);
    let started = Instant::now();
    let found = replica.get(&machine(0, 0))?;
    let read_ms = milliseconds(started);
    ensure!(found.is_some(), "the first machine is there");
    let bytes = resident(std::process::id())?.total;
    let started = Instant::now();
    let listed = replica.list(Kind::Machine, None, &LabelSelector::new())?.len();
    let list_ms = milliseconds(started);
    Ok(json!({
        "store_ms": store_ms, "open_ms": open_ms, "read_ms": read_ms, "list_ms": list_ms, "listed": listed,
        "resident": bytes, "position": replica.position(),
    }))
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Runs [`open`] in a separate process.
fn open_in_child(dir: &Path) -> anyhow::Result<Value> {
    crate::rig::common::run_child(["reopen".as_ref(), dir.as_os_str()])
}

/// Throughput and resource use of filling a store.
struct FillStats {
    events: u64,
    rate: f64,
    /// Microseconds of this thread's CPU time per event.
    cpu: f64,
    record_bytes: f64,
    log_keys: usize,
    resident: f64,
    disk_bytes: f64,
}

/// An in-memory site replica that generates reports for the hub.
struct ReportingSite {
    number: usize,
    scope: Scope,
    replica: Replica<MemoryStore>,
    /// Position in the site's log up to which records have been delivered to the hub.
    delivered: u64,
}

/// Fills a hub's store: the sites take turns reporting all their machines, until each has sent `REPORTS` reports.
fn fill(dir: &Path, options: &DiskOptions, sites: usize) -> anyhow::Result<FillStats> {
    let names: Vec<String> = (0..sites).map(crate::rig::fleet::site).collect();
    let keys = HUB + 1..;
    let members: Vec<_> = names.iter().zip(keys).map(|(site, key)| ("default", site.as_str(), key)).collect();
    let enrolled = testing::enrolled(&[("hub-1", HUB)], &members);
    let mut hub = testing::open(DiskStore::open(dir, options.clone())?, HUB, 1);
    testing::carry(&enrolled, &mut hub);
    let mut reporters =
        (0..sites).map(|site| ReportingSite::new(site, &enrolled)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut progress = ProgressReporter::new(format!("reopen, reports of {sites} sites"), REPORTS as u64);
    let mut record_bytes = 0;
    let mut merging = 0.0;
    let mut cpu = 0.0;
    let before = hub.position();
    for round in 0..REPORTS {
        progress.at(round as u64);
        for reporters in reporters.chunks_mut(REPORTS_PER_COMMIT) {
            let mut records = vec![];
            for reporter in reporters {
                records.extend(reporter.report(round)?);
            }
            record_bytes += records.iter().map(|record| record.len()).sum::<usize>();
            let started = Instant::now();
            let cpu_before = thread_cpu_seconds();
            let merged = hub.merge(&records)?;
            hub.commit()?;
            merging += started.elapsed().as_secs_f64();
            cpu += thread_cpu_seconds() - cpu_before;
            ensure!(merged.wanted.is_empty() && merged.refused.is_empty(), "reports can be taken");
        }
    }
    let taken = hub.position() - before;
    let resident = resident(std::process::id())?.total as f64;
    hub.flush_to_segments()?;
    hub.flush_store()?;
    let mut log_keys = 0;
    hub.store().scan(b"r", b"s", ScanOrder::Ascending, &mut |_, _| {
        log_keys += 1;
        ControlFlow::Continue(())
    })?;
    Ok(FillStats {
        events: hub.position(),
        rate: taken as f64 / merging,
        cpu: cpu * 1e6 / taken as f64,
        record_bytes: record_bytes as f64,
        log_keys,
        resident,
        disk_bytes: hub.store().space().disk_bytes as f64,
    })
}

/// Number of site reports that the hub commits with one fsync.
const REPORTS_PER_COMMIT: usize = 16;

impl ReportingSite {
    fn new(number: usize, enrolled: &Replica<MemoryStore>) -> anyhow::Result<Self> {
        let scope = machine(number, 0).scope();
        let key = HUB + 1 + u16::try_from(number)?;
        let mut replica = testing::open(MemoryStore::new(), key, 1);
        for scope in [&Scope::fleet(), &scope] {
            let records: Vec<_> =
                enrolled.log(scope, 0, usize::MAX)?.entries.into_iter().map(|entry| entry.bytes).collect();
            replica.merge(&records)?;
        }
        replica.commit()?;
        Ok(Self { number, scope, delivered: replica.position(), replica })
    }

    /// Writes a report for all machines, and returns the new log records.
    fn report(&mut self, round: usize) -> anyhow::Result<Vec<std::sync::Arc<[u8]>>> {
        for index in 0..MACHINES {
            let document = machine(self.number, index);
            let change = match round {
                0 => ChangeRequest::Put(inventory(&document, index)),
                _ => ChangeRequest::MergePatch(json!({"spec": {"load": round, "uptimeHours": round * 6}})),
            };
            self.replica.write(DocumentWrite::new(document, change, "site/inventory", 1_700_000_000_000))?;
        }
        self.replica.commit()?;
        let read = self.replica.log(&self.scope, self.delivered, usize::MAX)?;
        self.delivered = read.next;
        Ok(read.entries.into_iter().map(|entry| entry.bytes).collect())
    }
}

fn machine(site: usize, index: usize) -> Document {
    let name = format!("{}.m{index}", crate::rig::fleet::site(site));
    Document::new(Kind::Machine, "default", &name).expect("a valid name")
}

fn inventory(document: &Document, index: usize) -> Value {
    json!({
        "apiVersion": "driftless.dev/v1", "kind": "Machine",
        "metadata": {"name": document.name(), "namespace": "default", "labels": {"role": "worker", "zone": "a"}},
        "spec": {
            "cpu": 8, "memoryBytes": 34_359_738_368_u64, "kernel": "6.8.0-45-generic", "os": "Ubuntu 24.04 LTS",
            "addresses": [format!("10.1.0.{index}")], "load": 0, "uptimeHours": 0,
        },
    })
}

/// Returns the number of records in a store, and the bytes of their keys and values.
fn records(dir: &Path) -> anyhow::Result<(f64, f64)> {
    let store = DiskStore::open(dir, DiskOptions::default())?;
    let mut records = 0;
    store.scan(&[], &[u8::MAX], ScanOrder::Ascending, &mut |_, _| {
        records += 1;
        ControlFlow::Continue(())
    })?;
    Ok((f64::from(records), store.space().live_bytes as f64))
}
