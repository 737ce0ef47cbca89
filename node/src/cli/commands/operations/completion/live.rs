//! Dynamic completion of kinds and resource names for the shell completion scripts.
//!
//! The script passes the words up to the cursor. Any options among them select the node, as they would for the command.

use std::time::Duration;

use clap::{Command, FromArgMatches as _};
use driftless_api::SERVED;
use driftless_model::decode;
use driftless_model::meta::Resource;
use serde::Deserialize;

use crate::cli::arguments::Global;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// The hidden first argument that marks a completion request.
pub(in crate::cli) const REQUEST: &str = "__complete";

/// Prints the words that may replace the last of `words`, one on each line.
pub(in crate::cli) async fn run(command: Command, mut words: Vec<String>) -> Result<(), CliError> {
    let Some(current) = words.pop().filter(|word| !word.starts_with('-')) else { return Ok(()) };
    let Some(context) = CompletionContext::after(command, words) else { return Ok(()) };
    let Some(wanted) = context.expected() else { return Ok(()) };
    let mut found = match (wanted, current.split_once('/')) {
        (_, Some((kind, _))) => context.names(kind, &format!("{kind}/")).await?,
        (CompletionKind::Name(kind), None) => context.names(kind, "").await?,
        (CompletionKind::Kind, None) => SERVED.iter().map(|served| served.plural.to_owned()).collect(),
        (CompletionKind::KindAndName, None) => {
            SERVED.iter().map(|served| format!("{}/", served.singular)).collect()
        }
    };
    found.extend(context.subcommands);
    // The shell inserts these words unquoted, so drop any from the node that could contain shell syntax.
    let is_plain = |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || "-._/".contains(c));
    found.retain(|word| word.starts_with(&current) && is_plain(word));
    found.sort();
    print::out(&found.into_iter().map(|word| word + "\n").collect::<String>())
}

/// What the argument at the cursor expects.
enum CompletionKind<'a> {
    Kind,
    KindAndName,
    /// A name of this kind.
    Name(&'a str),
}

/// The parsed command line around the cursor.
struct CompletionContext {
    global: Global,
    /// The command's first word, such as `override`.
    verb: String,
    /// The id of the argument at the cursor.
    argument: String,
    /// The first value of that argument, if it comes before the cursor.
    first: Option<String>,
    /// Subcommands that are also valid at the cursor.
    subcommands: Vec<String>,
}

/// The part of a Kubernetes Table that names its resources.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CompletionTable {
    rows: Vec<CompletionTableRow>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CompletionTableRow {
    object: Resource,
}

impl CompletionContext {
    /// Finds the argument that takes the word after `words`.
    fn after(command: Command, words: Vec<String>) -> Option<Self> {
        let line = ["driftless".to_owned()].into_iter().chain(words.into_iter().map(with_home));
        let mut root = command.ignore_errors(true);
        let all = root.try_get_matches_from_mut(line.chain([CURSOR.to_owned()])).ok()?;
        let (mut command, mut matches) = (&root, &all);
        while let Some((name, inner)) = matches.subcommand() {
            (command, matches) = (command.find_subcommand(name)?, inner);
        }
        let values = |arg: &clap::Arg| matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        let argument = command.get_arguments().find(|arg| values(arg).any(|value| value == CURSOR))?;
        let first = values(argument).next().filter(|value| *value != CURSOR);
        let subcommands = command.get_subcommands().filter(|_| argument.is_positional() && first.is_none());
        Some(Self {
            global: Global::from_arg_matches(&all).ok()?,
            verb: all.subcommand_name().unwrap_or_default().to_owned(),
            argument: argument.get_id().to_string(),
            first: first.map(|value| value.to_string_lossy().into_owned()),
            subcommands: subcommands.map(|command| command.get_name().to_owned()).collect(),
        })
    }

    fn expected(&self) -> Option<CompletionKind<'_>> {
        Some(match (self.verb.as_str(), self.argument.as_str()) {
            (_, kind @ ("namespace" | "site" | "profile" | "rollout"))
            | (kind @ ("override" | "site"), "name" | "names")
            | ("revoke", kind @ "hub") => CompletionKind::Name(kind),
            ("explain", "path") => CompletionKind::Kind,
            ("conflicts", "name") | ("rollout", "subject") | ("trace", "change") => {
                CompletionKind::KindAndName
            }
            (_, "names" | "words") => match &self.first {
                None => CompletionKind::Kind,
                Some(first) if first.contains('/') => CompletionKind::KindAndName,
                Some(kind) => CompletionKind::Name(kind),
            },
            _ => return None,
        })
    }

    /// Asks the node for the names of a kind, and puts `prefix` before each.
    async fn names(&self, kind: &str, prefix: &str) -> Result<Vec<String>, CliError> {
        let resource = CliResourceType::parse(kind)?;
        let session = CliSession::open(&self.global)?;
        let path = resource.path(Some(&session.namespace), None);
        // The rows of a table carry only metadata, however large the resources are.
        let table = tokio::time::timeout(LIST_TIMEOUT, session.list(&path, true)).await;
        let table = table.map_err(|late| CliError::io("list", resource.plural, late.into()))??;
        let rows = decode::<CompletionTable>(&table).rows;
        let names = rows.into_iter().map(|row| row.object.metadata.name).filter(|name| !name.is_empty());
        Ok(names.map(|name| format!("{prefix}{name}")).collect())
    }
}

/// Expands `~/`, which a shell leaves alone while it completes.
fn with_home(word: String) -> String {
    match (word.strip_prefix("~/"), std::env::var("HOME")) {
        (Some(rest), Ok(home)) => format!("{home}/{rest}"),
        _ => word,
    }
}

/// Placeholder for the incomplete word while the line is parsed.
const CURSOR: &str = "word-at-the-cursor";
/// Timeout for listing names at the node, after which the shell gets no completions.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
