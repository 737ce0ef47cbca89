//! The applier's part in rollouts: accepting their targets, reporting a result for each, and reverting a change that
//! it cannot confirm.
//!
//! An edge tells a hub that it has accepted a target before it applies it. If the change cuts the site off, every
//! coordinator can then see from the site's status alone that a result is missing.

pub(super) mod attribution;
mod trial;

use std::time::Duration;

use driftless_control::Stopping;
use driftless_core::store::StoreError;
use driftless_fleet::desired::rollouts::{ChangedSubject, GuardedChange};
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::site_reports::cluster::OBJECTS;
use driftless_fleet::site_reports::rollouts::{
    NodeRolloutOutcome, NodeRolloutResult, NodeRolloutResults, NodeRolloutStage,
};
use driftless_fleet::site_reports::{OUTSIDE_WINDOW, PREFETCHING};
use driftless_identity::principal::SiteIdentity;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

use super::ApplierLoop;
use super::active::SiteConfig;
use super::target::{ApplyObstacle, Health};
use crate::status::EdgeStatusReport;
use crate::{AgentNode, HubContact, hub_contact, status, write};
use attribution::{NodeFindings, NodeProblem, ProblemAttribution, ProblemSource, SuspectChange};
use trial::{ConfigTrial, TrialDecision, TrialObservation, TrialProgress, remaining};

/// Key of the node-local record of a [`ConfigTrial`].
const TRIAL: &str = "rollout-trial";
/// Key of the node-local record of the [`ProblemAttribution`]. It is absent while the node has no problem.
const PROBLEMS: &str = "rollout-problems";
/// Key of the node-local record of [`RolloutTracker::overridden`]. It is absent while that is empty.
const OVERRIDDEN: &str = "rollout-overridden";
/// Maximum wait for a hub to acknowledge that the site has accepted a target. It normally takes one round trip.
const ACCEPTANCE_WITHIN: Duration = Duration::from_secs(2);
/// The same before a trial, where a slow link must not be mistaken for a dead one. A dead session ends sooner.
const TRIAL_ACCEPTANCE_WITHIN: Duration = Duration::from_secs(15);
/// Maximum length of the message of a result, in characters.
const MESSAGE_CHARS_MAX: usize = 1_500;

/// What the applier knows about the rollouts that have admitted its site.
#[derive(Debug, Default)]
pub(super) struct RolloutTracker {
    pub(super) results: NodeRolloutResults,
    problems: ProblemAttribution,
    stored_problems: ProblemAttribution,
    /// Hash of the desired configuration in the last round.
    desired: Option<String>,
    /// Hash of the last desired configuration that the node began to apply.
    accepted: Option<String>,
    /// Whether the last change came without a rollout, and the node has not been healthy since.
    follows_plain_change: bool,
    trial: Option<ConfigTrial>,
    progress: TrialProgress,
    /// Reverted changes that are still desired, although another layer hides their values. Any later change may uncover
    /// them, so each gets a trial.
    overridden: Vec<GuardedChange>,
}

