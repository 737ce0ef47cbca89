//! Derives a hub's desired content from the replica: all releases, with priority for those that a site may run. Also
//! keeps the content quotas up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use driftless_api::{Api, StatusError};
use driftless_content::BlobId;
use driftless_content::blobs::{BlobStore, Quotas};
use driftless_content::plan::{PlanInputs, RollbackInputs};
use driftless_content::release::{AppVersion, ReleaseContent};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::LabelSelector;
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::hubs::content::RolloutVersions;
use driftless_fleet::hubs::content_quota;
use driftless_fleet::inputs::NamespaceInputs;
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::resources::release::ReleaseResourceSpec;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{DesiredContent, RETRY};
use crate::Runtime;

/// Minimum delay between two catalog scans. After a slow scan, the delay is four times its duration, up to a limit.
const SCAN_DELAY_MIN: Duration = Duration::from_millis(100);

/// A hub's incremental view of which namespaces have content. A hub without content reads only changed releases.
#[derive(Clone, Default)]
struct CatalogScanner {
    follower: ChangeCursor,
    /// The namespaces that have blobs or releases with content.
    namespaces: BTreeSet<String>,
    quotas: Quotas,
    /// Namespaces that the last scan could not read, for example because of a damaged document.
    unreadable: BTreeSet<String>,
    /// The desired releases from the last scan, which are carried over for unreadable namespaces.
    wishes: Arc<PlanInputs>,
    /// What the rollouts of each namespace needed in the last scan.
    rollouts: BTreeMap<String, Arc<RolloutVersions>>,
}

/// Follows the replica and publishes the hub's desired content, until the node stops.
pub(crate) async fn follow(runtime: Runtime, api: Api, wanted: watch::Sender<Option<Arc<DesiredContent>>>) {
    let blobs = &runtime.content().blobs;
    let mut positions = runtime.positions();
    let mut blobs_changed = blobs.changes();
    let mut catalog = CatalogScanner::default();
    loop {
        let begun = Instant::now();
        positions.mark_unchanged();
        let has_blobs_changed = blobs_changed.borrow_and_update().has_changed();
        match catalog.scan(&api, blobs, has_blobs_changed).await {
            Ok(Some((wishes, rollback))) => {
                let admitted = wishes.releases.clone();
                let unreadable = catalog.unreadable.clone();
                let now = Some(Arc::new(DesiredContent {
                    wishes,
                    admitted,
                    unreadable,
                    rollback,
                    ..DesiredContent::default()
                }));
                wanted.send_if_modified(|last| std::mem::replace(last, now) != *last);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, "the hub cannot determine which content it needs; retrying");
                catalog = CatalogScanner::default();
                sleep(RETRY).await;
                continue;
            }
        }
        sleep((begun.elapsed() * 4).clamp(SCAN_DELAY_MIN, RETRY)).await;
        tokio::select! {
            grown = positions.changed() => if grown.is_err() { return },
            Ok(()) = blobs_changed.changed() => blobs_changed.mark_changed(),
            // A repair may not advance the log position, so poll while a namespace is unreadable.
            () = sleep(RETRY), if !catalog.unreadable.is_empty() => {}
        }
    }
}

impl CatalogScanner {
    /// Scans the catalog and returns the desired releases, or `None` if nothing relevant has changed.
    async fn scan(
        &mut self,
        api: &Api,
        blobs: &BlobStore,
        has_blobs_changed: bool,
    ) -> Result<Option<(PlanInputs, RollbackInputs)>, StatusError> {
        let mut next = self.clone();
        let read = api.read(move |held| next.take_changes(held).map(|matters| (next, matters)));
        let matters;
        (*self, matters) = read.await?.map_err(StatusError::internal)?;
        blobs.set_quotas(self.quotas.clone());
        if !matters && !has_blobs_changed && self.unreadable.is_empty() {
            return Ok(None);
        }
        self.namespaces.extend(blobs.namespaces());
        let (mut wishes, mut rollback) = (PlanInputs::default(), RollbackInputs::default());
        for namespace in &self.namespaces {
            let last = self.rollouts.get(namespace).cloned().unwrap_or_default();
            let (inputs, rollouts) = match read_namespace(api, namespace, last).await {
                Ok(read) => read,
                Err(error) => {
                    if self.unreadable.insert(namespace.clone()) {
                        tracing::warn!(namespace, %error, "the hub cannot read this catalog, and keeps all of its content");
                    }
                    let PlanInputs { releases, runs, .. } = &*self.wishes;
                    let is_own = |version: &AppVersion| version.namespace == *namespace;
                    wishes
                        .releases
                        .extend(releases.iter().filter(|release| is_own(&release.version)).cloned());
                    wishes.runs.extend(runs.iter().filter(|version| is_own(version)).cloned());
                    continue;
                }
            };
            self.unreadable.remove(namespace);
            wishes.releases.extend(releases_with_content(namespace, &inputs, blobs));
            add_versions(namespace, (&inputs, &rollouts), &mut wishes, &mut rollback);
            self.rollouts.insert(namespace.clone(), Arc::new(rollouts));
        }
        self.wishes = Arc::new(wishes.clone());
        Ok(Some((wishes, rollback)))
    }

