//! Cache of resolved sites, updated incrementally from the replica.
//!
//! Counting the sites of a profile requires the resolution of every site, so the cache keeps them all and, after a
//! change, re-resolves only the affected ones, which `sites_update.rs` determines.
//!
//! Concurrent requests wait for a single update and share its result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use driftless_core::name::{Document, Kind, ScopeKind};
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::inputs::{NamespaceInputs, SitesFacts, site_of};
use driftless_fleet::node_replica::NodeReplica;
use tokio::sync::{Mutex as Turn, OwnedMutexGuard};
use tokio::time::Instant;

use super::damage::DamagedDocuments;
use super::presence::PresenceCursor;
use super::profile_counters::ProfileCounters;
use super::profile_status::{ProfileReach, ProfileStatusSource};
use super::resolved_site::ResolvedSite;
pub use super::resolved_site::ResolvedSiteMap;
use super::sites_update::SitesUpdate;
use crate::Control;
use crate::documents::DOCUMENTS_PER_READ;
use crate::error::StatusError;
use crate::threads::blocking;

/// Maximum number of sites that a request resolves or counts inline. Larger batches run on a blocking thread, so that
/// they do not delay other requests.
pub(crate) const FEW_SITES: usize = 64;
/// Maximum number of cached namespaces.
const NAMESPACES_MAX: usize = 4_096;
/// Maximum number of sites that represent a profile's sites in the response to a write.
const REPRESENTATIVES_MAX: usize = 6;
/// Interval at which presence is polled if the node does not track its changes.
const PRESENCE_EVERY: Duration = Duration::from_secs(1);

/// Cache of resolved sites, by namespace.
#[derive(Default)]
pub struct ResolvedSitesCache {
    by_namespace: Mutex<BTreeMap<String, Arc<Turn<NamespaceSites>>>>,
    /// Sites with different layers, for each counted profile with many sites. Writes read them without waiting for an
    /// update of the namespace.
    representatives: Mutex<BTreeMap<Document, Vec<Document>>>,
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
    counters: ProfileCounters,
    presence: PresenceCursor,
    presence_due: Option<Instant>,
    /// The sites that have changed since their feed last took them; `None` for all.
    changed_sites: Option<BTreeSet<Document>>,
    /// The profiles whose sites have changed since their feed last took them; `None` for all.
    changed_profiles: Option<BTreeSet<String>>,
}

/// Returns all resolved sites of a namespace. The cost is proportional to the changes since the last call.
pub async fn every_site(control: &Control, namespace: &str) -> Result<ResolvedSiteMap, StatusError> {
    let durable = *control.node().positions().borrow();
    Ok(Arc::clone(&lock_updated(control, namespace, durable).await?.sites))
}

/// Returns the sites of a namespace as of log position `position` or later, and those that have changed since the last
/// call, where `None` means all. Only the feed of sites may call this.
pub(crate) async fn take_changed_sites(
    control: &Control,
    namespace: &str,
    position: u64,
) -> Result<(ResolvedSiteMap, Option<BTreeSet<Document>>), StatusError> {
    let mut known = lock_updated(control, namespace, position).await?;
    Ok((Arc::clone(&known.sites), known.changed_sites.replace(BTreeSet::new())))
}

/// Returns the profiles whose counts may have changed since the last call, where `None` means all. Only the feed of
/// profiles may call this.
pub(crate) async fn take_changed_profiles(
    control: &Control,
    namespace: &str,
    position: u64,
    is_poll_due: bool,
) -> Result<Option<BTreeSet<String>>, StatusError> {
    let known = lock_updated(control, namespace, position).await?;
    Ok(follow_presence(control, known, is_poll_due).await?.changed_profiles.replace(BTreeSet::new()))
}

/// Returns the status of each profile as JSON, as of log position `position` or later.
pub(super) async fn counted_statuses(
    control: &Control,
    namespace: &str,
    position: u64,
    profiles: Vec<Arc<ProfileStatusSource>>,
) -> Result<Vec<Arc<str>>, StatusError> {
    let known = lock_updated(control, namespace, position).await?;
    let mut known = follow_presence(control, known, false).await?;
    let uncounted = profiles.iter().filter(|profile| known.counters.of(profile).is_none());
    let sites = uncounted
        .filter_map(|profile| known.by_profile.get(profile.document.name()))
        .map(BTreeSet::len)
        .sum();
    let control = control.clone();
    inline_if_few(sites, move || profiles.iter().map(|profile| known.status_of(&control, profile)).collect())
        .await
}

