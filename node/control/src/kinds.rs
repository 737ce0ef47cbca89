//! Re-exports the API names of the kinds.

pub use driftless_model::kinds::{SERVED, ServedKind};
