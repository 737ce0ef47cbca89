//! Durable commits per second, with raw disk appends and raw sled in the same directory as baselines.

pub(crate) mod write;

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use driftless_core::owner::{Commit, Handle};
use driftless_core::replica::Replica;
use driftless_core::store::{DiskOptions, DiskStore, MemoryStore, Store, StoreEngine};
use driftless_core::testing;

use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::samples::Samples;
use crate::rig::disk::{RECORD_BYTES, appends, throughput};
use crate::rig::workload;

/// Number of writers in the concurrent runs.
const WRITERS: usize = 64;
/// Number of profiles that the writers change round-robin.
const PROFILES: usize = 256;

/// A commit method under test: its name, its number of writers, and a function that runs it for a duration and returns
/// commits per second.
type Contender = (&'static str, usize, fn(&Path, usize, Duration) -> anyhow::Result<f64>);

const CONTENDERS: [Contender; 11] = [
    ("raw append + fdatasync", 1, appends),
    ("raw append + fdatasync, one file", WRITERS, appends),
    ("raw sled, insert + flush + sync_data", 1, raw_sled),
    ("raw sled, insert + flush + sync_data", WRITERS, raw_sled),
    ("Driftless on disk", 1, |dir, writers, time| on_disk(StoreEngine::Sled, dir, writers, time)),
    ("Driftless on disk, threads", WRITERS, |dir, writers, time| {
        on_disk(StoreEngine::Sled, dir, writers, time)
    }),
    ("Driftless on disk, tasks", WRITERS, |dir, writers, time| {
        on_disk_from_tasks(StoreEngine::Sled, dir, writers, time)
    }),
    ("Driftless in memory, tasks (no disk: the CPU's share)", WRITERS, in_memory),
    ("Driftless on disk, with redb", 1, |dir, writers, time| on_disk(StoreEngine::Redb, dir, writers, time)),
    ("Driftless on disk, with redb, tasks", WRITERS, |dir, writers, time| {
        on_disk_from_tasks(StoreEngine::Redb, dir, writers, time)
    }),
    ("raw sled, one flush + sync_data for all that wait", WRITERS, raw_sled_group_commit),
];

/// Measures all contenders, interleaving them in each round.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let duration = options.size(Duration::from_millis(300), Duration::from_secs(3));
    let mut rates = vec![vec![]; CONTENDERS.len()];
    for _ in 0..options.rounds() {
        for (contender, rates) in CONTENDERS.iter().zip(&mut rates) {
            let (name, writers, run) = *contender;
            let scratch = options.scratch()?;
            rates.push(run(scratch.path(), writers, duration).with_context(|| name)?);
        }
    }
    let about = format!(
        "one field of one of {PROFILES} profiles of 1 KB per commit, acknowledged when on disk; median of {} rounds of {:.1} s",
        options.rounds(),
        duration.as_secs_f64(),
    );
    let mut section = Section::new("commits", about);
    for ((name, writers, _), rates) in CONTENDERS.iter().zip(&rates) {
        let samples: Samples = rates.iter().copied().collect();
        section.rounds(format!("{name}, {} ", plural(*writers)), &samples, "commits/s");
    }
    let ratio = |over: usize, under: usize| -> Samples {
        rates[over].iter().zip(&rates[under]).map(|(over, under)| over / under).collect()
    };
    section.rounds("Driftless / raw append, 1 writer", &ratio(4, 0), "x");
    section.rounds("Driftless / raw sled, 1 writer", &ratio(4, 2), "x");
    section.rounds("Driftless (threads) / raw append, 64 writers", &ratio(5, 1), "x");
    section.rounds("Driftless (tasks) / raw append, 64 writers", &ratio(6, 1), "x");
    section.rounds("Driftless (tasks) / raw sled, 64 writers", &ratio(6, 3), "x");
    section.rounds("Driftless (tasks) / raw sled with a shared sync, 64 writers", &ratio(6, 10), "x");
    section.rounds("Driftless, 64 writers (tasks) / 1 writer", &ratio(6, 4), "x");
    section.rounds("Driftless with redb / with sled, 1 writer", &ratio(8, 4), "x");
    section.rounds("Driftless (tasks) with redb / with sled, 64 writers", &ratio(9, 6), "x");
    Ok(section)
}

fn plural(writers: usize) -> String {
    if writers == 1 { "1 writer".to_owned() } else { format!("{writers} writers") }
}

