//! `auth` shows the caller's identity and rights at a node.

use clap::{Args, Subcommand};
use driftless_model::v1::access::WhoamiRequest;
use driftless_model::v1::can_i::CanIRequest;

use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::CliResourceType;
use crate::cli::failure::CliError;
use crate::cli::output::{OutputFormat, print, render_objects};

/// Show your identity and permissions at the node
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless auth whoami
  driftless auth can-i create profiles
  driftless auth can-i delete override/store-17.local
  driftless auth can-i post /v1/tokens")]
pub enum Auth {
    /// Show the user name and roles of your credentials, and whether they may write at this node
    #[command(after_help = "\
Examples:
  driftless auth whoami
  driftless auth whoami --kubeconfig mia.kubeconfig -o json")]
    Whoami(Whoami),
    /// Check whether an action is allowed
    ///
    /// The command prints yes and exits with 0, or prints no with the reason and exits with 1.
    #[command(after_help = "\
Examples:
  driftless auth can-i create profiles -n acme
  driftless auth can-i delete override/store-17.local
  driftless auth can-i post /v1/tokens --quiet")]
    CanI(CanI),
}

/// Arguments of `whoami`.
#[derive(Debug, Args)]
pub struct Whoami {
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
}

/// Arguments of `can-i`.
#[derive(Debug, Args)]
pub struct CanI {
    /// get, list, watch, create, update, patch or delete; for an API path, its method
    pub verb: String,
    /// KIND, KIND/NAME or KIND NAME, or an API path; without a name, any resource of the kind counts
    #[arg(required = true, num_args = 1..=2)]
    pub names: Vec<String>,
    /// Print nothing, and return only the exit code
    #[arg(long, short)]
    pub quiet: bool,
}

impl Auth {
    /// Runs the command and returns its exit code.
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<u8, CliError> {
        match self {
            Self::Whoami(whoami) => whoami.run(session).await.map(|()| 0),
            Self::CanI(can_i) => can_i.run(session).await,
        }
    }
}

impl Whoami {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let caller = session.call(&WhoamiRequest).await?;
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[caller.json], true, &output, false)?);
        }
        let roles = caller.roles.join(", ");
        let may_write = if caller.may_write {
            "yes".to_owned()
        } else {
            format!("no: {}", caller.why.as_deref().unwrap_or("-"))
        };
        print::out(&format!(
            "Name:       {}\nRoles:      {roles}\nMay write:  {may_write}\nNode:       {}\nFleet:      {}\n",
            caller.name, caller.node, caller.fleet
        ))
    }
}

impl CanI {
    async fn run(self, session: &CliSession) -> Result<u8, CliError> {
        let request = match self.names.as_slice() {
            [path] if path.starts_with('/') => {
                CanIRequest::Path { verb: self.verb.clone(), path: path.clone() }
            }
            names => self.of_resource(names, session)?,
        };
        let status = session.call(&request).await?.body.status;
        let allowed = status
            .allowed
            .ok_or_else(|| CliError::unexpected_response("an access review", "it has no status.allowed"))?;
        if !self.quiet {
            print::out(&match (allowed, status.reason.as_str()) {
                (true, _) => "yes\n".to_owned(),
                (false, "") => "no\n".to_owned(),
                (false, why) => format!("no - {why}\n"),
            })?;
        }
        Ok(u8::from(!allowed))
    }

    fn of_resource(&self, names: &[String], session: &CliSession) -> Result<CanIRequest, CliError> {
        let (kind, name) = match names {
            [named] => named.split_once('/').unwrap_or((named, "")),
            [kind, name] => (kind.as_str(), name.as_str()),
            _ => return Err(CliError::Usage("name a kind, as in `sites` or `site/store-17`".to_owned())),
        };
        let resource = CliResourceType::parse(kind)?;
        Ok(CanIRequest::Resource {
            verb: self.verb.clone(),
            group: resource.group().to_owned(),
            resource: resource.plural.to_owned(),
            namespace: if resource.namespaced { session.namespace.clone() } else { String::new() },
            name: name.to_owned(),
        })
    }
}
