//! Tracks the computed statuses of sites and profiles, so that watch feeds learn which of them changed.
//!
//! A site's status depends on its report, on profiles and overrides, and on presence. A profile's status depends on all
//! sites of its namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::replica::View;
use serde_json::Value;

use super::presence::PresenceSnapshot;
use super::profile_status::{ProfileChecks, ProfileStatusSource, reaches};
use super::release_status::ReleaseStatuses;
use super::resolved_site::ResolvedSite;
use super::resolved_sites::{FEW_SITES, every_site, sites_of};
use super::site_status::status;
use super::sites::some_sites;
use crate::Control;
use crate::error::StatusError;
use crate::threads::blocking;

/// Computed statuses, each with its document.
pub type ComputedStatuses = Vec<(Document, Value)>;

/// Inputs of the last computed status of each site and profile, by namespace.
#[derive(Default)]
pub struct StatusTracker {
    sites: BTreeMap<String, BTreeMap<Document, TrackedSite>>,
    profiles: BTreeMap<String, BTreeMap<Document, ProfileStatusSource>>,
    releases: ReleaseStatuses,
}

struct TrackedSite {
    resolved: Arc<ResolvedSite>,
    /// Presence in the last computed status; `None` if the status must be recomputed.
    last_presence: Option<PresenceSnapshot>,
}

/// Returns whether the status of this kind is computed by the serving node instead of stored.
pub(crate) fn is_computed(kind: Kind) -> bool {
    matches!(kind, Kind::Site | Kind::Profile | Kind::Release)
}

/// Returns whether a change to a document of kind `changed` can affect the computed status of kind `computed`.
pub fn affects_status(changed: Kind, computed: Kind) -> bool {
    matches!(computed, Kind::Site | Kind::Profile)
        && (changed.is_resolution_input() || changed == Kind::SiteStatus)
}

impl StatusTracker {
    /// Computes and starts tracking the statuses of new or changed documents, as of log position `position` or later.
    pub async fn of(
        &mut self,
        control: &Control,
        views: &[View],
        position: u64,
    ) -> Result<ComputedStatuses, StatusError> {
        let mut by_namespace: BTreeMap<(Kind, &str), Vec<View>> = BTreeMap::new();
        for view in views.iter().filter(|view| is_computed(view.document.kind())) {
            let key = (view.document.kind(), view.document.namespace());
            by_namespace.entry(key).or_default().push(view.clone());
        }
        let mut found = Vec::new();
        for ((kind, namespace), views) in by_namespace {
            match kind {
                Kind::Site => {
                    let known = self.sites.entry(namespace.to_owned()).or_default();
                    for resolved in some_sites(control, namespace, views).await? {
                        let site = &resolved.facts.document;
                        let shown = PresenceSnapshot::now(control, site);
                        found.push((site.clone(), status(control, &resolved, &shown)));
                        known.insert(site.clone(), TrackedSite { resolved, last_presence: Some(shown) });
                    }
                }
                Kind::Release => found.extend(self.releases.of(control, &views).await?),
                _ => {
                    let published = |view: &View| {
                        (view.document.clone(), ProfileStatusSource::of(&view.document, &view.resource))
                    };
                    let mut changed: BTreeMap<Document, ProfileStatusSource> =
                        views.iter().map(published).collect();
                    found.extend(of_profiles(control, namespace, position, &mut changed).await?);
                    self.profiles.entry(namespace.to_owned()).or_default().extend(changed);
                }
            }
        }
        Ok(found)
    }

    /// Stops tracking a deleted document.
    pub(crate) fn forget(&mut self, document: &Document) {
        let namespace = document.namespace();
        self.sites.get_mut(namespace).map(|sites| sites.remove(document));
        self.profiles.get_mut(namespace).map(|profiles| profiles.remove(document));
        self.releases.forget(document);
    }

