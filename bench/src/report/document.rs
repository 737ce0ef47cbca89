//! Generates `docs/reference/performance.md` from a hand-written template and the results of runs.
//!
//! The template is Markdown with directives in double braces. Most name a result section, `wire` in these examples:
//!
//! | directive | expands to |
//! | --- | --- |
//! | `{{runs}}` | a table with the command, date, build and hardware of every result |
//! | `{{command wire}}` | the command line, as a link to its result file |
//! | `{{about wire}}` | the description of the measurement, as a list |
//! | `{{build wire}}` | the build that was measured |
//! | `{{program wire}}` | the binary that was measured |
//! | `{{value wire: the name of a figure}}` | one figure with its unit |
//! | `{{cell wire: the name of a row / the name of a column}}` | one cell of its tables |
//!
//! Missing results are marked in the page. An unknown directive is an error.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use driftless_model::decode;

use super::cell;
use super::environment::Environment;
use super::result_file::{BenchResultFile, FigureRecord, SectionRecord, TableRecord};
use crate::report;

const TEMPLATE: &str = include_str!("../../performance.template.md");
/// Path of the page below the root of the manual.
const PAGE: &str = "reference/performance.md";
/// Placeholder for a missing result.
const MISSING: &str = "*not measured*";

/// Writes the page below `to`, and copies the result files and plots that it links to into `to/figures`.
pub(crate) fn write(results: &Path, to: &Path) -> anyhow::Result<()> {
    let results_by_name = read(results)?;
    ensure!(!results_by_name.is_empty(), "no results in {}: run a measurement with --out", results.display());
    let figures = to.join("figures");
    for dir in [&figures, &to.join("reference")] {
        std::fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    }
    for (name, result) in &results_by_name {
        let plots = result.section.plots.iter().map(|plot| plot.file.clone());
        for file in plots.chain([format!("{name}.json")]) {
            // Read before writing: source and target may be the same file, which a copy would truncate.
            let from = results.join(&file);
            let text =
                std::fs::read_to_string(&from).with_context(|| format!("reading {}", from.display()))?;
            report::write(&figures.join(&file), &text)?;
        }
    }
    report::write(&to.join(PAGE), &filled(TEMPLATE, &results_by_name)?)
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
    if verb == "runs" {
        return Ok(runs(results));
    }
    let (name, figure) = argument.split_once(':').unwrap_or((argument, ""));
    ensure!(!name.is_empty(), "the directive needs a section name");
    let Some(BenchResultFile { environment, section }) = results.get(name) else {
        return Ok(MISSING.to_owned());
    };
    Ok(match verb {
        "command" => command(section),
        "about" => section.about.split("; ").map(|part| format!("- {part}")).collect::<Vec<_>>().join("\n"),
        "build" => environment.build.clone(),
        "program" => program(&section.command),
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

/// Renders one table row per result, and marks those from `--quick` runs or debug builds.
fn runs(results: &Results) -> String {
    let rows = results.values().map(|BenchResultFile { environment, section }| {
        let Environment { cpus, cpu, filesystem, build, profile, date, signature_us, .. } = environment;
        let is_smoke_test = section.command.contains("--quick") || profile != "release";
        let warning = if is_smoke_test { " **smoke test only**" } else { "" };
        let day = date.split('T').next().unwrap_or_default();
        let speed = if *signature_us > 0.0 { format!("{signature_us:.0} µs") } else { cell(None) };
        let command = command(section);
        format!("| {command}{warning} | {day} | {build} | {cpus} CPUs ({cpu}), {filesystem} | {speed} |")
    });
    let head = ["| Command | Date | Build | Hardware | Ed25519 |", "| --- | --- | --- | --- | ---: |"];
    head.map(str::to_owned).into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn command(section: &SectionRecord) -> String {
    format!("[`{}`](../figures/{}.json)", section.command, section.name)
}

/// Names the binary that a command line measures.
fn program(command: &str) -> String {
    let given = command.split(' ').skip_while(|word| *word != "--program").nth(1);
    given.map_or_else(|| "`driftless` of the same build".to_owned(), |path| format!("`{path}`"))
}

fn value(figure: &FigureRecord) -> String {
    let unit = &figure.unit;
    let space = if unit.is_empty() { "" } else { " " };
    format!("{}{space}{unit}", cell(figure.value))
}

/// Returns a cell of a table. Rows that share a name are runs of growing size, of which the last counts.
fn cell_of(table: &TableRecord, row: &str, column: &str) -> Option<String> {
    let column = table.columns.iter().position(|name| name == column)?;
    let row = table.rows.iter().rfind(|found| found.name == row)?;
    Some(cell(row.values.get(column).copied().flatten()))
}

#[cfg(test)]
mod tests;
