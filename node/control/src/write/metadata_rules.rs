//! Rules for metadata that clients write, as in Kubernetes.

use std::fmt::Display;

use driftless_core::name::Document;
use driftless_core::schema::names::check_annotation_key;
use driftless_core::schema::validate_metadata;
use driftless_fleet::desired::goal::{ADOPT, DELETE_CLAIMS, RECREATE, check_permit};
use driftless_fleet::drift::{MODES, Rules};
use driftless_fleet::hubs::site_addresses::{self, ADDRESSES};
use driftless_fleet::hubs::site_limit::{LIMIT, PERMIT};
use driftless_fleet::window::{FETCH_WINDOW, TIME_ZONE, WINDOW, Windows, setting};
use driftless_model::decode;
use driftless_model::meta::{MetadataField, MetadataMut, RawMetadata, ResourceField};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::causes;
use super::site_limits::MaxSites;
use crate::error::{StatusCause, StatusError, named};
use crate::metadata::is_reserved;

/// Maximum total size of all annotation keys and values, in bytes.
const ANNOTATION_BYTES_MAX: usize = 256 * 1024;
/// Metadata that is absent if it is empty.
const ABSENT_IF_EMPTY: [MetadataField; 4] = [
    MetadataField::Annotations,
    MetadataField::Finalizers,
    MetadataField::OwnerReferences,
    MetadataField::GenerateName,
];

/// Removes metadata fields that are null, and those that count as absent when empty.
pub(super) fn normalized(mut resource: Value) -> Value {
    if let Some(mut metadata) = MetadataMut::existing(&mut resource) {
        metadata.remove_nulls();
        for field in ABSENT_IF_EMPTY {
            metadata.remove_if_empty(field);
        }
    }
    resource
}

/// Validates the metadata of a resource that will replace `live`. Both are in the form that clients see.
pub(super) fn check(document: &Document, live: Option<&Value>, resource: &Value) -> Result<(), StatusError> {
    let _step = tracing::trace_span!("check").entered();
    let metadata = RawMetadata::of(resource);
    let before = RawMetadata::of(live.unwrap_or(&Value::Null));
    let mut found = causes(validate_metadata(metadata.json()).err().unwrap_or_default());
    found.extend(of_annotations(before, metadata));
    found.extend(of_finalizers(before, metadata));
    found.extend(of_settings(live, resource));
    let owners: Vec<OwnerRole> = decode(metadata.value(MetadataField::OwnerReferences));
    if owners.iter().filter(|owner| owner.controller).count() > 1 {
        found.push(cause(MetadataField::OwnerReferences, "only one owner can have controller set to true"));
    }
    if found.is_empty() { Ok(()) } else { Err(StatusError::invalid(named(document), found)) }
}

/// The part of an owner reference that says whether the owner manages the resource.
#[derive(Default, Deserialize)]
#[serde(default)]
struct OwnerRole {
    controller: bool,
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
            Some(cause(ResourceField::Metadata, format!("{key}: {}", why?)))
        })
}

fn cause(field: impl Display, message: impl Into<String>) -> StatusCause {
    StatusCause { field: field.to_string(), message: message.into() }
}

/// Validates newly added annotation keys, and the total size. Existing keys are exempt, because they may predate a
/// rule.
fn of_annotations(before: RawMetadata<'_>, after: RawMetadata<'_>) -> Vec<StatusCause> {
    let none = Map::new();
    let before = before.annotations().unwrap_or(&none);
    let after = after.annotations().unwrap_or(&none);
    let mut found = vec![];
    for key in after.keys().filter(|key| !before.contains_key(*key)) {
        if is_reserved(key) {
            found.push(cause(MetadataField::Annotations, format!("{key:?} is reserved for nodes")));
        } else if let Err(why) = check_annotation_key(key) {
            found.push(cause(MetadataField::Annotations, why));
        }
    }
    let bytes: usize = after.iter().map(|(key, text)| key.len() + text.as_str().map_or(0, str::len)).sum();
    if bytes > ANNOTATION_BYTES_MAX {
        let message =
            format!("{bytes} bytes; the limit of all annotations together is {ANNOTATION_BYTES_MAX}");
        found.push(cause(MetadataField::Annotations, message));
    }
    found
}

/// Rejects new finalizers on a resource that is being deleted.
fn of_finalizers(before: RawMetadata<'_>, after: RawMetadata<'_>) -> Option<StatusCause> {
    let known = before.finalizers();
    let new = after.finalizers().into_iter().flatten();
    let new: Vec<&str> = new
        .filter(|name| !known.is_some_and(|known| known.contains(name)))
        .filter_map(Value::as_str)
        .collect();
    if before.value(MetadataField::DeletionTimestamp).is_null() || new.is_empty() {
        return None;
    }
    let message = format!(
        "no new finalizers can be added if the object is being deleted, found new finalizers {}",
        new.join(", ")
    );
    Some(cause(MetadataField::Finalizers, message))
}
