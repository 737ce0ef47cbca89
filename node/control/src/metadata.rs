//! Stores Kubernetes controller metadata in reserved annotations.
//!
//! Nodes of the first release preserve annotations but drop metadata fields that they do not know. Finalizers, owner
//! references, the deletion timestamp and field managers are therefore stored as annotations under a reserved prefix.
//! Clients see and write only the real fields.
//!
//! Each list element has its own annotation, so finalizers that two hubs add concurrently both survive. `long_text.rs`
//! splits annotations that are too long for one stored value.

mod long_text;

use std::collections::BTreeMap;

use driftless_core::document::{NODE_ANNOTATIONS as PREFIX, is_node_annotation};
use driftless_fleet::deletion::{DELETION, FINALIZER};
use driftless_model::meta::{
    MetadataField, MetadataMut, RawMetadata, RawResource, ResourceField, ResourceMut,
};
use serde_json::{Map, Value, json};

use crate::json_text::entries;
use crate::ownership::{CompactOwnership, Ownership};
use long_text::{joined, split};

/// Fields in the status of a profile or app that only decide how its writes merge with those of other hubs.
const MERGE_RECORDS: [&str; 2] = ["released", "staged"];

/// List-valued metadata fields, each with the annotation prefix of its elements.
const LISTS: [(MetadataField, &str); 2] =
    [(MetadataField::Finalizers, FINALIZER), (MetadataField::OwnerReferences, "owner.")];
/// String-valued metadata fields, each with the annotation that stores it.
const TEXTS: [(MetadataField, &str); 2] =
    [(MetadataField::DeletionTimestamp, DELETION), (MetadataField::GenerateName, "generate-name")];
/// Annotation prefix of field managers.
const MANAGER: &str = "manager.";
/// Annotation prefix of the chunks of long annotations.
const LONG: &str = "long.";

/// Returns whether an annotation key is reserved, and so forbidden to clients.
pub(crate) fn is_reserved(annotation: &str) -> bool {
    annotation.starts_with(PREFIX)
}

/// Converts a stored resource to the form that clients see.
pub fn to_served(stored: &Value) -> Value {
    let (mut resource, owners) = to_served_with_ownership(stored);
    show_managers(&mut resource, &owners);
    let is_subject = matches!(RawResource::new(stored).kind(), Some("Profile" | "App"));
    if is_subject && let Some(status) = stored.get("status").and_then(Value::as_object) {
        let mut status = status.clone();
        status.retain(|field, _| !MERGE_RECORDS.contains(&field.as_str()));
        let mut fields = ResourceMut::new(&mut resource);
        if status.is_empty() {
            fields.remove(ResourceField::Status);
        } else {
            fields.set(ResourceField::Status, status);
        }
    }
    resource
}

/// Returns whether the register at a JSON pointer is one that nodes keep for themselves, and do not show to clients.
pub fn is_internal_register(path: &str) -> bool {
    let field = path.strip_prefix("/status/").and_then(|below| below.split('/').next());
    is_node_annotation(path) || field.is_some_and(|field| MERGE_RECORDS.contains(&field))
}

/// Adds `metadata.managedFields` to a resource, if any field has a manager.
pub(crate) fn show_managers(resource: &mut Value, owners: &Ownership) {
    if !owners.is_empty() {
        MetadataMut::of(resource).set(MetadataField::ManagedFields, owners.to_json());
    }
}

/// Like [`to_served`], but returns the field ownership separately instead of as `managedFields`.
pub fn to_served_with_ownership(stored: &Value) -> (Value, Ownership) {
    let (metadata, owners) = served_metadata(stored);
    let mut resource = stored.clone();
    if RawResource::new(stored).get(ResourceField::Metadata).is_some() {
        ResourceMut::new(&mut resource).set(ResourceField::Metadata, metadata);
    }
    (resource, owners)
}

/// Like [`to_served_with_ownership`], but returns only the metadata instead of the whole resource.
pub(crate) fn served_metadata(stored: &Value) -> (Value, Ownership) {
    let mut metadata = RawMetadata::of(stored).json().clone();
    let managers = decode_reserved(&mut metadata).unwrap_or_default();
    let owners = Ownership::from_texts(managers.values().map(String::as_str), stored, &metadata);
    (metadata, owners)
}

/// Returns the ownership of a stored resource, provided that clients see its metadata as stored except for the
/// annotations of field managers. That excludes finalizers, owner references, generated names and long annotations.
pub(crate) fn compact_ownership(stored: &Value) -> Option<CompactOwnership<'_>> {
    use MetadataField::{Annotations, CreationTimestamp, Generation, Labels, Name, Namespace, Uid};
    let metadata = RawMetadata::of(stored);
    let is_plain = metadata.json().as_object()?.keys().all(|key| {
        [Annotations, CreationTimestamp, Generation, Labels, Name, Namespace, Uid]
            .iter()
            .any(|field| field.key() == key)
    });
    let reserved = || {
        entries(metadata.value(Annotations)).filter_map(|(key, text)| Some((key.strip_prefix(PREFIX)?, text)))
    };
    if !is_plain
        || metadata.get(Annotations).is_some_and(|annotations| entries(annotations).next().is_none())
        || !reserved().all(|(name, text)| name.starts_with(MANAGER) && text.is_string())
    {
        return None;
    }
    CompactOwnership::parse(stored, reserved().filter_map(|(_, text)| text.as_str()))
}

