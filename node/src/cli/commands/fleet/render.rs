//! `render` prints a site's configuration in a format for another program.

use clap::{Args, ValueEnum as _};
use driftless_core::name::Kind;
use driftless_format::config::ConfigFormat;
use driftless_model::request::RequestPath;

use crate::cli::client::ClientRequest;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::parse_of_kind;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Print a site's configuration in a format for other tools
///
/// The formats are Helm values, a Kubernetes ConfigMap, YAML, JSON and KEY=value lines.
///
/// Every node prints equal bytes for equal configurations. The command prints nothing for a site that does not
/// resolve, or that no profile selects. Such a site keeps its active configuration.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless render site/store-17
  driftless render site/store-17 --format helm --path pos > values.yaml
  driftless render site/store-17 --format configmap --map-namespace shop | kubectl apply -f -
  driftless render site/store-17 --format configmap --key app.json
  driftless render site/store-17 --format env --active")]
pub struct RenderArgs {
    /// site/NAME
    pub site: String,
    /// The output format
    #[arg(long, value_enum, default_value_t = ConfigFormat::Yaml)]
    pub format: ConfigFormat,
    /// Print the active configuration instead of the desired one
    ///
    /// A hub looks it up in its history by the hash that the site reports, and fails if it cannot find it.
    #[arg(long)]
    pub active: bool,
    /// Print only the values below this path, as an application's chart expects them
    #[arg(long)]
    pub path: Option<String>,
    /// The ConfigMap's name [default: SITE-config]
    #[arg(long)]
    pub name: Option<String>,
    /// The ConfigMap's namespace in its cluster [default: none]
    #[arg(long, value_name = "NAME")]
    pub map_namespace: Option<String>,
    /// The ConfigMap's key; the extensions .json and .env select those formats [default: config.yaml]
    #[arg(long)]
    pub key: Option<String>,
}

impl RenderArgs {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let is_map = self.format == ConfigFormat::ConfigMap;
        if !is_map && (self.name.is_some() || self.map_namespace.is_some() || self.key.is_some()) {
            return Err(CliError::Usage(
                "--name, --map-namespace and --key are for --format configmap".to_owned(),
            ));
        }
        let site = parse_of_kind(&self.site, Kind::Site)?;
        let format = self.format.to_possible_value();
        let path = RequestPath::new("/v1/render")
            .with("site", &site)
            .with("namespace", &session.namespace)
            .with_some("format", format.as_ref().map(|format| format.get_name()))
            .with_some("active", self.active.then_some("true"))
            .with_some("path", self.path.as_deref())
            .with_some("name", self.name.as_deref())
            .with_some("mapNamespace", self.map_namespace.as_deref())
            .with_some("key", self.key.as_deref());
        print::exact(&session.client.text(ClientRequest::get(path.as_str())).await?)
    }
}
