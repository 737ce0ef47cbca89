//! Benchmark results: printed as tables, and written as JSON and SVG plots.

#![expect(clippy::print_stdout, reason = "the tables are the output of this program")]

pub(crate) mod document;
pub(crate) mod environment;
pub(crate) mod plot;
mod result_file;
pub(crate) mod samples;

use std::path::Path;

use anyhow::Context as _;
use driftless_model::decode;
use serde_json::json;

use crate::report::environment::Environment;
use crate::report::plot::Plot;
use crate::report::result_file::{
    BenchResultFile, FigureRecord, PlotRecord, SectionRecord, TableRecord, TableRowRecord,
};
use crate::report::samples::{Interval, Samples};

/// Confidence level of the interval reported around a median of rounds.
const CONFIDENCE: f64 = 0.9;

/// Results of one measurement: its figures, tables, plots and failed requirements.
#[derive(Debug)]
pub(crate) struct Section {
    name: String,
    about: String,
    figures: Vec<Figure>,
    tables: Vec<ResultTable>,
    plots: Vec<Plot>,
    failures: Vec<String>,
}

#[derive(Debug)]
struct Figure {
    what: String,
    value: f64,
    unit: &'static str,
    /// Confidence interval, if the value is a median of several rounds.
    interval: Option<Interval>,
}

/// A table of measured values, with named rows and columns.
#[derive(Debug, Clone)]
pub(crate) struct ResultTable {
    title: String,
    columns: Vec<String>,
    rows: Vec<(String, Vec<Option<f64>>)>,
}

impl ResultTable {
    /// Creates an empty table. `columns` names the value columns, which follow the column of row names.
    pub(crate) fn new(title: impl Into<String>, columns: Vec<String>) -> Self {
        Self { title: title.into(), columns, rows: vec![] }
    }

    /// Adds a row, with `None` for a missing value.
    pub(crate) fn row(&mut self, name: impl Into<String>, values: Vec<Option<f64>>) {
        assert_eq!(values.len(), self.columns.len(), "a value for every column");
        self.rows.push((name.into(), values));
    }

    fn print(&self) {
        println!("  {}", self.title);
        let name = self.rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = self.columns.iter().map(|column| column.chars().count().max(10)).collect();
        let line = |cells: &mut dyn Iterator<Item = String>| -> String {
            cells.zip(&widths).map(|(cell, width)| format!("  {cell:>width$}")).collect()
        };
        println!("    {:<name$}{}", "", line(&mut self.columns.iter().cloned()));
        for (row, values) in &self.rows {
            println!("    {row:<name$}{}", line(&mut values.iter().map(|value| cell(*value))));
        }
    }

    fn record(&self) -> TableRecord {
        let rows = self.rows.iter().cloned().map(|(name, values)| TableRowRecord { name, values });
        TableRecord { title: self.title.clone(), columns: self.columns.clone(), rows: rows.collect() }
    }
}

/// Formats a value for a table, or a dash for a missing one.
pub(crate) fn cell(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), format_number)
}

impl Section {
    /// Returns whether the section has no figures and no tables.
    pub(crate) fn is_empty(&self) -> bool {
        self.figures.is_empty() && self.tables.is_empty()
    }

    /// Creates an empty section for a measurement. `about` describes its setup in one sentence.
    pub(crate) fn new(name: impl Into<String>, about: impl Into<String>) -> Self {
        let name = name.into();
        let about = about.into();
        Self { name, about, figures: vec![], tables: vec![], plots: vec![], failures: vec![] }
    }

    /// Adds a single measured value with its label and unit.
    pub(crate) fn figure(&mut self, what: impl Into<String>, value: f64, unit: &'static str) {
        self.figures.push(Figure { what: what.into(), value, unit, interval: None });
    }

    /// Adds the median of `samples` as a figure, unless there are none.
    pub(crate) fn median(&mut self, what: impl Into<String>, samples: &Samples, unit: &'static str) {
        if let Some(median) = samples.median() {
            self.figure(what, median, unit);
        }
    }

    /// Adds the median of one value per round as a figure, with its confidence interval.
    pub(crate) fn rounds(&mut self, what: impl Into<String>, rounds: &Samples, unit: &'static str) {
        if let Some(value) = rounds.median() {
            // A single round gives no interval.
            let interval = rounds.median_interval(CONFIDENCE).filter(|interval| interval.confidence > 0.0);
            self.figures.push(Figure { what: what.into(), value, unit, interval });
        }
    }

    /// Adds a row with the distribution of `samples` (count, minimum, median, mean, p90, p99, maximum), unless there
    /// are none. Rows with the same unit share a table.
    pub(crate) fn distribution(&mut self, what: &str, samples: &Samples, unit: &'static str) {
        if samples.len() == 0 {
            return;
        }
        let title = format!("spread, in {unit}");
        let found = self.tables.iter().position(|table| table.title == title);
        let at = found.unwrap_or_else(|| {
            let columns = ["observations", "smallest", "median", "mean", "p90", "p99", "largest"];
            self.tables.push(ResultTable::new(title, columns.map(str::to_owned).into()));
            self.tables.len() - 1
        });
        let statistics = [
            Some(samples.len() as f64),
            samples.min(),
            samples.median(),
            samples.mean(),
            samples.percentile(90.0),
            samples.percentile(99.0),
            samples.max(),
        ];
        self.tables[at].row(what, statistics.into());
    }

    /// Adds a table.
    pub(crate) fn table(&mut self, table: ResultTable) {
        self.tables.push(table);
    }

