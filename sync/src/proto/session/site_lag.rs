//! What two hubs have told each other of their sites that are behind.
//!
//! A hub's word is about what that hub held when it spoke. So the other hub also notes in which scopes it held more
//! by then, and which scopes changed since. The word counts for a site only if none of these concerns the site.

use std::collections::BTreeSet;
use std::sync::Arc;

use driftless_core::name::{Scope, ScopeKind};

/// The sites of a hub that lack something, in order. `None` if they are too many to name.
pub(crate) type Behind = Option<Arc<[Scope]>>;

/// What a hub knows about the sites that are connected to another hub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteLag {
    /// `None` if the other hub names no sites, or the two hubs are still being compared.
    behind: Option<BTreeSet<Scope>>,
    /// Scopes of which the sites of the other hub may lack something, each as [`concerned`] gives it.
    unconfirmed: BTreeSet<Scope>,
}

impl SiteLag {
    /// Takes the word of a hub. `lacking` lists the scopes of which that hub lacks something that this one holds.
    pub(crate) fn new<'a>(behind: Option<Vec<Scope>>, lacking: impl Iterator<Item = &'a Scope>) -> Self {
        Self { behind: behind.map(BTreeSet::from_iter), unconfirmed: lacking.map(concerned).collect() }
    }

    /// Tells whether a site that is connected to the other hub is known to hold all that this hub holds for it.
    ///
    /// This hub does not know which applications the site wants. So each one of its namespace counts.
    pub fn is_synced(&self, site: &Scope) -> bool {
        let shared = [Scope::fleet(), Scope::profiles(site.namespace().unwrap_or_default())];
        self.behind.as_ref().is_some_and(|behind| !behind.contains(site))
            && !shared.iter().chain([site]).any(|scope| self.unconfirmed.contains(scope))
    }
}

/// The reports of one session between hubs, in both directions.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// The last report of this hub.
    pub(crate) sent: Option<Behind>,
    /// This hub has sent a frame since that outdates it.
    pub(crate) is_owed: bool,
    /// What follows from the last report of the peer.
    pub(crate) heard: Option<Arc<SiteLag>>,
    /// The peer has sent a frame since that outdates it. So another report will come.
    pub(crate) is_coming: bool,
}

impl Reports {
    /// Notes that the peer's last report says nothing about the present state of a scope.
    pub(crate) fn doubt(&mut self, scope: &Scope) {
        let Some(heard) = &mut self.heard else { return };
        let scope = concerned(scope);
        if !heard.unconfirmed.contains(&scope) {
            Arc::make_mut(heard).unconfirmed.insert(scope);
        }
    }
}

/// Gives the scope that stands for all sites that a change of `scope` may concern: fleet, profiles or one site.
/// A quota concerns no site, and stands for itself.
fn concerned(scope: &Scope) -> Scope {
    match scope.kind() {
        ScopeKind::Fleet | ScopeKind::Profiles { .. } | ScopeKind::Site { .. } | ScopeKind::Quotas { .. } => {
            scope.clone()
        }
        ScopeKind::Catalog { namespace, .. } => Scope::profiles(namespace),
        ScopeKind::Entries { namespace, collection } => Scope::site(namespace, collection),
    }
}
