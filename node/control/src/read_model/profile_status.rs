//! Computes the status of a profile on the node that serves the request.
//!
//! The status counts the sites that the profile applies to, using their resolved configurations and their own reports.
//! Only the rollout steps are stored in the profile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use driftless_core::name::{Document, Kind};
use driftless_model::meta::Condition;
use driftless_model::resources::internal_profile::ProfileLifecycleView;
use driftless_model::resources::profile_status::ServedProfileStatus;
use driftless_model::resources::view::ResourceView;
use driftless_model::v1::change_state::{ChangeState, ChangeStateCounts};
use driftless_model::{decode, encode};
use serde_json::Value;

use super::masks::MASKED;
use super::resolved_site::{DOCUMENT_DAMAGED, ResolvedSite, condition};
use crate::Control;
use crate::change_state::{ChangeCheck, SiteDelivery, SiteObservation};

/// Maximum number of paths or sites that a condition names.
const NAMED_MAX: usize = 5;

/// Site counts of each profile, by profile name.
pub type ProfileReaches = BTreeMap<String, ProfileReach>;

/// The check of each profile's newest content, by profile name.
pub type ProfileChecks = BTreeMap<String, Arc<ChangeCheck>>;

/// The fields of a profile that its status depends on, and the site counts last published.
pub struct ProfileStatusSource {
    /// The newest content, against which sites are counted.
    newest: Arc<ChangeCheck>,
    lifecycle: Option<String>,
    /// The stored `status`, in which hubs record rollout steps.
    stored: ServedProfileStatus,
    /// Site counts in the last published status.
    last_reach: Option<ProfileReach>,
}

impl ProfileStatusSource {
    /// Extracts the relevant fields from a `Profile` resource.
    pub fn of(document: &Document, profile: &Value) -> Self {
        let ResourceView::<ProfileLifecycleView, ServedProfileStatus> { spec, status, .. } = decode(profile);
        Self {
            newest: Arc::new(ChangeCheck::of_newest(document.clone(), profile)),
            lifecycle: spec.lifecycle,
            stored: status,
            last_reach: None,
        }
    }

    /// Returns the check of the profile's newest content.
    pub fn newest(&self) -> Arc<ChangeCheck> {
        Arc::clone(&self.newest)
    }

    /// Records `reach` and returns the new status, or `None` if the counts are unchanged.
    pub fn status_if_changed(&mut self, reach: ProfileReach) -> Option<Value> {
        let status = (self.last_reach.as_ref() != Some(&reach)).then(|| reach.status(self));
        self.last_reach = Some(reach);
        status
    }
}

/// Counts of the sites that a profile applies to, by state, with sample details for its conditions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProfileReach {
    matched: u64,
    /// The matched sites by their state with respect to the newest content.
    states: ChangeStateCounts,
    /// Sites at which another object of equal priority sets other values at a path of this profile.
    ambiguous: u64,
    /// Sites at which an override writes to a path that this profile enforces.
    denied: u64,
    /// Sites whose local override hides a value of this profile.
    masked: u64,
    /// Sites that do not resolve, or could not apply their desired configuration.
    failed: u64,
    /// Disconnected sites that were last seen at least 5 seconds ago, whose reports may be outdated.
    stale: u64,
    /// Name of a damaged document that makes it unknown whether some site matches or has applied the profile.
    damaged: Option<String>,
    /// Ambiguous paths, and the objects that set them.
    ambiguities: BTreeSet<String>,
    denials: BTreeSet<String>,
    masks: BTreeSet<String>,
    failures: BTreeSet<String>,
}

/// Counts, for each of `profiles`, the sites that it applies to.
pub fn reaches(control: &Control, sites: &[Arc<ResolvedSite>], profiles: &ProfileChecks) -> ProfileReaches {
    let now_ms = control.now_ms();
    let mut reaches: ProfileReaches =
        profiles.keys().map(|name| (name.clone(), ProfileReach::default())).collect();
    for site in sites {
        let is_stale = || {
            let document = &site.facts.document;
            let presence = control.node().presence(document.namespace(), document.name());
            presence.phase(now_ms) != "Fresh"
        };
        count(&mut reaches, profiles, site, is_stale);
    }
    reaches
}

