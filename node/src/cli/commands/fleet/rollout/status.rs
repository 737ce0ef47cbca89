//! `rollout status` prints a line whenever the progress of a rollout changes.

use std::time::Duration;

use clap::{ArgAction, Args};
use driftless_format::time::human_duration;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::start::duration_ms;
use super::{find, progress, text, title};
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
                return print::out_as(&output, &render_objects(&[now], true, &output, false)?);
            }
            let lines = lines(&now);
            lines
                .iter()
                .filter(|line| !shown.contains(*line))
                .try_for_each(|line| print::out(&format!("{line}\n")))?;
            shown = lines;
            match text(&now["phase"]) {
                phase if phase == "Finished" || !self.watch => return Ok(()),
                "Running" | "Pending"
                    if self.timeout.is_some_and(|ms| begun.elapsed().as_millis() >= ms.into()) =>
                {
                    return Err(CliError::TimedOut(format!("rollout {name} has not finished yet")));
                }
                "Running" | "Pending" => sleep(POLL_INTERVAL).await,
                _ => return Err(CliError::AlreadyReported(1)),
            }
        }
    }
}

fn lines(progress: &Value) -> Vec<String> {
    let field_text = |field: &str| text(&progress[field]);
    let list = |field: &str| progress[field].as_array().map_or(&[][..], Vec::as_slice);
    let ends = if field_text("to").is_empty() {
        String::new()
    } else {
        format!(" from {} to {}", field_text("from"), field_text("to"))
    };
    let mut line = field_text("phase").to_owned();
    if let Some(at) =
        list("waves").iter().position(|wave| *wave == progress["wave"]).filter(|_| line != "Finished")
    {
        line += &format!(" in wave {} of {}", at + 1, list("waves").len());
    }
    let sites = &progress["sites"];
    let done = if field_text("phase") == "Undone" { "returned" } else { "updated" };
    line += &format!(": {} of {} sites {done}", sites["updated"], sites["total"]);
    let others = [
        ("updating", "updating"),
        ("failed", "failed"),
        ("offline", "offline"),
        ("held", "on hold"),
        ("outsideWindow", "outside their window"),
        ("prefetching", "prefetching"),
        ("older", "on a release without rollouts"),
    ];
    line.extend(
        others
            .iter()
            .filter(|(state, _)| sites[state] != 0)
            .map(|(state, words)| format!(", {} {words}", sites[state])),
    );
    let waiting = &progress["waiting"];
    if let Some(left_ms) = waiting["leftMs"].as_u64() {
        let unit_ms = if left_ms > 60_000 { 60_000 } else { 5_000 };
        line += &format!("; soaking, under {} left", human_duration(left_ms.next_multiple_of(unit_ms)));
    } else if waiting.is_object() && waiting["reason"] != "Updating" {
        line += &format!("; {}", text(&waiting["message"]));
    }
    let mut lines =
        vec![format!("rollout/{} moves {}{ends}", field_text("name"), title(&progress["subject"])), line];
    lines.extend(
        list("failures")
            .iter()
            .map(|failed| format!("  {}: {}", text(&failed["site"]), text(&failed["message"]))),
    );
    lines.extend(list("notes").iter().map(|note| format!("  {}", text(note))));
    lines
}
