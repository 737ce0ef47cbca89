//! Replays real histories of configuration repositories as concurrent edits, checks that replicas converge, and
//! compares the automatic merges with the repositories' manual merges.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use driftless_core::document::{DocumentState, Effect, RegisterConflict, view};
use driftless_core::event::Event;
use driftless_core::name::{Document, Kind};
use driftless_core::testing::shared_data;
use driftless_recordings::{FileRegisters, Merge, RepositoryTrace};

use crate::options::BenchOptions;
use crate::report::{ResultTable, Section};

const TRACES: [&str; 3] = ["lsst-control", "2i2c-infrastructure", "bjws-home-ops"];

/// Replays every trace that is available.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let orders = options.size(1, 5);
    let about = format!(
        "real histories, each file a document, each commit an event of its writer, the commit graph their causality; every file delivered in {orders} random orders"
    );
    let mut section = Section::new("replay", about);
    let Some(data) = shared_data() else { return Ok(section) };
    let mut replayed = table_of_histories();
    let mut merged = table_of_merges();
    let mut values = table_of_values();
    for name in TRACES.into_iter().take(options.size(1, TRACES.len())) {
        let trace =
            RepositoryTrace::read(&data.join("traces"), name).with_context(|| format!("reading {name}"))?;
        replayed.row(name, converge(&trace, orders)?);
        let comparisons =
            trace.merges.iter().map(compare_merge).collect::<anyhow::Result<Vec<MergeComparison>>>()?;
        if !comparisons.is_empty() {
            merged.row(name, verdicts(&comparisons, trace.unjudged));
            values.row(name, causes(&comparisons));
        }
        write_silent(options.out_dir(), name, &trace.merges, &comparisons)?;
    }
    section.table(replayed);
    section.table(merged);
    section.table(values);
    Ok(section)
}

fn table_of_histories() -> ResultTable {
    let columns = [
        "writers",
        "files",
        "events",
        "of them concurrent",
        "largest file, events",
        "states that differ",
        "events/s",
        "versions left out",
    ];
    ResultTable::new("histories", columns.map(str::to_owned).into())
}

fn table_of_merges() -> ResultTable {
    let columns = [
        "files",
        "equal",
        "equal, and a conflict is listed",
        "differ where a conflict is listed",
        "differ elsewhere too",
        "left out",
    ];
    ResultTable::new("files that people merged: ours and theirs", columns.map(str::to_owned).into())
}

fn table_of_values() -> ResultTable {
    let columns = [
        "conflicts listed",
        "of them lists",
        "differ unlisted",
        "neither side had it",
        "a change of one side was undone",
        "of other causes",
    ];
    ResultTable::new(
        "conflicts in those files, and values that differ where none is listed, by cause",
        columns.map(str::to_owned).into(),
    )
}

/// Delivers each file's events to replicas in `orders` random orders, checks that they converge, and returns the table
/// row.
fn converge(trace: &RepositoryTrace, orders: usize) -> anyhow::Result<Vec<Option<f64>>> {
    let files = by_file(trace.events.iter().map(Arc::as_ref));
    let expected = files.values().map(|events| rebuilt(events)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut differing = 0;
    let mut concurrent = 0;
    let mut seconds = 0.0;
    for round in 0..orders {
        let order = trace.shuffled(round as u64);
        concurrent = 0;
        let delivered = by_file(order.into_iter().map(|index| trace.events[index].as_ref()));
        for (events, expected) in delivered.into_values().zip(&expected) {
            let started = Instant::now();
            let (state, rebuilds) = deliver(&events)?;
            seconds += started.elapsed().as_secs_f64();
            concurrent += rebuilds;
            differing += usize::from(state != *expected);
        }
    }
    ensure!(differing == 0, "{differing} replicas did not converge");
    let largest = files.values().map(Vec::len).max().unwrap_or(0);
    let figures = [
        f64::from(trace.writers),
        files.len() as f64,
        trace.events.len() as f64,
        concurrent as f64,
        largest as f64,
        differing as f64,
        (orders * trace.events.len()) as f64 / seconds,
        trace.unreadable as f64,
    ];
    Ok(figures.map(Some).into())
}

fn by_file<'t>(events: impl Iterator<Item = &'t Event>) -> BTreeMap<&'t Document, Vec<&'t Event>> {
    let mut files: BTreeMap<&Document, Vec<&Event>> = BTreeMap::new();
    events.for_each(|event| files.entry(&event.header().document).or_default().push(event));
    files
}

/// Applies events one by one, as a replica does. Returns the state, and the number of out-of-order events that forced a
/// rebuild.
fn deliver(events: &[&Event]) -> anyhow::Result<(DocumentState, usize)> {
    let mut state = DocumentState::new();
    let mut rebuilds = 0;
    for (index, event) in events.iter().enumerate() {
        if state.apply(event, Effect::Effective).is_err() {
            state = rebuilt(&events[..=index])?;
            rebuilds += 1;
        }
    }
    Ok((state, rebuilds))
}

