//! Kubernetes-compatible API: discovery, OpenAPI, lists, watches and writes for kubectl and other Kubernetes clients.

pub(crate) mod access_review;
pub(crate) mod batch_get;
pub(crate) mod discovery;
pub(crate) mod events;
pub(crate) mod feed;
mod filter;
pub(crate) mod kinds;
mod lists;
pub(crate) mod namespaces;
pub(crate) mod openapi;
pub(crate) mod resource_version;
pub(crate) mod resources;
pub(crate) mod selector;
pub(crate) mod table;
pub(crate) mod watch;
