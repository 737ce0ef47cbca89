//! `token` manages join tokens and access tokens, which hubs mint.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use driftless_fleet::clock::now_ms;
use driftless_format::text;
use driftless_format::time::{human_duration, parse_duration, rfc3339};
use driftless_model::request::{ApiRequest as _, Decoded};
use driftless_model::v1::status::FleetRole;
use driftless_model::v1::tokens::{
    AccessTokenRequest, CreateTokenRequest, CreatedToken, JoinTokenGrant, JoinTokenRequest,
    RevokeTokenRequest, TokenList, TokenListRequest, TokenSummary,
};

use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::output::table::align;
use crate::cli::output::{OutputFormat, print, render_objects};

/// The roles with which nodes join.
const EDGE: &str = "edge";
const HUB: &str = "hub";

/// Create, list and revoke join tokens and access tokens
///
/// A join token lets a node join the fleet. An access token, created with --user, lets a service account call the API
/// of any node by sending `Authorization: Bearer TOKEN` instead of a client certificate.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless token create --role edge --site store-17 > token
  driftless token create --role edge --sites sites.txt -o tokens/
  driftless token create --role edge --new-sites 'store-*' --uses 20 --ttl 24h
  driftless token create --role hub --region us
  driftless token create --user ci --role operator@acme --ttl 30d > ci.token
  driftless token create --user boss --role admin --at hubs > boss.token
  driftless kubeconfig --token @ci.token > ci.kubeconfig
  driftless token list
  driftless token revoke 0123456789abcdef0123456789abcdef
  driftless token revoke @ci.token")]
pub enum Token {
    /// Create a token and print only the token on standard output
    #[command(after_help = "\
Examples:
  driftless token create --role edge --site store-17 --label class=store > token
  driftless token create --role edge --sites sites.txt -o tokens/ --ttl 7d
  driftless token create --role edge --new-sites 'store-*' --uses 20 --ttl 24h
  driftless token create --role hub --region us > token
  driftless token create --user ci --role operator@acme --ttl 30d > ci.token
  driftless token create --user till --role operator@acme --at edges > till.token")]
    Create(Box<Create>),
    /// List the tokens that this hub issued, without their secrets
    #[command(after_help = "\
Examples:
  driftless token list
  driftless token list -o yaml")]
    List(TokenListArgs),
    /// Revoke a token; nodes that joined with it stay enrolled, and API calls with it are rejected
    #[command(after_help = "\
Examples:
  driftless token revoke 0123456789abcdef0123456789abcdef
  driftless token revoke @ci.token")]
    Revoke {
        /// The token's id, as `token list` shows it; for an access token of another hub, @FILE with the token
        #[arg(value_name = "ID|@FILE")]
        id: String,
    },
}

/// Arguments of `token create`.
#[derive(Debug, Args)]
pub struct Create {
    /// Role of the joining node (edge or hub) or, with --user, of the service account
    ///
    /// A service account's role is viewer, operator or admin, or ROLE@NAMESPACE, and the option may be repeated.
    #[arg(long = "role", value_name = "ROLE", required = true)]
    pub roles: Vec<String>,
    /// Create an access token for this service account
    #[arg(long, value_name = "NAME", conflicts_with_all = ["site", "sites", "new_sites", "region", "labels", "uses"])]
    pub user: Option<String>,
    /// The site of the edge, new or existing
    #[arg(long, value_name = "NAME", conflicts_with_all = ["sites", "new_sites"])]
    pub site: Option<String>,
    /// File with one site name per line; writes a token for each to DIR/SITE.token
    #[arg(long, value_name = "FILE", requires = "directory", conflicts_with = "new_sites")]
    pub sites: Option<String>,
    /// The directory for the tokens of --sites
    #[arg(long = "output-dir", short = 'o', value_name = "DIR", requires = "sites")]
    pub directory: Option<PathBuf>,
    /// Name pattern for sites that do not exist yet; * matches one or more characters
    #[arg(long, value_name = "PATTERN")]
    pub new_sites: Option<String>,
    /// The number of nodes that may join with the token
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub uses: u32,
    /// Lifetime of the token; for an access token at most a year [default: 1h, or 30d with --user]
    #[arg(long, value_name = "TIME")]
    pub ttl: Option<String>,
    /// With --user, restrict the token to hubs or to edges [default: valid at all nodes]
    #[arg(long, value_name = "hubs|edges", requires = "user", value_parser = ["hubs", "edges"])]
    pub at: Option<String>,
    /// Region of the new node [default: the hub's region]
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,
    /// Label to set on the site at the first join, such as class=store; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
}

