//! The concrete replica type that nodes use.

use driftless_core::replica::Replica;
use driftless_core::store::Store;

#[doc(hidden)]
pub use crate::compat::node_replica::*;

/// A node's replica, backed by a boxed storage engine.
pub type NodeReplica = Replica<Box<dyn Store>>;
