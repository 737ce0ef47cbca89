//! The workload of the peer comparison: single changes, follower restarts, a burst, applied changes, and a hub crash.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::system::{System, SystemClient, SystemFollower};
use crate::options::BenchOptions;
use crate::report::samples::Samples;
use crate::rig::process::{CpuTimer, resident, thread_cpu_seconds};

/// Timeout for a follower to receive a change.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval at which a lagging follower is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Number of single changes over which the bytes per change are averaged.
const COUNTED_CHANGES: u64 = 10;
const KIB: f64 = 1024.0;

/// A part of the workload that can run without the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum PeerPhase {
    /// Single changes, until all followers show them
    Latency,
    /// Concurrent writers: rate, CPU and memory
    Burst,
    /// Single changes, until all sites run them and the hub knows
    Apply,
    /// Traffic and start of one follower, and its catch-up if there is a burst
    Restarts,
    /// SIGKILL of the hub during writes
    Crash,
}

/// A metric of the peer comparison, and a row of its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PeerMetric {
    Acknowledged,
    FollowersSync,
    Everywhere,
    EverywhereP99,
    ChangeHubCpu,
    ChangeFollowerCpu,
    ChangeDriverCpu,
    Applied,
    AppliedMax,
    ChangeBytes,
    Rate,
    BurstTime,
    HubCpu,
    FollowerCpu,
    DriverCpu,
    WatchEvents,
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

pub(super) const ROWS: [(PeerMetric, &str); 26] = [
    (PeerMetric::Acknowledged, "one change, acknowledged, ms"),
    (PeerMetric::FollowersSync, "one sync for each follower, all at once, ms"),
    (PeerMetric::Everywhere, "one change, on all followers, ms"),
    (PeerMetric::EverywhereP99, "one change, on all followers, p99, ms"),
    (PeerMetric::ChangeHubCpu, "one change, hub CPU, µs"),
    (PeerMetric::ChangeFollowerCpu, "one change, CPU of a follower, µs"),
    (PeerMetric::ChangeDriverCpu, "one change, driver CPU, µs"),
    (PeerMetric::Applied, "one change, until all sites run it and the hub knows, ms"),
    (PeerMetric::AppliedMax, "one change, until all sites run it and the hub knows, slowest, ms"),
    (PeerMetric::ChangeBytes, "one change, bytes for a follower"),
    (PeerMetric::Rate, "burst, updates a second"),
    (PeerMetric::BurstTime, "burst, until all followers have it, s"),
    (PeerMetric::HubCpu, "burst, hub CPU per update, µs"),
    (PeerMetric::FollowerCpu, "burst, CPU of a follower per update, µs"),
    (PeerMetric::DriverCpu, "burst, driver CPU per update, µs"),
    (PeerMetric::WatchEvents, "burst, events at a watcher per update"),
    (PeerMetric::HubMemory, "hub after the burst, MiB"),
    (PeerMetric::FollowerMemory, "follower after the burst, MiB"),
    (PeerMetric::CatchUpTime, "catch-up of the burst, s"),
    (PeerMetric::CatchUpBytes, "catch-up of the burst, KiB"),
    (PeerMetric::ReconnectTime, "idle restart of a follower, s"),
    (PeerMetric::ReconnectBytes, "idle restart of a follower, KiB"),
    (PeerMetric::FreshTime, "fresh follower, s"),
    (PeerMetric::FreshBytes, "fresh follower, KiB"),
    (PeerMetric::Lost, "SIGKILL of the hub, documents that lost an acknowledged write"),
    (PeerMetric::Healed, "SIGKILL of the hub, from its start until all followers have a new change, s"),
];

pub(super) type PeerResults = Vec<(PeerMetric, f64)>;

/// Size parameters of the peer comparison's workload.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerWorkloadSizes {
    pub(super) followers: usize,
    pub(super) documents: usize,
    pub(super) writers: usize,
    pub(super) burst: u64,
    /// Number of single changes to time, sent `pause` apart.
    pub(super) changes: u64,
    pub(super) pause: Duration,
    /// Wait between phases, for background activity to finish.
    cooldown: Duration,
}

impl PeerWorkloadSizes {
    pub(super) fn of(options: &BenchOptions) -> Self {
        Self {
            followers: options.edges.unwrap_or(options.size(2, 10)).max(1),
            documents: options.size(128, 1_000),
            writers: 64,
            burst: options.size(500, 10_000),
            changes: options.size(10, 200),
            pause: options.size(Duration::from_millis(5), Duration::from_millis(50)),
            cooldown: options.size(Duration::from_millis(100), Duration::from_secs(1)),
        }
    }
}

