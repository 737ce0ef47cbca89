//! The command line's use of [`crate::client`]: the choice of a node, and resource names as arguments.
//!
//! The client's types are re-exported here, where earlier releases defined them.

pub(super) mod context;
pub(super) mod kubeconfig;
pub(super) mod query;
pub(super) mod resource_names;
pub(super) mod web;

pub use driftless_client::{
    ClientError, ClientErrorStatus, ClientRequest, ClientResponse, ConnectionRoute, Download, JsonLineStream,
    NodeClient, Proxy,
};

#[doc(hidden)]
pub use crate::compat::cli_client::*;
