//! Prometheus metric families.

/// Type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// Monotonically increasing value, starting at 0 when the node starts.
    Counter,
    /// The value may grow or shrink.
    Gauge,
}

/// A family of samples with one name.
#[derive(Debug, Clone, PartialEq)]
pub struct Metric {
    /// Name without the suffix `_total` of counters; the unit comes last.
    pub name: &'static str,
    /// One-sentence `HELP` text.
    pub help: &'static str,
    /// Type of the metric.
    pub kind: MetricKind,
    /// Samples: labels and value.
    pub samples: Vec<(Vec<(&'static str, String)>, f64)>,
}

impl Metric {
    /// Makes a family of one sample without labels.
    pub fn one(name: &'static str, help: &'static str, kind: MetricKind, value: f64) -> Self {
        Self { name, help, kind, samples: vec![(vec![], value)] }
    }
}
