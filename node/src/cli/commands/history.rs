//! Commands that show changes and their authors, and revert changes.

pub(in crate::cli) mod audit;
pub(in crate::cli) mod automerge;
pub(in crate::cli) mod blame;
pub(in crate::cli) mod changes;
pub(in crate::cli) mod conflicts;
pub(in crate::cli) mod revert;
