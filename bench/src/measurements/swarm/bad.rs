//! Effect of slow, stuck and hostile peers on the latency of well-behaved edges.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::arrivals::Arrivals;
use super::edge::{ConsumerSpeed, EdgeEndpoint, SwarmEdge};
use super::edges::SwarmEdges;
use super::{SwarmSizes, one_at_a_time};
use crate::report::Section;
use crate::report::plot::Plot;
use crate::report::samples::Samples;
use crate::rig::fleet::BenchHub;

/// Time that a slow peer takes to process one delivery.
const SLOW: Duration = Duration::from_millis(500);
/// Pause before a hostile peer reconnects.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Bytes that a hostile peer sends: a frame length followed by an invalid frame.
const INVALID_FRAME: [u8; 4_096] = [0x01; 4_096];

/// Measures change latency at well-behaved edges, alternately without and with misbehaving peers.
pub(super) async fn measure(
    section: &mut Section,
    hub: &mut BenchHub,
    mut edges: SwarmEdges,
    sizes: SwarmSizes,
) -> anyhow::Result<()> {
    let mut bad = edges.split_off(sizes.bad);
    edges.split_off(sizes.edges - sizes.bad - sizes.watched);
    let mut alone = vec![];
    let mut beside = vec![];
    let mut ratios = vec![];
    edges.connect_all(hub, sizes.ramp).await?;
    for _ in 0..sizes.rounds {
        let quiet = one_at_a_time(hub, &edges, sizes.changes).await?.each;
        let members: Vec<EdgeEndpoint> = bad.iter().map(|edge| edge.member.clone()).collect();
        let misbehaving = misbehave(bad, hub.quic());
        sleep(sizes.cooldown).await;
        let troubled = one_at_a_time(hub, &edges, sizes.changes).await?.each;
        drop(misbehaving);
        sleep(sizes.cooldown).await;
        bad = members.into_iter().map(SwarmEdge::new).collect::<anyhow::Result<_>>()?;
        if let (Some(quiet), Some(troubled)) = (quiet.percentile(99.0), troubled.percentile(99.0)) {
            ratios.push(troubled / quiet);
        }
        alone.push(quiet);
        beside.push(troubled);
    }
    edges.disconnect_all().await?;
    let (alone, beside): (Samples, Samples) = (alone.iter().collect(), beside.iter().collect());
    let what = format!("{} edges, a change held by one", sizes.watched);
    section.distribution(&format!("{what}, alone"), &alone, "ms");
    section.distribution(
        &format!("{what}, beside {} slow, stuck and hostile peers", sizes.bad),
        &beside,
        "ms",
    );
    section.rounds(format!("{what}, p99 beside them / alone"), &ratios.into_iter().collect(), "x");
    section.plot(Plot::percentiles(
        "bad-peers",
        &format!("One change, {} edges, without and with {} bad peers", sizes.watched, sizes.bad),
        "ms",
        &[("alone", &alone), ("beside slow, stuck and hostile peers", &beside)],
    ));
    Ok(())
}

/// Makes a third of the peers slow, a third stuck, and a third hostile. They stop when the returned set is dropped.
fn misbehave(peers: Vec<SwarmEdge>, hub: SocketAddr) -> JoinSet<anyhow::Result<()>> {
    let mut tasks = JoinSet::new();
    let nobody = Arc::new(Arrivals::default());
    for (number, mut edge) in peers.into_iter().enumerate() {
        let nobody = Arc::clone(&nobody);
        let manner = if number % 3 == 0 { ConsumerSpeed::Slow(SLOW) } else { ConsumerSpeed::Stuck };
        match number % 3 {
            0 | 1 => tasks.spawn(async move {
                let connection = edge.member.connect(hub).await?;
                edge.session(&connection, manner, Instant::now(), &mut false, &nobody).await
            }),
            _ => tasks.spawn(hostile(edge.member, hub)),
        };
    }
    tasks
}

/// Connects, sends an invalid frame, waits until the hub closes the connection, and reconnects.
async fn hostile(member: EdgeEndpoint, hub: SocketAddr) -> anyhow::Result<()> {
    loop {
        let connection = member.connect(hub).await?;
        let (mut send, _receive) = connection.open_bi().await?;
        // The hub may close the connection during the write.
        let _ = send.write_all(&INVALID_FRAME).await;
        connection.closed().await;
        sleep(RECONNECT_DELAY).await;
    }
}
