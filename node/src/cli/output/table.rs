//! Formats tables and ages as kubectl does.

use std::borrow::Cow;

use driftless_model::decode;
use driftless_model::resources::table::{ResourceTable, TableColumnDefinition};
use driftless_model::resources::view::ResourceView;
use serde_json::Value;

use super::note::is_terminal_control;

/// Display options for a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableStyle {
    /// Include columns with priority 1 or higher, as `-o wide` does.
    pub wide: bool,
    /// Omit the header line.
    pub no_headers: bool,
    /// Start each row with its object's namespace.
    pub with_namespace: bool,
}

/// Error for a response that is not a valid `Table`. Nothing was printed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// A required field is missing or has the wrong type. Nothing was printed.
    #[error("the server's table has no {what}; does it speak meta.k8s.io/v1?")]
    Malformed {
        /// The missing part.
        what: &'static str,
    },
}

/// Formats a `Table` of meta.k8s.io/v1.
pub fn render_table(table: &Value, style: TableStyle) -> Result<String, TableError> {
    check_table(table)?;
    Ok(format_table(&decode(table), style))
}

/// Decodes a response as a table. One without rows is never printed, and so is not checked.
pub(in crate::cli) fn parse_table(mut json: Value) -> Result<ResourceTable, TableError> {
    if json["rows"].as_array().is_some_and(|rows| !rows.is_empty()) {
        check_table(&json)?;
    }
    // Each row's JSON is freed once it is decoded, so that a long table is not in memory twice.
    let rows = json.get_mut("rows").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default();
    Ok(ResourceTable { rows: rows.into_iter().map(|row| decode(&row)).collect(), ..decode(&json) })
}

/// Checks for the parts that tolerant decoding would replace by defaults.
fn check_table(table: &Value) -> Result<(), TableError> {
    let require = |is_present: bool, what| is_present.then_some(()).ok_or(TableError::Malformed { what });
    let (columns, rows) = (table["columnDefinitions"].as_array(), &table["rows"]);
    require(columns.is_some(), "columnDefinitions")?;
    // A table without rows may have null here.
    require(rows.is_null() || rows.is_array(), "rows")?;
    require(columns.into_iter().flatten().all(|column| column["name"].is_string()), "column name")?;
    require(rows.as_array().into_iter().flatten().all(|row| row["cells"].is_array()), "cells in a row")
}

/// Formats a decoded table.
pub(in crate::cli) fn format_table(table: &ResourceTable, style: TableStyle) -> String {
    let columns = table.column_definitions.iter().enumerate();
    let shown: Vec<_> = columns.filter(|(_, column)| style.wide || column.priority == 0).collect();
    let mut lines = Vec::with_capacity(table.rows.len() + 1);
    if !style.no_headers {
        let namespace = style.with_namespace.then(|| "NAMESPACE".to_owned());
        lines.push(
            namespace.into_iter().chain(shown.iter().map(|(_, column)| column.name.to_uppercase())).collect(),
        );
    }
    for row in &table.rows {
        let namespace = style
            .with_namespace
            .then(|| cell(&decode::<ResourceView>(&row.object).metadata.namespace.into()));
        let shown = shown.iter().map(|(at, _)| row.cells.get(*at).map_or_else(String::new, cell));
        lines.push(namespace.into_iter().chain(shown).collect());
    }
    align(&lines)
}

/// Adds a column with the labels of each row, as kubectl shows them.
pub(in crate::cli) fn add_labels(table: &mut ResourceTable) {
    // Watch events after the first carry no column definitions.
    if !table.column_definitions.is_empty() {
        table.column_definitions.push(TableColumnDefinition::new("Labels", "string", 0));
    }
    for row in &mut table.rows {
        let labels = decode::<ResourceView>(&row.object).metadata.labels.unwrap_or_default();
        let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        row.cells.push(if labels.is_empty() { "<none>".into() } else { labels.join(",").into() });
    }
}

/// Aligns rows of cells, with at least three spaces between columns and none after the last.
///
/// Only the first line of a cell is shown, so that its text cannot spoof another row.
pub fn align(lines: &[Vec<String>]) -> String {
    let lines: &Vec<Vec<Cow<'_, str>>> =
        &lines.iter().map(|line| line.iter().map(|cell| first_line(cell)).collect()).collect();
    let mut widths: Vec<usize> = Vec::new();
    for line in lines {
        for (at, cell) in line.iter().enumerate() {
            let width = cell.chars().count();
            match widths.get_mut(at) {
                Some(widest) => *widest = width.max(*widest),
                None => widths.push(width),
            }
        }
    }
    let mut out = String::new();
    for line in lines {
        for (at, cell) in line.iter().enumerate() {
            out.push_str(cell);
            if at + 1 < line.len() {
                let width = (widths[at] + GAP).max(COLUMN_WIDTH_MIN);
                out.extend(std::iter::repeat_n(' ', width - cell.chars().count()));
            }
        }
        out.push('\n');
    }
    out
}

