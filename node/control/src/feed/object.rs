//! Objects in a feed, serialised once and without their `resourceVersion`.
//!
//! A version belongs to a change rather than to the content: an object that leaves a selection is sent again in its
//! previous state, with the version of the change that removed it.

use std::sync::Arc;

use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_model::meta::{MetadataField, MetadataMut, RawMetadata};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::encode::{self_link, write_served};
use super::packed_text::PackedText;
use crate::read_model::statuses::{ComputedStatus, is_computed};
use crate::{Control, metadata};

/// Initial buffer capacity for a serialised resource, in bytes; enough for most.
const TEXT_BYTES: usize = 4 << 10;
/// Approximate size of an object apart from its texts, in bytes.
const OBJECT_BYTES: usize = 1 << 10;
/// A string that sorts after every name.
pub(super) const AFTER_ALL_NAMES: &str = "\u{10ffff}";

/// Namespace and name, which are unique among the objects of a feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedKey {
    /// The namespace; empty for fleet-wide kinds.
    pub namespace: Arc<str>,
    /// The name within the namespace.
    pub name: Arc<str>,
}

impl FeedKey {
    /// Creates the key of an object.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    /// Returns the key of a document.
    pub fn of(document: &Document) -> Self {
        Self::new(document.namespace(), document.name())
    }
}

/// State of an object in a feed: its stored content, and the status that this node computed.
#[derive(Clone)]
pub struct FeedObjectState {
    /// Log position of the last event of the document.
    pub position: u64,
    /// The stored part of the resource, encoded once.
    pub written: Arc<EncodedResource>,
    /// Computed status; `None` for kinds without one.
    pub status: Option<ComputedStatus>,
}

/// Serialised part of a resource that comes from its stored document.
pub struct EncodedResource {
    /// The uid, and then the key and the value of each label, separated by NUL, which no valid label contains.
    uid_and_labels: Box<str>,
    /// JSON of all fields after `metadata.resourceVersion`, without the closing brace.
    text: PackedText,
}

impl EncodedResource {
    /// Serialises a resource that is not a document, without its version, and without its status if the node computes
    /// that.
    pub fn new(resource: &Value, is_status_computed: bool) -> Self {
        let mut metadata = RawMetadata::of(resource).json().clone();
        MetadataMut::new(&mut metadata).remove(MetadataField::ResourceVersion);
        let mut text = metadata.to_string().split_off(1);
        for field in ["spec"].into_iter().chain((!is_status_computed).then_some("status")) {
            text.extend(resource.get(field).map(|value| format!(r#","{field}":{value}"#)));
        }
        Self::with_text(resource, PackedText::new(&text, None))
    }

    /// Encodes a document as clients see it.
    pub fn of(view: &View) -> Self {
        Self::with_text(&view.resource, PackedText::new(&served_text(view), None))
    }

    pub(super) fn with_text(resource: &Value, text: PackedText) -> Self {
        let metadata = RawMetadata::of(resource);
        let labels = metadata
            .labels()
            .into_iter()
            .flatten()
            .filter_map(|(key, value)| Some([key.as_str(), value.as_str()?]));
        let labels = labels.filter(|label| !label.iter().any(|part| part.contains('\0'))).flatten();
        let parts: Vec<&str> = [metadata.uid().unwrap_or_default()].into_iter().chain(labels).collect();
        Self { uid_and_labels: parts.join("\0").into(), text }
    }

    /// Returns the value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        let mut parts = self.uid_and_labels.split('\0').skip(1);
        std::iter::from_fn(|| parts.next().zip(parts.next()))
            .find_map(|(own, value)| (own == key).then_some(value))
    }

    /// Returns what distinguishes an object from a later one of the same name.
    pub(super) fn uid(&self) -> Option<&str> {
        self.uid_and_labels.split('\0').next()
    }

    /// Appends the resource's JSON to `out`. `opening` comes from [`opening`], and `status` is JSON.
    pub fn write_to(&self, out: &mut String, opening: &str, version: &str, status: Option<&str>) {
        let (text, field) = (self.text.text(), status.map_or("", |_| r#","status":"#));
        let parts = [opening, version, "\",", &text, field, status.unwrap_or_default(), "}"];
        out.reserve(parts.iter().map(|part| part.len()).sum());
        out.extend(parts);
    }

    /// Returns the resource without `managedFields` and a computed status.
    pub fn to_json_unmanaged(&self, opening: &str, version: &str) -> Value {
        let text = self.text.text();
        let rest = text.strip_prefix(r#""managedFields":"#).map_or(&*text, |managed| {
            let mut values = serde_json::Deserializer::from_str(managed).into_iter::<IgnoredAny>();
            values.next();
            &managed[values.byte_offset() + 1..]
        });
        serde_json::from_str(&[opening, version, "\",", rest, "}"].concat())
            .expect("a feed stores valid JSON")
    }
}

impl FeedObjectState {
    /// Returns whether the two statuses are indistinguishable to clients.
    pub(super) fn has_status_like(&self, other: &Self) -> bool {
        match (&self.status, &other.status) {
            (Some(one), Some(two)) => one.is_equivalent(two),
            (one, two) => one.is_none() && two.is_none(),
        }
    }

    /// Returns whether the documents have the same content in both states.
    pub(super) fn is_written_like(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.written, &other.written) || self.written.text.text() == other.written.text.text()
    }

    pub(super) fn is_uncounted(&self) -> bool {
        matches!(self.status, Some(ComputedStatus::UncountedProfile(..)))
    }

    /// Returns the size of this state in bytes, excluding memory that it shares with `other`.
    pub(super) fn bytes_beside(&self, other: Option<&Self>) -> usize {
        let is_shared = other.is_some_and(|other| Arc::ptr_eq(&self.written, &other.written));
        let written = if is_shared { 0 } else { self.written.text.bytes() };
        let rendered = self.status.as_ref().filter(|status| !matches!(status, ComputedStatus::Site(_)));
        OBJECT_BYTES + written + rendered.map_or(0, |status| status.text().len())
    }

    /// Appends the resource's JSON to `out`. `opening` comes from [`opening`].
    pub fn write_to(&self, out: &mut String, opening: &str, version: &str) {
        self.written.write_to(
            out,
            opening,
            version,
            self.status.as_ref().map(ComputedStatus::text).as_deref(),
        );
    }
}

/// Returns the JSON of a document's fields after `metadata.resourceVersion`, without the closing brace.
pub(super) fn served_text(view: &View) -> String {
    let mut text = String::with_capacity(TEXT_BYTES);
    write_served(&mut text, view, is_computed(view.document.kind()));
    text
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
                status: is_computed
                    .then(|| ComputedStatus::Release(Arc::default(), shown.to_string().into())),
            };
            let mut text = String::new();
            state.write_to(&mut text, &opening("driftless.dev/v1", "Site"), "8");
            assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), resource("8", shown));
        }
    }
}
