//! The interface between the applier and the thing that it configures.
//!
//! The applier decides what to run and when: rollouts, holds, windows, retries and drift modes. A target makes a
//! configuration real, and tells what is there.

use driftless_api::Pending;
use driftless_fleet::drift::Difference;
use driftless_fleet::site_reports::HEALTHY;
use serde_json::Value;

use super::active::Config;
use crate::edge::status::Condition;

/// Something that runs a configuration.
pub(super) trait Target: Send + Sync {
    /// Makes a configuration real, except for the differences in `kept`. The applier repeats this after a crash.
    fn apply<'a>(&'a mut self, goal: &'a Config, kept: &'a [Difference]) -> Pending<'a, Attempt>;

    /// Compares what is there with the active configuration.
    ///
    /// The applier calls this after each attempt. The target first clears away what an attempt left behind.
    fn observe<'a>(&'a mut self, active: Option<&'a Config>) -> Pending<'a, Observation>;

    /// Waits until another observation may differ from the last one.
    fn changed(&self) -> Pending<'_, ()>;
}

/// The end of one attempt to apply a configuration.
pub(super) struct Attempt {
    /// Report of the `--on-change` command, if it ran.
    pub(super) hook: Option<Value>,
    pub(super) result: Result<(), Refusal>,
}

/// A failed step, with a one-word reason and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal(pub(super) &'static str, pub(super) String);

/// What a target found.
#[derive(Debug, Clone, Default)]
pub(super) struct Observation {
    pub(super) health: Health,
    pub(super) differences: Vec<Difference>,
    /// Sources that are gone, or hold another configuration. The applier restores them in every mode.
    pub(super) lost: Vec<&'static str>,
    /// Whether the differences may be the work of an earlier `--on-change` command, which may add secrets.
    pub(super) may_be_own: bool,
    /// Why there may be further differences.
    pub(super) unknown: Option<Refusal>,
}

/// Whether the application works. Rollouts go by this signal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Health {
    /// Nothing checks it.
    #[default]
    Unchecked,
    /// It has not passed its check since the last change, and still has time.
    Starting,
    Healthy,
    Unhealthy(String),
}

impl Health {
    pub(super) fn condition(&self) -> Condition {
        let (status, reason, message) = match self {
            Self::Unchecked => ("Unknown", "NoCheck", ""),
            Self::Starting => ("Unknown", "Starting", "the --check command has not passed yet"),
            Self::Healthy => ("True", "CheckPassed", ""),
            Self::Unhealthy(why) => ("False", "CheckFailed", why.as_str()),
        };
        Condition::new(HEALTHY, status, reason, message)
    }
}