fn raw_sled(dir: &Path, writers: usize, duration: Duration) -> anyhow::Result<f64> {
    let sled = sled::Config::new().path(dir).open()?;
    let log = File::open(dir.join("db"))?;
    throughput(writers, duration, |number| {
        sled.insert(number.to_be_bytes(), vec![0x5a; RECORD_BYTES])?;
        sled.flush()?;
        Ok(log.sync_data()?)
    })
}

/// Measures raw sled with group commit: each writer waits for an fsync, by any thread, that began after its own insert.
fn raw_sled_group_commit(dir: &Path, writers: usize, duration: Duration) -> anyhow::Result<f64> {
    let sled = sled::Config::new().path(dir).open()?;
    let log = File::open(dir.join("db"))?;
    let inserted = AtomicU64::new(0);
    // Number of inserts covered by the last fsync.
    let synced = Mutex::new(0);
    throughput(writers, duration, |number| {
        sled.insert(number.to_be_bytes(), vec![0x5a; RECORD_BYTES])?;
        let own = inserted.fetch_add(1, Ordering::SeqCst) + 1;
        let mut synced = synced.lock().unwrap_or_else(PoisonError::into_inner);
        if *synced < own {
            let there = inserted.load(Ordering::SeqCst);
            sled.flush()?;
            log.sync_data()?;
            *synced = there;
        }
        Ok(())
    })
}

/// Opens a hub's replica and writes the profiles.
fn replica<S: Store>(store: S) -> anyhow::Result<Replica<S>> {
    let mut replica = testing::open(store, HUB, 1);
    testing::carry(&testing::enrolled(&[("hub-1", HUB)], &[]), &mut replica);
    for profile in 0..PROFILES {
        replica.write(workload::make(profile))?;
    }
    replica.commit()?;
    Ok(replica)
}

/// Index of the hub's test key.
const HUB: u16 = 1;

fn store(engine: StoreEngine, dir: &Path) -> anyhow::Result<DiskStore> {
    let options = DiskOptions { engine: Some(engine), ..DiskOptions::default() };
    Ok(DiskStore::open(&dir.join("store"), options)?)
}

fn on_disk(engine: StoreEngine, dir: &Path, writers: usize, duration: Duration) -> anyhow::Result<f64> {
    let replica = replica(store(engine, dir)?)?;
    let (handle, owner) = Handle::spawn("owner", || anyhow::Ok(replica))?;
    let rate = throughput(writers, duration, |number| {
        let change = workload::change(number as usize % PROFILES, number + 1);
        handle.write(move |replica| replica.write(change).map(drop))??;
        Ok(())
    });
    drop(handle);
    owner.join()?;
    rate
}

fn on_disk_from_tasks(
    engine: StoreEngine,
    dir: &Path,
    writers: usize,
    duration: Duration,
) -> anyhow::Result<f64> {
    from_tasks(replica(store(engine, dir)?)?, writers, duration)
}

fn in_memory(_: &Path, writers: usize, duration: Duration) -> anyhow::Result<f64> {
    from_tasks(replica(MemoryStore::new())?, writers, duration)
}

/// Measures commits per second as the API issues them: each writer is an async task that awaits its own commit.
fn from_tasks<S: Store>(replica: Replica<S>, writers: usize, duration: Duration) -> anyhow::Result<f64>
where
    Replica<S>: Commit + Send,
{
    let (handle, owner) = Handle::spawn("owner", || anyhow::Ok(replica))?;
    let runtime = tokio::runtime::Runtime::new()?;
    let rate = runtime.block_on(async {
        let next = std::sync::Arc::new(AtomicU64::new(0));
        let started = Instant::now();
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..writers {
            let handle = handle.clone();
            let next = std::sync::Arc::clone(&next);
            tasks.spawn(async move {
                let mut commits = 0_u64;
                while started.elapsed() < duration {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let change = workload::change(number as usize % PROFILES, number + 1);
                    handle.write_async(move |replica| replica.write(change).map(drop)).await??;
                    commits += 1;
                }
                anyhow::Ok(commits)
            });
        }
        let mut commits = 0;
        while let Some(done) = tasks.join_next().await {
            commits += done??;
        }
        anyhow::Ok(commits as f64 / started.elapsed().as_secs_f64())
    });
    drop(handle);
    owner.join()?;
    rate
}
