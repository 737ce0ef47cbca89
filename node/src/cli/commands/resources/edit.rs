//! `edit` opens a resource in an editor.
//!
//! The command sends a merge patch with only the edited fields, so concurrent changes to other fields are preserved.
//!
//! If the result is invalid or the node rejects it, the editor reopens with the error at the top. Leaving that text
//! unchanged cancels the edit.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use driftless_format::yaml::{parse, to_yaml};
use driftless_model::meta::{MetadataField, RawResource, ResourceField};
use serde_json::Value;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use super::get::hide_managed_fields;
use crate::cli::arguments::{Intent, Limit};
use crate::cli::client::ClientError;
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_several};
use crate::cli::failure::CliError;
use crate::cli::manifest::{from_documents, three_way};
use crate::cli::output::print;

/// Maximum number of times that the editor is opened for one resource.
const ROUNDS_MAX: usize = 100;
const HINT: &str = "\
# Edit the resource below, then save it to send it. Lines that begin with # are left out. An unchanged or empty file
# changes nothing.
";

/// Edit a resource in an editor
///
/// The editor is taken from KUBE_EDITOR, then EDITOR, and defaults to vi.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  driftless edit profile/store-base
  driftless edit override store-17.replicas --reason 'INC-42 second till'")]
pub struct EditCommand {
    /// KIND/NAME… or KIND NAME…; edited one at a time
    #[arg(required = true)]
    pub names: Vec<String>,
    /// The `--reason` and `--dry-run` options.
    #[command(flatten)]
    pub intent: Intent,
    /// Limit on the number of affected sites.
    #[command(flatten)]
    pub limit: Limit,
}

impl EditCommand {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        // The terminal sends Ctrl-C to the editor and to this process. Only the editor should react.
        let interrupts = signal(SignalKind::interrupt());
        let _ignored = interrupts.map_err(|source| CliError::io("listen to", "Ctrl-C", source))?;
        for (resource, name) in parse_several(&self.names)? {
            if self.edit(session, resource, &name).await? {
                print::out(&format!("{} edited{}\n", resource.reported(&name), self.intent.suffix()))?
            } else {
                crate::cli::output::note::note("Edit cancelled, no changes made.")
            }
        }
        Ok(())
    }

    /// Edits one resource, and returns whether it was changed.
    async fn edit(
        &self,
        session: &CliSession,
        resource: CliResourceType,
        name: &str,
    ) -> Result<bool, CliError> {
        let path = resource.path(Some(&session.namespace), Some(name));
        let mut live = session.get(&path).await?;
        hide_managed_fields(&mut live);
        let file = EditFile::new(name)?;
        let mut offered = format!("{HINT}{}", to_yaml(&live));
        let mut refusal = None;
        for _ in 0..ROUNDS_MAX {
            let edited = file.edit(&offered).await?;
            if edited == offered || is_empty(&edited) {
                break;
            }
            let why = match parse_edited(&edited, &live) {
                Ok(wanted) => match three_way::difference(&live, &wanted) {
                    None => return Ok(false),
                    Some(patch) => {
                        match session.merge_patch(&self.limit.on(self.intent.on(path.clone())), &patch).await
                        {
                            Ok(_) => return Ok(true),
                            // Reopen the editor only after a rejection by the node. Editing cannot fix other errors.
                            Err(failure @ CliError::Client(ClientError::Refused(_))) => failure,
                            Err(failure) => return Err(file.keep_on_failure(failure)),
                        }
                    }
                },
                Err(failure) => failure,
            };
            offered = with_reason(&edited, &why);
            refusal = Some(why);
        }
        match refusal {
            None => Ok(false),
            Some(why) => Err(file.keep_on_failure(why)),
        }
    }
}

/// Parses the edited text into a resource, checking that its kind, name and namespace are unchanged.
fn parse_edited(edited: &str, live: &Value) -> Result<Value, CliError> {
    let live = RawResource::new(live);
    let namespace = live.metadata().namespace().unwrap_or_default();
    let manifests = from_documents(parse("edited", edited.as_bytes())?, namespace)?;
    let [manifest] = manifests.as_slice() else {
        return Err(CliError::Refused("the edited file must contain exactly one resource".to_owned()));
    };
    let edited = RawResource::new(&manifest.value);
    let immutable = |field: &dyn Display| {
        Err(CliError::Refused(format!("{field} cannot be changed; create another resource instead")))
    };
    if edited.kind() != live.kind() {
        return immutable(&ResourceField::Kind);
    }
    let mut identity = [MetadataField::Name, MetadataField::Namespace].into_iter();
    match identity.find(|field| edited.metadata().get(*field) != live.metadata().get(*field)) {
        Some(field) => immutable(&field),
        None => Ok(manifest.value.clone()),
    }
}

/// Returns the edited text with the error prepended as a comment, replacing any earlier header comment.
fn with_reason(edited: &str, why: &CliError) -> String {
    let message = why.report().unwrap_or_default();
    let reason: String = message.lines().map(|line| format!("# {line}\n")).collect();
    let body: String = lines_of_body(edited).map(|line| format!("{line}\n")).collect();
    format!("{HINT}#\n{reason}#\n{body}")
}

