//! The file `NAME.json` that a measurement writes, and from which `docs/reference/performance.md` is generated.

use driftless_model::UnknownFields;
use serde::{Deserialize, Serialize};

use super::environment::Environment;
use super::samples::Interval;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BenchResultFile {
    pub(super) environment: Environment,
    pub(super) section: SectionRecord,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SectionRecord {
    pub(super) name: String,
    pub(super) about: String,
    /// The command line that repeats the measurement.
    pub(super) command: String,
    pub(super) figures: Vec<FigureRecord>,
    pub(super) tables: Vec<TableRecord>,
    pub(super) plots: Vec<PlotRecord>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FigureRecord {
    pub(super) what: String,
    /// The measured value; `None` if it was not finite, which JSON cannot express.
    pub(super) value: Option<f64>,
    pub(super) unit: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) interval: Option<Interval>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TableRecord {
    pub(super) title: String,
    pub(super) columns: Vec<String>,
    pub(super) rows: Vec<TableRowRecord>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TableRowRecord {
    pub(super) name: String,
    /// One value for each column; `None` where nothing was measured.
    pub(super) values: Vec<Option<f64>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PlotRecord {
    pub(super) title: String,
    /// The name of the SVG file, which lies beside the result.
    pub(super) file: String,
    /// The axes and the plotted data, which the document does not use.
    #[serde(flatten)]
    pub(super) data: UnknownFields,
}
