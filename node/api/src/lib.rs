//! The HTTP API of a node: a Kubernetes-compatible API for kubectl, and Driftless's own endpoints under `/v1`.
//!
//! [`Api`] serves requests from a [`Backend`], the trait through which a node provides its replica, peer sessions and
//! clock. The API authorises a request by the caller's roles, validates it against the schema and the enforced paths,
//! reads or writes the replica, and renders the response. Lists and watches follow Kubernetes semantics, with resource
//! versions that are positions in this node's log.
//!
//! Reads see only durable state, and a write is acknowledged only once it is durable on this node. Replication to other
//! nodes is asynchronous. The API keeps only caches of fleet state: it does not dial peers, and never decides which
//! events take effect.
//!
//! To embed the API, implement [`Backend`] and serve [`Api::router`]. [`http::server::Server`] adds TLS and connection
//! handling, and [`rules`] lists every route with the permission that it requires.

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

// Deprecated re-exports, kept for source compatibility.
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
/// Maximum number of concurrent requests, excluding watches and long polls.
pub const REQUESTS_MAX: usize = 256;
/// Maximum number of concurrent requests per caller.
pub const REQUESTS_PER_CALLER_MAX: usize = 192;
/// Maximum number of concurrent exports and imports of bundles and snapshots.
const BUNDLES_MAX: usize = 4;
/// Maximum number of concurrent watches and long polls.
pub const WAITERS_MAX: usize = 1_024;

/// Closure that reads the replica on the writer thread.
pub type Query = Box<dyn FnOnce(&Held) + Send>;
/// Closure that modifies the replica on the writer thread.
pub type Command = Box<dyn FnOnce(&mut Held) + Send>;
/// Boxed future that [`Backend`] methods return.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Error for a request that was not executed because the node is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub struct Stopping;

/// Interface through which the API accesses the node that hosts it.
pub trait Backend: Send + Sync + 'static {
    /// Runs a read on durable state.
    fn read(&self, query: Query) -> Pending<'_, Result<(), Stopping>>;

    /// Runs a short read of durable state on the calling thread if that is possible without waiting, and otherwise does
    /// not call the closure. The default never calls it.
    fn try_read(&self, _query: &mut dyn FnMut(&Held)) {}

    /// Runs a write. Returns once the staged events are durable.
    fn write(&self, command: Command) -> Pending<'_, Result<(), Stopping>>;

    /// Returns the identity of this node, which is constant until the node stops.
    fn local(&self) -> &Local;

    /// Returns the wall clock, in milliseconds since 1970.
    fn now_ms(&self) -> u64;

    /// Subscribes to the last durable log position. The receiver is notified whenever it advances.
    fn positions(&self) -> signal::Receiver<u64>;

    /// Returns how up to date the replica is relative to the hubs.
    fn freshness(&self) -> Freshness;

    /// Refreshes the data behind [`Backend::presence`], so that it reflects all durable events.
    fn look_again(&self) -> Pending<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns a site's connectivity and sync state. The default reports them as unknown.
    fn presence(&self, _namespace: &str, _site: &str) -> Presence {
        Presence::default()
    }

    /// Returns whether this node has a session with the hub identified by `key`. The default is `false`.
    fn has_link_to_hub(&self, _key: Author) -> bool {
        false
    }

    /// Returns the rows of [`NodeOperation::Peers`] that concern a site, without byte counts and ages. The default is
    /// empty.
    fn links(&self, _site: Scope) -> Pending<'_, Result<Vec<Value>, StatusError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Checks that the node is ready to serve. The error gives the reason.
    fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    /// Authenticates a bearer token and returns its holder. The default rejects every token.
    fn bearer(&self, _token: &str) -> Result<server::Holder, AccessError> {
        Err(AccessError::NotAToken)
    }

    /// Returns who issued a presented credential. The default reports another hub.
    fn voucher(&self, _shown: Shown<'_>) -> Voucher {
        Voucher::Elsewhere
    }

    /// Runs an administrative operation on the node: see [`NodeOperation`].
    fn operate(&self, operation: Operation) -> Pending<'_, Result<Value, StatusError>>;

    /// Lists the credentials of users and service accounts, or revokes those of one holder. The default fails as
    /// unavailable.
    fn people(&self, _operation: PeopleOperation) -> Pending<'_, Result<Value, StatusError>> {
        let why = "this node keeps no list of users and service accounts";
        Box::pin(std::future::ready(Err(StatusError::unavailable(why))))
    }

    /// Subscribes to an edge's active configuration. Returns `None` on a hub.
    fn active(&self) -> Option<signal::Receiver<Option<Arc<Value>>>> {
        None
    }

    /// Returns an edge's channel to its `driftless cluster` process; `None` on a hub.
    fn cluster(&self) -> Option<&ClusterLine> {
        None
    }

    /// Returns the node's blob store. The default is `None`.
    fn content(&self) -> Option<&Content> {
        None
    }

    /// Returns the embedded store that contains a site's key-value entries. The default fails as unavailable.
    ///
    /// Fails on an edge that has never caught up with a hub, unless `allow_incomplete` is set.
    fn site_store<'a>(
        &'a self,
        _namespace: &'a str,
        _site: &'a str,
        _allow_incomplete: bool,
    ) -> Pending<'a, Result<driftless_store::Store, StatusError>> {
        Box::pin(std::future::ready(Err(StatusError::unavailable("this node serves no entries"))))
    }

    /// Returns the delivery state of an event at other hubs, and at the nodes of one site (or of all sites for `None`).
    ///
    /// Queries every reachable hub. The default returns an empty result.
    fn deliveries(
        &self,
        _place: EventPlace,
        _site: Option<(String, String)>,
    ) -> Pending<'_, Result<Deliveries, StatusError>> {
        Box::pin(std::future::ready(Ok(Deliveries::default())))
    }

    /// Queries every reachable hub for which sites have stored the given events. The default returns no responses.
    fn reach(&self, _places: Vec<EventPlace>) -> Pending<'_, Result<Vec<Told<Vec<SiteReach>>>, StatusError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the node's keys and certificates. By default, there are none.
    fn identity(&self) -> Option<Arc<NodeIdentity>> {
        None
    }

    /// Returns whether the node that created a bundle has been revoked. The default is `false`, which leaves the check
    /// to the importer.
    fn refuses_bundle_of(&self, _maker: PeerIdentity) -> Pending<'_, Result<bool, Stopping>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Returns additional records to include in a snapshot of the node. The default is empty.
    fn snapshot_records(&self, _with_keys: bool) -> Pending<'_, Result<Vec<Record>, StatusError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the events that each peer has acknowledged, for the nodes of `site`, or for hubs if it is `None`. The
    /// default is empty.
    fn acknowledged(&self, _site: Option<Scope>) -> Pending<'_, Result<Vec<(Author, Holdings)>, Stopping>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns the node's own metrics, without those of the API.
    fn metrics(&self) -> Pending<'_, Vec<Metric>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

