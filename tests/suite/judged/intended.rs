//! Compares conformance results with the table of intended differences in `docs/reference/http-api.md`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::CaseResponses;
use super::cases::ConformanceCase;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/http-api.md");
/// The heading above the table.
const HEADING: &str = "## Differences from Kubernetes";

/// A row of the table: what differs, and how each server responds.
struct IntendedDifference {
    what: String,
    kubernetes: String,
    driftless: String,
}

/// A difference that no row explains, or a row that explains none.
pub(super) struct Unexpected {
    /// The title of the case, or the first cell of the row.
    pub(super) title: String,
    pub(super) text: String,
}

/// Returns the differences from the recording that no row documents, and the rows that match no actual difference.
pub(super) fn unexpected(
    cases: &[ConformanceCase],
    recorded: &CaseResponses,
    answers: &CaseResponses,
) -> Vec<Unexpected> {
    let rows = rows();
    let mut used = BTreeSet::new();
    let mut unexpected = vec![];
    for case in cases {
        let row = case.differs.as_ref().map(|what| {
            let row = rows.iter().find(|row| row.what == *what);
            used.insert(what.clone());
            row.unwrap_or_else(|| panic!("{}: docs/reference/http-api.md has no row {what:?}", case.title))
        });
        if let Some(text) = check_case(case, row, recorded.get(&case.title), &answers[&case.title]) {
            unexpected.push(Unexpected { title: case.title.clone(), text });
        }
    }
    let needless = rows.iter().filter(|row| !used.contains(&row.what));
    unexpected.extend(needless.map(|row| Unexpected {
        title: row.what.clone(),
        text: format!("no case has the row {:?}", row.what),
    }));
    unexpected
}

/// Returns a description of what is wrong with a case's responses, if anything.
fn check_case(
    case: &ConformanceCase,
    row: Option<&IntendedDifference>,
    expected: Option<&Vec<Value>>,
    got: &[Value],
) -> Option<String> {
    let Some(expected) = expected else {
        return Some(format!("{}: not in the recording", case.title));
    };
    let first = expected.iter().zip(got).position(|(expected, got)| expected != got);
    let text = first.map(|step| difference(case, step, &expected[step], &got[step]));
    match (first, row) {
        (None, None) => None,
        (None, Some(row)) => Some(format!("{}: does not differ, but has the row {:?}", case.title, row.what)),
        (Some(step), Some(row))
            if matches_code(&row.kubernetes, &expected[step]) && matches_code(&row.driftless, &got[step]) =>
        {
            None
        }
        (Some(_), _) => text,
    }
}

/// Returns whether a table cell that begins with a status code matches the response's code.
fn matches_code(cell: &str, answer: &Value) -> bool {
    match cell.split(|c: char| !c.is_ascii_digit()).next().and_then(|code| code.parse::<u64>().ok()) {
        Some(code) => answer["code"] == code,
        None => true,
    }
}

fn difference(case: &ConformanceCase, step: usize, expected: &Value, got: &Value) -> String {
    let request = case.request(step);
    let [expected, got] = [(expected, got), (got, expected)].map(|(one, other)| without_equal(one, other));
    format!("{}, step {}: {request}\n    Kubernetes {expected}\n    Driftless  {got}", case.title, step + 1)
}

/// Returns `one` without the fields that have the same value in `other`.
fn without_equal(one: &Value, other: &Value) -> Value {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            let fields = one.iter().filter(|(name, value)| other.get(*name) != Some(*value));
            let fields = fields.map(|(name, value)| {
                let value =
                    other.get(name).map_or_else(|| value.clone(), |other| without_equal(value, other));
                (name.clone(), value)
            });
            Value::Object(fields.collect())
        }
        _ => one.clone(),
    }
}

fn rows() -> Vec<IntendedDifference> {
    let text = std::fs::read_to_string(PAGE).unwrap();
    let section = text.split(HEADING).nth(1).unwrap_or_else(|| panic!("{PAGE} has no {HEADING:?}"));
    let section = section.split("\n## ").next().unwrap();
    let lines = section.lines().filter(|line| line.starts_with('|')).skip(2);
    let rows = lines.map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let [what, kubernetes, driftless, reason] = cells[..] else { panic!("not four cells: {line}") };
        assert!(!reason.is_empty(), "no reason: {line}");
        IntendedDifference { what: what.into(), kubernetes: kubernetes.into(), driftless: driftless.into() }
    });
    rows.collect()
}
