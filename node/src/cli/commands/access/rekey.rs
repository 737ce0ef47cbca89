//! `rekey` rotates a node's key in its data directory.

use clap::Args;
use driftless_daemon::join_again;
use driftless_fleet::clock::now_ms;
use driftless_identity::{JoinToken, NodeIdentity, NodeRole, finish_key_rotation};

use super::token::from_file;
use crate::cli::arguments::Global;
use crate::cli::data_dir::data_dir;
use crate::cli::failure::CliError;

/// Rotate a node's key; restart the node afterwards
///
/// All changes signed with the old key stay valid. After the restart, the node reports its new key to the hub with the
/// fleet's authority key, which revokes the old one. An offline authority has to sign that revocation first, and until
/// then both keys are valid. Join tokens that a hub issued with its old key become invalid.
///
/// The hub with the authority key rotates its key by itself. Every other node needs a join token for its own name: a
/// hub from the hub with the authority key, an edge from any hub.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless rekey --data-dir hub                                  # the hub with the authority key
  driftless token create --role edge --site store-17 > token      # for an edge, at a hub
  driftless rekey --join @token --data-dir edge
  driftless rekey --stolen --data-dir hub                         # the old key is compromised")]
pub struct Rekey {
    /// A join token for the node's site, or for a hub
    #[arg(long, value_name = "@FILE")]
    pub join: Option<String>,
    /// Treat the old key as compromised: immediately reject the certificates and tokens that it signed
    #[arg(long)]
    pub stolen: bool,
    /// Move a hub to this region; the join token must be for that region
    #[arg(long, value_name = "NAME", requires = "join")]
    pub region: Option<String>,
}

impl Rekey {
    pub(in crate::cli) async fn run(self, global: &Global) -> Result<(), CliError> {
        let dir = data_dir(global);
        finish_key_rotation(&dir)?;
        let node = NodeIdentity::load(&dir)?;
        let refused = |error: &dyn std::error::Error| crate::cli::commands::daemon_failure(error);
        match &self.join {
            Some(token) => {
                let token = JoinToken::parse(&from_file(token)?).map_err(|error| refused(&error))?;
                self.check_region(&node.role, &token)?;
                join_again(&dir, &node, &token, self.stolen).await.map_err(|error| refused(&error))?;
            }
            None if node.authority.is_some() => node.rekey_hub(&dir, self.stolen, now_ms() / 1_000)?,
            None => return Err(CliError::Refused(token_needed(&node.role))),
        }
        finish_key_rotation(&dir)?;
        let name = node.display_name();
        crate::cli::output::note::note(&format!(
            "{name} has a new key; restart it: until then it keeps using the old one"
        ));
        Ok(())
    }

    /// Refuses a token that would move a hub to a region that the operator did not ask for.
    fn check_region(&self, role: &NodeRole, token: &JoinToken) -> Result<(), CliError> {
        let of_token = &token.spec().region;
        let wanted = self.region.as_deref().unwrap_or(role.region());
        match role {
            NodeRole::Hub { .. } if wanted != of_token => Err(CliError::Refused(format!(
                "the join token is for the region {of_token:?}, not {wanted:?}: create one with `--region {wanted}`, \
                 or move the hub with `rekey --region {of_token}`. The token was not used"
            ))),
            NodeRole::Edge { .. } if self.region.is_some() => Err(CliError::Usage(
                "--region moves a hub; for an edge, change spec.region of its site".to_owned(),
            )),
            NodeRole::Hub { .. } | NodeRole::Edge { .. } => Ok(()),
        }
    }
}

fn token_needed(role: &NodeRole) -> String {
    let (whose, create) = match role {
        NodeRole::Hub { region, .. } => (
            "this hub does not hold the fleet's authority: at the hub that does",
            format!("--role hub --region {region}"),
        ),
        NodeRole::Edge { site, .. } => {
            ("an edge needs a token: at a hub", format!("--role edge --site {site}"))
        }
    };
    format!("{whose}, run `driftless token create {create}`, and give the token here with --join @FILE")
}
