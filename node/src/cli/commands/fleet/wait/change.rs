//! Waiting for a change to reach the sites that it affects. The queried node asks all hubs for its progress, and decides
//! the state of each site.

use std::collections::BTreeMap;
use std::time::Duration;

use driftless_model::v1::change_state::ChangeState;
use driftless_model::v1::progress::{
    ChangeProgress, ChangeProgressQuery, ChangeProgressRequest, ChangeReference,
};
use tokio::time::Instant;

use super::manifests::check_stored;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::manifest::ResourceManifest;
use crate::cli::output::note::note;
use crate::cli::output::print;
use crate::cli::output::short::short;

/// Pause between two queries. Each query asks every hub.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The stage that a change must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::commands::fleet) enum PropagationStage {
    /// Sites have stored the change durably.
    Synced,
    /// Sites report a configuration that contains the change, and its rollout has finished.
    Applied,
}

/// How much of the fleet a change must reach.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli::commands::fleet) struct ChangeGoal<'a> {
    pub(in crate::cli::commands::fleet) stage: PropagationStage,
    /// The required percentage of sites, from 1 to 100.
    pub(in crate::cli::commands::fleet) percent: u8,
    /// The sites to wait for; all affected sites unless given.
    pub(in crate::cli::commands::fleet) selector: Option<&'a str>,
}

/// The result of comparing the progress of a change with a goal.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cli::commands::fleet) enum ChangeVerdict {
    Reached,
    Waiting,
    /// The goal cannot be reached until an operator acts, for this cause.
    Stopped(String),
}

/// One change that a command waits for.
pub(super) struct ChangeWait {
    pub(super) change: ChangeReference,
    /// The name that the command prints.
    pub(super) reported: String,
    /// The versions that an app must have by channel; its newest if empty.
    pub(super) versions: BTreeMap<String, String>,
    /// The manifest that must remain the resource's newest content, if the command has one.
    pub(super) manifest: Option<ResourceManifest>,
    /// The newest edit at which the manifest was compared.
    pub(super) compared_at: String,
}

impl ChangeGoal<'_> {
    /// The goal of a pipeline: all sites have applied the change.
    pub(in crate::cli::commands::fleet) const APPLIED_EVERYWHERE: Self =
        Self { stage: PropagationStage::Applied, percent: 100, selector: None };

    /// Polls changes until each has reached the goal, and returns descriptions of those that have not by `ends`.
    ///
    /// Fails as soon as any change is stopped.
    pub(super) async fn until_reached(
        &self,
        session: &CliSession,
        changes: Vec<ChangeWait>,
        ends: Instant,
    ) -> Result<Vec<String>, CliError> {
        let mut open: Vec<(ChangeWait, String)> =
            changes.into_iter().map(|wait| (wait, String::new())).collect();
        loop {
            let mut late = vec![];
            for (mut wait, shown) in std::mem::take(&mut open) {
                let progress = self.progress(session, &mut wait).await?;
                let (reported, event) = (&wait.reported, short(&progress.event));
                let summary = self.summary(&progress);
                if shown != summary {
                    note(&format!("{reported} {event}: {summary}"));
                }
                match self.verdict(&progress) {
                    ChangeVerdict::Reached => report_reached(reported, &progress)?,
                    ChangeVerdict::Stopped(cause) => {
                        return Err(CliError::Refused(format!("{reported} is not applied: {cause}")));
                    }
                    ChangeVerdict::Waiting => {
                        late.push(format!("{reported} ({summary}; `driftless trace {event}` shows why)"));
                        open.push((wait, summary));
                    }
                }
            }
            if open.is_empty() || Instant::now() >= ends {
                return Ok(late);
            }
            tokio::time::sleep(POLL_INTERVAL.min(ends - Instant::now())).await;
        }
    }

    /// Compares the progress of a change with the goal. Only a goal for part of the fleet is reached before the
    /// change's rollout has finished.
    pub(in crate::cli::commands::fleet) fn verdict(&self, progress: &ChangeProgress) -> ChangeVerdict {
        let affected = progress.counts.interested;
        let is_partial = affected > 0 && (self.percent < 100 || self.has_selector());
        let (done, obstacle) = match self.stage {
            PropagationStage::Synced => (progress.counts.durable, None),
            // A node of an earlier release sends no states.
            PropagationStage::Applied => {
                let complete = progress.states.sum(ChangeState::is_complete);
                (complete.max(progress.counts.applied), progress.obstacle.as_ref())
            }
        };
        match obstacle {
            Some(obstacle) if obstacle.reason.needs_operator() => {
                ChangeVerdict::Stopped(obstacle.message.clone())
            }
            Some(_) if !is_partial => ChangeVerdict::Waiting,
            _ if is_enough(done, affected, self.percent) => ChangeVerdict::Reached,
            _ => ChangeVerdict::Waiting,
        }
    }

    /// Describes the progress of a change in one line.
    pub(in crate::cli::commands::fleet) fn summary(&self, progress: &ChangeProgress) -> String {
        let counts = &progress.counts;
        let mut text = match self.stage {
            PropagationStage::Synced => {
                format!("synced at {} of {} sites", counts.durable, counts.interested)
            }
            PropagationStage::Applied => {
                format!(
                    "applied at {} of {} sites{}",
                    counts.applied,
                    counts.interested,
                    progress.states.exceptions()
                )
            }
        };
        // A site has one state, so one that a pin holds back is not also unknown.
        let has_states = self.stage == PropagationStage::Applied && !progress.states.0.is_empty();
        if let unknown @ 1.. =
            if has_states { progress.states.of(&ChangeState::Unknown) } else { counts.unknown_sites }
        {
            text.push_str(&format!(", {unknown} unknown"));
        }
        if !progress.silent.is_empty() {
            text.push_str(&format!(", no answer from {}", progress.silent.join(", ")));
        }
        let rollout = progress.obstacle.as_ref().filter(|obstacle| !obstacle.reason.needs_operator());
        if let Some(rollout) = rollout.filter(|_| self.stage == PropagationStage::Applied) {
            text.push_str(&format!("; {}", rollout.message));
        }
        text
    }

    /// Queries the progress of a change.
    ///
    /// For `Synced`, the first response pins the event, so that later changes of the resource do not extend the wait.
    /// `Applied` follows the newest content, because sites may never run content that has been replaced.
    async fn progress(
        &self,
        session: &CliSession,
        wait: &mut ChangeWait,
    ) -> Result<ChangeProgress, CliError> {
        let versions: Vec<String> =
            wait.versions.iter().map(|(channel, version)| format!("{channel}={version}")).collect();
        let query = ChangeProgressQuery {
            label_selector: self.selector.map(str::to_owned),
            channels: (!versions.is_empty()).then(|| versions.join(",")),
        };
        let progress =
            session.call(&ChangeProgressRequest { change: wait.change.clone(), query }).await?.body;
        if let Some(manifest) = wait.manifest.as_ref().filter(|_| wait.compared_at != progress.event) {
            check_stored(session, std::slice::from_ref(manifest)).await?;
            wait.compared_at.clone_from(&progress.event);
        }
        if self.stage == PropagationStage::Synced {
            wait.change = ChangeReference::Event(progress.event.clone());
        }
        if progress.counts.interested == 0 && self.has_selector() {
            return Err(CliError::Refused(
                "no matching resources found: no such site is concerned".to_owned(),
            ));
        }
        Ok(progress)
    }

    fn has_selector(&self) -> bool {
        self.selector.is_some_and(|selector| !selector.is_empty())
    }
}

