//! Endpoints that report how far changes have propagated through the fleet.

pub(crate) mod progress;
mod selection;
pub(crate) mod trace;
