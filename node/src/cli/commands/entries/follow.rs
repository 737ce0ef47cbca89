//! `entries follow` prints a change feed or a log from a cursor, and resumes it when the node comes back.

use std::time::Duration;

use clap::Args;
use driftless_api::entries::{FeedChange, FeedCommit, FeedField, FeedPage, FieldWrite, LogPage, LoggedEvent};
use serde::Serialize;

use super::{EntrySite, escaped, read};
use crate::cli::arguments::Global;
use crate::cli::client::ClientError;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::note::note;
use crate::cli::output::print;

/// Duration of one long poll, which must be shorter than the client's timeout.
const POLL: &str = "30s";
/// Pause before the next request, after a failure or an empty page.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The arguments of `entries follow`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless entries follow store-17 shop --cursor latest
  driftless entries follow store-17 shop/sales --no-wait -o json

Each line has the time, the writer, the changes or the event, the reason, and the cursor after it. A cursor stays valid \
across restarts, but only at the node that issued it. While that node is unreachable, the command keeps trying.")]
pub struct Follow {
    #[command(flatten)]
    site: EntrySite,
    /// SPACE for its change feed, or SPACE/LOG for the events of a log
    source: String,
    /// Where to begin: start, latest, or the cursor of a printed line
    #[arg(long, default_value = "start")]
    cursor: String,
    /// Exit at the end instead of waiting for more
    #[arg(long)]
    no_wait: bool,
    /// json: one object per line
    #[arg(long, short, value_name = "FORM", value_parser = ["json"])]
    output: Option<String>,
}

impl Follow {
    pub(super) async fn run(mut self, global: &Global) -> Result<(), CliError> {
        let mut session = CliSession::open(global)?;
        // The first request does not wait, so that `latest` becomes a position before anything can fail.
        let mut has_printed = self.print_page(&session, None).await?;
        let mut is_interrupted = false;
        while has_printed || !self.no_wait {
            if !has_printed {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            match self.print_page(&session, (!self.no_wait).then_some(POLL)).await {
                Ok(printed) => (has_printed, is_interrupted) = (printed, false),
                Err(failure) if is_transient(&failure) && !self.no_wait => {
                    if !std::mem::replace(&mut is_interrupted, true) {
                        note(&format!("Warning: {}; retrying from cursor {}", failure.causes(), self.cursor));
                    }
                    has_printed = false;
                    // A restarted node may have written another address or credential to its kubeconfig.
                    session = CliSession::open(global).unwrap_or(session);
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Prints the next page and advances the cursor. Returns whether the page had content.
    async fn print_page(&mut self, session: &CliSession, wait: Option<&str>) -> Result<bool, CliError> {
        let path = |root, segments: &[&str]| {
            self.site.path(session, root, segments).with("cursor", &self.cursor).with_some("wait", wait)
        };
        let (text, cursor, is_withdrawn) = match self.source.split_once('/') {
            Some((space, log)) => {
                let page: LogPage = read(session, &path("/v1/logs", &[space, log])).await?;
                (self.lines(&page.events, event_cells), page.cursor, page.withdrawn)
            }
            None => {
                let page: FeedPage = read(session, &path("/v1/feed", &[&self.source])).await?;
                (self.lines(&page.commits, commit_cells), page.cursor, false)
            }
        };
        print::exact(&text)?;
        if is_withdrawn {
            note("Warning: some earlier events were withdrawn, because their node was revoked");
        }
        self.cursor = cursor;
        Ok(!text.is_empty() || is_withdrawn)
    }

    fn lines<T: Serialize>(&self, items: &[T], cells: fn(&T) -> [String; 5]) -> String {
        let line = |item| match self.output {
            Some(_) => format!("{}\n", serde_json::json!(item)),
            None => escaped(&cells(item).join("   ")) + "\n",
        };
        items.iter().map(line).collect()
    }
}

fn event_cells(event: &LoggedEvent) -> [String; 5] {
    let LoggedEvent { time, by, value, reason, cursor, .. } = event;
    [time.clone(), by.clone(), value.to_string(), format!("{reason:?}"), cursor.clone()]
}

fn commit_cells(commit: &FeedCommit) -> [String; 5] {
    let change = |change: &FeedChange| match change {
        FeedChange::Write { key, fields } => {
            format!("write {key} ({})", fields.iter().map(field_text).collect::<Vec<_>>().join(", "))
        }
        FeedChange::Delete { key } => format!("delete {key}"),
        FeedChange::Append { key, value } => format!("append {key} {value}"),
    };
    let FeedCommit { time, by, changes, withdrawn, reason, cursor } = commit;
    let changes = changes.iter().map(change).collect::<Vec<_>>().join("; ");
    let changes = if *withdrawn { format!("WITHDRAWN: {changes}") } else { changes };
    [time.clone(), by.clone(), changes, format!("{reason:?}"), cursor.clone()]
}

fn field_text(FeedField { field, write }: &FeedField) -> String {
    let field = if field.is_empty() { "value" } else { field };
    match write {
        FieldWrite::Set(value) => format!("{field}={value}"),
        FieldWrite::Remove => format!("{field} removed"),
        FieldWrite::Count => format!("{field} counted"),
        FieldWrite::Edit => format!("{field} edited"),
    }
}

fn is_transient(failure: &CliError) -> bool {
    match failure {
        CliError::Client(ClientError::Refused(refusal)) => matches!(refusal.code, 429 | 502 | 503 | 504),
        CliError::Client(
            ClientError::Unreachable { .. } | ClientError::Broken { .. } | ClientError::Late { .. },
        ) => true,
        _ => false,
    }
}
