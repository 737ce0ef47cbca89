//! Waiting for a change to reach the sites that it affects. The queried node asks all hubs for its progress.

use std::time::Duration;

use driftless_model::v1::progress::{
    ChangeProgress, ChangeProgressQuery, ChangeProgressRequest, ChangeReference,
};
use tokio::time::Instant;

use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::short::short;

/// Pause between two queries. Each query asks every hub.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The stage that a change must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PropagationStage {
    /// Sites have stored the change durably.
    Synced,
    /// Sites have stored the change and run their desired configuration.
    Applied,
}

/// The parameters for waiting on one change.
pub(super) struct ChangeWait<'a> {
    pub(super) stage: PropagationStage,
    /// The required percentage of sites, from 1 to 100.
    pub(super) percent: u8,
    /// The sites to wait for; all concerned sites unless given.
    pub(super) selector: Option<&'a str>,
    pub(super) ends: Instant,
}

impl ChangeWait<'_> {
    /// Polls a change's progress. Returns `None` once enough sites have reached the stage, or a description of the
    /// progress on timeout.
    ///
    /// The first response pins the event, so later changes of the resource do not extend the wait.
    pub(super) async fn until_reached(
        &self,
        session: &CliSession,
        change: ChangeReference,
        reported: &str,
    ) -> Result<Option<String>, CliError> {
        let query = ChangeProgressQuery { label_selector: self.selector.map(str::to_owned) };
        let mut request = ChangeProgressRequest { change, query };
        let mut last_printed = String::new();
        loop {
            let progress = session.call(&request).await?;
            let event = &progress.event;
            request.change = ChangeReference::Event(event.clone());
            let summary = progress_summary(&progress, self.stage);
            let done = reached(&progress, self.stage);
            let concerned = progress.counts.interested;
            if concerned == 0 && self.selector.is_some_and(|selector| !selector.is_empty()) {
                return Err(CliError::Refused(
                    "no matching resources found: no such site is concerned".to_owned(),
                ));
            }
            if last_printed != summary {
                crate::cli::output::note::note(&format!("{reported} {}: {summary}", short(event)));
                last_printed.clone_from(&summary);
            }
            if is_enough(done, concerned, self.percent) {
                return Ok(None);
            }
            if Instant::now() >= self.ends {
                return Ok(Some(format!("{summary}; `driftless trace {}` shows why", short(event))));
            }
            tokio::time::sleep(POLL_INTERVAL.min(self.ends - Instant::now())).await;
        }
    }
}

/// Returns whether `done` is at least the given percentage of `concerned`. A change that concerns no site is always
/// complete.
fn is_enough(done: usize, concerned: usize, percent: u8) -> bool {
    done * 100 >= concerned * usize::from(percent)
}

fn reached(progress: &ChangeProgress, stage: PropagationStage) -> usize {
    match stage {
        PropagationStage::Synced => progress.counts.durable,
        PropagationStage::Applied => progress.counts.applied,
    }
}

fn progress_summary(progress: &ChangeProgress, stage: PropagationStage) -> String {
    let word = match stage {
        PropagationStage::Synced => "synced",
        PropagationStage::Applied => "applied",
    };
    let mut text = format!("{word} at {} of {} sites", reached(progress, stage), progress.counts.interested);
    if let unknown @ 1.. = progress.counts.unknown_sites {
        text.push_str(&format!(", {unknown} unknown"));
    }
    if !progress.silent.is_empty() {
        text.push_str(&format!(", no answer from {}", progress.silent.join(", ")));
    }
    text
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
        assert_eq!(
            progress_summary(&progress, PropagationStage::Synced),
            "synced at 3 of 4 sites, 1 unknown, no answer from us-1"
        );
        assert_eq!(reached(&progress, PropagationStage::Applied), 2);
    }
}
