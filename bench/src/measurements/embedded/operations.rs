//! Loading, reading and writing entries, in the embedded store and in redb.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use driftless_store::Store;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use super::{BATCH, BenchTill, EmbeddedResult, SPACE, key, till, tills};
use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::rig::disk::throughput;

const TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("tills");
/// A prime stride that visits all entries in a cache-unfriendly order.
const STRIDE: u64 = 7_919;

/// Writes entries in transactions of [`BATCH`].
pub(super) fn load(store: &Store, numbers: impl Iterator<Item = u64>, round: u64) -> anyhow::Result<()> {
    let (space, tills, mut numbers) = (store.space(SPACE), tills(store), numbers.peekable());
    while numbers.peek().is_some() {
        let batch: Vec<u64> = numbers.by_ref().take(BATCH as usize).collect();
        space.transact("", |tx| {
            batch.iter().try_for_each(|&number| tx.put(&tills, &key(number), &till(number, round)))
        })?;
    }
    Ok(())
}

pub(super) struct RedbBaseline(Database);

impl RedbBaseline {
    pub(super) fn create(file: &Path) -> anyhow::Result<Self> {
        Ok(Self(Database::create(file)?))
    }

    pub(super) fn load(&self, entries: u64) -> anyhow::Result<()> {
        (0..entries)
            .step_by(BATCH as usize)
            .try_for_each(|first| self.put(first..entries.min(first + BATCH), 0))
    }

    fn put(&self, numbers: impl IntoIterator<Item = u64>, round: u64) -> anyhow::Result<()> {
        let transaction = self.0.begin_write()?;
        let mut table = transaction.open_table(TABLE)?;
        for number in numbers {
            table.insert(key(number).as_str(), serde_json::to_vec(&till(number, round))?.as_slice())?;
        }
        drop(table);
        Ok(transaction.commit()?)
    }

    fn get(&self, number: u64) -> anyhow::Result<Option<BenchTill>> {
        let table = self.0.begin_read()?.open_table(TABLE)?;
        let found = table.get(key(number).as_str())?;
        Ok(found.map(|json| serde_json::from_slice(json.value())).transpose()?)
    }
}

/// Times gets and puts across the whole table, alternating between the embedded store and redb.
pub(super) fn gets_and_puts(
    options: &BenchOptions,
    store: &Store,
    redb: &RedbBaseline,
    entries: u64,
) -> anyhow::Result<[EmbeddedResult; 4]> {
    let duration = options.size(Duration::from_millis(50), Duration::from_millis(500));
    let (tills, calls) = (tills(store), AtomicU64::new(1));
    // Returns an entry number, and a round that no earlier put has used.
    let next = || {
        let call = calls.fetch_add(1, Ordering::Relaxed);
        (call * STRIDE % entries, call)
    };
    let found = |till: Option<BenchTill>| {
        ensure!(till.is_some_and(|till| till.is_open), "an entry is missing");
        Ok(())
    };
    let own_get = |_| found(tills.get(&key(next().0))?);
    let redb_get = |_| found(redb.get(next().0)?);
    let own_put = |_| {
        let (number, round) = next();
        Ok(tills.put(&key(number), &till(number, round), "").map(drop)?)
    };
    let redb_put = |_| {
        let (number, round) = next();
        redb.put([number], round)
    };
    let compare = |what: &str, threads: usize, calls: [&(dyn Fn(u64) -> anyhow::Result<()> + Sync); 2]| {
        let mut rounds = [vec![], vec![]];
        for _ in 0..options.rounds() {
            for (call, rounds) in calls.iter().zip(&mut rounds) {
                rounds.push(1e6 / throughput(threads, duration, call)?);
            }
        }
        let [own, beside] = rounds.map(|rounds| rounds.into_iter().collect::<Samples>().median());
        anyhow::Ok(EmbeddedResult::new(format!("{what}, beside redb, µs"), own.context("a round")?, beside))
    };
    store.set_cache_limit(0);
    let uncached = compare("get without the cache of values", 1, [&own_get, &redb_get])?;
    // Match redb's default cache size. redb has had the table cached since loading it.
    store.set_cache_limit(1 << 30);
    (0..entries).try_for_each(|number| found(tills.get(&key(number))?))?;
    Ok([
        uncached,
        compare("get", 1, [&own_get, &redb_get])?,
        compare("durable put, 1 thread", 1, [&own_put, &redb_put])?,
        compare("durable put, 16 threads", 16, [&own_put, &redb_put])?,
    ])
}
