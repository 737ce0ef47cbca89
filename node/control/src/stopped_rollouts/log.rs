//! Background task with which a hub logs each stop of a rollout once.
//!
//! It follows the replica rather than the coordinator's decisions, so every hub logs a stop, and also one that arises
//! from a merge. A hub that starts logs the stops that still need an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::node_replica::NodeReplica;
use tokio::time::sleep;

use super::{RolloutCheck, RolloutStop, check_all};
use crate::Control;
use crate::error::StatusError;

/// Minimum pause between two rounds.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause after a round that failed.
const RETRY: Duration = Duration::from_secs(10);

struct RolloutStopLog {
    control: Control,
    started_ms: u64,
    follower: ChangeCursor,
    /// The rollouts that a change of a profile or an app may block or unblock.
    in_progress: BTreeSet<Document>,
    /// The id of the stop that was last seen, for each stopped rollout.
    seen: BTreeMap<Document, String>,
}

impl Control {
    /// Logs a warning whenever a rollout stops by itself, until the node stops. A hub calls this once.
    pub async fn log_stopped_rollouts(self) {
        let mut positions = self.node().positions();
        let mut log = RolloutStopLog {
            started_ms: self.now_ms(),
            control: self,
            follower: ChangeCursor::default(),
            in_progress: BTreeSet::new(),
            seen: BTreeMap::new(),
        };
        loop {
            positions.mark_unchanged();
            if let Err(error) = log.round().await {
                tracing::warn!(%error, "checking for stopped rollouts failed; retrying");
                sleep(RETRY).await;
                positions.mark_changed();
            }
            sleep(PAUSE).await;
            if positions.changed().await.is_err() {
                return;
            }
        }
    }
}

impl RolloutStopLog {
    async fn round(&mut self) -> Result<(), StatusError> {
        let (mut follower, in_progress) = (self.follower, self.in_progress.clone());
        let read = self.control.read_briefly(move |held| (due(held, &mut follower, in_progress), follower));
        let (due, follower) = read.await?;
        for (document, check) in check_all(&self.control, due.into_iter().collect()).await? {
            let is_in_progress = match check {
                RolloutCheck::Stopped(stop) => {
                    self.log_once(&stop);
                    !stop.phase.is_over()
                }
                check => {
                    self.seen.remove(&document);
                    matches!(check, RolloutCheck::InProgress)
                }
            };
            if is_in_progress {
                self.in_progress.insert(document);
            } else {
                self.in_progress.remove(&document);
            }
        }
        self.follower = follower;
        Ok(())
    }

    fn log_once(&mut self, stop: &RolloutStop) {
        let last = self.seen.insert(stop.rollout.document.clone(), stop.id.clone());
        // A pipeline can resolve a stop between two rounds. It is logged all the same, unless it predates this process.
        let is_history = stop.is_resolved && stop.since_ms < self.started_ms;
        if last.as_ref() == Some(&stop.id) || is_history {
            return;
        }
        let summary = stop.summary();
        tracing::warn!(
            namespace = summary.namespace,
            rollout = summary.name,
            subject = summary.subject,
            phase = summary.phase.as_str(),
            cause = summary.message,
            "a rollout has stopped"
        );
    }
}

/// Returns the rollouts that the changes since the follower's last position may have stopped.
fn due(
    held: &NodeReplica,
    follower: &mut ChangeCursor,
    mut in_progress: BTreeSet<Document>,
) -> BTreeSet<Document> {
    let Some(changed) = follower.poll(held).documents else {
        in_progress.extend(held.names(Kind::Rollout, None, &BTreeMap::new()));
        return in_progress;
    };
    let mut due = BTreeSet::new();
    for document in changed {
        match document.kind() {
            Kind::Rollout => due.extend([document.clone()]),
            Kind::Profile | Kind::App => due.append(&mut in_progress),
            _ => {}
        }
    }
    due
}
