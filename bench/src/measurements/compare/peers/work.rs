//! The workload of the peer comparison: single changes, follower restarts, a burst, and a hub crash.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::system::{Client, Follower, System};
use crate::options::Options;
use crate::report::samples::Samples;
use crate::rig::process::{cpu_seconds, resident};

/// Timeout for a follower to receive a change.
const PATIENCE: Duration = Duration::from_secs(120);
/// Interval at which a lagging follower is polled.
const LOOK: Duration = Duration::from_millis(10);
/// Number of single changes over which the bytes per change are averaged.
const COUNTED_CHANGES: u64 = 10;
const KIB: f64 = 1024.0;

/// A metric of the peer comparison, and a row of its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Row {
    Acknowledged,
    FollowersSync,
    Everywhere,
    EverywhereP99,
    ChangeBytes,
    Rate,
    BurstTime,
    HubCpu,
    FollowerCpu,
    HubMemory,
    FollowerMemory,
    CatchUpTime,
    CatchUpBytes,
    ReconnectTime,
    ReconnectBytes,
    FreshTime,
    FreshBytes,
    Lost,
    Healed,
}

pub(super) const ROWS: [(Row, &str); 19] = [
    (Row::Acknowledged, "one change, acknowledged, ms"),
    (Row::FollowersSync, "one sync for each follower, all at once, ms"),
    (Row::Everywhere, "one change, on all followers, ms"),
    (Row::EverywhereP99, "one change, on all followers, p99, ms"),
    (Row::ChangeBytes, "one change, bytes for a follower"),
    (Row::Rate, "burst, updates a second"),
    (Row::BurstTime, "burst, until all followers have it, s"),
    (Row::HubCpu, "burst, hub CPU per update, µs"),
    (Row::FollowerCpu, "burst, CPU of a follower per update, µs"),
    (Row::HubMemory, "hub after the burst, MiB"),
    (Row::FollowerMemory, "follower after the burst, MiB"),
    (Row::CatchUpTime, "catch-up of the burst, s"),
    (Row::CatchUpBytes, "catch-up of the burst, KiB"),
    (Row::ReconnectTime, "idle restart of a follower, s"),
    (Row::ReconnectBytes, "idle restart of a follower, KiB"),
    (Row::FreshTime, "fresh follower, s"),
    (Row::FreshBytes, "fresh follower, KiB"),
    (Row::Lost, "SIGKILL of the hub, documents that lost an acknowledged write"),
    (Row::Healed, "SIGKILL of the hub, from its start until all followers have a new change, s"),
];

pub(super) type Figures = Vec<(Row, f64)>;

/// Size parameters of the peer comparison's workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    pub(super) followers: usize,
    pub(super) documents: usize,
    pub(super) writers: usize,
    pub(super) burst: u64,
    /// Number of single changes to time, sent `pause` apart.
    pub(super) changes: u64,
    pub(super) pause: Duration,
    /// Wait between phases, for background activity to finish.
    calm: Duration,
}

impl Sizes {
    pub(super) fn of(options: &Options) -> Self {
        Self {
            followers: options.edges.unwrap_or(options.size(2, 10)).max(1),
            documents: options.size(128, 1_000),
            writers: 64,
            burst: options.size(500, 10_000),
            changes: options.size(10, 200),
            pause: options.size(Duration::from_millis(5), Duration::from_millis(50)),
            calm: options.size(Duration::from_millis(100), Duration::from_secs(1)),
        }
    }
}

/// State of one workload run against one system.
struct Run<S: System> {
    system: S,
    pid: u32,
    client: S::Client,
    followers: Vec<S::Follower>,
    sizes: Sizes,
    /// The last value written. Values always increase, so that no update is a no-op.
    last: Cell<u64>,
    figures: Figures,
}

