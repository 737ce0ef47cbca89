//! `create` and `replace` send manifests as they are, without merging.

use clap::Args;

use crate::cli::arguments::{Intent, Limit, ManifestFiles};
use crate::cli::client::context::CliSession;
use crate::cli::failure::CliError;
use crate::cli::manifest::{read, send_manifests};

/// Create resources from manifests
///
/// The command fails for resources that already exist.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless create -f site.yaml
  driftless create -f override.yaml --reason 'INC-42 second till'")]
pub struct CreateCommand {
    /// Manifest files to read.
    #[command(flatten)]
    pub files: ManifestFiles,
    /// The `--reason` and `--dry-run` options.
    #[command(flatten)]
    pub intent: Intent,
    /// Limit on the number of affected sites.
    #[command(flatten)]
    pub limit: Limit,
}

impl CreateCommand {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let manifests = read(&self.files, &session.namespace)?;
        send_manifests(&manifests, &self.limit, async |manifest| {
            session.post(&self.limit.on(self.intent.on(manifest.collection())), &manifest.value).await?;
            Ok(format!("{} created{}", manifest.display_name(), self.intent.suffix()))
        })
        .await
    }
}

/// Replace whole resources with manifests
///
/// A manifest with metadata.resourceVersion replaces only that version. The node refuses if the resource has changed
/// since.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless get profile/store-base -o yaml > profile.yaml
  driftless replace -f profile.yaml")]
pub struct Replace {
    /// Manifest files to read.
    #[command(flatten)]
    pub files: ManifestFiles,
    /// The `--reason` and `--dry-run` options.
    #[command(flatten)]
    pub intent: Intent,
    /// Limit on the number of affected sites.
    #[command(flatten)]
    pub limit: Limit,
}

impl Replace {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let manifests = read(&self.files, &session.namespace)?;
        send_manifests(&manifests, &self.limit, async |manifest| {
            session.put(&self.limit.on(self.intent.on(manifest.path())), &manifest.value).await?;
            Ok(format!("{} replaced{}", manifest.display_name(), self.intent.suffix()))
        })
        .await
    }
}
