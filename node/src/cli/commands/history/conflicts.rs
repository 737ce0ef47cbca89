//! `conflicts` lists values that lost to concurrent ones, until a later write or an operator confirms the result.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use driftless_model::request::RequestPath;
use serde_json::{Value, json};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_several};
use crate::cli::failure::CliError;
use crate::cli::manifest::live::ResourceKey;
use crate::cli::output::short::{dotted, short};
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Show and acknowledge values that lost to concurrent writes
///
/// If two users change the same field while their nodes are partitioned, every node picks the same winner. The losing
/// value stays listed until you acknowledge it, or until a later change whose author had seen it.
///
/// Central values that a site's local override hides are also listed, as Masked, until that override ends.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless conflicts list
  driftless conflicts show profile/store-base
  driftless conflicts ack profile/store-base spec.values.pos.replicas --reason 'talked to Ada'")]
pub enum Conflicts {
    /// Print one line for each value that lost
    List(ConflictListArgs),
    /// Show the conflicts of one resource, in full
    Show(Show),
    /// Acknowledge conflicts, confirming the winning values
    Ack(Ack),
}

/// Arguments of `list`.
#[derive(Debug, Args)]
pub struct ConflictListArgs {
    /// Include all namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

/// Arguments of `show`.
#[derive(Debug, Args)]
pub struct Show {
    /// KIND/NAME or KIND NAME
    #[arg(required = true, num_args = 1..=2)]
    pub names: Vec<String>,
    /// yaml or json
    #[arg(long, short, value_name = "FORM", default_value = "yaml")]
    pub output: String,
}

/// Arguments of `ack`.
#[derive(Debug, Args)]
pub struct Ack {
    /// KIND/NAME
    pub name: String,
    /// Paths, as `list` shows them; all conflicts of the resource unless given
    pub paths: Vec<String>,
    /// The reason, for the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

impl Conflicts {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        match self {
            Self::List(list) => list.run(session).await,
            Self::Show(show) => show.run(session).await,
            Self::Ack(ack) => ack.run(session).await,
        }
    }
}

impl ConflictListArgs {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let namespace = (!self.all_namespaces).then_some(session.namespace.as_str());
        let answer =
            all(session, &RequestPath::new("/v1/conflicts").with_some("namespace", namespace)).await?;
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[answer], true, &output, self.no_headers)?);
        }
        let lines = lines(&answer);
        if lines.is_empty() {
            crate::cli::output::note::note("No conflicts.");
            return Ok(());
        }
        print::out(&align(if self.no_headers { &lines[1..] } else { &lines }))
    }
}

impl Show {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let named = parse_several(&self.names)?;
        let [(resource, name)] = named.as_slice() else {
            return Err(CliError::Usage("show one resource at a time".to_owned()));
        };
        let namespace = resource.namespaced.then_some(session.namespace.as_str());
        let path = RequestPath::new("/v1/conflicts").with("kind", resource.kind).with("name", name);
        let answer = session.get(&path.with_some("namespace", namespace)).await?;
        let Some(item) = answer["items"].get(0) else {
            crate::cli::output::note::note(&format!("No conflicts in {}.", resource.reported(name)));
            return Ok(());
        };
        let output = OutputFormat::parse(&self.output).map_err(|error| CliError::Usage(error.to_string()))?;
        if output.wants_table() {
            print::out(&align(&lines(&answer)))
        } else {
            print::out_as(&output, &render_objects(std::slice::from_ref(item), true, &output, false)?)
        }
    }
}

impl Ack {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let (resource, name) = crate::cli::client::resource_names::parse_one(&self.name)?;
        let path = RequestPath::new("/v1/conflicts").with("kind", resource.kind).with("name", &name);
        let namespace = resource.namespaced.then_some(session.namespace.as_str());
        let found = session.get(&path.with_some("namespace", namespace)).await?;
        let known: Vec<&str> = found["items"][0]["conflicts"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|conflict| conflict["path"].as_str())
            .collect();
        if known.is_empty() {
            return Err(CliError::Refused(format!("no conflicts in {}", self.name)));
        }
        let mut pointers = Vec::new();
        for path in &self.paths {
            let pointer =
                known.iter().find(|known| *known == path || dotted(known) == *path).ok_or_else(|| {
                    let known: Vec<String> = known.iter().map(|pointer| dotted(pointer)).collect();
                    CliError::Refused(format!("no conflict at {path}; there are: {}", known.join(", ")))
                })?;
            pointers.push(*pointer);
        }
        let target = (resource, session.namespace.clone(), name.clone());
        confirm(session, &target, &pointers, self.reason.as_deref()).await?;
        print::out(&format!("{} acknowledged\n", resource.reported(&name)))
    }
}

/// Confirms a resource's current values at these pointers. Without pointers it confirms all conflicts.
pub(in crate::cli::commands) async fn confirm<P: AsRef<str>>(
    session: &CliSession,
    (resource, namespace, name): &ResourceKey,
    paths: &[P],
    reason: Option<&str>,
) -> Result<(), CliError> {
    let body = json!({
        "kind": resource.kind,
        "namespace": resource.namespaced.then_some(namespace),
        "name": name,
        "paths": paths.iter().map(AsRef::as_ref).collect::<Vec<&str>>(),
        "reason": reason.unwrap_or_default(),
    });
    session.post(&RequestPath::new("/v1/conflicts/ack"), &body).await.map(|_| ())
}

