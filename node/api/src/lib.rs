//! The HTTP API: the Kubernetes API for kubectl, and Driftless's own endpoints under `/v1`.
//!
//! [`Api`] answers requests from a [`Backend`], which is the node: its replica, its links, its clock. The API
//! owns no state of the fleet. It checks a request against schema, enforcement and roles. Then it makes one
//! read or write of the replica, and renders the answer. It never decides which events take effect in the
//! fleet.
//!
//! [`http::server::Server`] adds TLS and connections to the router.

mod access;
mod documents;
mod fleet;
mod history;
pub mod http;
mod kubernetes;
mod metadata;
mod operations;
mod ownership;
mod propagation;
mod resolution;
pub mod threads;
mod write;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex};

use axum::Router;
use driftless_content::Content;
use driftless_core::ids::{Author, FleetId};
use driftless_core::name::Scope;
use driftless_core::replica::Replica;
use driftless_core::store::Store;
use driftless_fleet::hub_answers::{Deliveries, Told};
use driftless_identity::quota::Shares;
use driftless_identity::{AccessError, NodeIdentity, PeerIdentity};
use driftless_sync::bundle::{Holdings, Record};
use driftless_sync::proto::{EventPlace, SiteReach};
use serde_json::Value;
use tokio::sync::{Semaphore, watch as signal};

use kubernetes::feed::Feeds;
use kubernetes::resource_version::Versions;
use threads::Slot;

pub use kubernetes::discovery::COMMIT;

// These are paths of the first release, kept so that programs that use them still compile.
#[doc(hidden)]
pub use driftless_format::time;
#[doc(hidden)]
pub use driftless_identity::caller;
#[doc(hidden)]
pub use http::server;

pub use access::{Needs, Rule};
pub use driftless_fleet::held::Held;
pub use driftless_identity::caller::Local;
pub use driftless_identity::caller::{Caller, Right, Shown, Voucher};
pub use fleet::presence::phase;
pub use http::metric::{Metric, MetricKind};
pub use http::status_error::{Cause, Named, StatusError};
pub use kubernetes::kinds::{SERVED, Served};
pub use kubernetes::openapi::schemas;
pub use kubernetes::resource_version::is_same_log;
pub use operations::bundle::{IDENTITY_PREFIX, KEPT_RECORDS, RECORD_PREFIX, check_maker};
pub use operations::entries::messages as entries;
pub use operations::people::PeopleOperation;
pub use propagation::progress::RECENT_MAX;
pub use propagation::trace::ChangeName;
pub use propagation::trace::node_of;
pub use resolution::cluster::{ClusterLine, Heard};
pub use resolution::impact::concerns_many;

/// API group of all kinds.
pub const GROUP: &str = "driftless.dev";
/// Group and version, as in `apiVersion`.
pub const GROUP_VERSION: &str = "driftless.dev/v1";
/// Maximum size of a request body, in bytes.
pub const BODY_BYTES_MAX: usize = 3 << 20;
/// Maximum number of running requests, without those that wait for changes.
pub const REQUESTS_MAX: usize = 256;
/// Maximum number of running requests of one caller.
pub const REQUESTS_PER_CALLER_MAX: usize = 192;
/// Maximum number of bundles and snapshots that are written or read at a time.
const BUNDLES_MAX: usize = 4;
/// Maximum number of watches and long polls at a time.
pub const WAITERS_MAX: usize = 1_024;

/// A read on the owner's thread.
pub type Query = Box<dyn FnOnce(&Held) + Send>;
/// A write on the owner's thread.
pub type Command = Box<dyn FnOnce(&mut Held) + Send>;
/// A future answer of the node.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The node stops, and did nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub struct Stopping;

