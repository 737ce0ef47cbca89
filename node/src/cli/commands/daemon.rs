//! Commands that run a hub, an edge, or the cluster of a site.

pub(in crate::cli) mod cluster;
pub(in crate::cli) mod edge;
pub(in crate::cli) mod hub;
pub(in crate::cli) mod settings;
