//! Finds the sites that a change may affect, and resolves them.
//!
//! | change | affects |
//! | --- | --- |
//! | a site, one of its overrides, or a fact in its report | that site |
//! | a profile, apart from its selector and lifecycle | the sites that it applied to |
//! | another change of a profile or an override | the sites that it may select by their labels |
//! | the catalog | all sites |
//!
//! Sites that resolve alike share one outcome, and so cost one resolution.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_core::resolve::ResolutionKey;
use driftless_fleet::inputs::{AffectedSites, NamespaceInputs, SiteFacts, SitesFacts};

use super::resolved_site::{ResolutionSummary, ResolvedSite, ResolvedSiteMap};
use crate::threads::Threads;

/// Input for one incremental update of a namespace's resolved sites.
pub(super) struct SitesUpdate {
    known: ResolvedSiteMap,
    old_inputs: Arc<NamespaceInputs>,
    new_inputs: Arc<NamespaceInputs>,
    facts: SitesFacts,
    /// Damaged documents of the namespace, which are missing from `new_inputs` and `facts`.
    pub(super) damaged: BTreeSet<Document>,
    /// Profiles, selector overrides and catalog documents that changed.
    pub(super) objects: Vec<Document>,
    /// Sites whose known resolution is of no use, as after a change to one of their own overrides.
    invalid: BTreeSet<Document>,
    /// Whether every changed object still selects the same sites. If so, sites that shared a resolution still share
    /// one.
    keeps_sites: bool,
    /// The sites that may be affected; `None` for all.
    sites: Option<BTreeSet<Document>>,
}

impl SitesUpdate {
    /// Plans an update that checks every site. `then` are the inputs of the `known` resolutions, if they were kept.
    pub(super) fn new(
        known: ResolvedSiteMap,
        then: Option<Arc<NamespaceInputs>>,
        now: Arc<NamespaceInputs>,
        facts: SitesFacts,
    ) -> Self {
        let mut invalid = if then.is_some() { BTreeSet::new() } else { known.keys().cloned().collect() };
        let then = then.unwrap_or_else(|| Arc::clone(&now));
        let mut objects = now.changed_since(&then);
        objects.retain(|object| {
            let site = object.owner().filter(|_| object.kind() == Kind::Override);
            invalid.extend(site.and_then(|site| Document::new(Kind::Site, object.namespace(), site).ok()));
            site.is_none()
        });
        let keeps_sites = objects.iter().all(|object| now.keeps_sites(&then, object));
        let damaged = BTreeSet::new();
        Self {
            known,
            old_inputs: then,
            new_inputs: now,
            facts,
            damaged,
            objects,
            invalid,
            keeps_sites,
            sites: None,
        }
    }

    /// Restricts the update, if the changed objects allow it, to the sites whose own documents have `changed` and those
    /// that each changed profile `concerned` before.
    pub(super) fn restrict<'a, I: Iterator<Item = &'a Document>>(
        &mut self,
        mut changed: BTreeSet<Document>,
        concerned: impl Fn(&str) -> I,
    ) {
        if self.keeps_sites {
            changed.extend(self.objects.iter().flat_map(|profile| concerned(profile.name())).cloned());
            changed.extend(self.invalid.iter().cloned());
            self.sites = Some(changed);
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
        let parts = threads.spread(&sites, |sites| {
            let mut alike = BTreeMap::new();
            // New summaries, keyed by the address of the shared summary that each replaces.
            let mut replaced: BTreeMap<*const ResolutionSummary, Arc<ResolutionSummary>> = BTreeMap::new();
            let mut resolve = |facts, known: Option<&Arc<ResolvedSite>>| {
                let before = known.filter(|_| self.keeps_sites).map(|known| Arc::as_ptr(&known.outcome));
                if let Some(outcome) = before.and_then(|before| replaced.get(&before)) {
                    return Arc::clone(outcome);
                }
                let inputs = match known.filter(|known| self.keeps_sites && known.outcome.failed.is_none()) {
                    // The site's profiles are already known, so only their selectors need evaluating.
                    Some(known) => self.new_inputs.inputs_among(facts, &known.outcome.profiles),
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
                let known = self
                    .known
                    .get(site)
                    .filter(|known| !self.invalid.contains(site) && is_alike(&known.facts, facts));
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
