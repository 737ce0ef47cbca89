//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

pub(crate) mod root {
    pub use driftless_api::threads;
    pub use driftless_fleet::{desired, inputs};
    pub use driftless_format::config as formats;

    #[doc(hidden)]
    pub mod convergence {
        pub use driftless_daemon::ConvergenceError;
        pub use driftless_fleet::hub_answers::{
            Deliveries, HubName, HubResponse as Told, HubUnavailable as Silence,
        };
    }
}

pub(crate) mod cli {
    pub use driftless_format::{import, yaml};

    pub use crate::cli::manifest::arguments as values;
    pub use crate::cli::output::{jsonpath, table};
}

pub(crate) mod cli_args {
    pub use crate::cli::args::{CliCommand as Command, ManifestFiles as Files};
}

pub(crate) mod cli_client {
    pub use crate::cli::client::{
        ClientErrorStatus as Refusal, ClientRequest as Ask, ClientResponse as Answer,
        ConnectionRoute as Route, JsonLineStream as Lines, NodeClient as Client,
    };
}

pub(crate) mod cli_output {
    pub use crate::cli::output::{OutputFormat as Output, render_response as render_answer};
}

pub(crate) mod cli_output_jsonpath {
    pub use crate::cli::output::jsonpath::{JsonPathExpression as Path, JsonPathTemplate as Template};
}

#[cfg(test)]
mod libraries_paths_tests;
#[cfg(test)]
mod node_paths_tests;
