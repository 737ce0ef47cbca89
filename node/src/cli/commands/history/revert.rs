//! `revert` undoes one event, or a whole command, by writing new events.

use clap::Args;
use driftless_model::request::RequestPath;
use serde_json::Value;

use super::conflicts::lost;
use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::query::batch;
use crate::cli::commands::resources::diff::comparable_yaml;
use crate::cli::failure::CliError;
use crate::cli::manifest::three_way::LAST_APPLIED;
use crate::cli::output::note::note;
use crate::cli::output::short::{dotted, short};
use crate::cli::output::text_diff::unified;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Undo a change, or all changes of one command, by writing new changes
///
/// Every path that still has the event's value is set to the value that it would have without the event: the previous
/// value, or one that another hub wrote concurrently. Paths that have been changed since are left alone and listed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless revert 3f9c2b7a10de --dry-run
  driftless revert 3f9c2b7a10de --reason 'wrong store'
  driftless revert 3f9c2b7a10de --force
  driftless revert 3f9c2b7a10de --all

Name an event by the start of its id, as `driftless history` and `audit` show it. To revert the creation of a resource \
deletes it. To revert a deletion creates the resource again.")]
pub struct Revert {
    /// The start of the event's id, at least eight hex digits
    pub event: String,
    /// Revert the whole apply, import, label, annotate or delete that made this event
    #[arg(long)]
    pub all: bool,
    /// Also revert paths that others have changed since
    #[arg(long)]
    pub force: bool,
    /// Refuse a change that affects more sites than this; a number also overrides the namespace's limit
    #[arg(long, value_name = "NUMBER|PERCENT")]
    pub max_sites: Option<String>,
    /// The reason and the dry run.
    #[command(flatten)]
    pub intent: Intent,
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl Revert {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let path = self.intent.on(RequestPath::new("/v1/revert").segment(&self.event));
        let path = path
            .with_some("force", self.force.then_some("true"))
            .with_some("maxSites", self.max_sites.as_deref());
        let path = path.with_some("all", self.all.then_some("true"));
        if self.all {
            return self.run_all(session, path, &output).await;
        }
        let answer = session.post(&path, &Value::Null).await?;
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[answer], true, &output, false)?);
        }
        skipped_path_lines(&answer)
            .iter()
            .chain(&cleared_conflict_lines(&answer))
            .for_each(|line| note(line));
        if answer["changed"].as_array().is_none_or(Vec::is_empty) {
            note("Later changes have replaced all of it. Nothing was changed.");
            return Err(CliError::AlreadyReported(1));
        }
        if answer["inBatch"] == true {
            note("This reverts one resource. Add --all for all that the same command changed.");
        }
        print_affected_sites(&answer);
        self.print_result(&answer)
    }

    async fn run_all(
        &self,
        session: &CliSession,
        path: RequestPath,
        output: &OutputFormat,
    ) -> Result<(), CliError> {
        // An older hub ignores `all`, and would revert one resource. Only its answer tells.
        let trial =
            RequestPath::new("/v1/revert").segment(&self.event).with("all", "true").with("dryRun", "All");
        if session.post(&trial.with_some("maxSites", self.max_sites.as_deref()), &Value::Null).await?["items"]
            .is_null()
        {
            return Err(CliError::Refused("this node is too old for --all. Nothing was changed.".to_owned()));
        }
        let answer =
            session.post(&path.with_some("batch", batch(usize::MAX)?.as_deref()), &Value::Null).await?;
        if !output.wants_table() {
            return print::out_as(output, &render_objects(&[answer], true, output, false)?);
        }
        let items = answer["items"].as_array().map_or(&[][..], Vec::as_slice);
        let mut reverted = 0;
        for item in items {
            skipped_path_lines(item)
                .iter()
                .chain(&cleared_conflict_lines(item))
                .for_each(|line| note(&format!("{}: {line}", named(item))));
            if let Some(why) = item["refused"].as_str() {
                note(&format!("{} stays: {why}", named(item)));
            } else if item["changed"].as_array().is_some_and(|changed| !changed.is_empty()) {
                reverted += 1;
                self.print_result(item)?;
            }
        }
        note(&format!("{reverted} of {} changes reverted{}.", items.len(), self.intent.suffix()));
        print_affected_sites(&answer);
        if reverted > 0 && reverted == items.len() { Ok(()) } else { Err(CliError::AlreadyReported(1)) }
    }

    /// Prints the result of reverting one resource, with a diff in a dry run.
    fn print_result(&self, answer: &Value) -> Result<(), CliError> {
        if self.intent.dry_run().is_some() {
            print::out(&unified(
                "now",
                "reverted",
                &comparable_yaml(&answer["before"]),
                &comparable_yaml(&answer["after"]),
            ))?;
        }
        print::out(&format!(
            "{} reverted {}{}{}\n",
            named(answer),
            short(answer["reverts"].as_str().unwrap_or_default()),
            answer["event"].as_str().map(|event| format!(" by {}", short(event))).unwrap_or_default(),
            self.intent.suffix(),
        ))
    }
}

fn print_affected_sites(answer: &Value) {
    if let Some(sites) = answer["sites"].as_u64() {
        let sites = if sites == 1 { "1 site".to_owned() } else { format!("{sites} sites") };
        note(&format!("This changes the configuration of {sites}."));
    }
}

/// Returns a line for each value that had lost a conflict to the reverted event. The revert clears these conflicts.
fn cleared_conflict_lines(answer: &Value) -> Vec<String> {
    let line = |value: &Value| {
        let text = |key: &str| value[key].as_str().unwrap_or_default();
        let path = match text("path") {
            "" => named(answer),
            path => dotted(path),
        };
        let what = lost(value);
        let what = if what.starts_with('(') { what } else { format!("({what})") };
        let by = text("by");
        let time = text("time");
        let event = short(text("event"));
        format!("{path} {what} by {by} at {time}, event {event}, was a conflict; now only the history has it")
    };
    answer["settled"].as_array().into_iter().flatten().map(line).collect()
}

fn named(answer: &Value) -> String {
    let text = |key: &str| answer[key].as_str().unwrap_or_default().to_owned();
    format!("{}/{}", text("kind").to_lowercase(), text("name"))
}

/// Returns a line for each path that was not reverted because it has been changed since.
fn skipped_path_lines(answer: &Value) -> Vec<String> {
    let all = answer["left"].as_array().into_iter().flatten();
    let others = all.filter(|left| !left["path"].as_str().is_some_and(|path| path.contains(LAST_APPLIED)));
    let line = |left: &Value| {
        let path = match left["path"].as_str().unwrap_or_default() {
            "" => named(answer),
            path => dotted(path),
        };
        let by = match left["by"].as_str() {
            Some(by) => format!(
                "was written since by {by} at {}, event {}",
                left["time"].as_str().unwrap_or("an unknown time"),
                short(left["event"].as_str().unwrap_or_default())
            ),
            None => "was removed since".to_owned(),
        };
        let value = if left["value"].is_null() { String::new() } else { format!(" ({})", left["value"]) };
        format!("{path}{value} {by}")
    };
    others.map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn skipped_paths_name_their_author() {
        let answer = json!({"kind": "Profile", "name": "base", "left": [
            {"path": "/spec/values/x", "value": 5, "by": "ada", "time": "T", "event": "0123456789abcdef"},
            {"path": "/spec/values/y"},
        ]});
        assert_eq!(
            skipped_path_lines(&answer),
            [
                "spec.values.x (5) was written since by ada at T, event 0123456789ab",
                "spec.values.y was removed since",
            ]
        );
    }
}
