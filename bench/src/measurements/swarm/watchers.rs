//! Load from Kubernetes clients on a hub: watches and reads of sites, while half of the sites are connected.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use driftless::client::resource_path;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::edges::SwarmEdges;
use super::{EXTRA_FILES, KIB, check_file_limit, join};
use crate::options::BenchOptions;
use crate::report::Section;
use crate::rig::fleet::{BenchHub, site};
use crate::rig::operator::{AdminClient, RESOURCES};
use crate::rig::prober::Prober;
use crate::rig::process::{cpu_seconds, resident};

const WATCHERS: usize = 100;
/// Interval between reads.
const READ_EVERY: Duration = Duration::from_millis(5);
/// Interval between changes.
const CHANGE_EVERY: Duration = Duration::from_millis(250);
/// Time for a hub to publish every change in site connectivity to its watchers.
const PRESENCE_DELAY: Duration = Duration::from_secs(3);
/// Interval between the connection attempts of consecutive edges.
const RAMP_PER_EDGE: Duration = Duration::from_millis(6);

/// Measures fleets of two sizes, or of the size given with `--edges`.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let about = format!(
        "{WATCHERS} watchers of all sites and 200 reads of single sites a second, at a hub in its own process; half of the sites are connected over QUIC"
    );
    let mut section = Section::new("watchers", about);
    for edges in options.edges.map_or(options.size(vec![10], vec![1_000, 5_000]), |edges| vec![edges.max(1)])
    {
        check_file_limit(edges + WATCHERS + EXTRA_FILES)?;
        tokio::runtime::Runtime::new()?.block_on(run(&mut section, options, edges))?;
    }
    Ok(section)
}

async fn run(section: &mut Section, options: &BenchOptions, connected: usize) -> anyhow::Result<()> {
    let sites = 2 * connected;
    let hub_dir = options.scratch()?;
    let edge_dir = options.edge_scratch()?;
    let (hub, mut edges) = fleet(connected, sites, hub_dir.path(), edge_dir.path()).await?;
    let operator = AdminClient::at(hub_dir.path())?;
    let events = Arc::new(AtomicU64::new(0));
    let mut watchers = watch(&operator, &events).await?;
    let paths = (0..sites).map(|number| format!("{RESOURCES}/sites/{}", site(number))).collect();
    let prober = Prober::of(hub_dir.path(), paths, READ_EVERY).await?;
    let idle = options.size(PRESENCE_DELAY, Duration::from_secs(15));
    let cpu = cpu_seconds(hub.pid()?)?;
    sleep(idle).await;
    let cpu = cpu_seconds(hub.pid()?)? - cpu;
    let idle_events = events.swap(0, Ordering::Relaxed);
    let changes = options.size(8, 100);
    for change in 0..changes {
        let label = json!({"metadata": {"labels": {"change": change.to_string()}}});
        operator.patch(&format!("sites/{}", site(change * sites / changes)), &label).await?;
        sleep(CHANGE_EVERY).await;
    }
    sleep(PRESENCE_DELAY).await;
    let reads = prober.stop().await?;
    if let Some(ended) = watchers.try_join_next() {
        ended??;
    }
    let what = format!("{sites} sites");
    section.distribution(&format!("{what}, a read"), &reads, "ms");
    section.figure(
        format!("{what}, hub memory, resident"),
        resident(hub.pid()?)?.total as f64 / KIB / KIB,
        "MiB",
    );
    section.figure(format!("{what}, hub CPU"), 100.0 * cpu / idle.as_secs_f64(), "% of a core");
    section.figure(format!("{what}, events in {} idle s", idle.as_secs()), idle_events as f64, "");
    let each = events.load(Ordering::Relaxed) as f64 / WATCHERS as f64;
    section.figure(format!("{what}, events per watcher for {changes} changes"), each, "");
    if idle_events > 0 || each < changes as f64 {
        section.fail(format!("{what}: watchers got events without a change, or missed changes"));
    }
    watchers.shutdown().await;
    edges.disconnect_all().await?;
    hub.stop().await
}

/// Starts a hub with `sites` sites, `connected` of which have a connected edge, and a profile that selects all of them.
pub(super) async fn fleet(
    connected: usize,
    sites: usize,
    hub_dir: &Path,
    edge_dir: &Path,
) -> anyhow::Result<(BenchHub, SwarmEdges)> {
    let mut hub = BenchHub::start(hub_dir).await?;
    let operator = AdminClient::at(hub_dir)?;
    let spec = json!({"priority": 1, "selector": {"matchAll": true}, "values": {"pos": {"replicas": 2}}});
    operator.create("profiles", "base", spec).await?;
    let mut edges = SwarmEdges::new(join(&mut hub, connected, edge_dir).await?)?;
    for number in connected..sites {
        let labels = json!({"class": "store", "lane": (number % 7).to_string()});
        operator
            .post("sites", json!({"metadata": {"name": site(number), "labels": labels}, "spec": {}}))
            .await?;
    }
    // Restart the hub, so that memory used for enrolment is not measured.
    hub.stop().await?;
    let mut hub = BenchHub::start(hub_dir).await?;
    edges.connect_all(&mut hub, RAMP_PER_EDGE * u32::try_from(connected)?).await?;
    sleep(PRESENCE_DELAY).await;
    Ok((hub, edges))
}

/// Starts the watchers. Each adds its events to `events`, and ends only on error.
async fn watch(
    operator: &AdminClient,
    events: &Arc<AtomicU64>,
) -> anyhow::Result<JoinSet<anyhow::Result<()>>> {
    let path = resource_path("sites", Some("default"), None);
    let version = operator.client.list::<IgnoredAny>(&path).await?.body.metadata.resource_version;
    let mut watchers = JoinSet::new();
    for _ in 0..WATCHERS {
        let mut lines = operator.client.watch(&path, &version).await?;
        let events = Arc::clone(events);
        watchers.spawn(async move {
            loop {
                let event = lines.next().await?.context("a watch ended early")?;
                ensure!(event["type"] == "MODIFIED", "a watcher got {event}");
                events.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    Ok(watchers)
}
