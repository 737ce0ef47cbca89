//! Names that earlier releases exported, kept so that existing programs still compile.
//!
//! Each module here is re-exported, hidden from the docs, by the module whose path it is named after. Nothing in the
//! workspace uses these names.

pub(crate) mod edge {
    pub use driftless_agent::files as render;

    pub use crate::edge::{
        ConfigApplier as Applier, EdgeCondition as Condition, HealthCheck as Check, SiteIdentity as Place,
    };
}

pub(crate) mod root {
    pub use driftless_fleet::clock;

    pub use crate::{ExtraOptions as Extras, owner as node};
}

pub(crate) mod owner {
    pub use crate::owner::DaemonNode as Node;
}
