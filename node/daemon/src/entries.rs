//! Replication of entries: the data that applications keep in a node's embedded [`Store`](driftless_store::Store).
//!
//! A site's entries live in one scope of their own. It is replicated to the hubs, and to those nodes of the site at
//! which an application has ever opened the store.
//!
//! Nodes of release 0.1.0 close any session that carries an entry, so this node neither writes nor subscribes to
//! entries while any hub lacks the `entries` capability.

use driftless_core::capability::Capability;
use driftless_core::name::{Document, Kind, Scope, ScopeKind};
use driftless_core::store::StoreError;
use driftless_fleet::hubs;
use driftless_fleet::hubs::capabilities::{NodeVersion, lacking, other_hubs};
use driftless_fleet::node_replica::NodeReplica;
use driftless_store::{Error, Watchers};
use driftless_sync::proto::{Interest, PeerKind, SyncEngine};

/// Key of the node-local record that marks this edge's initial sync of its site's entries as complete.
const CAUGHT_UP_RECORD: &str = "entries-caught-up";

/// A node's subscription to its site's entries, and whether the fleet's hubs support entries.
#[derive(Debug, Default)]
pub(crate) struct EntryReplication {
    /// The scope of the site's entries. `None` at a hub, which replicates all scopes.
    own: Option<Scope>,
    /// Whether an application has requested entries, since this start or (according to the replica) before it.
    is_requested: bool,
    /// Whether [`CAUGHT_UP_RECORD`] exists.
    has_caught_up: bool,
    hubs: HubEntrySupport,
    pub(crate) watchers: Watchers,
}

/// Whether all hubs of the fleet support entries.
#[derive(Debug, Default, PartialEq, Eq)]
enum HubEntrySupport {
    /// The replica contains no enrolled hub yet.
    #[default]
    Unknown,
    /// Comma-separated names of the hubs that lack the capability.
    Old(String),
    Ready,
}

impl EntryReplication {
    pub(crate) fn of(node: &PeerKind) -> Self {
        let own = match node {
            PeerKind::Site { namespace, site, .. } => Some(Scope::entries(namespace, site)),
            PeerKind::Hub { .. } => None,
        };
        Self { own, ..Self::default() }
    }

    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Restores the subscription from before a restart, since the edge serves stored entries without waiting for a hub.
    pub(crate) fn resume(&mut self, replica: &NodeReplica) -> Result<(), StoreError> {
        let Some(own) = &self.own else { return Ok(()) };
        self.has_caught_up = replica.local(CAUGHT_UP_RECORD)?.is_some();
        self.is_requested = self.has_caught_up || replica.vector(own).events() > 0;
        Ok(())
    }

    /// Returns whether this is an edge that replicates its site's entries.
    pub(crate) fn is_replicating(&self) -> bool {
        self.own.is_some() && self.is_requested
    }

    /// Returns whether this node is a hub, or has at some time received all entries that a hub had for its site.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.own.is_none() || self.has_caught_up
    }

    /// Records durably that this edge has caught up, if it just has. All merged events must be committed.
    pub(crate) fn record_catch_up(
        &mut self,
        engine: &SyncEngine,
        replica: &mut NodeReplica,
    ) -> Result<(), StoreError> {
        let Some(own) = self.own.as_ref().filter(|_| self.is_requested && !self.has_caught_up) else {
            return Ok(());
        };
        if replica.no_room().is_none() && engine.has_caught_up_on_entries(own, replica) {
            replica.set_local(CAUGHT_UP_RECORD, Some(vec![1]))?;
            self.has_caught_up = true;
        }
        Ok(())
    }

    /// Re-reads from the replica whether the hubs support entries. Returns whether that has changed.
    pub(crate) fn refresh_hub_support(&mut self, replica: &NodeReplica) -> Result<bool, StoreError> {
        let hubs = HubEntrySupport::of(replica)?;
        Ok(std::mem::replace(&mut self.hubs, hubs) != self.hubs)
    }

    /// Adds the scope of the site's entries to `interest` if it was requested, or removes it while a hub lacks support.
    pub(crate) fn adjust_interest(&self, interest: &mut Interest) {
        let (Interest::Scopes(scopes), Some(own)) = (interest, &self.own) else { return };
        if self.hubs != HubEntrySupport::Ready {
            scopes.remove(own);
        } else if self.is_requested {
            scopes.insert(own.clone());
        }
    }

    /// Returns the names of the other hubs, and at an edge of the site's nodes, that lack a capability.
    pub(crate) fn lacking(
        &self,
        replica: &NodeReplica,
        capability: Capability,
    ) -> Result<Vec<String>, StoreError> {
        let mut nodes = other_hubs(replica)?;
        if let Some(ScopeKind::Entries { namespace, collection: site }) = self.own.as_ref().map(Scope::kind)
            && let Ok(status) = Document::new(Kind::SiteStatus, namespace, site)
            && let Some(status) = replica.get(&status)?
        {
            // A site's only node has the site's name. It is this node, whose report may predate its upgrade.
            nodes.extend(
                NodeVersion::of_site(site, &status.resource["status"]).filter(|node| node.name != site),
            );
        }
        Ok(lacking(nodes, capability)
            .into_iter()
            .flat_map(|older| older.nodes)
            .map(|node| node.name)
            .collect())
    }

    /// Fails if applications cannot write entries yet, because no hub is known or a hub lacks support.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match &self.hubs {
            HubEntrySupport::Ready => Ok(()),
            HubEntrySupport::Old(name) => Err(Error::OldHub(name.clone())),
            HubEntrySupport::Unknown => {
                Err(Error::NotYet("this node has had no contact with a hub yet".to_owned()))
            }
        }
    }
}

impl HubEntrySupport {
    fn of(replica: &NodeReplica) -> Result<Self, StoreError> {
        Ok(match lacking(other_hubs(replica)?, Capability::Entries) {
            Some(older) => {
                Self::Old(older.nodes.into_iter().map(|hub| hub.name).collect::<Vec<_>>().join(", "))
            }
            None if hubs::enrolled(replica)?.is_empty() => Self::Unknown,
            None => Self::Ready,
        })
    }
}
