//! `trace` shows how far a change has propagated, hop by hop, and why it has stopped.

use clap::Args;
use driftless_core::name::Kind;
use driftless_fleet::clock::now_ms;
use driftless_format::time::{human_duration, parse_rfc3339};
use driftless_model::request::RequestPath;
use driftless_model::v1::progress::ChangeReference;
use driftless_model::v1::trace::{ChangeTrace, ChangeTraceQuery, ChangeTraceRequest, HopStatus};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_of_kind, parse_several};
use crate::cli::failure::CliError;
use crate::cli::output::short::short;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Minimum number of hex digits for an argument to count as an event id rather than a kind.
const EVENT_CHARS_MIN: usize = 8;

/// Show how far a change has propagated, and what blocks it
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless trace profile/store-base
  driftless trace profile/store-base --site store-17
  driftless trace 3f9c2b7a10de -o json

Identify an event by a prefix of its id, as `driftless history` shows it. KIND/NAME means the last effective \
change of that resource by an operator. A site's state advances through Unknown, NotConnected, Waiting, InFlight, Durable (stored \
but not applied) and Applied. OutsideInterest means that the change does not concern the site.")]
pub struct Trace {
    /// EVENT, KIND/NAME or KIND NAME
    #[arg(required = true, num_args = 1..=2)]
    pub change: Vec<String>,
    /// Only this site
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// json, yaml or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl Trace {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let site = self.site.as_deref().map(|site| parse_of_kind(site, Kind::Site)).transpose()?;
        let change = parse_change(&self.change, session)?;
        let namespace = site.is_some().then(|| session.namespace.clone());
        let trace =
            session.call(&ChangeTraceRequest { change, query: ChangeTraceQuery { site, namespace } }).await?;
        if output.wants_table() {
            print::out(&text(&trace, now_ms()))
        } else {
            print::out_as(&output, &render_objects(&[trace.json], true, &output, false)?)
        }
    }
}

/// Maximum number of sites listed individually. The rest are summarised by state and reason.
const SITES_LISTED_MAX: usize = 20;

