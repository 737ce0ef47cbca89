//! Measures the latency of a hub's API under an open-loop, constant request rate.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use driftless::client::{ClientRequest, NodeClient};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

use crate::report::samples::Samples;
use crate::rig::operator::AdminClient;

/// Default interval between requests.
const EVERY: Duration = Duration::from_millis(10);
/// Maximum number of requests in flight, well below the hub's limit. Further requests queue, and their queueing time is
/// measured.
const IN_FLIGHT_MAX: usize = 64;
/// Default resource to request: one profile of about 1 KB.
const PATH: &str = "/apis/driftless.dev/v1/namespaces/default/profiles/profile-0";

/// A background task that sends GET requests at a constant rate and records their latency, until stopped.
pub(crate) struct Prober {
    stop: oneshot::Sender<()>,
    task: JoinHandle<anyhow::Result<Samples>>,
}

impl Prober {
    /// Starts probing one profile at the hub in `hub_dir`.
    pub(crate) async fn start(hub_dir: &Path) -> anyhow::Result<Self> {
        Self::of(hub_dir, vec![PATH.to_owned()], EVERY).await
    }

    /// Starts probing `paths` round-robin, with one request per interval `every`.
    pub(crate) async fn of(hub_dir: &Path, paths: Vec<String>, every: Duration) -> anyhow::Result<Self> {
        let client = Arc::new(AdminClient::at(hub_dir)?.client);
        // The first request opens the connection, and is not measured.
        client.json(ClientRequest::get(paths.first().context("a path")?)).await?;
        let (stop, stopped) = oneshot::channel();
        Ok(Self { stop, task: tokio::spawn(probe(client, paths, every, stopped)) })
    }

    /// Stops the task, and returns each request's latency in milliseconds. It is measured from the scheduled send time,
    /// so it includes queueing and avoids coordinated omission.
    pub(crate) async fn stop(self) -> anyhow::Result<Samples> {
        let _ = self.stop.send(());
        self.task.await?
    }
}

async fn probe(
    client: Arc<NodeClient>,
    paths: Vec<String>,
    every: Duration,
    mut stopped: oneshot::Receiver<()>,
) -> anyhow::Result<Samples> {
    let mut requests = JoinSet::new();
    let mut answers = vec![];
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut paths = paths.iter().cycle();
    let mut due = interval(every);
    due.set_missed_tick_behavior(MissedTickBehavior::Burst);
    loop {
        tokio::select! {
            at = due.tick() => {
                let client = Arc::clone(&client);
                let permits = Arc::clone(&permits);
                let path = paths.next().context("a path")?.clone();
                requests.spawn(async move {
                    let _turn = permits.acquire().await;
                    (client.json(ClientRequest::get(&path)).await, Instant::now(), at)
                });
            }
            Some(answer) = requests.join_next(), if !requests.is_empty() => answers.push(answer),
            _ = &mut stopped => break,
        }
    }
    while let Some(answer) = requests.join_next().await {
        answers.push(answer);
    }
    ensure!(!answers.is_empty(), "no requests were sent");
    let milliseconds = answers.into_iter().map(|answer| {
        let (answer, at, due) = answer?;
        answer.context("the hub's API answers throughout")?;
        anyhow::Ok(at.saturating_duration_since(due.into_std()).as_secs_f64() * 1e3)
    });
    milliseconds.collect()
}
