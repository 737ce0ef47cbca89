//! `audit verify` checks the events that a node stores for tampering.

use clap::Args;
use driftless_model::request::RequestPath;
use serde_json::Value;

use crate::cli::client::ClientRequest;
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Verify every signature, chain and document that a node stores
///
/// The node reads its whole log. Each record must be signed by its author and follow its predecessor in the chain, each
/// author must have been enrolled by an authorised key, and no event may be missing. The node's keys and documents must
/// match the events.
///
/// Exit code 0: nothing is wrong; 1: there are findings; 2: an error.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless audit verify
  driftless audit verify --prefix sites/default/
  driftless audit verify -o json

The node goes on serving meanwhile. The command changes nothing. A later scrub replaces damaged records by those of \
peers. AUTHOR is the author that the record names, not the person who tampered with it.")]
pub struct AuditVerify {
    /// Only scopes that begin with this text: fleet, profiles/NAMESPACE, sites/NAMESPACE/SITE, catalog/NAMESPACE
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<String>,
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

impl AuditVerify {
    /// Runs the check, and returns whether it has findings.
    pub(super) async fn run(self, session: &CliSession) -> Result<bool, CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let query = RequestPath::new("/v1/audit/verify").with_some("prefix", self.prefix.as_deref());
        let mut lines = session.client.lines(ClientRequest::get(query.as_str())).await?;
        let mut findings = vec![];
        let mut events = None;
        let mut done = loop {
            let Some(mut line) = lines.next().await? else {
                return Err(CliError::Refused("the node stopped before it had read everything".to_owned()));
            };
            let object = line["object"].take();
            match line["type"].as_str() {
                Some("FINDING") => findings.push(object),
                Some("DONE") => break object,
                Some("PROGRESS") => {
                    // The first progress report precedes any reading.
                    let read = object["events"].as_u64();
                    if events.replace(read).is_some_and(|before| before != read) {
                        crate::cli::output::note::note(&progress(&object));
                    }
                }
                _ => {
                    let message = object["message"].as_str().unwrap_or("no reason given");
                    return Err(CliError::Refused(format!("the node could not go on: {message}")));
                }
            }
        };
        let is_wrong = done["findings"].as_u64() != Some(0);
        if output.wants_table() {
            self.print(&findings, &done)?;
        } else {
            done["found"] = findings.into();
            print::out_as(&output, &render_objects(&[done], true, &output, self.no_headers)?)?;
        }
        Ok(is_wrong)
    }

    fn print(&self, findings: &[Value], done: &Value) -> Result<(), CliError> {
        if !findings.is_empty() {
            let header = ["FINDING", "SCOPE", "DOCUMENT", "AUTHOR", "PLACES", "POSITION", "MESSAGE"];
            let mut lines: Vec<Vec<String>> = findings.iter().map(line).collect();
            if !self.no_headers {
                lines.insert(0, header.map(str::to_owned).to_vec());
            }
            print::out(&align(&lines))?;
        }
        let count = |key: &str| done[key].as_u64().unwrap_or(0);
        crate::cli::output::note::note(&format!(
            "{}: {} events ({} void) in {} chains of {} scopes, {} signatures, {} statements of keys, {} documents: {}",
            done["node"].as_str().unwrap_or_default(),
            count("events"),
            count("void"),
            count("chains"),
            count("scopes"),
            count("signatures"),
            count("statements"),
            count("documents"),
            match count("findings") {
                0 => "nothing is wrong.".to_owned(),
                total => format!("{total} findings, {} of them shown.", findings.len()),
            }
        ));
        if count("documentsLeft") > 0 {
            crate::cli::output::note::note(&format!(
                "{} documents were not compared: events are missing, or they changed all the time.",
                count("documentsLeft")
            ));
        }
        Ok(())
    }
}

fn progress(object: &Value) -> String {
    let count = |key: &str| object[key].as_u64().unwrap_or(0);
    format!(
        "{} of {} scopes, {} events, {} documents, {} findings ...",
        count("scopes"),
        count("scopesTotal"),
        count("events"),
        count("documents"),
        count("findings")
    )
}

fn line(finding: &Value) -> Vec<String> {
    let text = |key: &str| finding[key].as_str().unwrap_or("-").to_owned();
    let number = |key: &str| finding[key].as_u64().map(|number| number.to_string());
    let places = match (number("from"), number("to")) {
        (Some(from), Some(to)) if from != to => format!("{from}-{to}"),
        (Some(from), _) => from,
        (None, _) => "-".to_owned(),
    };
    let position = number("position").unwrap_or_else(|| "-".to_owned());
    vec![text("kind"), text("scope"), text("document"), text("author"), places, position, text("message")]
}
