//! The requests and responses of the routes under `/v1`.

pub mod access;
pub mod active;
pub mod authority;
pub mod bundle;
pub mod content;
pub mod digest;
pub mod discovery;
pub mod impact;
pub mod peers;
pub mod progress;
pub mod render;
pub mod resolve;
pub mod rollouts;
pub mod spread;
pub mod status;
pub mod tokens;
pub mod trace;
