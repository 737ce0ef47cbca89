//! Background task with which a hub makes rollouts follow the profiles and apps that replication has changed.
//!
//! A client's write starts and stops rollouts in its own commit. A merge of two hubs' writes has no such commit, and can
//! produce content that neither hub had.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use driftless_core::name::{Document, Kind};
use driftless_core::store::StoreError;
use driftless_fleet::follower::ChangeCursor;
use driftless_fleet::node_replica::NodeReplica;
use driftless_fleet::rollout::RolloutWriter;
use tokio::time::{sleep, timeout};

use crate::Control;
use crate::error::StatusError;
use crate::write::check_may_write;
use crate::write::warnings::of_provisional;

/// Minimum pause between two rounds.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause before another attempt at subjects that could not be reconciled.
const RETRY: Duration = Duration::from_secs(2);
const SUBJECT_KINDS: [Kind; 2] = [Kind::Profile, Kind::App];

struct ConvergenceTask {
    control: Control,
    by: String,
    follower: ChangeCursor,
    /// Subjects that have changed since the hub last reconciled them.
    due: BTreeSet<Document>,
}

impl Control {
    /// Keeps rollouts on the newest content of their subjects until the node stops. A hub calls this once; `by` is the
    /// author name recorded in its events.
    pub async fn converge_rollouts(self, by: String) {
        let mut positions = self.node().positions();
        let mut task =
            ConvergenceTask { control: self, by, follower: ChangeCursor::default(), due: BTreeSet::new() };
        loop {
            positions.mark_unchanged();
            if let Err(error) = task.round().await {
                tracing::warn!(%error, "starting the rollout of merged content failed; retrying");
                sleep(RETRY).await;
                positions.mark_changed();
            }
            sleep(PAUSE).await;
            let max_wait = if task.due.is_empty() { Duration::MAX } else { RETRY };
            if let Ok(Err(_)) = timeout(max_wait, positions.changed()).await {
                return;
            }
        }
    }
}

impl ConvergenceTask {
    /// Reconciles each changed subject once. A failure of one does not block the others.
    async fn round(&mut self) -> Result<(), StatusError> {
        let (mut follower, control) = (self.follower, self.control.clone());
        let read = self.control.read_briefly(move |held| (changed(&control, held, &mut follower), follower));
        let (changed, follower) = read.await?;
        self.due.extend(changed.map_err(StatusError::internal)?);
        self.follower = follower;
        let mut outcome = Ok(());
        for subject in self.due.clone() {
            match self.reconcile(subject.clone()).await {
                Ok(true) => drop(self.due.remove(&subject)),
                Ok(false) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Returns false if the hub has to wait: it may not write, or a write would release provisional changes to sites.
    async fn reconcile(&self, subject: Document) -> Result<bool, StatusError> {
        let (control, by) = (self.control.clone(), self.by.clone());
        let written = self.control.write(move |held| {
            if check_may_write(held).is_err()
                || of_provisional(held, &subject).map_err(StatusError::internal)?.is_some()
            {
                return Ok(false);
            }
            let mut writer = RolloutWriter {
                replica: held,
                hub: &control.local().node,
                by: &by,
                now_ms: control.now_ms(),
            };
            writer.follow_subject(&subject).map(|()| true).map_err(StatusError::internal)
        });
        written.await?
    }
}

/// Returns the profiles and apps that have changed since the follower's last position, and that rollouts follow.
fn changed(
    control: &Control,
    held: &NodeReplica,
    follower: &mut ChangeCursor,
) -> Result<Vec<Document>, StoreError> {
    let documents: BTreeSet<Document> = match follower.poll(held).documents {
        Some(changed) => {
            changed.filter(|document| SUBJECT_KINDS.contains(&document.kind())).cloned().collect()
        }
        None => SUBJECT_KINDS.into_iter().flat_map(|kind| held.names(kind, None, &BTreeMap::new())).collect(),
    };
    let mut subjects = vec![];
    for document in documents {
        let view = control.damaged().skip(&document, held.get(&document))?.flatten();
        if view.is_some_and(|view| RolloutWriter::may_need_following(&view.resource)) {
            subjects.push(document);
        }
    }
    Ok(subjects)
}
