//! The kind `Rollout`, which moves the sites of a profile or an app channel to a new revision or version in waves.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::UnknownFields;
use crate::meta::{Condition, Resource};

/// Annotation with the reason for a rollout, under the name that Kubernetes uses.
pub const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";
/// Annotation with the comma-separated names of rollouts of the same subject that a new one aborts instead of waiting for.
pub const REPLACES: &str = "driftless.dev/replaces";
/// Annotation with the name of the rollout that a new one repeats. Its target may already be the base.
pub const RETRY_OF: &str = "driftless.dev/retry-of";

/// A `Rollout` with its spec and status.
pub type RolloutResource = Resource<RolloutResourceSpec, RolloutStatus>;

/// The subject, the pace and the desired state of a rollout.
///
/// Unset fields are not serialized, so a partial spec also serves as a JSON merge patch.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutResourceSpec {
    /// The profile or app to roll out. Required, and immutable after the start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<RolloutSubject>,
    /// The name of the hub that advances the rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<String>,
    /// The name of the coordinator before the last takeover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_coordinator: Option<String>,
    /// The time without the coordinator after which another hub takes over, such as `10m`; never if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub takeover_after: Option<String>,
    /// The time within which a connected site must run the target, such as `10m`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress_deadline: Option<String>,
    /// The time within which an edge must confirm the change or else revert it, such as `5m`; never if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirm_within: Option<String>,
    /// The label selector for the sites that the rollout may change; all sites if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// The waves, in order. An implicit last wave covers the sites that they leave out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waves: Vec<RolloutWave>,
    /// The limit on failed sites; none may fail if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub budget: Option<RolloutFailureBudget>,
    /// The limits on simultaneously unavailable sites.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disruption_budgets: Vec<RolloutDisruptionBudget>,
    /// The treatment of offline sites, which by default catch up later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offline_policy: Option<RolloutOfflinePolicy>,
    /// The action when the failure budget is exceeded; a pause if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<RolloutFailurePolicy>,
    /// The state that an operator has requested; `Run` if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<RolloutDesiredState>,
    /// The last wave that needs no more soak time or approval, or `All` to finish at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promoted: Option<String>,
    /// The operator's reason for starting although too few hubs store the target's content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_under_replicated: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The profile or app channel that a rollout changes, and its target.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutSubject {
    /// The kind of the resource.
    pub kind: RolloutSubjectKind,
    /// The name of the resource, in the rollout's namespace.
    pub name: String,
    /// The channel of an app.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// The target version of an app.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The target revision of a profile; its newest if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_revision: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One stage of a rollout, whose sites must be healthy before the next begins.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutWave {
    /// The name, unique within the rollout.
    pub name: String,
    /// The label selector for the wave's sites; all remaining sites if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<Value>,
    /// Whether the wave takes all remaining sites, which is the same as having no selector.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub match_rest: bool,
    /// The cumulative number of sites at the end of the wave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub up_to: Option<CountOrPercent>,
    /// The number of sites that update at a time; all if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrent: Option<CountOrPercent>,
    /// The time for which the sites must stay healthy, such as `1h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soak: Option<String>,
    /// The approval that the next wave needs; none if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval: Option<WaveApproval>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The limit on failed sites, above which a rollout stops.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutFailureBudget {
    /// The number of admitted sites that may fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_failed: Option<CountOrPercent>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A limit on the unavailable sites in each group, like a Kubernetes `PodDisruptionBudget`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutDisruptionBudget {
    /// The label keys whose values define the groups.
    pub group_by: Vec<String>,
    /// The minimum number of available sites in each group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_available: Option<CountOrPercent>,
    /// The maximum number of unavailable sites in each group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<CountOrPercent>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// An absolute or relative number of sites, like Kubernetes' `IntOrString`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum CountOrPercent {
    /// An absolute number.
    Count(u64),
    /// A percentage with its sign, such as `10%`.
    Percent(String),
    /// A value that this release does not know.
    Other(Value),
}

impl CountOrPercent {
    /// Creates a percentage.
    pub fn percent(percent: u8) -> Self {
        Self::Percent(format!("{percent}%"))
    }
}

/// The stored state of a rollout, which hubs write. Site counts are in [`crate::v1::rollouts::RolloutProgress`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutStatus {
    /// The phase at the time of the last write.
    pub phase: RolloutStatusPhase,
    /// The identifier that links the rollout to its steps in the subject; empty before the start.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The position among the rollouts of the subject.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The base revision or version; empty before the start.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub from: String,
    /// The target revision or version; empty before the start.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub to: String,
    /// The name of the last wave that was reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wave: Option<String>,
    /// The time of the start, in RFC 3339; empty before it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub started_at: String,
    /// The time at which the target became the base, in RFC 3339; empty before it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub finished_at: String,
    /// The time of the rollback, in RFC 3339; empty if there was none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub undone_at: String,
    /// The reason why the coordinator stopped the rollout; empty if it did not.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failure: String,
    /// Whether two hubs coordinated the rollout during a partition.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub coordinated_apart: bool,
    /// The condition `Finished`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