/// Functions of the node that the API needs.
pub trait Backend: Send + Sync + 'static {
    /// Runs a read on durable state.
    fn read(&self, query: Query) -> Pending<'_, Result<(), Stopping>>;

    /// Runs a short read on durable state at once, on this thread, if the node can. By default, it cannot.
    fn try_read(&self, _query: &mut dyn FnMut(&Held)) {}

    /// Runs a write. Returns once the staged events are durable.
    fn write(&self, command: Command) -> Pending<'_, Result<(), Stopping>>;

    /// Returns the node that answers. It stays constant until the node stops.
    fn local(&self) -> &Local;

    /// Returns the wall clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Returns the last durable position, with a wake-up whenever it grows.
    fn positions(&self) -> signal::Receiver<u64>;

    /// Returns the freshness of the replica.
    fn freshness(&self) -> Freshness;

    /// Makes sure that [`Backend::presence`] includes everything that is durable.
    fn look_again(&self) -> Pending<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns the known liveness of a site. By default, nothing is known.
    fn presence(&self, _namespace: &str, _site: &str) -> Presence {
        Presence::default()
    }

    /// Returns whether this node has a session with the hub that has this key. By default, it has none.
    fn has_link_to_hub(&self, _key: Author) -> bool {
        false
    }

    /// Returns the rows of [`Operation::Peers`] that concern a site, without bytes and ages. By default, there are none.
    fn links(&self, _site: Scope) -> Pending<'_, Result<Vec<Value>, StatusError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Checks that the node is ready to serve. The error gives the reason.
    fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    /// Returns the holder of this bearer token. By default, no token is known.
    fn bearer(&self, _token: &str) -> Result<server::Holder, AccessError> {
        Err(AccessError::NotAToken)
    }

    /// Returns the party that vouches for this credential. The default is another hub.
    fn voucher(&self, _shown: Shown<'_>) -> Voucher {
        Voucher::Elsewhere
    }

    /// Runs an operation of the node that does not concern its replica: see [`Operation`].
    fn operate(&self, operation: Operation) -> Pending<'_, Result<Value, StatusError>>;

    /// Lists the credentials of people and programs, or revokes those of one holder. By default, there are
    /// none.
    fn people(&self, _operation: PeopleOperation) -> Pending<'_, Result<Value, StatusError>> {
        let why = "this node keeps no list of people and programs";
        Box::pin(std::future::ready(Err(StatusError::unavailable(why))))
    }

    /// Returns an edge's active configuration, with a wake-up whenever it changes; `None` at a hub.
    fn active(&self) -> Option<signal::Receiver<Option<Arc<Value>>>> {
        None
    }

    /// Returns an edge's line to the process that runs its site's cluster; `None` at a hub.
    fn cluster(&self) -> Option<&ClusterLine> {
        None
    }

    /// Returns the node's blobs. By default, it has none.
    fn content(&self) -> Option<&Content> {
        None
    }

    /// Returns the store with a site's entries. By default, there is none.
    ///
    /// An edge refuses until it has caught up with a hub for the first time, unless `allow_incomplete` is set.
    fn site_store<'a>(
        &'a self,
        _namespace: &'a str,
        _site: &'a str,
        _allow_incomplete: bool,
    ) -> Pending<'a, Result<driftless_store::Store, StatusError>> {
        Box::pin(std::future::ready(Err(StatusError::unavailable("this node serves no entries"))))
    }

    /// Returns the deliveries of an event to other hubs, and to the nodes of one site or of all.
    ///
    /// Every reachable hub contributes. By default, no hub is asked.
    fn deliveries(
        &self,
        _place: EventPlace,
        _site: Option<(String, String)>,
    ) -> Pending<'_, Result<Deliveries, StatusError>> {
        Box::pin(std::future::ready(Ok(Deliveries::default())))
    }

    /// Returns which sites hold which events, as every reachable hub reports. By default, no hub is asked.
    fn reach(&self, _places: Vec<EventPlace>) -> Pending<'_, Result<Vec<Told<Vec<SiteReach>>>, StatusError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the node's keys and certificates. By default, there are none.
    fn identity(&self) -> Option<Arc<NodeIdentity>> {
        None
    }

    /// Returns whether the node that made a bundle was revoked. By default, only the importer checks that.
    fn refuses_bundle_of(&self, _maker: PeerIdentity) -> Pending<'_, Result<bool, Stopping>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Returns further records for a snapshot of the node. By default, there are none.
    fn snapshot_records(&self, _with_keys: bool) -> Pending<'_, Result<Vec<Record>, StatusError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the events that peers acknowledged: those of a site's nodes, or of hubs for `None`. By
    /// default, there are no peers.
    fn acknowledged(&self, _site: Option<Scope>) -> Pending<'_, Result<Vec<(Author, Holdings)>, Stopping>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the node's own metrics, without those of the API.
    fn metrics(&self) -> Pending<'_, Vec<Metric>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

