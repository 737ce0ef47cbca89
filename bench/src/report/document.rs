//! Generates `docs/BENCHMARKS.md` from a hand-written template and the results of runs, which supply every number.
//!
//! The template is Markdown with directives in double braces. Most name a result section, `wire` in these examples:
//!
//! | directive | expands to |
//! | --- | --- |
//! | `{{environment}}` | the machines and software versions of all results |
//! | `{{command wire}}` | the command line, and the date of its run |
//! | `{{about wire}}` | the description of the measurement |
//! | `{{figures wire}}` | a table of all its figures |
//! | `{{tables wire}}` | its other tables |
//! | `{{plots wire}}` | its plots |
//! | `{{value wire: the name of a figure}}` | one figure with its unit, inline |
//! | `{{cell wire: the name of a row / the name of a column}}` | one cell of its tables |
//!
//! Missing results are marked in the document. An unknown directive is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use driftless_model::decode;

use super::environment::Environment;
use super::result_file::{BenchResultFile, FigureRecord, PlotRecord, SectionRecord, TableRecord};
use super::{cell, format_interval};
use crate::report;

const TEMPLATE: &str = include_str!("../../BENCHMARKS.template.md");
/// Placeholder for a missing result.
const MISSING: &str = "*not measured*";

/// Writes `BENCHMARKS.md` into `to`, and copies the plots to `to/figures`.
pub(crate) fn write(results: &Path, to: &Path) -> anyhow::Result<()> {
    let results_by_name = read(results)?;
    ensure!(!results_by_name.is_empty(), "no results in {}: run a measurement with --out", results.display());
    let figures = to.join("figures");
    std::fs::create_dir_all(&figures).with_context(|| format!("making {}", figures.display()))?;
    for result in results_by_name.values() {
        for PlotRecord { file, .. } in &result.section.plots {
            // Read before writing: source and target may be the same file, which a copy would truncate.
            let from = results.join(file);
            let shown = figures.join(file);
            let plot =
                std::fs::read_to_string(&from).with_context(|| format!("reading {}", from.display()))?;
            report::write(&shown, &plot)?;
        }
    }
    report::write(&to.join("BENCHMARKS.md"), &filled(TEMPLATE, &results_by_name)?)
}

/// Results by section name, as written by [`crate::report::Section::write`].
type Results = BTreeMap<String, BenchResultFile>;

fn read(dir: &Path) -> anyhow::Result<Results> {
    let mut results = Results::new();
    for entry in std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let reading = || format!("reading {}", path.display());
        let text = std::fs::read_to_string(&path).with_context(reading)?;
        let result: BenchResultFile = decode(&serde_json::from_str(&text).with_context(reading)?);
        ensure!(!result.section.name.is_empty(), "{} has no section name", path.display());
        results.insert(result.section.name.clone(), result);
    }
    Ok(results)
}

fn filled(template: &str, results: &Results) -> anyhow::Result<String> {
    let mut document = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (directive, behind) = after.split_once("}}").context("a directive that does not end")?;
        document.push_str(before);
        document
            .push_str(&expanded(directive.trim(), results).with_context(|| format!("{{{{{directive}}}}}"))?);
        rest = behind;
    }
    Ok(document + rest)
}

fn expanded(directive: &str, results: &Results) -> anyhow::Result<String> {
    let (verb, argument) = directive.split_once(' ').unwrap_or((directive, ""));
    if verb == "environment" {
        return Ok(environment(results));
    }
    let (name, figure) = argument.split_once(':').unwrap_or((argument, ""));
    ensure!(!name.is_empty(), "the directive needs a section name");
    let Some(result) = results.get(name) else { return Ok(MISSING.to_owned()) };
    let section = &result.section;
    Ok(match verb {
        "command" => command(result),
        "about" => capitalised(&section.about),
        "figures" => figures(section),
        "tables" => section.tables.iter().map(table).collect::<Vec<_>>().join("\n\n"),
        "plots" => section.plots.iter().map(plot).collect::<Vec<_>>().join("\n\n"),
        "value" => {
            let found = section.figures.iter().find(|found| found.what.trim() == figure.trim());
            found.map_or_else(|| MISSING.to_owned(), value)
        }
        "cell" => {
            let (row, column) = figure.trim().rsplit_once(" / ").context("expected ROW / COLUMN")?;
            section
                .tables
                .iter()
                .find_map(|table| cell_of(table, row, column))
                .unwrap_or_else(|| MISSING.to_owned())
        }
        _ => bail!("no such directive"),
    })
}

