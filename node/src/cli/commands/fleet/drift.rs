//! `drift` shows where sites differ from their configuration, and accepts differences as overrides.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use driftless_core::name::Kind;
use driftless_fleet::site_reports::{CLUSTER, COMPLIANT};
use driftless_model::request::RequestPath;
use serde_json::{Value, json};

use super::overrides::{Set, keys};
use crate::cli::arguments::{Intent, Limit};
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_of_kind};
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, note, print, render_objects};

/// Show where sites have drifted from their configuration, or accept the drift
///
/// An edge compares its rendered files and the output of its --check command with the configuration that it applied. A
/// site that is offline or observes nothing is Unknown, and never counts as compliant.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless drift list
  driftless drift show store-17
  driftless drift accept store-17 pos.replicas --for 72h --reason 'INC-42 second till'")]
pub enum Drift {
    /// List the sites that have drift, had it restored, or are Unknown
    List {
        /// Only sites with these labels, as in class=store
        #[arg(long, short = 'l', value_name = "SELECTOR")]
        selector: Option<String>,
        /// json, yaml or jsonpath=TEMPLATE
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
    },
    /// Show a site's current and recently resolved differences
    Show {
        /// The site
        site: String,
        /// json, yaml or jsonpath=TEMPLATE
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
    },
    /// Accept the observed values by creating an override for the site
    Accept(Accept),
}

/// Arguments of `drift accept`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("end").required(true).requires("reason"))]
pub struct Accept {
    /// The site
    pub site: String,
    /// Paths to accept, including those that the edge has restored [default: all current differences]
    pub paths: Vec<String>,
    /// Duration from now until the override expires
    #[arg(long = "for", value_name = "DURATION", group = "end")]
    pub lasts: Option<String>,
    /// Time at which the override expires, such as 2027-01-01T00:00:00Z
    #[arg(long, value_name = "TIME", group = "end")]
    pub until: Option<String>,
    /// Keep the override until it is deleted
    #[arg(long, group = "end")]
    pub permanent: bool,
    /// The reason, which is also stored in the override, and the dry run.
    #[command(flatten)]
    pub intent: Intent,
}

impl Drift {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let (output, answer, as_text): (_, _, fn(&Value) -> String) = match self {
            Self::Accept(accept) => return accept.run(session).await,
            Self::List { selector, output } => (output, list(session, selector.as_deref()).await?, list_text),
            Self::Show { site, output } => (output, show(session, &site).await?, show_text),
        };
        let output = OutputFormat::parse(output.as_deref().unwrap_or_default())?;
        if output.wants_table() {
            return print::out(&as_text(&answer));
        }
        print::out_as(&output, &render_objects(&[answer], true, &output, false)?)
    }
}

impl Accept {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let shown = show(session, &self.site).await?;
        let values = self.values(&shown)?;
        let site = text(&shown["site"]);
        // Each acceptance is a new override with its own reason and expiry, and must outrank the site's earlier
        // overrides.
        let overrides = CliResourceType::of_kind(Kind::Override).path(Some(&session.namespace), None);
        let overrides = session.list(&overrides, false).await?;
        let own = |name: &Value| text(name).strip_prefix(site)?.strip_prefix('.').map(str::to_owned);
        let earlier: BTreeMap<String, Option<u64>> = items(&overrides["items"])
            .filter_map(|found| Some((own(&found["metadata"]["name"])?, found["spec"]["priority"].as_u64())))
            .collect();
        let number = earlier.keys().filter_map(|name| name.strip_prefix("drift-")?.parse::<u32>().ok()).max();
        let priority = earlier.values().map(|priority| priority.unwrap_or(0).min(999) + 1).max();
        let set = Set {
            name: format!("{site}.drift-{}", number.unwrap_or(0).saturating_add(1)),
            changes: vec![],
            values: values.into_iter().collect(),
            object: None,
            vars: vec![],
            selector: None,
            all_sites: false,
            lasts: self.lasts,
            until: self.until,
            permanent: self.permanent,
            priority: priority.and_then(|priority| u16::try_from(priority).ok()),
            owner: None,
            intent: self.intent,
            limit: Limit { yes: true, ..Limit::default() },
        };
        set.run(session).await
    }

    /// Returns the values that the override sets, by path.
    fn values(&self, shown: &Value) -> Result<BTreeMap<Vec<String>, Value>, CliError> {
        let refused = |why: String| {
            CliError::Refused(format!(
                "{why}; see `driftless drift show {}`. Nothing was changed.",
                self.site
            ))
        };
        let is_named =
            |item: &&Value| self.paths.is_empty() || self.paths.iter().any(|path| item["path"] == **path);
        let mut chosen: Vec<&Value> = items(&shown["items"]).filter(is_named).collect();
        for path in &self.paths {
            if !chosen.iter().any(|item| item["path"] == **path) {
                let past = items(&shown["past"]).rfind(|item| item["path"] == **path);
                chosen.push(past.ok_or_else(|| refused(format!("the site reports no drift at {path}")))?);
            }
        }
        let mut values = BTreeMap::new();
        for item in chosen {
            let path = text(&item["path"]);
            if path.is_empty() || path.starts_with("app ") || item["truncated"] == true {
                note::note(&format!(
                    "left out, as the report has no value of the configuration: {} {path}",
                    text(&item["source"])
                ));
                continue;
            }
            let value = match item.get("observed") {
                None => json!({"$delete": true}),
                Some(Value::Null) => json!({"$null": true}),
                Some(value) if value.is_object() || value.is_array() || item["desired"].is_object() => {
                    json!({"$replace": value})
                }
                Some(value) => value.clone(),
            };
            let mut keys = keys(None, path)?;
            if item["source"] == CLUSTER {
                keys[0] = "objects".to_owned();
            }
            if *values.entry(keys).or_insert_with(|| value.clone()) != value {
                return Err(refused(format!("the site has different values at {path}")));
            }
        }
        if values.is_empty() {
            Err(refused("the site has no values to accept; name a path that was restored".to_owned()))
        } else {
            Ok(values)
        }
    }
}

