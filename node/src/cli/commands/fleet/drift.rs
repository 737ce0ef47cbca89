//! `drift` shows where sites differ from their configuration, and accepts differences as overrides.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use driftless_core::name::Kind;
use driftless_fleet::site_reports::{CLUSTER, COMPLIANT};
use driftless_model::meta::{Condition, ResourceList};
use driftless_model::request::RequestPath;
use driftless_model::resources::drift_report::{DriftReportItem, DriftReportSpec};
use driftless_model::resources::site::ServedSiteStatus;
use driftless_model::resources::view::ResourceView;
use driftless_model::{decode, encode};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::overrides::{Set, keys};
use crate::cli::arguments::{Intent, Limit};
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_of_kind};
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, note, print, render_objects};

/// Show or accept the configuration drift of sites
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
    #[command(after_help = "\
Examples:
  driftless drift list
  driftless drift list -l class=store")]
    List {
        /// Only sites with these labels, as in class=store
        #[arg(long, short = 'l', value_name = "SELECTOR")]
        selector: Option<String>,
        /// json, yaml or jsonpath=TEMPLATE
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
    },
    /// Show a site's current and recently resolved differences
    #[command(after_help = "\
Examples:
  driftless drift show store-17")]
    Show {
        /// The site
        site: String,
        /// json, yaml or jsonpath=TEMPLATE
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
    },
    /// Accept the observed values by creating an override for the site
    #[command(after_help = "\
Examples:
  driftless drift accept store-17 pos.replicas --for 72h --reason 'INC-42 second till'
  driftless drift accept store-17 --permanent --reason 'new baseline'")]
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

/// The output of `drift list`.
#[derive(Serialize)]
struct FleetCompliance {
    /// The number of sites in each of the [`COMPLIANCE_STATES`].
    counts: BTreeMap<&'static str, usize>,
    /// The sites that have drift, had it restored, or are unknown.
    sites: Vec<SiteCompliance>,
}

/// A site's `Compliant` condition.
#[derive(Serialize)]
struct SiteCompliance {
    site: String,
    state: &'static str,
    reason: String,
    message: String,
}

/// The output of `drift show`.
#[derive(Serialize)]
struct SiteDriftDetails {
    #[serde(flatten)]
    compliance: SiteCompliance,
    items: Vec<NodeDriftItem>,
    past: Vec<NodeDriftItem>,
    total: u64,
}

/// A difference, and the node that reported it.
#[derive(Serialize)]
struct NodeDriftItem {
    /// The item as it was reported, which `-o json` prints.
    #[serde(flatten)]
    json: Map<String, Value>,
    node: String,
    #[serde(skip)]
    item: DriftReportItem,
}

/// The part of an override's spec that `drift accept` must outrank.
#[derive(Default, Deserialize)]
#[serde(default)]
struct OverridePriority {
    priority: u64,
}

type SiteConditionsView = ResourceView<IgnoredAny, ServedSiteStatus>;

const COMPLIANCE_STATES: [&str; 3] = ["Compliant", "NonCompliant", "Unknown"];

impl Drift {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let (output, json, text) = match self {
            Self::Accept(accept) => return accept.run(session).await,
            Self::List { selector, output } => {
                let fleet = list(session, selector.as_deref()).await?;
                (output, encode(&fleet), list_text(&fleet))
            }
            Self::Show { site, output } => {
                let details = show(session, &site).await?;
                (output, encode(&details), show_text(&details))
            }
        };
        let output = OutputFormat::parse(output.as_deref().unwrap_or_default())?;
        if output.wants_table() {
            return print::out(&text);
        }
        print::out_as(&output, &render_objects(&[json], true, &output, false)?)
    }
}

