//! The kinds of `driftless.dev/v1`: the fields of each resource and their valid values.
//!
//! A node applies this validation to its clients' writes. It is pure and reads no clock. It never decides whether a
//! replicated event is accepted. Invalid input of any size or depth gives a list of errors that each name a field.

pub mod duration;
pub(crate) mod errors;
pub mod kinds;
pub mod names;
pub mod objects;
mod rollouts;
pub mod selector;
pub mod series;
pub mod shape;
pub mod specs;
mod unchanged;
mod unknown;
pub mod values;
pub(crate) mod variables;

use std::fmt;

use serde_json::Value;

use self::errors::{Errors, FieldPath};
use self::shape::FieldShape;
use self::values::{DEPTH_MAX, DOCUMENT_BYTES_MAX};

pub use kinds::{KindSchema, kinds};
pub use selector::{Selector, Unmatched};
pub use specs::{AppSpec, OverrideSpec, ProfileSpec, ReleaseSpec, SiteSpec};

#[doc(hidden)]
pub use crate::compat::schema::*;

/// The `apiVersion` of every kind.
pub const API_VERSION: &str = "driftless.dev/v1";

/// One error in a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// Dotted path, such as `spec.selector.matchExpressions[0].operator`. Empty for the whole resource.
    pub field: String,
    /// Description of the error and, if known, how to correct it.
    pub message: String,
}

impl FieldError {
    pub(crate) fn new(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self { field: field.into(), message: message.into() }
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => f.write_str(&self.message),
            field => write!(f, "{field}: {}", self.message),
        }
    }
}

impl std::error::Error for FieldError {}

/// Checks a resource of a kind under the name in its metadata.
///
/// Returns up to [`errors::ERRORS_MAX`] errors in the order of the document. `apiVersion`, `kind` and the
/// name may be absent, because the document's name implies them. If they are present, they must match. The
/// check tolerates `status` and the metadata that servers set. For the system's own kinds it checks only the
/// limits. Costs linear time in the size of the resource.
pub fn validate(kind: &str, resource: &Value) -> Result<(), Vec<FieldError>> {
    let name = resource.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
    validate_named(kind, name, resource)
}

/// Checks a resource as [`validate`] does, under the name of its document.
///
/// Some rules depend on the name: whether an override has a selector, and which app a release belongs to. An
/// empty name skips those rules.
pub fn validate_named(kind: &str, name: &str, resource: &Value) -> Result<(), Vec<FieldError>> {
    let entry = kinds::by_name(kind);
    if entry.is_none() && kind.parse::<crate::name::Kind>().is_err() {
        let hint = shape::did_you_mean(kind, kinds().iter().map(|kind| kind.kind));
        return Err(vec![FieldError::new("kind", format!("unknown kind {kind:?}{hint}"))]);
    }
    if values::depth_exceeds(resource, DEPTH_MAX) {
        return Err(vec![FieldError::new("", format!("nested deeper than {DEPTH_MAX} levels"))]);
    }
    let bytes = values::json_bytes(resource);
    if bytes > DOCUMENT_BYTES_MAX {
        let message = format!("{bytes} bytes; the limit of a document is {DOCUMENT_BYTES_MAX}");
        return Err(vec![FieldError::new("", message)]);
    }
    let Some(kind) = entry else { return Ok(()) };
    let mut errors = Errors::default();
    shape::check(resource, &FieldShape::Fields(kind.fields), FieldPath::Printed(""), &mut errors);
    check_identity(kind, name, resource, &mut errors);
    specs::check_cross_field_rules(kind.kind, name, resource, &mut errors);
    errors.into_result()
}

/// Checks a resource as [`validate_named`] does, as the result of a change of `before`.
///
/// The check refuses unknown fields that the change adds or modifies. It tolerates unknown fields that the
/// change leaves as a newer version wrote them.
pub fn validate_change(
    kind: &str,
    name: &str,
    before: Option<&Value>,
    resource: &Value,
) -> Result<(), Vec<FieldError>> {
    let checked = validate_named(kind, name, resource);
    match (checked, before, kinds::by_name(kind)) {
        (Err(errors), Some(before), Some(entry)) => {
            // The tolerance for unknown fields must not let a resource pass that is too deep or too large.
            if values::depth_exceeds(resource, DEPTH_MAX) || values::json_bytes(resource) > DOCUMENT_BYTES_MAX
            {
                return Err(errors);
            }
            validate_named(
                kind,
                name,
                &unchanged::without_unchanged(resource, before, &FieldShape::Fields(entry.fields)),
            )
        }
        (checked, ..) => checked,
    }
}

/// Checks the metadata of a resource alone.
pub fn validate_metadata(metadata: &Value) -> Result<(), Vec<FieldError>> {
    let mut errors = Errors::default();
    shape::check(metadata, &FieldShape::Fields(kinds::METADATA), FieldPath::Printed("metadata"), &mut errors);
    errors.into_result()
}

/// Removes the fields that a kind does not have, and returns their dotted paths.
///
/// It leaves unknown fields that are equal in `before`, because a newer version may have written them.
pub fn take_unknown(kind: &str, before: Option<&Value>, resource: &mut Value) -> Vec<String> {
    let mut taken = vec![];
    if let Some(entry) = kinds::by_name(kind) {
        let before = before.unwrap_or(&Value::Null);
        unknown::take(
            resource,
            before,
            &FieldShape::Fields(entry.fields),
            FieldPath::Printed(""),
            &mut taken,
        );
    }
    taken
}

/// Checks `apiVersion`, `kind` and the rule for the name.
fn check_identity(kind: &KindSchema, name: &str, resource: &Value, errors: &mut Errors) {
    let own_name = resource["metadata"]["name"].as_str();
    if let Some(found) = resource["apiVersion"].as_str().filter(|found| *found != API_VERSION) {
        errors.push("apiVersion", format!("{found:?} is not {API_VERSION}"));
    }
    if let Some(found) = resource["kind"].as_str().filter(|found| *found != kind.kind) {
        errors.push("kind", format!("{found:?} is not {}", kind.kind));
    }
    if own_name.is_some_and(|found| found != name) {
        errors.push("metadata.name", format!("is not {name:?}, the name of the document"));
    }
    let is_named = !name.is_empty() || own_name.is_some();
    if let (true, Err(reason)) = (is_named, (kind.name_rule)(name)) {
        errors.push("metadata.name", reason);
    }
}

#[cfg(test)]
mod tests;
