//! Kubernetes write options: field manager, field validation, dry run and force.

use axum::http::{HeaderMap, Uri, header};
use driftless_control::error::{StatusCause, StatusError};
use driftless_control::write::FieldValidation;
use driftless_model::meta::DeleteOptions;
use serde::Deserialize;

use crate::http::request::{self, is_true};

/// Maximum length of a field manager's name, in bytes.
const MANAGER_BYTES_MAX: usize = 128;

/// Unvalidated Kubernetes write options from the query string.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawWriteOptions {
    dry_run: Option<String>,
    field_manager: String,
    field_validation: String,
    force: Option<String>,
    propagation_policy: Option<String>,
}

/// Validated options of a write.
#[derive(Debug, Clone)]
pub(super) struct WriteOptions {
    /// Name of the client's field manager.
    pub(super) manager: String,
    pub(super) field_validation: FieldValidation,
    /// Whether a server-side apply takes over fields that other managers own.
    pub(super) is_forced: bool,
}

impl WriteOptions {
    /// Parses and validates the options of a request. `kind` is their Kubernetes type, such as `PatchOptions`.
    pub(super) fn read(
        uri: &Uri,
        headers: &HeaderMap,
        kind: &str,
        is_apply: bool,
    ) -> Result<Self, StatusError> {
        let given: RawWriteOptions = request::query(uri)?;
        let mut causes = vec![];
        let mut refuse =
            |field: &str, message: String| causes.push(StatusCause { field: field.to_owned(), message });
        if let Some(dry_run) = given.dry_run.filter(|dry_run| dry_run != "All") {
            refuse("dryRun", format!("Unsupported value: {dry_run:?}: supported values: \"All\""));
        }
        if let Some(policy) = given.propagation_policy.filter(|policy| !is_policy(policy)) {
            refuse("propagationPolicy", format!("Unsupported value: {policy:?}"));
        }
        let field_validation = match given.field_validation.as_str() {
            "" => FieldValidation::Reject,
            "Strict" => FieldValidation::Strict,
            "Warn" => FieldValidation::Warn,
            "Ignore" => FieldValidation::Ignore,
            other => {
                let supported = "supported values: \"Ignore\", \"Strict\", \"Warn\"";
                refuse("fieldValidation", format!("Unsupported value: {other:?}: {supported}"));
                FieldValidation::Reject
            }
        };
        let manager = given.field_manager;
        if manager.len() > MANAGER_BYTES_MAX {
            refuse("fieldManager", format!("Too long: may not be more than {MANAGER_BYTES_MAX} bytes"));
        }
        if manager.chars().any(char::is_control) {
            refuse(
                "fieldManager",
                format!("Invalid value: {manager:?}: should only contain printable characters"),
            );
        }
        if is_apply && manager.is_empty() {
            refuse("fieldManager", "Required value: is required for apply patch".to_owned());
        }
        if !is_apply && given.force.is_some() && kind == "PatchOptions" {
            refuse("force", "Forbidden: may not be specified for non-apply patch".to_owned());
        }
        if !causes.is_empty() {
            return Err(StatusError::invalid_options(kind, causes));
        }
        let manager = if manager.is_empty() { program(headers) } else { manager };
        Ok(Self { manager, field_validation, is_forced: is_true(given.force.as_deref()) })
    }
}

/// Returns whether `text` is a valid Kubernetes `propagationPolicy`. All behave alike here, because deletions never
/// cascade.
fn is_policy(text: &str) -> bool {
    matches!(text, "Foreground" | "Background" | "Orphan")
}

/// Checks the options in the body of a deletion.
pub(super) fn check_deletion(options: &DeleteOptions) -> Result<(), StatusError> {
    match options.propagation_policy.as_deref() {
        Some(policy) if !is_policy(policy) => {
            let cause = StatusCause {
                field: "propagationPolicy".to_owned(),
                message: format!("Unsupported value: {policy:?}"),
            };
            Err(StatusError::invalid_options("DeleteOptions", vec![cause]))
        }
        _ => Ok(()),
    }
}

/// Returns the default field manager: the product name in the request's `User-Agent`.
fn program(headers: &HeaderMap) -> String {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let name = agent.split('/').next().unwrap_or_default();
    let name: String = name.chars().take(MANAGER_BYTES_MAX).collect();
    if name.is_empty() { "unknown".to_owned() } else { name }
}
