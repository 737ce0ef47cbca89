//! The spec and status of each kind.

pub mod app;
pub mod content_quota;
pub mod hub;
pub mod hub_status;
pub mod member;
pub mod release;
pub mod revocation;
pub mod rollout;
