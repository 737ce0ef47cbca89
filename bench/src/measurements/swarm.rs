//! Scale test: many edges on real QUIC in one process, against a hub in its own process.
//!
//! The hub is what is measured. The edges share this process, and share the machine with the hub, so times are upper
//! bounds. CPU and memory figures are the hub's alone.

mod arrivals;
mod bad;
pub(crate) mod crowd;
mod edge;
mod edges;
pub(crate) mod page;
pub(crate) mod parts;
mod reports;
pub(crate) mod rollouts;
pub(crate) mod watchers;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::plot::{BarSeries, Plot, PlotData, Scale};
use crate::report::samples::Samples;
use crate::rig::fleet::BenchHub;
use crate::rig::prober::Prober;
use crate::rig::process::{cpu_seconds, resident};
use crate::rig::progress::ProgressReporter;
use edge::EdgeEndpoint;
use edges::SwarmEdges;
use parts::ConnectionMemory;

/// Number of 1 KB profiles that the edges replicate.
const PROFILES: usize = 100;
/// Number of concurrent writers in a burst.
const WRITERS: u64 = 64;
/// Number of edges that enrol concurrently.
const JOINS_AT_A_TIME: usize = 16;
/// Maximum number of edges that enrol with one token.
const TOKEN_USES_MAX: usize = 1_000;
/// Pause between single changes, so that each is replicated on its own.
const PAUSE: Duration = Duration::from_millis(50);
/// File descriptors that this process needs in addition to one socket per edge.
const EXTRA_FILES: usize = 128;
const KIB: f64 = 1024.0;

/// Size and timing parameters of a `swarm` run.
#[derive(Debug, Clone, Copy)]
struct SwarmSizes {
    edges: usize,
    /// Number of well-behaved edges that are measured while `bad` others misbehave.
    watched: usize,
    bad: usize,
    /// Period over which the edges' connection attempts are spread.
    ramp: Duration,
    /// Wait between phases, and before memory is measured.
    cooldown: Duration,
    /// How long the API's baseline latency is measured while the edges are idle.
    quiet: Duration,
    idle: Duration,
    changes: u64,
    burst: u64,
    rounds: usize,
}

impl SwarmSizes {
    fn of(options: &BenchOptions) -> Self {
        let edges = options.edges.unwrap_or(options.size(20, 1_000)).max(8);
        let bad = (edges / 5).clamp(3, 30);
        Self {
            edges,
            bad,
            watched: (edges - bad).min(200),
            ramp: options.size(Duration::from_millis(500), Duration::from_secs(6)),
            cooldown: options.size(Duration::from_millis(300), Duration::from_secs(2)),
            quiet: options.size(Duration::from_secs(1), Duration::from_secs(10)),
            idle: options.size(Duration::from_secs(2), Duration::from_secs(60)),
            changes: options.size(10, 200),
            burst: options.size(50, 300),
            rounds: options.repeat.unwrap_or(options.size(1, 3)).max(1),
        }
    }
}

/// Measures a hub in its own process, with edges in this one. For thousands of edges, runs the shorter `crowd`
/// measurement instead.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let sizes = SwarmSizes::of(options);
    if sizes.edges >= crowd::EDGES_MIN {
        return crowd::measure(options);
    }
    check_file_limit(sizes.edges + EXTRA_FILES)?;
    tokio::runtime::Runtime::new()?.block_on(run(options, sizes))
}

