//! Conformance cases: sequences of requests, stored as JSON lines in `tests/judged/cases/`.
//!
//! ```json
//! {"case": "the title", "steps": [["POST profiles", {"like": "profiles"}], ["GET profiles/a"]]}
//! ```
//!
//! A step is `["METHOD PATH", body, media type, headers]`. All but the first element are optional.
//!
//! - A path without a leading slash is relative to the case's own namespace.
//! - A body with `like` is the object of that name in `objects.json`, with the remaining fields applied as a merge
//!   patch. A string is sent verbatim.
//! - `{ns}` is the namespace. `{rv2}`, `{uid2}`, `{name2}` and `{continue2}` come from the response to the second step.
//! - `["WATCH PATH", step, step]` opens a watch, runs these steps while it is open, and yields its events.
//! - `each` repeats the case for several words, which replace `{each}`. A second word replaces `{a}`.
//! - `differs` names a row in the table of intended differences in `docs/reference/http-api.md`.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::normalise;
use super::server::{ConformanceRequest, ConformanceResponse, ConformanceServer, WatchPoll};

/// Path prefix of the API's namespaced resources.
const RESOURCES: &str = "/apis/driftless.dev/v1/namespaces";

/// A conformance case: a sequence of requests that run in their own namespace.
#[derive(Debug, Clone)]
pub(super) struct ConformanceCase {
    pub(super) title: String,
    /// Row in `docs/reference/http-api.md` that documents this case's intended difference from Kubernetes.
    pub(super) differs: Option<String>,
    steps: Vec<Vec<Value>>,
}

/// Returns the directory with the cases and the recording.
pub(super) fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("judged")
}

/// Reads all cases, in the order of files and lines.
pub(super) fn read() -> Vec<ConformanceCase> {
    let files = std::fs::read_dir(folder().join("cases")).unwrap();
    let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let mut cases = vec![];
    for file in files {
        for line in std::fs::read_to_string(&file).unwrap().lines().filter(|line| !line.is_empty()) {
            let parse = |line: &str| serde_json::from_str::<Value>(line);
            let case = parse(line).unwrap_or_else(|error| panic!("{}: {error}: {line}", file.display()));
            match case["each"].as_array() {
                None => cases.push(ConformanceCase::of(&case)),
                Some(words) => cases.extend(words.iter().map(|word| {
                    let word = word.as_str().unwrap();
                    let (word, name) = word.split_once(' ').unwrap_or((word, "a"));
                    let line = line.replace("{each}", word).replace("{a}", name);
                    ConformanceCase::of(&parse(&line).unwrap())
                })),
            }
        }
    }
    cases
}

impl ConformanceCase {
    fn of(value: &Value) -> Self {
        let steps = value["steps"].as_array().unwrap_or_else(|| panic!("no steps: {value}"));
        Self {
            title: value["case"].as_str().unwrap().to_owned(),
            differs: value["differs"].as_str().map(str::to_owned),
            steps: steps.iter().map(|step| step.as_array().unwrap().clone()).collect(),
        }
    }

    /// Returns method and path of a step.
    pub(super) fn request(&self, step: usize) -> &str {
        self.steps[step][0].as_str().unwrap()
    }

    /// Runs the steps in order in the case's namespace, and returns each normalised response.
    ///
    /// A watch waits for the recorded number of events, and then for any others until it goes quiet.
    pub(super) async fn run(
        &self,
        server: &ConformanceServer,
        namespace: &str,
        recorded: Option<&[Value]>,
        quiet: Duration,
    ) -> Vec<Value> {
        let objects = std::fs::read_to_string(folder().join("objects.json")).unwrap();
        let objects: Value = serde_json::from_str(&objects).unwrap();
        let mut run = CaseRun { server, objects, placeholders: vec![("{ns}".into(), namespace.into())] };
        let mut answers = vec![];
        for (number, step) in self.steps.iter().enumerate() {
            let line = step[0].as_str().unwrap();
            let shown = match line.strip_prefix("WATCH ") {
                Some(path) => {
                    run.watch(path, &step[1..], recorded.map(|answers| &answers[number]), quiet).await
                }
                None => {
                    let answer = run.step(step).await;
                    run.capture_placeholders(number + 1, &answer);
                    normalise::response(&answer)
                }
            };
            let shown = shown.to_string().replace(namespace, "{ns}");
            answers.push(serde_json::from_str(&shown).unwrap());
        }
        answers
    }
}