/// State of one workload run against one system.
struct PeerWorkloadRun<S: System> {
    system: S,
    /// The processes of the hub.
    pids: Vec<u32>,
    client: S::Client,
    followers: Vec<S::Follower>,
    sizes: PeerWorkloadSizes,
    /// The last value written. Values always increase, so that no update is a no-op.
    last: Cell<u64>,
    figures: PeerResults,
}

/// Stopwatches for the CPU time of the hub, the followers and the driver.
struct PhaseCpu {
    hub: CpuTimer,
    followers: CpuTimer,
    driver_seconds: f64,
}

/// Runs phases of the workload once against a system.
pub(super) async fn run<S: System>(
    mut system: S,
    sizes: PeerWorkloadSizes,
    phases: &[PeerPhase],
) -> anyhow::Result<PeerResults> {
    let (pids, client) = system.start().await?;
    let mut run = PeerWorkloadRun {
        system,
        pids,
        client,
        followers: vec![],
        sizes,
        last: Cell::new(0),
        figures: vec![],
    };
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
    run.wait_for_all_followers(run.mark().await?).await?;
    if phases.contains(&PeerPhase::Latency) {
        run.single_changes().await.context("single changes")?;
    }
    if phases.contains(&PeerPhase::Restarts) {
        run.one_follower().await.context("follower restarts")?;
    }
    if phases.contains(&PeerPhase::Burst) {
        timeout(FOLLOWER_TIMEOUT * 2, run.burst()).await.context("the burst stalled")?.context("a burst")?;
        if phases.contains(&PeerPhase::Restarts) {
            let follower = run.measure_follower_start(PeerMetric::CatchUpTime, PeerMetric::CatchUpBytes);
            follower.await.context("a catch-up")?.stop().await?;
        }
    }
    if phases.contains(&PeerPhase::Apply) {
        let times =
            timeout(FOLLOWER_TIMEOUT, run.system.apply(sizes.followers, sizes.changes / 10, sizes.pause));
        let times = Samples::from_iter(times.await.context("sites did not report in time")??);
        run.figures.extend(times.median().map(|median| (PeerMetric::Applied, median)));
        run.figures.extend(times.max().map(|max| (PeerMetric::AppliedMax, max)));
    }
    if phases.contains(&PeerPhase::Crash) {
        run.kill().await.context("a kill")?;
    }
    Ok(run.figures)
}