/// Reads all pages of a list of conflicts, and joins them.
async fn all(session: &CliSession, query: &RequestPath) -> Result<Value, CliError> {
    let mut answer = session.get(query).await?;
    while let Some(next) = answer["continue"].as_str().map(str::to_owned) {
        let mut page = session.get(&query.clone().with("continue", &next)).await?;
        if let (Some(items), Some(more)) = (answer["items"].as_array_mut(), page["items"].as_array_mut()) {
            items.append(more);
        }
        (answer["truncated"], answer["continue"]) = (page["truncated"].take(), page["continue"].take());
    }
    Ok(answer)
}

/// Returns the pointers with lost values, for each target that has any.
pub(in crate::cli::commands) async fn lost_paths(
    session: &CliSession,
    targets: &[ResourceKey],
) -> Result<BTreeMap<ResourceKey, Vec<String>>, CliError> {
    let mut kinds: BTreeMap<(CliResourceType, &str), BTreeMap<&str, &ResourceKey>> = BTreeMap::new();
    for target in targets {
        kinds.entry((target.0, &target.1)).or_default().insert(&target.2, target);
    }
    let mut found = BTreeMap::new();
    for ((resource, namespace), of_kind) in &kinds {
        let one = of_kind.keys().next().filter(|_| of_kind.len() == 1);
        let query = RequestPath::new("/v1/conflicts")
            .with("kind", resource.kind)
            .with_some("namespace", resource.namespaced.then_some(*namespace))
            .with_some("name", one.copied());
        for item in all(session, &query).await?["items"].as_array().into_iter().flatten() {
            let conflicts = item["conflicts"].as_array().into_iter().flatten();
            let paths =
                conflicts.filter_map(|conflict| conflict["path"].as_str().map(str::to_owned)).collect();
            if let Some(target) = item["name"].as_str().and_then(|name| of_kind.get(name)) {
                found.insert((*target).clone(), paths);
            }
        }
    }
    Ok(found)
}

/// Returns a header and a line for each lost value; nothing without conflicts.
pub(in crate::cli::commands) fn lines(answer: &Value) -> Vec<Vec<String>> {
    let mut lines = Vec::new();
    for item in answer["items"].as_array().into_iter().flatten() {
        let text = |key: &str| item[key].as_str().unwrap_or_default();
        let name = format!("{}/{}", text("kind").to_lowercase(), text("name"));
        for conflict in item["conflicts"].as_array().into_iter().flatten() {
            let path = dotted(conflict["path"].as_str().unwrap_or_default());
            for loser in conflict["losers"].as_array().into_iter().flatten() {
                let of = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
                lines.push(vec![
                    name.clone(),
                    path.clone(),
                    of(conflict, "kind"),
                    conflict["winner"]["value"].to_string(),
                    of(&conflict["winner"], "by"),
                    lost(loser),
                    of(loser, "by"),
                    of(loser, "time"),
                    short(&of(loser, "event")),
                ]);
            }
        }
    }
    for mask in answer["masked"].as_array().into_iter().flatten() {
        let [site, path, object] =
            ["site", "path", "object"].map(|key| mask[key].as_str().unwrap_or_default());
        let (name, won, lost) =
            (format!("override/{site}.local"), mask["local"].to_string(), mask["hidden"].to_string());
        lines.push([&name, path, "Masked", &won, site, &lost, object, "-", "-"].map(str::to_owned).to_vec());
    }
    if !lines.is_empty() {
        let header = ["NAME", "PATH", "KIND", "WON", "BY", "LOST", "BY", "TIME", "EVENT"];
        lines.insert(0, header.map(str::to_owned).to_vec());
    }
    lines
}

/// Returns the lost value, or `(removed)` if the lost change removed the field.
pub(in crate::cli::commands) fn lost(loser: &Value) -> String {
    if loser["removed"] == true { "(removed)".to_owned() } else { loser["value"].to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_that_lost_has_a_line_with_author_and_time() {
        let value = |value: i64, by: &str| json!({"value": value, "by": by, "time": "t", "event": "0123456789abcdef"});
        let removal = json!({"removed": true, "by": "kim", "time": "t", "event": "0123456789abcdef"});
        let answer = json!({"items": [{"kind": "Profile", "name": "a", "conflicts": [{
            "path": "/spec/values/x", "kind": "Concurrent", "winner": value(1, "mia"), "losers": [value(2, "ada"), value(3, "eve"), removal],
        }]}]});
        let lines = lines(&answer);
        assert_eq!(lines.len(), 4);
        assert_eq!(lines[3][5..7], ["(removed)", "kim"]);
        assert_eq!(lines[1][..7], ["profile/a", "spec.values.x", "Concurrent", "1", "mia", "2", "ada"]);
        assert!(super::lines(&json!({"items": []})).is_empty());
    }
}
