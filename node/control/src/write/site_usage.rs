//! A cheap upper bound for the site limit: a write changes at most the sites that use its document.

use driftless_core::name::Kind;
use driftless_model::decode;
use driftless_model::meta::RawResource;
use serde::Deserialize;
use serde_json::Value;

use super::plan::WritePlan;
use crate::read_model::resolved_sites::SiteUsage;

/// Returns whether a plan is within its limits even if every site that uses the document changes.
pub(super) fn allow_all_users(plan: &WritePlan, usage: SiteUsage) -> bool {
    plan.limits.allowed(usage.total).is_none_or(|allowed| usage.sites <= allowed)
        && affects_only_users_at(plan, usage.position)
}

/// Returns whether a plan can affect only sites that used the document at a log position.
fn affects_only_users_at(plan: &WritePlan, position: u64) -> bool {
    let is_profile = plan.document().kind() == Kind::Profile;
    let Some(before) = &plan.before else { return !is_profile };
    let targeting = |profile: &Value| decode::<ProfileTargeting>(RawResource::new(profile).spec());
    before.version <= position
        && (!is_profile
            || plan.resource().is_none_or(|after| targeting(after) == targeting(&before.resource)))
}

/// The fields of a profile's spec that decide which sites use it. They are only compared.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
struct ProfileTargeting {
    selector: Value,
    lifecycle: Value,
    revision: Value,
    rollout: Value,
}