fn is_empty(edited: &str) -> bool {
    lines_of_body(edited).all(|line| line.trim().is_empty())
}

fn lines_of_body(text: &str) -> impl Iterator<Item = &str> {
    text.lines().skip_while(|line| line.starts_with('#'))
}

/// Temporary file that the editor opens. It is removed on drop, unless it holds edits that could not be saved.
struct EditFile {
    path: PathBuf,
    keep: std::cell::Cell<bool>,
}

impl EditFile {
    fn new(name: &str) -> Result<Self, CliError> {
        let path = std::env::temp_dir().join(format!("driftless-edit-{name}-{}.yaml", std::process::id()));
        // `create_new` fails on existing files and symlinks, which another user may have planted. The file is readable
        // only by its owner.
        let made = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        made.map_err(|source| CliError::io("create", path.display().to_string(), source))?;
        Ok(Self { path, keep: false.into() })
    }

    /// Writes `offered` to the file, runs the editor, and returns the saved text.
    async fn edit(&self, offered: &str) -> Result<String, CliError> {
        let shown = || self.path.display().to_string();
        let written = OpenOptions::new().write(true).truncate(true).open(&self.path);
        written
            .and_then(|mut file| file.write_all(offered.as_bytes()))
            .map_err(|source| CliError::io("write", shown(), source))?;
        open_editor(&self.path).await?;
        driftless_format::text::read_file(&self.path).map_err(|source| CliError::io("read", shown(), source))
    }

    /// Marks the file to be kept on drop, and returns `failure` with the file's path appended.
    fn keep_on_failure(&self, failure: CliError) -> CliError {
        self.keep.set(true);
        let message = failure.report().unwrap_or_default();
        CliError::Refused(format!(
            "{}\nNothing was changed. What you wrote is in {}",
            message.trim_start_matches("error: "),
            self.path.display()
        ))
    }
}

impl Drop for EditFile {
    fn drop(&mut self) {
        if !self.keep.get() {
            // Ignore errors: the system cleans up the temporary directory eventually.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

async fn open_editor(path: &Path) -> Result<(), CliError> {
    let named = |name: &str| std::env::var(name).ok().filter(|editor| !editor.trim().is_empty());
    let editor = named("KUBE_EDITOR").or_else(|| named("EDITOR")).unwrap_or_else(|| "vi".to_owned());
    // Run through the shell, because the editor variable may contain arguments.
    let status = Command::new("sh").arg("-c").arg(format!("{editor} \"$0\"")).arg(path).status().await;
    let status = status.map_err(|source| CliError::io("start", editor.clone(), source))?;
    if status.success() {
        Ok(())
    } else {
        Err(CliError::Refused(format!(
            "the editor {editor:?} ended with {status}; set KUBE_EDITOR or EDITOR to use another. Nothing \
             was changed"
        )))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn profile() -> Value {
        json!({
            "apiVersion": "driftless.dev/v1",
            "kind": "Profile",
            "metadata": {"name": "store-base", "namespace": "acme", "resourceVersion": "7"},
            "spec": {"priority": 200, "selector": {"matchAll": true}, "values": {"a": 1, "b": 2}},
        })
    }

    fn change(from: &str, to: &str) -> Result<Option<Value>, CliError> {
        let text = to_yaml(&profile());
        assert!(text.contains(from), "{text}");
        let wanted = parse_edited(&format!("{HINT}{}", text.replace(from, to)), &profile())?;
        Ok(three_way::difference(&profile(), &wanted))
    }

    #[test]
    fn patch_contains_only_edited_fields() {
        assert_eq!(change("a: 1", "a: 1").unwrap(), None);
        assert_eq!(change("a: 1", "a: 3").unwrap(), Some(json!({"spec": {"values": {"a": 3}}})));
        assert_eq!(change("    a: 1\n", "").unwrap(), Some(json!({"spec": {"values": {"a": null}}})));
    }

    #[test]
    fn edit_rejects_changed_identity_or_missing_resource() {
        for (from, to) in [
            ("name: store-base", "name: other"),
            ("namespace: acme", "namespace: other"),
            ("kind: Profile", "kind: Override"),
            ("spec:", "spec"),
            ("a: 1", "a: null"),
        ] {
            assert!(change(from, to).is_err(), "{to}");
        }
    }

    #[test]
    fn rejected_edit_reopens_with_only_the_latest_error() {
        let body = "kind: Profile\n# a comment of mine\nspec: {}\n";
        let first = with_reason(&format!("{HINT}{body}"), &CliError::Refused("no\nway".into()));
        let second = with_reason(&first, &CliError::Refused("still no".into()));
        assert_eq!(second, format!("{HINT}#\n# error: still no\n#\n{body}"));
        assert!(first.contains("# error: no\n# way\n"), "{first}");
        assert!(is_empty(HINT) && is_empty("\n \n") && !is_empty(body));
    }
}
