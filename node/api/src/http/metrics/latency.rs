//! Request latency histograms, by method, route and status code.
//!
//! The route label is the route pattern, never the request path, so clients cannot inflate the cardinality.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::extract::{MatchedPath, Request};
use axum::http::{StatusCode, Uri};
use tokio::time::Instant;

use super::text::Exposition;
use crate::access::RouteRule;
use crate::http::request::is_true;

const NAME: &str = "driftless_api_request_duration_seconds";
const HELP: &str = "Time to the first byte of a response, excluding watches and long polls.";
/// Upper bounds of the buckets, in seconds. None is a whole number, which the two exposition formats would render
/// differently.
const BOUNDS: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 2.5, 12.5];
/// Method and route label of a request that matches no route.
const UNKNOWN: &str = "unknown";

/// Timer of a request in flight.
pub(crate) struct RequestTimer {
    began: Instant,
    rule: Option<&'static RouteRule>,
    waits: bool,
}

impl RequestTimer {
    /// Starts timing a request.
    pub(crate) fn begin(request: &Request) -> Self {
        let route = request.extensions().get::<MatchedPath>();
        Self {
            began: Instant::now(),
            rule: route.and_then(|route| RouteRule::of_route(request.method(), route.as_str())),
            waits: waits(request.uri()),
        }
    }
}

/// Returns whether a request is a watch or a long poll.
fn waits(uri: &Uri) -> bool {
    let mut parameters = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    parameters.any(|(key, value)| key == "wait" || (key == "watch" && is_true(Some(value))))
}

/// Latency histograms of all routes requested since the node started.
#[derive(Default)]
pub(crate) struct Latency(Mutex<BTreeMap<LatencyLabels, Histogram>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LatencyLabels {
    route: &'static str,
    method: &'static str,
    code: u16,
}

#[derive(Debug, Clone, Copy, Default)]
struct Histogram {
    /// Non-cumulative number of responses per bucket.
    within: [u64; BOUNDS.len()],
    count: u64,
    sum: Duration,
}

impl Latency {
    pub(super) fn record_response(&self, timed: &RequestTimer, status: StatusCode) {
        if timed.waits {
            return;
        }
        let series = LatencyLabels {
            route: timed.rule.map_or(UNKNOWN, |rule| rule.path),
            method: timed.rule.map_or(UNKNOWN, |rule| rule.method.as_str()),
            code: status.as_u16(),
        };
        let took = timed.began.elapsed();
        let mut histograms = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        histograms.entry(series).or_default().observe(took);
    }

    pub(super) fn write(&self, text: &mut Exposition) {
        let histograms = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        text.begin(NAME, "histogram", HELP);
        for (series, histogram) in &histograms {
            histogram.write(series, text);
        }
    }
}

impl Histogram {
    fn observe(&mut self, took: Duration) {
        self.count += 1;
        self.sum += took;
        if let Some(bound) = BOUNDS.iter().position(|bound| took.as_secs_f64() <= *bound) {
            self.within[bound] += 1;
        }
    }

    fn write(&self, series: &LatencyLabels, text: &mut Exposition) {
        let code = series.code.to_string();
        let labels = [("method", series.method), ("route", series.route), ("code", code.as_str())];
        let mut bucket = |bound: &str, count: u64| {
            let [method, route, code] = labels;
            text.sample(&format!("{NAME}_bucket"), &[method, route, code, ("le", bound)], count as f64);
        };
        let mut count = 0;
        for (bound, within) in BOUNDS.iter().zip(self.within) {
            count += within;
            bucket(&bound.to_string(), count);
        }
        bucket("+Inf", self.count);
        text.sample(&format!("{NAME}_sum"), &labels, self.sum.as_secs_f64());
        text.sample(&format!("{NAME}_count"), &labels, self.count as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::super::text::ExpositionFormat;
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let mut histogram = Histogram::default();
        for took_ms in [1, 5, 6, 300, 60_000] {
            histogram.observe(Duration::from_millis(took_ms));
        }
        let mut text = Exposition::new(ExpositionFormat::Text);
        histogram.write(&LatencyLabels { route: "/v1/why", method: "GET", code: 200 }, &mut text);
        let text = text.finish();
        let values: Vec<&str> = text.lines().filter_map(|line| Some(line.rsplit_once(' ')?.1)).collect();
        assert_eq!(values, ["2", "3", "3", "4", "4", "4", "5", "60.312", "5"]);
        let first = "driftless_api_request_duration_seconds_bucket\
             {method=\"GET\",route=\"/v1/why\",code=\"200\",le=\"0.005\"} 2";
        assert_eq!(text.lines().next(), Some(first));
    }

    #[test]
    fn watches_and_long_polls_are_detected_by_query() {
        for (uri, expected) in [
            ("/v1/config?wait=60s", true),
            ("/v1/changes?since=1&wait=5s", true),
            ("/apis/x/sites?watch=true", true),
            ("/apis/x/sites?watch=false", false),
            ("/apis/x/sites?labelSelector=wait", false),
            ("/v1/config", false),
        ] {
            assert_eq!(waits(&Uri::from_static(uri)), expected, "{uri}");
        }
    }
}
