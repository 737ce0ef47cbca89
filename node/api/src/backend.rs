//! The interface between the API and the node that serves it.

use std::sync::Arc;

use driftless_content::Content;
use driftless_control::error::StatusError;
use driftless_control::{Command, Freshness, LocalNode, Pending, Presence, Query, Stopping};
use driftless_core::ids::Author;
use driftless_core::name::Scope;
use driftless_fleet::held::Held;
use driftless_fleet::hub_answers::{Deliveries, Told};
use driftless_identity::caller::{Local, Shown, Voucher};
use driftless_identity::{AccessError, NodeIdentity, PeerIdentity};
use driftless_sync::bundle::{Holdings, Record};
use driftless_sync::proto::{EventPlace, SiteReach};
use serde_json::Value;
use tokio::sync::watch as signal;

use crate::{ClusterLine, Metric, PeopleOperation, server};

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

/// The part of a [`Backend`] that the control plane uses.
pub(crate) struct BackendNode(pub(crate) Arc<dyn Backend>);

impl LocalNode for BackendNode {
    fn read(&self, query: Query) -> Pending<'_, Result<(), Stopping>> {
        self.0.read(query)
    }

    fn try_read(&self, query: &mut dyn FnMut(&Held)) {
        self.0.try_read(query);
    }

    fn write(&self, command: Command) -> Pending<'_, Result<(), Stopping>> {
        self.0.write(command)
    }

    fn local(&self) -> &Local {
        self.0.local()
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn positions(&self) -> signal::Receiver<u64> {
        self.0.positions()
    }

    fn freshness(&self) -> Freshness {
        self.0.freshness()
    }

    fn refresh_presence(&self) -> Pending<'_, ()> {
        self.0.look_again()
    }

    fn presence(&self, namespace: &str, site: &str) -> Presence {
        self.0.presence(namespace, site)
    }

    fn has_link_to_hub(&self, key: Author) -> bool {
        self.0.has_link_to_hub(key)
    }

    fn deliveries(
        &self,
        event: EventPlace,
        site: Option<(String, String)>,
    ) -> Pending<'_, Result<Deliveries, StatusError>> {
        self.0.deliveries(event, site)
    }

    fn reach(&self, events: Vec<EventPlace>) -> Pending<'_, Result<Vec<Told<Vec<SiteReach>>>, StatusError>> {
        self.0.reach(events)
    }
}
