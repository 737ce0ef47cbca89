//! `blame` prints a resource as YAML. Each line has the author, time and reason of its last change.

use std::collections::BTreeMap;

use clap::Args;
use driftless_format::yaml::{YamlLine, lines};
use driftless_model::v1::blame::{BlameRequest, BlameResponse};
use driftless_model::v1::provenance::AttributedWrite;
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::parse_several;
use crate::cli::failure::CliError;
use crate::cli::manifest::three_way::LAST_APPLIED;
use crate::cli::output::short::short;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Maximum number of characters of a reason that are printed.
const REASON_CHARS_MAX: usize = 40;
/// Fields of `metadata` that the node derives, so they have no author.
const DERIVED: [&str; 6] =
    ["managedFields", "resourceVersion", "selfLink", "generation", "uid", "creationTimestamp"];

/// Show who set each line of a resource, when, and why
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless blame profile/store-base
  driftless blame override store-17.replicas -o json
  driftless blame profile/store-base --at 2026-11-25T14:00:00Z

The line of a mapping shows the last change to any value in it, and a list has one author for all its elements. \
Times come from the authors' clocks.")]
pub struct Blame {
    /// KIND/NAME or KIND NAME
    #[arg(required = true, num_args = 1..=2)]
    pub names: Vec<String>,
    /// Show the resource at a past point: a time, a duration before now, or an event
    #[arg(long, value_name = "TIME|AGO|EVENT")]
    pub at: Option<String>,
    /// json or yaml: each value with its event, author and node
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

impl Blame {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let named = parse_several(&self.names)?;
        let [(resource, name)] = named.as_slice() else {
            return Err(CliError::Usage("blame accepts one resource at a time".to_owned()));
        };
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let request = BlameRequest {
            kind: resource.plural.to_owned(),
            namespace: if resource.namespaced { session.namespace.clone() } else { String::new() },
            name: name.clone(),
            at: self.at,
        };
        let response = session.call(&request).await?;
        if !output.wants_table() {
            return print::out_as(
                &output,
                &render_objects(&[response.json], true, &output, self.no_headers)?,
            );
        }
        let table = table(&response);
        print::out(&align(if self.no_headers { &table[1..] } else { &table }))
    }
}

/// Returns a header and a row for each line of the resource.
fn table(response: &BlameResponse) -> Vec<Vec<String>> {
    let values: BTreeMap<&str, &AttributedWrite> =
        response.values.iter().map(|value| (value.path.as_str(), &value.write)).collect();
    let created = response.created.clone().unwrap_or_default();
    // The resource is edited as JSON, because decoding it would add and drop lines.
    let mut resource = response.resource.clone();
    if let Some(metadata) = resource["metadata"].as_object_mut() {
        DERIVED.iter().for_each(|key| drop(metadata.remove(*key)));
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.remove(LAST_APPLIED);
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
    }
    let header = ["TIME", "BY", "EVENT", "REASON", "LINE"].map(str::to_owned).to_vec();
    let shown = resource.as_object().map(lines).unwrap_or_default();
    let row = |line: YamlLine| {
        let writer = writer(&values, &line).unwrap_or(&created);
        let [time, by, reason] =
            [&writer.time, &writer.by, &writer.reason].map(|text| text.clone().unwrap_or_default());
        vec![time, by, short(&writer.event), clipped(&reason), line.text]
    };
    std::iter::once(header).chain(shown.into_iter().map(row)).collect()
}

/// Returns the change that set a line. `None` stands for the creation of the resource, which sets the fields that its
/// name implies.
fn writer<'a>(values: &BTreeMap<&str, &'a AttributedWrite>, line: &YamlLine) -> Option<&'a AttributedWrite> {
    if !line.opens {
        return values.get(line.pointer.as_str()).copied();
    }
    let below = format!("{}/", line.pointer);
    let inside = values.range(below.as_str()..).take_while(|(path, _)| path.starts_with(&below));
    // Times have a fixed format with whole seconds, so their text sorts by time.
    inside.map(|(_, value)| *value).max_by_key(|value| value.time.as_deref())
}

fn clipped(reason: &str) -> String {
    let line = reason.lines().next().unwrap_or_default();
    if line.chars().count() > REASON_CHARS_MAX {
        line.chars().take(REASON_CHARS_MAX - 1).chain(['…']).collect()
    } else {
        line.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use driftless_model::decode;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_line_names_who_set_it() {
        let value = |path: &str, by: &str, time: &str| json!({"path": path, "by": by, "time": time, "event": "0123456789abcdef", "reason": "why"});
        let answer = json!({
            "resource": {
                "apiVersion": "driftless.dev/v1", "kind": "Profile",
                "metadata": {"name": "base", "uid": "u", "annotations": {LAST_APPLIED: "{}"}},
                "spec": {"priority": 1, "values": {"a": 2, "b": [1, 2]}},
            },
            "created": value("", "ann", "2026-01-01T00:00:00Z"),
            "values": [
                value("/spec/priority", "ann", "2026-01-01T00:00:00Z"),
                value("/spec/values/a", "mia", "2026-01-03T00:00:00Z"),
                value("/spec/values/b", "ada", "2026-01-02T00:00:00Z"),
            ],
        });
        let table = table(&decode(&answer));
        let said: Vec<(&str, &str)> = table.iter().map(|line| (line[1].as_str(), line[4].as_str())).collect();
        assert_eq!(
            said,
            [
                ("BY", "LINE"),
                ("ann", "apiVersion: driftless.dev/v1"),
                ("ann", "kind: Profile"),
                ("ann", "metadata:"),
                ("ann", "  name: base"),
                ("mia", "spec:"),
                ("ann", "  priority: 1"),
                ("mia", "  values:"),
                ("mia", "    a: 2"),
                ("ada", "    b:"),
                ("ada", "    - 1"),
                ("ada", "    - 2"),
            ]
        );
    }
}
