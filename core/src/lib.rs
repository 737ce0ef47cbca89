//! The core of Driftless: an event-sourced, CRDT-replicated document store.
//!
//! # Model
//! A [`replica`] is a set of immutable, signed [`event`]s, stored in a [`log`]. Replicas synchronise by set union.
//! Everything that an application reads is a projection of that set: [`document`]s, and the site configurations that
//! [`resolve`] derives from them.
//!
//! A document is a map from JSON pointers to multi-value registers. Concurrent values are all retained, and the one
//! with the greatest (Lamport time, event id) wins. Each author's events form hash chains, which version vectors
//! summarise. Checkpoints allow old events to be pruned.
//!
//! # Guarantees
//! - Convergence: replicas with the same events have the same documents, whatever the order of arrival.
//! - Durability: a commit returns only after fsync. Concurrent writers share one fsync (group commit).
//! - Authorisation: [`authority`] decides from the set of events alone whether an event takes effect.
//! - Determinism: times and writer epochs are arguments. The crate reads no clock and draws no randomness.
//!
//! There is no consensus, so a read is not linearizable across nodes. There is no networking either: `driftless-sync`
//! implements the replication protocol. Only the disk adapter in [`store`] touches files.
//!
//! # Where to start
//! Open a [`replica::Replica`] on a [`store`], share it between threads through [`owner`], and address documents with
//! [`name`]. `examples/embedded.rs` is a complete program. [`testing`] contains test fixtures.
//!
//! # Supported API
//! [`replica`], [`owner`], [`name`], [`store`], [`schema`] and [`resolve`] are the supported API. The other modules are
//! public because the other Driftless crates build on them, and later releases may add variants and fields to their
//! types. A program that only wants to replicate its own data should use `driftless-store` instead.

pub mod authority;
pub mod capability;
mod compat;
pub mod document;
pub mod event;
pub mod export;
pub mod ids;
pub mod json;
pub mod log;
pub mod name;
pub mod owner;
pub mod replica;
pub mod resolve;
pub mod schema;
pub mod store;
pub mod testing;

#[doc(hidden)]
pub use compat::root::*;
