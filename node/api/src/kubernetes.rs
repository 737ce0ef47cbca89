//! Kubernetes-compatible API: discovery, OpenAPI, lists, watches and writes for kubectl and other Kubernetes clients.

pub(crate) mod access_review;
pub(crate) mod batch_get;
pub(crate) mod discovery;
pub(crate) mod events;
mod filter;
mod lists;
pub(crate) mod namespaces;
pub(crate) mod openapi;
pub(crate) mod resources;
pub(crate) mod table;
pub(crate) mod watch;
