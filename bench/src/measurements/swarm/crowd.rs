//! Scale test at a hub's design limit of edges: its memory, one change, and recovery from SIGKILL.
//!
//! Because the edges share one machine, they are cheaper than real ones in two ways: they store few profiles, and each
//! signature is verified by only one of them.

use std::time::{Duration, Instant};

use driftless_core::event::record::group::CheckedSignatures;
use tokio::time::sleep;

use super::edges::SwarmEdges;
use super::{EXTRA_FILES, check_file_limit, join, one_at_a_time};
use crate::options::BenchOptions;
use crate::report::Section;
use crate::rig::fleet::BenchHub;
use crate::rig::process::{cpu_seconds, resident};

/// Number of edges from which `swarm` runs this measurement instead.
pub(super) const EDGES_MIN: usize = 2_001;
const PROFILES: usize = 10;
/// Interval between the first connection attempts of consecutive edges.
const RAMP_PER_EDGE: Duration = Duration::from_millis(3);

/// Measures a hub in its own process, with edges in this one.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let count = options.edges.unwrap_or(options.size(20, 10_000)).max(1);
    check_file_limit(count + EXTRA_FILES)?;
    tokio::runtime::Runtime::new()?.block_on(run(options, count))
}

async fn run(options: &BenchOptions, count: usize) -> anyhow::Result<Section> {
    let hub_dir = options.scratch()?;
    let edge_dir = options.edge_scratch()?;
    let about = format!(
        "{count} edges in one process, each with its own key, certificate, address, QUIC connection and engine, and a replica in memory of {PROFILES} profiles; a hub on disk in another process of this machine"
    );
    let mut section = Section::new("crowd", about);
    let mut hub = BenchHub::start(hub_dir.path()).await?;
    hub.create_profiles(PROFILES).await?;
    let started = Instant::now();
    let members = join(&mut hub, count, edge_dir.path()).await?;
    section.figure("all edges join", started.elapsed().as_secs_f64(), "s");
    hub.stop().await?;

    let mut hub = BenchHub::start(hub_dir.path()).await?;
    let mut edges = SwarmEdges::new(members)?;
    edges.share_checked(&CheckedSignatures::default());
    let ramp = RAMP_PER_EDGE * u32::try_from(count)?;
    let came = edges.connect_all(&mut hub, ramp).await?;
    section.figure(
        format!("first connect within {} s, until all are in sync", ramp.as_secs()),
        came.last,
        "s",
    );
    let idle = options.size(Duration::from_millis(300), Duration::from_secs(10));
    let cpu = cpu_seconds(hub.pid()?)?;
    sleep(idle).await;
    let share = (cpu_seconds(hub.pid()?)? - cpu) / idle.as_secs_f64();
    section.figure("hub CPU with idle edges", 100.0 * share, "% of a core");

    let seen = one_at_a_time(&mut hub, &edges, options.size(3, 20)).await?;
    section.distribution("one change, held by an edge", &seen.each, "ms");
    section.distribution("one change, held by all edges", &seen.last, "ms");
    section.figure("hub memory, resident", megabytes(resident(hub.pid()?)?.total), "MB");
    section.figure("connections lost so far", edges.lost() as f64, "");

    edges.expect_reconnect(hub.events().await?);
    let address = hub.quic();
    hub.kill().await?;
    let started = Instant::now();
    let hub = BenchHub::start_at(hub_dir.path(), address).await?;
    let last = edges.all_in_sync().await?.into_iter().map(|(_, at)| at).max().unwrap_or(started);
    section.figure(
        "after SIGKILL, from the hub's start until all are in sync",
        (last - started).as_secs_f64(),
        "s",
    );
    section.figure("after SIGKILL, hub CPU per edge", 1e3 * cpu_seconds(hub.pid()?)? / count as f64, "ms");
    section.figure("after SIGKILL, hub memory, peak", megabytes(resident(hub.pid()?)?.peak), "MB");
    edges.disconnect_all().await?;
    hub.stop().await?;
    Ok(section)
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