/// Returns whether an argument names an event.
pub(in crate::cli::commands) fn is_event(argument: &str) -> bool {
    argument.len() >= EVENT_CHARS_MIN && argument.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns a reference to the last change of a resource.
pub(super) fn last_change(resource: CliResourceType, namespace: &str, name: &str) -> ChangeReference {
    ChangeReference::LastOf {
        plural: resource.plural.to_owned(),
        namespace: resource.namespaced.then(|| namespace.to_owned()),
        name: name.to_owned(),
    }
}

/// Parses the arguments that name a change: an event, or the last change of a resource.
fn parse_change(change: &[String], session: &CliSession) -> Result<ChangeReference, CliError> {
    if let [event] = change
        && is_event(event)
    {
        return Ok(ChangeReference::Event(event.clone()));
    }
    match parse_several(change)?.as_slice() {
        [(resource, name)] => Ok(last_change(*resource, &session.namespace, name)),
        _ => Err(CliError::Usage("one change at a time: EVENT or KIND/NAME".to_owned())),
    }
}

/// Returns the API path for the last change of a resource.
pub(in crate::cli::commands) fn resource_path(
    root: &str,
    resource: CliResourceType,
    namespace: &str,
    name: &str,
) -> RequestPath {
    let path = RequestPath::new(root).segment(resource.plural);
    if resource.namespaced { path.segment(namespace).segment(name) } else { path.segment(name) }
}

fn text(trace: &ChangeTrace, now: u64) -> String {
    let mut out =
        format!("Change:  {} of {}/{}\n", short(&trace.event), trace.kind.to_lowercase(), trace.name);
    let because = if trace.reason.is_empty() { String::new() } else { format!(": {}", trace.reason) };
    out.push_str(&format!("Written: {} by {} at {}{because}\n", trace.time, trace.by, trace.author));
    if let Some(void) = &trace.void {
        out.push_str(&format!("Effect:  {}\n", void.message));
    }
    let counts = &trace.counts;
    out.push_str(&format!(
        "Sites:   {} concerned, {} hold it, {} applied{}, {} unknown\n",
        counts.interested,
        counts.durable,
        counts.applied,
        trace.states.exceptions(),
        counts.unknown_sites
    ));
    if let Some(obstacle) = trace.obstacle.as_ref().filter(|_| trace.void.is_none()) {
        out.push_str(&format!("State:   {}: {}\n", obstacle.reason, obstacle.message));
    }
    out.push('\n');
    let header = ["HOP", "REGION", "VIA", "STATE", "REASON", "SINCE", "WHY"].map(str::to_owned);
    let mut lines = vec![header.to_vec()];
    for hub in &trace.hubs {
        lines.push(line(&format!("hub/{}", hub.name), &hub.region, None, &hub.status, now));
    }
    for site in trace.sites.iter().take(SITES_LISTED_MAX) {
        lines.push(line(
            &format!("site/{}", site.site),
            &site.region,
            site.hub.as_deref(),
            &site.status,
            now,
        ));
    }
    out.push_str(&align(&lines));
    let more = trace.left_out + trace.sites.len().saturating_sub(SITES_LISTED_MAX);
    if more > 0 {
        out.push_str(&format!("… and {more} more sites; in all\n"));
        for count in &trace.reasons {
            out.push_str(&format!("{:>8} {} {}\n", count.sites, count.state, count.reason));
        }
    }
    out
}

fn line(hop: &str, region: &str, via: Option<&str>, status: &HopStatus, now: u64) -> Vec<String> {
    let since = status.since.as_deref().and_then(parse_rfc3339);
    let since = since.map(|since| human_duration(now.saturating_sub(since))).unwrap_or_default();
    let cells = [
        hop,
        region,
        via.unwrap_or_default(),
        status.state.as_str(),
        &status.reason,
        &since,
        &status.message,
    ];
    cells.map(|cell| if cell.is_empty() { "-" } else { cell }.to_owned()).to_vec()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_trace_names_the_change_and_every_hop() {
        let trace = json!({
            "event": "0123456789abcdef", "kind": "Profile", "name": "base", "by": "mia", "author": "eu-1",
            "reason": "INC-42", "time": "2026-11-22T14:00:00Z", "leftOut": 2,
            "counts": {"interested": 3, "durable": 1, "applied": 1, "unknown": 2},
            "reasons": [{"state": "Unknown", "reason": "HubCannotBeAsked", "sites": 2}],
            "hubs": [{"name": "eu-1", "region": "eu", "state": "Durable", "reason": "Held", "message": "here"}],
            "sites": [{"site": "store-1", "region": "us", "hub": null, "state": "Unknown",
                "reason": "HubCannotBeAsked", "message": "us-1 is silent", "since": "2026-11-22T14:00:00Z"}],
        });
        let now = parse_rfc3339("2026-11-22T14:01:00Z").unwrap_or_default();
        let shown = text(&driftless_model::decode(&trace), now);
        assert!(shown.starts_with("Change:  0123456789ab of profile/base\n"), "{shown}");
        assert!(shown.contains("by mia at eu-1: INC-42\n"), "{shown}");
        assert!(shown.contains("3 concerned, 1 hold it, 1 applied, 2 unknown\n"), "{shown}");
        let line = shown.lines().find(|line| line.starts_with("site/store-1")).unwrap_or_default();
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(words[..6], ["site/store-1", "us", "-", "Unknown", "HubCannotBeAsked", "60s"]);
        assert!(
            shown.ends_with("… and 2 more sites; in all\n       2 Unknown HubCannotBeAsked\n"),
            "{shown}"
        );
    }

    #[test]
    fn events_and_resources_are_distinguished() {
        for (argument, event) in
            [("3f9c2b7a10de", true), ("3f9c2b7", false), ("profile/base", false), ("profiles", false)]
        {
            assert_eq!(is_event(argument), event, "{argument}");
        }
    }
}
