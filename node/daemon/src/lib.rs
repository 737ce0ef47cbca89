//! The hub and edge daemons, which combine a replica, the sync engine and the HTTP API into a running node.
//!
//! [`start_hub`] and [`start_edge`] start a node in an empty or existing data directory, and return a [`Daemon`] that
//! runs until it is stopped. [`run_hub`] and [`run_edge`] do the same for a whole process, with signal handling. These
//! functions, the [`options`] and [`edge`] are the entry points for embedding; the command line is in another crate.
//!
//! One writer thread owns the replica and the sync engine (see [`owner`]), and commits writes with group commit. No
//! client gets a response, and no peer an event, before it is durable. A node serves reads and its own writes without
//! any peer.
//!
//! | module | purpose |
//! | --- | --- |
//! | `start` | starts a node, or restores one from a snapshot |
//! | `links` | dials and accepts peer sessions, and transports their frames |
//! | `enrolment` | enrols new nodes, renews certificates, revokes rotated keys |
//! | `credentials` | authenticates certificates and tokens, and rejects revoked ones |
//! | `entries` | determines whether the fleet supports key-value entries |
//! | `authority` | revokes keys and decommissions sites on behalf of the fleet's authority |
//! | `maintenance` | scrubs, compacts and prunes the store, manages free disk space, and fetches and evicts release content |
//! | `status` | reports the state of the node and its peers |
//! | `backend` | implements the API's backend |
//! | [`edge`] | runs the edge agent (`driftless-agent`) on a node, and embeds an edge in another program |
//!
//! Startup proceeds in dependency order: lock and open the store, load the identity and the replica, open sockets,
//! write the node's own documents, and start tasks. The `ready` line comes last.

mod authority;
mod backend;
mod compat;
mod credentials;
pub mod edge;
mod enrolment;
mod entries;
mod links;
mod maintenance;
pub mod options;
pub mod owner;
mod process;
mod runtime;
mod start;
mod status;
#[cfg(test)]
mod tests;

pub use enrolment::exchange::{JoinFailure, join, join_again};
pub use links::deliveries::ConvergenceError;
pub(crate) use links::hubs as known_hubs;
pub use options::{EdgeOptions, HubOptions};
pub use process::{run_edge, run_edge_with, run_hub, run_hub_with, until_stopped};
pub use runtime::{Active, Runtime};
pub use start::new_boot;
pub use start::restore::{Restoration, RestoreError, Restored};
pub use start::{Daemon, DaemonError, ExtraOptions, start_edge, start_edge_with, start_hub, start_hub_with};

#[doc(hidden)]
pub use compat::root::*;
