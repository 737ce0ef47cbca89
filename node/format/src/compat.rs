//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

pub(crate) mod config {
    pub use crate::config::{ConfigFormat as Format, ConfigOutputOptions as Shape};
}

pub(crate) mod import {
    pub use crate::import::{
        FetchChartDigest as Fetch, ImportExtras as Extras, ImportFormat as Format, ImportInput as Input,
        ImportOptions as Options, ImportProblem as Problem, ImportReport as Report, ImportSummary as Summary,
        SemanticVersion as Version,
    };
}

pub(crate) mod yaml {
    pub use crate::yaml::{SourceLocation as Place, YamlLine as Line, YamlStrictness as Mode};
}
