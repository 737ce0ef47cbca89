//! Endpoints for resolution: site configurations, explanations of their values, and the impact of planned changes.

pub(crate) mod active;
pub(crate) mod as_of;
pub(crate) mod cluster;
pub(crate) mod impact;
pub(crate) mod render;
pub(crate) mod resolve;
pub(crate) mod spread;
pub(crate) mod why;