/// Prints that a change has reached its goal, with a warning if that is only because it affects no site.
fn report_reached(reported: &str, progress: &ChangeProgress) -> Result<(), CliError> {
    if progress.counts.interested == 0 {
        note(&format!(
            "Warning: {reported} affects no site, so there was nothing to wait for; check the namespace and the selectors"
        ));
    }
    print::out(&format!("{reported} condition met\n"))
}

/// Returns whether `done` is at least the given percentage of `concerned`. A change that concerns no site is always
/// complete.
fn is_enough(done: usize, concerned: usize, percent: u8) -> bool {
    done * 100 >= concerned * usize::from(percent)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn percentage_counts_affected_sites_and_unknown_as_not_done() {
        for (done, concerned, percent, enough) in [
            (0, 0, 100, true),
            (99, 100, 99, true),
            (98, 100, 99, false),
            (197, 199, 99, false),
            (198, 199, 99, true),
            (2, 3, 67, false),
            (3, 3, 100, true),
        ] {
            assert_eq!(is_enough(done, concerned, percent), enough, "{done} of {concerned}, {percent} %");
        }
        let progress = json!({"interested": 4, "durable": 3, "applied": 2, "unknown": 1, "silent": ["us-1"]});
        let progress: ChangeProgress = driftless_model::decode(&progress);
        let synced = ChangeGoal { stage: PropagationStage::Synced, ..ChangeGoal::APPLIED_EVERYWHERE };
        assert_eq!(synced.summary(&progress), "synced at 3 of 4 sites, 1 unknown, no answer from us-1");
        let half = ChangeGoal { percent: 50, ..ChangeGoal::APPLIED_EVERYWHERE };
        assert_eq!(half.verdict(&progress), ChangeVerdict::Reached);
    }

    #[test]
    fn only_a_partial_goal_is_reached_during_a_rollout_and_none_after_it_stopped() {
        let verdict = |percent, reason: &str| {
            let obstacle = json!({"reason": reason, "message": "the cause"});
            let progress = json!({"interested": 2, "applied": 1, "states": {"Applied": 1, "Masked": 1}, "obstacle": obstacle});
            ChangeGoal { percent, ..ChangeGoal::APPLIED_EVERYWHERE }
                .verdict(&driftless_model::decode(&progress))
        };
        assert_eq!(verdict(100, "RollingOut"), ChangeVerdict::Waiting);
        assert_eq!(verdict(99, "RollingOut"), ChangeVerdict::Reached);
        assert_eq!(verdict(50, "RolloutPaused"), ChangeVerdict::Stopped("the cause".to_owned()));
    }
}
