//! HTTP layer: the server, routing, access rules and response formats.

mod accept;
pub(crate) mod gate;
mod health;
pub(crate) mod metric;
pub(crate) mod metrics;
pub(crate) mod request;
pub(crate) mod router;
pub mod server;
pub(crate) mod warnings;