    /// Recomputes the statuses that may have changed. `changed_namespaces` lists the namespaces in which a status input
    /// was written, and `poll_presence` says whether to refresh presence too.
    pub async fn changed_statuses(
        &mut self,
        control: &Control,
        changed_namespaces: &BTreeSet<String>,
        poll_presence: bool,
    ) -> Result<ComputedStatuses, StatusError> {
        let mut found = self.releases.changed(control).await?;
        for (namespace, sites) in &mut self.sites {
            let has_moved = changed_namespaces.contains(namespace);
            if !has_moved && !poll_presence {
                continue;
            }
            if has_moved {
                let every = every_site(control, namespace).await?;
                for (document, site) in sites.iter_mut() {
                    if let Some(now) = every.get(document).filter(|now| !Arc::ptr_eq(now, &site.resolved)) {
                        *site = TrackedSite { resolved: Arc::clone(now), last_presence: None };
                    }
                }
            }
            // Thousands of sites take milliseconds, so this runs on a blocking thread to avoid delaying other requests.
            let mut taken = std::mem::take(sites);
            let own = control.clone();
            let looked = blocking(move || {
                let news = taken.iter_mut().filter_map(|(document, site)| {
                    Some((document.clone(), site.status_if_changed(&own, document, poll_presence)?))
                });
                let news: ComputedStatuses = news.collect();
                (taken, news)
            });
            let (back, news) = looked.await?;
            *sites = back;
            found.extend(news);
        }
        // An edge knows the presence of its own site only, which does not change.
        let counts = poll_presence && control.local().site.is_none();
        let durable = *control.node().positions().borrow();
        for (namespace, profiles) in &mut self.profiles {
            if counts || changed_namespaces.contains(namespace) {
                found.extend(of_profiles(control, namespace, durable, profiles).await?);
            }
        }
        Ok(found)
    }

    /// Recomputes the status of one profile. Returns `None` if it has too many sites to count inline; readers then
    /// count all profiles in one pass.
    pub(crate) async fn of_small(
        &mut self,
        control: &Control,
        profile: &Document,
        position: u64,
    ) -> Result<Option<ComputedStatuses>, StatusError> {
        if profile.kind() == Kind::Release {
            return self.releases.changed(control).await.map(Some);
        }
        let published =
            self.profiles.get_mut(profile.namespace()).and_then(|profiles| profiles.get_mut(profile));
        let Some(published) = published else { return Ok(Some(Vec::new())) };
        let names = vec![profile.name().to_owned()];
        let sites = sites_of(control, profile.namespace(), position, &names).await?;
        if sites.len() > FEW_SITES {
            return Ok(None);
        }
        let checks = ProfileChecks::from([(profile.name().to_owned(), published.newest())]);
        let status = reaches(control, &sites, &checks)
            .into_values()
            .filter_map(|reach| published.status_if_changed(reach));
        Ok(Some(status.map(|status| (profile.clone(), status)).collect()))
    }

    /// Refreshes the presence of one site, and returns its status if that changed.
    pub fn refresh_presence(&mut self, control: &Control, document: &Document) -> Option<Value> {
        self.sites
            .get_mut(document.namespace())?
            .get_mut(document)?
            .status_if_changed(control, document, true)
    }
}

impl TrackedSite {
    /// Returns the site's new status, or `None` if it is unchanged.
    fn status_if_changed(
        &mut self,
        control: &Control,
        document: &Document,
        poll_presence: bool,
    ) -> Option<Value> {
        if self.last_presence.is_some() && !poll_presence {
            return None;
        }
        let now = PresenceSnapshot::now(control, document);
        if self.last_presence.as_ref().is_some_and(|shown| shown.is_equivalent(&now)) {
            return None;
        }
        let status = status(control, &self.resolved, &now);
        self.last_presence = Some(now);
        Some(status)
    }
}

/// Counts the sites of each profile, and returns the profile statuses that changed.
async fn of_profiles(
    control: &Control,
    namespace: &str,
    position: u64,
    profiles: &mut BTreeMap<Document, ProfileStatusSource>,
) -> Result<ComputedStatuses, StatusError> {
    if profiles.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<String> = profiles.keys().map(|document| document.name().to_owned()).collect();
    let sites = sites_of(control, namespace, position, &names).await?;
    let own = control.clone();
    let is_short = sites.len() <= FEW_SITES;
    let checks: ProfileChecks =
        names.into_iter().zip(profiles.values().map(ProfileStatusSource::newest)).collect();
    let count = move || reaches(&own, &sites, &checks);
    let mut reaches = if is_short { count() } else { blocking(count).await? };
    let status = |(document, published): (&Document, &mut ProfileStatusSource)| {
        Some((document.clone(), published.status_if_changed(reaches.remove(document.name())?)?))
    };
    Ok(profiles.iter_mut().filter_map(status).collect())
}
