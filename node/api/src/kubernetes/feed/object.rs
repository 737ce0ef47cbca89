//! Resources as a feed holds them: encoded once, without their version.
//!
//! A version belongs to a change, not to the content. So an object that leaves a selection is sent again as it was,
//! with the version of the change that made it leave.

use std::sync::Arc;

use driftless_core::name::Document;
use driftless_core::replica::View;
use serde::Serialize;
use serde_json::{Value, json};

use crate::kubernetes::filter::self_link;
use crate::metadata;
use crate::ownership::Ownership;

/// Room for the text of most resources.
const TEXT_BYTES: usize = 4 << 10;

/// Namespace and name, which are unique among the objects of a feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl Name {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    pub(crate) fn of(document: &Document) -> Self {
        Self::new(document.namespace(), document.name())
    }
}

/// State of an object: what people or nodes wrote, and what this node computed.
#[derive(Debug, Clone)]
pub(crate) struct State {
    /// Log position of the last event of the document.
    pub(crate) position: u64,
    pub(crate) written: Arc<Written>,
    /// Computed status as JSON; `None` for kinds without one.
    pub(crate) status: Option<Arc<str>>,
}

/// The part of a resource that comes from its document.
#[derive(Debug)]
pub(crate) struct Written {
    /// Metadata that selectors read, at its place in the resource.
    pub(crate) selectable: Value,
    /// Distinguishes an object from a later one of the same name.
    pub(super) uid: Value,
    /// All fields behind `metadata.resourceVersion`, without the last brace.
    text: Box<str>,
}

impl Written {
    /// Encodes a resource. It drops the version, and a status that the node computes.
    pub(crate) fn new(resource: &Value, is_status_computed: bool) -> Self {
        Self::with(resource["metadata"].clone(), &Ownership::default(), resource, is_status_computed)
    }

    /// Encodes a document as clients see it.
    pub(crate) fn of(view: &View, is_status_computed: bool) -> Self {
        let (mut metadata, owners) = metadata::shown_alone(&view.resource);
        metadata["selfLink"] = self_link(view).into();
        Self::with(metadata, &owners, &view.resource, is_status_computed)
    }

    /// Encodes a resource with other metadata.
    fn with(mut metadata: Value, owners: &Ownership, resource: &Value, is_status_computed: bool) -> Self {
        let selectable = json!({"metadata": {
            "name": metadata["name"],
            "namespace": metadata["namespace"],
            "labels": metadata["labels"],
        }});
        let uid = metadata["uid"].clone();
        if let Some(fields) = metadata.as_object_mut() {
            fields.remove("resourceVersion");
        }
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

impl State {
    /// Returns whether clients see the same in both states.
    pub(super) fn looks_like(&self, other: &Self) -> bool {
        self.is_written_like(other) && self.status == other.status
    }

    /// Returns whether the documents have the same content in both states.
    pub(super) fn is_written_like(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.written, &other.written) || self.written.text == other.written.text
    }

    /// Number of bytes that this state takes, beyond those that it shares with another one.
    pub(super) fn bytes_beside(&self, other: Option<&Self>) -> usize {
        let is_shared = other.is_some_and(|other| Arc::ptr_eq(&self.written, &other.written));
        let written = if is_shared { 0 } else { self.written.text.len() };
        written + self.status.as_ref().map_or(0, |status| status.len())
    }

    /// Adds the JSON of the resource to `out`. `opening` comes from [`opening`].
    pub(crate) fn write_to(&self, out: &mut String, opening: &str, version: &str) {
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

/// Returns a value as JSON, in half the time of `to_string`.
pub(crate) fn text_of(value: &Value) -> String {
    serde_json::to_string(value).expect("a value is JSON")
}

/// Returns the start of each resource of a kind, up to its version.
pub(crate) fn opening(api_version: &str, kind: &str) -> String {
    format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","metadata":{{"resourceVersion":""#)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_resource_comes_back_with_another_version_and_the_computed_status() {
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
            let state = State {
                position: 1,
                written: Arc::new(Written::new(&resource("7", json!({"old": true})), is_computed)),
                status: is_computed.then(|| shown.to_string().into()),
            };
            let mut text = String::new();
            state.write_to(&mut text, &opening("driftless.dev/v1", "Site"), "8");
            assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), resource("8", shown));
        }
    }
}