/// Returns a few sites of a profile that had different layers when it was last counted.
pub(super) fn representative_sites(control: &Control, profile: &Document) -> Vec<Document> {
    control.0.sites.every.representatives().get(profile).cloned().unwrap_or_default()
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

/// Reads all sites of a namespace in batches, and returns them with the names of their damaged documents.
pub(super) async fn readable_sites(
    control: &Control,
    namespace: &str,
) -> Result<(SitesFacts, BTreeSet<Document>), StatusError> {
    loop {
        let (own, of) = (control.clone(), namespace.to_owned());
        let read = control.read(move |held| own.model().readable_sites(held, &of, DOCUMENTS_PER_READ));
        if let Some(sites) = read.await?.map_err(StatusError::internal)? {
            return Ok(sites);
        }
    }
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
    Ok(Some(count(&*lock_updated(control, document.namespace(), durable).await?)))
}

type LockedSites = OwnedMutexGuard<NamespaceSites>;

/// Locks a namespace's cache, and updates it to at least log position `position`.
async fn lock_updated(control: &Control, namespace: &str, position: u64) -> Result<LockedSites, StatusError> {
    let repairs = control.count_repairs().await?;
    let mut known = control.0.sites.every.of(namespace).lock_owned().await;
    if known.repairs < repairs {
        *known = NamespaceSites { repairs, ..NamespaceSites::default() };
    }
    if known.position >= Some(position) {
        return Ok(known);
    }
    let (update, desired, follower) = known.plan_update(control, namespace).await?;
    let control = control.clone();
    inline_if_few(update.sites(), move || {
        for profile in update.objects.iter().filter(|object| object.kind() == Kind::Profile) {
            known.counters.forget(profile.name());
            if desired.spec(profile).is_none() {
                control.0.sites.every.representatives().remove(profile);
            }
        }
        update.run(control.threads()).into_iter().for_each(|(site, now)| known.set(&control, site, now));
        known.follower = follower;
        known.position = Some(follower.position());
        // An edge has one site and little memory, so it keeps no inputs.
        known.desired = control.local().site.is_none().then_some(desired);
        known
    })
    .await
}

/// Recounts the sites that have connected or disconnected.
async fn follow_presence(
    control: &Control,
    mut known: LockedSites,
    is_poll_due: bool,
) -> Result<LockedSites, StatusError> {
    let is_poll_due =
        is_poll_due || known.sites.len() <= FEW_SITES || known.presence_due <= Some(Instant::now());
    let changed = known.presence.changed(control, is_poll_due).unwrap_or_else(|| {
        known.presence_due = Some(Instant::now() + PRESENCE_EVERY);
        known.sites.keys().cloned().collect()
    });
    let control = control.clone();
    inline_if_few(changed.len(), move || {
        for name in changed {
            if let Some(site) =
                known.sites.get(&name).filter(|_| known.counters.is_outdated(&control, &name)).cloned()
            {
                known.recount(&control, Some(&site), Some(&site));
            }
        }
        known
    })
    .await
}

/// Runs work on a number of `sites` inline, or on a blocking thread if they are many.
pub(crate) async fn inline_if_few<T: Send + 'static>(
    sites: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StatusError> {
    if sites <= FEW_SITES { Ok(work()) } else { blocking(work).await }
}

impl ResolvedSitesCache {
    fn representatives(&self) -> MutexGuard<'_, BTreeMap<Document, Vec<Document>>> {
        self.representatives.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn of(&self, namespace: &str) -> Arc<Turn<NamespaceSites>> {
        let mut all = self.by_namespace.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= NAMESPACES_MAX && !all.contains_key(namespace) {
            all.clear();
        }
        Arc::clone(all.entry(namespace.to_owned()).or_default())
    }
}

impl NamespaceSites {
    /// Reads what has changed, and returns the update with the inputs and the cursor that hold after it.
    async fn plan_update(
        &mut self,
        control: &Control,
        namespace: &str,
    ) -> Result<(SitesUpdate, Arc<NamespaceInputs>, ChangeCursor), StatusError> {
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
        let (follower, mut changed, (desired, mut damaged), sites) =
            control.read_briefly(read).await?.map_err(StatusError::internal)?;
        // The sites read here are at least as new as `changed`. The follower reports any newer changes on the next
        // update.
        let (facts, damaged_sites) = match sites {
            Some(sites) => sites,
            None => readable_sites(control, namespace).await?,
        };
        damaged.extend(damaged_sites);
        if damaged != self.damaged {
            damaged.iter().for_each(|document| control.damaged().record(document));
            *self = Self { damaged, repairs: self.repairs, ..Self::default() };
            changed = None;
        }
        let mut update =
            SitesUpdate::new(Arc::clone(&self.sites), self.desired.clone(), Arc::clone(&desired), facts);
        update.damaged.clone_from(&self.damaged);
        if let Some(changed) = changed {
            update.restrict(changed, |profile| {
                self.by_profile.get(profile).into_iter().flatten().chain(&self.failed)
            });
        }
        Ok((update, desired, follower))
    }

    /// Returns the status of a profile as JSON, and counts its sites first if this version is new.
    fn status_of(&mut self, control: &Control, profile: &Arc<ProfileStatusSource>) -> Arc<str> {
        if self.counters.of(profile).is_none() {
            let none = BTreeSet::new();
            let concerned = self.by_profile.get(profile.document.name()).unwrap_or(&none);
            let unknown = if self.damaged.is_empty() { &none } else { &self.failed };
            let sites: Vec<_> = concerned.union(unknown).filter_map(|site| self.sites.get(site)).collect();
            if sites.len() > FEW_SITES {
                let found = representatives(&sites);
                control.0.sites.every.representatives().insert(profile.document.clone(), found);
            }
            if !sites.is_empty() {
                self.counters.start(profile, sites.into_iter());
            }
        }
        self.counters.of(profile).unwrap_or(&ProfileReach::default()).status_text(profile)
    }

    /// Moves a site in the counts of its profiles.
    fn recount(&mut self, control: &Control, before: Option<&ResolvedSite>, now: Option<&ResolvedSite>) {
        before.into_iter().for_each(|site| self.counters.subtract(site));
        now.into_iter().for_each(|site| self.counters.add(control, site));
        // A feed that has stopped taking the changes must not make them grow without bound.
        self.changed_profiles
            .take_if(|changed| !self.damaged.is_empty() || changed.len() > self.by_profile.len() + FEW_SITES);
        let Some(changed) = &mut self.changed_profiles else { return };
        for profile in before.into_iter().chain(now).flat_map(|site| site.outcome.concerned_profiles()) {
            if !changed.contains(profile) {
                changed.insert(profile.clone());
            }
        }
    }

    /// Stores a site's resolution, or removes the site for `None`, and updates the indexes.
    fn set(&mut self, control: &Control, site: Document, now: Option<Arc<ResolvedSite>>) {
        let sites = Arc::make_mut(&mut self.sites);
        let before = match &now {
            Some(now) => sites.insert(site.clone(), Arc::clone(now)),
            None => sites.remove(&site),
        };
        self.recount(control, before.as_deref(), now.as_deref());
        self.changed_sites
            .take_if(|changed| changed.insert(site.clone()) && changed.len() > self.sites.len());
        if now.as_ref().is_some_and(|now| now.outcome.failed.is_some()) {
            self.failed.insert(site.clone());
        } else {
            self.failed.remove(&site);
        }
        let [left, joined] = [&before, &now]
            .map(|resolved| resolved.iter().flat_map(|resolved| resolved.outcome.concerned_profiles()));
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

/// Picks one site for each combination of layers, preferring those with problems, and then the common ones.
fn representatives(sites: &[&Arc<ResolvedSite>]) -> Vec<Document> {
    let mut groups = BTreeMap::new();
    for ResolvedSite { facts, outcome } in sites.iter().map(|site| site.as_ref()) {
        let has_problem =
            outcome.failed.is_some() || !outcome.ambiguous.is_empty() || !outcome.masks.is_empty();
        let layers = (has_problem, &outcome.profiles, &outcome.overrides);
        groups.entry(layers).or_insert((has_problem, 0_usize, &facts.document)).1 += 1;
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_unstable();
    groups.into_iter().rev().take(REPRESENTATIVES_MAX).map(|(.., site)| site.clone()).collect()
}
