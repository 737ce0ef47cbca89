//! The interface between the applier and what it configures.
//!
//! The applier decides what to run and when (rollouts, holds, windows, retries and drift modes). A target applies a
//! configuration and reports the actual state. There are two targets: the edge's machine and the site's cluster.

use driftless_control::BackendFuture;
use driftless_fleet::drift::ConfigDrift;
use driftless_fleet::site_reports::HEALTHY;
use driftless_fleet::site_reports::cluster::Drifted;
use serde_json::Value;

use super::active::SiteConfig;
use crate::status::EdgeCondition;

/// A system to which the applier applies configurations.
pub(super) trait ApplyTarget: Send + Sync {
    /// Applies a configuration, preserving the differences in `kept`. Must be idempotent, since it is repeated after a
    /// crash.
    fn apply<'a>(
        &'a mut self,
        goal: &'a SiteConfig,
        kept: &'a [ConfigDrift],
    ) -> BackendFuture<'a, ApplyOutcome>;

    /// Compares the actual state with the active configuration.
    ///
    /// The applier calls this after each attempt, and the target first cleans up whatever a failed attempt left behind.
    fn observe<'a>(&'a mut self, active: Option<&'a SiteConfig>) -> BackendFuture<'a, Observation>;

    /// Waits until another observation may differ from the last one.
    fn changed(&self) -> BackendFuture<'_, ()>;
}

/// The outcome of one attempt to apply a configuration.
pub(super) struct ApplyOutcome {
    /// Report of the `--on-change` command, if it ran.
    pub(super) hook: Option<Value>,
    pub(super) result: Result<(), ApplyObstacle>,
}

/// Why applying or observing is blocked or has failed: a condition reason (one word) and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ApplyObstacle(pub(super) &'static str, pub(super) String);

/// A target's actual state: its health and its differences from the active configuration.
#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    pub(super) health: Health,
    pub(super) differences: Vec<ConfigDrift>,
    /// Sources, such as files, that are missing or contain another configuration. They are restored in every drift
    /// mode.
    pub(super) lost: Vec<&'static str>,
    /// Whether an `--on-change` command may have caused the differences before a restart, in which case they may
    /// contain secrets.
    pub(super) may_be_from_hook: bool,
    /// Why the observation is incomplete, if it is.
    pub(super) unknown: Option<ApplyObstacle>,
    /// Differences that the target has already classified by drift mode, as the cluster does.
    pub(super) classified: Vec<Drifted>,
    /// Differences that the target has restored by itself since the last observation.
    pub(super) restored: Vec<Drifted>,
    /// Whether the target has given up restoring an object that something else keeps changing.
    pub(super) is_fighting: bool,
}

impl Observation {
    /// Merges the cluster's observation into the machine's. The worse health wins.
    pub(super) fn and(self, cluster: Self) -> Self {
        let sees_nothing = |unknown: &ApplyObstacle| unknown.0 == "NothingObserved";
        let unknown = match (self.unknown, cluster.unknown) {
            (Some(own), other) if sees_nothing(&own) => other,
            (own, other) => own.or(other.filter(|other| !sees_nothing(other))),
        };
        let Self { classified: judged, restored, is_fighting, .. } = cluster;
        Self {
            health: self.health.max(cluster.health),
            unknown,
            classified: judged,
            restored,
            is_fighting,
            ..self
        }
    }
}

/// Health of the application, which gates rollouts. When two values are merged, the later variant wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// No health check is configured.
    #[default]
    Unchecked,
    /// The application is healthy, with the condition's reason.
    Healthy(&'static str),
    /// The application has not become healthy since the last change, but its grace period has not expired.
    Starting(String),
    /// The application is unhealthy, with the condition's reason and message.
    Unhealthy(&'static str, String),
}

impl Health {
    pub(super) fn condition(&self) -> EdgeCondition {
        let (status, reason, message) = match self {
            Self::Unchecked => ("Unknown", "NoCheck", ""),
            Self::Healthy(reason) => ("True", *reason, ""),
            Self::Starting(why) => ("Unknown", "Starting", why.as_str()),
            Self::Unhealthy(reason, why) => ("False", *reason, why.as_str()),
        };
        EdgeCondition::new(HEALTHY, status, reason, message)
    }
}
