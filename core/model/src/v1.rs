//! The requests and responses of the routes under `/v1`.

pub mod audit;
pub mod audit_verify;
pub mod blame;
pub mod changes;
pub mod conflicts;
pub mod history;
pub mod provenance;
pub mod revert;
pub mod why;
