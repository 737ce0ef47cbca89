//! What a hub wants to hold: all content, and for certain what a site may run. It also keeps the quotas current.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use driftless_api::{Api, StatusError};
use driftless_content::BlobId;
use driftless_content::blobs::{Blobs, Quotas};
use driftless_content::plan::Wishes;
use driftless_content::release::{Release, Version};
use driftless_core::name::{Document, Kind};
use driftless_core::replica::LabelSelector;
use driftless_core::store::StoreError;
use driftless_fleet::follower::Follower;
use driftless_fleet::held::Held;
use driftless_fleet::hubs::content_quota;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{RETRY, Wanted};
use crate::Runtime;

/// Shortest pause between two looks. A longer look is followed by four times its length.
const PAUSE: Duration = Duration::from_millis(100);

/// A hub's knowledge of where content is. A hub without content reads nothing but changed releases.
#[derive(Clone, Default)]
struct Catalog {
    follower: Follower,
    /// The namespaces that have blobs or releases with content.
    namespaces: BTreeSet<String>,
    quotas: Quotas,
    /// The namespaces that could not be read in the last look, because of a damaged document for example.
    unreadable: BTreeSet<String>,
    /// The wishes of the last look. An unreadable namespace keeps its share of them.
    wishes: Arc<Wishes>,
}

/// Follows the replica until the node stops.
pub(crate) async fn follow(runtime: Runtime, api: Api, wanted: watch::Sender<Option<Arc<Wanted>>>) {
    let blobs = &runtime.content().blobs;
    let mut positions = runtime.positions();
    let mut blobs_changed = blobs.changes();
    let mut catalog = Catalog::default();
    loop {
        let begun = Instant::now();
        positions.mark_unchanged();
        let has_blobs_changed = blobs_changed.borrow_and_update().has_changed();
        match catalog.look(&api, blobs, has_blobs_changed).await {
            Ok(Some(wishes)) => {
                let admitted = wishes.releases.clone();
                let unreadable = catalog.unreadable.clone();
                let now = Some(Arc::new(Wanted { wishes, admitted, unreadable, ..Wanted::default() }));
                wanted.send_if_modified(|last| std::mem::replace(last, now) != *last);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, "the hub cannot read which content it needs, and tries again");
                catalog = Catalog::default();
                sleep(RETRY).await;
                continue;
            }
        }
        sleep((begun.elapsed() * 4).clamp(PAUSE, RETRY)).await;
        tokio::select! {
            grown = positions.changed() => if grown.is_err() { return },
            Ok(()) = blobs_changed.changed() => blobs_changed.mark_changed(),
            // A repair need not move the position.
            () = sleep(RETRY), if !catalog.unreadable.is_empty() => {}
        }
    }
}

impl Catalog {
    /// Returns the wishes if they may have changed.
    async fn look(
        &mut self,
        api: &Api,
        blobs: &Blobs,
        has_blobs_changed: bool,
    ) -> Result<Option<Wishes>, StatusError> {
        let mut next = self.clone();
        let read = api.read(move |held| next.take_changes(held).map(|matters| (next, matters)));
        let matters;
        (*self, matters) = read.await?.map_err(StatusError::internal)?;
        blobs.set_quotas(self.quotas.clone());
        if !matters && !has_blobs_changed && self.unreadable.is_empty() {
            return Ok(None);
        }
        self.namespaces.extend(blobs.namespaces());
        let mut wishes = Wishes::default();
        for namespace in &self.namespaces {
            let inputs = match api.desired(namespace).await {
                Ok(inputs) => inputs,
                Err(error) => {
                    if self.unreadable.insert(namespace.clone()) {
                        tracing::warn!(namespace, %error, "the hub cannot read this catalog, and keeps all of its content");
                    }
                    let Wishes { releases, runs, .. } = &*self.wishes;
                    let is_own = |version: &Version| version.namespace == *namespace;
                    wishes
                        .releases
                        .extend(releases.iter().filter(|release| is_own(&release.version)).cloned());
                    wishes.runs.extend(runs.iter().filter(|version| is_own(version)).cloned());
                    continue;
                }
            };
            self.unreadable.remove(namespace);
            // A push brings the blobs first. The hub then finds that it holds a release.
            let is_here = |resource: &Value| {
                let first = resource["spec"]["artifacts"].get(0).unwrap_or(&resource["spec"]);
                let first =
                    first["digest"].as_str().and_then(|text| BlobId::new(namespace, text.parse().ok()?));
                Release::has_content(resource) || first.is_some_and(|id| blobs.size(&id).is_some())
            };
            let releases = inputs.releases().filter(|resource| is_here(resource));
            let mut releases: Vec<Release> =
                releases.filter_map(|resource| Release::read(resource)).collect();
            break_ties(&mut releases);
            wishes.releases.extend(releases.into_iter().map(Arc::new));
            let named = inputs.named_versions().into_iter();
            wishes.runs.extend(named.map(|(app, version)| Version {
                namespace: namespace.clone(),
                app,
                version,
            }));
        }
        self.wishes = Arc::new(wishes.clone());
        Ok(Some(wishes))
    }

    /// Notes the quotas, and further namespaces with content. Returns whether a change may matter to the wishes.
    fn take_changes(&mut self, held: &Held) -> Result<bool, StoreError> {
        let Some(changed) = self.follower.look(held).documents else {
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
        let decides = |kind| matches!(kind, Kind::Release | Kind::App | Kind::Profile | Kind::Override);
        changed.retain(|document| decides(document.kind()));
        let releases = changed.iter().filter(|document| document.kind() == Kind::Release);
        self.find_content(held, releases.map(|document| (*document).clone()).collect())?;
        Ok(changed.iter().any(|document| self.namespaces.contains(document.namespace())))
    }

    fn find_content(&mut self, held: &Held, releases: Vec<Document>) -> Result<(), StoreError> {
        for release in releases {
            if self.namespaces.contains(release.namespace()) {
                continue;
            }
            let may_have_content = match held.get(&release) {
                Err(StoreError::Damaged { .. }) => true,
                view => view?.is_some_and(|view| Release::has_content(&view.resource)),
            };
            self.namespaces.extend(may_have_content.then(|| release.namespace().to_owned()));
        }
        Ok(())
    }
}

/// Orders the releases of one second by version, so that the later push can evict the earlier one at every hub.
///
/// A `creationTimestamp` has whole seconds, and releases of equal age never evict each other.
fn break_ties(releases: &mut [Release]) {
    let mut ordered: Vec<&mut Release> = releases.iter_mut().collect();
    // The length puts 1.9 before 1.10.
    ordered.sort_by_cached_key(|it| (it.created_ms, it.version.version.len(), it.version.version.clone()));
    for same_second in ordered.chunk_by_mut(|left, right| left.created_ms == right.created_ms) {
        (0..).zip(same_second).for_each(|(rank, release)| release.created_ms += rank.min(999));
    }
}

fn read_quotas(held: &Held) -> Result<Quotas, StoreError> {
    content_quota::read(held, |namespace, why| {
        tracing::warn!(namespace, why, "a content quota is invalid, so the default applies");
    })
}
