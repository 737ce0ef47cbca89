//! Bytes on the wire, counted by a relay between a hub and one of its edges.

pub(crate) mod content;
pub(crate) mod pulls;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use driftless::daemon::{Daemon, EdgeOptions, start_edge};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::samples::Samples;
use crate::rig::common::edge_options;
use crate::rig::fleet::{BenchHub, join_edge, site, wait_events};
use crate::rig::prober::Prober;
use crate::rig::process::cpu_seconds;
use crate::rig::progress::ProgressReporter;
use crate::rig::relay::{Relay, RelayTraffic};

/// Time without datagrams after which a link counts as idle. It exceeds QUIC's acknowledgement delay.
const IDLE_AFTER: Duration = Duration::from_millis(150);
/// Timeout for a link to become idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of concurrent writers in a burst.
const WRITERS: u64 = 64;

/// Measures a hub in its own process, with edges in this one. One edge is behind the relay.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    tokio::runtime::Runtime::new()?.block_on(run(options))
}

async fn run(options: &BenchOptions) -> anyhow::Result<Section> {
    let edges = options.edges.unwrap_or(options.size(2, 50)).max(1);
    let profiles = options.size(100, 1_000);
    let alone = options.size(5, 100);
    let burst = options.size(500, 10_000);
    let hub_dir = options.scratch()?;
    let edge_dir = options.edge_scratch()?;
    let mut rig = WireSetup::start(hub_dir.path(), edge_dir.path(), edges, profiles).await?;
    let about = format!(
        "one of {edges} edges that hold {profiles} profiles of 1 KB, behind a relay that counts UDP payloads and 28 bytes of headers for each, both ways"
    );
    let mut section = Section::new("wire", about);
    rig.changes(&mut section, alone).await?;
    rig.burst(&mut section, burst).await?;
    rig.reads_in_burst(&mut section, burst, hub_dir.path()).await?;
    let rig = rig.reconnect(&mut section).await?;
    let rig = rig.catch_up(&mut section, burst).await?;
    rig.stop().await?;
    Ok(section)
}

/// Setup of the `wire` measurement: a hub, one measured edge behind the relay, and other edges.
struct WireSetup {
    hub: BenchHub,
    relay: Relay,
    measured: Daemon,
    /// Options with which the measured edge is restarted.
    options: EdgeOptions,
    others: Vec<Daemon>,
    profiles: usize,
}

impl WireSetup {
    /// Starts all nodes, and waits until every edge has the profiles and the link is idle.
    async fn start(hub_dir: &Path, edge_dir: &Path, edges: usize, profiles: usize) -> anyhow::Result<Self> {
        let mut progress = ProgressReporter::new("wire, edges that joined", edges as u64);
        let mut hub = BenchHub::start(hub_dir).await?;
        let made = hub.create_profiles(profiles).await?;
        let relay = Relay::open(hub.quic())?;
        let through = vec![relay.address().to_string()];
        let options = edge_options(&edge_dir.join(site(0)), None, through.clone());
        let measured = join_edge(&mut hub, 0, edge_dir, through).await?;
        let mut others = vec![];
        for number in 1..edges {
            others.push(join_edge(&mut hub, number, edge_dir, vec![]).await?);
            progress.at(number as u64);
        }
        let rig = Self { hub, relay, measured, options, others, profiles };
        rig.wait_for_all_edges(made).await?;
        wait_until_idle(&rig.relay).await?;
        Ok(rig)
    }

    async fn wait_for_all_edges(&self, events: u64) -> anyhow::Result<()> {
        wait_events(&self.measured, events).await?;
        for edge in &self.others {
            wait_events(edge, events).await?;
        }
        Ok(())
    }

    /// Measures the traffic of single changes.
    async fn changes(&mut self, section: &mut Section, changes: u64) -> anyhow::Result<()> {
        let made = self.hub.events().await?;
        let mut bytes = vec![];
        let start = self.relay.traffic();
        for value in 1..=changes {
            let before = self.relay.traffic();
            self.hub.change(0, value).await?;
            wait_events(&self.measured, made + value).await?;
            wait_until_idle(&self.relay).await?;
            bytes.push(self.relay.traffic().since(before).bytes() as f64);
        }
        let passed = self.relay.traffic().since(start);
        ensure!(passed.bytes() > 0, "the measured edge does not sync through the relay");
        section.distribution("update alone, bytes both ways", &bytes.into_iter().collect::<Samples>(), "B");
        section.figure("update alone, to the edge, mean", passed.down as f64 / changes as f64, "B");
        let datagrams = passed.datagrams as f64 / changes as f64;
        section.figure("update alone, datagrams both ways, mean", datagrams, "");
        Ok(())
    }

