//! Conformance tests: a hub must respond as a real Kubernetes API server does.
//!
//! `tests/judged/cases/` has the requests, and `tests/judged/recording.jsonl` has Kubernetes' responses. Intended
//! differences are listed in a table in `docs/reference/http-api.md`. Any other difference fails the test, as does a row that matches
//! no difference.
//!
//! `tests/judged/open.txt` lists the titles of cases that are known not to conform yet. With `DRIFTLESS_RECORD` set,
//! the test rewrites that list.

mod cases;
mod control_plane;
mod informers;
mod intended;
mod normalise;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use self::cases::ConformanceCase;
use self::server::ConformanceServer;
use crate::rig::{TestCluster, TestFleet};

/// Number of cases that run concurrently, each in its own namespace.
const CASES_AT_A_TIME: usize = 24;
/// Time without events after which a watch counts as complete.
const QUIET: Duration = Duration::from_millis(500);
/// Time without events after which a watch counts as complete, if no recording says how many to expect.
const QUIET_AT_FIRST: Duration = Duration::from_secs(3);

/// Cases in which Kubernetes 1.34, installed by `.ci/tools`, differs from the later release that was recorded.
const DIFFERENT_IN_1_34: [&str; 7] = [
    "delete with a body that is no JSON",
    "patch the status",
    "review of nothing",
    "watch with first events",
    "watch with first events and a selector",
    "watch with first events not older than a version",
    "watch with first events of nothing",
];

/// Normalised responses to each step of each case, by case title.
type CaseResponses = BTreeMap<String, Vec<Value>>;

#[test]
fn hub_responses_match_kubernetes_recording() {
    let fleet = TestFleet::new();
    let hub = ConformanceServer::of(&fleet.path("hub-eu").join("admin.kubeconfig"));
    let cases = cases::read();
    let recorded = recording();
    let answers = block_on(run(&hub, &cases, &recorded, false));
    let unexpected = intended::unexpected(&cases, &recorded, &answers);
    let open = cases::folder().join("open.txt");
    if is_recording() {
        let titles = unexpected.iter().map(|unexpected| format!("{}\n", unexpected.title));
        return std::fs::write(open, titles.collect::<String>()).unwrap();
    }
    let open = std::fs::read_to_string(open).unwrap();
    let open: BTreeSet<&str> = open.lines().collect();
    let new = unexpected.iter().filter(|unexpected| !open.contains(&*unexpected.title));
    let new: Vec<&str> = new.map(|unexpected| &*unexpected.text).collect();
    eprintln!("{} cases; {} differ and are open", cases.len(), unexpected.len() - new.len());
    assert!(new.is_empty(), "{} cases differ from Kubernetes:\n{}", new.len(), new.join("\n"));
}

/// With `DRIFTLESS_RECORD` set, the test writes the recording instead of checking it.
#[test]
#[ignore = "second tier: needs Kubernetes"]
fn recording_matches_real_kubernetes() {
    let Some(plane) = TestCluster::api_server() else { return };
    let fleet = TestFleet::new();
    let hub = ConformanceServer::of(&fleet.path("hub-eu").join("admin.kubeconfig"));
    let judge = ConformanceServer::of(&plane.kubeconfig());
    let cases = cases::read();
    let is_new = is_recording();
    let recorded = if is_new { CaseResponses::new() } else { recording() };
    let (version, answers) = block_on(async {
        control_plane::define_kinds(&hub, &judge).await;
        (control_plane::version(&judge).await, run(&judge, &cases, &recorded, true).await)
    });
    if is_new {
        let mut text = format!("{}\n", json!({"server": version}));
        for case in &cases {
            writeln!(text, "{}", json!({"case": case.title, "answers": answers[&case.title]})).unwrap();
        }
        std::fs::write(cases::folder().join("recording.jsonl"), text).unwrap();
        return;
    }
    let is_expected = |title: &str| version.starts_with("v1.34.") && DIFFERENT_IN_1_34.contains(&title);
    let changed = answers.keys().filter(|title| answers.get(*title) != recorded.get(*title));
    let changed: Vec<&String> = changed.filter(|title| !is_expected(title)).collect();
    assert!(changed.is_empty(), "{version} answers differently than recorded: {changed:#?}");
}

/// Runs all cases against a server, and returns its responses.
async fn run(
    server: &ConformanceServer,
    cases: &[ConformanceCase],
    recorded: &CaseResponses,
    needs_namespaces: bool,
) -> CaseResponses {
    let titles: BTreeSet<&String> = cases.iter().map(|case| &case.title).collect();
    assert_eq!(titles.len(), cases.len(), "two cases have the same title");
    let places = Arc::new(Semaphore::new(CASES_AT_A_TIME));
    let mut running = JoinSet::new();
    for (number, case) in cases.iter().cloned().enumerate() {
        let (server, places, expected) = (server.clone(), places.clone(), recorded.get(&case.title).cloned());
        running.spawn(async move {
            let _place = places.acquire().await.unwrap();
            let namespace = format!("case-{number}");
            if needs_namespaces {
                control_plane::make_namespace(&server, &namespace).await;
            }
            let quiet = if expected.is_some() { QUIET } else { QUIET_AT_FIRST };
            let answers = case.run(&server, &namespace, expected.as_deref(), quiet).await;
            (case.title, answers)
        });
    }
    running.join_all().await.into_iter().collect()
}

/// Reads Kubernetes' recorded responses. The file's first line names the server version.
fn recording() -> CaseResponses {
    let text = std::fs::read_to_string(cases::folder().join("recording.jsonl")).unwrap();
    let lines = text.lines().skip(1).map(|line| serde_json::from_str::<Value>(line).unwrap());
    let answers = lines.map(|line| {
        let answers = line["answers"].as_array().unwrap().clone();
        (line["case"].as_str().unwrap().to_owned(), answers)
    });
    answers.collect()
}

/// Returns whether the tests should record their results instead of comparing them.
fn is_recording() -> bool {
    std::env::var_os("DRIFTLESS_RECORD").is_some()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(future)
}
