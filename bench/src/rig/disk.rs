//! Raw disk baselines: append and fdatasync, with no store involved.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Size of one append, about that of an event with its signature.
pub(crate) const RECORD_BYTES: usize = 320;

/// In each round, appends to `files` files concurrently and fsyncs them. Returns each round's milliseconds until the
/// last fsync.
pub(crate) fn syncs(dir: &Path, files: usize, rounds: u64, pause: Duration) -> anyhow::Result<Vec<f64>> {
    let files = (0..files).map(|number| appended(dir, &format!("synced-{number}")));
    let files = files.collect::<anyhow::Result<Vec<File>>>()?;
    let start = Barrier::new(files.len());
    // Collect errors instead of returning early, which would leave the other threads blocked at the barrier.
    let times = |mut file: &File| -> Vec<std::io::Result<(Instant, Instant)>> {
        let round = |_| {
            thread::sleep(pause);
            start.wait();
            let started = Instant::now();
            file.write_all(&[0x5a; RECORD_BYTES])?;
            file.sync_data()?;
            Ok((started, Instant::now()))
        };
        (0..rounds).map(round).collect()
    };
    let mut spans: Vec<Option<(Instant, Instant)>> = vec![None; usize::try_from(rounds)?];
    thread::scope(|scope| {
        let threads: Vec<_> = files.iter().map(|file| scope.spawn(|| times(file))).collect();
        for thread in threads {
            for (span, own) in spans.iter_mut().zip(joined(thread)) {
                let (started, ended) = own?;
                *span = Some(
                    span.map_or((started, ended), |(first, last)| (first.min(started), last.max(ended))),
                );
            }
        }
        anyhow::Ok(())
    })?;
    Ok(spans.into_iter().flatten().map(|(started, ended)| (ended - started).as_secs_f64() * 1e3).collect())
}

/// Returns the durable appends per second of writers that share one file. Each calls fdatasync itself, and the kernel
/// groups the calls.
pub(crate) fn appends(dir: &Path, writers: usize, duration: Duration) -> anyhow::Result<f64> {
    let file = appended(dir, "appended")?;
    throughput(writers, duration, |_| {
        (&file).write_all(&[0x5a; RECORD_BYTES])?;
        Ok(file.sync_data()?)
    })
}

/// Calls `commit` in a loop from `writers` threads for `duration`, and returns the calls per second.
pub(crate) fn throughput(
    writers: usize,
    duration: Duration,
    commit: impl Fn(u64) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<f64> {
    let next = AtomicU64::new(0);
    let over = AtomicBool::new(false);
    let started = Instant::now();
    let write = || -> anyhow::Result<u64> {
        let mut commits = 0;
        while !over.load(Ordering::Relaxed) {
            commit(next.fetch_add(1, Ordering::Relaxed))?;
            commits += 1;
        }
        Ok(commits)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..writers).map(|_| scope.spawn(write)).collect();
        thread::sleep(duration);
        over.store(true, Ordering::Relaxed);
        let commits = threads.into_iter().map(joined).sum::<anyhow::Result<u64>>()?;
        Ok(commits as f64 / started.elapsed().as_secs_f64())
    })
}

fn appended(dir: &Path, name: &str) -> anyhow::Result<File> {
    Ok(OpenOptions::new().create(true).append(true).open(dir.join(name))?)
}

fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