async fn run(options: &BenchOptions, sizes: SwarmSizes) -> anyhow::Result<Section> {
    let hub_dir = options.scratch()?;
    let edge_dir = options.edge_scratch()?;
    let about = format!(
        "{} edges in one process, each with its own key, certificate, UDP socket, QUIC connection and engine, and a replica in memory of {PROFILES} profiles of 1 KB; a hub on disk in another process of this machine",
        sizes.edges
    );
    let mut section = Section::new("swarm", about);
    let mut hub = BenchHub::start(hub_dir.path()).await?;
    hub.create_profiles(PROFILES).await?;
    let members = join(&mut hub, sizes.edges, edge_dir.path()).await?;
    hub.stop().await?;

    let parts = parts::measure(&members, hub_dir.path(), edge_dir.path(), sizes.cooldown).await?;
    let mut hub = BenchHub::start(hub_dir.path()).await?;
    let mut edges = SwarmEdges::new(members)?;
    first_connect(&mut section, &mut hub, &mut edges, sizes).await?;
    edges.disconnect_all().await?;
    hub.stop().await?;

    hub = BenchHub::start(hub_dir.path()).await?;
    idle(&mut section, &mut hub, &mut edges, sizes, parts).await?;
    storms(&mut section, &mut hub, &mut edges, sizes, hub_dir.path()).await?;
    changes(&mut section, &mut hub, &edges, sizes).await?;
    edges.disconnect_all().await?;
    bad::measure(&mut section, &mut hub, edges, sizes).await?;
    hub.stop().await?;
    Ok(section)
}

/// Enrols `edges` edges, several at a time.
async fn join(hub: &mut BenchHub, edges: usize, dir: &Path) -> anyhow::Result<Vec<EdgeEndpoint>> {
    let mut progress = ProgressReporter::new("swarm, edges that joined", edges as u64);
    let mut joining = JoinSet::new();
    let mut members = vec![];
    let mut token = String::new();
    for number in 0..edges {
        if number % TOKEN_USES_MAX == 0 {
            token = hub.token_for_many(TOKEN_USES_MAX.min(edges - number)).await?;
        }
        if joining.len() == JOINS_AT_A_TIME {
            members.push(joining.join_next().await.context("some are joining")???);
            progress.at(members.len() as u64);
        }
        let token = token.clone();
        let quic = hub.quic();
        let dir = dir.to_owned();
        joining.spawn(async move { EdgeEndpoint::join(number, &token, quic, &dir).await });
    }
    while let Some(joined) = joining.join_next().await {
        members.push(joined??);
    }
    Ok(members)
}

/// Measures the first connection of empty edges.
async fn first_connect(
    section: &mut Section,
    hub: &mut BenchHub,
    edges: &mut SwarmEdges,
    sizes: SwarmSizes,
) -> anyhow::Result<()> {
    let cpu = cpu_seconds(hub.pid()?)?;
    let came = edges.connect_all(hub, sizes.ramp).await?;
    let cpu = cpu_seconds(hub.pid()?)? - cpu;
    let what = format!("first connect within {} s", sizes.ramp.as_secs_f64());
    section.figure(format!("{what}, until the last edge holds everything"), came.last, "s");
    section.distribution(&format!("{what}, from dialling to holding everything"), &came.each, "ms");
    section.figure(format!("{what}, hub CPU per edge"), 1e3 * cpu / sizes.edges as f64, "ms");
    Ok(())
}