    /// Adds a plot.
    pub(crate) fn plot(&mut self, plot: Plot) {
        self.plots.push(plot);
    }

    /// Records a failed requirement. The command fails after it has printed and written all results.
    pub(crate) fn fail(&mut self, what: String) {
        self.failures.push(what);
    }

    /// Returns the failed requirements joined into one message, or `None` if there are none.
    pub(crate) fn failed(&self) -> Option<String> {
        (!self.failures.is_empty()).then(|| self.failures.join("; "))
    }

    /// Prints the section's figures and tables to standard output.
    pub(crate) fn print(&self) {
        println!("\n{}: {}", self.name, self.about);
        let width = self.figures.iter().map(|figure| figure.what.chars().count()).max().unwrap_or(0);
        for Figure { what, value, unit, interval } in &self.figures {
            let interval =
                interval.map_or_else(String::new, |interval| format!("  ({})", format_interval(interval)));
            println!("  {what:<width$}  {:>14}  {unit}{interval}", format_number(*value));
        }
        self.tables.iter().for_each(ResultTable::print);
    }

    /// Writes `NAME.json`, with the command and the environment, and `NAME-PLOT.svg` into a directory.
    pub(crate) fn write(&self, dir: &Path, command: &str, environment: &Environment) -> anyhow::Result<()> {
        let report =
            json!(BenchResultFile { environment: environment.clone(), section: self.record(command) });
        write(&dir.join(format!("{}.json", self.name)), &(serde_json::to_string_pretty(&report)? + "\n"))?;
        self.plots.iter().try_for_each(|plot| write(&dir.join(self.file(plot)), &plot.svg()))
    }

    fn file(&self, plot: &Plot) -> String {
        format!("{}-{}.svg", self.name, plot.name)
    }

    fn record(&self, command: &str) -> SectionRecord {
        let figures = self.figures.iter().map(|figure| FigureRecord {
            what: figure.what.clone(),
            value: Some(figure.value),
            unit: figure.unit.to_owned(),
            interval: figure.interval,
        });
        let plots =
            self.plots.iter().map(|plot| PlotRecord { file: self.file(plot), ..decode(&plot.json()) });
        SectionRecord {
            name: self.name.clone(),
            about: self.about.clone(),
            command: command.to_owned(),
            figures: figures.collect(),
            tables: self.tables.iter().map(ResultTable::record).collect(),
            plots: plots.collect(),
        }
    }
}

/// Prints the machine and software on which the results were measured.
pub(crate) fn print_environment(environment: &Environment) {
    println!("{environment}");
}

/// Writes `text` to a file, naming the path in any error.
pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

/// Formats a confidence interval as `LOW to HIGH, N %`.
pub(crate) fn format_interval(Interval { low, high, confidence }: Interval) -> String {
    format!("{} to {}, {:.0} %", format_number(low), format_number(high), 100.0 * confidence)
}

/// Formats a number with about three significant digits and thousands separators.
pub(crate) fn format_number(value: f64) -> String {
    let digits = match value.abs() {
        value if value >= 100.0 || value.fract() == 0.0 => 0,
        value if value >= 10.0 => 1,
        value if value >= 1.0 => 2,
        _ => 4,
    };
    let text = format!("{value:.digits$}");
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let (sign, whole) = whole.strip_prefix('-').map_or(("", whole), |whole| ("-", whole));
    let mut grouped = String::new();
    for (index, digit) in whole.chars().enumerate() {
        if index > 0 && (whole.len() - index) % 3 == 0 {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    let point = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{grouped}{point}{fraction}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_with_significant_digits() {
        let table = [
            (0.0, "0"),
            (7.0, "7"),
            (0.04321, "0.0432"),
            (1.234, "1.23"),
            (12.34, "12.3"),
            (999.6, "1,000"),
            (1_234_567.8, "1,234,568"),
            (-1_234.0, "-1,234"),
        ];
        for (value, expected) in table {
            assert_eq!(format_number(value), expected, "{value}");
        }
    }

    #[test]
    fn observations_of_one_unit_share_a_table() {
        let mut section = Section::new("latencies", "");
        section.distribution("first", &[4.0, 1.0, 1.0].into_iter().collect(), "ms");
        section.distribution("size", &[7.0].into_iter().collect(), "B");
        section.distribution("second", &[5.0].into_iter().collect(), "ms");
        section.distribution("never observed", &Samples::default(), "ms");
        let json = json!(section.record(""));
        assert_eq!(json["tables"].as_array().map(Vec::len), Some(2));
        assert_eq!(json["tables"][0]["title"], "spread, in ms");
        assert_eq!(json["tables"][0]["rows"][0]["values"], json!([3.0, 1.0, 1.0, 2.0, 4.0, 4.0, 4.0]));
        assert_eq!(json["tables"][0]["rows"][1]["name"], "second");
    }

    #[test]
    fn median_of_rounds_has_confidence_interval() {
        let mut section = Section::new("rates", "");
        section.rounds("rate", &[4.0, 1.0, 3.0, 2.0, 5.0].into_iter().collect(), "1/s");
        let json = json!(section.record(""));
        assert_eq!(json["figures"][0]["value"], 3.0);
        assert_eq!(json["figures"][0]["interval"], json!({"low": 1.0, "high": 5.0, "confidence": 0.9375}));
        assert_eq!(format_interval(section.figures[0].interval.expect("of rounds")), "1 to 5, 94 %");
    }
}
