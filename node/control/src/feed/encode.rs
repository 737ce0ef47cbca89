//! Serialises a stored resource in the form that clients see, without copying it.

use driftless_core::name::Document;
use driftless_core::replica::View;
use driftless_model::kinds::ServedKind;
use driftless_model::meta::{MetadataField, MetadataMut, RawMetadata};
use serde_json::Value;

use crate::json_text::{close_object, entries, write_json, write_key, write_member, write_object};
use crate::resource_version::HashedContent;
use crate::{GROUP_VERSION, metadata};

/// Typical size of a resource's metadata without its field sets, in bytes.
const METADATA_BYTES: usize = 1 << 10;

/// Appends the JSON of all fields after `metadata.resourceVersion`, without the resource's closing brace. The stored
/// status is left out if the node computes one.
pub fn write_served(out: &mut String, view: &View, is_status_computed: bool) {
    let content = HashedContent::of(&view.resource);
    let mut text = Vec::with_capacity(METADATA_BYTES + 2 * content.spec().len());
    write_metadata(&mut text, &view.resource, link_to(&view.document, &content));
    close_object(&mut text);
    for (key, value) in entries(&view.resource) {
        match key.as_str() {
            "apiVersion" | "kind" | "metadata" => {}
            "status" if is_status_computed => {}
            "spec" => {
                text.extend_from_slice(br#","spec":"#);
                text.extend_from_slice(content.spec());
            }
            _ => {
                text.push(b',');
                write_key(&mut text, key);
                write_json(&mut text, value);
            }
        }
    }
    out.push_str(std::str::from_utf8(&text).expect("JSON is UTF-8"));
}

/// Returns a resource's `selfLink`: its path, with a hash of its content as the fragment.
pub(super) fn self_link(view: &View) -> String {
    link_to(&view.document, &HashedContent::of(&view.resource))
}

fn link_to(document: &Document, content: &HashedContent) -> String {
    let mut link = String::with_capacity(128);
    link.extend(["/apis/", GROUP_VERSION, "/"]);
    if !document.namespace().is_empty() {
        link.extend(["namespaces/", document.namespace(), "/"]);
    }
    link.extend([ServedKind::by_kind(document.kind()).plural, "/", document.name(), "#"]);
    content.write_hash(&mut link);
    link
}

/// Appends the members of the metadata: `managedFields`, then the others by key.
fn write_metadata(out: &mut Vec<u8>, stored: &Value, self_link: String) {
    let Some(owners) = metadata::compact_ownership(stored) else {
        let (mut served, owners) = metadata::served_metadata(stored);
        MetadataMut::new(&mut served)
            .set(MetadataField::SelfLink, self_link)
            .remove(MetadataField::ResourceVersion);
        if !owners.is_empty() {
            write_member(out, MetadataField::ManagedFields.key(), &owners);
        }
        return entries(&served).for_each(|(key, value)| write_member(out, key, value));
    };
    owners.write_managed_fields(out);
    let mut fields = entries(RawMetadata::of(stored).json()).peekable();
    while let Some((key, value)) = fields.next_if(|(key, _)| key.as_str() < MetadataField::SelfLink.key()) {
        if key != MetadataField::Annotations.key() {
            write_member(out, key, value);
        } else if entries(value).any(|(key, _)| !metadata::is_reserved(key)) {
            write_key(out, key);
            write_object(out, entries(value).filter(|(key, _)| !metadata::is_reserved(key)));
            out.push(b',');
        }
    }
    write_member(out, MetadataField::SelfLink.key(), &self_link);
    fields.for_each(|(key, value)| write_member(out, key, value));
}
