//! Driftless's own reconciliation: version vectors, exchanged by the engines of real nodes.

use std::collections::BTreeSet;

use anyhow::ensure;
use driftless_core::name::{Document, Kind, Scope};
use driftless_core::replica::{ChangeRequest, DocumentWrite, Replica};
use driftless_core::store::MemoryStore;
use driftless_core::testing;
use serde_json::json;

use super::ids::{self, TimestampedId};
use super::{ReconciliationCost, SharedHistorySize};
use crate::rig::pair::{DiallerRole, NAMESPACE, ReplicaPair, SITE};
use crate::rig::workload;

/// Number of events committed under one signature.
const GROUP_EVENTS: usize = 64;

/// Two Driftless nodes, a hub and an edge or two hubs, each of which writes half of the documents.
pub(super) struct DriftlessPair {
    pair: ReplicaPair,
    other: DiallerRole,
    /// Additional writing hubs, grouped by the side that receives their events.
    writers: [Vec<Replica<MemoryStore>>; 2],
    /// The authority's enrolment events in the measured scopes, which are excluded from the workload.
    enrolment: BTreeSet<TimestampedId>,
    documents: usize,
    /// The last written value. Every change sets a new one.
    value: u64,
    /// Timestamp of the last write.
    time_ms: u64,
    /// Number of events that each side was missing after the last call to `diverge`.
    differences: usize,
}

impl DriftlessPair {
    /// Creates two nodes that store the same events.
    pub(super) fn new(other: DiallerRole, work: SharedHistorySize) -> anyhow::Result<Self> {
        Self::of(ReplicaPair::enrolled(other), other, [vec![], vec![]], work)
    }

    /// Creates two hubs that store the same events, each of which also receives the writes of `others` further hubs.
    pub(super) fn with_writers(others: u16, work: SharedHistorySize) -> anyhow::Result<Self> {
        let (pair, mut writers) = ReplicaPair::with_writers(2 * others);
        let second = writers.split_off(usize::from(others));
        Self::of(pair, DiallerRole::Hub, [writers, second], work)
    }

    fn of(
        pair: ReplicaPair,
        other: DiallerRole,
        writers: [Vec<Replica<MemoryStore>>; 2],
        work: SharedHistorySize,
    ) -> anyhow::Result<Self> {
        let enrolment = ids::of(&pair.replicas[0], &scopes())?;
        let documents = work.documents / 2;
        let mut ours = Self {
            pair,
            other,
            writers,
            enrolment,
            documents,
            value: 0,
            time_ms: workload::TIME_MS,
            differences: 0,
        };
        for _ in 0..work.events_per_document {
            ours.write(ours.documents)?;
        }
        ours.pair.copy_events();
        let [here, there] = ours.ids()?;
        ensure!(
            here == there && here.len() == work.documents * work.events_per_document,
            "both nodes must start with the full shared history"
        );
        Ok(ours)
    }

    /// Writes `events` events on each side that the other side lacks.
    pub(super) fn diverge(&mut self, events: usize) -> anyhow::Result<()> {
        self.write(events)?;
        self.differences = events;
        let [here, there] = self.ids()?;
        ensure!(ids::missing(&here, &there) == [events; 2], "{events} are missing on each side");
        Ok(())
    }

    /// Returns the ids of the workload events that each side stores.
    pub(super) fn ids(&self) -> anyhow::Result<[BTreeSet<TimestampedId>; 2]> {
        let [here, there] = &self.pair.replicas;
        Ok([&ids::of(here, &scopes())? - &self.enrolment, &ids::of(there, &scopes())? - &self.enrolment])
    }

    /// Reconciles the two nodes through their engines.
    pub(super) fn reconcile(&mut self) -> anyhow::Result<ReconciliationCost> {
        let exchange = self.pair.exchange()?;
        let [here, there] = self.ids()?;
        ensure!(here == there, "nothing is missing any more");
        let [hub, other] = exchange.sides;
        ensure!(
            (hub.event_bytes > 0) == (self.differences > 0),
            "events must be sent if and only if some are missing"
        );
        let all = hub.bytes + other.bytes;
        let events = hub.event_bytes + other.event_bytes;
        Ok(ReconciliationCost {
            bytes: all - events,
            bytes_with_events: Some(all),
            flights: exchange.flights_before_events(),
            cpu: [hub.cpu, other.cpu],
        })
    }

    /// Writes `events` events on each side, round-robin over that side's documents.
    fn write(&mut self, events: usize) -> anyhow::Result<()> {
        let first = self.value == 0;
        for number in 0..events {
            if number % self.documents == 0 {
                self.value += 1;
            }
            let document = number % self.documents;
            self.time_ms += 1;
            for (side, replica) in self.pair.replicas.iter_mut().enumerate() {
                let writers = &mut self.writers[side];
                // The creator of a document also changes it.
                let writer = document % (writers.len() + 1);
                let replica = writers.get_mut(writer).unwrap_or(replica);
                let write = written(self.other, side, document, first, self.value);
                replica.write(DocumentWrite { time_ms: self.time_ms, ..write })?;
                if (number + 1) % GROUP_EVENTS == 0 {
                    replica.commit()?;
                }
            }
        }
        for (replica, writers) in self.pair.replicas.iter_mut().zip(&mut self.writers) {
            for writer in writers {
                writer.commit()?;
                testing::carry(writer, replica);
            }
            replica.commit()?;
        }
        Ok(())
    }
}

/// Returns the scopes of the documents.
fn scopes() -> [Scope; 2] {
    let namespace = NAMESPACE.to_owned();
    let site = SITE.to_owned();
    [Scope::profiles(&namespace), Scope::site(&namespace, &site)]
}

/// Returns the write by which a side creates its document `number` (if `make`) or changes one of its fields.
fn written(other: DiallerRole, side: usize, number: usize, make: bool, value: u64) -> DocumentWrite {
    match (side, other, make) {
        (1, DiallerRole::Edge, _) => machine(number, make, value),
        (_, _, true) => workload::make(2 * number + side),
        _ => workload::change(2 * number + side, value),
    }
}

/// Returns a write to one of the site's machines, a kind that only the site's own node may write.
fn machine(number: usize, make: bool, value: u64) -> DocumentWrite {
    let name = format!("{SITE}.m{number}");
    let document = Document::new(Kind::Machine, NAMESPACE, &name).expect("a valid name");
    let change = if make {
        ChangeRequest::Put(json!({
            "apiVersion": "driftless.dev/v1", "kind": "Machine",
            "metadata": {"name": name, "namespace": NAMESPACE},
            "spec": {"cpu": 8, "os": "Ubuntu 24.04 LTS", "load": 0},
        }))
    } else {
        ChangeRequest::MergePatch(json!({"spec": {"load": value}}))
    };
    DocumentWrite::new(document, change, "site/inventory", workload::TIME_MS)
}
