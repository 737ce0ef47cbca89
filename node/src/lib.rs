//! Driftless as a library: an embeddable edge, the hub and edge daemons, and the command line.
//!
//! Driftless is an event-sourced state store for fleets of hubs (in data centres) and edges (at sites). A replica is a
//! set of immutable, signed events; replicas synchronise by set union using version vectors, and documents are CRDTs of
//! multi-value registers projected from those events.
//!
//! A write is durable on the local disk when it returns, and replicates asynchronously. Every node serves reads and
//! writes while partitioned, and replicas with the same events show the same state. There is no consensus, so Driftless
//! offers neither linearizable reads nor fleet-wide uniqueness.
//!
//! The supported API:
//!
//! - [`edge::Edge`] runs a site's node inside another program, and [`store`] keeps that program's own data.
//! - [`model`] has the types of the resources, and of the requests and responses of the HTTP API.
//! - [`daemon`] runs hubs and edges, and [`cluster`] reconciles a site's Kubernetes cluster.
//! - [`content`] stores the blobs of releases, [`api`] is the HTTP API, and [`cli`] is the command line.
//! - [`client`] calls the API of a node from another program.
//! - [`identity`] manages keys, certificates and tokens for all of them.
//!
//! The replica is in the crate `driftless-core`, and the replication protocol in `driftless-sync`.
//!
//! ```no_run
//! # async fn example() -> Result<(), driftless::edge::EdgeError> {
//! let builder = driftless::edge::Edge::builder().data_dir("/var/lib/till");
//! let edge = builder.token_file("/etc/till/join.token").start().await?;
//! println!("{:?}", edge.active_config());
//! edge.stop().await
//! # }
//! ```

pub mod cli;
mod compat;
pub mod telemetry;

pub use driftless_api as api;
pub use driftless_client as client;
pub use driftless_cluster as cluster;
pub use driftless_content as content;
pub use driftless_daemon as daemon;
pub use driftless_daemon::edge;
pub use driftless_identity as identity;
pub use driftless_model as model;
pub use driftless_store as store;

#[doc(hidden)]
pub use compat::root::*;
