//! `rollout status` prints a line whenever the progress of a rollout changes.

use std::time::Duration;

use clap::{ArgAction, Args};
use driftless_format::time::human_duration;
use driftless_model::resources::rollout::RolloutStatusPhase;
use driftless_model::v1::rollouts::RolloutProgress;
use tokio::time::{Instant, sleep};

use super::start::duration_ms;
use super::{find, progress, title};
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Interval between two progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `rollout status`.
#[derive(Debug, Args)]
pub struct RolloutStatusArgs {
    /// The name of a rollout, or profile/NAME or app/NAME for its latest one
    pub rollout: String,
    /// With false, print the progress once and exit with 0
    #[arg(long, short, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true")]
    pub watch: bool,
    /// Stop watching after this time, with exit code 1
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    pub timeout: Option<u64>,
    /// json, yaml or jsonpath=TEMPLATE; prints the progress once
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl RolloutStatusArgs {
    pub(super) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default())?;
        let name = find(session, &self.rollout).await?;
        let begun = Instant::now();
        let mut shown = vec![];
        loop {
            let now = progress(session, &name).await?;
            if !output.wants_table() {
                return print::out_as(&output, &render_objects(&[now.json], true, &output, false)?);
            }
            let lines = lines(&now);
            lines
                .iter()
                .filter(|line| !shown.contains(*line))
                .try_for_each(|line| print::out(&format!("{line}\n")))?;
            shown = lines;
            match &now.phase {
                phase if *phase == RolloutStatusPhase::Finished || !self.watch => return Ok(()),
                RolloutStatusPhase::Running | RolloutStatusPhase::Pending
                    if self.timeout.is_some_and(|ms| begun.elapsed().as_millis() >= ms.into()) =>
                {
                    return Err(CliError::TimedOut(format!("rollout {name} has not finished yet")));
                }
                RolloutStatusPhase::Running | RolloutStatusPhase::Pending => sleep(POLL_INTERVAL).await,
                _ => return Err(CliError::AlreadyReported(1)),
            }
        }
    }
}

fn lines(progress: &RolloutProgress) -> Vec<String> {
    let RolloutProgress { name, from, to, phase, waves, sites, .. } = progress;
    let ends = if to.is_empty() { String::new() } else { format!(" from {from} to {to}") };
    let mut line = phase.to_string();
    if *phase != RolloutStatusPhase::Finished
        && let Some(at) = waves.iter().position(|wave| *wave == progress.wave)
    {
        line += &format!(" in wave {} of {}", at + 1, waves.len());
    }
    let done = if *phase == RolloutStatusPhase::Undone { "returned" } else { "updated" };
    line += &format!(": {} of {} sites {done}", sites.updated, sites.total);
    let others = [
        (sites.updating, "updating"),
        (sites.failed, "failed"),
        (sites.offline, "offline"),
        (sites.held, "on hold"),
        (sites.outside_window, "outside their window"),
        (sites.prefetching, "prefetching"),
        (sites.older, "on a release without rollouts"),
    ];
    line.extend(
        others.iter().filter(|(count, _)| *count != 0).map(|(count, words)| format!(", {count} {words}")),
    );
    if let Some(waiting) = &progress.waiting {
        if let Some(left_ms) = waiting.left_ms {
            let unit_ms = if left_ms > 60_000 { 60_000 } else { 5_000 };
            line += &format!("; soaking, under {} left", human_duration(left_ms.next_multiple_of(unit_ms)));
        } else if waiting.reason != "Updating" {
            line += &format!("; {}", waiting.message);
        }
    }
    let mut lines = vec![format!("rollout/{name} moves {}{ends}", title(progress.subject.as_ref())), line];
    lines.extend(progress.failures.iter().map(|failed| format!("  {}: {}", failed.site, failed.message)));
    lines.extend(progress.notes.iter().map(|note| format!("  {note}")));
    lines
}
