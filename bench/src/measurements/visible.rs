//! Latency from a change at a hub until it is visible at edges, over QUIC.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use driftless::daemon::Daemon;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::plot::Plot;
use crate::report::samples::Samples;
use crate::rig::fleet::{BenchHub, join_edge, wait_events};
use crate::rig::workload;

/// Pause between changes, long enough for edges to apply and report one before the next is sent.
const PAUSE: Duration = Duration::from_millis(300);
/// Timeout for a change to reach an edge.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of profiles that the edges replicate.
const PROFILES: usize = 100;

/// A changed value, and when it became visible at one edge.
struct ObservedValue {
    value: u64,
    at: Instant,
}

/// Measures a hub in its own process, with edges in this one.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    tokio::runtime::Runtime::new()?.block_on(run(options))
}

async fn run(options: &BenchOptions) -> anyhow::Result<Section> {
    let edges = options.edges.unwrap_or(options.size(3, 50));
    let changes = options.size(10, 200);
    let hub_dir = options.scratch()?;
    let edge_dir = options.edge_scratch()?;
    let mut hub = BenchHub::start(hub_dir.path()).await?;
    let events = hub.create_profiles(PROFILES).await?;
    let mut daemons = vec![];
    let (seen, mut arrivals) = mpsc::channel(edges * 4);
    for number in 0..edges {
        let edge = join_edge(&mut hub, number, edge_dir.path(), vec![]).await?;
        wait_events(&edge, events).await?;
        daemons.push(edge);
    }
    let mut watches = tokio::task::JoinSet::new();
    daemons.iter().for_each(|edge| drop(watches.spawn(watch(edge, seen.clone()))));
    sleep(PAUSE).await;
    let mut all = vec![];
    let mut last = vec![];
    let mut durable = vec![];
    for value in 1..=changes {
        let started = Instant::now();
        hub.change(0, value).await?;
        durable.push(milliseconds(started.elapsed()));
        let mut slowest = 0.0_f64;
        for _ in 0..edges {
            let arrival = async {
                loop {
                    match arrivals.recv().await.context("an edge stopped")? {
                        arrival if arrival.value == value => return anyhow::Ok(arrival.at),
                        _ => continue,
                    }
                }
            };
            let at = timeout(ARRIVAL_TIMEOUT, arrival).await.context("a change that does not arrive")??;
            let elapsed = milliseconds(at.saturating_duration_since(started));
            slowest = slowest.max(elapsed);
            all.push(elapsed);
        }
        last.push(slowest);
        sleep(PAUSE).await;
    }
    watches.shutdown().await;
    for edge in daemons {
        edge.stop().await?;
    }
    hub.stop().await?;
    let about = format!(
        "{changes} changes, one at a time, on a hub in its own process; {edges} edges in another, each with its own store"
    );
    let mut section = Section::new("visible", about);
    let kinds = [
        ("change durable on the hub", durable),
        ("change visible on an edge", all),
        ("change visible on all edges", last),
    ];
    let kinds = kinds.map(|(what, values)| (what, values.into_iter().collect::<Samples>()));
    kinds.iter().for_each(|(what, samples)| section.distribution(what, samples, "ms"));
    let title = format!("From a change on a hub to {edges} edges");
    let kinds: Vec<_> = kinds.iter().map(|(what, samples)| (*what, samples)).collect();
    section.plot(Plot::percentiles("latency", &title, "ms", &kinds));
    Ok(section)
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Sends each new value of the first profile at an edge to `seen`. The task is woken by the edge's commits.
fn watch(edge: &Daemon, seen: mpsc::Sender<ObservedValue>) -> impl Future<Output = ()> + Send + 'static {
    let owner = edge.runtime().owner.clone();
    let mut positions = edge.runtime().positions();
    async move {
        let document = workload::profile(0);
        let mut before = 0;
        loop {
            let document = document.clone();
            let Ok(Ok(view)) = owner.read_async(move |node| node.replica.get(&document)).await else {
                return;
            };
            let value = view.and_then(|view| workload::value(&view.resource)).unwrap_or(0);
            if value != before {
                before = value;
                if seen.send(ObservedValue { value, at: Instant::now() }).await.is_err() {
                    return;
                }
            }
            if positions.changed().await.is_err() {
                return;
            }
        }
    }
}
