//! Resident memory of edges and of a hub. Each is a separate `driftless` process.

use std::time::Duration;

use driftless::daemon::{EdgeOptions, start_edge};
use tokio::time::sleep;

use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::samples::Samples;
use crate::rig::common::{ANY, edge_options};
use crate::rig::fleet::{BenchHub, DaemonProcess, site, wait_events, wait_in_sync};
use crate::rig::process::{cpu_seconds, resident};

/// Number of 1 KB profiles that every node stores.
const PROFILES: usize = 1_000;
const MIB: f64 = (1 << 20) as f64;
const KIB: f64 = 1024.0;

/// Measures each process while idle: first the hub without edges, then with them.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    tokio::runtime::Runtime::new()?.block_on(run(options))
}

async fn run(options: &BenchOptions) -> anyhow::Result<Section> {
    let edges = options.edges.unwrap_or(options.size(2, 50)).max(1);
    // Time for an idle node to flush its log to segments, and for the allocator to return freed memory.
    let quiet = options.size(Duration::from_millis(500), Duration::from_secs(30));
    let dir = options.scratch()?;
    let program = options.program()?;
    let hub_dir = dir.path().join("hub-1");
    let edge_dir = |number| dir.path().join(site(number));

    // Enrol all edges first, so that the baseline includes what a hub keeps for a disconnected edge.
    let mut hub = BenchHub::start(&hub_dir).await?;
    let events = hub.create_profiles(PROFILES).await?;
    for number in 0..edges {
        let join = Some(hub.token(&site(number)).await?);
        let edge = EdgeOptions { store: options.store, ..edge_options(&edge_dir(number), join, vec![]) };
        let edge = start_edge(edge).await?;
        wait_events(&edge, events).await?;
        edge.stop().await?;
    }
    let address = hub.quic();
    hub.stop().await?;

    let hub = DaemonProcess::start(&program, "hub", &hub_dir, address).await?;
    sleep(quiet).await;
    let alone = resident(hub.pid()?)?;
    let mut processes = vec![];
    for number in 0..edges {
        processes.push(DaemonProcess::start(&program, "edge", &edge_dir(number), ANY).await?);
    }
    wait_in_sync(&program, &hub_dir, edges).await?;
    sleep(quiet).await;
    let connected = resident(hub.pid()?)?;
    let mut totals = vec![];
    let mut owns = vec![];
    let mut cpus = vec![];
    for edge in &processes {
        let memory = resident(edge.pid()?)?;
        totals.push(memory.total as f64 / MIB);
        owns.push(memory.anonymous as f64 / MIB);
        cpus.push(cpu_seconds(edge.pid()?)?);
    }
    sleep(quiet).await;
    let mut idle = vec![];
    for (edge, before) in processes.iter().zip(cpus) {
        idle.push(100.0 * (cpu_seconds(edge.pid()?)? - before) / quiet.as_secs_f64());
    }
    for edge in processes {
        edge.stop().await?;
    }
    hub.stop().await?;

    let about = format!(
        "{edges} edges that hold {PROFILES} profiles of 1 KB, started again, in sync and quiet for {} s",
        quiet.as_secs_f64()
    );
    let mut section = Section::new(options.section("memory"), about);
    let samples = |values: Vec<f64>| values.into_iter().collect::<Samples>();
    section.distribution("edge, resident", &samples(totals), "MiB");
    section.distribution("edge, of that heap and stacks", &samples(owns), "MiB");
    section.median("edge, CPU when idle, median", &samples(idle), "% of a core");
    section.figure("hub without edges, resident", alone.total as f64 / MIB, "MiB");
    section.figure("hub with all edges, resident", connected.total as f64 / MIB, "MiB");
    let per_edge = (connected.total as f64 - alone.total as f64) / edges as f64 / KIB;
    section.figure("hub, per connected edge", per_edge, "KiB");
    Ok(section)
}
