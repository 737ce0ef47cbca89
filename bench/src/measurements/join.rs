//! Initial sync of an empty edge over a slow link. The hub runs in its own process, a real edge runs in this one, and a
//! relay between them limits the rate.

pub(crate) mod corpus;
pub(crate) mod imports;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use driftless::daemon::Daemon;
use driftless_core::name::{Scope, ScopeKind};
use tokio::time::{Instant, sleep, timeout};

use crate::options::BenchOptions;
use crate::report::Section;
use crate::rig::fleet::{BenchHub, join_edge};
use crate::rig::progress::ProgressReporter;
use crate::rig::relay::{LinkShape, Relay};

/// Bandwidth and one-way latency of the simulated link.
const LINK: LinkShape = LinkShape { kbit_per_second: 50, latency: Duration::from_millis(60) };
/// Interval at which the edge's progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for the initial sync.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Overhead budget per event, in bytes. `GROUP_BYTES` is the budget per signature group.
const EVENT_BYTES: f64 = 20.0;
const GROUP_BYTES: f64 = 64.0;

/// Measures an empty edge that joins a hub and must fetch ten thousand documents.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    tokio::runtime::Runtime::new()?.block_on(run(options))
}

async fn run(options: &BenchOptions) -> anyhow::Result<Section> {
    let documents = options.size(300, 10_000);
    let hub_dir = options.scratch()?;
    let edge_dir = options.edge_scratch()?;
    let mut hub = BenchHub::start(hub_dir.path()).await?;
    let filled = hub.fill(documents).await?;
    let (events, configuration) = (filled.events, filled.configuration_events);

    let relay = Relay::over(hub.quic(), Some(LINK))?;
    let started = Instant::now();
    let edge = join_edge(&mut hub, 0, edge_dir.path(), vec![relay.address().to_string()]).await?;
    let joined = started.elapsed();
    let mut progress = ProgressReporter::new("join, documents that arrived", documents as u64);
    let arriving = async {
        let mut usable = None;
        let mut ahead = 0;
        loop {
            let (of_configuration, of_catalog) = stored_events(&edge).await?;
            if usable.is_none() && of_configuration >= configuration {
                (usable, ahead) = (Some(started.elapsed()), of_catalog);
            }
            progress.at(of_configuration + of_catalog);
            match usable {
                Some(usable) if of_configuration + of_catalog >= events => {
                    return anyhow::Ok((usable, ahead, started.elapsed()));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    };
    let (usable, ahead, complete) =
        timeout(JOIN_TIMEOUT, arriving).await.context("documents that do not arrive")??;
    let passed = relay.traffic();
    ensure!(passed.bytes() > 0, "the edge does not sync through the relay");
    edge.stop().await?;
    hub.stop().await?;

    let about = format!(
        "an empty edge that joins over {} kbit/s and {} ms each way, with {documents} documents in its interest; UDP payloads and 28 bytes of headers for each, both ways, from the token on",
        LINK.kbit_per_second,
        LINK.latency.as_millis()
    );
    let mut section = Section::new("join", about);
    section.figure("enrolled", joined.as_secs_f64(), "s");
    section.figure("configuration complete", usable.as_secs_f64(), "s");
    section.figure("events of the catalog that came before it", ahead as f64, "");
    section.figure("everything complete", complete.as_secs_f64(), "s");
    let bytes = passed.bytes() as f64;
    let json = filled.compressed_json_bytes as f64;
    let groups = filled.groups as f64;
    let overhead = EVENT_BYTES * events as f64 + GROUP_BYTES * groups;
    section.figure("events", events as f64, "");
    section.figure("signature groups", groups, "");
    section.figure("the documents as JSON, compressed with zstd", json, "B");
    section.figure("bytes both ways", bytes, "B");
    section.figure("of these to the hub", passed.up as f64, "B");
    section.figure("lost on the link for want of room", passed.dropped as f64, "datagrams");
    let what = "bytes both ways, less 20 an event and 64 a signature group, in terms of the compressed JSON";
    section.figure(what, (bytes - overhead) / json, "x");
    Ok(section)
}

/// Returns the number of configuration events and of catalog events that the edge stores.
async fn stored_events(edge: &Daemon) -> anyhow::Result<(u64, u64)> {
    let counts = edge.runtime().owner.read_async(|node| {
        let events = |scope: &Scope| node.replica.vector(scope).events();
        let configuration = corpus::configuration();
        let catalog = node.replica.scopes().filter(|scope| matches!(scope.kind(), ScopeKind::Catalog { .. }));
        (events(&configuration), catalog.map(events).sum())
    });
    Ok(counts.await?)
}
