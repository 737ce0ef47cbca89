//! Rollouts: a hub moves a profile or a channel to another content, wave by wave.
//!
//! [`driftless_core::resolve::moves`] decides what each site runs. This module decides what hubs write. It reads
//! no clock and opens no socket, so the simulation runs the code of a hub.
//!
//! | module | owns |
//! | --- | --- |
//! | `programme` | the spec of a `Rollout` |
//! | `sites` | what a site's report means for a rollout |
//! | `coordinator` | when a rollout waits, goes on, stops or finishes |
//! | `step` | which sites go next, within the disruption budgets |
//! | `record` | the `Rollout` and its subject in a replica, and all writes to them |
//! | `client_writes` | what clients may change meanwhile |
//! | `admission` | what an edge records |

mod admission;
mod client_writes;
mod coordinator;
mod programme;
mod record;
#[doc(hidden)]
pub mod simulation;
mod sites;
mod step;

pub use admission::Admission;
pub use client_writes::keep_status;
pub use coordinator::{Coordinator, Decision, Wait};
pub use programme::{PROMOTED_ALL, Programme};
pub use record::{Phase, Rollout, Writer};
pub use sites::{Progress, Site};

/// Flag in a `HubStatus` by which release 0.2.0 recognises the capability `rollouts`.
pub const KNOWN: &str = "rollouts";
/// Most moves of one rollout, with the finish. Each is an event at every edge.
pub const MOVES_MAX: u32 = 32;

#[cfg(test)]
mod tests;