/// Arguments of `token list`.
#[derive(Debug, Args)]
pub struct TokenListArgs {
    /// json or yaml
    #[arg(long, short, value_name = "FORM")]
    pub output: Option<String>,
    /// Print no header line
    #[arg(long)]
    pub no_headers: bool,
}

impl Token {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        match self {
            Self::Create(create) => create.run(session).await,
            Self::List(list) => list.run(session).await,
            Self::Revoke { id } => {
                let revoked = session.call(&RevokeTokenRequest { id_or_token: from_file(&id)? }).await?;
                print::out(&format!("token {} revoked\n", revoked.id))
            }
        }
    }
}

impl Create {
    /// Returns the arguments that create an edge join token for an existing site.
    pub(in crate::cli::commands) fn of_site(site: String, uses: u32, ttl: String) -> Self {
        Self {
            roles: vec![EDGE.to_owned()],
            user: None,
            site: Some(site),
            sites: None,
            directory: None,
            new_sites: None,
            uses,
            ttl: Some(ttl),
            at: None,
            region: None,
            labels: vec![],
        }
    }

    pub(in crate::cli::commands) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let mut request = self.request(&session.namespace)?;
        let Some(sites) = &self.sites else {
            let created = session.call(&request).await?;
            warn(&created);
            let id = &created.id;
            crate::cli::output::note::note(&format!("token {id}, valid until {}", expires(created.expires)));
            if self.user.is_some() && self.at.is_none() && self.roles.iter().any(|role| role == "admin") {
                crate::cli::output::note::note(
                    "Every node accepts this token, and a tampered edge that gets it could use it. With --at hubs, only hubs accept it.",
                );
            }
            return print::out(&format!("{}\n", text_of(&created)?));
        };
        let directory = self.directory.as_deref().expect("clap asks for it together with --sites");
        std::fs::create_dir_all(directory)
            .map_err(|source| CliError::io("create", directory.display().to_string(), source))?;
        let names = site_names(sites)?;
        for site in &names {
            if let CreateTokenRequest::Join(join) = &mut request {
                join.site = Some(site.clone());
            }
            let created = session.call(&request).await?;
            warn(&created);
            let path = directory.join(format!("{site}.token"));
            write_private(&path, &format!("{}\n", text_of(&created)?))?;
        }
        crate::cli::output::note::note(&format!("{} tokens in {}", names.len(), directory.display()));
        Ok(())
    }

    /// Validates the arguments, and returns the request that they describe.
    pub(in crate::cli::commands) fn request(&self, namespace: &str) -> Result<CreateTokenRequest, CliError> {
        let no_duration =
            |ttl: &String| CliError::Usage(format!("--ttl: {ttl:?} is not a duration such as 1h"));
        let parse = |ttl: &String| parse_duration(ttl).ok_or_else(|| no_duration(ttl));
        let ttl_seconds = self.ttl.as_ref().map(parse).transpose()?.map(|ttl_ms| ttl_ms / 1_000);
        if let Some(user) = &self.user {
            let (user, roles, at) = (user.clone(), self.roles.clone(), self.at.clone());
            return Ok(CreateTokenRequest::Access(AccessTokenRequest { user, roles, ttl_seconds, at }));
        }
        let names_site = self.site.is_some() || self.sites.is_some() || self.new_sites.is_some();
        let role = match self.roles.as_slice() {
            [role] if role == EDGE || role == HUB => role,
            _ => {
                let why = "--role must be edge or hub; for a service account that calls the API, use --user";
                return Err(CliError::Usage(why.to_owned()));
            }
        };
        match (role == EDGE, names_site) {
            (true, false) => {
                return Err(CliError::Usage(
                    "which site may join? --site, --sites or --new-sites".to_owned(),
                ));
            }
            (false, true) => {
                return Err(CliError::Usage("a hub belongs to no site; leave the site out".to_owned()));
            }
            _ => {}
        }
        let mut labels = BTreeMap::new();
        for label in &self.labels {
            match label.split_once('=') {
                Some((key, value)) if !key.is_empty() => labels.insert(key.to_owned(), value.to_owned()),
                _ => return Err(CliError::Usage(format!("--label: {label:?} is not KEY=VALUE"))),
            };
        }
        Ok(CreateTokenRequest::Join(JoinTokenRequest {
            role: FleetRole::from(role.as_str()),
            site: self.site.clone(),
            new_sites: self.new_sites.clone(),
            namespace: (role == EDGE).then(|| namespace.to_owned()),
            region: self.region.clone(),
            labels: (role == EDGE).then_some(labels),
            uses: Some(self.uses),
            ttl_seconds,
        }))
    }
}