    /// Updates the quotas and the set of namespaces with content. Returns whether the desired releases may have
    /// changed.
    fn take_changes(&mut self, held: &NodeReplica) -> Result<bool, StoreError> {
        let Some(changed) = self.follower.poll(held).documents else {
            self.quotas = read_quotas(held)?;
            self.find_content(held, held.names(Kind::Release, None, &LabelSelector::new()))?;
            return Ok(true);
        };
        let mut changed: BTreeSet<&Document> = changed.collect();
        // Only a write outside the known tenants, or a deletion, can change the set of namespaces.
        let affects_quotas = |document: &&Document| {
            let is_tenant = self.quotas.contains_key(document.namespace());
            document.kind() == Kind::ContentQuota
                || (!document.kind().is_fleet_wide() && (!is_tenant || held.version(document).is_none()))
        };
        if changed.iter().any(affects_quotas) {
            self.quotas = read_quotas(held)?;
        }
        let decides =
            |kind| matches!(kind, Kind::Release | Kind::App | Kind::Profile | Kind::Override | Kind::Rollout);
        changed.retain(|document| decides(document.kind()));
        let releases = changed.iter().filter(|document| document.kind() == Kind::Release);
        self.find_content(held, releases.map(|document| (*document).clone()).collect())?;
        Ok(changed.iter().any(|document| self.namespaces.contains(document.namespace())))
    }

    fn find_content(&mut self, held: &NodeReplica, releases: Vec<Document>) -> Result<(), StoreError> {
        for release in releases {
            if self.namespaces.contains(release.namespace()) {
                continue;
            }
            let may_have_content = match held.get(&release) {
                Err(StoreError::Damaged { .. }) => true,
                view => view?.is_some_and(|view| ReleaseContent::has_content(&view.resource)),
            };
            self.namespaces.extend(may_have_content.then(|| release.namespace().to_owned()));
        }
        Ok(())
    }
}

/// Reads a namespace's catalog and then its rollouts, so that a finish in the catalog always comes with its base.
async fn read_namespace(
    api: &Api,
    namespace: &str,
    last: Arc<RolloutVersions>,
) -> Result<(Arc<NamespaceInputs>, RolloutVersions), StatusError> {
    let inputs = api.desired(namespace).await?;
    let namespace = namespace.to_owned();
    let rollouts = api.read(move |held| RolloutVersions::read(held, &namespace, &last)).await?;
    Ok((inputs, rollouts.map_err(StatusError::internal)?))
}

fn releases_with_content(
    namespace: &str,
    inputs: &NamespaceInputs,
    blobs: &BlobStore,
) -> Vec<Arc<ReleaseContent>> {
    // A push uploads the blobs before it writes the release, so the hub may already store them.
    let is_here = |resource: &Value| {
        let spec = ReleaseResourceSpec::of(resource);
        let first = spec.artifacts.first().map_or(&spec.digest, |artifact| &artifact.digest);
        let first = first.parse().ok().and_then(|digest| BlobId::new(namespace, digest));
        ReleaseContent::has_content(resource) || first.is_some_and(|id| blobs.size(&id).is_some())
    };
    let releases = inputs.releases().filter(|resource| is_here(resource));
    let mut releases: Vec<ReleaseContent> =
        releases.filter_map(|resource| ReleaseContent::read(resource)).collect();
    break_ties(&mut releases);
    releases.into_iter().map(Arc::new).collect()
}

/// Adds the versions that the sites of a namespace may run, and those that an undo would need.
fn add_versions(
    namespace: &str,
    (inputs, rollouts): (&NamespaceInputs, &RolloutVersions),
    wishes: &mut PlanInputs,
    rollback: &mut RollbackInputs,
) {
    let qualified = |(app, version)| AppVersion { namespace: namespace.to_owned(), app, version };
    let (bases, targets) = (inputs.base_versions(), &inputs.target_versions() | &rollouts.pending);
    rollback.targets.extend((&targets - &bases).into_iter().map(qualified));
    rollback.bases.extend(rollouts.undoable.iter().cloned().map(qualified));
    let selected = inputs.selected_versions().into_iter();
    rollback
        .selected
        .extend(selected.map(|(key, version)| (format!("{namespace}/{key}"), qualified(version))));
    wishes.runs.extend(bases.into_iter().chain(targets).map(qualified));
}

/// Orders releases created in the same second by version, so that every hub lets the later push evict the earlier one.
///
/// `creationTimestamp` has a resolution of one second, and releases of equal age never evict each other.
fn break_ties(releases: &mut [ReleaseContent]) {
    let mut ordered: Vec<&mut ReleaseContent> = releases.iter_mut().collect();
    // The length puts 1.9 before 1.10.
    ordered.sort_by_cached_key(|it| (it.created_ms, it.version.version.len(), it.version.version.clone()));
    for same_second in ordered.chunk_by_mut(|left, right| left.created_ms == right.created_ms) {
        (0..).zip(same_second).for_each(|(rank, release)| release.created_ms += rank.min(999));
    }
}

fn read_quotas(held: &NodeReplica) -> Result<Quotas, StoreError> {
    content_quota::read(held, |namespace, why| {
        tracing::warn!(namespace, why, "a content quota is invalid, so the default applies");
    })
}