/// Measures up-to-date edges that reconnect to a freshly started hub and then stay idle.
async fn idle(
    section: &mut Section,
    hub: &mut BenchHub,
    edges: &mut SwarmEdges,
    sizes: SwarmSizes,
    parts: ConnectionMemory,
) -> anyhow::Result<()> {
    let pid = hub.pid()?;
    let count = sizes.edges as f64;
    sleep(sizes.cooldown).await;
    let alone = resident(pid)?;
    let cpu = cpu_seconds(pid)?;
    let came = edges.connect_all(hub, sizes.ramp).await?;
    let cpu = cpu_seconds(pid)? - cpu;
    let what = format!("reconnect within {} s with nothing new", sizes.ramp.as_secs_f64());
    section.figure(format!("{what}, until the last edge is in sync"), came.last, "s");
    section.distribution(&format!("{what}, from dialling to in sync"), &came.each, "ms");
    section.figure(format!("{what}, hub CPU per edge"), 1e3 * cpu / count, "ms");

    sleep(sizes.cooldown).await;
    let connected = resident(pid)?;
    let before = cpu_seconds(pid)?;
    sleep(sizes.idle).await;
    let share = (cpu_seconds(pid)? - before) / sizes.idle.as_secs_f64();
    section.figure(
        format!("hub CPU with {} idle edges over {} s", sizes.edges, sizes.idle.as_secs_f64()),
        100.0 * share,
        "% of a core",
    );
    let grown =
        |of: fn(crate::rig::process::Resident) -> u64| (of(connected) as f64 - of(alone) as f64) / count;
    let all = grown(|memory| memory.total);
    let own = grown(|memory| memory.anonymous);
    let shares = [("TLS", parts.tls), ("QUIC", parts.quic - parts.tls), ("ours", own - parts.quic)];
    section.figure("hub memory per idle edge, resident", all / KIB, "KiB");
    section.figure("hub memory per idle edge, heap and stacks", own / KIB, "KiB");
    for (part, bytes) in shares {
        section.figure(format!("hub memory per idle edge, of heap and stacks {part}"), bytes / KIB, "KiB");
    }
    let bars = BarSeries {
        name: "hub".to_owned(),
        values: shares.iter().map(|(_, bytes)| Some(bytes.max(0.0) / KIB)).collect(),
    };
    section.plot(Plot {
        name: "memory",
        title: format!("Memory of the hub per idle edge, of {}", sizes.edges),
        x: "what it is for".to_owned(),
        y: "KiB per edge".to_owned(),
        y_scale: Scale::Linear,
        content: PlotData::Bars {
            groups: shares.iter().map(|(part, _)| (*part).to_owned()).collect(),
            series: vec![bars],
        },
    });
    Ok(())
}

/// Measures reconnect storms, in which all edges return at once, and the API's latency during them at the same request
/// rate as when idle.
async fn storms(
    section: &mut Section,
    hub: &mut BenchHub,
    edges: &mut SwarmEdges,
    sizes: SwarmSizes,
    hub_dir: &Path,
) -> anyhow::Result<()> {
    let mut progress = ProgressReporter::new("swarm, storms", sizes.rounds as u64);
    let mut quiet = vec![];
    let mut stormy = vec![];
    let mut ratios = vec![];
    let mut last = vec![];
    let mut lost = 0;
    for round in 0..sizes.rounds {
        progress.at(round as u64);
        let prober = Prober::start(hub_dir).await?;
        sleep(sizes.quiet).await;
        let before = prober.stop().await?;
        edges.disconnect_all().await?;
        sleep(sizes.cooldown).await;
        let prober = Prober::start(hub_dir).await?;
        let came = edges.connect_all(hub, sizes.ramp).await?;
        last.push(came.last);
        lost += came.lost;
        let during = prober.stop().await?;
        if let (Some(before), Some(during)) = (before.percentile(99.0), during.percentile(99.0)) {
            ratios.push(during / before);
        }
        quiet.push(before);
        stormy.push(during);
        sleep(sizes.cooldown).await;
    }
    let (quiet, stormy): (Samples, Samples) = (quiet.iter().collect(), stormy.iter().collect());
    let what = format!("while {} edges come back within {} s", sizes.edges, sizes.ramp.as_secs_f64());
    section.rounds(format!("{what}, until the last is in sync"), &last.into_iter().collect(), "s");
    section.figure(format!("{what}, connections lost on the way, all rounds"), lost as f64, "");
    section.distribution("API answers when all is quiet", &quiet, "ms");
    section.distribution(&format!("API answers {what}"), &stormy, "ms");
    section.rounds("API p99 in the storm / when quiet", &ratios.into_iter().collect(), "x");
    section.plot(Plot::percentiles(
        "api",
        "Answers of the hub's API, when quiet and in a reconnect storm",
        "ms",
        &[("all edges connected and quiet", &quiet), ("all edges coming back", &stormy)],
    ));
    Ok(())
}

