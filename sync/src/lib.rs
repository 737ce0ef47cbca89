//! Replication between Driftless replicas: an anti-entropy and push protocol, and its transports.
//!
//! A replica (see `driftless-core`) is a set of signed events, partitioned into scopes. Two replicas converge by
//! exchanging the events that the other lacks. They find those by comparing digests and version vectors per scope; hubs
//! first find the differing scopes by set reconciliation with a rateless IBLT. After that, each node pushes what it
//! commits.
//!
//! An event is acknowledged or forwarded only once it is durable. Every received event passes the same checks, whether
//! it comes from a peer or a file, and a peer that violates the protocol loses only its session. This is not a
//! consensus protocol: there is no leader or quorum, and conflicts are resolved by the replica.
//!
//! - [`proto`] is the protocol, as a sans-IO state machine. Its documentation has an example.
//! - [`sim`] runs a fleet of these state machines deterministically in virtual time.
//! - [`quic`] carries frames between real nodes.
//! - [`bundle`] is the file format for syncing air-gapped nodes.
//!
//! Only [`quic`] uses an async runtime, a network, clocks or random numbers.
//!
//! The supported API is the `Engine` of [`proto`] with its inputs and outputs, and the roots of the other three modules.
//! The frames are a wire format, to which later releases add variants and fields.

pub mod bundle;
mod compat;
pub mod proto;
#[cfg(feature = "quic")]
pub mod quic;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
