//! Rules for metadata that clients write, as in Kubernetes.

use driftless_core::name::Document;
use driftless_core::schema::names::check_annotation_key;
use driftless_core::schema::validate_metadata;
use driftless_fleet::desired::goal::{ADOPT, DELETE_CLAIMS, RECREATE, check_permit};
use driftless_fleet::drift::{MODES, Rules};
use driftless_fleet::hubs::site_addresses::{self, ADDRESSES};
use driftless_fleet::hubs::site_limit::{LIMIT, PERMIT};
use driftless_fleet::window::{FETCH_WINDOW, TIME_ZONE, WINDOW, Windows, setting};
use serde_json::{Map, Value};

use super::causes;
use super::site_limits::MaxSites;
use crate::error::{StatusCause, StatusError, named};
use crate::metadata::is_reserved;

/// Maximum total size of all annotation keys and values, in bytes.
const ANNOTATION_BYTES_MAX: usize = 256 * 1024;
/// Metadata that is absent if it is empty.
const ABSENT_IF_EMPTY: [&str; 4] = ["annotations", "finalizers", "ownerReferences", "generateName"];

/// Removes metadata fields that are null, and those that count as absent when empty.
pub(super) fn normalized(mut resource: Value) -> Value {
    if let Some(metadata) = resource.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|field, value| {
            let is_empty = match value {
                Value::Null => return false,
                Value::Array(items) => items.is_empty(),
                Value::Object(map) => map.is_empty(),
                Value::String(text) => text.is_empty(),
                Value::Bool(_) | Value::Number(_) => false,
            };
            !is_empty || !ABSENT_IF_EMPTY.contains(&field.as_str())
        });
    }
    resource
}

/// Validates the metadata of a resource that will replace `live`. Both are in the form that clients see.
pub(super) fn check(document: &Document, live: Option<&Value>, resource: &Value) -> Result<(), StatusError> {
    let _step = tracing::trace_span!("check").entered();
    let metadata = &resource["metadata"];
    let before = live.map_or(&Value::Null, |live| &live["metadata"]);
    let mut found = causes(validate_metadata(metadata).err().unwrap_or_default());
    found.extend(of_annotations(&before["annotations"], &metadata["annotations"]));
    found.extend(of_finalizers(before, metadata));
    found.extend(of_settings(live, resource));
    let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    if owners.filter(|owner| owner["controller"] == true).count() > 1 {
        found.push(cause("metadata.ownerReferences", "only one owner can have controller set to true"));
    }
    if found.is_empty() { Ok(()) } else { Err(StatusError::invalid(named(document), found)) }
}

/// Validates changed labels and annotations that configure node behaviour.
fn of_settings(live: Option<&Value>, resource: &Value) -> impl Iterator<Item = StatusCause> {
    [WINDOW, FETCH_WINDOW, TIME_ZONE, MODES, ADOPT, RECREATE, DELETE_CLAIMS, LIMIT, PERMIT, ADDRESSES]
        .into_iter()
        .filter_map(move |key| {
            let text = setting(resource, key)
                .filter(|text| live.and_then(|live| setting(live, key)) != Some(text))?;
            let why = match key {
                WINDOW | FETCH_WINDOW => Windows::new(text, Some("UTC")).err(),
                TIME_ZONE => Windows::new("always", Some(text)).err(),
                MODES => Rules::parse(text).err(),
                LIMIT => MaxSites::read(text).err(),
                PERMIT => text.parse::<usize>().err().map(|_| format!("{text:?} is not a number of sites")),
                ADDRESSES => site_addresses::parse(resource).err(),
                _ => check_permit(text).err(),
            };
            Some(cause("metadata", format!("{key}: {}", why?)))
        })
}

fn cause(field: &str, message: impl Into<String>) -> StatusCause {
    StatusCause { field: field.to_owned(), message: message.into() }
}

/// Validates newly added annotation keys, and the total size. Existing keys are exempt, because they may predate a
/// rule.
fn of_annotations(before: &Value, after: &Value) -> Vec<StatusCause> {
    let none = Map::new();
    let after = after.as_object().unwrap_or(&none);
    let mut found = vec![];
    for (key, _) in after.iter().filter(|(key, _)| before.get(key.as_str()).is_none()) {
        if is_reserved(key) {
            found.push(cause("metadata.annotations", format!("{key:?} is reserved for nodes")));
        } else if let Err(why) = check_annotation_key(key) {
            found.push(cause("metadata.annotations", why));
        }
    }
    let bytes: usize = after.iter().map(|(key, text)| key.len() + text.as_str().map_or(0, str::len)).sum();
    if bytes > ANNOTATION_BYTES_MAX {
        let message =
            format!("{bytes} bytes; the limit of all annotations together is {ANNOTATION_BYTES_MAX}");
        found.push(cause("metadata.annotations", message));
    }
    found
}

/// Rejects new finalizers on a resource that is being deleted.
fn of_finalizers(before: &Value, after: &Value) -> Option<StatusCause> {
    let known = before["finalizers"].as_array();
    let new = after["finalizers"].as_array().into_iter().flatten();
    let new: Vec<&str> = new
        .filter(|name| !known.is_some_and(|known| known.contains(name)))
        .filter_map(Value::as_str)
        .collect();
    if before["deletionTimestamp"].is_null() || new.is_empty() {
        return None;
    }
    let message = format!(
        "no new finalizers can be added if the object is being deleted, found new finalizers {}",
        new.join(", ")
    );
    Some(cause("metadata.finalizers", message))
}