/// Lists each distinct machine with its software versions, and warns about results from `--quick` runs or debug builds.
fn environment(results: &Results) -> String {
    let machines: BTreeSet<String> = results
        .values()
        .map(|result| {
            let Environment { cpus, cpu, filesystem, kernel, rustc, profile, .. } = &result.environment;
            format!("{cpus} CPUs ({cpu}), {filesystem}, Linux {kernel}, {rustc}, profile {profile}")
        })
        .collect();
    let mut environment = machines.into_iter().collect::<Vec<_>>().join("; ") + ".";
    let smoke = |result: &BenchResultFile| {
        result.section.command.contains("--quick") || result.environment.profile != "release"
    };
    let doubtful: Vec<&str> =
        results.iter().filter(|(_, result)| smoke(result)).map(|(name, _)| name.as_str()).collect();
    if !doubtful.is_empty() {
        environment.push_str(&format!(
            "\n\n**Of small sizes or of a debug build, so they say that it runs and no more: {}.**",
            doubtful.join(", ")
        ));
    }
    environment
}

fn command(result: &BenchResultFile) -> String {
    let section = &result.section;
    let environment = &result.environment;
    let speed = Some(environment.signature_us).filter(|us| *us > 0.0);
    format!(
        "`{}`, {}, load {}{}",
        section.command,
        environment.date.split('T').next().unwrap_or_default(),
        environment.load.split(' ').next().unwrap_or_default(),
        speed.map_or_else(String::new, |us| format!(", a signature check {us:.0} µs")),
    )
}

/// Renders a section's figures as a Markdown table. If all labels have the form `RUN: WHAT`, each run gets its own
/// column.
fn figures(section: &SectionRecord) -> String {
    let figures = &section.figures;
    let of_runs: Option<Vec<_>> = figures.iter().map(|figure| figure.what.trim().split_once(": ")).collect();
    let places = of_runs.unwrap_or_else(|| figures.iter().map(|figure| ("", figure.what.trim())).collect());
    let mut runs: Vec<&str> = places.iter().map(|(run, _)| *run).collect();
    runs.dedup();
    let mut seen = BTreeSet::new();
    let names = places.iter().map(|(_, name)| *name).filter(|name| seen.insert(*name));
    let rows = names.map(|name| {
        let cells = runs.iter().map(|run| {
            let found = places.iter().position(|place| *place == (*run, name)).map(|at| &figures[at]);
            found.map_or_else(|| cell(None), |figure| value(figure) + &interval(figure))
        });
        format!("| {} | {} |", capitalised(name), cells.collect::<Vec<_>>().join(" | "))
    });
    let head = format!("| | {} |", runs.join(" | ")).replace("  ", " ");
    let lines = [head, format!("| --- |{}", " --- |".repeat(runs.len()))];
    lines.into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn value(figure: &FigureRecord) -> String {
    let unit = &figure.unit;
    let space = if unit.is_empty() { "" } else { " " };
    format!("{}{space}{unit}", cell(figure.value))
}

fn interval(figure: &FigureRecord) -> String {
    figure.interval.map_or_else(String::new, |interval| format!(" ({})", format_interval(interval)))
}

fn table(table: &TableRecord) -> String {
    let columns = &table.columns;
    let rows = table.rows.iter().map(|row| {
        let values: Vec<String> = row.values.iter().copied().map(cell).collect();
        format!("| {} | {} |", row.name, values.join(" | "))
    });
    let head = [
        format!("{}:\n", capitalised(&table.title)),
        format!("| | {} |", columns.join(" | ")),
        format!("| --- |{}", " ---: |".repeat(columns.len())),
    ];
    head.into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn cell_of(table: &TableRecord, row: &str, column: &str) -> Option<String> {
    let column = table.columns.iter().position(|name| name == column)?;
    let row = table.rows.iter().find(|found| found.name == row)?;
    Some(cell(row.values.get(column).copied().flatten()))
}

fn plot(plot: &PlotRecord) -> String {
    format!("![{}](figures/{})", plot.title, plot.file)
}

fn capitalised(text: &str) -> String {
    let mut rest = text.chars();
    rest.next().map_or_else(String::new, |first| first.to_uppercase().chain(rest).collect())
}

#[cfg(test)]
mod tests;
