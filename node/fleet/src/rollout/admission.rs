//! The edge's part in rollouts: recording which rollout targets its site has activated.

use std::collections::{BTreeMap, BTreeSet};

use driftless_core::name::Kind;
use driftless_core::resolve::Resolution;
use driftless_core::resolve::moves::RolloutMoveState;
use driftless_model::decode;
use driftless_model::v1::active::{ActiveApp, ActiveProfile};
use serde::Deserialize;
use serde_json::Value;

use crate::inputs::{NamespaceInputs, SiteFacts};

/// Number of recent activations kept in a site's status even if this node cannot see their rollout steps.
///
/// The step's profile may select the site again, or another node of the site may be further ahead.
const UNSEEN_MAX: u64 = 16;

/// The effect of rollouts on one resolution of a site: newly activated targets, and rolled-back ones.
#[derive(Debug, Clone, Default)]
pub struct RolloutAdmission {
    /// The new value of [`TAKEN_UP`](crate::site_reports::TAKEN_UP), if the resolution has a new target. The edge
    /// writes it before it applies the resolution.
    pub taken_up: Option<BTreeMap<String, u64>>,
    /// Kind, name and target of each rollout step that has been undone.
    undone: Vec<(Kind, String, String)>,
}

impl RolloutAdmission {
    /// Evaluates the rollout steps of the objects that may affect a site.
    pub fn of(inputs: &NamespaceInputs, site: &SiteFacts, resolution: &Resolution) -> Self {
        let mut taken_up = site.taken_up().clone();
        let next = taken_up.values().max().map_or(1, |last| last.saturating_add(1));
        let mut seen = BTreeSet::new();
        let mut undone = vec![];
        for (kind, name, moves) in inputs.moving() {
            for found in moves.counting() {
                seen.insert(&found.id);
                let is_used = kind == Kind::Profile
                    || resolution.failed.is_some()
                    || decode::<ActiveApp>(&resolution.apps[name]).channel.as_ref() == Some(&found.slot);
                if found.state == RolloutMoveState::Undo {
                    undone.push((kind, name.to_owned(), found.to.clone()));
                } else if is_used && site.admitted(moves, &found.slot).is_some_and(|run| run.id == found.id) {
                    taken_up.entry(found.id.clone()).or_insert(next);
                }
            }
        }
        let is_new = taken_up != *site.taken_up();
        taken_up.retain(|id, order| seen.contains(id) || next - *order < UNSEEN_MAX);
        Self { taken_up: is_new.then_some(taken_up), undone }
    }

    /// Returns whether changing from `active` to `desired` rolls back the target of an undone rollout.
    pub fn undoes(&self, active: &Value, desired: &Value) -> bool {
        if self.undone.is_empty() {
            return false;
        }
        let [active, desired] = [active, desired].map(decode::<ConfigVersionsView>);
        self.undone.iter().any(|(kind, name, to)| {
            let runs = |config: &ConfigVersionsView| match kind {
                Kind::App => config.apps.get(name).is_some_and(|run| run.version == *to),
                _ => config.profiles.iter().any(|run| run.name == *name && run.revision == *to),
            };
            runs(&active) && !runs(&desired)
        })
    }
}

/// The versions and revisions in a site configuration or a desired cluster state, without the values of either.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ConfigVersionsView {
    apps: BTreeMap<String, AppVersionView>,
    profiles: Vec<ActiveProfile>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AppVersionView {
    version: String,
}
