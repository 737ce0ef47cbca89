//! `limit` shows and sets the maximum number of sites that one change may affect in a namespace.

use clap::Args;
use driftless_core::name::Kind;
use driftless_fleet::hubs::site_limit::{self, LIMIT, PROFILE};
use serde_json::json;

use crate::cli::arguments::Intent;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// The word that removes a limit.
const NONE: &str = "none";

/// Show or set how many sites one change may affect
///
/// Hubs enforce this limit for every client, including kubectl, imports and service accounts. A change can exceed it
/// with --max-sites NUMBER or the annotation driftless.dev/max-sites, and the history records that number. A namespace
/// has no limit until you set one.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless limit
  driftless limit 25% --reason 'changes go out in waves'
  driftless limit 100 -n acme
  driftless limit none")]
pub struct NamespaceLimit {
    /// The new limit; a percentage allows at least 10 sites
    #[arg(value_name = "NUMBER|PERCENT|none")]
    pub limit: Option<String>,
    /// The reason and the dry run.
    #[command(flatten)]
    pub intent: Intent,
}

impl NamespaceLimit {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let namespace = &session.namespace;
        let Some(limit) = self.limit else {
            return print::out(&format!("{}\n", of(session, namespace).await?.as_deref().unwrap_or(NONE)));
        };
        let path = |name| self.intent.on(CliResourceType::of_kind(Kind::Profile).path(Some(namespace), name));
        let patch = json!({"metadata": {"annotations": {LIMIT: (limit != NONE).then_some(&limit)}}});
        match session.merge_patch(&path(Some(PROFILE)), &patch).await {
            Err(failure) if failure.is_not_found() && limit == NONE => {}
            Err(failure) if failure.is_not_found() => {
                drop(session.post(&path(None), &site_limit::profile(&limit)).await?)
            }
            patched => drop(patched?),
        }
        print::out(&format!("the limit of namespace {namespace} is {limit}{}\n", self.intent.suffix()))
    }
}

/// Returns the limit of a namespace, as its author wrote it.
pub(in crate::cli) async fn of(session: &CliSession, namespace: &str) -> Result<Option<String>, CliError> {
    let profile =
        session.find(&CliResourceType::of_kind(Kind::Profile).path(Some(namespace), Some(PROFILE))).await?;
    Ok(profile.as_ref().and_then(site_limit::limit).map(str::to_owned))
}
