//! `status` summarises the fleet, as the queried node sees it.

use clap::Args;
use driftless_fleet::clock::now_ms;
use driftless_format::size::human_size;
use driftless_format::time::{human_duration, rfc3339};
use driftless_model::request::RequestPath;
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::short::short;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Age in milliseconds at which other hubs' reports about their sites are marked as stale.
const STALE_MS: u64 = 5_000;

/// Show the fleet at a glance: sites by freshness, peers, conflicts, and the progress of recent changes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless status
  driftless status -o jsonpath='{.sites.phases.Fresh}'")]
pub struct FleetStatusArgs {
    /// json, yaml or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl FleetStatusArgs {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let answer = session.answer(&RequestPath::new("/v1/status")).await?;
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[answer.value], true, &output, false)?);
        }
        print::out(&at_a_glance(&answer.value))
    }
}

fn at_a_glance(status: &Value) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Null => "unknown".to_owned(),
        other => other.to_string(),
    };
    let mut out = String::new();
    let mut line = |key: &str, value: String| out.push_str(&format!("{:<13}{value}\n", format!("{key}:")));
    line("Node", format!("{} ({})", text(&status["node"]), text(&status["role"])));
    line("Fleet", text(&status["fleet"]));
    let phases = status["sites"]["phases"].as_object();
    let phases: Vec<String> =
        phases.into_iter().flatten().map(|(phase, count)| format!("{count} {phase}")).collect();
    let phases = if phases.is_empty() { String::new() } else { format!(": {}", phases.join(", ")) };
    let age_ms = status["sites"]["asOf"].as_u64().map(|as_of_ms| now_ms().saturating_sub(as_of_ms));
    let old = age_ms.filter(|age_ms| *age_ms >= STALE_MS).map(human_duration);
    let old = old.map(|ago| format!("; some as a hub reported them {ago} ago")).unwrap_or_default();
    line("Sites", format!("{}{phases}{old}", text(&status["sites"]["total"])));
    for hub in status["hubs"].as_array().into_iter().flatten() {
        let heard_ms = hub["lastHeard"].as_u64();
        let ago = heard_ms.map(|heard_ms| human_duration(now_ms().saturating_sub(heard_ms)));
        let ago = ago.map_or_else(|| "never heard".to_owned(), |ago| format!("heard {ago} ago"));
        line(
            "Other hub",
            format!("{} ({}): {}, {ago}", text(&hub["name"]), text(&hub["region"]), text(&hub["phase"])),
        );
    }
    line("Profiles", text(&status["profiles"]));
    let peers = &status["peers"];
    line("Peers", format!("{} connected, {} behind", text(&peers["connected"]), text(&peers["behind"])));
    line("Conflicts", text(&status["conflicts"]));
    if let Some(drift) = status.get("drift") {
        let [with, without, unknown] = ["NonCompliant", "Compliant", "Unknown"].map(|state| &drift[state]);
        line("Drift", format!("{without} compliant, {with} with drift, {unknown} unknown"));
    }
    if let Some(content) = content_line(&status["content"]) {
        line("Content", content);
    }
    for apps in apps_lines(&status["apps"]) {
        line("Apps", apps);
    }
    for rollout in status["rollouts"].as_array().into_iter().flatten() {
        let [namespace, name, phase] = ["namespace", "name", "phase"].map(|field| text(&rollout[field]));
        let wave = rollout["wave"].as_str().map_or_else(String::new, |wave| format!(" at {wave}"));
        line("Rollout", format!("{name} in {namespace}: {phase}{wave}"));
    }
    if let Some(contact_ms) = status["lastContact"].as_u64().filter(|_| status["role"] != "hub") {
        let ago = human_duration(now_ms().saturating_sub(contact_ms));
        line("Hub heard", format!("{} ({ago} ago)", rfc3339(contact_ms)));
    }
    let held = format!("{} scopes, {} bytes on disk", text(&status["scopes"]), text(&status["diskBytes"]));
    line("Holds", held);
    for change in status["changes"].as_array().into_iter().flatten() {
        line("Change", change_line(change));
    }
    for condition in status["conditions"].as_array().into_iter().flatten() {
        line("Condition", format!("{}: {}", text(&condition["type"]), text(&condition["message"])));
    }
    out
}

