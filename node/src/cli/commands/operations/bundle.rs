//! `bundle` exports and imports files that replicate events between air-gapped nodes.

use std::path::PathBuf;

use clap::Subcommand;
use driftless_model::decode;
use driftless_model::request::RequestPath;
use driftless_model::v1::bundle::{BundleEventGap, BundleImportReport};

use super::bundle_file::{self, Contents};
use crate::cli::arguments::Global;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Permissions of a bundle, less the umask. A bundle contains only data that a peer could get over a link.
const FILE_MODE: u32 = 0o640;

/// Replicate to and from an air-gapped site, using files
///
/// A bundle contains the events that the other side lacks, as far as this node knows. It also records which events its
/// creator has, so each bundle that you bring back makes the next one smaller.
///
/// Bundles can be imported in any order, twice, or not at all: nothing is duplicated, and the import lists any missing
/// events. A node accepts from a bundle only the events that it would accept from its creator over a link.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless --data-dir hub bundle export --site store-17 -o store-17.bundle
  driftless --data-dir edge bundle import store-17.bundle
  driftless --data-dir edge bundle export -o home.bundle
  driftless --data-dir hub bundle import home.bundle
  driftless bundle inspect home.bundle")]
pub enum Bundle {
    /// Write a bundle: at a hub for a site, at an edge for the hubs
    #[command(after_help = "\
Examples:
  driftless bundle export --site store-17 -o store-17.bundle   # at a hub
  driftless bundle export -o home.bundle                       # at the site")]
    Export {
        /// The site to make the bundle for, at a hub
        #[arg(long, value_name = "NAME")]
        site: Option<String>,
        /// Output file, written atomically [default: standard output]
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
        /// Include all events, even those that the other side is known to have
        #[arg(long)]
        full: bool,
    },
    /// Import a bundle; exits with 1 if events are still missing or the bundle is for another site
    #[command(after_help = "\
Examples:
  driftless bundle import store-17.bundle")]
    Import {
        /// The file, or - for standard input
        file: String,
    },
    /// Show and verify the contents of a bundle, without contacting a node
    #[command(after_help = "\
Examples:
  driftless bundle inspect home.bundle")]
    Inspect {
        /// The file, or - for standard input
        file: String,
        /// json, yaml or jsonpath=TEMPLATE
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
    },
}

impl Bundle {
    pub(in crate::cli) async fn run(self, global: &Global) -> Result<u8, CliError> {
        match self {
            Self::Export { site, output, full } => {
                let session = CliSession::open(global)?;
                let query = RequestPath::new("/v1/bundle").with_some("site", site.as_deref());
                let query = if site.is_some() { query.with("namespace", &session.namespace) } else { query };
                let query = query.with_some("full", full.then_some("true"));
                let download = session.client.download(query.as_str()).await?;
                let bytes = bundle_file::write(download, output.as_deref(), FILE_MODE).await?;
                let to =
                    output.map_or_else(|| "standard output".to_owned(), |path| path.display().to_string());
                crate::cli::output::note::note(&format!("{bytes} bytes written to {to}"));
                Ok(0)
            }
            Self::Import { file } => import(&CliSession::open(global)?, &file).await,
            Self::Inspect { file, output } => Contents::of(&file)?.show(output.as_deref()).map(|()| 0),
        }
    }
}

async fn import(session: &CliSession, file: &str) -> Result<u8, CliError> {
    let query = RequestPath::new("/v1/bundle");
    let response = match file {
        "-" => session.client.upload(query.as_str(), tokio::io::stdin()).await?,
        path => {
            let opened = tokio::fs::File::open(path).await;
            let opened = opened.map_err(|source| CliError::io("read", path, source))?;
            session.client.upload(query.as_str(), opened).await?
        }
    };
    let report: BundleImportReport = decode(&response);
    print::out(&format!(
        "{} events taken, {} were here already; made by {} at {}\n",
        report.accepted,
        report.duplicates,
        report.maker.as_deref().unwrap_or_default(),
        report.made.as_deref().unwrap_or_default()
    ))?;
    if report.void > 0 {
        crate::cli::output::note::note(&format!(
            "{} of them are without effect: see `driftless audit`.",
            report.void
        ));
    }
    if report.refused > 0 {
        crate::cli::output::note::note(&format!(
            "{} of the events are invalid and were rejected; see the node's log.",
            report.refused
        ));
    }
    if !report.outside.is_empty() {
        crate::cli::output::note::note(&format!(
            "Left out, because they are outside this node's interest: {}.",
            report.outside.join(", ")
        ));
    }
    if report.provisional {
        crate::cli::output::note::note(
            "The changes are stored but not applied: the bundle lacks this site's own state, such as its holds and \
             overrides. Export one for this site with `driftless bundle export --site NAME` at a hub.",
        );
        return Ok(1);
    }
    if report.missing_count == 0 {
        return Ok(0);
    }
    crate::cli::output::note::note(&missing(&report));
    Ok(1)
}

/// Lists the missing events, and tells the user how to get them.
fn missing(report: &BundleImportReport) -> String {
    let mut text = "This node lacks events that the exporting node has:".to_owned();
    for BundleEventGap { scope, author, from, to, is_before, .. } in &report.missing {
        let events = if from == to { format!("event {from}") } else { format!("events {from} to {to}") };
        text.push_str(&format!(
            "\n  {scope}: {events} of {} ({})",
            author.get(..12).unwrap_or(author),
            if *is_before { "the bundle begins after them" } else { "they could not be imported" }
        ));
    }
    let others = report.missing_count.saturating_sub(report.missing.len() as u64);
    if others > 0 {
        text.push_str(&format!("\n  and {others} more stretches"));
    }
    let export = match report.made_by_hub {
        Some(true) => "`driftless bundle export --site NAME --full` at the hub",
        _ => "`driftless bundle export --full` at the site",
    };
    text.push_str(&format!(
        "\nCarry a bundle of this node to the exporting node (`driftless bundle export` here, `bundle import` \
         there). It lists the events of this node, and the exporting node's next bundle begins after them. Or \
         export everything: {export}."
    ));
    text
}