impl RolloutTracker {
    /// Restores the state of the previous run from local records and the node's last report. A part that cannot be read
    /// is logged and starts empty.
    pub(super) fn load(held: &NodeReplica, place: &SiteIdentity, now_ms: u64) -> Self {
        let (results, desired) = or_empty(status::last_rollout_results(held, place));
        let problems: ProblemAttribution = or_empty(load(held, PROBLEMS)).unwrap_or_default();
        let trial: Option<ConfigTrial> = or_empty(load(held, TRIAL));
        let progress = trial.as_ref().map(|trial| TrialProgress::resumed(trial, now_ms, Instant::now()));
        Self {
            results,
            stored_problems: problems.clone(),
            problems,
            desired,
            trial,
            progress: progress.unwrap_or_default(),
            overridden: or_empty(load(held, OVERRIDDEN)).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Returns the trial that the edge has reverted, for as long as its last good configuration has to stay.
    pub(super) fn reverted(&self) -> Option<&ConfigTrial> {
        self.trial.as_ref().filter(|trial| trial.reverted.is_some())
    }

    /// Waits until a running trial needs a round: at its deadline, or when a hub has acknowledged the result.
    pub(super) async fn trial_due(&self, node: &dyn AgentNode) {
        let is_running = self.trial.is_some() && self.reverted().is_none();
        let Some(due) = self.progress.due().filter(|_| is_running) else {
            return std::future::pending().await;
        };
        let is_new: fn(HubContact) -> bool = match self.progress.is_relayed() {
            true => |contact| contact != HubContact::Relayed,
            false => |contact| matches!(contact, HubContact::Acknowledged | HubContact::Relayed),
        };
        tokio::select! {
            () = sleep_until(due) => {}
            _ = hub_contact::until(node, is_new), if self.progress.awaits_hub() => {}
        }
    }
}

impl ApplierLoop {
    /// Begins to follow the rollouts that are new in the last resolution.
    pub(super) fn track_rollouts(&mut self) {
        let (tracker, admitting) = (&mut self.rollouts, self.wanted.admission.admitting());
        let desired = self.wanted.desired().map(SiteConfig::hash);
        let has_new = admitting.iter().any(|rollout| !tracker.results.contains_key(&rollout.id));
        if !has_new && tracker.desired.as_deref() == desired {
            return;
        }
        tracker.desired = desired.map(str::to_owned);
        tracker.follows_plain_change = !has_new;
        tracker.results.retain(|id, _| admitting.iter().any(|rollout| rollout.id == *id));
        for rollout in admitting {
            tracker.results.entry(rollout.id.clone()).or_default();
        }
    }

    /// Prepares to apply the desired configuration. Returns the reason if a write fails.
    ///
    /// New rollout targets are recorded in the site's status first, so that pausing a rollout cannot roll the site back.
    pub(super) async fn accept_desired(&mut self) -> Result<Option<ApplyObstacle>, Stopping> {
        let Some(desired) = self.wanted.desired().cloned() else {
            return self.record_acceptance(false).await;
        };
        let admitting = self.wanted.admission.admitting().iter();
        let new = admitting.filter(|rollout| self.stage(&rollout.id) == NodeRolloutStage::Admitted);
        let new: Vec<_> = new.cloned().collect();
        let is_released = self.rollouts.reverted().is_some() && self.revert_message().is_none();
        if new.is_empty() && !is_released && self.rollouts.accepted.as_deref() == Some(desired.hash()) {
            return self.record_acceptance(false).await;
        }
        let begins_trial = match self.plan_trial(&desired).await? {
            Ok(begins) => begins,
            Err(error) => return Ok(Some(store_failed(&error))),
        };
        let guarded = self.rollouts.trial.iter().filter(|_| begins_trial).flat_map(|trial| &trial.changes);
        let subjects =
            new.iter().map(|rollout| &rollout.subject).chain(guarded.map(|change| &change.subject));
        self.attribute_from_now(&subjects.cloned().collect::<Vec<_>>());
        let before = self.rollouts.results.clone();
        for rollout in &new {
            let accepted = NodeRolloutResult { stage: NodeRolloutStage::Accepted, ..Default::default() };
            self.rollouts.results.insert(rollout.id.clone(), accepted);
            // A retry does not wait for the backoff of the rollout that it replaces.
            self.failure = None;
        }
        let changes = self.active.as_ref().is_none_or(|active| active.hash() != desired.hash());
        // Usually the hub can tell from its own resolution that the last report is outdated, which saves an event.
        let mentions = |last: &EdgeStatusReport, id: &String| {
            last.desired.as_deref() == Some(desired.hash()) || last.rollouts.contains_key(id)
        };
        let is_report_misleading = changes
            && new
                .iter()
                .any(|rollout| self.reported.as_ref().is_none_or(|last| mentions(last, &rollout.id)));
        if let Some(obstacle) = self.record_acceptance(begins_trial || is_report_misleading).await? {
            self.rollouts.results = before;
            return Ok(Some(obstacle));
        }
        self.rollouts.accepted = Some(desired.hash().to_owned());
        if begins_trial {
            self.note_link_before_trial().await?;
        } else if changes && !new.is_empty() && (self.has_hook || self.has_cluster) {
            hub_contact::delivers(&*self.backend, ACCEPTANCE_WITHIN).await;
        }
        Ok(None)
    }

    /// Writes the newly accepted targets to the site's status, after the node's report if `with_report` is set or the
    /// node has a problem that the hub could otherwise hold against them.
    async fn record_acceptance(&mut self, with_report: bool) -> Result<Option<ApplyObstacle>, Stopping> {
        let taken_up = self.wanted.admission.taken_up.clone();
        if with_report || (taken_up.is_some() && !self.rollouts.problems.is_empty()) {
            self.report().await?;
        }
        let Some(taken_up) = taken_up else { return Ok(None) };
        let (place, now_ms) = (self.applier.place.clone(), self.backend.now_ms());
        let written = write(&*self.backend, move |held| {
            status::write_activated_rollouts(held, &place, &taken_up, now_ms)
        });
        if let Err(error) = written.await? {
            return Ok(Some(store_failed(&error)));
        }
        self.wanted.admission.taken_up = None;
        Ok(None)
    }

    fn attribute_from_now(&mut self, subjects: &[ChangedSubject]) {
        let suspects = self.suspects();
        let changes_app = |app: &str| match (&self.goal, &self.wanted.goal) {
            (Some(last), Some(next)) if app == OBJECTS => last.objects() != next.objects(),
            (Some(last), Some(next)) => last.app_entries().get(app) != next.app_entries().get(app),
            _ => true,
        };
        for subject in subjects {
            self.rollouts.problems.accept(subject, &suspects, changes_app);
        }
    }

    /// Begins, keeps or ends the trial as `desired` requires, durably. Returns whether a trial begins.
    async fn plan_trial(&mut self, desired: &SiteConfig) -> Result<Result<bool, StoreError>, Stopping> {
        let admission = &self.wanted.admission;
        let last = self.rollouts.trial.as_ref();
        if last.is_some_and(|last| last.rejects(desired, admission) || last.is_trying(desired, admission)) {
            return Ok(Ok(false));
        }
        let reverted = self.rollouts.reverted().map_or(&self.rollouts.overridden, |trial| &trial.changes);
        let overridden = remaining(reverted, desired, admission);
        if overridden != self.rollouts.overridden {
            let record = Some(&overridden).filter(|changes| !changes.is_empty());
            if let Err(error) = store(&*self.backend, OVERRIDDEN, record).await? {
                return Ok(Err(error));
            }
            self.rollouts.overridden = overridden;
        }
        self.rollouts.follows_plain_change &= self.rollouts.overridden.is_empty();
        // An unconfirmed configuration is no way back.
        let open = last.filter(|_| !self.rollouts.progress.is_confirmed);
        let (good, good_goal) = match open {
            Some(open) => (Some(&open.good), &open.good_goal),
            None => (self.active.as_ref(), &self.goal),
        };
        let good = good.filter(|good| good.hash() != desired.hash());
        let mut changes =
            good.map(|good| admission.guarded_changes(good.value(), desired.value())).unwrap_or_default();
        let unconfirmed = open.map(|open| open.remaining(desired, admission)).unwrap_or_default();
        for old in unconfirmed.into_iter().chain(self.rollouts.overridden.iter().cloned()) {
            if !changes.iter().any(|new| new.subject == old.subject) {
                changes.push(old);
            }
        }
        // The change on trial may be what has taken the link down since.
        let was_connected = open.is_some_and(|open| open.was_connected && open.reverted.is_none());
        let mut next = good.filter(|_| !changes.is_empty()).map(|good| ConfigTrial {
            changes,
            tried: desired.clone(),
            good: good.clone(),
            good_goal: good_goal.clone(),
            was_connected,
            began_ms: self.backend.now_ms(),
            reverted: None,
        });
        if let Some(next) = &mut next {
            next.was_connected |= self.backend.hub_contact().await != HubContact::Disconnected;
        }
        if (last.is_some() || next.is_some())
            && let Err(error) = store(&*self.backend, TRIAL, next.as_ref()).await?
        {
            return Ok(Err(error));
        }
        self.rollouts.progress = TrialProgress::inheriting_link(was_connected);
        self.rollouts.trial = next;
        Ok(Ok(self.rollouts.trial.is_some()))
    }

    /// Waits for a hub to acknowledge the acceptance. A session that does not deliver it was dead before the change.
    async fn note_link_before_trial(&mut self) -> Result<(), Stopping> {
        let is_connected = hub_contact::delivers(&*self.backend, TRIAL_ACCEPTANCE_WITHIN).await
            || self.rollouts.progress.inherits_link;
        let Some(trial) = self.rollouts.trial.as_mut().filter(|trial| trial.was_connected != is_connected)
        else {
            return Ok(());
        };
        trial.was_connected = is_connected;
        store_or_warn(&*self.backend, TRIAL, Some(&*trial)).await
    }

    /// Attributes the round's problems, and updates the result of each rollout. Returns whether the edge has just
    /// decided to revert a change, which the caller then has to apply.
    pub(super) async fn assess_rollouts(&mut self) -> Result<bool, Stopping> {
        let (findings, suspects) = (self.findings(), self.suspects());
        let tracker = &mut self.rollouts;
        tracker.problems.observe(&findings, &suspects, tracker.follows_plain_change);
        tracker.follows_plain_change &= !findings.is_clean();
        if tracker.problems != tracker.stored_problems {
            tracker.stored_problems = tracker.problems.clone();
            let record = Some(&tracker.problems).filter(|problems| !problems.is_empty());
            store_or_warn(&*self.backend, PROBLEMS, record).await?;
        }
        if self.follow_trial(&findings, &suspects).await? {
            return Ok(true);
        }
        let admitting = self.wanted.admission.admitting();
        let results: NodeRolloutResults = admitting
            .iter()
            .zip(&suspects)
            .map(|(rollout, change)| (rollout.id.clone(), self.result(change, &findings)))
            .collect();
        // The results of finished rollouts stay while they are true, because removing them would cost an event per site.
        let is_clean = findings.is_clean();
        self.rollouts.results.retain(|_, result| is_clean && result.outcome == NodeRolloutOutcome::Healthy);
        self.rollouts.results.extend(results);
        Ok(false)
    }

    fn result(&self, change: &SuspectChange, findings: &NodeFindings) -> NodeRolloutResult {
        let (outcome, message) = match self.revert_message() {
            Some(message) if self.is_guarded(&change.subject) => (NodeRolloutOutcome::Failed, message),
            Some(message) => (NodeRolloutOutcome::Inconclusive, message),
            // A site without a profile has no desired configuration, and keeps what it runs.
            None if self.wanted.has_no_profile() => (NodeRolloutOutcome::Healthy, String::new()),
            None => self.rollouts.problems.outcome(change, findings),
        };
        if outcome == NodeRolloutOutcome::Pending {
            return NodeRolloutResult { stage: change.stage, ..NodeRolloutResult::default() };
        }
        let stage = if change.stage == NodeRolloutStage::Admitted {
            change.stage
        } else {
            NodeRolloutStage::Reported
        };
        NodeRolloutResult { stage, outcome, message: message.chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    /// Confirms, ends or reverts the running trial. Returns whether it reverts.
    async fn follow_trial(
        &mut self,
        findings: &NodeFindings,
        suspects: &[SuspectChange],
    ) -> Result<bool, Stopping> {
        if self.rollouts.trial.is_none() || self.rollouts.reverted().is_some() || self.is_ending() {
            return Ok(false);
        }
        let seen = self.observe_trial(findings, suspects, self.backend.hub_contact().await);
        let is_failed = |change: &&SuspectChange| {
            self.rollouts.problems.outcome(change, findings).0 == NodeRolloutOutcome::Failed
        };
        let failed: Vec<&ChangedSubject> =
            suspects.iter().filter(is_failed).map(|change| &change.subject).collect();
        let RolloutTracker { trial: Some(trial), progress, .. } = &mut self.rollouts else {
            return Ok(false);
        };
        match progress.decide(trial, &seen, Instant::now()) {
            TrialDecision::Continue => {}
            TrialDecision::Confirm => store_or_warn(&*self.backend, TRIAL, None::<&ConfigTrial>).await?,
            TrialDecision::End => self.rollouts.trial = None,
            TrialDecision::Revert(cause) => {
                tracing::warn!(
                    cause,
                    config_hash = trial.good.hash(),
                    "returning to the last good configuration"
                );
                // The other changes of the trial are rolled back too, but are not at fault.
                if trial.changes.iter().any(|change| failed.contains(&&change.subject)) {
                    trial.changes.retain(|change| failed.contains(&&change.subject));
                }
                (trial.reverted, *progress) = (Some(cause), TrialProgress::default());
                // The site must come back even if its disk is full.
                store_or_warn(&*self.backend, TRIAL, Some(&*trial)).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn observe_trial(
        &self,
        findings: &NodeFindings,
        suspects: &[SuspectChange],
        contact: HubContact,
    ) -> TrialObservation {
        let guarded = suspects.iter().filter(|change| self.is_guarded(&change.subject));
        let outcomes = guarded.map(|change| self.rollouts.problems.outcome(change, findings));
        let worst = outcomes.max_by_key(|(outcome, _)| {
            (*outcome == NodeRolloutOutcome::Failed, *outcome == NodeRolloutOutcome::Pending)
        });
        let (outcome, message) = worst.unwrap_or_default();
        let is_unhealthy = |problem: &NodeProblem| {
            problem.is_failure && matches!(problem.source, ProblemSource::Check | ProblemSource::App(_))
        };
        let is_fetching = self.cluster_pending_reason().is_some_and(|obstacle| obstacle.0 == PREFETCHING);
        TrialObservation {
            outcome,
            message,
            is_retried: self.failure.is_some() || !findings.problems.iter().any(is_unhealthy),
            is_waiting: self.delay.is_some() || self.goal_delay.is_some() || is_fetching,
            contact,
        }
    }

    /// Returns why the edge refuses the desired configuration, if it has reverted the same change before.
    pub(super) fn revert_message(&self) -> Option<String> {
        let trial = self.rollouts.reverted()?;
        let cause = trial.reverted.as_ref()?;
        if !trial.rejects(self.wanted.desired()?, &self.wanted.admission) {
            return None;
        }
        let subjects: Vec<String> = trial.changes.iter().map(|change| change.subject.to_string()).collect();
        let reverted = format!("Reverted the change of {}, because {cause}", subjects.join(" and "));
        Some(match (&self.failure, self.cluster_pending_reason()) {
            (Some(failure), _) => {
                format!("{reverted}; the last good configuration fails too: {}", failure.message)
            }
            (None, Some(ApplyObstacle(_, why))) => format!("{reverted}; the cluster is not back yet: {why}"),
            (None, None) => {
                format!("{reverted}; no change applies until that one is fixed, undone or retried")
            }
        })
    }

    fn findings(&self) -> NodeFindings {
        let failure =
            |source, message: &str| NodeProblem { source, is_failure: true, message: message.to_owned() };
        let is_failure =
            |obstacle: &&ApplyObstacle| !["Held", OUTSIDE_WINDOW, PREFETCHING].contains(&obstacle.0);
        let mut problems = vec![];
        problems.extend(self.wanted.resolution_failure().map(|why| failure(ProblemSource::Resolution, why)));
        let delay = self.delay.iter().chain(&self.goal_delay).find(is_failure);
        problems.extend(delay.map(|delay| failure(ProblemSource::Precondition, &delay.1)));
        problems.extend(self.failure.as_ref().map(|last| failure(ProblemSource::Activation, &last.message)));
        problems.extend(match &self.check_health {
            Health::Unhealthy(_, why) => Some(failure(ProblemSource::Check, why)),
            Health::Starting(why) => {
                Some(NodeProblem { is_failure: false, ..failure(ProblemSource::Check, why) })
            }
            Health::Unchecked | Health::Healthy(_) => None,
        });
        let cluster = self.goal.as_ref().filter(|_| self.has_cluster).map(|goal| self.cluster.problems(goal));
        let (in_cluster, is_cluster_pending) = cluster.unwrap_or_default();
        problems.extend(in_cluster);
        let is_active =
            self.wanted.desired().map(SiteConfig::hash) == self.active.as_ref().map(SiteConfig::hash);
        NodeFindings {
            problems,
            is_host_pending: !is_active || !self.application_agrees,
            is_cluster_pending: is_cluster_pending || (self.has_cluster && self.goal_delay.is_some()),
        }
    }

    /// Returns the admitting rollouts in their order, followed by the changes on trial that have no rollout any more.
    fn suspects(&self) -> Vec<SuspectChange> {
        let admitting = self.wanted.admission.admitting();
        let rolling = admitting.iter().map(|rollout| SuspectChange {
            subject: rollout.subject.clone(),
            order: rollout.order,
            stage: self.stage(&rollout.id),
        });
        let stage = match self.rollouts.progress.is_confirmed {
            true => NodeRolloutStage::Reported,
            false => NodeRolloutStage::Accepted,
        };
        let running = self.rollouts.trial.iter().filter(|trial| trial.reverted.is_none());
        let is_alone =
            |change: &&GuardedChange| !admitting.iter().any(|found| found.subject == change.subject);
        let alone = running.flat_map(|trial| &trial.changes).filter(is_alone);
        rolling
            .chain(alone.map(|change| SuspectChange {
                subject: change.subject.clone(),
                order: u64::MAX,
                stage,
            }))
            .collect()
    }

    fn stage(&self, id: &str) -> NodeRolloutStage {
        self.rollouts.results.get(id).map(|result| result.stage).unwrap_or_default()
    }

    fn is_guarded(&self, subject: &ChangedSubject) -> bool {
        self.rollouts.trial.iter().flat_map(|trial| &trial.changes).any(|change| change.subject == *subject)
    }
}

fn store_failed(error: &impl std::fmt::Display) -> ApplyObstacle {
    tracing::warn!(%error, "the site cannot record a rollout, and keeps what it runs");
    ApplyObstacle("StoreFailed", error.to_string())
}

fn load<T: DeserializeOwned>(held: &NodeReplica, key: &str) -> Result<Option<T>, StoreError> {
    let damaged =
        |error| StoreError::Damaged { key: None, reason: format!("the record {key} is invalid: {error}") };
    held.local(key)?.map(|bytes| serde_json::from_slice(&bytes).map_err(damaged)).transpose()
}

fn or_empty<T: Default>(loaded: Result<T, StoreError>) -> T {
    loaded
        .inspect_err(|error| tracing::error!(%error, "the state of rollouts cannot be read"))
        .unwrap_or_default()
}

/// Writes a node-local record durably, or removes it.
async fn store<T: Serialize + Sync>(
    node: &dyn AgentNode,
    key: &'static str,
    record: Option<&T>,
) -> Result<Result<(), StoreError>, Stopping> {
    let bytes = record.map(|record| driftless_model::encode(record).to_string().into_bytes());
    write(node, move |held| held.set_local(key, bytes)).await
}

async fn store_or_warn<T: Serialize + Sync>(
    node: &dyn AgentNode,
    key: &'static str,
    record: Option<&T>,
) -> Result<(), Stopping> {
    if let Err(error) = store(node, key, record).await? {
        tracing::warn!(%error, key, "the state of rollouts cannot be stored, and will not survive a restart");
    }
    Ok(())
}
