//! The concrete replica type that nodes use.

use driftless_core::replica::Replica;
use driftless_core::store::Store;

/// A node's replica, backed by a boxed storage engine.
pub type Held = Replica<Box<dyn Store>>;
