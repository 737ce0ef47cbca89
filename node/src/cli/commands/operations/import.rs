//! `import` reads files of other systems and writes their resources through the API.
//!
//! A separate thread reads the file, and the number of pending requests is limited. The command first compares each
//! resource with the existing one. A daily import of a file therefore writes only the differences. Values that others
//! set on an imported resource stay.

mod send;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use driftless_format::import::{Format, HieraOptions, ImportError, Options, Report, run};
use futures_util::StreamExt as _;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::cli::arguments::Intent;
use crate::cli::client::context::Session;
use crate::cli::client::query::batch;
use crate::cli::commands::fleet::limit;
use crate::cli::failure::Failure;
use crate::cli::output::print;
use send::Outcome;

pub(in crate::cli) use send::Sender;

/// Most requests under way, unless the user sets another limit.
pub(in crate::cli) const REQUESTS: usize = 16;
/// Highest limit that a user can set. A node refuses more requests.
const REQUESTS_MAX: usize = 128;
/// Most resources that are read and wait to be sent.
const WAITING_MAX: usize = 256;
/// Pause between two progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// Most refusals that are printed in full.
const TOLD_MAX: u64 = 20;

/// Import files of other systems: Helm indexes, Hiera hierarchies, Kubernetes nodes, tables of machines and stores
///
/// The command detects the format from the first bytes of a file. A repeated import writes only the differences. Only
/// a site's own edge can write its machines, so import them there. For Driftless manifests, use `driftless apply`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless import index.yaml --repository https://charts.example
  driftless import stores.csv --label class=store --region eu
  driftless import nodes.json --site store-17 --data-dir edge
  driftless import stores.csv.zst --format sites-csv --dry-run
  driftless import control/hiera.yaml --data hieradata --nodes nodes.csv")]
pub struct Import {
    /// Files, optionally compressed with zstd; - for standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<String>,
    /// The format of the files, if it cannot be detected
    #[arg(
        long,
        visible_alias = "kind",
        value_parser = ["helm-index", "nodes", "machines-csv", "sites-csv", "hiera", "helm", "machines", "stores"]
    )]
    pub format: Option<String>,
    /// The site to which imported machines belong
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// The prefix for names of sites
    #[arg(long, value_name = "TEXT", default_value = "store")]
    pub prefix: String,
    /// A label for every site, as in class=store; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// The URL of a Helm repository, for the relative addresses of its index
    #[arg(long, value_name = "URL")]
    pub repository: Option<String>,
    /// The region of stores whose row names none
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,
    /// The column with the region of a store
    #[arg(long, value_name = "NAME")]
    pub region_column: Option<String>,
    /// The column with the number of a store
    #[arg(long, value_name = "NAME")]
    pub id_column: Option<String>,
    /// A CSV file with the nodes of a Hiera hierarchy
    ///
    /// The first column has the name. Each further column has a variable of the hierarchy's paths, which becomes a
    /// label. Other variables become claims that sites report.
    #[arg(long, value_name = "FILE")]
    pub nodes: Option<String>,
    /// The directory of a Hiera hierarchy's data, relative to the hierarchy's file
    #[arg(long, value_name = "DIR", default_value = "data")]
    pub data: String,
    /// The number of requests that may be under way
    #[arg(long, value_name = "N", default_value_t = REQUESTS)]
    pub concurrency: usize,
    /// Refuse a file that changes more sites than this; a number also passes the namespace's limit
    #[arg(long, value_name = "NUMBER|PERCENT")]
    pub max_sites: Option<String>,
    /// The reason and the dry run.
    #[command(flatten)]
    pub intent: Intent,
}

impl Import {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let format = self.format.as_deref().map(parse_format).transpose()?;
        let options = self.options(&session.namespace)?;
        let concurrency = self.concurrency.clamp(1, REQUESTS_MAX);
        let mut refused = 0;
        let is_limited = self.max_sites.is_some() || limit::of(session, &session.namespace).await?.is_some();
        // A file may hold any number of resources.
        let batch = batch(usize::MAX)?;
        for file in &self.files {
            let sender = Sender::new(session, self.intent.reason.as_deref(), self.intent.dry_run())
                .in_batch(batch.as_deref());
            let sender = if is_limited { sender.limited(self.max_sites.as_deref()) } else { sender };
            let done = import_file(&sender, file, format, &options, concurrency).await?;
            print::out(&format!("{}{}\n", done.summary(file), self.intent.suffix()))?;
            refused += done.refused();
        }
        if refused > 0 { Err(Failure::Told(1)) } else { Ok(()) }
    }

    fn options(&self, namespace: &str) -> Result<Options, Failure> {
        let labels = self.labels.iter().map(|label| match label.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
            _ => Err(Failure::Usage(format!("--label: {label:?} is not KEY=VALUE"))),
        });
        Ok(Options {
            namespace: namespace.to_owned(),
            site: self.site.clone(),
            prefix: self.prefix.clone(),
            labels: labels.collect::<Result<BTreeMap<_, _>, _>>()?,
            repository: self.repository.clone(),
            region: self.region.clone(),
            region_column: self.region_column.clone(),
            id_column: self.id_column.clone(),
            hiera: HieraOptions { nodes: self.nodes.clone(), data: self.data.clone() },
        })
    }
}

