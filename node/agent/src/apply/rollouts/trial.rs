//! A change with `confirmWithin`: the way back from it, and the decision to confirm or revert it.
//!
//! The record is node-local and durable before the change is applied, so it needs neither a hub nor the rollout, which
//! may have finished by the time the edge reverts. This module reads no clock and does no I/O.

use std::time::Duration;

use driftless_fleet::desired::rollouts::{GuardedChange, SubjectContents};
use driftless_fleet::rollout::RolloutAdmission;
use driftless_fleet::site_reports::rollouts::NodeRolloutOutcome;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use crate::HubContact;
use crate::apply::active::SiteConfig;

/// Time that a restarted edge has to reconnect, even if the deadline has passed. `confirmWithin` limits it.
const AFTER_RESTART: Duration = Duration::from_secs(30);
/// Time for which another node of the site must keep advertising its uplink. It notices a dead hub within 12 seconds.
const RELAYED_FOR: Duration = Duration::from_secs(15);

/// A configuration that is on trial or was reverted, and the last good one before it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::apply) struct ConfigTrial {
    pub(super) changes: Vec<GuardedChange>,
    pub(super) tried: SiteConfig,
    pub(in crate::apply) good: SiteConfig,
    /// The desired cluster state that went with `good`.
    pub(in crate::apply) good_goal: Option<SiteConfig>,
    /// Whether the site reached a hub before the change. Otherwise the change cannot be blamed for the link.
    pub(super) was_connected: bool,
    /// Start of the trial, in Unix milliseconds.
    pub(super) began_ms: u64,
    /// Why the edge has gone back to `good`, if it has.
    pub(super) reverted: Option<String>,
}

/// The part of a trial that does not survive a restart.
#[derive(Debug, Default)]
pub(super) struct TrialProgress {
    /// `None` until the hook has run.
    deadline: Option<Instant>,
    /// Whether the last round reported a result, so that an acknowledgement proves that the link outlasted the change.
    has_reported: bool,
    relayed_since: Option<Instant>,
    /// Whether the change has been confirmed. A failure before the deadline still reverts it, but a lost link does not.
    pub(super) is_confirmed: bool,
    /// Whether the trial replaces an unconfirmed one that began with a working link.
    pub(super) inherits_link: bool,
}

/// What a round has observed of the configuration on trial.
#[derive(Debug, Clone)]
pub(super) struct TrialObservation {
    pub(super) outcome: NodeRolloutOutcome,
    pub(super) message: String,
    /// Whether the failure, if any, is one that the edge retries.
    pub(super) is_retried: bool,
    /// Whether the change waits for content, a hold or a maintenance window.
    pub(super) is_waiting: bool,
    pub(super) contact: HubContact,
}

/// The next action of a trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TrialDecision {
    Continue,
    /// The change is good, so a restart must not revert it.
    Confirm,
    /// The change has stayed good until the deadline.
    End,
    /// Go back to the last good configuration, for this cause.
    Revert(String),
}

impl ConfigTrial {
    pub(super) fn within(&self) -> Duration {
        Duration::from_millis(
            self.changes.iter().map(|change| change.confirm_within_ms).max().unwrap_or_default(),
        )
    }

    /// Returns the [`remaining`] changes of this trial.
    pub(super) fn remaining(&self, desired: &SiteConfig, admission: &RolloutAdmission) -> Vec<GuardedChange> {
        remaining(&self.changes, desired, admission)
    }

    /// Returns whether the trial is running, and is that of `desired`.
    pub(super) fn is_trying(&self, desired: &SiteConfig, admission: &RolloutAdmission) -> bool {
        self.reverted.is_none()
            && self.tried.hash() == desired.hash()
            && self.remaining(desired, admission).len() == self.changes.len()
    }

    /// Returns whether `desired` would bring back what the edge has reverted.
    ///
    /// New content of a subject, a retry, or a layer that replaces one of the changed values is worth another attempt.
    /// An unrelated change is not, because it would cut the site off again.
    pub(super) fn rejects(&self, desired: &SiteConfig, admission: &RolloutAdmission) -> bool {
        let configs = [&self.good, &self.tried, desired];
        self.reverted.is_some()
            && self.remaining(desired, admission).len() == self.changes.len()
            && [SiteConfig::values, SiteConfig::app_entries, SiteConfig::objects]
                .into_iter()
                .all(|part| keeps_change(configs.map(part)))
    }
}

