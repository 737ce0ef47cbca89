//! Prometheus exposition formats: OpenMetrics, and the classic text format that every tool reads.
//!
//! Prometheus requests OpenMetrics; `promtool check metrics` and plain HTTP clients do not.

use std::fmt::Write as _;

use axum::http::{HeaderMap, header};

use crate::http::metric::{Metric, MetricKind};

/// Exposition format of a metrics response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpositionFormat {
    /// <https://prometheus.io/docs/specs/om/open_metrics_spec/>
    OpenMetrics,
    /// <https://prometheus.io/docs/instrumenting/exposition_formats/>
    Text,
}

impl ExpositionFormat {
    /// Returns the format that the client prefers, defaulting to the classic text format.
    pub(super) fn preferred(headers: &HeaderMap) -> Self {
        let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let weight_of = |wanted: &str| {
            let weights = accept.split(',').filter_map(|alternative| {
                let mut parameters = alternative.split(';').map(str::trim);
                let is_wanted = parameters.next().is_some_and(|name| name.eq_ignore_ascii_case(wanted));
                let weight = parameters.find_map(|parameter| parameter.strip_prefix("q="));
                is_wanted.then(|| weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0)))
            });
            weights.fold(0.0, f64::max)
        };
        if weight_of("application/openmetrics-text") > weight_of("text/plain") {
            Self::OpenMetrics
        } else {
            Self::Text
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Builder of a metrics response body. Writing to a `String` cannot fail, so write results are ignored.
pub(super) struct Exposition {
    format: ExpositionFormat,
    text: String,
}

impl Exposition {
    pub(super) fn new(format: ExpositionFormat) -> Self {
        Self { format, text: String::new() }
    }

    /// Adds a family with all its samples.
    pub(super) fn add(&mut self, family: &Metric) {
        let (kind, suffix) = match family.kind {
            MetricKind::Counter => ("counter", "_total"),
            MetricKind::Gauge => ("gauge", ""),
        };
        // Only OpenMetrics omits the `_total` suffix from the name of a counter family.
        let family_suffix = if self.format == ExpositionFormat::Text { suffix } else { "" };
        self.begin(&format!("{}{family_suffix}", family.name), kind, family.help);
        let name = format!("{}{suffix}", family.name);
        for (labels, value) in &family.samples {
            let labels: Vec<(&str, &str)> =
                labels.iter().map(|(key, value)| (*key, value.as_str())).collect();
            self.sample(&name, &labels, *value);
        }
    }

    /// Starts a metric family by writing its `HELP` and `TYPE` lines.
    pub(super) fn begin(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Adds a sample to the family that was begun last.
    pub(super) fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.text.push_str(name);
        for (at, (key, value)) in labels.iter().enumerate() {
            let before = if at == 0 { '{' } else { ',' };
            let _ = write!(self.text, "{before}{key}=\"{}\"", escape(value));
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        let _ = writeln!(self.text, " {value}");
    }

    pub(super) fn finish(mut self) -> String {
        if self.format == ExpositionFormat::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn written(format: ExpositionFormat) -> String {
        let mut text = Exposition::new(format);
        text.add(&Metric {
            name: "driftless_api_answers",
            help: "Answers.",
            kind: MetricKind::Counter,
            samples: vec![(vec![("class", "2\"xx".to_owned()), ("node", "a\\b\n".to_owned())], 3.0)],
        });
        text.add(&Metric::one("driftless_ready", "Ready.", MetricKind::Gauge, 0.5));
        text.finish()
    }

    #[test]
    fn counter_total_suffix_follows_each_format() {
        let samples = "driftless_api_answers_total{class=\"2\\\"xx\",node=\"a\\\\b\\n\"} 3\n\
             # HELP driftless_ready Ready.\n# TYPE driftless_ready gauge\ndriftless_ready 0.5\n";
        let head = |name: &str| format!("# HELP {name} Answers.\n# TYPE {name} counter\n");
        let text = format!("{}{samples}", head("driftless_api_answers_total"));
        assert_eq!(written(ExpositionFormat::Text), text);
        let open_metrics = format!("{}{samples}# EOF\n", head("driftless_api_answers"));
        assert_eq!(written(ExpositionFormat::OpenMetrics), open_metrics);
    }

    #[test]
    fn prometheus_gets_openmetrics_and_plain_clients_classic_text() {
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
             application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;q=0.4,\
             text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, format) in [
            (prometheus, ExpositionFormat::OpenMetrics),
            ("application/openmetrics-text", ExpositionFormat::OpenMetrics),
            ("application/openmetrics-text;q=0.1, text/plain", ExpositionFormat::Text),
            ("application/openmetrics-text;q=0", ExpositionFormat::Text),
            ("text/plain;version=0.0.4", ExpositionFormat::Text),
            ("application/json, */*", ExpositionFormat::Text),
            ("", ExpositionFormat::Text),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().unwrap());
            assert_eq!(ExpositionFormat::preferred(&headers), format, "{accept}");
        }
    }
}