fn parse_format(name: &str) -> Result<Format, Failure> {
    let name = match name {
        "helm" => "helm-index",
        "machines" => "machines-csv",
        "stores" => "sites-csv",
        name => name,
    };
    Ok(Format::parse(name)?)
}

/// The result of a file's import.
#[derive(Debug)]
pub(in crate::cli) struct Done {
    report: Report,
    counts: BTreeMap<(&'static str, Outcome), u64>,
}

impl Done {
    /// Returns the number of entries and resources that the command or the node refused.
    pub(in crate::cli) fn refused(&self) -> u64 {
        let by_node: u64 = self
            .counts
            .iter()
            .filter(|((_, outcome), _)| *outcome == Outcome::Refused)
            .map(|(_, count)| count)
            .sum();
        by_node + u64::try_from(self.report.refused).unwrap_or(u64::MAX)
    }

    /// Returns a summary as one line.
    pub(in crate::cli) fn summary(&self, file: &str) -> String {
        let counts: Vec<String> = self
            .counts
            .iter()
            .map(|((plural, outcome), count)| format!("{count} {plural} {}", outcome.said()))
            .collect();
        let mut parts = if counts.is_empty() { vec!["nothing".to_owned()] } else { counts };
        if self.report.repeated > 0 {
            parts.push(format!("{} entries repeated", self.report.repeated));
        }
        if self.report.refused > 0 {
            parts.push(format!("{} entries not understood", self.report.refused));
        }
        format!("{file}: {}", parts.join(", "))
    }
}

/// Imports one file.
pub(in crate::cli) async fn import_file(
    sender: &Sender<'_>,
    file: &str,
    format: Option<Format>,
    options: &Options,
    concurrency: usize,
) -> Result<Done, Failure> {
    let (queue, mut resources) = mpsc::channel::<Value>(WAITING_MAX);
    let reading = {
        let file = file.to_owned();
        let options = options.clone();
        tokio::task::spawn_blocking(move || {
            // After a failed send the channel is closed. The thread then reads the rest of the file without effect.
            run(&file, format, &options, &mut |resource| drop(queue.blocking_send(resource)))
        })
    };
    let mut read = futures_util::stream::poll_fn(|context| resources.poll_recv(context));
    // Under a limit, the node judges the whole file before it gets any of it.
    let mut whole = vec![];
    if sender.is_limited() {
        whole = read.by_ref().collect().await;
        sender.check(&whole).await?;
    }
    let read = futures_util::stream::iter(whole).chain(read);
    let mut sent = read.map(|resource| sender.send(resource)).buffer_unordered(concurrency);
    let mut counts: BTreeMap<(&'static str, Outcome), u64> = BTreeMap::new();
    let mut total = 0u64;
    let mut told = 0u64;
    let mut say_at = Instant::now() + PROGRESS_EVERY;
    while let Some(outcome) = sent.next().await {
        let (plural, outcome, complaint) = outcome?;
        *counts.entry((plural, outcome)).or_default() += 1;
        total += 1;
        if let Some(complaint) = complaint {
            told += 1;
            match told {
                ..=TOLD_MAX => crate::cli::output::note::note(&complaint),
                told if told == TOLD_MAX + 1 => {
                    crate::cli::output::note::note("more were refused; they are only counted")
                }
                _ => {}
            }
        }
        if Instant::now() >= say_at {
            crate::cli::output::note::note(&format!("{file}: {total} so far"));
            say_at = Instant::now() + PROGRESS_EVERY;
        }
    }
    drop(sent);
    let report =
        reading.await.map_err(|error| Failure::Refused(format!("reading {file} failed: {error}")))?;
    let report = report.inspect_err(|error| {
        if total > 0 && !matches!(error, ImportError::Option { .. }) {
            crate::cli::output::note::note(&format!(
                "{file}: {total} were imported before this error; importing again is safe"
            ));
        }
    })?;
    for problem in report.problems.iter().take(usize::try_from(TOLD_MAX).unwrap_or(usize::MAX)) {
        crate::cli::output::note::note(&format!("{file}: {problem}"));
    }
    Ok(Done { report, counts })
}
