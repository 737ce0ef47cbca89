//! Time and peak memory of a fresh process that opens a store and reads a whole table or log.

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use driftless_store::{Log, Store};
use serde::{Deserialize, Serialize};

use super::{BATCH, BenchTill, EmbeddedResult, SPACE, till, tills};
use crate::rig::common::run_child;
use crate::rig::process::resident;

/// Result of a full read, as reported by the child process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FullReadCost {
    items: u64,
    seconds: f64,
    /// Growth of peak resident memory since before the store was opened.
    bytes: u64,
}

pub(super) fn of_scan(dir: &Path, entries: u64) -> anyhow::Result<[EmbeddedResult; 2]> {
    rows("scan", run_child(["scan".as_ref(), dir.as_os_str()])?, entries)
}

pub(super) fn of_consumer(store: Store, dir: &Path, events: u64) -> anyhow::Result<[EmbeddedResult; 2]> {
    let (space, log) = (store.space(SPACE), log(&store));
    for first in (0..events).step_by(BATCH as usize) {
        let batch = first..events.min(first + BATCH);
        space.transact("", |tx| batch.clone().try_for_each(|number| tx.append(&log, &till(number, 0))))?;
    }
    drop((space, log, store));
    rows("consumer of as many events", run_child(["consume".as_ref(), dir.as_os_str()])?, events)
}

fn rows(what: &str, cost: FullReadCost, items: u64) -> anyhow::Result<[EmbeddedResult; 2]> {
    ensure!(cost.items == items, "{what}: {} of {items} were read", cost.items);
    Ok([
        EmbeddedResult::new(format!("{what}, µs for each"), cost.seconds * 1e6 / items as f64, None),
        EmbeddedResult::new(format!("{what}, peak memory, MB"), cost.bytes as f64 / 1e6, None),
    ])
}

/// Opens the store and measures a scan of every entry.
pub(crate) fn scan(dir: &Path) -> anyhow::Result<FullReadCost> {
    cost(dir, |store| Ok(tills(store).range(..).try_fold(0, |count, entry| entry.map(|_| count + 1))?))
}

/// Opens the store and measures a consumer that sums the log's events, grouped by a field with 1,000 distinct values.
pub(crate) fn consume(dir: &Path) -> anyhow::Result<FullReadCost> {
    cost(dir, |store| {
        let sums = log(store).consumer::<u64>("sums");
        Ok(sums
            .catch_up(|sums, event| sums.upsert(&event.value.greeting, |sum| *sum += event.value.replicas))?)
    })
}

fn cost(dir: &Path, read: impl FnOnce(&Store) -> anyhow::Result<u64>) -> anyhow::Result<FullReadCost> {
    let (before, started) = (resident(std::process::id())?.total, Instant::now());
    let store = Store::open(dir)?;
    let items = read(&store)?;
    let seconds = started.elapsed().as_secs_f64();
    Ok(FullReadCost { items, seconds, bytes: resident(std::process::id())?.peak.saturating_sub(before) })
}

fn log(store: &Store) -> Log<BenchTill> {
    store.space(SPACE).log("changes")
}
