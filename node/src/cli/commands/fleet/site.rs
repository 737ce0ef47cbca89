//! `site` replaces the machines of a site, and decommissions closed sites.

use std::io::{BufRead as _, IsTerminal as _, Read as _};

use clap::Subcommand;
use driftless_core::name::Kind;
use driftless_identity::JOIN_USES_MAX;
use driftless_model::v1::authority::{DecommissionRequest, DecommissionedSite, RevokeKeysRequest};
use driftless_model::v1::tokens::CreateTokenRequest;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::commands::access::revoke::revoke;
use crate::cli::commands::access::token::Create;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Replace the machines of a site, or decommission the site
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless site replace store-17 > token
  driftless edge --data-dir edge --join @token     # on the new machine
  driftless site decommission store-17 --dry-run
  driftless site decommission store-17 --reason 'lease ended'
  driftless history site/store-17                  # who decommissioned it, when and why")]
pub enum SiteCommand {
    /// Revoke the keys of a site's nodes, and create a join token for the new machine
    ///
    /// Only the token is printed on standard output.
    #[command(after_help = "\
Examples:
  driftless site replace store-17 > token
  driftless site replace store-17 --uses 3 --ttl 7d > token")]
    Replace {
        /// The site
        name: String,
        /// The number of nodes that may join with the token
        #[arg(long, value_name = "N", default_value_t = 1)]
        uses: u32,
        /// The token's lifetime
        #[arg(long, value_name = "TIME", default_value = "24h")]
        ttl: String,
        /// The reason, for the history
        #[arg(long, value_name = "TEXT", default_value = "the machine was replaced")]
        reason: String,
    },
    /// Permanently delete all data of closed sites on every hub, and revoke their nodes' keys
    ///
    /// Run this at the hub with the fleet's authority key. Every hub deletes the site, its overrides, members, machines
    /// and their history, including hubs that learn of it late. This cannot be undone, and no node can restore the
    /// data.
    ///
    /// The site's nodes keep the data on their own disks. You can create a new site with the same name at any time; its
    /// machines then join with a new token.
    ///
    /// To stop configuring a site but keep its history, delete it instead.
    #[command(after_help = "\
Examples:
  driftless site decommission store-17 --dry-run
  driftless site decommission store-17 --reason 'lease ended'")]
    Decommission {
        /// The sites
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Also decommission sites that were seen recently; they keep running with their data, but receive no more
        /// changes
        #[arg(long)]
        online: bool,
        /// Do not ask for confirmation; the command asks only at a terminal
        #[arg(long, short)]
        yes: bool,
        /// Check that the sites can be decommissioned, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// The reason, for the history
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
}

impl SiteCommand {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        match self {
            Self::Replace { name, uses, ttl, reason } => {
                // A revocation cannot be undone, so the token's arguments are checked before it.
                let token = Create::of_site(name.clone(), uses, ttl);
                check_limits(&token.request(&session.namespace)?)?;
                // A token creates its site, so a misspelt name would create a new one.
                let site = CliResourceType::of_kind(Kind::Site).path(Some(&session.namespace), Some(&name));
                session.get(&site).await?;
                let request = RevokeKeysRequest {
                    site: Some(name),
                    namespace: Some(session.namespace.clone()),
                    reason,
                    if_any: true,
                    ..Default::default()
                };
                let revoked = revoke(session, &request).await?;
                for line in revoked {
                    crate::cli::output::note::note(&line);
                }
                token.run(session).await
            }
            Self::Decommission { names, online, yes, dry_run, reason } => {
                let request = DecommissionRequest {
                    sites: names.clone(),
                    namespace: Some(session.namespace.clone()),
                    online,
                    reason,
                    dry_run,
                };
                if dry_run {
                    let response = session.call(&request).await?;
                    return response
                        .decommissioned
                        .iter()
                        .try_for_each(|row| print::out(&format!("{} decommissioned (dry run)\n", row.site)));
                }
                if !yes && std::io::stdin().is_terminal() {
                    confirm(
                        &names.iter().map(|name| format!("{}/{name}", session.namespace)).collect::<Vec<_>>(),
                    )?;
                }
                for DecommissionedSite { site, events, .. } in
                    session.call(&request).await?.body.decommissioned
                {
                    let events = events.unwrap_or_default();
                    print::out(&format!(
                        "{site} decommissioned; {events} events of it are dropped everywhere\n"
                    ))?;
                }
                Ok(())
            }
        }
    }
}

/// Rejects a join token's lifetime or number of uses if the hub would reject it.
fn check_limits(request: &CreateTokenRequest) -> Result<(), CliError> {
    let CreateTokenRequest::Join(join) = request else { return Ok(()) };
    if join.ttl_seconds == Some(0) {
        return Err(CliError::Usage("--ttl must be at least 1s. Nothing was revoked.".to_owned()));
    }
    if join.uses.is_some_and(|uses| !(1..=JOIN_USES_MAX).contains(&uses)) {
        return Err(CliError::Usage(format!("--uses must be 1 to {JOIN_USES_MAX}. Nothing was revoked.")));
    }
    Ok(())
}

/// Prompts for confirmation at the terminal, and fails unless the answer is "yes".
fn confirm(sites: &[String]) -> Result<(), CliError> {
    crate::cli::output::note::note(&format!(
        "This permanently drops all data and history of {} on every hub. Type yes to continue:",
        sites.join(", ")
    ));
    let mut answer = String::new();
    // A longer line is not "yes".
    std::io::stdin()
        .lock()
        .take(1 << 10)
        .read_line(&mut answer)
        .map_err(|source| CliError::io("read", "the answer", source))?;
    match answer.trim().eq_ignore_ascii_case("yes") {
        true => Ok(()),
        false => Err(CliError::Refused("the answer was not yes. Nothing was changed.".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn replace_rejects_token_limits_that_the_hub_would_reject() {
        for (uses, ttl, is_valid) in [
            (1, "1s", true),
            (1_000, "24h", true),
            (1, "0s", false),
            (0, "24h", false),
            (1_001, "24h", false),
        ] {
            let request = Create::of_site("store-17".to_owned(), uses, ttl.to_owned()).request("default");
            assert_eq!(request.and_then(|request| check_limits(&request)).is_ok(), is_valid, "{uses} {ttl}");
        }
    }
}
