//! Objects in a feed, serialised once and without their `resourceVersion`.
//!
//! A version belongs to a change rather than to the content: an object that leaves a selection is sent again in its
//! previous state, with the version of the change that removed it.

use std::sync::Arc;

use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_model::meta::{MetadataField, MetadataMut, RawMetadata};
use serde::Serialize;
use serde_json::Value;

use crate::metadata;
use crate::ownership::Ownership;
use crate::{Control, GROUP_VERSION, resource_version};
use driftless_model::kinds::ServedKind;

/// Initial buffer capacity for a serialised resource, in bytes; enough for most.
const TEXT_BYTES: usize = 4 << 10;

/// Namespace and name, which are unique among the objects of a feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedKey {
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: String,
    /// The name within the namespace.
    pub name: String,
}

impl FeedKey {
    /// Creates the key of an object.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// Returns the key of a document.
    pub fn of(document: &Document) -> Self {
        Self::new(document.namespace(), document.name())
    }
}

/// State of an object in a feed: its stored content, and the status that this node computed.
#[derive(Debug, Clone)]
pub struct FeedObjectState {
    /// Log position of the last event of the document.
    pub position: u64,
    /// The stored part of the resource, encoded once.
    pub written: Arc<EncodedResource>,
    /// Computed status as JSON; `None` for kinds without one.
    pub status: Option<Arc<str>>,
}

/// Serialised part of a resource that comes from its stored document.
#[derive(Debug)]
pub struct EncodedResource {
    /// The resource reduced to the metadata that selectors read.
    pub selectable: Value,
    /// Distinguishes an object from a later one of the same name.
    pub(super) uid: Value,
    /// JSON of all fields after `metadata.resourceVersion`, without the closing brace.
    text: Box<str>,
}

impl EncodedResource {
    /// Serialises a resource without its version, and without its status if the node computes that.
    pub fn new(resource: &Value, is_status_computed: bool) -> Self {
        Self::with(
            RawMetadata::of(resource).json().clone(),
            &Ownership::default(),
            resource,
            is_status_computed,
        )
    }

    /// Encodes a document as clients see it.
    pub fn of(view: &View, is_status_computed: bool) -> Self {
        let (mut metadata, owners) = metadata::served_metadata(&view.resource);
        MetadataMut::new(&mut metadata).set(MetadataField::SelfLink, self_link(view));
        Self::with(metadata, &owners, &view.resource, is_status_computed)
    }

    /// Serialises a resource, substituting the given metadata and managed fields.
    fn with(mut metadata: Value, owners: &Ownership, resource: &Value, is_status_computed: bool) -> Self {
        let raw = RawMetadata::new(&metadata);
        let mut selectable = Value::Null;
        let mut selected = MetadataMut::of(&mut selectable);
        for field in [MetadataField::Name, MetadataField::Namespace, MetadataField::Labels] {
            selected.set(field, raw.value(field).clone());
        }
        let uid = raw.value(MetadataField::Uid).clone();
        MetadataMut::new(&mut metadata).remove(MetadataField::ResourceVersion);
        let mut text = Vec::with_capacity(TEXT_BYTES);
        if !owners.is_empty() {
            text.extend_from_slice(br#""managedFields":"#);
            write(&mut text, owners);
            text.push(b',');
        }
        let brace = text.len();
        write(&mut text, &metadata);
        text.remove(brace);
        for (key, value) in resource.as_object().into_iter().flatten() {
            let is_elsewhere = match key.as_str() {
                "apiVersion" | "kind" | "metadata" => true,
                "status" => is_status_computed,
                _ => false,
            };
            if !is_elsewhere {
                text.push(b',');
                write(&mut text, key);
                text.push(b':');
                write(&mut text, value);
            }
        }
        Self { selectable, uid, text: std::str::from_utf8(&text).expect("JSON is UTF-8").into() }
    }
}

impl FeedObjectState {
    /// Returns whether the two states are indistinguishable to clients.
    pub(super) fn is_visibly_equal(&self, other: &Self) -> bool {
        self.is_written_like(other) && self.status == other.status
    }

    /// Returns whether the documents have the same content in both states.
    pub(super) fn is_written_like(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.written, &other.written) || self.written.text == other.written.text
    }

    /// Returns the size of this state in bytes, excluding memory that it shares with `other`.
    pub(super) fn bytes_beside(&self, other: Option<&Self>) -> usize {
        let is_shared = other.is_some_and(|other| Arc::ptr_eq(&self.written, &other.written));
        let written = if is_shared { 0 } else { self.written.text.len() };
        written + self.status.as_ref().map_or(0, |status| status.len())
    }

    /// Appends the resource's JSON to `out`. `opening` comes from [`opening`].
    pub fn write_to(&self, out: &mut String, opening: &str, version: &str) {
        out.extend([opening, version, "\",", &self.written.text]);
        if let Some(status) = &self.status {
            out.extend([",\"status\":", status]);
        }
        out.push('}');
    }
}

fn write(text: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(text, value).expect("a value is JSON, and memory takes it");
}

/// Serialises a value to JSON, about twice as fast as `Value::to_string`.
pub fn text_of(value: &Value) -> String {
    serde_json::to_string(value).expect("a value is JSON")
}

/// Returns the JSON prefix of every resource of a kind, up to the value of its `resourceVersion`.
pub fn opening(api_version: &str, kind: &str) -> String {
    format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","metadata":{{"resourceVersion":""#)
}

/// Renders a current or past resource as stored, without a computed status.
pub fn render_stored(control: &Control, view: &View) -> Value {
    let mut resource = metadata::to_served(&view.resource);
    MetadataMut::of(&mut resource)
        .set(MetadataField::ResourceVersion, control.versions().format(view.version))
        .set(MetadataField::SelfLink, self_link(view));
    resource
}

/// Returns a resource's `selfLink`: its path, with a hash of its content as the fragment.
pub(super) fn self_link(view: &View) -> String {
    let document = &view.document;
    let plural = ServedKind::by_kind(view.document.kind()).plural;
    let namespace = match document.namespace() {
        "" => String::new(),
        namespace => format!("namespaces/{namespace}/"),
    };
    format!(
        "/apis/{GROUP_VERSION}/{namespace}{plural}/{}#{}",
        document.name(),
        resource_version::content_hash(&view.resource)
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn encoded_resource_round_trips_with_new_version_and_status() {
        let resource = |version: &str, status: Value| {
            json!({
                "apiVersion": "driftless.dev/v1",
                "kind": "Site",
                "metadata": {"name": "a", "labels": {"resourceVersion": ""}, "resourceVersion": version},
                "spec": {"\"": "\"resourceVersion\":\"\""},
                "status": status,
            })
        };
        for (is_computed, shown) in [(true, json!({"phase": "Fresh"})), (false, json!({"old": true}))] {
            let state = FeedObjectState {
                position: 1,
                written: Arc::new(EncodedResource::new(&resource("7", json!({"old": true})), is_computed)),
                status: is_computed.then(|| shown.to_string().into()),
            };
            let mut text = String::new();
            state.write_to(&mut text, &opening("driftless.dev/v1", "Site"), "8");
            assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), resource("8", shown));
        }
    }
}