fn warn(created: &CreatedToken) {
    if let Some(warning) = &created.warning {
        crate::cli::output::note::note(&format!("Warning: {warning}"));
    }
}

/// Returns the text itself, or the file's content for `@FILE`.
pub(in crate::cli::commands) fn from_file(text: &str) -> Result<String, CliError> {
    let Some(file) = text.strip_prefix('@') else { return Ok(text.to_owned()) };
    let read = text::read_file(file).map_err(|source| CliError::io("read", file, source))?;
    Ok(read.trim().to_owned())
}

pub(in crate::cli) fn text_of(created: &CreatedToken) -> Result<&str, CliError> {
    Some(created.token.as_str())
        .filter(|token| !token.is_empty())
        .ok_or_else(|| CliError::unexpected_response("token create", "it has no token"))
}

fn expires(unix_seconds: Option<u64>) -> String {
    unix_seconds
        .map_or_else(|| "an unknown time".to_owned(), |seconds| rfc3339(seconds.saturating_mul(1_000)))
}

/// Reads one site name a line. Empty lines and lines that start with # are skipped.
fn site_names(file: &str) -> Result<Vec<String>, CliError> {
    let text = match file {
        "-" => text::read(std::io::stdin()),
        file => text::read_file(file),
    };
    let text = text.map_err(|source| CliError::io("read", file, source))?;
    let names: Vec<String> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        // `driftless get sites -o name` and kubectl print the kind before each name.
        .map(|line| {
            ["site.driftless.dev/", "site/"].iter().find_map(|kind| line.strip_prefix(kind)).unwrap_or(line)
        })
        .map(str::to_owned)
        .collect();
    match names.iter().find(|name| name.contains(['/', '\\']) || name.starts_with('.')) {
        Some(name) => {
            Err(CliError::Refused(format!("{file}: {name:?} is not a valid site name. No token was minted.")))
        }
        None if names.is_empty() => Err(CliError::Refused(format!("{file} names no site"))),
        None => Ok(names),
    }
}

/// Writes a secret to a file that only its owner can read.
pub(in crate::cli::commands) fn write_private(path: &Path, text: &str) -> Result<(), CliError> {
    let failed = |source| CliError::io("write", path.display().to_string(), source);
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(path).map_err(failed)?;
    // The mode above applies only to a new file.
    #[cfg(unix)]
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600)).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(failed)
}

impl TokenListArgs {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let output = OutputFormat::parse(self.output.as_deref().unwrap_or_default());
        let output = output.map_err(|error| CliError::Usage(error.to_string()))?;
        let list: Decoded<TokenList> =
            session.get_fleet_or_namespace(TokenListRequest::default().path()).await?.into();
        if !output.wants_table() {
            return print::out_as(&output, &render_objects(&[list.json], true, &output, false)?);
        }
        let now = now_ms() / 1_000;
        let mut lines: Vec<Vec<String>> = list.tokens.iter().map(|token| line(token, now)).collect();
        if lines.is_empty() {
            crate::cli::output::note::note("No tokens were minted here.");
            return Ok(());
        }
        if !self.no_headers {
            lines.insert(
                0,
                ["ID", "ROLE", "FOR", "REGION", "USES-LEFT", "EXPIRES", "STATE"].map(str::to_owned).to_vec(),
            );
        }
        print::out(&align(&lines))
    }
}

