//! Propagation of changes through the fleet.

pub(crate) mod progress;
mod selection;
pub(crate) mod trace;
