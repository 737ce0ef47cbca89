//! Finds the sites that a change may affect, and resolves them.
//!
//! | change | affects |
//! | --- | --- |
//! | a site, or a fact in its report | that site |
//! | a profile, apart from its selector and lifecycle | the sites that it applied to |
//! | another change of a profile or an override | the sites that it may select by their labels |
//! | the catalog | all sites |
//!
//! Sites that resolve alike share one outcome, and so cost one resolution.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::Document;
use driftless_core::resolve::ResolutionKey;
use driftless_fleet::inputs::{AffectedSites, NamespaceInputs, SiteFacts, SitesFacts};

use super::{FEW_SITES, NamespaceSites, ResolvedSiteMap};
use crate::read_model::resolved_site::{ResolutionSummary, ResolvedSite};
use crate::threads::Threads;

/// Input for one incremental update of a namespace's resolved sites.
pub(super) struct SitesUpdate {
    known: ResolvedSiteMap,
    old_inputs: Arc<NamespaceInputs>,
    new_inputs: Arc<NamespaceInputs>,
    facts: SitesFacts,
    /// Damaged documents of the namespace, which are missing from `new_inputs` and `facts`.
    damaged: BTreeSet<Document>,
    /// Profiles, overrides and catalog documents that changed.
    objects: Vec<Document>,
    /// Whether every changed object still selects the same sites. If so, sites that shared a resolution still share
    /// one.
    keeps_sites: bool,
    /// The sites that may be affected; `None` for all.
    sites: Option<BTreeSet<Document>>,
}

impl SitesUpdate {
    /// Plans an update. `changed` lists the sites whose own documents changed; `None` means that any may have.
    pub(super) fn new(
        known: &NamespaceSites,
        now: Arc<NamespaceInputs>,
        facts: SitesFacts,
        changed: Option<BTreeSet<Document>>,
    ) -> Self {
        let then = Arc::clone(known.desired.as_ref().unwrap_or(&now));
        let objects = if Arc::ptr_eq(&then, &now) { vec![] } else { now.changed_since(&then) };
        let keeps_sites = objects.iter().all(|object| now.keeps_sites(&then, object));
        let mut sites = changed.filter(|_| keeps_sites);
        if let Some(sites) = sites.as_mut().filter(|_| !objects.is_empty()) {
            sites.extend(known.reached_by(objects.iter().map(Document::name)).chain(&known.failed).cloned());
        }
        Self {
            known: Arc::clone(&known.sites),
            old_inputs: then,
            new_inputs: now,
            facts,
            damaged: known.damaged.clone(),
            objects,
            keeps_sites,
            sites,
        }
    }

    /// Returns the number of sites that the update must check.
    pub(super) fn sites(&self) -> usize {
        self.sites.as_ref().map_or(self.facts.len().max(self.known.len()), BTreeSet::len)
    }

    /// Re-resolves the affected sites. A deleted site is returned with `None`.
    pub(super) fn run(self, threads: &Threads) -> Vec<(Document, Option<Arc<ResolvedSite>>)> {
        let sites: Vec<&Document> = match &self.sites {
            Some(sites) => sites.iter().collect(),
            None => self
                .facts
                .keys()
                .chain(self.known.keys().filter(|site| !self.facts.contains_key(*site)))
                .collect(),
        };
        let reaches = AffectedSites::of(&self.old_inputs, &self.new_inputs, &self.objects);
        // Built lazily, because most site reports require no resolution and hence no selector matching.
        let many = std::sync::OnceLock::new();
        let is_short = sites.len() <= FEW_SITES;
        let parts = threads.spread(&sites, |sites| {
            let mut alike = BTreeMap::new();
            // New summaries, keyed by the address of the shared summary that each replaces.
            let mut replaced: BTreeMap<*const ResolutionSummary, Arc<ResolutionSummary>> = BTreeMap::new();
            let mut resolve = |facts, known: Option<&Arc<ResolvedSite>>| {
                let before = known.filter(|_| self.keeps_sites).map(|known| Arc::as_ptr(&known.outcome));
                if let Some(outcome) = before.and_then(|before| replaced.get(&before)) {
                    return Arc::clone(outcome);
                }
                let inputs = match known
                    .filter(|known| is_short && self.keeps_sites && known.outcome.failed.is_none())
                {
                    // The site's profiles are already known, so only their selectors need evaluating.
                    Some(known) => {
                        let mut inputs = self.new_inputs.inputs(facts);
                        inputs
                            .profiles
                            .retain(|profile| known.outcome.profiles.iter().any(|name| name == profile.name));
                        inputs
                    }
                    None => many.get_or_init(|| self.new_inputs.of_many()).inputs(facts),
                };
                let Some(likeness) = ResolutionKey::of(&inputs) else {
                    return Arc::new(ResolutionSummary::of(&inputs));
                };
                let outcome =
                    alike.entry(likeness).or_insert_with(|| Arc::new(ResolutionSummary::of(&inputs)));
                replaced.extend(before.map(|before| (before, Arc::clone(outcome))));
                Arc::clone(outcome)
            };
            let mut updated = vec![];
            for site in sites.iter().copied() {
                let Some(facts) = self.facts.get(site) else {
                    updated.push((site.clone(), None));
                    continue;
                };
                let known = self.known.get(site).filter(|known| is_alike(&known.facts, facts));
                let outcome = match known {
                    Some(known) if !self.is_affected(known, &reaches) => {
                        if Arc::ptr_eq(&known.facts, facts) {
                            continue;
                        }
                        Arc::clone(&known.outcome)
                    }
                    _ => resolve(facts, known).unless_damaged(site, &self.damaged),
                };
                updated
                    .push((site.clone(), Some(Arc::new(ResolvedSite { facts: Arc::clone(facts), outcome }))));
            }
            updated
        });
        parts.into_iter().flatten().collect()
    }

    /// Returns whether a changed object may affect a site.
    fn is_affected(&self, site: &ResolvedSite, reaches: &AffectedSites<'_>) -> bool {
        if self.keeps_sites && site.outcome.failed.is_none() {
            return self
                .objects
                .iter()
                .any(|object| site.outcome.profiles.iter().any(|name| name == object.name()));
        }
        reaches.include(&self.new_inputs.bare(&site.facts))
    }
}

fn is_alike(one: &Arc<SiteFacts>, other: &Arc<SiteFacts>) -> bool {
    Arc::ptr_eq(one, other) || one.resolves_like(other)
}
