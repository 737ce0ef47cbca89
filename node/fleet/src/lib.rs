//! Fleet-level state that a node derives from its replica, shared by the API and the daemon.
//!
//! # Model
//! A replica stores resources: profiles, overrides, apps, releases, rollouts, and the reports of sites and hubs. Their
//! types are in [`driftless_model::resources`]. This crate answers the questions that span several of them, such as
//! which revision of a profile a site runs, or whether a rollout may admit its next wave.
//!
//! - [`inputs`] collects and caches the inputs of configuration resolution, and [`desired`] resolves a node's own site.
//! - [`rollout`] moves sites to a new profile revision or app version in waves.
//! - [`site_reports`] and [`drift`] interpret what sites report.
//! - [`hubs`] covers hub membership, capabilities, quotas and limits.
//! - [`follower`] is the change cursor with which caches stay current.
//!
//! Resolution itself is a pure function in `driftless_core::resolve`. This crate opens no sockets.
//!
//! # Guarantees
//! - Nodes with the same events derive the same desired configuration. Resolution reads no clock: the expiry of an
//!   override takes effect once a node has recorded it as an event (see [`override_expiry`]).
//! - Every answer comes from the local replica, so it is available during a partition, and may be stale.
//! - Functions that write only stage events in the replica. The caller commits them.
//!
//! # Example
//! Resolve the desired configuration of one site:
//!
//! ```
//! use driftless_core::replica::Replica;
//! use driftless_core::store::StoreError;
//! use driftless_fleet::desired::survey;
//! use driftless_fleet::inputs::RelevantObjects;
//!
//! fn desired_hash(replica: &Replica) -> Result<Option<String>, StoreError> {
//!     let survey = survey(replica, "acme", "store-17", &mut RelevantObjects::default())?;
//!     let resolution = survey.site.map(|(_, resolution)| resolution);
//!     Ok(resolution.filter(|resolution| resolution.failed.is_none()).map(|resolution| resolution.config_hash))
//! }
//! ```
//!
//! # Supported API
//! This crate is a building block of the node, although the items that a release has exported keep compiling. Programs
//! use `driftless::edge`, or the HTTP API with the types of `driftless::model`.

pub mod catch_up;
pub mod clock;
mod compat;
pub mod deletion;
pub mod desired;
pub mod document_counts;
pub mod drift;
pub mod follower;
pub mod hub_answers;
pub mod hubs;
pub mod inputs;
pub mod interner;
pub mod node_replica;
pub mod override_expiry;
pub mod own_revocation;
pub mod rollout;
pub mod site_reports;
pub mod window;

#[doc(hidden)]
pub use compat::root::*;
