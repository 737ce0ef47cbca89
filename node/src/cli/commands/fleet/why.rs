//! `why` explains the origin of a value, and `why-not` explains why a profile does not apply.

mod text;

use clap::Args;
use driftless_core::name::Kind;
use driftless_model::request::ApiRequest;
use driftless_model::v1::why::{WhyNotRequest, WhyRequest};

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::parse_of_kind;
use crate::cli::failure::CliError;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Show where a value of a site's configuration comes from
///
/// The output names the value's layer, resource, revision and author, and the values that it overrides.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless why site/store-17 pos.replicas
  driftless why site/store-17 'labels[\"a.b/c\"]' -o json
  driftless why site/store-17 pos.replicas --at 2026-11-25T14:00:00Z

--at reconstructs the past state from the events that this node stores, using their authors' timestamps.")]
pub struct Why {
    /// site/NAME
    pub site: String,
    /// A path of the site's values, as in pos.replicas
    pub path: String,
    /// Explain the value at a past point: a time, a duration before now, or an event
    #[arg(long, value_name = "TIME|AGO|EVENT")]
    pub at: Option<String>,
    /// yaml, json or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

/// Show why a profile does not apply to a site
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless why-not site/depot-3 profile/store-base
  driftless why-not site/depot-3 profile/store-base --at 2h

The site and the profile may be given in either order. If neither name has a kind, the first is the profile.")]
pub struct WhyNot {
    /// site/NAME
    pub site: String,
    /// profile/NAME
    pub profile: String,
    /// Explain the state at that time: a time, a duration before now, or an event
    #[arg(long, value_name = "TIME|AGO|EVENT")]
    pub at: Option<String>,
    /// yaml, json or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

impl Why {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let site = parse_of_kind(&self.site, Kind::Site)?;
        let request =
            WhyRequest { site, namespace: Some(session.namespace.clone()), path: self.path, at: self.at };
        show(session, &request, self.output.as_deref(), text::why).await
    }
}

impl WhyNot {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let parse = |site, profile| {
            Ok::<_, CliError>((parse_of_kind(site, Kind::Site)?, parse_of_kind(profile, Kind::Profile)?))
        };
        let (site, profile) =
            parse(&self.profile, &self.site).or_else(|_| parse(&self.site, &self.profile))?;
        let request =
            WhyNotRequest { site, namespace: Some(session.namespace.clone()), profile, at: self.at };
        show(session, &request, self.output.as_deref(), text::why_not).await
    }
}

async fn show<R: ApiRequest>(
    session: &CliSession,
    request: &R,
    output: Option<&str>,
    as_text: fn(&R::Response) -> String,
) -> Result<(), CliError> {
    let output = OutputFormat::parse(output.unwrap_or_default())
        .map_err(|error| CliError::Usage(error.to_string()))?;
    let response = session.call(request).await?;
    match output {
        OutputFormat::Table | OutputFormat::Wide => print::out(&as_text(&response)),
        OutputFormat::Name => {
            Err(CliError::Usage("why does not support -o name; use yaml, json or jsonpath".to_owned()))
        }
        output => print::out_as(&output, &render_objects(&[response.json], true, &output, false)?),
    }
}
