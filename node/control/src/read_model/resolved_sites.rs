//! Cache of resolved sites, updated incrementally from the replica.
//!
//! Counting the sites of a profile requires the resolution of every site, so the cache keeps them all and, after a
//! change, re-resolves only the affected ones, which `update.rs` determines.
//!
//! Concurrent requests wait for a single update and share its result.

mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use driftless_core::name::{Document, Kind, ScopeKind};
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::inputs::{NamespaceInputs, site_of};
use driftless_fleet::node_replica::NodeReplica;
use tokio::sync::Mutex as Turn;

use self::update::SitesUpdate;
use super::damage::DamagedDocuments;
use super::resolved_site::ResolvedSite;
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::threads::blocking;

/// Maximum number of sites that a request resolves or counts inline. Larger batches run on a blocking thread, so that
/// they do not delay other requests.
pub(crate) const FEW_SITES: usize = 64;
/// Maximum number of cached namespaces.
const NAMESPACES_MAX: usize = 4_096;

/// All resolved sites of a namespace, by `Site` document.
pub type ResolvedSiteMap = Arc<BTreeMap<Document, Arc<ResolvedSite>>>;

/// Cache of resolved sites, by namespace.
#[derive(Default)]
pub struct ResolvedSitesCache {
    by_namespace: Mutex<BTreeMap<String, Arc<Turn<NamespaceSites>>>>,
    pub(super) damaged: DamagedDocuments,
}

/// Cached resolved sites of one namespace, with indexes over them.
#[derive(Default)]
struct NamespaceSites {
    follower: ChangeCursor,
    /// Log position up to which the cache reflects all changes; `None` before the first resolution.
    position: Option<u64>,
    /// Resolution inputs (profiles, overrides, catalog) last used; `None` before the first resolution, and always on an
    /// edge.
    desired: Option<Arc<NamespaceInputs>>,
    sites: ResolvedSiteMap,
    /// Index from profile name to the sites that it applies to or causes to fail resolution.
    by_profile: BTreeMap<String, BTreeSet<Document>>,
    /// Sites that fail to resolve. Their list of matching profiles may be incomplete.
    failed: BTreeSet<Document>,
    /// The damaged documents of the namespace.
    damaged: BTreeSet<Document>,
    /// The value of [`Control::count_repairs`] when the sites were read.
    repairs: u64,
}

/// Returns all resolved sites of a namespace. The cost is proportional to the changes since the last call.
pub async fn every_site(control: &Control, namespace: &str) -> Result<ResolvedSiteMap, StatusError> {
    let durable = *control.node().positions().borrow();
    with_namespace_sites(control, namespace, durable, |known| Arc::clone(&known.sites)).await
}

/// Returns the resolution inputs for the existing sites of a namespace, excluding damaged documents, and the names of
/// the documents excluded.
pub(crate) fn readable_inputs(
    control: &Control,
    held: &NodeReplica,
    namespace: &str,
) -> Result<(Arc<NamespaceInputs>, BTreeSet<Document>), StoreError> {
    if control.local().site.is_some() {
        match control.inputs_of_sites(held, namespace) {
            Err(StoreError::Damaged { key: Some(_), .. }) => {}
            read => return read.map(|inputs| (inputs, BTreeSet::new())),
        }
    }
    control.model().readable_objects(held, namespace)
}

/// Returns the sites that any of `profiles` applies to, may apply to, or causes to fail, as of log position `position`
/// or later.
pub(crate) async fn sites_of(
    control: &Control,
    namespace: &str,
    position: u64,
    profiles: &[String],
) -> Result<Vec<Arc<ResolvedSite>>, StatusError> {
    let read = |known: &NamespaceSites| {
        let unknown = known.failed.iter().filter(|_| !known.damaged.is_empty());
        let sites: BTreeSet<&Document> =
            known.reached_by(profiles.iter().map(String::as_str)).chain(unknown).collect();
        sites.into_iter().filter_map(|site| known.sites.get(site).cloned()).collect()
    };
    with_namespace_sites(control, namespace, position, read).await
}

/// Number of sites that use a document or fail to resolve, as of a log position.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SiteUsage {
    pub sites: usize,
    /// Total number of sites in the namespace.
    pub total: usize,
    pub position: u64,
}

/// Counts the sites that use a profile, an app or a release. Returns `None` for other kinds.
pub(crate) async fn site_usage(
    control: &Control,
    document: &Document,
) -> Result<Option<SiteUsage>, StatusError> {
    let scope = document.scope();
    let app = match scope.kind() {
        ScopeKind::Catalog { app, .. } => Some(app),
        _ if document.kind() == Kind::Profile => None,
        _ => return Ok(None),
    };
    let count = |known: &NamespaceSites| {
        let runs = |site: &&Arc<ResolvedSite>| site.outcome.apps.iter().any(|own| Some(&**own) == app);
        let sites = match app {
            Some(_) => known.sites.values().filter(runs).count(),
            None => known.by_profile.get(document.name()).map_or(0, BTreeSet::len),
        };
        SiteUsage {
            sites: sites + known.failed.len(),
            total: known.sites.len(),
            position: known.position.unwrap_or(0),
        }
    };
    let durable = *control.node().positions().borrow();
    with_namespace_sites(control, document.namespace(), durable, count).await.map(Some)
}