fn count(
    reaches: &mut ProfileReaches,
    checks: &ProfileChecks,
    site: &ResolvedSite,
    is_stale: impl FnOnce() -> bool,
) {
    let outcome = &site.outcome;
    let name = site.facts.document.name();
    if let Some(first) = outcome.damaged.first() {
        for (profile, reach) in reaches {
            let is_matched = outcome.profiles.contains(profile);
            let is_damaged =
                outcome.damaged.iter().any(|found| found.kind() == Kind::Profile && found.name() == profile);
            reach.matched += u64::from(is_matched);
            if is_matched || is_damaged || outcome.has_unknown_labels() {
                reach.damaged.get_or_insert_with(|| first.to_string());
            }
        }
        return;
    }
    let matched: Vec<&String> =
        outcome.profiles.iter().filter(|profile| reaches.contains_key(*profile)).collect();
    // An invalid profile matches no site, and fails every site that it might apply to.
    let at_fault = outcome.at_fault.as_ref().filter(|profile| !outcome.profiles.contains(profile));
    let at_fault = at_fault.filter(|profile| reaches.contains_key(*profile));
    if matched.is_empty() && at_fault.is_none() {
        return;
    }
    let observed = SiteObservation::of(site);
    let is_stale = is_stale();
    let failure = site.failure();
    for profile in matched.iter().copied().chain(at_fault) {
        let Some((reach, newest)) = reaches.get_mut(profile).zip(checks.get(profile)) else { continue };
        if at_fault != Some(profile) {
            reach.matched += 1;
            reach.states.add(newest.state_at(&observed, SiteDelivery::from_presence(!is_stale)));
            reach.stale += u64::from(is_stale);
        }
        if let Some(why) = &failure {
            reach.failed += 1;
            note(&mut reach.failures, || format!("{name}: {why}"));
        }
    }
    let mut ambiguous = BTreeSet::new();
    for ambiguity in &outcome.ambiguous {
        for profile in ambiguity.objects.iter().filter_map(|object| object.strip_prefix("profile/")) {
            let Some(reach) = reaches.get_mut(profile) else { continue };
            note(&mut reach.ambiguities, || format!("{} ({})", ambiguity.path, ambiguity.objects.join(", ")));
            reach.ambiguous += u64::from(ambiguous.insert(profile));
        }
    }
    let mut masked = BTreeSet::new();
    for mask in &outcome.masks {
        let Some(reach) = mask.object.strip_prefix("profile/").and_then(|profile| reaches.get_mut(profile))
        else {
            continue;
        };
        note(&mut reach.masks, || format!("{} by override/{name}.local", mask.path));
        reach.masked += u64::from(masked.insert(&mask.object));
    }
    let mut denied = BTreeSet::new();
    for denial in &outcome.denied {
        let Some(profile) = denial.profile.as_deref() else { continue };
        let Some(reach) = reaches.get_mut(profile) else { continue };
        note(&mut reach.denials, || format!("{} at {}", denial.path, denial.object));
        reach.denied += u64::from(denied.insert(profile));
    }
}

/// Inserts a message, keeping only the first `NAMED_MAX` in lexicographic order.
fn note(notes: &mut BTreeSet<String>, what: impl FnOnce() -> String) {
    notes.insert(what());
    if notes.len() > NAMED_MAX {
        notes.pop_last();
    }
}

impl ProfileReach {
    /// Returns the status of a profile.
    pub fn status(&self, profile: &ProfileStatusSource) -> Value {
        let conditions = [
            self.matches(profile.lifecycle.as_deref()),
            self.is_applied(&profile.newest),
            count_condition("Ambiguous", self.ambiguous, &self.ambiguities, "EqualPriority"),
            count_condition("Denied", self.denied, &self.denials, "WriteDenied"),
            count_condition("Failed", self.failed, &self.failures, "SitesFailed"),
        ];
        let masked =
            (self.masked > 0).then(|| count_condition(MASKED, self.masked, &self.masks, "LocalOverride"));
        encode(&ServedProfileStatus {
            revision: profile.newest.newest_revision().map(str::to_owned),
            matched: Some(self.matched),
            applied: Some(self.applied()),
            ambiguous: Some(self.ambiguous),
            denied: Some(self.denied),
            failed: Some(self.failed),
            stale: Some(self.stale),
            conditions: conditions.into_iter().chain(masked).collect(),
            moves: profile.stored.moves.clone(),
            since: profile.stored.since.clone(),
            base: profile.stored.base.clone(),
            ..Default::default()
        })
    }

    fn matches(&self, lifecycle: Option<&str>) -> Condition {
        let sites = format!("it applies to {} sites", self.matched);
        match (self.matched, lifecycle) {
            (0, Some(lifecycle @ ("Draft" | "Archived"))) => {
                condition("Matched", "False", lifecycle, "only what is Published applies to sites")
            }
            (0, _) if self.damaged.is_some() => condition("Matched", "Unknown", DOCUMENT_DAMAGED, ""),
            (0, _) => {
                condition("Matched", "False", "NothingMatched", "it applies to no site; why-not says why")
            }
            _ => condition("Matched", "True", "SitesMatched", &sites),
        }
    }

    fn applied(&self) -> u64 {
        self.states.sum(ChangeState::is_taken_up) as u64
    }

    /// Returns the condition `Applied`, which is true once every site reports the newest content and its rollout is over.
    fn is_applied(&self, newest: &ChangeCheck) -> Condition {
        let (applied, matched) = (self.applied(), self.matched);
        let sites =
            format!("{applied} of {matched} sites have the newest revision{}", self.states.exceptions());
        if let Some(obstacle) = newest.obstacle(&self.states) {
            return condition(
                "Applied",
                "False",
                obstacle.reason.as_str(),
                &format!("{sites}; {}", obstacle.message),
            );
        }
        if let Some(document) = self.damaged.as_ref().filter(|_| self.failed == 0) {
            let message =
                format!("{sites}; others are unknown, because {document} is damaged in this node's store");
            return condition("Applied", "Unknown", DOCUMENT_DAMAGED, &message);
        }
        match (self.matched, self.failed) {
            (0, _) => condition("Applied", "Unknown", "NothingMatched", ""),
            _ if matched == applied => condition(
                "Applied",
                "True",
                "Applied",
                &format!("{applied} of {matched} sites run what they should"),
            ),
            (_, 0) => condition("Applied", "False", "Pending", &sites),
            _ => condition("Applied", "False", "SitesFailed", &sites),
        }
    }
}

/// Builds a condition that is true if `sites` is non-zero, with `notes` in its message.
fn count_condition(kind: &str, sites: u64, notes: &BTreeSet<String>, reason: &str) -> Condition {
    let listed: Vec<&str> = notes.iter().map(String::as_str).collect();
    match sites {
        0 => condition(kind, "False", "None", ""),
        1 => condition(kind, "True", reason, &format!("1 site: {}", listed.join("; "))),
        _ => condition(kind, "True", reason, &format!("{sites} sites: {}", listed.join("; "))),
    }
}