impl TrialProgress {
    pub(super) fn inheriting_link(inherits_link: bool) -> Self {
        Self { inherits_link, ..Self::default() }
    }

    /// Resumes a trial after a restart, with the time that is left by the wall clock.
    pub(super) fn resumed(trial: &ConfigTrial, now_ms: u64, now: Instant) -> Self {
        let elapsed = Duration::from_millis(now_ms.saturating_sub(trial.began_ms));
        let left = trial.within().saturating_sub(elapsed).max(AFTER_RESTART).min(trial.within());
        Self { deadline: Some(now + left), ..Self::default() }
    }

    /// Returns when the trial needs a round even if nothing changes.
    pub(super) fn due(&self) -> Option<Instant> {
        let relayed = self.relayed_since.filter(|_| !self.is_confirmed).map(|since| since + RELAYED_FOR);
        self.deadline.into_iter().chain(relayed).min()
    }

    /// Returns whether only an acknowledgement is missing for the confirmation.
    pub(super) fn awaits_hub(&self) -> bool {
        self.has_reported && !self.is_confirmed
    }

    pub(super) fn is_relayed(&self) -> bool {
        self.relayed_since.is_some()
    }

    /// Decides on a trial after a round has applied its configuration, and before that round reports.
    pub(super) fn decide(
        &mut self,
        trial: &ConfigTrial,
        seen: &TrialObservation,
        now: Instant,
    ) -> TrialDecision {
        let is_late = now >= *self.deadline.get_or_insert(now + trial.within());
        let is_failed = seen.outcome == NodeRolloutOutcome::Failed;
        if is_failed && (is_late || !seen.is_retried) {
            return TrialDecision::Revert(seen.message.clone());
        }
        if self.is_confirmed {
            return if is_late { TrialDecision::End } else { TrialDecision::Continue };
        }
        let has_result = !is_failed && seen.outcome != NodeRolloutOutcome::Pending;
        let was_reported = std::mem::replace(&mut self.has_reported, has_result) && has_result;
        let is_relayed = was_reported && seen.contact == HubContact::Relayed;
        self.relayed_since = is_relayed.then(|| self.relayed_since.unwrap_or(now));
        let is_reached = !trial.was_connected
            || seen.contact == HubContact::Acknowledged
            || (is_late && seen.contact == HubContact::Relayed)
            || self.relayed_since.is_some_and(|since| now >= since + RELAYED_FOR);
        if is_reached && has_result && (was_reported || is_late || !trial.was_connected) {
            self.is_confirmed = true;
            return TrialDecision::Confirm;
        }
        if !is_late {
            return TrialDecision::Continue;
        }
        let within = format!("within confirmWithin ({:?})", trial.within());
        if !is_reached {
            return TrialDecision::Revert(format!("the edge reached no hub {within}"));
        }
        if seen.is_waiting {
            self.deadline = Some(now + trial.within().max(Duration::from_secs(1)));
            return TrialDecision::Continue;
        }
        let cause =
            if seen.message.is_empty() { "the change was still being applied" } else { &seen.message };
        TrialDecision::Revert(format!("the site was not healthy {within}: {cause}"))
    }
}

/// Returns the `changes` that `desired` still contains, and that no other rollout has taken over.
pub(super) fn remaining(
    changes: &[GuardedChange],
    desired: &SiteConfig,
    admission: &RolloutAdmission,
) -> Vec<GuardedChange> {
    let contents = SubjectContents::of(desired.value());
    let is_retried = |change: &GuardedChange| {
        let mut rollouts = admission.admitting().iter();
        rollouts.any(|found| found.subject == change.subject && change.rollout.as_ref() != Some(&found.id))
    };
    let remains =
        |change: &&GuardedChange| contents.content(&change.subject) == change.content && !is_retried(change);
    changes.iter().filter(remains).cloned().collect()
}

/// Returns whether `desired` equals `tried` wherever that differs from `good`.
fn keeps_change([good, tried, desired]: [&Value; 3]) -> bool {
    let Some(after) = tried.as_object().filter(|_| good.is_object() || good.is_null()) else {
        return good == tried || tried == desired;
    };
    let mut keys = after.keys().chain(good.as_object().into_iter().flatten().map(|(key, _)| key));
    keys.all(|key| keeps_change([good, tried, desired].map(|value| &value[key])))
}