    /// Measures the traffic, rate and hub CPU of a burst from many concurrent writers.
    async fn burst(&mut self, section: &mut Section, burst: u64) -> anyhow::Result<()> {
        let pid = self.hub.pid()?;
        let cpu = cpu_seconds(pid)?;
        let before = self.relay.traffic();
        let started = Instant::now();
        let (events, committing) = self.hub.burst(burst, self.profiles, WRITERS).await?;
        wait_events(&self.measured, events).await?;
        let measured_after = started.elapsed().as_secs_f64();
        self.wait_for_all_edges(events).await?;
        let all_after = started.elapsed().as_secs_f64();
        wait_until_idle(&self.relay).await?;
        let passed = self.relay.traffic().since(before);
        let updates = burst as f64;
        let cpu = (cpu_seconds(pid)? - cpu) * 1e6 / updates;
        let edges = self.others.len() + 1;
        let figures = [
            ("bytes per update both ways", passed.bytes() as f64 / updates, "B"),
            ("of these to the edge", passed.down as f64 / updates, "B"),
            ("datagrams per update", passed.datagrams as f64 / updates, ""),
            ("rate at the hub", updates / committing, "commits/s"),
            ("until the measured edge has all", measured_after, "s"),
            ("until every edge has all", all_after, "s"),
            ("hub CPU per update, commits included", cpu, "µs"),
            ("hub CPU per update and edge, commits included", cpu / edges as f64, "µs"),
        ];
        for (what, value, unit) in figures {
            section.figure(format!("burst of {burst} from {WRITERS} writers, {what}"), value, unit);
        }
        Ok(())
    }

    /// Measures API latency during another burst. The client runs on its own thread, separate from the edges.
    async fn reads_in_burst(
        &mut self,
        section: &mut Section,
        burst: u64,
        hub_dir: &Path,
    ) -> anyhow::Result<()> {
        let hub_dir = hub_dir.to_owned();
        let (ready, is_ready) = oneshot::channel();
        let (over, is_over) = oneshot::channel();
        let reads = tokio::task::spawn_blocking(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
                let prober = Prober::start(&hub_dir).await?;
                // Ignore channel errors: they only occur if the burst has already failed.
                let _ = (ready.send(()), is_over.await);
                prober.stop().await
            })
        });
        if is_ready.await.is_ok() {
            let (events, _) = self.hub.burst(burst, self.profiles, WRITERS).await?;
            self.wait_for_all_edges(events).await?;
            let _ = over.send(());
        }
        section.distribution("a GET at the hub during such a burst", &reads.await??, "ms");
        wait_until_idle(&self.relay).await
    }

    /// Measures a restart and reconnect of the edge when it has missed no changes.
    async fn reconnect(mut self, section: &mut Section) -> anyhow::Result<Self> {
        let before = self.relay.traffic();
        self.measured.stop().await?;
        wait_until_idle(&self.relay).await?;
        let close = self.relay.traffic().since(before);
        let before = self.relay.traffic();
        self.measured = start_edge(self.options.clone()).await?;
        self.hub.wait_synced(self.others.len() as u64 + 1).await?;
        wait_until_idle(&self.relay).await?;
        let what = "reconnect with nothing new, TLS handshake included";
        report_both_directions(section, what, self.relay.traffic().since(before));
        report_both_directions(section, "farewell", close);
        Ok(self)
    }

    /// Measures the edge's catch-up after it has missed a burst of changes.
    async fn catch_up(mut self, section: &mut Section, burst: u64) -> anyhow::Result<Self> {
        self.measured.stop().await?;
        wait_until_idle(&self.relay).await?;
        let (events, _) = self.hub.burst(burst, self.profiles, WRITERS).await?;
        // Let the other edges finish first, because unlike in a real fleet they share this machine's CPUs.
        for edge in &self.others {
            wait_events(edge, events).await?;
        }
        let before = self.relay.traffic();
        let started = Instant::now();
        self.measured = start_edge(self.options.clone()).await?;
        wait_events(&self.measured, events).await?;
        let caught_up = Instant::now();
        let dialled_at = self.relay.dialled_at().unwrap_or(started);
        wait_until_idle(&self.relay).await?;
        let what = format!("catch-up of {burst} after a restart");
        report_both_directions(section, &what, self.relay.traffic().since(before));
        for (since, at) in [("the start of the edge", started), ("its first datagram", dialled_at)] {
            let seconds = (caught_up - at).as_secs_f64();
            section.figure(format!("{what}, from {since} until it has all"), seconds, "s");
        }
        Ok(self)
    }

    async fn stop(self) -> anyhow::Result<()> {
        for edge in self.others.into_iter().chain([self.measured]) {
            edge.stop().await?;
        }
        self.hub.stop().await
    }
}

fn report_both_directions(section: &mut Section, what: &str, passed: RelayTraffic) {
    section.figure(format!("{what}, to the hub"), passed.up as f64, "B");
    section.figure(format!("{what}, to the edge"), passed.down as f64, "B");
}

/// Waits until no datagram has passed the relay for `IDLE_AFTER`.
async fn wait_until_idle(relay: &Relay) -> anyhow::Result<()> {
    let at_rest = async {
        let mut before = relay.traffic().datagrams;
        loop {
            sleep(IDLE_AFTER).await;
            let now = relay.traffic().datagrams;
            if std::mem::replace(&mut before, now) == now {
                return;
            }
        }
    };
    tokio::time::timeout(IDLE_TIMEOUT, at_rest).await.context("the link never became idle")
}
