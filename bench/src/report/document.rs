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
use serde_json::Value;

use super::samples::Interval;
use super::{cell, format_interval, format_number};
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
        for file in list(&result["section"]["plots"]).iter().filter_map(|plot| plot["file"].as_str()) {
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
type Results = BTreeMap<String, Value>;

fn read(dir: &Path) -> anyhow::Result<Results> {
    let mut results = Results::new();
    for entry in std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let reading = || format!("reading {}", path.display());
        let text = std::fs::read_to_string(&path).with_context(reading)?;
        let result: Value = serde_json::from_str(&text).with_context(reading)?;
        let name = result["section"]["name"].as_str().with_context(reading)?.to_owned();
        results.insert(name, result);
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
    let section = &result["section"];
    Ok(match verb {
        "command" => command(result),
        "about" => capitalised(text(section, "about")),
        "figures" => figures(section),
        "tables" => list(&section["tables"]).iter().map(table).collect::<Vec<_>>().join("\n\n"),
        "plots" => list(&section["plots"]).iter().map(plot).collect::<Vec<_>>().join("\n\n"),
        "value" => {
            let found =
                list(&section["figures"]).iter().find(|found| text(found, "what").trim() == figure.trim());
            found.map_or_else(|| MISSING.to_owned(), value)
        }
        "cell" => {
            let (row, column) = figure.trim().rsplit_once(" / ").context("expected ROW / COLUMN")?;
            list(&section["tables"])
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
            let of = |key| text(&result["environment"], key);
            let cpus = result["environment"]["cpus"].as_u64().unwrap_or_default();
            format!(
                "{cpus} CPUs ({}), {}, Linux {}, {}, profile {}",
                of("cpu"),
                of("filesystem"),
                of("kernel"),
                of("rustc"),
                of("profile")
            )
        })
        .collect();
    let mut environment = machines.into_iter().collect::<Vec<_>>().join("; ") + ".";
    let smoke = |result: &Value| {
        text(&result["section"], "command").contains("--quick")
            || text(&result["environment"], "profile") != "release"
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

fn command(result: &Value) -> String {
    let section = &result["section"];
    let environment = &result["environment"];
    let speed = environment["signatureMicroseconds"].as_f64();
    format!(
        "`{}`, {}, load {}{}",
        text(section, "command"),
        text(environment, "date").split('T').next().unwrap_or_default(),
        text(environment, "load").split(' ').next().unwrap_or_default(),
        speed.map_or_else(String::new, |us| format!(", a signature check {us:.0} µs")),
    )
}

/// Renders a section's figures as a Markdown table. If all labels have the form `RUN: WHAT`, each run gets its own
/// column.
fn figures(section: &Value) -> String {
    let figures = list(&section["figures"]);
    let whole = |figure| text(figure, "what").trim();
    let of_runs: Option<Vec<_>> = figures.iter().map(|figure| whole(figure).split_once(": ")).collect();
    let places = of_runs.unwrap_or_else(|| figures.iter().map(|figure| ("", whole(figure))).collect());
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

fn value(figure: &Value) -> String {
    let unit = text(figure, "unit");
    let space = if unit.is_empty() { "" } else { " " };
    format!("{}{space}{unit}", cell(figure["value"].as_f64()))
}

fn interval(figure: &Value) -> String {
    let of = |key: &str| figure["interval"][key].as_f64();
    match (of("low"), of("high"), of("confidence")) {
        (Some(low), Some(high), Some(confidence)) => {
            format!(" ({})", format_interval(Interval { low, high, confidence }))
        }
        _ => String::new(),
    }
}

fn table(table: &Value) -> String {
    let columns: Vec<&str> = list(&table["columns"]).iter().filter_map(Value::as_str).collect();
    let rows = list(&table["rows"]).iter().map(|row| {
        let values: Vec<String> = list(&row["values"])
            .iter()
            .map(|value| value.as_f64().map_or_else(|| cell(None), format_number))
            .collect();
        format!("| {} | {} |", text(row, "name"), values.join(" | "))
    });
    let head = [
        format!("{}:\n", capitalised(text(table, "title"))),
        format!("| | {} |", columns.join(" | ")),
        format!("| --- |{}", " ---: |".repeat(columns.len())),
    ];
    head.into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

fn cell_of(table: &Value, row: &str, column: &str) -> Option<String> {
    let column = list(&table["columns"]).iter().position(|name| name == column)?;
    let row = list(&table["rows"]).iter().find(|found| text(found, "name") == row)?;
    Some(cell(row["values"][column].as_f64()))
}

fn plot(plot: &Value) -> String {
    format!("![{}](figures/{})", text(plot, "title"), text(plot, "file"))
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn capitalised(text: &str) -> String {
    let mut rest = text.chars();
    rest.next().map_or_else(String::new, |first| first.to_uppercase().chain(rest).collect())
}

#[cfg(test)]
mod tests;