/// State of one case while it runs against a server.
struct CaseRun<'a> {
    server: &'a ConformanceServer,
    objects: Value,
    /// Placeholders such as `{ns}` and `{rv2}`, with their values.
    placeholders: Vec<(String, String)>,
}

impl CaseRun<'_> {
    async fn step(&self, step: &[Value]) -> ConformanceResponse {
        self.server.send(&self.request(step)).await
    }

    fn request(&self, step: &[Value]) -> ConformanceRequest {
        let (method, path) = step[0].as_str().unwrap().split_once(' ').unwrap();
        let body = step.get(1).filter(|body| !body.is_null()).map(|body| self.body(body));
        let mut headers = vec![("accept".to_owned(), "application/json".to_owned())];
        if body.is_some() {
            let short = step.get(2).and_then(Value::as_str).unwrap_or("application/json");
            headers.push(("content-type".to_owned(), media_type(short)));
        }
        for (name, value) in step.get(3).and_then(Value::as_object).into_iter().flatten() {
            headers.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
            headers.extend(value.as_str().map(|value| (name.clone(), self.fill(value))));
        }
        ConformanceRequest { method: method.to_owned(), path: self.path(path), headers, body }
    }

    fn path(&self, path: &str) -> String {
        let path = self.fill(path);
        if path.starts_with('/') { path } else { self.fill(&format!("{RESOURCES}/{{ns}}/{path}")) }
    }

    fn body(&self, body: &Value) -> String {
        let text = match body {
            Value::String(text) => text.clone(),
            Value::Object(fields) if fields.contains_key("like") => {
                let mut fields = fields.clone();
                let name = fields.remove("like").unwrap();
                let mut object = self.objects[name.as_str().unwrap()].clone();
                assert!(object.is_object(), "no object {name}");
                merge_patch(&mut object, &Value::Object(fields));
                object.to_string()
            }
            _ => body.to_string(),
        };
        self.fill(&text)
    }

    fn fill(&self, text: &str) -> String {
        self.placeholders.iter().fold(text.to_owned(), |text, (word, value)| text.replace(word, value))
    }

    fn capture_placeholders(&mut self, number: usize, answer: &ConformanceResponse) {
        let document = answer.json();
        for (word, field) in
            [("rv", "resourceVersion"), ("uid", "uid"), ("name", "name"), ("continue", "continue")]
        {
            if let Some(value) = document["metadata"][field].as_str() {
                self.placeholders.push((format!("{{{word}{number}}}"), value.to_owned()));
            }
        }
    }

    async fn watch(&self, path: &str, writes: &[Value], recorded: Option<&Value>, quiet: Duration) -> Value {
        let sign = if path.contains('?') { '&' } else { '?' };
        let ask = self.request(&[json!(format!("GET {path}{sign}watch=true"))]);
        let mut watch = self.server.watch(&ask).await;
        for write in writes {
            let write = write.as_array().unwrap();
            let code = self.step(write).await.code;
            assert!(code.is_success() || code.is_client_error(), "{code}: {write:?}");
        }
        let expected = recorded.map(|recorded| recorded["events"].as_array().map_or(0, Vec::len));
        let has_to_end = recorded.is_some_and(|recorded| recorded["ends"] == true);
        let mut events = vec![];
        let ends = loop {
            let is_due = has_to_end || expected.is_some_and(|count| events.len() < count);
            match watch.next(if is_due { quiet * 10 } else { quiet }).await {
                WatchPoll::Event(event) => events.extend(normalise::event(&event)),
                WatchPoll::Quiet => break false,
                WatchPoll::End => break true,
            }
        };
        let mut shown = Map::new();
        shown.insert("code".into(), json!(watch.code.as_u16()));
        shown.insert("events".into(), json!(events));
        if ends {
            shown.insert("ends".into(), json!(true));
        }
        Value::Object(shown)
    }
}

/// Applies a JSON merge patch (RFC 7396).
fn merge_patch(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (name, value) in fields {
        match value {
            Value::Null => drop(target.as_object_mut().unwrap().remove(name)),
            value => merge_patch(&mut target[name], value),
        }
    }
}

fn media_type(short: &str) -> String {
    match short {
        "merge" => "application/merge-patch+json".to_owned(),
        "json" => "application/json-patch+json".to_owned(),
        "strategic" => "application/strategic-merge-patch+json".to_owned(),
        "apply" => "application/apply-patch+yaml".to_owned(),
        other => other.to_owned(),
    }
}
