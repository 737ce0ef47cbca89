//! `values` shows which sites have which value, and `compare` how two sites differ.

use clap::Args;
use driftless_core::name::Kind;
use driftless_model::request::Decoded;
use driftless_model::v1::render::RenderedConfigurationRequest;
use driftless_model::v1::spread::{SitesWithValue, ValueSpreadRequest};
use serde_json::Value;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::parse_of_kind;
use crate::cli::failure::CliError;
use crate::cli::manifest::arguments::{ValueError, parse_assignment};
use crate::cli::output::note::note;
use crate::cli::output::table::align;
use crate::cli::output::text_diff::unified;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Maximum number of sites named in one line of output.
const NAMED_MAX: usize = 3;

/// Show which values the sites have at a path
///
/// With PATH=VALUE, the command lists the sites that have this value.
///
/// A site counts as running a value once it has reported a configuration that contains it. The node knows only the
/// configurations that are currently desired for some site; for a site that runs another one, use
/// `driftless render site/NAME --active`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless values pos.replicas
  driftless values pos.replicas=4
  driftless values pos.image -o json")]
pub struct ValuesArgs {
    /// A path of the sites' values; with =VALUE, list each site that has this value
    #[arg(value_name = "PATH[=VALUE]")]
    pub path: String,
    /// yaml, json or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl ValuesArgs {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default())?;
        let (path, wanted) = match parse_assignment(&self.path) {
            Err(ValueError::NotAnAssignment { .. }) => (self.path, None),
            parsed => parsed.map(|(path, value)| (path, Some(value)))?,
        };
        let request = ValueSpreadRequest { path, namespace: Some(session.namespace.clone()) };
        let Decoded { body: mut spread, mut json } = session.call(&request).await?;
        if wanted.is_some() {
            // The JSON is filtered in step with the decoded rows, so that `-o json` prints the node's own fields.
            let mut matches = spread.values.iter().map(|row| row.value == wanted);
            if let Some(rows) = json.get_mut("values").and_then(Value::as_array_mut) {
                rows.retain(|_| matches.next() == Some(true));
            }
            spread.values.retain(|row| row.value == wanted);
        }
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[json], true, &output, false)?);
        }
        let unknown = spread.unknown_sites;
        if !unknown.is_empty() {
            note(&format!("The node does not know what {} sites run: {}", unknown.len(), some_of(&unknown)));
        }
        let rows = spread.values.as_slice();
        let lines = match (rows, wanted) {
            ([], _) => {
                note("No sites found.");
                return Ok(());
            }
            ([row, ..], Some(_)) => by_site(row),
            _ => by_value(rows),
        };
        print::out(&align(&lines))
    }
}

fn by_value(rows: &[SitesWithValue]) -> Vec<Vec<String>> {
    let line = |SitesWithValue { value, desired, running, .. }: &SitesWithValue| {
        let value = value.as_ref().map_or_else(|| "<none>".to_owned(), Value::to_string);
        vec![value, desired.len().to_string(), running.len().to_string(), some_of(desired)]
    };
    let header = ["VALUE", "DESIRED", "RUNNING", "SITES"].map(str::to_owned).to_vec();
    std::iter::once(header).chain(rows.iter().map(line)).collect()
}

fn by_site(row: &SitesWithValue) -> Vec<Vec<String>> {
    let mut sites = std::collections::BTreeMap::new();
    for (column, names) in [&row.desired, &row.running].into_iter().enumerate() {
        names.iter().for_each(|site| sites.entry(site.as_str()).or_insert(["-"; 2])[column] = "True");
    }
    let lines = sites.into_iter().map(|(site, [desired, running])| [site, desired, running]);
    std::iter::once(["SITE", "DESIRED", "RUNNING"])
        .chain(lines)
        .map(|line| line.map(str::to_owned).to_vec())
        .collect()
}

fn some_of(names: &[String]) -> String {
    let more = if names.len() > NAMED_MAX { ", …" } else { "" };
    format!("{}{more}", names[..names.len().min(NAMED_MAX)].join(", "))
}

/// Show how the configurations of two sites differ
///
/// Exit code 0: no difference; 1: some differences; more than 1: an error.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless compare site/store-17 site/store-18
  driftless compare site/store-17 site/store-18 --active")]
pub struct Compare {
    /// site/NAME
    pub site: String,
    /// site/NAME
    pub other: String,
    /// Compare the active configurations instead of the desired ones
    #[arg(long)]
    pub active: bool,
}

impl Compare {
    /// Runs the comparison, and returns whether something differs.
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<bool, CliError> {
        let shown = async |site: &str| -> Result<(String, String), CliError> {
            let site = parse_of_kind(site, Kind::Site)?;
            let namespace = Some(session.namespace.clone());
            let request = RenderedConfigurationRequest { site: site.clone(), namespace, active: self.active };
            let config = session.call(&request).await?;
            let parts = serde_json::json!({"apps": config.apps, "values": config.values});
            Ok((format!("site/{site}"), crate::cli::yaml::to_yaml(&parts)))
        };
        let ((name, text), (other_name, other_text)) = (shown(&self.site).await?, shown(&self.other).await?);
        print::out(&unified(&name, &other_name, &text, &other_text))?;
        Ok(text != other_text)
    }
}
