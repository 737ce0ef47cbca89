//! The protocol: one [`Engine`] per node keeps its replica and those of its peers alike.
//!
//! An engine takes [`Input`]s and returns [`Output`]s. It opens no connection and reads no clock. The shell in
//! [`crate::quic`] and the simulator in [`crate::sim`] run the same engine. The caller owns the engine and the replica,
//! and keeps to one order:
//!
//! 1. It hands over what happened with [`Engine::handle`]. The replica *stages* the events that frames carry.
//! 2. It commits the replica, with one flush for any number of frames and local writes.
//! 3. It hands over [`Input::Committed`] before any other input. Only now does the engine acknowledge events and show
//!    them to other peers. So no peer hears of an event that a crash could take back.
//!
//! # A session
//! Both sides send `Hello`, the dialler first. It carries versions, fleet and interest. For each scope of interest, it
//! has a number of events and a digest of 16 bytes. What follows depends on the digests:
//!
//! - They are equal. Then both hold the same.
//! - One side has only fallen behind. The other once had that digest, so it knows what is lacking and sends that at
//!   once.
//! - Both have news. Then they exchange their *vectors* of the scope. Each sends what the other lacks, in the order of
//!   its log.
//!
//! Hubs are interested in everything, so they compare one root digest. If it differs, a [rateless lookup table](riblt)
//! of all scopes tells which ones differ, for about 65 bytes each.
//!
//! From then on the session is live: a node pushes whatever it commits. A hub does not push to hubs what came from
//! another hub. Hubs announce their heads to each other instead, and fetch what has not come another way. The log is
//! the queue, and a peer that lags is a cursor in it.
//!
//! A node acknowledges frames of events by their number, once what they carried is durable. That takes a handful of
//! bytes each. With what was known at the beginning, a sender so knows what its peer holds. A receiver leaves out an
//! event that lacks what comes before it. It then sends its vector again, and demands that the sender starts the scope
//! from there. A sender that cannot show the past of its events is at fault. A node also asks in this way for what its
//! own store lost: see [`Engine::ask_for_missing`].
//!
//! Hub events are provisional until the receiver holds a whole state of their source. A flag on the last frame of events
//! usually says so, and otherwise the receiver requests a watermark: see [`driftless_core::replica::Replica::complete`].
//!
//! Hubs also tell each other which sites they have sessions with: see [`presence`]. They add which of these are behind:
//! see [`SiteLag`]. Nodes of one site tell each other whether they have a session with a hub.
//!
//! # Flow
//! Scopes go in the order fleet, profiles, sites, catalog, whatever was committed first. Frames of a session stay in
//! order, so an urgent change waits for what the transport got before. An engine keeps that to what the link carries in
//! about a second, or to a capped rate.
//!
//! Events travel as packs. While a node fills a peer, its frames build on each other. So an empty replica gets the
//! whole of a scope for little more than its compressed documents. Its frames are still as small as its link needs.
//! There is no other way to send much. The peer's vector contains what it acknowledged, and the next session goes on
//! from there.
//!
//! # Limits
//! [`Limits`] bounds what a peer can make a node hold, unless another name is given:
//!
//! | of a session | at most |
//! | --- | --- |
//! | events under way | `window_bytes` and one frame, `window_frames`; of each, the places of its records |
//! | frames to write | [`crate::quic::OUTGOING_FRAMES_MAX`]; events among them are under way |
//! | one frame that arrives, and its records | [`frame::FRAME_BYTES_MAX`], [`frame::codec::EVENTS_BYTES_MAX`] |
//! | what frames build on, each way | [`frame::codec::PREFIX_BYTES_MAX`], only while there is more to send |
//! | scopes, each with vector and cursor | [`interest::INTEREST_SCOPES_MAX`]; a hub's are those of the fleet |
//! | frames that could not be used whole | [`frame::INCOMPLETE_MAX`], until the next commit |
//! | searches of the log | `restarts_per_minute`; besides, what was offered, and of an interest as much as a greeting lists |
//!
//! One call reads at most `work_bytes_max` of the log, in turns among the peers that have room. A slow, stuck or
//! hostile peer has none, and changes neither turn nor frames of the others. A peer that breaks the protocol commits a
//! [`Violation`], which ends its session. [`Engine::peers`] tells the reason.
//!
//! # Example
//! A store connects to a hub and gets the profile that it lacks:
//!
//! ```
//! use driftless_core::{name::{Document, Kind}, replica::Replica, store::MemoryStore, testing};
//! use driftless_sync::proto::{Engine, EngineConfig, Input, Interest, Output, PeerInfo, PeerKind, SessionId};
//! use serde_json::json;
//!
//! struct Node { engine: Engine, replica: Replica<MemoryStore> }
//!
//! impl Node {
//!     /// The order of calls: handle, commit, say so.
//!     fn handle(&mut self, input: Input) -> Vec<Vec<u8>> {
//!         let mut outputs = vec![];
//!         self.engine.handle(0, input, &mut self.replica, &mut outputs).expect("the disk works");
//!         if self.engine.wants_commit() {
//!             let changed = self.replica.commit().expect("the disk works").scopes.into_iter().collect();
//!             let committed = Input::Committed { changed };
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
//! let engine = Engine::new(EngineConfig::new(info(1, &hub, false), Interest::All));
//! let mut hub_node = Node { engine, replica };
//!
//! let scopes = ["fleet", "profiles/acme", "sites/acme/store-1"].map(|scope| scope.parse().expect("a scope"));
//! let config = EngineConfig::new(info(11, &store, false), Interest::Scopes(scopes.into()));
//! let mut store_node = Node { engine: Engine::new(config), replica: testing::open(MemoryStore::new(), 11, 2) };
//!
//! // The store dials. Frames go back and forth until neither side has anything to say.
//! let session = SessionId(1);
//! hub_node.handle(Input::Connected { session, peer: info(11, &store, false) });
//! let mut frames = store_node.handle(Input::Connected { session, peer: info(1, &hub, true) });
//! while !frames.is_empty() {
//!     let answers: Vec<_> =
//!         frames.into_iter().flat_map(|bytes| hub_node.handle(Input::Frame { session, bytes })).collect();
//!     frames = answers.into_iter().flat_map(|bytes| store_node.handle(Input::Frame { session, bytes })).collect();
//! }
//!
//! let base = Document::new(Kind::Profile, "acme", "base").expect("a name");
//! let view = store_node.replica.get(&base).expect("the disk works").expect("the profile has arrived");
//! assert_eq!(view.resource["spec"]["values"]["replicas"], 2);
//! assert_eq!(hub_node.engine.peers()[0].lag_events, 0);
//! ```

