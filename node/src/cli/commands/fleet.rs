//! Commands about the configurations of sites, and about the progress of changes.

pub(in crate::cli) mod compare;
pub(in crate::cli) mod drift;
pub(in crate::cli) mod limit;
pub(in crate::cli) mod overrides;
pub(in crate::cli) mod render;
pub(in crate::cli) mod resolve;
pub(in crate::cli) mod rollout;
pub(in crate::cli) mod site;
pub(in crate::cli) mod status;
pub(in crate::cli) mod trace;
pub(in crate::cli) mod ui;
pub(in crate::cli) mod verify;
pub(in crate::cli) mod wait;
pub(in crate::cli) mod why;
