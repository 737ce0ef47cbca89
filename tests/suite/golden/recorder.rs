//! Comparison of responses and outputs with their golden files, and recording of these files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::client::{ApiRequest, ApiResponse};
use super::diff::line_diff;
use super::normalise::Normaliser;
use crate::rig::{TestFleet, now, sleep_for};

/// Longest time for which a group of probes is repeated.
const CONVERGENCE_DEADLINE: Duration = Duration::from_secs(20);
/// The same after a mismatch, when the test fails in any case.
const DEADLINE_AFTER_MISMATCH: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which an output must stay the same to be recorded. It exceeds the 2 s for which nodes cache site lists.
const STABLE_FOR: Duration = Duration::from_millis(2_500);

/// A request or a command without side effects, with the name of its golden file.
pub(super) enum Probe {
    Api(String, ApiRequest),
    Cli(String, &'static str, String),
    /// A probe whose list is ordered by times that can be equal. Its items or lines are sorted for the comparison.
    Unordered(Box<Probe>),
}

impl Probe {
    pub(super) fn unordered(self) -> Self {
        Self::Unordered(Box::new(self))
    }
}

/// Creates the probe for `api/NAME.json`.
pub(super) fn api(name: &str, request: ApiRequest) -> Probe {
    Probe::Api(format!("api/{name}.json"), request)
}

/// Creates the probe for `cli/NAME.txt`. Spaces separate the arguments, and `@FILE` is a file of the fleet.
pub(super) fn cli(name: &str, node: &'static str, arguments: &str) -> Probe {
    Probe::Cli(format!("cli/{name}.txt"), node, arguments.to_owned())
}

/// The fleet under test, with the expected and the actual content of each golden file.
pub(super) struct Recorder {
    pub(super) fleet: TestFleet,
    pub(super) normaliser: Normaliser,
    expected: BTreeMap<String, String>,
    actual: BTreeMap<String, String>,
}

impl Recorder {
    pub(super) fn new(fleet: TestFleet) -> Self {
        Self { fleet, normaliser: Normaliser::default(), expected: golden_files(), actual: BTreeMap::new() }
    }

    /// Sends a request exactly once, and checks its response against `api/NAME.json`.
    pub(super) fn once(&mut self, name: &str, request: ApiRequest) -> ApiResponse {
        let response = request.send(&self.fleet);
        let text = self.format_response(&request, &response);
        self.store(format!("api/{name}.json"), text);
        response
    }

    /// Repeats each probe until it matches its golden file or, when recording, until its output is stable.
    pub(super) fn poll(&mut self, probes: Vec<Probe>) {
        let has_mismatch = !is_recording() && !self.mismatches().is_empty();
        let deadline = now() + if has_mismatch { DEADLINE_AFTER_MISMATCH } else { CONVERGENCE_DEADLINE };
        let mut pending = probes;
        let mut previous = BTreeMap::new();
        while !pending.is_empty() {
            let is_last_round = now() > deadline;
            pending.retain(|probe| {
                let (file, text) = self.run(probe);
                let target = if is_recording() { &previous } else { &self.expected };
                let is_final = target.get(&file).map_or(!is_recording(), |target| *target == text);
                assert!(is_final || !is_last_round || !is_recording(), "{file} keeps changing:\n{text}");
                if is_final || is_last_round {
                    self.store(file, text);
                    return false;
                }
                previous.insert(file, text);
                true
            });
            if !pending.is_empty() {
                sleep_for(if is_recording() { STABLE_FOR } else { POLL_INTERVAL });
            }
        }
    }

