//! The spec and status of each kind.

pub mod profile;
pub mod view;
