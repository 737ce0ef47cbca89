//! Background maintenance of the store, which the writer thread runs in small steps once per second.
//!
//! - Scrubbing re-reads the log incrementally, so that data lost on disk is detected before it is needed.
//! - Repair requests missing events from one peer after another until one has them.
//! - Replay rebuilds documents after a revocation or a fork has changed which of their events are valid. It uses at
//!   most half of the writer thread's time.
//! - Flushing moves events from the shared log to per-scope segments. An idle node flushes a long shared log
//!   immediately, but a short one only a few times a day, to limit flash wear at edges.

pub(crate) mod compaction;
pub(crate) mod content;
pub(crate) mod deletion;
pub(crate) mod disk_reserve;
pub(crate) mod disk_room;
pub(crate) mod override_expiry;
pub(crate) mod schedule;

use std::collections::BTreeSet;
use std::time::Duration;

use driftless_api::{Metric, MetricKind};
use driftless_core::owner::WriterStopped;
use driftless_core::replica::LostRange;
use driftless_fleet::site_reports::CATCHING_UP;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Runtime;
use super::owner::DaemonNode;
use super::status::refusals;

/// Interval between two maintenance rounds on the writer thread.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two scrub steps; [`STEP_MAX`] is the maximum.
const STEP_MIN: Duration = Duration::from_secs(1);
const STEP_MAX: Duration = Duration::from_secs(10);
/// Approximate number of events that one scrub step reads.
const EVENTS_PER_STEP: u64 = 200;
/// Timeout of a repair request, after which the next peer is asked.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time without a commit after which the node counts as idle.
const IDLE: Duration = Duration::from_secs(5);
/// Interval at which the shared log is flushed to segments even if it is short.
const FULL_FLUSH_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

/// Maximum number of damaged records or lost ranges that a condition's message lists.
const NAMED_MAX: usize = 5;

/// Maintains the store for as long as the node runs.
pub(crate) async fn run(runtime: Runtime) {
    let mut outdated = 0;
    while replay_until_next_round(&runtime, outdated > 0).await.is_ok() {
        let kept = runtime.owner.write_async(|node| {
            node.run_maintenance();
            let refused = vec![refusals::metric(node)];
            let metrics =
                [metrics(node), disk_reserve::metrics(node), compaction::metrics(node), refused].concat();
            (metrics, node.replica.outdated())
        });
        let Ok((metrics, left)) = kept.await else { return };
        runtime.set_metrics(metrics);
        outdated = left;
    }
}