/// How up to date a replica is, as far as its node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Freshness {
    /// Time at which a hub had the state that the replica now has, in Unix milliseconds. On a hub, the current time.
    pub as_of_ms: Option<u64>,
    /// Time of the last contact with a hub, in Unix milliseconds; `None` if there was none since the node started.
    pub last_contact_ms: Option<u64>,
}

/// Connectivity and sync state of a site, as reported by the hubs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Presence {
    /// Time at which a node of the site was last seen, in Unix milliseconds.
    pub last_seen_ms: Option<u64>,
    /// Whether a hub has a session with a node of the site, as far as this node knows.
    pub is_connected: bool,
    /// Time at which the reporting hub was last seen, in Unix milliseconds. It indicates how stale this information may
    /// be.
    pub as_of_ms: Option<u64>,
    /// Name of the hub that reported this information; `None` if the site has or had a session with this node.
    pub hub: Option<String>,
    /// Whether the site has stored all events that this node has for it; `None` if unknown.
    pub synced: Option<bool>,
    /// One-sentence reason why the site is not synced, or why that is unknown.
    pub why: Option<String>,
    /// Whether an operator has blocked this node's sessions with the site.
    pub cut_by_operator: bool,
}

/// Administrative operation that the node executes. The API forwards its JSON result unchanged.
#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// Return an overview of the fleet.
    Status,
    /// Return peers and links.
    Peers,
    /// Return the events from peers that this node rejected.
    Refused,
    /// Block sessions with one peer or all peers, optionally for a limited time.
    Cut {
        /// Name of the peer; `None` for all.
        peer: Option<String>,
        /// Duration in milliseconds; `None` until an operator heals the link.
        for_ms: Option<u64>,
        /// Name of the caller.
        by: String,
    },
    /// Unblock the sessions that `Cut` blocked.
    Heal {
        /// Name of the peer; `None` for all.
        peer: Option<String>,
        /// Name of the caller.
        by: String,
    },
    /// Prune the events that checkpoints have compacted, and rewrite the store.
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
    /// Revoke keys on behalf of the fleet's authority.
    Revoke {
        /// The client's request.
        request: Value,
        /// Name of the caller.
        by: String,
    },
    /// Decommission sites on behalf of the fleet's authority.
    Decommission {
        /// The client's request.
        request: Value,
        /// Name of the caller.
        by: String,
    },
    /// Return the events on this node that await a signature by the fleet's authority.
    Unsigned {
        /// Name of the caller.
        by: String,
    },
    /// Import events that the fleet's authority signed elsewhere.
    Signed {
        /// Content of the client's file with the signed events.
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

/// Access rules of all routes.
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
    /// Limits concurrent exports and imports of bundles and snapshots.
    bundles: Arc<Semaphore>,
    /// Single permit for queries whose body may exceed the normal size limit.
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
    /// Creates the API for a node.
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

    /// Returns the router with all routes, wrapped in authentication and concurrency limits.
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

    /// Returns the converter between resource versions and positions in this node's log.
    fn versions(&self) -> Versions {
        self.0.versions
    }

    fn feeds(&self) -> &Feeds {
        &self.0.feeds
    }

    /// Runs `query` against durable state on the writer thread.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Held) -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let slot = Slot::default();
        let answer = slot.clone();
        let query = Box::new(move |held: &Held| answer.fill(query(held)));
        self.backend().read(query).await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        slot.take().ok_or_else(|| StatusError::internal("the writer thread dropped a read"))
    }

    /// Runs `query` against durable state, on the calling thread if the writer thread is idle. The query must take at
    /// most a few milliseconds.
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

    /// Runs `command` on the writer thread, and returns once the events that it staged are durable.
    async fn write<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Held) -> T + Send + 'static,
    ) -> Result<T, StatusError> {
        let slot = Slot::default();
        let answer = slot.clone();
        let command = Box::new(move |held: &mut Held| answer.fill(command(held)));
        self.backend().write(command).await.map_err(|error| StatusError::unavailable(error.to_string()))?;
        slot.take().ok_or_else(|| StatusError::internal("the writer thread dropped a write"))
    }
}

#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
