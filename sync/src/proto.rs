//! The sync protocol: one [`SyncEngine`] per node keeps its replica converged with those of its peers.
//!
//! The engine is a sans-IO state machine that takes [`EngineInput`]s and returns [`Output`]s. It opens no connection
//! and reads no clock, so its driver (the *shell*) can be [`crate::quic`] or the simulator in [`crate::sim`]. The
//! caller owns the engine and the replica, and must follow this order:
//!
//! 1. Pass each input to [`SyncEngine::handle`]. The replica *stages* the events that frames carry.
//! 2. Commit the replica, with one fsync for any number of frames and local writes (group commit).
//! 3. Pass [`EngineInput::Committed`] before any other input. Only now does the engine acknowledge events and forward
//!    them, so no peer learns of an event that a crash could undo.
//!
//! # A session
//! Both sides send `Hello`, the dialler first. It carries versions, fleet and interest, and for each scope of interest
//! an event count and a 16-byte digest. What follows depends on the digests:
//!
//! - They are equal, so the scope is in sync.
//! - One side is strictly behind. The other finds that digest in its own history, so it knows the missing events and
//!   sends them at once.
//! - Both have new events. They exchange their *version vectors* of the scope, and each sends what the other lacks, in
//!   log order.
//!
//! Hubs replicate every scope, so they compare one root digest. If it differs, set reconciliation with a [rateless
//! IBLT](riblt) finds the differing scopes, for about 65 bytes each.
//!
//! From then on the session is live: a node pushes whatever it commits. A hub does not push to other hubs the events
//! that it received from a hub. It announces their heads instead, and the others fetch what has not arrived another
//! way. The log is the send queue, and a lagging peer is a cursor in it.
//!
//! A node acknowledges event frames by their number, in a few bytes, once their events are durable. Together with the
//! initial comparison, the sender thus knows what its peer stores. A receiver drops an event whose dependencies are
//! missing. It then sends its version vector again, and asks the sender to restart the scope from there. A sender that
//! cannot supply the dependencies of its events violates the protocol. A node uses the same request for events that its
//! own store lost: see [`SyncEngine::ask_for_missing`].
//!
//! Hub events are provisional until the receiver stores a complete state of their source. A flag on the last event
//! frame usually signals that; otherwise the receiver requests a watermark: see
//! [`driftless_core::replica::Replica::complete`].
//!
//! Hubs also report to each other which sites are connected to them (see [`presence`]) and which of those are behind
//! (see [`SiteLag`]). Nodes of one site report to each other whether they have an uplink.
//!
//! # Flow control
//! Scopes are sent in the priority order fleet, profiles, sites, catalog, regardless of commit order. A session's
//! frames stay in order, so an urgent change waits behind those already passed to the transport. The engine limits that
//! queue to what the link carries in about a second, or to a capped rate.
//!
//! Events are sent as compressed packs. During a bulk transfer, each frame is compressed with the previous ones as
//! context. An empty replica thus gets a scope for little more than its compressed documents, in frames as small as its
//! link needs. There is no separate snapshot transfer: the peer's version vector contains what it acknowledged, and the
//! next session resumes from there.
//!
//! # Limits
//! The memory and work that a peer can cause are bounded. Plain names are fields of [`EngineLimits`]:
//!
//! | per session | limit |
//! | --- | --- |
//! | events in flight | `window_bytes` plus one frame, and `window_frames`; only their sequence numbers are kept |
//! | frames queued for writing | [`crate::quic::OUTGOING_FRAMES_MAX`]; their events count as in flight |
//! | one incoming frame, and its records | [`frame::FRAME_BYTES_MAX`], [`frame::codec::EVENTS_BYTES_MAX`] |
//! | compression context, each way | [`frame::codec::PREFIX_BYTES_MAX`], only while there is more to send |
//! | scopes, each with version vector and cursor | [`interest::INTEREST_SCOPES_MAX`]; for a hub, those of the fleet |
//! | frames that were only partly merged | [`frame::INCOMPLETE_MAX`], until the next commit |
//! | log searches | `restarts_per_minute`, plus those offered, and for interest changes as many as a `Hello` may list |
//!
//! One call reads at most `work_bytes_max` of the log, round-robin among the peers whose send window is open. A slow,
//! stuck or hostile peer's window is closed, so it does not affect the others. A protocol [`Violation`] ends the peer's
//! session, and [`SyncEngine::peers`] reports the reason.
//!
//! # Example
//! A retail store's node connects to a hub and gets the profile that it lacks:
//!
//! ```
//! use driftless_core::{name::{Document, Kind}, replica::Replica, store::MemoryStore, testing};
//! use driftless_sync::proto::{SyncEngine, EngineConfig, EngineInput, Interest, Output, PeerInfo, PeerKind, SessionId};
//! use serde_json::json;
//!
//! struct Node { engine: SyncEngine, replica: Replica<MemoryStore> }
//!
//! impl Node {
//!     /// The order of calls: handle, commit, say so.
//!     fn handle(&mut self, input: EngineInput) -> Vec<Vec<u8>> {
//!         let mut outputs = vec![];
//!         self.engine.handle(0, input, &mut self.replica, &mut outputs).expect("the disk works");
//!         if self.engine.wants_commit() {
//!             let changed = self.replica.commit().expect("the disk works").scopes.into_iter().collect();
//!             let committed = EngineInput::Committed { changed };
//!             self.engine.handle(0, committed, &mut self.replica, &mut outputs).expect("the disk works");
//!         }
//!         let frames = outputs.into_iter().filter_map(|output| match output {
//!             Output::Send { bytes, .. } => Some(bytes),
//!             _ => None,
//!         });
//!         frames.collect()
//!     }
//! }
//!
//! // The fleet: a hub with key 1, a store with key 11, both enrolled by the authority.
//! let info = |key, kind: &PeerKind, dialled| PeerInfo { key: testing::author(key), kind: kind.clone(), dialled };
//! let hub = PeerKind::Hub { name: "hub-eu".into(), region: "eu".into() };
//! let store = PeerKind::Site { namespace: "acme".into(), site: "store-1".into(), node: "n1".into() };
//! let enrolments = testing::enrolled(&[("hub-eu", 1)], &[("acme", "store-1", 11)]);
//!
//! let mut replica = testing::open(MemoryStore::new(), 1, 1);
//! testing::carry(&enrolments, &mut replica);
//! let profile = json!({"spec": {"priority": 1, "selector": {"matchAll": true}, "values": {"replicas": 2}}});
//! testing::put(&mut replica, Kind::Profile, "acme", "base", profile);
//! replica.commit().expect("the disk works");
//! let engine = SyncEngine::new(EngineConfig::new(info(1, &hub, false), Interest::All));
//! let mut hub_node = Node { engine, replica };
//!
//! let scopes = ["fleet", "profiles/acme", "sites/acme/store-1"].map(|scope| scope.parse().expect("a scope"));
//! let config = EngineConfig::new(info(11, &store, false), Interest::Scopes(scopes.into()));
//! let mut store_node = Node { engine: SyncEngine::new(config), replica: testing::open(MemoryStore::new(), 11, 2) };
//!
//! // The store dials. Frames go back and forth until neither side has anything to say.
//! let session = SessionId(1);
//! hub_node.handle(EngineInput::Connected { session, peer: info(11, &store, false) });
//! let mut frames = store_node.handle(EngineInput::Connected { session, peer: info(1, &hub, true) });
//! while !frames.is_empty() {
//!     let answers: Vec<_> =
//!         frames.into_iter().flat_map(|bytes| hub_node.handle(EngineInput::Frame { session, bytes })).collect();
//!     frames = answers.into_iter().flat_map(|bytes| store_node.handle(EngineInput::Frame { session, bytes })).collect();
//! }
//!
//! let base = Document::new(Kind::Profile, "acme", "base").expect("a name");
//! let view = store_node.replica.get(&base).expect("the disk works").expect("the profile has arrived");
//! assert_eq!(view.resource["spec"]["values"]["replicas"], 2);
//! assert_eq!(hub_node.engine.peers()[0].lag_events, 0);
//! ```

pub mod engine;
pub mod frame;
pub mod interest;
pub mod limits;
mod output;
pub mod presence;
mod quota;
pub mod reason;
pub mod reconciliation;
pub mod refusals;
pub mod session;
pub mod status;
mod this_node;

pub use engine::status::footprint::Footprint;
pub use engine::{EngineConfig, EngineInput, Output, RequiredScopes, SyncEngine};
pub use frame::query::{Backlog, Delivery, EventLocator, PeerDelivery};
pub use frame::query::{EventBits, PropagationQuery, PropagationResponse, SiteReach};
pub use interest::{Class, Interest, PeerId, PeerInfo, PeerKind};
pub use limits::EngineLimits;
pub use presence::{HubPresence, Lease, LeaseAtHub, Presence};
pub use reason::{Reason, Violation};
pub use refusals::{ClaimedAuthor, RefusalRow, RefusedFor, RefusedLog};
pub use session::SessionId;
pub use session::site_lag::SiteLag;
pub use status::{CutTarget, EngineCounters, PeerState, PeerStatus, SyncCondition};

#[doc(hidden)]
pub use crate::compat::proto::*;
