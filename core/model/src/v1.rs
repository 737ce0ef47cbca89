//! The requests and responses of the routes under `/v1`.

pub mod access;
pub mod active;
pub mod audit;
pub mod audit_verify;
pub mod authority;
pub mod blame;
pub mod bundle;
pub mod changes;
pub mod conflicts;
pub mod can_i;
pub mod content;
pub mod digest;
pub mod history;
pub mod impact;
pub mod peers;
pub mod progress;
pub mod provenance;
pub mod render;
pub mod resolve;
pub mod revert;
pub mod rollouts;
pub mod spread;
pub mod status;
pub mod tokens;
pub mod trace;
pub mod why;
