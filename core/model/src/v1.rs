//! The requests and responses of the routes under `/v1`.

pub mod impact;
pub mod progress;
pub mod render;
pub mod resolve;
pub mod rollouts;
pub mod spread;
pub mod trace;
