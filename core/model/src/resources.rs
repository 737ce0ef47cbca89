//! The spec and status of each kind.
