//! `history` lists every stored change of a resource, with author, time and reason.

use std::path::PathBuf;

use clap::Args;
use driftless_model::decode;
use driftless_model::request::ApiRequest as _;
use driftless_model::v1::history::{HistoryRecord, HistoryRequest, HistoryResponse, RecordedOperationType};
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::parse_several;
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

Changes are listed oldest first, in the order in which this node stored them, with their authors' timestamps. Use \
`audit` to search all resources, `blame` to see who set each line, and `revert` to undo a change.")]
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
            return Err(CliError::Usage("history accepts one resource at a time".to_owned()));
        };
        let request = HistoryRequest {
            kind: resource.plural.to_owned(),
            namespace: if resource.namespaced { session.namespace.clone() } else { String::new() },
            name: name.clone(),
        };
        if let Some(file) = &self.automerge {
            return automerge::save(session, request.path(), file).await;
        }
        let history = session.call(&request).await?;
        match OutputFormat::parse(self.output.as_deref().unwrap_or_default()) {
            Ok(output @ (OutputFormat::Table | OutputFormat::Wide)) => {
                let lines = match output {
                    OutputFormat::Wide => wide(&history.entries),
                    _ => table(&history.entries),
                };
                print::out(&align(if self.no_headers { &lines[1..] } else { &lines }))
            }
            Ok(output) => {
                print::out_as(&output, &render_objects(&[history.json], true, &output, self.no_headers)?)
            }
            Err(error) => Err(CliError::Usage(error.to_string())),
        }
    }
}

/// Returns a header and a line for each event, oldest first. `last` limits the lines to the newest events.
pub(in crate::cli::commands) fn lines(history: &Value, last: Option<usize>) -> Vec<Vec<String>> {
    let entries = decode::<HistoryResponse>(history).entries;
    table(&entries[last.map_or(0, |last| entries.len().saturating_sub(last))..])
}

fn table(entries: &[HistoryRecord]) -> Vec<Vec<String>> {
    let header = ["TIME", "BY", "EFFECT", "EVENT", "CHANGE", "REASON"].map(str::to_owned).to_vec();
    let line = |entry: &HistoryRecord| {
        vec![
            entry.time.clone(),
            entry.by.clone(),
            effect(entry),
            short(&entry.event),
            change(entry),
            entry.reason.clone(),
        ]
    };
    std::iter::once(header).chain(entries.iter().map(line)).collect()
}

/// Returns the lines for `-o wide`: they add the node, and each change in full.
fn wide(entries: &[HistoryRecord]) -> Vec<Vec<String>> {
    let header = ["TIME", "BY", "NODE", "EFFECT", "EVENT", "REASON", "CHANGE"].map(str::to_owned).to_vec();
    let line = |entry: &HistoryRecord| {
        let why = entry.why.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
        let lost: Vec<String> = entry.lost.iter().map(|lost| dotted(&lost.path)).collect();
        let lost = if lost.is_empty() { String::new() } else { format!(" (at {})", lost.join(", ")) };
        let effect = format!("{}{why}{lost}", effect(entry));
        vec![
            entry.time.clone(),
            entry.by.clone(),
            entry.node.clone(),
            effect,
            short(&entry.event),
            entry.reason.clone(),
            changes(entry),
        ]
    };
    std::iter::once(header).chain(entries.iter().map(line)).collect()
}

/// Returns the effect of an event as one word; `LostTo:EVENT` if a concurrent write won at one of its paths.
pub(super) fn effect(entry: &HistoryRecord) -> String {
    match (entry.needs_newer_version, entry.lost.first()) {
        (true, _) => "NeedsNewerVersion".to_owned(),
        (false, Some(lost)) => format!("LostTo:{}", short(&lost.to)),
        (false, None) => entry.effect.to_string(),
    }
}

/// Returns the changes of an event, shortened to fit a cell.
pub(super) fn change(entry: &HistoryRecord) -> String {
    let text = changes(entry);
    if text.chars().count() > CELL_CHARS_MAX {
        text.chars().take(CELL_CHARS_MAX - 1).chain(['…']).collect()
    } else {
        text
    }
}

/// Returns each changed path of an event with its new value. The deletion of the resource is the word `deleted`.
fn changes(entry: &HistoryRecord) -> String {
    let shown: Vec<String> = entry
        .operations
        .iter()
        .filter(|operation| !operation.path.contains("last-applied-configuration"))
        .map(|operation| {
            let path = dotted(&operation.path);
            match operation.op {
                RecordedOperationType::Put if path.is_empty() => "deleted".to_owned(),
                RecordedOperationType::Put => {
                    format!("{path}={}", operation.value.as_ref().unwrap_or(&Value::Null))
                }
                RecordedOperationType::Delete => format!("{path}-"),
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
