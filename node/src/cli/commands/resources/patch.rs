//! `patch` sends a merge patch or JSON patch to the node as given.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use driftless_core::name::Kind;
use driftless_format::yaml;
use driftless_model::meta::{MetadataField, RawResource};
use serde_json::Value;

use crate::cli::arguments::{Intent, Limit};
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names;
use crate::cli::failure::CliError;
use crate::cli::output::print;

/// Change fields of a resource
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless patch profile/store-base -p '{\"spec\": {\"values\": {\"pos\": {\"replicas\": 3}}}}'
  driftless patch profile/base --type json -p '[{\"op\": \"remove\", \"path\": \"/spec/values/pos\"}]'")]
pub struct PatchCommand {
    /// KIND/NAME or KIND NAME
    #[arg(required = true, num_args = 1..=2)]
    pub names: Vec<String>,
    /// Patch format. merge: an object in which null removes a field (RFC 7396); json: a list of operations (RFC 6902)
    #[arg(long = "type", value_enum, default_value = "merge")]
    pub kind: PatchType,
    /// The patch, as JSON or YAML
    #[arg(long, short, required_unless_present = "patch_file", conflicts_with = "patch_file")]
    pub patch: Option<String>,
    /// Read the patch from this file
    #[arg(long, value_name = "FILE")]
    pub patch_file: Option<PathBuf>,
    /// The `--reason` and `--dry-run` options.
    #[command(flatten)]
    pub intent: Intent,
    /// Limit on the number of affected sites.
    #[command(flatten)]
    pub limit: Limit,
}

/// The format of a patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PatchType {
    /// JSON Merge Patch (RFC 7396)
    Merge,
    /// JSON Patch (RFC 6902)
    Json,
}

impl PatchCommand {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let named = resource_names::parse_several(&self.names)?;
        let [(resource, name)] = named.as_slice() else {
            return Err(CliError::Usage("patch takes exactly one resource".to_owned()));
        };
        let patch = self.read()?;
        let path = resource.path(Some(&session.namespace), Some(name));
        let before = session.get(&path).await?;
        let path = self.limit.on(self.intent.on(path));
        let after = match self.kind {
            PatchType::Merge => session.merge_patch(&path, &patch).await?,
            PatchType::Json => session.json_patch(&path, &patch).await?,
        };
        let verb = if is_unchanged(&before, &after) { "patched (no change)" } else { "patched" };
        print::out(&format!("{} {verb}{}\n", resource.reported(name), self.intent.suffix()))
    }

    fn read(&self) -> Result<Value, CliError> {
        let (name, text) = match (&self.patch, &self.patch_file) {
            (Some(text), _) => ("--patch".to_owned(), text.clone()),
            (None, Some(file)) => {
                let shown = file.display().to_string();
                let text = driftless_format::text::read_file(file);
                (shown.clone(), text.map_err(|source| CliError::io("read", shown, source))?)
            }
            (None, None) => return Err(CliError::Usage("--patch or --patch-file is needed".to_owned())),
        };
        let mut documents = yaml::parse(&name, text.as_bytes())?;
        let expected = match self.kind {
            PatchType::Merge => "an object, as in {\"spec\": {\"priority\": 100}}",
            PatchType::Json => "a list of operations, as in [{\"op\": \"remove\", \"path\": \"/spec/x\"}]",
        };
        match (documents.len(), documents.pop().map(|document| document.value), self.kind) {
            (1, Some(value @ Value::Object(_)), PatchType::Merge) => Ok(value),
            (1, Some(value @ Value::Array(_)), PatchType::Json) => Ok(value),
            _ => Err(CliError::Usage(format!("{name}: a patch of this type is {expected}"))),
        }
    }
}

/// Returns whether two states of a resource agree in everything that a patch can write.
///
/// The `resourceVersion` cannot tell, because a dry run keeps it and a change of a computed status advances it.
fn is_unchanged(before: &Value, after: &Value) -> bool {
    let (before, after) = (RawResource::new(before), RawResource::new(after));
    let kind = after.kind().and_then(|kind| kind.parse().ok());
    let is_status_written = matches!(kind, Some(Kind::SiteStatus | Kind::Machine | Kind::DriftReport));
    let metadata = [
        MetadataField::Labels,
        MetadataField::Annotations,
        MetadataField::Finalizers,
        MetadataField::OwnerReferences,
        MetadataField::GenerateName,
    ];
    before.spec() == after.spec()
        && metadata.into_iter().all(|field| before.metadata().value(field) == after.metadata().value(field))
        && (!is_status_written || before.status() == after.status())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_counts_as_a_change_only_if_clients_write_it() {
        let resource = |kind: &str, phase: &str| json!({"kind": kind, "status": {"phase": phase}});
        assert!(!is_unchanged(&resource("Machine", "Running"), &resource("Machine", "Failed")));
        assert!(is_unchanged(&resource("Machine", "Running"), &resource("Machine", "Running")));
        assert!(is_unchanged(&resource("Site", "Fresh"), &resource("Site", "Stale")));
    }

    #[test]
    fn removing_a_finalizer_counts_as_a_change() {
        let before = json!({"kind": "App", "metadata": {"finalizers": ["example.com/cleanup"]}});
        assert!(!is_unchanged(&before, &json!({"kind": "App", "metadata": {}})));
    }
}
