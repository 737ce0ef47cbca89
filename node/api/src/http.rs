//! HTTP: the server, its routes, their access rules, and the format of answers.

mod accept;
pub(crate) mod gate;
mod health;
pub(crate) mod metric;
pub(crate) mod metrics;
mod page;
pub(crate) mod request;
pub(crate) mod router;
pub mod server;
pub(crate) mod session;
pub(crate) mod status_error;
