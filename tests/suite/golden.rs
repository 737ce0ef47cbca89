//! Golden files of the HTTP API and the command line.
//!
//! One scenario runs on real hubs and edges. Each response and each output is normalised and compared with its file
//! in `tests/golden`. With `DRIFTLESS_RECORD` the test writes the files instead.

mod client;
mod diff;
mod normalise;
mod operations;
mod reads;
mod recorder;
mod scenario;

use recorder::{Recorder, golden_files};

#[test]
fn responses_and_outputs_match_golden_files() {
    let mut recorder = Recorder::new(scenario::start_fleet());
    scenario::populate(&mut recorder);
    reads::check_all(&mut recorder);
    operations::check_all(&mut recorder);
    recorder.finish();
}

#[test]
fn every_v1_route_has_a_golden_file() {
    // While the other test rewrites the files, they are incomplete.
    if recorder::is_recording() {
        return;
    }
    let files = golden_files();
    let successes = files.values().filter_map(|text| {
        let golden: serde_json::Value = serde_json::from_str(text).ok()?;
        (golden["status"].as_u64()? < 300).then(|| golden["request"].as_str().map(str::to_owned))?
    });
    let covered: Vec<_> = successes.filter_map(|request| route_of(&request)).collect();
    let routes = driftless::api::rules().iter().filter(|rule| rule.path.starts_with("/v1/"));
    let routes = routes.map(|rule| format!("{} {}", rule.method, rule.path));
    let missing: Vec<_> = routes.filter(|route| !covered.contains(route)).collect();
    assert!(missing.is_empty(), "routes without a golden file of a success:\n{}", missing.join("\n"));
}

/// Returns the route that serves a request such as `GET /v1/trace/profiles/default/base?site=store-01`.
fn route_of(request: &str) -> Option<String> {
    let (method, target) = request.split_once(' ')?;
    let segments: Vec<_> = target.split('?').next()?.split('/').collect();
    let rules = driftless::api::rules().iter().filter(|rule| {
        let pattern: Vec<_> = rule.path.split('/').collect();
        let has_wildcard = rule.path.contains("{*");
        rule.method == method
            && (pattern.len() == segments.len() || has_wildcard && pattern.len() < segments.len())
            && pattern.iter().zip(&segments).all(|(part, segment)| part.starts_with('{') || part == segment)
    });
    let most_specific = rules.min_by_key(|rule| rule.path.matches('{').count())?;
    Some(format!("{method} {}", most_specific.path))
}
