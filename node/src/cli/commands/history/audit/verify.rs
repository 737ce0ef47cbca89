//! `audit verify` checks the events that a node stores for tampering.

use clap::Args;
use driftless_model::v1::audit_verify::{
    AuditVerifyFailure, AuditVerifyFinding, AuditVerifyLine, AuditVerifyLineType, AuditVerifyRequest,
    AuditVerifyTotals,
};
use driftless_model::{decode, encode};
use serde::Serialize;
use serde_json::{Map, Value};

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

The check changes nothing, and the node keeps serving. A later scrub replaces damaged records with copies from \
peers. AUTHOR is the author that the record names, not whoever tampered with it.")]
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

/// The output of `-o json`: the totals and the findings, each as the node sent it.
#[derive(Serialize)]
struct AuditVerifyOutput<'a> {
    #[serde(flatten)]
    totals: Option<&'a Map<String, Value>>,
    found: &'a [Value],
}

impl AuditVerify {
    /// Runs the check, and returns whether it has findings.
    pub(super) async fn run(self, session: &CliSession) -> Result<bool, CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let path = AuditVerifyRequest { prefix: self.prefix.clone().unwrap_or_default() }.path();
        let mut lines = session.client.lines(ClientRequest::get(path.as_str())).await?;
        let mut findings = vec![];
        let mut events = None;
        let done = loop {
            let Some(line) = lines.next().await? else {
                return Err(CliError::Refused("the node stopped before it had read everything".to_owned()));
            };
            let AuditVerifyLine { r#type, object, .. } = decode(&line);
            match r#type {
                AuditVerifyLineType::Finding => findings.push(object),
                AuditVerifyLineType::Done => break object,
                AuditVerifyLineType::Progress => {
                    // The first progress report precedes any reading.
                    let totals: AuditVerifyTotals = decode(&object);
                    if events.replace(totals.events).is_some_and(|before| before != totals.events) {
                        crate::cli::output::note::note(&progress(&totals));
                    }
                }
                _ => {
                    let failure: AuditVerifyFailure = decode(&object);
                    let message = failure.message.as_deref().unwrap_or("no reason given");
                    return Err(CliError::Refused(format!("the verification failed at the node: {message}")));
                }
            }
        };
        let totals: AuditVerifyTotals = decode(&done);
        if output.wants_table() {
            self.print(&findings.iter().map(decode).collect::<Vec<_>>(), &totals)?;
        } else {
            let result = encode(&AuditVerifyOutput { totals: done.as_object(), found: &findings });
            print::out_as(&output, &render_objects(&[result], true, &output, self.no_headers)?)?;
        }
        Ok(totals.findings != Some(0))
    }

    fn print(&self, findings: &[AuditVerifyFinding], totals: &AuditVerifyTotals) -> Result<(), CliError> {
        if !findings.is_empty() {
            let header = ["FINDING", "SCOPE", "DOCUMENT", "AUTHOR", "PLACES", "POSITION", "MESSAGE"];
            let mut lines: Vec<Vec<String>> = findings.iter().map(line).collect();
            if !self.no_headers {
                lines.insert(0, header.map(str::to_owned).to_vec());
            }
            print::out(&align(&lines))?;
        }
        crate::cli::output::note::note(&format!(
            "{}: {} events ({} void) in {} chains of {} scopes, {} signatures, {} statements of keys, {} documents: {}",
            totals.node,
            totals.events,
            totals.void,
            totals.chains,
            totals.scopes,
            totals.signatures,
            totals.statements,
            totals.documents,
            match totals.findings.unwrap_or(0) {
                0 => "nothing is wrong.".to_owned(),
                total => format!("{total} findings, {} of them shown.", findings.len()),
            }
        ));
        if totals.documents_left > 0 {
            crate::cli::output::note::note(&format!(
                "{} documents were not compared: events are missing, or they kept changing.",
                totals.documents_left
            ));
        }
        Ok(())
    }
}

fn progress(totals: &AuditVerifyTotals) -> String {
    format!(
        "{} of {} scopes, {} events, {} documents, {} findings ...",
        totals.scopes,
        totals.scopes_total,
        totals.events,
        totals.documents,
        totals.findings.unwrap_or(0)
    )
}

fn line(finding: &AuditVerifyFinding) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let sequence_numbers = finding.from.map(|from| match finding.to {
        Some(to) if from != to => format!("{from}-{to}"),
        _ => from.to_string(),
    });
    vec![
        finding.kind.clone(),
        finding.scope.clone(),
        or_dash(finding.document.clone()),
        or_dash(finding.author.clone()),
        or_dash(sequence_numbers),
        or_dash(finding.position.map(|position| position.to_string())),
        finding.message.clone(),
    ]
}