/// Runs the whole workload once against a system.
pub(super) async fn run<S: System>(mut system: S, sizes: Sizes) -> anyhow::Result<Figures> {
    let (pid, client) = system.start().await?;
    let mut run = Run { system, pid, client, followers: vec![], sizes, last: Cell::new(0), figures: vec![] };
    let create = async |writer| {
        for document in (writer..sizes.documents).step_by(sizes.writers) {
            run.client.create(document).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..sizes.writers).map(create)).await?;
    for number in 0..sizes.followers {
        run.followers.push(run.system.follow(number, false).await?);
    }
    run.all_have(run.mark().await?).await?;
    run.single_changes().await.context("single changes")?;
    run.one_follower().await.context("follower restarts")?;
    run.burst().await.context("a burst")?;
    run.comes(Row::CatchUpTime, Row::CatchUpBytes).await.context("a catch-up")?.stop().await?;
    run.kill().await.context("a kill")?;
    Ok(run.figures)
}

impl<S: System> Run<S> {
    /// Times single changes from the request until every follower's watch has delivered them.
    async fn single_changes(&mut self) -> anyhow::Result<()> {
        let seen = watch::Sender::new(vec![0; self.followers.len()]);
        let watches = self.followers.iter().enumerate().map(|(number, follower)| {
            let seen = &seen;
            follower.watch(move |value| seen.send_modify(|values| values[number] = value))
        });
        let everywhere = async |value| {
            let has_arrived =
                seen.subscribe().wait_for(|values| values.iter().all(|own| *own >= value)).await.is_ok();
            has_arrived.then(Instant::now)
        };
        let changes = async {
            // Write until the watches deliver, because they may start after the first changes.
            while timeout(self.sizes.calm, everywhere(self.mark().await?)).await.is_err() {}
            let mut times = vec![];
            for _ in 0..self.sizes.changes {
                sleep(self.sizes.pause).await;
                let value = self.next_value();
                let started = Instant::now();
                let acknowledged = async { self.client.change(0, value).await.map(|()| Instant::now()) };
                let (acknowledged, arrived) = tokio::join!(acknowledged, everywhere(value));
                let times_ms =
                    [acknowledged?, arrived.context("watches")?].map(|at| (at - started).as_secs_f64() * 1e3);
                times.push(times_ms);
            }
            anyhow::Ok(times)
        };
        let times = tokio::select! {
            times = timeout(PATIENCE, changes) => times.context("changes did not reach all followers in time")??,
            ended = try_join_all(watches) => bail!("the watches ended: {:?}", ended.err()),
        };
        let [acknowledged, arrived] =
            [0, 1].map(|which| times.iter().map(|times| times[which]).collect::<Samples>());
        self.figures.extend(acknowledged.median().map(|median| (Row::Acknowledged, median)));
        self.figures.extend(arrived.median().map(|median| (Row::Everywhere, median)));
        self.figures.extend(arrived.percentile(99.0).map(|p99| (Row::EverywhereP99, p99)));
        Ok(())
    }

    /// Measures the traffic of one extra follower: its initial sync, single changes, and a restart.
    async fn one_follower(&mut self) -> anyhow::Result<()> {
        let follower = self.comes(Row::FreshTime, Row::FreshBytes).await?;
        let before = self.system.counted_bytes();
        for _ in 0..COUNTED_CHANGES {
            has(&follower, self.mark().await?).await?;
            sleep(self.sizes.pause).await;
        }
        let bytes = self.system.counted_bytes() - before;
        self.figures.push((Row::ChangeBytes, bytes as f64 / COUNTED_CHANGES as f64));
        follower.stop().await?;
        self.comes(Row::ReconnectTime, Row::ReconnectBytes).await?.stop().await
    }

    /// Starts the follower behind the relay, and records the time and bytes until it has a change made just before its
    /// start.
    async fn comes(&mut self, time: Row, bytes: Row) -> anyhow::Result<S::Follower> {
        sleep(self.sizes.calm).await;
        let mark = self.mark().await?;
        let before = self.system.counted_bytes();
        let started = Instant::now();
        let follower = self.system.follow(self.sizes.followers, true).await?;
        has(&follower, mark).await?;
        self.figures.push((time, started.elapsed().as_secs_f64()));
        sleep(self.sizes.calm).await;
        self.figures.push((bytes, (self.system.counted_bytes() - before) as f64 / KIB));
        Ok(follower)
    }

