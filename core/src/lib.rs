//! The replica of Driftless: signed events, documents, views, resolution and storage.
//!
//! A replica is a set of immutable signed events. Everything that programs read is a projection of that set.
//! This crate holds the set ([`event`], [`log`]) and the projections ([`document`], [`resolve`]). It knows
//! nothing of networks or clocks. Only the store adapter for disks touches files.

pub mod authority;
pub mod capability;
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

// Paths of the first release, kept so that existing programs still compile.
#[doc(hidden)]
pub use authority::site_tombstone as decommission;
#[doc(hidden)]
pub use document::{checkpoint, view};
#[doc(hidden)]
pub use event::record::{boot_retirement as closing, fork};
#[doc(hidden)]
pub use event::{codec as wire, pack, version_vector as vector};
#[doc(hidden)]
pub use json::{canonical, pointer};

/// Groups of events under the paths of the first release.
#[doc(hidden)]
pub mod group {
    pub use crate::event::record::gap::{GAP_PLACES_MAX, Gap};
    pub use crate::event::record::group::{CheckedSignatures, GROUP_EVENTS_MAX, Group, Item};
    pub use crate::event::record::{BadSignature, GROUP_BYTES_MAX, Record, SEQ_MAX};
}