mod allowance;
pub mod engine;
pub mod frame;
pub mod interest;
pub mod limits;
mod output;
pub mod presence;
pub mod reason;
pub mod reconciliation;
pub mod refusals;
pub mod session;
pub mod status;
mod this_node;

pub use engine::status::footprint::Footprint;
pub use engine::{Engine, EngineConfig, Input, Output, RequiredScopes};
pub use frame::inquiry::{Answer, Bits, Question, SiteReach};
pub use frame::inquiry::{Backlog, Delivery, EventPlace, PeerDelivery};
pub use interest::{Class, Interest, PeerId, PeerInfo, PeerKind};
pub use limits::Limits;
pub use presence::{Heard, HubPresence, Lease, Presence};
pub use reason::{Reason, Violation};
pub use refusals::{Claimed, Refused, RefusedFor, RefusedLog};
pub use session::SessionId;
pub use session::site_lag::SiteLag;
pub use status::{Condition, Counters, CutTarget, PeerState, PeerStatus};

// The paths of the first release. Programs that use them keep compiling.
#[doc(hidden)]
pub use engine::status::footprint;
#[doc(hidden)]
pub use frame::codec;
#[doc(hidden)]
pub use reconciliation::iblt as riblt;
#[doc(hidden)]
pub use refusals as refused;

/// Deliveries, as the first release had them.
#[doc(hidden)]
pub mod delivery {
    pub use super::engine::delivery::BACKLOG_BYTES_MAX;
    pub use super::frame::inquiry::{Backlog, Delivery, EventPlace, PeerDelivery};
}

/// Inquiries, as the first release had them.
#[doc(hidden)]
pub mod inquiry {
    pub use super::frame::inquiry::{ANSWER_ENTRIES_MAX, Answer, Bits, PLACES_MAX, Question, SiteReach};
    pub use super::session::inquiries::{INQUIRIES_PER_MINUTE, OPEN_INQUIRIES_MAX};
}
