//! `revoke` revokes the keys of nodes.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use driftless_model::request::RequestPath;
use serde_json::{Value, json};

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
  driftless revoke --hub hub-us-1 --prepare request         where the authority is kept offline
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
        let mut request = json!({"nothingStands": self.nothing_stands, "reason": self.reason});
        if self.site.is_some() {
            request["namespace"] = json!(session.namespace);
        }
        let names = [("site", self.site), ("node", self.node), ("hub", self.hub), ("key", self.key)];
        for (name, value) in names.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            request[name] = json!(value);
        }
        if let Some(file) = &self.prepare {
            request["prepare"] = json!(true);
            let answer = session.post(&RequestPath::new("/v1/revoke"), &request).await?;
            return super::authority::write_request(file, &answer["request"]);
        }
        let lines = revoke(session, &request).await?;
        print::out(&format!("{}\n", lines.join("\n")))
    }
}

/// Sends a revocation request, and returns one line of output per revoked key.
pub(in crate::cli::commands) async fn revoke(
    session: &CliSession,
    request: &Value,
) -> Result<Vec<String>, CliError> {
    let answer = session.post(&RequestPath::new("/v1/revoke"), request).await?;
    let line = |revoked: &Value| {
        let text = |name: &str| revoked[name].as_str().unwrap_or("?").to_owned();
        let stands = revoked["eventsThatStand"].as_u64().unwrap_or_default();
        format!("{} revoked as {}; {stands} events of it stand", text("node"), text("revocation"))
    };
    Ok(answer["revoked"].as_array().into_iter().flatten().map(line).collect())
}
