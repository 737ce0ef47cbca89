//! Fleet-level state that a node derives from its replica, shared by the API and the daemon.
//!
//! - [`inputs`] collects and caches the inputs of configuration resolution, and [`desired`] resolves a node's own site.
//! - [`rollout`] moves sites to a new profile revision or app version in waves.
//! - [`site_reports`] and [`drift`] interpret what sites report.
//! - [`hubs`] covers hub membership, capabilities, quotas and limits.
//! - [`follower`] is the change cursor with which caches stay current.
//!
//! Resolution itself is a pure function in `driftless_core::resolve`. This crate opens no sockets.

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
pub mod node_replica;
pub mod override_expiry;
pub mod own_revocation;
pub mod rollout;
pub mod site_reports;
pub mod window;

#[doc(hidden)]
pub use compat::root::*;