/// Freshness of a replica, as far as the node can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Freshness {
    /// The replica holds the state that a hub had at this time, in milliseconds since 1970. For a hub, the
    /// time is now.
    pub as_of_ms: Option<u64>,
    /// Time at which a hub was last heard, in milliseconds since 1970; `None` if never in this run.
    pub last_contact_ms: Option<u64>,
}

/// Liveness of a site, as the hubs report it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Presence {
    /// Time at which a node of the site was last heard, in milliseconds since 1970.
    pub last_seen_ms: Option<u64>,
    /// Whether a hub has a session with a node of the site, as far as this node knows.
    pub is_connected: bool,
    /// Age of this knowledge: the time at which the reporting hub was last heard, in milliseconds since 1970.
    pub as_of_ms: Option<u64>,
    /// The other hub that reports this; `None` if the site has or had a session with this node.
    pub hub: Option<String>,
    /// Whether the site holds all events for it that this node holds; `None` if that is not known.
    pub synced: Option<bool>,
    /// Reason in one sentence why the site is not synced, or not known to be.
    pub why: Option<String>,
    /// Whether an operator cut the site's link at this node.
    pub cut_by_operator: bool,
}

/// Operations of the node itself. The API passes their JSON answers on unchanged.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Return an overview of the fleet.
    Status,
    /// Return peers and links.
    Peers,
    /// Return the events of peers that this node refused.
    Refused,
    /// Refuse sessions with a peer, or with all peers, for a time.
    Cut {
        /// Name of the peer; `None` for all.
        peer: Option<String>,
        /// Duration in milliseconds; `None` until an operator heals the link.
        for_ms: Option<u64>,
        /// Name of the caller.
        by: String,
    },
    /// Allow sessions again.
    Heal {
        /// Name of the peer; `None` for all.
        peer: Option<String>,
        /// Name of the caller.
        by: String,
    },
    /// Drop covered events, and rewrite the store.
    Compact {
        /// Name of the caller.
        by: String,
    },
    /// Return the tokens that this node issued.
    Tokens,
    /// Issue a join token, or an access token.
    TokenCreate {
        /// The client's request.
        request: Value,
        /// Name of the caller.
        by: String,
    },
    /// Revoke keys, in the name of the fleet's authority.
    Revoke {
        /// The client's request.
        request: Value,
        /// Name of the caller.
        by: String,
    },
    /// Decommission sites, in the name of the fleet's authority.
    Decommission {
        /// The client's request.
        request: Value,
        /// Name of the caller.
        by: String,
    },
    /// Return the events that wait here for a signature of the fleet's authority.
    Unsigned {
        /// Name of the caller.
        by: String,
    },
    /// Take events that the fleet's authority signed elsewhere.
    Signed {
        /// The client's answer file.
        answer: Value,
        /// Name of the caller.
        by: String,
    },
    /// Revoke a token.
    TokenRevoke {
        /// Id of the token, or a whole access token.
        id: String,
        /// Name of the caller.
        by: String,
    },
}

/// Rules of all routes.
static RULES: LazyLock<Vec<Rule>> = LazyLock::new(|| http::router::routes().rules);

