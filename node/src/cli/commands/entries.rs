//! `entries` lists, reads, writes and follows the data that a site's applications keep in the embedded store.

mod follow;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use driftless_api::entries::{EntryPage, KeyValue};
use driftless_model::request::RequestPath;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cli::arguments::Global;
use crate::cli::client::context::CliSession;
use crate::cli::commands::history::automerge;
use crate::cli::failure::CliError;
use crate::cli::output::note::is_terminal_control;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, pretty_json, print, render_objects};

/// Maximum number of characters of a value in a table cell.
const VALUE_CHARS_MAX: usize = 100;

/// Read, write and follow the data of a site's applications
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless entries list store-17 shop/stock/
  driftless entries get store-17 shop/stock/milk
  driftless entries put store-17 shop/prices/milk '{\"cents\": 129}' --reason 'new price'
  driftless entries follow store-17 shop           # every commit of a space
  driftless entries follow store-17 shop/sales     # the events of one log

A hub serves every site, and an edge its own. Keys have the form SPACE/TABLE/KEY or SPACE/KEY.")]
pub enum EntriesCommand {
    /// List entries by key
    #[command(after_help = "\
Examples:
  driftless entries list store-17
  driftless entries list store-17 shop/stock/ -o wide")]
    List {
        /// The site.
        #[command(flatten)]
        site: EntrySite,
        /// Only keys that begin with this
        prefix: Option<String>,
        /// wide: values in full; json, yaml or jsonpath=TEMPLATE
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
        /// Print no header line
        #[arg(long)]
        no_headers: bool,
    },
    /// Print the value of an entry as JSON
    #[command(after_help = "\
Examples:
  driftless entries get store-17 shop/stock/milk
  driftless entries get store-17 shop/stock/milk --automerge milk.automerge")]
    Get {
        /// The site.
        #[command(flatten)]
        site: EntrySite,
        /// The full key
        key: String,
        /// json, yaml or jsonpath=TEMPLATE: the value with its key and version
        #[arg(long, short, value_name = "FORM")]
        output: Option<String>,
        /// Write the entry with its history to an Automerge file, or to standard output for -
        #[arg(long, value_name = "FILE", conflicts_with = "output")]
        automerge: Option<PathBuf>,
    },
    /// Print the commits of a space or the events of a log, and wait for more
    Follow(follow::Follow),
    /// Create or replace an entry
    #[command(after_help = "\
Examples:
  driftless entries put store-17 shop/prices/milk '{\"cents\": 129}' --reason 'new price'")]
    Put(EntryWrite),
    /// Append an event to a log, whose key is SPACE/LOG
    #[command(after_help = "\
Examples:
  driftless entries append store-17 shop/notes '\"closed on Monday\"'")]
    Append(EntryWrite),
    /// Delete an entry
    #[command(after_help = "\
Examples:
  driftless entries delete store-17 shop/prices/milk")]
    Delete {
        /// The site.
        #[command(flatten)]
        site: EntrySite,
        /// The full key
        key: String,
        /// The reason, which the change feed shows
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
}

/// The site whose entries a command concerns.
#[derive(Debug, Args)]
pub struct EntrySite {
    /// NAME or site/NAME
    site: String,
    /// Proceed even if the edge has not yet received the site's entries from a hub
    #[arg(long)]
    allow_incomplete: bool,
}

/// Arguments of `entries put` and `entries append`.
#[derive(Debug, Args)]
pub struct EntryWrite {
    #[command(flatten)]
    site: EntrySite,
    /// The full key
    key: String,
    /// The value, as JSON
    #[arg(value_parser = |text: &str| serde_json::from_str::<Value>(text), allow_negative_numbers = true)]
    value: Value,
    /// The reason, which the change feed shows
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl EntriesCommand {
    pub(in crate::cli) async fn run(self, global: &Global) -> Result<(), CliError> {
        let session = &CliSession::open(global)?;
        match self {
            Self::List { site, prefix, output, no_headers } => {
                let path = site.path(session, "/v1/entries", &[]).with_some("prefix", prefix.as_deref());
                list(session, path, &parse_output(output.as_deref())?, no_headers).await
            }
            Self::Get { site, key, output, automerge } => {
                let path = site.entry_path(session, &key)?;
                match automerge {
                    Some(file) => automerge::save(session, path, &file).await,
                    None => get(session, &path, &parse_output(output.as_deref())?).await,
                }
            }
            Self::Follow(follow) => follow.run(global).await,
            Self::Put(EntryWrite { site, key, value, reason }) => {
                session
                    .put(&site.entry_path(session, &key)?.with_some("reason", reason.as_deref()), &value)
                    .await?;
                print::out(&format!("{} written\n", escaped(&key)))
            }
            Self::Append(EntryWrite { site, key, value, reason }) => {
                let (space, log) = key
                    .split_once('/')
                    .ok_or_else(|| CliError::Usage(format!("{key:?} is not SPACE/LOG")))?;
                let path = site.path(session, "/v1/logs", &[space, log]);
                session.post(&path.with_some("reason", reason.as_deref()), &value).await?;
                print::out(&format!("appended to {}\n", escaped(&key)))
            }
            Self::Delete { site, key, reason } => {
                session
                    .delete(&site.entry_path(session, &key)?.with_some("reason", reason.as_deref()))
                    .await?;
                print::out(&format!("{} deleted\n", escaped(&key)))
            }
        }
    }
}

impl EntrySite {
    fn path(&self, session: &CliSession, root: &str, segments: &[&str]) -> RequestPath {
        let name = self.site.strip_prefix("site/").unwrap_or(&self.site);
        let site = RequestPath::new(root).segment(&session.namespace).segment(name);
        let path = segments.iter().fold(site, |path, segment| path.segment(segment));
        path.with_some("allowIncomplete", self.allow_incomplete.then_some("true"))
    }

