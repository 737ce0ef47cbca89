//! Import of one file, with progress and a summary for the user.
//!
//! A separate thread converts the file, and a bounded queue and request limit provide backpressure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use driftless_core::name::Kind;
use driftless_format::import::{ImportFormat, ImportInput, ImportSummary, PROBLEMS_MAX};
use driftless_format::yaml::to_yaml;
use driftless_model::resources::release::ReleaseIdentityView;
use futures_util::{Stream, StreamExt as _};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::known::ExistingResources;
use super::send::{ImportJob, ImportOutcome, ImportResult, ImportSender, identity};
use super::{channels, fetch, prune};
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::manifest::preview::PlannedChanges;
use crate::cli::output::note::note;
use crate::cli::output::print;
use crate::cli::output::table::align;

/// Capacity of the queue of converted resources that wait to be sent.
const WAITING_MAX: usize = 256;
/// Pause between two progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of the node's rejections that are printed; the rest are only counted.
const PRINTED_MAX: u64 = 20;
/// Number of resources that a dry run previews; `SHOWN_LINES_MAX` limits the lines of each.
const SHOWN_MAX: usize = 3;
const SHOWN_LINES_MAX: usize = 40;

/// The result of a file's import.
#[derive(Debug)]
pub(in crate::cli) struct FileImportResult {
    summary: ImportSummary,
    counts: BTreeMap<(&'static str, ImportOutcome), u64>,
}

/// State accumulated while one file is imported.
#[derive(Default)]
struct FileImportProgress {
    counts: BTreeMap<(&'static str, ImportOutcome), u64>,
    complaints: u64,
    first: Vec<Value>,
    /// The apps, which are written only after their releases.
    apps: Vec<Value>,
    /// By app, the versions to which a channel may move.
    versions: BTreeMap<String, Vec<String>>,
    /// Kind and name of each resource converted from Hiera, for pruning.
    of_hiera: BTreeSet<(String, String)>,
}

impl FileImportResult {
    /// Returns whether the whole file was imported, with no rejected entry and no outdated resource left.
    pub(super) fn is_complete(&self) -> bool {
        let is_bad = |(_, outcome): &(&str, ImportOutcome)| {
            matches!(outcome, ImportOutcome::Refused | ImportOutcome::Outdated)
        };
        self.summary.report.refused == 0 && !self.counts.keys().any(is_bad)
    }

    /// Returns a summary as one line.
    pub(in crate::cli) fn summary(&self, file: &str) -> String {
        let counted = |((plural, outcome), count)| {
            format!("{count} {plural} {}", format!("{outcome:?}").to_lowercase())
        };
        let mut parts: Vec<String> = self.counts.clone().into_iter().map(counted).collect();
        let report = &self.summary.report;
        let left_out =
            if report.format == ImportFormat::Hiera { "left out or not exact" } else { "left out" };
        parts.extend(parts.is_empty().then(|| "nothing".to_owned()));
        parts.extend((report.repeated > 0).then(|| format!("{} entries repeated", report.repeated)));
        parts.extend((report.refused > 0).then(|| format!("{} entries {left_out}", report.refused)));
        format!("{file}: {}", parts.join(", "))
    }
}

/// Imports one file.
pub(in crate::cli) async fn import_file(
    job: &ImportJob<'_>,
    file: &str,
    format: Option<ImportFormat>,
) -> Result<FileImportResult, CliError> {
    let failed = |error| CliError::Refused(format!("reading {file} failed: {error}"));
    let (path, options, extras) = (file.to_owned(), job.options.clone(), job.extras.clone());
    let read = spawn_blocking(move || (ImportInput::read(&path, format, &options, &extras), options, extras));
    let (input, options, mut extras) = read.await.map_err(failed)?;
    let input = input?;
    let format = input.format();
    let sender = ImportSender::new(job, format);
    if job.fetches && format == ImportFormat::HelmIndex {
        extras.fetch = Some(fetch::digests(sender.existing(CliResourceType::of_kind(Kind::Release)).await?));
    }
    let (queue, mut resources) = mpsc::channel::<Value>(WAITING_MAX);
    // After a failed send the channel is closed. The thread then converts the rest of the file without effect.
    let converting = spawn_blocking(move || {
        input.convert(&options, &extras, &mut |resource| drop(queue.blocking_send(resource)))
    });
    let mut progress = FileImportProgress::default();
    let resources = futures_util::stream::poll_fn(|context| resources.poll_recv(context));
    progress.send_all(&sender, file, format, resources).await?;
    let summary = converting.await.map_err(failed)??;
    for sent in channels::send(&sender, std::mem::take(&mut progress.apps), &progress.versions).await? {
        progress.count(sent);
    }
    if format == ImportFormat::Hiera && !summary.is_partial {
        prune::prune(&sender, &progress.of_hiera).await?.into_iter().for_each(|sent| progress.count(sent));
    }
    if job.dry_run.is_some() {
        print::out(&preview(&summary, &progress.first))?;
    }
    let problems = &summary.report.problems;
    summary.notes.iter().for_each(|text| note(&format!("Note: {file}: {text}")));
    for problem in problems {
        note(&if problem.at.starts_with(file) { problem.to_string() } else { format!("{file}: {problem}") });
    }
    if problems.len() == PROBLEMS_MAX {
        note(&format!("{file}: further problems are only counted"));
    }
    Ok(FileImportResult { summary, counts: progress.counts })
}

impl FileImportProgress {
    async fn send_all(
        &mut self,
        sender: &ImportSender<'_>,
        file: &str,
        format: ImportFormat,
        mut resources: impl Stream<Item = Value> + Unpin,
    ) -> Result<(), CliError> {
        // Load the releases first: awaiting this list in the loop below could deadlock with a pending request that
        // holds its lock.
        let releases = match format {
            ImportFormat::HelmIndex => sender.existing(CliResourceType::of_kind(Kind::Release)).await?,
            _ => Arc::default(),
        };
        // With a site limit, the node checks the whole file before any write, so buffer the resources as compact JSON.
        let mut whole = vec![];
        if sender.job.is_limited {
            let mut planned = PlannedChanges::default();
            while let Some(resource) = resources.next().await {
                if !is_app(&resource) {
                    sender.plan(&mut planned, &resource).await?;
                }
                whole.push(resource.to_string().into_boxed_str());
            }
            planned.check(sender.job.session, sender.job.max_sites).await?;
        }
        let whole =
            whole.into_iter().map(|text| serde_json::from_str(&text).expect("it was written as JSON"));
        let send = async |resource: Value| {
            let sent = if is_app(&resource) { None } else { Some(sender.send(&resource).await?) };
            Ok::<_, CliError>((resource, sent))
        };
        let mut answers = std::pin::pin!(
            futures_util::stream::iter(whole).chain(resources).map(&send).buffered(sender.job.concurrency)
        );
        let (mut total, mut report_at) = (0u64, Instant::now() + PROGRESS_EVERY);
        while let Some(answer) = answers.next().await {
            let (resource, sent) = answer?;
            self.take(&releases, format, resource, sent)?;
            total += 1;
            if Instant::now() >= report_at {
                note(&format!("{file}: {total} so far"));
                report_at = Instant::now() + PROGRESS_EVERY;
            }
        }
        Ok(())
    }

