//! `access` lists and revokes the credentials of users and service accounts.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use driftless_fleet::clock::now_ms;
use driftless_format::time::human_duration;
use driftless_identity::caller::namespace_of_role;
use driftless_model::request::{ApiRequest as _, Decoded};
use driftless_model::v1::access::{
    CredentialList, CredentialListRequest, CredentialSummary, RevokeAccessRequest,
};

use super::pull_user::{self, pull_user};
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// List and revoke credentials of users and service accounts
///
/// Each hub lists the certificates and tokens that it issued, and those from other hubs that were used at it. An
/// administrator of a namespace sees the credentials whose roles all belong to that namespace.
///
/// When a hub issues a user a certificate with fewer permissions, any earlier certificate of that user with more
/// permissions that the hub lists is revoked fleet-wide.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless access list
  driftless access revoke mia
  driftless access revoke ci -n acme")]
pub enum Access {
    /// Show valid certificates and tokens: their owner, roles, expiry and last use
    #[command(after_help = "\
Examples:
  driftless access list
  driftless access list -n acme -o yaml")]
    List(AccessListArgs),
    /// Revoke all certificates and tokens of a user or service account
    ///
    /// Connected hubs reject the credentials immediately, and a disconnected site once it next reaches a hub.
    /// Credentials issued later are valid. Every hub's built-in user is named admin, and keeps access at its own hub.
    ///
    /// With --namespace, only the credentials that give access to that namespace are revoked, including fleet-wide
    /// ones. Users of the same name in other namespaces keep their access. pull-SITE refers to the token that
    /// `registry settings` created for the site.
    #[command(after_help = "\
Examples:
  driftless access revoke mia
  driftless access revoke ci -n acme")]
    Revoke {
        /// The name, as `access list` shows it
        name: String,
    },
}

/// Arguments of `access list`.
#[derive(Debug, Args)]
pub struct AccessListArgs {
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

impl Access {
    /// Runs the command. `namespace` is the one that the user named explicitly.
    pub(in crate::cli) async fn run(
        self,
        session: &CliSession,
        namespace: Option<&str>,
    ) -> Result<(), CliError> {
        match self {
            Self::List(list) => list.run(session).await,
            Self::Revoke { name } => revoke(session, &name, namespace).await,
        }
    }
}

async fn revoke(session: &CliSession, name: &str, namespace: Option<&str>) -> Result<(), CliError> {
    let qualified = qualified_pull_user(session, name, namespace).await?;
    let (mut known, mut scope) = (0, String::new());
    for user in std::iter::once(name).chain(qualified.as_deref()) {
        let request = RevokeAccessRequest { name: user.to_owned(), namespace: namespace.map(str::to_owned) };
        let revoked = session.call(&request).await?;
        known += revoked.credentials;
        // A hub of an older release ignores the namespace, and omits it from its response.
        scope = revoked.namespace.as_ref().map(|at| format!(" to namespace {at}")).unwrap_or_default();
    }
    if known == 0 {
        crate::cli::output::note::note(&format!(
            "This hub lists no credentials of {name}. Check the name: only those that another hub issued have ended."
        ));
    }
    let known = if known == 1 { "1 credential was".to_owned() } else { format!("{known} credentials were") };
    let alias = qualified.map(|user| format!(" ({user})")).unwrap_or_default();
    print::out(&format!("{name}{alias} has no access{scope} any more ({known} known here)\n"))
}

/// Returns the namespace-qualified user that the alias `pull-SITE` refers to: see [`pull_user`]. Without a namespace,
/// fails if the name matches sites in several namespaces.
async fn qualified_pull_user(
    session: &CliSession,
    name: &str,
    namespace: Option<&str>,
) -> Result<Option<String>, CliError> {
    let Some(site) = name.strip_prefix(pull_user::PREFIX) else { return Ok(None) };
    let qualified = |namespace: &str| Some(pull_user(namespace, site)).filter(|user| user != name);
    if let Some(namespace) = namespace {
        return Ok(qualified(namespace));
    }
    let known = session.call(&CredentialListRequest::default()).await?.body.credentials;
    let (mut exact, mut all) = (BTreeSet::new(), BTreeSet::new());
    for credential in &known {
        for at in credential.roles.iter().filter_map(|role| namespace_of_role(role)) {
            exact.extend((credential.user == name).then_some(at));
            all.extend((credential.user == name || credential.user == pull_user(at, site)).then_some(at));
        }
    }
    match Vec::from_iter(all)[..] {
        _ if exact.iter().eq(&["default"]) => Ok(None),
        [] => Ok(None),
        [only] => Ok(qualified(only)),
        ref several => Err(CliError::Refused(format!(
            "{name} exists in the namespaces {}: choose one with --namespace. Nothing was revoked.",
            several.join(", ")
        ))),
    }
}

impl AccessListArgs {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let list: Decoded<CredentialList> =
            session.get_fleet_or_namespace(CredentialListRequest::default().path()).await?.into();
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[list.json], true, &output, false)?);
        }
        let now = now_ms();
        let mut lines: Vec<Vec<String>> = list.credentials.iter().map(|row| line(row, now)).collect();
        if lines.is_empty() {
            crate::cli::output::note::note("No credentials of users or service accounts are known here.");
            return Ok(());
        }
        lines.sort();
        if !self.no_headers {
            let header = ["NAME", "KIND", "ROLES", "HUB", "EXPIRES", "LAST-USED", "STATE"];
            lines.insert(0, header.map(str::to_owned).to_vec());
        }
        print::out(&align(&lines))
    }
}

fn line(row: &CredentialSummary, now_ms: u64) -> Vec<String> {
    let expires_ms = row.expires.saturating_mul(1_000);
    let expires = format!("in {}", human_duration(expires_ms.saturating_sub(now_ms)));
    let used = match row.used {
        Some(used) => format!("{} ago", human_duration(now_ms.saturating_sub(used))),
        None => "never here".to_owned(),
    };
    let hub = row.hub.clone();
    vec![row.user.clone(), row.kind.clone(), row.roles.join(","), hub, expires, used, row.state.to_string()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn row_shows_credential_owner_and_last_use() {
        let row = json!({"user": "mia", "kind": "Certificate", "roles": ["viewer", "operator@acme"], "hub": "eu",
            "expires": 1_060, "used": null, "state": "Usable"});
        let shown = ["mia", "Certificate", "viewer,operator@acme", "eu", "in 60s", "never here", "Usable"];
        assert_eq!(line(&driftless_model::decode(&row), 1_000_000), shown);
    }
}