    fn entry_path(&self, session: &CliSession, key: &str) -> Result<RequestPath, CliError> {
        if !key.contains('/') {
            return Err(CliError::Usage(format!("{key:?} is not SPACE/TABLE/KEY or SPACE/KEY")));
        }
        Ok(self.path(session, "/v1/entries", &[key]))
    }
}

async fn list(
    session: &CliSession,
    path: RequestPath,
    output: &OutputFormat,
    no_headers: bool,
) -> Result<(), CliError> {
    let (mut entries, mut next) = (vec![], None);
    loop {
        let page: EntryPage = read(session, &path.clone().with_some("continue", next.as_deref())).await?;
        entries.extend(page.entries);
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    if !matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        let page = serde_json::json!(EntryPage { entries, next: None });
        return print::out_as(output, &render_objects(&[page], true, output, no_headers)?);
    }
    let row = |entry: &KeyValue| {
        let mut value = escaped(&entry.value.to_string());
        if matches!(output, OutputFormat::Table) && value.chars().count() > VALUE_CHARS_MAX {
            value = value.chars().take(VALUE_CHARS_MAX - 1).chain(['…']).collect();
        }
        vec![escaped(&entry.key), value]
    };
    let header = (!no_headers).then(|| vec!["KEY".to_owned(), "VALUE".to_owned()]);
    print::out(&align(&header.into_iter().chain(entries.iter().map(row)).collect::<Vec<_>>()))
}

async fn get(session: &CliSession, path: &RequestPath, output: &OutputFormat) -> Result<(), CliError> {
    let entry: KeyValue = read(session, path).await?;
    match output {
        OutputFormat::Table | OutputFormat::Wide => print::exact(&pretty_json(&entry.value)),
        output => print::out_as(output, &render_objects(&[serde_json::json!(entry)], true, output, false)?),
    }
}

async fn read<T: DeserializeOwned>(session: &CliSession, path: &RequestPath) -> Result<T, CliError> {
    serde_json::from_value(session.get(path).await?)
        .map_err(|error| CliError::unexpected_response("entries", error.to_string()))
}

fn parse_output(form: Option<&str>) -> Result<OutputFormat, CliError> {
    OutputFormat::parse(form.unwrap_or_default()).map_err(|error| CliError::Usage(error.to_string()))
}

/// Escapes newlines and terminal control characters, so that a string cannot spoof another row.
fn escaped(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if is_terminal_control(character) {
            line.extend(character.escape_default())
        } else {
            line.push(character)
        }
    }
    line
}
