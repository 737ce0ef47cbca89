//! The spec and status of each kind.

pub mod rollout;