/// Returns every route with its access rule.
pub fn rules() -> &'static [Rule] {
    &RULES
}

/// The API of one node. Clones share all state.
#[derive(Clone)]
pub struct Api(Arc<Shared>);

struct Shared {
    backend: Arc<dyn Backend>,
    versions: Versions,
    feeds: Feeds,
    requests: Arc<Semaphore>,
    callers: Shares<String>,
    waiters: Arc<Semaphore>,
    examinations: Arc<Semaphore>,
    /// Permits for bundles and snapshots that are written or read.
    bundles: Arc<Semaphore>,
    /// Permit for questions that are larger than other requests.
    large_questions: Semaphore,
    sites: fleet::site_status::Cache,
    listings: fleet::listing::Listings,
    activity: propagation::progress::activity::LastCount,
    sessions: http::session::Sessions,
    registry: operations::registry::Registry,
    rollout_waits: fleet::rollouts::Waits,
    recent: Mutex<propagation::progress::Recent>,
    counters: http::metrics::Counters,
}

impl Api {
    /// Makes the API of a node.
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        let versions = Versions::new(backend.local().log_tag);
        Self(Arc::new(Shared {
            backend,
            versions,
            feeds: Feeds::new(versions),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            callers: Shares::new(REQUESTS_PER_CALLER_MAX),
            waiters: Arc::new(Semaphore::new(WAITERS_MAX)),
            examinations: Arc::new(Semaphore::new(1)),
            bundles: Arc::new(Semaphore::new(BUNDLES_MAX)),
            large_questions: Semaphore::new(1),
            sites: fleet::site_status::Cache::default(),
            listings: Default::default(),
            activity: Default::default(),
            sessions: Default::default(),
            registry: Default::default(),
            rollout_waits: fleet::rollouts::Waits::default(),
            recent: Mutex::default(),
            counters: http::metrics::Counters::default(),
        }))
    }

    /// Returns the routes, behind authentication and limits.
    pub fn router(self) -> Router {
        let routes = http::router::routes().router;
        routes
            .fallback(http::request::no_such_path)
            .method_not_allowed_fallback(http::request::method_not_allowed)
            .layer(axum::middleware::from_fn_with_state(self.clone(), http::gate::gate))
            .merge(operations::registry::routes())
            .with_state(self)
    }

    fn backend(&self) -> &dyn Backend {
        &*self.0.backend
    }

    fn local(&self) -> &Local {
        self.0.backend.local()
    }

    fn now_ms(&self) -> u64 {
        self.0.backend.now_ms()
    }

    /// Returns the versions that name positions in this node's log.
    fn versions(&self) -> Versions {
        self.0.versions
    }

    fn feeds(&self) -> &Feeds {
        &self.0.feeds
    }

    /// Reads durable state on the owner's thread.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Held) -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let slot = Slot::default();
        let answer = slot.clone();
        let query = Box::new(move |held: &Held| answer.fill(query(held)));
        self.backend().read(query).await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        slot.take().ok_or_else(|| StatusError::internal("the replica's owner dropped a read"))
    }

    /// Reads durable state, on this thread if the owner sleeps. The read must take a few milliseconds at most.
    async fn read_briefly<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Held) -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let mut query = Some(query);
        let mut answer = None;
        self.backend().try_read(&mut |held| answer = query.take().map(|query| query(held)));
        match query {
            Some(query) => self.read(query).await,
            None => answer.ok_or_else(|| StatusError::internal("the node ran a read twice")),
        }
    }

    /// Writes on the owner's thread. The staged events are durable when this returns.
    async fn write<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Held) -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let slot = Slot::default();
        let answer = slot.clone();
        let command = Box::new(move |held: &mut Held| answer.fill(command(held)));
        self.backend().write(command).await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        slot.take().ok_or_else(|| StatusError::internal("the replica's owner dropped a write"))
    }
}

#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
