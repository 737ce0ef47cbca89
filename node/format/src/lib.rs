//! File formats that Driftless reads and writes.
//!
//! - [`yaml`] parses and prints YAML and JSON manifests.
//! - [`config`] renders a site's resolved configuration as JSON, YAML, environment variables, Helm values or a
//!   ConfigMap.
//! - [`import`] converts Helm indexes, Hiera hierarchies, Kubernetes nodes and CSV files to resources.
//! - [`archive`] inspects untrusted tar archives without extracting them.
//! - [`time`], [`size`], [`text`] and [`limit`] handle timestamps, byte sizes, character encodings and size-limited
//!   reads.
//!
//! The crate opens no sockets and does not access a replica.

pub mod archive;
mod compat;
pub mod config;
pub mod import;
pub mod limit;
pub mod size;
pub mod text;
pub mod time;
pub mod yaml;