fn line(token: &TokenSummary, now: u64) -> Vec<String> {
    let (spec, access) = (token.spec.as_ref(), token.access.as_ref());
    let (role, whom) = match (access, spec.and_then(JoinTokenGrant::edge)) {
        (Some(access), _) => (access.roles.join(","), format!("user/{}", access.user)),
        (None, Some(edge)) => {
            let pattern = || format!("{} (new)", edge.site.new.as_deref().unwrap_or("-"));
            let sites = edge.site.named.clone().unwrap_or_else(pattern);
            (EDGE.to_owned(), format!("{}/{sites}", edge.namespace))
        }
        (None, None) => (HUB.to_owned(), "-".to_owned()),
    };
    let expires = match spec.map(|spec| spec.expires).or(access.map(|access| access.expires)) {
        Some(at) if at > now => format!("in {}", human_duration((at - now).saturating_mul(1_000))),
        Some(at) => format!("{} ago", human_duration((now - at).saturating_mul(1_000))),
        None => "-".to_owned(),
    };
    let left = token.uses_left.map_or_else(|| "-".to_owned(), |left| left.to_string());
    let region = spec.map_or("-", |spec| &spec.region).to_owned();
    vec![token.id.clone(), role, whom, region, left, expires, token.state.to_string()]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser as _;
    use driftless_model::{decode, encode};
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::args::{Cli, CliCommand};

    fn request(arguments: &str) -> Result<Value, CliError> {
        let line = format!("driftless token create {arguments}");
        match Cli::try_parse_from(line.split(' ')).unwrap().command {
            CliCommand::Token(Token::Create(create)) => {
                create.request("acme").map(|request| encode(&request))
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_map_to_the_token_request() {
        assert_eq!(
            request("--role edge --site store-17 --ttl 2h --label class=store --region eu").unwrap(),
            json!({"role": "edge", "namespace": "acme", "site": "store-17", "labels": {"class": "store"},
                   "region": "eu", "uses": 1, "ttlSeconds": 7_200})
        );
        assert_eq!(request("--role hub").unwrap(), json!({"role": "hub", "uses": 1, "ttlSeconds": null}));
        assert_eq!(
            request("--user ci --role viewer --role operator@acme --ttl 30d").unwrap(),
            json!({"user": "ci", "roles": ["viewer", "operator@acme"], "ttlSeconds": 2_592_000})
        );
        for wrong in [
            "--role edge",
            "--role viewer",
            "--role edge --role hub",
            "--role hub --site a",
            "--role edge --site a --ttl soon",
            "--role edge --site a --label x",
        ] {
            assert!(matches!(request(wrong), Err(CliError::Usage(_))), "{wrong}");
        }
    }

    #[test]
    fn overwriting_a_readable_file_makes_it_private() {
        use std::os::unix::fs::PermissionsExt as _;

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store-17.token");
        std::fs::write(&path, "an older and longer token").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        write_private(&path, "secret").unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "secret");
    }

    #[test]
    fn token_rows_show_their_purpose() {
        let token = json!({"id": "ab", "state": "Usable", "usesLeft": 2, "spec": {
            "purpose": {"edge": {"namespace": "acme", "site": {"new": "store-*"}, "labels": {}}},
            "region": "eu", "expires": 1_060,
        }});
        assert_eq!(
            line(&decode(&token), 1_000),
            ["ab", "edge", "acme/store-* (new)", "eu", "2", "in 60s", "Usable"]
        );
        let access = json!({"user": "ci", "roles": ["viewer", "operator@acme"], "expires": 1_060});
        let token = json!({"id": "ab", "state": "Usable", "access": access});
        assert_eq!(
            line(&decode(&token), 1_000),
            ["ab", "viewer,operator@acme", "user/ci", "-", "-", "in 60s", "Usable"]
        );
    }
}
