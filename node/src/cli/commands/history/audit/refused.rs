//! `audit refused` lists events and sessions that a node refused from its peers.

use clap::Args;
use driftless_model::v1::audit::{AuditRefusal, AuditRefusalsRequest, AuditRefusalsResponse};

use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Show the events and sessions that the node refused from its peers, and why; newest first
///
/// The list includes events that their author was not allowed to write, and sessions that the node closed because the
/// peer violated the protocol or may not connect.
///
/// Each node keeps its most recent refusals in memory only; they are not part of the fleet's history.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless audit refused
  driftless audit refused -o json

LAST is the time of the last refusal, and TIMES their number. PEER sent the event, and AUTHOR signed it. A \
question mark before AUTHOR means that the event claims this author, but the signature does not verify.")]
pub struct AuditRefused {
    /// json, yaml or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

impl AuditRefused {
    pub(super) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let response = session.call(&AuditRefusalsRequest).await?;
        if !output.wants_table() {
            return print::out_as(
                &output,
                &render_objects(&[response.json], true, &output, self.no_headers)?,
            );
        }
        let lines = lines(&response);
        if lines.len() == 1 {
            crate::cli::output::note::note("Nothing was refused since the node started.");
            return Ok(());
        }
        print::out(&align(if self.no_headers { &lines[1..] } else { &lines }))?;
        let unlisted = response.unlisted;
        if unlisted > 0 {
            crate::cli::output::note::note(&format!("{unlisted} older refusals are not listed any more."));
        }
        Ok(())
    }
}

/// Returns a header and a line for each refusal.
fn lines(response: &AuditRefusalsResponse) -> Vec<Vec<String>> {
    let header = ["LAST", "TIMES", "PEER", "AUTHOR", "WHAT", "REASON", "MESSAGE"].map(str::to_owned);
    let line = |row: &AuditRefusal| {
        let [author, scope, name] =
            [&row.author, &row.scope, &row.name].map(|text| text.as_deref().unwrap_or("-"));
        let author = if row.author_proven == Some(false) { format!("?{author}") } else { author.to_owned() };
        let what = match (&row.kind, row.namespace.as_deref()) {
            (None, _) => scope.to_owned(),
            (Some(kind), None | Some("")) => format!("{}/{name}", kind.to_lowercase()),
            (Some(kind), Some(namespace)) => format!("{namespace}:{}/{name}", kind.to_lowercase()),
        };
        vec![
            row.last.clone(),
            row.times.to_string(),
            row.peer.clone(),
            author,
            what,
            row.reason.clone(),
            row.message.clone(),
        ]
    };
    std::iter::once(header.to_vec()).chain(response.items.iter().map(line)).collect()
}

#[cfg(test)]
mod tests {
    use driftless_model::decode;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unproven_author_is_distinguished_from_a_signer() {
        let row = |proven: bool| {
            json!({"last": "t", "times": 3, "peer": "default/s.n1", "author": "eu-1", "authorProven": proven,
                   "scope": "profiles/default", "kind": "Profile", "namespace": "default", "name": "base",
                   "reason": "NotAllowed", "message": "m"})
        };
        let session = json!({"last": "t", "times": 1, "peer": "default/s.n1", "author": null, "authorProven": null,
                             "scope": null, "kind": null, "reason": "Revoked", "message": "m"});
        let lines = lines(&decode(&json!({"items": [row(true), row(false), session]})));
        assert_eq!(lines[1], ["t", "3", "default/s.n1", "eu-1", "default:profile/base", "NotAllowed", "m"]);
        assert_eq!(lines[2][3], "?eu-1");
        assert_eq!(lines[3], ["t", "1", "default/s.n1", "-", "-", "Revoked", "m"]);
    }
}
