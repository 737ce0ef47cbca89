//! Counts the sites of each profile by difference: a site that changes is subtracted in its old state, and added in its
//! new one. Only a new version of the profile itself requires counting all of its sites.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::Document;

use super::presence::is_fresh;
use super::profile_status::{ProfileReach, ProfileStatusSource};
use super::resolved_site::ResolvedSite;
use crate::Control;
use crate::change_state::SiteObservation;

/// The counts of the profiles of one namespace that clients have read.
#[derive(Default)]
pub(super) struct ProfileCounters {
    by_profile: BTreeMap<String, (Arc<ProfileStatusSource>, ProfileReach)>,
    /// The sites that are counted as connected.
    fresh: BTreeSet<Document>,
}

impl ProfileCounters {
    /// Returns the counts of a version of a profile, if it has been counted.
    pub(super) fn of(&self, profile: &Arc<ProfileStatusSource>) -> Option<&ProfileReach> {
        let (counted, reach) = self.by_profile.get(profile.document.name())?;
        Arc::ptr_eq(counted, profile).then_some(reach)
    }

    /// Counts a version of a profile from scratch. `sites` must include each site that it concerns, once.
    pub(super) fn start<'a>(
        &mut self,
        profile: &Arc<ProfileStatusSource>,
        sites: impl Iterator<Item = &'a Arc<ResolvedSite>>,
    ) {
        let mut reach = ProfileReach::default();
        for site in sites {
            reach.count(profile, &SiteObservation::of(site), self.fresh.contains(&site.facts.document), 1);
        }
        self.by_profile.insert(profile.document.name().to_owned(), (Arc::clone(profile), reach));
    }

    pub(super) fn forget(&mut self, profile: &str) {
        self.by_profile.remove(profile);
    }

    /// Returns whether a site is counted with another presence than it now has.
    pub(super) fn is_outdated(&self, control: &Control, site: &Document) -> bool {
        self.fresh.contains(site) != is_fresh(control, site)
    }

    /// Adds a site with its current presence.
    pub(super) fn add(&mut self, control: &Control, site: &ResolvedSite) {
        let is_fresh = is_fresh(control, &site.facts.document);
        self.fresh.extend(is_fresh.then(|| site.facts.document.clone()));
        self.count(site, is_fresh, 1);
    }

    /// Subtracts a site that was added in this state.
    pub(super) fn subtract(&mut self, site: &ResolvedSite) {
        let was_fresh = self.fresh.remove(&site.facts.document);
        self.count(site, was_fresh, -1);
    }

    fn count(&mut self, site: &ResolvedSite, is_fresh: bool, step: isize) {
        if self.by_profile.is_empty() {
            return;
        }
        let observed = SiteObservation::of(site);
        if !site.outcome.damaged.is_empty() {
            return self
                .by_profile
                .values_mut()
                .for_each(|(profile, reach)| reach.count(profile, &observed, is_fresh, step));
        }
        for name in site.outcome.concerned_profiles() {
            if let Some((profile, reach)) = self.by_profile.get_mut(name) {
                reach.count(profile, &observed, is_fresh, step);
            }
        }
    }
}
