//! Compares set reconciliation protocols on two nodes that share many events and each lack some of the other's.
//!
//! Driftless runs in full, with the engines and frames of real nodes. Negentropy and the rateless IBLT are given its
//! event ids; they only determine which ids to send and request, so their cost includes the requested ids. Automerge's
//! sync protocol runs over its own documents, with the same numbers of documents and changes.

mod automerge;
mod ids;
mod negentropy;
mod ours;
pub(crate) mod peers;
mod riblt;

use crate::options::BenchOptions;
use crate::report::plot::{LineSeries, Plot, PlotData, Scale};
use crate::report::samples::Samples;
use crate::report::{ResultTable, Section};
use crate::rig::pair::DiallerRole;
use crate::rig::progress::ProgressReporter;
use negentropy::DifferenceDistribution;
use ours::DriftlessPair;

/// Size of the history that both nodes share before they diverge.
#[derive(Debug, Clone, Copy)]
struct SharedHistorySize {
    documents: usize,
    /// Events per document: the first creates it, and each later one changes a field.
    events_per_document: usize,
}

/// Largest difference that is measured in several rounds. Larger ones are measured once, because each round adds events
/// to the set.
const REPEATED_UP_TO: usize = 1_000;

/// Traffic, message flights and CPU time of one reconciliation.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct ReconciliationCost {
    /// Bytes in both directions, excluding event payloads.
    bytes: u64,
    /// Bytes in both directions including event payloads, for protocols that carry them.
    bytes_with_events: Option<u64>,
    /// Number of one-way message flights before each side sends the events that the other lacks.
    flights: u32,
    /// CPU seconds of the responder and the initiator.
    cpu: [f64; 2],
}

/// Number of additional hubs that write through each side, in the run with many writers.
const OTHER_WRITERS: u16 = 15;

const METHODS: [&str; 7] = [
    "Driftless, hub and edge",
    "Driftless, two hubs",
    "Driftless, two hubs, 32 writers",
    "rateless IBLT, 16-byte ids",
    "negentropy, the differences are the newest",
    "negentropy, differences anywhere",
    "automerge sync, all documents",
];

/// Runs every protocol for every number of differences.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let work = options.size(
        SharedHistorySize { documents: 100, events_per_document: 10 },
        SharedHistorySize { documents: 10_000, events_per_document: 10 },
    );
    let differences = options.size(vec![0, 1, 10, 100], vec![0, 1, 100, 1_000, 10_000]);
    let rounds: Vec<usize> =
        differences.iter().map(|d| if *d > REPEATED_UP_TO { 1 } else { options.rounds() }).collect();
    let mut progress = ProgressReporter::new("compare", rounds.iter().sum::<usize>() as u64);
    let mut edge = DriftlessPair::new(DiallerRole::Edge, work)?;
    let mut hubs = DriftlessPair::new(DiallerRole::Hub, work)?;
    let mut many = DriftlessPair::with_writers(OTHER_WRITERS, work)?;
    let mut automerge = automerge::AutomergeReplicas::new(work)?;
    // Costs by differences, method and round.
    let mut costs: Vec<[Vec<ReconciliationCost>; METHODS.len()]> = vec![];
    let mut done = 0;
    for (d, rounds) in differences.iter().zip(rounds) {
        let mut found: [Vec<ReconciliationCost>; METHODS.len()] = std::array::from_fn(|_| vec![]);
        for _ in 0..rounds {
            edge.diverge(*d)?;
            hubs.diverge(*d)?;
            many.diverge(*d)?;
            let [here, there] = edge.ids()?;
            let costs = [
                edge.reconcile()?,
                hubs.reconcile()?,
                many.reconcile()?,
                riblt::reconcile(&here, &there)?,
                negentropy::reconcile(&here, &there, DifferenceDistribution::Newest)?,
                negentropy::reconcile(&here, &there, DifferenceDistribution::Anywhere)?,
                automerge.reconcile(*d)?,
            ];
            found.iter_mut().zip(costs).for_each(|(found, cost)| found.push(cost));
            done += 1;
            progress.at(done);
        }
        costs.push(found);
    }
    drop(progress);
    let about = format!(
        "two nodes that share {} events in {} documents (those of earlier differences come on top), d of each lack at the other; nothing is remembered of an earlier session; median of {} rounds, {} for d above {REPEATED_UP_TO}",
        work.documents * work.events_per_document,
        work.documents,
        options.rounds(),
        1,
    );
    Ok(section(about, &differences, &costs))
}

/// A reported metric: its title, and how to extract it from a reconciliation's cost.
struct CostMetric {
    title: &'static str,
    value: fn(&ReconciliationCost) -> Option<f64>,
}

const BYTES: CostMetric =
    CostMetric { title: "bytes, without the events", value: |cost| Some(cost.bytes as f64) };
const CPU: CostMetric = CostMetric {
    title: "CPU of both sides, ms (of ours: all but taking the events in)",
    value: |cost| Some(1e3 * cost.cpu.iter().sum::<f64>()),
};
const MEASURES: [CostMetric; 6] = [
    BYTES,
    CostMetric {
        title: "bytes, with the events",
        value: |cost| cost.bytes_with_events.map(|bytes| bytes as f64),
    },
    CostMetric {
        title: "round trips until each side sends what the other lacks, or knows that it lacks nothing",
        value: |cost| Some(f64::from(cost.flights) / 2.0),
    },
    CPU,
    CostMetric { title: "CPU of the side that is asked, ms", value: |cost| Some(1e3 * cost.cpu[0]) },
    CostMetric { title: "CPU of the side that asks, ms", value: |cost| Some(1e3 * cost.cpu[1]) },
];

fn section(
    about: String,
    differences: &[usize],
    costs: &[[Vec<ReconciliationCost>; METHODS.len()]],
) -> Section {
    let mut section = Section::new("compare", about);
    let median = |measure: &CostMetric, d: usize, method: usize| {
        let values = costs[d][method].iter().filter_map(measure.value);
        values.collect::<Samples>().median()
    };
    for measure in &MEASURES {
        let columns = differences.iter().map(|d| format!("d = {d}")).collect();
        let mut table = ResultTable::new(measure.title, columns);
        for (method, name) in METHODS.iter().enumerate() {
            table.row(*name, (0..costs.len()).map(|d| median(measure, d, method)).collect());
        }
        section.table(table);
    }
    for (name, measure, y) in
        [("bytes", BYTES, "bytes both ways, without events"), ("cpu", CPU, "ms of CPU, both sides")]
    {
        let series = METHODS.iter().enumerate().map(|(method, name)| {
            // A logarithmic axis cannot show d = 0; the tables have that case.
            let places = differences.iter().enumerate().filter(|(_, d)| **d > 0);
            let points = places.filter_map(|(at, d)| Some((*d as f64, median(&measure, at, method)?)));
            LineSeries { name: (*name).to_owned(), points: points.filter(|(_, y)| *y > 0.0).collect() }
        });
        section.plot(Plot {
            name,
            title: format!("Reconciliation: {y}"),
            x: "events missing on each side".to_owned(),
            y: y.to_owned(),
            y_scale: Scale::Log,
            content: PlotData::Lines { x_scale: Scale::Log, series: series.collect() },
        });
    }
    section
}

#[cfg(test)]
mod tests;