impl<S: System> PeerWorkloadRun<S> {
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
            while timeout(self.sizes.cooldown, everywhere(self.mark().await?)).await.is_err() {}
            let cpu = self.start_cpu()?;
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
            anyhow::Ok((times, cpu))
        };
        let (times, cpu) = tokio::select! {
            times = timeout(FOLLOWER_TIMEOUT, changes) => times.context("changes did not reach all followers in time")??,
            ended = try_join_all(watches) => bail!("the watches ended: {:?}", ended.err()),
        };
        let metrics = [PeerMetric::ChangeHubCpu, PeerMetric::ChangeFollowerCpu, PeerMetric::ChangeDriverCpu];
        self.record_cpu(&cpu, metrics, self.sizes.changes)?;
        let [acknowledged, arrived] =
            [0, 1].map(|which| times.iter().map(|times| times[which]).collect::<Samples>());
        self.figures.extend(acknowledged.median().map(|median| (PeerMetric::Acknowledged, median)));
        self.figures.extend(arrived.median().map(|median| (PeerMetric::Everywhere, median)));
        self.figures.extend(arrived.percentile(99.0).map(|p99| (PeerMetric::EverywhereP99, p99)));
        Ok(())
    }

    /// Measures the traffic of one extra follower: its initial sync, single changes, and a restart.
    async fn one_follower(&mut self) -> anyhow::Result<()> {
        let follower = self.measure_follower_start(PeerMetric::FreshTime, PeerMetric::FreshBytes).await?;
        let before = self.system.counted_bytes()?;
        for _ in 0..COUNTED_CHANGES {
            wait_for_mark(&follower, self.mark().await?).await?;
            sleep(self.sizes.pause).await;
        }
        let bytes = self.system.counted_bytes()? - before;
        self.figures.push((PeerMetric::ChangeBytes, bytes as f64 / COUNTED_CHANGES as f64));
        follower.stop().await?;
        self.measure_follower_start(PeerMetric::ReconnectTime, PeerMetric::ReconnectBytes).await?.stop().await
    }

    /// Starts the follower behind the relay, and records the time and bytes until it has a change made just before its
    /// start.
    async fn measure_follower_start(
        &mut self,
        time: PeerMetric,
        bytes: PeerMetric,
    ) -> anyhow::Result<S::Follower> {
        sleep(self.sizes.cooldown).await;
        let mark = self.mark().await?;
        let before = self.system.counted_bytes()?;
        let started = Instant::now();
        let follower = self.system.follow(self.sizes.followers, true).await?;
        wait_for_mark(&follower, mark).await?;
        self.figures.push((time, started.elapsed().as_secs_f64()));
        sleep(self.sizes.cooldown).await;
        self.figures.push((bytes, (self.system.counted_bytes()? - before) as f64 / KIB));
        Ok(follower)
    }

    async fn burst(&mut self) -> anyhow::Result<()> {
        let events_before = self.followers[0].events();
        let cpu = self.start_cpu()?;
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
        self.figures.push((PeerMetric::Rate, updates / started.elapsed().as_secs_f64()));
        self.wait_for_all_followers(self.mark().await?).await?;
        self.figures.push((PeerMetric::BurstTime, started.elapsed().as_secs_f64()));
        // Work that a follower defers, such as its last fsync, belongs to the burst.
        sleep(self.sizes.pause * 2).await;
        let metrics = [PeerMetric::HubCpu, PeerMetric::FollowerCpu, PeerMetric::DriverCpu];
        self.record_cpu(&cpu, metrics, self.sizes.burst)?;
        let mebibytes = |pid: &u32| anyhow::Ok(resident(*pid)?.total as f64 / KIB / KIB);
        self.figures
            .push((PeerMetric::HubMemory, self.pids.iter().map(mebibytes).sum::<anyhow::Result<_>>()?));
        if let Some(pid) = self.followers[0].pid() {
            self.figures.push((PeerMetric::FollowerMemory, mebibytes(&pid)?));
        }
        if let Some((before, after)) = events_before.zip(self.followers[0].events()) {
            // The mark is one more update.
            self.figures.push((PeerMetric::WatchEvents, (after - before) as f64 / (updates + 1.0)));
        }
        Ok(())
    }

    fn start_cpu(&self) -> anyhow::Result<PhaseCpu> {
        let followers: Vec<u32> = self.followers.iter().filter_map(SystemFollower::pid).collect();
        Ok(PhaseCpu {
            hub: CpuTimer::start(&self.pids)?,
            followers: CpuTimer::start(&followers)?,
            driver_seconds: thread_cpu_seconds(),
        })
    }

    /// Records the microseconds of CPU per update since `cpu` was started.
    fn record_cpu(
        &mut self,
        cpu: &PhaseCpu,
        [hub, follower, driver]: [PeerMetric; 3],
        updates: u64,
    ) -> anyhow::Result<()> {
        let each = |seconds: f64| seconds * 1e6 / updates as f64;
        self.figures.push((driver, each(thread_cpu_seconds() - cpu.driver_seconds)));
        self.figures.push((hub, each(cpu.hub.seconds()?)));
        if self.followers[0].pid().is_some() {
            self.figures.push((follower, each(cpu.followers.seconds()?) / self.followers.len() as f64));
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
            while acknowledged.iter().all(|value| value.get() == 0)
                && started.elapsed() < FOLLOWER_TIMEOUT / 2
            {
                sleep(sizes.cooldown).await;
            }
            system.kill().await
        };
        let writers = timeout(FOLLOWER_TIMEOUT, join_all(acknowledged.iter().enumerate().map(write)));
        let (killed, written) = tokio::join!(kill, writers);
        killed?;
        written.context("writers kept running after the hub was killed")?;
        ensure!(
            acknowledged.iter().any(|value| value.get() > 0),
            "the hub acknowledged no write before the kill"
        );
        let started = Instant::now();
        (self.pids, self.client) = self.system.start().await?;
        let mut lost = 0;
        for (document, acknowledged) in acknowledged.iter().enumerate() {
            lost += u32::from(self.client.read(document).await? < Some(acknowledged.get()));
        }
        self.wait_for_all_followers(self.mark().await?).await?;
        self.figures.extend([
            (PeerMetric::Lost, f64::from(lost)),
            (PeerMetric::Healed, started.elapsed().as_secs_f64()),
        ]);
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

    async fn wait_for_all_followers(&self, mark: u64) -> anyhow::Result<()> {
        for follower in &self.followers {
            wait_for_mark(follower, mark).await?;
        }
        Ok(())
    }
}

/// Polls a follower until document 0 has at least the value `mark`. Read errors are retried, because the follower may
/// still be starting.
async fn wait_for_mark(follower: &impl SystemFollower, mark: u64) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        match follower.read().await {
            Ok(value) if value >= Some(mark) => return Ok(()),
            last => {
                ensure!(started.elapsed() < FOLLOWER_TIMEOUT, "a follower has {last:?} instead of {mark}")
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
