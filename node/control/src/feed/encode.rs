//! Serialises a stored resource in the form that clients see.

use driftless_core::replica::View;
use driftless_model::kinds::ServedKind;
use driftless_model::meta::{MetadataField, MetadataMut};
use serde::Serialize;

use crate::{GROUP_VERSION, metadata, resource_version};

/// Appends the JSON of all fields after `metadata.resourceVersion`, without the resource's closing brace. The stored
/// status is left out if the node computes one.
pub fn write_served(out: &mut String, view: &View, is_status_computed: bool) {
    let (mut metadata, owners) = metadata::served_metadata(&view.resource);
    MetadataMut::new(&mut metadata).set(MetadataField::SelfLink, self_link(view));
    MetadataMut::new(&mut metadata).remove(MetadataField::ResourceVersion);
    if !owners.is_empty() {
        out.extend([r#""managedFields":"#, &text(&owners), ","]);
    }
    out.push_str(&text(&metadata)[1..]);
    for (key, value) in view.resource.as_object().into_iter().flatten() {
        let is_elsewhere = match key.as_str() {
            "apiVersion" | "kind" | "metadata" => true,
            "status" => is_status_computed,
            _ => false,
        };
        if !is_elsewhere {
            out.extend([",", &text(key), ":", &text(value)]);
        }
    }
}

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a value is JSON")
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
