//! `access` lists the credentials of people and programs, and revokes them.

use clap::{Args, Subcommand};
use driftless_fleet::clock::now_ms;
use driftless_format::time::human_duration;
use serde_json::Value;

use crate::cli::client::context::Session;
use crate::cli::client::query::Query;
use crate::cli::failure::Failure;
use crate::cli::output::table::align;
use crate::cli::output::{Output, print, render_objects};

/// Show people and programs that have access, and revoke it
///
/// Each hub lists the certificates and tokens that it issued. It also lists credentials from other hubs that were
/// used at it. An administrator of a namespace sees the credentials whose roles all belong to that namespace.
///
/// A hub can issue a new certificate with fewer rights to a person. If its list has an earlier certificate of that
/// person with more rights, the earlier one ends everywhere.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless access list
  driftless access revoke mia")]
pub enum Access {
    /// Show valid certificates and tokens: their owner, roles, expiry and last use
    List(List),
    /// Revoke all certificates and tokens of a person or program
    ///
    /// Connected hubs refuse the credentials at once. A disconnected site refuses them after it next reaches a hub.
    /// Credentials made later are valid. Every hub calls its own operator admin, and that operator keeps access at
    /// their own hub.
    Revoke {
        /// The name, as `access list` shows it
        name: String,
    },
}

/// Arguments of `access list`.
#[derive(Debug, Args)]
pub struct List {
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

impl Access {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        match self {
            Self::List(list) => list.run(session).await,
            Self::Revoke { name } => {
                let answer = session.delete(&Query::new("/v1/access").segment(&name)).await?;
                let known = answer["credentials"].as_u64().unwrap_or_default();
                if known == 0 {
                    crate::cli::output::note::note(&format!(
                        "This hub lists no credentials of {name}. Check the name: only those that another hub issued have ended."
                    ));
                }
                let known = if known == 1 {
                    "1 credential was".to_owned()
                } else {
                    format!("{known} credentials were")
                };
                print::out(&format!("{name} has no access any more ({known} known here)\n"))
            }
        }
    }
}

impl List {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        let output = Output::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| Failure::Usage(error.to_string()))?;
        let answer = session.get_within_reach(Query::new("/v1/access")).await?;
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[answer], true, &output, false)?);
        }
        let now = now_ms();
        let mut lines: Vec<Vec<String>> =
            answer["credentials"].as_array().into_iter().flatten().map(|row| line(row, now)).collect();
        if lines.is_empty() {
            crate::cli::output::note::note("No credentials of people or programs are known here.");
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

fn line(row: &Value, now_ms: u64) -> Vec<String> {
    let text = |key: &str| row[key].as_str().unwrap_or("-").to_owned();
    let roles = row["roles"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let expires_ms = row["expires"].as_u64().unwrap_or_default().saturating_mul(1_000);
    let expires = format!("in {}", human_duration(expires_ms.saturating_sub(now_ms)));
    let used = match row["used"].as_u64() {
        Some(used) => format!("{} ago", human_duration(now_ms.saturating_sub(used))),
        None => "never here".to_owned(),
    };
    let roles = roles.collect::<Vec<_>>().join(",");
    vec![text("user"), text("kind"), roles, text("hub"), expires, used, text("state")]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_line_says_whose_a_credential_is_and_when_it_was_used() {
        let row = json!({"user": "mia", "kind": "Certificate", "roles": ["viewer", "operator@acme"], "hub": "eu",
            "expires": 1_060, "used": null, "state": "Usable"});
        let shown = ["mia", "Certificate", "viewer,operator@acme", "eu", "in 60s", "never here", "Usable"];
        assert_eq!(line(&row, 1_000_000), shown);
    }
}