    async fn burst(&mut self) -> anyhow::Result<()> {
        let pids: Vec<u32> = self.followers.iter().filter_map(Follower::pid).collect();
        let cpu = |pids: &[u32]| pids.iter().map(|pid| cpu_seconds(*pid)).sum::<anyhow::Result<f64>>();
        let before = (cpu(&[self.pid])?, cpu(&pids)?);
        let end = self.last.get() + self.sizes.burst;
        let started = Instant::now();
        let write = async |_| {
            while self.last.get() < end {
                let value = self.next_value();
                self.client.change(usize::try_from(value)? % self.sizes.documents, value).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..self.sizes.writers).map(write)).await?;
        let updates = self.sizes.burst as f64;
        self.figures.push((Row::Rate, updates / started.elapsed().as_secs_f64()));
        self.all_have(self.mark().await?).await?;
        self.figures.push((Row::BurstTime, started.elapsed().as_secs_f64()));
        self.figures.push((Row::HubCpu, (cpu(&[self.pid])? - before.0) * 1e6 / updates));
        self.figures.push((Row::HubMemory, resident(self.pid)?.total as f64 / KIB / KIB));
        if let Some(first) = pids.first() {
            self.figures
                .push((Row::FollowerCpu, (cpu(&pids)? - before.1) * 1e6 / updates / pids.len() as f64));
            self.figures.push((Row::FollowerMemory, resident(*first)?.total as f64 / KIB / KIB));
        }
        Ok(())
    }

    /// Kills the hub while each writer updates its own document, restarts it, and counts the acknowledged writes that
    /// were lost.
    async fn kill(&mut self) -> anyhow::Result<()> {
        let Self { system, client, last, sizes, .. } = self;
        let acknowledged: Vec<Cell<u64>> = vec![Cell::new(0); sizes.writers];
        let write = async |(document, acknowledged): (usize, &Cell<u64>)| loop {
            let value = last.get() + 1;
            last.set(value);
            match client.change(document, value).await {
                Ok(()) => acknowledged.set(value),
                Err(_) => return,
            }
        };
        let kill = async {
            // On a busy machine, the first write may take longer than one cooldown.
            let started = Instant::now();
            while acknowledged.iter().all(|value| value.get() == 0) && started.elapsed() < PATIENCE / 2 {
                sleep(sizes.calm).await;
            }
            system.kill().await
        };
        let writers = timeout(PATIENCE, join_all(acknowledged.iter().enumerate().map(write)));
        let (killed, written) = tokio::join!(kill, writers);
        killed?;
        written.context("writers kept running after the hub was killed")?;
        ensure!(
            acknowledged.iter().any(|value| value.get() > 0),
            "the hub acknowledged no write before the kill"
        );
        let started = Instant::now();
        (self.pid, self.client) = self.system.start().await?;
        let mut lost = 0;
        for (document, acknowledged) in acknowledged.iter().enumerate() {
            lost += u32::from(self.client.read(document).await? < Some(acknowledged.get()));
        }
        self.all_have(self.mark().await?).await?;
        self.figures.extend([(Row::Lost, f64::from(lost)), (Row::Healed, started.elapsed().as_secs_f64())]);
        Ok(())
    }

    fn next_value(&self) -> u64 {
        self.last.set(self.last.get() + 1);
        self.last.get()
    }

    /// Writes a new value to document 0 as a barrier: followers apply changes in order, so one that has it has all
    /// earlier ones.
    async fn mark(&self) -> anyhow::Result<u64> {
        let value = self.next_value();
        self.client.change(0, value).await?;
        Ok(value)
    }

    async fn all_have(&self, mark: u64) -> anyhow::Result<()> {
        for follower in &self.followers {
            has(follower, mark).await?;
        }
        Ok(())
    }
}

/// Polls a follower until document 0 has at least the value `mark`. Read errors are retried, because the follower may
/// still be starting.
async fn has(follower: &impl Follower, mark: u64) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        match follower.read(0).await {
            Ok(value) if value >= Some(mark) => return Ok(()),
            last => ensure!(started.elapsed() < PATIENCE, "a follower has {last:?} instead of {mark}"),
        }
        sleep(LOOK).await;
    }
}