fn rebuilt(events: &[&Event]) -> anyhow::Result<DocumentState> {
    Ok(DocumentState::rebuild(events.iter().map(|event| (*event, Effect::Effective)))?)
}

/// Differences between one automatic merge and the manual merge of the same file.
struct MergeComparison {
    conflicts: usize,
    /// Number of conflicts in which every value is a list.
    lists: usize,
    differing: usize,
    /// Paths that differ although no conflict is reported, with the cause of each.
    silent: Vec<(String, DifferenceCause)>,
}

/// Why a value in a manual merge differs from the automatic merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DifferenceCause {
    /// The manual merge has a value that neither side had.
    New,
    /// Only one side changed the value, and the manual merge reverted that change.
    Undone,
    /// Any other cause, which needs investigating.
    Other,
}

fn compare_merge(merge: &Merge) -> anyhow::Result<MergeComparison> {
    let document = Document::new(Kind::Profile, "acme", "merged")?;
    let ours = if merge.state.is_live() {
        view::flatten(&view::resource(&document, &merge.state))?
    } else {
        FileRegisters::new()
    };
    let rows = merge.state.conflicts();
    let is_list = |row: &&RegisterConflict| {
        row.losers.iter().chain([&row.winner]).all(|one| one.value.starts_with('['))
    };
    let lists = rows.iter().filter(is_list).count();
    let conflicts: Vec<String> = rows.into_iter().map(|conflict| conflict.path).collect();
    let paths: BTreeSet<&String> = ours.keys().chain(merge.human.keys()).collect();
    let differing: Vec<&String> =
        paths.into_iter().filter(|path| ours.get(*path) != merge.human.get(*path)).collect();
    let is_listed = |path: &str| conflicts.iter().any(|listed| is_related(listed, path));
    let silent = differing.iter().filter(|path| !is_listed(path));
    Ok(MergeComparison {
        conflicts: conflicts.len(),
        lists,
        differing: differing.len(),
        silent: silent.map(|path| ((*path).clone(), cause(merge, path))).collect(),
    })
}

fn cause(merge: &Merge, path: &str) -> DifferenceCause {
    let [one, other] = merge.sides.each_ref().map(|side| side.get(path));
    let base = merge.base.get(path);
    let human = merge.human.get(path);
    match human {
        _ if human != one && human != other => DifferenceCause::New,
        _ if human == base && (one == base) != (other == base) => DifferenceCause::Undone,
        _ => DifferenceCause::Other,
    }
}

/// Returns whether the paths are equal, or one contains the other.
fn is_related(a: &str, b: &str) -> bool {
    let (short, long) = if a.len() < b.len() { (a, b) } else { (b, a) };
    long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn verdicts(comparisons: &[MergeComparison], unjudged: usize) -> Vec<Option<f64>> {
    let count =
        |is: &dyn Fn(&MergeComparison) -> bool| Some(comparisons.iter().filter(|one| is(one)).count() as f64);
    vec![
        count(&|_| true),
        count(&|one| one.differing == 0 && one.conflicts == 0),
        count(&|one| one.differing == 0 && one.conflicts > 0),
        count(&|one| one.differing > 0 && one.silent.is_empty()),
        count(&|one| !one.silent.is_empty()),
        Some(unjudged as f64),
    ]
}

fn causes(comparisons: &[MergeComparison]) -> Vec<Option<f64>> {
    let all = || comparisons.iter().flat_map(|one| &one.silent);
    let count = |cause: DifferenceCause| Some(all().filter(|(_, found)| *found == cause).count() as f64);
    let sum = |of: &dyn Fn(&MergeComparison) -> usize| Some(comparisons.iter().map(of).sum::<usize>() as f64);
    vec![
        sum(&|one| one.conflicts),
        sum(&|one| one.lists),
        Some(all().count() as f64),
        count(DifferenceCause::New),
        count(DifferenceCause::Undone),
        count(DifferenceCause::Other),
    ]
}

/// Writes every difference without a reported conflict to a TSV file in the results directory.
fn write_silent(
    out: Option<&Path>,
    name: &str,
    merges: &[Merge],
    comparisons: &[MergeComparison],
) -> anyhow::Result<()> {
    let Some(out) = out else { return Ok(()) };
    let mut text = String::new();
    for (merge, comparisons) in merges.iter().zip(comparisons) {
        for (path, cause) in &comparisons.silent {
            text.push_str(&format!("{cause:?}\t{}\t{}\t{path}\n", merge.commit, merge.path));
        }
    }
    crate::report::write(&out.join(format!("replay-{name}-silent.tsv")), &text)
}
