//! Computes the status of sites.
//!
//! A site's status combines two sources: what the site reports in its `SiteStatus`, and what the serving node computes
//! (desired configuration, matching profiles, presence and conditions). None of it is stored in the `Site` document.
//! Conditions that cannot be determined are `Unknown`.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use driftless_fleet::hubs::capabilities::NodeVersion;
use driftless_fleet::site_reports::{CATCHING_UP, CLUSTER, PULL_TOKEN_EXPIRING, cluster_of};
use driftless_model::encode;
use driftless_model::meta::Condition;
use driftless_model::resources::site::{ServedSiteStatus, SiteConfigIdentity, SiteResolutionCounts};
use serde_json::Value;

use super::masks::{self, MASKED};
use super::presence::{PresenceSnapshot, add_times};
use super::resolved_site::{ResolvedSite, active_hash, condition};
use crate::{Control, SitePresence};

/// Conditions that only the site itself can report.
const SITE_REPORTED_CONDITIONS: [&str; 4] = ["Held", "Inventory", CATCHING_UP, PULL_TOKEN_EXPIRING];

/// Everything that a site's status is rendered from. Most of it is shared with other sites.
pub struct SiteStatusSource {
    pub(crate) site: ResolvedSite,
    presence: PresenceSnapshot,
}

impl SiteStatusSource {
    /// Combines a resolved site with its current presence.
    pub fn now(control: &Control, site: &ResolvedSite) -> Arc<Self> {
        let presence = PresenceSnapshot::now(control, &site.facts.document);
        let mut outcomes = control.0.sites.outcomes.lock().unwrap_or_else(PoisonError::into_inner);
        let outcome = outcomes.intern(Arc::clone(&site.outcome));
        Arc::new(Self { site: ResolvedSite { facts: Arc::clone(&site.facts), outcome }, presence })
    }

    /// Builds the status from the site's own report and the fields that this node computes.
    pub fn to_json(&self) -> Value {
        status(&self.site, &self.presence)
    }

    /// Returns the fields that tables show, which include the current `lastSeen` and `asOf`.
    pub fn for_table(&self, control: &Control) -> ServedSiteStatus {
        let mut status = computed(&self.site, &self.presence);
        let facts = &self.site.facts;
        if let Some(presence) = &mut status.presence {
            add_times(&control.node().presence(facts.document.namespace(), facts.document.name()), presence);
        }
        let active =
            SiteConfigIdentity { config_hash: active_hash(facts).map(str::to_owned), ..Default::default() };
        ServedSiteStatus { active: Some(active), cluster: self.site.cluster(), ..status }
    }

    /// Returns whether the statuses differ only by the passage of time. Renders them only if nothing else decides.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        let (one, two) = (&self.site, &other.site);
        let has_same_presence = self.presence.is_equivalent(&other.presence);
        if has_same_presence && Arc::ptr_eq(&one.outcome, &two.outcome) && one.facts.is_same(&two.facts) {
            return true;
        }
        one.outcome.config_hash == two.outcome.config_hash
            && self.presence.presence.synced == other.presence.presence.synced
            && active_hash(&one.facts) == active_hash(&two.facts)
            && self.to_json() == status(two, if has_same_presence { &self.presence } else { &other.presence })
    }
}

fn status(resolved: &ResolvedSite, shown: &PresenceSnapshot) -> Value {
    // What the site reported is passed on as it is stored, without being decoded.
    let reported = resolved.facts.reported_status().into_owned();
    let cluster = cluster_of(&reported).map(|cluster| (CLUSTER.to_owned(), cluster.clone()));
    let mut status = if let Value::Object(fields) = reported { fields } else { serde_json::Map::new() };
    status.extend(cluster);
    if let Value::Object(computed) = encode(&computed(resolved, shown)) {
        status.extend(computed);
    }
    Value::Object(status)
}

fn computed(resolved: &ResolvedSite, shown: &PresenceSnapshot) -> ServedSiteStatus {
    let (reported, outcome) = (resolved.facts.aliased_status(), &resolved.outcome);
    let versions: BTreeSet<String> = NodeVersion::of_site("", reported).map(|node| node.version).collect();
    ServedSiteStatus {
        presence: Some(shown.to_status()),
        profiles: Some(outcome.profiles.clone()),
        overrides: Some(outcome.overrides.clone()),
        counts: Some(SiteResolutionCounts {
            profiles: outcome.profiles.len(),
            overrides: outcome.overrides.len(),
            ambiguous: outcome.ambiguous.len(),
            denied: outcome.denied.len(),
            ..Default::default()
        }),
        desired: Some(SiteConfigIdentity {
            config_hash: Some(outcome.config_hash.clone()),
            ..Default::default()
        }),
        versions: resolved.facts.report.is_some().then(|| versions.into_iter().collect()),
        conditions: conditions(resolved, shown),
        ..Default::default()
    }
}

fn conditions(resolved: &ResolvedSite, shown: &PresenceSnapshot) -> Vec<Condition> {
    let mut conditions = vec![resolved.resolves(), synced(&shown.presence), resolved.applied_condition()];
    conditions.extend(resolved.outcome.conditions.iter().cloned());
    let masked = masks::message(&resolved.outcome.masks);
    conditions.extend(masked.map(|message| condition(MASKED, "True", "LocalOverride", &message)));
    conditions.extend(SITE_REPORTED_CONDITIONS.iter().filter_map(|kind| resolved.reported(kind)));
    conditions.extend(resolved.healthy().into_iter().chain(resolved.compliant(shown.phase == "Fresh")));
    conditions.extend(resolved.cluster_condition());
    conditions
}

/// Builds the `Synced` condition: whether the site has stored all events that this node has for it.
fn synced(presence: &SitePresence) -> Condition {
    let (status, reason) = match presence.synced {
        Some(true) => ("True", "HoldsEverything"),
        Some(false) => ("False", "Behind"),
        None if presence.hub.is_some() => ("Unknown", "AtOtherHub"),
        None => ("Unknown", "NotHeard"),
    };
    condition("Synced", status, reason, presence.why.as_deref().unwrap_or_default())
}