/// Converts a stored resource to its served form without `managedFields`.
pub fn into_served_unmanaged(mut stored: Value) -> Value {
    stored.get_mut("metadata").and_then(decode_reserved);
    stored
}

/// Converts reserved annotations to metadata fields in place, and returns the field manager annotations.
fn decode_reserved(metadata: &mut Value) -> Option<BTreeMap<String, String>> {
    if !RawMetadata::new(metadata).annotations()?.keys().any(|key| is_reserved(key)) {
        return None;
    }
    let generation = RawMetadata::new(metadata).generation();
    let mut metadata = MetadataMut::new(metadata);
    let annotations = metadata.annotations();
    let mut hidden = take_hidden(annotations);
    let long = take_named(&mut hidden, LONG);
    for (key, text) in joined(&long) {
        match key.strip_prefix(PREFIX) {
            Some(name) => drop(hidden.insert(name.to_owned(), text)),
            None => drop(annotations.insert(key, json!(text))),
        }
    }
    metadata.remove_if_empty(MetadataField::Annotations);
    for (field, name) in TEXTS {
        if let Some(text) = hidden.get(name) {
            metadata.set(field, text.as_str());
        }
    }
    if metadata.get(MetadataField::DeletionTimestamp).is_some() {
        metadata.set(MetadataField::DeletionGracePeriodSeconds, 0);
        // As in Kubernetes, marking a resource for deletion increments its generation.
        if let Some(generation) = generation {
            metadata.set(MetadataField::Generation, generation + 1);
        }
    }
    for (field, name) in LISTS {
        let mut elements: Vec<(u64, Value)> =
            take_named(&mut hidden, name).values().filter_map(|text| element(text)).collect();
        elements.sort_by_key(|(index, element)| (*index, element.to_string()));
        if !elements.is_empty() {
            let elements: Value = elements.into_iter().map(|(_, element)| element).collect();
            metadata.set(field, elements);
        }
    }
    Some(take_named(&mut hidden, MANAGER))
}

/// Converts a resource from the form that clients see to the stored form. `before` is the stored resource that it
/// replaces.
pub fn to_stored(mut resource: Value, owners: &Ownership, before: Option<&Value>) -> Value {
    let managers = owners.to_texts(&resource);
    let Some(mut metadata) = MetadataMut::existing(&mut resource) else {
        return resource;
    };
    metadata.remove_all(&[MetadataField::ManagedFields, MetadataField::DeletionGracePeriodSeconds]);
    let known = before.and_then(|before| RawMetadata::of(before).annotations());
    let mut hidden: Vec<(String, String)> =
        managers.into_iter().map(|(name, text)| (format!("{MANAGER}{}", digest(&name)), text)).collect();
    for (field, name) in TEXTS {
        if let Some(Value::String(text)) = metadata.remove(field) {
            hidden.push((name.to_owned(), text));
        }
    }
    for (field, name) in LISTS {
        if let Some(Value::Array(elements)) = metadata.remove(field) {
            hidden.extend(encode_list(name, elements, known));
        }
    }
    let mut annotations = match metadata.remove(MetadataField::Annotations) {
        Some(Value::Object(annotations)) => annotations,
        _ => Map::new(),
    };
    annotations.extend(hidden.into_iter().map(|(name, text)| (format!("{PREFIX}{name}"), json!(text))));
    for (key, part) in split(&mut annotations) {
        annotations.insert(format!("{PREFIX}{LONG}{key}"), json!(part));
    }
    if !annotations.is_empty() {
        metadata.set(MetadataField::Annotations, annotations);
    }
    resource
}

/// Encodes the elements of a list as annotations, each containing the element and its sort index.
///
/// Existing elements keep their indexes, so that removing one changes no other annotation.
fn encode_list(
    name: &str,
    elements: Vec<Value>,
    known: Option<&Map<String, Value>>,
) -> Vec<(String, String)> {
    let mut next = 0;
    let placed = elements.into_iter().map(|element| {
        let identity = element.get("uid").unwrap_or(&element);
        let name = format!("{name}{}", digest(&identity.to_string()));
        let text = known.and_then(|known| known.get(&format!("{PREFIX}{name}"))?.as_str());
        let index = text.and_then(self::element).map_or(next, |(index, _)| index.max(next));
        next = index + 1;
        (name, json!([index, element]).to_string())
    });
    placed.collect()
}

/// Parses the annotation of a list element into its sort index and value.
fn element(text: &str) -> Option<(u64, Value)> {
    serde_json::from_str(text).ok()
}

/// Removes the reserved annotations, and returns them without their prefix.
fn take_hidden(annotations: &mut Map<String, Value>) -> BTreeMap<String, String> {
    let all = std::mem::take(annotations);
    let mut hidden = BTreeMap::new();
    for (key, value) in all {
        match (key.strip_prefix(PREFIX), &value) {
            (Some(name), Value::String(text)) => drop(hidden.insert(name.to_owned(), text.clone())),
            (Some(_), _) => {}
            (None, _) => drop(annotations.insert(key, value)),
        }
    }
    hidden
}

/// Removes and returns the entries whose names start with `word`.
fn take_named(hidden: &mut BTreeMap<String, String>, word: &str) -> BTreeMap<String, String> {
    if !hidden.keys().any(|name| name.starts_with(word)) {
        return BTreeMap::new();
    }
    let (taken, left) = std::mem::take(hidden).into_iter().partition(|(name, _)| name.starts_with(word));
    *hidden = left;
    taken
}

/// Returns a short hash of `text`, for use in an annotation key.
fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

#[cfg(test)]
mod tests;