/// Updates a namespace's cache to at least log position `position`, and calls `read` on it.
async fn with_namespace_sites<T>(
    control: &Control,
    namespace: &str,
    position: u64,
    read: impl FnOnce(&NamespaceSites) -> T,
) -> Result<T, StatusError> {
    let cache = control.0.sites.every.of(namespace);
    let repairs = control.count_repairs().await?;
    let mut known = cache.lock().await;
    if known.repairs < repairs {
        *known = NamespaceSites { repairs, ..NamespaceSites::default() };
    }
    if known.position < Some(position) {
        match control.local().site {
            None => known.catch_up(control, namespace).await?,
            Some(_) => known.catch_up_at_edge(control, namespace).await?,
        }
    }
    Ok(read(&known))
}

impl ResolvedSitesCache {
    fn of(&self, namespace: &str) -> Arc<Turn<NamespaceSites>> {
        let mut all = self.by_namespace.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= NAMESPACES_MAX && !all.contains_key(namespace) {
            all.clear();
        }
        Arc::clone(all.entry(namespace.to_owned()).or_default())
    }
}

impl NamespaceSites {
    /// Updates the cache on an edge, which has one site and little memory: it keeps no resolution inputs, and rebuilds
    /// from scratch after each relevant change.
    async fn catch_up_at_edge(&mut self, control: &Control, namespace: &str) -> Result<(), StatusError> {
        if self.position.take().is_some() && control.local().namespace == namespace {
            let own = control.clone();
            self.position = control
                .read_briefly(move |held| own.is_own_site_unaffected(held).then(|| held.position()))
                .await?;
        }
        if self.position.is_none() {
            *self = Self { repairs: self.repairs, ..Self::default() };
            self.catch_up(control, namespace).await?;
            self.desired = None;
        }
        Ok(())
    }

    async fn catch_up(&mut self, control: &Control, namespace: &str) -> Result<(), StatusError> {
        let own = control.clone();
        let of = namespace.to_owned();
        let mut follower = self.follower;
        let is_first = self.desired.is_none();
        if is_first && control.local().site.is_none() {
            // The initial load of all inputs is too slow to run on the calling thread.
            let (own, of) = (own.clone(), of.clone());
            control
                .read(move |held| readable_inputs(&own, held, &of))
                .await?
                .map_err(StatusError::internal)?;
        }
        let read = move |held: &NodeReplica| {
            let changed = follower.poll(held).documents.map(|changed| {
                let changed = changed.filter(|document| document.namespace() == of);
                changed.filter_map(site_of).collect::<BTreeSet<Document>>()
            });
            let inputs = readable_inputs(&own, held, &of)?;
            Ok::<_, StoreError>((
                follower,
                changed,
                inputs,
                own.model().readable_sites(held, &of, DOCUMENTS_PER_READ)?,
            ))
        };
        let (follower, mut changed, (desired, mut damaged), mut sites) =
            control.read_briefly(read).await?.map_err(StatusError::internal)?;
        // The sites read here are at least as new as `changed`. The follower reports any newer changes on the next
        // update.
        let facts = loop {
            if let Some((facts, damaged_sites)) = sites {
                damaged.extend(damaged_sites);
                break facts;
            }
            let (own, of) = (control.clone(), namespace.to_owned());
            let read = control.read(move |held| own.model().readable_sites(held, &of, DOCUMENTS_PER_READ));
            sites = read.await?.map_err(StatusError::internal)?;
        };
        if damaged != self.damaged {
            damaged.iter().for_each(|document| control.damaged().record(document));
            *self = Self { damaged, repairs: self.repairs, ..Self::default() };
            changed = None;
        }
        let update = SitesUpdate::new(self, Arc::clone(&desired), facts, changed);
        let own = control.clone();
        let updated = match update.sites() {
            0 => vec![],
            1..=FEW_SITES => update.run(own.threads()),
            _ => blocking(move || update.run(own.threads())).await?,
        };
        updated.into_iter().for_each(|(site, resolved)| self.set(site, resolved));
        (self.follower, self.position) = (follower, Some(follower.position()));
        self.desired = Some(desired);
        Ok(())
    }

    /// Returns the sites that any of `profiles` applies to or causes to fail, possibly with duplicates.
    fn reached_by<'p>(&self, profiles: impl Iterator<Item = &'p str>) -> impl Iterator<Item = &Document> {
        profiles.filter_map(|profile| self.by_profile.get(profile)).flatten()
    }

    /// Stores a site's resolution, or removes the site for `None`, and updates the indexes.
    fn set(&mut self, site: Document, now: Option<Arc<ResolvedSite>>) {
        let sites = Arc::make_mut(&mut self.sites);
        let before = match &now {
            Some(now) => sites.insert(site.clone(), Arc::clone(now)),
            None => sites.remove(&site),
        };
        if now.as_ref().is_some_and(|now| now.outcome.failed.is_some()) {
            self.failed.insert(site.clone());
        } else {
            self.failed.remove(&site);
        }
        let [left, joined] = [&before, &now].map(|resolved| {
            resolved
                .iter()
                .flat_map(|resolved| resolved.outcome.profiles.iter().chain(&resolved.outcome.at_fault))
        });
        if left.clone().eq(joined.clone()) {
            return;
        }
        for profile in left {
            if self.by_profile.get_mut(profile).is_some_and(|sites| sites.remove(&site) && sites.is_empty()) {
                self.by_profile.remove(profile);
            }
        }
        for profile in joined {
            self.by_profile.entry(profile.clone()).or_default().insert(site.clone());
        }
    }
}
