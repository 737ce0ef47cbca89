//! Entries: what programs beside a node keep in the fleet, in a [`Store`](driftless_store::Store).
//!
//! The entries of a site's programs are in one scope of the site's own. Hubs hold it, and those nodes of the site whose
//! programs have asked for it.
//!
//! Nodes of release 0.1.0 end each session in which an entry occurs. So while a hub of the fleet lacks the capability
//! `entries`, this node neither writes entries nor asks for them.

use driftless_core::capability::Capability;
use driftless_core::name::Scope;
use driftless_core::store::StoreError;
use driftless_fleet::held::Held;
use driftless_fleet::hubs;
use driftless_fleet::hubs::capabilities::{lacking, other_hubs};
use driftless_store::{Error, Watchers};
use driftless_sync::proto::{Interest, PeerKind};

/// What a node has to do with entries.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    /// Scope of the node's own site. `None` at a hub, which wants all scopes.
    own: Option<Scope>,
    /// Whether a program has asked for them in this run.
    is_asked_for: bool,
    hubs: Hubs,
    pub(crate) watchers: Watchers,
}

/// Whether the hubs of the fleet know entries.
#[derive(Debug, Default, PartialEq, Eq)]
enum Hubs {
    /// This node has not heard of any hub.
    #[default]
    Unheard,
    /// These hubs do not.
    Old(String),
    Ready,
}

impl Entries {
    pub(crate) fn of(node: &PeerKind) -> Self {
        let own = match node {
            PeerKind::Site { namespace, site, .. } => Some(Scope::entries(namespace, site)),
            PeerKind::Hub { .. } => None,
        };
        Self { own, ..Self::default() }
    }

    pub(crate) fn ask(&mut self) {
        self.is_asked_for = true;
    }

    /// Reads again what the hubs know. Returns whether that has changed.
    pub(crate) fn look(&mut self, replica: &Held) -> Result<bool, StoreError> {
        let hubs = Hubs::of(replica)?;
        Ok(std::mem::replace(&mut self.hubs, hubs) != self.hubs)
    }

    /// Adds the entries to the scopes that a node wants, or takes them out while a hub does not know them.
    pub(crate) fn settle(&self, interest: &mut Interest) {
        let (Interest::Scopes(scopes), Some(own)) = (interest, &self.own) else { return };
        if self.hubs != Hubs::Ready {
            scopes.remove(own);
        } else if self.is_asked_for {
            scopes.insert(own.clone());
        }
    }

    /// Returns why a program cannot write entries now.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match &self.hubs {
            Hubs::Ready => Ok(()),
            Hubs::Old(name) => Err(Error::OldHub(name.clone())),
            Hubs::Unheard => Err(Error::NotYet("this node has not heard from a hub yet".to_owned())),
        }
    }
}

impl Hubs {
    fn of(replica: &Held) -> Result<Self, StoreError> {
        Ok(match lacking(other_hubs(replica)?, Capability::Entries) {
            Some(older) => {
                Self::Old(older.nodes.into_iter().map(|hub| hub.name).collect::<Vec<_>>().join(", "))
            }
            None if hubs::enrolled(replica)?.is_empty() => Self::Unheard,
            None => Self::Ready,
        })
    }
}
