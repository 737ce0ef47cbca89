//! `history` lists every stored change of a resource, with author, time and reason.

use std::path::PathBuf;

use clap::Args;
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::parse_several;
use crate::cli::commands::fleet::trace::resource_path;
use crate::cli::commands::history::automerge;
use crate::cli::failure::CliError;
use crate::cli::output::short::{dotted, short};
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Maximum number of characters in a table cell.
const CELL_CHARS_MAX: usize = 60;

/// Show who changed a resource, when, and why
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless history profile/store-base
  driftless history profile/store-base -o wide
  driftless history profile/store-base -o yaml
  driftless history profile/store-base --automerge store-base.automerge

The oldest change comes first, in the order in which this node took the events. Times are those of the authors' \
clocks. `audit` looks at all resources, `blame` at each line of one. `revert` takes an event back.")]
pub struct HistoryArgs {
    /// KIND/NAME or KIND NAME
    #[arg(required = true, num_args = 1..=2)]
    pub names: Vec<String>,
    /// wide: also the node that wrote and every change in full; json or yaml: also dependencies
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
    /// Write the resource with its history to an Automerge file, or to standard output for -
    #[arg(long, value_name = "FILE", conflicts_with_all = ["output", "no_headers"])]
    pub automerge: Option<PathBuf>,
}

impl HistoryArgs {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let named = parse_several(&self.names)?;
        let [(resource, name)] = named.as_slice() else {
            return Err(CliError::Usage("a history is of one resource".to_owned()));
        };
        let path = resource_path("/v1/history", *resource, &session.namespace, name);
        if let Some(file) = &self.automerge {
            return automerge::save(session, path, file).await;
        }
        let answer = session.get(&path).await?;
        match OutputFormat::parse(self.output.as_deref().unwrap_or_default()) {
            Ok(output @ (OutputFormat::Table | OutputFormat::Wide)) => {
                let lines = match output {
                    OutputFormat::Wide => wide(&answer),
                    _ => lines(&answer, None),
                };
                print::out(&align(if self.no_headers { &lines[1..] } else { &lines }))
            }
            Ok(output) => print::out_as(&output, &render_objects(&[answer], true, &output, self.no_headers)?),
            Err(error) => Err(CliError::Usage(error.to_string())),
        }
    }
}

/// Returns a header and a line for each event, oldest first. `last` limits the lines to the newest events.
pub(in crate::cli::commands) fn lines(history: &Value, last: Option<usize>) -> Vec<Vec<String>> {
    let entries = history["entries"].as_array().map_or(&[][..], Vec::as_slice);
    let from = last.map_or(0, |last| entries.len().saturating_sub(last));
    let header = ["TIME", "BY", "EFFECT", "EVENT", "CHANGE", "REASON"].map(str::to_owned).to_vec();
    std::iter::once(header).chain(entries[from..].iter().map(line)).collect()
}

fn line(entry: &Value) -> Vec<String> {
    let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    vec![text("time"), text("by"), effect(entry), short(&text("event")), change(entry), text("reason")]
}

/// Returns the lines for `-o wide`: they add the node, and each change in full.
fn wide(history: &Value) -> Vec<Vec<String>> {
    let entries = history["entries"].as_array().into_iter().flatten();
    let header = ["TIME", "BY", "NODE", "EFFECT", "EVENT", "REASON", "CHANGE"].map(str::to_owned).to_vec();
    let line = |entry: &Value| {
        let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
        let why = if entry["why"].is_string() { format!(" ({})", text("why")) } else { String::new() };
        let lost = entry["lost"].as_array().into_iter().flatten().filter_map(|lost| lost["path"].as_str());
        let lost: Vec<String> = lost.map(dotted).collect();
        let lost = if lost.is_empty() { String::new() } else { format!(" (at {})", lost.join(", ")) };
        let effect = format!("{}{why}{lost}", effect(entry));
        vec![
            text("time"),
            text("by"),
            text("node"),
            effect,
            short(&text("event")),
            text("reason"),
            changes(entry),
        ]
    };
    std::iter::once(header).chain(entries.map(line)).collect()
}

/// Returns the effect of an event as one word; `LostTo:EVENT` if a concurrent write won at one of its paths.
pub(super) fn effect(entry: &Value) -> String {
    match (entry["needsNewerVersion"].as_bool(), entry["lost"][0]["to"].as_str()) {
        (Some(true), _) => "NeedsNewerVersion".to_owned(),
        (_, Some(winner)) => format!("LostTo:{}", short(winner)),
        _ => entry["effect"].as_str().unwrap_or_default().to_owned(),
    }
}

/// Returns the changes of an event, shortened to fit a cell.
pub(super) fn change(entry: &Value) -> String {
    let text = changes(entry);
    if text.chars().count() > CELL_CHARS_MAX {
        text.chars().take(CELL_CHARS_MAX - 1).chain(['…']).collect()
    } else {
        text
    }
}

/// Returns each changed path of an event with its new value. The deletion of the resource is the word `deleted`.
fn changes(entry: &Value) -> String {
    let operations = entry["operations"].as_array().map_or(&[][..], Vec::as_slice);
    let shown: Vec<String> = operations
        .iter()
        .filter(|operation| {
            !operation["path"].as_str().is_some_and(|path| path.contains("last-applied-configuration"))
        })
        .map(|operation| {
            let path = dotted(operation["path"].as_str().unwrap_or_default());
            match operation["op"].as_str() {
                Some("put") if path.is_empty() => "deleted".to_owned(),
                Some("put") => format!("{path}={}", operation["value"]),
                Some("delete") => format!("{path}-"),
                _ => format!("{path}?"),
            }
        })
        .collect();
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pointers_are_shown_as_dotted_paths() {
        assert_eq!(dotted("/spec/values/pos"), "spec.values.pos");
        assert_eq!(dotted("/a/b.c~1d/e"), "a[\"b.c/d\"].e");
        assert_eq!(dotted(""), "");
    }

    #[test]
    fn a_history_shows_its_last_changes() {
        let entry = |by: &str| {
            json!({"time": "t", "by": by, "effect": "Effective", "event": "0123456789abcdef", "reason": "r",
                   "operations": [{"op": "put", "path": "/spec/x", "value": 4}, {"op": "delete", "path": "/spec/y"}]})
        };
        let lines = lines(&json!({"entries": [entry("mia"), entry("ada")]}), Some(1));
        assert_eq!(lines[1], ["t", "ada", "Effective", "0123456789ab", "spec.x=4 spec.y-", "r"]);
        assert_eq!(lines.len(), 2);
    }
}