    /// Writes the golden files when recording, and otherwise reports files that the scenario did not produce.
    pub(super) fn finish(mut self) {
        let unused = self.expected.keys().filter(|file| !self.actual.contains_key(*file));
        if is_recording() {
            unused.for_each(|file| std::fs::remove_file(directory().join(file)).unwrap());
            for (file, text) in &self.actual {
                let path = directory().join(file);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            return;
        }
        let mut failures = self.mismatches();
        failures.extend(unused.map(|file| format!("tests/golden/{file} is not used by the scenario\n")));
        self.actual.clear();
        // Nodes that are dropped during a panic print their logs, which would bury the diffs.
        drop(self);
        assert!(
            failures.is_empty(),
            "{}\n{} golden files differ (- expected, + actual). If that is intended, run with DRIFTLESS_RECORD=1.",
            failures.join("\n"),
            failures.len()
        );
    }

    fn mismatches(&self) -> Vec<String> {
        let differing = self.actual.iter().filter(|(file, text)| self.expected.get(*file) != Some(text));
        let reports = differing.map(|(file, text)| match self.expected.get(file) {
            Some(expected) => format!("tests/golden/{file} differs:\n{}", line_diff(expected, text)),
            None => format!("tests/golden/{file} does not exist\n"),
        });
        reports.collect()
    }

    fn store(&mut self, file: String, text: String) {
        assert!(!self.actual.contains_key(&file), "two checks use {file}");
        self.actual.insert(file, text);
    }

    fn run(&mut self, probe: &Probe) -> (String, String) {
        match probe {
            Probe::Api(file, request) => {
                let response = request.send(&self.fleet);
                (file.clone(), self.format_response(request, &response))
            }
            Probe::Cli(file, node, line) => (file.clone(), self.run_command(node, line)),
            Probe::Unordered(probe) => {
                let (file, text) = self.run(probe);
                (file, sort_items(&text))
            }
        }
    }

    fn run_command(&mut self, node: &str, line: &str) -> String {
        let expand = |word: &str| match word.strip_prefix('@') {
            Some(file) => self.fleet.path(file).display().to_string(),
            None => word.to_owned(),
        };
        let arguments: Vec<_> = line.split(' ').map(expand).collect();
        let outcome = self.fleet.cli(node, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
        let stdout = match serde_json::from_str(&outcome.stdout) {
            Ok(value) if line.ends_with("-o json") => format!("{:#}\n", self.normaliser.json(value)),
            _ => self.normaliser.output(&outcome.stdout),
        };
        let mut text = format!("{node}$ driftless {}\n{stdout}", self.normaliser.text(line));
        if !outcome.stderr.is_empty() {
            text += &format!("--- stderr\n{}", self.normaliser.output(&outcome.stderr));
        }
        text + &format!("--- exit code {}\n", outcome.code)
    }

    /// Formats a response as JSON. It has `body` for JSON, `lines` for JSON lines and text, and neither for binary data.
    fn format_response(&mut self, request: &ApiRequest, response: &ApiResponse) -> String {
        let mut golden = json!({
            "node": request.node,
            "request": request.line,
            "status": response.status,
            "contentType": response.content_type,
        });
        let content_type = response.content_type.as_deref().unwrap_or_default();
        let text = String::from_utf8_lossy(&response.body);
        if content_type.contains("json") {
            let values = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
            match values.collect::<Result<Vec<_>, _>>() {
                Ok(mut values) if values.len() == 1 => golden["body"] = values.remove(0),
                Ok(mut values) => {
                    // The number of progress reports depends on the speed of the machine.
                    values.dedup_by(|a, b| a["type"] == "PROGRESS" && b["type"] == "PROGRESS");
                    golden["lines"] = values.into();
                }
                Err(_) => golden["invalidJson"] = text.into(),
            }
        } else if content_type.starts_with("text/") || content_type.contains("yaml") {
            golden["lines"] = text.lines().collect();
        }
        format!("{:#}\n", self.normaliser.json(golden))
    }
}

impl Drop for Recorder {
    /// Prints the mismatches so far if a step of the scenario fails, because they often show the cause.
    fn drop(&mut self) {
        if std::thread::panicking() && !is_recording() {
            eprintln!("{}", self.mismatches().join("\n"));
        }
    }
}

/// Sorts the lists at the top level of a response body, or the rows of a command's table.
fn sort_items(text: &str) -> String {
    if let Ok(mut golden) = serde_json::from_str::<Value>(text) {
        let fields = golden["body"].as_object_mut().into_iter().flat_map(|body| body.values_mut());
        fields.filter_map(Value::as_array_mut).for_each(|items| items.sort_by_cached_key(Value::to_string));
        return format!("{golden:#}\n");
    }
    let mut lines: Vec<_> = text.lines().collect();
    if let [_command, _header, rows @ .., _exit_code] = lines.as_mut_slice() {
        rows.sort_unstable();
    }
    lines.join("\n") + "\n"
}

pub(super) fn is_recording() -> bool {
    std::env::var_os("DRIFTLESS_RECORD").is_some()
}

/// Reads all golden files, by their path below `tests/golden`.
pub(super) fn golden_files() -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for folder in ["api", "cli"] {
        for entry in std::fs::read_dir(directory().join(folder)).into_iter().flatten() {
            let entry = entry.unwrap();
            let file = format!("{folder}/{}", entry.file_name().display());
            files.insert(file, std::fs::read_to_string(entry.path()).unwrap());
        }
    }
    files
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden")
}