/// Measures the propagation of single changes, and then of a burst.
async fn changes(
    section: &mut Section,
    hub: &mut BenchHub,
    edges: &SwarmEdges,
    sizes: SwarmSizes,
) -> anyhow::Result<()> {
    let cpu = cpu_seconds(hub.pid()?)?;
    let seen = one_at_a_time(hub, edges, sizes.changes).await?;
    let cpu = cpu_seconds(hub.pid()?)? - cpu;
    let what = format!("one change with {} edges", sizes.edges);
    section.distribution(&format!("{what}, durable at the hub"), &seen.durable, "ms");
    section.distribution(&format!("{what}, held by an edge"), &seen.each, "ms");
    section.distribution(&format!("{what}, held by all edges"), &seen.last, "ms");
    let delivered = (sizes.changes * sizes.edges as u64) as f64;
    section.figure(format!("{what}, hub CPU per delivered event"), 1e6 * cpu / delivered, "µs");
    section.plot(Plot::percentiles(
        "latency",
        &format!("One profile change, {} edges", sizes.edges),
        "ms",
        &[
            ("durable at the hub", &seen.durable),
            ("held by an edge", &seen.each),
            ("held by all", &seen.last),
        ],
    ));

    let cpu = cpu_seconds(hub.pid()?)?;
    let started = Instant::now();
    edges.set_target(hub.events().await? + sizes.burst);
    hub.burst(sizes.burst, PROFILES, WRITERS).await?;
    edges.all_reached().await?;
    let cpu = cpu_seconds(hub.pid()?)? - cpu;
    let seconds = started.elapsed().as_secs_f64();
    let what = format!("burst of {} from {WRITERS} writers", sizes.burst);
    let delivered = (sizes.burst * sizes.edges as u64) as f64;
    section.figure(
        format!("{what}, hub CPU per delivered event, commits included"),
        1e6 * cpu / delivered,
        "µs",
    );
    section.figure(format!("{what}, until every edge has all"), seconds, "s");
    Ok(())
}

/// Latencies of single changes, in milliseconds since each request.
struct PropagationLatencies {
    durable: Samples,
    /// Latency until an edge stores the change, with one sample per edge and change.
    each: Samples,
    /// Latency until the slowest edge stores the change, with one sample per change.
    last: Samples,
}

async fn one_at_a_time(
    hub: &mut BenchHub,
    edges: &SwarmEdges,
    changes: u64,
) -> anyhow::Result<PropagationLatencies> {
    let mut durable = vec![];
    let mut each = vec![];
    let mut last = vec![];
    let mut progress = ProgressReporter::new("swarm, changes", changes);
    for change in 1..=changes {
        let stored = hub.events().await?;
        edges.set_target(stored + 1);
        let started = Instant::now();
        hub.change(0, FIRST_VALUE + stored).await?;
        durable.push(milliseconds(started, Instant::now()));
        let before = each.len();
        each.extend(edges.all_reached().await?.into_iter().map(|at| milliseconds(started, at)));
        last.push(each[before..].iter().copied().fold(0.0, f64::max));
        progress.at(change);
        sleep(PAUSE).await;
    }
    let samples = |values: Vec<f64>| values.into_iter().collect();
    Ok(PropagationLatencies { durable: samples(durable), each: samples(each), last: samples(last) })
}

/// Offset for the values of single changes. Bursts never reach it, so every change creates an event.
const FIRST_VALUE: u64 = 1_000_000_000;

fn milliseconds(from: Instant, to: Instant) -> f64 {
    to.saturating_duration_since(from).as_secs_f64() * 1e3
}

/// Fails early if the file descriptor limit is too low for the run.
fn check_file_limit(needed: usize) -> anyhow::Result<()> {
    let limits = std::fs::read_to_string("/proc/self/limits")?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().next()).context("the limit of open files")?;
    let enough = soft == "unlimited" || soft.parse::<usize>()? >= needed;
    ensure!(enough, "{needed} open files are needed and {soft} allowed: raise it with `ulimit -n {needed}`");
    Ok(())
}