async fn list(session: &CliSession, selector: Option<&str>) -> Result<Value, CliError> {
    let path = CliResourceType::of_kind(Kind::Site)
        .path(Some(&session.namespace), None)
        .with_some("labelSelector", selector);
    let mut sites: Vec<Value> = items(&session.list(&path, false).await?["items"]).map(verdict).collect();
    let count = |state| (state, sites.iter().filter(|site| site["state"] == state).count());
    let counts = BTreeMap::from(["Compliant", "NonCompliant", "Unknown"].map(count));
    sites.retain(|site| site["reason"] != "Compliant");
    sites.sort_by_key(|site| (site["state"] != "NonCompliant", site["state"] == "Unknown"));
    Ok(json!({"counts": counts, "sites": sites}))
}

/// Returns a site's compliance state, with the differences from its nodes' drift reports.
async fn show(session: &CliSession, site: &str) -> Result<Value, CliError> {
    let name = parse_of_kind(site, Kind::Site)?;
    let path = |kind, name: &str| -> RequestPath {
        CliResourceType::of_kind(kind).path(Some(&session.namespace), Some(name))
    };
    let site = session.get(&path(Kind::Site, &name)).await?;
    let mut shown = verdict(&site);
    let mut lists = [("items", vec![]), ("past", vec![])];
    let mut total = 0;
    for report in
        driftless_fleet::site_reports::reports(&site["status"]).filter(|report| !report.node.is_empty())
    {
        let Some(found) = session.find(&path(Kind::DriftReport, &format!("{name}.{}", report.node))).await?
        else {
            continue;
        };
        total = found["spec"]["total"].as_u64().unwrap_or_default().saturating_add(total);
        for (field, list) in &mut lists {
            for mut item in items(&found["spec"][*field]).filter(|item| item.is_object()).cloned() {
                item["node"] = json!(report.node);
                list.push(item);
            }
        }
    }
    lists.into_iter().for_each(|(field, list)| shown[field] = list.into());
    shown["total"] = json!(total);
    Ok(shown)
}

fn verdict(site: &Value) -> Value {
    let unknown = json!({"reason": "NothingObserved", "message": "no node of the site reports on files, a --check command or a cluster"});
    let found = items(&site["status"]["conditions"])
        .find(|condition| condition["type"] == COMPLIANT)
        .unwrap_or(&unknown);
    let state = driftless_fleet::drift::state(text(&found["status"]));
    json!({"site": site["metadata"]["name"], "state": state, "reason": found["reason"], "message": found["message"]})
}

fn list_text(list: &Value) -> String {
    let counts = &list["counts"];
    let table = table(items(&list["sites"]), &["site", "state", "reason", "message"]);
    format!(
        "{table}{} compliant, {} with drift, {} unknown\n",
        counts["Compliant"], counts["NonCompliant"], counts["Unknown"]
    )
}

fn show_text(shown: &Value) -> String {
    let head =
        format!("site/{} is {}; {}", text(&shown["site"]), text(&shown["state"]), text(&shown["message"]));
    let rows = items(&shown["items"]).chain(items(&shown["past"]).rev());
    let table = table(
        rows,
        &[
            "node",
            "source",
            "path",
            "desired",
            "observed",
            "mode",
            "firstSeen",
            "lastSeen",
            "outcome",
            "manager",
        ],
    );
    format!("{}\n{table}", head.trim_end_matches([';', ' ']))
}

fn table<'a>(rows: impl Iterator<Item = &'a Value>, fields: &[&str]) -> String {
    let cell = |row: &Value, field: &str| match (field, row.get(field)) {
        ("desired" | "observed", Some(value)) => value.to_string(),
        (_, Some(Value::String(text))) if !text.is_empty() => text.clone(),
        _ => "-".to_owned(),
    };
    let mut lines = vec![fields.iter().map(|field| field.replace("Seen", "-seen").to_uppercase()).collect()];
    lines.extend(rows.map(|row| fields.iter().map(|field| cell(row, field)).collect::<Vec<_>>()));
    if lines.len() > 1 { align(&lines) } else { String::new() }
}

fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map_or(&[][..], Vec::as_slice).iter()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