    fn take(
        &mut self,
        releases: &ExistingResources,
        format: ImportFormat,
        resource: Value,
        sent: Option<ImportResult>,
    ) -> Result<(), CliError> {
        if self.first.len() < SHOWN_MAX {
            self.first.push(resource.clone());
        }
        let Some(sent) = sent else {
            self.apps.push(resource);
            return Ok(());
        };
        let (resource_type, name) = identity(&resource)?;
        let is_yanked =
            || releases.get(&name).is_some_and(|live| ReleaseIdentityView::of(&live.resource).yanked);
        if format == ImportFormat::Hiera {
            self.of_hiera.insert((resource_type.kind.to_owned(), name));
        } else if format == ImportFormat::HelmIndex && sent.outcome != ImportOutcome::Refused && !is_yanked()
        {
            let ReleaseIdentityView { app, version, .. } = ReleaseIdentityView::of(&resource);
            self.versions.entry(app.to_owned()).or_default().push(version.unwrap_or_default().to_owned());
        }
        self.count(sent);
        Ok(())
    }

    fn count(&mut self, ImportResult { plural, outcome, warning: complaint }: ImportResult) {
        *self.counts.entry((plural, outcome)).or_default() += 1;
        if let Some(complaint) = complaint {
            self.complaints += 1;
            if self.complaints <= PRINTED_MAX + 1 {
                note(if self.complaints <= PRINTED_MAX {
                    &complaint
                } else {
                    "more were refused; they are only counted"
                });
            }
        }
    }
}

fn is_app(resource: &Value) -> bool {
    identity(resource).is_ok_and(|(resource_type, _)| resource_type.kind == Kind::App.name())
}

/// Formats the dry-run preview: how each column is mapped, and the first resources.
fn preview(summary: &ImportSummary, first: &[Value]) -> String {
    let rows = summary.columns.iter().map(|(column, what)| vec![column.clone(), what.clone()]);
    let rows: Vec<Vec<String>> =
        [vec!["COLUMN".to_owned(), "BECOMES".to_owned()]].into_iter().chain(rows).collect();
    let mut out = if summary.columns.is_empty() { String::new() } else { align(&rows) };
    for resource in first {
        let yaml = to_yaml(resource);
        out.push_str("---\n");
        out.extend(yaml.split_inclusive('\n').take(SHOWN_LINES_MAX));
        out.push_str(if yaml.lines().count() > SHOWN_LINES_MAX { "# …\n" } else { "" });
    }
    out
}
