//! `revoke` revokes the keys of nodes.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use driftless_model::v1::authority::{RevokeKeysRequest, RevokedKeySummary};

use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Revoke the keys of a site's nodes or of a hub, fleet-wide
///
/// Run this at the hub with the fleet's authority key, or at any hub with --prepare. Changes signed by these keys stay
/// valid if they have already reached that hub. All their other changes, past or future, are invalidated everywhere,
/// even where the revocation arrives late.
///
/// Nodes close their sessions with the revoked nodes. A revocation cannot be undone; a revoked machine can return only
/// with a new join token.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("whose").args(["site", "hub", "key"]).required(true))]
#[command(after_help = "\
Examples:
  driftless revoke --site store-17 --reason 'stolen'
  driftless revoke --site store-17 --node pos-1
  driftless revoke --hub hub-us-1
  driftless revoke --key 31f1cf94e4a3... --nothing-stands
  driftless revoke --hub hub-us-1 --prepare request         # where the authority is kept offline
  driftless get revocations")]
pub struct Revoke {
    /// The site whose nodes to revoke: all of them, or the one that --node names
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// The node of the site to revoke
    #[arg(long, value_name = "NAME", requires = "site")]
    pub node: Option<String>,
    /// The hub to revoke
    #[arg(long, value_name = "NAME")]
    pub hub: Option<String>,
    /// The key to revoke, in hex
    #[arg(long, value_name = "KEY")]
    pub key: Option<String>,
    /// Invalidate every change that the keys ever signed
    #[arg(long)]
    pub nothing_stands: bool,
    /// Write a signing request for an offline authority to this file instead of revoking; see `driftless authority`
    #[arg(long, value_name = "FILE")]
    pub prepare: Option<PathBuf>,
    /// The reason, for the history
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub reason: String,
}

impl Revoke {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let request = RevokeKeysRequest {
            namespace: self.site.is_some().then(|| session.namespace.clone()),
            hub: self.hub,
            site: self.site,
            node: self.node,
            key: self.key,
            invalidate_all_events: self.nothing_stands,
            if_any: false,
            prepare: self.prepare.is_some(),
            reason: self.reason,
        };
        if let Some(file) = &self.prepare {
            let signing_request = session.call(&request).await?.body.request.unwrap_or_default();
            return super::authority::write_request(file, &signing_request);
        }
        let lines = revoke(session, &request).await?;
        print::out(&format!("{}\n", lines.join("\n")))
    }
}

/// Sends a revocation request, and returns one line of output per revoked key.
pub(in crate::cli::commands) async fn revoke(
    session: &CliSession,
    request: &RevokeKeysRequest,
) -> Result<Vec<String>, CliError> {
    let response = session.call(request).await?;
    let line = |RevokedKeySummary { node, revocation, valid_events, .. }: &RevokedKeySummary| {
        let revocation = revocation.as_deref().unwrap_or("?");
        format!("{node} revoked as {revocation}; {valid_events} of its events stay valid")
    };
    Ok(response.revoked.iter().flatten().map(line).collect())
}