/// Formats a duration in seconds as kubectl does: `5s`, `3m12s`, `2d3h`.
///
/// An age of up to one second in the future counts as clock skew. Beyond that the age is `<invalid>`.
pub fn age(seconds: i64) -> String {
    if seconds < -1 {
        return "<invalid>".to_owned();
    }
    let seconds = seconds.max(0);
    let minutes = seconds / MINUTE;
    let hours = seconds / HOUR;
    let days = seconds / DAY;
    match seconds {
        ..120 => format!("{seconds}s"),
        120..600 => two_units(minutes, "m", seconds % MINUTE, "s"),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => two_units(hours, "h", minutes % 60, "m"),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => two_units(days, "d", hours % 24, "h"),
        691_200..63_072_000 => format!("{days}d"),
        63_072_000..252_288_000 => two_units(days / 365, "y", days % 365, "d"),
        _ => format!("{}y", days / 365),
    }
}

fn two_units(large: i64, large_unit: &str, small: i64, small_unit: &str) -> String {
    match small {
        0 => format!("{large}{large_unit}"),
        _ => format!("{large}{large_unit}{small}{small_unit}"),
    }
}

/// Formats a cell as one line, with control characters replaced.
fn cell(value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        Value::String(text) => text.as_str(),
        other => return other.to_string(),
    };
    first_line(text).chars().map(|c| if is_terminal_control(c) { '\u{fffd}' } else { c }).collect()
}

fn first_line(text: &str) -> Cow<'_, str> {
    text.split_once(['\n', '\r', '\u{c}']).map_or(text.into(), |(line, _)| format!("{line}...").into())
}

const GAP: usize = 3;
const COLUMN_WIDTH_MIN: usize = 6;
const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    fn sites() -> Value {
        json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1",
        "columnDefinitions": [{"name": "Name"}, {"name": "Last-Seen", "priority": 0}, {"name": "N"}, {"name": "Hash", "priority": 1}],
        "rows": [
            {"cells": ["store-01", "5s", 3, "9f2c"], "object": {"metadata": {"namespace": "acme"}}},
            {"cells": ["Zürich", "2d3h\nmore", null, null], "object": {"metadata": {"namespace": "default"}}},
            {"cells": ["\u{1b}[2Jx", true]},
        ]})
    }

    #[test]
    fn columns_are_separated_by_three_spaces_without_trailing_space() {
        let style = TableStyle::default();
        assert_eq!(
            render_table(&sites(), style).unwrap(),
            "NAME       LAST-SEEN   N\n\
             store-01   5s          3\n\
             Zürich     2d3h...     \n\
             \u{fffd}[2Jx      true        \n"
        );
        let narrow = render_table(&sites(), TableStyle { no_headers: true, ..style }).unwrap();
        assert!(narrow.starts_with("store-01   5s        3\n"), "{narrow}");
        let wide = TableStyle { wide: true, with_namespace: true, ..style };
        assert!(render_table(&sites(), wide).unwrap().starts_with(
            "NAMESPACE   NAME       LAST-SEEN   N     HASH\n\
             acme        store-01   5s          3     9f2c\n"
        ));
    }

    #[test]
    fn malformed_table_is_an_error() {
        let render = |table: &Value| render_table(table, TableStyle::default());
        assert_eq!(render(&json!({})), Err(TableError::Malformed { what: "columnDefinitions" }));
        assert_eq!(
            render(&json!({"columnDefinitions": [{}]})),
            Err(TableError::Malformed { what: "column name" })
        );
        let no_cells = json!({"columnDefinitions": [], "rows": [1]});
        assert_eq!(render(&no_cells), Err(TableError::Malformed { what: "cells in a row" }));
        assert_eq!(render(&json!({"columnDefinitions": [{"name": "a"}], "rows": null})).unwrap(), "A\n");
    }

    #[test]
    fn age_format_matches_kubectl() {
        let cases = [
            (-2, "<invalid>"),
            (-1, "0s"),
            (5, "5s"),
            (119, "119s"),
            (120, "2m"),
            (192, "3m12s"),
            (599, "9m59s"),
            (600, "10m"),
            (10_799, "179m"),
            (10_800, "3h"),
            (11_400, "3h10m"),
            (28_800, "8h"),
            (172_799, "47h"),
            (172_800, "2d"),
            (183_600, "2d3h"),
            (691_200, "8d"),
            (63_071_999, "729d"),
            (63_072_000, "2y"),
            (63_072_000 + 86_400, "2y1d"),
            (252_288_000, "8y"),
            (i64::MAX, "292471208677y"),
        ];
        for (seconds, shown) in cases {
            assert_eq!(age(seconds), shown, "{seconds}");
        }
    }
}