impl Accept {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let shown = show(session, &self.site).await?;
        let values = self.values(&shown)?;
        let site = &shown.compliance.site;
        // Each acceptance is a new override with its own reason and expiry, and must outrank the site's earlier
        // overrides.
        let overrides = CliResourceType::of_kind(Kind::Override).path(Some(&session.namespace), None);
        let overrides = session.list(&overrides, false).await?;
        let overrides: ResourceList<ResourceView<OverridePriority>> = decode(&overrides);
        let own = |name: String| name.strip_prefix(site.as_str())?.strip_prefix('.').map(str::to_owned);
        let earlier: BTreeMap<String, u64> = overrides
            .items
            .into_iter()
            .filter_map(|found| Some((own(found.metadata.name?)?, found.spec.priority)))
            .collect();
        let number = earlier.keys().filter_map(|name| name.strip_prefix("drift-")?.parse::<u32>().ok()).max();
        let priority = earlier.values().map(|priority| (*priority).min(999) + 1).max();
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
    fn values(&self, shown: &SiteDriftDetails) -> Result<BTreeMap<Vec<String>, Value>, CliError> {
        let refused = |why: String| {
            CliError::Refused(format!(
                "{why}; see `driftless drift show {}`. Nothing was changed.",
                self.site
            ))
        };
        let is_named = |item: &&DriftReportItem| self.paths.is_empty() || self.paths.contains(&item.path);
        let mut chosen: Vec<&DriftReportItem> =
            shown.items.iter().map(|found| &found.item).filter(is_named).collect();
        for path in &self.paths {
            if !chosen.iter().any(|item| item.path == *path) {
                let past = shown.past.iter().map(|found| &found.item).rfind(|item| item.path == *path);
                chosen.push(past.ok_or_else(|| refused(format!("the site reports no drift at {path}")))?);
            }
        }
        let mut values = BTreeMap::new();
        for item in chosen {
            let path = &item.path;
            if path.is_empty() || path.starts_with("app ") || item.truncated {
                note::note(&format!(
                    "left out, as the report has no value of the configuration: {} {path}",
                    item.source
                ));
                continue;
            }
            let value = match &item.observed {
                None => json!({"$delete": true}),
                Some(Value::Null) => json!({"$null": true}),
                Some(value)
                    if value.is_object()
                        || value.is_array()
                        || item.desired.as_ref().is_some_and(Value::is_object) =>
                {
                    json!({"$replace": value})
                }
                Some(value) => value.clone(),
            };
            let mut keys = keys(None, path)?;
            if item.source == CLUSTER {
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

async fn list(session: &CliSession, selector: Option<&str>) -> Result<FleetCompliance, CliError> {
    let path = CliResourceType::of_kind(Kind::Site)
        .path(Some(&session.namespace), None)
        .with_some("labelSelector", selector);
    let list: ResourceList<SiteConditionsView> = decode(&session.list(&path, false).await?);
    let mut sites: Vec<SiteCompliance> = list.items.into_iter().map(compliance).collect();
    let count = |state| (state, sites.iter().filter(|site| site.state == state).count());
    let counts = BTreeMap::from(COMPLIANCE_STATES.map(count));
    sites.retain(|site| site.reason != "Compliant");
    sites.sort_by_key(|site| (site.state != "NonCompliant", site.state == "Unknown"));
    Ok(FleetCompliance { counts, sites })
}

/// Returns a site's compliance state, with the differences from its nodes' drift reports.
async fn show(session: &CliSession, site: &str) -> Result<SiteDriftDetails, CliError> {
    let name = parse_of_kind(site, Kind::Site)?;
    let path = |kind, name: &str| -> RequestPath {
        CliResourceType::of_kind(kind).path(Some(&session.namespace), Some(name))
    };
    let site = session.get(&path(Kind::Site, &name)).await?;
    let mut shown =
        SiteDriftDetails { compliance: compliance(decode(&site)), items: vec![], past: vec![], total: 0 };
    for report in
        driftless_fleet::site_reports::reports(&site["status"]).filter(|report| !report.node.is_empty())
    {
        let Some(found) = session.find(&path(Kind::DriftReport, &format!("{name}.{}", report.node))).await?
        else {
            continue;
        };
        let spec = decode::<ResourceView<DriftReportSpec>>(&found).spec;
        let of_node = |json: Value| {
            Some(NodeDriftItem {
                item: decode(&json),
                json: json.as_object()?.clone(),
                node: report.node.to_owned(),
            })
        };
        shown.total = shown.total.saturating_add(spec.total.unwrap_or_default());
        shown.items.extend(spec.items.into_iter().flatten().filter_map(of_node));
        shown.past.extend(spec.past.into_iter().filter_map(of_node));
    }
    Ok(shown)
}

fn compliance(site: SiteConditionsView) -> SiteCompliance {
    let found = Condition::find(&site.status.conditions, COMPLIANT).cloned().unwrap_or_else(|| Condition {
        reason: "NothingObserved".to_owned(),
        message: "no node of the site reports on files, a --check command or a cluster".to_owned(),
        ..Condition::default()
    });
    SiteCompliance {
        site: site.metadata.name.unwrap_or_default(),
        state: driftless_fleet::drift::state(found.status.as_str()),
        reason: found.reason,
        message: found.message,
    }
}

fn list_text(fleet: &FleetCompliance) -> String {
    let row = |site: &SiteCompliance| [&*site.site, site.state, &site.reason, &site.message].map(cell);
    let table = table(["SITE", "STATE", "REASON", "MESSAGE"], fleet.sites.iter().map(row));
    let [compliant, drifted, unknown] = COMPLIANCE_STATES.map(|state| fleet.counts[state]);
    format!("{table}{compliant} compliant, {drifted} with drift, {unknown} unknown\n")
}

fn show_text(shown: &SiteDriftDetails) -> String {
    let SiteCompliance { site, state, message, .. } = &shown.compliance;
    let head = format!("site/{site} is {state}; {message}");
    let json = |value: &Option<Value>| value.as_ref().map(Value::to_string).unwrap_or_default();
    let row = |NodeDriftItem { node, item, .. }: &NodeDriftItem| {
        [
            node.as_str(),
            &item.source,
            &item.path,
            &json(&item.desired),
            &json(&item.observed),
            &item.mode,
            &item.first_seen,
            &item.last_seen,
            &item.outcome,
            &item.manager,
        ]
        .map(cell)
    };
    let headings = [
        "NODE",
        "SOURCE",
        "PATH",
        "DESIRED",
        "OBSERVED",
        "MODE",
        "FIRST-SEEN",
        "LAST-SEEN",
        "OUTCOME",
        "MANAGER",
    ];
    let table = table(headings, shown.items.iter().chain(shown.past.iter().rev()).map(row));
    format!("{}\n{table}", head.trim_end_matches([';', ' ']))
}

/// Formats rows below their headings, or nothing if there are no rows.
fn table<const COLUMNS: usize>(
    headings: [&str; COLUMNS],
    rows: impl Iterator<Item = [String; COLUMNS]>,
) -> String {
    let lines: Vec<Vec<String>> = std::iter::once(headings.map(cell)).chain(rows).map(Vec::from).collect();
    if lines.len() > 1 { align(&lines) } else { String::new() }
}

fn cell(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}
