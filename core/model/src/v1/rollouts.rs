//! `GET /v1/rollouts`: the live progress of a rollout, computed from site reports.

use serde::{Deserialize, Serialize};

use crate::UnknownFields;
use crate::request::{ApiRequest, RequestPath};
use crate::resources::rollout::{RolloutStatusPhase, RolloutSubject};

/// `GET /v1/rollouts/{namespace}/{name}`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RolloutProgressRequest {
    /// The namespace of the rollout.
    pub namespace: String,
    /// The name of the rollout.
    pub name: String,
}

impl ApiRequest for RolloutProgressRequest {
    type Response = RolloutProgress;

    fn path(&self) -> RequestPath {
        RequestPath::new("/v1/rollouts").segment(&self.namespace).segment(&self.name)
    }
}

/// The progress of a rollout at the time of the request.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutProgress {
    /// The name of the rollout.
    pub name: String,
    /// The subject in the rollout's spec.
    pub subject: Option<RolloutSubject>,
    /// The base revision or version; empty before the start.
    pub from: String,
    /// The target revision or version; empty before the start.
    pub to: String,
    /// The current phase.
    pub phase: RolloutStatusPhase,
    /// The name of the hub that advances the rollout.
    pub coordinator: String,
    /// The name of the last wave that was reached; empty before the first.
    pub wave: String,
    /// The names of all waves, in order.
    pub waves: Vec<String>,
    /// The affected sites, by state.
    pub sites: RolloutSiteCounts,
    /// The failure budget as a number of sites, given those admitted so far.
    pub max_failed: usize,
    /// The first few failed sites.
    pub failures: Vec<RolloutSiteFailure>,
    /// The reason why the rollout does not advance, if this node knows it.
    pub waiting: Option<RolloutWaitReason>,
    /// Whether the rollout finished during a partition, and the target of a concurrent rollout has won.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_lost: bool,
    /// Sentences for the operator, such as that the coordinator is unreachable.
    pub notes: Vec<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The numbers of sites that a rollout affects. Each site is in exactly one state.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutSiteCounts {
    /// The sum over all states.
    pub total: usize,
    /// Healthy sites that report the target or, after an undo, no longer report it.
    pub updated: usize,
    /// Admitted sites that have not reported a result yet.
    pub updating: usize,
    /// Admitted sites that cannot apply the target, or fail their health check.
    pub failed: usize,
    /// Admitted sites that are not connected and not known to be updated.
    pub offline: usize,
    /// Sites that accepted the target, and have not been heard since.
    pub unconfirmed: usize,
    /// Admitted sites with a failure that this rollout did not cause.
    pub inconclusive: usize,
    /// Admitted sites whose configuration is frozen by a hold.
    pub held: usize,
    /// Admitted sites that wait for their maintenance window.
    pub outside_window: usize,
    /// Admitted sites that wait for the content of a release.
    pub prefetching: usize,
    /// Sites on a Driftless release without rollouts, which update when the rollout finishes.
    pub older: usize,
    /// Sites that no wave has admitted.
    pub not_admitted: usize,
    /// Sites that a later change has given other content since the rollout ended.
    pub superseded: usize,
    /// Sites that no profile selects, and that therefore keep what they run.
    pub no_profile: usize,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// A site that has failed during a rollout.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutSiteFailure {
    /// The name of the site.
    pub site: String,
    /// The error from its resolution, its apply step or its health check.
    pub message: String,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// The reason why a rollout does not advance.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RolloutWaitReason {
    /// The cause as one word in camel case, such as `Soaking`.
    pub reason: String,
    /// The cause as a sentence.
    pub message: String,
    /// The remaining soak time, in milliseconds.
    pub left_ms: Option<u64>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// An unfinished rollout, as a node's status lists it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OpenRollout {
    /// The namespace of the rollout.
    pub namespace: String,
    /// The name of the rollout.
    pub name: String,
    /// The phase in its stored status.
    pub phase: RolloutStatusPhase,
    /// The name of the last wave that was reached.
    pub wave: Option<String>,
    /// Fields of later releases.
    #[serde(flatten)]
    pub unknown: UnknownFields,
}