/// Formats the size of the node's content, and the states at hubs and sites. Returns `None` without content.
fn content_line(content: &Value) -> Option<String> {
    let counted = |what: &str| {
        let counts = content[what].as_object().into_iter().flatten().filter(|(_, count)| **count != 0);
        let counts: Vec<String> = counts.map(|(state, count)| format!("{count} {state}")).collect();
        if counts.is_empty() { String::new() } else { format!("; {what}: {}", counts.join(", ")) }
    };
    let states = counted("releases") + &counted("sites");
    let [used, limit, pinned] = ["usedBytes", "limitBytes", "pinnedBytes"]
        .map(|field| human_size(content[field].as_u64().unwrap_or_default()));
    (content["usedBytes"].as_u64()? > 0 || !states.is_empty())
        .then(|| format!("{used} of {limit}, {pinned} pinned{states}"))
}

/// Formats the apps in the clusters of sites: their numbers, and then the first ones that fail.
fn apps_lines(apps: &Value) -> Vec<String> {
    let counts =
        ["Ready", "Progressing", "Failed"].map(|state| apps["states"][state].as_u64().unwrap_or_default());
    let [ready, progressing, failed] = counts;
    let sum =
        (counts != [0; 3]).then(|| format!("{ready} ready, {progressing} progressing, {failed} failed"));
    let failed = apps["failed"].as_array().into_iter().flatten().map(|app| {
        let [namespace, site, name, version, reason, message] =
            ["namespace", "site", "app", "version", "reason", "message"]
                .map(|field| app[field].as_str().unwrap_or_default().replace(char::is_control, " "));
        let namespace = if namespace == "default" { String::new() } else { format!(" in {namespace}") };
        format!("{} fails at {site}{namespace}: {reason}: {message}", format!("{name} {version}").trim_end())
    });
    sum.into_iter().chain(failed).collect()
}

/// Formats the progress of one change.
fn change_line(change: &Value) -> String {
    let text = |key: &str| change[key].as_str().unwrap_or_default().to_owned();
    let count = |key: &str| change[key].as_u64().unwrap_or_default();
    let age = human_duration(change["ageMs"].as_u64().unwrap_or_default());
    let unknown = match count("unknown") {
        0 => String::new(),
        unknown => format!(", {unknown} unknown"),
    };
    let namespace = match text("namespace").as_str() {
        "" | "default" => String::new(),
        namespace => format!(" in {namespace}"),
    };
    format!(
        "{}/{}{namespace} {} written {age} ago by {}: held by {} of {} sites, applied by {}{unknown}",
        text("kind").to_lowercase(),
        text("name"),
        short(&text("event")),
        text("by"),
        count("durable"),
        count("interested"),
        count("applied"),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_summary_fits_on_a_screen() {
        let status = json!({
            "node": "eu-1", "role": "hub", "fleet": "f", "scopes": 4, "diskBytes": 9, "profiles": 2, "conflicts": 1,
            "sites": {"total": 3, "phases": {"Fresh": 2, "Lost": 1}, "asOf": null}, "peers": {"connected": 2, "behind": 0},
            "hubs": [{"name": "us-1", "region": "us", "phase": "Unknown", "lastHeard": null}],
            "conditions": [{"type": "SameKeyTwice", "message": "two"}],
            "changes": [{"event": "0123456789abcdef", "kind": "Profile", "name": "base", "by": "mia",
                "ageMs": 5_000, "interested": 3, "durable": 2, "applied": 1, "unknown": 1}],
        });
        let shown = at_a_glance(&status);
        assert!(shown.starts_with("Node:        eu-1 (hub)\n"), "{shown}");
        assert!(shown.contains("Sites:       3: 2 Fresh, 1 Lost\n"), "{shown}");
        assert!(shown.contains("Other hub:   us-1 (us): Unknown, never heard\n"), "{shown}");
        let change =
            "profile/base 0123456789ab written 5s ago by mia: held by 2 of 3 sites, applied by 1, 1 unknown";
        assert!(shown.contains(&format!("Change:      {change}\n")), "{shown}");
        assert!(shown.contains("Condition:   SameKeyTwice: two\n"), "{shown}");
    }
}