/// Waits until the next maintenance round, meanwhile replaying outdated documents in at most half of the writer
/// thread's time.
async fn replay_until_next_round(runtime: &Runtime, mut has_outdated: bool) -> Result<(), WriterStopped> {
    let ends_at = Instant::now() + MAINTENANCE_INTERVAL;
    while has_outdated && Instant::now() < ends_at {
        let began = Instant::now();
        has_outdated = runtime.owner.write_async(DaemonNode::replay_outdated).await?;
        tokio::time::sleep(began.elapsed()).await;
    }
    tokio::time::sleep_until(ends_at).await;
    Ok(())
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns conditions about missing and damaged data for the node's status.
pub(crate) fn conditions(node: &DaemonNode) -> Vec<Value> {
    let own = node.replica.author();
    let missing = node.replica.faults().map(|(scope, faults)| {
        let places = |mine: bool| {
            let ours = faults.iter().filter(move |fault| (fault.chain.author == own) == mine);
            ours.map(|fault| fault.places()).sum::<u64>()
        };
        let ours = places(true);
        let others = places(false);
        let own_part = match ours {
            0 => String::new(),
            ours => format!(", {ours} of them written here"),
        };
        json!({
            "type": "EventsMissing",
            "message": format!(
                "the store lacks {} events of {scope} that it should hold{own_part}; the node asks its peers for them, and nothing else is affected",
                ours + others
            ),
            "scope": scope.to_string(),
            "events": ours + others,
        })
    });
    let damaged = node.replica.damaged_records();
    let damaged = (!damaged.is_empty()).then(|| {
        let mut named: Vec<String> =
            damaged.iter().take(NAMED_MAX).map(|key| key.escape_ascii().to_string()).collect();
        if damaged.len() > NAMED_MAX {
            named.push("…".to_owned());
        }
        json!({
            "type": "RecordsDamaged",
            "message": format!(
                "{} records of the store could not be read when the node started ({}); the node rebuilds \
                 their content from the log, or fetches it from peers: check the disk",
                damaged.len(),
                named.join(", ")
            ),
            "records": damaged.len(),
        })
    });
    missing
        .chain(damaged)
        .chain(lost(node))
        .chain(outdated(node))
        .chain(catching_up(node))
        .chain(disk_reserve::condition(node))
        .collect()
}

/// Returns a condition while the node has provisional events, with the hubs that wrote them.
fn catching_up(node: &DaemonNode) -> Option<Value> {
    let (mut authors, mut events) = (BTreeSet::new(), 0);
    for (scope, chain, last) in node.replica.provisional_heads() {
        authors.insert(chain.author);
        events += last - node.replica.provisional_boundary().get(scope, &chain).unwrap_or(last);
    }
    (events > 0).then(|| {
        let hubs = node.replica.authority().hubs().filter(|(key, _)| authors.contains(key));
        let hubs: BTreeSet<&str> = hubs.map(|(_, name)| name).collect();
        let by = if hubs.is_empty() { "the fleet's authority".to_owned() } else { Vec::from_iter(hubs).join(", ") };
        json!({
            "type": CATCHING_UP,
            "message": format!(
                "{events} events written by {by} arrived in a transfer that has not finished, so sites ignore them, \
                 except for holds and for documents that were changed since. This ends when a hub that has the rest \
                 is reachable. Revoking a lost hub ends it too, and sites then apply these events as they are"
            ),
            "events": events,
        })
    })
}

/// Returns the `ExecutingAnew` condition while documents await replay, during which lists may show invalidated values.
fn outdated(node: &DaemonNode) -> Option<Value> {
    let documents = node.replica.outdated();
    (documents > 0).then(|| {
        json!({
            "type": "ExecutingAnew",
            "message": format!(
                "a revocation, an enrolment or a fork changed which events are valid: the node still has to \
                 replay {documents} documents, and lists show their old state until then"
            ),
            "documents": documents,
        })
    })
}

/// Returns the `EventsLost` condition, with the lost sequence ranges and the number of quarantined events that depend
/// on them.
fn lost(node: &DaemonNode) -> Option<Value> {
    let lost = node.replica.lost();
    let quarantined = node.replica.set_aside();
    if lost.is_empty() && quarantined.is_empty() {
        return None;
    }
    let named = lost.iter().take(NAMED_MAX).map(|LostRange { scope, chain, from_seq, to_seq }| {
        format!("{from_seq} to {to_seq} of {} in {scope}, boot {}", chain.author, chain.boot)
    });
    let named: Vec<String> = named.collect();
    let more = lost.len().saturating_sub(named.len());
    let waiting = quarantined.values().sum::<u64>();
    let events: u64 = lost.iter().map(|lost| lost.to_seq + 1 - lost.from_seq).sum();
    Some(json!({
        "type": "EventsLost",
        "message": format!(
            "the store lost {events} events that it held ({}, {more} more ranges), and {waiting} depend on \
             them; a peer that has them restores them, otherwise repeat the lost changes",
            named.join("; ")
        ),
        "events": events,
        "waiting": waiting,
    }))
}

/// Returns metrics of scrubbing and repair.
fn metrics(node: &DaemonNode) -> Vec<Metric> {
    let counts = node.replica.scrub_counts();
    let missing: u64 = node
        .replica
        .faults()
        .flat_map(|(_, faults)| faults)
        .map(driftless_core::replica::MissingRange::places)
        .sum();
    let counter = |name, help, value: u64| Metric::one(name, help, MetricKind::Counter, value as f64);
    vec![
        counter("driftless_scrubbed_scopes", "Scopes whose whole log was scrubbed.", counts.scopes),
        counter("driftless_scrubbed_events", "Events that the scrub read from the store.", counts.events),
        counter(
            "driftless_scrub_missing_events",
            "Events that were found missing from the store.",
            counts.places_missing,
        ),
        counter(
            "driftless_scrub_mended_events",
            "Missing events that were restored from peers.",
            counts.places_mended,
        ),
        counter(
            "driftless_scrub_mended_documents",
            "Documents that were rebuilt from their events.",
            counts.documents_mended,
        ),
        counter(
            "driftless_scrub_dropped_runs",
            "Records of the log that could not be read.",
            counts.runs_dropped,
        ),
        counter(
            "driftless_repairs_asked",
            "Requests to peers for missing events.",
            node.engine.counters().repairs,
        ),
        Metric::one(
            "driftless_outdated_documents",
            "Documents that wait to be replayed, because the set of valid events has changed.",
            MetricKind::Gauge,
            node.replica.outdated() as f64,
        ),
        Metric::one(
            "driftless_missing_events",
            "Events that are missing from the store.",
            MetricKind::Gauge,
            missing as f64,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::schedule::{DueMaintenance, MaintenanceSchedule};
    use super::*;

    #[test]
    fn scrub_is_spread_over_a_day_and_flush_waits_for_idle() {
        let mut upkeep = MaintenanceSchedule::new(Duration::from_secs(24 * 60 * 60));
        let at = |upkeep: &mut MaintenanceSchedule, now_ms, position| upkeep.due(now_ms, position, 5_000);
        let due = |scrub, ask, settle| DueMaintenance { scrub, repair: ask, flush: settle, flush_all: true };
        assert_eq!(at(&mut upkeep, 100, 7), due(true, true, false));
        upkeep.record_repair_request(100);
        assert_eq!(at(&mut upkeep, 5_099, 7), due(false, false, false));
        assert_eq!(at(&mut upkeep, 8_700, 7), due(false, false, true));
        upkeep.record_flush(8_700);
        let few = DueMaintenance { flush_all: false, ..due(true, false, false) };
        assert_eq!(at(&mut upkeep, 8_740, 8), few);
        assert!(!at(&mut upkeep, 6 * 60 * 60 * 1_000, 8).flush_all, "a small tail waits for hours");
        assert!(at(&mut upkeep, 6 * 60 * 60 * 1_000 + 8_700, 8).flush_all);
        assert!(at(&mut upkeep, 10_100, 8).repair);
    }
}