open_enum! {
    /// The lifecycle phase of a rollout.
    pub enum RolloutStatusPhase {
        /// The rollout has not begun.
        Pending,
        /// The coordinator is admitting sites.
        Running,
        /// Paused by an operator, or because the failure budget was exceeded.
        Paused,
        /// Stalled by a concurrent rollout or a change of the base.
        Blocked,
        /// The target has become the base.
        Finished,
        /// Ended early, with each site keeping what it was running.
        Aborted,
        /// Rolled back to the base.
        Undone,
        /// Ended by a later change to the subject, or by its deletion.
        Superseded,
    }
}

open_enum! {
    /// The state that an operator requests for a rollout.
    pub enum RolloutDesiredState {
        /// Admit sites wave by wave.
        Run,
        /// Admit no further sites until the rollout is resumed.
        Pause,
        /// End the rollout, and leave each site as it is.
        Abort,
        /// Return all sites to the base.
        Undo,
    }
}

open_enum! {
    /// The kind of resource that a rollout changes.
    pub enum RolloutSubjectKind {
        /// A profile, which moves to another revision.
        Profile,
        /// An app, one of whose channels moves to another version.
        App,
    }
}

open_enum! {
    /// The action when the failure budget of a rollout is exceeded.
    pub enum RolloutFailurePolicy {
        /// Pause the rollout.
        Pause,
        /// Undo the rollout.
        Rollback,
    }
}

open_enum! {
    /// The treatment of offline sites in a wave.
    pub enum RolloutOfflinePolicy {
        /// The wave completes without them, and they catch up later.
        SkipAndCatchUp,
        /// The wave waits for them.
        Wait,
    }
}

open_enum! {
    /// The approval that a rollout needs after a wave.
    pub enum WaveApproval {
        /// The next wave begins after the soak time.
        Automatic,
        /// An operator must promote the wave.
        Manual,
    }
}

impl RolloutStatusPhase {
    /// Returns whether the rollout has begun and has not ended.
    pub fn is_in_progress(&self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Blocked)
    }

    /// Returns whether the rollout is pending or in progress.
    pub fn is_open(&self) -> bool {
        *self == Self::Pending || self.is_in_progress()
    }
}

/// Formats the subject as the command line names it, such as `profile/base`.
impl fmt::Display for RolloutSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.as_str().to_lowercase(), self.name)
    }
}

/// The spec of a `Rollout` as undecoded JSON, for admission. Decoding would hide a field of the wrong type from the
/// schema, which is checked later.
#[derive(Debug, Clone, Copy)]
pub struct RawRolloutSpec<'a>(&'a Value);

impl<'a> RawRolloutSpec<'a> {
    /// Borrows a spec.
    pub fn new(spec: &'a Value) -> Self {
        Self(spec)
    }

    /// Returns the name of the coordinating hub, whatever its JSON type; null if there is none.
    pub fn coordinator(self) -> &'a Value {
        &self.0["coordinator"]
    }

    /// Returns the first field that is immutable once the rollout has started, and that differs in `next`.
    pub fn changed_immutable_field(self, next: &Value) -> Option<&'static str> {
        ["subject", "selector"].into_iter().find(|field| self.0[field] != next[field])
    }

    /// Completes the spec that replaces this one: it records a replaced coordinator, and keeps `state` if omitted.
    pub fn carry_over_to(self, next: &mut Value) {
        let is_handed_over = self.coordinator() != RawRolloutSpec::new(next).coordinator();
        let next = crate::meta::as_object(next);
        if is_handed_over {
            next.insert("previousCoordinator".to_owned(), self.coordinator().clone());
        }
        // Applying a manifest without `state` must not resume a stopped rollout.
        if let Some(state) = self.0.get("state") {
            next.entry("state").or_insert_with(|| state.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{decode, encode};

    #[test]
    fn a_partial_spec_encodes_only_its_own_fields() {
        for max_failed in [json!(2), json!("10%"), json!(-0.5)] {
            let json = json!({"state": "Run", "budget": {"maxFailed": max_failed}});
            assert_eq!(encode(&decode::<RolloutResourceSpec>(&json)), json);
        }
    }
}
