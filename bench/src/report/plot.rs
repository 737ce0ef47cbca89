//! Line and bar plots as SVG, with axes, units and a title.
//!
//! Measurements supply the data, and this module the appearance. Labels are SVG text, not outlines. The palette is
//! colour-blind safe (Okabe and Ito), each series has its own marker, and the white background works on any page and in
//! print.

mod scale;
mod svg;

use serde_json::{Value, json};

use super::samples::Samples;
use svg::Canvas;

pub(crate) use scale::Scale;

/// A line or bar plot: its labels, scales and data.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plot {
    /// Suffix of the plot's file name, `SECTION-NAME.svg`.
    pub(crate) name: &'static str,
    pub(crate) title: String,
    /// The label of the horizontal axis, with its unit.
    pub(crate) x: String,
    /// The label of the vertical axis, with its unit.
    pub(crate) y: String,
    pub(crate) y_scale: Scale,
    pub(crate) content: PlotData,
}

/// The data of a plot: line series or grouped bars.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum PlotData {
    Lines { x_scale: Scale, series: Vec<LineSeries> },
    Bars { groups: Vec<String>, series: Vec<BarSeries> },
}

/// One series of a line plot, with its points from left to right.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LineSeries {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, f64)>,
}

/// One series of a bar plot: a value for each group, or `None` if it is missing.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BarSeries {
    pub(crate) name: String,
    pub(crate) values: Vec<Option<f64>>,
}

/// Maximum number of ticks on an axis.
const TICKS_MAX: usize = 7;
/// The share of a group's width that its bars take.
const GROUP_SHARE: f64 = 0.75;

impl Plot {
    /// Creates a bar plot of p50, p90 and p99 for each named set of samples, all in `unit`.
    pub(crate) fn percentiles(
        name: &'static str,
        title: &str,
        unit: &str,
        kinds: &[(&str, &Samples)],
    ) -> Self {
        let percents = [("p50", 50.0), ("p90", 90.0), ("p99", 99.0)];
        let series = kinds.iter().map(|(name, samples)| BarSeries {
            name: (*name).to_owned(),
            values: percents.iter().map(|(_, percent)| samples.percentile(*percent)).collect(),
        });
        Self {
            name,
            title: title.to_owned(),
            x: "percentile".to_owned(),
            y: unit.to_owned(),
            y_scale: Scale::Linear,
            content: PlotData::Bars {
                groups: percents.iter().map(|(name, _)| (*name).to_owned()).collect(),
                series: series.collect(),
            },
        }
    }

    /// Renders the plot as an SVG document. Panics if it has no values or one is outside its axis.
    pub(crate) fn svg(&self) -> String {
        let values = self.values();
        assert!(!values.is_empty(), "a plot needs at least one value");
        let y = scale::Axis::over(self.y_scale, values, TICKS_MAX);
        let mut canvas = Canvas::new(&self.title, &self.x, &self.y);
        canvas.vertical(&y);
        match &self.content {
            PlotData::Lines { x_scale, series } => {
                let across = series.iter().flat_map(|line| line.points.iter().map(|(x, _)| *x)).collect();
                let x = scale::Axis::over(*x_scale, across, TICKS_MAX);
                canvas.horizontal(&x);
                for (number, LineSeries { points, .. }) in series.iter().enumerate() {
                    let places: Vec<_> =
                        points.iter().map(|(left, up)| (x.position(*left), y.position(*up))).collect();
                    canvas.line(number, &places);
                }
            }
            PlotData::Bars { groups, series } => {
                canvas.groups(groups);
                let wide = 1.0 / groups.len() as f64;
                let floor = y.floor();
                let bar = wide * GROUP_SHARE / series.len() as f64;
                for (number, BarSeries { values, .. }) in series.iter().enumerate() {
                    assert_eq!(values.len(), groups.len(), "a value for every group");
                    for (group, value) in values.iter().enumerate() {
                        let Some(value) = value else { continue };
                        let left = (group as f64 + (1.0 - GROUP_SHARE) / 2.0) * wide + number as f64 * bar;
                        canvas.bar(
                            number,
                            left,
                            bar,
                            floor,
                            y.position(*value),
                            &scale::format_label(*value),
                        );
                    }
                }
            }
        }
        canvas.legend(&self.names());
        canvas.finish()
    }

    /// Returns the content of the plot as JSON.
    pub(crate) fn json(&self) -> Value {
        let content = match &self.content {
            PlotData::Lines { series, .. } => {
                let lines = series.iter().map(|line| json!({"name": line.name, "points": line.points}));
                json!({"lines": lines.collect::<Vec<_>>()})
            }
            PlotData::Bars { groups, series } => {
                let bars = series.iter().map(|bars| json!({"name": bars.name, "values": bars.values}));
                json!({"groups": groups, "bars": bars.collect::<Vec<_>>()})
            }
        };
        json!({"name": self.name, "title": self.title, "x": self.x, "y": self.y, "content": content})
    }

    fn values(&self) -> Vec<f64> {
        match &self.content {
            PlotData::Lines { series, .. } => {
                series.iter().flat_map(|line| line.points.iter().map(|(_, y)| *y)).collect()
            }
            PlotData::Bars { series, .. } => {
                series.iter().flat_map(|bars| bars.values.iter().copied().flatten()).collect()
            }
        }
    }

    fn names(&self) -> Vec<&str> {
        match &self.content {
            PlotData::Lines { series, .. } => series.iter().map(|line| line.name.as_str()).collect(),
            PlotData::Bars { series, .. } => series.iter().map(|bars| bars.name.as_str()).collect(),
        }
    }
}

#[cfg(test)]
mod tests;
