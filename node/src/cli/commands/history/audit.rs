//! `audit` lists changes across resources, with author, sites, time and reason. It also verifies the events that a node
//! stores.

mod refused;
mod verify;

use clap::{Args, Subcommand};
use driftless_core::name::Kind;
use driftless_model::v1::audit::{AuditRecord, AuditRequest, AuditResponse, AuditedSites};

use super::changes::{change, effect};
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, ResourceArgument, parse_named, parse_of_kind};
use crate::cli::failure::CliError;
use crate::cli::output::short::short;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Search the changes of all resources, newest first
///
/// The output shows who changed what, on which sites, when and why.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  driftless audit --since 2h
  driftless audit --since 2026-11-25T08:00:00Z --until 2026-11-25T12:00:00Z -l class=store
  driftless audit profile/store-base --user mia
  driftless audit --site store-17 --reason INC-42 -o json
  driftless audit -A --effect void
  driftless audit overrides --effect denied
  driftless audit refused
  driftless audit verify

The node searches the events that it stores, using their authors' timestamps; an edge stores only those that \
concern its own site. Status reports of sites are omitted unless you pass --all or name their kind. SITES counts \
the sites that the change currently concerns. EFFECT is Effective, Void (the author was not authorised, or was \
revoked) or Denied (a profile enforces the path)."
)]
pub struct Audit {
    /// The subcommand, if any; without one, `audit` lists changes.
    #[command(subcommand)]
    pub question: Option<AuditSubcommand>,
    /// KIND, KIND/NAME or KIND NAME [default: all resources]
    #[arg(num_args = 0..=2)]
    pub names: Vec<String>,
    /// Only changes from then on: a time, a duration before now, or an event
    #[arg(long, value_name = "TIME|AGO|EVENT")]
    pub since: Option<String>,
    /// Only changes up to then
    #[arg(long, value_name = "TIME|AGO|EVENT")]
    pub until: Option<String>,
    /// Only changes by users and service accounts whose name contains this text
    #[arg(long, value_name = "TEXT")]
    pub user: Option<String>,
    /// Only changes whose reason contains this text
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Only changes that concern this site
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// Only changes that concern a site with these labels, as in class=store,country!=de
    #[arg(long, short = 'l', value_name = "LABELS")]
    pub selector: Option<String>,
    /// Only changes with this effect: effective, void (invalidated) or denied
    #[arg(long, value_name = "EFFECT", value_parser = ["effective", "void", "denied"])]
    pub effect: Option<String>,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
    /// Include the reports that sites write about themselves
    #[arg(long)]
    pub all: bool,
    /// Maximum number of changes to list, up to 1,000
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    pub limit: usize,
    /// Continue a previous listing from this token
    #[arg(long = "continue", value_name = "TOKEN")]
    pub continued: Option<String>,
    /// json, yaml or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

/// The subcommands of `audit`.
#[derive(Debug, Subcommand)]
pub enum AuditSubcommand {
    Refused(refused::AuditRefused),
    Verify(verify::AuditVerify),
}

impl Audit {
    /// Returns whether exit code 1 means findings. Errors then return 2.
    pub(in crate::cli) fn is_comparison(&self) -> bool {
        matches!(self.question, Some(AuditSubcommand::Verify(_)))
    }

    /// Runs the command. It returns true only if `verify` has findings.
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<bool, CliError> {
        match self.question {
            Some(AuditSubcommand::Verify(command)) => command.run(session).await,
            Some(AuditSubcommand::Refused(command)) => command.run(session).await.map(|()| false),
            None => self.show(session).await.map(|()| false),
        }
    }

    async fn show(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let response = session.call(&self.request(session)?).await?;
        if !output.wants_table() {
            return print::out_as(
                &output,
                &render_objects(&[response.json], true, &output, self.no_headers)?,
            );
        }
        let lines = lines(&response, self.all_namespaces);
        if lines.len() == 1 {
            crate::cli::output::note::note("No changes.");
            return Ok(());
        }
        print::out(&align(if self.no_headers { &lines[1..] } else { &lines }))?;
        if let Some(token) = &response.continue_token {
            crate::cli::output::note::note(&format!("There are older ones: --continue {token}"));
        }
        Ok(())
    }

    fn request(&self, session: &CliSession) -> Result<AuditRequest, CliError> {
        let (kind, name) = self.about()?;
        let site = self.site.as_deref().map(|site| parse_of_kind(site, Kind::Site)).transpose()?;
        Ok(AuditRequest {
            namespace: (!self.all_namespaces).then(|| session.namespace.clone()),
            kind: kind.map(|kind| kind.plural.to_owned()),
            name,
            site,
            label_selector: self.selector.clone().unwrap_or_default(),
            user: self.user.clone(),
            reason: self.reason.clone(),
            effect: self.effect.clone(),
            since: self.since.clone(),
            until: self.until.clone(),
            all: self.all.then(|| "true".to_owned()),
            limit: Some(self.limit),
            continue_token: self.continued.clone(),
        })
    }

    fn about(&self) -> Result<(Option<CliResourceType>, Option<String>), CliError> {
        if self.names.is_empty() {
            return Ok((None, None));
        }
        match parse_named(&self.names)?.as_slice() {
            [ResourceArgument::All(kind)] => Ok((Some(*kind), None)),
            [ResourceArgument::One(kind, name)] => Ok((Some(*kind), Some(name.clone()))),
            _ => Err(CliError::Usage("audit accepts one kind or one resource at a time".to_owned())),
        }
    }
}

/// Returns a header and a line for each change.
fn lines(response: &AuditResponse, with_namespace: bool) -> Vec<Vec<String>> {
    let header = ["TIME", "BY", "WHAT", "SITES", "EFFECT", "EVENT", "CHANGE", "REASON"].map(str::to_owned);
    let line = |item: &AuditRecord| {
        let what = format!("{}/{}", item.kind.to_lowercase(), item.name);
        let what = if with_namespace && !item.namespace.is_empty() {
            format!("{}:{what}", item.namespace)
        } else {
            what
        };
        let record = &item.change;
        vec![
            record.time.clone(),
            record.by.clone(),
            what,
            item.sites.as_ref().map_or_else(|| "-".to_owned(), sites),
            effect(record),
            short(&record.event),
            change(record),
            record.reason.clone(),
        ]
    };
    std::iter::once(header.to_vec()).chain(response.items.iter().map(line)).collect()
}

/// Returns the name of a single site, or the number of several.
fn sites(sites: &AuditedSites) -> String {
    match (sites.count, sites.names.first()) {
        (1, Some(name)) => name.clone(),
        (count, _) => count.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use driftless_model::decode;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_change_has_a_line_that_names_its_sites() {
        let item = |sites: Value| {
            json!({"time": "t", "by": "mia", "kind": "Profile", "namespace": "acme", "name": "base", "sites": sites,
                   "effect": "Denied", "event": "0123456789abcdef", "reason": "INC-42",
                   "operations": [{"op": "put", "path": "/spec/x", "value": 4}]})
        };
        let answer = json!({"items": [
            item(json!({"count": 1, "names": ["store-17"]})), item(json!({"count": 40, "names": ["a"]})), item(Value::Null),
        ]});
        let lines = lines(&decode(&answer), true);
        let expected =
            ["t", "mia", "acme:profile/base", "store-17", "Denied", "0123456789ab", "spec.x=4", "INC-42"];
        assert_eq!(lines[1], expected);
        assert_eq!((lines[2][3].as_str(), lines[3][3].as_str()), ("40", "-"));
    }
}
