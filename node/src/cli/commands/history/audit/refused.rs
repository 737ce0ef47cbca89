//! `audit refused` lists events and sessions that a node refused from its peers.

use clap::Args;
use driftless_model::request::RequestPath;
use serde_json::Value;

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

LAST is the time of the last refusal, TIMES their number. PEER sent the event. AUTHOR signed it. A question mark \
before AUTHOR means that the event only names this author, and the signature is not theirs.")]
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
        let answer = session.get(&RequestPath::new("/v1/audit/refused")).await?;
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[answer], true, &output, self.no_headers)?);
        }
        let lines = lines(&answer);
        if lines.len() == 1 {
            crate::cli::output::note::note("Nothing was refused since the node started.");
            return Ok(());
        }
        print::out(&align(if self.no_headers { &lines[1..] } else { &lines }))?;
        if let Some(unlisted) = answer["unlisted"].as_u64().filter(|unlisted| *unlisted > 0) {
            crate::cli::output::note::note(&format!("{unlisted} older refusals are not listed any more."));
        }
        Ok(())
    }
}

/// Returns a header and a line for each refusal.
fn lines(answer: &Value) -> Vec<Vec<String>> {
    let header = ["LAST", "TIMES", "PEER", "AUTHOR", "WHAT", "REASON", "MESSAGE"].map(str::to_owned);
    let line = |row: &Value| {
        let text = |key: &str| row[key].as_str().unwrap_or("-").to_owned();
        let author = match row["authorProven"].as_bool() {
            Some(false) => format!("?{}", text("author")),
            _ => text("author"),
        };
        let what = match (row["kind"].as_str(), row["namespace"].as_str()) {
            (None, _) => text("scope"),
            (Some(kind), None | Some("")) => format!("{}/{}", kind.to_lowercase(), text("name")),
            (Some(kind), Some(namespace)) => format!("{namespace}:{}/{}", kind.to_lowercase(), text("name")),
        };
        let times = row["times"].as_u64().unwrap_or_default().to_string();
        vec![text("last"), times, text("peer"), author, what, text("reason"), text("message")]
    };
    let rows = answer["items"].as_array().into_iter().flatten();
    std::iter::once(header.to_vec()).chain(rows.map(line)).collect()
}

#[cfg(test)]
mod tests {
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
        let lines = lines(&json!({"items": [row(true), row(false), session]}));
        assert_eq!(lines[1], ["t", "3", "default/s.n1", "eu-1", "default:profile/base", "NotAllowed", "m"]);
        assert_eq!(lines[2][3], "?eu-1");
        assert_eq!(lines[3], ["t", "1", "default/s.n1", "-", "-", "Revoked", "m"]);
    }
}
