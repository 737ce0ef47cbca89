//! Compares the embedded store with redb and automerge on the same workload.
//!
//! Every entry is a point-of-sale till with three fields, in one table. redb stores it as JSON and decodes it on each
//! read.

pub(crate) mod memory;
mod merges;
mod operations;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use driftless_store::{Store, Table as StoreTable};
use serde::{Deserialize, Serialize};

use self::operations::{RedbBaseline, load};
use crate::options::BenchOptions;
use crate::report::{ResultTable, Section};

/// Number of writes per transaction while loading a store.
const BATCH: u64 = 64;
const SPACE: &str = "shop";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct BenchTill {
    replicas: u64,
    greeting: String,
    is_open: bool,
}

/// Returns the value of entry `number` in `round`. All fields but one differ between rounds.
fn till(number: u64, round: u64) -> BenchTill {
    let greeting = format!("Good evening from till {}", (number + round) % 1_000);
    BenchTill { replicas: number + round, greeting, is_open: true }
}

fn key(number: u64) -> String {
    format!("{number:07}")
}

fn tills(store: &Store) -> StoreTable<BenchTill> {
    store.space(SPACE).table("tills")
}

/// One measurement of the embedded store at one size, with its baseline if there is one.
struct EmbeddedResult {
    what: String,
    own: f64,
    baseline: Option<f64>,
}

impl EmbeddedResult {
    fn new(what: impl Into<String>, own: f64, baseline: impl Into<Option<f64>>) -> Self {
        Self { what: what.into(), own, baseline: baseline.into() }
    }
}

/// Measures the store at two table sizes, a factor of ten apart.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let entries = options.size(500, 100_000);
    let [small, large] = [entries, entries * 10].map(|entries| at_size(options, entries));
    let columns = [entries, entries * 10]
        .into_iter()
        .flat_map(|entries| [format!("{entries} entries"), "beside".to_owned(), "ratio".to_owned()]);
    let mut table =
        ResultTable::new("one table in one space", columns.chain(["growth".to_owned()]).collect());
    for (small, large) in small?.into_iter().zip(large?) {
        let cells = |row: &EmbeddedResult| {
            [Some(row.own), row.baseline, row.baseline.map(|baseline| row.own / baseline)]
        };
        let values =
            [cells(&small), cells(&large)].into_iter().flatten().chain([Some(large.own / small.own)]);
        let values = values.collect();
        table.row(small.what, values);
    }
    let about = format!(
        "a till with three fields per entry, and writes that return when on disk; get and put are medians of {} rounds",
        options.rounds()
    );
    let mut section = Section::new(options.section("embedded"), about);
    section.table(table);
    Ok(section)
}

fn at_size(options: &BenchOptions, entries: u64) -> anyhow::Result<Vec<EmbeddedResult>> {
    let changes = options.size(100, 10_000);
    let scratch = options.scratch()?;
    let [dir, file, copy, log] = ["store", "redb", "copy", "log"].map(|name| scratch.path().join(name));
    let per_entry = |seconds: f64| seconds * 1e6 / entries as f64;

    let open = |dir: &Path| Store::options().engine(options.store.unwrap_or_default()).open(dir);
    let (store, redb) = (open(&dir)?, RedbBaseline::create(&file)?);
    let loaded = [timed(|| load(&store, 0..entries, 0))?, timed(|| redb.load(entries))?].map(per_entry);
    let mut rows =
        vec![EmbeddedResult::new("load, 64 at a time, beside redb, µs per entry", loaded[0], loaded[1])];
    rows.extend(operations::gets_and_puts(options, &store, &redb, entries)?);

    let started = Instant::now();
    let replica = store.replica(&copy)?;
    let joined = started.elapsed().as_secs_f64();
    rows.push(EmbeddedResult::new("first sync of a new store, µs per entry", per_entry(joined), None));
    rows.push(merges::both_sides(&store, &replica, entries, changes)?);
    rows.push(merges::after_history(&store, &replica, changes)?);
    drop((replica, redb));

    let megabytes = |path: &Path| anyhow::Ok(size(path)? as f64 / 1e6);
    rows.push(EmbeddedResult::new("disk with history, beside redb, MB", megabytes(&dir)?, megabytes(&file)?));
    let trimmed = timed(|| Ok(store.space(SPACE).trim(Duration::ZERO).map(drop)?))?;
    drop(store);
    rows.push(EmbeddedResult::new("trim, µs per entry", per_entry(trimmed), None));
    rows.push(EmbeddedResult::new(
        "disk after trimming, beside redb, MB",
        megabytes(&dir)?,
        megabytes(&file)?,
    ));
    rows.extend(memory::of_scan(&dir, entries)?);
    rows.extend(memory::of_consumer(open(&log)?, &log, entries)?);
    Ok(rows)
}

/// Runs `work` and returns the elapsed seconds.
fn timed(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64())
}

fn size(path: &Path) -> anyhow::Result<u64> {
    if path.is_file() {
        return Ok(path.metadata()?.len());
    }
    let entries = std::fs::read_dir(path).with_context(|| path.display().to_string())?;
    entries.map(|entry| size(&entry?.path())).sum()
}
